//! Routes for operators: the tenants' limits for durable queues, and what tenants have used.

use std::rc::Rc;

use queen_contracts::{
    DurableUsage,
    control::{Control, ControlAsk, DurableLimits},
    queries::reads::ListUsage,
};
use queen_ids::TenantId;
use queen_wire::{
    body::parse_durable_limits,
    json::write::{Value, member},
};

use crate::http::handler::{ApiError, Call, Code, Edge, HandlerResult, Reply, Route, append_array};

/// Tenants in one answer without a `limit`, and the maximum of that parameter.
const USAGE_ROWS: u32 = 1_000;

impl Edge {
    /// Lists all limits, sorted by tenant.
    pub(crate) fn durable_quotas(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        self.ask_control(call, ControlAsk::Load, |control, _| {
            let mut tenants: Vec<_> = control.durable_limits.keys().copied().collect();
            tenants.sort_unstable();
            Reply::object(200, |body| {
                append_array(body, "limits", &tenants, |body, tenant| {
                    append_limits(body, *tenant, &control.durable_limits[tenant])
                });
                member(body, "count").number(tenants.len() as u64);
            })
        })
    }

    /// Reads, sets or removes the limits of the tenant in the path.
    pub(crate) fn durable_quota(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let tenant = call.tenant_in_path()?;
        let ask = match call.frame.route {
            Route::PutDurableQuota => {
                let body = parse_durable_limits(call.request.body, call).map_err(ApiError::bad_request)?;
                let limits = DurableLimits {
                    max_msgs_per_sec: body.max_msgs_per_sec,
                    max_bytes_per_sec: body.max_bytes_per_sec,
                    max_stored_bytes: body.max_stored_bytes,
                    max_connections: body.max_connections,
                    max_waiting_pops: body.max_waiting_pops,
                    max_spool_bytes: body.max_spool_bytes,
                };
                ControlAsk::PutDurableLimits(tenant, limits)
            }
            Route::DeleteDurableQuota => {
                return self.remove_of_tenant(call, ControlAsk::RemoveDurableLimits(tenant), tenant);
            }
            _ => ControlAsk::Load,
        };
        self.ask_control(call, ask, move |control, _| limits_reply(control, tenant))
    }

    /// Lists what tenants have used, sorted by tenant.
    pub(crate) fn durable_usage(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let after = call.parameter("after")?.map(|text| TenantId::parse(text.as_bytes()).ok_or(text));
        let after =
            after.transpose().map_err(|_| ApiError::bad_request("`after` must be a tenant, which is a UUID"))?;
        let limit = match call.parameter("limit")? {
            None => USAGE_ROWS,
            Some(text) => match text.parse::<u32>() {
                Ok(limit @ 1..) => limit.min(USAGE_ROWS),
                _ => return Err(ApiError::bad_request("`limit` must be a whole number from 1 on")),
            },
        };
        self.serve_read(call, ListUsage { after, limit }, move |rows, frame, out| {
            out.reply(frame, &usage_reply(rows, limit))
        })
    }
}

/// The response with a tenant's limits.
fn limits_reply(control: &Control, tenant: TenantId) -> Reply {
    match control.durable_limits.get(&tenant) {
        Some(limits) => Reply::object(200, |body| append_limits(body, tenant, limits)),
        None => {
            let message = format!("Tenant {tenant} has no limits for durable queues");
            ApiError::new(Code::QuotaNotFound, message).into()
        }
    }
}

/// Appends a tenant's limits. Those that are not set are null, or left out if they are for each broker.
fn append_limits(body: &mut Vec<u8>, tenant: TenantId, limits: &DurableLimits) {
    member(body, "tenant").plain(tenant.to_string());
    member(body, "maxMsgsPerSec").or_null(limits.max_msgs_per_sec, Value::number);
    member(body, "maxBytesPerSec").or_null(limits.max_bytes_per_sec, Value::number);
    member(body, "maxStoredBytes").or_null(limits.max_stored_bytes, Value::number);
    for (name, limit) in [
        ("maxConnections", limits.max_connections),
        ("maxWaitingPops", limits.max_waiting_pops),
        ("maxSpoolBytes", limits.max_spool_bytes),
    ] {
        if let Some(limit) = limit {
            member(body, name).number(limit);
        }
    }
}

/// A page of what tenants have used. A full page names its last tenant as `next`.
fn usage_reply(rows: &[(TenantId, DurableUsage)], limit: u32) -> Reply {
    Reply::object(200, |body| {
        append_array(body, "tenants", rows, |body, (tenant, usage)| {
            member(body, "tenant").plain(tenant.to_string());
            member(body, "requests").number(usage.requests);
            member(body, "messages").number(usage.messages);
            member(body, "bytes").number(usage.bytes);
        });
        let last = rows.last().filter(|_| rows.len() == limit as usize);
        member(body, "next").or_null(last, |value, (tenant, _)| value.plain(tenant.to_string()));
    })
}

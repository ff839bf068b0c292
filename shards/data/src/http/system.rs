//! Handlers for the caller's identity (`/auth/me`) and for what operators control: switches and the tenants' grants.

use std::{rc::Rc, sync::Arc};

use queen_contracts::{
    control::{Control, ControlAsk, Grant, Switch},
    spool::SpoolStatus,
    store::{StoreAnswer, StoreAsk},
};
use queen_ids::TenantId;
use queen_wire::{
    body::{parse_grant, parse_switch},
    json::write::{Value, member},
    target,
};

use crate::http::handler::{
    ApiError, Call, Code, Edge, HandlerOutcome, HandlerResult, Reply, ResponseBuffer, Route, append_array,
};

/// The identity that a broker without authentication returns. Clients that manage several clusters ask for it; here
/// they find one cluster, called local.
const STANDALONE: &str = r#"{"user_id":"standalone","role":"admin","standalone":true,"email":null,"tenant_slug":"local","cluster":null,"acting_cluster":{"id":"local","slug":"local"},"act_cluster_header":"x-queen-act-cluster","clusters":[{"id":"local","slug":"local","cell_slug":"queen","role":"admin","status":"active","tenant_id":"00000000-0000-0000-0000-000000000001","tenant_slug":"local"}],"is_operator":true,"operator_enabled":true,"operator_live":true}"#;

impl Edge {
    /// Returns the caller's identity: the one in its token, or [`STANDALONE`] without authentication.
    pub(crate) fn who_am_i(&self, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerOutcome {
        let (identity, tenant) = (call.identity.as_deref(), call.tenant);
        out.with_body(&call.frame, 200, |body| {
            let Some(identity) = identity else {
                return body.extend_from_slice(STANDALONE.as_bytes());
            };
            Value::new(body).object(|body| {
                member(body, "user_id").or_null(identity.subject.as_deref(), Value::text);
                member(body, "role").text(identity.role());
                member(body, "tenant_id").plain(tenant.to_string());
                member(body, "standalone").boolean(false);
            });
        });
        HandlerOutcome::Done
    }

    /// Reads or sets the switch that enables ephemeral queues. It applies to all brokers with the same store.
    pub(crate) fn switch_ephemeral(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let ask = match call.frame.route {
            Route::SwitchEphemeral => self.put_switch(call, Switch::Ephemeral)?,
            _ => ControlAsk::Load,
        };
        self.ask_control(call, ask, |control, _| {
            Reply::object(200, |body| member(body, "enabled").boolean(control.ephemeral_enabled))
        })
    }

    /// Lists all grants, sorted by tenant.
    pub(crate) fn quotas(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        self.ask_control(call, ControlAsk::Load, |control, _| {
            let mut tenants: Vec<_> = control.grants.keys().copied().collect();
            tenants.sort_unstable();
            Reply::object(200, |body| {
                append_array(body, "grants", &tenants, |body, tenant| {
                    append_grant(body, *tenant, &control.grants[tenant])
                });
                member(body, "count").number(tenants.len() as u64);
            })
        })
    }

    /// Reads, sets or removes the grant of the tenant in the path.
    pub(crate) fn quota(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let tenant = call.tenant_in_path()?;
        match call.frame.route {
            Route::PutQuota => {
                let body = parse_grant(call.request.body, call).map_err(ApiError::bad_request)?;
                if tenant == TenantId::DEFAULT {
                    let message = "`tenant` is the default tenant, which needs no grant: only the node's limits apply";
                    return Err(ApiError::new(Code::BadRequest, message));
                }
                let grant = Grant {
                    enabled: body.enabled,
                    max_bytes: body.max_bytes,
                    max_queues: body.max_queues,
                    max_msgs_per_sec: body.max_msgs_per_sec,
                };
                self.ask_control(call, ControlAsk::PutGrant(tenant, grant), move |control, _| {
                    grant_reply(control, tenant)
                })
            }
            Route::DeleteQuota => self.remove_of_tenant(call, ControlAsk::RemoveGrant(tenant), tenant),
            _ => self.ask_control(call, ControlAsk::Load, move |control, _| grant_reply(control, tenant)),
        }
    }

    /// Removes a tenant's grant or limits.
    pub(super) fn remove_of_tenant(
        self: &Rc<Self>,
        call: &Call<'_>,
        ask: ControlAsk,
        tenant: TenantId,
    ) -> HandlerResult {
        self.ask_control(call, ask, move |_, existed| {
            Reply::object(200, |body| {
                member(body, "tenant").plain(tenant.to_string());
                member(body, "deleted").boolean(existed);
            })
        })
    }

    /// Asks the store to read or change the switches and grants. `render` makes the response from their new state and
    /// from whether the call has changed it. A change is answered once it is in force on every shard.
    pub(super) fn ask_control(
        self: &Rc<Self>,
        call: &Call<'_>,
        ask: ControlAsk,
        render: impl FnOnce(&Control, bool) -> Reply + 'static,
    ) -> HandlerResult {
        let (edge, is_change) = (Rc::clone(self), ask != ControlAsk::Load);
        let asked = self.store.ask(StoreAsk::Control(Box::new(ask)))?;
        Ok(call.respond_with(async move {
            let (control, version, changed) = control_of(asked.await.answer)?;
            if is_change {
                edge.until_applied_everywhere(version).await?;
            }
            Ok(render(&control, changed))
        }))
    }

    /// The same for the switches that the store role has now, without asking the database.
    fn respond_with_control(
        self: &Rc<Self>,
        call: &Call<'_>,
        render: impl FnOnce(&Control, bool) -> Reply + 'static,
    ) -> HandlerResult {
        let asked = self.store.control_now()?;
        Ok(call.respond_with(async move {
            let (control, _, changed) = control_of(asked.await.answer)?;
            Ok(render(&control, changed))
        }))
    }

    /// Reads or sets push maintenance, which keeps durable pushes from the database.
    pub(crate) fn maintenance(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let node = Arc::clone(&self.node);
        if call.frame.route == Route::Maintenance {
            return self.respond_with_control(call, move |control, _| {
                let spool = node.spool_status();
                Reply::object(200, |body| {
                    member(body, "maintenanceMode").boolean(control.push_maintenance);
                    member(body, "popMaintenanceMode").boolean(control.pop_maintenance);
                    append_spool(body, &spool);
                    member(body, "bufferStats")
                        .object(|body| append_spool_stats(body, &spool, node.is_store_connected()));
                })
            });
        }
        let ask = self.put_switch(call, Switch::PushMaintenance)?;
        self.ask_control(call, ask, move |control, _| {
            let on = control.push_maintenance;
            let message = if on && node.config.spools_on_maintenance {
                "Push maintenance is on: durable pushes are spooled until it is off"
            } else if on {
                "Push maintenance is on: durable pushes get a 503 until it is off"
            } else {
                "Push maintenance is off: durable pushes are accepted"
            };
            Reply::object(200, |body| {
                member(body, "maintenanceMode").boolean(on);
                append_spool(body, &node.spool_status());
                member(body, "message").plain(message);
            })
        })
    }

    /// Reads or sets pop maintenance, during which durable pops get no messages.
    pub(crate) fn pop_maintenance(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let render = |control: &Control, _| {
            let on = control.pop_maintenance;
            let message = if on {
                "Pop maintenance is on: durable pops get no messages until it is off"
            } else {
                "Pop maintenance is off: durable pops get messages"
            };
            Reply::object(200, |body| {
                member(body, "popMaintenanceMode").boolean(on);
                member(body, "message").plain(message);
            })
        };
        if call.frame.route == Route::PopMaintenance {
            return self.respond_with_control(call, render);
        }
        let ask = self.put_switch(call, Switch::PopMaintenance)?;
        self.ask_control(call, ask, render)
    }

    /// The report about shared state, in the form of queen-engine. The mesh has a report of its own.
    pub(crate) fn shared_state(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        self.respond_with_control(call, |control, _| {
            Reply::object(200, |body| {
                member(body, "enabled").boolean(false);
                member(body, "reason").plain("single_node_segments_broker");
                append_switches(body, control);
            })
        })
    }

    /// Reads the new value of a switch from the body, and makes the request to the store that sets it.
    fn put_switch(&self, call: &Call<'_>, switch: Switch) -> Result<ControlAsk, ApiError> {
        let on = parse_switch(call.request.body, call).map_err(ApiError::bad_request)?;
        Ok(ControlAsk::Set(switch, on))
    }
}

/// The switches and grants in an answer of the store, their version, and whether the request has changed them.
pub(super) fn control_of(answer: StoreAnswer) -> Result<(Arc<Control>, u64, bool), ApiError> {
    match answer {
        StoreAnswer::Control { control, version, changed } => Ok((control, version, changed)),
        StoreAnswer::Unavailable(why) => {
            Err(ApiError::new(Code::StoreUnavailable, format!("The store is unavailable: {why}")))
        }
        StoreAnswer::OlderBrokers(brokers) => Err(older_brokers(&brokers)),
        other => unreachable!("asked for switches and grants, got {other:?}"),
    }
}

/// Appends the members about this broker's spool.
fn append_spool(body: &mut Vec<u8>, spool: &SpoolStatus) {
    member(body, "bufferedMessages").number(spool.pending_messages);
    member(body, "bufferHealthy").boolean(spool.is_healthy());
}

/// Appends its details in the form of queen-engine. That has two kinds of files, and all of ours are of the first.
fn append_spool_stats(body: &mut Vec<u8>, spool: &SpoolStatus, is_store_connected: bool) {
    member(body, "pendingCount").number(spool.pending_messages);
    member(body, "failedCount").number(spool.damaged_total + spool.refused_total);
    member(body, "dbHealthy").boolean(is_store_connected);
    member(body, "failedFiles").object(|body| {
        member(body, "count").number(spool.failed_files);
        member(body, "totalBytes").number(spool.failed_bytes);
        member(body, "totalMB").number(spool.failed_bytes.div_ceil(1 << 20));
        member(body, "failoverCount").number(spool.failed_files);
        member(body, "qos0Count").number(0);
    });
}

/// Appends the maintenance switches.
pub(crate) fn append_switches(body: &mut Vec<u8>, control: &Control) {
    member(body, "maintenance_mode").boolean(control.push_maintenance);
    member(body, "pop_maintenance_mode").boolean(control.pop_maintenance);
}

impl Call<'_> {
    /// The tenant in the path.
    pub(super) fn tenant_in_path(&self) -> Result<TenantId, ApiError> {
        let raw = self.segments[0].unwrap_or_default();
        target::decode_segment(raw).ok().and_then(|text| TenantId::parse(text.as_bytes())).ok_or_else(|| {
            ApiError::new(
                Code::BadTenant,
                "`tenant` in the path must be a UUID such as 11111111-1111-1111-1111-111111111111",
            )
        })
    }
}

/// The response with a tenant's grant.
fn grant_reply(control: &Control, tenant: TenantId) -> Reply {
    match control.grants.get(&tenant) {
        Some(grant) => Reply::object(200, |body| append_grant(body, tenant, grant)),
        None => {
            let message = format!("Tenant {tenant} has no grant for ephemeral queues");
            ApiError::new(Code::QuotaNotFound, message).into()
        }
    }
}

/// Appends a grant. Limits that are not set are null.
fn append_grant(body: &mut Vec<u8>, tenant: TenantId, grant: &Grant) {
    member(body, "tenant").plain(tenant.to_string());
    member(body, "enabled").boolean(grant.enabled);
    member(body, "maxBytes").or_null(grant.max_bytes, Value::number);
    member(body, "maxQueues").or_null(grant.max_queues, Value::number);
    member(body, "maxMsgsPerSec").or_null(grant.max_msgs_per_sec, Value::number);
}

/// The error for features that stay off because of these brokers.
fn older_brokers(brokers: &[String]) -> ApiError {
    let message = format!(
        "Nothing was turned on, because an older broker uses the database: {}. Upgrade or stop it first",
        brokers.join("; ")
    );
    ApiError::new(Code::OlderBroker, message)
}

//! POST claim: leases idle partitions, so that one runner closes their windows.

use std::{collections::HashSet, rc::Rc, sync::Arc};

use queen_auth::Operation;
use queen_model::{
    id::{LeaseId, PartitionId},
    request::{Answer, Request},
    stream::{ClaimStatus, Claimed, IdleClaim, StreamStep},
    transaction::{Committed, TransactionOutcome, TransactionRequest},
};
use queen_wire::{durable::streams::parse_claim, json::write::member};

use super::{Caller, parse_id, unknown_query};
use crate::http::{
    durable::new_id,
    handler::{ApiError, Call, Edge, HandlerResult, Reply, append_array},
};

/// A partition weighs as much as this many items, because the response has its name, which may be long.
const PARTITION_ITEMS: usize = 8;

impl Edge {
    pub(crate) fn claim_stream_partitions(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let body = parse_claim(call.request.body, call).map_err(ApiError::bad_request)?;
        let id = parse_id("query_id", &body.query_id)?;
        let ids = body.partition_ids.iter().map(|id| parse_id("partition_ids", id));
        let (mut partitions, mut seen) = (ids.collect::<Result<Vec<_>, _>>()?, HashSet::new());
        partitions.retain(|id| seen.insert(*id));
        let (group, lease_s): (Option<Arc<str>>, _) = (body.group.map(Arc::from), body.lease_s);
        call.guard.check_group(Operation::Read, group.as_deref())?;
        let (edge, caller) = (Rc::clone(self), Caller::of(call));
        Ok(call.respond_with_items(partitions.len() * PARTITION_ITEMS, async move {
            let Some(query) = edge.stream_query(&caller, id).await? else { return Ok(unknown_query()) };
            let (group, lease, for_us) =
                (group.unwrap_or_else(|| query.group()), new_id(), i64::from(lease_s) * 1_000_000);
            let claim = IdleClaim { queue: query.source_queue, group, partitions: partitions.clone(), lease, for_us };
            let stream = Some(Box::new(StreamStep::Claim(claim)));
            caller.guard.checklist.require_all()?;
            let request = TransactionRequest { tenant: caller.tenant, stream, ..TransactionRequest::default() };
            let Answer::Transaction(TransactionOutcome::Committed(Committed { claimed: Some(claimed), .. })) =
                edge.ask_log(Request::Transaction(Box::new(request))).await?
            else {
                unreachable!("nothing rolls a claim back")
            };
            Ok(Reply::list(partitions.len(), |body| append(body, lease, lease_s, &partitions, &claimed)).await)
        }))
    }
}

fn append(body: &mut Vec<u8>, lease: LeaseId, lease_s: u32, ids: &[PartitionId], claimed: &Claimed) {
    member(body, "success").boolean(true);
    member(body, "lease_id").plain(lease.text());
    member(body, "lease_seconds").number(lease_s.into());
    member(body, "now_ms").signed(claimed.now_us / 1000);
    append_array(body, "partitions", ids.iter().zip(&claimed.partitions), |body, (id, (status, name))| {
        member(body, "partition_id").plain(id.text());
        // The Rust client takes no null here.
        member(body, "partition").text(name.as_deref().unwrap_or_default());
        member(body, "status").plain(match status {
            ClaimStatus::Claimed => "claimed",
            ClaimStatus::Busy => "busy",
            ClaimStatus::Backlog => "backlog",
            ClaimStatus::Missing => "missing",
        });
        let until_us = (*status == ClaimStatus::Claimed).then_some(claimed.until_us);
        member(body, "lease_expires_at").or_null(until_us, |value, until_us| value.time_with_us(until_us));
    });
}

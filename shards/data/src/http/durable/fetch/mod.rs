//! POST fetch: reads messages at given offsets. No lease, cursor or consumer group is involved.
//!
//! The route has two more forms, which are passed on: a search [by time](by_time), and a watch, in [`topics`](super::topics).

mod by_time;

use std::{rc::Rc, sync::Arc};

use queen_auth::{Flow, Operation, Quota};
use queen_ids::TenantId;
use queen_model::request::{Answer, FetchEntry, FetchError, FetchRequest, Fetched, QueueIds, Request};
use queen_wire::{
    durable::{FetchFrom, parse_fetch},
    json::write::member,
};

use super::{
    OUT_OF_RANGE, Plan, UNKNOWN,
    queue_ids::parse_queue_ids,
    render::{Payloads, append_records},
};
use crate::{
    http::handler::{ApiError, Call, Edge, Frame, HandlerResult, ResponseBuffer, Route, Work, append_array},
    shard::protocol::payload_of,
};

/// The error of an entry whose segment is damaged.
const CORRUPT: &str = "CORRUPT_MESSAGE";

/// The parsed fetch. The response repeats its queues and partitions. If its wait ends early, the fetch is sent again
/// without a wait.
pub(super) struct FetchPlan {
    tenant: TenantId,
    positions: Vec<Position>,
    plain_payloads: Option<bool>,
    max_bytes: u64,
    /// The response takes no more messages once it has this size.
    rendered_bytes_max: usize,
    /// The most that the client's quota allows, unless that is one message.
    quota_bytes: u64,
    missing_is_empty: bool,
    is_peek: bool,
    queue_ids: QueueIds,
    /// Whether the response says where to go on, and where the logs end.
    shows_positions: bool,
}

/// A place to read from, and how much.
struct Position {
    queue: Arc<str>,
    partition: Arc<str>,
    from: FetchFrom,
    max_bytes: u64,
}

impl Edge {
    pub(crate) fn fetch(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let fetch = parse_fetch(call.request.body, call).map_err(ApiError::bad_request)?;
        let queue_ids = parse_queue_ids(&fetch.queue_ids).map_err(ApiError::bad_request)?;
        if let Some(watch) = &fetch.watch {
            call.guard.waive_quota();
            return self.watch_watermarks(call, watch, queue_ids.get(&*watch.queue).copied(), fetch.max_wait_ms);
        }
        let positions = fetch.entries.iter().map(|entry| Position {
            queue: (&*entry.queue).into(),
            partition: (&*entry.partition).into(),
            from: entry.from,
            max_bytes: entry.max_bytes,
        });
        let rendered_bytes_max = self.node.config.rendered_bytes_max();
        let quota = call.guard.quota(Flow::Consume);
        let quota_bytes = quota.as_ref().map_or(u64::MAX, Quota::response_bytes_max);
        let plan = FetchPlan {
            tenant: call.tenant,
            positions: positions.collect(),
            plain_payloads: call.plain_payloads()?,
            max_bytes: fetch.max_bytes.min(rendered_bytes_max as u64).min(quota_bytes),
            quota_bytes,
            rendered_bytes_max,
            missing_is_empty: fetch.missing_is_empty,
            is_peek: fetch.peek,
            queue_ids,
            shows_positions: fetch.positions,
        };
        // A search by time returns offsets, and no messages.
        let is_search = plan.positions[0].time_target().is_some();
        if is_search || plan.max_bytes == 0 {
            call.guard.waive_quota();
        } else {
            self.check_quota(quota.as_ref())?;
        }
        let operation = if is_search { Operation::Describe } else { Operation::Read };
        call.guard.check_queues(operation, plan.positions.iter().map(|position| &*position.queue))?;
        if is_search {
            let edge = Rc::clone(self);
            return Ok(call.respond_with_items(plan.positions.len(), async move { edge.search_by_time(&plan).await }));
        }
        if fetch.max_wait_ms == 0 || fetch.min_bytes == 0 || self.node.is_stopping() {
            return Ok(call.pending(self.fetch_now(plan)?));
        }
        let request = Request::Fetch(plan.request(fetch.max_wait_ms, fetch.min_bytes.min(quota_bytes / 2)));
        Ok(call.waiting(self.ask_store_parked(call, request, Plan::Fetch(plan))?, Route::WaitingFetch))
    }

    /// Sends a fetch that does not wait.
    pub(super) fn fetch_now(self: &Rc<Self>, plan: FetchPlan) -> Result<Work, ApiError> {
        Ok(Work::Stored(self.ask_store(Request::Fetch(plan.request(0, 0)), Plan::Fetch(plan))?))
    }

    /// The ids and the offsets of a fetch's partitions, without their messages.
    pub(super) async fn fetch_bounds(&self, request: FetchRequest) -> Result<Vec<Fetched>, ApiError> {
        let request = Request::Fetch(FetchRequest { max_bytes: 0, ..request });
        Ok(payload_of!(Answer::Fetched, self.ask_log(request).await?))
    }
}

impl FetchPlan {
    fn request(&self, max_wait_ms: u64, min_bytes: u64) -> FetchRequest {
        let entries = self.positions.iter().map(|position| FetchEntry {
            queue: Arc::clone(&position.queue),
            partition: Arc::clone(&position.partition),
            offset: if let FetchFrom::Offset(offset) = position.from { offset } else { 0 },
            max_bytes: position.max_bytes,
        });
        FetchRequest {
            tenant: self.tenant,
            entries: entries.collect(),
            max_bytes: self.max_bytes,
            max_wait_ms,
            min_bytes,
            missing_is_empty: self.missing_is_empty,
            is_peek: self.is_peek,
            queue_ids: self.queue_ids.clone(),
        }
    }

    /// `200 {"entries":[{"queue","partition","records","highWatermark","logStartOffset","error"?}, …]}`, in the order
    /// of the request.
    pub(super) fn write(&self, entries: &[Fetched], frame: &Frame, out: &mut ResponseBuffer) {
        let mut first_at = None;
        let mut fits = |at: usize, bytes: usize| {
            let before = at - *first_at.get_or_insert(at);
            at < self.rendered_bytes_max && (before == 0 || (before + bytes) as u64 <= self.quota_bytes)
        };
        out.object(frame, 200, |body| {
            append_array(body, "entries", self.positions.iter().zip(entries), |body, (position, fetched)| {
                self.append_entry(body, position, fetched, &mut fits)
            });
        });
    }

    fn append_entry(
        &self,
        body: &mut Vec<u8>,
        position: &Position,
        fetched: &Fetched,
        fits: impl FnMut(usize, usize) -> bool,
    ) {
        let payloads = Payloads::new(self.plain_payloads.unwrap_or(fetched.plain_payloads));
        let mut left_out = None;
        position.append(body, fetched, |body| {
            left_out = append_records(body, fetched.number, &fetched.slices, payloads, fits);
        });
        if self.shows_positions {
            member(body, "nextOffset").number(left_out.unwrap_or(fetched.next));
            append_ends(body, fetched);
        }
        match fetched.error {
            None if fetched.is_at_damage => member(body, "error").plain(CORRUPT),
            None => {}
            Some(FetchError::Unknown) => member(body, "error").plain(UNKNOWN),
            Some(FetchError::OutOfRange) => member(body, "error").plain(OUT_OF_RANGE),
        }
    }
}

impl Position {
    /// Appends the members that every entry has.
    fn append(&self, body: &mut Vec<u8>, fetched: &Fetched, append_records: impl FnOnce(&mut Vec<u8>)) {
        member(body, "queue").text(&self.queue);
        member(body, "partition").text(&self.partition);
        member(body, "records").elements(append_records);
        member(body, "highWatermark").number(fetched.high_watermark);
        member(body, "logStartOffset").number(fetched.watermarks.log_start);
    }
}

fn append_ends(body: &mut Vec<u8>, fetched: &Fetched) {
    member(body, "lastStableOffset").number(fetched.watermarks.stable);
    member(body, "logEndOffset").number(fetched.watermarks.high);
}

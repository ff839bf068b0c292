//! POST fetch: reads messages at given offsets. No lease, cursor or consumer group is involved.

use std::{rc::Rc, sync::Arc};

use queen_ids::TenantId;
use queen_log::request::{FetchEntry, FetchError, FetchRequest, Fetched, Request};
use queen_wire::{
    durable::parse_fetch,
    json::write::{Value, member},
};

use super::{
    Plan,
    render::{Payloads, append_records},
};
use crate::{
    http::{
        Edge,
        connection::{Frame, PendingResponse, ResponseBuffer, WaitKind, Work},
        dispatch::{Call, HandlerOutcome},
        routes::Route,
    },
    shard::error::ApiError,
};

/// The parsed fetch. The response repeats its queues and partitions. If its wait ends early, the fetch is sent again
/// without a wait.
pub(super) struct FetchPlan {
    tenant: TenantId,
    positions: Vec<Position>,
    plain_payloads: Option<bool>,
    max_bytes: u64,
    /// The response takes no more messages once it has this size.
    rendered_bytes_max: usize,
}

/// An offset to read from, and how much.
struct Position {
    queue: Arc<str>,
    partition: Arc<str>,
    offset: u64,
    max_bytes: u64,
}

impl Edge {
    pub(crate) fn fetch(self: &Rc<Self>, call: &Call<'_>) -> Result<HandlerOutcome, ApiError> {
        let fetch = parse_fetch(call.request.body, call);
        let fetch = fetch.map_err(|fault| ApiError::bad_request(&fault))?;
        let positions = fetch.entries.iter().map(|entry| Position {
            queue: (&*entry.queue).into(),
            partition: (&*entry.partition).into(),
            offset: entry.offset,
            max_bytes: entry.max_bytes,
        });
        let rendered_bytes_max = self.node.config.rendered_bytes_max();
        let plan = FetchPlan {
            tenant: call.tenant,
            positions: positions.collect(),
            plain_payloads: call.plain_payloads()?,
            max_bytes: fetch.max_bytes.min(rendered_bytes_max as u64),
            rendered_bytes_max,
        };
        if fetch.max_wait_ms == 0 || fetch.min_bytes == 0 || self.node.is_stopping() {
            return Ok(call.pending(self.fetch_now(plan)?));
        }
        let request = Request::Fetch(plan.request(fetch.max_wait_ms, fetch.min_bytes));
        let work = self.ask_store_parked(request, Plan::Fetch(plan))?;
        let frame = Frame { route: Route::WaitingFetch, ..call.frame.clone() };
        Ok(HandlerOutcome::Pending(PendingResponse { work, frame, waits: WaitKind::ForStore, queue: Box::default() }))
    }

    /// Sends a fetch that does not wait.
    pub(super) fn fetch_now(self: &Rc<Self>, plan: FetchPlan) -> Result<Work, ApiError> {
        self.ask_store(Request::Fetch(plan.request(0, 0)), Plan::Fetch(plan))
    }
}

impl FetchPlan {
    fn request(&self, max_wait_ms: u64, min_bytes: u64) -> FetchRequest {
        let entries = self.positions.iter().map(|position| FetchEntry {
            queue: Arc::clone(&position.queue),
            partition: Arc::clone(&position.partition),
            offset: position.offset,
            max_bytes: position.max_bytes,
        });
        FetchRequest {
            tenant: self.tenant,
            entries: entries.collect(),
            max_bytes: self.max_bytes,
            max_wait_ms,
            min_bytes,
        }
    }

    /// `200 {"entries":[{"queue","partition","records","highWatermark","logStartOffset","error"?}, …]}`, in the order
    /// of the request.
    pub(super) fn write(&self, entries: &[Fetched], frame: &Frame, out: &mut ResponseBuffer) {
        out.with_body(frame, 200, |body| {
            Value::new(body).object(|body| {
                member(body, "entries").array(self.positions.iter().zip(entries), |(position, fetched), value| {
                    let payloads = Payloads::new(self.plain_payloads.unwrap_or(fetched.plain_payloads));
                    value.object(|body| position.append(body, fetched, payloads, self.rendered_bytes_max));
                });
            });
        });
    }
}

impl Position {
    fn append(&self, body: &mut Vec<u8>, fetched: &Fetched, payloads: Payloads, bytes_max: usize) {
        member(body, "queue").text(&self.queue);
        member(body, "partition").text(&self.partition);
        member(body, "records")
            .elements(|body| append_records(body, fetched.number, &fetched.slices, payloads, bytes_max));
        member(body, "highWatermark").number(fetched.high_watermark);
        member(body, "logStartOffset").number(fetched.log_start);
        match fetched.error {
            None => {}
            Some(FetchError::Unknown) => member(body, "error").plain(super::UNKNOWN),
            Some(FetchError::OutOfRange) => member(body, "error").plain("OFFSET_OUT_OF_RANGE"),
        }
    }
}

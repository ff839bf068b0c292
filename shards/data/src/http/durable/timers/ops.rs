//! Converts parsed operations on timers to the log's type, with their payloads unpacked and checked, and renders their
//! results.

use std::{rc::Rc, sync::Arc};

use queen_listener::net::requests::{RequestBudget, Reservation};
use queen_model::{
    kafka::{headers, routing::HIDDEN_WARNING},
    record::Record,
    timer::{self, TimerMessage, TimerName, TimerOp, TimerResult},
};
use queen_wire::{
    durable::{self, Schedule, TIMER_PAYLOAD_BYTES_MAX, TimerAction, TimerFault, TimerReason},
    json::{
        self,
        write::{Value, element, member},
    },
};

use crate::shard::error::ApiError;

/// The most bytes that the compressed payloads of one call may have once they are unpacked. A small request must not take
/// much of the shard's memory and time.
const UNPACKED_BYTES_MAX: usize = 8 * 1024 * 1024;

const _: () = assert!(durable::TIMER_KEY_BYTES_MAX == timer::KEY_BYTES_MAX, "the store can hold every key");
const _: () = assert!(durable::TIMER_HORIZON_MS * 1000 == timer::HORIZON_US, "the log takes every delay");

/// Operations on timers that were sent to the store.
#[derive(Default)]
pub(in crate::http::durable) struct PlannedTimers {
    /// The name of each, and the transaction id that the client has sent.
    ops: Vec<(TimerName, Option<Arc<str>>)>,
    has_schedules: bool,
    /// The queues for which the client has encrypted a payload.
    encrypted_for: Vec<Arc<str>>,
}

impl PlannedTimers {
    /// Converts parsed operations. `producer` is the subject of the caller's token, and a payload may be nested `depth_max`
    /// deep.
    pub(in crate::http::durable) fn new(
        parsed: Vec<durable::TimerOp<'_>>,
        producer: Option<&str>,
        depth_max: u32,
    ) -> Result<(Vec<TimerOp>, Self), TimerFault> {
        let (mut ops, mut planned) = (Vec::with_capacity(parsed.len()), Self::default());
        let mut unpacked_bytes = 0;
        for (index, op) in parsed.into_iter().enumerate() {
            let name = TimerName { queue: Arc::from(&*op.queue), key: Arc::from(&*op.key) };
            let schedule = match op.action {
                TimerAction::Schedule(schedule) => schedule,
                TimerAction::Cancel(transaction_id) => {
                    planned.ops.push((name.clone(), transaction_id.as_deref().map(Arc::from)));
                    ops.push(TimerOp::Cancel(name));
                    continue;
                }
            };
            let message = TimerMessage {
                partition: Arc::from(&*schedule.partition),
                transaction_id: Arc::from(&*schedule.transaction_id),
                sub: producer.map(Arc::from),
                payload: payload(&schedule, &mut unpacked_bytes, depth_max).map_err(|fault| fault.at(index))?,
            };
            planned.has_schedules = true;
            if schedule.is_encrypted && !planned.encrypted_for.contains(&name.queue) {
                planned.encrypted_for.push(Arc::clone(&name.queue));
            }
            planned.ops.push((name.clone(), Some(Arc::clone(&message.transaction_id))));
            ops.push(TimerOp::Schedule { name, delay_us: schedule.delay_us, message });
        }
        Ok((ops, planned))
    }

    /// Takes room in the budget for requests, for all that the payloads of these operations may unpack to.
    pub(in crate::http::durable) fn reserve(
        parsed: &[durable::TimerOp<'_>],
        body: &[u8],
        budget: &Rc<RequestBudget>,
    ) -> Result<Reservation, ApiError> {
        let bytes_of = |op: &durable::TimerOp<'_>| match &op.action {
            TimerAction::Schedule(schedule) if schedule.is_zstd => unpacked_bytes_max(&schedule.payload),
            _ => 0,
        };
        let mut memory = budget.reservation();
        let bytes = parsed.iter().map(bytes_of).sum::<usize>().min(UNPACKED_BYTES_MAX);
        let bytes = bytes.min(budget.bytes_max_beside(body.len()));
        memory.try_resize(bytes).then_some(memory).ok_or_else(ApiError::buffered)
    }

    pub(in crate::http::durable) fn has_schedules(&self) -> bool {
        self.has_schedules
    }

    pub(super) fn encrypted_for(&self) -> &[Arc<str>] {
        &self.encrypted_for
    }

    /// Appends the results to the response to a transaction. `before` is the number of results that it has already.
    pub(in crate::http::durable) fn append_to_transaction(
        &self,
        body: &mut Vec<u8>,
        before: usize,
        results: &[TimerResult],
    ) {
        for (index, result) in results.iter().enumerate() {
            element(body).object(|body| {
                member(body, "index").number((before + index) as u64);
                self.append_result(body, index, result);
                member(body, "opIndex").number(index as u64);
                member(body, "type").plain("timer");
            });
        }
    }

    /// Appends the members of an operation's result.
    pub(super) fn append_result(&self, body: &mut Vec<u8>, index: usize, result: &TimerResult) {
        let (name, sent) = &self.ops[index];
        let (status, transaction_id) = match result {
            TimerResult::Scheduled { has_replaced: false, .. } | TimerResult::ScheduledBefore => {
                ("scheduled", sent.as_deref())
            }
            TimerResult::Scheduled { has_replaced: true, .. } => ("rescheduled", sent.as_deref()),
            TimerResult::Cancelled { transaction_id } => ("cancelled", Some(&**transaction_id)),
            TimerResult::Absent => ("absent", sent.as_deref()),
        };
        member(body, "ok").boolean(*result != TimerResult::Absent);
        member(body, "status").plain(status);
        member(body, "queue").text(&name.queue);
        member(body, "timerKey").text(&name.key);
        member(body, "txn").or_null(transaction_id, Value::text);
        if let TimerResult::Scheduled { message_id, deliver_us, is_hidden, .. } = result {
            member(body, "messageId").plain(message_id.text());
            member(body, "deliverAt").time_with_us(*deliver_us);
            if *is_hidden {
                member(body, "warning").text(HIDDEN_WARNING);
            }
        }
    }
}

/// What a timer pushes, with its headers. Anything but JSON would break the answers to the pops of its partition.
fn payload(schedule: &Schedule<'_>, unpacked_bytes: &mut usize, depth_max: u32) -> Result<Arc<[u8]>, TimerFault> {
    let unpacked = schedule.is_zstd.then(|| unpack(&schedule.payload)).transpose()?;
    *unpacked_bytes += unpacked.as_ref().map_or(0, Vec::len);
    if *unpacked_bytes > UNPACKED_BYTES_MAX {
        let detail = format!("the compressed payloads of a call may unpack to {UNPACKED_BYTES_MAX} bytes together");
        return Err(TimerFault::new(TimerReason::PayloadTooLarge, detail));
    }
    let bytes = unpacked.as_ref().unwrap_or(&schedule.payload);
    queen_coop::spend_bytes(2 * bytes.len());
    let (payload, given) = (if bytes.is_empty() { b"null" } else { &bytes[..] }, schedule.headers.unwrap_or_default());
    json::validate(payload, depth_max)
        .map_err(|fault| TimerFault::new(TimerReason::Payload, format!("`payload` is not JSON: {fault}")))?;
    if payload.len() + given.json_bytes() > TIMER_PAYLOAD_BYTES_MAX {
        return Err(TimerFault::payload_too_large());
    }
    Ok(timer::stored_payload(&headers::attach(Record { payload, ..Record::default() }, given.pairs(), &mut Vec::new())))
}

/// The most that a payload unpacks to. Unpacking fails if a frame has more than it declares.
fn unpacked_bytes_max(packed: &[u8]) -> usize {
    let is_one_frame = zstd::zstd_safe::find_frame_compressed_size(packed) == Ok(packed.len());
    let declared = zstd::zstd_safe::get_frame_content_size(packed).ok().flatten().filter(|_| is_one_frame);
    declared.unwrap_or(u64::MAX).min(TIMER_PAYLOAD_BYTES_MAX as u64) as usize
}

/// Unpacks a payload. Whatever its frame declares, this needs no more memory than the longest payload.
fn unpack(packed: &[u8]) -> Result<Vec<u8>, TimerFault> {
    let mut bytes = Vec::with_capacity(TIMER_PAYLOAD_BYTES_MAX);
    match zstd::zstd_safe::decompress(&mut bytes, packed).map_err(zstd::zstd_safe::get_error_name) {
        Ok(_) => Ok(bytes),
        Err("Destination buffer is too small") => Err(TimerFault::payload_too_large()),
        Err(why) => Err(TimerFault::new(TimerReason::Payload, format!("`payload` is not zstd: {why}"))),
    }
}

//! The body of a call on timers, the timers of a transaction, and the names of timers in paths.

use std::borrow::Cow;

use base64::{Engine, engine::general_purpose::STANDARD};

use super::operations::{self, Operations, repeated, text};
use super::push::DEFAULT_PARTITION;
use crate::body::{BodyError, Context};
use crate::headers::Headers;
use crate::name;

/// The longest key of a timer, in bytes of UTF-8.
pub const TIMER_KEY_BYTES_MAX: usize = 1024;

/// The longest payload of a timer, in bytes.
pub const TIMER_PAYLOAD_BYTES_MAX: usize = 1024 * 1024;

/// The longest delay in milliseconds: 90 days.
pub const TIMER_HORIZON_MS: i64 = 90 * 24 * 60 * 60 * 1000;

/// Members that only the broker sets. A client that sends one expects an effect that it would not have.
const OF_SERVER: [&str; 16] = [
    "messageId",
    "message_id",
    "deliverAt",
    "deliver_at",
    "delaySeconds",
    "delay_seconds",
    "producerSub",
    "producer_sub",
    "tenant",
    "tenantId",
    "tenant_id",
    "attempts",
    "claimToken",
    "claim_token",
    "claimedUntil",
    "claimed_until",
];

/// An operation on a timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimerOp<'a> {
    /// The queue.
    pub queue: Cow<'a, str>,
    /// The timer's key.
    pub key: Cow<'a, str>,
    /// What to do.
    pub action: TimerAction<'a>,
}

/// What an operation does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimerAction<'a> {
    /// `schedule` or `reschedule`.
    Schedule(Schedule<'a>),
    /// `cancel`, with the transaction id that the client expects.
    Cancel(Option<Cow<'a, str>>),
}

/// What a timer pushes, and when.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule<'a> {
    /// The partition. Never empty.
    pub partition: Cow<'a, str>,
    /// The delay in microseconds, within [`TIMER_HORIZON_MS`] on either side of 0.
    pub delay_us: i64,
    /// The message's transaction id. Never empty.
    pub transaction_id: Cow<'a, str>,
    /// The payload, decoded from base64. Nothing else about it is checked yet.
    pub payload: Vec<u8>,
    /// The message's headers. `None` if the member has another shape, and is ignored.
    pub headers: Option<Headers<'a>>,
    /// Whether the payload is compressed with zstd.
    pub is_zstd: bool,
    /// Whether the client has encrypted the payload.
    pub is_encrypted: bool,
}

/// Why a call on timers is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail}")]
pub struct TimerFault {
    /// The kind of the error.
    pub reason: TimerReason,
    /// What is wrong, and what would be right.
    pub detail: String,
}

/// The kind of a [`TimerFault`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimerReason {
    /// The body is not JSON, or not what the route takes.
    Body,
    /// The call has too many operations.
    TooManyOps,
    /// There is no operation of this name.
    UnknownOp,
    /// A member is missing or not valid.
    Field,
    /// The operation has a member that only the broker sets.
    ServerField,
    /// Two operations name the same timer.
    Duplicate,
    /// The payload is not base64, not zstd although it says so, or not JSON.
    Payload,
    /// The payload is too long.
    PayloadTooLarge,
    /// The delay is too long.
    Horizon,
}

impl TimerReason {
    /// The word for it in responses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Body => "timers_bad_body",
            Self::TooManyOps => "timers_too_many_ops",
            Self::UnknownOp => "timers_unknown_op",
            Self::Field => "timers_bad_field",
            Self::ServerField => "timers_server_field",
            Self::Duplicate => "timers_duplicate_in_call",
            Self::Payload => "timers_bad_payload",
            Self::PayloadTooLarge => "timers_payload_too_large",
            Self::Horizon => "timers_horizon",
        }
    }
}

impl TimerFault {
    /// An error of this kind.
    pub fn new(reason: TimerReason, detail: impl Into<String>) -> Self {
        Self { reason, detail: detail.into() }
    }

    /// The same error, with the index of the operation in which it was found.
    #[must_use]
    pub fn at(self, index: usize) -> Self {
        Self { detail: format!("in operation {index}: {}", self.detail), ..self }
    }

    /// A payload is too long.
    #[must_use]
    pub fn payload_too_large() -> Self {
        Self::new(
            TimerReason::PayloadTooLarge,
            format!("`payload` has more than {TIMER_PAYLOAD_BYTES_MAX} bytes, with its headers"),
        )
    }
}

impl From<BodyError> for TimerFault {
    fn from(fault: BodyError) -> Self {
        Self::new(TimerReason::Field, fault.to_string())
    }
}

/// Reads the body of a call on timers.
///
/// # Errors
/// The first [`TimerFault`].
pub fn parse_timers(body: &[u8], context: impl Context) -> Result<Vec<TimerOp<'_>>, TimerFault> {
    let list = TimerList::of_body(body, &context).map_err(|detail| TimerFault::new(TimerReason::Body, detail))?;
    queen_coop::pausable(|| timer_ops(list))
}

/// Checks the key of a timer, which the client sent as `field`.
///
/// # Errors
/// [`BodyError::Wrong`] if it is empty or too long, or has a U+0000.
pub fn check_timer_key(field: &'static str, key: &str) -> Result<(), BodyError> {
    if (1..=TIMER_KEY_BYTES_MAX).contains(&key.len()) && !key.contains('\0') {
        return Ok(());
    }
    Err(BodyError::wrong(field, "a string of 1 to 1024 bytes without U+0000"))
}

/// The operations of a call, whose members are found.
pub(super) type TimerList<'a> = Operations<Members<'a>>;

/// The operations, in order.
pub(super) fn timer_ops(list: TimerList<'_>) -> Result<Vec<TimerOp<'_>>, TimerFault> {
    if let Some(detail) = list.excess() {
        return Err(TimerFault::new(TimerReason::TooManyOps, detail));
    }
    let ops = list.ops.into_iter().enumerate().map(|(index, members)| {
        let members = members.ok_or_else(|| TimerFault::new(TimerReason::Body, "an operation must be an object"));
        members.and_then(Members::op).map_err(|fault| fault.at(index))
    });
    let ops = ops.collect::<Result<Vec<_>, _>>()?;
    if let Some((queue, key)) = repeated(ops.iter().map(|op| (&*op.queue, &*op.key)).collect()) {
        let detail = format!("more than one operation names the timer {key:?} of the queue {queue:?}");
        return Err(TimerFault::new(TimerReason::Duplicate, detail));
    }
    Ok(ops)
}

#[derive(Debug, Default)]
pub(super) struct Members<'a> {
    op: Option<&'a str>,
    queue: Option<&'a str>,
    key: Option<&'a str>,
    partition: Option<&'a str>,
    delay: Option<&'a str>,
    txn: Option<&'a str>,
    payload: Option<&'a str>,
    headers: Option<&'a str>,
    is_zstd: Option<&'a str>,
    is_encrypted: Option<&'a str>,
    /// The name and the value of a member that only the broker sets.
    of_server: Option<(Cow<'a, str>, Option<&'a str>)>,
}

impl<'a> operations::Members<'a> for Members<'a> {
    const OPS_MAX: usize = 256;

    fn member(&mut self, name: Cow<'a, str>) -> Option<&mut Option<&'a str>> {
        if name.starts_with('_') || OF_SERVER.contains(&&*name) {
            return Some(&mut self.of_server.insert((name, None)).1);
        }
        Some(match &*name {
            "op" => &mut self.op,
            "queue" => &mut self.queue,
            "timerKey" => &mut self.key,
            "partition" => &mut self.partition,
            "delayMs" => &mut self.delay,
            "txn" => &mut self.txn,
            "payload" => &mut self.payload,
            "headers" => &mut self.headers,
            "payloadZstd" => &mut self.is_zstd,
            "encrypted" => &mut self.is_encrypted,
            _ => return None,
        })
    }
}

impl<'a> Members<'a> {
    fn op(self) -> Result<TimerOp<'a>, TimerFault> {
        if let Some((member, _)) = &self.of_server {
            let hint = if member.starts_with("del") { "; `delayMs` says when a timer fires" } else { "" };
            let detail = format!("{:?} is not for a client to set{hint}", name::excerpt(member));
            return Err(TimerFault::new(TimerReason::ServerField, detail));
        }
        let is_cancel = match self.op.and_then(text).as_deref() {
            Some("schedule" | "reschedule") => false,
            Some("cancel") => true,
            _ => {
                return Err(TimerFault::new(
                    TimerReason::UnknownOp,
                    "`op` must be one of schedule, reschedule, cancel",
                ));
            }
        };
        let queue = required("queue", self.queue, name::check_queue)?;
        let key = required("timerKey", self.key, check_timer_key)?;
        let action = if is_cancel {
            TimerAction::Cancel(string("txn", self.txn, name::check_transaction_id)?)
        } else {
            TimerAction::Schedule(self.schedule()?)
        };
        Ok(TimerOp { queue, key, action })
    }

    fn schedule(&self) -> Result<Schedule<'a>, TimerFault> {
        let partition = match self.partition {
            None => Cow::Borrowed(DEFAULT_PARTITION),
            given => required("partition", given, name::check_partition)?,
        };
        Ok(Schedule {
            partition,
            delay_us: self.delay_us()?,
            transaction_id: required("txn", self.txn, name::check_transaction_id)?,
            payload: self.payload()?,
            headers: self.headers.map_or(Some(Headers::default()), Headers::of),
            is_zstd: boolean("payloadZstd", self.is_zstd)?,
            is_encrypted: boolean("encrypted", self.is_encrypted)?,
        })
    }

    fn delay_us(&self) -> Result<i64, TimerFault> {
        let wrong = || BodyError::wrong("delayMs", "a number of milliseconds");
        let delay_ms: f64 = self.delay.and_then(|json| json.parse().ok()).ok_or_else(wrong)?;
        let horizon_ms = TIMER_HORIZON_MS as f64;
        if delay_ms > horizon_ms {
            let detail = format!("`delayMs` may be {TIMER_HORIZON_MS} at most, which is 90 days");
            return Err(TimerFault::new(TimerReason::Horizon, detail));
        }
        Ok((delay_ms.max(-horizon_ms) * 1000.0).round() as i64)
    }

    fn payload(&self) -> Result<Vec<u8>, TimerFault> {
        let wrong =
            || TimerFault::new(TimerReason::Payload, "`payload` must be a string: JSON in base64, with padding");
        let base64 = self.payload.and_then(text).ok_or_else(wrong)?;
        if base64.len() > TIMER_PAYLOAD_BYTES_MAX.div_ceil(3) * 4 {
            return Err(TimerFault::payload_too_large());
        }
        queen_coop::spend_bytes(2 * base64.len());
        let payload = STANDARD.decode(&*base64).map_err(|_| wrong())?;
        if payload.len() > TIMER_PAYLOAD_BYTES_MAX { Err(TimerFault::payload_too_large()) } else { Ok(payload) }
    }
}

type Check = fn(&'static str, &str) -> Result<(), BodyError>;

fn string<'a>(field: &'static str, json: Option<&'a str>, check: Check) -> Result<Option<Cow<'a, str>>, BodyError> {
    let Some(json) = json else { return Ok(None) };
    let text = text(json).ok_or(BodyError::wrong(field, "a string"))?;
    check(field, &text)?;
    Ok(Some(text))
}

fn required<'a>(field: &'static str, json: Option<&'a str>, check: Check) -> Result<Cow<'a, str>, BodyError> {
    let text = string(field, json, check)?.filter(|text| !text.is_empty());
    text.ok_or(BodyError::wrong(field, "a string that is not empty"))
}

fn boolean(field: &'static str, json: Option<&str>) -> Result<bool, BodyError> {
    match json {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(_) => Err(BodyError::wrong(field, "true or false")),
    }
}

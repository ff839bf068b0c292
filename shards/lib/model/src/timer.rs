//! Timers: pushes that happen later. This has what clients ask for, and what the log asks of a store.
//!
//! A timer is a row, named by its tenant, its queue and its key. It fires in a [bundle](crate::bundle) that appends its
//! message and removes the row. So it fires once, however many brokers try.
//!
//! The store numbers timers in the order in which they are scheduled. The number is the row's version, orders the timers
//! of one millisecond, and is part of the [message id](TimerRow::message_id).

use std::sync::Arc;

use queen_ids::TenantId;

use crate::{
    id::{QueueId, Uuid, hash_of_id, message_id},
    record::{Reader, Record, put_bytes},
};

/// The longest delay, in microseconds: 90 days.
pub const HORIZON_US: i64 = 90 * 24 * 60 * 60 * 1_000_000;

/// The maximum size of a timer's key in bytes. An entry of PostgreSQL's index has to hold it and the queue's name.
pub const KEY_BYTES_MAX: usize = 1024;

/// The consumer group in the dead letters of timers.
pub const DEAD_GROUP: &str = "__timer__";

/// The offset in the dead letters of timers, whose messages never had one. It is stored and shown as -1.
pub const DEAD_OFFSET: u64 = u64::MAX;

/// How many timers of a queue one step of its deletion removes.
pub const DELETION_STEP: u32 = 500;

/// The name of a timer within its tenant.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TimerName {
    /// The queue, which need not exist.
    pub queue: Arc<str>,
    /// The key.
    pub key: Arc<str>,
}

/// What a timer pushes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimerMessage {
    /// The partition.
    pub partition: Arc<str>,
    /// The message's transaction id.
    pub transaction_id: Arc<str>,
    /// The verified subject of the token that scheduled it.
    pub sub: Option<Arc<str>>,
    /// JSON text, [behind its headers](stored_payload) if it has any. Empty in rows that were read without it.
    pub payload: Arc<[u8]>,
}

/// The timers of a transaction.
#[derive(Clone, Debug, Default)]
pub struct TimerOps {
    /// The operations. Each timer is named at most once.
    pub ops: Vec<TimerOp>,
    /// The most that the tenant's timers may amount to afterwards. Requests that are in progress together may exceed it.
    /// `None` for no limit.
    pub limit: Option<PendingTimers>,
}

/// An operation on a timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimerOp {
    /// Schedules it, in place of a pending one with the same name.
    Schedule {
        /// Its name.
        name: TimerName,
        /// The time from the commit to the delivery, within [`HORIZON_US`] on either side of 0.
        delay_us: i64,
        /// What it pushes.
        message: TimerMessage,
    },
    /// Removes it, if it is pending.
    Cancel(TimerName),
}

impl TimerOp {
    /// The timer that it is about.
    #[must_use]
    pub fn name(&self) -> &TimerName {
        let (Self::Schedule { name, .. } | Self::Cancel(name)) = self;
        name
    }
}

/// The result of a [`TimerOp`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimerResult {
    /// It is pending.
    Scheduled {
        /// Whether it has taken the place of a pending timer.
        has_replaced: bool,
        /// The id that its message will have.
        message_id: Uuid,
        /// The earliest time of its delivery, in microseconds since 1970.
        deliver_us: i64,
        /// Whether its message will go to a partition that Kafka's consumers of the queue do not see.
        is_hidden: bool,
    },
    /// It was pending, and will not fire.
    Cancelled {
        /// The transaction id that its message would have had.
        transaction_id: Arc<str>,
    },
    /// There was nothing to cancel.
    Absent,
    /// A transaction was sent again, and the timer that it had scheduled has fired or was cancelled since.
    ScheduledBefore,
}

/// What pending timers amount to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PendingTimers {
    /// Their number.
    pub count: u64,
    /// The [size](TimerMessage::bytes) of their messages.
    pub bytes: u64,
}

/// A pending timer. Times are the store's, in microseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimerRow {
    /// The tenant.
    pub tenant: TenantId,
    /// Its name.
    pub name: TimerName,
    /// Its number. A timer that is scheduled again gets a new one.
    pub number: u64,
    /// What it pushes.
    pub message: TimerMessage,
    /// The [size](TimerMessage::bytes) of that with its payload.
    pub bytes: u64,
    /// Whether the payload is stored encrypted.
    pub is_encrypted: bool,
    /// Why the payload cannot be read, if it was asked for: its key is missing, or it is damaged.
    pub unreadable: Option<Box<str>>,
    /// The earliest time of its delivery.
    pub deliver_us: i64,
    /// When it is tried next.
    pub due: Due,
    /// How often it has failed to fire.
    pub attempts: u32,
    /// Why it did so last.
    pub last_error: Option<Box<str>>,
    /// When its name was first scheduled.
    pub created_us: i64,
    /// Whether it was scheduled in a transaction that acked a message with its transaction id. That happens once for each
    /// delivery, so its message is never a duplicate.
    pub follows_ack: bool,
}

/// When a timer is due, and which broker waits for that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Due {
    /// The time.
    pub at_us: i64,
    /// The broker that has scheduled it. Its number differs at each of its starts. 0 once the timer is postponed.
    pub broker: i64,
    /// When the row was last written.
    pub written_us: i64,
}

impl TimerMessage {
    /// Its size in bytes, as limits count it.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        (self.transaction_id.len() + self.payload.len()) as u64
    }
}

impl TimerRow {
    /// The id of its message.
    #[must_use]
    pub fn message_id(&self) -> Uuid {
        id_of_message(self.number, self.deliver_us)
    }

    /// Its message as a record.
    #[must_use]
    pub fn record(&self) -> Record<'_> {
        let TimerMessage { transaction_id, sub, payload, .. } = &self.message;
        let (id, sub) = (Some(transaction_id.as_bytes()), sub.as_deref().map(str::as_bytes));
        let mut rest = Reader(payload);
        let (headers, payload) = match (rest.byte() == Some(HAS_HEADERS)).then(|| rest.bytes()).flatten() {
            Some(headers) => (Some(headers), rest.0),
            None => (None, &**payload),
        };
        Record { id, sub, message_id: Some(self.message_id()), headers, payload, ..Record::default() }
    }
}

/// No JSON text begins with this byte, and nothing that is encrypted.
const HAS_HEADERS: u8 = 0;

/// A record's payload as a timer stores it. Its headers go in front, so that they are encrypted and counted with it. Those
/// need the store feature `timer-headers`.
///
/// ```text
/// stored := json | 0x00 length:varint headers json
/// ```
#[must_use]
pub fn stored_payload(record: &Record<'_>) -> Arc<[u8]> {
    let Some(headers) = record.headers else { return record.payload.into() };
    let mut stored = vec![HAS_HEADERS];
    put_bytes(&mut stored, headers);
    stored.extend_from_slice(record.payload);
    stored.into()
}

/// The id of a timer's message. No partition has the number 0, so no other message has such an id.
#[must_use]
pub fn id_of_message(number: u64, deliver_us: i64) -> Uuid {
    message_id(0, number, deliver_us)
}

/// When a timer is due that is scheduled at `now_us`: at the end of a millisecond, so that all of its timers are due together.
#[must_use]
pub fn first_due_us(now_us: i64, delay_us: i64) -> i64 {
    ((now_us + delay_us.max(0)) / 1000 + 1) * 1000
}

/// A store keeps what a tenant's timers amount to in 16 counters, so that few queues share one. This is a queue's.
#[must_use]
pub fn counter_of(queue: &str) -> i64 {
    (hash_of_id(queue.as_bytes()) % 16).cast_signed()
}

/// A hash of a partition's names, by which a store finds the timers that may go there.
#[must_use]
pub fn target_of(tenant: TenantId, queue: &str, partition: &str) -> i64 {
    hash_of_id(&[&tenant.0[..], queue.as_bytes(), &[0], partition.as_bytes()].concat()).cast_signed()
}

/// A timer to write, as a part of a bundle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimerWrite {
    /// The tenant.
    pub tenant: TenantId,
    /// The timer.
    pub name: TimerName,
    /// The number that it must have. `None` if it must not exist.
    pub expect: Option<u64>,
    /// What becomes of it.
    pub change: TimerChange,
}

impl TimerWrite {
    /// Whether the timer gets a new number.
    #[must_use]
    pub fn is_schedule(&self) -> bool {
        matches!(self.change, TimerChange::Schedule { .. })
    }
}

/// What becomes of a timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TimerChange {
    /// It gets a new row with a new number, which is [due](first_due_us) after a delay.
    Schedule {
        /// As in [`TimerOp::Schedule`].
        delay_us: i64,
        /// What it pushes.
        message: TimerMessage,
        /// The [size](TimerMessage::bytes) of that before it is encrypted.
        bytes: u64,
        /// As in [`Due`].
        broker: i64,
        /// The queue's id, if it encrypts its payloads. The write does not fit if that queue is gone: keys are listed by
        /// queue, so nothing would tell that the timer needs one.
        encrypted_in: Option<QueueId>,
        /// As in [`TimerRow`].
        follows_ack: bool,
    },
    /// It has failed to fire, and is tried again later, by whichever broker comes first.
    Postpone {
        /// The time from the commit until then.
        for_us: i64,
        /// As in [`TimerRow`].
        attempts: u32,
        /// Why it has failed.
        error: Box<str>,
    },
    /// It is removed.
    Remove,
    /// It is removed, as the last of the bundle's timers that fire. It does not fit if the partition has a timer that is
    /// due before it, has no failed attempts, and is not removed by the bundle.
    RemoveInOrder,
}

/// A read of timers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TimerLoad {
    /// Those of these timers that exist, in any order and without payloads, and what the tenant's timers amount to.
    Named(TenantId, Vec<TimerName>),
    /// One timer, with its payload.
    Peek(TenantId, TimerName),
    /// A queue's timers in byte order of their keys, without payloads.
    Page {
        /// The tenant.
        tenant: TenantId,
        /// The queue.
        queue: Arc<str>,
        /// Only keys after this one.
        after: Option<Arc<str>>,
        /// Maximum number of rows. The page also ends once their transaction ids have [`LOAD_BYTES`].
        limit: u32,
    },
    /// The timers of all tenants that are due, with their payloads, ordered by when they are due and by number.
    Due {
        /// Maximum number of rows. They also end once their messages have [`LOAD_BYTES`].
        limit: u32,
        /// Of how many timers that are not due yet the times are wanted.
        upcoming: u32,
        /// Whether to read what all timers amount to.
        counts: bool,
        /// Queues whose timers are left out of the rows.
        except: Vec<(TenantId, Arc<str>)>,
        /// Only the rows of this tenant and of those with higher ids, ordered by tenant first.
        from_tenant: Option<TenantId>,
    },
}

/// The size in bytes at which a read of timers ends.
pub const LOAD_BYTES: u64 = 4 * 1024 * 1024;

/// What a [`TimerLoad`] has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimersFound {
    /// The timers.
    pub rows: Vec<TimerRow>,
    /// Whether a page, or the timers that are due, may go on behind them.
    pub more: bool,
    /// When the next timers are due, in order.
    pub upcoming: Vec<Due>,
    /// What the timers amount to, if that was asked for.
    pub pending: Option<PendingTimers>,
    /// The store's time, if the timers that are due were asked for.
    pub now_us: i64,
}

impl TimersFound {
    /// The first of these rows: at most `limit`, and no more once they have [`LOAD_BYTES`].
    ///
    /// # Errors
    /// That of a row that was needed.
    pub fn page<E>(rows: impl Iterator<Item = Result<TimerRow, E>>, limit: u32) -> Result<Self, E> {
        let (mut page, mut bytes) = (Self::default(), 0);
        for row in rows {
            let row = row?;
            page.more = page.rows.len() == limit as usize;
            if !page.more {
                bytes += if row.message.payload.is_empty() { row.message.bytes() } else { row.bytes };
                page.rows.push(row);
                page.more = bytes >= LOAD_BYTES;
            }
            if page.more {
                break;
            }
        }
        Ok(page)
    }
}

/// Figures about timers, for operators. The counters are this broker's, since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimerFigures {
    /// The timers of all tenants and brokers, as they were a few seconds ago at most.
    pub pending: PendingTimers,
    /// For how long the first timer had been due when the broker last looked, in microseconds. 0 if none was.
    pub overdue_us: u64,
    /// Timers that were scheduled, also in place of others.
    pub scheduled: u64,
    /// Timers that were cancelled.
    pub cancelled: u64,
    /// Timers that have appended their message.
    pub fired: u64,
    /// Timers that ended without a message, because the partition had one with their transaction id.
    pub duplicates: u64,
    /// Attempts to fire that have failed and are repeated later.
    pub postponed: u64,
    /// Timers that have become dead letters.
    pub dead: u64,
}

/// What a log does about timers that are due.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TimerMode {
    /// Nothing: the store has no timers, because their feature is off.
    #[default]
    Off,
    /// It counts them, and leaves them pending.
    Paused,
    /// It fires them.
    Firing,
}

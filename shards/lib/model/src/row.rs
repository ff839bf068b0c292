//! The rows of a store, as the log sees them.
//!
//! All times are microseconds since 1970 by the store's clock.

use std::sync::Arc;

use queen_ids::TenantId;

use crate::{
    delay::Delay,
    expiries::Expiries,
    id::{LeaseId, PartitionId, QueueId, Uuid},
    kafka::{epochs::LeaderEpochs, transactions::Visibility},
    options::QueueOptions,
    spans::Spans,
};

/// A queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueRow {
    /// Its id.
    pub id: QueueId,
    /// The tenant.
    pub tenant: TenantId,
    /// Its name, unique within the tenant.
    pub name: Arc<str>,
    /// Used by discovery and listings.
    pub namespace: Arc<str>,
    /// Used by discovery and listings.
    pub task: Arc<str>,
    /// When it was created.
    pub created_us: i64,
    /// Its options.
    pub options: QueueOptions,
}

/// A partition and the end of its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRow {
    /// Its id.
    pub id: PartitionId,
    /// Its number: unique in the store, assigned in order of creation, starting at 1.
    pub number: u64,
    /// The queue.
    pub queue: QueueId,
    /// Its name, unique within the queue.
    pub name: Arc<str>,
    /// The oldest offset that is kept. Equals `next` if there are no messages.
    pub log_start: u64,
    /// The high watermark: the offset of the next message.
    pub next: u64,
    /// Timestamp of the newest segment, 0 if there is none.
    pub stamp_us: i64,
    /// The [mark](crate::store::Append::mark) of the newest segment, if there is one.
    pub mark: Option<i64>,
    /// The furthest that the time in a version 7 transaction id has ever been ahead of its message's timestamp in this
    /// partition, in microseconds.
    pub ahead_us: i64,
    /// Whether the newest segment has a [tail](crate::kafka::producers).
    pub has_tail: bool,
    /// That of its newest segment.
    pub visibility: Option<Visibility>,
    /// Where the store has lost messages.
    pub epochs: LeaderEpochs,
}

/// A consumer group's registration on a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupRow {
    /// The group's name, or [`QUEUE_MODE`].
    pub group: Arc<str>,
    /// The start position that it was registered with: `all`, `new` or `timestamp`.
    pub mode: Arc<str>,
    /// In a partition without a cursor, the group starts at the first message with this timestamp or a later one.
    pub from_us: i64,
    /// When it was registered.
    pub created_us: i64,
    /// Whether it only gets the newest message of each partition.
    pub conflation: bool,
    /// Whether an operator has paused it, so that it gets no messages.
    pub is_paused: bool,
}

/// The group of pops that name no group.
pub const QUEUE_MODE: &str = "__QUEUE_MODE__";

/// A group's position in a partition, and the lease on the messages after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorRow {
    /// The partition.
    pub partition: PartitionId,
    /// The group.
    pub group: Arc<str>,
    /// The version: a random number, drawn anew for every write.
    pub version: i64,
    /// The next offset to deliver. Everything below is done.
    pub next: u64,
    /// The offset after the last run that was delivered, also when its lease is over. At least `next`.
    pub run_end: u64,
    /// The lease of that run, unless an ack has ended it. It may have expired.
    pub lease: Option<Lease>,
    /// The failures that still count.
    pub failures: Failures,
    /// Number of messages that the cursor has ever passed, acked or not.
    pub consumed: u64,
    /// Its unfinished messages, if leases are per message. It has no lease and no failures of its own then.
    pub spans: Spans,
}

/// Failures of messages that the cursor has not passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Failures {
    /// Offset of the lowest message that has failed.
    pub offset: u64,
    /// How often that message has failed. 0 if none has.
    pub count: i64,
    /// How often any message has failed since the cursor last moved, plus how often the lowest one had failed before
    /// that.
    pub since_move: i64,
    /// The leases that have expired without an ack. They do not count towards the retry limit.
    pub expiries: Expiries,
    /// The delay before the next attempt. It may be over.
    pub delay: Delay,
}

impl Failures {
    /// How often a message has failed, as far as the cursor knows.
    pub fn of(&self, offset: u64) -> i64 {
        if self.offset == offset { self.count } else { 0 }
    }

    /// How many deliveries of a message have ended with its failure or an expired lease.
    pub fn attempts(&self, offset: u64) -> i64 {
        self.of(offset).saturating_add(self.expiries.of(offset).into())
    }
}

/// A lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Its id.
    pub id: LeaseId,
    /// When it expires.
    pub until_us: i64,
    /// Its duration, counted from when it was last granted or extended. `None` if an older broker wrote it.
    pub length_us: Option<i64>,
}

impl Lease {
    /// The lease as it counts when the store's time is `latest_us` at most. If more than its whole duration is left, it
    /// was granted before the store's clock was set back; then it expires after its duration, counted from `latest_us`.
    #[must_use]
    pub fn shortened(self, latest_us: i64) -> Self {
        let end_us = self.length_us.map_or(i64::MAX, |length_us| latest_us.saturating_add(length_us));
        Self { until_us: self.until_us.min(end_us), ..self }
    }
}

/// A stored segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentRow {
    /// The partition.
    pub partition: PartitionId,
    /// The offset of its first record.
    pub base: u64,
    /// The offset after its last record.
    pub next: u64,
    /// When it was stored. Never earlier than the segment before it.
    pub stamp_us: i64,
    /// The hashes of its transaction ids, 8 bytes each, little endian. Empty if no record has one. A
    /// [compacted](crate::segment::compacted) row has its layout behind them.
    pub hashes: Vec<u8>,
    /// The records, in a [stored form](crate::stored).
    pub data: Vec<u8>,
}

/// The index of a segment, without its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexRow {
    /// As in [`SegmentRow`].
    pub base: u64,
    /// As in [`SegmentRow`].
    pub next: u64,
    /// As in [`SegmentRow`].
    pub stamp_us: i64,
    /// As in [`SegmentRow`].
    pub hashes: Vec<u8>,
}

/// A message that was dead-lettered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// The row's id.
    pub id: Uuid,
    /// The partition that it was in.
    pub partition: PartitionId,
    /// Its offset there.
    pub offset: u64,
    /// The consumer group.
    pub group: Arc<str>,
    /// Its transaction id.
    pub transaction_id: String,
    /// The error.
    pub error: String,
    /// How often it had failed before.
    pub retries: i64,
    /// Its encoded record. A copy, because retention may remove its segment. Empty if it is about an unreadable batch.
    pub record: Vec<u8>,
    /// Its queue, if the store is to encrypt the record. Of the reads, only that of a single message sets it.
    pub encrypted_in: Option<QueueId>,
}

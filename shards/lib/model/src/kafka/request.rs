//! The requests that Kafka's handlers make of the log, and their answers.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use queen_ids::TenantId;

use super::{
    batch::RecordBatch,
    buffer::BatchBytes,
    epochs::{EpochEnd, LeaderEpochs},
    transactions::ProduceTransaction,
};
use crate::{
    id::{PartitionId, QueueId},
    options::Indexing,
    record::Producer,
    row::QueueRow,
};

/// The maximum number of partitions of a topic.
pub const PARTITIONS_MAX: u32 = 100_000;

/// The index of the Kafka partition that a partition of this name is: a decimal number without leading zeros.
#[must_use]
pub fn index_of(name: &str) -> Option<u32> {
    let is_canonical = name == "0" || name.starts_with(|first| matches!(first, '1'..='9'));
    name.parse().ok().filter(|&index| is_canonical && index < PARTITIONS_MAX)
}

/// Identifies a Kafka partition, which need not have a row yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PartitionKey {
    /// The topic's id.
    pub topic: QueueId,
    /// The partition's index.
    pub index: u32,
}

/// A Kafka partition, with the name by which its queue is found.
#[derive(Clone, Debug)]
pub struct TopicPartition {
    /// The queue's name.
    pub name: Arc<str>,
    /// The partition.
    pub key: PartitionKey,
}

/// Why a partition was not written or read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionError {
    /// The topic was deleted.
    UnknownTopic,
    /// The batch is not the one that its producer has to send next.
    OutOfOrder,
    /// The producer has a newer epoch.
    OldEpoch,
    /// The transactional id is unknown, or has another producer id.
    UnknownTransaction,
    /// No open transaction has the partition, or a batch without one comes from a producer that has one open there.
    NotInTransaction,
    /// The batch would begin a transaction beyond the limit, or before the last one could be finished.
    TransactionBusy,
    /// The transaction has as many partitions as it may.
    TransactionFull,
    /// The transaction can only be aborted, because its staged records have been dropped.
    TransactionDoomed,
    /// The batch is more than storage takes in one call.
    TooLarge,
    /// The offset is below the log start or above the high watermark.
    OutOfRange,
    /// The partition has a newer leader epoch than the consumer assumes.
    OldLeaderEpoch,
    /// The stored segment is damaged, or its bucket is away.
    Unreadable,
    /// The store is unavailable. Nothing was written.
    Unavailable,
    /// The store has not said in time whether the batch was written.
    InDoubt,
}

/// Batches to append. Those for one partition are appended in the order in which they were submitted.
#[derive(Debug)]
pub struct ProduceRequest {
    /// The tenant.
    pub tenant: TenantId,
    /// The transaction of those batches that are transactional.
    pub transaction: Option<ProduceTransaction>,
    /// The batches.
    pub parts: Vec<ProducePart>,
}

/// A batch for one partition.
#[derive(Debug)]
pub struct ProducePart {
    /// The partition.
    pub to: TopicPartition,
    /// One batch, whose header the caller has validated.
    pub bytes: BatchBytes,
    /// What [`Pipeline::arrived`](super::producers::Pipeline::arrived) says of it.
    pub has_predecessor: bool,
}

impl ProducePart {
    /// The batch.
    ///
    /// # Panics
    /// If it was not validated.
    #[must_use]
    pub fn batch(&self) -> RecordBatch<'_> {
        RecordBatch::first(&self.bytes).expect("the caller has validated it")
    }

    /// Whether an earlier batch of its producer has to be stored first. A transaction whose batches add their partitions
    /// (KIP-890) has an epoch of its own, so it begins each partition at the sequence number 0.
    #[must_use]
    pub fn follows_another(&self, adds_partitions: bool) -> bool {
        self.has_predecessor || adds_partitions && self.batch().producer().is_some_and(|producer| producer.sequence > 0)
    }
}

/// A batch whose records are consecutive messages of a push. That is how a facade sends it.
#[derive(Clone, Copy, Debug)]
pub struct PushedBatch {
    /// The number of its records, at least 1.
    pub count: u32,
    /// Its idempotent producer, with the sequence number of the first record.
    pub producer: Option<Producer>,
    /// Whether an earlier batch of that producer has to be stored first, even if the partition knows none.
    pub has_predecessor: bool,
    /// The latest timestamp of its records, in milliseconds since 1970.
    pub time_max_ms: Option<i64>,
}

/// Where a batch is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchOffsets {
    /// The offset of its first record.
    pub base: u64,
    /// The oldest offset that its partition keeps.
    pub log_start: u64,
    /// Whether an earlier request has stored it.
    pub is_duplicate: bool,
}

impl BatchOffsets {
    /// The base of a batch that has no offset yet. A client sees -1.
    pub const UNKNOWN_BASE: u64 = u64::MAX;
}

/// Batches to read. The request does not wait for new ones.
#[derive(Debug)]
pub struct ConsumeRequest {
    /// The tenant.
    pub tenant: TenantId,
    /// What to read.
    pub entries: Vec<ConsumeEntry>,
    /// Maximum size in bytes of all entries together. The very first batch is returned whatever its size.
    pub max_bytes: usize,
}

/// A position to read from.
#[derive(Debug)]
pub struct ConsumeEntry {
    /// The partition.
    pub from: TopicPartition,
    /// The first batch is the one that contains this offset.
    pub offset: u64,
    /// Maximum size in bytes of this entry.
    pub max_bytes: usize,
    /// Who reads.
    pub consumer: ConsumerState,
}

/// What is known of the consumer of a partition.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConsumerState {
    /// Whether it stops at the last stable offset, and gets no aborted records.
    pub reads_committed: bool,
    /// The leader epoch that it takes the partition to be in, if it says.
    pub current_epoch: Option<i32>,
    /// The leader epoch of the record before its position, if it says.
    pub last_epoch: Option<i32>,
    /// For how long it has been connected.
    pub connected_for_us: u64,
    /// The offset after the last record that it has got on that connection, or 0.
    pub delivered_until: u64,
}

impl ConsumerState {
    /// Checks the consumer's epochs, at this position. Returns where it has to go back to, if it has read lost records.
    ///
    /// # Errors
    /// [`PartitionError::OldLeaderEpoch`], or [`PartitionError::OutOfRange`] for a record of an unknown epoch.
    pub fn divergence(
        &self,
        offset: u64,
        epochs: &LeaderEpochs,
        high: u64,
    ) -> Result<Option<EpochEnd>, PartitionError> {
        if self.current_epoch.is_some_and(|epoch| epoch < epochs.current()) {
            return Err(PartitionError::OldLeaderEpoch);
        }
        let Some(last_epoch) = self.last_epoch else { return Ok(None) };
        let end = epochs.end_of(last_epoch, high).ok_or(PartitionError::OutOfRange)?;
        Ok((end.epoch < last_epoch || end.offset < offset).then_some(end))
    }
}

/// The batches of one entry.
#[derive(Clone, Debug, Default)]
pub struct PartitionBatches {
    /// The offsets that the partition has.
    pub watermarks: Watermarks,
    /// Whole batches, in order. They share their memory with the cache.
    pub slices: Vec<Bytes>,
    /// The offset after them, if there are any.
    pub next: u64,
    /// Whether they reach the high watermark, or the last stable offset for a reader of committed records.
    pub is_complete: bool,
    /// Where the consumer has to go back to. There are no batches then.
    pub divergence: Option<EpochEnd>,
}

/// The offsets that a partition has. One without a row has the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watermarks {
    /// The oldest offset that is kept.
    pub log_start: u64,
    /// The offset of the next message.
    pub high: u64,
    /// The last stable offset: where the oldest open transaction begins, or else `high`.
    pub stable: u64,
}

/// A request for a queue as a topic.
#[derive(Debug)]
pub struct TopicRequest {
    /// The tenant.
    pub tenant: TenantId,
    /// The queue.
    pub name: Arc<str>,
    /// The [version](TopicUpdate::version) that the caller has, or 0.
    pub seen: u64,
    /// When to answer.
    pub wait: TopicWait,
}

/// What a [`TopicRequest`] waits for. A watch that sees no change is answered after [`WATCH_US`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicWait {
    /// Only until the changes of other brokers are known.
    Refresh,
    /// A change of the queue's row, or a new partition.
    Metadata,
    /// That, or a change of any watermark.
    Watermarks,
}

/// How long a watch waits, in microseconds.
pub const WATCH_US: u64 = 60_000_000;

/// A topic, as far as it differs from the version that the caller has.
#[derive(Clone, Debug)]
pub struct TopicUpdate {
    /// The queue.
    pub row: QueueRow,
    /// Rises with every change.
    pub version: u64,
    /// The partitions that have changed.
    pub heads: Vec<Head>,
}

/// A Kafka partition that has a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// Its index.
    pub index: u32,
    /// The row's id.
    pub id: PartitionId,
    /// The offsets that it has.
    pub watermarks: Watermarks,
    /// Its leader epochs.
    pub epochs: LeaderEpochs,
}

/// A queue in a list of topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicRow {
    /// The queue.
    pub queue: QueueRow,
    /// One more than the highest [index](index_of) among its partitions, or 0.
    pub indexes: u32,
    /// The number of its partitions, counted up to [`PARTITIONS_MAX`].
    pub partitions: u32,
    /// The current epochs of its logs by index, except those that are 0.
    pub leader_epochs: BTreeMap<u32, i32>,
}

impl TopicRow {
    /// The current leader epoch of a partition, as clients see it: that of its log, and one more for each remapping.
    #[must_use]
    pub fn leader_epoch(&self, index: u32) -> i32 {
        let of_log = self.leader_epochs.get(&index).copied().unwrap_or(0);
        of_log.saturating_add_unsigned(self.queue.options.topic.remappings)
    }

    /// Notes the epochs of the partition with this name, before which `rank` others were created.
    pub fn add_epochs(&mut self, name: &str, rank: u32, epochs: &LeaderEpochs) {
        let index = if self.indexing() == Indexing::Ranked { Some(rank) } else { index_of(name) };
        self.leader_epochs.extend(index.map(|index| (index, epochs.current())));
    }

    /// How its partitions get their indexes. If that is not stored yet, their names decide.
    #[must_use]
    pub fn indexing(&self) -> Indexing {
        let has_only_other_names = self.partitions > 0 && self.indexes == 0;
        self.queue.options.topic.indexing.unwrap_or(if has_only_other_names {
            Indexing::Ranked
        } else {
            Indexing::Numbered
        })
    }
}

//! Kafka's transactions, as the log and the stores know them.
//!
//! Each transactional id has one [row](TransactionRow), and every change of it is guarded by its version. So no broker
//! holds anything that another one lacks, and two that both take themselves for the coordinator do no harm.
//!
//! A transaction ends in two steps. The write that makes its state [`Ending`](TransactionState::Ending) is the
//! decision. Then the finisher appends a marker to each of its partitions, applies or drops its offsets, and makes the
//! state [`Ended`](TransactionState::Ended). Any broker may repeat any of these steps.
//!
//! The transactions of an id are numbered by a [`Serial`]. A partition remembers the serial of each producer's last
//! marker, and takes neither a batch nor a marker for that transaction or an earlier one. So a late batch cannot leave
//! a transaction open, and a late finisher cannot end the next one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use queen_ids::TenantId;

use super::{
    groups::{GroupId, OffsetWrite},
    request::{PartitionKey, TopicPartition},
};
use crate::{groups::ChangedGroup, id::QueueId};

/// The row of an id without an unfinished transaction is removed this long after its last write, in microseconds.
pub const ID_EXPIRY_US: i64 = 7 * 24 * 3600 * 1_000_000;

/// The maximum number of partitions of one transaction.
pub const TRANSACTION_PARTITIONS_MAX: usize = 10_000;

/// The maximum number of consumer groups whose offsets one transaction commits.
pub const TRANSACTION_GROUPS_MAX: usize = 100;

/// The epoch that no producer gets. It is kept for the markers that fence the one below it.
pub const FENCING_EPOCH: u16 = i16::MAX.cast_unsigned();

/// The number of a transaction among those of its id, from 1.
pub type Serial = u64;

/// A transactional id.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TransactionalId {
    /// The tenant.
    pub tenant: TenantId,
    /// What the producer has as `transactional.id`.
    pub name: Arc<str>,
}

/// A producer id with an epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProducerEpoch {
    /// The producer id.
    pub id: u64,
    /// The epoch, at most `i16::MAX`.
    pub epoch: u16,
}

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Its records and offsets count.
    Commit,
    /// They do not.
    Abort,
}

/// The state of the last transaction of an id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TransactionState {
    /// The producer has begun none since it got its epoch.
    #[default]
    Empty,
    /// It takes partitions, records and offsets.
    Open,
    /// It is decided, but not finished.
    Ending(Decision),
    /// All its markers and offsets are stored.
    Ended(Decision),
}

/// The row of a transactional id. Times are microseconds since 1970 by the store's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionRow {
    /// A random number, which the log draws for every write.
    pub version: i64,
    /// The only producer that may write.
    pub producer: ProducerEpoch,
    /// The one before it, as long as that may repeat the request that replaced it.
    pub previous: Option<ProducerEpoch>,
    /// Whether the last transaction was aborted because its time was over.
    pub has_timed_out: bool,
    /// The id that the last transaction's records have, and the epoch for its markers. Set with the decision.
    pub marker: ProducerEpoch,
    /// The number of the last transaction, or 0.
    pub serial: Serial,
    /// Its state.
    pub state: TransactionState,
    /// How long a transaction may stay open.
    pub timeout_ms: u32,
    /// When the last transaction began. The log sets it with the first write of a serial.
    pub started_us: i64,
    /// When the row was written. The log sets it.
    pub written_us: i64,
    /// The partitions of an unfinished transaction, each with the name of its topic.
    pub partitions: BTreeMap<PartitionKey, Arc<str>>,
    /// The groups whose offsets it may commit.
    pub groups: BTreeSet<Arc<str>>,
}

impl TransactionRow {
    /// When a broker has to act unless the row changes: at the timeout of an open transaction, and at once for a
    /// decided one. `None` if none is unfinished.
    #[must_use]
    pub fn due_us(&self) -> Option<i64> {
        match self.state {
            TransactionState::Open => Some(self.started_us + i64::from(self.timeout_ms) * 1000),
            TransactionState::Ending(_) => Some(self.written_us),
            TransactionState::Empty | TransactionState::Ended(_) => None,
        }
    }

    /// Begins the next transaction, unless one is open. None may be ending.
    pub fn begin(&mut self) {
        debug_assert!(!matches!(self.state, TransactionState::Ending(_)), "the last transaction is finished first");
        if self.state != TransactionState::Open {
            self.serial += 1;
            (self.state, self.previous, self.has_timed_out) = (TransactionState::Open, None, false);
        }
    }

    /// Aborts the open transaction because its time is over. The epoch rises, so that its producer can never commit.
    pub fn time_out(&mut self) {
        debug_assert_eq!(self.state, TransactionState::Open, "only an open transaction times out");
        (self.previous, self.has_timed_out) = (Some(self.producer), true);
        self.producer.epoch = (self.producer.epoch + 1).min(FENCING_EPOCH);
        (self.state, self.marker) = (TransactionState::Ending(Decision::Abort), self.producer);
    }

    /// Notes that the markers and offsets of the decided transaction are stored.
    pub fn finish(&mut self) {
        if let TransactionState::Ending(decision) = self.state {
            self.state = TransactionState::Ended(decision);
            self.partitions.clear();
            self.groups.clear();
        }
    }
}

/// The unfinished transactions of all brokers, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenTransactions {
    /// How many there are.
    pub count: u64,
    /// How long ago the oldest began, or 0.
    pub oldest_age_us: u64,
}

/// The transaction that the batches of a produce request belong to.
#[derive(Clone, Debug)]
pub struct ProduceTransaction {
    /// Its transactional id.
    pub id: Arc<str>,
    /// Whether a batch adds its partition to the transaction, and begins one if none is open (KIP-890).
    pub adds_partitions: bool,
}

/// A request to the log. Each answer shows everything that any broker had done at the time of the request, unless it is
/// [`Cached`](TransactionAnswer::Cached).
#[derive(Clone, Debug)]
pub enum TransactionRequest {
    /// Reads a row: [`TransactionAnswer::Row`].
    Read(TransactionalId),
    /// The same before a write, for which [`TransactionAnswer::Cached`] will do.
    Peek(TransactionalId),
    /// Reads a row after finishing its transaction if that is decided.
    Finish(TransactionalId),
    /// Writes a row: [`TransactionAnswer::Row`], [`Conflict`](TransactionAnswer::Conflict) or
    /// [`TooManyOpen`](TransactionAnswer::TooManyOpen). If it is a decision, the answer waits for the finisher.
    Write(RowWrite),
    /// Lists a tenant's rows by name, after this one: [`TransactionAnswer::Page`].
    List(TenantId, Option<Arc<str>>),
    /// Lists the producers of a partition: [`TransactionAnswer::Producers`].
    Producers(TenantId, TopicPartition),
}

/// The answer to a [`TransactionRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionAnswer {
    /// The row, if there is one.
    Row(Option<TransactionRow>),
    /// The row as this broker has last seen it. Only a write that replaces it proves that it was current.
    Cached(TransactionRow),
    /// Nothing is written, because the row has another version.
    Conflict,
    /// Nothing is written, because that would begin a transaction beyond the limit.
    TooManyOpen,
    /// The row of an open transaction that can only be aborted, because storage that stages records has dropped them. As
    /// the answer to a commit, it says that this has not happened and never will.
    Doomed(TransactionRow),
    /// At most [`PAGE_ROWS`] ids. There are no more if it has fewer.
    Page(Vec<ListedTransaction>),
    /// The producers. `None` if the topic is gone.
    Producers(Option<Vec<ActiveProducer>>),
}

/// The number of rows in a page.
pub const PAGE_ROWS: usize = 1000;

/// A write of a row. A store skips it if the row is not as expected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowWrite {
    /// The transactional id.
    pub id: TransactionalId,
    /// The version that it replaces. `None` creates the row.
    pub expect: Option<i64>,
    /// The new row.
    pub row: TransactionRow,
}

/// A transactional id in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedTransaction {
    /// Its name.
    pub name: Arc<str>,
    /// Its producer id.
    pub producer_id: u64,
    /// Its state.
    pub state: TransactionState,
    /// How long ago its last transaction began, by the store's clock.
    pub age_us: i64,
}

/// What a partition knows of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveProducer {
    /// Its id and its latest epoch there.
    pub producer: ProducerEpoch,
    /// The sequence number of its last record in that epoch.
    pub last_sequence: Option<u32>,
    /// When it last wrote, in seconds since 1970.
    pub time_s: u64,
    /// The first offset of its open transaction.
    pub open_from: Option<u64>,
}

/// Work for a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionJob {
    /// Reads rows: [`TransactionOutcome::Rows`].
    Read(Vec<TransactionalId>),
    /// Writes rows, sorted by id and none twice, in one commit: [`TransactionOutcome::Written`].
    Write(Vec<RowWrite>),
    /// Turns the staged offsets of decided transactions into cursors, or drops them:
    /// [`TransactionOutcome::OffsetsEnded`].
    EndOffsets(Vec<(TransactionalId, Serial, Decision)>),
    /// Looks for unfinished transactions of all tenants: [`TransactionOutcome::Unfinished`].
    Unfinished,
    /// Lists a tenant's rows by name, after this one: [`TransactionOutcome::Page`].
    List(TenantId, Option<Arc<str>>),
}

/// The outcome of a [`TransactionJob`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionOutcome {
    /// The rows, in the order of the job.
    Rows(Vec<Option<TransactionRow>>),
    /// Whether each row is stored.
    Written(Vec<bool>),
    /// The groups and queues in which offsets have changed.
    OffsetsEnded(Vec<ChangedGroup>),
    /// The unfinished transactions.
    Unfinished {
        /// The store's time.
        now_us: i64,
        /// How many each tenant has, for those that have any.
        counts: Vec<(TenantId, u64)>,
        /// When the oldest of them began.
        oldest_started_us: Option<i64>,
        /// The [`PAGE_ROWS`] that are [due](TransactionRow::due_us) first, with that time, in its order.
        first_due: Vec<(TransactionalId, i64)>,
    },
    /// At most [`PAGE_ROWS`] ids.
    Page(Vec<ListedTransaction>),
}

/// Offsets that wait for the end of a transaction. A store takes them only while that is open, and holds off its
/// decision until they are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StagedOffsets {
    /// The group.
    pub group: GroupId,
    /// As in [`GroupWrite`](super::groups::GroupWrite).
    pub fence: Option<i64>,
    /// The transactional id, of the group's tenant.
    pub id: Arc<str>,
    /// The transaction.
    pub serial: Serial,
    /// The offsets. None of them deletes one. Of several for one partition, the last counts.
    pub offsets: Vec<OffsetWrite>,
}

/// The partitions in which a group has staged offsets, by queue and index.
pub type UnstableOffsets = BTreeSet<(QueueId, u32)>;

/// Which offsets of a partition a reader of committed records gets. Each segment has these as they are behind it,
/// unless they say nothing: no transaction is open, its last record counts, and no aborted one is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Visibility {
    /// The last stable offset: where the oldest open transaction begins, or else the high watermark.
    pub stable: u64,
    /// The offset after the last record that is committed or belongs to no transaction, or 0. Depth and lag count up to
    /// this or to `stable`, whichever is lower.
    pub data_end: u64,
    /// The offset after the last marker that has aborted records, or 0. No [`AbortedRange`] reaches beyond it.
    pub aborted_end: u64,
}

impl Visibility {
    /// That of a partition with this high watermark, whose newest segment has none.
    #[must_use]
    pub fn of_plain(next: u64) -> Self {
        Self { stable: next, data_end: next, aborted_end: 0 }
    }

    /// The offset up to which depth and lag count.
    #[must_use]
    pub fn readable_end(self) -> u64 {
        self.stable.min(self.data_end)
    }
}

/// An aborted transaction in a partition. The transactional batches of its producer between these offsets do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedRange {
    /// The producer's id.
    pub producer_id: u64,
    /// The offset of its first record.
    pub first: u64,
    /// The offset of its marker.
    pub last: u64,
    /// The last stable offset behind the marker. Every transaction that is aborted later begins there or after it, so a
    /// search for the ranges below an offset ends at the first one where this has reached that offset.
    pub stable: u64,
}

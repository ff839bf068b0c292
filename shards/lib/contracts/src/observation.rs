//! What the metrics show of queues: how long messages wait for their delivery, and how far consumers are behind.

use std::{sync::Arc, time::Instant};

use queen_ids::TenantId;
pub use queen_model::{
    histogram::{TIME_BOUNDS_US, TimeHistogram},
    latencies::Latencies,
};
use queen_model::{kafka::transactions::OpenTransactions, read::Unfinished};

use crate::ranking::Ranking;

/// What a consumer group has yet to consume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backlog {
    /// The age of the oldest message that it has not consumed, in microseconds. 0 if it has consumed all.
    pub oldest_age_us: u64,
    /// The number of messages that it has not consumed.
    pub pending: u64,
    /// Its dead letters.
    pub dead: u64,
    /// Those of its pending messages that are in spans.
    pub unfinished: Unfinished,
    /// Whether it is paused, or any of the groups of a sum.
    pub is_paused: bool,
}

impl Backlog {
    /// Adds another group's backlog, or that of the same group in other partitions.
    pub fn add(&mut self, other: Self) {
        self.oldest_age_us = self.oldest_age_us.max(other.oldest_age_us);
        self.pending += other.pending;
        self.dead += other.dead;
        self.unfinished += other.unfinished;
        self.is_paused |= other.is_paused;
    }
}

/// The backlog of one group of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupBacklog {
    /// The queue's tenant.
    pub tenant: TenantId,
    /// The queue.
    pub queue: Arc<str>,
    /// The group.
    pub group: Arc<str>,
    /// What it has yet to consume.
    pub backlog: Backlog,
}

/// The backlogs of all groups of durable queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backlogs {
    /// The groups that are furthest behind, as many as may be named.
    pub groups: Vec<GroupBacklog>,
    /// The sum of all others, if there are any.
    pub rest: Option<Backlog>,
}

impl Backlogs {
    /// The sum of all groups.
    #[must_use]
    pub fn without_names(&self) -> Self {
        let named = self.groups.iter().map(|group| group.backlog);
        let sum = named.chain(self.rest).reduce(|mut sum, backlog| {
            sum.add(backlog);
            sum
        });
        Self { groups: Vec::new(), rest: sum }
    }
}

/// Kafka's transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionCounts {
    /// The unfinished ones of all brokers.
    pub open: OpenTransactions,
    /// Those that this broker has committed.
    pub committed: u64,
    /// Those that it has aborted.
    pub aborted: u64,
    /// Those among the aborted ones whose time was over.
    pub timed_out: u64,
}

/// The store role's part of the live report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreOverview {
    /// Whether other brokers may use the database, as they may with PostgreSQL.
    pub is_shared: bool,
    /// Messages that this broker has stored since its start, of all protocols.
    pub pushed: u64,
    /// Those that it has given to pops and to Kafka's consumers.
    pub popped: u64,
    /// The number of durable queues, once it is known.
    pub queues: Option<u64>,
    /// The queues and groups that are furthest behind.
    pub ranking: Ranking,
    /// When all queues were last counted.
    pub counted_at: Option<Instant>,
}

/// The store role's times since its start, in the fine buckets of the live report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreLatencies {
    /// How long messages have waited for their delivery.
    pub deliveries: Latencies,
    /// How long the database has taken to commit.
    pub commits: Latencies,
    /// How long it has taken to read.
    pub reads: Latencies,
}

/// What the parts of the store role report about themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreFigures {
    /// Timers.
    pub timers: queen_model::timer::TimerFigures,
    /// Kafka's compaction.
    pub compaction: queen_model::compaction::Figures,
    /// The segments that readers have lately found damaged.
    pub damaged_segments: u64,
    /// The batches that the log has committed.
    pub commits: u64,
    /// The writes that had to be planned again, because another broker had written first.
    pub conflicts: u64,
    /// The appends that went behind those of other brokers instead.
    pub moved_appends: u64,
    /// The keys of encryption.
    pub encryption: queen_model::encryption::EncryptionStatus,
    /// Object storage, if this broker has a bucket.
    pub tier: Option<crate::tier::TierFigures>,
}

/// What the store role has measured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreObservation {
    /// The deliveries of durable messages.
    pub delivered: TimeHistogram,
    /// How long the database has taken to commit.
    pub commits: TimeHistogram,
    /// How long it has taken to read.
    pub reads: TimeHistogram,
    /// The backlogs as they were last counted. Empty before that.
    pub backlogs: Arc<Backlogs>,
}

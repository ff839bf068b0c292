//! The durable log as a state machine: requests and time in, work for a store and answers out. No I/O, no clock,
//! no runtime. [`queen_model`] has the requests, the rows and the work.
//!
//! The log caches rows and uses optimistic concurrency: each write names the version of the row that it replaces. It
//! answers once the writes are durable.
//!
//! ```text
//! submit(request) ──► ready ──► step: missing rows are read or created ──► waiting ──► ready again
//!                                │ all rows are cached: its writes go into the next batch
//!                                ▼
//!                     one batch, one commit ──► done: the cache is updated, operations are answered or continue
//! ```
//!
//! A step takes the rows that it needs from the [cache](rows::cache), or requests them from the store and waits. A waiting operation
//! locks nothing. A batch locks what it writes: an append locks its partition, a claim or an ack its cursor. Other
//! operations wait until the batch is committed, so writes are only planned on rows that no other batch of this node is
//! changing. If another broker changes a row meanwhile, the store skips the write; the log reads the row again, and the
//! operation continues from there.
//!
//! Requests that arrive while all commits are in flight collect in the next batch. No timer delays a batch. Bulk work takes
//! [steps](writes::pacing), so that small writes get in between.
//!
//! [`Log`] has a [`core`](mod@core) and [`features`] above it. Both are made of parts, such as [operations](ops::operations) and
//! [commits](writes::commits), whose fields are private. A new concern gets a part of its own, and its rules go into
//! `check_invariants`, which the simulation calls between turns.

mod api;
mod appends;
mod changed_queues;
mod core;
mod features;
mod groups;
mod meter;
mod ops;
mod outcomes;
mod peers;
mod picker;
mod pops;
pub mod queue_meters;
mod reads;
pub mod replays;
mod reports;
mod rights;
mod rows;
mod topics;
mod writes;

use queen_model::{placement::PlacementRule, request::Start};

use self::{
    core::Core,
    ops::{Event, Feature, Job, Kind, Operations, StepResult, Wait},
    rows::{CursorKey, GroupSlot, PartitionSlot, QueueSlot, Resolution},
};

pub use self::{
    api::{Log, figures::Usage},
    ops::operations::OpKey,
    peers::hints::{News, PartitionName, PeerHint},
    pops::leases::Leases,
    reads::damage::DamagedSegment,
    reports::Reports,
};

/// Configuration of a [`Log`].
#[derive(Clone, Copy, Debug)]
pub struct LogConfig {
    /// Size of the cache in bytes: of segments, and up to half of it of the rows of queues, partitions and groups. The
    /// index of transaction ids gets a quarter as much in addition.
    pub cache_bytes: usize,
    /// Maximum number of concurrent commits.
    pub commits_max: usize,
    /// Maximum number of concurrent operations, including those that wait for messages. Further ones are refused.
    pub ops_max: usize,
    /// Maximum number of a tenant's unfinished Kafka transactions. Those that other brokers begin count a second later.
    pub transactions_open_max: usize,
    /// Timeout of operations that do not wait for messages, in microseconds. After it they are answered with a failure.
    pub timeout_us: u64,
    /// The shortest and the longest interval, in microseconds, between two requests for other brokers' changes while an
    /// operation waits. `None` if no other broker uses the store.
    pub refresh_intervals_us: Option<(u64, u64)>,
    /// Whether to collect news for other brokers about what is written here, see [`Reports::take_news`].
    pub tells: bool,
    /// Maximum payload size in bytes of a pop, or of one entry of a fetch. The first message is always delivered.
    pub answer_bytes_max: usize,
    /// Where a new group starts if the pop that creates it does not say.
    pub default_start: Start,
    /// Which names are stored together.
    pub placement: PlacementRule,
    /// Random seed for ids and versions. It has to be a different one for every start.
    pub seed: u64,
}

/// Counters for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Committed batches.
    pub batches: u64,
    /// Appended segments.
    pub appends: u64,
    /// Stored messages.
    pub messages_in: u64,
    /// Duplicate messages.
    pub duplicates: u64,
    /// Delivered messages.
    pub messages_out: u64,
    /// Records that Kafka's consumers have fetched.
    pub records_fetched: u64,
    /// Claims that were committed together with the messages that they claim.
    pub claims_on_append: u64,
    /// Appends and cursor writes that were skipped because another broker had written first.
    pub conflicts: u64,
    /// Appends that the store has put behind those of other brokers.
    pub moved_appends: u64,
    /// Segments that were read from the store.
    pub segments_loaded: u64,
    /// Loads of segments that were started before anybody asked for them.
    pub loads_ahead: u64,
    /// Dead letters.
    pub dead: u64,
    /// Messages that retention has removed, or clients have deleted.
    pub retained: u64,
    /// Kafka transactions that this broker has decided to commit.
    pub transactions_committed: u64,
    /// Those that it has decided to abort, for whatever reason.
    pub transactions_aborted: u64,
    /// Those of them whose time was over.
    pub transactions_timed_out: u64,
}

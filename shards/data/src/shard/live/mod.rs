//! The state behind `/api/v1/live`.
//!
//! All the time, each shard sends the first one what it has done in the last second, unless that is nothing. The first
//! shard keeps the [`history`] of these. Only while somebody looks does it ask the shards for their [`queues`] and the
//! store for its own, and it leaves the result in the node as a [`Snapshot`] for all readers. [`cluster`] adds up
//! the snapshots of all members.

pub(crate) mod cluster;
pub(crate) mod figures;
pub(crate) mod history;
pub(crate) mod load;
pub(crate) mod meters;
mod queues;
pub(crate) mod refusing;
mod slas;
pub(crate) mod slow;

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_channel::oneshot::{self, Receiver, Sender};
use queen_contracts::{observation::StoreOverview, ranking::Ranking};

use self::{
    cluster::ClusterHistory,
    figures::Figures,
    history::{Activity, History, PackedSecond, Point},
    meters::QueueReading,
    queues::EphemeralLeaders,
    refusing::RefusingQueue,
};

/// A request between shards about the live report.
#[derive(Debug)]
pub enum LiveAsk {
    /// To the first shard: add this to the history.
    Record(Box<Sample>),
    /// To the first shard: renew a view, unless it is fresh.
    Refresh(View),
    /// From the first shard: send a [`ShardReport`].
    Report,
    /// From any shard: read the meters of its queues.
    Meters(queen_sla::Selection),
    /// From any shard, with a credit: read the rates of one queue.
    Rates(queen_ids::TenantId, Arc<str>),
    /// From any shard, with a credit: list its slowest calls.
    SlowCalls,
    /// From any shard, with a credit: say for how long a call has waited for a worker.
    Waited(slow::WaitQuestion),
    /// To the first shard: keep these SLA counts of other brokers.
    KeepSlas(Vec<queen_sla::cluster::Replica>),
}

/// What the first shard gathers for all readers.
#[derive(Clone, Copy, Debug)]
pub enum View {
    /// This broker's live report.
    Broker,
    /// The cluster's live report.
    Cluster,
    /// The cluster's slowest requests.
    ClusterSlow,
}

/// What a shard has done since its last sample.
#[derive(Debug)]
pub struct Sample {
    /// The second in which it did so, by its end since the node's boot.
    pub(crate) second: u64,
    pub(crate) activity: Activity,
}

/// A shard's part of a snapshot.
#[derive(Debug)]
pub struct ShardReport {
    pub(crate) gauges: ShardGauges,
    pub(crate) ranking: Ranking,
    /// Its share of the running second.
    pub(crate) sample: Sample,
}

/// The figures of a shard that have no history.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ShardGauges {
    /// Of all protocols.
    pub(crate) connections: u64,
    pub(crate) stalls: u64,
    pub(crate) locks: crate::shard::key_counters::LockCounts,
    /// These three are about ephemeral queues.
    pub(crate) queues: u64,
    pub(crate) pushed: u64,
    pub(crate) popped: u64,
}

/// What the first shard has gathered. Its JSON is members of the answer, each with a comma before it.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) taken: Instant,
    /// When the node booted, in milliseconds since 1970.
    pub(crate) boot_ms: u64,
    pub(crate) is_store_shared: Option<bool>,
    pub(crate) shards: Vec<ShardGauges>,
    /// The last second of the history, and the points of those seconds in which anything happened.
    pub(crate) last_second: u64,
    pub(crate) points: VecDeque<Point>,
    pub(crate) seconds: VecDeque<Arc<PackedSecond>>,
    pub(crate) figures: Figures,
    pub(crate) ranking: Ranking,
    pub(crate) refusing: Vec<RefusingQueue>,
    pub(crate) figures_json: Vec<u8>,
    /// The spool, timers and the other parts that a cluster does not add up.
    pub(crate) parts_json: Vec<u8>,
    /// The lists that have names of queues.
    pub(crate) lists_json: Vec<u8>,
    /// The queues with a target, the worst first. `None` until all roles have answered once.
    pub(crate) slas: Option<Arc<Vec<QueueReading>>>,
    pub(crate) sla_share: Option<Arc<queen_sla::cluster::Share>>,
}

/// A shard's state for the live report.
#[derive(Default)]
pub(crate) struct Live {
    pub(crate) sampler: RefCell<Sampler>,
    /// Requests of this shard that wait for a renewal, for each [`View`].
    pub(crate) refreshes: [SharedWait; 3],
    /// Only the first shard has one. Taken out while it is renewed.
    pub(crate) cluster_history: Cell<ClusterHistory>,
    /// It stays empty on all shards but the first.
    pub(crate) collector: RefCell<Collector>,
    sla_replicas: slas::SlaReplicas,
    /// Taken out while they are counted.
    leaders: Cell<Option<EphemeralLeaders>>,
}

/// Turns a shard's totals into samples.
#[derive(Default)]
pub(crate) struct Sampler {
    sampled: Activity,
    /// The last second whose end was sampled.
    ended: u64,
}

impl Sampler {
    /// What has been added to the totals in the running second.
    pub(crate) fn sample(&mut self, totals: Activity) -> Sample {
        let activity = totals.since(&self.sampled);
        self.sampled = totals;
        Sample { second: self.ended + 1, activity }
    }

    /// The same at the end of a second.
    pub(crate) fn end_second(&mut self, second: u64, totals: Activity) -> Sample {
        self.ended = second;
        Sample { second, ..self.sample(totals) }
    }
}

/// What the first shard knows of the whole node.
#[derive(Default)]
pub(crate) struct Collector {
    pub(crate) history: History,
    /// The last report of each shard.
    pub(crate) shards: Vec<Source<(ShardGauges, Ranking)>>,
    pub(crate) store: Source<StoreOverview>,
    pub(crate) store_figures: Source<queen_contracts::observation::StoreFigures>,
    /// The store role's times that are in the history.
    pub(crate) store_times: Source<Activity>,
    pub(crate) refusing: Source<Vec<RefusingQueue>>,
    pub(crate) slas: Source<(Arc<Vec<QueueReading>>, Arc<queen_sla::cluster::Share>)>,
}

/// The last answer of another role. One that hangs is asked only once, and its old answer is shown meanwhile.
pub(crate) struct Source<T> {
    pub(crate) latest: Option<T>,
    is_asked: bool,
}

impl<T> Default for Source<T> {
    fn default() -> Self {
        Self { latest: None, is_asked: false }
    }
}

impl<T> Source<T> {
    /// Whether it may be asked now. If so, [`answered`](Self::answered) has to follow.
    pub(crate) fn begin_asking(&mut self) -> bool {
        !std::mem::replace(&mut self.is_asked, true)
    }

    /// Takes its answer, and returns the one before.
    pub(crate) fn answered(&mut self, answer: T) -> Option<T> {
        self.is_asked = false;
        self.latest.replace(answer)
    }
}

/// Tasks that wait for the same piece of work.
#[derive(Default)]
pub(crate) struct SharedWait {
    since: Cell<Option<Instant>>,
    waiting: RefCell<Vec<Sender<()>>>,
}

impl SharedWait {
    /// Whether the work may be started. If so, [`end`](Self::end) has to follow.
    pub(crate) fn begin(&self) -> bool {
        let is_idle = self.since.get().is_none();
        if is_idle {
            self.since.set(Some(Instant::now()));
        }
        is_idle
    }

    /// A future for the end of the work, and how much is left of `patience` since it began. `None` if nothing is, so
    /// that waiters do not pile up behind work that hangs.
    pub(crate) fn join(&self, patience: Duration) -> Option<(Receiver<()>, Duration)> {
        let left = patience.checked_sub(self.since.get()?.elapsed())?;
        let (sender, receiver) = oneshot::channel();
        self.waiting.borrow_mut().push(sender);
        Some((receiver, left))
    }

    /// Wakes all that wait.
    pub(crate) fn end(&self) {
        self.since.set(None);
        drop(self.waiting.take());
    }
}

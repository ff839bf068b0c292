//! The durable log as a state machine: requests and time in, work for a store and answers out.
//!
//! ```text
//! submit(request) ──► ready ──► step: missing rows are read or created ──► waiting ──► ready again
//!                                │ all rows are cached: its writes go into the next batch
//!                                ▼
//!                     one batch, one commit ──► done: the cache is updated, operations are answered or continue
//! ```
//!
//! A step takes the rows that it needs from the [cache], or requests them from the store and waits. A waiting operation
//! locks nothing. A batch locks what it writes: an append locks its partition, a claim or an ack its cursor. Other
//! operations wait until the batch is committed, so writes are only planned on rows that no other batch of this node is
//! changing. If another broker changes a row meanwhile, the store skips the write; the log reads the row again, and the
//! operation continues from there.
//!
//! Requests that arrive while all commits are in flight collect in the next batch. No timer delays a batch.

mod ack;
mod admin;
mod attempts;
mod batch;
mod bundles;
mod cache;
mod candidates;
mod changes;
#[cfg(feature = "invariants")]
mod check;
mod claim;
mod clock;
mod committed;
mod consume;
mod damage;
mod dedup;
mod done;
mod fetch;
mod first_read;
mod forget;
mod formats;
mod group;
mod hints;
mod ids;
mod inflight;
mod keys;
mod loaded;
mod locks;
mod members;
mod op;
mod park;
mod pop;
mod positions;
mod produce;
mod push;
mod read;
mod refresh;
mod resolve;
mod scan;
mod settle;
mod shrink;
mod slices;
mod table;
mod targets;
mod timers;
mod topics;
mod transaction;

use std::{
    collections::{BTreeSet, VecDeque},
    mem,
    sync::Arc,
};

use hashbrown::HashMap;
use slab::Slab;

use self::{
    batch::{BatchBuilder, Bisection, Commit, Plan},
    bundles::{BundlePlan, ContentionBackoff},
    cache::Cache,
    changes::ChangeOp,
    clock::StoreClock,
    group::Group,
    op::{AckOp, FetchOp, Kind, Op, PartState, PopOp, PushOp, RequeueOp, Wait},
    positions::GroupsOp,
    produce::{Lines, ProduceOp},
    table::{GroupSlot, PartitionSlot, QueueSlot, Table},
    timers::Timers,
    topics::{CreateTopicOp, TopicOp, Topics},
    transaction::TransactionOp,
};
pub use self::{
    damage::DamagedSegment,
    hints::{News, PeerHint},
    op::OpKey,
};
use crate::{
    delivery::DeliveryTimes,
    id::{PartitionId, Uuid},
    key::KeyName,
    placement::PlacementRule,
    read::Read,
    request::{Answer, Failure, Request, Skipped, Start},
    row::QueueRow,
    segment::Packer,
    store::{Admin, Create, JobId, Load, Work},
    trace::NewTrace,
};

/// Configuration of a [`Log`].
#[derive(Clone, Copy, Debug)]
pub struct LogConfig {
    /// Size of the segment cache in bytes. The index of transaction ids gets a quarter as much in addition.
    pub cache_bytes: usize,
    /// Maximum number of concurrent commits.
    pub commits_max: usize,
    /// Maximum number of concurrent operations, including those that wait for messages. Further ones are refused.
    pub ops_max: usize,
    /// Timeout of operations that do not wait for messages, in microseconds. After it they are answered with a failure.
    pub timeout_us: u64,
    /// The shortest and the longest interval, in microseconds, between two requests for other brokers' changes while an
    /// operation waits. `None` if no other broker uses the store.
    pub refresh_intervals_us: Option<(u64, u64)>,
    /// Whether to collect news for other brokers about what is written here, see [`Log::take_news`].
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

/// The log of one node. `T` is the token that identifies whom to answer.
pub struct Log<T> {
    config: LogConfig,
    clock: StoreClock,
    mono_us: u64,
    random: u64,
    packer: Packer,
    cache: Cache,
    groups: Table<GroupSlot, Group>,
    ops: Slab<Op<T>>,
    serial: u64,
    /// Operations that can continue.
    ready: VecDeque<OpKey>,
    /// Operations that only need room in the next batch.
    stalled: Vec<OpKey>,
    waits: HashMap<Wait, Vec<OpKey>>,
    lines: Lines,
    kafka_members: members::KafkaMembers,
    topics: Topics,
    next_batch: BatchBuilder,
    /// The batch that is being built to follow a commit in flight.
    chained: Option<(JobId, BatchBuilder)>,
    next_bundles: Vec<BundlePlan>,
    backoff: ContentionBackoff,
    /// Number of commits of bundles in flight.
    bundle_commits: usize,
    /// Reads of keys that have not started, and the number of those in flight.
    key_reads: VecDeque<(OpKey, Vec<KeyName>)>,
    key_jobs: usize,
    locks: locks::Locks,
    creates: Vec<(Wait, Create)>,
    jobs: HashMap<JobId, RunningJob>,
    last_job: JobId,
    /// The job whose outcome is being processed.
    current_job: JobId,
    /// When it was started.
    current_job_started_us: u64,
    commits: Vec<Commit>,
    bisection: Option<Bisection>,
    large_reads: read::LargeReads,
    /// Message counts of the last two batches, the newest first.
    recent_messages: [usize; 2],
    work: Vec<(JobId, Work)>,
    answers: Vec<(T, Answer)>,
    timers: Timers,
    /// When the next candidate of each group becomes ready.
    group_timers: BTreeSet<(i64, GroupSlot)>,
    /// Pops that wait for a queue or a partition that does not exist yet, and discoveries.
    awaiting_creation: Vec<OpKey>,
    /// Waiting pops that failed because the store is unavailable. They are retried when it is back, or at
    /// `store_retry_due_us` at the latest.
    awaiting_store: Vec<OpKey>,
    store_retry_due_us: u64,
    /// Fetches that wait for messages, by partition.
    fetchers: HashMap<PartitionSlot, Vec<OpKey>>,
    damaged: damage::DamageReports,
    /// Partitions whose newest messages the store has lost, until the caller takes them.
    lost: Vec<PartitionId>,
    /// What new groups skip, until the caller takes it.
    skipped: Vec<Skipped>,
    /// Whether a request for the store's time is in flight.
    clock_requested: bool,
    /// Deleted queues that a commit in flight still refers to.
    zombies: Vec<QueueSlot>,
    refresh: refresh::Refresh,
    retention: admin::Retention,
    news: Vec<News>,
    pops_paused: bool,
    counters: Counters,
    delivery_times: DeliveryTimes,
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
    /// Claims that were committed together with the messages that they claim.
    pub claims_on_append: u64,
    /// Appends and cursor writes that were skipped because another broker had written first.
    pub conflicts: u64,
    /// Segments that were read from the store.
    pub segments_loaded: u64,
    /// Dead letters.
    pub dead: u64,
    /// Messages that retention has removed.
    pub retained: u64,
}

/// Current memory use and load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Size of the cached segments in bytes.
    pub segment_bytes: usize,
    /// Indexed transaction ids.
    pub indexed_ids: usize,
    /// Cached queues.
    pub queues: usize,
    /// Cached partitions.
    pub partitions: usize,
    /// Operations in progress, including those that wait for messages.
    pub ops: usize,
    /// Commits in flight.
    pub commits: usize,
}

/// A job in flight, and when it was started.
struct RunningJob {
    job: Job,
    at_us: u64,
}

/// What a job is for.
enum Job {
    Load(Load),
    Convert(PartitionId, Wait),
    Create(Vec<(Wait, Create)>),
    Commit(Box<Plan>),
    Bundles(Vec<BundlePlan>),
    /// Reads keys for several operations.
    Keys(Vec<(OpKey, Vec<KeyName>)>),
    /// Reads something for one operation.
    Own(OpKey, Load),
    Admin(OpKey),
    Read(OpKey),
    Horizon,
    Clock,
    Refresh,
    RetentionQueues,
    Retain,
}

/// The result of a step.
#[expect(clippy::large_enum_variant, reason = "it lives on the stack, between a step and its caller")]
enum StepResult {
    /// The operation waits, is parked, or is in a batch.
    Pending,
    /// The operation only needs room in the next batch.
    Stalled,
    /// The operation is finished.
    Answer(Answer),
}

impl<T: Copy> Log<T> {
    /// Creates an empty log, which reads rows when it first needs them.
    #[must_use]
    pub fn new(config: LogConfig) -> Self {
        Self {
            clock: StoreClock::default(),
            mono_us: 0,
            random: config.seed | 1,
            packer: Packer::default(),
            cache: Cache::default(),
            groups: Table::default(),
            ops: Slab::new(),
            serial: 0,
            ready: VecDeque::new(),
            stalled: Vec::new(),
            waits: HashMap::new(),
            lines: Lines::default(),
            kafka_members: members::KafkaMembers::default(),
            topics: Topics::default(),
            next_batch: BatchBuilder::default(),
            chained: None,
            next_bundles: Vec::new(),
            backoff: ContentionBackoff::default(),
            bundle_commits: 0,
            key_reads: VecDeque::new(),
            key_jobs: 0,
            locks: locks::Locks::default(),
            creates: Vec::new(),
            jobs: HashMap::new(),
            last_job: 0,
            current_job: 0,
            current_job_started_us: 0,
            commits: Vec::new(),
            bisection: None,
            large_reads: read::LargeReads::default(),
            recent_messages: [0; 2],
            work: Vec::new(),
            answers: Vec::new(),
            timers: Timers::default(),
            group_timers: BTreeSet::new(),
            awaiting_creation: Vec::new(),
            awaiting_store: Vec::new(),
            store_retry_due_us: 0,
            fetchers: HashMap::new(),
            damaged: damage::DamageReports::default(),
            lost: Vec::new(),
            skipped: Vec::new(),
            clock_requested: false,
            zombies: Vec::new(),
            refresh: refresh::Refresh::default(),
            retention: admin::Retention::default(),
            news: Vec::new(),
            pops_paused: false,
            counters: Counters::default(),
            delivery_times: DeliveryTimes::default(),
            config,
        }
    }

    /// Submits a request. Its answer comes out of a later [`turn`](Self::turn), together with `token`.
    pub fn submit(&mut self, token: T, request: Request, mono_us: u64) -> OpKey {
        self.mono_us = mono_us;
        let due_us = mono_us + self.config.timeout_us;
        let (kind, due_us) = match request {
            Request::Push(request) => {
                let parts: Vec<_> = request.parts.iter().map(|_| PartState::Todo).collect();
                (Kind::Push(PushOp { left: parts.len(), parts, request }), due_us)
            }
            Request::Pop(request) => {
                let due_us = if request.wait_ms > 0 { mono_us + request.wait_ms * 1000 } else { due_us };
                (Kind::Pop(Box::new(PopOp::new(request))), due_us)
            }
            Request::Ack(request) => (Kind::Ack(AckOp::new(request)), due_us),
            Request::Transaction(request) => (Kind::Transaction(Box::new(TransactionOp::new(*request))), due_us),
            Request::Requeue { tenant, group, lease, partitions } => {
                (Kind::Requeue(RequeueOp { tenant, group, lease, partitions, was_delivered: false }), due_us)
            }
            Request::Abandon { tenant, group, lease, partitions } => {
                (Kind::Requeue(RequeueOp { tenant, group, lease, partitions, was_delivered: true }), due_us)
            }
            Request::Fetch(request) => {
                let due_us = if request.max_wait_ms > 0 { mono_us + request.max_wait_ms * 1000 } else { due_us };
                (Kind::Fetch(FetchOp { request, refreshed: false, last: Vec::new() }), due_us)
            }
            Request::Produce(request) => (Kind::Produce(ProduceOp::new(request)), due_us),
            Request::Consume(request) => (Kind::Consume(request), due_us),
            Request::Topic(request) => {
                let op = TopicOp::new(request, mono_us);
                let due_us = op.until_us + self.config.timeout_us;
                (Kind::Topic(op), due_us)
            }
            Request::CreateTopic { tenant, name, options } => {
                (Kind::CreateTopic(CreateTopicOp { tenant, name, options, id: None }), due_us)
            }
            Request::CreatePartitions(tenant, partitions) => (Kind::CreatePartitions(tenant, partitions), due_us),
            Request::KafkaGroups(job) => (Kind::Admin(Admin::KafkaGroups(Arc::new(job))), due_us),
            Request::Extend(request) => (Kind::Extend(request), due_us),
            Request::Configure { tenant, queue, patch } => {
                let id = self.new_id();
                (Kind::Admin(Admin::Configure { id, must_exist: false, tenant, name: queue, patch }), due_us)
            }
            Request::ConfigureTopic(row, patch) => {
                let QueueRow { id, tenant, name, .. } = *row;
                (Kind::Admin(Admin::Configure { id, must_exist: true, tenant, name, patch }), due_us)
            }
            Request::Delete { tenant, queue } => (Kind::Admin(Admin::Delete { tenant, name: queue }), due_us),
            Request::Read(read) => (Kind::Read(Some(read)), due_us),
            Request::Groups(request) => (Kind::Groups(Box::new(GroupsOp::new(request))), due_us),
            Request::ChangeGroup(change) => (Kind::ChangeGroup(Box::new(ChangeOp::new(change))), due_us),
            Request::Trace { tenant, trace } => {
                let new = NewTrace { id: self.new_id(), tenant, trace: *trace };
                (Kind::Admin(Admin::Trace(Arc::new(new))), due_us)
            }
        };
        self.serial += 1;
        let serial = self.serial;
        let slot = self.ops.insert(Op {
            serial,
            token,
            kind,
            waits: 0,
            queued: false,
            parked: false,
            committing: false,
            last_job_before: self.last_job,
            due_us,
            absent: Vec::new(),
            rounds: 0,
            probes: Vec::new(),
        });
        let key = OpKey { slot, serial };
        if self.ops.len() > self.config.ops_max {
            self.finish(key, Answer::Failed(Failure::Overloaded));
        } else {
            if let Kind::Produce(produce) = &mut self.ops[slot].kind {
                (0..produce.parts.len()).for_each(|part| self.lines.join(key, produce, part));
            }
            self.timers.set(due_us, key);
            self.make_ready(key);
        }
        key
    }

    /// Cancels an operation whose client is gone. A pop or a fetch that waits for messages is answered without any. A
    /// pop whose claims are being committed is answered when that is done. All other operations run to their end.
    pub fn cancel(&mut self, key: OpKey, mono_us: u64) {
        self.mono_us = mono_us;
        let Some(op) = self.op_mut(key) else { return };
        match &mut op.kind {
            // If the commit yields no messages, the pop must not wait for others.
            Kind::Pop(pop) if op.committing => pop.request.wait_ms = 0,
            Kind::Pop(pop) if pop.request.wait_ms > 0 => self.finish_early(key),
            Kind::Fetch(fetch) if fetch.request.max_wait_ms > 0 => self.finish_early(key),
            Kind::Topic(_) | Kind::Consume(_) => self.finish_early(key),
            _ => {}
        }
    }

    /// Runs everything that can run now. Afterwards, new work is in [`take_work`](Self::take_work) and new answers are
    /// in [`take_answers`](Self::take_answers).
    pub fn turn(&mut self, mono_us: u64) {
        self.mono_us = mono_us;
        self.fire_timers();
        if self.store_retry_due_us().is_some_and(|due_us| due_us <= mono_us) {
            self.store_is_back(mono_us);
        }
        if !self.clock.is_known() {
            // No lease can be judged before the store's time is known.
            let is_wanted = !self.ready.is_empty() || self.retention.is_due(mono_us);
            if is_wanted && !mem::replace(&mut self.clock_requested, true) {
                // Read the horizon first, so that all rows are read after it.
                self.start(Job::Horizon, Work::Load(Load::Changed { since_us: i64::MAX }));
            }
            return;
        }
        for queue in mem::take(&mut self.zombies) {
            self.forget_queue(queue);
        }
        if self.can_plan_writes() {
            for key in mem::take(&mut self.stalled) {
                self.make_ready(key);
            }
        }
        while let Some(key) = self.ready.pop_front() {
            let Some(op) = self.op_mut(key) else { continue };
            op.queued = false;
            if op.waits > 0 || op.committing {
                continue;
            }
            match self.step(key) {
                StepResult::Pending => {}
                StepResult::Stalled => self.stalled.push(key),
                StepResult::Answer(answer) => self.finish(key, answer),
            }
        }
        self.emit_creates();
        self.emit_commit();
        self.emit_bundles();
        self.emit_key_reads();
        self.start_refresh();
        self.start_retention();
        self.cache.shrink(self.config.cache_bytes);
    }

    /// Takes the new work for the store.
    pub fn take_work(&mut self) -> Vec<(JobId, Work)> {
        mem::take(&mut self.work)
    }

    /// Takes the new answers.
    pub fn take_answers(&mut self) -> Vec<(T, Answer)> {
        mem::take(&mut self.answers)
    }

    /// Takes the segments that could not be decoded since the last call, each with its partition. Readers stop
    /// before them.
    pub fn take_corrupt_segments(&mut self) -> Vec<(PartitionId, DamagedSegment)> {
        self.damaged.take()
    }

    /// Takes the partitions in which the store was found to have lost committed messages since the last call. Their
    /// logs continue from where they end now.
    pub fn take_lost_partitions(&mut self) -> Vec<PartitionId> {
        mem::take(&mut self.lost)
    }

    /// Takes what new groups were found to skip since the last call. Each message is reported once, by the broker that
    /// has created the group.
    pub fn take_skipped(&mut self) -> Vec<Skipped> {
        mem::take(&mut self.skipped)
    }

    /// When [`turn`](Self::turn) has to be called at the latest, on the monotonic clock in microseconds.
    #[must_use]
    pub fn next_time_us(&self) -> Option<u64> {
        if !self.clock.is_known() {
            // Until the store's time is known, only timers fire, and only one request for the time is in flight.
            let retention = self.retention.due_us().filter(|_| !self.clock_requested);
            return [self.timers.next_us(), retention, self.store_retry_due_us()].into_iter().flatten().min();
        }
        let group = self.group_timers.first().map(|&(at_us, _)| self.clock.mono_of(at_us, self.mono_us));
        let due = [
            self.timers.next_us(),
            group,
            self.refresh.due_us(),
            self.retention.due_us(),
            self.next_batch_due_us(),
            self.store_retry_due_us(),
        ];
        due.into_iter().flatten().min()
    }

    fn store_retry_due_us(&self) -> Option<u64> {
        (!self.awaiting_store.is_empty()).then_some(self.store_retry_due_us)
    }

    /// Returns the counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Returns how long messages had waited when they were first delivered to each group. Messages that are older than the
    /// group are not counted.
    #[must_use]
    pub fn delivery_times(&self) -> DeliveryTimes {
        self.delivery_times
    }

    /// Returns the current memory use and load.
    #[must_use]
    pub fn usage(&self) -> Usage {
        let (segment_bytes, indexed_ids, queues, partitions) = self.cache.usage();
        Usage { segment_bytes, indexed_ids, queues, partitions, ops: self.ops.len(), commits: self.commits.len() }
    }

    fn step(&mut self, key: OpKey) -> StepResult {
        if self.clock.is_old(self.mono_us) {
            match self.ops[key.slot].kind {
                // The store gives messages their timestamps itself. Only ids that contain a time wait, in `known_ids`.
                Kind::Push(_) | Kind::Produce(_) | Kind::Read(_) | Kind::Admin(_) => self.read(Load::Clock),
                Kind::Consume(_) | Kind::Topic(_) => {}
                // Any other operation may judge a lease.
                _ => {
                    self.need(key, Load::Clock);
                    return StepResult::Pending;
                }
            }
        }
        // Taken out, so that the step can borrow `self`. It reaches the rest of its operation through `self.ops`.
        let mut kind = mem::replace(&mut self.ops[key.slot].kind, Kind::Read(None));
        let step = match &mut kind {
            Kind::Push(push) => self.step_push(key, push),
            Kind::Pop(pop) => self.step_pop(key, pop),
            Kind::Ack(ack) => self.step_ack(key, ack),
            Kind::Transaction(tx) => self.step_transaction(key, tx),
            Kind::Requeue(requeue) => self.step_requeue(key, requeue),
            Kind::Fetch(fetch) => self.step_fetch(key, fetch),
            Kind::Produce(produce) => self.step_produce(key, produce),
            Kind::Consume(request) => self.step_consume(key, request),
            Kind::Topic(topic) => self.step_topic(key, topic),
            Kind::CreateTopic(create) => self.step_create_topic(key, create),
            Kind::CreatePartitions(tenant, partitions) => self.step_create_partitions(key, *tenant, partitions),
            Kind::Admin(admin) => self.start_admin(key, admin.clone()),
            Kind::Extend(extend) => self.step_extend(key, *extend),
            Kind::Read(read) => self.start_read(key, read.take()),
            Kind::Groups(groups) => match groups.take_kafka_job() {
                Some(job) => self.start_admin(key, job),
                None => self.start_read(key, Some(Read::Positions(groups.page()))),
            },
            Kind::ChangeGroup(change) => self.step_change(key, change),
        };
        self.ops[key.slot].kind = kind;
        step
    }

    fn op(&self, key: OpKey) -> Option<&Op<T>> {
        self.ops.get(key.slot).filter(|op| op.serial == key.serial)
    }

    fn op_mut(&mut self, key: OpKey) -> Option<&mut Op<T>> {
        self.ops.get_mut(key.slot).filter(|op| op.serial == key.serial)
    }

    /// Queues an operation for its next step.
    fn make_ready(&mut self, key: OpKey) {
        if let Some(op) = self.op_mut(key)
            && !mem::replace(&mut op.queued, true)
        {
            op.parked = false;
            self.ready.push_back(key);
        }
    }

    /// Answers an operation and removes it.
    fn finish(&mut self, key: OpKey, answer: Answer) {
        if self.op(key).is_some() {
            let op = self.ops.remove(key.slot);
            self.timers.clear(op.due_us, key);
            self.answers.push((op.token, answer));
            match op.kind {
                Kind::Pop(pop) => self.wake_next(&pop.groups),
                Kind::Produce(produce) => self.leave_lines(key, &produce),
                Kind::Topic(topic) => self.end_watch(key, &topic),
                Kind::Transaction(tx) => self.unlock(tx.locks),
                _ => {}
            }
        }
    }

    /// Answers an operation that has timed out or was cancelled. If it waits for messages, it gets what there is;
    /// otherwise it fails.
    fn finish_early(&mut self, key: OpKey) {
        let Some(op) = self.op_mut(key).filter(|op| !op.committing) else { return };
        let answer = match &mut op.kind {
            Kind::Ack(ack) => Answer::Acked(ack.unavailable()),
            Kind::Produce(produce) => produce.answer(),
            Kind::Pop(pop) if pop.request.wait_ms > 0 => Answer::Popped(pop.empty()),
            Kind::Fetch(fetch) if fetch.request.max_wait_ms > 0 && !fetch.last.is_empty() => {
                Answer::Fetched(mem::take(&mut fetch.last))
            }
            _ => Answer::Failed(Failure::Unavailable("no answer in time".into())),
        };
        self.finish(key, answer);
    }

    /// Makes an operation wait for something. Returns whether it is the first one to wait for that.
    fn wait(&mut self, key: OpKey, wait: Wait) -> bool {
        let waiters = self.waits.entry(wait).or_default();
        let first = waiters.is_empty();
        if !waiters.contains(&key) {
            waiters.push(key);
            self.ops[key.slot].waits += 1;
        }
        first
    }

    /// Ends a wait, and queues the operations that now wait for nothing else.
    fn wake(&mut self, wait: &Wait) {
        for key in self.release(wait) {
            if self.op(key).is_some_and(|op| op.waits == 0) {
                self.make_ready(key);
            }
        }
    }

    /// Ends a wait and returns the operations that were waiting.
    fn release(&mut self, wait: &Wait) -> Vec<OpKey> {
        let waiters = self.waits.remove(wait).unwrap_or_default();
        for &key in &waiters {
            if let Some(op) = self.op_mut(key) {
                op.waits -= 1;
            }
        }
        waiters
    }

    fn start(&mut self, job: Job, work: Work) -> JobId {
        self.last_job += 1;
        self.jobs.insert(self.last_job, RunningJob { job, at_us: self.mono_us });
        self.work.push((self.last_job, work));
        self.last_job
    }

    fn now_us(&self) -> i64 {
        self.clock.now_us(self.mono_us)
    }

    fn now_s(&self) -> u64 {
        self.now_us().max(0).cast_unsigned() / 1_000_000
    }

    /// Draws a random number (xorshift64*). No number comes twice.
    fn draw(&mut self) -> u64 {
        self.random ^= self.random >> 12;
        self.random ^= self.random << 25;
        self.random ^= self.random >> 27;
        self.random.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    fn new_id(&mut self) -> Uuid {
        let bits = u128::from(self.draw()) << 64 | u128::from(self.draw());
        Uuid::v7(self.now_us().max(0) as u64 / 1000, bits)
    }

    fn new_version(&mut self) -> i64 {
        (self.draw() >> 1) as i64
    }

    fn emit_creates(&mut self) {
        let mut creates = mem::take(&mut self.creates);
        // Everything that one turn needs is created in one piece of work, up to the limit.
        while !creates.is_empty() {
            let rest = creates.split_off(creates.len().min(CREATES_MAX));
            self.create(creates);
            creates = rest;
        }
    }

    /// Creates rows in one piece of work.
    fn create(&mut self, creates: Vec<(Wait, Create)>) {
        let work = creates.iter().map(|(_, create)| create.clone()).collect();
        self.start(Job::Create(creates), Work::Create(work));
    }
}

/// How long after a failure of the store a waiting pop is retried, even if nothing reported that the store is back: it
/// may have been available all along.
const STORE_RETRY_US: u64 = 1_000_000;

/// Maximum number of rows that one piece of work creates.
const CREATES_MAX: usize = 1000;

impl<T> std::fmt::Debug for Log<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log")
            .field("ops", &self.ops.len())
            .field("commits", &self.commits.len())
            .finish_non_exhaustive()
    }
}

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
//! [`Log`] is made of parts, such as [operations](ops::operations), [jobs](ops::jobs), [commits](writes::commits) and
//! [bundles](writes::bundles). The fields of a part are private to
//! its module, and the steps change them through its methods. A new concern gets a part of its own, and its rules go
//! into `check_invariants`, which the simulation calls between turns.

mod appends;
mod changed_queues;
#[cfg(feature = "invariants")]
mod check;
mod features;
mod groups;
mod meter;
mod ops;
mod outcomes;
mod peers;
mod pops;
pub mod queue_meters;
mod reads;
pub mod replays;
mod reports;
mod rights;
mod rows;
mod topics;
mod writes;

use std::{mem, ops::ControlFlow, sync::Arc};

use queen_coop as coop;
use queen_model::{
    id::Uuid,
    leases::Revocation,
    placement::PlacementRule,
    request::{Answer, Failure, Request, Start},
    row::QueueRow,
    store::{Admin, JobId, Load, Work},
    trace::NewTrace,
};

use self::{
    appends::{
        produce::{ProduceOp, ProduceQueues},
        push_order::PushOrder,
    },
    features::{
        admin::groups::ChangeOp,
        bounds::counts::Bounds,
        kafka_transactions::{KafkaTransactions, Task},
        retention::Retention,
        share::ShareOp,
        timers::Timers,
        transactions::{bundles::Bundles, locks::Locks, transaction::TransactionOp},
    },
    groups::{group::Group, members::KafkaMembers},
    ops::{
        clock::StoreClock,
        deadlines::Deadlines,
        jobs::{Job, Jobs},
        kind::{AckOp, FetchOp, Kind, PopOp, PushOp, RequeueCause, RequeueOp},
        operations::Operations,
        waitlists::Waitlists,
    },
    peers::{log_ends::DeferredEnds, refresh::Refresh, starts::RecentStarts},
    pops::{
        ack_retries::LateAcks, herd::Herd, listings::Listings, moving::MovingCursors, renewal::Renewals,
        shared::decoded::DecodedSpans,
    },
    reads::{answer_room::AnswerRoom, read_ahead::ReadAhead},
    reports::Reports,
    rows::{
        cache::Cache,
        doomed::Doomed,
        losses::Losses,
        room::RowMemory,
        table::{GroupSlot, Table},
    },
    topics::{CreateTopicOp, TopicOp, Topics},
    writes::{
        commits::Commits,
        pacing::{Class, Pacing, clients_rows},
        turns::Turns,
    },
};

pub use self::{
    ops::operations::OpKey,
    peers::hints::{News, PartitionName, PeerHint},
    pops::leases::Leases,
    reads::damage::DamagedSegment,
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
///
/// The caller [submits](Self::submit) requests and reports [outcomes](Self::done) in any order. Then it calls
/// [`turn`](Self::turn), takes the [work](Self::take_work) and the [answers](Self::take_answers), and calls it again by
/// [`next_time_us`](Self::next_time_us).
pub struct Log<T> {
    config: LogConfig,
    requires_encryption: bool,
    has_job_options: bool,
    mono_us: u64,
    clock: StoreClock,
    random: u64,
    ids_made: u16,

    // What is known of the store's rows.
    cache: Cache,
    deferred_ends: DeferredEnds,
    groups: Table<GroupSlot, Group>,
    decoded: DecodedSpans,
    leases: Leases,
    room: RowMemory,
    doomed: Doomed,
    recent_starts: RecentStarts,
    bounds: Bounds,
    topics: Topics,
    kafka_members: KafkaMembers,
    kafka_transactions: KafkaTransactions,

    // The operations, and what they wait for.
    ops: Operations<T>,
    deadlines: Deadlines,
    waitlists: Waitlists,
    herd: Herd,
    listings: Listings,
    moving: MovingCursors,
    renewals: Renewals,
    late_acks: LateAcks,
    turns: Turns,
    produce_queues: ProduceQueues,
    push_order: PushOrder,
    locks: Locks,
    answer_room: AnswerRoom,

    // The work for the store.
    jobs: Jobs,
    commits: Commits,
    bundles: Bundles,
    pacing: Pacing,
    read_ahead: ReadAhead,
    refresh: Refresh,
    retention: Retention,
    losses: Losses,
    timers: Timers,

    reports: Reports,
    counters: Counters,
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
            config,
            requires_encryption: false,
            has_job_options: false,
            mono_us: 0,
            clock: StoreClock::default(),
            random: config.seed | 1,
            ids_made: 0,
            cache: Cache::default(),
            groups: Table::default(),
            decoded: DecodedSpans::default(),
            leases: Leases::default(),
            room: RowMemory::new(config.cache_bytes),
            doomed: Doomed::default(),
            recent_starts: RecentStarts::default(),
            bounds: Bounds::default(),
            topics: Topics::default(),
            kafka_members: KafkaMembers::default(),
            kafka_transactions: KafkaTransactions::default(),
            ops: Operations::new(),
            deadlines: Deadlines::default(),
            waitlists: Waitlists::default(),
            herd: Herd::default(),
            listings: Listings::default(),
            moving: MovingCursors::default(),
            renewals: Renewals::default(),
            late_acks: LateAcks::default(),
            turns: Turns::default(),
            produce_queues: ProduceQueues::default(),
            push_order: PushOrder::default(),
            locks: Locks::default(),
            answer_room: AnswerRoom::default(),
            jobs: Jobs::default(),
            commits: Commits::new(config.commits_max),
            bundles: Bundles::new(config.refresh_intervals_us.is_some()),
            pacing: Pacing::new(config.commits_max),
            read_ahead: ReadAhead::default(),
            refresh: Refresh::default(),
            deferred_ends: DeferredEnds::default(),
            retention: Retention::default(),
            losses: Losses::default(),
            timers: Timers::new((config.seed | 1).cast_signed()),
            reports: Reports::default(),
            counters: Counters::default(),
        }
    }

    /// Submits a request. Its answer comes out of a later [`turn`](Self::turn), together with `token`.
    pub fn submit(&mut self, token: T, request: Request, mono_us: u64) -> OpKey {
        self.mono_us = mono_us;
        let due_us = mono_us + self.config.timeout_us;
        let timeout_us = self.config.timeout_us;
        let watch = |op: TopicOp| {
            let due_us = op.until_us + timeout_us;
            (Kind::Topic(op), due_us)
        };
        let (kind, due_us) = match request {
            Request::Push(request) => (Kind::Push(PushOp::new(request)), due_us),
            Request::Pop(request) => {
                let due_us = if request.wait_ms > 0 { mono_us + request.wait_ms * 1000 } else { due_us };
                (Kind::Pop(Box::new(PopOp::new(request))), due_us)
            }
            Request::Ack(request) => (Kind::Ack(AckOp::new(request)), due_us),
            Request::Transaction(request) => (Kind::Transaction(Box::new(TransactionOp::new(*request))), due_us),
            Request::Requeue { tenant, group, lease, partitions } => (
                Kind::Requeue(RequeueOp { tenant, group, lease, partitions, cause: RequeueCause::Undelivered }),
                due_us,
            ),
            Request::Abandon { tenant, group, lease, partitions } => {
                (Kind::Requeue(RequeueOp { tenant, group, lease, partitions, cause: RequeueCause::Abandoned }), due_us)
            }
            Request::Revoke(Revocation { tenant, group, lease, partitions }) => {
                let cause = RequeueCause::Revoked(lease);
                (Kind::Requeue(RequeueOp { tenant, group, lease: lease.id, partitions, cause }), due_us)
            }
            Request::Fetch(request) => {
                let due_us = if request.max_wait_ms > 0 { mono_us + request.max_wait_ms * 1000 } else { due_us };
                let (last, awaited) = (Vec::new(), Vec::new());
                (Kind::Fetch(FetchOp { request, refreshed: false, last, awaited, lacks_bucket: false }), due_us)
            }
            Request::Produce(request) => (Kind::Produce(ProduceOp::new(request)), due_us),
            Request::Room(tenant, arrival) => (Kind::Room(tenant, arrival), due_us),
            Request::Consume(request) => (Kind::Consume(request), due_us),
            Request::Share(request) => {
                let due_us = due_us + request.wait_ms * 1000;
                (Kind::Share(Box::new(ShareOp::new(*request, mono_us))), due_us)
            }
            Request::Topic(request) => watch(TopicOp::new(request, mono_us)),
            Request::TaggedTopic(request) => watch(self.topics.tagged_topic_op(request, &self.cache, mono_us)),
            Request::Queue { tenant, name } => (Kind::Queue(tenant, name), due_us),
            Request::QueueOfPartition(tenant, partition) => (Kind::QueueOfPartition(tenant, partition), due_us),
            Request::CreateTopic { tenant, name, options } => {
                (Kind::CreateTopic(CreateTopicOp { tenant, name, options, ids: Vec::new() }), due_us)
            }
            Request::CreatePartitions(tenant, partitions) => (Kind::CreatePartitions(tenant, partitions), due_us),
            Request::KafkaGroups(job) => (Kind::Admin(Admin::KafkaGroups(Arc::new(job))), due_us),
            Request::KafkaTransaction(request) => (Kind::KafkaTransaction(Box::new(Task::Request(*request))), due_us),
            Request::Extend(request) => (Kind::Extend(request, None), due_us),
            Request::Configure { tenant, queue, patch } => {
                let id = self.new_id();
                (Kind::Admin(Admin::Configure { id, must_exist: false, tenant, name: queue, patch }), due_us)
            }
            Request::ConfigureTopic(row, patch) => {
                let QueueRow { id, tenant, name, .. } = *row;
                (Kind::Admin(Admin::Configure { id, must_exist: true, tenant, name, patch }), due_us)
            }
            Request::Delete { tenant, queue } => (Kind::Admin(Admin::Delete { tenant, name: queue }), due_us),
            Request::DeleteRecords(deletion) => (Kind::DeleteRecords(deletion, Vec::new()), due_us),
            Request::Timers(load) => (Kind::Timers(Box::new(load)), due_us),
            Request::ChangeGroup(change) => (Kind::ChangeGroup(Box::new(ChangeOp::new(change))), due_us),
            Request::Trace { tenant, trace } => {
                let new = NewTrace { id: self.new_id(), tenant, trace: *trace };
                (Kind::Admin(Admin::Trace(Arc::new(new))), due_us)
            }
        };
        let class = self.pacing.classify(&kind, self.mono_us);
        let key = self.ops.insert(Some(token), kind, due_us, self.jobs.last());
        self.ops[key].class = class;
        if self.ops.len() > self.config.ops_max {
            self.finish(key, Answer::Failed(Failure::Overloaded));
        } else {
            self.launch(key);
            self.await_room(key);
        }
        key
    }

    /// Starts an operation of the log's own, which has no client.
    fn spawn(&mut self, kind: Kind) {
        let class = if let Kind::Produce(markers) = &kind {
            self.pacing.class_by_width(markers.parts.len(), self.mono_us)
        } else {
            Class::Ordinary
        };
        let key = self.ops.insert(None, kind, self.mono_us + self.config.timeout_us, self.jobs.last());
        self.ops[key].class = class;
        self.launch(key);
    }

    /// Queues a new operation for its first step.
    fn launch(&mut self, key: OpKey) {
        let op = &mut self.ops[key];
        if let Kind::Produce(produce) = &mut op.kind {
            (0..produce.parts.len()).for_each(|part| self.produce_queues.enqueue(key, produce, part));
            self.bounds
                .admit(key, produce.request.parts.iter().map(|part| (part.to.key.topic, part.batch().offsets())));
        } else if let Kind::Push(push) = &op.kind {
            self.push_order.add(key, op.class, &push.request);
        }
        self.deadlines.set(op.due_us, key);
        self.ops.make_ready(key);
    }

    /// Cancels an operation whose client is gone. A pop or a fetch that waits for messages is answered without any. A
    /// pop whose claims are being committed is answered when that is done, and with autoAck when they are
    /// taken back. All other operations run to their end.
    pub fn cancel(&mut self, key: OpKey, mono_us: u64) {
        self.mono_us = mono_us;
        let Some(op) = self.ops.get_mut(key) else { return };
        match &mut op.kind {
            // If the commit yields no messages, the pop must not wait for others.
            Kind::Pop(pop) if op.committing => (pop.request.wait_ms, op.is_cancelled) = (0, true),
            Kind::Pop(pop) if pop.request.auto_ack => {
                let nothing = Answer::Popped(pop.empty());
                self.finish(key, nothing);
            }
            Kind::Pop(pop) if pop.request.wait_ms > 0 => self.finish_early(key),
            Kind::Fetch(fetch) if fetch.request.max_wait_ms > 0 => self.finish_early(key),
            Kind::Share(share) if !share.has_settles() => self.finish_early(key),
            Kind::Topic(_) | Kind::Consume(_) => self.finish_early(key),
            _ => {}
        }
    }

    /// Runs everything that can run now. Afterwards, new work is in [`take_work`](Self::take_work) and new answers are
    /// in [`take_answers`](Self::take_answers).
    pub fn turn(&mut self, mono_us: u64) {
        self.mono_us = mono_us;
        self.pass_deadlines();
        if self.waitlists.store_retry_due_us().is_some_and(|due_us| due_us <= mono_us) {
            self.store_is_back(mono_us);
        }
        if !self.clock.is_known() {
            // No lease can be judged before the store's time is known.
            let is_wanted = self.ops.has_ready() || self.own_work_due_us().is_some_and(|due_us| due_us <= mono_us);
            if is_wanted && self.clock.begin_request() {
                // Read the horizon first, so that all rows are read after it.
                self.start(Job::Horizon, Work::Load(Load::Changed { since_us: i64::MAX, limit: 0 }));
            }
            return;
        }
        self.drop_doomed();
        for queue in self.cache.take_zombies() {
            self.forget_queue_now(queue);
        }
        if self.can_plan_writes() {
            self.ops.resume_stalled();
        }
        self.turns.end_due_pauses(self.mono_us, &mut self.ops);
        self.release_herd();
        while let Some(key) = self.next_ready() {
            let op = &mut self.ops[key];
            let (class, is_woken) = (op.class, mem::take(&mut op.is_woken));
            if op.waits() > 0 || op.committing || is_woken && self.hold_in_herd(key) {
                continue;
            }
            self.commits.plan_for(class);
            let step = self.step(key);
            self.commits.plan_for(Class::Ordinary);
            match step {
                StepResult::Pending => {}
                StepResult::Stalled => self.ops.stall(key),
                StepResult::Answer(answer) => self.finish(key, answer),
            }
        }
        self.jobs.emit_creates(self.pacing.step_rows(self.mono_us) as usize, mono_us);
        self.emit_commit();
        self.emit_bundles();
        self.emit_key_reads();
        self.emit_kafka_transactions();
        self.emit_losses();
        self.emit_counts();
        self.emit_read_ahead();
        self.start_refresh();
        self.start_retention();
        self.look_for_timers();
        self.evict();
        // While a queue is dropped, it would look up that one's entries again and again.
        if self.doomed.is_empty() {
            self.cache.tidy();
        }
        self.cache.shrink(self.room.segment_bytes_max(self.config.cache_bytes));
    }

    /// The next operation that can run. When none is left, the direct batches that are due leave, which makes room for more.
    fn next_ready(&mut self) -> Option<OpKey> {
        self.ops.pop_ready().or_else(|| {
            self.emit_direct();
            self.ops.pop_ready()
        })
    }

    /// Takes the new work for the store.
    pub fn take_work(&mut self) -> Vec<(JobId, Work)> {
        self.jobs.take_work()
    }

    /// Takes the new answers.
    pub fn take_answers(&mut self) -> Vec<(T, Answer)> {
        self.ops.take_answers()
    }

    /// When [`turn`](Self::turn) has to be called at the latest, on the monotonic clock in microseconds.
    #[must_use]
    pub fn next_time_us(&self) -> Option<u64> {
        if !self.clock.is_known() {
            // Until the store's time is known, only deadlines pass, and only one request for the time is in flight.
            let own_work = self.own_work_due_us().filter(|_| !self.clock.is_requested());
            return [self.deadlines.next_us(), own_work, self.waitlists.store_retry_due_us()]
                .into_iter()
                .flatten()
                .min();
        }
        let group = self.deadlines.next_group_us().map(|at_us| self.clock.mono_of(at_us, self.mono_us));
        let due = [
            self.deadlines.next_us(),
            group,
            self.refresh.due_us(),
            self.retention.due_us(),
            self.losses.due_us(),
            self.bounds.due_us(),
            self.doomed.due_us(self.mono_us),
            self.herd_due_us(),
            self.turns.due_us(),
            self.timers.due_us(),
            self.kafka_transactions.due_us(),
            self.commits.next_due_us(self.mono_us),
            self.waitlists.store_retry_due_us(),
        ];
        due.into_iter().flatten().min()
    }

    /// When the log first needs the store's time, if no request comes.
    fn own_work_due_us(&self) -> Option<u64> {
        let due = [self.retention.round_due_us(), self.kafka_transactions.expiry_scan_due_us(), self.timers.due_us()];
        due.into_iter().flatten().min()
    }

    /// The leases that it knows, with their holders.
    pub fn leases(&mut self) -> &mut Leases {
        &mut self.leases
    }

    /// Returns the counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Returns the current memory use and load.
    #[must_use]
    pub fn usage(&self) -> Usage {
        let (segment_bytes, indexed_ids, queues, partitions) = self.cache.usage();
        Usage { segment_bytes, indexed_ids, queues, partitions, ops: self.ops.len(), commits: self.commits.in_flight() }
    }

    fn step(&mut self, key: OpKey) -> StepResult {
        coop::spend(1);
        if self.clock.is_old(self.mono_us) {
            match self.ops[key].kind {
                // The store gives messages their timestamps itself. Only ids that contain a time wait, in `known_ids`.
                Kind::Push(_) | Kind::Produce(_) | Kind::Admin(_) | Kind::DeleteRecords(..) => self.read(Load::Clock),
                Kind::Consume(_) | Kind::Room(..) | Kind::Queue(..) | Kind::QueueOfPartition(..) | Kind::Topic(_) => {}
                // Any other operation may judge a lease.
                _ => {
                    self.need(key, Load::Clock);
                    return StepResult::Pending;
                }
            }
        }
        if let Some(step) = self.await_answer_room(key) {
            return step;
        }
        if let Some(paced) = &mut self.ops[key].paced {
            paced.begin_step();
        }
        // Taken out, so that the step can borrow `self`. It reaches the rest of its operation through `self.ops`.
        let mut kind = mem::replace(&mut self.ops[key].kind, Kind::Stepping);
        let step = match &mut kind {
            Kind::Push(push) => self.step_push(key, push),
            Kind::Pop(pop) => self.step_pop(key, pop),
            Kind::Ack(ack) => self.step_ack(key, ack),
            Kind::Transaction(tx) => self.step_transaction(key, tx),
            Kind::Requeue(requeue) => self.step_requeue(key, requeue),
            Kind::Renew(renew) => self.step_renew(key, renew),
            Kind::Fetch(fetch) => self.step_fetch(key, fetch),
            Kind::Produce(produce) => self.step_produce(key, produce),
            Kind::Room(tenant, arrival) => self.step_room(key, *tenant, arrival),
            Kind::Consume(request) => self.step_consume(key, request),
            Kind::Share(share) => self.step_share(key, share),
            Kind::Queue(tenant, name) => {
                let queue = self.confirm_queue(key, *tenant, name);
                self.answer_with_row(queue)
            }
            Kind::QueueOfPartition(tenant, partition) => {
                let queue = self.resolve_queue_of(key, *tenant, *partition);
                self.answer_with_row(queue)
            }
            Kind::Topic(topic) => self.step_topic(key, topic),
            Kind::CreateTopic(create) => self.step_create_topic(key, create),
            Kind::CreatePartitions(tenant, partitions) => self.step_create_partitions(key, *tenant, partitions),
            Kind::KafkaTransaction(task) => self.step_kafka_transaction(key, task),
            Kind::Admin(admin) => self.start_admin(key, admin.clone()),
            Kind::Extend(extend, cursors) => match self.step_extend(key, extend, cursors.as_deref()) {
                ControlFlow::Break(step) => step,
                ControlFlow::Continue(mut extension) => {
                    let step = self.step_extend_spans(key, &mut extension);
                    kind = Kind::ExtendSpans(extension.into());
                    step
                }
            },
            Kind::ExtendSpans(extension) => self.step_extend_spans(key, extension),
            Kind::DeleteRecords(left, _) => self.step_delete_records(key, left),
            Kind::Stepping => unreachable!("steps do not nest"),
            Kind::Timers(load) => {
                self.start(Job::ReadTimers(key), Work::Load(Load::Timers((**load).clone())));
                StepResult::Pending
            }
            Kind::ChangeGroup(change) => self.step_change(key, change),
        };
        self.ops[key].kind = kind;
        step
    }

    /// Answers an operation and removes it.
    fn finish(&mut self, key: OpKey, answer: Answer) {
        let Some((kind, due_us)) = self.ops.answer(key, answer) else { return };
        self.deadlines.clear(due_us, key);
        self.room.leave(key, &mut self.ops);
        self.bounds.release(key);
        self.commits.direct_mut().cancel_wait(key);
        match kind {
            Kind::Push(push) => {
                // Only a push that has failed still has its parts.
                (0..push.parts.len()).for_each(|part| self.push_order.remove(key, &push.request, part, &mut self.ops));
                coop::drop_all(push.request.parts);
            }
            Kind::Ack(ack) => {
                self.late_acks.ended(&ack);
                ack.request.acks.into_iter().for_each(|_| meter::tick());
            }
            Kind::Pop(pop) => {
                for group in pop.groups {
                    self.groups.get_mut(group).into_iter().for_each(|group| group.wake_next(&mut self.ops));
                }
            }
            Kind::Renew(renew) => self.renewals.ended(&renew),
            Kind::Produce(produce) => self.produce_ended(key, &produce),
            Kind::Fetch(fetch) => self.waitlists.remove_fetch(key, &fetch.awaited),
            Kind::Share(mut share) => self.hand_on_waiting(key, &mut share),
            Kind::Topic(topic) => {
                self.deadlines.clear_wakeup(topic.until_us, key);
                self.topics.end_watch(key, &topic, &self.cache);
            }
            Kind::Transaction(tx) => {
                let TransactionOp { locks, firing, .. } = *tx;
                self.unlock(locks);
                self.turns.end_reservations(key, &mut self.ops);
                if let Some(firing) = firing {
                    self.firing_ended(*firing);
                }
            }
            _ => {}
        }
    }

    fn start(&mut self, job: Job, work: Work) -> JobId {
        self.pacing.note_written(clients_rows(&work), self.mono_us);
        self.jobs.start(job, work, self.mono_us)
    }

    /// Whether other brokers may write to the store.
    fn is_store_shared(&self) -> bool {
        self.config.refresh_intervals_us.is_some()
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

    /// The ids of a millisecond rise, so that a step over some of their rows touches few pages of an index.
    fn new_id(&mut self) -> Uuid {
        self.ids_made = self.ids_made.wrapping_add(1);
        let bits = u128::from(self.ids_made) << 62 | u128::from(self.draw() >> 2);
        Uuid::v7(self.now_us().max(0) as u64 / 1000, bits)
    }

    fn new_version(&mut self) -> i64 {
        (self.draw() >> 1) as i64
    }

    pub(crate) fn encrypts(&self, queue: &QueueRow) -> bool {
        self.requires_encryption || queue.options.encryption_enabled
    }
}

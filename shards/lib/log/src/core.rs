//! The core: rows, reads and writes, appends, groups and pops. It names no feature, and hands back [`Event`]s instead.
//!
//! Features read its parts, queue and answer operations through `ops`, and call only these methods:
//!
//! - Basics: `draw` `encrypts` `finish` `is_store_shared` `job_options` `new_id` `new_version` `now_us` `spawn` `start_feature_job` `tell`
//! - Finding rows: `confirm_*` `resolve_*` `create_queue` `is_absent` `need*` `read_own` `refresh_once` `reread_partition`
//!   `await_new_partitions`
//! - Rights: `check_acked_queues` `check_leased` `require_queues`
//! - Reading: `measure_*` `obstacle` `reader_advances` `replay_end` `take_answer_room`
//! - Appending: `abort_abandoned` `add_routing` `add_timer_routing` `can_plan_writes` `check_ids` `count_new_in_batches` `known_ids`
//!   `read_log_end` `refuse_batch` `segment_to_append` `wait_for_segment` `yield_to_other_brokers`
//! - Groups: `evaluate_*` `follow_facades` `note_members` `read_page` `register_group` `set_availability` `yield_to_kafka`
//! - Acks: `cursor_of` `cursor_plan` `decide_acks` `letter_of*` `lock_cursor` `renew_*` `retry_of` `search_acked`
//! - Shared cursors: `await_cursor_turn` `await_moving` `await_transactions_turn` `encode_spans` `is_closed` `is_open` `is_trimmed` `join_*` `ledger`
//!   `note_claimable` `pass_turn` `removed_from` `retries_in_turn`
//! - Outcomes: `appended` `append_failed` `continue_with_new_timeout` `cursor_written` `fail*` `forget_partitions` `forget_queue`
//!   `group_changed` `keys_written` `next_event` `put_queue` `read_clock` `starts_changed` `write_lost`

use std::collections::VecDeque;

use queen_model::{
    homes::Terms,
    id::Uuid,
    request::Answer,
    row::QueueRow,
    store::{JobId, Work},
};

use crate::{
    Counters, Event, Feature, GroupSlot, Job, Kind, LogConfig, OpKey, Operations,
    appends::{ProduceQueues, PushOrder},
    groups::{Group, KafkaMembers},
    meter::HashMap,
    ops::{Deadlines, Jobs, StoreClock, Waitlists},
    peers::{DeferredEnds, RecentStarts, Refresh},
    picker::DecodedSpans,
    pops::{Herd, LateAcks, Leases, Listings, MovingCursors, Renewals},
    reads::{AnswerRoom, ReadAhead},
    reports::Reports,
    rows::{Cache, Doomed, Losses, RowMemory, Table},
    topics::Topics,
    writes::Shelving,
    writes::{Class, Commits, Pacing, Turns, clients_rows},
};

/// The parts of the core. Their own fields are private.
pub(crate) struct Core<F: Feature> {
    pub(crate) config: LogConfig,
    pub(crate) requires_encryption: bool,
    pub(crate) has_job_options: bool,
    /// Only if the store has the feature `job-control`.
    pub(crate) shelving: Option<Shelving>,
    pub(crate) mono_us: u64,
    pub(crate) clock: StoreClock,
    random: u64,
    ids_made: u16,

    // What is known of the store's rows.
    pub(crate) cache: Cache,
    pub(crate) deferred_ends: DeferredEnds,
    pub(crate) groups: Table<GroupSlot, Group>,
    pub(crate) decoded: DecodedSpans,
    pub(crate) leases: Leases,
    pub(crate) room: RowMemory,
    pub(crate) doomed: Doomed,
    pub(crate) recent_starts: RecentStarts,
    pub(crate) topics: Topics,
    pub(crate) kafka_members: KafkaMembers,

    // The operations, and what they wait for.
    pub(crate) ops: Operations<F>,
    pub(crate) deadlines: Deadlines,
    pub(crate) waitlists: Waitlists,
    pub(crate) herd: Herd,
    pub(crate) listings: Listings,
    pub(crate) moving: MovingCursors,
    pub(crate) renewals: Renewals,
    pub(crate) late_acks: LateAcks,
    pub(crate) turns: Turns,
    pub(crate) produce_queues: ProduceQueues,
    pub(crate) push_order: PushOrder,
    pub(crate) answer_room: AnswerRoom,

    // The work for the store.
    pub(crate) jobs: Jobs,
    pub(crate) feature_jobs: HashMap<JobId, F::Job>,
    pub(crate) commits: Commits,
    pub(crate) pacing: Pacing,
    pub(crate) read_ahead: ReadAhead,
    pub(crate) refresh: Refresh,
    pub(crate) losses: Losses,

    pub(crate) events: VecDeque<Event<F>>,
    pub(crate) reports: Reports,
    pub(crate) counters: Counters,
}

impl<F: Feature> Core<F> {
    pub(crate) fn new(config: LogConfig) -> Self {
        Self {
            config,
            requires_encryption: false,
            has_job_options: false,
            shelving: None,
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
            topics: Topics::default(),
            kafka_members: KafkaMembers::default(),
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
            answer_room: AnswerRoom::default(),
            jobs: Jobs::default(),
            feature_jobs: HashMap::default(),
            commits: Commits::new(config.commits_max),
            pacing: Pacing::new(config.commits_max),
            read_ahead: ReadAhead::default(),
            refresh: Refresh::default(),
            deferred_ends: DeferredEnds::default(),
            losses: Losses::default(),
            events: VecDeque::new(),
            reports: Reports::default(),
            counters: Counters::default(),
        }
    }

    /// Starts an operation of the log's own, which has no client.
    pub(crate) fn spawn(&mut self, kind: Kind<F>) {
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
    pub(crate) fn launch(&mut self, key: OpKey) {
        let op = &mut self.ops[key];
        if let Kind::Produce(produce) = &mut op.kind {
            (0..produce.parts.len()).for_each(|part| self.produce_queues.enqueue(key, produce, part));
            self.events.push_back(Event::Producing(key));
        } else if let Kind::Push(push) = &op.kind {
            self.push_order.add(key, op.class, &push.request);
        }
        self.deadlines.set(op.due_us, key);
        self.ops.make_ready(key);
    }

    /// Answers an operation and removes it. What it leaves behind is cleaned up before the next step.
    pub(crate) fn finish(&mut self, key: OpKey, answer: Answer) {
        if let Some(due_us) = self.ops.answer(key, answer) {
            self.deadlines.clear(due_us, key);
        }
    }

    pub(crate) fn start(&mut self, job: Job, work: Work) -> JobId {
        self.pacing.note_written(clients_rows(&work), self.mono_us);
        self.jobs.start(job, work, self.mono_us)
    }

    /// Starts work whose outcome goes to a feature.
    pub(crate) fn start_feature_job(&mut self, job: F::Job, work: Work) {
        let id = self.start(Job::Feature, work);
        self.feature_jobs.insert(id, job);
    }

    /// Whether other brokers may write to the store.
    pub(crate) fn is_store_shared(&self) -> bool {
        self.config.refresh_intervals_us.is_some()
    }

    pub(crate) fn encrypts(&self, queue: &QueueRow) -> bool {
        self.requires_encryption || queue.options.encryption_enabled
    }

    pub(crate) fn now_us(&self) -> i64 {
        self.clock.now_us(self.mono_us)
    }

    /// The terms of an operation whose queue has a home.
    pub(crate) fn terms(&self, key: OpKey) -> Option<&Terms> {
        self.ops.get(key)?.terms.as_deref()
    }

    /// Whether it is too late for a push or a pop of another broker. An ack is safe at any time, because it names its lease.
    pub(crate) fn is_stale(&self, key: OpKey) -> bool {
        self.terms(key)
            .and_then(|terms| terms.until_us)
            .is_some_and(|until_us| until_us < self.clock.latest_us(self.mono_us))
            && matches!(self.ops[key].kind, Kind::Push(_) | Kind::Pop(_))
    }

    pub(crate) fn now_s(&self) -> u64 {
        self.now_us().max(0).cast_unsigned() / 1_000_000
    }

    /// Draws a random number (xorshift64*). No number comes twice.
    pub(crate) fn draw(&mut self) -> u64 {
        self.random ^= self.random >> 12;
        self.random ^= self.random << 25;
        self.random ^= self.random >> 27;
        self.random.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    /// The ids of a millisecond rise, so that a step over some of their rows touches few pages of an index.
    pub(crate) fn new_id(&mut self) -> Uuid {
        self.ids_made = self.ids_made.wrapping_add(1);
        let bits = u128::from(self.ids_made) << 62 | u128::from(self.draw() >> 2);
        Uuid::v7(self.now_us().max(0) as u64 / 1000, bits)
    }

    pub(crate) fn new_version(&mut self) -> i64 {
        (self.draw() >> 1) as i64
    }
}

//! The simulated world: brokers, their clients, the work in flight, and the clock.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    iter::Sum,
    sync::Arc,
};

use queen_ids::TenantId;
use queen_log::{Log, LogConfig, OpKey};
use queen_model::{
    id::{PartitionId, Uuid, message_id},
    options::{Change, OptionsPatch},
    placement::placement_of,
    record::{Record, Records},
    request::{
        Ack, AckRefusal, AckRequest, AckStatus, Acked, Answer, ExtendRequest, FacadeRule, FetchEntry, FetchRequest,
        Leasing, PopRequest, Popped, PushPart, PushPartResult, PushRequest, Pushed, Request, Scope, Start,
    },
    row::QUEUE_MODE,
    store::{Done, JobId, StoreFailure, Work},
    stored::Packer,
};
use queen_testing::Random;

use crate::{
    direct,
    mesh::Mesh,
    store::Store,
    transactions::{self, Ledger, SentTransaction},
};

pub const TENANT: TenantId = TenantId([1; 16]);
pub const QUEUES: [&str; 3] = ["orders.eu", "orders.us", "jobs"];
pub const PARTITIONS: [&str; 3] = ["Default", "p1", "p2"];
/// The groups, and where their pops say that they start.
pub const GROUPS: [(&str, Option<Start>); 4] =
    [(QUEUE_MODE, Some(Start::All)), ("all", Some(Start::All)), ("new", None), ("moved", Some(Start::All))];
/// The group that operators move and delete. The others never get a message again after its ack.
pub const MOVED: usize = 3;
const WINDOW_S: i64 = 20;
/// The maximum amount by which the store's clock is set forward or back.
const CLOCK_STEP_US: u64 = 600_000_000;

/// A client's request that is not answered yet, with what is needed to check the answer.
pub enum PendingRequest {
    Push(Vec<(Arc<str>, Arc<str>, Vec<SentMessage>)>),
    /// `queue` is the queue, if the pop may register its group on one. `done` is what had been acknowledged as done when
    /// the pop was sent.
    Pop {
        group: usize,
        queue: Option<Arc<str>>,
        auto_ack: bool,
        done: BTreeMap<(PartitionId, usize), u64>,
    },
    Ack {
        group: usize,
        items: Vec<SentAck>,
    },
    Transaction(SentTransaction),
    /// The dead letters that it puts back.
    Redrive(Vec<Uuid>),
    /// `known` is the highest version that a client had seen before.
    Register {
        register: &'static str,
        known: u64,
    },
    Other,
}

/// The ack of the message at an offset, with the lease that it names.
pub struct SentAck {
    partition: PartitionId,
    offset: u64,
    status: AckStatus,
    lease: Option<Uuid>,
}

#[derive(Clone)]
pub struct SentMessage {
    id: Option<String>,
    payload: String,
}

/// A message that was delivered to a client.
#[derive(Clone)]
pub struct Delivery {
    pub partition: PartitionId,
    pub offset: u64,
    pub id: String,
    pub lease: Option<Uuid>,
}

struct Broker {
    log: Log<u64>,
    /// When it started, by the world's clock. Its monotonic clock counts from here.
    started_us: u64,
    pending: HashMap<u64, (OpKey, PendingRequest, u64)>,
    jobs: Vec<Job>,
    /// Whether it has got a request or an outcome since its last turn.
    has_input: bool,
}

/// Work that the store has not done yet, or whose outcome has not been delivered.
struct Job {
    id: JobId,
    work: Work,
    outcome: Option<Result<Done, StoreFailure>>,
}

/// What has happened in simulations.
#[derive(Default)]
pub struct Totals {
    /// Claims that were committed together with their messages.
    pub claims_on_append: u64,
    /// Transactions that were committed.
    pub transactions: usize,
    /// Dead letters that were put back.
    pub redriven: usize,
    pub moved_appends: usize,
    pub direct_batches: usize,
}

impl Sum for Totals {
    fn sum<I: Iterator<Item = Self>>(totals: I) -> Self {
        totals.fold(Self::default(), |sum, of| Self {
            claims_on_append: sum.claims_on_append + of.claims_on_append,
            transactions: sum.transactions + of.transactions,
            redriven: sum.redriven + of.redriven,
            moved_appends: sum.moved_appends + of.moved_appends,
            direct_batches: sum.direct_batches + of.direct_batches,
        })
    }
}

pub struct World {
    random: Random,
    pub now_us: u64,
    pub store: Store,
    store_down: bool,
    mesh: Mesh,
    /// Whether the store loses messages now and then. Then clients only push, because what consumers did with lost
    /// messages cannot be checked.
    loses: bool,
    has_direct_writes: bool,
    /// For how many partitions the brokers have room, if not for all.
    room: Option<usize>,
    brokers: Vec<Broker>,
    tokens: u64,
    payloads: u64,
    ids: Vec<String>,
    /// Messages that were delivered to clients, by group.
    pub deliveries: Vec<Vec<Delivery>>,
    /// What was acknowledged as done, by partition and group: everything below this offset.
    pub done: BTreeMap<(PartitionId, usize), u64>,
    pub ledger: Ledger,
    /// Dead letters that were acknowledged as put back.
    pub redriven: BTreeSet<Uuid>,
    /// Acknowledged messages: partition, offset and payload.
    stored: Vec<(PartitionId, u64, String)>,
    /// How often a pop of a queue was told what its new group skips.
    told: BTreeMap<(Arc<str>, Arc<str>), u64>,
    answered: u64,
    /// Nothing is cancelled then: the empty answer of a cancelled pop would look like an empty queue.
    is_draining: bool,
    claims_on_append: u64,
}

impl World {
    pub fn new(seed: u64, brokers: usize) -> Self {
        Self::with_room(seed, brokers, None)
    }

    pub fn with_room(seed: u64, brokers: usize, room: Option<usize>) -> Self {
        let mut world = Self {
            random: Random::new(seed),
            now_us: 1_700_000_000_000_000,
            store: Store::varied(seed),
            store_down: false,
            mesh: Mesh::new(seed),
            loses: false,
            has_direct_writes: false,
            room,
            brokers: Vec::new(),
            tokens: 0,
            payloads: 0,
            ids: Vec::new(),
            deliveries: vec![Vec::new(); GROUPS.len()],
            done: BTreeMap::new(),
            ledger: Ledger::default(),
            redriven: BTreeSet::new(),
            stored: Vec::new(),
            told: BTreeMap::new(),
            answered: 0,
            is_draining: false,
            claims_on_append: 0,
        };
        for _ in 0..brokers {
            let broker = world.broker(brokers > 1);
            world.brokers.push(broker);
        }
        world
    }

    fn broker(&mut self, shared: bool) -> Broker {
        let config = LogConfig {
            // Small, so that segments and ids are often not cached.
            cache_bytes: 2000 + self.below(20_000) as usize,
            commits_max: 1 + self.below(4) as usize,
            ops_max: 10_000,
            timeout_us: 10_000_000,
            refresh_intervals_us: shared.then_some((50_000, 1_000_000)),
            tells: shared,
            answer_bytes_max: 300,
            default_start: Start::New,
            placement: placement_of,
            transactions_open_max: 100,
            seed: self.random.next_u64(),
        };
        let mut log = Log::new(config);
        if let Some(partitions) = self.room {
            log.set_room_for_partitions(partitions);
        }
        log.set_large_commit_bytes((config.seed.is_multiple_of(2)).then_some(100));
        if config.seed.is_multiple_of(7) {
            log.require_encryption();
        }
        if self.has_direct_writes {
            direct::enable(&mut log);
        }
        log.set_retention_interval(5_000_000, 0);
        // Two partitions make a request wide.
        log.set_small_step_rows(1);
        Broker { log, started_us: self.now_us, pending: HashMap::new(), jobs: Vec::new(), has_input: false }
    }

    /// A random broker.
    pub fn any_broker(&mut self) -> usize {
        self.below(self.brokers.len() as u64) as usize
    }

    pub fn below(&mut self, limit: u64) -> u64 {
        self.random.below(limit)
    }

    pub fn chance(&mut self, percent: u64) -> bool {
        self.random.chance(percent)
    }

    /// Runs this many random steps, then lets everything finish.
    pub fn run(mut self, steps: u64) -> Totals {
        for _ in 0..steps {
            self.step();
        }
        self.finish_all();
        self.drain();
        self.check_store();
        self.check_ledger();
        self.check_letters();
        assert!(self.answered > steps / 20, "enough requests were answered");
        Totals {
            claims_on_append: self.claims_on_append,
            transactions: self.transactions_committed(),
            redriven: self.redriven.len(),
            moved_appends: self.store.moved_appends,
            direct_batches: self.store.direct_batches,
        }
    }

    /// The same, with a store that loses messages now and then.
    pub fn run_with_losses(mut self, steps: u64) -> Totals {
        self.loses = true;
        self.run(steps)
    }

    /// The same, while direct writes are turned on and off.
    pub fn run_with_direct_writes(mut self, steps: u64) -> Totals {
        self.has_direct_writes = true;
        self.brokers.iter_mut().for_each(|broker| direct::enable(&mut broker.log));
        for queue in QUEUES {
            // The default lease would outlast the drain.
            let patch = Box::new(OptionsPatch { lease_s: Change::Set(60), ..direct::switch(true) });
            self.submit(0, Request::Configure { tenant: TENANT, queue: queue.into(), patch }, PendingRequest::Other);
        }
        self.run(steps)
    }

    fn step(&mut self) {
        if self.loses && self.below(300) == 0 {
            self.lose();
        }
        match self.below(100) {
            0 if !self.loses && self.chance(50) => self.redrive(),
            0 if !self.loses => self.send_twice(),
            0..40 => {
                let broker = self.below(self.brokers.len() as u64) as usize;
                let (request, pending) = self.request();
                self.submit(broker, request, pending);
            }
            40..85 => self.move_work(),
            85..97 => self.now_us += self.below(400_000),
            97 => self.now_us += self.below(8_000_000),
            98 if self.chance(30) => self.crash(),
            99 if self.chance(20) => self.store_down = !self.store_down,
            // Lost messages are recognized by timestamps, which repeat when the clock is set back.
            98.. if !self.loses && self.chance(10) => self.set_clock(),
            _ => {}
        }
        if !self.store_down {
            for at in 0..self.brokers.len() {
                let mono_us = self.now_us - self.brokers[at].started_us;
                self.brokers[at].log.store_is_back(mono_us);
            }
        }
        self.turn_all();
    }

    /// The store loses the end of a log, as in a failover to a server that lacks it. Requests in flight may be answered
    /// on the basis of lost messages, so their answers are not checked.
    fn lose(&mut self) {
        if self.store.partitions.is_empty() {
            return;
        }
        let at = self.below(self.store.partitions.len() as u64) as usize;
        let (id, next) = self.store.partitions.values().map(|row| (row.id, row.next)).nth(at).expect("in range");
        let from = next - self.below(next.min(20) + 1);
        // Their producers send them again.
        let lost = (from..next).filter_map(|offset| self.stored_at(id, offset).0);
        self.ids.extend(lost.collect::<Vec<_>>());
        self.store.lose(id, from);
        let end = self.store.partitions[&id].next;
        self.stored.retain(|(partition, offset, _)| *partition != id || *offset < end);
        for (_, pending, _) in self.brokers.iter_mut().flat_map(|broker| broker.pending.values_mut()) {
            *pending = PendingRequest::Other;
        }
    }

    /// Sets the store's clock forward or back, by up to ten minutes.
    fn set_clock(&mut self) {
        let step_us = self.below(2 * CLOCK_STEP_US) as i64 - CLOCK_STEP_US as i64;
        self.store.set_clock(step_us, self.now_us);
    }

    pub fn submit(&mut self, broker: usize, request: Request, pending: PendingRequest) {
        self.tokens += 1;
        let token = self.tokens;
        let mono_us = self.now_us - self.brokers[broker].started_us;
        let key = self.brokers[broker].log.submit(token, request, mono_us);
        self.brokers[broker].has_input = true;
        self.brokers[broker].pending.insert(token, (key, pending, self.now_us));
        if self.chance(3) && !self.is_draining {
            self.brokers[broker].log.cancel(key, mono_us);
        }
    }

    fn turn_all(&mut self) {
        let brokers = self.brokers.len();
        for at in 0..brokers {
            let broker = &mut self.brokers[at];
            let mono_us = self.now_us - broker.started_us;
            broker.has_input |= self.mesh.exchange(at, brokers, &mut broker.log, mono_us);
            let is_due = broker.log.next_time_us().is_some_and(|due_us| due_us <= mono_us);
            broker.log.turn(mono_us);
            let work = broker.log.take_work();
            // Most turns have nothing to do, and a check takes much longer than such a turn.
            if std::mem::take(&mut broker.has_input) || is_due || !work.is_empty() {
                broker.log.check_invariants();
            }
            broker.jobs.extend(work.into_iter().map(|(id, work)| Job { id, work, outcome: None }));
            assert!(broker.log.reports_mut().take_corrupt_segments().is_empty());
            assert!(
                broker.log.reports_mut().take_lost_partitions().is_empty() || self.loses,
                "no existing message is reported as lost"
            );
            for (token, answer) in broker.log.take_answers() {
                let (_, pending, _) = self.brokers[at].pending.remove(&token).expect("answered once");
                self.answered += 1;
                self.check(pending, answer);
            }
        }
    }

    /// Does one piece of work of a random broker, or delivers its outcome.
    fn move_work(&mut self) {
        let at = self.below(self.brokers.len() as u64) as usize;
        if self.brokers[at].jobs.is_empty() {
            return;
        }
        let job = self.below(self.brokers[at].jobs.len() as u64) as usize;
        self.move_job(at, job);
    }

    /// The job that a batch follows, if its outcome has not been delivered.
    fn before(&self, at: usize, job: usize) -> Option<usize> {
        let jobs = &self.brokers[at].jobs;
        let Work::Commit(batch) = &jobs[job].work else { return None };
        let before = batch.behind.and_then(|behind| jobs.iter().position(|job| job.id == behind));
        assert!(before.is_none_or(|before| self.before(at, before).is_none()), "at most two batches are chained");
        before
    }

    fn move_job(&mut self, at: usize, mut job: usize) {
        if let Some(before) = self.before(at, job) {
            // Its outcome has to be delivered after that of the job before. It may be done earlier, but seldom is.
            if self.brokers[at].jobs[job].outcome.is_some() || self.chance(90) {
                job = before;
            }
        }
        let Job { id, work, outcome } = &mut self.brokers[at].jobs[job];
        if outcome.is_none() {
            *outcome = Some(if self.store_down {
                Err(StoreFailure::Unavailable("test".into()))
            } else {
                Ok(self.store.work(work, self.now_us as i64))
            });
            return;
        }
        let id = *id;
        let outcome = self.brokers[at].jobs.swap_remove(job).outcome;
        let mono_us = self.now_us - self.brokers[at].started_us;
        self.brokers[at].log.done(id, outcome.expect("the job is done"), mono_us);
        self.brokers[at].has_input = true;
    }

    /// Crashes a random broker. The work that it has requested may be done or not, and its clients get no answers.
    fn crash(&mut self) {
        let at = self.below(self.brokers.len() as u64) as usize;
        for job in 0..self.brokers[at].jobs.len() {
            if self.brokers[at].jobs[job].outcome.is_none() && self.chance(50) && !self.store_down {
                let work = self.brokers[at].jobs[job].work.clone();
                self.store.work(&work, self.now_us as i64);
            }
        }
        self.claims_on_append += self.brokers[at].log.counters().claims_on_append;
        let shared = self.brokers.len() > 1;
        let crashed = self.broker(shared);
        let mut crashed = std::mem::replace(&mut self.brokers[at], crashed);
        let mut pending: Vec<_> = crashed.pending.drain().collect();
        pending.sort_by_key(|(token, _)| *token);
        for (_, (_, request, _)) in pending {
            if let PendingRequest::Transaction(sent) = request {
                self.was_cut_off(sent);
            }
        }
    }

    pub fn name<const N: usize>(&mut self, names: [&str; N]) -> Arc<str> {
        let at = self.below(N as u64) as usize;
        names[at].into()
    }

    fn request(&mut self) -> (Request, PendingRequest) {
        if self.loses {
            return self.push();
        }
        match self.below(100) {
            0..30 => self.push(),
            30..40 => self.transaction(),
            40..44 => self.register(),
            44..70 => {
                let wait_ms = if self.chance(40) { 3000 } else { 0 };
                self.pop(wait_ms)
            }
            70..90 => self.ack(),
            90..93 => self.fetch(),
            93..95 => {
                let lease = self.deliveries.iter().flatten().filter_map(|delivery| delivery.lease).next_back();
                (
                    Request::Extend(ExtendRequest { tenant: TENANT, lease, seconds: 3, clearance: Default::default() }),
                    PendingRequest::Other,
                )
            }
            95 => self.change_group(),
            96..98 => {
                let patch = OptionsPatch {
                    lease_s: Change::Set(1 + self.below(5) as i64),
                    retry_limit: Change::Set(self.below(3) as i64),
                    delivery_limit: Change::Set(self.below(4) as i64),
                    dedup_window_s: Change::Set(WINDOW_S),
                    delayed_s: Change::Set(if self.chance(20) { 2 } else { 0 }),
                    window_buffer_s: Change::Set(if self.chance(20) { 1 } else { 0 }),
                    min_pop_wait_ms: Change::Set(if self.chance(20) { 500 } else { 0 }),
                    retention_enabled: Change::Set(true),
                    completed_retention_s: Change::Set(if self.chance(30) { 4 } else { 0 }),
                    ..direct::switch(self.has_direct_writes && self.chance(80))
                };
                let queue = self.name(QUEUES);
                (Request::Configure { tenant: TENANT, queue, patch: Box::new(patch) }, PendingRequest::Other)
            }
            _ if self.chance(30) => {
                (Request::Delete { tenant: TENANT, queue: self.name(["jobs"]) }, PendingRequest::Other)
            }
            _ => self.pop(5000),
        }
    }

    fn push(&mut self) -> (Request, PendingRequest) {
        let (mut parts, mut sent): (Vec<PushPart>, Vec<_>) = (Vec::new(), Vec::new());
        for _ in 0..1 + self.below(2) {
            // Few partitions, so that repeated ids often end up in the same one.
            let queue = if self.loses { QUEUES[0].into() } else { self.name(QUEUES) };
            let partition = self.name(PARTITIONS);
            if parts.iter().any(|part| part.queue == queue && part.partition == partition) {
                continue;
            }
            let mut records = Records::default();
            let mut items = Vec::new();
            for _ in 0..1 + self.below(4) {
                self.payloads += 1;
                let payload = format!("{{\"n\":{}}}", self.payloads);
                let id = self.transaction_id();
                let bytes = id.as_ref().map(|id| id.as_bytes());
                records.push(&Record { id: bytes, payload: payload.as_bytes(), ..Record::default() });
                items.push(SentMessage { id, payload });
            }
            sent.push((Arc::clone(&queue), Arc::clone(&partition), items));
            parts.push(PushPart::new(queue, partition, records));
        }
        (Request::Push(PushRequest { tenant: TENANT, parts }), PendingRequest::Push(sent))
    }

    /// Returns no id, an id that was used before, or a new one. Some new ids contain their creation time, by a clock
    /// that may be wrong.
    fn transaction_id(&mut self) -> Option<String> {
        match self.below(10) {
            0..3 => return None,
            3..6 if !self.ids.is_empty() => {
                let recent = self.ids.len() - self.below(self.ids.len().min(40) as u64) as usize - 1;
                return Some(self.ids[recent].clone());
            }
            _ => {}
        }
        let id = if self.chance(60) {
            let off_ms = if self.chance(20) { self.below(60_000) as i64 - 30_000 } else { 0 };
            let ms = (self.now_us / 1000).saturating_add_signed(off_ms);
            Uuid::v7(ms, u128::from(self.random.next_u64())).to_string()
        } else {
            format!("id-{}", self.random.next_u64())
        };
        self.ids.push(id.clone());
        Some(id)
    }

    fn pop(&mut self, wait_ms: u64) -> (Request, PendingRequest) {
        let group = self.below(GROUPS.len() as u64) as usize;
        let scope = match self.below(10) {
            0..6 => Scope::Queue(self.name(QUEUES)),
            6..9 => Scope::Partition(self.name(QUEUES), self.name(PARTITIONS)),
            _ => Scope::Discover { namespace: Some("orders".into()), task: None },
        };
        let queue = if let Scope::Queue(queue) = &scope { Some(Arc::clone(queue)) } else { None };
        let auto_ack = self.chance(25);
        let request = PopRequest {
            tenant: TENANT,
            scope,
            group: GROUPS[group].0.into(),
            batch: 1 + self.below(6) as u32,
            partitions: 1 + self.below(3) as u32,
            wait_ms,
            bytes_max: None,
            auto_ack,
            lease_s: self.chance(30).then_some(2),
            start: GROUPS[group].1,
            conflation: None,
            acks_renew: self.chance(50),
            leasing: Leasing::ByQueue,
            yields_to_kafka: false,
            holder: None,
            facades: FacadeRule::Ignore,
            clearance: Default::default(),
        };
        let mut done = self.done.clone();
        done.retain(|(_, group), _| *group != MOVED);
        (Request::Pop(request), PendingRequest::Pop { group, queue, auto_ack, done })
    }

    fn ack(&mut self) -> (Request, PendingRequest) {
        let group = self.below(GROUPS.len() as u64) as usize;
        let count = (1 + self.below(5) as usize).min(self.deliveries[group].len());
        let taken = if self.chance(90) {
            self.deliveries[group].drain(..count).collect::<Vec<_>>()
        } else {
            self.deliveries[group][..count].to_vec()
        };
        let mut items = Vec::new();
        let mut acks = Vec::new();
        for delivery in taken {
            let status = match self.below(20) {
                0..15 => AckStatus::Completed,
                15..17 => AckStatus::Failed,
                17..19 => AckStatus::Retry,
                _ => AckStatus::Dead,
            };
            let (partition, offset) = (delivery.partition, delivery.offset);
            let lease = delivery.lease.filter(|_| self.chance(85));
            items.push(SentAck { partition, offset, status, lease });
            let transaction_id = Some(delivery.id.into());
            acks.push(Ack {
                partition: Some(partition),
                transaction_id,
                status,
                lease: lease.map(Some),
                error: None,
                retry_after_ms: None,
            });
        }
        let request = AckRequest { tenant: TENANT, group: GROUPS[group].0.into(), acks, clearance: Default::default() };
        (Request::Ack(request), PendingRequest::Ack { group, items })
    }

    fn fetch(&mut self) -> (Request, PendingRequest) {
        let entry = FetchEntry {
            queue: self.name(QUEUES),
            partition: self.name(PARTITIONS),
            offset: self.below(5),
            max_bytes: 100,
        };
        let max_wait_ms = if self.chance(50) { 3000 } else { 0 };
        let request = FetchRequest {
            tenant: TENANT,
            missing_is_empty: entry.offset < 2,
            entries: vec![entry],
            max_bytes: 1000,
            max_wait_ms,
            min_bytes: 20,
            ..FetchRequest::default()
        };
        (Request::Fetch(request), PendingRequest::Other)
    }

    fn check(&mut self, pending: PendingRequest, answer: Answer) {
        match (pending, answer) {
            (PendingRequest::Push(sent), Answer::Pushed(parts)) => self.check_push(&sent, &parts),
            (PendingRequest::Pop { group, queue, auto_ack, done }, Answer::Popped(popped)) => {
                self.check_skipped(group, queue, popped.skipped);
                self.check_pop(group, auto_ack, &done, &popped);
            }
            (PendingRequest::Ack { group, items }, Answer::Acked(results)) => self.check_acks(group, &items, &results),
            (PendingRequest::Transaction(sent), answer) => self.check_transaction(sent, answer),
            (PendingRequest::Redrive(letters), answer) => self.check_redrive(&letters, &answer),
            (PendingRequest::Register { register, known }, answer) => self.check_register(register, known, answer),
            (PendingRequest::Other, _) | (_, Answer::Failed(_)) => {}
            (_, other) => panic!("an answer of the wrong kind: {other:?}"),
        }
    }

    fn check_push(&mut self, sent: &[(Arc<str>, Arc<str>, Vec<SentMessage>)], parts: &[PushPartResult]) {
        assert_eq!(sent.len(), parts.len());
        for ((queue, partition, items), part) in sent.iter().zip(parts) {
            assert_eq!(items.len(), part.messages.len());
            // The queue may have been deleted since.
            let Some(row) = self.store.partition(TENANT, queue, partition) else { continue };
            if row.number != part.number {
                continue;
            }
            let (id, log_start) = (row.id, row.log_start);
            for (item, pushed) in items.iter().zip(&part.messages) {
                match *pushed {
                    Pushed::Queued { offset, stamp_us } => {
                        if offset >= log_start {
                            let stored = self.stored_at(id, offset);
                            assert_eq!(stored.1, item.payload, "an acknowledged message is at its offset");
                            assert_eq!(stored.2, stamp_us);
                        }
                        self.stored.push((id, offset, item.payload.clone()));
                    }
                    Pushed::Duplicate { offset, .. } => {
                        if offset >= log_start {
                            assert_eq!(self.stored_at(id, offset).0, item.id, "a duplicate has the id of the original");
                        }
                    }
                }
            }
        }
    }

    /// Id, payload and timestamp of a stored message.
    pub fn stored_at(&self, partition: PartitionId, offset: u64) -> (Option<String>, String, i64) {
        let (_, row) =
            self.store.segments.range((partition, 0)..=(partition, offset)).next_back().expect("a segment before it");
        let segment = Packer::default().unpack(row.clone()).expect("readable");
        let record = segment.record(offset);
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("text");
        (record.id.map(text), text(record.payload), row.stamp_us)
    }

    /// A group is told what it skips once per queue, whatever broker its pops ask.
    fn check_skipped(&mut self, group: usize, queue: Option<Arc<str>>, skipped: u64) {
        assert!(skipped == 0 || GROUPS[group].1.is_none(), "a group that says where it starts is not told");
        if let Some(queue) = queue.filter(|_| skipped > 0) {
            let key = (queue, GROUPS[group].0.into());
            let told = self.told.entry(key.clone()).or_default();
            *told += 1;
            assert!(*told <= self.store.registrations[&key], "{key:?} was told {told} times");
        }
    }

    fn check_pop(&mut self, group: usize, auto_ack: bool, done: &BTreeMap<(PartitionId, usize), u64>, popped: &Popped) {
        assert_eq!(popped.lease.is_some(), !auto_ack && !popped.runs.is_empty());
        for run in &popped.runs {
            let done = done.get(&(run.partition_id, group)).copied().unwrap_or(0);
            let mut next = run.slices[0].from;
            assert!(next >= done, "a message was delivered after its ack: {next} {done}");
            for slice in &run.slices {
                assert_eq!(slice.from, next, "a run has no gaps");
                assert!(slice.to > slice.from);
                for offset in slice.from..slice.to {
                    let record = slice.segment.record(offset);
                    let known = self.store.partitions.get(&run.partition_id).filter(|row| offset >= row.log_start);
                    if known.is_some() {
                        let stored = self.stored_at(run.partition_id, offset);
                        assert_eq!(record.payload, stored.1.as_bytes(), "the delivered message is the stored one");
                    }
                    let own = record.id.map(|id| String::from_utf8(id.to_vec()).expect("text"));
                    let id = own.unwrap_or_else(|| message_id(run.number, offset, slice.segment.stamp_us).to_string());
                    if !auto_ack {
                        let partition = run.partition_id;
                        self.deliveries[group].push(Delivery { partition, offset, id, lease: popped.lease });
                    }
                }
                next = slice.to;
            }
            if auto_ack {
                let done = self.done.entry((run.partition_id, group)).or_default();
                *done = next.max(*done);
            }
        }
    }

    fn check_acks(&mut self, group: usize, items: &[SentAck], results: &[Acked]) {
        assert_eq!(items.len(), results.len());
        for (&SentAck { partition, offset, status, lease }, acked) in items.iter().zip(results) {
            if let (Err(refusal), Some(lease)) = (acked.result, lease) {
                // A lease that is valid now was valid when the ack was sent.
                let is_leased = self.store.is_leased(partition, GROUPS[group].0, lease, offset, self.now_us);
                assert!(!is_leased || refusal == AckRefusal::Unavailable, "an ack under a valid lease: {refusal:?}");
            }
            let stops = |ack: &SentAck| {
                ack.partition == partition && ack.offset <= offset && ack.status != AckStatus::Completed
            };
            let stopped = items.iter().any(stops);
            if acked.result.is_ok() && status == AckStatus::Completed && !stopped {
                let done = self.done.entry((partition, group)).or_default();
                *done = (*done).max(offset + 1);
            }
        }
    }

    /// Ends all faults, and checks that every request is answered in bounded time.
    fn finish_all(&mut self) {
        self.store_down = false;
        let end_us = self.now_us + 40_000_000;
        while self.now_us < end_us {
            for at in 0..self.brokers.len() {
                let mono_us = self.now_us - self.brokers[at].started_us;
                self.brokers[at].log.store_is_back(mono_us);
                while !self.brokers[at].jobs.is_empty() {
                    self.move_job(at, 0);
                }
            }
            self.turn_all();
            self.now_us += 20_000;
        }
        self.claims_on_append += self.brokers.iter().map(|broker| broker.log.counters().claims_on_append).sum::<u64>();
        for broker in &self.brokers {
            let waiting: Vec<_> = broker.pending.values().map(|(key, _, since_us)| (key, since_us)).collect();
            assert!(waiting.is_empty(), "unanswered: {waiting:?}, {:?}", broker.log.usage());
            assert_eq!(broker.log.usage().ops, 0);
        }
    }

    /// One consumer of each group takes all remaining messages, through any broker. Delays depend on the store's clock,
    /// which may be wrong, so they are switched off. Leases expire on time whatever the clock shows.
    fn drain(&mut self) {
        self.is_draining = true;
        for queue in QUEUES {
            let patch =
                OptionsPatch { delayed_s: Change::Set(0), window_buffer_s: Change::Set(0), ..OptionsPatch::default() };
            let request = Request::Configure { tenant: TENANT, queue: queue.into(), patch: Box::new(patch) };
            self.submit(0, request, PendingRequest::Other);
            self.run_until_idle();
        }
        for (group, (name, start)) in GROUPS.into_iter().enumerate() {
            self.deliveries[group].clear();
            if group == MOVED {
                self.move_to_the_beginning();
            }
            for queue in QUEUES {
                let mut empty = 0;
                let mut rounds = 0;
                // Each broker shortens a lease that ends too late when it first sees it.
                while empty < 3.max(self.brokers.len() + 1) {
                    rounds += 1;
                    assert!(rounds < 5000, "draining {queue} does not end");
                    let request = PopRequest {
                        tenant: TENANT,
                        scope: Scope::Queue(queue.into()),
                        group: name.into(),
                        batch: 50,
                        partitions: 5,
                        wait_ms: 0,
                        bytes_max: None,
                        auto_ack: true,
                        lease_s: None,
                        start,
                        conflation: None,
                        acks_renew: false,
                        leasing: Leasing::ByQueue,
                        yields_to_kafka: false,
                        holder: None,
                        facades: FacadeRule::Ignore,
                        clearance: Default::default(),
                    };
                    let before = self.done.clone();
                    let broker = self.below(self.brokers.len() as u64) as usize;
                    self.submit(
                        broker,
                        Request::Pop(request),
                        PendingRequest::Pop { group, queue: Some(queue.into()), auto_ack: true, done: before.clone() },
                    );
                    self.run_until_idle();
                    if self.done == before {
                        empty += 1;
                        // Leases expire, delays end.
                        self.now_us += 70_000_000;
                        self.turn_all();
                    } else {
                        empty = 0;
                    }
                }
            }
        }
        for ((partition, group), cursor) in &self.store.cursors {
            let row = &self.store.partitions[partition];
            if self.store.starts_behind(row, group) {
                continue;
            }
            assert_eq!(cursor.next.max(row.log_start), row.next, "{group} has consumed everything in {partition}");
        }
        let is_drained = |queue| QUEUES.contains(&&*self.store.queues[&queue].name);
        for row in self.store.partitions.values().filter(|row| row.next > row.log_start && is_drained(row.queue)) {
            for (group, _) in GROUPS.into_iter().filter(|(_, start)| *start == Some(Start::All)) {
                assert!(self.store.cursors.contains_key(&(row.id, group.into())), "{group} has not found {}", row.id);
            }
        }
        self.check_replay();
    }

    /// Runs until nothing is left to do.
    pub fn run_until_idle(&mut self) {
        for _ in 0..20 {
            self.turn_all();
            for at in 0..self.brokers.len() {
                while !self.brokers[at].jobs.is_empty() {
                    self.move_job(at, 0);
                }
            }
        }
    }

    /// Checks that every acknowledged message is stored once, and that the logs have no gaps.
    fn check_store(&self) {
        for (partition, offset, payload) in &self.stored {
            let Some(row) = self.store.partitions.get(partition) else { continue };
            if *offset >= row.log_start {
                assert_eq!(self.stored_at(*partition, *offset).1, *payload);
            }
        }
        for row in self.store.partitions.values() {
            let mut seen: HashMap<String, (i64, u64)> = HashMap::new();
            let mut payloads = std::collections::HashSet::new();
            let mut next = None;
            for segment in self.store.segments.range((row.id, 0)..=(row.id, u64::MAX)).map(|(_, row)| row) {
                assert_eq!(segment.base, next.unwrap_or(segment.base), "a log has no gaps");
                next = Some(segment.next);
                for offset in segment.base..segment.next {
                    let (id, payload, stamp_us) = self.stored_at(row.id, offset);
                    // After the clock was set, a repeated transaction may not be recognized.
                    let is_known = self.store.clock_is_right() || !transactions::is_moved(&payload);
                    assert!(payloads.insert(payload) || !is_known, "a message is stored once");
                    if let Some(id) = id {
                        let written_us = self.store.written_us[&(row.id, segment.base)];
                        let earlier = seen.insert(id.clone(), (stamp_us, written_us));
                        assert!(
                            earlier.is_none_or(|(earlier_us, since_us)| stamp_us - earlier_us > WINDOW_S * 1_000_000
                                || self.store.clock_was_set(since_us, written_us)),
                            "{id} is stored twice within its window"
                        );
                    }
                }
            }
        }
    }
}

//! Brokers on one store, whose work is done late, out of order or not at all. A simulation adds its clients.

use queen_log::{Log, LogConfig, OpKey, PeerHint};
use queen_model::{
    homes::Terms,
    id::{QueueId, Uuid},
    kafka::{
        request::{PartitionKey, TopicPartition},
        transactions::TransactionJob,
    },
    options::QueueOptions,
    placement::placement_of,
    request::{Answer, Request, Start},
    row::PartitionRow,
    store::{Admin, Create, Done, JobId, StoreFailure, Work},
    timer::TimerMode,
};
use queen_testing::Random;

use crate::{clients::TENANT, direct, mesh::Mesh, store::Store};

pub const SECOND_US: u64 = 1_000_000;

/// The name of the queue that the store has from the start, and its id.
pub const QUEUE: &str = "q";
pub const QUEUE_ID: QueueId = Uuid([7; 16]);

/// Identifies a request.
pub type Token = u64;

/// A partition of the queue, as Kafka's clients name it.
pub fn partition(index: usize) -> TopicPartition {
    TopicPartition { name: QUEUE.into(), key: PartitionKey { topic: QUEUE_ID, index: index as u32 } }
}

/// Work that the store has not done yet, or whose outcome has not been delivered.
pub struct Job {
    id: JobId,
    pub work: Work,
    pub outcome: Option<Result<Done, StoreFailure>>,
}

pub struct Broker {
    pub log: Log<Token>,
    pub jobs: Vec<Job>,
    /// Whether it has got a request or an outcome since its last turn.
    has_input: bool,
}

/// What the brokers of a simulation differ in from those of another.
#[derive(Clone, Copy)]
pub struct Setup {
    pub brokers: usize,
    pub cache_bytes_min: usize,
    pub has_retention: bool,
    pub has_timers: bool,
    pub has_job_options: bool,
    pub transactions_open_max: usize,
    /// Whether odd seeds leave them room for only two partitions.
    pub may_be_cramped: bool,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            brokers: 2,
            cache_bytes_min: 500,
            has_retention: false,
            has_timers: false,
            has_job_options: false,
            transactions_open_max: 100,
            may_be_cramped: true,
        }
    }
}

pub struct Cluster {
    pub random: Random,
    pub now_us: u64,
    pub store: Store,
    pub has_faults: bool,
    /// What the store always refuses.
    pub refuses: fn(&Store, &Work) -> bool,
    pub brokers: Vec<Broker>,
    setup: Setup,
    mesh: Mesh,
    is_cramped: bool,
    has_direct_writes: bool,
    tokens: Token,
    /// Work of crashed brokers that is still on its way to the store.
    orphans: Vec<Work>,
    /// How often a batch had to wait for the one before it.
    pub chained: u64,
    /// How many writes have failed, and how many have succeeded without their broker hearing of it.
    pub lost_writes: u64,
    pub lost_outcomes: u64,
}

impl Cluster {
    pub fn new(seed: u64, setup: Setup) -> Self {
        let (mut store, now_us) = (Store::varied(seed), 1_700_000_000 * SECOND_US);
        let (name, namespace, task, options) = (QUEUE.into(), "".into(), "".into(), QueueOptions::default());
        let queue = Create::Queue { id: QUEUE_ID, tenant: TENANT, name, namespace, task, options };
        store.work(&Work::Create(vec![queue]), now_us.cast_signed());
        let mut cluster = Self {
            random: Random::new(seed),
            now_us,
            store,
            has_faults: true,
            refuses: |_, _| false,
            brokers: Vec::new(),
            setup,
            mesh: Mesh::new(seed),
            is_cramped: setup.may_be_cramped && seed % 2 == 1,
            has_direct_writes: false,
            tokens: 0,
            orphans: Vec::new(),
            chained: 0,
            lost_writes: 0,
            lost_outcomes: 0,
        };
        cluster.brokers = (0..setup.brokers).map(|_| cluster.new_broker()).collect();
        cluster
    }

    /// Gives the queue direct writes. From then on the option changes now and then, and some new brokers ignore it.
    pub fn use_direct_writes(&mut self) {
        self.has_direct_writes = true;
        self.brokers.iter_mut().for_each(|broker| direct::enable(&mut broker.log));
        self.switch_direct_writes(0, true);
    }

    fn switch_direct_writes(&mut self, at: usize, is_on: bool) {
        self.submit(
            at,
            Request::Configure { tenant: TENANT, queue: QUEUE.into(), patch: direct::switch(is_on).into() },
        );
    }

    fn is_shared(&self) -> bool {
        self.setup.brokers > 1
    }

    fn new_broker(&mut self) -> Broker {
        let mut log = Log::new(LogConfig {
            // Small, so that segments are often not cached.
            cache_bytes: self.setup.cache_bytes_min + self.random.below(20_000),
            commits_max: 1 + self.random.below(4),
            ops_max: 10_000,
            timeout_us: 10 * SECOND_US,
            refresh_intervals_us: self.is_shared().then_some((50_000, SECOND_US)),
            tells: self.is_shared(),
            answer_bytes_max: 300,
            default_start: Start::All,
            placement: placement_of,
            transactions_open_max: self.setup.transactions_open_max,
            seed: self.random.next_u64(),
        });
        if self.is_cramped {
            log.set_room_for_partitions(2);
        }
        log.store_has_restarted(self.store.cache.restart);
        // Half of the brokers have a store with a pipeline, for which two or three small messages are large.
        log.set_large_commit_bytes(self.random.chance(50).then_some(100));
        // Two partitions make a request wide.
        log.set_small_step_rows(1);
        if self.has_direct_writes && self.random.chance(80) {
            direct::enable(&mut log);
        }
        if self.setup.has_retention {
            log.set_retention_interval(5 * SECOND_US, self.now_us);
        }
        if self.setup.has_job_options {
            log.enable_job_options();
        }
        if self.setup.has_timers {
            log.set_timer_mode(TimerMode::Firing, self.now_us);
        }
        Broker { log, jobs: Vec::new(), has_input: true }
    }

    pub fn any_broker(&mut self) -> usize {
        self.random.below(self.brokers.len())
    }

    /// The stored row of a partition of the queue.
    pub fn row(&self, index: usize) -> Option<&PartitionRow> {
        self.store.partitions.values().find(|row| row.name.parse() == Ok(index))
    }

    pub fn submit(&mut self, at: usize, request: Request) -> Token {
        self.submit_with_key(at, request).0
    }

    pub fn submit_with_key(&mut self, at: usize, request: Request) -> (Token, OpKey) {
        self.tokens += 1;
        let key = self.brokers[at].log.submit(self.tokens, request, self.now_us);
        self.brokers[at].has_input = true;
        (self.tokens, key)
    }

    pub fn submit_on_terms(&mut self, at: usize, request: Request, terms: Terms) -> (Token, OpKey) {
        self.tokens += 1;
        self.brokers[at].has_input = true;
        (self.tokens, self.brokers[at].log.submit_on_terms(self.tokens, request, terms, self.now_us))
    }

    pub fn cancel(&mut self, at: usize, key: OpKey) {
        self.brokers[at].log.cancel(key, self.now_us);
        self.brokers[at].has_input = true;
    }

    /// Tells a broker that the queue may have changed, as the mesh would.
    pub fn hint(&mut self, at: usize, hint: PeerHint) {
        self.brokers[at].log.on_peer_hint(hint, [(Some(TENANT), QUEUE.into())], self.now_us);
        self.brokers[at].has_input = true;
    }

    /// Replaces a broker. Its requests get no answers. A database that it shares may still do what it has asked for.
    pub fn crash(&mut self, at: usize) {
        let started = self.new_broker();
        for job in std::mem::replace(&mut self.brokers[at], started).jobs {
            if self.is_shared() && job.outcome.is_none() && is_write(&job.work) && self.random.chance(50) {
                self.orphans.push(job.work);
            }
        }
    }

    /// The store crashes, and loses up to this many cached commits. It does none of the writes that it had been sent.
    pub fn crash_store(&mut self, commits: usize) {
        self.now_us += 1;
        self.orphans.clear();
        self.store.crash(commits, self.now_us.cast_signed());
        for Broker { log, jobs, has_input } in &mut self.brokers {
            jobs.sort_by_key(|job| job.id);
            for job in jobs.extract_if(.., |job| job.outcome.is_some() || is_write(&job.work)) {
                let outcome = job.outcome.unwrap_or_else(|| Err(StoreFailure::Unavailable("test".into())));
                log.done(job.id, outcome, self.now_us);
            }
            log.store_has_restarted(self.store.cache.restart);
            *has_input = true;
        }
    }

    /// All brokers but one crash for good.
    pub fn keep_one_broker(&mut self) {
        while self.brokers.len() > 1 {
            let at = self.any_broker();
            self.crash(at);
            self.brokers.remove(at);
        }
    }

    /// Gives a broker a turn if it has anything to do, and returns its answers.
    pub fn turn(&mut self, at: usize) -> Vec<(Token, Answer)> {
        let brokers = self.brokers.len();
        let Broker { log, jobs, has_input } = &mut self.brokers[at];
        *has_input |= self.mesh.exchange(at, brokers, log, self.now_us);
        if !std::mem::take(has_input) && log.next_time_us().is_none_or(|due_us| due_us > self.now_us) {
            return Vec::new();
        }
        log.turn(self.now_us);
        log.check_invariants();
        assert!(log.reports_mut().take_lost_partitions().is_empty() || self.store.cache.lost_commits > 0);
        assert!(log.reports_mut().take_corrupt_segments().is_empty());
        jobs.extend(log.take_work().into_iter().map(|(id, work)| Job { id, work, outcome: None }));
        log.take_answers()
    }

    /// Whether the store has nothing to do.
    pub fn is_idle(&self) -> bool {
        self.orphans.is_empty() && self.brokers.iter().all(|broker| broker.jobs.is_empty() && !broker.has_input)
    }

    /// Does one piece of a broker's work, or delivers its outcome.
    pub fn move_work(&mut self, at: usize) {
        if self.has_direct_writes && self.has_faults {
            // Batches become due while others are still in commit.
            self.now_us += self.random.below(3000);
            if self.random.below(200) == 0 {
                let is_on = self.random.chance(80);
                self.switch_direct_writes(at, is_on);
            }
        }
        if !self.orphans.is_empty() && self.random.chance(3) {
            let orphan = self.orphans.remove(0);
            if !(self.refuses)(&self.store, &orphan) {
                self.store.work(&orphan, self.now_us.cast_signed());
            }
            return;
        }
        let Some(job) = self.pick_job(at) else { return };
        let mut picked = self.brokers[at].jobs.swap_remove(job);
        if let Some(outcome) = picked.outcome {
            self.brokers[at].log.done(picked.id, outcome, self.now_us);
            self.brokers[at].has_input = true;
        } else {
            picked.outcome = Some(self.work(&picked.work));
            self.brokers[at].jobs.push(picked);
        }
    }

    fn pick_job(&mut self, at: usize) -> Option<usize> {
        let jobs = &self.brokers[at].jobs;
        let job = self.random.below(jobs.len().max(1));
        // The outcome of a batch is delivered after that of the one before it. It may be done earlier, but seldom is.
        if let Work::Commit(batch) = &jobs.get(job)?.work
            && let Some(before) = jobs.iter().position(|job| batch.behind == Some(job.id))
            && (jobs[job].outcome.is_some() || self.random.chance(90))
        {
            self.chained += 1;
            return Some(before);
        }
        Some(job)
    }

    fn work(&mut self, work: &Work) -> Result<Done, StoreFailure> {
        let failure = match self.random.below(200) {
            _ if (self.refuses)(&self.store, work) => Some(StoreFailure::Refused("always".into())),
            _ if !self.has_faults => None,
            0..3 => Some(StoreFailure::Unavailable("test".into())),
            3 => Some(StoreFailure::Refused("test".into())),
            4 if self.is_shared() && is_write(work) => {
                self.lost_outcomes += 1;
                self.store.work(work, self.now_us.cast_signed());
                return Err(StoreFailure::InDoubt("test".into()));
            }
            _ => None,
        };
        self.lost_writes += u64::from(failure.is_some() && is_write(work));
        failure.map_or_else(|| Ok(self.store.work(work, self.now_us.cast_signed())), Err)
    }
}

/// Whether it writes messages, cursors, timers or transactions.
fn is_write(work: &Work) -> bool {
    match work {
        Work::Admin(Admin::KafkaTransactions(job)) => {
            matches!(**job, TransactionJob::Write(_) | TransactionJob::EndOffsets(_))
        }
        work => matches!(work, Work::Commit(_) | Work::Bundles(_) | Work::Admin(Admin::KafkaGroups(_))),
    }
}

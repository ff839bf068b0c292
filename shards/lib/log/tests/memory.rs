//! The log's memory use, as the allocator counts it, follows what is stored now, not what was stored once.

#[expect(dead_code, reason = "only the simulation inspects the store")]
#[path = "simulation/store/mod.rs"]
mod store;

use std::sync::{Mutex, PoisonError};

use peak_alloc::PeakAlloc;
use queen_ids::TenantId;
use queen_log::{Log, LogConfig};
use queen_model::{
    id::Uuid,
    options::{Change, OptionsPatch},
    placement::placement_of,
    record::{Record, Records},
    request::{Answer, FacadeRule, Leasing, PopRequest, PushPart, PushRequest, Request, Scope, Start},
    row::{Lease, QUEUE_MODE},
    spans::{Hold, Span, Spans, UNFINISHED_MAX},
};
use queen_testing::short_or_long;

use self::store::Store;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// The allocator counts for the whole process, so the tests take turns.
static TURN: Mutex<()> = Mutex::new(());

const TENANT: TenantId = TenantId([1; 16]);
/// Messages that are pushed to each partition, one at a time.
const MESSAGES: u64 = 10;
/// One partition in this many gets another message, which retention keeps.
const KEPT_EVERY: u64 = 100;
const SECOND_US: u64 = 1_000_000;
const RETENTION_S: i64 = 500;

/// The cache keeps up to 4,096 entries of removed segments, so there have to be more segments than that.
fn partitions() -> u64 {
    short_or_long(500, 2000)
}

/// A broker with a store that answers at once, and a clock that only moves when the test moves it.
struct Node {
    store: Store,
    log: Log<()>,
    now_us: u64,
}

impl Node {
    fn new(cache_bytes: usize) -> Self {
        let now_us = 1_700_000_000 * SECOND_US;
        let mut log = Log::new(LogConfig {
            cache_bytes,
            commits_max: 4,
            ops_max: 100,
            timeout_us: 10 * SECOND_US,
            refresh_intervals_us: None,
            tells: false,
            answer_bytes_max: 1 << 30,
            default_start: Start::New,
            placement: placement_of,
            transactions_open_max: 100,
            seed: 7,
        });
        log.set_retention_interval(SECOND_US, now_us);
        Self { store: Store::default(), log, now_us }
    }

    /// Runs until nothing is left to do, and returns the answers.
    fn run_until_idle(&mut self) -> Vec<Answer> {
        let mut answers = Vec::new();
        loop {
            self.log.turn(self.now_us);
            answers.extend(self.log.take_answers().into_iter().map(|((), answer)| answer));
            let work = self.log.take_work();
            if work.is_empty() {
                return answers;
            }
            for (job, work) in work {
                let done = self.store.work(&work, self.now_us as i64);
                self.log.done(job, Ok(done), self.now_us);
            }
        }
    }

    fn ask(&mut self, request: Request) -> Answer {
        self.log.submit((), request, self.now_us);
        self.run_until_idle().pop().expect("an answer without waiting")
    }

    /// Pushes one message with its own id to each of these partitions.
    fn push(&mut self, partitions: impl Iterator<Item = u64>, round: u64) {
        for partition in partitions {
            let id = format!("message {round} of {partition}");
            let mut records = Records::default();
            records.push(&Record { id: Some(id.as_bytes()), payload: &[b'x'; 200], ..Record::default() });
            let parts = vec![PushPart::new("q".into(), format!("p{partition}").into(), records)];
            let answer = self.ask(Request::Push(PushRequest { tenant: TENANT, parts }));
            assert!(matches!(answer, Answer::Pushed(_)), "{answer:?}");
        }
    }

    /// Pops and acks everything, so that every partition has a cursor.
    fn drain(&mut self) {
        loop {
            let answer = self.ask(Request::Pop(PopRequest {
                tenant: TENANT,
                scope: Scope::Queue("q".into()),
                group: QUEUE_MODE.into(),
                batch: 10_000,
                partitions: 100,
                wait_ms: 0,
                bytes_max: None,
                auto_ack: true,
                lease_s: None,
                start: Some(Start::All),
                conflation: None,
                acks_renew: false,
                leasing: Leasing::ByQueue,
                yields_to_kafka: false,
                holder: None,
                facades: FacadeRule::Ignore,
                clearance: Default::default(),
            }));
            let Answer::Popped(popped) = answer else { panic!("{answer:?}") };
            if popped.runs.is_empty() {
                return;
            }
        }
    }

    /// Pushes many messages and, after a while, a few.
    fn fill(&mut self) {
        for round in 0..MESSAGES {
            self.push(0..partitions(), round);
        }
        self.drain();
        self.now_us += 2 * RETENTION_S as u64 * SECOND_US;
        self.push((0..partitions()).step_by(KEPT_EVERY as usize), MESSAGES);
    }

    /// Has retention remove the many old messages.
    fn retain(&mut self) {
        let patch = OptionsPatch {
            retention_enabled: Change::Set(true),
            retention_s: Change::Set(RETENTION_S),
            ..OptionsPatch::default()
        };
        let patch = Box::new(patch);
        self.ask(Request::Configure { tenant: TENANT, queue: "q".into(), patch });
        self.now_us += 2 * SECOND_US;
        self.run_until_idle();
        let removed = self.log.counters().retained;
        assert_eq!(removed, partitions() * MESSAGES);
    }

    /// The memory in bytes that is freed when the log is dropped.
    fn held_bytes(self) -> usize {
        let Self { store, log, .. } = self;
        let before = ALLOCATOR.current_usage();
        drop(log);
        let held = before - ALLOCATOR.current_usage();
        drop(store);
        held
    }
}

#[test]
fn the_memory_of_removed_messages_is_freed() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let node = |prepare: fn(&mut Node)| {
        let mut node = Node::new(1 << 30);
        prepare(&mut node);
        node.held_bytes()
    };
    let least = node(|node| node.push(0..1, 0));
    let full = node(Node::fill) - least;
    let left = node(|node| {
        node.fill();
        node.retain();
    }) - least;
    println!("{least} bytes with one message, {full} more when full, {left} more after retention");
    // One message in a thousand is left, and one partition in a hundred.
    assert!(left <= full / 100, "{left} of {full} bytes are still in use");
}

#[test]
fn a_pop_that_looks_at_many_full_bounds_keeps_few_of_them() {
    const CACHE_BYTES: usize = 8 << 20;
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let mut first = Node::new(CACHE_BYTES);
    first.push(0..short_or_long(200, 1000), 0);
    first.drain();
    let mut node = Node { store: first.store, ..Node::new(CACHE_BYTES) };
    let leased = |offset: u64| {
        let (id, until_us) = (Uuid::v7(offset, 0), (node.now_us + SECOND_US).cast_signed());
        Span {
            hold: Hold::Leased(Lease { id, until_us, length_us: Some(60_000_000) }),
            ..Span::new(offset..offset + 1)
        }
    };
    let spans = Spans::new(&Vec::from_iter((0..UNFINISHED_MAX).map(leased)));
    node.store.queues.values_mut().for_each(|row| row.options.has_message_leases = true);
    node.store.partitions.values_mut().for_each(|row| row.next = UNFINISHED_MAX + 1);
    for row in node.store.cursors.values_mut() {
        (row.next, row.run_end, row.spans) = (0, UNFINISHED_MAX, spans.clone());
    }
    let before = ALLOCATOR.current_usage();
    ALLOCATOR.reset_peak_usage();
    node.drain();
    let (peak, held) = (ALLOCATOR.peak_usage() - before, node.held_bytes());
    println!("{} bytes in each row, {peak} at the peak, {held} afterwards", spans.bytes());
    assert!(
        peak < CACHE_BYTES && (CACHE_BYTES / 4..CACHE_BYTES * 2 / 3).contains(&held),
        "rows have half of the cache"
    );
}

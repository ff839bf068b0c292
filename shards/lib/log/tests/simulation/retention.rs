//! Deleted messages and size limits: two brokers whose work is done late, out of order or not at all, and scenarios step
//! by step.
//!
//! The model is what a client knows: once a broker has answered a deletion, no later request gets a message below that
//! start from it.

use std::collections::BTreeMap;

use queen_log::{
    engine::{Log, LogConfig},
    id::{PartitionId, QueueId, Uuid},
    kafka::request::{ConsumeEntry, ConsumeRequest, PartitionKey, TopicPartition},
    options::{Change, OptionsPatch, QueueOptions},
    placement::placement_of,
    record::{Record, Records},
    request::{Answer, FetchEntry, FetchRequest, PopRequest, PushPart, PushRequest, Request, Start},
    retention::RecordDeletion,
    store::{Admin, Create, Done, JobId, Load, StoreFailure, Work},
};
use queen_testing::Random;

use crate::{
    directed::{Node, TENANT, payload, pop, tell},
    for_seeds, setting,
    store::Store,
};

const QUEUE: QueueId = Uuid([7; 16]);
const PARTITIONS: u32 = 3;
const SECOND_US: u64 = 1_000_000;

fn deletion(store: &Store, partition: PartitionId, start: u64) -> Request {
    let queue = store.queue(TENANT, "q").expect("the queue").into();
    Request::DeleteRecords(RecordDeletion { queue, starts: vec![(partition, start)] })
}

fn size_limit(bytes: i64) -> Request {
    let patch = Box::new(OptionsPatch { retention_bytes: Change::Set(bytes), ..OptionsPatch::default() });
    Request::Configure { tenant: TENANT, queue: "q".into(), patch }
}

type Starts = BTreeMap<PartitionId, u64>;
type JobResult = Result<Done, StoreFailure>;

struct Broker {
    log: Log<u64>,
    jobs: Vec<(JobId, Work, Option<JobResult>)>,
    /// The starts that its answers have told.
    told: Starts,
}

struct World {
    random: Random,
    now_us: u64,
    store: Store,
    has_faults: bool,
    brokers: Vec<Broker>,
    tokens: u64,
    /// For each read in flight, the starts that its broker had told before, and where it reads unless it is a pop.
    reads: BTreeMap<u64, (Starts, Option<(PartitionId, u64)>)>,
    /// How many reads have found messages in a partition with a told start.
    checked_reads: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let (mut store, now_us) = (Store::default(), 1_700_000_000 * SECOND_US);
        let (name, namespace, task, options) = ("q".into(), "".into(), "".into(), QueueOptions::default());
        let queue = Create::Queue { id: QUEUE, tenant: TENANT, name, namespace, task, options };
        store.work(&Work::Create(vec![queue]), now_us as i64);
        let (random, brokers, reads) = (Random::new(seed), Vec::new(), BTreeMap::new());
        let mut world = Self { random, now_us, store, has_faults: true, brokers, tokens: 0, reads, checked_reads: 0 };
        world.brokers = vec![world.new_broker(), world.new_broker()];
        world
    }

    fn new_broker(&mut self) -> Broker {
        let mut log = Log::new(LogConfig {
            cache_bytes: 500 + self.random.below(20_000),
            commits_max: 1 + self.random.below(4),
            ops_max: 10_000,
            timeout_us: 10 * SECOND_US,
            refresh_intervals_us: Some((50_000, SECOND_US)),
            tells: false,
            answer_bytes_max: 300,
            default_start: Start::All,
            placement: placement_of,
            seed: self.random.next_u64(),
        });
        log.set_retention_interval(5 * SECOND_US, self.now_us);
        Broker { log, jobs: Vec::new(), told: Starts::new() }
    }

    fn step(&mut self) {
        let (at, index) = (self.random.below(2), self.random.below(PARTITIONS));
        let row = self.store.partition(TENANT, "q", &index.to_string()).map(|row| (row.id, row.log_start, row.next));
        match (self.random.below(200), row) {
            (0..20, _) => self.push(at, index),
            (20..26, Some((id, log_start, next))) => {
                let start = log_start.saturating_sub(1) + self.random.below(next - log_start + 3);
                self.submit(at, deletion(&self.store, id, start));
            }
            (26..40, Some((id, log_start, _))) => {
                let offset = (log_start + 2).saturating_sub(self.random.below(6));
                self.read(at, index, id, offset);
            }
            (40..46, _) => self.pop(at),
            (46, _) => {
                let bytes = self.random.pick(&[0, 1, 60, 300]);
                self.submit(at, size_limit(bytes));
            }
            (47..55, _) => self.now_us += self.random.below(300_000),
            (55, _) if self.random.chance(30) => self.brokers[at] = self.new_broker(),
            (56, _) => self.brokers[at].log.look_again(self.now_us),
            _ => self.move_work(at),
        }
        self.turn(at);
    }

    fn submit(&mut self, at: usize, request: Request) {
        self.tokens += 1;
        self.brokers[at].log.submit(self.tokens, request, self.now_us);
    }

    fn push(&mut self, at: usize, index: u32) {
        let mut records = Records::default();
        for _ in 0..=self.random.below(5) {
            records.push(&Record { payload: b"1234", ..Record::default() });
        }
        let parts = vec![PushPart { queue: "q".into(), partition: index.to_string().into(), records }];
        self.submit(at, Request::Push(PushRequest { tenant: TENANT, parts }));
    }

    fn pop(&mut self, at: usize) {
        let Request::Pop(request) = pop(0, self.random.chance(80)) else { unreachable!("a pop") };
        let group = self.random.below(20).to_string().into();
        self.submit(at, Request::Pop(PopRequest { group, batch: 3, lease_s: Some(1), ..request }));
        self.reads.insert(self.tokens, (self.brokers[at].told.clone(), None));
    }

    fn read(&mut self, at: usize, index: u32, id: PartitionId, offset: u64) {
        let request = if self.random.chance(50) {
            let from = TopicPartition { name: "q".into(), key: PartitionKey { topic: QUEUE, index } };
            let entries = vec![ConsumeEntry { from, offset, max_bytes: 400, consumer: Default::default() }];
            Request::Consume(ConsumeRequest { tenant: TENANT, entries, max_bytes: 400 })
        } else {
            let entries =
                vec![FetchEntry { queue: "q".into(), partition: index.to_string().into(), offset, max_bytes: 200 }];
            Request::Fetch(FetchRequest { tenant: TENANT, entries, max_bytes: 200, max_wait_ms: 0, min_bytes: 0 })
        };
        self.submit(at, request);
        self.reads.insert(self.tokens, (self.brokers[at].told.clone(), Some((id, offset))));
    }

    /// Does one piece of a broker's work, or delivers its outcome.
    fn move_work(&mut self, at: usize) {
        let Broker { log, jobs, .. } = &mut self.brokers[at];
        if jobs.is_empty() {
            return;
        }
        let mut job = self.random.below(jobs.len());
        if let Work::Commit(batch) = &jobs[job].1 {
            job = jobs.iter().position(|(id, ..)| batch.behind == Some(*id)).unwrap_or(job);
        }
        match jobs[job].2.take() {
            Some(outcome) => log.done(jobs.swap_remove(job).0, outcome, self.now_us),
            None if self.has_faults && self.random.chance(2) => {
                jobs[job].2 = Some(Err(StoreFailure::Unavailable("test".into())));
            }
            None => jobs[job].2 = Some(Ok(self.store.work(&jobs[job].1, self.now_us as i64))),
        }
    }

    fn turn(&mut self, at: usize) {
        let broker = &mut self.brokers[at];
        broker.log.turn(self.now_us);
        broker.log.check_invariants();
        assert!(broker.log.take_lost_partitions().is_empty() && broker.log.take_corrupt_segments().is_empty());
        broker.jobs.extend(broker.log.take_work().into_iter().map(|(id, work)| (id, work, None)));
        for (token, answer) in broker.log.take_answers() {
            let (told, asked) = self.reads.remove(&token).unwrap_or_default();
            let read_from: Vec<_> = match answer {
                Answer::RecordsDeleted(starts) => {
                    for change in starts {
                        let told = self.brokers[at].told.entry(change.partition).or_default();
                        *told = change.after.max(*told);
                    }
                    continue;
                }
                Answer::Popped(popped) => {
                    popped.runs.iter().map(|run| (run.partition_id, run.slices[0].from)).collect()
                }
                Answer::Fetched(found) if !found[0].slices.is_empty() => asked.into_iter().collect(),
                Answer::Consumed(found) if found[0].as_ref().is_ok_and(|found| !found.slices.is_empty()) => {
                    asked.into_iter().collect()
                }
                _ => continue,
            };
            for (partition, offset) in read_from {
                let Some(&start) = told.get(&partition) else { continue };
                assert!(offset >= start, "offset {offset} was read after all below {start} were deleted");
                self.checked_reads += 1;
            }
        }
    }

    /// Ends the faults, and lets some rounds of retention pass. Then no partition is above the limit.
    fn finish(&mut self) {
        self.has_faults = false;
        for at in [0, 1].repeat(3) {
            self.now_us += 6 * SECOND_US;
            self.brokers[at].log.look_again(self.now_us);
            self.turn(at);
            while !self.brokers[at].jobs.is_empty() {
                self.move_work(at);
                self.turn(at);
            }
        }
        if let Some(limit_bytes) = self.store.queues[&QUEUE].options.size_limit_bytes() {
            for &id in self.store.partitions.keys() {
                assert_eq!(self.store.excess_end(id, limit_bytes), None, "a partition is larger than its limit");
            }
        }
    }
}

#[test]
fn deleted_messages_stay_hidden_and_partitions_end_within_their_limit() {
    let checked_reads: u64 = for_seeds(40, |seed| {
        let mut world = World::new(seed);
        (0..2500).for_each(|_| world.step());
        world.finish();
        world.checked_reads
    });
    assert!(checked_reads > 100 || setting("QUEEN_LOG_SIM_SEED").is_some(), "only {checked_reads} reads were checked");
}

fn delete_below(node: &mut Node, broker: usize, start: u64) {
    let partition = node.store.partition(TENANT, "q", "p").expect("the partition").id;
    let answer = node.ask(broker, deletion(&node.store, partition, start));
    assert!(matches!(&answer, Answer::RecordsDeleted(starts) if starts[0].after == start), "{answer:?}");
}

fn log_start(node: &Node, partition: &str) -> u64 {
    node.store.partition(TENANT, "q", partition).expect("the partition").log_start
}

#[test]
fn a_pop_begins_at_a_start_inside_a_segment_at_either_broker() {
    for deletes_at in [0, 1] {
        let mut node = Node::new(2);
        node.push(1, &["a", "b", "c", "d"]);
        node.take(1);
        node.brokers[0].take_news();
        delete_below(&mut node, deletes_at, 3);
        tell(&mut node, 0, 1);
        assert_eq!(payload(&node.take(1)), "d");
    }
}

#[test]
fn a_partition_is_trimmed_soon_after_it_has_grown_and_idle_ones_are_not_looked_at() {
    let mut node = Node::new(1);
    for id in ["a", "b", "c"] {
        node.start_push_to(0, "idle", &[id]);
    }
    node.ask(0, size_limit(1));
    assert_eq!(log_start(&node, "idle"), 2, "a new limit applies to what is there");
    node.push(0, &["a"]);
    node.push(0, &["b"]);
    assert!(node.brokers[0].next_time_us().is_some_and(|due_us| due_us < node.now_us + SECOND_US));
    node.holds = Some((0, |work| match work {
        Work::Admin(Admin::Trim(step)) => step.partitions.len() > 1,
        work => matches!(work, Work::Load(Load::Partitions { .. })),
    }));
    node.now_us += SECOND_US;
    node.run_until_idle();
    assert_eq!(log_start(&node, "p"), 1);
}

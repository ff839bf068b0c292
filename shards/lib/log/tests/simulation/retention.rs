//! Deleted messages and size limits: two brokers whose work is done late, out of order or not at all, and scenarios step
//! by step.
//!
//! The model is what a client knows: once a broker has answered a deletion, no later request gets a message below that
//! start from it.

use std::collections::BTreeMap;

use queen_log::PeerHint;
use queen_model::{
    id::PartitionId,
    kafka::request::{ConsumeEntry, ConsumeRequest},
    options::{Change, OptionsPatch},
    record::{Record, Records},
    request::{Answer, FetchEntry, FetchRequest, PopRequest, PushPart, PushRequest, Request},
    retention::RecordDeletion,
    store::{Admin, Load, Work},
};
use queen_testing::{is_one_seed, seeds};

use crate::{
    cluster::{Cluster, QUEUE_ID, SECOND_US, Setup, Token, partition},
    directed::{Node, TENANT, payload, pop, tell},
    store::Store,
};

const PARTITIONS: usize = 3;

fn deletion(store: &Store, partition: PartitionId, start: u64) -> Request {
    let queue = store.queue(TENANT, "q").expect("the queue").into();
    Request::DeleteRecords(RecordDeletion { queue, starts: vec![(partition, start)] })
}

fn size_limit(bytes: i64) -> Request {
    let patch = Box::new(OptionsPatch { retention_bytes: Change::Set(bytes), ..OptionsPatch::default() });
    Request::Configure { tenant: TENANT, queue: "q".into(), patch }
}

type Starts = BTreeMap<PartitionId, u64>;

struct World {
    cluster: Cluster,
    /// The starts that the answers of each broker have told.
    told: [Starts; 2],
    /// For each read in flight, the starts that its broker had told before, and where it reads unless it is a pop.
    reads: BTreeMap<Token, (Starts, Option<(PartitionId, u64)>)>,
    /// How many reads have found messages in a partition with a told start.
    checked_reads: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let cluster = Cluster::new(seed, Setup { has_retention: true, ..Setup::default() });
        Self { cluster, told: Default::default(), reads: BTreeMap::new(), checked_reads: 0 }
    }

    fn step(&mut self) {
        let (at, index) = (self.cluster.any_broker(), self.cluster.random.below(PARTITIONS));
        let row = self.cluster.row(index).map(|row| (row.id, row.log_start, row.next));
        match (self.cluster.random.below(200), row) {
            (0..20, _) => self.push(at, index),
            (20..26, Some((id, log_start, next))) => {
                let start = log_start.saturating_sub(1) + self.cluster.random.below(next - log_start + 3);
                self.cluster.submit(at, deletion(&self.cluster.store, id, start));
            }
            (26..40, Some((id, log_start, _))) => {
                let offset = (log_start + 2).saturating_sub(self.cluster.random.below(6));
                self.read(at, index, id, offset);
            }
            (40..46, _) => self.pop(at),
            (46, _) => {
                let bytes = self.cluster.random.pick(&[0, 1, 60, 300]);
                self.cluster.submit(at, size_limit(bytes));
            }
            (47..55, _) => self.cluster.now_us += self.cluster.random.below(300_000),
            (55, _) if self.cluster.random.chance(30) => {
                self.cluster.crash(at);
                self.told[at].clear();
            }
            (56, _) => self.cluster.hint(at, PeerHint::Changed),
            _ => self.cluster.move_work(at),
        }
        self.turn(at);
    }

    fn push(&mut self, at: usize, index: usize) {
        let mut records = Records::default();
        for _ in 0..=self.cluster.random.below(5) {
            records.push(&Record { payload: b"1234", ..Record::default() });
        }
        let parts = vec![PushPart::new("q".into(), index.to_string().into(), records)];
        self.cluster.submit(at, Request::Push(PushRequest { tenant: TENANT, parts }));
    }

    fn pop(&mut self, at: usize) {
        let Request::Pop(request) = pop(0, self.cluster.random.chance(80)) else { unreachable!("a pop") };
        let group = self.cluster.random.below(20).to_string().into();
        let token = self.cluster.submit(at, Request::Pop(PopRequest { group, batch: 3, lease_s: Some(1), ..request }));
        self.reads.insert(token, (self.told[at].clone(), None));
    }

    fn read(&mut self, at: usize, index: usize, id: PartitionId, offset: u64) {
        let request = if self.cluster.random.chance(50) {
            let from = partition(index);
            let entries = vec![ConsumeEntry { from, offset, max_bytes: 400, consumer: Default::default() }];
            Request::Consume(ConsumeRequest { tenant: TENANT, entries, max_bytes: 400 })
        } else {
            let entries =
                vec![FetchEntry { queue: "q".into(), partition: index.to_string().into(), offset, max_bytes: 200 }];
            Request::Fetch(FetchRequest {
                tenant: TENANT,
                entries,
                max_bytes: 200,
                max_wait_ms: 0,
                min_bytes: 0,
                ..FetchRequest::default()
            })
        };
        let token = self.cluster.submit(at, request);
        self.reads.insert(token, (self.told[at].clone(), Some((id, offset))));
    }

    fn turn(&mut self, at: usize) {
        for (token, answer) in self.cluster.turn(at) {
            let (told, asked) = self.reads.remove(&token).unwrap_or_default();
            let read_from: Vec<_> = match answer {
                Answer::RecordsDeleted(starts) => {
                    for change in starts {
                        let told = self.told[at].entry(change.partition).or_default();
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
        self.cluster.has_faults = false;
        for at in [0, 1].repeat(3) {
            self.cluster.now_us += 6 * SECOND_US;
            self.cluster.hint(at, PeerHint::Changed);
            self.turn(at);
            while !self.cluster.brokers[at].jobs.is_empty() {
                self.cluster.move_work(at);
                self.turn(at);
            }
        }
        if let Some(limit_bytes) = self.cluster.store.queues[&QUEUE_ID].options.size_limit_bytes() {
            for &id in self.cluster.store.partitions.keys() {
                assert_eq!(
                    self.cluster.store.excess_end(id, limit_bytes),
                    None,
                    "a partition is larger than its limit"
                );
            }
        }
    }
}

#[test]
fn deleted_messages_stay_hidden_and_partitions_end_within_their_limit() {
    let run = |seed| {
        let mut world = World::new(seed);
        (0..2500).for_each(|_| world.step());
        world.finish();
        world.checked_reads
    };
    let checked_reads: u64 = seeds(2).map(run).sum();
    assert!(checked_reads > 100 || is_one_seed(), "only {checked_reads} reads were checked");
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
        node.brokers[0].reports_mut().take_news();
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

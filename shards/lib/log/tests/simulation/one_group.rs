//! Dead letters are put back for one group, beside pushes, other redrives, crashes and evictions.
//!
//! Each payload names who is to get it, so the oracle does not depend on how a record is marked. A reader gets only what is
//! for it, passes nothing of that, never gets a lease without a message, and comes to the very end of the log.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter::Sum,
    sync::Arc,
};

use queen_model::{
    id::{PartitionId, Uuid, message_id},
    kafka::{
        batch::RecordBatch,
        request::{ConsumeEntry, ConsumeRequest, ConsumerState},
    },
    options::{Change, OptionsPatch},
    record::{Record, Records},
    request::{
        Ack, AckRequest, AckStatus, Answer, FetchEntry, FetchRequest, PopRequest, Popped, PushPart, PushRequest,
        Request, Slice,
    },
    row::QUEUE_MODE,
    stored::Packer,
    transaction::TransactionRequest,
};
use queen_testing::{is_one_seed, seeds};

use crate::{
    clients::TENANT,
    cluster::{Cluster, QUEUE, QUEUE_ID, SECOND_US, Setup, Token, partition},
    directed::{self, Node, is_commit, pop},
};

const STEPS: u64 = 8000;
const PARTITIONS: usize = 3;
const EVERYBODY: &str = "*";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Lease,
    AutoAck,
    Conflate,
    /// These two read the first partition.
    Fetch,
    Consume,
}

const READERS: [(&str, Way); 7] = [
    ("a", Way::Lease),
    ("b", Way::Lease),
    (QUEUE_MODE, Way::Lease),
    ("auto", Way::AutoAck),
    ("newest", Way::Conflate),
    ("fetcher", Way::Fetch),
    ("consumer", Way::Consume),
];

/// Adds a message for a group, or for [`EVERYBODY`].
fn add(records: &mut Records, audience: &str) {
    let only_for = (audience != EVERYBODY).then_some(audience.as_bytes());
    records.push(&Record { payload: format!("{audience:<40}").as_bytes(), only_for, ..Record::default() });
}

fn audience_of(payload: &[u8]) -> &str {
    str::from_utf8(payload).expect("text").trim_end()
}

#[derive(Debug, Default)]
struct Totals {
    own_delivered: u64,
    hidden_passed: u64,
    hidden_named: u64,
}

impl Sum for Totals {
    fn sum<I: Iterator<Item = Self>>(runs: I) -> Self {
        runs.fold(Self::default(), |sum, run| Self {
            own_delivered: sum.own_delivered + run.own_delivered,
            hidden_passed: sum.hidden_passed + run.hidden_passed,
            hidden_named: sum.hidden_named + run.hidden_named,
        })
    }
}

struct Reader {
    name: Arc<str>,
    way: Way,
    /// Its request in flight, with the broker.
    asked: Option<(Token, usize)>,
    /// Whether that is an ack of a message for another group.
    names_hidden: bool,
    acks: Vec<(Ack, bool)>,
    got: BTreeSet<(PartitionId, u64)>,
    /// Where a reader without a group is.
    position: u64,
}

impl Reader {
    fn new((name, way): (&str, Way)) -> Self {
        let (acks, got) = Default::default();
        Self { name: name.into(), way, asked: None, names_hidden: false, acks, got, position: 0 }
    }

    fn gets(&self, audience: &str) -> bool {
        audience == EVERYBODY || audience == &*self.name
    }
}

struct World {
    cluster: Cluster,
    /// The audience and the timestamp of each stored message.
    stored: BTreeMap<PartitionId, Vec<(String, i64)>>,
    readers: Vec<Reader>,
    totals: Totals,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::new(seed, Setup { brokers: 1 + (seed % 3) as usize, ..Setup::default() });
        let options = &mut cluster.store.queues.get_mut(&QUEUE_ID).expect("the queue").options;
        (options.retry_limit, options.delayed_s) = (1, i64::from(seed % 4 == 2));
        Self { cluster, stored: BTreeMap::new(), readers: READERS.map(Reader::new).into(), totals: Totals::default() }
    }

    fn step(&mut self) {
        let cluster = &mut self.cluster;
        let (at, reader) = (cluster.any_broker(), cluster.random.below(self.readers.len()));
        match cluster.random.below(2000) {
            0..20 => self.push(at),
            20..50 => self.redrive(at),
            50..300 => self.ask(reader),
            300..340 => cluster.now_us += cluster.random.below(200_000),
            340..343 => cluster.now_us += 3 * SECOND_US,
            343 => {
                cluster.crash(at);
                self.readers.iter_mut().for_each(|reader| reader.asked = reader.asked.filter(|&(_, to)| to != at));
            }
            _ => cluster.move_work(at),
        }
        self.turn();
    }

    fn push(&mut self, at: usize) {
        let (random, mut records) = (&mut self.cluster.random, Records::default());
        (0..=random.below(3_u32)).for_each(|_| add(&mut records, EVERYBODY));
        let parts = vec![PushPart::new(QUEUE.into(), random.below(PARTITIONS).to_string().into(), records)];
        self.cluster.submit(at, Request::Push(PushRequest { tenant: TENANT, parts }));
    }

    /// Puts some letters of a partition back, most of them for their own group. So a segment may have messages for several.
    fn redrive(&mut self, at: usize) {
        let Cluster { store, random, .. } = &mut self.cluster;
        let Some(id) = store.dead.get(random.below(store.dead.len().max(1))).map(|letter| letter.partition) else {
            return;
        };
        let (mut records, mut letters) = (Records::default(), Vec::new());
        for letter in store.dead.iter().filter(|letter| letter.partition == id).take(1 + random.below(4_usize)) {
            add(&mut records, if random.chance(80) { &letter.group } else { EVERYBODY });
            letters.push(letter.id);
        }
        let pushes = vec![PushPart::new(QUEUE.into(), Arc::clone(&store.partitions[&id].name), records)];
        let request = TransactionRequest { tenant: TENANT, pushes, letters, ..Default::default() };
        self.cluster.submit(at, Request::Transaction(Box::new(request)));
    }

    fn ask(&mut self, index: usize) {
        let (reader, random) = (&mut self.readers[index], &mut self.cluster.random);
        if reader.asked.is_some() {
            return;
        }
        let (offset, max_bytes) = (reader.position, 1 + random.below(500_usize));
        let wait_ms = if self.cluster.has_faults { random.pick(&[0, 300]) } else { 0 };
        let request = match reader.way {
            Way::Consume => {
                let entry = ConsumeEntry { from: partition(0), offset, max_bytes, consumer: ConsumerState::default() };
                Request::Consume(ConsumeRequest { tenant: TENANT, entries: vec![entry], max_bytes })
            }
            Way::Fetch => {
                let max_bytes = max_bytes as u64;
                let entries = vec![FetchEntry { queue: QUEUE.into(), partition: "0".into(), offset, max_bytes }];
                let waiting = FetchRequest { max_wait_ms: wait_ms, min_bytes: 1, ..FetchRequest::default() };
                Request::Fetch(FetchRequest { tenant: TENANT, entries, max_bytes, ..waiting })
            }
            _ if reader.acks.is_empty() => {
                let Request::Pop(usual) = pop(wait_ms, reader.way == Way::AutoAck) else { unreachable!("a pop") };
                Request::Pop(PopRequest {
                    group: Arc::clone(&reader.name),
                    batch: 1 + random.below(8_u32),
                    partitions: 1 + random.below(2_u32),
                    lease_s: Some(2),
                    conflation: Some(reader.way == Way::Conflate),
                    ..usual
                })
            }
            _ => {
                reader.names_hidden = reader.acks[0].1;
                let count = if reader.names_hidden { 1 } else { reader.acks.len() };
                let (acks, group) =
                    (reader.acks.drain(..count).map(|(ack, _)| ack).collect(), Arc::clone(&reader.name));
                Request::Ack(AckRequest { tenant: TENANT, group, acks, clearance: Default::default() })
            }
        };
        let at = self.cluster.any_broker();
        self.readers[index].asked = Some((self.cluster.submit(at, request), at));
    }

    fn turn(&mut self) {
        self.observe();
        for at in 0..self.cluster.brokers.len() {
            for (token, answer) in self.cluster.turn(at) {
                if let Some(index) = self.readers.iter().position(|reader| reader.asked == Some((token, at))) {
                    self.receive(index, answer);
                }
            }
        }
    }

    /// Notes the new messages, and checks the letters.
    fn observe(&mut self) {
        let store = &self.cluster.store;
        for id in store.partitions.keys() {
            let stored = self.stored.entry(*id).or_default();
            while let Some(row) = store.segments.get(&(*id, stored.len() as u64)) {
                let segment = Packer::default().unpack(row.clone()).expect("a segment");
                let audiences = (row.base..row.next).map(|offset| audience_of(segment.record(offset).payload));
                stored.extend(audiences.map(|audience| (audience.to_owned(), row.stamp_us)));
            }
        }
        if let Some(letter) = store.dead.last() {
            let (audience, _) = &self.stored[&letter.partition][letter.offset as usize];
            assert!(audience == EVERYBODY || **audience == *letter.group, "{letter:?} is of a message for {audience}");
        }
    }

    fn receive(&mut self, index: usize, answer: Answer) {
        self.readers[index].asked = None;
        match answer {
            Answer::Popped(popped) => self.popped(index, &popped),
            Answer::Acked(results) => {
                let reader = &self.readers[index];
                assert!(!reader.names_hidden || results[0].result.is_err(), "{} acks a hidden message", reader.name);
                self.totals.hidden_named += u64::from(reader.names_hidden);
            }
            Answer::Fetched(mut results) => {
                let found = results.remove(0);
                if let Some(id) = found.partition {
                    self.take_slices(index, id, &found.slices);
                    self.readers[index].position = found.next;
                }
            }
            Answer::Consumed(mut results) => {
                let (found, id) = (results.remove(0).expect("it is in range"), self.cluster.row(0).map(|row| row.id));
                for batch in found.slices.iter().flat_map(|slice| RecordBatch::all(slice)) {
                    assert!(batch.is_intact() && batch.base() + batch.offsets() > self.readers[index].position);
                    if !batch.is_control() {
                        let read = batch.for_each_record(|delta, record| {
                            let place = (id.expect("it has records"), batch.base() + u64::from(delta));
                            self.take(index, place, record.value.expect("a value"));
                        });
                        read.expect("a valid batch");
                    }
                    self.readers[index].position = batch.base() + batch.offsets();
                }
            }
            Answer::Failed(_) => {}
            other => panic!("{other:?}"),
        }
    }

    fn popped(&mut self, index: usize, popped: &Popped) {
        assert!(popped.lease.is_none() || !popped.runs.is_empty(), "a lease has messages");
        for run in &popped.runs {
            assert!(run.slices.first().is_some_and(|slice| slice.from < slice.to), "a run has messages");
            self.take_slices(index, run.partition_id, &run.slices);
            let (reader, Cluster { random, has_faults, .. }) = (&mut self.readers[index], &mut self.cluster);
            for offset in (run.slices[0].from..run.slices[run.slices.len() - 1].to).filter(|_| popped.lease.is_some()) {
                let (audience, stamp_us) = &self.stored[&run.partition_id][offset as usize];
                let is_hidden = !reader.gets(audience);
                let status = match random.below(10) {
                    _ if !*has_faults => AckStatus::Completed,
                    0..3 => AckStatus::Dead,
                    3 => AckStatus::Failed,
                    _ => AckStatus::Completed,
                };
                let transaction_id = Some(message_id(run.number, offset, *stamp_us).to_string().into());
                let (partition, lease) = (Some(run.partition_id), Some(popped.lease));
                // Those of hidden messages come first, while the lease holds.
                let at = if is_hidden { 0 } else { reader.acks.len() };
                reader.acks.insert(
                    at,
                    (Ack { partition, transaction_id, status, lease, error: None, retry_after_ms: None }, is_hidden),
                );
            }
        }
    }

    fn take_slices(&mut self, index: usize, id: PartitionId, slices: &[Slice]) {
        for Slice { segment, from, to } in slices {
            (*from..*to).for_each(|offset| self.take(index, (id, offset), segment.record(offset).payload));
        }
    }

    fn take(&mut self, index: usize, place: (PartitionId, u64), payload: &[u8]) {
        let (reader, audience) = (&mut self.readers[index], audience_of(payload));
        assert_eq!(audience, self.stored[&place.0][place.1 as usize].0, "a message keeps its offset");
        assert!(reader.gets(audience), "{} gets a message for {audience} at {}", reader.name, place.1);
        self.totals.own_delivered += u64::from(audience != EVERYBODY);
        reader.got.insert(place);
    }

    /// Where a reader is in a partition, if it reads that.
    fn position(&self, reader: &Reader, id: PartitionId) -> Option<u64> {
        if matches!(reader.way, Way::Fetch | Way::Consume) {
            return self.cluster.row(0).filter(|row| row.id == id).map(|_| reader.position);
        }
        Some(self.cluster.store.cursors.get(&(id, Arc::clone(&reader.name))).map_or(0, |cursor| cursor.next))
    }

    fn is_at_end(&self, reader: &Reader) -> bool {
        let is_at_end =
            |(id, stored): (_, &Vec<_>)| self.position(reader, id).is_none_or(|at| at == stored.len() as u64);
        self.stored.iter().all(|(id, stored)| is_at_end((*id, stored)))
    }

    /// Ends the faults. Every reader, and a group that begins only now, has to reach the end with all that is for it.
    fn finish(mut self) -> Totals {
        self.cluster.has_faults = false;
        self.readers.push(Reader::new(("later", Way::Lease)));
        for step in 0.. {
            if self.cluster.is_idle() {
                let behind = (0..self.readers.len()).filter(|&index| !self.is_at_end(&self.readers[index]));
                let behind: Vec<_> = behind.collect();
                if behind.is_empty() && self.readers.iter().all(|reader| reader.asked.is_none()) {
                    break;
                }
                self.cluster.now_us += 100_000;
                behind.into_iter().for_each(|index| self.ask(index));
            }
            assert!(step < 20 * STEPS, "a reader never reaches the end");
            let at = self.cluster.any_broker();
            self.cluster.move_work(at);
            self.turn();
        }
        for reader in &self.readers {
            for (&id, stored) in &self.stored {
                if self.position(reader, id).is_none() {
                    continue;
                }
                let own = (0..stored.len() as u64).filter(|&offset| reader.gets(&stored[offset as usize].0));
                let own: Vec<_> = own.collect();
                self.totals.hidden_passed += (stored.len() - own.len()) as u64;
                let due = match reader.way {
                    // An answer that a crash has lost took its messages along.
                    Way::AutoAck => &[],
                    Way::Conflate => &own[own.len().saturating_sub(1)..],
                    Way::Lease | Way::Fetch | Way::Consume => &own[..],
                };
                let missed = due.iter().find(|&&offset| !reader.got.contains(&(id, offset)));
                assert_eq!(missed, None, "{} has passed a message that is for it", reader.name);
            }
        }
        self.totals
    }
}

#[test]
fn a_redrive_for_one_group_reaches_that_group_and_holds_up_no_other_reader() {
    let run = |seed| {
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.step());
        world.finish()
    };
    let totals: Totals = seeds(3).map(run).sum();
    let Totals { own_delivered, hidden_passed, hidden_named } = totals;
    assert!(own_delivered.min(hidden_passed).min(hidden_named) > 0 || is_one_seed(), "{totals:?}");
}

/// Appends a segment to each of these partitions, with a message for each audience.
fn append(node: &mut Node, partitions: impl IntoIterator<Item = usize>, audiences: &[&str]) {
    let mut records = Records::default();
    audiences.iter().for_each(|audience| add(&mut records, audience));
    let part = |index: usize| PushPart::new("q".into(), index.to_string().into(), records.clone());
    let pushes = partitions.into_iter().map(part).collect();
    let request = TransactionRequest { tenant: directed::TENANT, pushes, ..Default::default() };
    node.ask(0, Request::Transaction(Box::new(request)));
}

fn cursors(node: &Node) -> Vec<(u64, Option<Uuid>)> {
    node.store.cursors.values().map(|cursor| (cursor.next, cursor.lease.map(|lease| lease.id))).collect()
}

#[test]
fn a_waiting_pop_passes_a_message_for_another_group_and_goes_on_waiting() {
    let mut node = Node::new(1);
    let waiting = node.start(0, pop(60_000, false));
    append(&mut node, [0], &["other"]);
    assert!(node.answer(waiting).is_none());
    assert_eq!(cursors(&node), [(1, None)]);
    append(&mut node, [0], &["other", EVERYBODY, "other"]);
    let Some(Answer::Popped(popped)) = node.answer(waiting) else { panic!("it gets the message for everybody") };
    assert_eq!(Vec::from_iter(popped.runs[0].slices.iter().map(|slice| (slice.from, slice.to))), [(2, 3)]);
}

#[test]
fn a_pop_passes_many_partitions_in_few_commits() {
    let mut node = Node::new(1);
    append(&mut node, 0..200, &["other"]);
    node.holds = Some((0, is_commit));
    let (token, mut commits) = (node.start(0, pop(0, false)), 0);
    while !node.held.is_empty() {
        let (job, work) = node.held.remove(0);
        let outcome = node.work(&work);
        node.brokers[0].done(job, outcome, node.now_us);
        node.run_until_idle();
        commits += 1;
    }
    assert!(matches!(node.answer(token), Some(Answer::Popped(popped)) if popped.runs.is_empty()));
    assert_eq!(cursors(&node), [(1, None); 200]);
    assert!(commits <= 30, "{commits}");
}

#[test]
fn a_conflating_group_finds_its_newest_message_behind_more_hidden_ones_than_the_cache_holds() {
    let mut node = Node::with_memory(1, 2000, 300);
    append(&mut node, [0], &[EVERYBODY, EVERYBODY]);
    (0..15).for_each(|_| append(&mut node, [0], &["other"; 10]));
    let Request::Pop(usual) = pop(0, true) else { unreachable!("a pop") };
    let request = PopRequest { group: "newest".into(), conflation: Some(true), ..usual };
    let Answer::Popped(popped) = node.ask(0, Request::Pop(request)) else { panic!("it gets a message") };
    assert_eq!(popped.runs[0].slices[0].from, 1);
}

#[test]
fn a_delayed_message_is_delivered_in_its_time_behind_an_older_one_that_is_hidden_or_conflated() {
    for (older, conflation) in [("other", false), (EVERYBODY, true)] {
        let mut node = Node::new(1);
        let patch = Box::new(OptionsPatch { delayed_s: Change::Set(5), ..OptionsPatch::default() });
        node.ask(0, Request::Configure { tenant: directed::TENANT, queue: "q".into(), patch });
        append(&mut node, [0], &[older]);
        node.now_us += 6 * SECOND_US;
        append(&mut node, [0], &[EVERYBODY]);
        for expected in [None, Some(1)] {
            let Request::Pop(usual) = pop(0, true) else { unreachable!("a pop") };
            let request = PopRequest { group: "g".into(), conflation: Some(conflation), ..usual };
            let Answer::Popped(popped) = node.ask(0, Request::Pop(request)) else { panic!("a pop is answered") };
            assert_eq!(popped.runs.first().map(|run| run.slices[0].from), expected, "{older}");
            node.now_us += 6 * SECOND_US;
        }
    }
}

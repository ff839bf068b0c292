//! Idempotent producers, pushes and readers of both formats on two brokers, with commits that are late, skipped, refused
//! or never answered. A producer goes through the listener or through a facade, anew with each connection.
//!
//! The model is what a client knows: the batches that it has made, and the offsets that it was told. Each record's value
//! names its producer and its sequence number, so the log can be checked against that at the end.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use queen_model::{
    kafka::{
        batch::{BatchRecord, BatchWriter, RecordBatch},
        buffer::{SHARED_FROM_BYTES, hand_over},
        producers::Pipeline,
        request::{
            BatchOffsets, ConsumeEntry, ConsumeRequest, ConsumerState, PartitionError, ProducePart, ProduceRequest,
            PushedBatch,
        },
    },
    record::{Producer, Record, Records},
    request::{Answer, FetchEntry, FetchRequest, PushPart, PushRequest, Request},
    segment::Format,
    store::{StoreFailure, Work},
    stored::Packer,
};
use queen_testing::{is_one_seed, seeds};

use crate::{
    clients::TENANT,
    cluster::{Cluster, QUEUE, Setup, Token, partition},
};

const PARTITIONS: usize = 2;
const IN_FLIGHT_MAX: usize = 5;
const STEPS: u64 = 5000;

/// A batch that is not acknowledged yet.
#[derive(Clone, Copy)]
struct Unacknowledged {
    sequence: u32,
    count: u32,
}

/// What a producer sends to one partition.
#[derive(Default)]
struct Stream {
    next_sequence: u32,
    batches: VecDeque<Unacknowledged>,
    /// How many of them are in flight.
    sent: usize,
}

/// A producer with its connection.
#[derive(Default)]
struct Client {
    broker: usize,
    /// Whether its batches are pushed. Then it has one request in flight, with several batches for a partition.
    has_facade: bool,
    streams: [Stream; PARTITIONS],
    pipeline: Pipeline,
    /// The requests in flight: their tokens, and the partitions that they have a batch for.
    requests: VecDeque<(Token, Vec<usize>)>,
    /// The partitions in which a batch has failed. As real clients do, it sends them again once nothing is in flight.
    failed: [bool; PARTITIONS],
}

struct World {
    cluster: Cluster,
    clients: Vec<Client>,
    answers: BTreeMap<Token, Vec<Result<BatchOffsets, PartitionError>>>,
    /// The partition and the offset of each read in flight.
    reads: BTreeMap<Token, (usize, u64)>,
    /// The broker, the partition and the offset at which the last read has ended.
    position: Option<(usize, usize, u64)>,
    /// The value that a producer or a consumer was told is at an offset of a partition.
    told: Vec<(usize, u64, Vec<u8>)>,
}

fn producer(client: usize, sequence: u32) -> Producer {
    Producer { id: client as u64, epoch: 0, sequence }
}

fn value(client: usize, sequence: u32) -> Vec<u8> {
    format!("{client}:{sequence}").into_bytes()
}

fn values(batch: RecordBatch<'_>) -> Vec<Vec<u8>> {
    let mut values = Vec::new();
    assert!(batch.is_intact());
    batch.for_each_record(|_, record| values.extend(record.value.map(<[u8]>::to_vec))).expect("a valid batch");
    values
}

impl World {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::new(seed, Setup::default());
        // With many producers, most tails are not snapshots.
        let clients = (0..cluster.random.pick(&[1, 3, 20])).map(|_| Client::default()).collect();
        let (answers, reads, told) = Default::default();
        Self { cluster, clients, answers, reads, position: None, told }
    }

    fn step(&mut self) {
        let (client, broker) = (self.cluster.random.below(self.clients.len()), self.cluster.any_broker());
        match self.cluster.random.below(1000) {
            0..150 if self.clients[client].has_facade => self.send_through_facade(client),
            0..150 => self.send(client),
            150..940 => self.cluster.move_work(broker),
            _ if !self.cluster.has_faults => {}
            940..955 => self.push(broker),
            955..975 => self.read(broker),
            975..990 => self.cluster.now_us += self.cluster.random.below(50_000),
            990 => self.cluster.now_us += 11_000_000,
            991 => self.crash(broker),
            _ => self.reconnect(client),
        }
        for broker in 0..2 {
            self.turn(broker);
        }
        for client in 0..self.clients.len() {
            self.receive(client);
        }
    }

    fn send_through_facade(&mut self, at: usize) {
        let client = &mut self.clients[at];
        if !client.requests.is_empty() {
            return;
        }
        let (mut parts, mut indexes) = (Vec::new(), Vec::new());
        for (index, stream) in client.streams.iter_mut().enumerate() {
            while self.cluster.has_faults && stream.batches.len() < IN_FLIGHT_MAX && self.cluster.random.chance(60) {
                let count = 1 + self.cluster.random.below(3);
                stream.batches.push_back(Unacknowledged { sequence: stream.next_sequence, count });
                stream.next_sequence += count;
            }
            let mut part = PushPart::new(QUEUE.into(), index.to_string().into(), Records::default());
            for &Unacknowledged { sequence, count } in &stream.batches {
                for sequence in sequence..sequence + count {
                    part.records.push(&Record { payload: &value(at, sequence), ..Record::default() });
                }
                let (producer, has_predecessor) = (Some(producer(at, sequence)), !part.batches.is_empty());
                part.batches.push(PushedBatch { count, producer, has_predecessor, time_max_ms: None });
                indexes.push(index);
            }
            stream.sent = stream.batches.len();
            parts.extend((stream.sent > 0).then_some(part));
        }
        if !parts.is_empty() {
            let token = self.cluster.submit(client.broker, Request::Push(PushRequest { tenant: TENANT, parts }));
            client.requests.push_back((token, indexes));
        }
    }

    fn send(&mut self, at: usize) {
        let client = &mut self.clients[at];
        let (mut request, mut batches) = (Vec::new(), Vec::new());
        for (index, stream) in client.streams.iter_mut().enumerate() {
            if self.cluster.has_faults && stream.batches.len() < IN_FLIGHT_MAX && self.cluster.random.chance(70) {
                let count = 1 + self.cluster.random.below(3);
                stream.batches.push_back(Unacknowledged { sequence: stream.next_sequence, count });
                stream.next_sequence += count;
            }
            let Some(batch) = stream.batches.get(stream.sent).filter(|_| !client.failed[index]) else { continue };
            stream.sent += 1;
            let start = request.len();
            let mut writer = BatchWriter::new(&mut request);
            for sequence in batch.sequence..batch.sequence + batch.count {
                // Some batches are large enough to stay in their request.
                let key = (sequence % 200 == 7).then_some(&[0; SHARED_FROM_BYTES][..]);
                writer.push(&BatchRecord { key, value: Some(&value(at, sequence)), ..BatchRecord::default() });
            }
            writer.finish(Some(producer(at, batch.sequence)));
            let has_predecessor = client.pipeline.arrived(index as u64, producer(at, batch.sequence));
            batches.push((index, start..request.len(), has_predecessor));
        }
        let (request, indexes) = (Bytes::from(request), batches.iter().map(|(index, ..)| *index).collect());
        let parts = batches.into_iter().map(|(index, range, has_predecessor)| ProducePart {
            to: partition(index),
            bytes: request.slice(range).into(),
            has_predecessor,
        });
        let mut parts: Vec<_> = parts.collect();
        hand_over(request, &mut parts);
        if !parts.is_empty() {
            let token = self.cluster.submit(
                self.clients[at].broker,
                Request::Produce(ProduceRequest { tenant: TENANT, transaction: None, parts }),
            );
            self.clients[at].requests.push_back((token, indexes));
        }
    }

    /// Takes a client's answers, in the order of its requests.
    fn receive(&mut self, at: usize) {
        let client = &mut self.clients[at];
        while let Some(results) = client.requests.front().and_then(|(token, _)| self.answers.remove(token)) {
            let (_, indexes) = client.requests.pop_front().expect("just seen");
            for (index, result) in indexes.into_iter().zip(results) {
                let (stream, failed) = (&mut client.streams[index], &mut client.failed[index]);
                match result {
                    _ if *failed => {}
                    Ok(BatchOffsets { base, .. }) => {
                        let batch = stream.batches.pop_front().expect("it was sent");
                        client.pipeline.settled(index as u64, producer(at, batch.sequence));
                        self.told.push((index, base, value(at, batch.sequence)));
                    }
                    Err(PartitionError::Unavailable | PartitionError::InDoubt) => *failed = true,
                    Err(error) => panic!("{error:?} for the oldest batch of producer {at} in partition {index}"),
                }
                stream.sent -= 1;
                *failed &= stream.sent > 0;
            }
        }
    }

    /// A client gives up its connection. What it has sent is still on its way into the log.
    fn reconnect(&mut self, at: usize) {
        let streams = std::mem::take(&mut self.clients[at].streams).map(|stream| Stream { sent: 0, ..stream });
        let has_facade = self.cluster.random.chance(50);
        self.clients[at] = Client { broker: self.cluster.any_broker(), has_facade, streams, ..Client::default() };
    }

    fn crash(&mut self, at: usize) {
        self.cluster.crash(at);
        for client in 0..self.clients.len() {
            if self.clients[client].broker == at {
                self.reconnect(client);
            }
        }
    }

    fn push(&mut self, broker: usize) {
        let mut records = Records::default();
        records.push(&Record { payload: self.told.len().to_string().as_bytes(), ..Record::default() });
        let part = PushPart::new(QUEUE.into(), self.cluster.random.below(PARTITIONS).to_string().into(), records);
        self.cluster.submit(broker, Request::Push(PushRequest { tenant: TENANT, parts: vec![part] }));
    }

    /// Reads at an offset that somebody was told, or goes on behind the last read, in either format.
    fn read(&mut self, broker: usize) {
        let Some(&(index, offset, _)) = self.told.get(self.cluster.random.below(self.told.len() + 1)) else { return };
        let position = self.position.take().filter(|_| self.cluster.random.chance(80));
        let (broker, index, offset) = position.unwrap_or((broker, index, offset));
        let request = if self.cluster.random.chance(50) {
            let (max_bytes, consumer) = (self.cluster.random.below(500), ConsumerState::default());
            let entries = vec![ConsumeEntry { from: partition(index), offset, max_bytes, consumer }];
            Request::Consume(ConsumeRequest { tenant: TENANT, entries, max_bytes: 400 })
        } else {
            let entries =
                vec![FetchEntry { queue: QUEUE.into(), partition: index.to_string().into(), offset, max_bytes: 200 }];
            Request::Fetch(FetchRequest {
                tenant: TENANT,
                entries,
                max_bytes: 200,
                max_wait_ms: 0,
                min_bytes: 0,
                ..FetchRequest::default()
            })
        };
        let token = self.cluster.submit(broker, request);
        self.reads.insert(token, (index, offset));
    }

    fn turn(&mut self, at: usize) {
        for (token, answer) in self.cluster.turn(at) {
            match (answer, self.reads.remove(&token)) {
                (Answer::Produced(results), _) => drop(self.answers.insert(token, results)),
                (Answer::Failed(_), None) => {
                    drop(self.answers.insert(token, vec![Err(PartitionError::InDoubt); PARTITIONS * IN_FLIGHT_MAX]));
                }
                (Answer::Consumed(results), Some((index, mut offset))) => {
                    let found = results[0].as_ref().expect("an offset that was told is in range");
                    assert!(!found.slices.is_empty() || found.watermarks.high == offset, "the first batch is sent");
                    for batch in found.slices.iter().flat_map(|slice| RecordBatch::all(slice)) {
                        assert!((batch.base()..batch.base() + batch.offsets()).contains(&offset), "there is no gap");
                        offset = batch.base() + batch.offsets();
                        self.told.extend((batch.base()..).zip(values(batch)).map(|(at, value)| (index, at, value)));
                    }
                    self.position = Some((at, index, offset));
                }
                (Answer::Fetched(results), Some((index, mut offset))) => {
                    for slice in &results[0].slices {
                        assert_eq!((slice.from, slice.segment.format()), (offset, Format::Records));
                        offset = slice.to;
                    }
                    self.position = Some((at, index, offset));
                }
                _ => {}
            }
        }
    }

    /// Ends the faults, and runs until every batch is acknowledged and the brokers are idle.
    fn finish(&mut self) {
        self.cluster.has_faults = false;
        for _ in 0..100 * STEPS {
            let mut streams = self.clients.iter().flat_map(|client| &client.streams);
            if streams.all(|stream| stream.batches.is_empty())
                && self.cluster.brokers.iter().all(|it| it.log.usage().ops == 0)
            {
                return;
            }
            // Enough for brokers' turns to end, and too little for a request to time out.
            self.cluster.now_us += 10;
            self.step();
        }
        panic!("requests are stuck");
    }

    fn check_log(&self, index: usize) {
        let id = self.cluster.row(index).expect("it was written").id;
        let (mut log, mut packer) = (Vec::new(), Packer::default());
        for row in self.cluster.store.segments.values().filter(|row| row.partition == id) {
            let segment = packer.unpack(row.clone()).expect("readable");
            match segment.format() {
                Format::Batches => log.extend(segment.batches_from(0).flat_map(values)),
                Format::Records => log.extend((row.base..row.next).map(|at| segment.record(at).payload.to_vec())),
            }
        }
        for (at, client) in self.clients.iter().enumerate() {
            let prefix = format!("{at}:");
            let stored = log.iter().filter(|value| value.starts_with(prefix.as_bytes())).cloned();
            let sent = (0..client.streams[index].next_sequence).map(|sequence| value(at, sequence));
            assert!(stored.eq(sent), "every record of producer {at} is in partition {index} once, in order");
        }
        for (_, offset, value) in self.told.iter().filter(|(of, ..)| *of == index) {
            assert_eq!(&log[*offset as usize], value, "offset {offset} has what was told");
        }
    }
}

#[test]
fn idempotent_producers_on_two_brokers_see_no_gap_no_repetition_and_no_false_error() {
    let run = |seed| {
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.step());
        world.finish();
        (0..PARTITIONS).for_each(|index| world.check_log(index));
        let has_duplicates = world.cluster.brokers.iter().any(|broker| broker.log.counters().duplicates > 0);
        let has_read_ahead = world.cluster.brokers.iter().any(|broker| broker.log.counters().loads_ahead > 0);
        u64::from(has_duplicates && has_read_ahead && world.cluster.chained > 0 && world.cluster.store.conflicts > 0)
    };
    let eventful_runs: u64 = seeds(2).map(run).sum();
    assert!(eventful_runs > 0 || is_one_seed(), "no run had all kinds of events");
}

#[test]
fn direct_writes_store_each_batch_of_idempotent_producers_once_and_in_order() {
    let run = |seed| {
        let mut world = World::new(seed);
        world.cluster.use_direct_writes();
        (0..STEPS).for_each(|_| world.step());
        world.finish();
        (0..PARTITIONS).for_each(|index| world.check_log(index));
        world.cluster.store.direct_batches
    };
    let direct_batches: usize = seeds(2).map(run).sum();
    assert!(direct_batches > 0 || is_one_seed(), "no batch was direct");
}

#[test]
fn a_producer_is_told_whether_a_failed_commit_may_be_stored() {
    for (failure, error) in [
        (StoreFailure::Unavailable("test".into()), PartitionError::Unavailable),
        (StoreFailure::InDoubt("test".into()), PartitionError::InDoubt),
    ] {
        let mut world = World::new(1);
        while world.clients[0].requests.is_empty() {
            world.send(0);
        }
        world.cluster.has_faults = false;
        for _ in 0..STEPS {
            world.turn(0);
            for job in &mut world.cluster.brokers[0].jobs {
                if matches!(job.work, Work::Commit(_)) {
                    job.outcome = Some(Err(failure.clone()));
                }
            }
            world.cluster.move_work(0);
        }
        let results: Vec<_> = world.answers.into_values().flatten().collect();
        assert!(!results.is_empty() && results.iter().all(|result| *result == Err(error)), "{results:?}");
    }
}

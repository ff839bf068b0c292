//! Write caching, on a store that loses its newest cached commits in each crash, with the brokers or without them.
//!
//! Consumers check leader epochs as Kafka's do. In the end each must have just what the log has, however often it has read
//! messages that were lost. A queue without the option must have lost nothing.

use std::collections::{BTreeMap, BTreeSet};

use queen_model::{
    kafka::{
        batch::{BatchRecord, BatchWriter, RecordBatch},
        request::{
            ConsumeEntry, ConsumeRequest, ConsumerState, PartitionBatches, PartitionError, PartitionKey, ProducePart,
            ProduceRequest, TopicPartition,
        },
    },
    options::{OptionsPatch, TopicPatch, WRITE_CACHING},
    record::{Producer, Record, Records},
    request::{Answer, PushPart, PushRequest, Pushed, Request},
    store::{Admin, Work},
};
use queen_testing::{is_one_seed, seeds};

use crate::{
    clients::TENANT,
    cluster::{Cluster, QUEUE, QUEUE_ID, Setup, Token, partition},
    directed::{Node, pop},
};

/// The queue without write caching.
const SYNCED: &str = "synced";
const PARTITIONS: usize = 2;
const STEPS: u64 = 3000;

fn set_caching(is_on: bool) -> Box<OptionsPatch> {
    let configs = vec![(WRITE_CACHING.to_owned(), is_on.then(|| "true".to_owned()))];
    Box::new(TopicPatch { configs, ..TopicPatch::default() }.into())
}

/// A consumer of one partition.
#[derive(Default)]
struct Consumer {
    /// What it has read, by offset: the leader epoch and the value.
    read: Vec<(i32, Vec<u8>)>,
    request: Option<Token>,
}

impl Consumer {
    fn request(&self, index: usize) -> Request {
        let consumer = ConsumerState { last_epoch: self.read.last().map(|(epoch, _)| *epoch), ..Default::default() };
        let entry = ConsumeEntry { from: partition(index), offset: self.read.len() as u64, max_bytes: 1000, consumer };
        Request::Consume(ConsumeRequest { tenant: TENANT, entries: vec![entry], max_bytes: 1000 })
    }

    /// Returns whether it had to go back.
    fn take(&mut self, found: &PartitionBatches) -> bool {
        if let Some(end) = found.divergence {
            let of_epoch = self.read.partition_point(|(epoch, _)| *epoch <= end.epoch);
            self.read.truncate(of_epoch.min(end.offset as usize));
        }
        for batch in found.slices.iter().flat_map(|slice| RecordBatch::all(slice)) {
            let epoch = batch.leader_epoch();
            let values = batch.for_each_record(|_, record| self.read.extend(record.value.map(|it| (epoch, it.into()))));
            values.expect("a valid batch");
        }
        found.divergence.is_some()
    }

    fn values(&self) -> Vec<&[u8]> {
        self.read.iter().map(|(_, value)| &value[..]).collect()
    }
}

struct World {
    cluster: Cluster,
    /// Two for each partition. The second ones only read at the end.
    consumers: [Consumer; 2 * PARTITIONS],
    pushes: u64,
    /// The pushes to [`SYNCED`] in flight, and how many were acknowledged.
    synced_pushes: BTreeSet<Token>,
    acknowledged: u64,
    /// The broker of each read in flight.
    reads: BTreeMap<Token, usize>,
    truncations: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::new(seed, Setup { brokers: 1 + seed as usize % 2, ..Setup::default() });
        let patch = set_caching(true);
        let configure = Admin::Configure { id: QUEUE_ID, must_exist: true, tenant: TENANT, name: QUEUE.into(), patch };
        cluster.store.work(&Work::Admin(configure), cluster.now_us.cast_signed());
        // An epoch that the store refuses is given up.
        cluster.has_faults = false;
        let (consumers, synced_pushes, reads) = Default::default();
        Self { cluster, consumers, pushes: 0, synced_pushes, acknowledged: 0, reads, truncations: 0 }
    }

    fn step(&mut self) {
        let (broker, index) = (self.cluster.any_broker(), self.cluster.random.below(PARTITIONS));
        self.cluster.now_us += self.cluster.random.below(500);
        match self.cluster.random.below(1000) {
            0..80 => _ = self.push(broker, QUEUE, index),
            80..88 => {
                let token = self.push(broker, SYNCED, 0);
                self.synced_pushes.insert(token);
            }
            88..190 => self.read(broker, index),
            190..210 => _ = self.cluster.submit(broker, pop(0, true)),
            210..212 => {
                let patch = set_caching(self.cluster.random.chance(80));
                self.cluster.submit(broker, Request::Configure { tenant: TENANT, queue: QUEUE.into(), patch });
            }
            212..218 => self.crash(),
            _ => self.cluster.move_work(broker),
        }
        self.turn();
    }

    fn crash(&mut self) {
        let commits = self.cluster.random.below(9);
        self.cluster.crash_store(commits);
        for broker in 0..self.cluster.brokers.len() {
            if self.cluster.brokers.len() == 1 || self.cluster.random.chance(40) {
                self.cluster.crash(broker);
                self.reads.retain(|_, at| *at != broker);
            }
        }
    }

    fn push(&mut self, broker: usize, queue: &str, index: usize) -> Token {
        self.pushes += 1;
        let (mut records, id) = (Records::default(), self.pushes.to_string());
        records.push(&Record { id: Some(id.as_bytes()), payload: id.as_bytes(), ..Record::default() });
        let parts = vec![PushPart::new(queue.into(), index.to_string().into(), records)];
        self.cluster.submit(broker, Request::Push(PushRequest { tenant: TENANT, parts }))
    }

    fn read(&mut self, broker: usize, at: usize) {
        let consumer = &mut self.consumers[at];
        if consumer.request.is_none_or(|token| !self.reads.contains_key(&token)) {
            let token = self.cluster.submit(broker, consumer.request(at % PARTITIONS));
            consumer.request = Some(token);
            self.reads.insert(token, broker);
        }
    }

    fn turn(&mut self) {
        for broker in 0..self.cluster.brokers.len() {
            for (token, answer) in self.cluster.turn(broker) {
                self.reads.remove(&token);
                let consumer = self.consumers.iter_mut().find(|consumer| consumer.request == Some(token));
                match (answer, consumer) {
                    (Answer::Pushed(_), _) => self.acknowledged += u64::from(self.synced_pushes.remove(&token)),
                    (Answer::Consumed(results), Some(consumer)) => match &results[0] {
                        Ok(found) => self.truncations += usize::from(consumer.take(found)),
                        Err(error) => assert_eq!(*error, PartitionError::Unavailable),
                    },
                    _ => {}
                }
            }
        }
        let store = &self.cluster.store;
        let synced = store.partition(TENANT, SYNCED, "0");
        assert!(synced.map_or(0, |row| row.next) >= self.acknowledged, "a queue without the option loses nothing");
        assert!(synced.is_none_or(|row| row.epochs.current() == 0));
        assert!(store.cursors.values().all(|cursor| cursor.run_end <= store.partitions[&cursor.partition].next));
    }

    fn settle(&mut self) {
        while !self.cluster.is_idle() {
            let broker = self.cluster.any_broker();
            self.cluster.move_work(broker);
            self.turn();
        }
    }

    /// Lets all consumers read to the end, and compares those that were there all the time with new ones.
    fn check_consumers(&mut self) {
        self.settle();
        // It has not cached anything that another broker has written over since.
        self.cluster.crash(0);
        for at in 0..2 * PARTITIONS {
            let end =
                self.cluster.store.partition(TENANT, QUEUE, &(at % PARTITIONS).to_string()).map_or(0, |row| row.next)
                    as usize;
            let is_done = (0..1000).any(|_| {
                let before = self.consumers[at].read.len();
                self.read(0, at);
                self.settle();
                (before, self.consumers[at].read.len()) == (end, end)
            });
            assert!(is_done, "a consumer comes to the end");
        }
        let (old, new) = self.consumers.split_at(PARTITIONS);
        old.iter().zip(new).for_each(|(old, new)| assert_eq!(old.values(), new.values()));
    }
}

#[test]
fn consumers_end_up_with_what_the_store_has_kept_of_its_cached_commits() {
    let run = |seed| {
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.step());
        world.check_consumers();
        world.truncations
    };
    let truncations: usize = seeds(2).map(run).sum();
    assert!(truncations > 0 || is_one_seed(), "consumers were ahead");
}

/// A broker whose queue `q` has write caching, and one message in its partition `p`.
fn caching_node(brokers: usize) -> Node {
    let mut node = Node::new(brokers);
    node.ask(0, Request::Configure { tenant: TENANT, queue: "q".into(), patch: set_caching(true) });
    node.push(0, &["first"]);
    node
}

fn crash(node: &mut Node, commits: usize) {
    node.now_us += 1;
    node.store.crash(commits, node.now_us.cast_signed());
    node.brokers.iter_mut().for_each(|log| log.store_has_restarted(node.store.cache.restart));
}

#[test]
fn a_lost_message_that_is_pushed_again_is_no_duplicate() {
    let mut node = caching_node(2);
    node.push(0, &["lost"]);
    crash(&mut node, 1);
    node.push(1, &["other"]);
    assert!(matches!(node.push(0, &["lost"])[..], [Pushed::Queued { offset: 2, .. }]));
}

#[test]
fn a_dead_letter_is_not_cached() {
    let mut node = caching_node(1);
    node.take(0);
    node.dead_letter();
    node.push(0, &["lost"]);
    crash(&mut node, 8);
    assert_eq!((node.store.cache.lost_commits, node.store.dead.len()), (1, 1));
}

#[test]
fn a_broker_that_has_not_heard_of_the_option_begins_the_epoch_too() {
    let mut node = Node::new(2);
    node.start_push_to(1, "other", &["a"]);
    node.ask(0, Request::Configure { tenant: TENANT, queue: "q".into(), patch: set_caching(true) });
    node.push(0, &["lost"]);
    crash(&mut node, 1);
    node.push(1, &["new"]);
    let row = node.store.partition(TENANT, "q", "p").expect("its creation was not cached");
    assert_eq!((row.next, row.epochs.at(0)), (1, 1));
}

#[test]
fn a_producer_goes_on_behind_its_lost_batches_but_leaves_no_other_gap() {
    let mut node = caching_node(1);
    let topic = node.store.queue(TENANT, "q").expect("the queue exists").id;
    let produce = |node: &mut Node, sequence| {
        let mut bytes = Vec::new();
        let mut writer = BatchWriter::new(&mut bytes);
        writer.push(&BatchRecord::default());
        writer.finish(Some(Producer { id: 1, epoch: 0, sequence }));
        let to = TopicPartition { name: "q".into(), key: PartitionKey { topic, index: 0 } };
        let parts = vec![ProducePart { to, bytes: bytes.into(), has_predecessor: false }];
        let request = ProduceRequest { tenant: TENANT, transaction: None, parts };
        let Answer::Produced(results) = node.ask(0, Request::Produce(request)) else { panic!("it is answered") };
        results[0].map(|offsets| offsets.base)
    };
    assert_eq!([0, 1, 2].map(|sequence| produce(&mut node, sequence)), [Ok(0), Ok(1), Ok(2)]);
    crash(&mut node, 2);
    let results = [0, 3, 3, 5, 4].map(|sequence| produce(&mut node, sequence));
    assert_eq!(results, [Ok(0), Ok(1), Ok(1), Err(PartitionError::OutOfOrder), Ok(2)]);
}

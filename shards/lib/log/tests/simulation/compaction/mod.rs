//! A compacted partition under batches, pushes, tombstones, transactions and crashes, with the real rules of compaction.
//!
//! Readers of both protocols start at offset 0 again and again. Each gets records only at their own offsets, passes none
//! that the store still has, and builds the table of the [model](ledger), unless it is slower than tombstones last.

mod ledger;
mod reader;

use std::{iter::Sum, sync::Arc};

use queen_kafka::transaction::{self, TransactionCall};
use queen_model::{
    compaction::{Backlog, DELETE_RETENTION_MS, DIRTY_RATIO, Limits, Policy, Progress, Run, SEGMENT_MS, Step},
    kafka::{
        batch::{BatchRecord, BatchWriter},
        envelope,
        request::{ProducePart, ProduceRequest},
        transactions::{Decision, ProduceTransaction, RowWrite, TransactionRequest, TransactionState, TransactionalId},
    },
    options::CLEANUP_POLICY,
    record::{Producer, Record, Records},
    request::{PushPart, PushRequest, Request},
    segment::compacted::CACHED_MAX_MS,
};
use queen_testing::{is_one_seed, seeds};

use self::{
    ledger::{Ledger, is_stored},
    reader::{Reader, WAYS},
};
use crate::{
    clients::TENANT,
    cluster::{Cluster, QUEUE, QUEUE_ID, SECOND_US, Setup, partition},
    for_seeds,
    store::{
        compaction::{PartitionRows, at_once},
        visibility,
    },
};

const STEPS: u64 = 6000;
const READERS: usize = 6;
const PRODUCERS: u64 = 2;

/// `delete.retention.ms`
const TOMBSTONE_US: u64 = 3 * SECOND_US;

/// What has happened in some runs.
#[derive(Debug, Default)]
struct Totals {
    keys_checked: u64,
    holes_passed: u64,
    acks_of_removed: u64,
    rows_merged: u64,
    aborts: u64,
}

impl Sum for Totals {
    fn sum<I: Iterator<Item = Self>>(runs: I) -> Self {
        runs.fold(Self::default(), |sum, run| Self {
            keys_checked: sum.keys_checked + run.keys_checked,
            holes_passed: sum.holes_passed + run.holes_passed,
            acks_of_removed: sum.acks_of_removed + run.acks_of_removed,
            rows_merged: sum.rows_merged + run.rows_merged,
            aborts: sum.aborts + run.aborts,
        })
    }
}

/// What readers act on, and are checked against.
struct Scene {
    cluster: Cluster,
    ledger: Ledger,
    totals: Totals,
    numbers: u64,
}

impl Scene {
    fn new_number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }
}

struct World {
    scene: Scene,
    readers: Vec<Reader>,
    keys: u8,
    run: Option<Run>,
    progress: Progress,
}

fn transactional_id(producer: u64) -> TransactionalId {
    TransactionalId { tenant: TENANT, name: format!("tx-{producer}").into() }
}

impl World {
    fn new(seed: u64) -> Self {
        let setup = Setup { brokers: 1 + (seed % 3) as usize, ..Setup::default() };
        let mut cluster = Cluster::new(seed, setup);
        let options = &mut cluster.store.queues.get_mut(&QUEUE_ID).expect("the queue").options;
        let tombstone_ms = (TOMBSTONE_US / 1000).to_string();
        let configs =
            [(CLEANUP_POLICY, "compact"), (DELETE_RETENTION_MS, &tombstone_ms), (SEGMENT_MS, "1"), (DIRTY_RATIO, "0")];
        Arc::make_mut(&mut options.topic).configs.extend(configs.map(|(name, value)| (name.into(), value.into())));
        (options.dedup_window_s, options.retry_limit) = (i64::from(seed.is_multiple_of(5)), 1000);
        for producer in 0..PRODUCERS {
            let init = TransactionCall::Init { timeout_ms: 60_000, given: None };
            let Ok(transaction::Step::Write(row)) = transaction::step(None, &init, producer) else {
                panic!("a new row")
            };
            cluster.store.transactions.rows.insert(transactional_id(producer), row);
        }
        let keys = cluster.random.pick(&[3, 12, 40]);
        let scene = Scene { cluster, ledger: Ledger::default(), totals: Totals::default(), numbers: 0 };
        Self { scene, readers: Vec::new(), keys, run: None, progress: Progress::default() }
    }

    fn step(&mut self) {
        let cluster = &mut self.scene.cluster;
        let (at, producer) = (cluster.any_broker(), cluster.random.below(PRODUCERS));
        match cluster.random.below(2000) {
            0..14 => self.produce(at, None),
            14..24 => self.push(at),
            24..32 => self.produce(at, Some(producer)),
            32..48 => self.end_transaction(at, producer),
            48..300 => self.read(),
            300..500 => drop(self.compact()),
            500..540 => cluster.now_us += cluster.random.below(50_000),
            540..544 => cluster.now_us += cluster.random.pick(&[1, 3, 9]) * SECOND_US,
            544 => self.crash(at),
            545..548 => self.run = None,
            _ => cluster.move_work(at),
        }
        self.turn();
    }

    fn turn(&mut self) {
        self.scene.ledger.observe(&self.scene.cluster);
        for at in 0..self.scene.cluster.brokers.len() {
            for (token, answer) in self.scene.cluster.turn(at) {
                if let Some(reader) = self.readers.iter_mut().find(|reader| reader.asked == Some((token, at))) {
                    reader.receive(&mut self.scene, answer);
                }
            }
        }
    }

    fn crash(&mut self, at: usize) {
        self.scene.cluster.crash(at);
        self.run = None;
        for reader in &mut self.readers {
            reader.asked = reader.asked.filter(|&(_, broker)| broker != at);
        }
    }

    /// Calls `each` with some new records.
    fn new_records(&mut self, mut each: impl FnMut(&BatchRecord<'_>)) {
        for _ in 0..=self.scene.cluster.random.below(4_u32) {
            let value = self.scene.new_number().to_string();
            let random = &mut self.scene.cluster.random;
            let (key, value) =
                ([random.below(u32::from(self.keys)) as u8], random.chance(75).then_some(value.as_bytes()));
            each(&BatchRecord { key: Some(&key), value, ..BatchRecord::default() });
        }
    }

    /// Sends a batch, which may be part of a producer's transaction. The ledger will tell what has become of it.
    fn produce(&mut self, at: usize, producer: Option<u64>) {
        let mut bytes = Vec::new();
        let mut writer = BatchWriter::new(&mut bytes);
        self.new_records(|record| writer.push(record));
        if let Some(id) = producer {
            let epoch = self.scene.cluster.store.transactions.rows[&transactional_id(id)].producer.epoch;
            let sequence = self.scene.ledger.sequences.get(&(id, epoch)).copied().unwrap_or(0);
            writer.finish_transactional(Producer { id, epoch, sequence });
        } else {
            writer.finish(None);
        }
        let transaction =
            producer.map(|id| ProduceTransaction { id: transactional_id(id).name, adds_partitions: true });
        let parts = vec![ProducePart { to: partition(0), bytes: bytes.into(), has_predecessor: false }];
        self.scene.cluster.submit(at, Request::Produce(ProduceRequest { tenant: TENANT, transaction, parts }));
    }

    fn end_transaction(&mut self, at: usize, producer: u64) {
        let (cluster, id) = (&mut self.scene.cluster, transactional_id(producer));
        let stored = &cluster.store.transactions.rows[&id];
        let decision = cluster.random.pick(&[Decision::Commit, Decision::Abort]);
        let end = TransactionCall::End { producer: stored.producer, decision, raises_epoch: true };
        if stored.state == TransactionState::Open
            && let Ok(transaction::Step::Write(row)) = transaction::step(Some(stored), &end, 0)
        {
            let write = RowWrite { id, expect: Some(stored.version), row };
            cluster.submit(at, Request::KafkaTransaction(Box::new(TransactionRequest::Write(write))));
        }
    }

    /// Pushes envelopes, with or without ids, and now and then a message without a key.
    fn push(&mut self, at: usize) {
        let (mut records, mut payloads) = (Records::default(), Vec::new());
        self.new_records(|record| {
            let mut payload = Vec::new();
            envelope::write(&mut payload, record);
            payloads.push(payload);
        });
        if self.scene.cluster.random.chance(10) {
            payloads.push(b"[]".into());
        }
        for payload in &payloads {
            let id = format!("id-{}", self.scene.new_number());
            let id = self.scene.cluster.random.chance(50).then_some(id.as_bytes());
            records.push(&Record { id, payload, ..Record::default() });
        }
        let parts = vec![PushPart::new(QUEUE.into(), "0".into(), records)];
        self.scene.cluster.submit(at, Request::Push(PushRequest { tenant: TENANT, parts }));
    }

    fn read(&mut self) {
        let (index, way) = (self.scene.cluster.random.below(READERS), self.scene.cluster.random.pick(&WAYS));
        let gives_up = self.scene.cluster.random.chance(20);
        match self.readers.get_mut(index) {
            None => self.readers.push(Reader::new(way, &mut self.scene)),
            Some(reader) if gives_up && (reader.is_late(&self.scene) || reader.is_at_end(&self.scene)) => {
                *reader = Reader::new(way, &mut self.scene);
            }
            Some(reader) => reader.ask(&mut self.scene),
        }
    }

    /// Takes one step of compaction. Returns `false` if there is nothing to do.
    fn compact(&mut self) -> bool {
        let Scene { cluster, totals, .. } = &mut self.scene;
        let Some(id) = cluster.row(0).map(|row| row.id) else { return false };
        let Cluster { store, random, now_us, .. } = cluster;
        let policy = Policy::of(&store.queues[&QUEUE_ID].options).expect("the topic is compacted");
        let (rows_before, now_us) = (store.segments.len(), now_us.cast_signed());
        let mut rows = PartitionRows { store, id, rows_per_read: random.pick(&[2, 5, 50]) };
        let Some(run) = &mut self.run else {
            let head = rows.head(now_us);
            let Ok(reason) = at_once(Backlog::default().survey(&mut rows, &policy, &self.progress, &head));
            let (map_bytes, row_bytes) = (random.pick(&[200, 10_000]), random.pick(&[1, 150, 600]));
            let limits = Limits { map_bytes, row_bytes, merge_age_us: 0, seed: random.next_u64() };
            self.run = reason.map(|reason| Run::new(policy, self.progress.clone(), head, reason, limits));
            return self.run.is_some();
        };
        match at_once(run.step(&mut rows, now_us)) {
            Ok(Step::More) => {}
            Ok(Step::Done(progress)) => (self.run, self.progress) = (None, progress),
            other => panic!("{other:?}"),
        }
        totals.rows_merged += (rows_before - rows.store.segments.len()) as u64;
        true
    }

    /// Runs the brokers without faults until something holds. `act` is called whenever they have nothing to do.
    fn run_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool, act: impl Fn(&mut Self)) {
        for _ in 0..100 * STEPS {
            if self.scene.cluster.is_idle() {
                if holds(self) {
                    return;
                }
                act(self);
            }
            let at = self.scene.cluster.any_broker();
            self.scene.cluster.move_work(at);
            self.turn();
        }
        panic!("never: {what}");
    }

    /// Ends the faults and the transactions, and compacts until nothing is left to remove.
    fn finish(mut self) -> Totals {
        self.scene.cluster.has_faults = false;
        self.readers.clear();
        let is_stable = |world: &Self| world.scene.cluster.row(0).is_some_and(|row| visibility(row).stable == row.next);
        self.run_until("all transactions end", is_stable, |world| {
            (0..PRODUCERS).for_each(|producer| world.end_transaction(0, producer));
            world.scene.cluster.now_us += SECOND_US;
        });
        for _ in 0..3 {
            self.read_all();
            self.scene.cluster.now_us += TOMBSTONE_US + CACHED_MAX_MS.cast_unsigned() * 1000 + SECOND_US;
            while self.compact() {}
        }
        let Scene { cluster, ledger, totals, .. } = &mut self.scene;
        assert_eq!(Vec::from_iter((0..ledger.next()).filter(|&offset| is_stored(cluster, offset))), ledger.live());
        assert!(cluster.store.dead.is_empty(), "a hole is no dead letter");
        assert!(cluster.row(0).is_some_and(|row| row.log_start == 0 && row.epochs.current() == 0), "nor a loss");
        totals.aborts = cluster.store.transactions.aborted.len() as u64;
        self.read_all();
        self.scene.totals
    }

    /// A new reader of each kind gets to the very end, whatever holes lie there.
    fn read_all(&mut self) {
        for way in WAYS {
            self.readers = vec![Reader::new(way, &mut self.scene)];
            self.run_until(
                &format!("{way:?} reaches the end"),
                |world| world.readers[0].asked.is_none() && world.readers[0].is_at_end(&world.scene),
                |world| {
                    world.scene.cluster.now_us += 1000;
                    world.readers[0].ask(&mut world.scene);
                },
            );
            self.readers.remove(0).check_whole(&mut self.scene);
        }
    }
}

#[test]
fn readers_of_a_compacted_partition_build_the_table_of_the_model() {
    let totals: Totals = for_seeds(seeds(2, 15), |seed| {
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.step());
        world.finish()
    });
    let Totals { keys_checked, holes_passed, acks_of_removed, rows_merged, aborts } = totals;
    let has_all = [keys_checked, holes_passed, acks_of_removed, rows_merged, aborts].iter().all(|&count| count > 0);
    assert!(has_all || is_one_seed(), "{totals:?}");
}

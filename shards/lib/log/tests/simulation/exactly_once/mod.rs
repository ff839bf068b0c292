//! Kafka's transactions, from the producers through the real coordinator and the log to readers of every kind.
//!
//! Brokers crash, and the store loses writes or their outcomes. Producers are replaced, pause beyond their timeout, and
//! repeat requests at another broker while the first still works on them. The [ledger] knows what the producers have
//! asked for and what the store holds, and every answer is checked against it.

mod events;
mod ledger;
mod listener;
mod process;
mod producers;
mod readers;

use queen_log::PeerHint;
use queen_model::{
    kafka::{
        batch::BatchWriter,
        request::{ProducePart, ProduceRequest},
        transactions::TransactionState,
    },
    options::{Change, OptionsPatch},
    record::{Producer, Record, Records},
    request::{PushPart, PushRequest, Request},
    retention::RecordDeletion,
};
use queen_testing::{is_one_seed, seeds, spare_seeds};

use self::{
    events::{Event, Events},
    ledger::Ledger,
    producers::{Producers, TIMEOUT_MAX_US},
    readers::Readers,
};
use crate::{
    clients::TENANT,
    cluster::{Cluster, QUEUE, QUEUE_ID, SECOND_US, Setup, partition},
};

const PARTITIONS: usize = 3;
const STEPS: u64 = 5000;

/// Readers wait at most this much longer than a transaction's timeout, even if its broker is gone.
const ABORT_DELAY_MAX_US: u64 = 2 * SECOND_US;

/// A broker that knows of no transaction looks for those of others this often.
const SEARCH_INTERVAL_US: u64 = 60 * SECOND_US;

/// What producers and readers act on.
struct Scene {
    cluster: Cluster,
    ledger: Ledger,
    events: Events,
}

struct World {
    scene: Scene,
    producers: Producers,
    readers: Readers,
    has_retention: bool,
    /// The broker whose work stands still, and for how many more steps.
    stalled: Option<(usize, u64)>,
}

impl World {
    fn new(seed: u64) -> Self {
        let setup = Setup {
            // One broker trusts its cache, as it does on SQLite.
            brokers: if seed.is_multiple_of(4) { 1 } else { 2 },
            // An ack needs all of its run in the cache, with the gaps between its messages.
            cache_bytes_min: 8000,
            has_retention: seed.is_multiple_of(3),
            has_timers: false,
            has_job_options: false,
            transactions_open_max: if seed % 7 == 2 { 2 } else { 100 },
            may_be_cramped: true,
        };
        let mut cluster = Cluster::new(seed, setup);
        let producers = Producers::new(&mut cluster);
        let scene = Scene { cluster, ledger: Ledger::default(), events: Events::default() };
        Self { scene, producers, readers: Readers::default(), has_retention: setup.has_retention, stalled: None }
    }

    fn step(&mut self) {
        let Self { scene, producers, readers, .. } = self;
        let at = scene.cluster.any_broker();
        match scene.cluster.random.below(2000) {
            0..300 => producers.act(scene),
            300..320 => producers.disturb(scene),
            320..370 => readers.act(scene, at),
            370..380 => self.write_without_transaction(at),
            380..384 if self.has_retention => self.remove_messages(at),
            384..390 => {
                let hint = scene.cluster.random.pick(&[PeerHint::Available, PeerHint::Dirty, PeerHint::Changed]);
                scene.cluster.hint(at, hint);
            }
            390..430 => scene.cluster.now_us += scene.cluster.random.below(50_000),
            430 => scene.cluster.now_us += scene.cluster.random.pick(&[1, 1, 2, 11]) * SECOND_US,
            431 => self.crash(at),
            432..440 if self.stalled.is_none() && scene.cluster.brokers.len() > 1 => self.stall(at),
            _ if self.stalled.is_some_and(|(stalled, _)| stalled == at) => self.move_work(1 - at),
            _ => self.move_work(at),
        }
        self.stalled = self.stalled.and_then(|(at, steps)| Some((at, steps.checked_sub(1)?)));
        self.turn();
    }

    fn move_work(&mut self, at: usize) {
        let Scene { cluster, ledger, events } = &mut self.scene;
        cluster.move_work(at);
        ledger.observe(cluster, events);
    }

    fn turn(&mut self) {
        for at in 0..self.scene.cluster.brokers.len() {
            for (token, answer) in self.scene.cluster.turn(at) {
                if self.readers.awaits(token) {
                    self.readers.receive(&mut self.scene, token, answer);
                } else {
                    self.producers.receive(&mut self.scene, token, answer);
                }
            }
        }
    }

    /// A broker hangs in the middle of its work, and its producers go on at the other one. So its batches and markers reach
    /// the store after their transaction has ended, or after the next one has begun.
    fn stall(&mut self, at: usize) {
        self.stalled = Some((at, self.scene.cluster.random.within(50..=400)));
        self.producers.leave(at, 1 - at);
    }

    fn crash(&mut self, at: usize) {
        let Scene { cluster, events, .. } = &mut self.scene;
        let is_ending =
            cluster.store.transactions.rows.values().any(|row| matches!(row.state, TransactionState::Ending(_)));
        events.note_if(is_ending, Event::CrashAfterDecision);
        cluster.crash(at);
        self.producers.reconnect_from(&mut self.scene, at);
    }

    /// A push, or a batch of a producer that is at most idempotent. Neither is sent again.
    fn write_without_transaction(&mut self, at: usize) {
        let Scene { cluster, ledger, .. } = &mut self.scene;
        let index = cluster.random.below(PARTITIONS);
        let numbers = ledger.new_records(None, index, 1 + cluster.random.below(3));
        let request = if cluster.random.chance(50) {
            let mut records = Records::default();
            for number in numbers {
                records.push(&Record { payload: number.to_string().as_bytes(), ..Record::default() });
            }
            let parts = vec![PushPart::new(QUEUE.into(), index.to_string().into(), records)];
            Request::Push(PushRequest { tenant: TENANT, parts })
        } else {
            let producer = Producer { id: cluster.random.next_u64() >> 2, epoch: 0, sequence: 0 };
            let producer = cluster.random.chance(70).then_some(producer);
            let bytes = ledger::batch(numbers, |writer: BatchWriter<'_>| writer.finish(producer));
            let parts = vec![ProducePart { to: partition(index), bytes: bytes.into(), has_predecessor: false }];
            Request::Produce(ProduceRequest { tenant: TENANT, transaction: None, parts })
        };
        cluster.submit(at, request);
    }

    /// Changes the queue's retention, or deletes records, which may be those of an open transaction.
    fn remove_messages(&mut self, at: usize) {
        let cluster = &mut self.scene.cluster;
        let index = cluster.random.below(PARTITIONS);
        let request = match cluster.row(index).map(|row| (row.id, row.next)) {
            Some((id, next)) if cluster.random.chance(70) => {
                let starts = vec![(id, next.saturating_sub(cluster.random.below(20)))];
                Request::DeleteRecords(RecordDeletion { queue: (&cluster.store.queues[&QUEUE_ID]).into(), starts })
            }
            _ => {
                let patch = OptionsPatch {
                    retention_bytes: Change::Set(cluster.random.pick(&[0, 1, 1000])),
                    max_wait_s: Change::Set(cluster.random.pick(&[0, 1, 5])),
                    ..OptionsPatch::default()
                };
                Request::Configure { tenant: TENANT, queue: QUEUE.into(), patch: Box::new(patch) }
            }
        };
        cluster.submit(at, request);
    }

    /// Does all work that needs no time.
    fn settle(&mut self) {
        for _ in 0..STEPS {
            self.turn();
            if self.scene.cluster.is_idle() {
                return;
            }
            self.move_work(0);
        }
        let work = Vec::from_iter(self.scene.cluster.brokers[0].jobs.iter().map(|job| &job.work));
        panic!("the broker never stops asking the store: {work:?}");
    }

    /// Lets time pass, in which the broker gets its turns when it asks for them.
    fn wait(&mut self, for_us: u64) {
        let until_us = self.scene.cluster.now_us + for_us;
        while self.scene.cluster.now_us < until_us {
            self.settle();
            let cluster = &mut self.scene.cluster;
            let due_us = cluster.brokers[0].log.next_time_us().unwrap_or(u64::MAX);
            cluster.now_us = due_us.clamp(cluster.now_us + 1, until_us);
        }
        self.settle();
    }

    /// The faults end, and the producers and all brokers but one are gone for good. That one ends their transactions.
    fn finish(mut self) -> Events {
        self.producers.stop();
        let Scene { cluster, events, .. } = &mut self.scene;
        cluster.has_faults = false;
        cluster.keep_one_broker();
        events.note_if(cluster.lost_writes > 0, Event::LostCommit);
        events.note_if(cluster.lost_outcomes > 0, Event::LostOutcome);
        events.note_if(cluster.brokers[0].log.counters().segments_loaded > 0, Event::CacheMiss);
        self.settle();
        self.scene.events.note_if(self.scene.ledger.has_open_records(), Event::LeftOpen);
        self.readers.wait_for_messages(&mut self.scene, TIMEOUT_MAX_US + ABORT_DELAY_MAX_US);
        self.wait(TIMEOUT_MAX_US + ABORT_DELAY_MAX_US);
        assert!(!self.scene.ledger.has_open_records(), "a transaction holds up readers beyond its timeout");
        self.wait(SEARCH_INTERVAL_US + ABORT_DELAY_MAX_US);
        self.scene.ledger.check_end(&self.scene.cluster);
        self.readers.rewind(&self.scene);
        while self.readers.read_on(&mut self.scene) {
            // If retention removes leased messages, their lease holds up the partition until it expires.
            self.wait(2 * SECOND_US);
        }
        self.readers.check_end(&mut self.scene);
        self.scene.events
    }
}

#[test]
fn readers_get_each_committed_transaction_whole_and_nothing_else_and_none_stays_open() {
    let run = |seed| {
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.step());
        world.finish()
    };
    let mut events: Events = seeds(4).map(run).sum();
    // A few runs may lack one of the rare events.
    for seed in spare_seeds(5..25) {
        if !events.missing().is_empty() {
            events = [events, run(seed)].into_iter().sum();
        }
    }
    println!("{events:#?}");
    let missing = events.missing();
    assert!(missing.is_empty() || is_one_seed(), "no run had {missing:?}");
}

#[test]
fn transactions_with_direct_writes_stay_whole_and_their_markers_in_the_database() {
    let run = |seed| {
        let mut world = World::new(seed);
        world.scene.cluster.use_direct_writes();
        (0..STEPS).for_each(|_| world.step());
        let direct_batches = world.scene.cluster.store.direct_batches;
        world.finish();
        direct_batches
    };
    let direct_batches: usize = seeds(3).map(run).sum();
    assert!(direct_batches > 0 || is_one_seed(), "no batch was direct");
}

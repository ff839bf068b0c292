//! Consumers of both protocols share two partitions, beside all that moves cursors or removes messages, while brokers crash and
//! the store fails. No message has two live leases, returns after its ack, or vanishes, and in the end all are done.

use std::{collections::BTreeSet, iter::Sum, sync::Arc};

use queen_model::{
    compaction::{DIRTY_RATIO, SEGMENT_MS},
    groups::{GroupAction, GroupChange, SeekTarget},
    options::CLEANUP_POLICY,
    record::{Record, Records},
    request::{PushPart, Request},
    retention::RecordDeletion,
    transaction::TransactionRequest,
};
use queen_testing::{is_one_seed, seeds};

use super::{
    consumers::{BACKOFF_MS, Consumer, LEASE_S, Scene},
    mode,
    model::{DELIVERY_LIMIT, GROUPS, Model, PARTITIONS, RETRY_LIMIT},
};
use crate::{
    clients::TENANT,
    cluster::{Cluster, QUEUE, QUEUE_ID, SECOND_US, Setup},
    compaction::{
        compactor::Compactor,
        writers::{PRODUCERS, Writers, end_transaction},
    },
    store::visibility,
};

const STEPS: u64 = 10_000;
const CONSUMERS: usize = 12;

/// The number of different events that the model notes.
const EVENTS: usize = 14;

#[derive(Debug)]
struct Events(BTreeSet<&'static str>);

impl Sum for Events {
    fn sum<I: Iterator<Item = Self>>(runs: I) -> Self {
        Self(runs.flat_map(|events| events.0).collect())
    }
}

struct World {
    scene: Scene,
    consumers: Vec<Consumer>,
    writers: Writers,
    /// That of the first partition, with the log start that it knows.
    compactor: Option<(Compactor, u64)>,
    has_retention: bool,
    sets_clock: bool,
    /// Whether brokers learn, one by one, that the store has the feature.
    has_shelves: bool,
}

impl World {
    /// Each crossing excuses something, so each is left out of some seeds.
    fn new(seed: u64) -> Self {
        let (brokers, has_retention, compacts) = (1 + (seed % 3) as usize, seed % 5 < 3, seed % 7 < 3);
        let mut cluster =
            Cluster::new(seed, Setup { brokers, has_retention, has_job_options: true, ..Setup::default() });
        cluster.has_faults = !(seed % 11).is_multiple_of(4);
        let options = &mut cluster.store.queues.get_mut(&QUEUE_ID).expect("the queue").options;
        (options.has_message_leases, options.lease_s, options.backoff.first_ms) =
            (true, LEASE_S.into(), Some(BACKOFF_MS));
        (options.retry_limit, options.delivery_limit) = (RETRY_LIMIT.into(), DELIVERY_LIMIT.into());
        (options.retention_enabled, options.retention_s, options.completed_retention_s) = (has_retention, 600, 1);
        (options.dedup_window_s, options.delayed_s) =
            (cluster.random.pick(&[0, 1]), cluster.random.pick(&[0, 0, 0, 1]));
        let configs = [(CLEANUP_POLICY, "compact,delete"), (SEGMENT_MS, "1"), (DIRTY_RATIO, "0")];
        let topic = Arc::make_mut(&mut options.topic);
        topic.partitions = Some(PARTITIONS as u32);
        topic.configs.extend(configs.into_iter().filter(|_| compacts).map(|(name, value)| (name.into(), value.into())));
        let writers = Writers::new(&mut cluster);
        let mut scene = Scene { cluster, model: Model::new(), has_runs: seed % 8 > 4, is_draining: false };
        let consumers =
            GROUPS.into_iter().cycle().take(CONSUMERS).map(|group| Consumer::new(group, &mut scene)).collect();
        Self {
            scene,
            consumers,
            writers,
            compactor: compacts.then(Default::default),
            has_retention,
            sets_clock: seed % 13 % 4 == 3,
            has_shelves: seed % 17 % 4 != 1,
        }
    }

    fn step(&mut self) {
        let Scene { cluster, model, has_runs, .. } = &mut self.scene;
        let (at, index, producer) =
            (cluster.any_broker(), cluster.random.below(PARTITIONS), cluster.random.below(PRODUCERS));
        let consumer = &mut self.consumers[cluster.random.below(CONSUMERS)];
        match cluster.random.below(4000) {
            0..14 => self.writers.push(cluster, index, at),
            14..20 => self.writers.produce(cluster, &model.ledgers[index], at, None),
            20..26 => self.writers.produce(cluster, &model.ledgers[index], at, Some(producer)),
            26..56 => end_transaction(cluster, at, producer),
            56..60 => redrive(cluster, at),
            60..62 => seek(cluster, at, index),
            62..65 if self.has_retention => purge(cluster, at, index),
            65..70 | 75..90 if *has_runs => {
                let patch = mode(!cluster.store.queues[&QUEUE_ID].options.leases_messages()).into();
                cluster.submit(at, Request::Configure { tenant: TENANT, queue: QUEUE.into(), patch });
            }
            70..72 if cluster.has_faults => {
                cluster.crash(at);
                self.consumers.iter_mut().for_each(|it| it.asked = it.asked.take().filter(|asked| asked.broker != at));
            }
            72 if self.sets_clock => {
                cluster.store.set_clock(cluster.random.pick(&[-10_000_000, 10_000_000]), cluster.now_us)
            }
            90..95 if self.has_shelves => {
                cluster.brokers[at].log.shelve_eagerly(cluster.random.pick(&[1, 1, 3]));
            }
            73..75 => cluster.now_us += 3 * SECOND_US,
            100..200 => cluster.now_us += cluster.random.below(if cluster.is_idle() { 300_000 } else { 60_000 }),
            200..300 => consumer.asked.iter().for_each(|asked| cluster.cancel(asked.broker, asked.op)),
            300..360 => self.compact(),
            400..1100 => consumer.act(&mut self.scene),
            _ => cluster.move_work(at),
        }
        self.scene.model.observe(&self.scene.cluster);
        // Otherwise requests and outcomes would never come together.
        if self.scene.cluster.random.chance(40) {
            self.turn();
        }
    }

    fn turn(&mut self) {
        for at in 0..self.scene.cluster.brokers.len() {
            for (token, answer) in self.scene.cluster.turn(at) {
                let has_asked = |it: &&mut Consumer| it.asked.as_ref().is_some_and(|asked| asked.token == token);
                if let Some(consumer) = self.consumers.iter_mut().find(has_asked) {
                    consumer.receive(&mut self.scene, answer);
                }
            }
        }
    }

    fn compact(&mut self) {
        let (Some((compactor, log_start)), Some(row)) = (&mut self.compactor, self.scene.cluster.row(0)) else {
            return;
        };
        if std::mem::replace(log_start, row.log_start) != row.log_start {
            compactor.interrupt();
        }
        compactor.step_in(&mut self.scene.cluster, 0);
    }

    /// Lets some time pass, and the store do all its work.
    fn pass(&mut self, time_us: u64) {
        self.scene.cluster.now_us += time_us;
        for _ in 0..STEPS {
            self.turn();
            if self.scene.cluster.is_idle() {
                return;
            }
            let at = self.scene.cluster.any_broker();
            self.scene.cluster.move_work(at);
            self.scene.model.observe(&self.scene.cluster);
        }
        panic!("the brokers never stop asking the store");
    }

    fn finish(mut self) -> Events {
        let had_faults = std::mem::take(&mut self.scene.cluster.has_faults);
        let due_us = self.scene.cluster.now_us + 200 * SECOND_US;
        self.pass(0);
        while self.consumers.iter().any(|consumer| consumer.asked.is_some())
            || self.scene.cluster.store.partitions.values().any(|row| visibility(row).stable < row.next)
        {
            assert!(self.scene.cluster.now_us < due_us, "a request or a transaction never ends");
            (0..PRODUCERS).for_each(|producer| end_transaction(&mut self.scene.cluster, 0, producer));
            self.pass(SECOND_US / 2);
        }
        self.scene.is_draining = true;
        self.consumers.truncate(2 * GROUPS.len());
        while let Some(key) = self.scene.model.first_left(&self.scene.cluster) {
            assert!(self.scene.cluster.now_us < due_us, "{key:?} is never done: {:?}", self.scene.model.jobs.get(&key));
            self.consumers.iter_mut().for_each(|consumer| consumer.act(&mut self.scene));
            self.pass(SECOND_US / 5);
        }
        // AutoAck loses the messages of an answer that is lost.
        let missing = self.scene.model.jobs.iter().find(|(_, job)| job.is_missing);
        assert!(had_faults || missing.is_none(), "it has vanished: {missing:?}");
        Events(self.scene.model.events)
    }
}

/// Puts a dead letter back for its group.
fn redrive(cluster: &mut Cluster, at: usize) {
    let Some(letter) = cluster.store.dead.first() else { return };
    let (mut records, group) = (Records::default(), letter.group.as_bytes());
    records.push(&Record { payload: group, only_for: Some(group), ..Record::default() });
    let pushes =
        vec![PushPart::new(QUEUE.into(), Arc::clone(&cluster.store.partitions[&letter.partition].name), records)];
    let request = TransactionRequest { tenant: TENANT, pushes, letters: vec![letter.id], ..Default::default() };
    cluster.submit(at, Request::Transaction(request.into()));
}

fn recent_offset(cluster: &mut Cluster, index: usize) -> u64 {
    cluster.row(index).map_or(0, |row| visibility(row).stable).saturating_sub(cluster.random.below(20))
}

fn seek(cluster: &mut Cluster, at: usize, index: usize) {
    let to = SeekTarget::Offset(recent_offset(cluster, index));
    let action = GroupAction::Seek { partition: Some(index.to_string().into()), to };
    let group = cluster.random.pick(&GROUPS).into();
    cluster.submit(at, Request::ChangeGroup(GroupChange { tenant: TENANT, group, queue: Some(QUEUE.into()), action }));
}

fn purge(cluster: &mut Cluster, at: usize, index: usize) {
    let Some(id) = cluster.row(index).map(|row| row.id) else { return };
    let (queue, starts) = ((&cluster.store.queues[&QUEUE_ID]).into(), vec![(id, recent_offset(cluster, index))]);
    cluster.submit(at, Request::DeleteRecords(RecordDeletion { queue, starts }));
}

#[test]
fn no_message_has_two_leases_returns_after_its_ack_or_vanishes() {
    let run = |seed| {
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.step());
        world.finish()
    };
    let events: Events = seeds(8).map(run).sum();
    assert!(events.0.len() == EVENTS || is_one_seed(), "only {events:?}");
}

//! A compacted partition under batches, pushes, tombstones, transactions and crashes, with the real rules of compaction.
//!
//! Readers of both protocols start at offset 0 again and again. Each gets records only at their own offsets, passes none
//! that the store still has, and builds the table of the [model](ledger), unless it is slower than tombstones last.

pub mod compactor;
pub mod ledger;
mod reader;
pub mod writers;

use std::{iter::Sum, sync::Arc};

use queen_model::{
    compaction::{DELETE_RETENTION_MS, DIRTY_RATIO, SEGMENT_MS},
    options::CLEANUP_POLICY,
    segment::compacted::CACHED_MAX_MS,
};
use queen_testing::{is_one_seed, seeds};

use self::{
    compactor::Compactor,
    ledger::{Ledger, is_stored},
    reader::{Reader, WAYS},
    writers::{PRODUCERS, Writers, end_transaction},
};
use crate::{
    cluster::{Cluster, QUEUE_ID, SECOND_US, Setup},
    store::visibility,
};

const STEPS: u64 = 6000;
const READERS: usize = 6;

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
    writers: Writers,
    compactor: Compactor,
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
        let writers = Writers::new(&mut cluster);
        let scene = Scene { cluster, ledger: Ledger::default(), totals: Totals::default(), numbers: 0 };
        Self { scene, readers: Vec::new(), writers, compactor: Compactor::default() }
    }

    fn step(&mut self) {
        let Scene { cluster, ledger, .. } = &mut self.scene;
        let (at, producer) = (cluster.any_broker(), cluster.random.below(PRODUCERS));
        match cluster.random.below(2000) {
            0..14 => self.writers.produce(cluster, ledger, at, None),
            14..24 => self.writers.push(cluster, 0, at),
            24..32 => self.writers.produce(cluster, ledger, at, Some(producer)),
            32..48 => end_transaction(cluster, at, producer),
            48..300 => self.read(),
            300..500 => drop(self.compactor.step_in(cluster, 0)),
            500..540 => cluster.now_us += cluster.random.below(50_000),
            540..544 => cluster.now_us += cluster.random.pick(&[1, 3, 9]) * SECOND_US,
            544 => self.crash(at),
            545..548 => self.compactor.interrupt(),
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
        self.compactor.interrupt();
        for reader in &mut self.readers {
            reader.asked = reader.asked.filter(|&(_, broker)| broker != at);
        }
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
        // A batch that waits for a retry may begin another transaction.
        for pause_us in [10 * SECOND_US, 0] {
            self.run_until("all transactions end", is_stable, |world| {
                (0..PRODUCERS).for_each(|producer| end_transaction(&mut world.scene.cluster, 0, producer));
                world.scene.cluster.now_us += SECOND_US;
            });
            self.scene.cluster.now_us += pause_us;
            self.turn();
        }
        for _ in 0..3 {
            self.read_all();
            self.scene.cluster.now_us += TOMBSTONE_US + CACHED_MAX_MS.cast_unsigned() * 1000 + SECOND_US;
            while self.compactor.step_in(&mut self.scene.cluster, 0) {}
        }
        let Scene { cluster, ledger, totals, .. } = &mut self.scene;
        assert_eq!(Vec::from_iter((0..ledger.next()).filter(|&offset| is_stored(cluster, 0, offset))), ledger.live());
        assert!(cluster.store.dead.is_empty(), "a hole is no dead letter");
        assert!(cluster.row(0).is_some_and(|row| row.log_start == 0 && row.epochs.current() == 0), "nor a loss");
        totals.rows_merged = self.compactor.rows_merged;
        totals.aborts = cluster.store.transactions.aborted.len() as u64;
        self.read_all();
        self.scene.totals
    }

    /// A new reader of each kind gets to the very end, whatever holes lie there.
    fn read_all(&mut self) {
        // Pops and fetches first, which find a crashed broker's last write. For Kafka, the listener's watch does that.
        for way in WAYS.into_iter().rev() {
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
    let run = |seed| {
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.step());
        world.finish()
    };
    let totals: Totals = seeds(2).map(run).sum();
    let Totals { keys_checked, holes_passed, acks_of_removed, rows_merged, aborts } = totals;
    let has_all = [keys_checked, holes_passed, acks_of_removed, rows_merged, aborts].iter().all(|&count| count > 0);
    assert!(has_all || is_one_seed(), "{totals:?}");
}

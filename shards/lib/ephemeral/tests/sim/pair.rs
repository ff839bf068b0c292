//! Two engines, each with its own model, clock and load. Partitions move between them at random times: directly, later
//! because they were refused first, back to where they came from, and to an engine where the partition already holds
//! messages.

use std::thread::panicking;

use queen_ephemeral::{PartitionSnapshot, PutInError, PutInLimits};
use queen_testing::Random;

use super::moves::{ModelSnapshot, rebuild};
use super::world::{NAMES, QUEUES, TENANTS, World};

pub struct Pair {
    seed: u64,
    random: Random,
    worlds: [World; 2],
    /// Snapshots that an engine refused, to be adopted later.
    refused: Vec<(PartitionSnapshot, ModelSnapshot)>,
    moves: Vec<String>,
    pub counts: Counts,
}

/// What happened so far.
#[derive(Default, Debug)]
pub struct Counts {
    pub adopted: u64,
    pub in_front: u64,
    pub refused: u64,
    pub served: u64,
    pub left_behind: u64,
    pub expired_on_the_way: u64,
}

impl Drop for Pair {
    fn drop(&mut self) {
        if panicking() {
            eprintln!("two engines, QUEEN_SIM_SEED={}; the last moves:", self.seed);
            for entry in self.moves.iter().rev().take(10).rev() {
                eprintln!("  {entry}");
            }
        }
    }
}

impl Pair {
    pub fn new(seed: u64) -> Self {
        Self {
            seed,
            random: Random::new(seed ^ 0x5bd1_e995),
            worlds: [World::of_pair(seed, 0), World::of_pair(seed, 1)],
            refused: Vec::new(),
            moves: Vec::new(),
            counts: Counts::default(),
        }
    }

    pub fn step(&mut self) {
        match self.random.below(12) {
            0 => self.move_one(),
            1 if !self.refused.is_empty() => self.retry_refused(),
            _ => {
                let which = self.random.below(2) as usize;
                self.worlds[which].step();
            }
        }
    }

    /// Pops everything for every group, so that the last moves are checked, too.
    pub fn drain(&mut self) {
        for world in &mut self.worlds {
            world.drain();
        }
    }

    fn move_one(&mut self) {
        let from = self.random.below(2) as usize;
        let rows = self.worlds[from].partitions();
        let (key, partition) = if rows.is_empty() || self.random.one_in(8) {
            let key =
                (self.random.below(TENANTS.len() as u64) as usize, self.random.below(QUEUES.len() as u64) as usize);
            (key, self.random.below(NAMES.len() as u64) as usize)
        } else {
            let (key, partition, ..) = rows[self.random.below(rows.len() as u64) as usize];
            (key, partition)
        };
        self.note(format!("take {key:?}/{partition} out of {from}"));
        let taken = self.worlds[from].take_out(key, partition);
        self.counts.left_behind += u64::from(self.worlds[from].holds(key, partition));
        let Some((parcel, snapshot)) = taken else { return };
        // Usually to the other engine, sometimes back.
        let to = if self.random.one_in(6) { from } else { 1 - from };
        self.put_in(to, parcel, snapshot);
    }

    fn retry_refused(&mut self) {
        let at = self.random.below(self.refused.len() as u64) as usize;
        let (mut parcel, mut snapshot) = self.refused.swap_remove(at);
        let by_ms = self.random.below(30);
        parcel.advance_age(by_ms);
        snapshot.advance_age(by_ms);
        let to = self.random.below(2) as usize;
        self.put_in(to, parcel, snapshot);
    }

    fn put_in(&mut self, to: usize, parcel: PartitionSnapshot, snapshot: ModelSnapshot) {
        let limits = PutInLimits {
            memory_bytes: self.random.pick(&[u64::MAX, u64::MAX, u64::MAX, 8000, 3000]),
            queues: self.random.pick(&[u64::MAX, u64::MAX, u64::MAX, 6, 2]),
        };
        self.note(format!("put {:?}/{} into {to} under {limits:?}", snapshot.key, snapshot.partition));
        let parcel = if self.random.one_in(2) { rebuild(&parcel) } else { parcel };
        let world = &mut self.worlds[to];
        let in_front = world.holds(snapshot.key, snapshot.partition);
        let before = world.stats();
        let answer = world.put_in(&parcel, &snapshot, limits);
        let after = world.stats();
        match answer {
            Ok(()) => {
                self.counts.adopted += 1;
                self.counts.in_front += u64::from(in_front);
                self.counts.served += u64::from(after.popped > before.popped);
                self.counts.expired_on_the_way += after.dropped.ttl - before.dropped.ttl;
            }
            Err(
                PutInError::PartitionLimit | PutInError::GroupLimit | PutInError::QueueLimit | PutInError::NodeMemory,
            ) => {
                assert_eq!((after.messages, after.partitions), (before.messages, before.partitions));
                self.counts.refused += 1;
                self.refused.push((parcel, snapshot));
            }
        }
    }

    fn note(&mut self, entry: String) {
        self.moves.push(entry);
    }
}

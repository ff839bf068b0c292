//! What maintenance has to reach once the faults and the writes have stopped. Each function names something that is left to do.

use std::{collections::BTreeSet, time::Duration};

use queen_contracts::tier::TierPhase;
use queen_model::{compaction::Policy, id::QueueId};
use queen_storage::{bodies::BODY_APART_FROM_BYTES, tier::index::ObjectState};

use crate::world::World;

/// The longest chain of waits: a pause, the removal of rows, a recall, and the delay of a deletion. Or a backoff of compaction.
const CATCH_UP_TIME_MAX: Duration = Duration::from_mins(7);

impl World {
    pub fn converge(&mut self) {
        let end = self.now() + CATCH_UP_TIME_MAX;
        while let Some(left) = self.work_left() {
            assert!(self.now() < end, "maintenance does not catch up: {left}");
            self.run_for(Duration::from_secs(5));
        }
    }

    fn work_left(&self) -> Option<String> {
        let of_queue = |&queue: &QueueId| self.left_to_rotate(queue).or_else(|| self.left_to_compact(queue));
        self.failing_mover()
            .or_else(|| self.database.queues.keys().find_map(of_queue))
            .or_else(|| self.left_to_move())
            .or_else(|| self.left_to_delete())
    }

    fn failing_mover(&self) -> Option<String> {
        let mut phases = self.brokers.iter().flat_map(|broker| &broker.process).map(|process| process.tier_phase());
        let failing = phases.find(|(phase, _)| !matches!(phase, TierPhase::Moving | TierPhase::Following));
        failing.map(|phase| format!("a mover reports {phase:?}"))
    }

    /// The oracle has seen to it that every payload has a listed seal.
    pub fn left_to_rotate(&self, queue: QueueId) -> Option<String> {
        let present = self.brokers.iter().find_map(|broker| broker.process.as_ref()?.keys.present());
        let old = self.database.seals_of(queue).find(|seal| *seal != present);
        old.map(|seal| format!("{queue:?} lists {seal:?}"))
    }

    pub fn left_to_compact(&self, queue: QueueId) -> Option<String> {
        Policy::of(&self.database.queues[&queue].row.options)?;
        self.database.partitions.iter().filter(|(_, it)| it.queue == queue).find_map(|(id, partition)| {
            let (log, mut keys) = (&self.oracle.logs.get(id)?[partition.log_start as usize..], BTreeSet::new());
            let mut keyed = log.iter().filter(|message| message.key.is_some() && !message.is_removed);
            let left = keyed.find(|message| message.value.is_none() || !keys.insert(message.key))?;
            Some(format!("{id:?} has a tombstone or two values of the key {:?}", left.key))
        })
    }

    fn left_to_move(&self) -> Option<String> {
        self.database.partitions.iter().find_map(|(id, partition)| {
            let mut local = partition.live_rows().filter(|(_, row)| row.place().is_none());
            let (base, _) = local.find(|(_, row)| row.bytes() >= BODY_APART_FROM_BYTES as u64)?;
            Some(format!("row {base} of {id:?} is local"))
        })
    }

    /// The oracle has seen to it that an object leaves the bucket before the index.
    fn left_to_delete(&self) -> Option<String> {
        self.database.tier.objects.values().find_map(|(object, _)| {
            let live_bytes: u64 = self.database.bodies_in(object.id).iter().map(|body| body.bytes).sum();
            let is_dead = object.state != ObjectState::Sealed || 2 * live_bytes < object.bytes;
            is_dead.then(|| format!("{object:?} has {live_bytes} live bytes"))
        })
    }
}

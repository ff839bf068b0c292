//! Drops the partitions of a large queue that is gone, some in each turn, so that requests are served in between.

use queen_coop as coop;

use super::{PartitionSlot, QueueSlot};
use crate::{Core, Feature};

/// A turn drops this many for each row of a small step.
const PARTITIONS_PER_ROW: usize = 2;

/// The time between two steps while clients write a little. Without it, each turn of their writes would wait for a step, and
/// compete with the store's threads for a shared core.
const PAUSE_US: u64 = 2000;

/// The queues that have lost their names.
#[derive(Debug, Default)]
pub(crate) struct Doomed {
    /// Each with the partitions that it has left. Eviction may take some of those first.
    queues: Vec<(QueueSlot, Vec<PartitionSlot>)>,
    next_step_us: u64,
}

impl Doomed {
    pub(crate) fn due_us(&self, mono_us: u64) -> Option<u64> {
        (!self.is_empty()).then_some(self.next_step_us.max(mono_us))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(crate) fn has(&self, queue: QueueSlot) -> bool {
        self.queues.iter().any(|(doomed, _)| *doomed == queue)
    }
}

impl<F: Feature> Core<F> {
    /// Leaves a queue to the next turns if it is too large for one. Returns whether it is.
    pub(crate) fn doom(&mut self, queue: QueueSlot) -> bool {
        if self.cache[queue].partitions.len() <= self.doomed_per_turn() {
            return false;
        }
        let partitions = self.cache.partitions_of(queue);
        // Whoever finds one by its id has to ask the store.
        partitions.iter().for_each(|&partition| self.cache[partition].stale = true);
        self.cache.release_name(queue);
        self.listings.forget(&self.cache[queue].row, None);
        self.doomed.queues.push((queue, partitions));
        true
    }

    /// Takes a step if one is due.
    pub(crate) fn drop_doomed(&mut self) {
        let is_due = self.doomed.next_step_us <= self.mono_us;
        let Some((queue, mut left)) = self.doomed.queues.pop_if(|_| is_due) else { return };
        if self.pacing.are_steps_small(self.mono_us) {
            self.doomed.next_step_us = self.mono_us + PAUSE_US;
        }
        let mut step = left.split_off(left.len().saturating_sub(self.doomed_per_turn()));
        step.retain(|&slot| self.cache.get(slot).is_some_and(|partition| partition.queue == queue));
        // Freeing takes longer than its look-ups tell.
        coop::spend(step.len());
        self.forget_partitions(queue, &step);
        if left.is_empty() {
            self.forget_queue_now(queue);
        } else {
            self.doomed.queues.push((queue, left));
        }
    }

    fn doomed_per_turn(&self) -> usize {
        PARTITIONS_PER_ROW * self.pacing.small_rows()
    }
}

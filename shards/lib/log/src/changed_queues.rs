//! The queues whose backlogs have changed lately, so that the caller can count these again instead of all.

use std::mem;

use queen_model::id::QueueId;

use crate::meter::HashSet;

/// At least this many of the queues that changed last are remembered, and at most twice as many.
const QUEUES_KEPT: usize = 256;

/// The changes that the caller has not taken yet.
#[derive(Debug, Default)]
pub(crate) struct ChangedQueues {
    newer: HashSet<QueueId>,
    older: HashSet<QueueId>,
    /// Whether a queue was created or deleted.
    has_list_changed: bool,
}

impl ChangedQueues {
    /// Notes that a queue's messages, groups or cursors have changed.
    pub(crate) fn note(&mut self, queue: QueueId) {
        if self.newer.insert(queue) && self.newer.len() == QUEUES_KEPT {
            mem::swap(&mut self.newer, &mut self.older);
            self.newer.clear();
        }
    }

    /// Notes that a queue may have been created or deleted.
    pub(crate) fn note_existence(&mut self, queue: QueueId) {
        self.has_list_changed = true;
        self.note(queue);
    }

    pub(crate) fn take(&mut self) -> Vec<QueueId> {
        self.newer.extend(self.older.drain());
        self.newer.drain().collect()
    }

    pub(crate) fn take_list_changed(&mut self) -> bool {
        mem::take(&mut self.has_list_changed)
    }
}

#[cfg(test)]
mod tests {
    use queen_model::id::Uuid;

    use super::*;

    fn queue(number: usize) -> QueueId {
        Uuid((number as u128).to_be_bytes())
    }

    #[test]
    fn a_busy_queue_does_not_crowd_out_a_quiet_one() {
        let mut changed = ChangedQueues::default();
        changed.note(queue(1));
        (0..10_000).for_each(|_| changed.note(queue(2)));
        assert_eq!((changed.take().len(), changed.take().len()), (2, 0));
    }

    #[test]
    fn of_many_queues_the_last_ones_are_kept() {
        let mut changed = ChangedQueues::default();
        (0..10_000).for_each(|number| changed.note(queue(number)));
        let taken = changed.take();
        assert!(taken.len() <= 2 * QUEUES_KEPT);
        assert!((10_000 - QUEUES_KEPT..10_000).all(|number| taken.contains(&queue(number))));
    }
}

//! Write caching: what follows when the store may have lost batches that it answered before the disk had them.
//!
//! Nobody remembers what was lost. So after a [`Restart`], each partition that may have had such writes gets a new leader
//! epoch at its end. That happens when its row is first read, as for any other [loss](crate::rows::losses), and before anything
//! is appended. A start therefore costs the same however many partitions there are.

use std::collections::BTreeSet;

use queen_model::{id::QueueId, kafka::epochs::Restart, store::JobId};

use super::{Partition, PartitionSlot, QueueSlot};
use crate::{Core, Feature};

/// The last restart of the store.
#[derive(Debug, Default)]
pub(crate) struct LastRestart {
    restart: Restart,
    /// The last job that had started when it became known.
    known_by: JobId,
    /// The queues that were cached without write caching then. Another broker may have turned it on.
    unchecked: BTreeSet<QueueId>,
}

impl<F: Feature> Core<F> {
    /// Notes the last restart. If that is news, returns the queues that may have had cached writes.
    pub(crate) fn note_restart(&mut self, restart: Restart) -> Option<Vec<QueueSlot>> {
        if self.losses.last_restart().restart == restart {
            return None;
        }
        let queues = self.cache.queues().map(|(queue, _)| queue);
        let (caching, others): (Vec<_>, _) = queues.partition(|&queue| self.may_have_cached_writes(queue));
        let unchecked = others.into_iter().map(|queue| self.cache[queue].row.id).collect();
        *self.losses.last_restart_mut() = LastRestart { restart, known_by: self.jobs.last(), unchecked };
        Some(caching)
    }

    fn may_have_cached_writes(&self, queue: QueueSlot) -> bool {
        self.cache[queue].row.options.may_have_cached_writes()
    }

    /// Drops the messages and transaction ids of these queues from the cache. A lost message must not be read as one of the
    /// new epoch, nor make another one a duplicate.
    pub(crate) fn forget_cached_writes(&mut self, queues: &[QueueSlot]) {
        let mut forgotten = BTreeSet::new();
        for key in queues.iter().flat_map(|&queue| self.cache.partitions_of(queue)).collect::<Vec<_>>() {
            let Partition { id, log_start, next, stamp_us, mark, unconfirmed, .. } = self.cache[key];
            self.cache.forget_messages(key, next, stamp_us);
            // Its row will tell whether the log still ends there.
            let row = &mut self.cache[key];
            (row.log_start, row.mark, row.unconfirmed, row.stale) = (log_start, mark, unconfirmed, true);
            (row.known_by, row.forgotten_by) = (self.jobs.last(), self.jobs.last());
            forgotten.insert(id);
        }
        for op in self.ops.iter_mut() {
            op.probes.retain(|probe| !forgotten.contains(&probe.partition));
        }
    }

    /// The time of the last restart, if a partition needs an epoch for it.
    pub(crate) fn restart_without_epoch(&self, key: PartitionSlot) -> Option<i64> {
        let (row, Restart { at_us, last_partition }) = (&self.cache[key], self.losses.last_restart().restart);
        let is_lacking = row.number <= last_partition && row.epochs.restart_us() < at_us;
        (is_lacking && self.may_have_cached_writes(row.queue)).then_some(at_us)
    }

    /// Has a partition that was just cached get its epoch for the last restart, if it needs one.
    pub(crate) fn check_for_restart(&mut self, key: PartitionSlot) {
        if self.restart_without_epoch(key).is_some() {
            self.suspect_restart(key);
        } else if self.losses.last_restart().unchecked.contains(&self.cache.queue_of(key).row.id) {
            // It is read again with its queue.
            self.cache[key].stale = true;
        }
    }

    /// The offset at which a partition may last have lost cached writes, or 0.
    pub(crate) fn cached_writes_lost_at(&self, key: PartitionSlot) -> u64 {
        let epochs = &self.cache[key].epochs;
        if epochs.restart_us() > 0 { epochs.current_start() } else { 0 }
    }

    /// Notes that a queue's row has been read.
    pub(crate) fn queue_checked(&mut self, queue: QueueSlot) {
        let last = self.losses.last_restart_mut();
        if self.jobs.current() > last.known_by
            && last.unchecked.remove(&self.cache[queue].row.id)
            && self.may_have_cached_writes(queue)
        {
            self.forget_cached_writes(&[queue]);
        }
    }
}

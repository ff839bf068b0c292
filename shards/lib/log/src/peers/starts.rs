//! Brings the starts of logs into the cache, whichever broker has moved them.

use std::collections::BTreeMap;

use queen_model::{
    id::{PartitionId, QueueId},
    retention::StartChange,
    store::{ChangedStart, JobId, Load},
};

use crate::{Core, Feature, Job, PartitionSlot, QueueSlot};

/// The starts that became known while rows of partitions were being read. Those rows may have older ones, and nothing
/// would report the new ones again.
#[derive(Debug, Default)]
pub(crate) struct RecentStarts {
    /// Each with the last job that had started by then.
    starts: BTreeMap<PartitionId, (u64, JobId)>,
}

pub(super) fn reads_partitions(job: &Job) -> bool {
    matches!(
        job,
        Job::Load(Load::Partition { .. } | Load::PartitionById(_) | Load::CatchUp(_) | Load::Partitions { .. })
            | Job::Candidates(..)
            | Job::Create(_)
    )
}

impl<F: Feature> Core<F> {
    /// Applies the starts that a job of this broker has moved.
    pub(crate) fn starts_changed(&mut self, queue: QueueId, changes: &[StartChange]) {
        self.remember_starts(changes.iter().map(|change| (change.partition, change.after)));
        for change in changes {
            if let Some(key) = self.cache.partition_by_id(change.partition) {
                self.set_start(key, change.after);
            } else if let Some(queue) = self.cache.queue_by_id(queue) {
                self.uncached_start_changed(queue, change.partition, change.after > change.before);
            }
        }
    }

    /// A topic needs the partition's row. If messages are gone, one of them may have had a delay.
    fn uncached_start_changed(&mut self, queue: QueueSlot, partition: PartitionId, has_moved: bool) {
        if self.topics.is_topic(queue) {
            self.read_new_partition(queue, partition);
        }
        if has_moved {
            self.reread_timed(queue);
        }
    }

    /// Applies the starts that a refresh has found. A topic also needs partitions that are not cached, and new epochs.
    pub(crate) fn starts_reported(&mut self, starts: &[ChangedStart]) {
        self.remember_starts(starts.iter().map(|start| (start.partition, start.log_start)));
        for start in starts {
            let Some(queue) = self.cache.queue_by_id(start.queue) else { continue };
            match self.cache.partition_by_id(start.partition) {
                Some(key) => {
                    if start.epoch != self.cache[key].epochs.current() {
                        self.read_for_topic(queue, Load::PartitionById(start.partition));
                    }
                    self.set_start(key, start.log_start);
                }
                None => self.uncached_start_changed(queue, start.partition, start.log_start > 0),
            }
        }
    }

    /// Applies the start that has become known since the current job began to read a partition's row, if there is one.
    pub(crate) fn correct_start(&mut self, key: PartitionSlot) {
        if let Some(&(log_start, last_job)) = self.recent_starts.starts.get(&self.cache[key].id)
            && self.jobs.current() <= last_job
        {
            self.cache_start(key, log_start);
        }
    }

    fn remember_starts(&mut self, starts: impl ExactSizeIterator<Item = (PartitionId, u64)>) {
        let recent = &mut self.recent_starts.starts;
        if starts.len() == 0 && recent.is_empty() {
            return;
        }
        let Some(oldest_read) = self.jobs.oldest(reads_partitions) else { return recent.clear() };
        recent.retain(|_, (_, last_job)| *last_job >= oldest_read);
        for (partition, log_start) in starts.filter(|&(_, log_start)| log_start > 0) {
            let known = recent.entry(partition).or_default();
            *known = (log_start.max(known.0), self.jobs.last());
        }
    }

    /// Drops the cached messages below a start.
    pub(crate) fn set_start(&mut self, key: PartitionSlot, log_start: u64) {
        let partition = &self.cache[key];
        if log_start > partition.log_start && partition.forgotten_by < self.jobs.current() {
            if !self.cache_start(key, log_start) {
                self.read(Load::PartitionById(self.cache[key].id));
            }
            self.evaluate_groups(key);
        }
    }

    /// Returns `false` if the log has grown too. Then its row, which has both ends, has to be read again.
    fn cache_start(&mut self, key: PartitionSlot, log_start: u64) -> bool {
        let next = self.cache[key].next;
        // An append in commit may hold the start, and readers would not wait for the row.
        let is_appending = self.cache[key].inflight.any();
        self.cache.set_log_start(key, if is_appending { log_start } else { log_start.min(next) });
        self.cache[key].stale |= log_start > next;
        log_start <= next
    }
}

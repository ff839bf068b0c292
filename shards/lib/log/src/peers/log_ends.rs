//! The ends of partitions' logs, as the store reports them.
//!
//! During an append of this broker, a higher end may be that append or another broker's. So it is deferred until the
//! appends are over. Messages behind it may have been acknowledged long ago, so a read that has to know of them waits.

use std::collections::BTreeMap;

use queen_model::store::{ChangedPartition, Load};

use crate::{Core, Event, Feature, PartitionSlot, QueueSlot, rows::newest_below};

/// The highest end that was reported for each partition during its appends.
#[derive(Debug, Default)]
pub(crate) struct DeferredEnds {
    ends: BTreeMap<(QueueSlot, PartitionSlot), ChangedPartition>,
}

impl DeferredEnds {
    fn add(&mut self, queue: QueueSlot, partition: PartitionSlot, end: &ChangedPartition) {
        let known = self.ends.entry((queue, partition)).or_insert_with(|| end.clone());
        if (known.next, known.stamp_us) < (end.next, end.stamp_us) {
            known.clone_from(end);
        }
    }

    /// The partitions of a queue that have one.
    pub(crate) fn of_queue(&self, queue: QueueSlot) -> impl Iterator<Item = PartitionSlot> {
        self.ends.range((queue, 0.into())..=(queue, usize::MAX.into())).map(|((_, partition), _)| *partition)
    }

    #[cfg(feature = "invariants")]
    pub(crate) fn check(&self, has_appends: impl Fn(PartitionSlot) -> bool) {
        assert!(self.ends.keys().all(|(_, it)| has_appends(*it)), "a log end is only deferred during an append");
    }

    pub(crate) fn is_beyond(&self, queue: QueueSlot, partition: PartitionSlot, next: u64) -> bool {
        self.ends.get(&(queue, partition)).is_some_and(|end| end.next > next)
    }
}

impl<F: Feature> Core<F> {
    /// Processes the end of a partition's log as the store reports it. If another broker has written, the groups check
    /// the partition again. Returns whether that was news.
    pub(crate) fn observe_log_end(&mut self, key: PartitionSlot, end: &ChangedPartition) -> bool {
        let &ChangedPartition { next, stamp_us, visibility, .. } = end;
        let partition = &mut self.cache[key];
        if partition.inflight.any() {
            self.deferred_ends.add(partition.queue, key, end);
            return false;
        }
        if next <= partition.next {
            // Its row will tell. If messages were lost, the operations that wait behind them have the row read.
            let (is_same, is_stale) = (stamp_us == partition.stamp_us, partition.stale);
            let (id, queue) = (partition.id, partition.queue);
            let has_lost = self.has_lost(key, next, is_same);
            if has_lost && self.topics.has_kafka_clients(queue, &self.cache) {
                self.read_for_topic(queue, Load::PartitionById(id));
            }
            let is_news = !is_stale && has_lost;
            if is_news {
                self.cache[key].stale = true;
                self.evaluate_groups(key);
            }
            return is_news;
        }
        partition.stale = true;
        partition.known_by = self.jobs.last();
        self.cache.advance(key, next, stamp_us, visibility);
        self.confirm_for_kafka(key);
        self.events.push_back(Event::log_end(&self.cache[key], 0));
        self.update_groups(key, true);
        true
    }

    /// Ends an append. After the last one, processes the log end that was reported meanwhile.
    pub(crate) fn append_is_over(&mut self, key: PartitionSlot) {
        let partition = &self.cache[key];
        if !partition.inflight.any()
            && let Some(end) = self.deferred_ends.ends.remove(&(partition.queue, key))
        {
            self.observe_log_end(key, &end);
        }
        if self.cache[key].is_behind_hint() {
            self.follow_hint_again(key);
        }
    }

    /// Asks the store whether it still has the messages that were last written or read here, now that another broker has
    /// written behind them. Consumers at other brokers depend on that, even if no request here does.
    pub(crate) fn confirm_for_kafka(&mut self, key: PartitionSlot) {
        let row = &self.cache[key];
        if let Some((end, _)) = row.unconfirmed
            && self.topics.has_kafka_clients(row.queue, &self.cache)
            && end.checked_sub(1).is_some_and(|last| row.stored_segment(last).is_some())
        {
            self.read_for_topic(row.queue, newest_below(row.id, end));
        }
    }
}

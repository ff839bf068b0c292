//! Measures how long messages have waited when they are first delivered, to a pop or to a Kafka consumer.
//!
//! A message that was pushed here has waited since its request came, and any other one since its timestamp.

use std::{mem, ops::Range};

use queen_model::{kafka::request::ConsumerState, options::SLA, request::Slice, segment::Format};

use crate::{Core, Feature, GroupSlot, PartitionSlot, rows::Arrival};

impl<F: Feature> Core<F> {
    /// Measures the delivery of consecutive messages of one segment. `first_counted` is given how long some have waited,
    /// and says from which offset on those count.
    pub(crate) fn measure_delivery(
        &mut self,
        partition: PartitionSlot,
        stamp_us: i64,
        Range { start: from, end: to }: Range<u64>,
        first_counted: impl Fn(u64) -> u64,
    ) {
        let (mono_us, age_us) = (self.mono_us, u64::try_from(self.now_us() - stamp_us).unwrap_or(0));
        let arrivals = self.cache[partition].stored_segment(from).map_or(&[][..], |cached| &cached.arrivals);
        let arrivals = &arrivals[arrivals.partition_point(|arrival| arrival.end <= from)..];
        let waits = arrivals.iter().map(|&Arrival { end, at_us }| (end.min(to), mono_us.saturating_sub(at_us)));
        let counted = waits.chain([(to, age_us)]).scan(from, |from, (end, waited_us)| {
            let start = mem::replace(from, end);
            (start < to).then(|| (waited_us, end.saturating_sub(start.max(first_counted(waited_us)))))
        });
        counted.clone().for_each(|(waited_us, messages)| self.reports.add_deliveries(waited_us, messages));
        self.reports.meters().delivered(&self.cache.queue_of(partition).row, counted, mono_us);
    }

    fn has_target(&self, partition: PartitionSlot) -> bool {
        self.cache.queue_of(partition).row.options.topic.configs.contains_key(SLA)
    }

    /// Notes a claim, and returns the timestamp before which its messages are a replay. A queue's first group does not replay
    /// those that have been waiting for it.
    pub(crate) fn measure_claim(&mut self, key: GroupSlot, partition: PartitionSlot, splits_retry: bool) -> i64 {
        if self.shelving.is_some() && self.refresh.is_old(self.mono_us) {
            self.refresh.request(self.config.refresh_intervals_us);
        }
        let group = &self.groups[key];
        let mut since_us = group.row.as_ref().map_or(0, |row| row.created_us);
        if self.has_target(partition) {
            if splits_retry {
                self.reports.split_retries().insert((key, partition), group.changed_us);
            }
            let (queue, mono_us) = (self.cache.queue_of(partition), self.mono_us);
            let is_oldest = |groups_seen_us: Option<u64>| {
                let rows = queue.groups.values().filter_map(|&other| self.groups[other].row.as_ref());
                let seen_us = groups_seen_us.map(|at_us| self.clock.latest_us(at_us));
                !queue.lacks_groups && rows.map(|row| row.created_us).chain(seen_us).all(|at_us| at_us >= since_us)
            };
            if let Some(awaited_us) = self.reports.meters().note_pop(&queue.row, since_us, is_oldest, mono_us) {
                since_us = since_us.min(self.clock.now_us(awaited_us));
            }
        }
        since_us.max(self.replay_end(key, partition).1)
    }

    /// The offset and the timestamp below which a group replays messages, because an operator has changed it.
    pub(crate) fn replay_end(&self, group: GroupSlot, partition: PartitionSlot) -> (u64, i64) {
        let Some(group) = self.groups.get(group) else { return (0, 0) };
        let (queue, partition) = (self.cache.queue_of(partition).row.id, self.cache[partition].id);
        self.reports.replays().end(queue, &group.name, partition).unwrap_or((0, group.changed_us))
    }

    /// Measures a read by offset, as that of a facade or for Rembus, in a queue with a target. Nothing tells one such reader
    /// from another, so a message counts for its first, unless a pop has had it.
    pub(crate) fn measure_read(&mut self, partition: PartitionSlot, slices: &[Slice]) {
        if self.has_target(partition) {
            self.reports.meters().note_read_by_offset(&self.cache.queue_of(partition).row, self.mono_us);
            let fetched_until = self.cache[partition].fetched_until.max(self.cache[partition].popped_until);
            for Slice { segment, from, to } in slices.iter().filter(|slice| slice.to > fetched_until) {
                self.measure_delivery(partition, segment.stamp_at(*from), *from..*to, |_| fetched_until);
                self.cache[partition].fetched_until = *to;
            }
        }
    }

    /// Measures the delivery of cached batches to a Kafka consumer.
    ///
    /// A fetch names no group, so its connection stands in for one: a record counts once for each connection that was
    /// there before it. An older record only counts if this broker has seen it arrive, and has given it to no consumer
    /// yet. So a replay does not look like a delay.
    pub(crate) fn measure_fetch(&mut self, partition: PartitionSlot, offsets: Range<u64>, consumer: &ConsumerState) {
        let popped_until = if self.has_target(partition) { self.cache[partition].popped_until } else { 0 };
        let fetched_until = self.cache[partition].fetched_until.max(popped_until);
        self.cache[partition].fetched_until = fetched_until.max(offsets.end);
        let first_counted = |waited_us| if waited_us <= consumer.connected_for_us { 0 } else { fetched_until };
        let mut from = offsets.start.max(consumer.delivered_until);
        while from < offsets.end
            && let Some(cached) = self.cache[partition].segment_in(Format::Batches, from)
        {
            let (stamp_us, to) = (cached.segment.stamp_us, cached.segment.next().min(offsets.end));
            // Whoever reads what was compacted is catching up.
            if !cached.segment.is_compacted() {
                self.measure_delivery(partition, stamp_us, from..to, first_counted);
            }
            from = to;
        }
    }
}

//! Measures how long messages have waited when they are first delivered, to a pop or to a Kafka consumer.
//!
//! A message that was pushed here has waited since its request came, and any other one since its timestamp.

use std::ops::Range;

use queen_model::{kafka::request::ConsumerState, segment::Format};

use crate::{
    Log,
    rows::{cache::Arrival, table::PartitionSlot},
};

impl<T: Copy> Log<T> {
    /// Measures the delivery of consecutive messages of one segment. `first_counted` is given how long some have waited,
    /// and says from which offset on those count.
    pub(crate) fn measure_delivery(
        &mut self,
        partition: PartitionSlot,
        stamp_us: i64,
        Range { start: mut from, end: to }: Range<u64>,
        first_counted: impl Fn(u64) -> u64,
    ) {
        let (mono_us, age_us) = (self.mono_us, u64::try_from(self.now_us() - stamp_us).unwrap_or(0));
        let arrivals = self.cache[partition].stored_segment(from).map_or(&[][..], |cached| &cached.arrivals);
        let arrivals = &arrivals[arrivals.partition_point(|arrival| arrival.end <= from)..];
        let waits = arrivals.iter().map(|&Arrival { end, at_us }| (end.min(to), mono_us.saturating_sub(at_us)));
        for (end, waited_us) in waits.chain([(to, age_us)]) {
            if from >= to {
                break;
            }
            self.reports.add_deliveries(waited_us, end.saturating_sub(from.max(first_counted(waited_us))));
            from = end;
        }
    }

    /// Measures the delivery of cached batches to a Kafka consumer.
    ///
    /// A fetch names no group, so its connection stands in for one: a record counts once for each connection that was
    /// there before it. An older record only counts if this broker has seen it arrive, and has given it to no consumer
    /// yet. So a replay does not look like a delay.
    pub(crate) fn measure_fetch(&mut self, partition: PartitionSlot, offsets: Range<u64>, consumer: &ConsumerState) {
        let fetched_until = self.cache[partition].fetched_until;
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

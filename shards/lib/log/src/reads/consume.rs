//! Consume: reads batches for Kafka's consumers, as slices of the cache.
//!
//! A reader of committed records gets neither aborted batches nor the markers between its batches: some clients hand
//! both to the application. Only an entry's last batch may be a [marker](closing_marker).
//!
//! A consumer passes a hole by getting the batch behind it. If there is none to give, a marker takes it through the hole.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use queen_ids::TenantId;
use queen_model::{
    kafka::{
        aborted::Stretch,
        batch,
        epochs::LeaderEpochs,
        request::{ConsumeEntry, ConsumeRequest, ConsumerState, PartitionBatches, PartitionError, Watermarks},
        transactions::{Decision, ProducerEpoch},
    },
    record::Producer,
    request::Answer,
    segment::{Format, Segment},
};

use super::{LOAD_BYTES, segments_from};
use crate::{Core, Feature, OpKey, PartitionSlot, Resolution, StepResult, rows::ReadFor};

/// One request has at most this many partitions read or converted at a time.
const LOADS_MAX: u32 = 16;

/// One request leaves out at most this many batches, and one more for each entry.
const SKIPS_MAX: usize = 10_000;

/// What a request may still take, and what it has taken.
struct Budget {
    bytes: usize,
    /// Number of batches that it may still leave out.
    skips: usize,
    /// Whether it has found a batch, or is waiting for one.
    has_first: bool,
    wait_for_more: bool,
    taken: Vec<(PartitionSlot, Range<u64>, ConsumerState)>,
    /// How many of the offsets that were taken are holes.
    holes: u64,
    /// The offsets that each entry has got through, with those that were left out.
    passed: Vec<(PartitionSlot, Range<u64>)>,
}

impl Budget {
    /// Adds batches to an entry's result. `next` is the offset after them.
    fn add(&mut self, found: &mut PartitionBatches, batches: impl IntoIterator<Item = Bytes>, next: u64) {
        for slice in batches {
            self.bytes = self.bytes.saturating_sub(slice.len());
            found.slices.push(slice);
        }
        self.has_first = true;
        found.next = next;
    }

    fn note_delivery(&mut self, partition: PartitionSlot, offsets: Range<u64>, consumer: ConsumerState) {
        match self.taken.last_mut() {
            Some((of, taken, _)) if *of == partition && taken.end == offsets.start => taken.end = offsets.end,
            _ => self.taken.push((partition, offsets, consumer)),
        }
    }
}

impl<F: Feature> Core<F> {
    pub(crate) fn step_consume(&mut self, key: OpKey, request: &ConsumeRequest) -> StepResult {
        let wait_for_more = self.begin_read_round(key);
        let mut budget = Budget {
            bytes: request.max_bytes,
            skips: SKIPS_MAX,
            has_first: false,
            wait_for_more,
            taken: Vec::new(),
            holes: 0,
            passed: Vec::new(),
        };
        let results = request.entries.iter().map(|entry| self.consume_entry(key, request.tenant, entry, &mut budget));
        let results = results.collect();
        if self.ops[key].waits() > 0 {
            return StepResult::Pending;
        }
        for (partition, offsets, consumer) in budget.taken {
            self.counters.records_fetched += offsets.end - offsets.start;
            self.measure_fetch(partition, offsets, &consumer);
        }
        self.counters.records_fetched -= budget.holes;
        for (partition, offsets) in budget.passed {
            self.reader_advances(partition, &offsets);
            self.cache.pass(partition, &offsets);
        }
        StepResult::Answer(Answer::Consumed(results))
    }

    /// Reads one entry. The result does not count if the operation has to wait for something.
    fn consume_entry(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        entry: &ConsumeEntry,
        budget: &mut Budget,
    ) -> Result<PartitionBatches, PartitionError> {
        let Resolution::Found(queue) = self.resolve_topic(key, tenant, &entry.from) else {
            return Err(PartitionError::UnknownTopic);
        };
        if self.await_epochs(key, queue) {
            return Ok(PartitionBatches::default());
        }
        let Resolution::Found(partition) = self.resolve_index(key, queue, entry.from.key.index, false) else {
            let empty = check_position(entry, Watermarks::default(), &LeaderEpochs::default())?;
            return Ok(PartitionBatches { is_complete: empty.divergence.is_none(), ..empty });
        };
        let row = &self.cache[partition];
        // Another broker may have written up to there.
        let is_ahead = entry.offset > row.next || entry.consumer.last_epoch > Some(row.epochs.current());
        if is_ahead && !self.confirm_partition(key, partition) {
            return Ok(PartitionBatches::default());
        }
        let mut found = check_position(entry, self.cache[partition].watermarks(), &self.cache[partition].epochs)?;
        if found.divergence.is_some() {
            return Ok(found);
        }
        // While other brokers keep writing, some row is always stale.
        let must_reread = budget.wait_for_more || self.restart_without_epoch(partition).is_some();
        if !(must_reread && self.reread_partition(key, partition, ReadFor::Fetch(entry.offset))) {
            self.take_batches(key, partition, entry, budget, &mut found)?;
        }
        Ok(found)
    }

    fn take_batches(
        &mut self,
        key: OpKey,
        partition: PartitionSlot,
        entry: &ConsumeEntry,
        budget: &mut Budget,
        found: &mut PartitionBatches,
    ) -> Result<(), PartitionError> {
        let reads_committed = entry.consumer.reads_committed;
        let end = if reads_committed { found.watermarks.stable } else { found.watermarks.high };
        let (mut offset, mut room) = (entry.offset, entry.max_bytes.min(budget.bytes));
        // The segment with the batch before `offset` if that was left out, or with the hole before it.
        let mut skipped_in = None;
        self.cache.expire(partition, self.mono_us);
        while offset < end && (room > 0 || !budget.has_first) {
            self.cache.set_leader_epoch(partition, offset);
            let row = &self.cache[partition];
            let filter = reads_committed.then(|| self.cache.filter(partition, offset)).transpose();
            let (Some(cached), &Ok(filter)) = (row.segment_in(Format::Batches, offset), &filter) else {
                let load = filter.err().unwrap_or(segments_from(row.id, offset));
                let has_progress = offset > entry.offset;
                if self.obstacle(key, &load).is_some() {
                    if has_progress {
                        break;
                    }
                    return Err(PartitionError::Unreadable);
                }
                let is_worth_waiting = budget.wait_for_more && room > entry.max_bytes / 2;
                if !(budget.has_first || has_progress) || is_worth_waiting && self.ops[key].waits() < LOADS_MAX {
                    self.need_in(key, Format::Batches, load);
                    budget.has_first = true;
                    budget.bytes -= room.min(LOAD_BYTES as usize);
                }
                break;
            };
            let (segment, used) = (&cached.segment, cached.key());
            if segment.hole_at(offset).is_some_and(|hole| hole.end == segment.next()) {
                (offset, skipped_in) = (segment.next(), Some(Arc::clone(segment)));
                continue;
            }
            let filter = filter.filter(|_| segment.has_transactions());
            let max_bytes = match filter.map(|filter| filter.stretch_at(segment, offset, budget.skips.max(1))) {
                None => room,
                Some(Stretch::Visible { bytes }) => room.min(bytes),
                Some(Stretch::Hidden { batches, next }) => {
                    (offset, skipped_in) = (next, Some(Arc::clone(segment)));
                    budget.skips = budget.skips.saturating_sub(batches);
                    if budget.skips == 0 {
                        break;
                    }
                    continue;
                }
            };
            let Some((range, next)) = segment.fitting(offset, max_bytes, !budget.has_first) else { break };
            budget.note_delivery(partition, offset..next, entry.consumer);
            budget.holes += next - offset - segment.count_in(offset..next);
            (offset, room, skipped_in) = (next, room.saturating_sub(range.len()), None);
            budget.add(found, segment.share(range), next);
            self.cache.touch(partition, used);
        }
        // Some clients hand a marker to the application. The next fetch may pass a hole without one.
        let skipped_in = skipped_in.filter(|segment| !segment.is_compacted() || offset >= end || !budget.has_first);
        let epochs = &self.cache[partition].epochs;
        if let Some(marker) = skipped_in.map(|segment| closing_marker(&segment, offset - 1, epochs))
            && (marker.len() <= room || !budget.has_first)
        {
            budget.add(found, [marker], offset);
        }
        if found.next > entry.offset {
            budget.passed.push((partition, entry.offset..found.next));
        }
        found.is_complete = found.next.max(entry.offset) >= end;
        Ok(())
    }
}

/// The marker that ends an answer whose last batch was left out, so that the consumer's position moves past that batch.
/// An aborted one gets a marker in the place of its last record, because its real marker may be far away, or not stable.
/// So does a hole. An empty batch would not do: KafkaJS does not move past one.
fn closing_marker(segment: &Segment, offset: u64, epochs: &LeaderEpochs) -> Bytes {
    let Some(skipped) = segment.batches_from(offset).next() else {
        let mut marker = batch::marker(ProducerEpoch { id: 0, epoch: 0 }, Decision::Commit, segment.stamp_us / 1000);
        batch::set_base(&mut marker, offset, epochs.at(offset));
        return marker.into();
    };
    if skipped.is_control() {
        return Bytes::copy_from_slice(skipped.bytes());
    }
    let Producer { id, epoch, .. } = skipped.producer().expect("an aborted batch has a producer");
    let mut marker = batch::marker(ProducerEpoch { id, epoch }, Decision::Abort, segment.stamp_us / 1000);
    batch::set_base(&mut marker, offset, skipped.leader_epoch());
    marker.into()
}

/// A result without batches, unless the consumer's position is wrong.
fn check_position(
    entry: &ConsumeEntry,
    watermarks: Watermarks,
    epochs: &LeaderEpochs,
) -> Result<PartitionBatches, PartitionError> {
    let divergence = entry.consumer.divergence(entry.offset, epochs, watermarks.high)?;
    if entry.offset < watermarks.log_start || entry.offset > watermarks.high && divergence.is_none() {
        return Err(PartitionError::OutOfRange);
    }
    Ok(PartitionBatches { watermarks, divergence, ..PartitionBatches::default() })
}

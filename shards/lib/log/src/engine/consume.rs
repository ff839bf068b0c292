//! Consume: reads batches for Kafka's consumers, as slices of the cache.

use std::ops::Range;

use queen_ids::TenantId;

use super::{Log, StepResult, operations::OpKey, resolve::Resolution, slices::LOAD_BYTES, table::PartitionSlot};
use crate::{
    kafka::{
        epochs::LeaderEpochs,
        request::{ConsumeEntry, ConsumeRequest, ConsumerState, PartitionBatches, PartitionError, Watermarks},
    },
    request::Answer,
    segment::Format,
    store::Load,
};

/// One request has at most this many partitions read or converted at a time.
const LOADS_MAX: u32 = 16;

/// What a request may still take, and what it has taken.
struct Budget {
    bytes: usize,
    /// Whether it has found a batch, or is waiting for one.
    has_first: bool,
    wait_for_more: bool,
    taken: Vec<(PartitionSlot, Range<u64>, ConsumerState)>,
}

impl<T: Copy> Log<T> {
    pub(super) fn step_consume(&mut self, key: OpKey, request: &ConsumeRequest) -> StepResult {
        let wait_for_more = self.may_wait_for_more(key);
        let mut budget = Budget { bytes: request.max_bytes, has_first: false, wait_for_more, taken: Vec::new() };
        let results = request.entries.iter().map(|entry| self.consume_entry(key, request.tenant, entry, &mut budget));
        let results = results.collect();
        if self.ops[key].waits() > 0 {
            return StepResult::Pending;
        }
        for (partition, offsets, consumer) in budget.taken {
            self.measure_fetch(partition, offsets, &consumer);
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
        if is_ahead && !self.is_confirmed(key, partition) {
            return Ok(PartitionBatches::default());
        }
        let mut found = check_position(entry, self.cache[partition].watermarks(), &self.cache[partition].epochs)?;
        if found.divergence.is_some() {
            return Ok(found);
        }
        // While other brokers keep writing, some row is always stale.
        if !(budget.wait_for_more && self.reread_partition(key, partition)) {
            self.take_batches(key, partition, entry, budget, &mut found)?;
        }
        if !found.slices.is_empty() {
            budget.taken.push((partition, entry.offset..found.next, entry.consumer));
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
        let (mut offset, mut room) = (entry.offset, entry.max_bytes.min(budget.bytes));
        while offset < found.watermarks.high && (room > 0 || !budget.has_first) {
            self.cache[partition].set_leader_epoch(offset);
            let row = &self.cache[partition];
            let Some(cached) = row.segment_in(Format::Batches, offset) else {
                let load = Load::Segments { partition: row.id, from: offset, max_bytes: LOAD_BYTES };
                if self.is_absent(key, &load) {
                    return if found.slices.is_empty() { Err(PartitionError::Damaged) } else { Ok(()) };
                }
                let is_worth_waiting = budget.wait_for_more && room > entry.max_bytes / 2;
                if !budget.has_first || is_worth_waiting && self.ops[key].waits() < LOADS_MAX {
                    self.need_in(key, Format::Batches, load);
                    budget.has_first = true;
                    budget.bytes -= room.min(LOAD_BYTES as usize);
                }
                break;
            };
            let Some((slice, next)) = cached.segment.slice(offset, room, !budget.has_first) else { break };
            self.cache.touch(partition, cached.key());
            (offset, room) = (next, room.saturating_sub(slice.len()));
            budget.bytes = budget.bytes.saturating_sub(slice.len());
            budget.has_first = true;
            found.slices.push(slice);
            found.next = next;
        }
        found.is_complete = offset >= found.watermarks.high;
        Ok(())
    }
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

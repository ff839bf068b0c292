//! Produce: checks the sequence numbers of Kafka's batches, and adds the batches to segments.
//!
//! The batches for a partition stand in line, in the order of their arrival, and only the first may be planned. A batch
//! that the store has skipped gets its place back. So no batch overtakes another, whatever that one waits for.
//!
//! A partition's producers are updated when a batch is planned. If its segment is not written, they are read again.

use std::collections::BTreeMap;

use queen_ids::TenantId;

use super::{
    Log, StepResult,
    batch::{MessagePlan, PartPlan},
    operations::{OpKey, Wait},
    producer_state::ProducerState,
    resolve::Resolution,
    table::PartitionSlot,
};
use crate::{
    id::PartitionId,
    kafka::{
        producers::{Entry, Producers, Verdict},
        request::{BatchOffsets, PartitionError, PartitionKey, ProducePart, ProduceRequest},
    },
    request::Answer,
    segment::Format,
    store::Load,
};

/// The state of a produce request.
#[derive(Debug)]
pub(super) struct ProduceOp {
    pub(super) request: ProduceRequest,
    pub(super) parts: Vec<BatchState>,
}

/// The state of one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchState {
    InLine,
    Committing,
    Done(Result<BatchOffsets, PartitionError>),
}

impl ProduceOp {
    pub(super) fn new(request: ProduceRequest) -> Self {
        Self { parts: vec![BatchState::InLine; request.parts.len()], request }
    }

    /// The answer as things stand. Batches without a result count as failed.
    pub(super) fn answer(&self) -> Answer {
        self.answer_with(PartitionError::Unavailable)
    }

    /// The same after a commit that has failed, but may be stored.
    pub(super) fn answer_in_doubt(&self) -> Answer {
        self.answer_with(PartitionError::InDoubt)
    }

    fn answer_with(&self, in_line: PartitionError) -> Answer {
        let results = self.parts.iter().map(|state| match *state {
            BatchState::InLine => Err(in_line),
            BatchState::Committing => Err(PartitionError::InDoubt),
            BatchState::Done(result) => result,
        });
        Answer::Produced(results.collect())
    }
}

/// The batches that wait to be planned: by partition, serial number of their operation, and place in its request.
#[derive(Debug, Default)]
pub(super) struct Lines(BTreeMap<(PartitionKey, u64, usize), OpKey>);

impl Lines {
    pub(super) fn join(&mut self, op: OpKey, produce: &mut ProduceOp, part: usize) {
        produce.parts[part] = BatchState::InLine;
        self.0.insert((produce.request.parts[part].to.key, op.serial(), part), op);
    }

    fn first(&self, partition: PartitionKey) -> Option<(OpKey, usize)> {
        let (&(of, _, part), &op) = self.0.range((partition, 0, 0)..).next()?;
        (of == partition).then_some((op, part))
    }
}

impl<T: Copy> Log<T> {
    pub(super) fn step_produce(&mut self, key: OpKey, produce: &mut ProduceOp) -> StepResult {
        for (index, (part, state)) in produce.request.parts.iter().zip(&mut produce.parts).enumerate() {
            if *state != BatchState::InLine || self.lines.first(part.to.key) != Some((key, index)) {
                continue;
            }
            if !self.can_plan_writes() {
                return StepResult::Stalled;
            }
            *state = self.step_batch(key, produce.request.tenant, index, part);
            if *state != BatchState::InLine {
                self.leave_line(part.to.key, key, index);
            }
        }
        let is_done = produce.parts.iter().all(|state| matches!(state, BatchState::Done(_)));
        if is_done { StepResult::Answer(produce.answer()) } else { StepResult::Pending }
    }

    /// Plans or answers the first batch in a line, unless it has to wait.
    fn step_batch(&mut self, key: OpKey, tenant: TenantId, index: usize, part: &ProducePart) -> BatchState {
        let partition = match self.make_partition(key, tenant, &part.to) {
            Resolution::Found(partition) => partition,
            Resolution::Pending => return BatchState::InLine,
            Resolution::Absent => return BatchState::Done(Err(PartitionError::UnknownTopic)),
        };
        if self.wait_for_segment(key, partition, Format::Batches) || self.read_log_end(key, partition) {
            return BatchState::InLine;
        }
        let (row, batch) = (&self.cache[partition], part.batch());
        let verdict = match (batch.producer(), &row.producers) {
            (None, _) => Verdict::Next,
            (Some(producer), ProducerState::Known(producers)) => producers.check(producer, batch.count()),
            (Some(_), _) => Verdict::UnknownProducer,
        };
        let result = match verdict {
            Verdict::UnknownProducer if part.has_predecessor => Err(PartitionError::OutOfOrder),
            Verdict::Next | Verdict::UnknownProducer => {
                self.plan_batch(key, index, partition, part);
                return BatchState::Committing;
            }
            Verdict::Duplicate(base) => Ok(BatchOffsets { base, log_start: row.log_start, is_duplicate: true }),
            Verdict::OutOfOrder => Err(PartitionError::OutOfOrder),
            Verdict::OldEpoch => Err(PartitionError::OldEpoch),
        };
        // No write will prove this verdict. It only counts if it rests on what is stored, by this broker or any other.
        if row.inflight.any() {
            self.cache[partition].inflight.reserve(key);
            self.ops.wait(key, Wait::Append(partition));
            return BatchState::InLine;
        }
        if !self.is_confirmed(key, partition) {
            return BatchState::InLine;
        }
        self.counters.duplicates += if result.is_ok() { batch.offsets() } else { 0 };
        BatchState::Done(result)
    }

    /// Adds a batch to the segment that is being built for its partition.
    fn plan_batch(&mut self, op: OpKey, index: usize, key: PartitionSlot, part: &ProducePart) {
        let (batch, now_us, time_s) = (part.batch(), self.now_us(), self.now_s());
        self.begin_append(key, Format::Batches);
        self.commits.extend_append(key, |append| {
            let base = append.next();
            append.bytes.extend_from_slice(&part.bytes);
            append.batched += batch.offsets();
            append.time_max_ms = append.time_max_ms.max(Some(batch.time_max_ms()));
            append.planned_us = now_us;
            append.parts.push(PartPlan { op, part: index, messages: vec![MessagePlan::New { offset: base }] });
            if let Some(producer) = batch.producer() {
                self.cache[key].producers.append(Entry { producer, count: batch.count(), base, time_s });
            }
        });
    }

    fn leave_line(&mut self, partition: PartitionKey, op: OpKey, part: usize) {
        if self.lines.0.remove(&(partition, op.serial(), part)).is_some()
            && let Some((next, _)) = self.lines.first(partition)
        {
            self.ops.make_ready(next);
        }
    }

    /// Takes the batches of an operation that has ended out of their lines.
    pub(super) fn leave_lines(&mut self, op: OpKey, produce: &ProduceOp) {
        for (index, part) in produce.request.parts.iter().enumerate() {
            self.leave_line(part.to.key, op, index);
        }
    }

    /// Reads what an append has to know: where the log ends, and the producers there. Returns whether the operation has
    /// to wait.
    pub(super) fn read_log_end(&mut self, key: OpKey, partition: PartitionSlot) -> bool {
        let waits = self.reread_partition(key, partition);
        let row = &self.cache[partition];
        let is_unread = matches!(row.producers, ProducerState::Unread);
        if is_unread && !row.stale {
            self.need(key, Load::Tails { partition: row.id, below: row.next });
        }
        waits || is_unread
    }

    /// Restores a partition's producers from the tails below an offset, if its log still ends there.
    pub(super) fn tails_read(&mut self, id: PartitionId, below: u64, tails: &[Vec<u8>]) {
        let Some(key) = self.cache.partition_by_id(id) else { return };
        let row = &mut self.cache[key];
        if matches!(row.producers, ProducerState::Unread) && row.next == below && row.forgotten_by < self.jobs.current()
        {
            row.producers = ProducerState::Known(Box::new(Producers::restore(tails)));
        }
    }
}

#[cfg(feature = "invariants")]
impl Lines {
    /// Checks that exactly those batches of an operation stand in line that wait to be planned. Returns their number.
    pub(super) fn check(&self, op: OpKey, produce: &ProduceOp) -> usize {
        let mut in_line = 0;
        for (index, (part, state)) in produce.request.parts.iter().zip(&produce.parts).enumerate() {
            let is_in_line = self.0.contains_key(&(part.to.key, op.serial(), index));
            assert_eq!(is_in_line, *state == BatchState::InLine, "a batch stands in line until it is planned");
            in_line += usize::from(is_in_line);
        }
        in_line
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether a batch of an operation stands behind one of another.
    pub(super) fn is_behind_others(&self, op: OpKey, produce: &ProduceOp) -> bool {
        produce.request.parts.iter().zip(&produce.parts).any(|(part, state)| {
            *state == BatchState::InLine && self.first(part.to.key).is_some_and(|(first, _)| first != op)
        })
    }
}

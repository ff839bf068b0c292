//! The batches within a push: a facade's records, which are judged by their producers' sequence numbers like those of a
//! [produce request](super::produce), and stored as messages.
//!
//! The batches of a partition are judged in one step, in their order, and those that pass go into one segment. If that is
//! not written, they are judged again. Two pushes have no order: the batch that overtakes another is refused.

use std::collections::BTreeMap;

use queen_model::{
    kafka::{
        producers::{Entry, Verdict, Window},
        request::{BatchOffsets, PartitionError, PushedBatch},
    },
    request::{Answer, PushPart},
    segment::Format,
};

use super::produce::{BatchDecision, Role, judge};
use crate::{
    Core, Feature, OpKey, PartitionSlot, Wait,
    meter::HashMap,
    ops::{PartState, PushOp},
    writes::{MessagePlan, PartPlan},
};

/// For each record that has the transaction id of a stored message, the offset and the timestamp of that.
type Known = [Option<(u64, i64)>];

/// The offset of a batch that is stored, `None` for one that is to be appended, or why it is refused.
type Fate = Result<Option<u64>, PartitionError>;

/// The results of the batches of a push, by part. Those of a part in commit hold once it is written.
#[derive(Debug, Default)]
pub(crate) struct Verdicts(BTreeMap<usize, Vec<Result<BatchOffsets, PartitionError>>>);

impl Verdicts {
    /// Drops those of a part whose queue is gone.
    pub(crate) fn withdraw(&mut self, part: usize) {
        self.0.remove(&part);
    }

    pub(crate) fn answer(&mut self, parts: &[PushPart]) -> Answer {
        let results = parts.iter().enumerate().flat_map(|(index, part)| {
            self.0.remove(&index).unwrap_or_else(|| vec![Err(PartitionError::UnknownTopic); part.batches.len()])
        });
        Answer::Produced(results.collect())
    }
}

impl<F: Feature> Core<F> {
    /// Plans or answers the batches of a part, unless they have to wait. Returns whether the next commit has no room.
    pub(crate) fn step_pushed_batches(
        &mut self,
        key: OpKey,
        push: &mut PushOp,
        index: usize,
        partition: PartitionSlot,
        known: &Known,
    ) -> bool {
        let part = &push.request.parts[index];
        let mut fates = self.judge_in_turn(partition, &part.batches, known);
        let are_all_new = fates.iter().all(|fate| *fate == Ok(None));
        // No write will prove such a verdict. It only counts if it rests on what is stored, by this broker or any other.
        if !are_all_new && self.cache[partition].inflight.any() {
            self.cache[partition].inflight.reserve(key);
            self.ops.wait(key, Wait::Append(partition));
            return false;
        }
        let repeats_ids = known.iter().any(Option::is_some);
        if (!are_all_new || repeats_ids) && !self.confirm_partition(key, partition)
            || repeats_ids && !self.confirm_options(key, partition)
        {
            return false;
        }
        let is_any_new = fates.contains(&Ok(None));
        if is_any_new && !self.can_plan_writes() {
            return true;
        }
        let are_duplicates: Vec<_> = fates.iter().map(|fate| matches!(fate, Ok(Some(_)))).collect();
        if is_any_new {
            self.plan_pushed_batches(key, index, partition, part, known, &mut fates);
            push.parts[index] = PartState::Committing;
        } else {
            push.parts[index] = PartState::Done { number: self.cache[partition].number, messages: Vec::new() };
            push.left -= 1;
        }
        let repeated = part.batches.iter().zip(&are_duplicates).filter(|(_, is_duplicate)| **is_duplicate);
        self.counters.duplicates += repeated.map(|(batch, _)| u64::from(batch.count)).sum::<u64>();
        let log_start = self.cache[partition].log_start;
        let results = fates.into_iter().zip(are_duplicates).map(|(fate, is_duplicate)| {
            Ok(BatchOffsets { base: fate?.expect("it has been planned"), log_start, is_duplicate })
        });
        push.verdicts.0.insert(index, results.collect());
        false
    }

    /// How many messages of these batches would be appended.
    pub(crate) fn count_new_in_batches(&self, partition: PartitionSlot, batches: &[PushedBatch], known: &Known) -> u64 {
        let judged = batches.iter().zip(self.judge_in_turn(partition, batches, known));
        judged.filter(|(_, fate)| *fate == Ok(None)).map(|(batch, _)| u64::from(batch.count)).sum()
    }

    /// Judges each batch as if those before it that have passed were stored.
    fn judge_in_turn(&self, partition: PartitionSlot, batches: &[PushedBatch], mut known: &Known) -> Vec<Fate> {
        let (producers, lost_at) = (self.cache[partition].producers.known(), self.cached_writes_lost_at(partition));
        let mut passed = HashMap::<u64, Window>::default();
        let fates = batches.iter().map(|batch| {
            let (PushedBatch { count, producer, .. }, own_known) =
                (*batch, known.split_off(..batch.count as usize).expect("the batches make the part"));
            let behind_passed = producer.and_then(|producer| Some(passed.get(&producer.id)?.check(producer, count)));
            match (judge(producers, lost_at, *batch, Role::Outside), behind_passed) {
                (BatchDecision::Stored(base), _) => return Ok(Some(base)),
                (BatchDecision::Append, None) | (_, Some(Verdict::Next)) => {}
                (BatchDecision::Refuse(error), None) => return Err(error),
                (_, Some(Verdict::OldEpoch)) => return Err(PartitionError::OldEpoch),
                _ => return Err(PartitionError::OutOfOrder),
            }
            if let Some(producer) = producer {
                passed.entry(producer.id).or_default().insert(Entry { producer, count, base: 0, time_s: 0 });
            }
            // It may have been stored with transaction ids, before sequence numbers were checked.
            Ok(own_known[0].filter(|_| own_known.iter().all(Option::is_some)).map(|(offset, _)| offset))
        });
        fates.collect()
    }

    /// Adds the new batches to the segment that is being built for their partition, and gives them their offsets.
    fn plan_pushed_batches(
        &mut self,
        op: OpKey,
        index: usize,
        key: PartitionSlot,
        part: &PushPart,
        known: &Known,
        fates: &mut [Fate],
    ) {
        let (now_us, time_s) = (self.now_us(), self.now_s());
        let across_pushes = self.cache.queue_of(key).row.options.dedup_window_s > 0;
        self.begin_append(key, Format::Records, self.route_of(key));
        self.commits.extend_append(key, |append| {
            append.bytes.records_mut().reserve(part.records.bytes.len());
            let first = if across_pushes { 0 } else { append.ends.len() as u32 };
            let (mut messages, mut end) = (Vec::with_capacity(known.len()), 0);
            for (&PushedBatch { count, producer, time_max_ms, .. }, fate) in part.batches.iter().zip(fates) {
                let places = end..end + count as usize;
                end = places.end;
                if *fate != Ok(None) {
                    continue;
                }
                append.add_time(time_max_ms, now_us);
                let start = messages.len();
                messages.extend(places.map(|at| append.take_record(&part.records, at, known[at], first, now_us)));
                let (MessagePlan::New { offset: base }
                | MessagePlan::SegmentDuplicate { offset: base }
                | MessagePlan::StoredDuplicate { offset: base, .. }) = messages[start];
                if let Some(producer) = producer {
                    self.cache[key].producers.for_append().append(Entry { producer, count, base, time_s }, None);
                }
                *fate = Ok(Some(base));
            }
            append.planned_us = now_us;
            append.parts.push(PartPlan { op, part: index, messages });
        });
    }
}

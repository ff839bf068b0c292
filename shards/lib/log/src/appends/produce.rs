//! Produce: checks the sequence numbers of Kafka's batches, and adds the batches to segments.
//!
//! The batches for a partition wait in its produce queue, in the order of their arrival, and only the first may be planned. A batch
//! that the store has skipped gets its place back. So no batch overtakes another, whatever that one waits for.
//!
//! Only markers go before all others, because a queued batch may be waiting for the end of their transaction.
//!
//! A partition's producers are updated when a batch is planned. If its segment is not written, they are read again.

use std::collections::BTreeMap;

use queen_model::{
    id::PartitionId,
    kafka::{
        participation::{Marker, Transaction},
        producers::{Entry, Producers, Verdict},
        request::{BatchOffsets, PartitionError, PartitionKey, ProducePart, ProduceRequest, PushedBatch},
    },
    request::Answer,
    segment::Format,
    store::Load,
};

use super::{ProducerState, Sender, senders::Admissions};
use crate::{
    Core, Event, Feature, OpKey, PartitionSlot, Resolution, StepResult,
    rows::ReadFor,
    writes::{MessagePlan, PartPlan, Route},
};

/// The state of a produce request.
#[derive(Debug)]
pub(crate) struct ProduceOp {
    pub(crate) request: ProduceRequest,
    pub(crate) parts: Vec<BatchState>,
    pub(crate) sender: Sender,
}

/// What a batch is to its producer's transactions.
#[derive(Clone, Copy)]
pub(crate) enum Role {
    Outside,
    Inside(Transaction),
    End(Marker),
}

/// The state of one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchState {
    Queued,
    Committing,
    Done(Result<BatchOffsets, PartitionError>),
}

impl ProduceOp {
    pub(crate) fn new(request: ProduceRequest) -> Self {
        let sender = Admissions::of(&request).map_or(Sender::Plain, |it| Sender::Transactional(Box::new(it)));
        Self::of(request, sender)
    }

    pub(crate) fn of(request: ProduceRequest, sender: Sender) -> Self {
        Self { parts: vec![BatchState::Queued; request.parts.len()], request, sender }
    }

    pub(crate) fn has_markers(&self) -> bool {
        matches!(self.sender, Sender::Finisher(_))
    }

    /// The role of a batch, or what becomes of it if it has none: it waits for its admission, or is refused.
    fn role(&self, index: usize) -> Result<Role, BatchState> {
        match (&self.sender, self.request.parts[index].batch().is_transactional()) {
            (Sender::Finisher(markers), _) => Ok(Role::End(markers.marker)),
            (_, false) => Ok(Role::Outside),
            (Sender::Transactional(admissions), _) => {
                admissions.of_part(index).map(Role::Inside).ok_or(BatchState::Queued)
            }
            (Sender::Plain, _) => Err(BatchState::Done(Err(PartitionError::UnknownTransaction))),
        }
    }

    /// The place of a batch in its produce queue.
    fn place(&self, op: OpKey, part: usize) -> BatchKey {
        (self.request.parts[part].to.key, !self.has_markers(), op.serial(), part)
    }

    /// The answer as things stand. Batches without a result count as failed.
    pub(crate) fn answer(&self) -> Answer {
        self.answer_with(PartitionError::Unavailable)
    }

    /// The same after a commit that has failed, but may be stored.
    pub(crate) fn answer_in_doubt(&self) -> Answer {
        self.answer_with(PartitionError::InDoubt)
    }

    fn answer_with(&self, queued: PartitionError) -> Answer {
        let results = self.parts.iter().map(|state| match *state {
            BatchState::Queued => Err(queued),
            BatchState::Committing => Err(PartitionError::InDoubt),
            BatchState::Done(result) => result,
        });
        Answer::Produced(results.collect())
    }
}

/// A batch's partition, whether it is a client's, the serial number of its operation, and its place in the request.
type BatchKey = (PartitionKey, bool, u64, usize);

/// The batches that wait to be planned, in a queue for each partition.
#[derive(Debug, Default)]
pub(crate) struct ProduceQueues(BTreeMap<BatchKey, OpKey>);

impl ProduceQueues {
    pub(crate) fn enqueue(&mut self, op: OpKey, produce: &mut ProduceOp, part: usize) {
        queen_coop::spend_bytes(queen_coop::UNIT_BYTES / 4);
        produce.parts[part] = BatchState::Queued;
        self.0.insert(produce.place(op, part), op);
    }

    fn first(&self, partition: PartitionKey) -> Option<(OpKey, usize)> {
        let (&(of, .., part), &op) = self.0.range((partition, false, 0, 0)..).next()?;
        (of == partition).then_some((op, part))
    }
}

/// What becomes of a batch in a partition.
pub(crate) enum BatchDecision {
    Append,
    /// It is stored already: at this offset, or, if it is a marker, somewhere.
    Stored(u64),
    /// The transaction that it was admitted to is over.
    Late,
    Refuse(PartitionError),
}

/// `lost_at` is where the partition may last have lost batches that were acknowledged, or 0.
pub(crate) fn judge(producers: Option<&Producers>, lost_at: u64, batch: PushedBatch, role: Role) -> BatchDecision {
    let Some(producer) = batch.producer else { return BatchDecision::Append };
    let is_over = |serial| producers.is_some_and(|known| known.is_over(producer.id, serial));
    let verdict = || match producers {
        // Its predecessors will not come again, and librdkafka would give up for good.
        Some(known) if matches!(role, Role::Outside) && known.skips_lost(producer, lost_at) => Verdict::UnknownProducer,
        Some(known) => known.check(producer, batch.count),
        None => Verdict::UnknownProducer,
    };
    if let Role::End(marker) = role {
        return if is_over(marker.serial) { BatchDecision::Stored(0) } else { BatchDecision::Append };
    }
    match (verdict(), role) {
        (Verdict::Duplicate(base), _) => BatchDecision::Stored(base),
        (Verdict::OldEpoch, _) => BatchDecision::Refuse(PartitionError::OldEpoch),
        (_, Role::Inside(transaction)) if is_over(transaction.serial) => BatchDecision::Late,
        (Verdict::OutOfOrder, _) => BatchDecision::Refuse(PartitionError::OutOfOrder),
        (Verdict::UnknownProducer, _) if batch.has_predecessor => BatchDecision::Refuse(PartitionError::OutOfOrder),
        (_, Role::Outside) if producers.is_some_and(|known| known.open_serial(producer.id).is_some()) => {
            BatchDecision::Refuse(PartitionError::NotInTransaction)
        }
        (Verdict::Next | Verdict::UnknownProducer, _) => BatchDecision::Append,
    }
}

/// Whether the producers lack a batch or a marker that another broker has probably written.
fn seems_stale(producers: Option<&Producers>, part: &ProducePart, role: Role) -> bool {
    let open = || producers?.open_serial(part.batch().producer_id()?);
    match role {
        Role::Outside => false,
        Role::Inside(transaction) => open().is_some_and(|serial| serial != transaction.serial),
        Role::End(marker) => open() != Some(marker.serial),
    }
}

impl<F: Feature> Core<F> {
    pub(crate) fn step_produce(&mut self, key: OpKey, produce: &mut ProduceOp) -> StepResult {
        for index in 0..produce.parts.len() {
            let partition = produce.request.parts[index].to.key;
            if produce.parts[index] != BatchState::Queued || self.produce_queues.first(partition) != Some((key, index))
            {
                continue;
            }
            if !self.can_plan_writes() {
                return StepResult::Stalled;
            }
            produce.parts[index] = self.step_batch(key, produce, index);
            if produce.parts[index] != BatchState::Queued {
                self.dequeue(produce.place(key, index));
            }
        }
        let is_done = produce.parts.iter().all(|state| matches!(state, BatchState::Done(_)));
        if is_done { StepResult::Answer(produce.answer()) } else { StepResult::Pending }
    }

    /// Plans or answers the first batch in a produce queue, unless it has to wait.
    fn step_batch(&mut self, key: OpKey, produce: &mut ProduceOp, index: usize) -> BatchState {
        let (part, role) = match produce.role(index) {
            Ok(role) => (&produce.request.parts[index], role),
            Err(state) => return state,
        };
        let partition = match (self.make_partition(key, produce.request.tenant, &part.to), &produce.sender) {
            (Resolution::Found(partition), _) => partition,
            (Resolution::Pending, _) => return BatchState::Queued,
            (_, Sender::Finisher(markers)) if !self.confirm_gone(key, markers, &part.to) => return BatchState::Queued,
            (Resolution::Absent, _) => return BatchState::Done(Err(PartitionError::UnknownTopic)),
        };
        let route = self.route_of_batch(partition, role);
        if self.wait_for_segment(key, partition, Format::Batches, route) || self.read_log_end(key, partition) {
            return BatchState::Queued;
        }
        let row = &self.cache[partition];
        let (producer, count) = (part.batch().producer(), part.batch().count());
        let adds_partitions = matches!(role, Role::Inside(_))
            && produce.request.transaction.as_ref().is_some_and(|transaction| transaction.adds_partitions);
        let batch =
            PushedBatch { count, producer, has_predecessor: part.follows_another(adds_partitions), time_max_ms: None };
        let result = match judge(row.producers.known(), self.cached_writes_lost_at(partition), batch, role) {
            BatchDecision::Append => {
                // A read costs less than a commit that is skipped.
                if seems_stale(row.producers.known(), part, role) && !self.confirm_partition(key, partition) {
                    return BatchState::Queued;
                }
                self.plan_batch(key, index, partition, &mut produce.request.parts[index], role);
                return BatchState::Committing;
            }
            BatchDecision::Stored(base) => Ok(BatchOffsets { base, log_start: row.log_start, is_duplicate: true }),
            BatchDecision::Refuse(error) => Err(error),
            BatchDecision::Late => {
                if let Sender::Transactional(admissions) = &mut produce.sender
                    && admissions.revoke(index)
                {
                    self.ops.make_ready(key);
                    return BatchState::Queued;
                }
                Err(PartitionError::NotInTransaction)
            }
        };
        // No write will prove this verdict. It only counts if it rests on what is stored, by this broker or any other.
        if row.inflight.any() {
            self.cache[partition].inflight.reserve(key);
            self.await_appends(key, partition);
            return BatchState::Queued;
        }
        if !self.confirm_partition(key, partition) {
            return BatchState::Queued;
        }
        self.counters.duplicates += if result.is_ok() && !produce.has_markers() { part.batch().offsets() } else { 0 };
        BatchState::Done(result)
    }

    fn route_of_batch(&self, partition: PartitionSlot, role: Role) -> Route {
        if matches!(role, Role::End(_)) { Route::Plain } else { self.route_of(partition) }
    }

    /// Adds a batch to the segment that is being built for its partition.
    fn plan_batch(&mut self, op: OpKey, index: usize, key: PartitionSlot, part: &mut ProducePart, role: Role) {
        let (now_us, time_s, route) = (self.now_us(), self.now_s(), self.route_of_batch(key, role));
        if let Role::Inside(Transaction { serial, .. }) | Role::End(Marker { serial, .. }) = role
            && let Some(producer_id) = part.batch().producer_id()
        {
            // Its records must not share the fate of a later transaction.
            self.abort_abandoned(key, route, producer_id, |open| open.serial < serial);
        }
        self.begin_append(key, Format::Batches, route);
        self.commits.extend_append(key, |append| {
            let (base, producers) = (append.next(), &mut self.cache[key].producers);
            append.planned_us = now_us;
            append.parts.push(PartPlan { op, part: index, messages: vec![MessagePlan::New { offset: base }] });
            let transaction = match role {
                Role::End(marker) => return append.add_marker(&mut part.bytes, marker, producers.for_append(), time_s),
                Role::Inside(transaction) => Some(transaction),
                Role::Outside => None,
            };
            append.bytes.push_batch(&mut part.bytes);
            let batch = part.batch();
            append.batched += batch.offsets();
            append.time_max_ms = append.time_max_ms.max(Some(batch.time_max_ms()));
            match transaction {
                Some(_) => append.transactions.any = true,
                None => append.transactions.visibility.data_end = append.next(),
            }
            if let Some(producer) = batch.producer() {
                producers.for_append().append(Entry { producer, count: batch.count(), base, time_s }, transaction);
            }
        });
    }

    fn dequeue(&mut self, place: BatchKey) {
        if self.produce_queues.0.remove(&place).is_some()
            && let Some((next, _)) = self.produce_queues.first(place.0)
        {
            self.ops.make_ready(next);
        }
    }

    /// Refuses a batch, wherever it is in its produce queue.
    pub(crate) fn refuse_batch(&mut self, op: OpKey, produce: &mut ProduceOp, index: usize, error: PartitionError) {
        produce.parts[index] = BatchState::Done(Err(error));
        self.dequeue(produce.place(op, index));
    }

    /// Takes the batches of an operation that has ended out of their produce queues.
    pub(crate) fn produce_ended(&mut self, op: OpKey, produce: &ProduceOp) {
        (0..produce.parts.len()).for_each(|index| self.dequeue(produce.place(op, index)));
        self.events.push_back(Event::Ended(op, None));
        if let Sender::Finisher(markers) = &produce.sender {
            let is_marked = |part| matches!(part, &BatchState::Done(Ok(_) | Err(PartitionError::UnknownTopic)));
            self.events.push_back(Event::MarkersEnded(markers.id.clone(), produce.parts.iter().all(is_marked)));
        }
    }

    /// Reads what an append has to know: where the log ends, and the producers there. Returns whether the operation has
    /// to wait.
    pub(crate) fn read_log_end(&mut self, key: OpKey, partition: PartitionSlot) -> bool {
        let waits = self.reread_partition(key, partition, ReadFor::Append);
        let row = &self.cache[partition];
        let is_unread = matches!(row.producers, ProducerState::Unread);
        if is_unread && !row.stale {
            self.need(key, Load::Tails { partition: row.id, below: row.next });
        }
        waits || is_unread
    }

    /// Restores a partition's producers from the tails below an offset, if its log still ends there.
    pub(crate) fn tails_read(&mut self, id: PartitionId, below: u64, tails: &[Vec<u8>]) {
        let Some(key) = self.cache.partition_by_id(id) else { return };
        let row = &mut self.cache[key];
        if matches!(row.producers, ProducerState::Unread) && row.next == below && row.forgotten_by < self.jobs.current()
        {
            let producers = Producers::restore(tails);
            // Another broker may have written since the row was read, and compaction may have merged these tails away.
            let is_outdated = producers.first_open().unwrap_or(below) != row.stable();
            row.stale |= is_outdated && row.doubted_tails.replace(below) != Some(below);
            row.producers = ProducerState::Known(Box::new(producers));
            self.recount_partition(key);
        }
    }
}

#[cfg(feature = "invariants")]
impl ProduceQueues {
    /// Checks that exactly those batches of an operation are queued that wait to be planned. Returns their number.
    pub(crate) fn check(&self, op: OpKey, produce: &ProduceOp) -> usize {
        let mut queued = 0;
        for (index, state) in produce.parts.iter().enumerate() {
            let is_queued = self.0.contains_key(&produce.place(op, index));
            assert_eq!(is_queued, *state == BatchState::Queued, "a batch is queued until it is planned");
            queued += usize::from(is_queued);
        }
        queued
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether a batch of an operation stands behind one of another.
    pub(crate) fn is_behind_others(&self, op: OpKey, produce: &ProduceOp) -> bool {
        produce.request.parts.iter().zip(&produce.parts).any(|(part, state)| {
            *state == BatchState::Queued && self.first(part.to.key).is_some_and(|(first, _)| first != op)
        })
    }
}

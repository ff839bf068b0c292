//! Ack: applies the clients' acks to cursors.
//!
//! The acks of one request for the same partition and lease are decided together, in this order: does the cursor exist,
//! is the lease valid, where is each message. Then [`apply_acks`] computes the result, and a single cursor write stores
//! it.
//!
//! Compaction may remove a message while it is leased. Its ack succeeds, and it is neither retried nor dead-lettered.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    id::{LeaseId, PartitionId, message_id},
    record::{Record, encode},
    request::{Ack, AckRefusal, AckRequest, AckStatus, AckSuccess, Acked, Answer},
    row::{DeadLetter, Lease},
    spans::Spans,
    store::{KEEP_LEASE, LeaseWrite, Load},
};

use super::{AckSearch, AckTarget, Joiner, Retries, SharedAcks};
use crate::{
    Core, CursorKey, Feature, GroupSlot, OpKey, PartitionSlot, StepResult, Wait,
    groups::CursorState,
    meter::{HashMap, tick},
    ops::{AckGroup, AckOp, AckState, RequeueCause, RequeueOp},
    picker::{CursorUpdate, Limits, Position, apply_acks},
    reads::segment_at,
    rows::ReadFor,
    writes::WritePurpose,
};

/// The error of a dead letter whose acks have none.
pub(crate) const RETRIES_EXHAUSTED: &str = "Retries exhausted";

/// Where acks come from.
#[derive(Clone, Copy)]
pub(crate) enum AckOrigin<'a> {
    Request,
    /// A transaction that requires these leases.
    Transaction(&'a [Option<LeaseId>]),
}

/// The cursor that acks apply to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CursorRef {
    pub(crate) group: GroupSlot,
    pub(crate) partition: PartitionSlot,
    pub(crate) position: Position,
}

/// What acks for one cursor do.
pub(crate) enum AckDecision {
    /// Not known yet: rows are being read or written.
    Pending,
    /// They are refused, all for the same reason.
    Refused(AckRefusal),
    /// They change nothing. Has their results, by place in the request.
    Unchanged(Vec<(usize, Acked)>),
    /// They change the cursor.
    Write(Box<AckWrite>),
    /// They change a cursor whose leases are per message, or their results depend on its open write.
    Shared(Box<SharedAcks>),
}

/// The write of a cursor to which acks apply.
pub(crate) struct AckWrite {
    /// The cursor before.
    pub(crate) cursor: CursorRef,
    pub(crate) after: Position,
    pub(crate) lease: Option<LeaseWrite>,
    pub(crate) spans: Spans,
    pub(crate) dead: Vec<DeadLetter>,
    /// The results of the acks if it is written, by place in the request.
    pub(crate) results: Vec<(usize, Acked)>,
}

impl AckWrite {
    pub(crate) fn new(cursor: CursorRef, after: Position, lease: Option<LeaseWrite>) -> Self {
        Self { cursor, after, lease, spans: Spans::NONE, dead: Vec::new(), results: Vec::new() }
    }
}

impl AckOp {
    pub(crate) fn new(request: AckRequest) -> Self {
        let mut results = vec![None; request.acks.len()];
        let mut groups: Vec<AckGroup> = Vec::new();
        let mut places = HashMap::default();
        for (item, ack) in request.acks.iter().enumerate() {
            let (Some(partition), Some(_)) = (ack.partition, &ack.transaction_id) else {
                let refusal = ack.partition.map_or(AckRefusal::NoPartitionId, |_| AckRefusal::NoTransactionId);
                results[item] = Some(refused(refusal));
                continue;
            };
            let place = *places.entry((partition, ack.lease)).or_insert_with(|| {
                let (lease, state) = (ack.lease, AckState::Todo);
                groups.push(AckGroup { partition, lease, items: Vec::new(), state, search: None });
                groups.len() - 1
            });
            groups[place].items.push(item);
        }
        let unchecked = if request.clearance.is_limited() { groups.len() } else { 0 };
        Self { request, groups, results, unchecked, retries: Retries::default() }
    }

    /// The answer if the store is unavailable. Acks that have no result yet are refused.
    pub(crate) fn unavailable(&self) -> Vec<Acked> {
        self.results.iter().cloned().map(|result| result.unwrap_or_else(|| refused(AckRefusal::Unavailable))).collect()
    }
}

fn refused(refusal: AckRefusal) -> Acked {
    Acked { result: Err(refusal), lease_released: false }
}

impl<F: Feature> Core<F> {
    pub(crate) fn step_ack(&mut self, key: OpKey, ack: &mut AckOp) -> StepResult {
        if !ack.retries.is_due(self.mono_us) {
            return StepResult::Pending;
        }
        if let Some(step) = self.check_acked_queues(key, ack) {
            return step;
        }
        let (mut stalled, mut renewed) = (false, Vec::new());
        for index in 0..ack.groups.len() {
            if ack.groups[index].state == AckState::Todo && self.step_ack_group(key, ack, index, &mut renewed) {
                // The batch is full for the others too, and deciding them may copy their messages.
                stalled = true;
                break;
            }
        }
        self.renew_other_partitions(ack.request.tenant, renewed);
        if ack.groups.iter().all(|group| group.state == AckState::Done) {
            let results = std::mem::take(&mut ack.results).into_iter();
            return StepResult::Answer(Answer::Acked(
                results.map(|result| result.expect("every group is done")).collect(),
            ));
        }
        if stalled { self.ops.unfinished(key) } else { StepResult::Pending }
    }

    /// Processes one group of acks. Returns whether it only needs room in the next batch.
    fn step_ack_group(&mut self, key: OpKey, ack: &mut AckOp, index: usize, renewed: &mut Vec<LeaseId>) -> bool {
        let mut decision = self.decide_acks(key, ack, index, AckOrigin::Request);
        if self.terms(key).is_some_and(|terms| terms.is_repeat) {
            let group = &mut ack.groups[index];
            // A repeat names its lease, so only this takes it away.
            if decision.lacks_lease() && group.lease.take().is_some() {
                group.search = None;
                decision = self.decide_acks(key, ack, index, AckOrigin::Request);
            }
            if ack.groups[index].lease.is_none() {
                decision = decision.into_confirmation(&ack.request.acks);
            }
        }
        match decision {
            AckDecision::Pending => {}
            AckDecision::Refused(refusal) => refuse_all(ack, index, refusal),
            AckDecision::Unchanged(results) => {
                for (item, result) in results {
                    ack.results[item] = Some(result);
                }
                ack.groups[index].state = AckState::Done;
            }
            AckDecision::Write(_) | AckDecision::Shared(_) if !self.can_plan_writes() => return true,
            AckDecision::Shared(acks) if self.await_cursor_turn(key, acks.cursor.group, acks.cursor.partition) => {}
            AckDecision::Shared(mut acks) => {
                let joiner = Joiner::Acks { op: key, group: index, results: std::mem::take(&mut acks.results) };
                let (cursor, letters) = ((acks.cursor.group, acks.cursor.partition), std::mem::take(&mut acks.letters));
                let (.., write) = self.join_write(cursor, joiner, letters);
                write.frees_messages |= acks.apply(&mut write.ledger);
                ack.groups[index].state = AckState::Committing;
            }
            AckDecision::Write(mut write) => {
                renewed.extend(self.renew_with(&mut write));
                let purpose = WritePurpose::Ack { op: key, group: index, results: write.results };
                let AckWrite { cursor, after, lease, dead, .. } = *write;
                self.counters.dead += dead.len() as u64;
                let expect = Some(cursor.position.version);
                let tag = self.plan_cursor(cursor.group, cursor.partition, expect, after, lease, purpose);
                self.commits.add_letters(tag, dead);
                ack.groups[index].state = AckState::Committing;
            }
        }
        false
    }

    /// Decides what one group of acks does. Writes nothing.
    pub(crate) fn decide_acks(
        &mut self,
        key: OpKey,
        ack: &mut AckOp,
        index: usize,
        origin: AckOrigin<'_>,
    ) -> AckDecision {
        let (id, lease) = (ack.groups[index].partition, ack.groups[index].lease);
        let may_join = matches!(origin, AckOrigin::Request);
        let cursor = match self.find_cursor(key, ack.request.tenant, &ack.request.group, id, may_join) {
            Ok(Some(cursor)) => cursor,
            Ok(None) => return AckDecision::Pending,
            Err(refusal) => return AckDecision::Refused(refusal),
        };
        let CursorRef { group, partition, position } = cursor;
        if self.are_acks_shared(cursor) {
            return match self.decide_shared_acks(key, (ack, index), cursor, origin) {
                None => AckDecision::Pending,
                Some(acks) if acks.changes_nothing() && !self.is_open(group, partition) => {
                    AckDecision::Unchanged(acks.results)
                }
                Some(acks) => AckDecision::Shared(Box::new(acks)),
            };
        }
        let live = if ack.retries.is_late() { position.lease } else { position.live_lease(self.now_us()) };
        let lacks_lease = lease.is_some_and(|named| named.is_none() || live.map(|lease| lease.id) != named);
        let lacks_run = live.is_none() && position.next >= position.run_end;
        if (lacks_lease || lacks_run) && self.may_cursor_be_old(key, group, partition) {
            // Another broker may have delivered the messages since the cursor was read.
            self.need(key, self.row_load(id, ReadFor::Group(&ack.request.group)));
            return AckDecision::Pending;
        }
        if lacks_lease {
            return AckDecision::Refused(AckRefusal::Lease);
        }
        let Some(found) = self.find_targets(key, ack, index, cursor) else { return AckDecision::Pending };
        let acks: Vec<(u64, AckStatus)> = found
            .iter()
            .filter_map(|(item, found)| match found {
                AckTarget::InRun(offset) => Some((*offset, ack.request.acks[*item].status)),
                AckTarget::Passed | AckTarget::Removed | AckTarget::NotFound => None,
            })
            .collect();
        if acks.is_empty() {
            let results =
                found.iter().map(|&(item, found)| (item, without_change(ack.request.acks[item].status, found)));
            return AckDecision::Unchanged(results.collect());
        }
        let queue = &self.cache.queue_of(partition).row.options;
        let update = apply_acks(&position, position.retry_limit(Limits::of(queue), &acks), &acks);
        // Whoever asks for a dead letter gets one, even if the queue keeps none of its own accord.
        let is_asked_for = |offset: &u64| acks.contains(&(*offset, AckStatus::Dead));
        let keeps_dead = queue.keeps_dead_letters();
        if update.dead.is_some_and(|offset| !is_asked_for(&offset)) && !self.confirm_options(key, partition) {
            return AckDecision::Pending;
        }
        if update.dead.is_some() {
            self.groups[group].cursor(partition).suspects_end = 0;
        }
        let (row, reader) = (&self.cache[partition], Some(&*self.groups[group].name));
        // Markers and aborted records behind the last message that is done must not count as pending.
        let next = row.past_gaps_for(update.next, reader);
        let passed = row.count_messages_for(position.next..update.next, reader);
        // The acks of removed messages may still come, and the last one has to find its place in the run.
        let next = if !update.released && row.has_hole_in(update.next..next) { update.next } else { next };
        let kept_letter = ack.groups[index].search.as_mut().and_then(|search| search.letters.pop());
        let dead =
            match update.dead.filter(|offset| (keeps_dead || is_asked_for(offset)) && row.hole(*offset).is_none()) {
                None => None,
                Some(offset) if kept_letter.as_ref().is_some_and(|letter| letter.offset == offset) => kept_letter,
                Some(offset) => match self.dead_letter(key, ack, &found, cursor, offset) {
                    Some(letter) => Some(letter),
                    None => return AckDecision::Pending,
                },
            };
        let results = self.ack_results(ack, &found, cursor, &update, live.is_some(), dead.is_some());
        let after = Position {
            version: self.new_version(),
            next,
            run_end: position.run_end.max(next),
            lease: None,
            failures: self.with_delay(cursor, &update, &ack.request.acks, &found),
            consumed: position.consumed + passed,
        };
        let lease = position.lease.filter(|_| !update.released).map(kept);
        AckDecision::Write(Box::new(AckWrite {
            dead: Vec::from_iter(dead),
            results,
            ..AckWrite::new(cursor, after, lease)
        }))
    }

    /// Finds a group's cursor in a partition of a tenant. Returns `None` while it is being read or written.
    pub(crate) fn cursor_of(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        group: &Arc<str>,
        id: PartitionId,
    ) -> Result<Option<CursorRef>, AckRefusal> {
        self.find_cursor(key, tenant, group, id, false)
    }

    /// The same. With `may_join`, it is also returned while it has an [open](Self::is_open) write.
    pub(crate) fn find_cursor(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        group: &Arc<str>,
        id: PartitionId,
        may_join: bool,
    ) -> Result<Option<CursorRef>, AckRefusal> {
        let purpose = ReadFor::Group(group);
        if self.is_absent(key, &Load::PartitionById(id)) {
            return Err(AckRefusal::NoConsumer);
        }
        let Some(partition) = self.cache.partition_by_id(id) else {
            self.need(key, self.row_load(id, purpose));
            return Ok(None);
        };
        if self.reread_partition(key, partition, purpose) {
            return Ok(None);
        }
        let queue = self.cache[partition].queue;
        if self.cache[queue].row.tenant != tenant {
            // The same answer as for a partition that does not exist: a tenant must not learn about another tenant's
            // partitions.
            return Err(AckRefusal::NoConsumer);
        }
        let Some(group) = self.resolve_group(key, queue, group) else { return Ok(None) };
        let state = self.groups[group].cursor_state(partition);
        let may_join = may_join && matches!(state, CursorState::Row(_));
        if self.groups[group].is_busy(partition) && !(may_join && self.is_open(group, partition)) {
            self.ops.wait(key, Wait::Cursor(group, partition));
            return Ok(None);
        }
        match state {
            CursorState::Row(position) => Ok(Some(CursorRef { group, partition, position })),
            // Another broker may have created it since.
            _ if self.may_cursor_be_old(key, group, partition) => {
                self.need(key, self.row_load(id, purpose));
                Ok(None)
            }
            CursorState::Absent { .. } => Err(AckRefusal::NoConsumer),
            CursorState::Unread => {
                self.need(key, self.cursor_load(group, partition));
                Ok(None)
            }
        }
    }

    /// Finds the messages of one group of acks, each with the ack's place in the request. Returns `None` while something is
    /// being read.
    fn find_targets(
        &mut self,
        key: OpKey,
        ack: &mut AckOp,
        index: usize,
        CursorRef { group, partition, position }: CursorRef,
    ) -> Option<Vec<(usize, AckTarget)>> {
        let AckGroup { items, search: known, .. } = &mut ack.groups[index];
        let id = |&item: &usize| ack.request.acks[item].transaction_id.as_deref().expect("it is in a group");
        let ids: Vec<&str> = items.iter().map(id).collect();
        let search = AckSearch::resume(known, ids.len(), &position, &self.groups[group].name);
        if !self.search_acked(key, search, &ids, partition, &position) {
            return None;
        }
        if search.has_unknown_id() {
            // Another broker may have stored the messages, or delivered them, since the rows were read.
            let is_cursor_confirmed = self.confirm_cursor(key, group, partition);
            if !self.confirm_partition(key, partition) || !is_cursor_confirmed {
                *known = None;
                return None;
            }
        }
        Some(items.iter().copied().zip(search.targets(&position)).collect())
    }

    fn dead_letter(
        &mut self,
        key: OpKey,
        ack: &AckOp,
        found: &[(usize, AckTarget)],
        cursor: CursorRef,
        offset: u64,
    ) -> Option<DeadLetter> {
        let row = &self.cache[cursor.partition];
        if row.segment(offset).is_none() {
            let load = segment_at(row.id, offset);
            self.need_in_turn(key, load);
            return None;
        }
        let error = |ack: &Ack| ack.error.as_deref().filter(|error| !error.is_empty()).map(str::to_owned);
        let own = found.iter().filter(|(_, found)| *found == AckTarget::InRun(offset));
        let own = own.map(|(item, _)| &ack.request.acks[*item]).find_map(error);
        let error = own.or_else(|| found.iter().map(|(item, _)| &ack.request.acks[*item]).find_map(error));
        let error = error.unwrap_or_else(|| RETRIES_EXHAUSTED.to_owned());
        Some(self.letter_of((cursor.group, cursor.partition), offset, cursor.position.failures.of(offset), error))
    }

    /// The dead letter of a cached message.
    pub(crate) fn letter_of(
        &mut self,
        (group, partition): CursorKey,
        offset: u64,
        retries: i64,
        error: String,
    ) -> DeadLetter {
        let id = self.new_id();
        let row = &self.cache[partition];
        let segment = &row.segment(offset).expect("the caller has checked").segment;
        let stored = segment.record(offset);
        let mut record = Vec::with_capacity(stored.payload.len() + 64);
        // If it is put back, that is a push of its own time.
        encode(&mut record, &Record { time_ms: None, ..stored });
        let transaction_id = match stored.id {
            Some(own) => String::from_utf8_lossy(own).into_owned(),
            None => message_id(row.number, offset, segment.stamp_at(offset)).to_string(),
        };
        let (group, queue) = (Arc::clone(&self.groups[group].name), self.cache.queue_of(partition));
        let encrypted_in = (queue.may_be_encrypted || self.encrypts(&queue.row)).then_some(queue.row.id);
        DeadLetter { id, partition: row.id, offset, group, transaction_id, error, retries, record, encrypted_in }
    }

    fn ack_results(
        &self,
        ack: &AckOp,
        found: &[(usize, AckTarget)],
        cursor: CursorRef,
        update: &CursorUpdate,
        was_live: bool,
        kept_letter: bool,
    ) -> Vec<(usize, Acked)> {
        let conflates = self.groups[cursor.group].row.as_ref().is_some_and(|row| row.conflation);
        let (row, reader) = (&self.cache[cursor.partition], Some(&*self.groups[cursor.group].name));
        let skipped_before = |offset| row.count_messages_for(cursor.position.next..offset, reader);
        let results = found.iter().map(|&(item, found)| {
            tick();
            let status = ack.request.acks[item].status;
            let result = match found {
                AckTarget::InRun(offset) => Acked {
                    result: Ok(AckSuccess {
                        noop: false,
                        dead: kept_letter && update.dead == Some(offset),
                        conflated: (conflates && status == AckStatus::Completed).then(|| skipped_before(offset)),
                    }),
                    lease_released: was_live && update.released,
                },
                AckTarget::Passed | AckTarget::Removed | AckTarget::NotFound => without_change(status, found),
            };
            (item, result)
        });
        results.collect()
    }

    /// Ends a lease without an ack, if it still exists.
    pub(crate) fn step_requeue(&mut self, key: OpKey, op: &mut RequeueOp) -> StepResult {
        let &mut RequeueOp { tenant, ref group, lease, ref mut partitions, cause } = op;
        let mut remaining = Vec::new();
        // Another broker may have granted the lease since its cursors were read.
        let is_foreign = !self.leases.knows(lease);
        for id in std::mem::take(partitions) {
            match self.find_cursor(key, tenant, group, id, true) {
                Err(_) => {}
                Ok(None) => remaining.push(id),
                Ok(Some(cursor)) if is_foreign && self.reread_if_old(key, cursor) => {
                    remaining.push(id);
                }
                Ok(Some(cursor)) if self.are_acks_shared(cursor) => {
                    remaining.extend((!self.requeue_spans(key, cursor, lease, cause)).then_some(id));
                }
                Ok(Some(cursor)) if cursor.position.lease.map(|lease| lease.id) != Some(lease) => {}
                Ok(Some(_)) if !self.can_plan_writes() => remaining.push(id),
                Ok(Some(CursorRef { group, partition, position })) => {
                    let ended = if cause == RequeueCause::Abandoned { position.expired() } else { position };
                    let after = Position { version: self.new_version(), lease: None, ..ended };
                    self.plan_cursor(
                        group,
                        partition,
                        Some(position.version),
                        after,
                        None,
                        WritePurpose::Internal { op: key },
                    );
                    // Checked again when the write is done. The lease is gone by then.
                    self.ops.wait(key, Wait::Cursor(group, partition));
                    remaining.push(id);
                }
            }
        }
        *partitions = remaining;
        if partitions.is_empty() { StepResult::Answer(Answer::Acked(Vec::new())) } else { self.ops.unfinished(key) }
    }
}

fn refuse_all(ack: &mut AckOp, index: usize, refusal: AckRefusal) {
    for &item in &ack.groups[index].items {
        ack.results[item] = Some(refused(refusal));
    }
    ack.groups[index].state = AckState::Done;
}

/// The write that leaves a lease as it is.
pub(crate) fn kept(lease: Lease) -> LeaseWrite {
    LeaseWrite { id: lease.id, floor_us: lease.until_us, for_us: KEEP_LEASE, length_us: lease.length_us }
}

/// The result of an ack that does not change the cursor.
fn without_change(status: AckStatus, found: AckTarget) -> Acked {
    match (found, status) {
        (AckTarget::Passed, AckStatus::Completed) | (AckTarget::Removed, _) => {
            Acked { result: Ok(AckSuccess { noop: true, ..AckSuccess::default() }), lease_released: false }
        }
        (AckTarget::Passed, _) => refused(AckRefusal::Committed),
        (AckTarget::InRun(_) | AckTarget::NotFound, _) => refused(AckRefusal::Unresolvable),
    }
}

//! Ends a lease that any broker may have granted, and makes a dead letter of its first unfinished message if asked to.
//!
//! The letter is part of the write that ends the lease in its partition, so only one of several requests can make it. That
//! partition comes last. A request that finds any of the lease therefore finds that partition too, and chooses no other.

use std::ops::Range;

use queen_model::{
    leases::{LeaseKey, Revocation, Revoked},
    request::{Answer, Failure},
    row::DeadLetter,
    spans::{Hold, Span},
};

use super::{CursorRef, Joiner};
use crate::{
    Core, Feature, OpKey, StepResult, Wait,
    meter::tick,
    ops::AckState,
    picker::{Position, Settlement},
    reads::segment_at,
    writes::WritePurpose,
};

/// The error of such a dead letter.
const RELEASED: &str = "An operator released the lease and gave the message up";

/// The state of a revocation.
#[derive(Debug)]
pub(crate) struct RevokeOp {
    request: Revocation,
    /// For each of its partitions: how far it is, and what its write does.
    parts: Vec<(AckState, Revoked)>,
}

/// Why a partition's write cannot be planned.
enum Hindrance {
    /// Rows are being read or written.
    Pending,
    /// The next batch is full.
    NoRoom,
    /// The message for the dead letter is damaged, or its bucket is away.
    Unreadable,
}

impl RevokeOp {
    pub(crate) fn new(mut request: Revocation) -> Self {
        if let Some(at) = request.partitions.iter().position(|&id| Some(id) == request.letter_in) {
            request.partitions[at..].rotate_left(1);
        }
        Self { parts: vec![(AckState::Todo, Revoked::default()); request.partitions.len()], request }
    }

    /// Notes the outcome of the write in one of its partitions.
    pub(crate) fn written(&mut self, part: usize, state: AckState) {
        self.parts[part].0 = state;
    }

    /// The number of its writes that are planned or in commit.
    #[cfg(feature = "invariants")]
    pub(crate) fn committing(&self) -> usize {
        self.parts.iter().filter(|(state, _)| *state == AckState::Committing).count()
    }

    fn is_done_below(&self, part: usize) -> bool {
        self.parts[..part].iter().all(|(state, _)| *state == AckState::Done)
    }

    fn sum(&self) -> Revoked {
        self.parts.iter().fold(Revoked::default(), |sum, (_, part)| Revoked {
            partitions: sum.partitions + part.partitions,
            messages: sum.messages + part.messages,
            dead_offset: sum.dead_offset.or(part.dead_offset),
        })
    }
}

impl<F: Feature> Core<F> {
    pub(crate) fn step_revoke(&mut self, key: OpKey, op: &mut RevokeOp) -> StepResult {
        for part in 0..op.parts.len() {
            tick();
            let wants_letter = op.request.letter_in == Some(op.request.partitions[part]);
            if op.parts[part].0 != AckState::Todo || wants_letter && !op.is_done_below(part) {
                continue;
            }
            match self.plan_revocation((key, part), &op.request, wants_letter) {
                Ok(Some(revoked)) => op.parts[part] = (AckState::Committing, revoked),
                Ok(None) => op.parts[part] = (AckState::Done, Revoked::default()),
                Err(Hindrance::Pending) => {}
                Err(Hindrance::NoRoom) => return self.ops.unfinished(key),
                Err(Hindrance::Unreadable) => {
                    let reason = "the message cannot be read, so it has not become a dead letter";
                    return StepResult::Answer(Answer::Failed(Failure::Unavailable(reason.into())));
                }
            }
        }
        if op.is_done_below(op.parts.len()) {
            StepResult::Answer(Answer::Revoked(op.sum()))
        } else {
            StepResult::Pending
        }
    }

    /// Plans the write in one partition, and returns what that does. `None` if the lease is not there.
    fn plan_revocation(
        &mut self,
        (key, part): (OpKey, usize),
        request: &Revocation,
        wants_letter: bool,
    ) -> Result<Option<Revoked>, Hindrance> {
        let Ok(cursor) = self.find_cursor(key, request.tenant, &request.group, request.partitions[part], true) else {
            return Ok(None);
        };
        let cursor = cursor.ok_or(Hindrance::Pending)?;
        if self.reread_if_old(key, cursor) || wants_letter && !self.confirm_partition(key, cursor.partition) {
            Err(Hindrance::Pending)
        } else if self.are_acks_shared(cursor) {
            self.revoke_spans((key, part), cursor, request.lease, wants_letter)
        } else if cursor.position.lease.is_some_and(|lease| lease.id == request.lease.id) {
            self.revoke_run((key, part), cursor, wants_letter).map(Some)
        } else {
            Ok(None)
        }
    }

    fn revoke_run(
        &mut self,
        (key, part): (OpKey, usize),
        cursor: CursorRef,
        wants_letter: bool,
    ) -> Result<Revoked, Hindrance> {
        let CursorRef { group, partition, position } = cursor;
        let run = position.next..position.run_end;
        let dead_offset = if wants_letter { self.first_delivered(key, cursor, run.clone())? } else { None };
        if !self.can_plan_writes() {
            return Err(Hindrance::NoRoom);
        }
        let mut after = Position { version: self.new_version(), lease: None, ..position };
        if let Some(offset) = dead_offset {
            let (row, reader) = (&self.cache[partition], Some(&*self.groups[group].name));
            after.next = row.past_gaps_for(offset + 1, reader);
            after.run_end = run.end.max(after.next);
            after.failures = position.failures_at(after.next);
            after.consumed += row.count_messages_for(run.start..offset + 1, reader);
            self.counters.dead += 1;
            self.groups[group].cursor(partition).suspects_end = 0;
        }
        let letter = dead_offset.map(|offset| self.released_letter(cursor, offset, position.failures.of(offset)).0);
        let purpose = WritePurpose::Ack { op: key, group: part, results: Vec::new() };
        let tag = self.plan_cursor(group, partition, Some(position.version), after, None, purpose);
        self.commits.add_letters(tag, letter);
        Ok(Revoked { partitions: 1, messages: run.end.saturating_sub(run.start), dead_offset })
    }

    fn revoke_spans(
        &mut self,
        (key, part): (OpKey, usize),
        cursor: CursorRef,
        lease: LeaseKey,
        wants_letter: bool,
    ) -> Result<Option<Revoked>, Hindrance> {
        let CursorRef { group, partition, .. } = cursor;
        let created_us = self.cache.queue_of(partition).row.created_us;
        let is_meant = |span: &Span| matches!(span.hold, Hold::Leased(own) if LeaseKey::of(own, created_us) == lease);
        let held: Vec<_> = self.ledger(group, partition).spans().iter().copied().filter(is_meant).collect();
        if held.is_empty() {
            // An open write that ends the lease may yet fail.
            if self.is_open(group, partition) && self.groups[group].spans.get(partition).iter().any(|it| is_meant(&it))
            {
                self.ops.wait(key, Wait::Cursor(group, partition));
                return Err(Hindrance::Pending);
            }
            return Ok(None);
        }
        let first = held.iter().filter(|_| wants_letter).find_map(|span| {
            self.first_delivered(key, cursor, span.from..span.to).map(|offset| offset.zip(Some(span))).transpose()
        });
        let first = first.transpose()?;
        if !self.can_plan_writes() {
            return Err(Hindrance::NoRoom);
        }
        let dead = first.map(|(offset, span)| {
            let (letter, end) = self.released_letter(cursor, offset, span.failures.into());
            (letter, offset..end.min(span.to))
        });
        let (letter, dead) = dead.unzip();
        let joiner = Joiner::Acks { op: key, group: part, results: Vec::new() };
        let (.., write) = self.join_write((group, partition), joiner, Vec::from_iter(letter));
        write.frees_messages = true;
        dead.into_iter().for_each(|offsets| write.ledger.settle(offsets, Settlement::Done));
        write.ledger.revoke(is_meant);
        let messages = held.iter().map(|span| span.to - span.from).sum();
        Ok(Some(Revoked { partitions: 1, messages, dead_offset: first.map(|(offset, _)| offset) }))
    }

    /// The first of these leased offsets whose message the consumer has got, and which is still stored. It is then cached.
    fn first_delivered(
        &mut self,
        key: OpKey,
        cursor: CursorRef,
        offsets: Range<u64>,
    ) -> Result<Option<u64>, Hindrance> {
        self.cache.expire(cursor.partition, self.mono_us);
        let (row, group) = (&self.cache[cursor.partition], &self.groups[cursor.group]);
        let mut stored = offsets.start.max(row.log_start)..offsets.end;
        let past_gaps = |offset| row.past_gaps_for(offset, Some(&group.name));
        let first = if group.row.as_ref().is_some_and(|row| row.conflation) {
            stored.rfind(|&offset| past_gaps(offset) == offset)
        } else {
            Some(past_gaps(stored.start)).filter(|offset| stored.contains(offset))
        };
        let Some(missing) = first.filter(|&offset| row.segment(offset).is_none()) else { return Ok(first) };
        let load = segment_at(row.id, missing);
        if self.obstacle(key, &load).is_some() {
            return Err(Hindrance::Unreadable);
        }
        self.need(key, load);
        Err(Hindrance::Pending)
    }

    /// The dead letter of a cached message, and the offset after it. A batch that cannot be decoded has one for all its records.
    fn released_letter(&mut self, cursor: CursorRef, offset: u64, retries: i64) -> (DeadLetter, u64) {
        let segment = self.cache[cursor.partition].segment(offset).expect("the caller has checked").segment.clone();
        let cursor = (cursor.group, cursor.partition);
        match segment.unreadable() {
            Some(_) => (self.letter_of_unreadable(cursor, &segment), segment.next()),
            None => (self.letter_of(cursor, offset, retries, RELEASED.to_owned()), offset + 1),
        }
    }
}

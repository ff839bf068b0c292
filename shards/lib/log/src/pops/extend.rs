//! Extends or ends a lease. The store extends runs, and then a [shared write](super::shared::write) does so for spans.

use std::{
    ops::ControlFlow::{self, Break, Continue},
    sync::Arc,
};

use queen_model::{
    id::LeaseId,
    request::{Answer, ExtendRequest, Extended},
    row::{CursorRow, Lease},
    spans::{Hold, Span},
    store::{Admin, CursorName, Load, Work},
};

use super::CursorRef;
use crate::{Core, Feature, Job, Kind, OpKey, StepResult, groups::CursorState, ops::RequeueCause};

/// The state of an extension in spans.
#[derive(Debug)]
pub(crate) struct SpanExtension {
    request: ExtendRequest,
    /// The store's time from which the new duration counts.
    from_us: i64,
    left: Vec<CursorName>,
    answer: Extended,
}

impl SpanExtension {
    pub(crate) fn new(request: ExtendRequest, from_us: i64, left: Vec<CursorName>, of_runs: Extended) -> Self {
        Self { request, from_us, left, answer: of_runs }
    }
}

impl<F: Feature> Core<F> {
    /// Has the store extend a lease, or continues without it if all of the lease is known to be in spans.
    pub(crate) fn step_extend(
        &mut self,
        key: OpKey,
        extend: &ExtendRequest,
        read: Option<&[CursorName]>,
    ) -> ControlFlow<StepResult, SpanExtension> {
        let nothing = Extended { renewed: 0, until_us: None };
        let Some(lease) = extend.lease.filter(|_| read.is_none_or(|cursors| !cursors.is_empty())) else {
            return Break(StepResult::Answer(Answer::Extended(nothing)));
        };
        let for_us = i64::try_from(extend.seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000);
        let among = self.leases.cursors(lease);
        if extend.clearance.is_limited() {
            let known = read.unwrap_or(&among);
            if known.is_empty() {
                self.read_own(key, Load::Lease { tenant: extend.tenant, lease, among });
                return Break(StepResult::Pending);
            }
            let cursors = known.iter().map(|(partition, group)| (*partition, &**group));
            if let Some(step) = self.check_leased(key, extend.tenant, cursors, &extend.clearance) {
                return Break(step);
            }
        }
        if !among.is_empty() && among.iter().all(|cursor| self.is_in_spans(lease, cursor)) {
            return Continue(SpanExtension::new(extend.clone(), self.now_us(), among, nothing));
        }
        self.start(Job::Extend(key), Work::Admin(Admin::Extend { tenant: extend.tenant, lease, among, for_us }));
        Break(StepResult::Pending)
    }

    /// Caches the cursors whose runs the store has extended, and goes on with those that have spans.
    pub(crate) fn runs_extended(&mut self, key: OpKey, now_us: i64, cursors: Vec<CursorRow>) {
        self.read_clock(now_us);
        if let Some(Kind::Extend(ExtendRequest { lease: Some(lease), .. }, _)) = self.ops.get(key).map(|op| &op.kind) {
            self.leases.add(*lease, None, cursors.iter().map(|row| (row.partition, Arc::clone(&row.group))));
        }
        let (cursors, shared): (Vec<_>, Vec<_>) = cursors.into_iter().partition(|row| row.spans.is_none());
        let (latest_us, job) = (self.clock.latest_us(self.mono_us), self.jobs.current());
        for row in &cursors {
            let Some(partition) = self.cache.partition_by_id(row.partition) else {
                self.room.note_uncached_extension(self.jobs.last());
                continue;
            };
            let group = self.group_of(self.cache[partition].queue, &row.group);
            self.note_cursor_write(group, partition);
            let is_outdated = job <= self.groups[group].changed_by;
            let cursor = self.groups[group].cursor(partition);
            if cursor.busy {
                continue;
            }
            if cursor.confirmed_by > job || is_outdated {
                // It was written meanwhile, before or after the extension.
                cursor.state = CursorState::Unread;
            } else {
                self.groups[group].read_cursor(partition, row, latest_us, job);
            }
            self.evaluate(group, partition);
        }
        let leases = cursors.iter().filter_map(|row| row.lease);
        let until_us = leases.map(|lease| lease.shortened(latest_us).until_us).min();
        let renewed = u32::try_from(cursors.len()).unwrap_or(u32::MAX);
        let (of_runs, now_us) = (Extended { renewed, until_us }, self.now_us());
        match self.ops.get(key).map(|op| &op.kind) {
            Some(Kind::Extend(request, _)) if !shared.is_empty() => {
                let left = shared.into_iter().map(|row| (row.partition, row.group)).collect();
                self.ops[key].kind =
                    Kind::ExtendSpans(SpanExtension::new(request.clone(), now_us, left, of_runs).into());
                self.ops.make_ready(key);
            }
            _ => self.finish(key, Answer::Extended(of_runs)),
        }
    }

    /// Whether a lease is in the cached spans of a cursor. It never becomes a run again.
    pub(crate) fn is_in_spans(&self, lease: LeaseId, (partition, group): &CursorName) -> bool {
        let Some(partition) = self.cache.partition_by_id(*partition) else { return false };
        let Some(&group) = self.cache.queue_of(partition).groups.get(group) else { return false };
        let spans = self.groups[group].spans.get(partition);
        !spans.is_none() && self.decoded.decode(&spans).iter().any(|span| span.hold.lease_id() == Some(lease))
    }

    pub(crate) fn step_extend_spans(&mut self, key: OpKey, op: &mut SpanExtension) -> StepResult {
        let SpanExtension { request, from_us, left, answer } = op;
        let for_us = i64::try_from(request.seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000);
        // The store's clock may have been set back.
        *from_us = self.now_us().min(*from_us);
        let id = request.lease.expect("it has cursors");
        let wanted = Lease { id, until_us: from_us.saturating_add(for_us), length_us: Some(for_us) };
        left.retain(|(partition, group)| {
            let cursor = match self.find_cursor(key, request.tenant, group, *partition, true) {
                Ok(Some(cursor)) => cursor,
                Ok(None) => return true,
                Err(_) => return false,
            };
            let CursorRef { group, partition, .. } = cursor;
            let stored = self.decoded.decode(&self.groups[group].spans.get(partition));
            let stored = stored.iter().find_map(|span| span.hold.live_lease(*from_us).filter(|lease| lease.id == id));
            if let Some(Lease { until_us, .. }) = stored.filter(|lease| lease.until_us >= wanted.until_us) {
                if self.reread_if_old(key, cursor) {
                    return true;
                }
                answer.renewed += 1;
                answer.until_us = Some(answer.until_us.map_or(until_us, |other_us| other_us.min(until_us)));
                return false;
            }
            // An open write that ends the lease may yet fail.
            let is_stored = stored.is_some() && self.is_open(group, partition);
            if !is_stored && self.ledger(group, partition).live_lease(id, *from_us).is_none() {
                return !self.confirm_rows(key, cursor);
            }
            if self.can_plan_writes() && !self.await_cursor_turn(key, group, partition) {
                self.join_and_wait(key, (group, partition), Vec::new()).ledger.extend(0..u64::MAX, wanted);
            }
            true
        });
        if left.is_empty() { StepResult::Answer(Answer::Extended(*answer)) } else { self.ops.unfinished(key) }
    }

    /// Ends a lease at one cursor without an ack. Returns whether nothing is left to do.
    pub(crate) fn requeue_spans(&mut self, key: OpKey, cursor: CursorRef, id: LeaseId, cause: RequeueCause) -> bool {
        let CursorRef { group, partition, .. } = cursor;
        let is_meant = |span: &Span| matches!(span.hold, Hold::Leased(lease) if lease.id == id);
        // An open write that ends the lease may yet fail.
        let is_stored = self.is_open(group, partition)
            && self.decoded.decode(&self.groups[group].spans.get(partition)).iter().any(is_meant);
        let is_over = !is_stored && !self.ledger(group, partition).spans().iter().any(is_meant);
        if !is_over && self.can_plan_writes() {
            let write = self.join_and_wait(key, (group, partition), Vec::new());
            write.frees_messages = true;
            match cause {
                RequeueCause::Undelivered => write.ledger.release(id),
                RequeueCause::Abandoned => write.ledger.abandon(id),
            }
        }
        is_over
    }

    /// Reads a cursor again if another broker may have changed it. Returns whether the operation has to wait for that.
    pub(crate) fn reread_if_old(&mut self, key: OpKey, cursor: CursorRef) -> bool {
        self.may_cursor_be_old(key, cursor.group, cursor.partition) && !self.confirm_rows(key, cursor)
    }
}

//! Extends or ends a lease in spans, by a shared write. If it has runs too, the store has extended those by then.

use queen_model::{
    id::LeaseId,
    leases::LeaseKey,
    request::{Answer, ExtendRequest, Extended},
    row::Lease,
    spans::{Hold, Span},
    store::CursorName,
};

use crate::{Core, Feature, OpKey, StepResult, ops::RequeueCause, pops::CursorRef};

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
    /// Ends a lease at one cursor without an ack. Returns whether nothing is left to do.
    pub(crate) fn requeue_spans(&mut self, key: OpKey, cursor: CursorRef, id: LeaseId, cause: RequeueCause) -> bool {
        let CursorRef { group, partition, .. } = cursor;
        let created_us = self.cache.queue_of(partition).row.created_us;
        let is_meant = |span: &Span| match (span.hold, cause) {
            (Hold::Leased(lease), RequeueCause::Revoked(revoked)) => LeaseKey::of(lease, created_us) == revoked,
            (Hold::Leased(lease), _) => lease.id == id,
            _ => false,
        };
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
                RequeueCause::Revoked(_) => write.ledger.revoke(is_meant),
            }
        }
        is_over
    }

    /// Reads a cursor again if another broker may have changed it. Returns whether the operation has to wait for that.
    pub(crate) fn reread_if_old(&mut self, key: OpKey, cursor: CursorRef) -> bool {
        self.may_cursor_be_old(key, cursor.group, cursor.partition) && !self.confirm_rows(key, cursor)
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
}

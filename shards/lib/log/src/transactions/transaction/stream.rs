//! What a transaction does for a [stream](queen_model::stream): the state and the ack of a cycle, or the leases of a claim.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    id::PartitionId,
    request::AckRefusal,
    row::Failures,
    store::LeaseWrite,
    stream::{ClaimStatus, Claimed, Cycle, CycleAck, IdleClaim, Progress, StateWrite, StreamStep},
    transaction::Rollback,
};

use super::{TransactionOp, Writes};
use crate::{
    Log,
    groups::group::{CursorState, Position},
    meter::tick,
    ops::operations::OpKey,
    pops::{
        ack::{AckWrite, CursorRef, kept},
        ack_search::{AckSearch, AckTarget},
    },
    rows::resolve::Resolution,
};

/// The rollback of a cycle that names something which is not there.
fn refused(refusal: AckRefusal) -> Rollback {
    Rollback::Ack { request: 0, ack: 0, refusal }
}

impl<T: Copy> Log<T> {
    /// Adds the writes for a stream, if the transaction has any. Returns whether all are decided.
    pub(super) fn decide_stream(
        &mut self,
        key: OpKey,
        tx: &mut TransactionOp,
        writes: &mut Writes,
    ) -> Result<bool, Rollback> {
        let tenant = tx.request.tenant;
        match tx.request.stream.as_deref() {
            None => Ok(true),
            Some(StreamStep::Cycle(cycle)) => self.decide_cycle(key, tenant, cycle, &mut tx.cycle_search, writes),
            Some(StreamStep::Claim(claim)) => {
                let now_us = self.now_us();
                let claimed =
                    tx.results.claimed.get_or_insert_with(|| Box::new(Claimed { now_us, ..Claimed::default() }));
                // All that is missing is read at once.
                let found = claim.partitions.iter().filter_map(|&id| self.claim_idle(key, tenant, claim, id, writes));
                claimed.partitions = found.collect();
                Ok(claimed.partitions.len() == claim.partitions.len())
            }
        }
    }

    fn decide_cycle(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        Cycle { owner, changes, ack, .. }: &Cycle,
        search: &mut Option<AckSearch>,
        writes: &mut Writes,
    ) -> Result<bool, Rollback> {
        let queue = match self.resolve_queue_of(key, tenant, owner.partition) {
            Resolution::Found(queue) => &self.cache[queue].row,
            Resolution::Pending => return Ok(false),
            Resolution::Absent => return Err(refused(AckRefusal::NoConsumer)),
        };
        if !changes.is_empty() {
            let encrypted_in = self.encrypts(queue).then_some(queue.id);
            writes.state = Some(StateWrite { owner: *owner, encrypted_in, changes: Arc::clone(changes) });
        }
        let Some(ack) = ack else { return Ok(true) };
        let lost = Rollback::Lease { lease: 0 };
        let Some(cursor) = self.cursor_of(key, tenant, &ack.group, owner.partition).map_err(|_| lost.clone())? else {
            return Ok(false);
        };
        let CursorRef { group, partition, position } = cursor;
        let Some(lease) = position.live_lease(self.now_us()).filter(|live| Some(live.id) == ack.lease) else {
            // Another broker may have granted the lease since the cursor was read.
            return if self.is_cursor_confirmed(key, group, partition) { Err(lost) } else { Ok(false) };
        };
        let Some(next) = self.next_after_cycle(key, ack, search, cursor)? else { return Ok(false) };
        let (row, reader) = (&self.cache[partition], Some(&*ack.group));
        let consumed = position.consumed + row.count_messages_for(position.next..next, reader);
        // Markers and aborted records behind the run must not count as pending.
        let next = if ack.progress == Progress::All { row.past_gaps_for(next, reader) } else { next };
        let (run_end, failures) = (position.run_end.max(next), position.failures_at(next));
        let mut after = Position { version: self.new_version(), lease: None, ..position };
        (after.next, after.run_end, after.failures, after.consumed) = (next, run_end, failures, consumed);
        let lease = matches!(ack.progress, Progress::Messages(_)).then(|| kept(lease));
        writes.acks.push(AckWrite { cursor, after, lease, dead: None, results: Vec::new() });
        Ok(true)
    }

    /// Where the ack of a cycle leaves its cursor. `None` while its message is being looked for.
    fn next_after_cycle(
        &mut self,
        key: OpKey,
        ack: &CycleAck,
        known: &mut Option<AckSearch>,
        CursorRef { group, partition, position }: CursorRef,
    ) -> Result<Option<u64>, Rollback> {
        let mut named = None;
        if let Some(id) = ack.transaction_id.as_deref() {
            let search = AckSearch::resume(known, 1, &position, &ack.group);
            if !self.search_acked(key, search, &[id], partition, &position) {
                return Ok(None);
            }
            let target = search.targets(&position).next();
            // Another broker may have stored the message, or moved the cursor, since the rows were read.
            if search.has_unknown_id()
                && !(self.is_cursor_confirmed(key, group, partition) && self.is_confirmed(key, partition))
            {
                *known = None;
                return Ok(None);
            }
            match target {
                Some(AckTarget::InRun(offset)) => named = Some(offset),
                // Compaction or retention has taken it since it was delivered.
                Some(AckTarget::Removed) => {}
                Some(AckTarget::NotFound) if self.cache[partition].log_start > position.next => {}
                _ => return Err(refused(AckRefusal::Unresolvable)),
            }
        }
        let (row, run) = (&self.cache[partition], position.next..position.run_end.max(position.next));
        let (offsets, reader) = (run.end - run.start, Some(&*ack.group));
        Ok(Some(match (ack.progress, named) {
            (Progress::All, _) => run.end,
            (Progress::Nothing | Progress::Messages(0), _) => run.start,
            // A hole may be newer than the delivery, so that counting would pass too many.
            (Progress::Messages(_), Some(offset)) if row.count_messages_for(run.clone(), reader) < offsets => {
                offset + 1
            }
            (Progress::Messages(count), _) => {
                let steps = (0..count.min(offsets)).inspect(|_| tick());
                steps.fold(run.start, |next, _| row.past_gaps_for(next, reader) + 1).min(run.end)
            }
        }))
    }

    /// Leases a partition if it is idle. Returns its status and its name, or `None` while something is being read.
    fn claim_idle(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        claim: &IdleClaim,
        id: PartitionId,
        writes: &mut Writes,
    ) -> Option<(ClaimStatus, Option<Arc<str>>)> {
        tick();
        let queue = match self.resolve_queue_of(key, tenant, id) {
            Resolution::Found(queue) if self.cache[queue].row.name == claim.queue => queue,
            Resolution::Found(_) | Resolution::Absent => return Some((ClaimStatus::Missing, None)),
            Resolution::Pending => return None,
        };
        let partition = self.cache.partition_by_id(id).expect("its queue was found through it");
        let group = self.resolve_group(key, queue, &claim.group)?;
        let name = Some(Arc::clone(&self.cache[partition].name));
        // A claim that waited for writes would never find many busy partitions at rest together.
        if self.groups[group].is_busy(partition) || self.cache[partition].inflight.any() {
            return Some((ClaimStatus::Busy, name));
        }
        let cursor = self.cursor_of(key, tenant, &claim.group, id).transpose()?.ok();
        let is_cursor_confirmed = self.is_cursor_confirmed(key, group, partition);
        if !(self.is_confirmed(key, partition) && is_cursor_confirmed) {
            return None;
        }
        let row = &self.cache[partition];
        let next = match self.groups[group].cursor_state(partition) {
            CursorState::Row(position) if position.live_lease(self.now_us()).is_some() => {
                return Some((ClaimStatus::Busy, name));
            }
            CursorState::Row(position) => Some(position.next),
            CursorState::Absent { start } => start.or_else(|| self.groups[group].start(row)),
            CursorState::Unread => None,
        };
        let next = row.past_gaps_for(next.unwrap_or_default().max(row.log_start), Some(&claim.group));
        if next < row.readable_end() {
            return Some((ClaimStatus::Backlog, name));
        }
        let IdleClaim { lease: id, for_us, .. } = *claim;
        let lease = LeaseWrite { id, floor_us: i64::MIN, for_us, length_us: Some(for_us) };
        let (version, failures) = (self.new_version(), Failures::default());
        let consumed = cursor.map_or(0, |cursor| cursor.position.consumed);
        let after = Position { version, next, run_end: next, lease: None, failures, consumed };
        match cursor {
            Some(cursor) => {
                writes.acks.push(AckWrite { cursor, after, lease: Some(lease), dead: None, results: Vec::new() })
            }
            None => writes.new_cursors.push((CursorRef { group, partition, position: after }, lease)),
        }
        Some((ClaimStatus::Claimed, name))
    }
}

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
    OpKey, Resolution,
    features::Core,
    groups::CursorState,
    meter::tick,
    picker::Position,
    pops::{AckSearch, AckTarget, AckWrite, CursorRef, kept},
    reads::segments_from,
};

/// What is known of the messages that a cycle has consumed. Their segments may not fit into the cache together.
#[derive(Debug, Default)]
pub(super) struct CycleSearch {
    named: Option<AckSearch>,
    counted: Option<Counted>,
}

/// How far the messages of a run are counted, for one version of its cursor.
#[derive(Debug)]
struct Counted {
    version: i64,
    next: u64,
    left: u64,
    /// The offsets behind the last of them that has the named id, and behind the last that is removed.
    named_end: Option<u64>,
    removed_end: Option<u64>,
}

/// The rollback of a cycle that names something which is not there.
fn refused(refusal: AckRefusal) -> Rollback {
    Rollback::Ack { request: 0, ack: 0, refusal }
}

impl TransactionOp {
    /// Adds the writes for a stream, if the transaction has any. Returns whether all are decided.
    pub(super) fn decide_stream(&mut self, core: &mut Core, key: OpKey, writes: &mut Writes) -> Result<bool, Rollback> {
        let tenant = self.request.tenant;
        match self.request.stream.as_deref() {
            None => Ok(true),
            Some(StreamStep::Cycle(cycle)) => decide_cycle(core, key, tenant, cycle, &mut self.cycle_search, writes),
            Some(StreamStep::Claim(claim)) => {
                let now_us = core.now_us();
                let claimed =
                    self.results.claimed.get_or_insert_with(|| Box::new(Claimed { now_us, ..Claimed::default() }));
                // All that is missing is read at once.
                let found = claim.partitions.iter().filter_map(|&id| claim_idle(core, key, tenant, claim, id, writes));
                claimed.partitions = found.collect();
                Ok(claimed.partitions.len() == claim.partitions.len())
            }
        }
    }
}

fn decide_cycle(
    core: &mut Core,
    key: OpKey,
    tenant: TenantId,
    Cycle { owner, changes, ack, .. }: &Cycle,
    search: &mut CycleSearch,
    writes: &mut Writes,
) -> Result<bool, Rollback> {
    let queue = match core.resolve_queue_of(key, tenant, owner.partition) {
        Resolution::Found(queue) => &core.cache[queue].row,
        Resolution::Pending => return Ok(false),
        Resolution::Absent => return Err(refused(AckRefusal::NoConsumer)),
    };
    if !changes.is_empty() {
        let encrypted_in = core.encrypts(queue).then_some(queue.id);
        writes.state = Some(StateWrite { owner: *owner, encrypted_in, changes: Arc::clone(changes) });
    }
    let Some(ack) = ack else { return Ok(true) };
    let lost = Rollback::Lease { lease: 0 };
    let Some(cursor) = core.cursor_of(key, tenant, &ack.group, owner.partition).map_err(|_| lost.clone())? else {
        return Ok(false);
    };
    let CursorRef { group, partition, position } = cursor;
    let Some(lease) = position.live_lease(core.now_us()).filter(|live| Some(live.id) == ack.lease) else {
        // Another broker may have granted the lease since the cursor was read.
        return if core.confirm_cursor(key, group, partition) { Err(lost) } else { Ok(false) };
    };
    let Some(next) = next_after_cycle(core, key, ack, search, cursor)? else { return Ok(false) };
    let (row, reader) = (&core.cache[partition], Some(&*ack.group));
    let consumed = position.consumed + row.count_messages_for(position.next..next, reader);
    // Markers and aborted records behind the run must not count as pending.
    let next = if ack.progress == Progress::All { row.past_gaps_for(next, reader) } else { next };
    let (run_end, failures) = (position.run_end.max(next), position.failures_at(next));
    let mut after = Position { version: core.new_version(), lease: None, ..position };
    (after.next, after.run_end, after.failures, after.consumed) = (next, run_end, failures, consumed);
    let lease = matches!(ack.progress, Progress::Messages(_)).then(|| kept(lease));
    writes.acks.push(AckWrite::new(cursor, after, lease));
    Ok(true)
}

/// Where the ack of a cycle leaves its cursor. `None` while its message is being looked for.
fn next_after_cycle(
    core: &mut Core,
    key: OpKey,
    ack: &CycleAck,
    known: &mut CycleSearch,
    cursor: CursorRef,
) -> Result<Option<u64>, Rollback> {
    let CursorRef { group, partition, position } = cursor;
    let mut named_end = None;
    if let Some(id) = ack.transaction_id.as_deref() {
        let search = AckSearch::resume(&mut known.named, 1, &position, &ack.group);
        if !core.search_acked(key, search, &[id], partition, &position) {
            return Ok(None);
        }
        let target = search.targets(&position).next();
        // Another broker may have stored the message, or moved the cursor, since the rows were read.
        if search.has_unknown_id()
            && !(core.confirm_cursor(key, group, partition) && core.confirm_partition(key, partition))
        {
            known.named = None;
            return Ok(None);
        }
        match target {
            Some(AckTarget::InRun(offset)) => named_end = Some(offset + 1),
            // Compaction or retention has taken it since it was delivered.
            Some(AckTarget::Removed) => {}
            Some(AckTarget::NotFound) if core.cache[partition].log_start > position.next => {}
            _ => return Err(refused(AckRefusal::Unresolvable)),
        }
    }
    Ok(match ack.progress {
        Progress::All => Some(position.run_end.max(position.next)),
        Progress::Nothing | Progress::Messages(0) => Some(position.next),
        // The count is too high if a client counts its outputs, and falls short at a hole. So the id decides, and the
        // count only chooses among the messages that may have it.
        Progress::Messages(count) => {
            known.counted.take_if(|counted| counted.version != position.version);
            let new = Counted {
                version: position.version,
                next: position.next,
                left: count,
                named_end: None,
                removed_end: None,
            };
            let counted = known.counted.get_or_insert(new);
            let end = count_run(core, key, counted, cursor, ack);
            let removed_end = counted.removed_end.filter(|_| ack.transaction_id.is_some());
            end.map(|end| counted.named_end.or(named_end).or(removed_end).unwrap_or(end))
        }
    })
}

/// Counts the first messages of a run, and returns the offset behind them. `None` while a segment is being read.
///
/// What compaction or retention has removed counts too, since it may have been delivered.
fn count_run(core: &mut Core, key: OpKey, counted: &mut Counted, cursor: CursorRef, ack: &CycleAck) -> Option<u64> {
    let (row, end) = (&core.cache[cursor.partition], cursor.position.run_end.max(cursor.position.next));
    while counted.left > 0 && counted.next < end {
        tick();
        let (offset, load) = (counted.next, segments_from(row.id, counted.next));
        let is_unread = (row.log_start..row.stable()).contains(&offset) && row.segment(offset).is_none();
        if is_unread && !core.is_absent(key, &load) {
            core.need_in_turn(key, load);
            return None;
        }
        let gap = row.gap(offset).filter(|_| row.hole(offset).is_none());
        if let Some(undelivered) = gap.or_else(|| row.hidden_at(offset, Some(&ack.group))) {
            counted.next = undelivered.end;
            continue;
        }
        (counted.next, counted.left) = (offset + 1, counted.left - 1);
        if offset < row.log_start || row.hole(offset).is_some() {
            counted.removed_end = Some(counted.next);
        } else if let (Some(cached), Some(id)) = (row.segment(offset), &ack.transaction_id)
            && cached.segment.has_id(offset, id.as_bytes(), row.number)
        {
            counted.named_end = Some(counted.next);
        }
    }
    Some(counted.next.min(end))
}

/// Leases a partition if it is idle. Returns its status and its name, or `None` while something is being read.
fn claim_idle(
    core: &mut Core,
    key: OpKey,
    tenant: TenantId,
    claim: &IdleClaim,
    id: PartitionId,
    writes: &mut Writes,
) -> Option<(ClaimStatus, Option<Arc<str>>)> {
    tick();
    let queue = match core.resolve_queue_of(key, tenant, id) {
        Resolution::Found(queue) if core.cache[queue].row.name == claim.queue => queue,
        Resolution::Found(_) | Resolution::Absent => return Some((ClaimStatus::Missing, None)),
        Resolution::Pending => return None,
    };
    let partition = core.cache.partition_by_id(id).expect("its queue was found through it");
    let group = core.resolve_group(key, queue, &claim.group)?;
    let name = Some(Arc::clone(&core.cache[partition].name));
    // A claim that waited for writes would never find many busy partitions at rest together.
    if core.groups[group].is_busy(partition) || core.groups[group].is_paused() || core.cache[partition].inflight.any() {
        return Some((ClaimStatus::Busy, name));
    }
    let cursor = core.cursor_of(key, tenant, &claim.group, id).transpose()?.ok();
    let is_cursor_confirmed = core.confirm_cursor(key, group, partition);
    if !(core.confirm_partition(key, partition) && is_cursor_confirmed) {
        return None;
    }
    let row = &core.cache[partition];
    let next = match core.groups[group].cursor_state(partition) {
        CursorState::Row(position) if position.live_lease(core.now_us()).is_some() => {
            return Some((ClaimStatus::Busy, name));
        }
        CursorState::Row(position) => Some(position.next),
        CursorState::Absent { start } => start.or_else(|| core.groups[group].start(row)),
        CursorState::Unread => None,
    };
    let next = row.past_gaps_for(next.unwrap_or_default().max(row.log_start), Some(&claim.group));
    if next < row.readable_end() {
        return Some((ClaimStatus::Backlog, name));
    }
    let IdleClaim { lease: id, for_us, .. } = *claim;
    let lease = LeaseWrite { id, floor_us: i64::MIN, for_us, length_us: Some(for_us) };
    let (version, failures) = (core.new_version(), Failures::default());
    let consumed = cursor.map_or(0, |cursor| cursor.position.consumed);
    let after = Position { version, next, run_end: next, lease: None, failures, consumed };
    match cursor {
        Some(cursor) => writes.acks.push(AckWrite::new(cursor, after, Some(lease))),
        None => writes.new_cursors.push((CursorRef { group, partition, position: after }, lease)),
    }
    Some((ClaimStatus::Claimed, name))
}

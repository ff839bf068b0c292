//! Decides a transaction's acks, checks its required leases, and plans the writes of their cursors.

use std::mem;

use queen_model::{id::LeaseId, store::Load, transaction::Rollback};

use super::{TransactionOp, Writes};
use crate::{
    OpKey,
    features::Core,
    picker::{Ledger, Position},
    pops::{AckDecision, AckOrigin, AckWrite, CursorRef, SharedAcks, kept},
    writes::{CursorPlan, WritePurpose},
};

/// The dead letters that a transaction makes are copies, and may have a quarter of the cache's size, or this much. A single
/// one may have any size.
const LETTER_BYTES_MIN: usize = 1024 * 1024;

impl TransactionOp {
    /// Decides the acks. Returns whether all are decided.
    pub(super) fn decide_all_acks(
        &mut self,
        core: &mut Core,
        key: OpKey,
        writes: &mut Writes,
    ) -> Result<bool, Rollback> {
        let mut is_ready = true;
        let (mut letter_bytes, bytes_max) = (0, (core.config.cache_bytes / 4).max(LETTER_BYTES_MIN));
        for (request, acks) in self.acks.iter_mut().enumerate() {
            let mut results = acks.results.clone();
            for index in 0..acks.groups.len() {
                let mut decision = core.decide_acks(key, acks, index, AckOrigin::Transaction(&self.request.leases));
                let (decided, letters) = match &mut decision {
                    AckDecision::Pending => {
                        is_ready = false;
                        continue;
                    }
                    &mut AckDecision::Refused(refusal) => {
                        return Err(Rollback::Ack { request, ack: acks.groups[index].items[0], refusal });
                    }
                    AckDecision::Unchanged(unchanged) => (unchanged, &[][..]),
                    AckDecision::Write(write) => (&mut write.results, &write.dead[..]),
                    AckDecision::Shared(shared) => (&mut shared.results, &shared.letters[..]),
                };
                mem::take(decided).into_iter().for_each(|(item, result)| results[item] = Some(result));
                for letter in letters {
                    let is_first = letter_bytes == 0;
                    letter_bytes += letter.record.len();
                    if !is_first && letter_bytes > bytes_max {
                        return Err(Rollback::LetterBytes { bytes_max });
                    }
                }
                if let Some(search) = &mut acks.groups[index].search {
                    search.letters = letters.to_vec();
                }
                match decision {
                    AckDecision::Write(write) => writes.acks.push(*write),
                    AckDecision::Shared(shared) => {
                        is_ready &=
                            !core.await_transactions_turn(key, (shared.cursor.partition, Some(shared.cursor.group)));
                        add_shared_acks(core, &mut writes.acks, *shared);
                    }
                    AckDecision::Pending | AckDecision::Refused(_) | AckDecision::Unchanged(_) => {}
                }
            }
            let refused =
                results.iter().enumerate().find_map(|(ack, result)| Some((ack, result.as_ref()?.result.err()?)));
            if let Some((ack, refusal)) = refused {
                return Err(Rollback::Ack { request, ack, refusal });
            }
            writes.results.push(results.into_iter().flatten().collect());
        }
        Ok(is_ready)
    }

    /// Checks the required leases. Those that no ack needs are guarded by a cursor that must not change. Returns whether
    /// all are checked.
    pub(super) fn check_leases(&self, core: &mut Core, key: OpKey, writes: &mut Writes) -> Result<bool, Rollback> {
        for (index, lease) in self.request.leases.iter().enumerate() {
            let lost = Rollback::Lease { lease: index };
            let Some(lease) = *lease else { return Err(lost) };
            let guarded = writes.acks.iter().map(|write| &write.cursor).chain(&writes.guards);
            if guarded.into_iter().any(|cursor| has_live_lease(core, cursor, lease)) {
                continue;
            }
            let Some(rows) = self.leases.get(&lease) else {
                core.read_own(key, Load::Lease { tenant: self.tenant(), lease, among: core.leases.cursors(lease) });
                return Ok(false);
            };
            let mut guard = None;
            for row in rows {
                match core.cursor_of(key, self.tenant(), &row.group, row.partition) {
                    Ok(Some(cursor)) if has_live_lease(core, &cursor, lease) => guard = Some(cursor),
                    Ok(Some(cursor)) if !core.confirm_cursor(key, cursor.group, cursor.partition) => {
                        return Ok(false);
                    }
                    Ok(Some(_)) | Err(_) => {}
                    Ok(None) => return Ok(false),
                }
            }
            writes.guards.push(guard.ok_or(lost)?);
        }
        Ok(true)
    }
}

fn has_live_lease(core: &Core, CursorRef { group, partition, position }: &CursorRef, id: LeaseId) -> bool {
    let (spans, now_us) = (core.decoded.decode(&core.groups[*group].spans.get(*partition)), core.now_us());
    let in_spans = spans.iter().filter_map(|span| span.hold.live_lease(now_us));
    position.live_lease(now_us).into_iter().chain(in_spans).any(|lease| lease.id == id)
}

/// Adds acks to the write of their cursor, which those of another lease may have begun.
fn add_shared_acks(core: &mut Core, writes: &mut Vec<AckWrite>, acks: SharedAcks) {
    let CursorRef { group, partition, .. } = acks.cursor;
    let begun = writes.iter().position(|write| (write.cursor.group, write.cursor.partition) == (group, partition));
    let (mut ledger, mut dead) = match begun.map(|at| writes.remove(at)) {
        Some(write) => (Ledger::of(&write.after, &write.spans, &core.decoded), write.dead),
        None => (core.ledger(group, partition), Vec::new()),
    };
    acks.apply(&mut ledger);
    dead.extend(acks.letters);
    let write = AckWrite::new(acks.cursor, ledger.position(core.new_version()), None);
    writes.push(AckWrite { spans: core.encode_spans((group, partition), &ledger), dead, ..write });
}

/// The write that changes nothing but a cursor's version.
pub(super) fn guard_write(core: &mut Core, cursor: CursorRef) -> AckWrite {
    let after = Position { version: core.new_version(), ..cursor.position };
    let mut spans = core.groups[cursor.group].spans.get(cursor.partition);
    if !spans.is_none() {
        spans = core.encode_spans((cursor.group, cursor.partition), &Ledger::of(&after, &spans, &core.decoded));
    }
    AckWrite { spans, ..AckWrite::new(cursor, after, cursor.position.lease.map(kept)) }
}

/// Plans a cursor write and locks the cursor.
pub(super) fn plan_bundled_cursor(core: &mut Core, write: AckWrite) -> CursorPlan {
    let AckWrite { cursor: CursorRef { group, partition, position }, after, lease, spans, dead, .. } = write;
    core.lock_cursor(group, partition);
    if core.groups[group].spans.has(partition) {
        core.note_claimable((group, partition), &Ledger::of(&after, &spans, &core.decoded));
    }
    let plan = core.cursor_plan(group, partition, Some(position.version), after, lease, WritePurpose::Bundle);
    CursorPlan { spans, dead, ..plan }
}

//! Renews a lease when an ack makes progress, if the broker has chosen the batch: the consumer never said that it could
//! finish that many messages in time.
//!
//! The lease's id says whether it renews, and in how many partitions it was granted. So every broker knows, and an older
//! one keeps that when it writes the cursor. An ack renews its own cursor in its own write. An operation of the log's own
//! renews the others, in the same batch if they are cached.

use std::{collections::BTreeMap, mem};

use queen_ids::TenantId;
use queen_model::{
    id::LeaseId,
    request::Answer,
    row::Lease,
    store::{CursorName, LeaseWrite, Load},
};

use super::{AckWrite, CursorRef, kept};
use crate::{Core, Feature, Kind, OpKey, StepResult, Wait, meter::tick, picker::Position, writes::WritePurpose};

/// These bytes of an id, which are random otherwise, mark a lease that renews. The next has its number of partitions.
const MARK: [u8; 3] = [0xac, 0x4e, 0xd0];
const MARK_AT: usize = 12;
const WIDTH_AT: usize = MARK_AT + MARK.len();

/// A lease of several partitions is left alone for a hundredth of its length, or this long. So fast acks write one row each.
const SLACK_MAX_US: i64 = 100_000;

/// If the store has to search all cursors for its partitions, that is a tenth, or this long. Most leases end before.
const SEARCH_SLACK_MAX_US: i64 = 5_000_000;

/// Turns a new id into that of a lease of `width` partitions.
pub(crate) fn lease_id(mut id: LeaseId, renews: bool, width: usize) -> LeaseId {
    if renews {
        id.0[MARK_AT..WIDTH_AT].copy_from_slice(&MARK);
        id.0[WIDTH_AT] = u8::try_from(width).unwrap_or(0);
    } else if width_of(id).is_some() {
        id.0[MARK_AT] = 0;
    }
    id
}

/// The most partitions that a lease has, if it renews.
fn width_of(id: LeaseId) -> Option<usize> {
    let width = if id.0[WIDTH_AT] == 0 { usize::MAX } else { id.0[WIDTH_AT].into() };
    (id.0[MARK_AT..WIDTH_AT] == MARK).then_some(width)
}

/// What an ack makes of a lease in spans, if that renews.
pub(crate) fn after_ack(lease: Lease, now_us: i64) -> Option<Lease> {
    width_of(lease.id)
        .and(lease.length_us)
        .map(|length_us| Lease { until_us: now_us.saturating_add(length_us), ..lease })
}

fn slack_us(length_us: i64) -> i64 {
    (length_us / 100).min(SLACK_MAX_US)
}

/// The write that renews a lease, unless that has been done within `slack_us` of its length before `at_us`.
fn renewed(lease: Lease, at_us: i64, slack_us: impl Fn(i64) -> i64) -> Option<LeaseWrite> {
    let for_us = lease.length_us?;
    (lease.until_us.saturating_sub(for_us) < at_us - slack_us(for_us)).then(|| LeaseWrite { for_us, ..kept(lease) })
}

/// The leases that an operation is renewing, each with the monotonic time of its last ack.
#[derive(Debug, Default)]
pub(crate) struct Renewals(BTreeMap<LeaseId, u64>);

impl Renewals {
    pub(crate) fn ended(&mut self, op: &RenewOp) {
        self.0.remove(&op.lease);
    }

    /// Checks it against the number of operations that renew.
    #[cfg(feature = "invariants")]
    pub(crate) fn check(&self, ops: usize) {
        assert_eq!(self.0.len(), ops, "each renewal has one operation");
    }
}

/// The state of the renewal of a lease in all its partitions.
#[derive(Debug)]
pub(crate) struct RenewOp {
    tenant: TenantId,
    lease: LeaseId,
    has_searched: bool,
    /// The time of the ack for which `left` was listed.
    acked_us: Option<u64>,
    left: Vec<CursorName>,
}

impl<F: Feature> Core<F> {
    /// Makes the write of an ack renew its lease, if that is due. Returns the lease then, for
    /// [`renew_other_partitions`](Self::renew_other_partitions).
    pub(crate) fn renew_with(&self, write: &mut AckWrite) -> Option<LeaseId> {
        let (before, now_us) = (&write.cursor.position, self.now_us());
        let lease = before.live_lease(now_us).filter(|_| write.after.next > before.next)?;
        let width = width_of(lease.id)?;
        let renewal = renewed(lease, now_us, |length_us| match width {
            1 => 0,
            _ if self.leases.knows(lease.id) => slack_us(length_us),
            _ => (length_us / 10).min(SEARCH_SLACK_MAX_US),
        })?;
        write.lease = write.lease.and(Some(renewal));
        (width > 1).then_some(lease.id)
    }

    /// Renews leases where a request has not. Each is listed once for each cursor that the request writes.
    pub(crate) fn renew_other_partitions(&mut self, tenant: TenantId, mut leases: Vec<LeaseId>) {
        leases.sort_unstable();
        for same in leases.chunk_by(LeaseId::eq) {
            let lease = same[0];
            if Some(same.len()) < width_of(lease) && self.renewals.0.insert(lease, self.mono_us).is_none() {
                self.spawn(Kind::Renew(RenewOp {
                    tenant,
                    lease,
                    has_searched: false,
                    acked_us: None,
                    left: Vec::new(),
                }));
            }
        }
    }

    pub(crate) fn step_renew(&mut self, key: OpKey, op: &mut RenewOp) -> StepResult {
        let (tenant, lease, acked_us) = (op.tenant, op.lease, self.renewals.0[&op.lease]);
        if !mem::replace(&mut op.has_searched, true) && !self.leases.knows(lease) {
            self.read_own(key, Load::Lease { tenant, lease, among: Vec::new() });
            return StepResult::Pending;
        }
        if op.acked_us.replace(acked_us) != Some(acked_us) {
            op.left = self.leases.cursors(lease);
        }
        let at_us = self.now_us() - (self.mono_us - acked_us).cast_signed();
        op.left.retain(|(partition, group)| match self.cursor_of(key, tenant, group, *partition) {
            Ok(Some(cursor)) => !self.renew_cursor(key, cursor, lease, at_us),
            Ok(None) => true,
            Err(_) => false,
        });
        if op.left.is_empty() { StepResult::Answer(Answer::Acked(Vec::new())) } else { self.ops.unfinished(key) }
    }

    /// Renews a lease in one partition, for an ack at the store's time `at_us`. Returns whether nothing is left to do.
    fn renew_cursor(&mut self, key: OpKey, cursor: CursorRef, id: LeaseId, at_us: i64) -> bool {
        tick();
        let CursorRef { group, partition, position } = cursor;
        let Some(lease) = position.live_lease(at_us).filter(|lease| lease.id == id) else {
            // Another broker may have granted or renewed it since the cursor was read.
            return self.confirm_cursor(key, group, partition);
        };
        let Some(renewal) = renewed(lease, at_us, slack_us) else { return true };
        if self.can_plan_writes() {
            let after = Position { version: self.new_version(), ..position };
            let purpose = WritePurpose::Internal { op: key };
            self.plan_cursor(group, partition, Some(position.version), after, Some(renewal), purpose);
            self.ops.wait(key, Wait::Cursor(group, partition));
        }
        false
    }
}

//! The operation of a share group's member: its [acks](settle) by offset, and then its [claim].
//!
//! Both join the [shared write](crate::pops::shared::write) of each cursor, and count once that is stored. A claim that finds
//! nothing [waits](wait) like a pop of each of its partitions.

mod claim;
mod pick;
mod settle;
mod wait;
mod wide;

use std::{mem, sync::Arc};

use queen_model::{
    id::PartitionId,
    kafka::{
        request::PartitionError,
        share::{SettleError, ShareAnswer, ShareRequest},
    },
    request::{Answer, Failure},
    row::{DeadLetter, Lease},
    store::Load,
};

use self::{
    claim::{Claimed, measure_acquired},
    settle::SettleState,
    wait::Waiting,
};
use super::{Core, FeatureOp};
use crate::{
    CursorKey, OpKey, StepResult, Wait,
    groups::CursorState,
    picker::Limits,
    pops::{Joiner, SharedWrite},
    rows::ReadFor,
};

/// A step ends once it waits for this many rows.
const WAITS_MAX: u32 = 256;

/// The state of a member's request.
#[derive(Debug)]
pub(crate) struct ShareOp {
    request: ShareRequest,
    settles: Vec<SettleState>,
    /// The claims that are stored, and the partitions that cannot be read.
    claimed: Vec<Claimed>,
    /// The store's time when it came. A group that it registers starts here.
    arrived_us: Option<i64>,
    waiting: Waiting,
    /// Whether a claim of its last step has joined a write.
    is_writing: bool,
    has_read_page: bool,
}

/// What the operations that have joined a shared write get if it is stored, by their tickets.
#[derive(Debug, Default)]
pub(crate) struct Shares {
    gains: slab::Slab<(OpKey, Gain)>,
}

#[derive(Debug)]
enum Gain {
    /// The next state of the settle at this place.
    Settle(usize, SettleState),
    /// With the first offset that was never delivered.
    Claim(CursorKey, Claimed, u64),
}

impl ShareOp {
    pub(crate) fn new(request: ShareRequest, mono_us: u64) -> Self {
        let wait_us = if request.settles.is_empty() { request.wait_ms * 1000 } else { 0 };
        let settles = vec![SettleState::From(0); request.settles.len()];
        let waiting = Waiting::until(mono_us + wait_us);
        Self {
            request,
            settles,
            claimed: Vec::new(),
            arrived_us: None,
            waiting,
            is_writing: false,
            has_read_page: false,
        }
    }

    /// How many partitions it names.
    pub(crate) fn width(&self) -> usize {
        self.request.claims.len().max(self.settles.len()).max(self.candidates_max())
    }

    /// Whether it stores something that its member has to learn of, even if it is cancelled.
    pub(crate) fn has_writes(&self) -> bool {
        self.is_writing || self.has_settles()
    }

    pub(crate) fn stop_claiming(&mut self) {
        self.request.records_max = 0;
    }

    pub(crate) fn has_settles(&self) -> bool {
        !self.settles.is_empty()
    }

    /// Its answer if it cannot go on. What is stored by now still reaches the member.
    pub(crate) fn cut_short(&mut self, reason: Box<str>) -> Answer {
        let has_result = !self.claimed.is_empty() || self.settles.iter().any(|it| matches!(it, SettleState::Done(_)));
        if has_result { self.answer() } else { Answer::Failed(Failure::Unavailable(reason)) }
    }

    fn answer(&mut self) -> Answer {
        let settled = self.settles.iter().map(|state| match state {
            SettleState::Done(result) => *result,
            SettleState::From(_) => Err(SettleError::Partition(PartitionError::InDoubt)),
        });
        let mut claimed = mem::take(&mut self.claimed);
        claimed.sort_unstable_by_key(|claimed| claimed.turn);
        Answer::Shared(ShareAnswer {
            settled: settled.collect(),
            bytes: claimed.iter().map(|claimed| claimed.bytes).sum(),
            claimed: claimed.into_iter().map(|it| (self.request.claims[it.turn].key, it.records)).collect(),
        })
    }
}

fn limits_of(request: &ShareRequest) -> Limits {
    Limits::of_share(request.terms.deliveries_max.into())
}

/// The member's lease, if it begins now.
fn lease_of(request: &ShareRequest, now_us: i64) -> Lease {
    let length_us = i64::from(request.terms.lock_ms) * 1000;
    Lease { id: request.lease, until_us: now_us + length_us, length_us: Some(length_us) }
}

impl Shares {
    pub(crate) fn step(&mut self, core: &mut Core, key: OpKey, op: &mut ShareOp) -> StepResult {
        op.arrived_us.get_or_insert(core.now_us());
        op.is_writing = false;
        let has_planned_all = self.plan_settles(core, key, op);
        let claims = has_planned_all && op.claimed.is_empty() && op.request.records_max > 0;
        let search = claims.then(|| self.plan_claims(core, key, op));
        match search {
            _ if core.ops[key].waits() > 0 => StepResult::Pending,
            _ if !has_planned_all => StepResult::Stalled,
            Some(search) if search.is_stalled => StepResult::Stalled,
            Some(search) if op.claimed.is_empty() => op.found_no_records(core, key, search),
            _ => StepResult::Answer(op.answer()),
        }
    }

    /// Joins the write of a cursor, and waits for it.
    fn join_for<'c>(
        &mut self,
        core: &'c mut Core,
        op: OpKey,
        cursor: CursorKey,
        gain: Gain,
        letters: Vec<DeadLetter>,
    ) -> &'c mut SharedWrite {
        core.ops.wait(op, Wait::Cursor(cursor.0, cursor.1));
        let ticket = self.gains.insert((op, gain));
        core.join_write(cursor, Joiner::Ticket(op, ticket), letters).2
    }

    /// Gives an operation its part of a write that is stored. After any other outcome, its next step plans that again.
    pub(crate) fn write_ended(&mut self, core: &mut Core, ticket: usize, is_stored: bool) {
        let (key, gain) = self.gains.remove(ticket);
        if !is_stored {
            return;
        }
        if let Gain::Claim(cursor, Claimed { records: Ok(records), .. }, run_end) = &gain {
            measure_acquired(core, *cursor, records, *run_end);
        }
        let Some(FeatureOp::Share(op)) = core.ops.feature(key) else { return };
        match gain {
            Gain::Settle(at, state) => op.settles[at] = state,
            Gain::Claim(_, claimed, _) => op.claimed.push(claimed),
        }
    }
}

/// Reads a cursor and its partition, unless they are cached. Returns whether the operation has to wait.
fn read_share_cursor(core: &mut Core, key: OpKey, (group, partition): CursorKey) -> bool {
    let name = Arc::clone(&core.groups[group].name);
    if core.reread_partition(key, partition, ReadFor::Group(&name)) {
        return true;
    }
    let is_unread = matches!(core.groups[group].cursor_state(partition), CursorState::Unread);
    if is_unread {
        core.need(key, Load::Cursor { partition: core.cache[partition].id, group: name });
    }
    is_unread
}

/// Stores the offset at which an operation's group starts in a partition, if the operation is a member's.
pub(crate) fn share_start_found(core: &mut Core, key: OpKey, partition: PartitionId, offset: u64) {
    if let Some(FeatureOp::Share(op)) = core.ops.feature(key)
        && let Some(partition) = core.cache.partition_by_id(partition)
        && let Some(&group) = core.cache.queue_of(partition).groups.get(&op.request.group)
        && core.jobs.current() > core.groups[group].changed_by
        && let CursorState::Absent { start } = &mut core.groups[group].cursor(partition).state
    {
        *start = Some(offset);
    }
}

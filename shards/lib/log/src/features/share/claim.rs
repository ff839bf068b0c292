//! Goes through the partitions of a member's claim in their order, and leases what it [picks](super::pick) there.
//!
//! It looks at all that it needs before it claims in any. So what is missing is read at once, and keeps its turn.

use std::sync::Arc;

use queen_model::{
    kafka::{
        request::{PartitionError, TopicPartition},
        share::Acquired,
    },
    request::Slice,
    store::Load,
};

use super::{
    Gain, ShareOp, Shares, WAITS_MAX, lease_of, limits_of,
    pick::{Budget, Picked, pick_stored},
    read_share_cursor,
};
use crate::{
    CursorKey, GroupSlot, OpKey, Resolution,
    features::Core,
    groups::{Availability, CursorState},
    meter::tick,
    picker::Settlement,
};

/// One step has the segments of at most this many partitions read. After some such steps, a claim takes what is cached.
const LOADS_MAX: u32 = 16;
const LOAD_ROUNDS_MAX: u32 = 3;

/// A claim takes no further partition once the stored spans of its cursors have this size. A write holds them decoded.
const SPANS_BYTES_MAX: usize = 128 * 1024;

/// What a member gets of one partition.
#[derive(Debug)]
pub(super) struct Claimed {
    /// Its place among the request's claims.
    pub(super) turn: usize,
    pub(super) records: Result<Vec<Acquired>, PartitionError>,
    pub(super) bytes: usize,
}

/// What one look at the partitions has found.
#[derive(Default)]
pub(super) struct Search {
    pub(super) groups: Vec<GroupSlot>,
    pub(super) cursors: Vec<CursorKey>,
    /// Whether the next batch has no room for its claims.
    pub(super) is_stalled: bool,
    /// Whether there may be records that it cannot have now, and nothing will tell when it can.
    pub(super) is_withheld: bool,
    picks: Vec<(usize, CursorKey, Picked)>,
    errors: Vec<(usize, PartitionError)>,
    loads: u32,
    spans_bytes: usize,
}

impl Search {
    pub(super) fn without_records(groups: Vec<GroupSlot>, moving: Option<CursorKey>, is_withheld: bool) -> Self {
        Self { groups, cursors: moving.into_iter().collect(), is_withheld, ..Self::default() }
    }

    pub(super) fn has_found_any(&self) -> bool {
        !(self.picks.is_empty() && self.errors.is_empty())
    }
}

impl Shares {
    pub(super) fn plan_claims(&mut self, core: &mut Core, key: OpKey, op: &mut ShareOp) -> Search {
        if core.waitlists.are_pops_paused() {
            return Search { is_withheld: true, ..Search::default() };
        }
        let waits_before = core.ops[key].waits();
        let mut search =
            if op.request.topics.is_empty() { op.search_partitions(core, key) } else { op.search_topics(core, key) };
        core.ops[key].rounds += u32::from(search.loads > 0);
        if core.ops[key].waits() > waits_before
            || search.picks.iter().any(|&(_, (group, partition), _)| core.await_cursor_turn(key, group, partition))
        {
            return search;
        }
        core.room.leave(key, &mut core.ops);
        let bytes = search.picks.iter().map(|(.., picked)| picked.bytes).sum();
        if search.picks.is_empty() {
            op.claimed.extend(search.errors.drain(..).map(|(turn, error)| Claimed {
                turn,
                records: Err(error),
                bytes,
            }));
        } else if !core.can_plan_writes() {
            search.is_stalled = true;
        } else if core.answer_room.fits(bytes) && core.take_answer_room(key, bytes) {
            search
                .picks
                .drain(..)
                .for_each(|(turn, cursor, picked)| self.join_claim(core, key, op, turn, cursor, picked));
            op.is_writing = true;
            op.hand_on_waiting(core, key);
        } else {
            search.is_withheld = true;
        }
        search
    }

    fn join_claim(
        &mut self,
        core: &mut Core,
        key: OpKey,
        op: &ShareOp,
        turn: usize,
        cursor: CursorKey,
        picked: Picked,
    ) {
        let Picked { acquired, bytes, empty, given_up, letters, .. } = picked;
        let (now_us, end) = (core.now_us(), core.cache[cursor.1].readable_end());
        let leased = Vec::from_iter(acquired.iter().map(|run| run.slice.from..run.slice.to));
        let write = if acquired.is_empty() {
            core.join_and_wait(key, cursor, letters.letters)
        } else {
            let run_end = core.ledger(cursor.0, cursor.1).run_end();
            core.pass_turn(cursor, leased[0].start..leased[leased.len() - 1].end);
            let gain = Gain::Claim(cursor, Claimed { turn, records: Ok(acquired), bytes }, run_end);
            self.join_for(core, key, cursor, gain, letters.letters)
        };
        leased.into_iter().for_each(|offsets| write.ledger.claim(offsets, Some(lease_of(&op.request, now_us))));
        given_up.into_iter().for_each(|offsets| write.ledger.settle(offsets, Settlement::Done));
        empty.into_iter().for_each(|offsets| write.ledger.pass(offsets));
        if write.ledger.first_claimable(now_us).is_some_and(|offset| offset < end) {
            core.groups[cursor.0].wake_parked(cursor.1, &mut core.ops);
        }
    }
}

impl ShareOp {
    pub(super) fn search_partitions(&self, core: &mut Core, key: OpKey) -> Search {
        let (request, mut search, mut turns) = (&self.request, Search::default(), 0..);
        let mut budget = Budget { records: request.records_max.into(), bytes: request.bytes_max, has_first: false };
        for of_topic in request.claims.chunk_by(|one, next| one.key.topic == next.key.topic) {
            let group = self.registered_group(core, key, &of_topic[0]);
            if let Resolution::Found(group) = group {
                search.groups.push(group);
            }
            for (claim, turn) in of_topic.iter().zip(&mut turns) {
                tick();
                let is_full = core.ops[key].waits() as usize + search.picks.len() >= WAITS_MAX as usize
                    || search.spans_bytes >= SPANS_BYTES_MAX;
                match group {
                    _ if budget.records == 0 || search.loads >= LOADS_MAX || is_full => {}
                    Resolution::Found(group) => {
                        let queue = core.groups[group].queue;
                        if let Resolution::Found(partition) = core.resolve_unwritten_index(key, queue, claim.key.index)
                        {
                            self.search_cursor(core, key, (turn, (group, partition)), &mut budget, &mut search);
                        }
                    }
                    Resolution::Pending => {}
                    Resolution::Absent => search.errors.push((turn, PartitionError::UnknownTopic)),
                }
            }
        }
        search
    }

    /// Finds the member's group in a topic, and registers it if it is new there.
    pub(super) fn registered_group(&self, core: &mut Core, key: OpKey, of: &TopicPartition) -> Resolution<GroupSlot> {
        let queue = match core.resolve_topic(key, self.request.tenant, of) {
            Resolution::Found(queue) => queue,
            Resolution::Pending => return Resolution::Pending,
            Resolution::Absent => return Resolution::Absent,
        };
        let Some(group) = core.resolve_group(key, queue, &self.request.group) else { return Resolution::Pending };
        if core.groups[group].row.is_none() {
            let name = Arc::clone(&self.request.group);
            core.register_group(key, (of.key.topic, name), (self.request.terms.start, self.arrived_us), false);
            return Resolution::Pending;
        }
        core.groups[group].spans.serve_members();
        Resolution::Found(group)
    }

    fn search_cursor(
        &self,
        core: &mut Core,
        key: OpKey,
        (turn, cursor @ (group, partition)): (usize, CursorKey),
        budget: &mut Budget,
        search: &mut Search,
    ) {
        search.cursors.push(cursor);
        let is_open = core.is_open(group, partition);
        // Tools show a group's lag from its cursors, so it gets one even where it has nothing to claim yet.
        let is_new = !is_open && !matches!(core.groups[group].cursor_state(partition), CursorState::Row(_));
        if core.is_closed(group, partition)
            || !is_open && !is_new && !is_available(core, cursor)
            || read_share_cursor(core, key, cursor)
            || is_new && read_start(core, key, cursor)
        {
            return;
        }
        let waits_before = core.ops[key].waits();
        let mut picked = pick_stored(core, key, cursor, limits_of(&self.request), budget);
        let has_progress = picked.has_progress() || !search.picks.is_empty();
        match picked.missing.take() {
            Some((_, load)) if core.obstacle(key, &load).is_some() => {
                search.errors.push((turn, PartitionError::Unreadable));
            }
            // What it wants may not fit into the cache together.
            Some((format, load)) if core.ops[key].rounds >= LOAD_ROUNDS_MAX => {
                budget.records = 0;
                if !has_progress {
                    core.need_in(key, format, load);
                }
            }
            Some((format, load)) => {
                core.need_in(key, format, load);
                let unread =
                    core.cache[partition].readable_end().saturating_sub(core.ledger(group, partition).run_end());
                (search.loads, budget.records) = (search.loads + 1, budget.records.saturating_sub(unread));
            }
            None if is_open || has_progress || core.ops[key].waits() > waits_before => {}
            None => match picked.visible_us {
                Some(at_us) => _ = core.set_availability(group, partition, Availability::Later(at_us)),
                None => core.evaluate_or_drop(group, partition),
            },
        }
        if !picked.given_up.is_empty() {
            // Each partition's dead letters may be as large as an answer.
            budget.records = 0;
        }
        if picked.has_progress() || is_new {
            search.spans_bytes += core.groups[group].spans.get(partition).bytes();
            search.picks.push((turn, cursor, picked));
        }
    }
}

/// Whether a cursor may have records now. If not, the group's timer is set for when it does.
fn is_available(core: &mut Core, (group, partition): CursorKey) -> bool {
    let (row, queue) = (&core.cache[partition], core.cache.queue_of(partition));
    let availability = core.groups[group].availability(partition, row, queue, core.now_us());
    core.set_availability(group, partition, availability)
}

/// Finds where a group starts in a partition without a cursor. Returns whether the operation has to wait.
fn read_start(core: &mut Core, key: OpKey, (group, partition): CursorKey) -> bool {
    let stamp_us = core.groups[group].start_us();
    if stamp_us > 0 && !core.confirm_partition(key, partition) {
        return true;
    }
    let (group, row) = (&core.groups[group], &core.cache[partition]);
    let is_unknown =
        matches!(group.cursor_state(partition), CursorState::Absent { start: None }) && group.start(row).is_none();
    if is_unknown {
        core.need(key, Load::OffsetAt { partition: row.id, stamp_us });
    }
    is_unknown
}

/// Counts a claim that is stored. Its records from `run_end` on are measured, unless they are older than the group.
pub(super) fn measure_acquired(core: &mut Core, (group, partition): CursorKey, acquired: &[Acquired], run_end: u64) {
    let since_us = core.measure_claim(group, partition, false);
    let (new_from, mut end) = (run_end.max(core.replay_end(group, partition).0), run_end);
    for Acquired { slice: Slice { segment, from, to }, .. } in acquired {
        core.counters.records_fetched += to - from;
        if segment.stamp_at(*from) >= since_us {
            core.measure_delivery(partition, segment.stamp_at(*from), new_from.max(*from)..*to, |_| 0);
        }
        end = end.max(*to);
    }
    core.cache[partition].popped_until = core.cache[partition].popped_until.max(end);
    core.reader_advances(partition, &(run_end..end));
    core.cache.pass(partition, &(run_end..end));
}

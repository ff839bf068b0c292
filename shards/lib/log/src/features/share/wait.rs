//! Parks a member's claim that has found nothing, in the line of each of its cursors, or of its groups if it is
//! [wide](super::wide).
//!
//! A cursor that gets records, whether new, released or expired, wakes the first in its line. That one wakes the next if it
//! leaves any.

use std::mem;

use super::{ShareOp, claim::Search};
use crate::{CursorKey, GroupSlot, OpKey, StepResult, features::Core, meter::tick, ops::Awaited};

/// How often a claim looks again if nothing will wake it.
const POLL_US: u64 = 100_000;

/// How often a wide one does. A partition may have woken a member that does not have it.
const WIDE_POLL_US: u64 = 500_000;

/// For how long a claim waits, and where it is listed.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    until_us: u64,
    /// Whether the store was asked for other brokers' changes, and the new partitions among them were read.
    refreshed: bool,
    has_new_partitions: bool,
    wakeup_us: u64,
    cursors: Vec<CursorKey>,
    topics: Vec<Awaited>,
    groups: Vec<GroupSlot>,
}

impl Waiting {
    pub(super) fn until(until_us: u64) -> Self {
        Self { until_us, ..Self::default() }
    }
}

impl ShareOp {
    pub(super) fn found_no_records(&mut self, core: &mut Core, key: OpKey, search: Search) -> StepResult {
        let Search { groups, cursors, is_withheld, .. } = search;
        let is_over = core.mono_us >= self.waiting.until_us;
        let moving = cursors.iter().find(|&&cursor| is_over && core.moving.has_messages(cursor));
        if moving.is_some_and(|&cursor| core.await_moving(key, self.arrived_us, cursor)) {
            return StepResult::Pending;
        }
        let queues = Vec::from_iter(groups.iter().map(|&group| core.groups[group].queue));
        if !self.has_settles()
            && (core.refresh_once(key, &mut self.waiting.refreshed, &groups)
                || !mem::replace(&mut self.waiting.has_new_partitions, true)
                    && queues.iter().any(|&queue| core.await_new_partitions(key, queue)))
        {
            return StepResult::Pending;
        }
        if is_over {
            return StepResult::Answer(self.answer());
        }
        let waiting = &mut self.waiting;
        unlist(core, key, waiting);
        waiting.wakeup_us = waiting.until_us;
        if is_withheld || !core.room.may_await(cursors.len()) {
            waiting.wakeup_us = waiting.until_us.min(core.mono_us + POLL_US);
        } else if !self.request.topics.is_empty() {
            waiting.wakeup_us = waiting.until_us.min(core.mono_us + WIDE_POLL_US);
            groups.iter().for_each(|&group| core.groups[group].parked.push_back(key));
            waiting.groups = groups;
        } else {
            (waiting.cursors, waiting.topics) = (cursors, queues.into_iter().map(Awaited::NewPartition).collect());
        }
        for &(group, partition) in &waiting.cursors {
            tick();
            core.groups[group].pinned.entry(partition).or_default().push_back(key);
        }
        waiting.topics.iter().for_each(|&topic| core.waitlists.add_fetch(key, topic));
        core.deadlines.wake_at(waiting.wakeup_us, key);
        core.refresh.schedule(core.config.refresh_intervals_us, core.mono_us);
        core.room.leave(key, &mut core.ops);
        let parked = &mut core.ops[key];
        (parked.parked, parked.rounds) = (true, 0);
        parked.absent.clear();
        parked.confirmed.clear();
        StepResult::Pending
    }

    /// Takes a claim out of its lines. Where records are left, which may have been meant for it, the next one is woken.
    pub(crate) fn hand_on_waiting(&mut self, core: &mut Core, key: OpKey) {
        let (cursors, groups) = unlist(core, key, &mut self.waiting);
        for group in groups {
            core.groups.get_mut(group).into_iter().for_each(|group| group.wake_next(&mut core.ops));
        }
        for (group, partition) in cursors {
            if core.groups.get(group).is_some_and(|group| group.is_ready(partition)) {
                core.groups[group].wake_parked(partition, &mut core.ops);
            }
        }
    }
}

fn unlist(core: &mut Core, key: OpKey, waiting: &mut Waiting) -> (Vec<CursorKey>, Vec<GroupSlot>) {
    core.deadlines.clear_wakeup(waiting.wakeup_us, key);
    core.waitlists.remove_fetch(key, &mem::take(&mut waiting.topics));
    for (group, partition) in &waiting.cursors {
        tick();
        let Some(lines) = core.groups.get_mut(*group).map(|group| &mut group.pinned) else { continue };
        let Some(line) = lines.get_mut(partition) else { continue };
        // Waits end in about the order in which they began, so it is near the front.
        line.remove(line.iter().position(|listed| *listed == key).unwrap_or(usize::MAX));
        if line.is_empty() {
            lines.remove(partition);
        }
    }
    for &group in &waiting.groups {
        let Some(line) = core.groups.get_mut(group).map(|group| &mut group.parked) else { continue };
        line.remove(line.iter().position(|listed| *listed == key).unwrap_or(usize::MAX));
    }
    (mem::take(&mut waiting.cursors), mem::take(&mut waiting.groups))
}

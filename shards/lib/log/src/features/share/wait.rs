//! Parks a member's claim that has found nothing, in the line of each of its cursors.
//!
//! A cursor that gets records, whether new, released or expired, wakes the first in its line. That one wakes the next if it
//! leaves any.

use std::mem;

use super::{CursorKey, ShareOp, claim::Search};
use crate::{
    Log, StepResult,
    meter::tick,
    ops::{operations::OpKey, waitlists::Awaited},
};

/// How often a claim looks again if nothing will wake it.
const POLL_US: u64 = 100_000;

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
}

impl Waiting {
    pub(super) fn until(until_us: u64) -> Self {
        Self { until_us, ..Self::default() }
    }
}

impl<T: Copy> Log<T> {
    pub(super) fn found_no_records(&mut self, key: OpKey, op: &mut ShareOp, search: Search) -> StepResult {
        let Search { groups, cursors, is_withheld, .. } = search;
        let is_over = self.mono_us >= op.waiting.until_us;
        let moving = cursors.iter().find(|&&cursor| is_over && self.moving.has_messages(cursor));
        if moving.is_some_and(|&cursor| self.await_moving(key, op.arrived_us, cursor)) {
            return StepResult::Pending;
        }
        let queues = Vec::from_iter(groups.iter().map(|&group| self.groups[group].queue));
        if !op.has_settles()
            && (self.refresh_once(key, &mut op.waiting.refreshed, &groups)
                || !mem::replace(&mut op.waiting.has_new_partitions, true)
                    && queues.iter().any(|&queue| self.await_new_partitions(key, queue)))
        {
            return StepResult::Pending;
        }
        if is_over {
            return StepResult::Answer(op.answer());
        }
        let waiting = &mut op.waiting;
        self.unlist(key, waiting);
        waiting.wakeup_us = waiting.until_us;
        if is_withheld || !self.room.may_await(cursors.len()) {
            waiting.wakeup_us = waiting.until_us.min(self.mono_us + POLL_US);
        } else {
            (waiting.cursors, waiting.topics) = (cursors, queues.into_iter().map(Awaited::NewPartition).collect());
        }
        for &(group, partition) in &waiting.cursors {
            tick();
            self.groups[group].pinned.entry(partition).or_default().push_back(key);
        }
        waiting.topics.iter().for_each(|&topic| self.waitlists.add_fetch(key, topic));
        self.deadlines.wake_at(waiting.wakeup_us, key);
        self.refresh.schedule(self.config.refresh_intervals_us, self.mono_us);
        self.room.leave(key, &mut self.ops);
        let parked = &mut self.ops[key];
        (parked.parked, parked.rounds) = (true, 0);
        parked.absent.clear();
        parked.confirmed.clear();
        StepResult::Pending
    }

    /// Takes a claim out of its lines. Where records are left, which may have been meant for it, the next one is woken.
    pub(crate) fn hand_on_waiting(&mut self, key: OpKey, op: &mut ShareOp) {
        for (group, partition) in self.unlist(key, &mut op.waiting) {
            if self.groups.get(group).is_some_and(|group| group.is_ready(partition)) {
                self.groups[group].wake_parked(partition, &mut self.ops);
            }
        }
    }

    fn unlist(&mut self, key: OpKey, waiting: &mut Waiting) -> Vec<CursorKey> {
        self.deadlines.clear_wakeup(waiting.wakeup_us, key);
        self.waitlists.remove_fetch(key, &mem::take(&mut waiting.topics));
        for (group, partition) in &waiting.cursors {
            tick();
            let Some(lines) = self.groups.get_mut(*group).map(|group| &mut group.pinned) else { continue };
            let Some(line) = lines.get_mut(partition) else { continue };
            // Waits end in about the order in which they began, so it is near the front.
            line.remove(line.iter().position(|listed| *listed == key).unwrap_or(usize::MAX));
            if line.is_empty() {
                lines.remove(partition);
            }
        }
        mem::take(&mut waiting.cursors)
    }
}

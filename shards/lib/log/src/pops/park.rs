//! Parks pops that wait for messages, or for a fuller batch, and wakes them one at a time.

use std::{collections::VecDeque, mem};

use queen_model::request::{Answer, Scope};

use super::discovery::Discovery;
use crate::{
    Log, StepResult,
    ops::{
        kind::{Kind, PopOp},
        operations::OpKey,
    },
    reads::first_read::FirstRead,
    rows::table::{GroupSlot, PartitionSlot},
};

impl<T: Copy> Log<T> {
    /// Whether a pop with less than a full batch waits for more messages.
    pub(crate) fn should_linger(&mut self, key: OpKey, pop: &mut PopOp, group: GroupSlot) -> bool {
        let queue = self.groups[group].queue;
        let wait_us = self.cache[queue].row.options.min_pop_wait_ms.unsigned_abs() * 1000;
        if wait_us == 0 || pop.request.wait_ms == 0 || pop.first_read == FirstRead::Late {
            return false;
        }
        let until_us = *pop.linger_until_us.get_or_insert_with(|| {
            let due_us = self.ops[key].due_us;
            // It ends before the pop's own timeout, so that the pop is answered with these messages, not with none.
            (self.mono_us + wait_us).min(due_us.saturating_sub(1000))
        });
        if self.mono_us >= until_us {
            return false;
        }
        self.deadlines.wake_at(until_us, key);
        pop.first_read = FirstRead::Pending;
        true
    }

    /// Handles a pop that has found no messages: it waits, or is answered without any.
    pub(crate) fn found_nothing(
        &mut self,
        key: OpKey,
        pop: &mut PopOp,
        one: Option<(GroupSlot, PartitionSlot)>,
    ) -> StepResult {
        let may_park = pop.request.wait_ms > 0 && pop.first_read != FirstRead::Late;
        // A pop of one partition has waited for its cursor already.
        let moving = self.moving.find(&pop.groups).filter(|_| one.is_none());
        if !may_park && moving.is_some_and(|cursor| self.await_moving(key, pop.arrived_us, cursor)) {
            return StepResult::Pending;
        }
        if let Some(step) = self.widen(key, pop).or_else(|| self.discover_more(key, pop)) {
            return step;
        }
        let will_share = |(group, partition)| self.groups[group].is_shared(partition, self.cache.queue_of(partition));
        if !moving.is_some_and(will_share) && self.refresh_once(key, &mut pop.refreshed, &pop.groups) {
            return StepResult::Pending;
        }
        pop.damage = match one {
            Some((group, partition)) => self.stop_at_damage(&[group], Some(partition)),
            None => self.stop_at_damage(&pop.groups, None),
        };
        if !may_park {
            return StepResult::Answer(Answer::Popped(pop.empty()));
        }
        // Otherwise it looks again at the end of its wait, which may be shorter than the commit.
        if moving.is_none() {
            pop.first_read = FirstRead::Done;
        }
        // Each append to an open transaction at another broker wakes it in vain. That must not cost it its full batch.
        (self.ops[key].rounds, pop.page_rounds) = (0, 0);
        self.park(key, pop, one)
    }

    pub(crate) fn park(&mut self, key: OpKey, pop: &mut PopOp, one: Option<(GroupSlot, PartitionSlot)>) -> StepResult {
        let op = &mut self.ops[key];
        if op.due_us <= self.mono_us {
            return StepResult::Answer(Answer::Popped(pop.empty()));
        }
        op.parked = true;
        // The next time it asks the store again what exists.
        op.absent.clear();
        op.confirmed.clear();
        pop.earlier = Default::default();
        self.refresh.schedule(self.config.refresh_intervals_us, self.mono_us);
        if pop.groups.is_empty() || matches!(pop.request.scope, Scope::Discover { .. }) {
            pop.awaited_creation = true;
            pop.discovery = Discovery::waiting();
            self.waitlists.await_creation(key);
        }
        for &group in &pop.groups {
            // Otherwise the pops that have given up would pile up on a queue without messages.
            let parked = &mut self.groups[group].parked;
            while parked.front().is_some_and(|first| self.ops.get(*first).is_none()) {
                parked.pop_front();
            }
        }
        if let Some((group, partition)) = one {
            let waiting = self.groups[group].pinned.entry(partition).or_default();
            if !waiting.contains(&key) {
                waiting.push_back(key);
            }
        } else if pop.groups.len() == 1 {
            if !mem::replace(&mut pop.listed, true) {
                self.groups[pop.groups[0]].parked.push_back(key);
            }
        } else {
            for &group in &pop.groups {
                if !self.groups[group].parked.contains(&key) {
                    self.groups[group].parked.push_back(key);
                }
            }
        }
        StepResult::Pending
    }

    /// Wakes one pop that waits for a partition, which has messages for the group now.
    pub(crate) fn wake_parked(&mut self, group: GroupSlot, partition: PartitionSlot) {
        if let Some(key) = self.first_waiting(group, partition) {
            self.ops.make_ready(key);
        }
    }

    /// Wakes another pop if candidates are left, because the pop that was woken for them is done.
    pub(crate) fn wake_next(&mut self, groups: &[GroupSlot]) {
        for &key in groups {
            let Some(group) = self.groups.get_mut(key) else { continue };
            group.tidy();
            if let Some(&partition) = group.ready.front() {
                self.wake_parked(key, partition);
            } else if group.has_unread() {
                self.wake_any(key);
            }
        }
    }

    /// Wakes one pop that waits for any partition of a group.
    pub(crate) fn wake_any(&mut self, group: GroupSlot) {
        if let Some(key) = self.first_parked(group) {
            self.ops.make_ready(key);
        }
    }

    /// Wakes the operations that wait for a queue or a partition, because one was created.
    pub(crate) fn wake_awaiting_creation(&mut self) {
        for key in self.waitlists.take_awaiting_creation() {
            self.ops.make_ready(key);
        }
    }

    /// Removes and returns the first pop that waits for this partition, or else for any partition of the group.
    pub(crate) fn first_waiting(&mut self, group: GroupSlot, partition: PartitionSlot) -> Option<OpKey> {
        let pinned = self.groups[group].pinned.get_mut(&partition).map(mem::take).unwrap_or_default();
        let (first, pinned) = self.take_first(pinned);
        if pinned.is_empty() {
            self.groups[group].pinned.remove(&partition);
        } else {
            self.groups[group].pinned.insert(partition, pinned);
        }
        first.or_else(|| self.first_parked(group))
    }

    fn first_parked(&mut self, group: GroupSlot) -> Option<OpKey> {
        let parked = mem::take(&mut self.groups[group].parked);
        let (first, parked) = self.take_first(parked);
        self.groups[group].parked = parked;
        first
    }

    fn take_first(&mut self, mut waiting: VecDeque<OpKey>) -> (Option<OpKey>, VecDeque<OpKey>) {
        while let Some(key) = waiting.pop_front() {
            let Some(op) = self.ops.get_mut(key) else { continue };
            if let Kind::Pop(pop) = &mut op.kind {
                pop.listed = false;
            }
            if op.parked {
                return (Some(key), waiting);
            }
        }
        (None, waiting)
    }
}

//! Parks pops that wait for messages, or for a fuller batch. Their groups wake them.

use std::mem;

use queen_model::request::{Answer, Scope};

use super::{FirstRead, PopOp, discovery::Discovery};
use crate::{Core, CursorKey, Feature, GroupSlot, OpKey, StepResult};

impl<F: Feature> Core<F> {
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
    pub(crate) fn found_nothing(&mut self, key: OpKey, pop: &mut PopOp, one: Option<CursorKey>) -> StepResult {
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
        let is_spared = moving.is_some_and(will_share)
            || may_park && moving.is_none() && one.is_none() && self.joins_waiting_pops(key, pop);
        if !is_spared && self.refresh_once(key, &mut pop.refreshed, &pop.groups) {
            return StepResult::Pending;
        }
        pop.damage = match one {
            Some((group, partition)) => self.stop_at_damage(&[group], Some(partition)),
            None => self.stop_at_damage(&pop.groups, None),
        };
        pop.is_full = match one {
            Some((group, partition)) => self.groups[group].spans.get(partition).is_full(),
            None => pop.groups.iter().any(|&group| self.groups[group].spans.has_full()),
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

    /// Whether a pop goes behind others of its group, and so needs no refresh of its own. It has to outlast the next regular one,
    /// or go on to another share.
    fn joins_waiting_pops(&self, key: OpKey, pop: &PopOp) -> bool {
        let ([group], Scope::Queue(_), Some((_, interval_us))) =
            (&pop.groups[..], &pop.request.scope, self.config.refresh_intervals_us)
        else {
            return false;
        };
        self.terms(key).is_some_and(|terms| terms.share.is_some())
            || self.ops[key].due_us > self.mono_us + 2 * interval_us
                && self.groups[*group].parked.back().is_some_and(|&last| self.ops.get(last).is_some_and(|op| op.parked))
    }

    pub(crate) fn park(&mut self, key: OpKey, pop: &mut PopOp, one: Option<CursorKey>) -> StepResult {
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
}

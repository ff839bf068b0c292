//! What happens without a request: leases expire, messages reach their TTL, groups and queues go idle, and the windows
//! and timeouts of parked pops and inboxes end.

use super::messages::Cause;
use super::{Engine, StateTimer, WaitTimer};
use crate::Millis;
use crate::delivery::{Run, Sink};
use crate::slab::NONE;

/// Parked pops to serve: queue, partition, group. The group [`ANY`] stands for all pops of the queue.
pub(super) type ServeTarget = (u32, u32, u16);
const ANY: u16 = u16::MAX;

impl Engine {
    /// Does what is due, up to about `budget` messages and parked pops. Returns whether more is due. Changes of state
    /// come first, then the pops that these can serve, then windows and timeouts. So a pop does not time out empty in
    /// the very millisecond in which a lease expires.
    pub fn advance<S: Sink>(&mut self, now_ms: Millis, budget: usize, sink: &mut S) -> bool {
        self.set_time(now_ms);
        // One for a timer and one for what it does. With less there would be no progress.
        let mut left = budget.max(2);
        self.free_remains(&mut left);
        let mut targets: Vec<ServeTarget> = self.unserved.drain(..self.unserved.len().min(1)).collect();
        while left > 0
            && let Some(timer) = self.state_timers.pop_due(now_ms)
        {
            left -= 1;
            self.on_state_timer(timer, &mut left, &mut targets);
        }
        targets.sort_unstable();
        targets.dedup();
        for (queue, place, group) in targets {
            if self.queues.get(queue).is_none() {
                continue;
            }
            if group == ANY {
                self.serve_queue(queue, sink);
            } else {
                self.serve(queue, place, group, sink);
            }
        }
        // A mass expiry must not hold up the windows and timeouts of other queues.
        let is_spent = left == 0;
        left = left.max(budget / 2);
        while left > 0
            && let Some(timer) = self.wait_timers.pop_due(now_ms)
        {
            left -= 1;
            match timer {
                WaitTimer::Pop(waiter) => self.on_wait_timer(waiter, sink),
                WaitTimer::Inbox(inbox) => self.on_inbox_timer(inbox, sink),
            }
        }
        while left > 0 && self.idle_deadline_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            left -= 1;
            self.remove_queue(self.idle.head);
        }
        (is_spent || left == 0 || !self.unserved.is_empty())
            && self.next_deadline_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// When [`Engine::advance`] has work next: never later than the first deadline, sometimes earlier. `None` if no
    /// timer is running.
    pub fn next_deadline_ms(&self) -> Option<Millis> {
        // It follows every push and pop, where an iterator over the four shows in profiles.
        let earlier = |one: Option<Millis>, other: Option<Millis>| match (one, other) {
            (Some(one), Some(other)) => Some(one.min(other)),
            _ => one.or(other),
        };
        let timers = earlier(self.state_timers.next_deadline_ms(), self.wait_timers.next_deadline_ms());
        let left_over = (!self.remains.is_empty() || !self.unserved.is_empty()).then_some(self.now_ms);
        earlier(timers, earlier(self.idle_deadline_ms(), left_over))
    }

    fn idle_deadline_ms(&self) -> Option<Millis> {
        let since_ms = self.queues.get(self.idle.head)?.idle_since_ms()?;
        Some(since_ms.saturating_add(self.config.implicit_idle_ms))
    }

    fn on_state_timer(&mut self, timer: StateTimer, left: &mut usize, targets: &mut Vec<ServeTarget>) {
        match timer {
            StateTimer::Lease { queue, partition, group } => {
                let record = self.queues[queue].contents_mut().partition_mut(partition);
                record.cursor_mut(group).expect("a cursor with a timer").lease_timer = NONE;
                self.expire_leases(queue, partition, group, left);
                // Messages may also have reached their TTL, which concerns every group: windows may have to close.
                let windowed = self.limits(queue).window.is_some();
                targets.push(if windowed { (queue, NONE, ANY) } else { (queue, partition, group) });
            }
            StateTimer::Ttl { queue, partition } => {
                self.on_ttl_timer(queue, partition, left);
                if self.limits(queue).window.is_some() {
                    targets.push((queue, NONE, ANY));
                }
            }
            StateTimer::Deadline(index) => {
                let queue = self.on_deadline_timer(index);
                if self.limits(queue).window.is_some() {
                    targets.push((queue, NONE, ANY));
                }
            }
            StateTimer::Groups { queue } => self.remove_idle_groups(queue, left),
            StateTimer::Compact { queue } => {
                *left = 0;
                self.on_compact_timer(queue);
            }
            StateTimer::Rearm { queue, from } => {
                *left = 0;
                self.rearm_timers(queue, from);
            }
            StateTimer::Serve { queue } => {
                if self.queues.get(queue).is_some() {
                    targets.push((queue, NONE, ANY));
                }
            }
        }
    }

    /// Ends the leases of a cursor that have expired. Their messages are returned to the group, or dropped after the
    /// last attempt.
    pub(super) fn expire_leases(&mut self, queue: u32, place: u32, group: u16, left: &mut usize) {
        let limits = *self.limits(queue);
        // First drop messages at their TTL, so that they count as such and not as out of attempts.
        self.drop_expired(queue, place, left);
        let partition = self.queues[queue].contents().partition(place);
        if partition.cursor(group).is_none() {
            return;
        }
        loop {
            let partition = self.queues[queue].contents_mut().partition_mut(place);
            let cursor = partition.cursor_mut(group).expect("a cursor with leases");
            let Some(oldest) = self.leases.first(cursor) else { break };
            if oldest.due_ms > self.now_ms || *left == 0 {
                break;
            }
            *left -= 1;
            let (sequence, attempts) = (oldest.sequence, oldest.attempts);
            self.leases.remove(cursor, sequence);
            self.memory -= super::LEASE_BYTES;
            if attempts < limits.retry_limit {
                cursor.returned.insert(sequence, attempts);
                self.drop_ended_calls(queue, Run::of_one(sequence, place, attempts), false);
            } else {
                let at = partition.find(sequence).expect("a leased message is live");
                self.drop_exhausted(queue, place, at, group);
            }
            if let Some(meter) = &mut self.queues[queue].meter {
                meter.lease_expired();
            }
        }
        self.arm_lease(queue, place, group);
        self.refresh(queue, place);
        self.tidy(queue, place);
        self.update_idle(queue);
    }

    fn on_ttl_timer(&mut self, queue: u32, place: u32, left: &mut usize) {
        self.queues[queue].contents_mut().partition_mut(place).ttl_timer = NONE;
        self.drop_expired(queue, place, left);
        self.arm_ttl(queue, place);
        self.refresh(queue, place);
        self.tidy(queue, place);
        self.update_idle(queue);
    }

    /// Drops the messages of a partition that have reached their TTL.
    pub(super) fn drop_expired(&mut self, queue: u32, place: u32, left: &mut usize) {
        let Some(ttl_ms) = self.limits(queue).ttl_ms else { return };
        let groups = self.queues[queue].group_count;
        if self.queues[queue].contents().partition(place).has_mixed_ages() {
            self.drop_expired_anywhere(queue, place, ttl_ms, left);
            return;
        }
        while *left > 0 {
            let partition = self.queues[queue].contents_mut().partition_mut(place);
            let Some(at) = partition.oldest(groups) else { break };
            if partition.ring[at].pushed_at.plus(ttl_ms) > self.now_ms {
                break;
            }
            *left -= 1;
            self.drop_first(queue, place, at, Cause::Ttl);
            self.queues[queue].contents_mut().partition_mut(place).sweep();
        }
    }

    /// As [`Engine::drop_expired`], for a partition where older messages may follow newer ones.
    fn drop_expired_anywhere(&mut self, queue: u32, place: u32, ttl_ms: u64, left: &mut usize) {
        let groups = self.queues[queue].group_count;
        for at in 0..self.queues[queue].contents().partition(place).ring.len() {
            let slot = &self.queues[queue].contents().partition(place).ring[at];
            if *left == 0 {
                break;
            }
            if slot.is_counted(groups) && slot.pushed_at.plus(ttl_ms) <= self.now_ms {
                *left -= 1;
                self.drop_message(queue, place, at, Cause::Ttl);
            }
        }
        let partition = self.queues[queue].contents_mut().partition_mut(place);
        partition.remove_dead();
        partition.update_mixed_ages();
    }
}

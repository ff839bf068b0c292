//! Creating and removing consumer groups.

use queen_coop as coop;
use queen_ids::TenantId;

use super::{Engine, GROUP_BYTES, LEASE_BYTES, MESSAGE_WORK_BYTES, StateTimer};
use crate::Millis;
use crate::delivery::Sink;
use crate::queue::{Group, IdleRemoval};
use crate::slab::NONE;

/// The maximum number of partitions that are searched for the slowest group. Each costs a read of every group's cursor.
const SLOWEST_GROUP_PARTITIONS_MAX: usize = 64;

impl Engine {
    /// Removes a group, even if it is in use. Its parked pops are answered with an empty delivery, its leases are void,
    /// and messages that only this group had not consumed are freed. Returns whether the group existed.
    pub fn drop_group<S: Sink>(
        &mut self,
        now_ms: Millis,
        tenant: TenantId,
        queue: &str,
        group: &str,
        sink: &mut S,
    ) -> bool {
        self.set_time(now_ms);
        let Some(queue) = self.find(tenant, queue) else { return false };
        let Some(group) = self.queues[queue].find_group(group) else { return false };
        self.release_group(queue, group, sink);
        self.remove_group(queue, group);
        self.update_idle(queue);
        true
    }

    /// Answers the parked pops of a group with an empty delivery.
    pub(super) fn release_group<S: Sink>(&mut self, queue: u32, group: u16, sink: &mut S) {
        if self.queues[queue].group(group).parked > 0 {
            for index in self.waiters.indexes() {
                let waiter = self.waiters.get(index);
                if (waiter.queue, waiter.group) == (queue, group) {
                    self.answer_empty(index, sink);
                }
            }
        }
    }

    /// The group with the most messages left to consume, and their number. This is the group that keeps a full queue
    /// full. Only the first partitions are searched if there are many. `None` if no group has messages left, or if
    /// there is no group.
    pub fn slowest_group(&self, tenant: TenantId, queue: &str) -> Option<(&str, u64)> {
        let queue = &self.queues[self.find(tenant, queue)?];
        let contents = queue.contents.as_ref()?;
        let places: Vec<_> = contents.places().take(SLOWEST_GROUP_PARTITIONS_MAX).collect();
        let pending = |slot| places.iter().map(|&place| contents.partition(place).pending(slot)).sum::<u64>();
        let (pending, slot) = queue.group_slots().map(|slot| (pending(slot), slot)).max()?;
        (pending > 0).then(|| (queue.group(slot).name(), pending))
    }

    /// Creates a group, which happens at its first pop. It starts at the oldest message that is still kept.
    pub(super) fn create_group(&mut self, queue: u32, name: &str) -> u16 {
        self.group_uids = self.group_uids.wrapping_add(1);
        let record = &mut self.queues[queue];
        let group = record.insert_group(Group::new(name, self.group_uids, self.now_ms));
        let groups = record.group_count;
        if let Some(contents) = record.contents.as_mut() {
            for place in Vec::from_iter(contents.places_with_gaps()) {
                contents.partition_mut(place).init_cursor(group, groups);
            }
        }
        self.totals.groups += 1;
        self.memory += GROUP_BYTES;
        self.arm_groups(queue);
        group
    }

    /// Removes a group that has no parked pops. Its leases are void, and messages that only this group had not consumed
    /// are freed.
    pub(super) fn remove_group(&mut self, queue: u32, group: u16) {
        let record = &mut self.queues[queue];
        debug_assert!(record.group(group).parked == 0, "the group has parked pops");
        let had_ready = record.group(group).ready.is_some();
        record.groups[usize::from(group)] = None;
        record.group_count -= 1;
        self.totals.groups -= 1;
        self.memory -= GROUP_BYTES;
        let places: Vec<u32> = match record.contents.as_mut() {
            Some(contents) => {
                contents.ready_groups -= u32::from(had_ready);
                contents.places().collect()
            }
            None => Vec::new(),
        };
        for place in places {
            if self.queues[queue].contents().partition(place).cursors.is_empty() {
                continue;
            }
            self.remove_cursor(queue, place, group);
            self.refresh(queue, place);
            self.tidy(queue, place);
        }
    }

    /// Removes the cursor of a group from one partition. The group must no longer be counted.
    fn remove_cursor(&mut self, queue: u32, place: u32, group: u16) {
        let record = &mut self.queues[queue];
        let groups = record.group_count;
        let partition = record.contents_mut().partition_mut(place);
        let found = partition.cursors.binary_search_by_key(&group, |cursor| cursor.group);
        let mut cursor = found.ok().map(|at| partition.cursors.remove(at));
        // No group has consumed what lies behind all cursors. A last group has only consumed what is spent.
        let next = partition.cursors.iter().chain(&cursor).map(|cursor| cursor.next).max().unwrap_or(0);
        for at in 0..if groups == 0 && partition.spent == 0 { 0 } else { partition.lower_bound(next) } {
            let partition = self.queues[queue].contents_mut().partition_mut(place);
            let slot = &mut partition.ring[at];
            if slot.is_dead() {
                continue;
            }
            let was_spent = slot.is_spent(groups + 1);
            let consumed = cursor.as_ref().is_some_and(|cursor| {
                slot.sequence < cursor.next
                    && !cursor.returned.contains_key(&slot.sequence)
                    && (cursor.leased == 0 || self.leases.attempts(group, slot.sequence).is_none())
            });
            slot.consumed -= u16::from(consumed);
            let is_spent = slot.is_spent(groups);
            if was_spent && !is_spent {
                // No group is left that the message could be returned to.
                partition.spent -= 1;
                self.free_payload(queue, place, at);
            } else if !was_spent && is_spent {
                // All other groups have consumed the message.
                slot.consumed -= 1;
                self.consume(queue, place, at);
            }
        }
        if let Some(cursor) = cursor.as_mut() {
            self.memory -= u64::from(cursor.leased) * LEASE_BYTES;
            self.leases.clear(cursor);
            self.remains.add(std::mem::take(&mut cursor.returned).into_iter());
            if cursor.lease_timer != NONE {
                self.state_timers.cancel(cursor.lease_timer);
            }
        }
    }

    /// Arms the timer that removes idle groups, if there are groups and idle ones are to be removed.
    pub(super) fn arm_groups(&mut self, queue: u32) {
        let (idle_ms, keeps_groups) = (self.config.group_idle_ms, self.keeps_groups(queue));
        let record = &mut self.queues[queue];
        if keeps_groups || record.group_timer != NONE {
            return;
        }
        let due = |group: &Group| {
            let since_ms = if group.parked > 0 { self.now_ms } else { group.last_pop_ms };
            since_ms.saturating_add(idle_ms)
        };
        let first_ms: Option<Millis> = record.groups.iter().flatten().map(due).min();
        if let Some(first_ms) = first_ms {
            record.group_timer = self.state_timers.insert(first_ms, StateTimer::Groups { queue });
        }
    }

    /// Removes groups that have been idle for long enough, after the group timer has fired. Leases that are due expire
    /// first. A group that still has leases is in use.
    pub(super) fn remove_idle_groups(&mut self, queue: u32, left: &mut usize) {
        self.queues[queue].group_timer = NONE;
        if self.keeps_groups(queue) {
            // The queue was declared after the timer was armed.
            return;
        }
        let record = &self.queues[queue];
        let (now_ms, idle_ms) = (self.now_ms, self.config.group_idle_ms);
        let mut idle: Vec<u16> = record
            .group_slots()
            .filter(|&slot| {
                let group = record.group(slot);
                group.parked == 0 && group.last_pop_ms.saturating_add(idle_ms) <= now_ms
            })
            .collect();
        // The order decides which group frees a message that several idle groups have not consumed. The group that has
        // been idle longest goes first.
        idle.sort_by_key(|&slot| (record.group(slot).last_pop_ms, record.group(slot).uid));
        for group in idle {
            let record = &mut self.queues[queue];
            let of = (record.group(group).uid, record.group(group).last_pop_ms);
            let begun = record.contents.as_mut().and_then(|contents| contents.removal.take());
            let mut removal = begun
                .filter(|begun| begun.of == of)
                .map_or(IdleRemoval { of, ..IdleRemoval::default() }, |begun| *begun);
            if !self.prepare_removal(queue, group, &mut removal, left) {
                // The timer is due again at once.
                (self.queues[queue].contents_mut().removal, *left) = (Some(Box::new(removal)), 0);
                break;
            }
            if removal.has_leases {
                self.queues[queue].group_mut(group).last_pop_ms = now_ms;
            } else {
                self.remove_group(queue, group);
            }
        }
        self.arm_groups(queue);
        self.update_idle(queue);
    }

    /// Looks for an idle group's leases, and drains it if it has none. Returns false if the budget did not last.
    fn prepare_removal(&mut self, queue: u32, group: u16, removal: &mut IdleRemoval, left: &mut usize) -> bool {
        while self.queues[queue].contents.as_ref().is_some_and(|contents| removal.place < contents.place_limit()) {
            if coop::is_spent() {
                return false;
            }
            coop::spend_bytes(MESSAGE_WORK_BYTES);
            if self.partition_exists(queue, removal.place) {
                self.expire_leases(queue, removal.place, group, left);
            }
            let cursor = || self.queues[queue].contents.as_ref()?.get(removal.place)?.cursor(group);
            removal.has_leases |= cursor().is_some_and(|cursor| cursor.leased > 0);
            removal.place += 1;
        }
        let is_done = removal.has_leases || self.drain(queue, group, &mut removal.drain);
        if let Some(meter) = &mut self.queues[queue].meter {
            meter.dropped(std::mem::take(&mut removal.drain.undelivered), self.now_us);
        }
        is_done
    }

    /// Whether a queue's groups stay however long they are idle.
    fn keeps_groups(&self, queue: u32) -> bool {
        self.config.group_idle_ms == 0 || self.config.keeps_declared_groups && self.queues[queue].declared.is_some()
    }
}

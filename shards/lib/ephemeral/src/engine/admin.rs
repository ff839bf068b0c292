//! Configure, reset and delete.

use queen_ids::{NoReplyReason, TenantId};

use super::Engine;
use crate::Millis;
use crate::delivery::Sink;
use crate::queue::{Contents, Declared};
use crate::slab::NONE;
use crate::types::{ConfigureError, Deleted, Limits, Policy, QueueOptions};

/// How many [remains](super::remains) the call itself frees.
const FREED_AT_ONCE: usize = 1000;

const REARMED_AT_ONCE: u32 = 512;

impl Engine {
    /// The options of a queue without a declaration. Its bounds are also the highest that a declaration gets.
    pub const fn default_limits(&self) -> Limits {
        self.implicit
    }

    /// Checks whether a queue can be declared: it exists, or there is room for it. Idle queues may be removed to make
    /// room.
    ///
    /// # Errors
    /// See [`ConfigureError`].
    pub fn check_configure(&mut self, now_ms: Millis, tenant: TenantId, queue: &str) -> Result<(), ConfigureError> {
        self.set_time(now_ms);
        if self.find(tenant, queue).is_some() {
            return Ok(());
        }
        if !self.make_tenant_room(tenant) {
            return Err(ConfigureError::TenantQueues);
        }
        if !self.make_room(0, 1, None) {
            return Err(ConfigureError::QueueLimit);
        }
        Ok(())
    }

    /// Declares a queue, or replaces its whole declaration. Bounds, TTL and retry limit apply at once, also to existing
    /// messages: a `dropOldest` queue is trimmed now, and the next [`Engine::advance`] handles messages that are due under
    /// the new options. Running leases keep their time.
    ///
    /// # Errors
    /// See [`ConfigureError`].
    pub fn configure<S: Sink>(
        &mut self,
        now_ms: Millis,
        tenant: TenantId,
        queue: &str,
        options: QueueOptions,
        sink: &mut S,
    ) -> Result<(), ConfigureError> {
        self.check_configure(now_ms, tenant, queue)?;
        let queue = self.find(tenant, queue).unwrap_or_else(|| self.create_queue(tenant, queue));
        self.set_options(queue, options, sink);
        Ok(())
    }

    pub(super) fn set_options<S: Sink>(&mut self, queue: u32, options: QueueOptions, sink: &mut S) {
        self.serve_rest(queue, sink);
        let limits = Limits::in_force(&self.config, &options);
        let record = &mut self.queues[queue];
        self.totals.declared += u64::from(record.declared.is_none());
        record.declared.get_or_insert_with(|| Box::new(Declared { limits, part: None })).limits = limits;
        self.set_target(queue, limits.sla);
        if limits.policy == Policy::DropOldest {
            self.read_other_parts(queue);
            self.trim(queue, None, 0, 0);
        }
        self.rearm_timers(queue, 0);
        if self.queues[queue].parked > 0 {
            self.serve_queue(queue, sink);
        }
        self.update_idle(queue);
    }

    /// Arms the timers of leases and TTL again, for the options now in effect. It does one step, and a timer the next.
    pub(super) fn rearm_timers(&mut self, queue: u32, from: u32) {
        let Some(contents) = self.queues.get(queue).and_then(|queue| queue.contents.as_ref()) else { return };
        let to = contents.place_limit().min(from + REARMED_AT_ONCE);
        if to < contents.place_limit() {
            self.state_timers.insert(self.now_ms, super::StateTimer::Rearm { queue, from: to });
        }
        for place in Vec::from_iter((from..to).filter(|place| contents.get(*place).is_some())) {
            let partition = self.queues[queue].contents_mut().partition_mut(place);
            let timer = std::mem::replace(&mut partition.ttl_timer, NONE);
            if timer != NONE {
                self.state_timers.cancel(timer);
            }
            let mut groups = Vec::with_capacity(partition.cursors.len());
            for cursor in &mut partition.cursors {
                groups.push(cursor.group);
                let timer = std::mem::replace(&mut cursor.lease_timer, NONE);
                if timer != NONE {
                    self.state_timers.cancel(timer);
                }
            }
            self.arm_ttl(queue, place);
            for group in groups {
                self.arm_lease(queue, place, group);
            }
        }
    }

    /// Drops every message, voids every lease and rewinds every group. The declaration and parked pops stay. Returns
    /// how many messages were dropped; [`Drops`](crate::Drops) does not count them.
    pub fn reset<S: Sink>(&mut self, now_ms: Millis, tenant: TenantId, queue: &str, sink: &mut S) -> u64 {
        self.set_time(now_ms);
        let Some(queue) = self.find(tenant, queue) else { return 0 };
        self.serve_rest(queue, sink);
        let dropped = self.empty(queue);
        if self.queues[queue].parked > 0 {
            self.serve_queue(queue, sink);
        }
        self.update_idle(queue);
        dropped
    }

    /// Deletes a queue with its declaration. Parked pops stay, and with them an implicit queue of the same name. Those
    /// of a part are answered, and so are looks.
    pub fn delete<S: Sink>(&mut self, now_ms: Millis, tenant: TenantId, queue: &str, sink: &mut S) -> Deleted {
        self.set_time(now_ms);
        let Some(queue) = self.find(tenant, queue) else {
            return Deleted { deleted: false, declared: false };
        };
        self.serve_rest(queue, sink);
        self.remove_meter(queue);
        self.empty(queue);
        self.end_part(queue, sink);
        self.release_waiters_if(queue, |waiter| waiter.is_look, sink);
        let record = &mut self.queues[queue];
        let declared = record.declared.take().is_some();
        self.totals.declared -= u64::from(declared);
        record.reset_drops();
        if record.parked == 0 {
            self.remove_queue(queue);
            return Deleted { deleted: true, declared };
        }
        let unused: Vec<u16> = record.group_slots().filter(|&group| record.group(group).parked == 0).collect();
        for group in unused {
            self.remove_group(queue, group);
        }
        for group in self.queues[queue].groups.iter_mut().flatten() {
            group.skipped = 0;
        }
        self.rearm_timers(queue, 0);
        self.arm_groups(queue);
        self.serve_queue(queue, sink);
        self.update_idle(queue);
        Deleted { deleted: true, declared }
    }

    /// Drops every message and voids every lease. Returns how many of the messages were counted.
    fn empty(&mut self, queue: u32) -> u64 {
        self.fail_undelivered_in(queue, NoReplyReason::Dropped);
        let record = &mut self.queues[queue];
        let Some(contents) = record.contents.take() else { return 0 };
        if record.workers().is_some() && !self.deadlines.is_empty() {
            let slots = contents.places().flat_map(|place| contents.partition(place).ring.iter());
            for slot in slots.filter(|slot| slot.is_call()) {
                self.deadlines.remove(contents.chunks.terms(slot.span), slot.sequence, &mut self.state_timers);
            }
        }
        let (dropped, partitions) = (contents.depth, u64::from(contents.count));
        self.totals.messages -= dropped;
        self.totals.payload_bytes -= contents.bytes;
        self.totals.partitions -= partitions;
        self.tenants.remove_bytes(record.tenant, contents.bytes);
        record.share_removal(dropped, contents.bytes);
        self.memory -=
            dropped * super::MESSAGE_BYTES + contents.chunks.live_bytes() + partitions * super::PARTITION_BYTES;
        for ready in record.groups.iter_mut().flatten().filter_map(|group| group.ready.take()) {
            self.remains.add(ready.heads.into_iter());
        }
        if record.parked > 0 {
            self.move_parked(queue, &contents);
        }
        self.remains.add_contents(*contents);
        self.free_remains(&mut { FREED_AT_ONCE });
        dropped
    }

    /// Creates the partitions again that pops wait for.
    fn move_parked(&mut self, queue: u32, old: &Contents) {
        for index in self.waiters.indexes() {
            let waiter = self.waiters.get(index);
            let Some(before) = old.get(waiter.partition).filter(|_| waiter.queue == queue) else { continue };
            let (group, name) = (waiter.group, before.name());
            let place = self.find_partition(queue, name).unwrap_or_else(|| self.create_partition(queue, name));
            self.waiters.get_mut(index).partition = place;
            let partition = self.queues[queue].contents_mut().partition_mut(place);
            partition.waiting += 1;
            partition.cursor_or_new(group).waiters = before.cursor(group).expect("a parked pop has a cursor").waiters;
        }
    }
}

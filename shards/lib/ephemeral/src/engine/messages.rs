//! The life cycle of a message in a queue: counted, consumed, dropped, freed. Also the two orders of partitions: by the
//! first message that is ready for a group, and by the oldest message.

use std::collections::BTreeSet;

use queen_ids::NoReplyReason;

use super::{Engine, MESSAGE_BYTES, StateTimer};
use crate::partition::Partition;
use crate::queue::Ready;
use crate::slab::NONE;

/// Why a message was dropped.
#[derive(Copy, Clone)]
pub(super) enum Cause {
    Bounds,
    Ttl,
    Retry,
    /// Its call has ended, by its deadline or before.
    Deadline,
    Withdrawn,
    /// Its call would miss its deadline.
    TooLate,
}

impl Engine {
    pub(super) fn count_drop(&mut self, queue: u32, cause: Cause, messages: u64) {
        if messages == 0 {
            return;
        }
        for drops in [self.queues[queue].drops_mut(), &mut self.totals.dropped] {
            match cause {
                Cause::Bounds => drops.bounds += messages,
                Cause::Ttl | Cause::Deadline | Cause::Withdrawn | Cause::TooLate => drops.ttl += messages,
                Cause::Retry => drops.retry += messages,
            }
        }
    }

    /// Subtracts messages that no longer count from the totals of their partition, queue, tenant and engine.
    pub(super) fn count_out(&mut self, queue: u32, place: u32, messages: u64, bytes: u64) {
        let record = &mut self.queues[queue];
        self.tenants.remove_bytes(record.tenant, bytes);
        record.share_removal(messages, bytes);
        let contents = record.contents_mut();
        contents.depth -= messages;
        contents.bytes -= bytes;
        let partition = contents.partition_mut(place);
        partition.depth -= messages;
        partition.bytes -= bytes;
        self.totals.messages -= messages;
        self.totals.payload_bytes -= bytes;
    }

    /// Adds messages that count to the totals of their partition, queue, tenant and engine.
    pub(super) fn count_in(&mut self, queue: u32, place: u32, messages: u64, bytes: u64) {
        let record = &mut self.queues[queue];
        self.tenants.add_bytes(record.tenant, bytes);
        if let Some(part) = record.part() {
            part.add(messages, bytes);
        }
        let contents = record.contents_mut();
        if contents.depth == 0 {
            self.filled.note(queue);
        }
        contents.depth += messages;
        contents.bytes += bytes;
        let partition = contents.partition_mut(place);
        partition.depth += messages;
        partition.bytes += bytes;
        self.totals.messages += messages;
        self.totals.payload_bytes += bytes;
    }

    /// Counts a spent message again.
    pub(super) fn count_again(&mut self, queue: u32, place: u32, at: usize) {
        let partition = self.queues[queue].contents_mut().partition_mut(place);
        let slot = &partition.ring[at];
        let (sequence, len) = (slot.sequence, slot.span.payload_bytes());
        partition.spent -= 1;
        partition.lower_oldest_hint(sequence);
        self.count_in(queue, place, 1, len);
    }

    /// Frees the payload of a message. Its slot is dead until the partition is swept.
    pub(super) fn free_payload(&mut self, queue: u32, place: u32, at: usize) {
        let (partition, chunks) = self.queues[queue].contents_mut().split(place);
        let slot = &mut partition.ring[at];
        self.deadlines.remove(chunks.terms(slot.span), slot.sequence, &mut self.state_timers);
        let held_bytes = chunks.free(slot.span);
        slot.span.chunk = NONE;
        partition.dead += 1;
        self.memory -= MESSAGE_BYTES + held_bytes;
    }

    /// Marks a message as consumed by one more group.
    pub(super) fn consume(&mut self, queue: u32, place: u32, at: usize) {
        let record = &mut self.queues[queue];
        let groups = record.group_count;
        let partition = record.contents_mut().partition_mut(place);
        let slot = &mut partition.ring[at];
        slot.consumed += 1;
        if !slot.is_spent(groups) {
            return;
        }
        let (len, pinned) = (slot.span.payload_bytes(), slot.pins > 0);
        if pinned {
            partition.spent += 1;
        }
        self.count_out(queue, place, 1, len);
        if !pinned {
            self.free_payload(queue, place, at);
        }
    }

    /// Drops the first counted message of a partition; see [`Engine::drop_message`].
    pub(super) fn drop_first(&mut self, queue: u32, place: u32, at: usize, cause: Cause) {
        let partition = self.queues[queue].contents_mut().partition_mut(place);
        partition.floor = partition.floor.max(partition.ring[at].sequence + 1);
        self.drop_message(queue, place, at, cause);
    }

    /// Drops a counted message for every group that has not consumed it, leased or not. If another counted message may
    /// be in front of it, the caller has to remove dead slots at once, unless it is a call with a deadline.
    pub(super) fn drop_message(&mut self, queue: u32, place: u32, at: usize, cause: Cause) {
        if !matches!(cause, Cause::Withdrawn) {
            self.meter_drop(queue, place, at);
        }
        let contents = self.queues[queue].contents();
        let (partition, slot) = (contents.partition(place), &contents.partition(place).ring[at]);
        if slot.is_call() && partition.is_undelivered(slot) {
            if let Some(terms) = contents.chunks.terms(slot.span) {
                self.long_waits.ended(terms.id, slot.pushed_at, self.now_us);
            }
            match cause {
                Cause::Bounds | Cause::Ttl => self.fail_call_at(queue, place, at, NoReplyReason::Dropped),
                Cause::TooLate => self.fail_call_at(queue, place, at, NoReplyReason::TooLate),
                Cause::Retry | Cause::Deadline | Cause::Withdrawn => {}
            }
        }
        let record = &mut self.queues[queue];
        let contents = record.contents.as_mut().expect("the queue has contents");
        let partition = contents.partition_mut(place);
        let sequence = partition.ring[at].sequence;
        let len = partition.ring[at].span.payload_bytes();
        for (group, record) in record.groups.iter_mut().enumerate() {
            let Some(record) = record else { continue };
            let dropped = match partition.cursor_mut(group as u16) {
                None => true,
                Some(cursor) if sequence >= cursor.next => true,
                Some(cursor) => {
                    let leased = self.leases.remove(cursor, sequence).is_some();
                    self.memory -= u64::from(leased) * super::LEASE_BYTES;
                    leased || cursor.returned.remove(&sequence).is_some()
                }
            };
            record.skipped += u64::from(dropped);
        }
        self.count_out(queue, place, 1, len);
        self.free_payload(queue, place, at);
        self.count_drop(queue, cause, 1);
    }

    /// Drops the oldest counted message of a partition. Returns whether there was one.
    pub(super) fn drop_oldest_of(&mut self, queue: u32, place: u32, cause: Cause) -> bool {
        let groups = self.queues[queue].group_count;
        let Some(at) = self.queues[queue].contents_mut().partition_mut(place).oldest(groups) else {
            return false;
        };
        self.drop_first(queue, place, at, cause);
        self.queues[queue].contents_mut().partition_mut(place).sweep();
        true
    }

    /// Creates the queue's order by age, if it has none.
    pub(super) fn ensure_age_order(&mut self, queue: u32) {
        let record = &mut self.queues[queue];
        let groups = record.group_count;
        let contents = record.contents_mut();
        if contents.by_age.is_some() {
            return;
        }
        let places: Vec<u32> = contents.places().collect();
        let mut by_age = BTreeSet::new();
        for place in places {
            let partition = contents.partition_mut(place);
            partition.age_key = partition.oldest(groups).map(|at| partition.ring[at].sequence);
            by_age.extend(partition.age_key.map(|key| (key, place)));
        }
        contents.by_age = Some(by_age);
    }

    /// Drops the oldest counted message of the queue. There must be one.
    pub(super) fn drop_oldest(&mut self, queue: u32) {
        self.ensure_age_order(queue);
        let by_age = self.queues[queue].contents().by_age.as_ref().expect("`ensure_age_order` creates it");
        let &(_, place) = by_age.first().expect("a queue over its bounds has a message");
        let dropped = self.drop_oldest_of(queue, place, Cause::Bounds);
        debug_assert!(dropped, "the order by age names a message");
        self.refresh(queue, place);
        self.tidy(queue, place);
    }

    /// Updates a partition's position in both orders.
    pub(super) fn refresh(&mut self, queue: u32, place: u32) {
        self.refresh_age(queue, place);
        if self.queues[queue].contents().ready_groups > 0 {
            for group in 0..self.queues[queue].groups.len() as u16 {
                self.refresh_ready(queue, place, group);
            }
        }
    }

    pub(super) fn refresh_age(&mut self, queue: u32, place: u32) {
        let record = &mut self.queues[queue];
        let groups = record.group_count;
        let contents = record.contents_mut();
        let Some(mut by_age) = contents.by_age.take() else { return };
        let partition = contents.partition_mut(place);
        let key = partition.oldest(groups).map(|at| partition.ring[at].sequence);
        move_key(&mut by_age, &mut partition.age_key, key, place);
        contents.by_age = Some(by_age);
    }

    pub(super) fn refresh_ready(&mut self, queue: u32, place: u32, group: u16) {
        let record = &mut self.queues[queue];
        let Some(Some(group_record)) = record.groups.get_mut(usize::from(group)) else { return };
        let Some(ready) = group_record.ready.as_mut() else { return };
        let contents = record.contents.as_mut().expect("a queue with a ready set has contents");
        let partition = contents.partition_mut(place);
        let key = partition.head(group);
        if key.is_none() && partition.cursor(group).is_none() {
            return;
        }
        move_key(&mut ready.heads, &mut partition.cursor_or_new(group).ready_key, key, place);
    }

    /// Creates the group's ready set, if it has none. Pops of any partition need it when there are several.
    pub(super) fn ensure_ready_set(&mut self, queue: u32, group: u16) {
        let record = &mut self.queues[queue];
        if record.group(group).ready.is_some() {
            return;
        }
        let contents = record.contents_mut();
        contents.ready_groups += 1;
        let (unlisted_from, places) =
            if contents.by_age.is_some() { (0, Vec::new()) } else { (u64::MAX, contents.places().collect()) };
        record.group_mut(group).ready = Some(Box::new(Ready { heads: BTreeSet::new(), unlisted_from }));
        for place in places {
            self.refresh_ready(queue, place, group);
        }
    }

    /// The partition that a pop of any partition takes from first. If it is the only one, it may have nothing.
    pub(super) fn first_place(&mut self, queue: u32, group: u16) -> Option<u32> {
        self.queues[queue].contents.as_mut()?.only().or_else(|| {
            self.ensure_ready_set(queue, group);
            Some(self.first_ready(queue, group)?.0)
        })
    }

    /// The partition with the oldest message that is available to a group, and the sequence from which another may have one.
    pub(super) fn first_ready(&mut self, queue: u32, group: u16) -> Option<(u32, u64)> {
        loop {
            let record = &mut self.queues[queue];
            let ready = record.groups[usize::from(group)].as_mut()?.ready.as_mut()?;
            let by_age = record.contents.as_ref()?.by_age.as_ref().filter(|_| ready.unlisted_from < u64::MAX);
            // No message of a partition is available before its oldest.
            let (age, unlisted) = by_age
                .and_then(|by_age| by_age.range((ready.unlisted_from, 0)..).next().copied())
                .unwrap_or((u64::MAX, NONE));
            let mut heads = ready.heads.iter();
            let first = heads.next().filter(|(head, _)| *head < age);
            if first.is_some() || unlisted == NONE {
                ready.unlisted_from = age;
                return first.map(|&(_, place)| (place, heads.next().map_or(age, |&(head, _)| head.min(age))));
            }
            ready.unlisted_from = age + 1;
            self.refresh_ready(queue, unlisted, group);
        }
    }

    /// Arms the partition's TTL timer for the message that was pushed first, unless it is armed for an earlier time.
    pub(super) fn arm_ttl(&mut self, queue: u32, place: u32) {
        let Some(ttl_ms) = self.limits(queue).ttl_ms else { return };
        let record = &mut self.queues[queue];
        let groups = record.group_count;
        let partition: &mut Partition = record.contents_mut().partition_mut(place);
        let Some(at) = partition.first_pushed(groups) else { return };
        let due_ms = partition.ring[at].pushed_at.plus(ttl_ms);
        if partition.ttl_timer != NONE {
            // A message that was returned or adopted can be older than the one that the timer was armed for.
            if self.state_timers.deadline_ms(partition.ttl_timer) <= due_ms.max(self.now_ms) {
                return;
            }
            self.state_timers.cancel(partition.ttl_timer);
        }
        partition.ttl_timer = self.state_timers.insert(due_ms, StateTimer::Ttl { queue, partition: place });
    }
}

fn move_key(order: &mut BTreeSet<(u64, u32)>, current: &mut Option<u64>, key: Option<u64>, place: u32) {
    if *current == key {
        return;
    }
    if let Some(old) = current.take() {
        order.remove(&(old, place));
    }
    if let Some(new) = key {
        order.insert((new, place));
    }
    *current = key;
}

//! The engine's invariants, for tests. Every counter is computed again from the records.

use queen_ids::TenantId;

use super::Engine;
use crate::partition::Slot;
use crate::queue::{Links, List, Queue};
use crate::slab::NONE;
use crate::types::TenantUsage;

impl Engine {
    /// Panics if a counter, an order or an index does not match the records, or if a pop is parked although a message
    /// is available to it and no window delays it. Reads everything in the engine.
    pub fn check_invariants(&self) {
        let (mut messages, mut bytes, mut memory) = (0, 0, 0);
        let (mut partitions, mut groups, mut parked, mut leased, mut declared, mut idle) = (0, 0, 0, 0, 0, 0);
        for index in 0..self.queues.slots() {
            let Some(queue) = self.queues.get(index) else { continue };
            assert_eq!(
                self.find(self.tenants.id(queue.tenant), queue.name()),
                Some(index),
                "the index finds the queue"
            );
            assert_eq!(queue.group_count as usize, queue.group_slots().count());
            assert_eq!(queue.idle_since_ms().is_some(), self.is_idle(index), "idle queues are listed");
            groups += u64::from(queue.group_count);
            declared += u64::from(queue.declared.is_some() && is_counted(queue));
            idle += u64::from(queue.idle_since_ms().is_some());
            let (mut queue_depth, mut queue_bytes, mut live_bytes, mut waiting) = (0, 0, 0, 0);
            if let Some(contents) = &queue.contents {
                assert_eq!(contents.count as usize, contents.places().count());
                assert!(contents.count > 0, "drained contents are removed");
                for place in contents.places() {
                    let partition = contents.partition(place);
                    partitions += 1;
                    waiting += partition.waiting;
                    assert!(!partition.ring.is_empty() || partition.waiting > 0, "empty partitions are removed");
                    assert!(partition.ring.iter().is_sorted_by(|a, b| a.sequence < b.sequence));
                    let is_by_age = partition.ring.iter().is_sorted_by_key(|slot| slot.pushed_at);
                    assert!(is_by_age || partition.has_mixed_ages(), "only adopted messages precede older ones");
                    let dead = partition.ring.iter().filter(|slot| slot.is_dead()).count();
                    assert_eq!(partition.dead as usize, dead);
                    assert!(dead <= partition.ring.len() / 2 + 16, "dead slots are swept");
                    let (mut depth, mut counted_bytes, mut spent) = (0, 0, 0);
                    for slot in partition.ring.iter().filter(|slot| !slot.is_dead()) {
                        let held_bytes = contents.chunks.held_bytes(slot.span);
                        memory += super::MESSAGE_BYTES + held_bytes;
                        live_bytes += held_bytes;
                        if slot.is_spent(queue.group_count) {
                            assert!(slot.pins > 0, "an answer still contains a spent message");
                            spent += 1;
                        } else {
                            depth += 1;
                            counted_bytes += slot.span.payload_bytes();
                        }
                        let consumed = queue.group_slots().filter(|&group| {
                            partition.cursor(group).is_some_and(|cursor| {
                                slot.sequence < cursor.next
                                    && !cursor.returned.contains_key(&slot.sequence)
                                    && self.leases.attempts(group, slot.sequence).is_none()
                            })
                        });
                        assert_eq!(slot.consumed as usize, consumed.count(), "message {}", slot.sequence);
                    }
                    assert_eq!((partition.depth, partition.bytes, partition.spent), (depth, counted_bytes, spent));
                    queue_depth += depth;
                    queue_bytes += counted_bytes;
                    if let Some(by_age) = &contents.by_age {
                        let oldest = partition.ring.iter().find(|slot| slot.is_counted(queue.group_count));
                        assert_eq!(partition.age_key, oldest.map(|slot| slot.sequence), "the order by age");
                        assert!(partition.age_key.is_none_or(|key| by_age.contains(&(key, place))));
                    }
                    for group in queue.group_slots() {
                        let from = partition.fresh_from(group);
                        let is_fresh =
                            |slot: &Slot| slot.is_counted(queue.group_count) || slot.is_dead() && slot.span.is_call();
                        assert!(partition.ring.iter_from(from).all(is_fresh));
                        if let Some(ready) = &queue.group(group).ready {
                            let head = partition.head(group);
                            let listed = ready.heads.iter().find(|&&(_, listed)| listed == place).map(|&(key, _)| key);
                            let is_unlisted = listed.is_none() && partition.age_key >= Some(ready.unlisted_from);
                            assert!(listed == head || is_unlisted, "the ready set");
                        }
                    }
                    for cursor in &partition.cursors {
                        assert!(queue.groups[usize::from(cursor.group)].is_some(), "cursors go with their group");
                        leased += u64::from(cursor.leased);
                        assert!(cursor.leased == 0 || cursor.lease_timer != NONE, "every lease has a timer");
                        for &sequence in cursor.returned.keys() {
                            let at = partition.find(sequence).expect("a returned message is live");
                            assert!(partition.ring[at].is_counted(queue.group_count));
                        }
                    }
                    if self.limits(index).ttl_ms.is_some() {
                        assert!(depth == 0 || partition.ttl_timer != NONE, "every partition with a TTL has a timer");
                    }
                }
                assert_eq!(contents.chunks.live_bytes(), live_bytes);
                assert!(!contents.chunks.is_sparse() || contents.compaction.is_some(), "sparse chunks are compacted");
                let marked = Vec::from_iter(contents.places_with_gaps());
                assert!(
                    contents.places().all(|place| !contents.partition(place).has_gaps() || marked.contains(&place))
                );
                assert!(contents.chunks.allocated_bytes() >= live_bytes);
            }
            assert_eq!(queue.load(), (queue_depth, queue_bytes));
            let group_parked: u32 = queue.group_slots().map(|group| queue.group(group).parked).sum();
            assert_eq!(queue.parked, group_parked);
            assert!(waiting <= queue.parked);
            parked += u64::from(queue.parked);
            messages += queue_depth;
            bytes += queue_bytes;
            if queue.parked > 0 && self.limits(index).window.is_none() {
                self.check_parked_pops(index);
            }
        }
        let (spent, void_leases) = self.remains.counted();
        memory += spent * super::MESSAGE_BYTES;
        leased += void_leases;
        memory += partitions * super::PARTITION_BYTES + groups * super::GROUP_BYTES;
        memory += parked * super::PARKED_BYTES + leased * super::LEASE_BYTES;
        memory += u64::from(self.queues.len()) * super::QUEUE_BYTES + self.check_inboxes();
        let stats = self.stats();
        assert_eq!((stats.messages, stats.payload_bytes, stats.memory_bytes), (messages, bytes, memory));
        assert_eq!((stats.partitions, stats.groups, stats.declared), (partitions, groups, declared));
        assert_eq!((u64::from(self.waiters.len()), stats.leases), (parked, leased));
        assert_eq!(u64::from(self.wait_timers.len()), parked + stats.inboxes, "every waiter has a timer");
        assert_eq!(self.check_idle(self.idle, |queue| queue.idle), idle);
        self.check_tenants();
        self.check_deadlines();
    }

    /// Walks a list of idle queues. Returns how many it has.
    fn check_idle(&self, list: List, links: impl Fn(&Queue) -> Links) -> u64 {
        let (mut at, mut last) = (list.head, NONE);
        let (mut since_ms, mut count) = (0, 0);
        while at != NONE {
            let queue = &self.queues[at];
            let idle_ms = queue.idle_since_ms().expect("a listed queue is idle");
            assert!(idle_ms >= since_ms, "longest idle first");
            assert_eq!(links(queue).prev, last);
            since_ms = idle_ms;
            count += 1;
            (last, at) = (at, links(queue).next);
        }
        assert_eq!(list.tail, last);
        count
    }

    fn check_tenants(&self) {
        let queues = || (0..self.queues.slots()).filter_map(|index| self.queues.get(index));
        let mut owned = queues().filter(|queue| queue.tenant == NONE && is_counted(queue)).count() as u64;
        for (id, record) in self.tenants.iter() {
            assert_ne!(id, TenantId::DEFAULT);
            assert!(record.is_used(), "a record without queues and limit is removed");
            let tenant = self.tenants.find(id).expect("the index finds the tenant");
            let own = || queues().filter(|queue| queue.tenant == tenant);
            let bytes = own().map(|queue| queue.load().1).sum();
            let queues = own().filter(|queue| is_counted(queue)).count() as u64;
            assert_eq!(record.usage, TenantUsage { bytes, queues }, "the usage of {id}");
            let idle = own().filter(|queue| queue.idle_since_ms().is_some()).count() as u64;
            assert_eq!(self.check_idle(record.idle, |queue| queue.idle_of_tenant), idle);
            owned += record.usage.queues;
        }
        assert_eq!(owned, self.queues(), "every queue has an owner");
    }

    fn check_parked_pops(&self, queue: u32) {
        let record = &self.queues[queue];
        for place in record.contents.iter().flat_map(|contents| contents.places()) {
            let partition = record.contents().partition(place);
            for group in record.group_slots() {
                let waits = !record.group(group).waiters.is_empty()
                    || partition.cursor(group).is_some_and(|cursor| !cursor.waiters.is_empty());
                assert!(!waits || partition.available(group) == 0, "a pop waits although a message is available");
            }
        }
    }
}

fn is_counted(queue: &Queue) -> bool {
    queue.part().is_none_or(|part| part.is_first)
}

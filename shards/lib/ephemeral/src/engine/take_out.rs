//! Taking a partition out, so that another engine can adopt it: the first half of a handover.

use queen_ids::TenantId;

use super::Engine;
use crate::Millis;
use crate::delivery::{Run, Sink};
use crate::paged::Paged;
use crate::parcel::{GroupPosition, PartitionSnapshot, Redelivery, Sizes, SnapshotBuilder, SnapshotMessages};
use crate::partition::{Partition, Slot};
use crate::payload::{Sharing, reply_to_bytes};
use crate::queue::Queue;
use crate::slab::NONE;
use crate::types::WaiterId;

/// The position of a scan over all partitions. The default is the start.
#[derive(Copy, Clone, Eq, PartialEq, Debug, Default)]
pub struct ScanPosition {
    queue: u32,
    partition: u32,
}

/// One partition that holds messages or parked pops.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub struct PartitionRow<'a> {
    /// The queue's tenant.
    pub tenant: TenantId,
    /// The queue's name.
    pub queue: &'a str,
    /// The partition's name.
    pub partition: &'a str,
    /// Messages that at least one group has not consumed. Without groups, all messages.
    pub depth: u64,
    /// Parked pops that take from this partition alone.
    pub parked: u32,
}

/// What [`Engine::take_out`] removed from the engine.
#[derive(Debug, Default)]
pub struct DetachedPartition {
    /// The messages and the groups' positions. `None` if the partition held no messages.
    pub parcel: Option<PartitionSnapshot>,
    /// The pops that waited for this partition alone, in the order of their arrival.
    pub pops: Vec<UnparkedPop>,
}

/// A pop that is no longer parked. Send it again, to the partition's new owner.
#[derive(Clone, Eq, PartialEq, Debug)]
pub struct UnparkedPop {
    /// The waiter. The sink is not called for it.
    pub waiter: WaiterId,
    /// The consumer group; [`QUEUE_MODE`](crate::QUEUE_MODE) for a pop without one.
    pub group: String,
    /// The maximum number of messages to take.
    pub batch: u32,
    /// Consumes the messages at delivery instead of leasing them.
    pub auto_ack: bool,
    /// How much longer the pop would have waited.
    pub wait_ms: u64,
}

impl Engine {
    /// Lists the partitions that hold messages or parked pops, in pieces. Looks at up to `max_places` places from
    /// `from` on, calls `each` for every such partition, and returns where to continue, or `None` at the end.
    /// Partitions that are created or removed between two pieces may or may not be listed. Inboxes are not queues and
    /// are not listed.
    pub fn scan_partitions(
        &self,
        from: ScanPosition,
        max_places: u32,
        each: &mut dyn FnMut(PartitionRow<'_>),
    ) -> Option<ScanPosition> {
        let mut at = from;
        for _ in 0..max_places.max(1) {
            if at.queue >= self.queues.slots() {
                return None;
            }
            let queue = self.queues.get(at.queue);
            let contents = queue.and_then(|queue| queue.contents.as_ref());
            let Some(contents) = contents.filter(|contents| at.partition < contents.place_limit()) else {
                at = ScanPosition { queue: at.queue + 1, partition: 0 };
                continue;
            };
            if let Some(queue) = queue
                && let Some(partition) = contents.get(at.partition)
                && (partition.depth > 0 || partition.waiting > 0)
            {
                each(PartitionRow {
                    tenant: self.tenants.id(queue.tenant),
                    queue: queue.name(),
                    partition: partition.name(),
                    depth: partition.depth,
                    parked: partition.waiting,
                });
            }
            at.partition += 1;
        }
        Some(at)
    }

    /// Takes a partition out: every message that counts, in order, and the position of every group of the queue.
    ///
    /// A leased message becomes a returned one. The delivery counts as an attempt, even if that reaches the retry
    /// limit. A late ack of it is answered `unknown`, and returning its claim has no effect. The queue, its declaration
    /// and its groups stay, and so do pops that wait for any partition. Pops that wait for this partition alone are
    /// unparked and are part of the result. The messages count neither as popped nor as dropped.
    ///
    /// Claims of autoAck deliveries whose answers are not written yet remain valid. Their messages stay here until
    /// then, as consumed by all groups, and count only towards [`memory_bytes`](Self::memory_bytes). If another group
    /// has still to consume such a message, it is also in the snapshot, as consumed by the group that it was delivered
    /// to.
    ///
    /// Once the answer is written, the messages are freed. If the answer is lost, they become available here again, to
    /// that group alone. Unless a parked pop gets them, [`scan_partitions`](Self::scan_partitions) lists the partition
    /// again, and it has to be taken out once more. So no message is lost with an answer, and no group that is known
    /// here gets a message twice. A group that this engine does not know yet, because the other engine created it or
    /// because it is created here later, gets such messages as new ones.
    pub fn take_out<S: Sink>(
        &mut self,
        now_ms: Millis,
        tenant: TenantId,
        queue: &str,
        partition: &str,
        sink: &mut S,
    ) -> DetachedPartition {
        self.set_time(now_ms);
        let Some(queue) = self.find(tenant, queue) else { return DetachedPartition::default() };
        let Some(place) = self.find_partition(queue, partition) else { return DetachedPartition::default() };
        let pops = self.unpark_all(queue, place);
        self.drop_ended_calls(queue, Run { first: 0, last: u64::MAX - 1, partition: place, attempts: 0 }, false);
        let positions = self.positions(queue, place);
        self.clear_cursors(queue, place);
        let messages = self.take_messages(queue, place);
        let parcel = positions.map(|builder| builder.build_with(messages));
        self.refresh(queue, place);
        self.tidy(queue, place);
        if self.queues[queue].parked > 0 {
            // No pop can be answered now, but windows may have to close.
            self.serve_queue(queue, sink);
        }
        self.update_idle(queue);
        DetachedPartition { parcel, pops }
    }

    /// Unparks the pops that wait for one partition alone, and returns them in the order of their arrival.
    fn unpark_all(&mut self, queue: u32, place: u32) -> Vec<UnparkedPop> {
        let mut pops = Vec::new();
        for group in 0..self.queues[queue].groups.len() as u16 {
            loop {
                let cursor = self.queues[queue].contents().partition(place).cursor(group);
                let head = cursor.map_or(NONE, |cursor| cursor.waiters.head);
                if head == NONE {
                    break;
                }
                let waiter = self.unpark(head);
                let pop = UnparkedPop {
                    waiter: waiter.id,
                    group: self.queues[queue].group(group).name().to_owned(),
                    batch: waiter.batch,
                    auto_ack: waiter.auto_ack,
                    wait_ms: waiter.deadline_ms.saturating_sub(self.now_ms),
                };
                pops.push((waiter.ticket, pop));
            }
        }
        pops.sort_unstable_by_key(|&(ticket, _)| ticket);
        pops.into_iter().map(|(_, pop)| pop).collect()
    }

    /// Begins a snapshot with the groups' positions. `None` if no message counts.
    fn positions(&self, queue: u32, place: u32) -> Option<SnapshotBuilder> {
        let record = &self.queues[queue];
        let partition = record.contents().partition(place);
        if partition.depth == 0 {
            return None;
        }
        let mut builder = SnapshotBuilder::new(self.tenants.id(record.tenant), record.name(), partition.name());
        for group in record.group_slots() {
            builder.group(self.position(record, partition, group));
        }
        Some(builder)
    }

    /// A group's position among the messages that count.
    fn position(&self, record: &Queue, partition: &Partition, group: u16) -> GroupPosition {
        let delivered = partition.ring.iter().take(partition.fresh_from(group));
        let cursor = partition.cursor(group);
        let (mut fresh_from, mut returned) = (0, Vec::new());
        for slot in delivered.filter(|slot| slot.is_counted(record.group_count)) {
            let returned_attempts = cursor.and_then(|cursor| cursor.returned.get(&slot.sequence).copied());
            let leased_attempts =
                || cursor.filter(|cursor| cursor.leased > 0).and_then(|_| self.leases.attempts(group, slot.sequence));
            if let Some(attempts) = returned_attempts.or_else(leased_attempts) {
                let attempts = attempts.min(Redelivery::ATTEMPTS_MAX);
                returned.push(Redelivery { message: fresh_from, attempts });
            }
            fresh_from += 1;
        }
        GroupPosition { name: record.group(group).name().into(), fresh_from, returned }
    }

    /// Ends a partition's leases and timers, and moves every group behind its messages.
    fn clear_cursors(&mut self, queue: u32, place: u32) {
        let record = &mut self.queues[queue];
        let slots: Vec<u16> = record.group_slots().collect();
        let partition = record.contents_mut().partition_mut(place);
        if partition.ttl_timer != NONE {
            self.state_timers.cancel(partition.ttl_timer);
            partition.ttl_timer = NONE;
        }
        for cursor in &mut partition.cursors {
            self.memory -= u64::from(cursor.leased) * super::LEASE_BYTES;
            self.leases.clear(cursor);
            cursor.returned.clear();
            if cursor.lease_timer != NONE {
                self.state_timers.cancel(cursor.lease_timer);
                cursor.lease_timer = NONE;
            }
        }
        if let Some(back) = partition.ring.back() {
            let next = back.sequence + 1;
            for &group in &slots {
                let cursor = partition.cursor_or_new(group);
                cursor.next = cursor.next.max(next);
            }
        }
    }

    /// Removes all messages, and returns those that count. Those in answers that are not written yet also stay, as consumed
    /// by every group.
    fn take_messages(&mut self, queue: u32, place: u32) -> SnapshotMessages {
        let record = &mut self.queues[queue];
        let groups = record.group_count;
        let (partition, chunks) = record.contents_mut().split(place);
        let mut slots = std::mem::replace(&mut partition.ring, Paged::new());
        let (mut sharing, mut sizes) = (Sharing::default(), Sizes::default());
        let runs =
            slots.slices_mut().flat_map(|slots| slots.chunk_by_mut(|one, next| one.span.chunk == next.span.chunk));
        for run in runs.filter(|run| !run[0].is_dead()) {
            let (ours, theirs) = (run[0].span.chunk, sharing.add(chunks, run[0].span).chunk);
            let (mut freed, mut freed_bytes) = (0, 0);
            for slot in run {
                let (payload_bytes, (reply_to, terms)) = (slot.span.payload_bytes(), chunks.request(slot.span).unzip());
                if !slot.is_spent(groups) {
                    sizes.add(payload_bytes, reply_to);
                }
                // Without groups, there is none that the message could be returned to.
                if slot.pins > 0 && groups > 0 {
                    partition.ring.push_back(Slot { consumed: groups, ..*slot });
                } else {
                    self.deadlines.remove(terms, slot.sequence, &mut self.state_timers);
                    (freed, freed_bytes) = (freed + 1, freed_bytes + payload_bytes + reply_to_bytes(reply_to) as u64);
                }
                slot.span.chunk = theirs;
            }
            chunks.free_in(ours, freed, freed_bytes);
            self.memory -= u64::from(freed) * super::MESSAGE_BYTES + freed_bytes;
        }
        let (messages, bytes) = (partition.depth, partition.bytes);
        if slots.len() as u64 > messages {
            slots.retain(|slot| slot.is_counted(groups));
        }
        (partition.dead, partition.spent) = (0, partition.ring.len() as u32);
        self.count_out(queue, place, messages, bytes);
        SnapshotMessages { slots, chunks: sharing.shared, now_ms: self.now_ms, sizes }
    }
}

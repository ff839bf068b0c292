//! Adopting a partition that another engine took out: the second half of a handover.

use super::idle::Ceilings;
use super::messages::Cause;
use super::{Engine, GROUP_BYTES, PARTITION_BYTES, QUEUE_BYTES};
use crate::Millis;
use crate::delivery::Sink;
use crate::parcel::{GroupPosition, PartitionSnapshot, SnapshotMessages};
use crate::partition::{PushTime, Slot};

/// The limits for adopting a partition: the shard's shares of the node's budgets, plus its share of the quarter by
/// which adopted messages may exceed these.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub struct PutInLimits {
    /// What [`Engine::memory_bytes`] may reach.
    pub memory_bytes: u64,
    /// What [`Engine::queues`] may reach.
    pub queues: u64,
}

/// Why a partition was not adopted. The caller keeps the snapshot and tries again later.
#[derive(Copy, Clone, Eq, PartialEq, Debug, thiserror::Error)]
pub enum PutInError {
    /// The queue would exceed its limit of partitions by more than a quarter.
    #[error("the queue has reached its limit of partitions")]
    PartitionLimit,
    /// The queue would exceed its limit of consumer groups by more than a quarter.
    #[error("the queue has reached its limit of consumer groups")]
    GroupLimit,
    /// The limit of queues would be exceeded.
    #[error("the node has reached its limit of ephemeral queues")]
    QueueLimit,
    /// The memory limit would be exceeded.
    #[error("the node's memory for ephemeral queues is used up")]
    NodeMemory,
}

impl Engine {
    /// Adopts a whole partition and serves the pops that wait for it. The queue (an implicit one), the groups and the
    /// partition are created if they do not exist. On an error nothing has changed, except that idle queues may have
    /// been removed to make room. Otherwise the snapshot is left without messages.
    ///
    /// The messages keep their order and their age. TTL counts from the first push, and messages that have reached it
    /// on the way are dropped at once and counted as such. The messages get new ids, of this engine. They go after the
    /// messages of the queue's other partitions, as if they had been pushed now.
    ///
    /// The partition may already hold messages here, if two engines owned it for a while. Then the adopted messages go
    /// in front of these, and also in front of the queue's other partitions. Ids that clients already have keep their
    /// meaning.
    ///
    /// The queue's bounds of length and bytes do not apply, and nothing is dropped for them. Each node held no more
    /// than they allow, and accepted messages must not be lost because a partition moves. The next push to a queue
    /// above its bounds is refused or drops the oldest messages, as usual. The tenant's limit does not apply either,
    /// because the tenant has no more messages than before. Adopted messages do not count as pushed.
    ///
    /// A group of the other engine continues from its position there. It does not get messages again that it has
    /// consumed. Messages that were returned or leased there come first, with their attempts, even if those have
    /// reached the retry limit. If the group is new here, it starts like any new group, at the oldest message kept, in
    /// every other partition and among the messages that this partition already held. Its idle time starts again. A
    /// group that the other engine did not know has consumed none of the adopted messages.
    ///
    /// # Errors
    /// See [`PutInError`].
    pub fn put_in<S: Sink>(
        &mut self,
        now_ms: Millis,
        snapshot: &mut PartitionSnapshot,
        limits: PutInLimits,
        sink: &mut S,
    ) -> Result<(), PutInError> {
        self.set_time(now_ms);
        let found = self.find(snapshot.tenant(), snapshot.queue());
        self.check_put_in(found, snapshot, limits)?;

        let queue = found.unwrap_or_else(|| self.create_queue(snapshot.tenant(), snapshot.queue()));
        for group in snapshot.groups() {
            if self.queues[queue].find_group(&group.name).is_none() {
                self.create_group(queue, &group.name);
            }
        }
        let place = self.find_partition(queue, snapshot.partition());
        let place = place.unwrap_or_else(|| self.create_partition(queue, snapshot.partition()));
        let (messages, has_calls) = (snapshot.messages().len(), snapshot.requests() > 0);
        self.unpack(queue, place, snapshot);
        if has_calls {
            self.adopt_calls(queue, place, messages, snapshot);
        }

        let mut budget = usize::MAX;
        self.drop_expired(queue, place, &mut budget);
        self.arm_ttl(queue, place);
        self.refresh(queue, place);
        self.tidy(queue, place);
        self.serve_all(queue, place, sink);
        self.mark_used(queue);
        Ok(())
    }

    /// Checks every limit before the first change.
    fn check_put_in(
        &mut self,
        queue: Option<u32>,
        snapshot: &PartitionSnapshot,
        limits: PutInLimits,
    ) -> Result<(), PutInError> {
        let place = queue.and_then(|queue| self.find_partition(queue, snapshot.partition()));
        let record = queue.map(|queue| &self.queues[queue]);
        let partitions = record.and_then(|record| record.contents.as_ref()).map_or(0, |contents| contents.count);
        let partitions_max = with_headroom(u64::from(self.config.max_partitions_per_queue));
        if place.is_none() && u64::from(partitions) >= partitions_max {
            return Err(PutInError::PartitionLimit);
        }
        let is_new = |group: &&GroupPosition| record.is_none_or(|record| record.find_group(&group.name).is_none());
        let new_groups = snapshot.groups().iter().filter(is_new).count() as u64;
        let groups = record.map_or(0, |record| u64::from(record.group_count));
        let groups_max = with_headroom(u64::from(self.config.max_groups_per_queue)).min(u64::from(u16::MAX));
        if new_groups > 0 && groups + new_groups > groups_max {
            return Err(PutInError::GroupLimit);
        }
        let ceilings = Ceilings { memory_bytes: limits.memory_bytes, queues: limits.queues };
        let new_queues = u64::from(queue.is_none());
        if !self.make_room_under(ceilings, 0, new_queues, queue) {
            return Err(PutInError::QueueLimit);
        }
        let needed = snapshot.message_bytes()
            + new_groups * GROUP_BYTES
            + new_queues * QUEUE_BYTES
            + u64::from(place.is_none()) * PARTITION_BYTES;
        if !self.make_room_under(ceilings, needed, 0, queue) {
            return Err(PutInError::NodeMemory);
        }
        Ok(())
    }

    /// Watches the deadlines among the first messages of a partition, which are a snapshot's, and drops those that have passed.
    fn adopt_calls(&mut self, queue: u32, place: u32, messages: usize, snapshot: &PartitionSnapshot) {
        self.queues[queue].workers_mut();
        for at in 0..messages {
            let contents = self.queues[queue].contents();
            let Slot { sequence, pushed_at, span, .. } = contents.partition(place).ring[at];
            let Some(terms) = contents.chunks.terms(span).filter(|terms| terms.has_deadline) else { continue };
            match pushed_at.end_of(snapshot.terms_in_force(terms)) {
                due_ms if due_ms > self.now_ms => self.add_deadline(queue, place, sequence, terms.id, due_ms),
                _ => self.drop_call(queue, place, at, Cause::Deadline),
            }
        }
    }

    /// Inserts the messages and sets the groups' positions.
    fn unpack(&mut self, queue: u32, place: u32, snapshot: &mut PartitionSnapshot) {
        let (payload_bytes, message_bytes) = (snapshot.payload_bytes(), snapshot.message_bytes());
        let SnapshotMessages { mut slots, chunks: shared, now_ms: their_now_ms, .. } = snapshot.take_messages();
        let messages = slots.len() as u64;
        let record = &mut self.queues[queue];
        let positions: Vec<(u16, Option<&GroupPosition>)> = record
            .group_slots()
            .map(|slot| (slot, snapshot.groups().iter().find(|group| *group.name == *record.group(slot).name())))
            .collect();
        let (partition, chunks) = record.contents_mut().split(place);
        let in_front = !partition.ring.is_empty();
        let first = if in_front { self.sequences.take_below(messages) } else { self.sequences.take_above(messages) };
        let ahead_us = PushTime::ago(self.now_ms, 0).since_us(PushTime::ago(their_now_ms, 0));
        let (mut latest, mut has_mixed_ages) = (None, false);
        let spans = slots.iter_mut().enumerate().map(|(at, slot)| {
            let pushed_at = slot.pushed_at.shifted(ahead_us);
            has_mixed_ages |= latest.replace(pushed_at) > Some(pushed_at);
            *slot = Slot { sequence: first + at as u64, pushed_at, span: slot.span, consumed: 0, pins: 0 };
            &mut slot.span
        });
        if payload_bytes > queen_coop::STEP_BYTES as u64 {
            chunks.adopt_spans(&shared, spans);
        } else {
            chunks.size_next_chunk(message_bytes);
            spans.for_each(|span| *span = chunks.insert(shared.get(*span), shared.request(*span)));
        }
        for group in snapshot.groups() {
            slots.iter_mut().take(group.fresh_from as usize).for_each(|slot| slot.consumed += 1);
            group.returned.iter().for_each(|redelivery| slots[redelivery.message as usize].consumed -= 1);
        }
        partition.ring.iter().for_each(|slot| slots.push_back(slot.clone()));
        partition.ring = slots;
        partition.lower_oldest_hint(first);
        if in_front || has_mixed_ages {
            partition.update_mixed_ages();
        }
        for (group, position) in positions {
            partition.import_position(group, first, messages, position);
        }
        self.count_in(queue, place, messages, payload_bytes);
        self.memory += message_bytes;
    }
}

/// A limit, plus the quarter by which adopted partitions may exceed it.
const fn with_headroom(bound: u64) -> u64 {
    bound.saturating_add(bound / 4)
}

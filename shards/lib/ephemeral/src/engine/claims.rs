//! What happens after a delivery: the answer is written or lost, and the consumer acknowledges it.

use queen_ids::{NoReplyReason, TenantId};

use super::messages::Cause;
use super::{Engine, LEASE_BYTES};
use crate::Millis;
use crate::delivery::{Claim, Run, Sink};
use crate::id::MessageId;
use crate::sequence;
use crate::types::{AckOutcome, AckStatus, QUEUE_MODE};

impl Engine {
    /// Confirms that an answer was written. Frees the messages that autoAck consumed; leased messages stay leased.
    pub fn settle(&mut self, claim: Claim) {
        let data = claim.0;
        if !data.leased {
            for run in &data.runs {
                if self.partition_exists(data.queue, run.partition) {
                    self.unpin(data.queue, *run);
                    self.tidy(data.queue, run.partition);
                }
            }
            if self.queues.get(data.queue).is_some() {
                self.update_idle(data.queue);
            }
        }
        self.recycle(data);
    }

    /// Returns the messages of an answer that could not be written. They are available again at the same position, and
    /// the delivery does not count as an attempt. They count towards the queue's bounds again, even if that exceeds
    /// them. A message that has reached its TTL meanwhile is dropped. A claim has no effect on messages that were acked
    /// since, or whose queue or group was reset or removed.
    pub fn requeue<S: Sink>(&mut self, now_ms: Millis, claim: Claim, sink: &mut S) {
        self.set_time(now_ms);
        let data = &claim.0;
        let (queue, group) = (data.queue, data.group);
        let group_exists = self.queues.get(queue).is_some_and(|queue| {
            let group = queue.groups.get(usize::from(group)).and_then(Option::as_ref);
            group.is_some_and(|group| group.uid == data.group_uid)
        });
        if !group_exists {
            self.settle(claim);
            return;
        }
        for run in &data.runs {
            if !self.partition_exists(queue, run.partition) {
                continue;
            }
            if data.leased {
                self.return_leased(queue, group, *run);
            } else {
                self.return_consumed(queue, group, *run, data.is_in_doubt);
                self.arm_ttl(queue, run.partition);
            }
            self.drop_ended_calls(queue, *run, data.is_in_doubt && !data.leased);
            self.refresh(queue, run.partition);
            self.tidy(queue, run.partition);
        }
        for run in &data.runs {
            self.serve(queue, run.partition, group, sink);
        }
        self.update_idle(queue);
        self.recycle(claim.0);
    }

    pub(super) fn partition_exists(&self, queue: u32, place: u32) -> bool {
        let contents = self.queues.get(queue).and_then(|queue| queue.contents.as_ref());
        contents.is_some_and(|contents| contents.get(place).is_some())
    }

    /// Unpins a run of autoAck messages whose answer was written, and frees those that are spent.
    fn unpin(&mut self, queue: u32, run: Run) {
        let record = &mut self.queues[queue];
        let groups = record.group_count;
        let (partition, chunks) = record.contents_mut().split(run.partition);
        let from = partition.lower_bound(run.first);
        let (mut freed, mut bytes) = (0, 0);
        for at in from..partition.ring.len() {
            let slot = &mut partition.ring[at];
            if slot.sequence > run.last {
                break;
            }
            if slot.is_dead() {
                continue;
            }
            slot.pins -= 1;
            if slot.pins == 0 && slot.is_spent(groups) {
                self.deadlines.remove(chunks.terms(slot.span), slot.sequence, &mut self.state_timers);
                bytes += chunks.free(slot.span);
                slot.span.chunk = crate::slab::NONE;
                freed += 1;
            }
        }
        partition.spent -= freed;
        partition.dead += freed;
        self.memory -= u64::from(freed) * super::MESSAGE_BYTES + bytes;
    }

    /// Returns a run of autoAck messages to the group.
    fn return_consumed(&mut self, queue: u32, group: u16, run: Run, is_in_doubt: bool) {
        let ttl_ms = self.limits(queue).ttl_ms;
        let record = &mut self.queues[queue];
        let groups = record.group_count;
        let partition = record.contents_mut().partition_mut(run.partition);
        let mut at = partition.lower_bound(run.first);
        loop {
            let partition = self.queues[queue].contents_mut().partition_mut(run.partition);
            let Some(slot) = partition.ring.get_mut(at).filter(|slot| slot.sequence <= run.last) else { return };
            if slot.is_dead() {
                at += 1;
                continue;
            }
            slot.pins -= 1;
            let (sequence, spent) = (slot.sequence, slot.is_spent(groups));
            let expired = ttl_ms.is_some_and(|ttl_ms| slot.pushed_at.plus(ttl_ms) <= self.now_ms);
            if spent && expired {
                if slot.pins == 0 {
                    partition.spent -= 1;
                    if run.attempts == 1 && groups == 1 && !is_in_doubt {
                        self.fail_call_at(queue, run.partition, at, NoReplyReason::Dropped);
                    }
                    self.free_payload(queue, run.partition, at);
                }
                self.queues[queue].group_mut(group).skipped += 1;
                self.count_drop(queue, Cause::Ttl, 1);
            } else {
                slot.consumed -= 1;
                partition.cursor_or_new(group).returned.insert(sequence, run.attempts - 1);
                if spent {
                    self.count_again(queue, run.partition, at);
                }
            }
            at += 1;
        }
    }

    /// Returns a run of leased messages to the group, unless a lease has ended or is of a later delivery.
    fn return_leased(&mut self, queue: u32, group: u16, run: Run) {
        let partition = self.queues[queue].contents_mut().partition_mut(run.partition);
        let from = partition.lower_bound(run.first);
        let Ok(cursor_at) = partition.cursors.binary_search_by_key(&group, |cursor| cursor.group) else { return };
        let cursor = &mut partition.cursors[cursor_at];
        for slot in partition.ring.iter_from(from) {
            if slot.sequence > run.last {
                return;
            }
            if self.leases.attempts(group, slot.sequence) == Some(run.attempts) {
                self.leases.remove(cursor, slot.sequence);
                self.memory -= LEASE_BYTES;
                cursor.returned.insert(slot.sequence, run.attempts - 1);
            }
        }
    }

    /// Acknowledges one delivery by its id.
    #[expect(clippy::too_many_arguments, reason = "no caller has these values in one struct")]
    pub fn ack<S: Sink>(
        &mut self,
        now_ms: Millis,
        tenant: TenantId,
        queue: &str,
        group: Option<&str>,
        id: &str,
        status: AckStatus,
        sink: &mut S,
    ) -> AckOutcome {
        self.set_time(now_ms);
        let Some(id) = MessageId::parse(id) else { return AckOutcome::Unknown };
        if id.epoch != self.config.boot_epoch {
            return AckOutcome::Stale;
        }
        self.ack_lease(tenant, queue, group.unwrap_or(QUEUE_MODE), &id, status, sink).unwrap_or(AckOutcome::Unknown)
    }

    /// As [`Engine::ack`]. `None` if there is no such lease.
    fn ack_lease<S: Sink>(
        &mut self,
        tenant: TenantId,
        queue: &str,
        group: &str,
        id: &MessageId<'_>,
        status: AckStatus,
        sink: &mut S,
    ) -> Option<AckOutcome> {
        let queue = self.find(tenant, queue)?;
        let place = self.find_partition(queue, id.partition)?;
        let group = self.queues[queue].find_group(group)?;
        let retry_limit = self.limits(queue).retry_limit;
        let partition = self.queues[queue].contents_mut().partition_mut(place);
        // Leases are found by sequence and group slot, and other queues have groups in the same slot. So the message
        // must be in this partition.
        let sequence = sequence::from_id(id.sequence);
        let at = partition.find(sequence)?;
        if self.leases.attempts(group, sequence)? != id.attempts {
            return None;
        }
        let cursor = partition.cursor_mut(group)?;
        self.leases.remove(cursor, sequence)?;
        self.memory -= LEASE_BYTES;
        let outcome = match status {
            AckStatus::Completed => {
                self.totals.acked += 1;
                self.consume(queue, place, at);
                AckOutcome::Acked
            }
            AckStatus::Retry if id.attempts >= retry_limit => {
                // Otherwise another group may reply.
                if self.queues[queue].group_count == 1 {
                    self.fail_call_at(queue, place, at, NoReplyReason::Dropped);
                }
                self.drop_exhausted(queue, place, at, group);
                AckOutcome::Acked
            }
            AckStatus::Retry => {
                cursor.returned.insert(sequence, id.attempts);
                AckOutcome::Redelivered
            }
            AckStatus::Unread => {
                cursor.returned.insert(sequence, id.attempts - 1);
                AckOutcome::Redelivered
            }
        };
        self.drop_ended_calls(queue, Run::of_one(sequence, place, id.attempts), false);
        self.refresh(queue, place);
        self.tidy(queue, place);
        if outcome == AckOutcome::Redelivered {
            self.serve(queue, place, group, sink);
        }
        self.update_idle(queue);
        Some(outcome)
    }

    /// Drops a message for a group that has used up its attempts.
    pub(super) fn drop_exhausted(&mut self, queue: u32, place: u32, at: usize, group: u16) {
        self.consume(queue, place, at);
        self.queues[queue].group_mut(group).skipped += 1;
        self.count_drop(queue, Cause::Retry, 1);
    }
}

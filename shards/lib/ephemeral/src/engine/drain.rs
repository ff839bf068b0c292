//! Does most of the work of removing a group beforehand, in steps. It only frees what the removal would free, so the queue
//! stays in use meanwhile.

use queen_coop as coop;
use queen_ids::TenantId;

use super::{Engine, LEASE_BYTES, MESSAGE_WORK_BYTES};
use crate::{GroupDrain, Millis, Sink};

impl Engine {
    /// Prepares [`drop_group`](Self::drop_group) until the budget is spent: ends the group's waits and leases, and frees the
    /// messages that all other groups have consumed. Returns whether it is done.
    pub fn drain_group<S: Sink>(
        &mut self,
        now_ms: Millis,
        tenant: TenantId,
        queue: &str,
        group: &str,
        drain: &mut GroupDrain,
        sink: &mut S,
    ) -> bool {
        self.set_time(now_ms);
        let Some(queue) = self.find(tenant, queue) else { return true };
        let Some(group) = self.queues[queue].find_group(group) else { return true };
        self.release_group(queue, group, sink);
        self.drain(queue, group, drain)
    }

    /// The same for a group without parked pops.
    pub(super) fn drain(&mut self, queue: u32, group: u16, drain: &mut GroupDrain) -> bool {
        while let Some(contents) = &self.queues[queue].contents
            && drain.place < contents.place_limit()
        {
            if coop::is_spent() {
                return false;
            }
            if contents.get(drain.place).is_none() || self.drain_partition(queue, group, drain) {
                (drain.place, drain.sequences) = (drain.place + 1, None);
            }
            coop::spend_bytes(MESSAGE_WORK_BYTES);
        }
        self.update_idle(queue);
        true
    }

    fn drain_partition(&mut self, queue: u32, group: u16, drain: &mut GroupDrain) -> bool {
        let (place, others, before) = (drain.place, self.queues[queue].group_count - 1, self.totals.messages);
        let partition = self.queues[queue].contents().partition(place);
        let left = drain.sequences.take().unwrap_or(0..=partition.ring.back().map_or(0, |slot| slot.sequence));
        let fresh_from = partition.fresh_from(group);
        for at in partition.lower_bound(*left.start()).min(fresh_from)..partition.lower_bound(left.end() + 1) {
            let partition = self.queues[queue].contents_mut().partition_mut(place);
            let slot = &partition.ring[at];
            let (sequence, is_last_reader) = (slot.sequence, others > 0 && slot.consumed == others);
            if coop::is_spent() {
                drain.sequences = Some(sequence..=*left.end());
                break;
            }
            coop::spend_bytes(MESSAGE_WORK_BYTES);
            if slot.is_dead() {
                continue;
            }
            if at >= fresh_from && !is_last_reader {
                break;
            }
            let cursor = partition.cursor_or_new(group);
            let lease = self.leases.remove(cursor, sequence);
            self.memory -= lease.map_or(0, |_| LEASE_BYTES);
            if !is_last_reader {
                cursor.returned.extend(lease.map(|attempts| (sequence, attempts)));
            } else if at >= fresh_from || lease.is_some() || cursor.returned.remove(&sequence).is_some() {
                drain.undelivered += u64::from(at >= fresh_from);
                cursor.next = cursor.next.max(sequence + 1);
                self.consume(queue, place, at);
            }
        }
        drain.freed += before - self.totals.messages;
        self.refresh(queue, place);
        self.tidy(queue, place);
        drain.sequences.is_none()
    }
}

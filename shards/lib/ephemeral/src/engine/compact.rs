//! Moves the payloads of a queue out of [sparse](crate::payload::Chunks::is_sparse) chunks. What the budget of a call does
//! not last for is left to a timer.

use queen_coop as coop;

use super::{Engine, MESSAGE_WORK_BYTES, StateTimer};
use crate::queue::{Compaction, Contents};

impl Engine {
    pub(super) fn compact_if_sparse(&mut self, queue: u32) {
        if let Some(contents) = &mut self.queues[queue].contents
            && contents.chunks.is_sparse()
            && contents.compaction.is_none()
        {
            contents.chunks.start_anew();
            contents.compaction = Some(Box::new(Compaction { place: 0, sequences: 0..self.sequences.take_above(0) }));
            self.compact(queue);
        }
    }

    pub(super) fn on_compact_timer(&mut self, queue: u32) {
        if self.queues.get(queue).is_some() {
            self.compact(queue);
            // More may have been freed meanwhile.
            self.compact_if_sparse(queue);
        }
    }

    /// Goes on with the queue's compaction, if it has one.
    fn compact(&mut self, queue: u32) {
        let Some(contents) = &mut self.queues[queue].contents else { return };
        let Some(mut left) = contents.compaction.take() else { return };
        while left.place < contents.place_limit() {
            if coop::is_spent() || !move_payloads(contents, &mut left) {
                contents.compaction = Some(left);
                self.state_timers.insert(self.now_ms, StateTimer::Compact { queue });
                return;
            }
            (left.place, left.sequences.start) = (left.place + 1, 0);
            coop::spend_bytes(MESSAGE_WORK_BYTES);
        }
    }
}

/// Returns whether the budget has lasted for the partition.
fn move_payloads(contents: &mut Contents, left: &mut Compaction) -> bool {
    if contents.get(left.place).is_none() {
        return true;
    }
    let (partition, chunks) = contents.split(left.place);
    for at in partition.lower_bound(left.sequences.start)..partition.lower_bound(left.sequences.end) {
        let slot = &mut partition.ring[at];
        if coop::is_spent() {
            left.sequences.start = slot.sequence;
            return false;
        }
        if !slot.is_dead() {
            slot.span = chunks.relocate(slot.span);
        }
        coop::spend_bytes(MESSAGE_WORK_BYTES);
    }
    true
}

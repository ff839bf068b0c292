//! Trimming a `dropOldest` queue: dropping messages, and computing beforehand how many bytes that would free.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Engine;
use super::messages::Cause;
use crate::partition::Slot;

impl Engine {
    /// Makes room for `messages` and `bytes` in a `dropOldest` queue. Drops messages of the pushed partition first,
    /// then the oldest ones of the others.
    pub(super) fn trim(&mut self, queue: u32, place: Option<u32>, messages: u64, bytes: u64) {
        if let Some(place) = place {
            while self.excess(queue, messages, bytes).remains() && self.drop_oldest_of(queue, place, Cause::Bounds) {}
            self.refresh(queue, place);
        }
        while self.excess(queue, messages, bytes).remains() {
            self.drop_oldest(queue);
        }
    }

    /// Payload bytes that [`Engine::trim`] would drop. Reads only the messages that would be dropped, in the same
    /// order.
    pub(super) fn trim_frees(&mut self, queue: u32, place: Option<u32>, messages: u64, bytes: u64) -> u64 {
        let mut excess = self.excess(queue, messages, bytes);
        let groups = self.queues[queue].group_count;
        if let Some(place) = place {
            let partition = self.queues[queue].contents_mut().partition_mut(place);
            let from = partition.oldest(groups).unwrap_or(partition.ring.len());
            let counted = partition.ring.iter_from(from).filter(|slot| slot.is_counted(groups));
            for slot in counted {
                if !excess.remains() {
                    break;
                }
                excess.drop(slot);
            }
        }
        if !excess.remains() {
            return excess.freed_bytes;
        }
        // Merge the other partitions by age. Each one is opened only when it is its turn.
        self.ensure_age_order(queue);
        let contents = self.queues[queue].contents();
        let ages = contents.by_age.iter().flatten().copied();
        let mut unopened = ages.filter(|&(_, other)| Some(other) != place).peekable();
        let mut opened: BinaryHeap<Reverse<(u64, u32, usize)>> = BinaryHeap::new();
        while excess.remains() {
            let first = opened.peek().map(|&Reverse((sequence, ..))| sequence);
            if let Some((sequence, other)) =
                unopened.next_if(|&(sequence, _)| first.is_none_or(|first| sequence < first))
            {
                let at = contents.partition(other).find(sequence).expect("the order by age names a message");
                opened.push(Reverse((sequence, other, at)));
            }
            let Reverse((_, other, at)) = opened.pop().expect("a queue over its bounds has a message");
            let ring = &contents.partition(other).ring;
            excess.drop(&ring[at]);
            if let Some(next) = (at + 1..ring.len()).find(|&next| ring[next].is_counted(groups)) {
                opened.push(Reverse((ring[next].sequence, other, next)));
            }
        }
        excess.freed_bytes
    }

    /// How far `messages` and `bytes` more would put a queue over its bounds.
    fn excess(&self, queue: u32, messages: u64, bytes: u64) -> Excess {
        let ((max_length, max_bytes), (depth, held)) = (self.bounds(queue), self.queues[queue].load());
        Excess {
            // A push may be larger than the room of a part.
            messages: (depth + messages).saturating_sub(max_length.max(messages)),
            bytes: (held + bytes).saturating_sub(max_bytes.max(bytes)),
            freed_bytes: 0,
        }
    }
}

/// What a queue holds in excess of its bounds.
struct Excess {
    messages: u64,
    bytes: u64,
    /// Payload bytes of the messages dropped so far.
    freed_bytes: u64,
}

impl Excess {
    const fn remains(&self) -> bool {
        self.messages > 0 || self.bytes > 0
    }

    fn drop(&mut self, slot: &Slot) {
        let bytes = slot.span.payload_bytes();
        self.messages = self.messages.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
        self.freed_bytes += bytes;
    }
}

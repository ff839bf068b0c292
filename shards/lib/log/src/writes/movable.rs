//! Appends to a partition that other brokers append to as well.
//!
//! Most of them are [movable](queen_model::store::Batch::movable): the store puts them at the present end, so they need no
//! read and lose no race. The others read the row first if a hint has said that it is old, and [take
//! turns](crate::writes::turns).

use queen_model::{id::offset_of_message_id, kafka::transactions::Visibility, segment::Format};

use super::{AppendPlan, MessagePlan};
use crate::{
    Core, Feature, OpKey, PartitionSlot,
    appends::{AppendBody, ProducerState},
    meter::tick,
};

impl<F: Feature> Core<F> {
    /// Whether a partition's segments of records are movable now. Producers and open transactions pass from each segment to
    /// the next, and an encrypted body is bound to its offset.
    pub(crate) fn appends_may_move(&self, slot: PartitionSlot) -> bool {
        let row = &self.cache[slot];
        row.sharing.is_contended()
            && self.is_store_shared()
            && matches!(row.producers, ProducerState::None)
            && row.visibility() == Visibility::of_plain(row.next)
            && !self.encrypts(&self.cache[row.queue].row)
    }

    /// The same of a sealed segment without claims.
    pub(crate) fn is_movable(&self, append: &AppendPlan) -> bool {
        let row = &self.cache[append.partition];
        // A message without an id of its own goes by its message id, which no index has.
        let names_unknown_message = |at: u32| {
            let id = append.id_at(at).and_then(|id| str::from_utf8(id).ok());
            tick();
            id.and_then(|id| offset_of_message_id(id, row.number)).is_some_and(|offset| offset >= row.next)
        };
        self.appends_may_move(append.partition)
            && append.format == Format::Records
            && append.visibility().is_none()
            && append.base == row.next
            && !append.ids.values().flatten().copied().any(names_unknown_message)
    }

    /// Gets an operation ready to begin a segment. Returns whether it has to wait for another broker's turn.
    pub(crate) fn yield_to_other_brokers(&mut self, key: OpKey, slot: PartitionSlot, may_move: bool) -> bool {
        if self.await_turn(key, (slot, None)) {
            return true;
        }
        let row = &self.cache[slot];
        // Only once, because beside a busy broker there is always a newer hint.
        let is_unread = row.confirmed_by <= self.ops[key].last_job_before;
        if row.is_behind_hint() && is_unread && !row.inflight.any() && !(may_move && self.appends_may_move(slot)) {
            self.cache[slot].stale = true;
        }
        false
    }
}

impl AppendPlan {
    pub(crate) fn move_to(&mut self, base: u64) {
        for message in self.parts.iter_mut().flat_map(|part| &mut part.messages) {
            if let MessagePlan::New { offset } | MessagePlan::SegmentDuplicate { offset } = message {
                *offset += base - self.base;
            }
        }
        let AppendBody::Sealed(segment) = &mut self.bytes else { unreachable!("the store has got it") };
        segment.move_to(base);
        self.base = base;
        self.transactions.visibility = Visibility::of_plain(self.next());
    }
}

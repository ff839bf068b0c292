//! The requests of a port whose reply was not taken yet, and the answers that no task waits for.

use std::{collections::VecDeque, task::Waker};

use super::Protocol;
use crate::ShardId;

/// The peer that a request went to, and whether the request holds a credit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Charge {
    /// The peer.
    pub(super) to: ShardId,
    /// Whether it holds a credit towards that peer.
    pub(super) credited: bool,
}

/// One request.
enum Slot<P: Protocol> {
    /// No request. Holds the next free slot, if any.
    Free(Option<u32>),
    /// Not answered yet.
    Waiting(Charge, Option<Waker>),
    /// Dropped by the asker, and not answered yet.
    Cancelled(Charge),
    /// Answered, and not taken yet.
    Answered(Charge, P::Answer),
}

/// A slab of requests. It grows to the largest number that were in flight at once, and never shrinks.
pub(super) struct Slots<P: Protocol> {
    slots: Vec<Slot<P>>,
    free: Option<u32>,
    in_use: usize,
    /// Answers whose request was dropped after they arrived and before they were taken.
    orphans: VecDeque<(Charge, P::Answer)>,
}

/// What to do with an answer that arrived.
pub(super) enum Arrival<P: Protocol> {
    /// Wake the task that waits for it.
    Wake(Charge, Option<Waker>),
    /// The asker has dropped the request: the pump gets the answer.
    Orphan(Charge, P::Answer),
}

impl<P: Protocol> Slots<P> {
    pub(super) fn new() -> Self {
        Self { slots: Vec::new(), free: None, in_use: 0, orphans: VecDeque::new() }
    }

    /// Opens a slot for a request. Its id is not used again before [`close`](Self::close).
    pub(super) fn open(&mut self, charge: Charge) -> u32 {
        self.in_use += 1;
        let waiting = Slot::Waiting(charge, None);
        let Some(id) = self.free else {
            let id = u32::try_from(self.slots.len()).expect("fewer than 2^32 requests are in flight");
            self.slots.push(waiting);
            return id;
        };
        let Slot::Free(next) = std::mem::replace(&mut self.slots[id as usize], waiting) else {
            unreachable!("the free list holds free slots")
        };
        self.free = next;
        id
    }

    /// Takes the answer, if it is there, and closes the slot. Otherwise `waker` is woken when it arrives.
    pub(super) fn take(&mut self, id: u32, waker: &Waker) -> Option<(Charge, P::Answer)> {
        match &mut self.slots[id as usize] {
            Slot::Answered(..) => {
                let Slot::Answered(charge, answer) = self.close(id) else { unreachable!("matched above") };
                Some((charge, answer))
            }
            Slot::Waiting(_, waiting) => {
                if !waiting.as_ref().is_some_and(|known| known.will_wake(waker)) {
                    *waiting = Some(waker.clone());
                }
                None
            }
            Slot::Free(_) | Slot::Cancelled(_) => unreachable!("a request that is polled has a slot"),
        }
    }

    /// The peer that a request waits for; `None` once it has answered.
    pub(super) fn waits_for(&self, id: u32) -> Option<ShardId> {
        match &self.slots[id as usize] {
            Slot::Waiting(charge, _) => Some(charge.to),
            Slot::Free(_) | Slot::Cancelled(_) | Slot::Answered(..) => None,
        }
    }

    /// Marks a request as dropped by its asker, and returns the peer to send a cancel to. If the answer is here
    /// already, it becomes an orphan, and no cancel is needed.
    pub(super) fn cancel(&mut self, id: u32) -> Option<ShardId> {
        match std::mem::replace(&mut self.slots[id as usize], Slot::Free(None)) {
            Slot::Waiting(charge, _) => {
                self.slots[id as usize] = Slot::Cancelled(charge);
                Some(charge.to)
            }
            Slot::Answered(charge, answer) => {
                self.close(id);
                self.orphans.push_back((charge, answer));
                None
            }
            Slot::Free(_) | Slot::Cancelled(_) => unreachable!("a request is dropped once"),
        }
    }

    /// Takes in the answer of shard `from` to request `id`.
    pub(super) fn on_answer(&mut self, from: ShardId, id: u32, answer: P::Answer) -> Arrival<P> {
        let slot = &mut self.slots[id as usize];
        match slot {
            Slot::Waiting(charge, waker) => {
                assert_eq!(charge.to, from, "only the shard that was asked may answer");
                let (charge, waker) = (*charge, waker.take());
                *slot = Slot::Answered(charge, answer);
                Arrival::Wake(charge, waker)
            }
            Slot::Cancelled(charge) => {
                let charge = *charge;
                assert_eq!(charge.to, from, "only the shard that was asked may answer");
                self.close(id);
                Arrival::Orphan(charge, answer)
            }
            Slot::Free(_) | Slot::Answered(..) => panic!("shard {from} answered request {id} twice"),
        }
    }

    /// The next answer whose request was dropped after it arrived.
    pub(super) fn next_orphan(&mut self) -> Option<(Charge, P::Answer)> {
        self.orphans.pop_front()
    }

    /// The number of requests whose reply was not taken yet.
    pub(super) fn unanswered(&self) -> usize {
        self.in_use
    }

    /// Frees a slot and returns what was in it.
    fn close(&mut self, id: u32) -> Slot<P> {
        self.in_use -= 1;
        std::mem::replace(&mut self.slots[id as usize], Slot::Free(self.free.replace(id)))
    }
}

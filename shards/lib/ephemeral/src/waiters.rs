//! Parked pops, in a slab. They are served first come, first served, from two kinds of lists: one per group for pops of
//! any partition, and one per cursor for pops of that partition alone.

use std::num::NonZeroU32;

use crate::Millis;
use crate::partition::List;
use crate::slab::{NONE, Slab};
use crate::types::{ParkId, WaiterId};

pub(crate) struct Waiter {
    pub(crate) id: WaiterId,
    /// The order of arrival across both kinds of lists.
    pub(crate) ticket: u64,
    pub(crate) deadline_ms: Millis,
    /// When its window ends, once the first message is available.
    pub(crate) window_end_ms: Option<Millis>,
    pub(crate) queue: u32,
    /// The partition to take from; [`NONE`] is any.
    pub(crate) partition: u32,
    pub(crate) batch: u32,
    pub(crate) bytes_max: Option<NonZeroU32>,
    pub(crate) generation: u32,
    pub(crate) timer: u32,
    pub(crate) group: u16,
    pub(crate) auto_ack: bool,
    /// Whether it only [looks](crate::Engine::look).
    pub(crate) is_look: bool,
    /// Whether that is for a pop that is parked at another node.
    is_parked_elsewhere: bool,
    prev: u32,
    next: u32,
}

pub(crate) struct Waiters {
    slab: Slab<Waiter>,
    tickets: u64,
    generations: u32,
    parked_elsewhere: u32,
}

/// A pop that is about to be parked.
pub(crate) struct NewWaiter {
    pub(crate) id: WaiterId,
    pub(crate) deadline_ms: Millis,
    pub(crate) queue: u32,
    pub(crate) group: u16,
    pub(crate) partition: u32,
    pub(crate) batch: u32,
    pub(crate) bytes_max: Option<NonZeroU32>,
    pub(crate) auto_ack: bool,
}

impl Waiters {
    pub(crate) const fn new() -> Self {
        Self { slab: Slab::new(), tickets: 0, generations: 0, parked_elsewhere: 0 }
    }

    pub(crate) const fn len(&self) -> u32 {
        self.slab.len()
    }

    /// The number of waiters, without those that another node counts.
    pub(crate) const fn parked_here(&self) -> u32 {
        self.len() - self.parked_elsewhere
    }

    /// Makes a waiter one that only looks.
    pub(crate) fn set_look(&mut self, index: u32, is_parked_elsewhere: bool) {
        let waiter = &mut self.slab[index];
        self.parked_elsewhere += u32::from(is_parked_elsewhere && !waiter.is_parked_elsewhere);
        waiter.is_look = true;
        waiter.is_parked_elsewhere |= is_parked_elsewhere;
    }

    pub(crate) fn get(&self, index: u32) -> &Waiter {
        &self.slab[index]
    }

    pub(crate) fn get_mut(&mut self, index: u32) -> &mut Waiter {
        &mut self.slab[index]
    }

    /// The waiter with this park id, if it is still parked.
    pub(crate) fn find(&self, park: ParkId) -> Option<&Waiter> {
        self.slab.get(park.index).filter(|waiter| waiter.generation == park.generation)
    }

    /// Adds a waiter to the end of a list.
    pub(crate) fn push(&mut self, list: &mut List, new: NewWaiter) -> ParkId {
        self.tickets += 1;
        self.generations = self.generations.wrapping_add(1);
        let generation = self.generations;
        let index = self.slab.insert(Waiter {
            id: new.id,
            ticket: self.tickets,
            deadline_ms: new.deadline_ms,
            window_end_ms: None,
            queue: new.queue,
            partition: new.partition,
            batch: new.batch,
            bytes_max: new.bytes_max,
            generation,
            timer: NONE,
            group: new.group,
            auto_ack: new.auto_ack,
            is_look: false,
            is_parked_elsewhere: false,
            prev: list.tail,
            next: NONE,
        });
        if list.tail == NONE {
            list.head = index;
        } else {
            self.slab[list.tail].next = index;
        }
        list.tail = index;
        ParkId { index, generation }
    }

    /// Removes a waiter from its list and returns it.
    pub(crate) fn remove(&mut self, list: &mut List, index: u32) -> Waiter {
        let waiter = self.slab.remove(index);
        self.parked_elsewhere -= u32::from(waiter.is_parked_elsewhere);
        if waiter.prev == NONE {
            list.head = waiter.next;
        } else {
            self.slab[waiter.prev].next = waiter.next;
        }
        if waiter.next == NONE {
            list.tail = waiter.prev;
        } else {
            self.slab[waiter.next].prev = waiter.prev;
        }
        waiter
    }

    /// The indexes of all parked pops.
    pub(crate) fn indexes(&self) -> Vec<u32> {
        (0..self.slab.slots()).filter(|&index| self.slab.get(index).is_some()).collect()
    }
}

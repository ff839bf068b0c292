//! The pops and requests that wait in a shard's engine, and who gets their results.
//!
//! The engine identifies a waiter by a number. This table maps the number to a connection of this shard or to a ticket
//! of another one. An entry lives until the result is taken or the wait is cancelled. The engine answers each waiter
//! once, so the number can be reused afterwards.

use std::{
    collections::HashMap,
    rc::Rc,
    task::{Context, Poll, Waker},
};

use queen_ephemeral::{InboxId, ParkId, WaiterId};
use queen_fabric::port::Ticket;
use queen_listener::net::budget::UnsentBudget;
use slab::Slab;

use crate::shard::{calls::EndedCalls, error::ApiError, reply::PopResult};

/// The waiter of a pop that does not wait. Its caller takes the result right after the engine call, so it has no entry.
pub(crate) const IMMEDIATE: WaiterId = WaiterId(u64::MAX);

enum Waiter {
    /// A connection of this shard waits.
    Connection { place: Option<WaiterPosition>, waker: Option<Waker> },
    /// One of its many calls waits.
    Call { place: Option<WaiterPosition>, id: u64, ended: Rc<EndedCalls> },
    /// The result for a connection of this shard is ready.
    Answered(WaitResult),
    /// Another shard waits.
    Shard { ticket: Ticket, place: Option<WaiterPosition> },
}

/// Where the engine keeps a waiter.
#[derive(Clone, Copy)]
pub(crate) enum WaiterPosition {
    /// A pop that is parked at its queue.
    Parked(ParkId),
    /// A request that waits at its inbox.
    Inbox(InboxId),
}

/// The result of a wait.
pub(crate) enum WaitResult {
    /// Messages for a pop, or none.
    Popped(PopResult),
    /// The payload of the reply to a request.
    Replied(Vec<u8>),
    /// An error.
    Refused(ApiError),
}

/// Where a result goes.
pub(crate) enum Destination {
    /// To a connection of this shard, through the table. Wake this task, if the connection waits already.
    Connection(Option<Waker>),
    /// To the shard with this ticket.
    Shard(Ticket),
}

/// The table of waiters.
#[derive(Default)]
pub(crate) struct Waiters {
    entries: Slab<Waiter>,
    tickets: HashMap<Ticket, usize>,
}

impl Waiters {
    /// Adds an entry for a connection of this shard.
    pub(crate) fn add_for_connection(&mut self) -> WaiterId {
        WaiterId(self.entries.insert(Waiter::Connection { place: None, waker: None }) as u64)
    }

    /// The same for one of its calls, whose id is put on `ended` with its result.
    pub(super) fn add_for_call(&mut self, id: u64, ended: Rc<EndedCalls>) -> WaiterId {
        WaiterId(self.entries.insert(Waiter::Call { place: None, id, ended }) as u64)
    }

    /// Adds an entry for a request of another shard.
    pub(crate) fn add_for_shard(&mut self, ticket: Ticket) -> WaiterId {
        let key = self.entries.insert(Waiter::Shard { ticket, place: None });
        self.tickets.insert(ticket, key);
        WaiterId(key as u64)
    }

    /// Records where the engine keeps the waiter.
    pub(crate) fn set_position(&mut self, waiter: WaiterId, at: WaiterPosition) {
        match &mut self.entries[waiter.0 as usize] {
            Waiter::Connection { place, .. } | Waiter::Call { place, .. } | Waiter::Shard { place, .. } => {
                *place = Some(at);
            }
            Waiter::Answered(_) => unreachable!("the engine does not keep a waiter that it has answered"),
        }
    }

    /// Takes the engine's result for a waiter. For a connection of this shard, the result stays in the table. For
    /// another shard, it is returned with the ticket.
    pub(crate) fn answer(
        &mut self,
        waiter: WaiterId,
        given: WaitResult,
        unsent: &UnsentBudget,
    ) -> (Destination, Option<WaitResult>) {
        let key = waiter.0 as usize;
        match std::mem::replace(&mut self.entries[key], Waiter::Answered(given)) {
            Waiter::Connection { waker, .. } => (Destination::Connection(waker), None),
            Waiter::Call { id, ended, .. } => {
                let Waiter::Answered(given) = &mut self.entries[key] else { unreachable!("just inserted") };
                (Destination::Connection(ended.add(id, given, unsent)), None)
            }
            Waiter::Shard { ticket, .. } => {
                self.tickets.remove(&ticket);
                let Waiter::Answered(given) = self.entries.remove(key) else { unreachable!("just inserted") };
                (Destination::Shard(ticket), Some(given))
            }
            Waiter::Answered(_) => unreachable!("the engine answers a waiter once"),
        }
    }

    /// Removes an entry that the engine neither keeps nor answers. Returns its ticket, if it is another shard's.
    pub(crate) fn remove(&mut self, waiter: WaiterId) -> Option<Ticket> {
        let Waiter::Shard { ticket, .. } = self.entries.remove(waiter.0 as usize) else { return None };
        self.tickets.remove(&ticket);
        Some(ticket)
    }

    /// Takes the result for a connection of this shard once it is ready, and removes the entry.
    pub(crate) fn poll(&mut self, waiter: WaiterId, cx: &mut Context<'_>) -> Poll<WaitResult> {
        let key = waiter.0 as usize;
        match &mut self.entries[key] {
            Waiter::Connection { waker, .. } => {
                match waker {
                    Some(known) => known.clone_from(cx.waker()),
                    None => *waker = Some(cx.waker().clone()),
                }
                Poll::Pending
            }
            Waiter::Call { .. } => Poll::Pending,
            Waiter::Answered(_) => {
                let Waiter::Answered(given) = self.entries.remove(key) else { unreachable!("just matched") };
                Poll::Ready(given)
            }
            Waiter::Shard { .. } => unreachable!("connections poll entries of their own"),
        }
    }

    /// Removes the entry of a connection that does not wait any more. Returns what the caller has to undo.
    pub(crate) fn abandon(&mut self, waiter: WaiterId) -> AbandonedWaiter {
        match self.entries.remove(waiter.0 as usize) {
            Waiter::Connection { place: Some(place), .. } | Waiter::Call { place: Some(place), .. } => {
                AbandonedWaiter::Waiting(place)
            }
            Waiter::Answered(given) => AbandonedWaiter::Answered(given),
            Waiter::Connection { .. } | Waiter::Call { .. } | Waiter::Shard { .. } => {
                unreachable!("a connection abandons only waiters that the engine keeps or has answered")
            }
        }
    }

    /// Removes the entry of another shard that does not wait any more. Returns `None` if it was answered already. In
    /// that case the other shard requeues the messages.
    pub(crate) fn cancel(&mut self, ticket: Ticket) -> Option<WaiterPosition> {
        let key = self.tickets.remove(&ticket)?;
        match self.entries.remove(key) {
            Waiter::Shard { place, .. } => place,
            _ => unreachable!("tickets belong to other shards"),
        }
    }
}

/// What an abandoned waiter leaves behind.
pub(crate) enum AbandonedWaiter {
    /// The engine still keeps it. Cancel it there.
    Waiting(WaiterPosition),
    /// It was answered. Requeue the messages, if there are any.
    Answered(WaitResult),
}

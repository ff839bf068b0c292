//! Requests and answers between shards, over lanes.
//!
//! A [`Port`] is one shard's end of a mesh of lanes. It lives on its executor (it is an `Rc`), and exactly one task,
//! the pump, calls [`Port::poll_incoming`]. That call receives what peers send, and it also sends. So nothing leaves a
//! port while its pump is not polled, and everything that was posted while the executor ran other tasks leaves in one
//! batch: one release store and at most one wake per peer.
//!
//! # One request
//!
//! ```text
//! asker                                  answerer
//! ask() ── takes a credit
//!         ─ Ask ─────────────────────►   Incoming::Ask { ticket, ask }
//!         ─ Cancel (if it may end) ───►  Incoming::Cancel { ticket }
//!         ◄──────────────── Answer ─     answer(ticket, ..), exactly once, cancelled or not
//! Reply { answer, follow }
//!         ─ Tell (if follow.tell()) ──►  Incoming::Tell { from, tell }
//! the credit is free again when `follow` is used or dropped
//! ```
//!
//! If the asker drops a request before its answer arrives, its own pump gets the answer as an [`Incoming::Orphan`] and
//! has to release its contents. A cancel and an answer may cross: a cancel for a ticket that is already answered means
//! nothing.
//!
//! # Why nothing deadlocks
//!
//! Nothing here blocks on a full lane. What does not fit waits in the sender's outbox, a plain queue, whose length is
//! bounded by construction. Towards one peer it holds, with `C` credits and `P` unanswered parked requests (which the
//! caller bounds by its own limit):
//!
//! - asks: each holds its credit or its parked slot until it is answered, and it cannot be answered before it left. At
//!   most `C + P`.
//! - cancels: at most one per unanswered request. A cancel whose answer crossed it was in the outbox while its request
//!   was in flight, ahead of every request made since. At most `2 (C + P)`.
//! - tells: one per answered request. The outbox is first in, first out, so all tells in it belong to requests that
//!   were in flight when its oldest envelope came in. At most `C + P`.
//! - answers: one per request taken from that peer, whose credit stays in use until the answer arrives. At most the
//!   peer's `C + P`.
//!
//! A sender whose ring is full asks for a wake and sleeps. The receiver rings the sender's doorbell once it has taken
//! something from the lane. The two directions of a pair are independent: a full lane holds up only its own direction,
//! and a pump that is polled always empties the incoming lanes, whatever is stuck going out.

mod asked;
mod counters;
mod inbox;
mod mesh;
mod outbox;
mod pump;
mod slots;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
    task::Waker,
};

pub use asked::{Asked, FollowUp, Overloaded, Reply};
pub use counters::{PeerCounters, PortCounters};
pub use mesh::{MeshOptions, PortInit, mesh};
pub use pump::Incoming;

use crate::ShardId;
use inbox::Inbox;
use mesh::Address;
use outbox::Outboxes;
use slots::{Charge, Slots};

/// The messages of one mesh.
///
/// Each type may have at most 48 bytes, which is checked when the mesh is compiled. Box what is larger, so that an
/// envelope has at most [`ENVELOPE_BYTES_MAX`].
pub trait Protocol: 'static {
    /// A request. Exactly one [`Answer`](Self::Answer) comes back for it.
    type Ask: Send + 'static;
    /// What an asker sends after an answer, for example that it could not be delivered.
    type Tell: Send + 'static;
    /// The answer to a request.
    type Answer: Send + 'static;
}

/// The largest envelope in bytes: one cache line.
pub const ENVELOPE_BYTES_MAX: usize = 64;

/// Identifies a peer's request, to answer it. Unique among that peer's requests that are unanswered here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ticket {
    /// The shard that asked.
    pub from: ShardId,
    /// The asker's number for the request.
    pub id: u32,
}

/// What travels in a lane: a message with its kind and the number of its request.
enum Envelope<P: Protocol> {
    Ask { id: u32, ask: P::Ask },
    Cancel { id: u32 },
    Answer { id: u32, answer: P::Answer },
    Tell(P::Tell),
}

/// One shard's end of a mesh. Clones are the same port.
pub struct Port<P: Protocol> {
    shared: Rc<Shared<P>>,
}

/// What the clones of a port share. No cell is borrowed during a wake or any other call of foreign code.
struct Shared<P: Protocol> {
    id: ShardId,
    peers: Arc<[Address<P>]>,
    outboxes: RefCell<Outboxes<P>>,
    inbox: RefCell<Inbox<P>>,
    slots: RefCell<Slots<P>>,
    /// The pump's last poll returned pending, and this port has not woken it since.
    pump_sleeps: Cell<bool>,
    /// Number of sleeping pumps that this port has woken.
    wakes_sent: Cell<u64>,
    wake: Cell<fn(Waker)>,
    /// The peers that a flush has to ring. Kept to reuse its memory.
    to_ring: Cell<Vec<ShardId>>,
}

impl<P: Protocol> Clone for Port<P> {
    fn clone(&self) -> Self {
        Self { shared: Rc::clone(&self.shared) }
    }
}

impl<P: Protocol> Shared<P> {
    fn new(id: ShardId, peers: Arc<[Address<P>]>, outboxes: Outboxes<P>, inbox: Inbox<P>) -> Self {
        Self {
            id,
            peers,
            outboxes: RefCell::new(outboxes),
            inbox: RefCell::new(inbox),
            slots: RefCell::new(Slots::new()),
            pump_sleeps: Cell::new(false),
            wake: Cell::new(Waker::wake),
            wakes_sent: Cell::new(0),
            to_ring: Cell::new(Vec::new()),
        }
    }

    /// Queues an envelope for `to`. The pump sends it.
    fn post(&self, to: ShardId, envelope: Envelope<P>) {
        self.outboxes.borrow_mut().post(to, envelope);
        self.wake_pump();
    }

    /// Wakes the pump if it sleeps. A pump that got `Ready` polls again on its own.
    fn wake_pump(&self) {
        if self.pump_sleeps.replace(false) {
            let waker = {
                let inbox = self.inbox.borrow();
                inbox.awake();
                inbox.waker()
            };
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }
}

impl<P: Protocol> Port<P> {
    /// This shard's number in the mesh.
    #[must_use]
    pub fn id(&self) -> ShardId {
        self.shared.id
    }

    /// Number of shards in the mesh, this one included.
    #[must_use]
    pub fn shards(&self) -> usize {
        self.shared.peers.len()
    }

    /// Sends a request to `to`. It takes a credit, which is held until the reply's [`FollowUp`] is used or dropped.
    ///
    /// # Errors
    ///
    /// Returns the request when all credits towards `to` are in use: too many requests wait for its answers.
    ///
    /// # Panics
    ///
    /// When there is no shard `to`, here and in the other calls.
    pub fn ask(&self, to: ShardId, ask: P::Ask) -> Result<Asked<P>, Overloaded<P::Ask>> {
        if !self.shared.outboxes.borrow_mut().take_credit(to) {
            return Err(Overloaded(ask));
        }
        Ok(self.send_ask(Charge { to, credited: true }, ask))
    }

    /// Sends a request that may stay unanswered for long, such as a pop that waits. It takes no credit: the caller has
    /// to limit the number of these by itself.
    pub fn ask_parked(&self, to: ShardId, ask: P::Ask) -> Asked<P> {
        self.send_ask(Charge { to, credited: false }, ask)
    }

    /// An answer that this shard gives itself, in the form of those that it receives.
    pub fn own_reply(&self, answer: P::Answer) -> Reply<P> {
        Reply { answer, follow: FollowUp::new(self.clone(), Charge { to: self.id(), credited: false }) }
    }

    /// Answers a request. Has to be called exactly once per request, also if it was cancelled. Never waits and never
    /// fails.
    pub fn answer(&self, ticket: Ticket, answer: P::Answer) {
        self.shared.post(ticket.from, Envelope::Answer { id: ticket.id, answer });
    }

    /// The port's counters, and how full it is now.
    #[must_use]
    pub fn counters(&self) -> PortCounters {
        PortCounters {
            peers: self.shared.outboxes.borrow().counters(),
            unanswered: self.shared.slots.borrow().unanswered(),
            sleeps: self.shared.inbox.borrow().sleeps(),
            wakes_sent: self.shared.wakes_sent.get(),
        }
    }

    fn send_ask(&self, charge: Charge, ask: P::Ask) -> Asked<P> {
        let id = self.shared.slots.borrow_mut().open(charge);
        self.shared.post(charge.to, Envelope::Ask { id, ask });
        Asked::new(self.clone(), id)
    }
}

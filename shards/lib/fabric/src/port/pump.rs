//! The pump of a port: receives from all peers in turn, and sends what was posted.

use std::task::{Context, Poll};

use super::{Envelope, FollowUp, Port, Protocol, Ticket, inbox::LaneEvent, slots::Arrival};
use crate::ShardId;

/// A busy pump sends once this many envelopes are posted. An idle one sends whatever there is.
const BATCH_ENVELOPES: usize = 64;

/// A message that a port has received.
pub enum Incoming<P: Protocol> {
    /// A peer sends a request. [`Port::answer`] has to be called for it exactly once.
    Ask {
        /// Identifies the request.
        ticket: Ticket,
        /// The request.
        ask: P::Ask,
    },
    /// The asker no longer waits for this request to complete: it has gone, or takes what there is. If the request is
    /// not answered yet, it still has to be. If it is, this means nothing.
    Cancel {
        /// Identifies the request.
        ticket: Ticket,
    },
    /// A peer sends something after an answer.
    Tell {
        /// The peer.
        from: ShardId,
        /// The message.
        tell: P::Tell,
    },
    /// The answer to a request that was dropped in the meantime. The caller has to release its contents.
    Orphan {
        /// The answer.
        answer: P::Answer,
        /// As in a [`Reply`](super::Reply).
        follow: FollowUp<P>,
    },
}

impl<P: Protocol> Port<P> {
    /// Returns the next message from the peers: in order per peer, with the peers taking turns. One task calls this in
    /// a loop until it is pending. The call also hands replies to the tasks that wait for them, and sends what was
    /// posted.
    pub fn poll_incoming(&self, cx: &mut Context<'_>) -> Poll<Incoming<P>> {
        let shared = &*self.shared;
        if shared.pump_sleeps.replace(false) {
            shared.inbox.borrow().awake();
        }
        loop {
            let orphan = shared.slots.borrow_mut().next_orphan();
            if let Some((charge, answer)) = orphan {
                return Poll::Ready(Incoming::Orphan { answer, follow: FollowUp::new(self.clone(), charge) });
            }
            if shared.outboxes.borrow().posted() >= BATCH_ENVELOPES {
                self.flush();
            }
            let found = shared.inbox.borrow_mut().next();
            match found {
                LaneEvent::Envelope(from, envelope) => {
                    if let Some(incoming) = self.receive(from, envelope) {
                        return Poll::Ready(incoming);
                    }
                }
                LaneEvent::SenderWaits(peer) => self.ring(peer),
                LaneEvent::Nothing => {
                    if self.collect() {
                        continue;
                    }
                    self.flush();
                    if shared.inbox.borrow_mut().sleep(cx.waker()) {
                        shared.pump_sleeps.set(true);
                        return Poll::Pending;
                    }
                }
            }
        }
    }

    /// Wakes the tasks that wait for the answers to parked requests in this way. Thousands may come at once.
    #[must_use]
    pub fn waking_by(self, wake: fn(std::task::Waker)) -> Self {
        self.shared.wake.set(wake);
        self
    }

    /// Handles one envelope. A reply goes to the task that waits for it; everything else is returned.
    fn receive(&self, from: ShardId, envelope: Envelope<P>) -> Option<Incoming<P>> {
        match envelope {
            Envelope::Ask { id, ask } => Some(Incoming::Ask { ticket: Ticket { from, id }, ask }),
            Envelope::Cancel { id } => Some(Incoming::Cancel { ticket: Ticket { from, id } }),
            Envelope::Tell(tell) => Some(Incoming::Tell { from, tell }),
            Envelope::Answer { id, answer } => {
                let arrival = self.shared.slots.borrow_mut().on_answer(from, id, answer);
                match arrival {
                    Arrival::Wake(charge, waker) => {
                        if let Some(waker) = waker {
                            // Credits bound the others, which must not wait behind thousands of parked requests.
                            if charge.credited { waker.wake() } else { self.shared.wake.get()(waker) }
                        }
                        None
                    }
                    Arrival::Orphan(charge, answer) => {
                        Some(Incoming::Orphan { answer, follow: FollowUp::new(self.clone(), charge) })
                    }
                }
            }
        }
    }

    /// Notes which peers rang. The lane from such a peer may have envelopes, or the lane to it may have room.
    fn collect(&self) -> bool {
        let mut outboxes = self.shared.outboxes.borrow_mut();
        self.shared.inbox.borrow_mut().collect(|peer| outboxes.on_ring(peer))
    }

    /// Sends what was posted, as far as the lanes have room, and rings each peer once. The pump does that by itself,
    /// but only when it is polled next.
    pub fn flush(&self) {
        let mut to_ring = self.shared.to_ring.take();
        self.shared.outboxes.borrow_mut().flush(&mut to_ring);
        for peer in to_ring.drain(..) {
            self.ring(peer);
        }
        self.shared.to_ring.set(to_ring);
    }

    fn ring(&self, peer: ShardId) {
        let woke = self.shared.peers[usize::from(peer)].ringer.ring(self.id().into());
        self.shared.wakes_sent.set(self.shared.wakes_sent.get() + u64::from(woke));
    }
}

//! A request that is under way, its reply, and what may follow.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use super::{Envelope, Port, Protocol, slots::Charge};

/// All credits towards a shard are in use. Holds the request, so that the caller can deal with it in another way.
#[derive(Debug, thiserror::Error)]
#[error("too many requests wait for another shard")]
pub struct Overloaded<A>(pub A);

/// A request that is under way: a future of its reply.
///
/// If it is dropped before the answer was taken, it sends a cancel, unless it was [cancelled](Self::cancel) already.
/// The pump then gets the answer as [`Incoming::Orphan`](super::Incoming::Orphan).
#[must_use = "dropping it cancels the request"]
pub struct Asked<P: Protocol> {
    port: Port<P>,
    /// `None` once the reply was taken.
    id: Option<u32>,
    is_cancelled: bool,
}

/// The answer to a request, and the means to follow it up.
#[must_use = "dropping it loses the contents of the answer"]
pub struct Reply<P: Protocol> {
    /// What the peer answered.
    pub answer: P::Answer,
    /// Tells the peer what became of the answer. The request's credit is held until this is used or dropped.
    pub follow: FollowUp<P>,
}

/// Tells the peer what became of its answer. Drop it if there is nothing to tell.
pub struct FollowUp<P: Protocol> {
    port: Port<P>,
    charge: Charge,
}

impl<P: Protocol> Asked<P> {
    pub(super) fn new(port: Port<P>, id: u32) -> Self {
        Self { port, id: Some(id), is_cancelled: false }
    }

    /// Sends the cancel and keeps waiting for the answer. The answer holds what the peer could not undo, if anything.
    pub fn cancel(&mut self) {
        let peer = self.id.and_then(|id| self.port.shared.slots.borrow().waits_for(id));
        if let (Some(id), Some(to), false) = (self.id, peer, self.is_cancelled) {
            self.is_cancelled = true;
            self.port.shared.post(to, Envelope::Cancel { id });
        }
    }
}

impl<P: Protocol> Future for Asked<P> {
    type Output = Reply<P>;

    /// # Panics
    ///
    /// When polled after it was ready.
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Reply<P>> {
        let id = self.id.expect("a request must not be polled after its reply");
        let Some((charge, answer)) = self.port.shared.slots.borrow_mut().take(id, cx.waker()) else {
            return Poll::Pending;
        };
        self.id = None;
        Poll::Ready(Reply { answer, follow: FollowUp::new(self.port.clone(), charge) })
    }
}

impl<P: Protocol> Drop for Asked<P> {
    fn drop(&mut self) {
        let Some(id) = self.id else { return };
        let shared = &self.port.shared;
        let cancel_to = shared.slots.borrow_mut().cancel(id);
        match cancel_to {
            Some(_) if self.is_cancelled => {}
            Some(to) => shared.post(to, Envelope::Cancel { id }),
            None => shared.wake_pump(),
        }
    }
}

impl<P: Protocol> FollowUp<P> {
    pub(super) fn new(port: Port<P>, charge: Charge) -> Self {
        Self { port, charge }
    }

    /// Sends `tell` to the peer.
    pub fn tell(self, tell: P::Tell) {
        self.port.shared.post(self.charge.to, Envelope::Tell(tell));
    }
}

impl<P: Protocol> Drop for FollowUp<P> {
    fn drop(&mut self) {
        if self.charge.credited {
            self.port.shared.outboxes.borrow_mut().return_credit(self.charge.to);
        }
    }
}

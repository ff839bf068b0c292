//! Pauses a link that is over a client quota.
//!
//! Publications, calls and responses count. Only the first two wait: a response may be that to a login, so a call waits
//! for the quotas of both directions instead. Whatever comes behind a frame that waits stays behind it.

use std::cell::{Cell, OnceCell, RefCell};

use bytes::Bytes;
use queen_auth::{Flow, Principal, Protocol, Quota};
use queen_rembus::frame::Payload;

/// After this time a paused link looks again, because its quota may have changed.
const PAUSE_MS_MAX: u64 = 500;

/// The client quotas of a link. Without users, all frames pass.
#[derive(Default)]
pub(in crate::rembus) struct Throttle {
    client: OnceCell<Box<RefCell<Client>>>,
    /// The frame from the peer that waits.
    held: RefCell<Option<Bytes>>,
    /// How long the link has to sleep for a frame that waits.
    pause_ms: Cell<Option<u64>>,
}

struct Client {
    principal: Principal,
    /// The generation of the users that the quotas are from.
    generation: u64,
    produce: Option<Quota>,
    consume: Option<Quota>,
}

impl Client {
    fn new(principal: Principal) -> Self {
        let [produce, consume] =
            [Flow::Produce, Flow::Consume].map(|flow| Some(principal.quota(flow, "")?.with_share(Protocol::Rembus)));
        Self { generation: principal.users().generation(), principal, produce, consume }
    }
}

impl Throttle {
    pub(in crate::rembus) fn set_principal(&self, principal: Principal) {
        if let Err(next) = self.client.set(Box::new(RefCell::new(Client::new(principal)))) {
            self.client.get().expect("it was set").swap(&next);
        }
    }

    /// Whether a frame may go on now. If so, it is counted.
    pub(super) fn admits(&self, flow: Flow, frame: &[u8], now_ms: impl Fn() -> u64) -> bool {
        let Some(mut client) = self.client.get().map(|client| client.borrow_mut()) else { return true };
        if client.generation != client.principal.users().generation() {
            *client = Client::new(client.principal.clone());
        }
        let (own, other) = match (flow, &client.produce, &client.consume) {
            (_, None, None) => return true,
            (Flow::Produce, own, other) | (Flow::Consume, other, own) => (own, other),
        };
        let charge = |quota: &Option<Quota>, bytes| quota.as_ref().map_or(0, |quota| quota.charge(bytes, now_ms()));
        let pause_ms = match Payload::of(frame) {
            None => return true,
            Some(Payload::Response) => 0,
            Some(Payload::Publication) => charge(own, 0),
            Some(Payload::Call) => charge(own, 0).max(charge(other, 0)),
        };
        if pause_ms == 0 {
            charge(own, frame.len() as u64);
        } else {
            self.pause_ms.set(Some(pause_ms.min(self.pause_ms.get().unwrap_or(PAUSE_MS_MAX))));
        }
        pause_ms == 0
    }

    /// Returns a frame from the peer if it may go on. Otherwise it is held, and the link must read no more.
    #[inline]
    pub(super) fn pass(&self, frame: Bytes, now_ms: impl Fn() -> u64) -> Option<Bytes> {
        if self.admits(Flow::Produce, &frame, now_ms) {
            return Some(frame);
        }
        self.held.replace(Some(frame));
        None
    }

    pub(super) fn is_holding(&self) -> bool {
        self.held.borrow().is_some()
    }

    /// Returns the frame that is held, once it may go on.
    pub(super) fn release(&self, now_ms: impl Fn() -> u64) -> Option<Bytes> {
        self.pass(self.held.take()?, now_ms)
    }

    /// When to try again, if a frame was made to wait since the last call.
    pub(super) fn take_pause_ms(&self) -> Option<u64> {
        self.pause_ms.take()
    }
}

//! Accounts for the memory of messages that the router builds or keeps.
//!
//! A large message is charged to the host's budget once, however many links and tables refer to it, until the last
//! reference is dropped. That is too expensive for small messages, so each place that keeps them counts their bytes.

use std::{cell::Cell, rc::Rc};

use bytes::Bytes;

use super::{Host, PeerKey, Router};

/// The size from which a message is large, in bytes.
pub const LARGE_BYTES: usize = 4096;

/// A peer may always reserve the minimum, in bytes. Above the maximum, no large message is kept for it.
const PEER_BYTES_MIN: usize = 16 << 10;
const PEER_BYTES_MAX: usize = 64 << 20;

/// The overhead of a call or a publication that is kept, in bytes.
const ENTRY_BYTES: usize = 256;

/// A shared count of reserved bytes.
#[derive(Clone, Debug, Default)]
pub(super) struct ByteCounter(Rc<Cell<usize>>);

/// The bytes that a call or a publication adds to the counters of its peer and of the router, until it is dropped.
#[derive(Debug)]
pub(super) struct Reservation([(ByteCounter, usize); 2]);

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.iter().for_each(|(ByteCounter(counter), bytes)| counter.set(counter.get() - bytes));
    }
}

impl<H: Host> Router<H> {
    /// Reserves memory for a message that is kept until a peer answers. `None` if that would exceed a limit.
    pub(super) fn reserve(&self, peer: PeerKey, message_bytes: usize) -> Option<Reservation> {
        let (of_peer, is_large) = (&self.peers[peer].reserved, message_bytes >= LARGE_BYTES);
        let bytes = ENTRY_BYTES + message_bytes;
        let uncharged = if is_large { ENTRY_BYTES } else { bytes };
        let has_room = || {
            self.reserved.0.get() + uncharged <= self.config.reserved_bytes_max
                && (!is_large || of_peer.0.get() < PEER_BYTES_MAX && !self.host.is_short_of_memory())
        };
        (of_peer.0.get() + bytes <= PEER_BYTES_MIN || has_room()).then(|| {
            let reservation = Reservation([(of_peer.clone(), bytes), (self.reserved.clone(), uncharged)]);
            reservation.0.iter().for_each(|(ByteCounter(counter), bytes)| counter.set(counter.get() + bytes));
            reservation
        })
    }

    /// Builds a message of about this size. `None` if it is large and the host has no memory for it.
    pub(super) fn make_message(&self, bytes: usize, make: impl FnOnce() -> Vec<u8>) -> Option<Bytes> {
        if bytes < LARGE_BYTES { Some(make().into()) } else { self.host.charged(bytes, make) }
    }
}

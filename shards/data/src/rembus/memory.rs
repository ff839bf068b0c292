//! The memory of messages, which counts against the node's budgets.
//!
//! A message that is arriving counts against `QUEEN_HTTP_MAX_BUFFERED_BYTES`, like an unfinished request. From then on it
//! waits for its receivers and counts against `QUEEN_HTTP_MAX_UNSENT_BYTES`, like a response, or against the first budget
//! while that one is full. A [large](LARGE_BYTES) message owns its charge, so it counts once, wherever it waits.

use bytes::Bytes;
use queen_fabric::budget::PoolPermit;
use queen_rembus::frame::{self, Publication};
use queen_rembus::router::LARGE_BYTES;

use crate::shard::node::Node;

/// Reserves memory for an outgoing message, from whichever budget has it.
pub(super) fn reserve(node: &Node, bytes: usize) -> Option<PoolPermit> {
    reserve_unsent(node, bytes).or_else(|| {
        let mut buffered = PoolPermit::empty(&node.buffered);
        buffered.try_grow_to(bytes as u64).then_some(buffered)
    })
}

/// The same from the budget for unsent responses alone.
pub(super) fn reserve_unsent(node: &Node, bytes: usize) -> Option<PoolPermit> {
    let fits = node.unsent.used() + bytes as u64 <= node.config.max_unsent_bytes;
    fits.then(|| node.unsent.charge(bytes)).flatten().map(|charge| charge.permit)
}

/// Attaches a reservation to a message, until the message is dropped.
pub(super) fn attach(reservation: PoolPermit, bytes: Vec<u8>) -> Bytes {
    Bytes::from_owner(Charged { bytes, _reservation: reservation })
}

struct Charged {
    bytes: Vec<u8>,
    _reservation: PoolPermit,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Makes a message of about this size. `None` if it is large and there is no room for it.
#[inline]
pub(super) fn charged(node: &Node, bytes: usize, make: impl FnOnce() -> Vec<u8>) -> Option<Bytes> {
    if bytes < LARGE_BYTES {
        Some(make().into())
    } else {
        reserve(node, bytes).map(|reservation| attach(reservation, make()))
    }
}

/// The same for the frame of a publication. It may pause.
pub(super) fn charged_publication(node: &Node, publication: &Publication<'_>) -> Option<Bytes> {
    let write = || queen_coop::pausable(|| frame::publication(publication));
    charged(node, publication.topic.len() + publication.args.len(), write)
}

/// Charges a frame for durable subscribers, twice, because its arguments stay in memory beside it. It must not be lost,
/// so it may exceed the budget. Durable subscriptions pause while memory [is short](is_short) instead.
pub(super) fn charged_anyway(node: &Node, frame: Vec<u8>) -> Bytes {
    if frame.len() < LARGE_BYTES {
        return frame.into();
    }
    attach(node.unsent.charge_anyway(2 * frame.len()).permit, frame)
}

/// Reserves memory for a large result, and adds it to `reservations`. Returns false if there is none.
pub(super) fn reserve_into(node: &Node, bytes: usize, reservations: &mut Vec<PoolPermit>) -> bool {
    bytes < LARGE_BYTES || reserve(node, bytes).map(|reservation| reservations.push(reservation)).is_some()
}

/// Translates a message, and charges the result if it is large. `translate` gets a callback that reserves a size, and
/// returns whether that succeeded.
pub(super) fn translated<E>(
    node: &Node,
    translate: impl FnOnce(&mut dyn FnMut(usize) -> bool) -> Result<Vec<u8>, E>,
) -> Result<Bytes, E> {
    let mut reservation = None;
    let bytes = translate(&mut |bytes| {
        reservation = None;
        if bytes >= LARGE_BYTES {
            reservation = reserve(node, bytes);
        }
        bytes < LARGE_BYTES || reservation.is_some()
    })?;
    Ok(match reservation {
        Some(reservation) => attach(reservation, bytes),
        None => bytes.into(),
    })
}

/// The memory of a list's entry for a message, without what a large message has charged itself.
pub(super) fn uncharged_bytes<Entry>(message: &[u8]) -> usize {
    size_of::<Entry>() + if message.len() < LARGE_BYTES { message.len() } else { 0 }
}

/// Whether memory is halfway to [being short](is_short).
pub(super) fn is_getting_short(node: &Node) -> bool {
    node.unsent.used() > node.config.max_unsent_bytes / 4
}

/// Whether half of the budget for unsent responses is used. Slow receivers may not use the other half.
pub(super) fn is_short(node: &Node) -> bool {
    node.unsent.used() > node.config.max_unsent_bytes / 2
}

/// Whether three quarters of it are used. The third is for what is on its way while publishers are being paused.
pub(super) fn is_very_short(node: &Node) -> bool {
    node.unsent.used() > node.config.max_unsent_bytes / 4 * 3
}

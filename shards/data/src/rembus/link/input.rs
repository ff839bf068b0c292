//! Assembles a link's incoming message, and converts it to a frame in CBOR.

use std::sync::Arc;

use bytes::Bytes;
use queen_coop as coop;
use queen_fabric::budget::PoolPermit;
use queen_rembus::{
    json,
    router::{LARGE_BYTES, close_code},
};
use queen_runtime as rt;
use queen_wire::websocket::{self, Fault};

use super::{
    super::{QUICK_TRANSLATION_BYTES, Rembus, memory},
    Close,
};
use crate::shard::{metrics::DropReason, node::Node};

/// The largest message, in bytes. The other Rembus implementations have the same limit.
pub(super) const MESSAGE_BYTES_MAX: usize = 60 << 20;

/// The largest message of a peer that has yet to prove its name. A registration with a token and a key fits.
pub(super) const LOGIN_BYTES_MAX: usize = 64 << 10;

/// A link may buffer this much without a charge to the node's budget, as an HTTP connection may.
pub(super) const UNCHARGED_BYTES: usize = 64 << 10;

/// The bytes so far of a message that comes in parts.
#[derive(Default)]
pub(super) struct Input {
    bytes: Vec<u8>,
    charge: Option<PoolPermit>,
}

impl Input {
    /// How much of the node's budget the bytes so far take.
    pub(super) fn charged_bytes(&self) -> usize {
        if self.charge.is_some() { self.bytes.len() } else { 0 }
    }

    /// Whether [`take`](Self::take) and the routing of its frame are quick for a part of this size.
    pub(super) fn is_quick(&self, is_text: bool, part_bytes: usize, missing: Option<usize>) -> bool {
        let bytes = self.bytes.len() + part_bytes;
        match missing {
            Some(0) if is_text => bytes <= QUICK_TRANSLATION_BYTES,
            _ if bytes <= coop::BUDGET_UNITS * coop::UNIT_BYTES => true,
            _ => missing != Some(0) && bytes <= self.bytes.capacity(),
        }
    }

    /// [`take`](Self::take) for a part that is not quick.
    pub(super) async fn take_slowly(
        &mut self,
        rembus: &Rembus,
        is_text: bool,
        part: &[u8],
        missing: Option<usize>,
    ) -> Result<Option<Bytes>, Close> {
        let node = Arc::clone(&rembus.shard.node);
        let moved_bytes = if self.bytes.len() + part.len() > self.bytes.capacity() { self.bytes.len() } else { 0 };
        rt::sliced(moved_bytes / coop::UNIT_BYTES, || self.append(&node, part, missing)).await?;
        if !is_text || missing != Some(0) {
            return self.take(rembus, is_text, &[], missing);
        }
        let Self { bytes, charge: _charge } = std::mem::take(self);
        frame_or_close(rembus, rt::offload(move || frame_of_text(&node, &bytes)).await).map(Some)
    }

    /// Takes a [part](websocket::Part::Message) of a message. Returns the frame if that was the last one.
    pub(super) fn take(
        &mut self,
        rembus: &Rembus,
        is_text: bool,
        part: &[u8],
        missing: Option<usize>,
    ) -> Result<Option<Bytes>, Close> {
        let node = &rembus.shard.node;
        if missing == Some(0) && self.bytes.is_empty() {
            let copy = || memory::charged(node, part.len(), || part.to_vec()).ok_or_else(Close::no_memory);
            return if is_text { translate(rembus, part) } else { copy() }.map(Some);
        }
        self.append(node, part, missing)?;
        if missing != Some(0) {
            return Ok(None);
        }
        let Self { bytes, charge } = std::mem::take(self);
        if is_text {
            return translate(rembus, &bytes).map(Some);
        }
        if bytes.len() < LARGE_BYTES {
            return Ok(Some(Bytes::copy_from_slice(&bytes)));
        }
        let reservation = match charge {
            Some(charge) => memory::reserve_unsent(node, bytes.capacity()).unwrap_or(charge),
            None => memory::reserve(node, bytes.capacity()).ok_or_else(Close::no_memory)?,
        };
        Ok(Some(memory::attach(reservation, bytes)))
    }

    /// The buffer grows by what has arrived. The length that the peer has declared is only an upper bound.
    fn append(&mut self, node: &Node, part: &[u8], missing: Option<usize>) -> Result<(), Close> {
        let needed = self.bytes.len() + part.len();
        if needed > self.bytes.capacity() {
            let whole = missing.map(|missing| needed + missing);
            let capacity = needed.next_power_of_two().min(whole.unwrap_or(MESSAGE_BYTES_MAX));
            if whole.unwrap_or(needed) > UNCHARGED_BYTES.max(node.buffered.total() as usize) {
                let reason = "the message is larger than QUEEN_HTTP_MAX_BUFFERED_BYTES";
                return Err(Close::new(Fault::TooLarge.close_code(), reason));
            }
            let is_charged = capacity <= UNCHARGED_BYTES
                || self.charge.get_or_insert_with(|| PoolPermit::empty(&node.buffered)).try_grow_to(capacity as u64);
            let mut grown = Vec::new();
            if !is_charged || grown.try_reserve_exact(capacity).is_err() {
                // Waiting for room would let partial messages fill the budget for good, and a WebSocket cannot refuse
                // one message. Closing frees the memory at once, and the component reconnects.
                let reason = "unfinished messages and requests have used up QUEEN_HTTP_MAX_BUFFERED_BYTES";
                return Err(Close::new(websocket::TRY_AGAIN_LATER, reason));
            }
            coop::append(&mut grown, &self.bytes);
            self.bytes = grown;
        }
        self.bytes.extend_from_slice(part);
        Ok(())
    }
}

/// The frame that a text message stands for.
fn translate(rembus: &Rembus, text: &[u8]) -> Result<Bytes, Close> {
    frame_or_close(rembus, frame_of_text(&rembus.shard.node, text))
}

type Translated = Result<Result<Bytes, json::Error>, Fault>;

fn frame_of_text(node: &Node, text: &[u8]) -> Translated {
    websocket::text(text).map(|text| memory::translated(node, |has_room| json::to_frame_within(text, has_room)))
}

fn frame_or_close(rembus: &Rembus, translated: Translated) -> Result<Bytes, Close> {
    let frame = translated.map_err(|fault| Close::new(fault.close_code(), "a text message is not UTF-8"))?;
    frame.map_err(|error| match error {
        json::Error::NoRoom => Close::no_memory(),
        error => {
            rembus.count_drops(DropReason::Value, error.is_about_a_value().into());
            Close::new(close_code::NO_FRAME, error.to_string())
        }
    })
}

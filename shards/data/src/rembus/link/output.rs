//! Writes a link's messages to its socket, through a small buffer.

use std::{
    io,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::FutureExt;
use queen_listener::net::stream::Stream;
use queen_rembus::{frame::Frame, json};
use queen_wire::websocket::{self, Opcode};

use super::{
    super::{
        QUICK_TRANSLATION_BYTES, Rembus, handshake, memory,
        translations::{Text, Translation},
    },
    Close, Outbox,
};
use crate::shard::{metrics::DropReason, node::Node};

/// Messages are written together up to this size, and larger ones in pieces of it.
const WRITE_BYTES: usize = 64 << 10;

/// Beyond this many bytes of pongs that the socket does not take, only the latest ping is answered. RFC 6455 allows that.
const PONG_BYTES_MAX: usize = 16 << 10;

/// The masks that a client draws at once.
const MASKS_AT_ONCE: usize = 256;

pub(super) struct Output {
    /// Whether the peer's last message was a text. Then it gets texts, too.
    pub(super) is_text: bool,
    /// On the client's side, masks that were drawn and not used.
    masks: Option<Vec<u8>>,
    buffer: Vec<u8>,
    written: usize,
    /// How many bytes the socket has taken in all.
    pub(super) total_bytes: u64,
    /// The rest of the message whose beginning is in the buffer or was written.
    rest: Option<Rest>,
    /// The next message, while it is being translated.
    translating: Option<Outgoing>,
    /// Whole frames, and where the last of them begins.
    pongs: Vec<u8>,
    last_pong: usize,
    /// The close frame is in the buffer, or was written.
    has_closed: bool,
}

/// A frame, whether it may be dropped, and its text if the peer wants one.
type Outgoing = (Bytes, bool, Option<(Text, Rc<Translation>)>);

struct Rest {
    payload: Bytes,
    mask: Option<[u8; 4]>,
    _translation: Option<Rc<Translation>>,
}

impl Output {
    pub(super) fn new(is_client: bool) -> Self {
        Self {
            is_text: false,
            masks: is_client.then(Vec::new),
            buffer: Vec::new(),
            written: 0,
            total_bytes: 0,
            rest: None,
            translating: None,
            pongs: Vec::new(),
            last_pong: 0,
            has_closed: false,
        }
    }

    /// Answers a ping.
    pub(super) fn pong(&mut self, payload: &[u8]) {
        if self.written < self.buffer.len() && self.pongs.len() > PONG_BYTES_MAX {
            self.pongs.truncate(self.last_pong);
        }
        self.last_pong = self.pongs.len();
        let mask = self.next_mask();
        websocket::append(&mut self.pongs, Opcode::Pong, payload, mask);
    }

    /// Writes what there is to write. Ready once everything is written.
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut Stream,
        rembus: &Rembus,
        outbox: &Outbox,
    ) -> Poll<io::Result<()>> {
        loop {
            if self.written == self.buffer.len() {
                self.written = 0;
                self.buffer.clear();
                self.fill(cx, rembus, outbox);
                if self.buffer.is_empty() {
                    // An idle link keeps no memory.
                    self.buffer = Vec::new();
                    return if self.translating.is_some() { Poll::Pending } else { Poll::Ready(Ok(())) };
                }
            }
            let Poll::Ready(bytes) = stream.poll_write(cx, &self.buffer[self.written..])? else {
                let rest_bytes = self.rest.as_ref().map_or(0, |rest| rest.payload.len());
                outbox.stall.set(outbox.stall.get().or(Some((0, rest_bytes))));
                return Poll::Pending;
            };
            if outbox.stall.take().is_some() {
                outbox.liveness.note_progress();
            }
            self.written += bytes;
            self.total_bytes += bytes as u64;
        }
    }

    /// Fills the buffer, which is empty. Control frames can only stand between messages.
    fn fill(&mut self, cx: &mut Context<'_>, rembus: &Rembus, outbox: &Outbox) {
        if let Some(rest) = self.rest.take() {
            self.append_piece(rest);
        }
        if self.rest.is_some() || self.has_closed {
            return;
        }
        self.buffer.extend(std::mem::take(&mut self.pongs));
        self.buffer.reserve(outbox.framed_bytes().min(WRITE_BYTES));
        while self.buffer.len() < WRITE_BYTES
            && let Some((frame, is_droppable, mut text)) = self.next_message(rembus, outbox)
        {
            let translated = match &mut text {
                None => None,
                Some((Text::Done(done), _)) => Some(done.clone()),
                Some((Text::Offloaded(later), _)) => match later.poll_unpin(cx) {
                    Poll::Ready((done, _)) => Some(done),
                    Poll::Pending => {
                        self.translating = Some((frame, is_droppable, text));
                        return;
                    }
                },
            };
            let (opcode, payload, translation) = match translated {
                None => (Opcode::Binary, frame, None),
                Some(Ok(payload)) => (Opcode::Text, payload, text.map(|(_, translation)| translation)),
                Some(Err(json::Error::NoRoom)) if is_droppable => {
                    rembus.dropped_for_memory();
                    continue;
                }
                Some(Err(json::Error::NoRoom)) => {
                    outbox.abort(Close::no_memory());
                    break;
                }
                Some(Err(error)) => {
                    rembus.count_drops(DropReason::Value, error.is_about_a_value().into());
                    rembus.warn(format_args!(
                        "{} goes as CBOR to a component that speaks JSON: {error}",
                        kind_of(&frame)
                    ));
                    (Opcode::Binary, frame, None)
                }
            };
            let mask = self.next_mask();
            websocket::append_head(&mut self.buffer, opcode, payload.len(), mask);
            self.append_piece(Rest { payload, mask, _translation: translation });
        }
        if self.rest.is_some() {
            return;
        }
        if outbox.wants_ping.take() {
            let mask = self.next_mask();
            websocket::append(&mut self.buffer, Opcode::Ping, &[], mask);
        }
        if let Some((code, reason)) = outbox.close_frame().filter(|_| self.buffer.len() < WRITE_BYTES) {
            let mask = self.next_mask();
            websocket::append_close(&mut self.buffer, code, reason, mask);
            self.has_closed = true;
        }
    }

    fn next_message(&mut self, rembus: &Rembus, outbox: &Outbox) -> Option<Outgoing> {
        self.translating.take().or_else(|| {
            let (frame, is_droppable) = outbox.take_admitted(|| rembus.shard.now_ms())?;
            let translation = self.is_text.then(|| rembus.translation_of(&frame));
            Some((frame, is_droppable, translation.map(|translation| (translation.text.clone(), translation))))
        })
    }

    /// Appends the next piece of a payload, and keeps the rest.
    #[inline]
    fn append_piece(&mut self, mut rest: Rest) {
        let bytes = rest.payload.len().min(WRITE_BYTES);
        websocket::append_payload(&mut self.buffer, &rest.payload[..bytes], rest.mask);
        if bytes < rest.payload.len() {
            rest.payload = rest.payload.slice(bytes..);
            self.rest = Some(rest);
        }
    }

    /// The next mask of a client; a server has none. Whoever chooses a payload must not be able to predict it.
    fn next_mask(&mut self) -> Option<[u8; 4]> {
        let masks = self.masks.as_mut()?;
        if masks.is_empty() {
            masks.extend(handshake::random::<{ 4 * MASKS_AT_ONCE }>());
        }
        Some(std::array::from_fn(|_| masks.pop().expect("four bytes for each mask")))
    }
}

impl Rembus {
    /// A frame as a text message. Other links reuse the translation for as long as it is held.
    fn translation_of(&self, frame: &Bytes) -> Rc<Translation> {
        self.translations.get(frame, || {
            if frame.len() <= QUICK_TRANSLATION_BYTES {
                return Text::Done(text_of(&self.shard.node, frame));
            }
            let (node, owned) = (Arc::clone(&self.shard.node), frame.clone());
            Text::offloaded(&self.shard.node, frame, move || text_of(&node, &owned))
        })
    }
}

fn text_of(node: &Node, frame: &[u8]) -> Result<Bytes, json::Error> {
    memory::translated(node, |has_room| json::from_frame_within(frame, has_room).map(String::into_bytes))
}

/// Describes a frame for the log.
fn kind_of(frame: &[u8]) -> String {
    match Frame::read(frame) {
        Ok(Frame::Publication(publication)) => format!("a publication to {}", publication.topic),
        Ok(Frame::Call { topic, .. }) => format!("a call of {topic}"),
        _ => "a frame".to_owned(),
    }
}

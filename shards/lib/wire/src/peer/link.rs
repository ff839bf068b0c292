//! What both ends of a peer link have in common: splitting the input into frames, and the queue of messages to send.
//!
//! A message that is larger than [`PART_BYTES`] is sent as several PART frames, directly followed by a last frame of
//! its own type. So no frame is large, whatever a client sends, and making or checking a MAC never occupies a core for
//! long. A frame is sealed when it leaves the queue.

use std::{borrow::Cow, collections::VecDeque};

use super::{
    codec::FieldError,
    frame::{Frame, PART},
};
use crate::mesh::{FrameError, Framing, HandshakeError, MAC_BYTES, Next, Seal, append_frame};

/// The label of a peer link's handshake, and the protocol name in the HTTP upgrade of its connection.
pub const LABEL: &str = "queen-peer/1";

/// The maximum number of payload bytes in a frame that is sent. Its MAC takes most of a [budget](queen_coop).
pub const PART_BYTES: usize = 32 << 10;

/// Bytes of a frame besides its payload.
const OVERHEAD_BYTES: usize = 4 + 1 + MAC_BYTES;

/// The limits of one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of requests that are outstanding at once. A request is outstanding until it is answered and,
    /// if the answer has messages, until it is known whether they reached the client.
    pub outstanding_max: usize,
    /// The length of the send queue, in bytes, from which it counts as full. Then no request and no large answer is
    /// accepted, and the listener stops reading. Below this length a message of any size is accepted, because large
    /// ones would otherwise not get through on a busy link. So the queue holds at most this, plus one message and small
    /// answers.
    pub waiting_bytes_max: usize,
    /// The largest request or answer, in bytes. On every node it must be at least as large as what clients may send to
    /// another node.
    pub message_bytes_max: usize,
    /// The maximum number of requests in flight at once. Requests that wait for messages do not count. Only the
    /// listener's value matters.
    pub credit: u32,
}

impl Default for Limits {
    /// 16384 requests, of which 256 do not wait; 16 MiB in the send queue; messages of 80 MiB, for bodies of 64 MiB and
    /// what is around them.
    fn default() -> Self {
        Self { outstanding_max: 16 << 10, waiting_bytes_max: 16 << 20, message_bytes_max: 80 << 20, credit: 256 }
    }
}

/// Why a peer link ended. The connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// Its bytes are not valid frames.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The handshake failed.
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    /// The node that answered is not the one that was dialled.
    #[error("the node that answered is not the one that was dialled")]
    WrongPeer,
    /// A frame of a known type cannot be parsed.
    #[error("a malformed frame of type {tag}: {error}")]
    Malformed {
        /// The type.
        tag: u8,
        /// What is wrong.
        error: FieldError,
    },
    /// A message in parts that is larger than [`Limits::message_bytes_max`].
    #[error("a message above the size limit")]
    TooLarge,
    /// A request with the number of one that is still outstanding.
    #[error("two outstanding requests with the same number")]
    SameNumber,
    /// A request that does not wait was sent without a credit.
    #[error("a request without a credit")]
    NoCredit,
}

impl PeerError {
    /// A short name for the error.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            Self::Frame(error) => error.reason(),
            Self::Handshake(error) => error.reason(),
            Self::WrongPeer => "wrong_peer",
            Self::Malformed { .. } => "malformed",
            Self::TooLarge => "too_large",
            Self::SameNumber => "same_number",
            Self::NoCredit => "no_credit",
        }
    }
}

/// The result of reading from a peer link.
#[derive(Debug, PartialEq, Eq)]
pub enum Read<E> {
    /// The frame is incomplete: read until there are at least this many bytes.
    NeedMore {
        /// Bytes from the beginning of the frame.
        bytes: usize,
    },
    /// A frame.
    Frame {
        /// Bytes that it took; the next frame begins after them.
        consumed: usize,
        /// The event for the caller, if there is one.
        event: Option<E>,
    },
    /// The send queue is full, because the peer does not read. Nothing is read from the peer until some of the queue
    /// has been sent.
    Hold,
}

/// The framing and the send queue of one connection.
pub(super) struct Link {
    pub(super) limits: Limits,
    framing: Framing,
    /// Seals the frames that are sent, once the handshake is complete.
    seal: Option<Seal>,
    /// The handshake's frames that are not sent yet. They have no MAC.
    handshake: Vec<u8>,
    queue: VecDeque<QueuedMessage>,
    waiting_bytes: usize,
    /// The parts of an incoming message that have arrived so far.
    parts: Vec<u8>,
    ended: Option<PeerError>,
}

/// A message in the send queue.
struct QueuedMessage {
    tag: u8,
    payload: Vec<u8>,
    /// The offset in the payload of the first byte that is not sent yet.
    start: usize,
}

impl Link {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            limits,
            framing: Framing::unauthenticated(),
            seal: None,
            handshake: Vec::new(),
            queue: VecDeque::new(),
            waiting_bytes: 0,
            parts: Vec::new(),
            ended: None,
        }
    }

    /// Completes the handshake: from now on frames have MACs.
    pub(super) fn trust(&mut self, incoming: Seal, outgoing: Seal) {
        self.framing.trust(Some(incoming));
        self.seal = Some(outgoing);
    }

    pub(super) fn is_up(&self) -> bool {
        self.seal.is_some() && self.ended.is_none()
    }

    /// Ends the link: nothing more is read or sent. Returns the first error that ended it.
    pub(super) fn fail(&mut self, error: PeerError) -> PeerError {
        *self.ended.get_or_insert(error)
    }

    /// Reads the next frame. The payload of a message in parts is complete with its last frame.
    pub(super) fn next<'a>(&mut self, input: &'a [u8]) -> Result<Incoming<'a>, PeerError> {
        if let Some(error) = self.ended {
            return Err(error);
        }
        self.cut(input).map_err(|error| self.fail(error))
    }

    fn cut<'a>(&mut self, input: &'a [u8]) -> Result<Incoming<'a>, PeerError> {
        let (tag, payload, consumed) = match self.framing.next(input)? {
            Next::NeedMore { bytes } => return Ok(Incoming::NeedMore { bytes }),
            Next::Frame { tag, payload, consumed } => (tag, payload, consumed),
        };
        if self.parts.len() + payload.len() > self.limits.message_bytes_max {
            return Err(PeerError::TooLarge);
        }
        // The handshake has no parts, and refuses this type.
        if tag == PART && self.seal.is_some() {
            self.parts.extend_from_slice(payload);
            return Ok(Incoming::Part { consumed });
        }
        let payload = if self.parts.is_empty() {
            Cow::Borrowed(payload)
        } else {
            let mut whole = std::mem::take(&mut self.parts);
            whole.extend_from_slice(payload);
            Cow::Owned(whole)
        };
        Ok(Incoming::Frame { tag, payload, consumed })
    }

    /// Parses a frame; `None` if its type is unknown.
    pub(super) fn parse(tag: u8, payload: &[u8]) -> Result<Option<Frame>, PeerError> {
        Frame::parse(tag, payload).map_err(|error| PeerError::Malformed { tag, error })
    }

    pub(super) fn put_handshake(&mut self, (tag, payload): &(u8, Vec<u8>)) {
        append_frame(&mut self.handshake, *tag, payload, None);
    }

    pub(super) fn put(&mut self, (tag, payload): (u8, Vec<u8>)) {
        self.waiting_bytes += OVERHEAD_BYTES + payload.len();
        self.queue.push_back(QueuedMessage { tag, payload, start: 0 });
    }

    /// Queues a frame whose payload is at most a number.
    pub(super) fn put_number(&mut self, frame: &Frame) {
        self.put(frame.render().expect("a number is never too long"));
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.handshake.len() + self.waiting_bytes
    }

    pub(super) fn unfinished_bytes(&self) -> usize {
        self.parts.capacity()
    }

    /// Whether the send queue is full, so that nothing large may be added.
    pub(super) fn is_full(&self) -> bool {
        self.waiting_bytes >= self.limits.waiting_bytes_max
    }

    /// Appends frames until there are at least `bytes_max` bytes of them. Frames are not split.
    pub(super) fn output(&mut self, out: &mut Vec<u8>, bytes_max: usize) {
        if self.ended.is_some() {
            return;
        }
        let end = out.len().saturating_add(bytes_max);
        out.append(&mut self.handshake);
        while out.len() < end
            && let Some(message) = self.queue.front_mut()
        {
            let seal = self.seal.as_mut().expect("nothing is queued during the handshake");
            let rest = &message.payload[message.start..];
            if rest.len() > PART_BYTES {
                append_frame(out, PART, &rest[..PART_BYTES], Some(seal));
                message.start += PART_BYTES;
                self.waiting_bytes -= PART_BYTES;
            } else {
                append_frame(out, message.tag, rest, Some(seal));
                self.waiting_bytes -= OVERHEAD_BYTES + rest.len();
                self.queue.pop_front();
            }
        }
    }
}

/// See [`Link::next`].
pub(super) enum Incoming<'a> {
    NeedMore { bytes: usize },
    Part { consumed: usize },
    Frame { tag: u8, payload: Cow<'a, [u8]>, consumed: usize },
}

//! The end of a peer link that sends requests.

use std::collections::BTreeMap;

use super::{
    answer::{Answer, Refusal},
    ask::Request,
    codec::FieldError,
    frame::{Frame, render_request},
    link::{Incoming, LABEL, Limits, Link, PeerError, Read},
};
use crate::mesh::{Dialer, DialerStep, HandshakeError, Identity, Nonce, PeerIdentity, Secret};

/// The end that sends requests. The caller gives each request a token of type `T`, and gets it back with the answer.
pub struct Dialing<T> {
    link: Link,
    /// `None` once the handshake is complete.
    dialer: Option<Dialer>,
    /// The id that the listener must have.
    listener_id: String,
    next_id: u32,
    requests: BTreeMap<u32, State<T>>,
    /// How many more requests that do not wait may be sent.
    credit: u32,
    /// Whether the peer has sent a credit. Until then, the connection is not up for requests that need one.
    has_received_credit: bool,
    has_shortcuts: bool,
    is_by_previous: bool,
}

/// The state of a request.
enum State<T> {
    /// It is not answered yet.
    Waiting { token: T, waits: bool },
    /// It was cancelled and is not answered yet. Its number is in use until the answer arrives.
    Cancelled,
    /// It was answered with messages, and the other end waits to learn whether they reached the client.
    Claimed,
}

/// An event at the end that sends requests.
#[derive(Debug, PartialEq, Eq)]
pub enum DialingEvent<T> {
    /// The listener is authenticated and is the node that was dialled: requests may be sent.
    Proved(PeerIdentity),
    /// The answer to a request. If it is [`Answer::Popped`] with a claim, the caller must call [`Dialing::settled`] or
    /// [`Dialing::requeue`].
    Answer {
        /// The request's number.
        id: u32,
        /// The request's token.
        token: T,
        /// The answer.
        answer: Answer,
    },
}

/// Why a request was not sent. The peer has received no part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The connection is not up yet, or no longer.
    #[error("there is no connection to the peer")]
    NotUp,
    /// [`Limits::outstanding_max`] requests are outstanding.
    #[error("too many requests to the peer are outstanding")]
    TooMany,
    /// The peer accepts no more requests that do not wait for now.
    #[error("the peer accepts no more requests for now")]
    NoCredit,
    /// [`Limits::waiting_bytes_max`] bytes wait to be sent.
    #[error("the peer reads too slowly")]
    Full,
    /// It is larger than [`Limits::message_bytes_max`].
    #[error("it is above the size limit between nodes")]
    TooLarge,
    /// A field of it is invalid.
    #[error(transparent)]
    Field(FieldError),
}

/// The error of a request that was not sent, with its token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendFailure<T> {
    /// Why it was not sent.
    pub error: SendError,
    /// The request's token.
    pub token: T,
}

impl<T> Dialing<T> {
    /// Begins a connection to the node `listener_id` at `dialled`, a `host:port`. The first bytes are ready to be sent.
    #[must_use]
    pub fn new(secret: Secret, me: &Identity, listener_id: &str, dialled: &str, nonce: &Nonce, limits: Limits) -> Self {
        let (dialer, hello) = Dialer::new(secret, LABEL, me, dialled, nonce);
        let mut link = Link::new(limits);
        link.put_handshake(&hello);
        Self {
            link,
            dialer: Some(dialer),
            listener_id: listener_id.to_owned(),
            next_id: 0,
            requests: BTreeMap::new(),
            credit: 0,
            has_received_credit: false,
            has_shortcuts: false,
            is_by_previous: false,
        }
    }

    /// Whether the handshake has used the previous secret.
    #[must_use]
    pub fn is_by_previous(&self) -> bool {
        self.is_by_previous
    }

    /// Reads the first frame of `input`. There is no event if the frame is a part of a message, or about a request that
    /// is no longer outstanding.
    ///
    /// # Errors
    /// See [`PeerError`]. The connection is over, and every later call returns the same error.
    pub fn read(&mut self, input: &[u8]) -> Result<Read<DialingEvent<T>>, PeerError> {
        let (tag, payload, consumed) = match self.link.next(input)? {
            Incoming::NeedMore { bytes } => return Ok(Read::NeedMore { bytes }),
            Incoming::Part { consumed } => return Ok(Read::Frame { consumed, event: None }),
            Incoming::Frame { tag, payload, consumed } => (tag, payload, consumed),
        };
        let event = match self.dialer.take() {
            Some(dialer) => self.prove(dialer, tag, &payload).map(Some),
            None => self.take(tag, &payload),
        };
        event.map(|event| Read::Frame { consumed, event }).map_err(|error| self.link.fail(error))
    }

    fn prove(&mut self, dialer: Dialer, tag: u8, payload: &[u8]) -> Result<DialingEvent<T>, PeerError> {
        let DialerStep { send, proven } = dialer.step(tag, payload)?;
        if proven.peer.server_id != self.listener_id {
            return Err(PeerError::WrongPeer);
        }
        let seals = proven.seals.ok_or(HandshakeError::Unexpected)?;
        self.link.put_handshake(&send);
        self.is_by_previous = proven.with_previous_secret;
        self.link.trust(seals.back, seals.forward);
        Ok(DialingEvent::Proved(proven.peer))
    }

    fn take(&mut self, tag: u8, payload: &[u8]) -> Result<Option<DialingEvent<T>>, PeerError> {
        Ok(match Link::parse(tag, payload)? {
            Some(Frame::Answer { id, answer }) => {
                let has_claim = matches!(answer, Answer::Popped { has_claim: true, .. });
                self.answered(id, answer, has_claim)
            }
            Some(Frame::UnknownAnswer { id }) => {
                // Any messages in it go back. If it has none, the listener ignores this frame.
                if matches!(self.requests.get(&id), Some(State::Waiting { .. } | State::Cancelled)) {
                    self.link.put_number(&Frame::Requeue { id });
                }
                self.answered(id, Answer::Refused(Refusal::unsupported()), false)
            }
            Some(Frame::Credit { requests }) => {
                self.credit = self.credit.saturating_add(requests);
                self.has_received_credit = true;
                None
            }
            Some(Frame::Shortcuts) => {
                self.has_shortcuts = true;
                None
            }
            // Frames that only this end sends, or those of a later version.
            _ => None,
        })
    }

    fn answered(&mut self, id: u32, answer: Answer, has_claim: bool) -> Option<DialingEvent<T>> {
        match self.requests.remove(&id)? {
            State::Waiting { token, .. } => {
                if has_claim {
                    self.requests.insert(id, State::Claimed);
                }
                Some(DialingEvent::Answer { id, token, answer })
            }
            State::Cancelled => {
                if has_claim {
                    self.link.put_number(&Frame::Requeue { id });
                }
                None
            }
            State::Claimed => {
                // This is a second answer; the first one counts.
                self.requests.insert(id, State::Claimed);
                None
            }
        }
    }

    /// Queues a request and returns its number.
    ///
    /// # Errors
    /// See [`SendError`]. Nothing is sent.
    pub fn request(&mut self, request: &Request, token: T) -> Result<u32, SendFailure<T>> {
        let waits = request.ask.waits();
        match self.render(request, waits) {
            Ok((id, frame)) => {
                self.credit -= u32::from(!waits);
                self.next_id = id.wrapping_add(1);
                self.requests.insert(id, State::Waiting { token, waits });
                self.link.put(frame);
                Ok(id)
            }
            Err(error) => Err(SendFailure { error, token }),
        }
    }

    fn render(&self, request: &Request, waits: bool) -> Result<(u32, (u8, Vec<u8>)), SendError> {
        if !self.link.is_up() {
            return Err(SendError::NotUp);
        }
        if self.requests.len() >= self.link.limits.outstanding_max {
            return Err(SendError::TooMany);
        }
        if !waits && self.credit == 0 {
            return Err(if self.has_received_credit { SendError::NoCredit } else { SendError::NotUp });
        }
        // Only a few of all numbers are in use, so a free one is near.
        let mut id = self.next_id;
        while self.requests.contains_key(&id) {
            id = id.wrapping_add(1);
        }
        let frame = render_request(id, (waits, true), request).map_err(SendError::Field)?;
        if frame.1.len() > self.link.limits.message_bytes_max {
            return Err(SendError::TooLarge);
        }
        if self.link.is_full() {
            return Err(SendError::Full);
        }
        Ok((id, frame))
    }

    /// Cancels a request and returns its token; `None` if it is not waiting for an answer. When the answer arrives, it
    /// is dropped and its messages are requeued. The peer stops a request that waits, but still serves one that does
    /// not wait.
    pub fn cancel(&mut self, id: u32) -> Option<T> {
        match self.requests.insert(id, State::Cancelled) {
            Some(State::Waiting { token, waits }) => {
                if waits {
                    self.link.put_number(&Frame::Cancel { id });
                }
                Some(token)
            }
            Some(other) => {
                self.requests.insert(id, other);
                None
            }
            None => {
                self.requests.remove(&id);
                None
            }
        }
    }

    /// Tells the peer to answer a durable pop now. Unlike after a cancel, its answer still comes.
    pub fn end_wait(&mut self, id: u32) {
        if matches!(self.requests.get(&id), Some(State::Waiting { .. })) {
            self.link.put_number(&Frame::EndWait { id });
        }
    }

    /// Tells the peer that the messages of an answer reached the client.
    pub fn settled(&mut self, id: u32) {
        self.resolve(id, &Frame::Settled { id });
    }

    /// Tells the peer that the messages of an answer did not reach the client. They go back to their old place in the
    /// partition.
    pub fn requeue(&mut self, id: u32) {
        self.resolve(id, &Frame::Requeue { id });
    }

    fn resolve(&mut self, id: u32, frame: &Frame) {
        if matches!(self.requests.get(&id), Some(State::Claimed)) {
            self.requests.remove(&id);
            self.link.put_number(frame);
        }
    }

    /// How many more requests that do not wait may be sent.
    #[must_use]
    pub fn credit(&self) -> u32 {
        self.credit
    }

    /// Whether the listener has sent [`Frame::Shortcuts`].
    #[must_use]
    pub fn has_shortcuts(&self) -> bool {
        self.has_shortcuts
    }

    /// The number of outstanding requests.
    #[must_use]
    pub fn outstanding(&self) -> usize {
        self.requests.len()
    }

    /// The tokens of the requests whose answers are awaited.
    pub fn tokens(&self) -> impl Iterator<Item = &T> {
        self.requests.values().filter_map(|state| match state {
            State::Waiting { token, .. } => Some(token),
            State::Cancelled | State::Claimed => None,
        })
    }

    /// Bytes that wait to be sent.
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.link.waiting_bytes()
    }

    /// The memory of a large message of which only some parts have arrived, in bytes.
    #[must_use]
    pub fn unfinished_bytes(&self) -> usize {
        self.link.unfinished_bytes()
    }

    /// Appends frames to send until there are at least `bytes_max` bytes of them. Frames are not split.
    pub fn output(&mut self, out: &mut Vec<u8>, bytes_max: usize) {
        self.link.output(out, bytes_max);
    }

    /// Ends the connection. Returns the tokens of the requests that were neither answered nor cancelled, the lowest
    /// number first. The other end requeues the messages that are not known to have reached a client.
    #[must_use]
    pub fn end(self) -> Vec<T> {
        let waiting = |state| match state {
            State::Waiting { token, .. } => Some(token),
            State::Cancelled | State::Claimed => None,
        };
        self.requests.into_values().filter_map(waiting).collect()
    }
}

//! The end of a peer link that answers requests.

use std::collections::BTreeMap;

use super::{
    answer::{Answer, Refusal},
    ask::Request,
    frame::{Frame, render_answer, render_legacy_answer},
    legacy,
    link::{Incoming, LABEL, Limits, Link, PeerError, Read},
};
use crate::mesh::{HandshakeError, Listener, ListenerStep, Nonce, PeerIdentity, Secret};

/// The largest answer that is accepted even if the send queue is full, in payload bytes. There are at most as many of
/// them as requests. The answer to a batch is always accepted: a refusal in its place would deny the pushes that were made.
const SMALL_ANSWER_BYTES: usize = 2 << 10;

/// The end that answers requests. `C` is a claim on messages that were delivered.
pub struct Accepted<C> {
    link: Link,
    /// `None` once the handshake is complete.
    listener: Option<Listener>,
    requests: BTreeMap<u32, State<C>>,
    /// How many more requests that do not wait the dialer may send.
    granted: u32,
    /// Credits that the dialer gets back and that are not sent yet.
    owed: u32,
    is_by_previous: bool,
}

/// The state of a request.
enum State<C> {
    /// It is not answered yet.
    Open {
        waits: bool,
        /// The queue, if the sender does not read typed results.
        legacy_queue: Option<Box<str>>,
    },
    /// It was cancelled, which the caller has been told, and is not answered yet.
    Cancelled { waits: bool },
    /// It was answered with messages, and it is not known yet whether they reached the client.
    Claimed(C),
}

/// An event at the end that answers requests.
#[derive(Debug, PartialEq, Eq)]
pub enum AcceptedEvent<C> {
    /// The dialer is authenticated.
    Proved(PeerIdentity),
    /// A request. The caller must answer it once, with [`Accepted::answer`] or [`Accepted::deliver`], even if it is
    /// cancelled.
    Request {
        /// Its number.
        id: u32,
        /// The request.
        request: Request,
    },
    /// The other end no longer needs the answer to a request. If the request waits, stop it. Then send any answer.
    Cancel {
        /// The request's number.
        id: u32,
    },
    /// A durable pop is to be answered now, unless it has been.
    EndWait {
        /// The request's number.
        id: u32,
    },
    /// The messages of a claim reached the client.
    Settled(C),
    /// The messages of a claim did not reach the client. They go back to their old place in the partition.
    Requeue(C),
}

/// Why an answer was not sent. Its request is no longer outstanding in any case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AnswerError {
    /// The request was cancelled or does not exist, or the connection has ended.
    #[error("the request no longer waits for an answer")]
    Gone,
    /// [`Limits::waiting_bytes_max`] bytes wait to be sent. The peer gets the refusal `overloaded` instead.
    #[error("the peer reads its answers too slowly")]
    Full,
    /// It is larger than [`Limits::message_bytes_max`], or one of its fields is too long. The peer gets the refusal
    /// `payload_too_large` instead.
    #[error("the answer is above the size limit between nodes")]
    TooLarge,
}

/// The work that is pending when a connection ends.
#[derive(Debug, PartialEq, Eq)]
pub struct PendingWork<C> {
    /// The numbers of the requests that were neither answered nor cancelled. The caller ends them.
    pub unanswered: Vec<u32>,
    /// The claims whose messages are not known to have reached a client. The caller gives them back.
    pub claims: Vec<C>,
}

impl<C> Accepted<C> {
    /// Waits for a dialer. Only an authenticated one is accepted.
    #[must_use]
    pub fn new(secret: Secret, server_id: &str, nonce: Nonce, limits: Limits) -> Self {
        Self {
            link: Link::new(limits),
            listener: Some(Listener::new(Some(secret), LABEL, server_id, false, nonce)),
            requests: BTreeMap::new(),
            granted: 0,
            owed: limits.credit,
            is_by_previous: false,
        }
    }

    /// Whether the handshake has used the previous secret.
    #[must_use]
    pub fn is_by_previous(&self) -> bool {
        self.is_by_previous
    }

    /// Reads the first frame of `input`. There is no event if the frame is a part of a message, or was handled here.
    ///
    /// # Errors
    /// See [`PeerError`]. The connection is over, and every later call returns the same error.
    pub fn read(&mut self, input: &[u8]) -> Result<Read<AcceptedEvent<C>>, PeerError> {
        if self.link.is_full() && self.link.is_up() {
            return Ok(Read::Hold);
        }
        let (tag, payload, consumed) = match self.link.next(input)? {
            Incoming::NeedMore { bytes } => return Ok(Read::NeedMore { bytes }),
            Incoming::Part { consumed } => return Ok(Read::Frame { consumed, event: None }),
            Incoming::Frame { tag, payload, consumed } => (tag, payload, consumed),
        };
        let event = match self.listener.take() {
            Some(listener) => self.prove(listener, tag, &payload),
            None => self.take(tag, &payload),
        };
        event.map(|event| Read::Frame { consumed, event }).map_err(|error| self.link.fail(error))
    }

    fn prove(
        &mut self,
        mut listener: Listener,
        tag: u8,
        payload: &[u8],
    ) -> Result<Option<AcceptedEvent<C>>, PeerError> {
        let proven = match listener.step(tag, payload)? {
            ListenerStep::Send(frame) => {
                self.link.put_handshake(&frame);
                self.listener = Some(listener);
                return Ok(None);
            }
            ListenerStep::Proven(proven) => proven,
        };
        let seals = proven.seals.ok_or(HandshakeError::Unexpected)?;
        self.is_by_previous = proven.with_previous_secret;
        self.link.trust(seals.forward, seals.back);
        self.link.put_number(&Frame::Shortcuts);
        self.grant();
        Ok(Some(AcceptedEvent::Proved(proven.peer)))
    }

    fn take(&mut self, tag: u8, payload: &[u8]) -> Result<Option<AcceptedEvent<C>>, PeerError> {
        Ok(match Link::parse(tag, payload)? {
            Some(Frame::Request { id, waits, is_typed, request }) => {
                let legacy_queue = (!is_typed).then(|| legacy::queue_of(&request.ask));
                self.admit(id, waits, legacy_queue)?.then_some(AcceptedEvent::Request { id, request })
            }
            Some(Frame::UnknownRequest { id, waits }) => {
                if self.admit(id, waits, None)? {
                    self.close(id, waits, refuse(id, Refusal::unsupported()));
                }
                None
            }
            Some(Frame::Cancel { id }) => match self.requests.get(&id) {
                Some(&State::Open { waits, .. }) => {
                    self.requests.insert(id, State::Cancelled { waits });
                    Some(AcceptedEvent::Cancel { id })
                }
                // The answer is on its way. The other end requeues the messages in it.
                _ => None,
            },
            Some(Frame::EndWait { id }) => Some(AcceptedEvent::EndWait { id }),
            Some(Frame::Settled { id }) => self.claim(id).map(AcceptedEvent::Settled),
            Some(Frame::Requeue { id }) => self.claim(id).map(AcceptedEvent::Requeue),
            // Frames that only this end sends, or those of a later version.
            _ => None,
        })
    }

    /// Whether a request may be served. If there are too many, this refuses it.
    fn admit(&mut self, id: u32, waits: bool, legacy_queue: Option<Box<str>>) -> Result<bool, PeerError> {
        if self.requests.contains_key(&id) {
            return Err(PeerError::SameNumber);
        }
        if !waits {
            self.granted = self.granted.checked_sub(1).ok_or(PeerError::NoCredit)?;
        }
        if self.requests.len() >= self.link.limits.outstanding_max {
            self.close(id, waits, refuse(id, Refusal::overloaded("Too many requests between the nodes are waiting")));
            return Ok(false);
        }
        self.requests.insert(id, State::Open { waits, legacy_queue });
        Ok(true)
    }

    fn claim(&mut self, id: u32) -> Option<C> {
        match self.requests.remove(&id)? {
            State::Claimed(claim) => Some(claim),
            other => {
                self.requests.insert(id, other);
                None
            }
        }
    }

    /// Answers a request, which is then no longer outstanding. Use [`Self::deliver`] for an [`Answer::Popped`] with a
    /// claim.
    ///
    /// # Errors
    /// See [`AnswerError`].
    pub fn answer(&mut self, id: u32, answer: Answer) -> Result<(), AnswerError> {
        let answer = match answer {
            // There is no claim here, so the peer must not report what became of the messages.
            Answer::Popped { messages, has_claim: true } => Answer::Popped { messages, has_claim: false },
            answer => answer,
        };
        self.close_open(id, &answer)
    }

    /// Answers a pop with messages, and keeps their claim until the other end reports whether they reached the client.
    ///
    /// # Errors
    /// See [`AnswerError`]. The claim is returned with it. Its messages have not reached a client.
    pub fn deliver(&mut self, id: u32, messages: Vec<u8>, claim: C) -> Result<(), (AnswerError, C)> {
        match self.close_open(id, &Answer::Popped { messages, has_claim: true }) {
            Ok(()) => {
                self.requests.insert(id, State::Claimed(claim));
                Ok(())
            }
            Err(error) => Err((error, claim)),
        }
    }

    fn close_open(&mut self, id: u32, answer: &Answer) -> Result<(), AnswerError> {
        match self.requests.get(&id) {
            Some(State::Open { waits, legacy_queue }) if self.link.is_up() => {
                let waits = *waits;
                let rendered = self.render(id, answer, legacy_queue.as_deref());
                let error = rendered.as_ref().err().copied();
                self.close(id, waits, rendered.unwrap_or_else(|error| refuse(id, error.refusal())));
                error.map_or(Ok(()), Err)
            }
            Some(&State::Cancelled { waits }) if self.link.is_up() => {
                self.close(id, waits, small(id, &Answer::Cancelled));
                Err(AnswerError::Gone)
            }
            _ => Err(AnswerError::Gone),
        }
    }

    fn render(&self, id: u32, answer: &Answer, legacy_queue: Option<&str>) -> Result<(u8, Vec<u8>), AnswerError> {
        let rendered = match legacy_queue {
            None => render_answer(id, answer),
            Some(queue) => render_legacy_answer(id, answer, queue),
        };
        let frame = rendered.map_err(|_| AnswerError::TooLarge)?;
        let payload_bytes = frame.1.len();
        if payload_bytes > self.link.limits.message_bytes_max {
            Err(AnswerError::TooLarge)
        } else if payload_bytes > SMALL_ANSWER_BYTES && self.link.is_full() && !matches!(answer, Answer::Batched(_)) {
            Err(AnswerError::Full)
        } else {
            Ok(frame)
        }
    }

    fn close(&mut self, id: u32, waits: bool, frame: (u8, Vec<u8>)) {
        self.requests.remove(&id);
        self.link.put(frame);
        self.owed += u32::from(!waits);
        self.grant();
    }

    /// Sends credits back to the dialer, once they are a quarter of its limit. A dialer that does not read its answers
    /// gets none.
    fn grant(&mut self) {
        let enough = self.owed >= (self.link.limits.credit / 4).max(1);
        if enough && self.link.is_up() && !self.link.is_full() {
            self.link.put_number(&Frame::Credit { requests: self.owed });
            self.granted += self.owed;
            self.owed = 0;
        }
    }

    /// The number of outstanding requests.
    #[must_use]
    pub fn outstanding(&self) -> usize {
        self.requests.len()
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
        self.grant();
    }

    /// Ends the connection.
    #[must_use]
    pub fn end(self) -> PendingWork<C> {
        let mut pending = PendingWork { unanswered: Vec::new(), claims: Vec::new() };
        for (id, state) in self.requests {
            match state {
                State::Open { .. } => pending.unanswered.push(id),
                State::Cancelled { .. } => {}
                State::Claimed(claim) => pending.claims.push(claim),
            }
        }
        pending
    }
}

impl AnswerError {
    /// The refusal that is sent instead of the answer.
    fn refusal(self) -> Refusal {
        match self {
            Self::TooLarge => Refusal {
                code: "payload_too_large".to_owned(),
                message: "The response is larger than nodes may send each other; ask for fewer messages".to_owned(),
                retry_after_s: None,
                detail: String::new(),
            },
            Self::Full | Self::Gone => Refusal::overloaded("Too many responses are queued on the way from the owner"),
        }
    }
}

fn refuse(id: u32, refusal: Refusal) -> (u8, Vec<u8>) {
    small(id, &Answer::Refused(refusal))
}

/// Renders an answer of this module, none of which is too long.
fn small(id: u32, answer: &Answer) -> (u8, Vec<u8>) {
    render_answer(id, answer).expect("the answer has no long fields")
}

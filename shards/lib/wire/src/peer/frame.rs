//! The frames of a peer link: their types and their payloads.
//!
//! | type | frame | from | payload |
//! |---|---|---|---|
//! | 64 | REQUEST | dialer | u32 id, u8 flags (1: it waits, 2: its sender reads typed results), 16 bytes tenant, u8 access, u8 kind, fields of the kind |
//! | 65 | ANSWER | listener | u32 id, u8 kind, fields of the kind |
//! | 66 | CANCEL | dialer | u32 id |
//! | 67 | SETTLED | dialer | u32 id |
//! | 68 | REQUEUE | dialer | u32 id |
//! | 69 | CREDIT | listener | u32 requests |
//! | 70 | PART | both | a part of the payload of the next frame that is not a PART |
//! | 71 | END_WAIT | dialer | u32 id |
//! | 72 | SHORTCUTS | listener | none |
//!
//! For rolling upgrades, frames of an unknown type are skipped, requests of an unknown kind are refused, and unknown
//! flags are ignored. Bytes after the last known field are ignored too, so later versions can append fields. The
//! existing fields never change.

use super::{
    answer::Answer,
    ask::{Ask, Request},
    codec::{FieldError, Reader, Writer},
    legacy,
};

const REQUEST: u8 = 64;
const ANSWER: u8 = 65;
const CANCEL: u8 = 66;
const SETTLED: u8 = 67;
const REQUEUE: u8 = 68;
const CREDIT: u8 = 69;
const END_WAIT: u8 = 71;
const SHORTCUTS: u8 = 72;
/// [`Link`](super::link::Link) joins the parts, so they are not parsed here.
pub(super) const PART: u8 = 70;

/// The flag of a request whose answer may depend on when another client acts.
const WAITS: u8 = 1;

/// The flag of a request whose sender reads typed results. Senders of older versions get the bodies of HTTP responses.
const TYPED: u8 = 2;

/// A frame, after the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// A request.
    Request {
        /// Its number, which its answer carries.
        id: u32,
        /// Whether it may wait, and so was sent without a credit.
        waits: bool,
        /// Whether its sender reads typed results.
        is_typed: bool,
        /// The request.
        request: Request,
    },
    /// A request of an unknown kind.
    UnknownRequest {
        /// Its number.
        id: u32,
        /// Whether it may wait, and so was sent without a credit.
        waits: bool,
    },
    /// The answer to a request. Each request gets one.
    Answer {
        /// The request's number.
        id: u32,
        /// The answer.
        answer: Answer,
    },
    /// An answer of an unknown kind.
    UnknownAnswer {
        /// The request's number.
        id: u32,
    },
    /// The sender no longer needs the answer. The answer is sent anyway.
    Cancel {
        /// The request's number.
        id: u32,
    },
    /// A durable pop is to be answered now, with what it has.
    EndWait {
        /// The request's number.
        id: u32,
    },
    /// The messages of an answer reached the client.
    Settled {
        /// The request's number.
        id: u32,
    },
    /// The messages of an answer did not reach the client. They go back to their old place in the partition.
    Requeue {
        /// The request's number.
        id: u32,
    },
    /// The dialer may send more requests that do not wait.
    Credit {
        /// How many more.
        requests: u32,
    },
    /// The listener serves [`Ask::Batch`] and [`Ask::Look`]. It says so before its first credit.
    Shortcuts,
}

impl Frame {
    /// Parses a frame; `None` if its type is unknown.
    ///
    /// # Errors
    /// See [`FieldError`].
    pub fn parse(tag: u8, payload: &[u8]) -> Result<Option<Self>, FieldError> {
        let reader = &mut Reader::new(payload);
        Ok(Some(match tag {
            REQUEST => {
                let (id, flags) = (reader.u32()?, reader.u8()?);
                let (waits, is_typed) = (flags & WAITS != 0, flags & TYPED != 0);
                let (tenant, access) = (reader.tenant()?, reader.u8()?);
                match Ask::read(reader)? {
                    Some(ask) => Self::Request { id, waits, is_typed, request: Request { tenant, access, ask } },
                    None => Self::UnknownRequest { id, waits },
                }
            }
            ANSWER => {
                let id = reader.u32()?;
                match Answer::read(reader)? {
                    Some(answer) => Self::Answer { id, answer },
                    None => Self::UnknownAnswer { id },
                }
            }
            CANCEL => Self::Cancel { id: reader.u32()? },
            END_WAIT => Self::EndWait { id: reader.u32()? },
            SETTLED => Self::Settled { id: reader.u32()? },
            REQUEUE => Self::Requeue { id: reader.u32()? },
            CREDIT => Self::Credit { requests: reader.u32()? },
            SHORTCUTS => Self::Shortcuts,
            _ => return Ok(None),
        }))
    }

    /// Its type and payload.
    ///
    /// # Errors
    /// See [`FieldError`]: a field is too long, or the request or answer is of an unknown kind, whose fields are lost.
    pub fn render(&self) -> Result<(u8, Vec<u8>), FieldError> {
        let number = |tag, number: u32| Ok((tag, number.to_be_bytes().to_vec()));
        match self {
            Self::Request { id, waits, is_typed, request } => render_request(*id, (*waits, *is_typed), request),
            Self::Answer { id, answer } => render_answer(*id, answer),
            Self::UnknownRequest { .. } | Self::UnknownAnswer { .. } => Err(FieldError::Value),
            Self::Cancel { id } => number(CANCEL, *id),
            Self::EndWait { id } => number(END_WAIT, *id),
            Self::Settled { id } => number(SETTLED, *id),
            Self::Requeue { id } => number(REQUEUE, *id),
            Self::Credit { requests } => number(CREDIT, *requests),
            Self::Shortcuts => Ok((SHORTCUTS, Vec::new())),
        }
    }
}

pub(super) fn render_request(
    id: u32,
    (waits, is_typed): (bool, bool),
    request: &Request,
) -> Result<(u8, Vec<u8>), FieldError> {
    let mut writer = Writer::default();
    writer.u32(id);
    writer.u8(if waits { WAITS } else { 0 } | if is_typed { TYPED } else { 0 });
    writer.tenant(request.tenant);
    writer.u8(request.access);
    request.ask.write(&mut writer);
    Ok((REQUEST, writer.finish()?))
}

pub(super) fn render_answer(id: u32, answer: &Answer) -> Result<(u8, Vec<u8>), FieldError> {
    let mut writer = Writer::default();
    writer.u32(id);
    answer.write(&mut writer);
    Ok((ANSWER, writer.finish()?))
}

/// Like [`render_answer`], for a sender that does not read typed results. `queue` is the queue of its pop.
pub(super) fn render_legacy_answer(id: u32, answer: &Answer, queue: &str) -> Result<(u8, Vec<u8>), FieldError> {
    let mut writer = Writer::default();
    writer.u32(id);
    legacy::write(answer, queue, &mut writer);
    Ok((ANSWER, writer.finish()?))
}

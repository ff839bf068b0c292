//! The answers to requests. Each request gets exactly one.

use queen_ids::AckOutcome;

use super::{
    ask::MESSAGE_ID_BYTES_MAX,
    batch::BATCH_PUSHES_MAX,
    codec::{FieldError, Reader, Writer},
    legacy,
    share::{DepthShare, QueueShare},
};
use crate::{body::ITEMS_MAX, mesh::SERVER_ID_BYTES_MAX};

/// The longest code of a refusal, in bytes.
pub const CODE_BYTES_MAX: usize = 64;

/// The longest message of a refusal, in bytes. A longer one is truncated when it is sent.
pub const REFUSAL_BYTES_MAX: usize = 1 << 10;

/// The answer to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// A whole push was accepted: the number of its messages.
    Pushed(u32),
    /// The pushes of a batch that were not accepted, by their indexes. Each is `Refused` or `Moved`.
    Batched(Vec<(u16, Answer)>),
    /// A pop's messages, if it got any.
    Popped {
        /// JSON objects with commas between them.
        messages: Vec<u8>,
        /// Whether the owner waits to learn if they reached the client. Never set without messages.
        has_claim: bool,
    },
    /// The payload of the reply that a request waited for, or a report.
    Replied(Vec<u8>),
    /// The outcome of each ack, with its message id, in the order of the call.
    Acked(Vec<(String, AckOutcome)>),
    /// A refusal.
    Refused(Refusal),
    /// Another node owns the partition now.
    Moved {
        /// The owner's id, as far as the answering node knows.
        owner: String,
    },
    /// The request was cancelled before it was answered.
    Cancelled,
    /// A queue was reset or removed.
    Dropped {
        /// Whether it existed.
        existed: bool,
        /// The number of messages that were dropped.
        messages: u64,
    },
    /// A declaration was received.
    Declared {
        /// Whether it was applied. If not, the node knows a newer one.
        applied: bool,
    },
    /// A chunk was accepted. After the last one, the node has adopted the partition, and the sender need not keep it.
    Adopted,
    /// The node has nothing of the partition to hand over.
    Empty,
    /// The node is still going to hand over the partition. To a look: it has messages.
    Coming,
    /// The node's share of a queue; `None` if it does not have the queue.
    Depth(Option<DepthShare>),
    /// The node's share of the tenant's queues.
    Queues {
        /// Payload bytes of all queues of the tenant, including those that are not in this list.
        bytes: u64,
        /// The queues, ordered by name.
        queues: Vec<QueueShare>,
        /// Whether there are more after the last.
        more: bool,
    },
}

/// Why a request was not served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The `code` in the error response.
    pub code: String,
    /// The `error` text in the error response.
    pub message: String,
    /// The seconds after which a retry makes sense; `None` if it does not.
    pub retry_after_s: Option<u32>,
    /// The reason of `no_reply`, or the JSON of `worker_error`. Otherwise it is empty, as it is from an older node.
    pub detail: String,
}

const PUSHED: u8 = 1;
// 2 and 3 are in `legacy`.
const REFUSED: u8 = 4;
const MOVED: u8 = 5;
const CANCELLED: u8 = 6;
const DROPPED: u8 = 7;
const DECLARED: u8 = 8;
const ADOPTED: u8 = 9;
const EMPTY: u8 = 10;
const COMING: u8 = 11;
const DEPTH: u8 = 12;
const QUEUES: u8 = 13;
const POPPED: u8 = 14;
const REPLIED: u8 = 15;
const ACKED: u8 = 16;
const BATCHED: u8 = 17;

/// Each outcome in the order of its declaration, with its number on the wire.
pub(super) const ACK_OUTCOMES: [(AckOutcome, u8); 4] =
    [(AckOutcome::Acked, 1), (AckOutcome::Redelivered, 2), (AckOutcome::Stale, 3), (AckOutcome::Unknown, 4)];

fn read_outcome(reader: &mut Reader<'_>) -> Result<AckOutcome, FieldError> {
    let number = reader.u8()?;
    ACK_OUTCOMES.into_iter().find(|row| row.1 == number).map(|row| row.0).ok_or(FieldError::Value)
}

impl Refusal {
    /// The node or this connection is overloaded.
    pub(super) fn overloaded(what: &str) -> Self {
        Self {
            code: "overloaded".to_owned(),
            message: format!("{what}; try again"),
            retry_after_s: Some(1),
            detail: String::new(),
        }
    }

    /// A kind of request that this node does not know.
    #[must_use]
    pub fn unsupported() -> Self {
        let message = "The node that owns this runs an older version, which does not know this request";
        Self { code: UNSUPPORTED.to_owned(), message: message.to_owned(), retry_after_s: None, detail: String::new() }
    }
}

/// The code of a refusal because a kind of request or answer is unknown: the nodes run different versions.
pub const UNSUPPORTED: &str = "unsupported";

impl Answer {
    /// Reads an answer; `None` if its kind is unknown.
    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Option<Self>, FieldError> {
        Ok(Some(match reader.u8()? {
            PUSHED => Self::Pushed(reader.u32()?),
            BATCHED => Self::Batched(reader.list(BATCH_PUSHES_MAX, 2 + 4 + 1, Self::read_rejection)?),
            POPPED => Self::Popped { has_claim: reader.bool()?, messages: reader.bytes(usize::MAX)?.to_vec() },
            REPLIED => Self::Replied(reader.bytes(usize::MAX)?.to_vec()),
            ACKED => Self::Acked(
                reader
                    .list(ITEMS_MAX, 4 + 1, |reader| Ok((reader.text(MESSAGE_ID_BYTES_MAX)?, read_outcome(reader)?)))?,
            ),
            REFUSED => Self::Refused(Refusal {
                code: reader.text(CODE_BYTES_MAX)?,
                message: reader.text(REFUSAL_BYTES_MAX)?,
                retry_after_s: reader.optional(Reader::u32)?,
                detail: reader.text(usize::MAX).unwrap_or_default(),
            }),
            MOVED => Self::Moved { owner: reader.text(SERVER_ID_BYTES_MAX)? },
            CANCELLED => Self::Cancelled,
            DROPPED => Self::Dropped { existed: reader.bool()?, messages: reader.u64()? },
            DECLARED => Self::Declared { applied: reader.bool()? },
            ADOPTED => Self::Adopted,
            EMPTY => Self::Empty,
            COMING => Self::Coming,
            DEPTH => Self::Depth(reader.optional(DepthShare::read)?),
            QUEUES => {
                Self::Queues { bytes: reader.u64()?, queues: QueueShare::read_list(reader)?, more: reader.bool()? }
            }
            kind => return legacy::read(kind, reader),
        }))
    }

    fn read_rejection(reader: &mut Reader<'_>) -> Result<(u16, Self), FieldError> {
        let (index, bytes) = (reader.u16()?, reader.bytes(usize::MAX)?);
        let answer = if matches!(bytes, [REFUSED | MOVED, ..]) { Self::read(&mut Reader::new(bytes))? } else { None };
        Ok((index, answer.ok_or(FieldError::Value)?))
    }

    fn write_rejection(writer: &mut Writer, (index, answer): &(u16, Self)) {
        let mut own = Writer::default();
        answer.write(&mut own);
        writer.u16(*index);
        match own.finish() {
            Ok(bytes) if matches!(answer, Self::Refused(_) | Self::Moved { .. }) => writer.bytes(&bytes, usize::MAX),
            Ok(_) => writer.fail(FieldError::Value),
            Err(fault) => writer.fail(fault),
        }
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        match self {
            Self::Batched(rejected) => {
                writer.u8(BATCHED);
                writer.list(rejected, BATCH_PUSHES_MAX, Self::write_rejection);
            }
            Self::Pushed(messages) => {
                writer.u8(PUSHED);
                writer.u32(*messages);
            }
            Self::Popped { messages, has_claim } => {
                writer.u8(POPPED);
                writer.bool(*has_claim);
                writer.bytes(messages, usize::MAX);
            }
            Self::Replied(payload) => {
                writer.u8(REPLIED);
                writer.bytes(payload, usize::MAX);
            }
            Self::Acked(results) => {
                writer.u8(ACKED);
                writer.list(results, ITEMS_MAX, |writer, (id, outcome)| {
                    writer.text(id, MESSAGE_ID_BYTES_MAX);
                    writer.u8(ACK_OUTCOMES[*outcome as usize].1);
                });
            }
            Self::Refused(refusal) => {
                let message = &refusal.message[..refusal.message.floor_char_boundary(REFUSAL_BYTES_MAX)];
                writer.u8(REFUSED);
                writer.text(&refusal.code, CODE_BYTES_MAX);
                writer.text(message, REFUSAL_BYTES_MAX);
                writer.optional(refusal.retry_after_s, Writer::u32);
                if !refusal.detail.is_empty() {
                    writer.text(&refusal.detail, usize::MAX);
                }
            }
            Self::Moved { owner } => {
                writer.u8(MOVED);
                writer.text(owner, SERVER_ID_BYTES_MAX);
            }
            Self::Cancelled => writer.u8(CANCELLED),
            Self::Dropped { existed, messages } => {
                writer.u8(DROPPED);
                writer.bool(*existed);
                writer.u64(*messages);
            }
            Self::Declared { applied } => {
                writer.u8(DECLARED);
                writer.bool(*applied);
            }
            Self::Adopted => writer.u8(ADOPTED),
            Self::Empty => writer.u8(EMPTY),
            Self::Coming => writer.u8(COMING),
            Self::Depth(share) => {
                writer.u8(DEPTH);
                writer.optional(share.as_ref(), |writer, share| share.write(writer));
            }
            Self::Queues { bytes, queues, more } => {
                writer.u8(QUEUES);
                writer.u64(*bytes);
                QueueShare::write_list(queues, writer);
                writer.bool(*more);
            }
        }
    }
}

//! The requests that a data shard sends to another node. Some are those that it also sends to the shards of its own
//! node, here with owned values. The others are requests of the nodes themselves.

use std::num::NonZeroU32;

use queen_ids::{AckStatus, TenantId};

use super::{
    batch::Batch,
    codec::{FieldError, Reader, Writer},
    declaration::Declaration,
    handover::Chunk,
    purpose::Purpose,
};
use crate::{body::ITEMS_MAX, name::NAME_BYTES_MAX};

/// The longest id of a message, in bytes: a partition's name, an epoch, two numbers, and the separators.
pub const MESSAGE_ID_BYTES_MAX: usize = 1_024;

/// The longest question of a [`ReportAsk`], in bytes.
const QUESTION_BYTES_MAX: usize = 1 << 20;

/// A request, with its tenant and access.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The tenant whose queue the request is about. A declaration names its tenant itself.
    pub tenant: TenantId,
    /// The access level that the first node has verified, as the data shards number it. 0 is a request of that node
    /// itself. The client's token is not sent.
    pub access: u8,
    /// The operation.
    pub ask: Ask,
}

/// An operation that a node asks another one for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// Append messages. Answered by `Pushed`.
    Push(Push),
    /// Make several pushes, each as if it had come alone. Answered by `Batched`.
    Batch(Batch),
    /// Take messages, or wait for them. Answered by `Popped`.
    Pop(Pop),
    /// Wait until this pop would get messages, but take none. Answered by `Coming`, or by `Empty` if the wait ends otherwise.
    Look(Pop),
    /// Push a message and wait for its reply. Answered by `Replied`.
    Request(RequestReply),
    /// Acknowledge messages. Answered by `Acked`.
    Ack(Ack),
    /// Drop a queue's messages. Answered by `Dropped`.
    Reset {
        /// The queue.
        queue: String,
    },
    /// Remove a queue for which the asking node knows no declaration. Answered by `Dropped`.
    Delete {
        /// The queue.
        queue: String,
    },
    /// Drop a consumer group. Answered by `Dropped`.
    DropGroup {
        /// The queue.
        queue: String,
        /// The group.
        group: String,
    },
    /// Read the answering node's share of a queue. Answered by `Depth`.
    Depth {
        /// The queue.
        queue: String,
        /// Count the pending messages of this group.
        group: Option<String>,
    },
    /// Apply a declaration that was made or deleted on another node, if it is the newest. Answered by `Declared`, or by
    /// `Dropped` if it was deleted.
    Declare(Declaration),
    /// Hand over a chunk of a partition. Answered by `Adopted`.
    Chunk(Chunk),
    /// Ask whether the node is still going to hand over a partition. Answered by `Coming` or `Empty`.
    Inquire {
        /// The queue.
        queue: String,
        /// The partition.
        partition: String,
    },
    /// Read the answering node's share of the tenant's queues, ordered by name. Answered by `Queues`.
    Queues {
        /// Names up to and including this one are left out.
        after: Option<String>,
        /// The maximum number of queues to return. There are never more than [`QUEUES_MAX`](super::QUEUES_MAX).
        limit: u32,
    },
    /// Ask whether the node could read a declaration that needs a feature of the store. Answered by `Declared`.
    Knows {
        /// The feature's name.
        feature: String,
    },
    /// Ask for a report about the answering node. Answered by `Replied`.
    Report(ReportAsk),
    /// Serve a request for a durable queue, whose bytes the data shards define. Answered by `Replied`.
    Durable(Vec<u8>),
}

/// A request for a report. The data shards define the kinds and their formats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportAsk {
    /// The kind of report. A node refuses an unknown one as unsupported.
    pub kind: String,
    /// Its parameters.
    pub question: Vec<u8>,
}

/// Messages to append.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Push {
    /// The queue, or an inbox.
    pub queue: String,
    /// The partition.
    pub partition: String,
    /// All payloads, one after the other.
    pub bytes: Vec<u8>,
    /// Where each payload ends in `bytes`: in order, and the last at its end.
    pub ends: Vec<u32>,
    /// The inbox for the reply, if the push is a request with one message. Without a message, the push asks whether the
    /// partition has an undelivered request with this inbox, and is answered with 1 or 0.
    pub reply_to: Option<String>,
    /// What it is for.
    pub purpose: Purpose,
}

/// A pop.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pop {
    /// The queue, or an inbox.
    pub queue: String,
    /// One partition, or any.
    pub partition: Option<String>,
    /// The group, or queue mode.
    pub group: Option<String>,
    /// The maximum number of messages.
    pub batch: u32,
    /// The most bytes of their payloads, if the client has a quota. One message may have more.
    pub bytes_max: Option<NonZeroU32>,
    /// Whether delivery counts as the ack.
    pub auto_ack: bool,
    /// How long to wait for the first message; 0 does not wait.
    pub wait_ms: u64,
}

/// A message, and how to wait for its reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestReply {
    /// The queue.
    pub queue: String,
    /// The partition.
    pub partition: String,
    /// The message.
    pub payload: Vec<u8>,
    /// The inbox that the reply goes to.
    pub reply_to: String,
    /// How long to wait for the reply.
    pub wait_ms: u64,
    /// A hash of the requester's user name. 0 without users, and from older nodes. It is left out then.
    pub requester: u64,
    /// Whether the wait is a deadline. An older node ignores this.
    pub has_deadline: bool,
    /// Whether it is refused if its queue has no worker. An older node ignores this too.
    pub fails_fast: bool,
}

/// The acks of one call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ack {
    /// The queue.
    pub queue: String,
    /// The group, or queue mode.
    pub group: Option<String>,
    /// The id and the status of each message.
    pub acks: Vec<(String, AckStatus)>,
}

const PUSH: u8 = 1;
const POP: u8 = 2;
const REQUEST: u8 = 3;
const ACK: u8 = 4;
const RESET: u8 = 5;
const DELETE: u8 = 6;
const DEPTH: u8 = 7;
const DECLARE: u8 = 8;
const CHUNK: u8 = 9;
const INQUIRE: u8 = 10;
const QUEUES: u8 = 11;
const DROP_GROUP: u8 = 12;
/// Acks of which some are [`AckStatus::Unread`]. It is a kind of its own, so that an older node refuses it.
const ACK_WITH_UNREAD: u8 = 13;
const KNOWS: u8 = 14;
/// A push that only asks about a request. An older node would store an empty message, so it is a kind of its own.
const FIND_REQUEST: u8 = 15;
const REPORT: u8 = 16;
/// A push with news of a call, which an older node must not take for a reply.
const NOTICE: u8 = 17;
const DURABLE: u8 = 18;
const BATCH: u8 = 19;
const LOOK: u8 = 20;

fn name(reader: &mut Reader<'_>) -> Result<String, FieldError> {
    reader.text(NAME_BYTES_MAX)
}

fn optional_name(reader: &mut Reader<'_>) -> Result<Option<String>, FieldError> {
    reader.optional(name)
}

fn put_names(writer: &mut Writer, names: &[&str]) {
    names.iter().for_each(|name| writer.text(name, NAME_BYTES_MAX));
}

fn put_optional_name(writer: &mut Writer, name: Option<&str>) {
    writer.optional(name, |writer, name| writer.text(name, NAME_BYTES_MAX));
}

impl Ask {
    /// Whether its answer may depend on when another client acts. Such a request needs no credit.
    #[must_use]
    pub fn waits(&self) -> bool {
        match self {
            Self::Pop(pop) | Self::Look(pop) => pop.wait_ms > 0,
            // The store role's lane limits these, and a pulse must not wait for them.
            Self::Request(_) | Self::Durable(_) => true,
            _ => false,
        }
    }

    /// For how long its client waits for messages or for a reply.
    #[must_use]
    pub fn wait_ms(&self) -> Option<u64> {
        match self {
            Self::Pop(Pop { wait_ms, .. }) | Self::Request(RequestReply { wait_ms, .. }) => Some(*wait_ms),
            Self::Push(Push { purpose: Purpose::Call(terms), .. }) => Some(terms.wait_ms.into()),
            _ => None,
        }
    }

    /// Lets that wait last for at most so long.
    pub fn shorten_wait(&mut self, left_ms: u64) {
        match self {
            Self::Pop(Pop { wait_ms, .. }) | Self::Request(RequestReply { wait_ms, .. }) => {
                *wait_ms = left_ms.min(*wait_ms)
            }
            Self::Push(Push { purpose: Purpose::Call(terms), .. }) => {
                terms.wait_ms = left_ms.min(terms.wait_ms.into()) as u32
            }
            _ => {}
        }
    }

    /// Reads a request; `None` if its kind is unknown.
    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Option<Self>, FieldError> {
        Ok(Some(match reader.u8()? {
            kind @ (PUSH | FIND_REQUEST | NOTICE) => {
                let push = Push::read(reader)?;
                match Purpose::read(reader)?.filter(|purpose| purpose.is_notice() == (kind == NOTICE)) {
                    None if kind == NOTICE => return Ok(None),
                    purpose => Self::Push(Push { purpose: purpose.unwrap_or_default(), ..push }),
                }
            }
            BATCH => Self::Batch(Batch::read(reader)?),
            POP => Self::Pop(Pop::read(reader)?),
            LOOK => Self::Look(Pop::read(reader)?),
            REQUEST => Self::Request(RequestReply {
                queue: name(reader)?,
                partition: name(reader)?,
                payload: reader.bytes(usize::MAX)?.to_vec(),
                reply_to: name(reader)?,
                wait_ms: reader.u64()?,
                requester: reader.u64().unwrap_or(0),
                has_deadline: reader.bool().unwrap_or(false),
                fails_fast: reader.bool().unwrap_or(false),
            }),
            kind @ (ACK | ACK_WITH_UNREAD) => Self::Ack(Ack::read(reader, kind == ACK_WITH_UNREAD)?),
            RESET => Self::Reset { queue: name(reader)? },
            DELETE => Self::Delete { queue: name(reader)? },
            DROP_GROUP => Self::DropGroup { queue: name(reader)?, group: name(reader)? },
            DEPTH => Self::Depth { queue: name(reader)?, group: optional_name(reader)? },
            DECLARE => Self::Declare(Declaration::read(reader)?),
            CHUNK => Self::Chunk(Chunk::read(reader)?),
            INQUIRE => Self::Inquire { queue: name(reader)?, partition: name(reader)? },
            QUEUES => Self::Queues { after: optional_name(reader)?, limit: reader.u32()? },
            KNOWS => Self::Knows { feature: name(reader)? },
            DURABLE => Self::Durable(reader.bytes(usize::MAX)?.to_vec()),
            REPORT => {
                Self::Report(ReportAsk { kind: name(reader)?, question: reader.bytes(QUESTION_BYTES_MAX)?.to_vec() })
            }
            _ => return Ok(None),
        }))
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        match self {
            Self::Push(push) => push.write(writer),
            Self::Batch(batch) => {
                writer.u8(BATCH);
                batch.write(writer);
            }
            Self::Pop(pop) => pop.write(POP, writer),
            Self::Look(pop) => pop.write(LOOK, writer),
            Self::Request(request) => {
                writer.u8(REQUEST);
                put_names(writer, &[&request.queue, &request.partition]);
                writer.bytes(&request.payload, usize::MAX);
                put_names(writer, &[&request.reply_to]);
                writer.u64(request.wait_ms);
                if request.requester != 0 || request.has_deadline || request.fails_fast {
                    writer.u64(request.requester);
                    writer.bool(request.has_deadline);
                    writer.bool(request.fails_fast);
                }
            }
            Self::Ack(ack) => ack.write(writer),
            Self::Reset { queue } => {
                writer.u8(RESET);
                put_names(writer, &[queue]);
            }
            Self::Delete { queue } => {
                writer.u8(DELETE);
                put_names(writer, &[queue]);
            }
            Self::DropGroup { queue, group } => {
                writer.u8(DROP_GROUP);
                put_names(writer, &[queue, group]);
            }
            Self::Depth { queue, group } => {
                writer.u8(DEPTH);
                put_names(writer, &[queue]);
                put_optional_name(writer, group.as_deref());
            }
            Self::Declare(declaration) => {
                writer.u8(DECLARE);
                declaration.write(writer);
            }
            Self::Chunk(chunk) => {
                writer.u8(CHUNK);
                chunk.write(writer);
            }
            Self::Inquire { queue, partition } => {
                writer.u8(INQUIRE);
                put_names(writer, &[queue, partition]);
            }
            Self::Queues { after, limit } => {
                writer.u8(QUEUES);
                put_optional_name(writer, after.as_deref());
                writer.u32(*limit);
            }
            Self::Durable(bytes) => {
                writer.u8(DURABLE);
                writer.bytes(bytes, usize::MAX);
            }
            Self::Knows { feature } => {
                writer.u8(KNOWS);
                put_names(writer, &[feature]);
            }
            Self::Report(ReportAsk { kind, question }) => {
                writer.u8(REPORT);
                put_names(writer, &[kind]);
                writer.bytes(question, QUESTION_BYTES_MAX);
            }
        }
    }
}

impl Push {
    /// The payloads in order.
    ///
    /// # Panics
    /// If `ends` are not in order or go beyond `bytes`. Those of a push that was received are always valid.
    pub fn payloads(&self) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        (0..self.ends.len()).map(|index| {
            let start = if index == 0 { 0 } else { self.ends[index - 1] };
            &self.bytes[start as usize..self.ends[index] as usize]
        })
    }

    fn ends_fit(&self) -> bool {
        self.ends.is_sorted() && self.ends.last().map_or(0, |&end| end as usize) == self.bytes.len()
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, FieldError> {
        let push = Self {
            queue: name(reader)?,
            partition: name(reader)?,
            reply_to: optional_name(reader)?,
            ends: reader.list(ITEMS_MAX, 4, Reader::u32)?,
            bytes: reader.bytes(usize::MAX)?.to_vec(),
            purpose: Purpose::Plain,
        };
        if push.ends_fit() { Ok(push) } else { Err(FieldError::Value) }
    }

    fn write(&self, writer: &mut Writer) {
        if !self.ends_fit() {
            writer.fail(FieldError::Value);
        }
        let only_asks = self.ends.is_empty() && self.reply_to.as_ref().is_some_and(|inbox| !inbox.is_empty());
        let kind = if only_asks { FIND_REQUEST } else { PUSH };
        writer.u8(if self.purpose.is_notice() { NOTICE } else { kind });
        put_names(writer, &[&self.queue, &self.partition]);
        put_optional_name(writer, self.reply_to.as_deref());
        writer.list(&self.ends, ITEMS_MAX, |writer, &end| writer.u32(end));
        writer.bytes(&self.bytes, usize::MAX);
        self.purpose.write(writer);
    }
}

impl Pop {
    fn read(reader: &mut Reader<'_>) -> Result<Self, FieldError> {
        Ok(Self {
            queue: name(reader)?,
            partition: optional_name(reader)?,
            group: optional_name(reader)?,
            batch: reader.u32()?,
            auto_ack: reader.bool()?,
            wait_ms: reader.u64()?,
            bytes_max: reader.u32().ok().and_then(NonZeroU32::new),
        })
    }

    fn write(&self, kind: u8, writer: &mut Writer) {
        writer.u8(kind);
        put_names(writer, &[&self.queue]);
        put_optional_name(writer, self.partition.as_deref());
        put_optional_name(writer, self.group.as_deref());
        writer.u32(self.batch);
        writer.bool(self.auto_ack);
        writer.u64(self.wait_ms);
        self.bytes_max.iter().for_each(|bytes| writer.u32(bytes.get()));
    }
}

impl Ack {
    fn read(reader: &mut Reader<'_>, has_unread: bool) -> Result<Self, FieldError> {
        let (queue, group) = (name(reader)?, optional_name(reader)?);
        let acks = reader.list(ITEMS_MAX, 4 + 1, |reader| {
            let id = reader.text(MESSAGE_ID_BYTES_MAX)?;
            let status = if reader.bool()? {
                AckStatus::Completed
            } else if has_unread && reader.bool()? {
                AckStatus::Unread
            } else {
                AckStatus::Retry
            };
            Ok((id, status))
        })?;
        Ok(Self { queue, group, acks })
    }

    fn write(&self, writer: &mut Writer) {
        let has_unread = self.acks.iter().any(|(_, status)| *status == AckStatus::Unread);
        writer.u8(if has_unread { ACK_WITH_UNREAD } else { ACK });
        put_names(writer, &[&self.queue]);
        put_optional_name(writer, self.group.as_deref());
        writer.list(&self.acks, ITEMS_MAX, |writer, (id, status)| {
            writer.text(id, MESSAGE_ID_BYTES_MAX);
            writer.bool(*status == AckStatus::Completed);
            if has_unread && *status != AckStatus::Completed {
                writer.bool(*status == AckStatus::Unread);
            }
        });
    }
}

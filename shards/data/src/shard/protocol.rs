//! The requests and answers that data shards send each other over their lanes.
//!
//! Messages cross a lane as the JSON that their owner has encoded for the client, because they have to be copied out of
//! its memory in any case. Everything else crosses as types. Larger ones are boxed, so that an envelope stays within
//! the lane's 64 bytes.

use std::{num::NonZeroU32, sync::Arc, time::Instant};

use bytes::Bytes;
use queen_ephemeral::{
    AckOutcome, AckStatus, Claim, Part, PartitionSnapshot, PassedCall, Pop, QueueOptions, Request, WokenPops,
    inbox::is_inbox,
};
use queen_fabric::{ShardId, port::Protocol};
use queen_ids::{CallTerms, GroupKey, PartitionKey, QueueKey, TenantId};
use queen_listener::{
    kafka::{GroupAsk, GroupResult},
    net::{stream::DetachedStream, tenant::ConnectionTenant},
    slow::SlowRequest,
};
use queen_rembus::router::{Grant, LinkId, Output};
use queen_wire::{
    body::Options,
    peer::{Declaration, DepthShare, Purpose, QueueShare},
};

use crate::shard::{
    error::ApiError,
    live::{LiveAsk, ShardReport},
    metrics::Observation,
    reply::PopResult,
};

/// The payload of an answer from another shard or role. Its request can only be answered with this variant.
macro_rules! payload_of {
    ($variant:path, $answer:expr) => {
        match $answer {
            $variant(payload) => payload,
            other => unreachable!("expected {}, got {other:?}", stringify!($variant)),
        }
    };
}
pub(crate) use payload_of;

/// The protocol between data shards.
#[derive(Debug)]
pub struct DataProtocol;

impl Protocol for DataProtocol {
    type Ask = Ask;
    type Tell = Tell;
    type Answer = Answer;
}

/// A request for a queue that another shard owns.
#[derive(Debug)]
pub enum Ask {
    /// Serve a new connection of the Unix socket.
    Connection(std::os::fd::OwnedFd),
    /// Serve a connection that keeps asking this shard, or that comes back to it.
    Move(Box<MovedConnection>),
    /// Serve a link that another node has opened.
    Link(Box<DetachedStream>),
    /// Append messages.
    Push(Box<PushAsk>),
    /// Give a call to a worker that waits on this shard. Answered by [`Answer::Taken`], or else by [`Answer::Moved`].
    Offer(Box<PushAsk>),
    /// Check, count and encode calls for such a worker. Answered by [`Answer::Popped`], without a claim.
    Pass(Box<PassAsk>),
    /// The same for a large one.
    PushShared(Box<SharedPush>),
    /// Take messages, or wait for them.
    Pop(Box<PopAsk>),
    /// Tell whether this shard's part of a queue has messages for a pop. Answered by [`Answer::Looked`], or as a pop
    /// if the wait ends otherwise. It gives back what the last answer has brought.
    Look(Box<PopAsk>, Option<WokenPops>),
    /// Take messages from any partition of that part.
    Take(Box<PopAsk>),
    /// Make, change or delete that part. Answered by [`Answer::Taken`].
    Part(Box<PartAsk>),
    /// Push a message and wait for its reply. The hash of the inbox's name leads to this shard.
    Request(Box<RequestAsk>),
    /// Acknowledge messages.
    Ack(Box<AckAsk>),
    /// Store a declaration, then apply it.
    Configure(Box<ConfigureAsk>),
    /// Remove a queue and its declaration.
    Delete(Box<QueueKey>),
    /// Adopt a partition that another node has handed over.
    Adopt(Box<AdoptAsk>),
    /// Drop a consumer group of a queue.
    DropGroup(Box<GroupKey>),
    /// Drop a queue's messages.
    Reset(Box<QueueKey>),
    /// Apply a declaration of another node, if it is newer than what this shard knows.
    Replicate(Box<Declaration>),
    /// Read the declarations in the common database again. Answered by [`Answer::Taken`].
    RereadDeclarations,
    /// The new owner of a partition asks whether messages of it are still to come. Answered by [`Answer::Coming`] or
    /// [`Answer::Empty`], or refused if the partition is still served here.
    Inquire(Box<PartitionKey>),
    /// Read a queue's depth.
    Depth(Box<DepthAsk>),
    /// Read a piece of the listing of queues.
    Scan(Box<ScanAsk>),
    /// Read the shard's counters.
    Observe,
    /// Read the shard's slowest requests.
    Slowest {
        /// The most to return.
        limit: usize,
    },
    /// Work together on the live report. Answered by [`Answer::Reported`] or [`Answer::Taken`].
    Live(Box<LiveAsk>),
    /// Take messages of Rembus links, or for them. Answered by [`Answer::Taken`].
    Rembus(Box<RelayBatch>),
    /// Serve a request for a Kafka group. Answered by [`Answer::KafkaGroup`].
    KafkaGroup(Box<GroupAsk>),
    /// Change users or rules. Answered by [`Answer::Edited`].
    EditUsers(Box<super::users::EditAsk>),
    /// Put this version of the users and rules in force. Answered by [`Answer::Taken`].
    Users(std::sync::Arc<queen_auth::Table>),
    /// End all waits and links of clients, because the node has begun to refuse them. Answered by [`Answer::Taken`].
    RefuseClients,
}

/// What has happened on a Rembus link.
#[derive(Debug)]
pub enum LinkEvent {
    /// A component has opened it. With a grant, it is served without a proof of its name.
    Accepted(LinkId, Option<Grant>),
    /// A message has arrived.
    Message(LinkId, Bytes),
    /// It is about to lose publications unless their publishers pause, or no longer so.
    Behind(LinkId, bool),
    /// It has answered a ping.
    Answered(LinkId),
    /// The broker at its other end has fallen silent, or is no longer so.
    Silent(LinkId, bool),
    /// The token with which it was opened is no longer valid.
    TokenEnded(LinkId),
    /// It has ended. If true, a stopping broker has closed it, and has passed on none of its unanswered calls.
    Closed(LinkId, bool),
    /// Somebody has pushed messages to an ephemeral queue whose name is a wanted topic.
    Pushed {
        /// The tenant.
        tenant: TenantId,
        /// The queue.
        topic: Box<str>,
        /// The payloads, each as the arguments of a publication.
        args: Vec<Bytes>,
    },
}

/// A batch that one shard relays to another for Rembus links.
#[derive(Debug)]
pub enum RelayBatch {
    /// To the router.
    Events(Vec<LinkEvent>),
    /// From the router.
    Outputs(Vec<Output>),
}

/// What a shard reports about messages that it received from their owner. It expects no answer.
#[derive(Debug)]
pub enum Tell {
    /// The messages were written to the client's socket.
    Confirm(Claim),
    /// They could not be written. The owner requeues them.
    Requeue(Claim),
}

/// The answer to an [`Ask`].
#[derive(Debug)]
pub enum Answer {
    /// All messages of a push were accepted. This is their number.
    Pushed(u32),
    /// The result of a pop.
    Popped(Box<PopResult>),
    /// The result of a look.
    Looked {
        /// When the first available message was pushed, if there is one.
        pushed_us: Option<i64>,
        /// For pops that wait, to keep until they look again.
        woken: Option<WokenPops>,
    },
    /// The payload of the reply to a request.
    Replied(Vec<u8>),
    /// The results of acks.
    Acked(AckResults),
    /// A declaration was stored.
    Configured(Box<Configured>),
    /// A queue was deleted, if it existed.
    Deleted(Box<Deleted>),
    /// The queue holds nothing on this node. The pop has to try other nodes.
    Elsewhere,
    /// The partition or the connection is this shard's now.
    Adopted,
    /// A queue was emptied, or a consumer group removed.
    Dropped {
        /// Whether the queue or group existed.
        existed: bool,
        /// The number of dropped messages.
        messages: u64,
    },
    /// A declaration of another node was checked.
    Declared {
        /// Whether it was applied. If not, this shard knows a newer one.
        applied: bool,
    },
    /// The depth of a queue on this shard. `None` if it is not here.
    Depth(Box<Option<DepthShare>>),
    /// Messages of the partition are still here, and will be handed over to the owner that asks.
    Coming,
    /// No messages of the partition are here.
    Empty,
    /// The partition has another owner by now. This is the push or pop, to be sent there.
    Moved(Box<Ask>),
    /// The request was refused.
    Refused(Box<ApiError>),
    /// A piece of the listing of queues.
    Piece(Box<Piece>),
    /// The shard's counters.
    Observed(Box<Observation>),
    /// The shard's slowest requests.
    Slowest(Vec<SlowRequest>),
    /// A shard's part of the live report.
    Reported(Box<ShardReport>),
    /// The readings of a shard's meters.
    Meters(Vec<queen_sla::Reading>),
    /// A queue's recent rates, unless it is measured only from now on.
    Rates(Option<Box<queen_sla::Rates>>),
    /// A shard's slowest calls.
    SlowCalls(Vec<super::call_meters::slow::SlowCall>),
    /// A call's wait for a worker in microseconds, if that is known.
    Waited(Option<u64>),
    /// A batch of messages has arrived.
    Taken,
    /// What the group's coordinator has answered.
    KafkaGroup(Box<GroupResult>),
    /// What has become of edits of users or rules.
    Edited(Box<super::users::EditResult>),
}

/// The message ids of a request's acks, in their order. Each has its outcome, or `None` if its owner could not be
/// reached.
pub type AckResults = Vec<(String, Option<AckOutcome>)>;

/// A declaration that was stored.
#[derive(Debug)]
pub struct Configured {
    /// The request.
    pub ask: Box<ConfigureAsk>,
    /// The declaration's timestamp, in milliseconds since 1970.
    pub updated_at_ms: u64,
    /// Members that have not received it yet.
    pub failed: Vec<Failed>,
}

/// The result of a deletion.
#[derive(Debug)]
pub struct Deleted {
    /// The queue.
    pub key: Box<QueueKey>,
    /// Whether any member had it.
    pub existed: bool,
    /// Whether it was declared.
    pub was_declared: bool,
    /// Members that have not received the deletion yet.
    pub failed: Vec<Failed>,
}

/// A member that could not perform a request that went to all members.
#[derive(Debug)]
pub struct Failed {
    /// The member's id.
    pub node: Arc<str>,
    /// The error.
    pub why: ApiError,
}

/// The messages of one push. Their payloads are copied out of the request's buffer in one piece.
#[derive(Debug)]
pub struct PushAsk {
    /// The queue.
    pub key: QueueKey,
    /// The partition.
    pub partition: String,
    /// All payloads, one after the other.
    pub bytes: Vec<u8>,
    /// Where each payload ends in `bytes`.
    pub ends: Vec<usize>,
    /// The inbox for the reply, if the push is a request. It has a single message then. In a push to an inbox:
    /// the queue whose requests the sender may answer, unless it may answer all. A push to a queue with this and without a
    /// message asks whether such a request is undelivered, and is answered with 1 or 0.
    pub reply_to: Option<String>,
    /// What it is for.
    pub purpose: Purpose,
}

/// A push whose payloads the engine can take without a copy.
#[derive(Debug)]
pub struct SharedPush {
    pub(crate) key: QueueKey,
    pub(crate) partition: String,
    pub(crate) payloads: queen_ephemeral::SharedPayloads,
}

impl From<SharedPush> for PushAsk {
    fn from(SharedPush { key, partition, payloads }: SharedPush) -> Self {
        let (inbox, terms) = payloads.requests().next().flatten().unzip();
        Self {
            reply_to: inbox.map(str::to_owned),
            purpose: terms.map_or(Purpose::Plain, Purpose::Call),
            ..Self::copy(key, partition, payloads.payloads())
        }
    }
}

impl PushAsk {
    /// Whether it is a request or a reply. These come in large batches. A question about a request is neither: replies wait
    /// for its answer, so it must not wait behind them.
    pub(crate) fn is_of_call(&self) -> bool {
        is_inbox(&self.key.queue) || self.reply_to.is_some() && !self.ends.is_empty() || self.purpose != Purpose::Plain
    }

    /// One without messages.
    pub(crate) fn empty(key: QueueKey, partition: String) -> Self {
        Self { key, partition, bytes: Vec::new(), ends: Vec::new(), reply_to: None, purpose: Purpose::Plain }
    }

    /// What makes it a call. An older node does not say how long its caller waits.
    pub(crate) fn request(&self) -> Option<Request<'_>> {
        let unknown = CallTerms { wait_ms: queen_wire::target::TIMEOUT_DEFAULT_MS as u32, ..CallTerms::default() };
        Some((self.reply_to.as_deref()?, if let Purpose::Call(terms) = self.purpose { terms } else { unknown }))
    }

    /// Copies payloads, and spends as it does.
    pub(crate) fn copy<'p>(key: QueueKey, partition: String, payloads: impl Iterator<Item = &'p [u8]> + Clone) -> Self {
        let mut bytes = Vec::with_capacity(payloads.clone().map(<[u8]>::len).sum());
        let append = |payload| {
            queen_coop::append(&mut bytes, payload);
            bytes.len()
        };
        let ends = payloads.map(append).collect();
        Self { bytes, ends, ..Self::empty(key, partition) }
    }

    /// The payloads in order.
    pub fn payloads(&self) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        (0..self.ends.len()).map(|index| {
            let start = if index == 0 { 0 } else { self.ends[index - 1] };
            &self.bytes[start..self.ends[index]]
        })
    }
}

/// A partition that another node has handed over.
#[derive(Debug)]
pub struct AdoptAsk {
    /// The number that the other node has given to the transfer.
    pub transfer: u64,
    /// The partition's contents. `None` if this node does not own it. The answer then only tells whether the transfer
    /// was adopted before.
    pub parcel: Option<PartitionSnapshot>,
}

/// A message whose sender waits for a reply.
#[derive(Debug)]
pub struct RequestAsk {
    /// The message's queue.
    pub key: QueueKey,
    /// The partition.
    pub partition: String,
    /// The message's payload.
    pub payload: Vec<u8>,
    /// The inbox that the requester chose.
    pub reply_to: String,
    /// How long to wait for the reply.
    pub wait_ms: u64,
    /// A hash of the requester's user name, or 0.
    pub requester: u64,
    /// Whether the wait is a deadline.
    pub has_deadline: bool,
    /// Whether it is refused if its queue has no worker.
    pub fails_fast: bool,
}

/// One pop.
#[derive(Clone, Debug)]
pub struct PopAsk {
    /// The queue.
    pub key: QueueKey,
    /// The partition. `None` means any.
    pub partition: Option<String>,
    /// The consumer group. `None` means queue mode.
    pub group: Option<String>,
    /// The maximum number of messages to return.
    pub batch: u32,
    /// The most bytes of their payloads, if the client has a quota. One message may have more.
    pub bytes_max: Option<NonZeroU32>,
    /// Whether delivery acknowledges the messages.
    pub auto_ack: bool,
    /// How long to wait for the first message. 0 does not wait.
    pub wait_ms: u64,
    /// Whether to answer with [`Answer::Elsewhere`], if the queue holds nothing on this node, or if the pop would have to wait.
    pub unless_empty: bool,
}

impl PopAsk {
    /// The same as the engine takes it.
    pub(crate) fn as_pop(&self) -> Pop<'_> {
        Pop {
            tenant: self.key.tenant,
            queue: &self.key.queue,
            partition: self.partition.as_deref(),
            group: self.group.as_deref(),
            batch: self.batch,
            bytes_max: self.bytes_max,
            auto_ack: self.auto_ack,
            wait_ms: self.wait_ms,
        }
    }
}

/// Calls that [pass](queen_ephemeral::Engine::pass_calls) straight to a pop.
#[derive(Debug)]
pub struct PassAsk {
    pub(crate) pop: PopAsk,
    pub(crate) calls: Vec<CallMessage>,
}

/// The message of a call, while it is in no queue.
#[derive(Clone, Debug)]
pub(crate) struct CallMessage {
    /// The payload, and behind it the name of the inbox.
    bytes: Vec<u8>,
    pub(crate) payload_bytes: usize,
    pub(crate) terms: CallTerms,
    pub(crate) since: Instant,
}

impl CallMessage {
    pub(crate) fn new(payload: &[u8], (inbox, terms): Request<'_>, since: Instant) -> Self {
        Self { bytes: [payload, inbox.as_bytes()].concat(), payload_bytes: payload.len(), terms, since }
    }

    /// As the engine takes it at this time.
    pub(crate) fn at(&self, now: Instant) -> PassedCall<'_> {
        let (payload, inbox) = self.bytes.split_at(self.payload_bytes);
        let request = (str::from_utf8(inbox).expect("it was text"), self.terms);
        PassedCall { payload, request, waited_us: now.saturating_duration_since(self.since).as_micros() as u64 }
    }
}

/// What the home of a sharded queue tells the other shards.
#[derive(Debug)]
pub struct PartAsk {
    pub(crate) key: QueueKey,
    /// `None` if the queue is deleted.
    pub(crate) declared: Option<(Part, QueueOptions)>,
    /// What a new part starts with.
    pub(crate) groups: Vec<String>,
    pub(crate) partitions: Vec<PartitionSnapshot>,
}

/// An HTTP connection between two requests.
#[derive(Debug)]
pub struct MovedConnection {
    pub(crate) stream: DetachedStream,
    pub(crate) tenant: ConnectionTenant,
    /// The shard that has accepted it.
    pub(crate) origin: ShardId,
}

/// The acks of one request.
#[derive(Debug)]
pub struct AckAsk {
    /// The queue.
    pub key: QueueKey,
    /// The consumer group. `None` means queue mode.
    pub group: Option<String>,
    /// The ids of messages, and how they were processed.
    pub acks: Vec<(String, AckStatus)>,
}

/// A declaration to store and then to apply.
#[derive(Debug)]
pub struct ConfigureAsk {
    /// The queue.
    pub key: QueueKey,
    /// The options as the client sent them. This text is stored and returned.
    pub options_text: String,
    /// The parsed options.
    pub options: Options,
    /// Whether they go on top of the stored ones. The store does that, so that no change at another node is lost.
    pub is_amendment: bool,
}

/// A request for a queue's depth.
#[derive(Clone, Debug)]
pub struct DepthAsk {
    /// The queue.
    pub key: QueueKey,
    /// Count the messages that this consumer group has not consumed yet.
    pub group: Option<String>,
}

/// A request for a piece of the listing: the queues in a limited number of slots of the shard's table.
#[derive(Debug)]
pub struct ScanAsk {
    /// The tenant whose queues to list.
    pub tenant: TenantId,
    /// The first slot to read. The table begins at 0.
    pub from: u32,
}

/// The answer to a [`ScanAsk`].
#[derive(Debug)]
pub struct Piece {
    /// The queues that were found, in no order.
    pub rows: Vec<QueueShare>,
    /// The slot at which the next piece begins, if there is one.
    pub next: Option<u32>,
}

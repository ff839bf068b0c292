//! The kinds of operations, each with what it has left to do.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    id::{LeaseId, PartitionId, QueueId, Uuid},
    kafka::request::{ConsumeRequest, TopicPartition},
    leases::LeaseKey,
    request::{AckRequest, Acked, Conflation, ExtendRequest, FetchRequest, Fetched, PopRequest, PushRequest, Pushed},
    store::CursorName,
};

use super::{
    feature::{CursorUse, Feature},
    waitlists::Awaited,
};
use crate::{
    appends::{produce::ProduceOp, pushed_batches::Verdicts},
    pops::{
        ack_retries::Retries, ack_search::AckSearch, discovery::Discovery, progress::FirstRead, renewal::RenewOp,
        shared::extend::SpanExtension,
    },
    rows::table::GroupSlot,
    topics::{CreateTopicOp, TopicOp},
};

/// The kind of an operation, with its state.
#[derive(Debug)]
pub(crate) enum Kind<F> {
    Push(PushOp),
    Pop(Box<PopOp>),
    Ack(AckOp),

    Requeue(RequeueOp),
    Renew(RenewOp),
    Fetch(FetchOp),
    Produce(ProduceOp),

    Consume(ConsumeRequest),

    Topic(TopicOp),
    CreateTopic(CreateTopicOp),
    CreatePartitions(TenantId, Vec<TopicPartition>),

    /// With the cursors that have the lease, if they had to be read for the client's rights.
    Extend(ExtendRequest, Option<Vec<CursorName>>),
    ExtendSpans(Box<SpanExtension>),
    Feature(F),
    /// Its step has taken the state out.
    Stepping,
}

impl<F: Feature> Kind<F> {
    pub(crate) fn cursor_use(&self) -> CursorUse {
        match self {
            Self::Pop(_) => CursorUse::Claims,
            Self::Feature(op) => op.cursor_use(),
            _ => CursorUse::None,
        }
    }
}

/// The state of a push.
#[derive(Debug)]
pub(crate) struct PushOp {
    pub(crate) request: PushRequest,
    pub(crate) parts: Vec<PartState>,
    pub(crate) left: usize,
    /// The [ids](queen_model::request::PushPartResult::own_ids) for the results of the parts that have any.
    pub(crate) own_ids: Vec<(usize, Vec<(u64, Uuid)>)>,
    pub(crate) verdicts: Verdicts,
    /// Whether the queues that it may not create have yet to be found.
    pub(crate) is_unchecked: bool,
    /// Whether the bounds of its queues have room for it.
    pub(crate) is_admitted: bool,
}

/// The state of one part of a push.
#[derive(Debug)]
pub(crate) enum PartState {
    Todo,
    Committing,
    Done { number: u64, messages: Vec<Pushed> },
}

/// The state of a pop.
#[derive(Debug)]
pub(crate) struct PopOp {
    pub(crate) request: PopRequest,
    /// The groups that it takes messages from, as far as they are known.
    pub(crate) groups: Vec<GroupSlot>,
    pub(crate) discovery: Discovery,
    /// How often it has waited for pages of candidates.
    pub(crate) page_rounds: u32,
    /// Whether it has just lost the last known messages of a partition to another broker.
    pub(crate) expects_nothing: bool,
    /// The store's time when the pop came. A group that it creates starts here.
    pub(crate) arrived_us: Option<i64>,
    /// Its group's first pop of this kind, as far as the store was asked since it last waited.
    pub(crate) earlier: crate::pops::first_pops::Earlier,
    pub(crate) first_read: FirstRead,
    /// Until when it waits for a fuller batch.
    pub(crate) linger_until_us: Option<u64>,
    /// Whether the store was asked for other brokers' changes since the pop came.
    pub(crate) refreshed: bool,
    /// Whether the groups of its queue were read again since the pop came.
    pub(crate) has_read_groups: bool,
    /// Whether its group has followed what facades had committed when the pop came.
    pub(crate) has_followed_facades: bool,
    /// Whether it waited before its queue or partition existed. If so, all messages are newer than the pop.
    pub(crate) awaited_creation: bool,
    /// Whether it is in the waiting list of its only group.
    pub(crate) listed: bool,
    pub(crate) conflation: Conflation,
    /// Queues on which it has registered its group without saying where to start, until what the group skips there is
    /// counted.
    pub(crate) registered: Vec<QueueId>,
    /// The messages that its group skips, as far as they are counted.
    pub(crate) skipped: u64,
    /// Where its group stood before a damaged segment when it last found nothing.
    pub(crate) damage: Option<(queen_model::id::PartitionId, u64)>,
}

/// The state of an ack request.
#[derive(Debug)]
pub(crate) struct AckOp {
    pub(crate) request: AckRequest,
    /// The acks, grouped by partition and lease.
    pub(crate) groups: Vec<AckGroup>,
    pub(crate) results: Vec<Option<Acked>>,
    /// For how many of the first groups the client's rights have yet to be checked.
    pub(crate) unchecked: usize,
    pub(crate) retries: Retries,
}

/// The acks of one request for the same partition and lease. They succeed or fail together.
#[derive(Debug)]
pub(crate) struct AckGroup {
    pub(crate) partition: PartitionId,
    pub(crate) lease: Option<Option<LeaseId>>,
    /// Indexes of the acks in the request.
    pub(crate) items: Vec<usize>,
    pub(crate) state: AckState,
    /// Where its messages are, as far as that is known.
    pub(crate) search: Option<AckSearch>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AckState {
    Todo,
    Committing,
    Done,
}

/// The state of a request that ends a lease without an ack.
#[derive(Debug)]
pub(crate) struct RequeueOp {
    pub(crate) tenant: TenantId,
    pub(crate) group: Arc<str>,
    pub(crate) lease: LeaseId,
    /// The partitions that may still have the lease.
    pub(crate) partitions: Vec<PartitionId>,
    pub(crate) cause: RequeueCause,
}

/// Why a lease ends without an ack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequeueCause {
    /// Its messages have not reached the consumer.
    Undelivered,
    /// They have, and it went away. Only this counts as a delivery.
    Abandoned,
    /// An operator ends it. Any broker may have granted it.
    Revoked(LeaseKey),
}

/// The state of a fetch.
#[derive(Debug)]
pub(crate) struct FetchOp {
    pub(crate) request: FetchRequest,
    pub(crate) refreshed: bool,
    pub(crate) last: Vec<Fetched>,
    /// The waitlists that it was last added to.
    pub(crate) awaited: Vec<Awaited>,
    /// Whether its last step has passed over an entry whose bucket is away.
    pub(crate) lacks_bucket: bool,
}

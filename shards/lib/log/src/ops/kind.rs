//! The kinds of operations, each with what it has left to do.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::{
    id::{LeaseId, PartitionId, Uuid},
    kafka::request::{ConsumeRequest, TopicPartition},
    request::{AckRequest, Acked, ExtendRequest, FetchRequest, Fetched, PushRequest, Pushed},
    store::CursorName,
};

use super::{Awaited, CursorUse, Feature};
use crate::{
    appends::{ProduceOp, Verdicts},
    pops::{AckSearch, PopOp, RenewOp, Retries, RevokeOp, SpanExtension},
    topics::{CreateTopicOp, TopicOp},
};

/// The kind of an operation, with its state.
#[derive(Debug)]
pub(crate) enum Kind<F> {
    Push(PushOp),
    Pop(Box<PopOp>),
    Ack(AckOp),
    Requeue(RequeueOp),
    Revoke(RevokeOp),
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

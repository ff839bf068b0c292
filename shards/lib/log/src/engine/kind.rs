//! The kinds of operations, each with what it has left to do.

use std::sync::Arc;

use queen_ids::TenantId;

use super::{
    ack_search::AckSearch,
    changes::ChangeOp,
    discovery::Discovery,
    first_read::FirstRead,
    kafka_transactions::Task,
    positions::GroupsOp,
    produce::ProduceOp,
    pushed_batches::Verdicts,
    table::GroupSlot,
    topics::{CreateTopicOp, TopicOp},
    transaction::TransactionOp,
    waitlists::Awaited,
};
use crate::{
    id::{LeaseId, PartitionId, QueueId, Uuid},
    kafka::request::{ConsumeRequest, TopicPartition},
    read::Read,
    request::{AckRequest, Acked, Conflation, ExtendRequest, FetchRequest, Fetched, PopRequest, PushRequest, Pushed},
    store::Admin,
    timer::TimerLoad,
};

/// The kind of an operation, with its state.
#[derive(Debug)]
pub(super) enum Kind {
    Push(PushOp),
    Pop(Box<PopOp>),
    Ack(AckOp),
    Transaction(Box<TransactionOp>),
    Requeue(RequeueOp),
    Fetch(FetchOp),
    Produce(ProduceOp),
    Consume(ConsumeRequest),
    Queue(TenantId, Arc<str>),
    Topic(TopicOp),
    CreateTopic(CreateTopicOp),
    CreatePartitions(TenantId, Vec<TopicPartition>),
    KafkaTransaction(Box<Task>),
    /// The job is in flight.
    Admin(Admin),
    Extend(ExtendRequest),
    Read(Option<Read>),
    Timers(Box<TimerLoad>),
    Groups(Box<GroupsOp>),
    ChangeGroup(Box<ChangeOp>),
}

/// The state of a push.
#[derive(Debug)]
pub(super) struct PushOp {
    pub(super) request: PushRequest,
    pub(super) parts: Vec<PartState>,
    pub(super) left: usize,
    /// The [ids](crate::request::PushPartResult::own_ids) for the results of the parts that have any.
    pub(super) own_ids: Vec<(usize, Vec<(u64, Uuid)>)>,
    pub(super) verdicts: Verdicts,
}

/// The state of one part of a push.
#[derive(Debug)]
pub(super) enum PartState {
    Todo,
    Committing,
    Done { number: u64, messages: Vec<Pushed> },
}

/// The state of a pop.
#[derive(Debug)]
pub(super) struct PopOp {
    pub(super) request: PopRequest,
    /// The groups that it takes messages from, as far as they are known.
    pub(super) groups: Vec<GroupSlot>,
    pub(super) discovery: Discovery,
    /// How often it has waited for pages of candidates.
    pub(super) page_rounds: u32,
    /// The store's time when the pop came. A group that it creates starts here.
    pub(super) arrived_us: Option<i64>,
    pub(super) first_read: FirstRead,
    /// Until when it waits for a fuller batch.
    pub(super) linger_until_us: Option<u64>,
    /// Whether the store was asked for other brokers' changes since the pop came.
    pub(super) refreshed: bool,
    /// Whether the groups of its queue were read again since the pop came.
    pub(super) has_read_groups: bool,
    /// Whether its group has [followed](super::facades) what facades had committed when the pop came.
    pub(super) has_followed_facades: bool,
    /// Whether it waited before its queue or partition existed. If so, all messages are newer than the pop.
    pub(super) awaited_creation: bool,
    /// Whether it is in the waiting list of its only group.
    pub(super) listed: bool,
    pub(super) conflation: Conflation,
    /// Queues on which it has registered its group without saying where to start, until what the group skips there is
    /// counted.
    pub(super) registered: Vec<QueueId>,
    /// The messages that its group skips, as far as they are counted.
    pub(super) skipped: u64,
    /// Where its group stood before a damaged segment when it last found nothing.
    pub(super) damage: Option<(crate::id::PartitionId, u64)>,
}

/// The state of an ack request.
#[derive(Debug)]
pub(super) struct AckOp {
    pub(super) request: AckRequest,
    /// The acks, grouped by partition and lease.
    pub(super) groups: Vec<AckGroup>,
    pub(super) results: Vec<Option<Acked>>,
}

/// The acks of one request for the same partition and lease. They succeed or fail together.
#[derive(Debug)]
pub(super) struct AckGroup {
    pub(super) partition: PartitionId,
    pub(super) lease: Option<Option<LeaseId>>,
    /// Indexes of the acks in the request.
    pub(super) items: Vec<usize>,
    pub(super) state: AckState,
    /// Where its messages are, as far as that is known.
    pub(super) search: Option<AckSearch>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AckState {
    Todo,
    Committing,
    Done,
}

/// The state of a request that ends a lease without an ack.
#[derive(Debug)]
pub(super) struct RequeueOp {
    pub(super) tenant: TenantId,
    pub(super) group: Arc<str>,
    pub(super) lease: LeaseId,
    /// The partitions that may still have the lease.
    pub(super) partitions: Vec<PartitionId>,
    /// Whether the messages have reached the consumer, so that the delivery counts.
    pub(super) was_delivered: bool,
}

/// The state of a fetch.
#[derive(Debug)]
pub(super) struct FetchOp {
    pub(super) request: FetchRequest,
    pub(super) refreshed: bool,
    pub(super) last: Vec<Fetched>,
    /// The waitlists that it was last added to.
    pub(super) awaited: Vec<Awaited>,
    /// Whether its last step has passed over an entry whose bucket is away.
    pub(super) lacks_bucket: bool,
}

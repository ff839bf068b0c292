//! The durable requests and their answers. Requests are parsed already and own their data.

use std::{collections::HashMap, num::NonZeroU32, sync::Arc};

use queen_ids::TenantId;

use crate::{
    bound::{Arrival, FullQueue},
    clearance::Clearance,
    groups::{GroupChange, GroupChanged},
    id::{LeaseId, PartitionId, QueueId, Uuid, message_id},
    kafka::{
        groups::{GroupJob, GroupOutcome},
        request::{
            BatchOffsets, ConsumeRequest, PartitionBatches, PartitionError, ProduceRequest, PushedBatch,
            TopicPartition, TopicRequest, TopicUpdate, Watermarks,
        },
        share::{ShareAnswer, ShareRequest},
        topic_json::TopicChanges,
        topic_tag::TaggedTopicRequest,
        transactions,
        transactions::TransactionAnswer,
    },
    leases::{Holder, Revocation, Revoked},
    options::{OptionsPatch, QueueOptions},
    record::Records,
    retention::{RecordDeletion, StartChange},
    row::{Failures, QueueRow},
    segment::Segment,
    spans::Span,
    timer::{TimerLoad, TimersFound},
    trace::Trace,
    transaction::{TransactionOutcome, TransactionRequest},
};

/// A durable request.
#[derive(Debug)]
pub enum Request {
    /// Append messages.
    Push(PushRequest),
    /// Take messages, or wait for them.
    Pop(PopRequest),
    /// Acknowledge messages.
    Ack(AckRequest),
    /// Push, acknowledge and write keys and timers, all or nothing.
    Transaction(Box<TransactionRequest>),
    /// Read timers.
    Timers(TimerLoad),
    /// Extend leases.
    Extend(ExtendRequest),
    /// Read messages at given offsets.
    Fetch(FetchRequest),
    /// Append Kafka's batches.
    Produce(ProduceRequest),
    /// Ask whether a queue's `maxSize` has room for more messages. A produce request is not checked itself.
    Room(TenantId, Arrival),
    /// Read batches for Kafka's consumers.
    Consume(ConsumeRequest),
    /// Acknowledge and claim records for a member of a share group, or wait for them.
    Share(Box<ShareRequest>),
    /// Describe a queue as a topic, or wait until it changes.
    Topic(TopicRequest),
    /// The same for HTTP's clients. If there is no such queue, the answer is [`Answer::Topic`] without one.
    TaggedTopic(TaggedTopicRequest),
    /// Read a queue's row, as any broker has left it.
    Queue {
        /// The tenant.
        tenant: TenantId,
        /// Its name.
        name: Arc<str>,
    },
    /// Read the row of the queue that has a partition.
    QueueOfPartition(TenantId, PartitionId),
    /// Give Kafka partitions their rows, unless they have them.
    CreatePartitions(TenantId, Vec<TopicPartition>),
    /// Read or write Kafka's groups.
    KafkaGroups(GroupJob),
    /// Read or write Kafka's transactions.
    KafkaTransaction(Box<transactions::TransactionRequest>),
    /// Create a queue, unless it exists.
    CreateTopic {
        /// The tenant.
        tenant: TenantId,
        /// Its name.
        name: Arc<str>,
        /// Its options.
        options: Box<QueueOptions>,
    },
    /// Change the options of this very queue. If it has been deleted or the patch does not [fit](OptionsPatch::fits), the
    /// answer is [`Answer::Topic`] without one.
    ConfigureTopic(Box<QueueRow>, Box<OptionsPatch>),
    /// Create a queue or change its options.
    Configure {
        /// The tenant.
        tenant: TenantId,
        /// Its name.
        queue: Arc<str>,
        /// The changes.
        patch: Box<OptionsPatch>,
    },
    /// Delete a queue.
    Delete {
        /// The tenant.
        tenant: TenantId,
        /// Its name.
        queue: Arc<str>,
    },
    /// Delete the messages below some offsets.
    DeleteRecords(RecordDeletion),
    /// Change a consumer group from outside.
    ChangeGroup(GroupChange),
    /// Store a trace.
    Trace {
        /// The tenant.
        tenant: TenantId,
        /// The trace.
        trace: Box<Trace>,
    },
    /// The messages of a lease did not reach the client: end the lease, so that they can be popped again. Answered like
    /// an ack request without acks.
    Requeue {
        /// The tenant.
        tenant: TenantId,
        /// The group that popped them.
        group: Arc<str>,
        /// The lease.
        lease: LeaseId,
        /// The partitions that it covers.
        partitions: Vec<PartitionId>,
    },
    /// The same for messages that have reached a consumer, which then went away. It counts like an expired lease.
    Abandon {
        /// The tenant.
        tenant: TenantId,
        /// The group that popped them.
        group: Arc<str>,
        /// The lease.
        lease: LeaseId,
        /// The partitions that it covers.
        partitions: Vec<PartitionId>,
    },
    /// The same for an operator, at any broker. The lease's later acks are refused.
    Revoke(Revocation),
}

/// A push, with its messages grouped by partition.
#[derive(Debug)]
pub struct PushRequest {
    /// The tenant.
    pub tenant: TenantId,
    /// One part per partition, each with its records in the order of the request.
    pub parts: Vec<PushPart>,
}

impl PushRequest {
    /// Its queue, if a [home](crate::homes) may store it. A large push gains nothing from sharing a commit.
    #[must_use]
    pub fn queue_for_home(&self) -> Option<&Arc<str>> {
        const PARTS_MAX: usize = 64;
        const BYTES_MAX: usize = 32 * 1024;
        let queue = &self.parts.first().filter(|_| self.parts.len() <= PARTS_MAX)?.queue;
        let is_plain = self.parts.iter().all(|part| part.queue == *queue && part.batches.is_empty());
        (is_plain && self.parts.iter().map(|part| part.records.bytes.len()).sum::<usize>() <= BYTES_MAX)
            .then_some(queue)
    }
}

/// The part of a push that goes to one partition.
#[derive(Debug)]
pub struct PushPart {
    /// The queue.
    pub queue: Arc<str>,
    /// The partition.
    pub partition: Arc<str>,
    /// Its messages.
    pub records: Records,
    /// Whether they come from encrypted storage. A queue that is created for them is encrypted then.
    pub was_encrypted: bool,
    /// The id that the queue must have. Such a queue is never created.
    pub queue_id: Option<QueueId>,
    /// Whether the client may not create the queue. If that is missing, the whole request is [forbidden](Failure::Forbidden).
    pub must_exist: bool,
    /// The latest timestamp in the envelopes of its messages, in milliseconds since 1970. Without it, a search by time finds
    /// them by when they were stored.
    pub time_max_ms: Option<i64>,
    /// The batches that its messages make, in order. Either all parts of a push have some, or none has. The answer is then
    /// [`Answer::Produced`], with a result for each batch. Transactions and the spool take no such parts.
    pub batches: Vec<PushedBatch>,
}

impl PushPart {
    /// A part for whichever queue has this name.
    #[must_use]
    pub fn new(queue: Arc<str>, partition: Arc<str>, records: Records) -> Self {
        Self {
            queue,
            partition,
            records,
            was_encrypted: false,
            queue_id: None,
            must_exist: false,
            time_max_ms: None,
            batches: Vec::new(),
        }
    }
}

/// The ids that queues must have, by their names.
pub type QueueIds = HashMap<Arc<str>, QueueId>;

/// A pop.
#[derive(Clone, Debug)]
pub struct PopRequest {
    /// The tenant.
    pub tenant: TenantId,
    /// Where to take messages from.
    pub scope: Scope,
    /// The group, or [`QUEUE_MODE`](crate::row::QUEUE_MODE).
    pub group: Arc<str>,
    /// Maximum number of messages, at least 1.
    pub batch: u32,
    /// The most bytes of their payloads, if the client has a quota. One message may have more.
    pub bytes_max: Option<NonZeroU32>,
    /// Maximum number of partitions, at least 1.
    pub partitions: u32,
    /// How long to wait for the first message, in milliseconds. 0 does not wait.
    pub wait_ms: u64,
    /// Whether delivery acknowledges the messages.
    pub auto_ack: bool,
    /// Duration of the lease in seconds, at least 1. Overrides the queue's.
    pub lease_s: Option<i64>,
    /// Whether each ack that makes progress renews the lease. Only for batches of less than 1,000 messages.
    pub acks_renew: bool,
    /// Whether its lease may be per message.
    pub leasing: Leasing,
    /// Where the group starts if it is new. `None` if the client did not say: then it is the log's
    /// log's default, and the answer says what the group skips.
    pub start: Option<Start>,
    /// Whether the group should conflate. `None` if the client does not specify it.
    pub conflation: Option<bool>,
    /// Whether to refuse it if the group has Kafka members.
    pub yields_to_kafka: bool,
    /// What it makes of a facade's group of the same name.
    pub facades: FacadeRule,
    /// Who pops.
    pub holder: Option<Arc<Holder>>,
    /// A missing queue needs Create. A pop by namespace or task skips the queues without Read.
    pub clearance: Clearance,
}

impl PopRequest {
    /// Its queue and its partition, if a [home](crate::homes) may serve it. Without a lease, its messages would be lost with the
    /// answer.
    #[must_use]
    pub fn queue_for_home(&self) -> Option<(&Arc<str>, Option<&str>)> {
        match &self.scope {
            _ if self.auto_ack || self.leasing == Leasing::Partition => None,
            Scope::Queue(queue) => Some((queue, None)),
            Scope::Partition(queue, partition) => Some((queue, Some(partition))),
            Scope::Discover { .. } => None,
        }
    }

    /// The most bytes of its payloads, where any answer may have `bytes_max`.
    #[must_use]
    pub fn bytes_within(&self, bytes_max: usize) -> usize {
        self.bytes_max.map_or(bytes_max, |own| bytes_max.min(own.get() as usize))
    }
}

/// What a pop makes of a queue whose leases are per message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leasing {
    /// It leases whole runs all the same, because its consumer needs their order.
    Partition,
    /// It follows the queue.
    ByQueue,
    /// It takes only one message there, because its client has named no batch.
    ByQueueSingly,
}

/// What a pop makes of a group that Kafka's clients use through a facade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FacadeRule {
    /// Nothing.
    Ignore,
    /// It goes on from the group's last commit.
    Follow,
    /// The same, but it is refused while the group has members.
    Yield,
}

/// Where a pop takes messages from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Any partition of a queue.
    Queue(Arc<str>),
    /// One partition.
    Partition(Arc<str>, Arc<str>),
    /// All queues of a namespace, or with a task, or both.
    Discover {
        /// Must match, if given.
        namespace: Option<Arc<str>>,
        /// Must match, if given.
        task: Option<Arc<str>>,
    },
}

/// Where a new group starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// At the oldest message.
    All,
    /// After the newest message.
    New,
    /// At the first message with this timestamp or a later one.
    From(i64),
}

/// The answer to a pop.
#[derive(Clone, Debug, Default)]
pub struct Popped {
    /// The tenant of the request. With the group, the lease and the runs it is all that is needed to give the messages
    /// back if the client is gone.
    pub tenant: TenantId,
    /// The group of the request.
    pub group: Arc<str>,
    /// The lease on all the messages. `None` with autoAck or without messages.
    pub lease: Option<LeaseId>,
    /// The claimed runs, one per partition.
    pub runs: Vec<Run>,
    /// Whether the group conflates, and whether that is what the request asked for.
    pub conflation: Conflation,
    /// Pops are paused, even if there are messages.
    pub paused: bool,
    /// How many older messages the group skips, if the request has created it and did not say where it starts. See
    /// [`Skipped::messages`].
    pub skipped: u64,
    /// A partition and the offset in it at which the group stands before a damaged segment, if the pop has found nothing.
    pub damage: Option<Box<(PartitionId, u64)>>,
    /// Whether a partition has as many unfinished messages as it may, if the pop has found nothing.
    pub is_full: bool,
    /// How many other pops its [share](crate::homes::Share) had when it was answered, from all brokers.
    pub share_pops: u32,
}

/// The size of a message's metadata in a response, without the names of its partition and its group.
pub const MESSAGE_METADATA_BYTES: usize = 256;

/// An answer up to this size takes no room in the budget for answers.
pub const SMALL_ANSWER_BYTES: usize = 64 * 1024;

impl Popped {
    /// About the size of its response.
    #[must_use]
    pub fn response_bytes(&self) -> usize {
        let of_run =
            |run: &Run| response_bytes(&run.slices, MESSAGE_METADATA_BYTES + self.group.len() + run.partition.len());
        self.runs.iter().map(of_run).sum()
    }
}

impl Fetched {
    /// About its size in a response.
    #[must_use]
    pub fn response_bytes(&self) -> usize {
        response_bytes(&self.slices, MESSAGE_METADATA_BYTES / 2)
    }
}

fn response_bytes(slices: &[Slice], metadata_bytes: usize) -> usize {
    let of_slice =
        |Slice { segment, from, to }: &Slice| segment.bytes_between(*from, *to) + (to - from) as usize * metadata_bytes;
    slices.iter().map(of_slice).sum()
}

/// A new group skips older messages, because it was created by a pop that did not say where it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Skipped {
    /// The tenant.
    pub tenant: TenantId,
    /// The queue.
    pub queue: Arc<str>,
    /// The group.
    pub group: Arc<str>,
    /// The messages that are stored before the group's start, at least 1. They are counted in the cached partitions,
    /// without reading the store. So the number may be wrong by what other brokers have just pushed.
    pub messages: u64,
}

/// Conflation of a pop's group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Conflation {
    /// The group does not conflate.
    #[default]
    No,
    /// The group conflates.
    Yes,
    /// The request asked for the other mode than the one that the group has.
    Conflict,
}

/// Messages of one partition that a pop claimed. Only markers and aborted records lie between them, unless leases are
/// per message.
#[derive(Clone, Debug)]
pub struct Run {
    /// The queue's name.
    pub queue: Arc<str>,
    /// The partition's name.
    pub partition: Arc<str>,
    /// The partition's id.
    pub partition_id: PartitionId,
    /// The partition's number, which is part of its message ids.
    pub number: u64,
    /// Messages below this offset have been delivered before.
    pub redelivered_below: u64,
    /// The failures of its messages.
    pub failures: Failures,
    /// The sorted spans from which it has retries. `None` unless its leases are per message.
    pub retried: Option<Vec<Span>>,
    /// The queue's [option](crate::options::TopicOptions::plain_payloads) for Kafka's records.
    pub plain_payloads: bool,
    /// The messages, as one slice per segment, or more where it was compacted.
    pub slices: Vec<Slice>,
}

impl Run {
    /// The number of this delivery: 1 for the first. Later it is one more than the message's failures and expired leases,
    /// but at least 2.
    #[must_use]
    pub fn attempt(&self, offset: u64) -> u64 {
        let span = self.retried.as_ref().and_then(|spans| Span::find(spans, offset));
        let attempts = span.map_or_else(|| self.failures.attempts(offset), Span::attempts);
        1 + attempts.max(i64::from(offset < self.redelivered_below)).unsigned_abs()
    }
}

/// Consecutive messages of one segment, which have one [timestamp](Segment::stamp_at).
#[derive(Clone, Debug)]
pub struct Slice {
    /// The segment.
    pub segment: Arc<Segment>,
    /// The first offset.
    pub from: u64,
    /// The offset after the last.
    pub to: u64,
}

/// A client's verdict on a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckStatus {
    /// Done.
    Completed,
    /// Failed: deliver it again and count the failure.
    Failed,
    /// Deliver it again without counting a failure.
    Retry,
    /// Dead-letter it at once.
    Dead,
}

impl AckStatus {
    const WORDS: [(&str, Self); 7] = [
        ("completed", Self::Completed),
        ("failed", Self::Failed),
        ("retry", Self::Retry),
        ("dlq", Self::Dead),
        ("success", Self::Completed),
        ("acked", Self::Completed),
        ("ok", Self::Completed),
    ];

    /// Parses a status, in any letter case. Every unknown word means failure.
    #[must_use]
    pub fn from_word(word: Option<&str>) -> Self {
        word.map_or(Some(Self::Completed), Self::known).unwrap_or(Self::Failed)
    }

    /// The status with this word, in any letter case.
    #[must_use]
    pub fn known(word: &str) -> Option<Self> {
        Self::WORDS.iter().find(|(known, _)| known.eq_ignore_ascii_case(word)).map(|(_, status)| *status)
    }
}

/// The acks of one request.
#[derive(Debug)]
pub struct AckRequest {
    /// The tenant.
    pub tenant: TenantId,
    /// The group, or [`QUEUE_MODE`](crate::row::QUEUE_MODE).
    pub group: Arc<str>,
    /// The acks, in order.
    pub acks: Vec<Ack>,
    /// The queue of each partition needs Read, or nothing is acknowledged.
    pub clearance: Clearance,
}

/// One ack.
#[derive(Clone, Debug)]
pub struct Ack {
    /// The partition. `None` if it is missing or not a UUID.
    pub partition: Option<PartitionId>,
    /// The message's transaction id. `None` if it is missing.
    pub transaction_id: Option<Box<str>>,
    /// What became of it.
    pub status: AckStatus,
    /// The lease, if the client named one. `Some(None)` is text that is not a UUID, which matches no live lease.
    pub lease: Option<Option<LeaseId>>,
    /// The client's error message.
    pub error: Option<Box<str>>,
    /// The delay that the client wants if the message is delivered again, whatever the queue's options are.
    pub retry_after_ms: Option<u32>,
}

/// The result of one ack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acked {
    /// Accepted, or the reason why not.
    pub result: Result<AckSuccess, AckRefusal>,
    /// Whether the acks for the same partition and lease ended the lease.
    pub lease_released: bool,
}

/// The result of an accepted ack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AckSuccess {
    /// It changed nothing, because the message was done before.
    pub noop: bool,
    /// The message was dead-lettered.
    pub dead: bool,
    /// How many older messages a conflating group skipped with it.
    pub conflated: Option<u64>,
}

/// Why an ack was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AckRefusal {
    /// The partition is missing or not a UUID.
    #[error("`partitionId` is missing or not a UUID: take it from the popped message")]
    NoPartitionId,
    /// The transaction id is missing.
    #[error("`transactionId` is missing: take it from the popped message")]
    NoTransactionId,
    /// The tenant has no such partition, or the group never popped it.
    #[error("consumer not found")]
    NoConsumer,
    /// The lease is not the one that holds the partition, or it has expired.
    #[error("invalid or expired lease")]
    Lease,
    /// There is no message with this id, or it was not delivered to the group.
    #[error("unresolvable transactionId: no such message in what was handed out")]
    Unresolvable,
    /// A failure was reported for a message that the cursor has passed.
    #[error("already committed: the cursor has passed this message")]
    Committed,
    /// The store cannot be reached.
    #[error("ack flush failed; lease will expire and redeliver")]
    Unavailable,
}

/// A lease extension.
#[derive(Clone, Debug)]
pub struct ExtendRequest {
    /// The tenant.
    pub tenant: TenantId,
    /// The lease. `None` for text that is not a UUID.
    pub lease: Option<LeaseId>,
    /// The new duration in seconds from now. A lease is never shortened, so 0 only asks for its end.
    pub seconds: u64,
    /// The lease's group and its queues need Read.
    pub clearance: Clearance,
}

/// The result of an extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extended {
    /// Number of partitions whose lease was extended.
    pub renewed: u32,
    /// The earliest expiry among them, in microseconds since 1970.
    pub until_us: Option<i64>,
}

/// A fetch.
#[derive(Debug, Default)]
pub struct FetchRequest {
    /// The tenant.
    pub tenant: TenantId,
    /// What to read.
    pub entries: Vec<FetchEntry>,
    /// Maximum size in bytes of all entries together.
    pub max_bytes: u64,
    /// How long to wait for `min_bytes`, in milliseconds. 0 does not wait.
    pub max_wait_ms: u64,
    /// The payload size in bytes that ends the wait.
    pub min_bytes: u64,
    /// Whether a partition without a row is empty, rather than unknown.
    pub missing_is_empty: bool,
    /// Whether it counts as no delivery.
    pub is_peek: bool,
    /// A queue that has another id than the one in here is unknown.
    pub queue_ids: QueueIds,
}

/// A position to read from.
#[derive(Debug)]
pub struct FetchEntry {
    /// The queue.
    pub queue: Arc<str>,
    /// The partition.
    pub partition: Arc<str>,
    /// The first offset to read.
    pub offset: u64,
    /// Maximum size in bytes of this entry, already clamped.
    pub max_bytes: u64,
}

/// The result of one entry of a fetch. Results are in the order of the entries.
#[derive(Clone, Debug, Default)]
pub struct Fetched {
    /// The error, if there is one.
    pub error: Option<FetchError>,
    /// Whether it has no messages because the next segment is damaged. Unlike an error, that ends no wait: a reader can only
    /// ask again, and would do so without a pause.
    pub is_at_damage: bool,
    /// The partition's id, if it has a row.
    pub partition: Option<PartitionId>,
    /// The queue's [option](crate::options::TopicOptions::plain_payloads) for Kafka's records.
    pub plain_payloads: bool,
    /// The partition's number, which is part of its message ids.
    pub number: u64,
    /// The messages.
    pub slices: Vec<Slice>,
    /// Where the messages end that readers get: the offset of the next message, unless Kafka's transactions are in the way.
    pub high_watermark: u64,
    /// Where the reader goes on. No messages lie between those that it has got and this offset.
    pub next: u64,
    /// The offsets that the partition has.
    pub watermarks: Watermarks,
}

/// An error of one entry of a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchError {
    /// No such queue or partition.
    Unknown,
    /// The offset is below the log start or above the high watermark.
    OutOfRange,
}

/// The result for one message of a push.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pushed {
    /// Stored.
    Queued {
        /// Its offset.
        offset: u64,
        /// Its timestamp.
        stamp_us: i64,
    },
    /// Its transaction id is known already.
    Duplicate {
        /// The original's.
        offset: u64,
        /// The original's.
        stamp_us: i64,
    },
}

/// The result for one part of a push.
#[derive(Clone, Debug, Default)]
pub struct PushPartResult {
    /// The partition's number, which is part of its message ids.
    pub number: u64,
    /// The results for its messages, in order. There are none if the queue that it [demands](PushPart::queue_id) is gone.
    pub messages: Vec<Pushed>,
    /// The originals of its duplicates that timers have appended: their offsets in order, each with its message id.
    pub own_ids: Vec<(u64, Uuid)>,
    /// Where its messages have gone.
    pub routing: crate::kafka::routing::Routing,
}

impl PushPartResult {
    /// The id of the message that one of its results names.
    #[must_use]
    pub fn message_id(&self, offset: u64, stamp_us: i64) -> Uuid {
        match self.own_ids.binary_search_by_key(&offset, |(offset, _)| *offset) {
            Ok(at) => self.own_ids[at].1,
            Err(_) => message_id(self.number, offset, stamp_us),
        }
    }
}

/// The answer to a [`Request`].
#[derive(Debug)]
pub enum Answer {
    /// To a push: the results for its parts, in order.
    Pushed(Vec<PushPartResult>),
    /// To a pop.
    Popped(Popped),
    /// To acks, in order.
    Acked(Vec<Acked>),
    /// To a transaction.
    Transaction(TransactionOutcome),
    /// To a read of timers.
    Timers(Box<TimersFound>),
    /// To an extension.
    Extended(Extended),
    /// To a fetch: the results for its entries, in order.
    Fetched(Vec<Fetched>),
    /// To a produce request: the results for its parts, in order.
    Produced(Vec<Result<BatchOffsets, PartitionError>>),
    /// To a request for room, if there is enough. Otherwise it fails with [`Failure::QueueFull`].
    Room,
    /// To a consume request: the results for its entries, in order.
    Consumed(Vec<Result<PartitionBatches, PartitionError>>),
    /// To a member of a share group.
    Shared(ShareAnswer),
    /// To a request for a topic. `None` if there is no such queue.
    Topic(Option<Box<TopicUpdate>>),
    /// To a request for a topic with a tag.
    TopicChanges(Box<TopicChanges>),
    /// To a request for a queue's row. `None` if there is no such queue.
    Queue(Option<Box<QueueRow>>),
    /// To the creation of a topic: its id, or `None` if the queue existed.
    TopicCreated(Option<QueueId>),
    /// To the creation of partitions: the id of each, unless its topic is gone.
    PartitionsCreated(Vec<Option<PartitionId>>),
    /// To a job for Kafka's groups.
    KafkaGroups(GroupOutcome),
    /// To a request about Kafka's transactions.
    KafkaTransaction(Box<TransactionAnswer>),
    /// To a configuration.
    Configured(QueueRow),
    /// To a deletion: whether the queue existed.
    Deleted(bool),
    /// To a deletion of messages: the starts of those of its partitions that exist, in order.
    RecordsDeleted(Vec<StartChange>),
    /// To a change of a group.
    GroupChanged(GroupChanged),
    /// To a revocation.
    Revoked(Revoked),
    /// To a trace: its id.
    Traced(Uuid),
    /// The request failed. Nothing, or not everything, was done.
    Failed(Failure),
}

impl Answer {
    /// Whether it is certain that a write was refused, and that nothing of it was stored.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        match self {
            Self::Failed(failure) => !matches!(failure, Failure::Unavailable(_) | Failure::UnencodableName(_)),
            Self::Transaction(outcome) => matches!(outcome, TransactionOutcome::RolledBack(_)),
            Self::Pushed(parts) => parts.iter().all(|part| part.messages.is_empty()),
            Self::Produced(batches) => batches.iter().all(|it| it.is_err() && *it != Err(PartitionError::InDoubt)),
            _ => false,
        }
    }
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The store cannot be reached, or failed. The messages of a push may still have been stored. Retrying with
    /// transaction ids is safe.
    #[error("the store is unavailable: {0}")]
    Unavailable(Box<str>),
    /// Too many requests are waiting for the store.
    #[error("too many requests are waiting for the store")]
    Overloaded,
    /// Other answers hold the memory that this one needs. Nothing was done.
    #[error("other answers hold all of QUEEN_HTTP_MAX_UNSENT_BYTES; nothing was done, try again")]
    NoRoom,
    /// The request names more partitions than there is ever room for. Nothing was done.
    #[error(
        "the request names {partitions} partitions, and {max} fit into memory at once; send fewer, or raise QUEEN_LOG_CACHE_BYTES"
    )]
    TooWide {
        /// How many it names.
        partitions: usize,
        /// How many it may name.
        max: usize,
    },
    /// The consumer group has Kafka members, which would not notice a pop or a seek.
    #[error("the consumer group has live Kafka members: stop them first, or pop with takeover=true")]
    KafkaMembers,
    /// The encoding of the database lacks a character of a name. Nothing was written under that name.
    #[error("{0}")]
    UnencodableName(Box<str>),
    /// The client lacks a right that its [`Clearance`] was asked for. Nothing was done.
    #[error("Insufficient permissions: {0}")]
    Forbidden(Box<str>),
    /// A push would exceed a queue's `maxSize`. Nothing was done.
    #[error("{0}")]
    QueueFull(Box<FullQueue>),
}

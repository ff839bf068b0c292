//! The types of the engine's interface: what callers pass in and get back.

use std::num::NonZeroU32;

use queen_ids::TenantId;
pub use queen_ids::{AckOutcome, AckStatus};
use queen_sla::Target;

/// A tenant's limits in one engine. `u64::MAX` means no limit.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub struct TenantLimit {
    /// Payload bytes of messages that count towards bounds.
    pub bytes: u64,
    /// Queues, declared or not.
    pub queues: u64,
}

/// What a tenant uses of its limits in one engine.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub struct TenantUsage {
    /// Payload bytes of messages that count towards bounds, as in [`Stats::payload_bytes`].
    pub bytes: u64,
    /// Queues, declared or not.
    pub queues: u64,
}

/// An engine's configuration: its limits, and the defaults of its queues.
#[derive(Copy, Clone, Debug)]
pub struct EngineConfig {
    /// Identifies this run of the engine in message ids. An ack with an id of another epoch is `stale`.
    pub boot_epoch: u64,
    /// Payload bytes that a queue may hold: the default, and the maximum for declarations.
    pub queue_max_bytes: u64,
    /// Messages that a queue may hold: the default, and the maximum for declarations.
    pub queue_max_length: u64,
    /// The maximum number of payload bytes that one pop returns. The first message is returned whatever its size.
    pub answer_max_bytes: u64,
    /// How long a delivered message stays leased by default.
    pub lease_ms: u64,
    /// How many times a message is delivered to a group by default before it is dropped.
    pub retry_limit: u32,
    /// How long an implicit queue may be empty and unpolled before it is removed.
    pub implicit_idle_ms: u64,
    /// How long a group may be unpolled and without leases before it is removed. 0 keeps it forever.
    pub group_idle_ms: u64,
    /// Whether the groups of declared queues are kept forever, whatever `group_idle_ms` is.
    pub keeps_declared_groups: bool,
    /// The maximum number of partitions of one queue. Only those that hold messages or parked pops count.
    pub max_partitions_per_queue: u32,
    /// The maximum number of consumer groups of one queue. More than 65,535 means 65,535.
    pub max_groups_per_queue: u32,
}

/// What a full queue does with a push.
#[derive(Copy, Clone, Eq, PartialEq, Debug, Default)]
pub enum Policy {
    /// The push is refused whole.
    #[default]
    Reject,
    /// The push is accepted and the oldest messages are dropped.
    DropOldest,
}

/// How long a waiting pop collects messages once the first one is available.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub struct Window {
    /// Milliseconds from the first message. The pop's own timeout ends the window early.
    pub ms: u64,
    /// The number of messages that ends the window early.
    pub count: u32,
}

/// The options of a declaration, as the client sent them. `None` and 0 both mean the default.
#[derive(Copy, Clone, Eq, PartialEq, Debug, Default)]
pub struct QueueOptions {
    /// Payload bytes that the queue may hold.
    pub max_bytes: Option<u64>,
    /// Messages that the queue may hold.
    pub max_length: Option<u64>,
    /// What a full queue does.
    pub policy: Policy,
    /// Age at which a message is dropped, consumed or not; none by default.
    pub ttl_ms: Option<u64>,
    /// How long a delivered message stays leased.
    pub lease_ms: Option<u64>,
    /// Deliveries to one group before a message is dropped for that group.
    pub retry_limit: Option<u32>,
    /// The window buffer; none by default.
    pub window: Option<Window>,
    /// The target for its deliveries.
    pub sla: Option<Target>,
    /// Whether the queue should have [parts](crate::Part). The engine only keeps this.
    pub is_sharded: bool,
}

/// A queue's effective options: defaults are filled in, and values are clamped to the node's maximums.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub struct Limits {
    /// Payload bytes that the queue may hold.
    pub max_bytes: u64,
    /// Messages that the queue may hold.
    pub max_length: u64,
    /// What a full queue does.
    pub policy: Policy,
    /// Age at which a message is dropped.
    pub ttl_ms: Option<u64>,
    /// How long a delivered message stays leased.
    pub lease_ms: u64,
    /// Deliveries to one group before a message is dropped for that group.
    pub retry_limit: u32,
    /// The window buffer.
    pub window: Option<Window>,
    /// The target for its deliveries.
    pub sla: Option<Target>,
    /// Whether it is declared as sharded.
    pub is_sharded: bool,
}

impl Limits {
    /// The options of a queue without a declaration.
    pub fn implicit(config: &EngineConfig) -> Self {
        Self::in_force(config, &QueueOptions::default())
    }

    /// The effective options of a declaration under the node's maximums.
    pub fn in_force(config: &EngineConfig, options: &QueueOptions) -> Self {
        let clamp = |requested: Option<u64>, max: u64| match requested {
            None | Some(0) => max,
            Some(requested) => requested.min(max),
        };
        Self {
            max_bytes: clamp(options.max_bytes, config.queue_max_bytes),
            max_length: clamp(options.max_length, config.queue_max_length),
            policy: options.policy,
            ttl_ms: options.ttl_ms.filter(|&ms| ms > 0),
            lease_ms: options.lease_ms.filter(|&ms| ms > 0).unwrap_or(config.lease_ms),
            retry_limit: options.retry_limit.filter(|&n| n > 0).unwrap_or(config.retry_limit),
            window: options.window.filter(|window| window.ms > 0 && window.count > 0),
            sla: options.sla,
            is_sharded: options.is_sharded,
        }
    }
}

/// The caller's id for a parked pop or an open inbox. Opaque to the engine.
#[derive(Copy, Clone, Eq, PartialEq, Hash, Debug)]
pub struct WaiterId(
    /// Chosen by the caller.
    pub u64,
);

/// The engine's id for a parked pop. [`Engine::cancel`](crate::Engine::cancel) takes it.
#[derive(Copy, Clone, Eq, PartialEq, Hash, Debug)]
pub struct ParkId {
    pub(crate) index: u32,
    pub(crate) generation: u32,
}

/// How a reply addresses its inbox.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub enum InboxAddress<'a> {
    /// By the id that the broker put into the name that it generated.
    GeneratedName(crate::InboxId),
    /// By the name that the requester chose.
    Chosen(&'a str),
}

/// Another request is already waiting at an inbox of this name. Use a different name for each request.
#[derive(Copy, Clone, Eq, PartialEq, Debug, thiserror::Error)]
#[error("another request is already waiting at this inbox; use a different name for each request")]
pub struct InboxInUse;

/// A pop request.
#[derive(Copy, Clone, Debug)]
pub struct Pop<'a> {
    /// The queue's tenant.
    pub tenant: TenantId,
    /// The queue's name.
    pub queue: &'a str,
    /// The partition to take from. `None` takes from all partitions, oldest message first.
    pub partition: Option<&'a str>,
    /// The consumer group. `None` is queue mode, the group [`QUEUE_MODE`].
    pub group: Option<&'a str>,
    /// The maximum number of messages to take, at least 1.
    pub batch: u32,
    /// The most bytes of their payloads, if the client has a quota. One message may have more.
    pub bytes_max: Option<NonZeroU32>,
    /// Consumes the messages at delivery instead of leasing them.
    pub auto_ack: bool,
    /// How long to wait when no message is available. 0 does not wait.
    pub wait_ms: u64,
}

/// The name of the group that all pops without a group share, as depth reads show it.
pub const QUEUE_MODE: &str = "__QUEUE_MODE__";

/// The outcome of a pop.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub enum Popped {
    /// The sink was called with at least one message.
    Delivered,
    /// No message was available and the pop did not wait. The sink was not called.
    Empty,
    /// The pop waits. The sink is called later: with messages, or with none at the timeout.
    Parked(ParkId),
}

/// The outcome of a [look](crate::Engine::look).
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub enum Looked {
    /// A pop would get a message.
    Available {
        /// The time of its push, on the engine's clock.
        pushed_us: i64,
    },
    /// It would not, and the look did not wait.
    Empty,
    /// The sink was called to wake it, because its window is full.
    Woken,
    /// The look waits. The sink is called later: to wake it, or with an empty delivery if it ends otherwise.
    Parked(ParkId),
}

/// Why a push was refused.
#[derive(Copy, Clone, Eq, PartialEq, Debug, thiserror::Error)]
pub enum PushError {
    /// The queue is full and its policy is `reject`. Push again when its consumers have caught up.
    #[error("the queue is full")]
    QueueFull,
    /// The push does not fit into a sharded queue before [waiting pops](crate::WokenPops) have been served. Try again
    /// shortly, or insist with [`Engine::push_overdue`](crate::Engine::push_overdue).
    #[error("the queue is full until its waiting pops are served")]
    PopsUnderWay,
    /// A single message is larger than the queue may be. Split it.
    #[error("a message is larger than the queue's maxBytes")]
    MessageTooLarge,
    /// The push would exceed the tenant's limit of payload bytes. Push again when its consumers have caught up.
    #[error("the tenant's limit of bytes in ephemeral queues would be exceeded")]
    TenantBytes,
    /// The push would exceed the tenant's limit of queues.
    #[error("the tenant has reached its limit of ephemeral queues")]
    TenantQueues,
    /// The shard's share of the node's memory is used up. Raise the share or push later.
    #[error("the node's memory for ephemeral queues is used up (QUEEN_EPHEMERAL_MAX_BYTES)")]
    NodeMemory,
    /// The push would exceed the node's limit of queues.
    #[error("the node has reached its limit of ephemeral queues")]
    QueueLimit,
    /// The push would exceed the queue's limit of partitions.
    #[error("the queue has reached its limit of partitions")]
    PartitionLimit,
    /// The call fails fast, and nobody would take it.
    #[error("the queue has no worker")]
    NoWorker,
}

/// Why a pop was refused.
#[derive(Copy, Clone, Eq, PartialEq, Debug, thiserror::Error)]
pub enum PopError {
    /// The pop would exceed the tenant's limit of queues.
    #[error("the tenant has reached its limit of ephemeral queues")]
    TenantQueues,
    /// The pop would exceed the node's limit of queues.
    #[error("the node has reached its limit of ephemeral queues")]
    QueueLimit,
    /// The pop would wait on a new partition and exceed the queue's limit of partitions.
    #[error("the queue has reached its limit of partitions")]
    PartitionLimit,
    /// The pop would exceed the queue's limit of consumer groups.
    #[error("the queue has reached its limit of consumer groups")]
    GroupLimit,
}

/// Why a declaration was refused.
#[derive(Copy, Clone, Eq, PartialEq, Debug, thiserror::Error)]
pub enum ConfigureError {
    /// The declaration would exceed the tenant's limit of queues.
    #[error("the tenant has reached its limit of ephemeral queues")]
    TenantQueues,
    /// The declaration would exceed the node's limit of queues.
    #[error("the node has reached its limit of ephemeral queues")]
    QueueLimit,
}

/// The outcome of a delete.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub struct Deleted {
    /// The queue existed.
    pub deleted: bool,
    /// The queue had a declaration.
    pub declared: bool,
}

/// Dropped messages, by cause.
#[derive(Copy, Clone, Eq, PartialEq, Debug, Default)]
pub struct Drops {
    /// For `maxLength` or `maxBytes`, under `dropOldest`.
    pub bounds: u64,
    /// At their TTL, or because their call has ended.
    pub ttl: u64,
    /// At the retry limit, counted once for each group that used up its attempts.
    pub retry: u64,
}

/// One queue of the listing. Its numbers are kept in counters, so a listing reads no messages.
#[derive(Copy, Clone, Debug)]
pub struct QueueRow<'a> {
    /// The queue's name.
    pub queue: &'a str,
    /// Whether the queue has a declaration.
    pub declared: bool,
    /// Messages that at least one group has not consumed. Without groups, all messages.
    pub depth: u64,
    /// Their payload bytes.
    pub bytes: u64,
    /// Partitions that hold messages or parked pops.
    pub partitions: u64,
    /// Consumer groups.
    pub groups: u64,
    /// Messages that the queue has dropped.
    pub drops: Drops,
    /// The effective options.
    pub limits: Limits,
}

/// The depth of one queue.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Depth {
    /// Whether the queue has a declaration.
    pub declared: bool,
    /// Messages pending for the requested group, or for any group if none was requested.
    pub pending: u64,
    /// Partitions with pending messages.
    pub partitions_pending: u64,
    /// Their payload bytes.
    pub bytes: u64,
    /// Partitions that hold messages or parked pops, in no particular order.
    pub partitions: Vec<PartitionDepth>,
    /// Every group, in the order of their slots.
    pub groups: Vec<GroupDepth>,
}

/// One partition of a queue's depth.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PartitionDepth {
    /// The partition's name.
    pub partition: String,
    /// Messages pending.
    pub pending: u64,
    /// Their payload bytes.
    pub bytes: u64,
}

/// One group of a queue's depth.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct GroupDepth {
    /// The group's name.
    pub group: String,
    /// Messages the group has not consumed, leased ones included.
    pub pending: u64,
    /// Messages that were dropped before the group had consumed them: for bounds, at their TTL or at the retry limit.
    pub skipped: u64,
}

/// Totals since the engine was created, and gauges of what it holds now.
#[derive(Copy, Clone, Debug, Default, Eq, PartialEq)]
pub struct Stats {
    /// Messages pushed, including those that `dropOldest` dropped within the same push.
    pub pushed: u64,
    /// Messages delivered, including redeliveries.
    pub popped: u64,
    /// Leases completed by an ack.
    pub acked: u64,
    /// Messages dropped.
    pub dropped: Drops,
    /// Messages pushed to inboxes that no longer existed.
    pub late_replies: u64,
    /// Messages that count towards bounds.
    pub messages: u64,
    /// Their payload bytes.
    pub payload_bytes: u64,
    /// Memory in use, as the memory limit counts it; see [`Engine::memory_bytes`](crate::Engine::memory_bytes).
    pub memory_bytes: u64,
    /// Queues.
    pub queues: u64,
    /// Queues with a declaration.
    pub declared: u64,
    /// Partitions that hold messages or parked pops.
    pub partitions: u64,
    /// Consumer groups.
    pub groups: u64,
    /// Parked pops.
    pub parked: u64,
    /// Open inboxes.
    pub inboxes: u64,
    /// Leased messages.
    pub leases: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_and_none_mean_the_default_and_values_are_clamped() {
        let config = EngineConfig {
            boot_epoch: 1,
            queue_max_bytes: 100,
            queue_max_length: 10,
            answer_max_bytes: u64::MAX,
            lease_ms: 30,
            retry_limit: 5,
            implicit_idle_ms: 300,
            group_idle_ms: 0,
            keeps_declared_groups: false,
            max_partitions_per_queue: 4,
            max_groups_per_queue: 4,
        };
        let options = QueueOptions {
            max_bytes: Some(1000),
            max_length: Some(0),
            ttl_ms: Some(0),
            lease_ms: Some(7),
            window: Some(Window { ms: 0, count: 3 }),
            ..QueueOptions::default()
        };
        let limits = Limits::in_force(&config, &options);
        assert_eq!((limits.max_bytes, limits.max_length, limits.lease_ms), (100, 10, 7));
        assert_eq!((limits.ttl_ms, limits.retry_limit, limits.window), (None, 5, None));
    }
}

//! The in-memory queue engine: pure rules, no I/O, no clock, no runtime.
//!
//! [`Engine`] is a state machine. Each call takes the current time and returns a value. Messages that a call makes
//! available to a parked pop are delivered within the same call, through a [`Sink`], so no wake-up can be lost.
//! Sockets, timers and threads belong to the caller: it calls [`Engine::advance`] when [`Engine::next_deadline_ms`] is
//! reached.
//!
//! A partition moves to another node's engine as a [`PartitionSnapshot`]: [`Engine::take_out`] makes this snapshot and
//! [`Engine::put_in`] adopts it. The caller transfers it, and makes sure that it is adopted only once.
//!
//! ```
//! use queen_ephemeral::{Delivery, Engine, EngineConfig, Pop, Popped, Sink, WaiterId};
//! use queen_ids::TenantId;
//!
//! struct Print;
//! impl Sink for Print {
//!     fn deliver(&mut self, _waiter: WaiterId, delivery: Delivery<'_>) {
//!         for message in delivery.messages() {
//!             assert_eq!((message.partition, message.payload), ("Default", &b"42"[..]));
//!         }
//!     }
//! }
//!
//! let mut engine = Engine::new(EngineConfig {
//!     boot_epoch: 1, queue_max_bytes: 1 << 24, queue_max_length: 10_000,
//!     answer_max_bytes: 1 << 24, lease_ms: 30_000, retry_limit: 5, implicit_idle_ms: 300_000, group_idle_ms: 0,
//!     keeps_declared_groups: false,
//!     max_partitions_per_queue: 1000, max_groups_per_queue: 1000,
//! });
//! let tenant = TenantId::DEFAULT;
//! engine.push(0, tenant, "jobs", "Default", [&b"42"[..]].into_iter(), &mut Print)?;
//! let pop = Pop {
//!     tenant, queue: "jobs", partition: None, group: None, batch: 1, bytes_max: None, auto_ack: true, wait_ms: 0,
//! };
//! assert_eq!(engine.pop(0, &pop, WaiterId(7), &mut Print)?, Popped::Delivered);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod delivery;
mod engine;
pub mod id;
pub mod inbox;
mod index;
mod leases;
mod paged;
mod parcel;
mod part;
mod partition;
mod payload;
mod queue;
pub mod search;
mod sequence;
mod slab;
mod tenants;
mod types;
mod waiters;
mod wheel;

pub use delivery::{Claim, Delivery, DetachedDelivery, Message, Sink};
pub use engine::{
    BacklogScan, CountedQueue, DepthScan, DetachedPartition, Engine, GROUP_BYTES, INBOX_BYTES, LEASE_BYTES,
    MESSAGE_BYTES, MeterScan, Notice, NoticeKind, PARKED_BYTES, PARTITION_BYTES, PartitionRow, PassedCall, PutInError,
    PutInLimits, QUEUE_BYTES, ScanPosition, UnparkedPop, Waiting,
};
pub use id::MessageId;
pub use inbox::InboxId;
pub use parcel::{GroupPosition, MalformedSnapshot, PartitionSnapshot, Redelivery, SnapshotBuilder, SnapshotMessage};
pub use part::{Part, WokenPops};
pub use payload::{Request, SharedPayloads, reply_to_bytes};
pub use queue::GroupDrain;
pub use types::{
    AckOutcome, AckStatus, ConfigureError, Deleted, Depth, Drops, EngineConfig, GroupDepth, InboxAddress, InboxInUse,
    Limits, Looked, ParkId, PartitionDepth, Policy, Pop, PopError, Popped, PushError, QUEUE_MODE, QueueOptions,
    QueueRow, Stats, TenantLimit, TenantUsage, WaiterId, Window,
};

/// Milliseconds since boot, on the caller's monotonic clock.
pub type Millis = u64;

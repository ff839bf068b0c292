//! The engine: every queue of one shard, and the records that span queues.
//!
//! There is a file for each kind of call: [`push`] (with [`trim`]), [`pop`] (with [`serve`] for parked pops),
//! [`claims`] (written and lost answers, acks), [`inboxes`] (one-time inboxes of requests), [`admin`] (configure,
//! reset, delete), [`take_out`] and [`put_in`] (a partition moves to another engine), [`parts`] (of sharded queues),
//! [`tenants`] (their limits), [`deadlines`], [`workers`] and [`notices`] (of calls),
//! [`time`] (timers), [`read`] (depth, listing, statistics). This file creates and removes the records that they share,
//! and keeps the totals. [`idle`] keeps the lists of idle queues, and [`backlog_scan`] finds those with the oldest messages.

mod admin;
mod backlog_scan;
#[cfg(any(test, feature = "invariants"))]
mod check;
mod claims;
mod compact;
mod deadlines;
mod drain;
mod groups;
mod idle;
mod inboxes;
mod messages;
mod meters;
mod notices;
mod overload;
mod parts;
mod pass;
mod pop;
mod push;
mod put_in;
mod read;
mod remains;
mod serve;
mod take_out;
mod tenants;
mod time;
mod trim;
mod waits;
mod workers;

#[cfg(test)]
mod tests;

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashTable};
use queen_ids::TenantId;

use self::backlog_scan::FilledQueues;
pub use self::backlog_scan::{BacklogScan, CountedQueue, Waiting};
use self::deadlines::Deadlines;
use self::inboxes::Inboxes;
pub use self::meters::MeterScan;
use self::meters::MeteredQueues;
use self::notices::Notices;
pub use self::notices::{Notice, NoticeKind};
pub use self::pass::PassedCall;
pub use self::put_in::{PutInError, PutInLimits};
pub use self::read::DepthScan;
pub use self::take_out::{DetachedPartition, PartitionRow, ScanPosition, UnparkedPop};
pub(crate) use self::workers::Workers;
use crate::Millis;
use crate::delivery::{ClaimData, DeliveryEntry};
use crate::leases::Leases;
use crate::partition::{List, Partition};
use crate::queue::{Contents, Queue};
use crate::sequence::Sequences;
use crate::slab::{NONE, Slab};
use crate::tenants::Tenants;
use crate::types::{Drops, EngineConfig, Limits};
use crate::waiters::Waiters;
use crate::wheel::Wheel;

/// What a message adds to [`Engine::memory_bytes`], besides its payload.
pub const MESSAGE_BYTES: u64 = 48;
/// What a queue adds to [`Engine::memory_bytes`].
pub const QUEUE_BYTES: u64 = 256;
/// What a partition adds. A partition exists while it holds messages or parked pops.
pub const PARTITION_BYTES: u64 = 256;
/// What a consumer group adds.
pub const GROUP_BYTES: u64 = 128;
/// What a leased message adds.
pub const LEASE_BYTES: u64 = 64;
/// What a parked pop adds.
pub const PARKED_BYTES: u64 = 128;
/// What an open inbox adds, besides its name if the requester chose it.
pub const INBOX_BYTES: u64 = 128;

/// The maximum number of claims whose allocations are kept for reuse. More are in flight only while as many answers are
/// being written.
const SPARE_CLAIMS: usize = 1024;

/// What the work on a message or a partition takes of the budget.
const MESSAGE_WORK_BYTES: usize = queen_coop::UNIT_BYTES / 4;

/// From this many partitions on, a queue keeps them in order of age, so that a new group need not look at all.
const ORDERED_FROM_PARTITIONS: u32 = 512;

/// A timer of the state wheel. Except for the last three, it is cancelled when its record is removed.
#[derive(Copy, Clone)]
enum StateTimer {
    /// The oldest lease of a cursor expires.
    Lease { queue: u32, partition: u32, group: u16 },
    /// The oldest message of a partition reaches its TTL.
    Ttl { queue: u32, partition: u32 },
    /// A call with a deadline ends.
    Deadline(u32),
    /// A group of the queue may have gone unpolled for too long.
    Groups { queue: u32 },
    /// A parked pop was cancelled while its window held others back. They could not be served then, because there was
    /// no sink.
    Serve { queue: u32 },
    /// The timers of the queue's partitions from this place on are still those of its earlier options.
    Rearm { queue: u32, from: u32 },
    /// The compaction of the queue's payloads goes on.
    Compact { queue: u32 },
}

/// A timer of the wait wheel, with the index of what waits.
#[derive(Copy, Clone)]
enum WaitTimer {
    /// A parked pop's window or timeout ends.
    Pop(u32),
    /// An inbox's timeout ends.
    Inbox(u32),
}

/// The queues of one shard. See the crate's documentation.
pub struct Engine {
    config: EngineConfig,
    implicit: Limits,
    hasher: DefaultHashBuilder,
    /// Divided by hash, so that a resize is short. One in steps needs a second table, which would not fit into [`QUEUE_BYTES`].
    names: Vec<HashTable<u32>>,
    queues: Slab<Queue>,
    tenants: Tenants,
    leases: Leases,
    waiters: Waiters,
    inboxes: Inboxes,
    deadlines: Deadlines,
    notices: Notices,
    long_waits: waits::LongWaits,
    /// Before that, no queue counts as without a worker.
    workers_known_from_ms: Millis,
    state_timers: Wheel<StateTimer>,
    wait_timers: Wheel<WaitTimer>,
    /// Idle queues, longest idle first.
    idle: List,
    filled: FilledQueues,
    metered: MeteredQueues,
    remains: remains::Remains,
    /// The partitions that had messages for more parked pops than one call serves.
    unserved: Vec<time::ServeTarget>,
    /// See [`Engine::gather_calls`].
    gathers_calls: bool,
    now_ms: Millis,
    /// The same, as precisely as the caller has said.
    now_us: u64,
    sequences: Sequences,
    group_uids: u32,
    memory_limit: u64,
    queue_limit: u64,
    memory: u64,
    totals: Totals,
    /// The messages of the current delivery. Kept to reuse the allocation.
    entries: Vec<DeliveryEntry>,
    #[expect(clippy::vec_box, reason = "claims are boxed so that they cross a lane as one word")]
    spare_claims: Vec<Box<ClaimData>>,
}

/// The numbers of [`Stats`](crate::Stats) that are counted, not computed.
#[derive(Default)]
struct Totals {
    pushed: u64,
    popped: u64,
    acked: u64,
    dropped: Drops,
    late_replies: u64,
    messages: u64,
    payload_bytes: u64,
    declared: u64,
    /// Parts of sharded queues, and those of them that are not the first.
    parts: u64,
    further_parts: u64,
    partitions: u64,
    groups: u64,
}

impl Engine {
    /// An engine without queues. Memory and the number of queues are not limited yet.
    pub fn new(config: EngineConfig) -> Self {
        let hasher = DefaultHashBuilder::default();
        Self {
            config,
            implicit: Limits::implicit(&config),
            names: vec![HashTable::new(); NAME_TABLES],
            queues: Slab::new(),
            tenants: Tenants::new(hasher.clone()),
            leases: Leases::new(hasher.clone()),
            inboxes: Inboxes::new(hasher.hash_one(config.boot_epoch)),
            hasher,
            waiters: Waiters::new(),
            deadlines: Deadlines::new(),
            notices: Notices::default(),
            workers_known_from_ms: 0,
            state_timers: Wheel::new(),
            wait_timers: Wheel::new(),
            idle: List::EMPTY,
            filled: FilledQueues::new(),
            long_waits: waits::LongWaits::default(),
            metered: MeteredQueues::default(),
            remains: remains::Remains::default(),
            unserved: Vec::new(),
            gathers_calls: false,
            now_ms: 0,
            now_us: 0,
            sequences: Sequences::new(),
            group_uids: 0,
            memory_limit: u64::MAX,
            queue_limit: u64::MAX,
            memory: 0,
            totals: Totals::default(),
            entries: Vec::new(),
            spare_claims: Vec::new(),
        }
    }

    /// Sets the memory limit: what [`Engine::memory_bytes`] may reach by pushes. It is the shard's share of the node's
    /// budget, which the shard raises in chunks.
    pub const fn set_memory_limit(&mut self, bytes: u64) {
        self.memory_limit = bytes;
    }

    /// The memory in use: payload bytes, plus the constants of this crate for messages, queues, partitions, groups,
    /// leases, parked pops and inboxes. Payloads of autoAck messages count until their answer is written.
    pub const fn memory_bytes(&self) -> u64 {
        self.memory
    }

    /// Sets the limit of queues.
    pub const fn set_queue_limit(&mut self, queues: u64) {
        self.queue_limit = queues;
    }

    /// The number of queues. A sharded one counts where its first part is.
    pub const fn queues(&self) -> u64 {
        self.queues.len() as u64 - self.totals.further_parts
    }

    /// Sets the clock to a microsecond, from which the waits of messages count
    /// ([`Message::waited_us`](crate::Message::waited_us)). All deadlines count in milliseconds, which the calls pass.
    /// Without this, the clock stands at the beginning of each millisecond.
    pub const fn set_time_us(&mut self, now_us: u64) {
        if now_us > self.now_us {
            self.now_us = now_us;
        }
    }

    #[inline]
    fn set_time(&mut self, now_ms: Millis) {
        // A caller that has paused brings the time at which it began.
        self.now_ms = self.now_ms.max(now_ms);
        self.set_time_us(now_ms.saturating_mul(1000));
    }

    #[inline]
    fn limits(&self, queue: u32) -> &Limits {
        self.queues[queue].declared.as_ref().map_or(&self.implicit, |declared| &declared.limits)
    }

    // Names.

    fn queue_hash(&self, tenant: TenantId, name: &str) -> u64 {
        self.hasher.hash_one((tenant.0, name))
    }

    /// The hash function for partition names. It borrows nothing from the engine.
    fn partition_hash(&self) -> impl Fn(&str) -> u64 + use<> {
        let hasher = self.hasher.clone();
        move |name| hasher.hash_one(name)
    }

    fn find(&self, tenant: TenantId, name: &str) -> Option<u32> {
        let hash = self.queue_hash(tenant, name);
        let same = |&index: &u32| {
            let queue = &self.queues[index];
            queue.name() == name && self.tenants.id(queue.tenant) == tenant
        };
        self.names[table_of(hash)].find(hash, same).copied()
    }

    fn find_partition(&self, queue: u32, name: &str) -> Option<u32> {
        self.queues[queue].contents.as_ref()?.find(self.partition_hash(), name)
    }

    // Queues.

    fn create_queue(&mut self, tenant: TenantId, name: &str) -> u32 {
        let index = self.queues.insert(Queue::new(self.tenants.add_queue(tenant), name));
        let (queues, tenants, hasher) = (&self.queues, &self.tenants, &self.hasher);
        let hash = |index: &u32| hash_of(hasher, tenants, &queues[*index]);
        let of_new = hash(&index);
        self.names[table_of(of_new)].insert_unique(of_new, index, hash);
        self.memory += QUEUE_BYTES;
        index
    }

    /// Removes a queue without contents and parked pops.
    fn remove_queue(&mut self, queue: u32) {
        self.unlink_idle(queue);
        self.remove_meter(queue);
        let record = &self.queues[queue];
        debug_assert!(record.contents.is_none() && record.parked == 0, "the queue is in use");
        let hash = hash_of(&self.hasher, &self.tenants, record);
        self.names[table_of(hash)].find_entry(hash, |&other| other == queue).expect("an indexed queue").remove();
        let record = self.queues.remove(queue);
        self.tenants.remove_queue(record.tenant);
        if record.group_timer != NONE {
            self.state_timers.cancel(record.group_timer);
        }
        let groups = u64::from(record.group_count);
        self.totals.groups -= groups;
        self.totals.declared -= u64::from(record.declared.is_some());
        self.memory -= QUEUE_BYTES + groups * GROUP_BYTES;
        // Shrink the index after a burst of queues.
        let names = &mut self.names[table_of(hash)];
        if names.capacity() > 16 && names.len() < names.capacity() / 8 {
            let (queues, tenants, hasher) = (&self.queues, &self.tenants, &self.hasher);
            names.shrink_to(names.len() * 2, |index| hash_of(hasher, tenants, &queues[*index]));
        }
    }

    // Partitions.

    fn create_partition(&mut self, queue: u32, name: &str) -> u32 {
        let hash = self.partition_hash();
        self.totals.partitions += 1;
        self.memory += PARTITION_BYTES;
        let contents = self.queues[queue].contents.get_or_insert_with(|| Box::new(Contents::new()));
        let place = contents.insert(hash, Partition::new(name));
        if contents.count >= ORDERED_FROM_PARTITIONS {
            self.ensure_age_order(queue);
        }
        place
    }

    /// Sweeps a partition and compacts its payloads where that is worth it. Removes the partition when it holds neither
    /// messages nor parked pops.
    fn tidy(&mut self, queue: u32, place: u32) {
        let record = &mut self.queues[queue];
        let Some(contents) = record.contents.as_mut() else { return };
        if contents.get(place).is_none() {
            return;
        }
        let partition = contents.partition_mut(place);
        partition.sweep();
        if !partition.ring.is_empty() || partition.waiting > 0 {
            contents.note_gaps(place);
            return self.compact_if_sparse(queue);
        }
        let hash = self.partition_hash();
        let record = &mut self.queues[queue];
        let contents = record.contents_mut();
        let partition = contents.remove(hash, place);
        if let (Some(key), Some(by_age)) = (partition.age_key, contents.by_age.as_mut()) {
            by_age.remove(&(key, place));
        }
        let drained = contents.count == 0;
        for cursor in &partition.cursors {
            debug_assert!(cursor.leased == 0 && cursor.returned.is_empty());
            if cursor.lease_timer != NONE {
                self.state_timers.cancel(cursor.lease_timer);
            }
            if let Some(key) = cursor.ready_key
                && let Some(ready) = record.group_mut(cursor.group).ready.as_mut()
            {
                ready.heads.remove(&(key, place));
            }
        }
        if drained {
            record.contents = None;
            for group in record.groups.iter_mut().flatten() {
                group.ready = None;
            }
        }
        if partition.ttl_timer != NONE {
            self.state_timers.cancel(partition.ttl_timer);
        }
        self.totals.partitions -= 1;
        self.memory -= PARTITION_BYTES;
        self.compact_if_sparse(queue);
    }
}

const NAME_TABLES: usize = 128;

/// By bits that the tables themselves do not use.
const fn table_of(hash: u64) -> usize {
    (hash >> 40) as usize % NAME_TABLES
}

/// As [`Engine::queue_hash`], for an existing queue.
fn hash_of(hasher: &DefaultHashBuilder, tenants: &Tenants, queue: &Queue) -> u64 {
    hasher.hash_one((tenants.id(queue.tenant).0, queue.name()))
}

//! Live leases as operators see them, and who holds them.

use std::{collections::BTreeMap, fmt, ops::Range, sync::Arc};

use queen_ids::TenantId;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::{
    clearance::Clearance,
    id::{LeaseId, PartitionId},
    row::Lease,
};

/// The client that has taken a lease. Only the broker that has granted the lease knows it, in memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// `http`, `kafka` or `rembus`.
    pub protocol: Box<str>,
    /// The peer of its connection.
    pub address: Option<Box<str>>,
    /// Its user, or the subject of its token.
    pub user: Option<Box<str>>,
    /// What it calls itself: Kafka's client id, or the name of a Rembus component.
    pub client: Option<Box<str>>,
}

impl Holder {
    /// A holder with its names [truncated](truncated_name).
    #[must_use]
    pub fn new(protocol: &str, address: Option<impl ToString>, user: Option<&str>, client: Option<&str>) -> Arc<Self> {
        let [user, client] = [user, client].map(|name| name.map(|name| truncated_name(name).into()));
        let address = address.map(|address| address.to_string().into());
        Arc::new(Self { protocol: protocol.into(), address, user, client })
    }
}

/// The first 255 bytes of a name that a client has chosen.
#[must_use]
pub fn truncated_name(name: &str) -> &str {
    &name[..name.floor_char_boundary(255)]
}

/// Identifies a lease, and sorts the oldest first. The id alone would not do: all claims of a share group's member have one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseKey {
    /// When it was taken. For a share group, when it was last renewed.
    pub taken_us: i64,
    /// Its id.
    pub id: LeaseId,
}

impl LeaseKey {
    /// The key of a lease on a queue that was created at this time.
    #[must_use]
    pub fn of(lease: Lease, queue_created_us: i64) -> Self {
        const CLOCK_SKEW_MAX_US: i64 = 86_400_000_000;
        // A pop's id has its time. That of a share group's member is a hash, which may look as if it had one.
        let plausible = queue_created_us - CLOCK_SKEW_MAX_US..lease.until_us.saturating_add(CLOCK_SKEW_MAX_US);
        let popped_us = lease.id.v7_ms().map(|ms| ms.cast_signed() * 1000).filter(|us| plausible.contains(us));
        let renewed_us = lease.until_us.saturating_sub(lease.length_us.unwrap_or(0));
        Self { taken_us: popped_us.unwrap_or(renewed_us), id: lease.id }
    }

    /// Its name for operators.
    #[must_use]
    pub fn handle(self) -> LeaseHandle {
        let hash = u64::from_be_bytes(*digest(&SHA256, &self.id.0).as_ref().first_chunk().expect("it has 32 bytes"));
        LeaseHandle { taken_us: self.taken_us, hash }
    }
}

/// Names a lease without revealing its id, so it is good for a release but not for an ack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseHandle {
    taken_us: i64,
    hash: u64,
}

impl LeaseHandle {
    /// Reads its text, which is 32 hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let number = u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32)?;
        Some(Self { taken_us: number as i64, hash: (number >> 64) as u64 })
    }

    /// Whether it names this lease.
    #[must_use]
    pub fn names(self, key: LeaseKey) -> bool {
        self.taken_us == key.taken_us && self == key.handle()
    }
}

impl fmt::Display for LeaseHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.hash, self.taken_us)
    }
}

/// What a lease holds of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveLease {
    /// The group.
    pub group: Arc<str>,
    /// When the first of its messages is delivered again, unless it is renewed.
    pub until_us: i64,
    /// The number of its messages.
    pub messages: u64,
    /// The number of its partitions.
    pub partition_count: u64,
    /// The first of them.
    pub partitions: Vec<LeasedPartition>,
}

/// What a lease holds of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeasedPartition {
    /// The partition's id.
    pub id: PartitionId,
    /// Its name.
    pub name: Arc<str>,
    /// From the first message to the last. With leases per message, others may lie between.
    pub offsets: Range<u64>,
    /// The number of messages.
    pub messages: u64,
}

/// Which leases of a queue to list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseFilter {
    /// The tenant.
    pub tenant: TenantId,
    /// The queue.
    pub queue: Arc<str>,
    /// Only those of this group.
    pub group: Option<Arc<str>>,
    /// Only what they hold of this partition.
    pub partition: Option<Arc<str>>,
    /// Only this lease, but with all its partitions.
    pub handle: Option<LeaseHandle>,
    /// Only those of groups with Describe.
    pub clearance: Clearance,
    /// The maximum number of leases.
    pub limit: usize,
}

/// The most partitions that a list has for one lease.
const LISTED_PARTITIONS_MAX: usize = 16;

/// The oldest leases in a range of a queue's partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeasePage {
    /// The leases.
    pub leases: BTreeMap<LeaseKey, LiveLease>,
    /// Whether younger ones were left out.
    pub more: bool,
    /// The number of the range's last partition, if others may follow.
    pub next: Option<u64>,
    /// The store's time.
    pub now_us: i64,
}

impl LeasePage {
    /// Whether [`add`](Self::add) would change nothing for this lease, because it is too young.
    #[must_use]
    pub fn leaves_out(&self, key: LeaseKey) -> bool {
        self.more && self.leases.last_key_value().is_some_and(|(last, _)| key > *last)
    }

    /// Adds a lease, or further partitions of one, within the limits of the filter.
    pub fn add(&mut self, key: LeaseKey, new: &LiveLease, filter: &LeaseFilter) {
        let partitions_max = if filter.handle.is_some() { usize::MAX } else { LISTED_PARTITIONS_MAX };
        let merge = |lease: &mut LiveLease| {
            lease.until_us = lease.until_us.min(new.until_us);
            lease.messages += new.messages;
            lease.partition_count += new.partition_count;
            lease.partitions.extend(new.partitions.iter().take(partitions_max - lease.partitions.len()).cloned());
        };
        self.leases.entry(key).and_modify(merge).or_insert_with(|| new.clone());
        if self.leases.len() > filter.limit {
            self.leases.pop_last();
            self.more = true;
        }
    }
}

/// An operator's request to end a lease. Its messages are due at once, and their delivery does not count.
#[derive(Debug)]
pub struct Revocation {
    /// The tenant.
    pub tenant: TenantId,
    /// The group.
    pub group: Arc<str>,
    /// The lease.
    pub lease: LeaseKey,
    /// Its partitions.
    pub partitions: Vec<PartitionId>,
    /// The one of them in which its first unfinished message becomes a dead letter, if any.
    pub letter_in: Option<PartitionId>,
}

/// What a [`Revocation`] has done. It counts nothing that another request has ended first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Revoked {
    /// The number of partitions in which it has ended the lease.
    pub partitions: u64,
    /// The number of offsets that the lease held there.
    pub messages: u64,
    /// The offset of the message that has become a dead letter.
    pub dead_offset: Option<u64>,
}

impl Revocation {
    /// That of a pop's lease in one partition.
    #[must_use]
    pub fn of_pop(tenant: TenantId, group: &Arc<str>, id: LeaseId, partition: PartitionId) -> Self {
        let lease = LeaseKey { taken_us: id.v7_ms().unwrap_or(0).cast_signed() * 1000, id };
        Self { tenant, group: Arc::clone(group), lease, partitions: vec![partition], letter_in: None }
    }
}

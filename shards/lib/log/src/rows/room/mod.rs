//! The memory for the rows of queues, partitions, groups and cursors. This counts them, by estimates of their sizes.
//!
//! [`eviction`] drops idle rows when they take too much. Rows that a request uses have to stay, so [`admission`] limits
//! how many partitions the running requests name.

mod admission;
mod eviction;

use queen_model::{kafka::producers::Producers, store::JobId};

use self::{admission::Admission, eviction::Clock};
use super::{GroupSlot, PartitionSlot, QueueSlot};
use crate::{Core, Feature, OpKey, Operations, groups::PAGE_ROWS};

/// The sizes of rows without their names, with their places in tables and indexes. That of a partition includes the
/// first nodes for its segments and transaction ids.
const PARTITION_BYTES: usize = 2048;
const PRODUCER_BYTES: usize = 384;
const CURSOR_BYTES: usize = 512;
const GROUP_BYTES: usize = 1024;
const QUEUE_BYTES: usize = 1024;

/// Rows may take this much beside the cache of segments in any case.
const ROOM_BYTES_MIN: usize = 4 << 20;

/// A page brings a group this many candidates, however many groups share the room.
const PAGE_CANDIDATES_MIN: usize = 16;

/// Maximum number of queues that a pop of a namespace or a task looks at in one step.
const PAGE_QUEUES_MAX: usize = 10_000;

/// A refresh brings as many changes of each kind as partitions fit, within these limits.
const CHANGES_MIN: usize = 20_000;
const CHANGES_MAX: usize = 1_000_000;

/// The views of topics may have this size in any case, which is enough for one of the greatest width.
const VIEW_BYTES_MIN: usize = 48 << 20;

/// The partitions that fetches wait on cannot be evicted. They may overfill the room by this many times its size, and
/// by this many bytes.
const AWAITED_ROOMS_MAX: usize = 3;
const AWAITED_BYTES_MAX: usize = 32 << 20;

/// A fetch may wait on this many partitions, however full the room is.
const AWAITED_MIN: usize = 16;

/// What decides when a cached row is evicted.
#[derive(Debug, Default)]
pub(crate) struct EvictionState {
    /// The oldest running operation that has used it. If a younger one loses the row, it reads it again.
    user: Option<OpKey>,
    /// How often eviction has passed it since its last use.
    idle_rounds: u8,
    /// The last job that started before it was changed. That one may still bring an older row.
    changed_by: JobId,
    /// The size that it is counted with.
    bytes: usize,
}

impl EvictionState {
    /// Keeps the row while an operation runs.
    pub(crate) fn hold<F>(&mut self, key: OpKey, ops: &Operations<F>) {
        self.idle_rounds = 0;
        if self.user.is_none_or(|user| key.serial() < user.serial()) || !self.is_held(ops) {
            self.user = Some(key);
        }
    }

    /// Notes that an operation is done with the row.
    pub(crate) fn release(&mut self, key: OpKey) {
        self.user.take_if(|user| *user == key);
    }

    pub(crate) fn note_change(&mut self, last_job: JobId) {
        (self.idle_rounds, self.changed_by) = (0, last_job);
    }

    fn is_held<F>(&self, ops: &Operations<F>) -> bool {
        self.user.and_then(|user| ops.get(user)).is_some_and(|op| !op.parked)
    }
}

/// The total size of some rows.
#[derive(Debug, Default)]
struct Total {
    bytes: usize,
    /// What was added since eviction last looked.
    grown_bytes: usize,
}

impl Total {
    fn recount(&mut self, counted: &mut usize, bytes: usize) {
        self.grown_bytes += bytes.saturating_sub(*counted);
        self.bytes = self.bytes + bytes - *counted;
        *counted = bytes;
    }
}

/// The memory for rows, and how much of it is used.
#[derive(Debug)]
pub(crate) struct RowMemory {
    bytes_max: usize,
    /// What they may take beside the cache of segments. The rest is taken from it, up to half of it.
    spare_bytes: usize,
    /// Partitions with their producers and cursors.
    partitions: Total,
    /// Queues and groups. They are only evicted beyond half of the room, because a group has to read all again then.
    owners: Total,
    /// The last job that started before a lease was extended in a partition that was not cached.
    extended_by: JobId,
    clock: Clock,
    admission: Admission,
}

impl RowMemory {
    /// Whether queues and groups take no more than their part.
    pub(crate) fn has_room_for_groups(&self) -> bool {
        self.owners.bytes <= self.bytes_max / 2
    }

    pub(crate) fn new(cache_bytes: usize) -> Self {
        Self {
            bytes_max: (cache_bytes / 2).max(ROOM_BYTES_MIN),
            spare_bytes: ROOM_BYTES_MIN,
            partitions: Total::default(),
            owners: Total::default(),
            extended_by: 0,
            clock: Clock::default(),
            admission: Admission::default(),
        }
    }

    pub(crate) fn set_spare_bytes(&mut self, bytes: usize) {
        (self.spare_bytes, self.bytes_max) = (self.spare_bytes.max(bytes), self.bytes_max.max(bytes));
    }

    pub(crate) fn limit_to(&mut self, partitions: usize) {
        self.bytes_max = partitions * (PARTITION_BYTES + CURSOR_BYTES);
    }

    pub(crate) fn bytes(&self) -> usize {
        self.partitions.bytes + self.owners.bytes
    }

    /// What is left for segments of a cache of this size.
    pub(crate) fn segment_bytes_max(&self, cache_bytes: usize) -> usize {
        cache_bytes - self.bytes().saturating_sub(self.spare_bytes).min(cache_bytes / 2)
    }

    /// How many partitions fit.
    pub(crate) fn partitions_max(&self) -> usize {
        (self.bytes_max / PARTITION_BYTES).max(1)
    }

    fn partition_bytes_max(&self) -> usize {
        self.bytes_max.saturating_sub(self.owners.bytes).max(self.bytes_max / 4)
    }

    /// Whether rows that nobody needs yet are worth caching.
    pub(crate) fn is_ample(&self) -> bool {
        self.bytes() < self.bytes_max / 2
    }

    /// Whether eviction is behind, so that no rows should be added that can be done without.
    pub(crate) fn is_crowded(&self) -> bool {
        self.partitions.bytes > self.partition_bytes_max() + self.bytes_max / 4
    }

    /// Whether a fetch may wait on this many partitions, which are cached.
    pub(crate) fn may_await(&self, partitions: usize) -> bool {
        let excess_bytes = self.partitions.bytes.saturating_sub(self.bytes_max);
        partitions <= AWAITED_MIN || excess_bytes <= AWAITED_BYTES_MAX.min(AWAITED_ROOMS_MAX * self.bytes_max)
    }

    /// How many candidates a page may bring, so that those of all groups fit together.
    pub(crate) fn candidates_per_page(&self, groups: usize) -> usize {
        let bytes = self.bytes_max.saturating_sub(self.bytes()).max(self.bytes_max / groups.max(1)) / 4;
        let least = PAGE_CANDIDATES_MIN.min(self.partitions_max().div_ceil(4));
        (bytes / (PARTITION_BYTES + CURSOR_BYTES)).clamp(least, PAGE_ROWS as usize)
    }

    /// How many queues fit, with a group each.
    pub(crate) fn queues_per_page(&self) -> usize {
        (self.bytes_max / 2 / (QUEUE_BYTES + GROUP_BYTES)).clamp(1, PAGE_QUEUES_MAX)
    }

    pub(crate) fn changes_max(&self) -> usize {
        self.partitions_max().clamp(CHANGES_MIN, CHANGES_MAX)
    }

    pub(crate) fn view_bytes_max(&self) -> usize {
        self.bytes_max.max(VIEW_BYTES_MIN)
    }

    pub(crate) fn note_uncached_extension(&mut self, last_job: JobId) {
        self.extended_by = last_job;
    }

    /// Whether a job may have read a lease before an extension that no cached cursor knows of.
    pub(crate) fn may_miss_extension(&self, job: JobId) -> bool {
        job <= self.extended_by
    }
}

impl<F: Feature> Core<F> {
    pub(crate) fn hold_partition(&mut self, key: OpKey, partition: PartitionSlot) {
        self.cache[partition].eviction_state.hold(key, &self.ops);
    }

    pub(crate) fn hold_queue(&mut self, key: OpKey, queue: QueueSlot) {
        self.cache[queue].eviction_state.hold(key, &self.ops);
    }

    /// Keeps a cursor while reads are in flight that may have missed its write.
    pub(crate) fn note_cursor_write(&mut self, group: GroupSlot, partition: PartitionSlot) {
        self.groups[group].eviction_state.note_change(self.jobs.last());
        self.cache[partition].eviction_state.note_change(self.jobs.last());
    }

    pub(crate) fn recount_partition(&mut self, slot: PartitionSlot) {
        let partition = &mut self.cache[slot];
        let producers = partition.producers.known().map_or(0, Producers::count);
        let bytes = PARTITION_BYTES + partition.name.len() + producers * PRODUCER_BYTES;
        self.room.partitions.recount(&mut partition.eviction_state.bytes, bytes);
    }

    pub(crate) fn recount_queue(&mut self, slot: QueueSlot) {
        let queue = &mut self.cache[slot];
        let bytes = QUEUE_BYTES + queue.row.name.len() + queue.row.namespace.len() + queue.row.task.len();
        self.room.owners.recount(&mut queue.eviction_state.bytes, bytes);
    }

    pub(crate) fn recount_group(&mut self, slot: GroupSlot) {
        let group = &mut self.groups[slot];
        let bytes = GROUP_BYTES + group.name.len() + group.scan.as_ref().map_or(0, |scan| scan.unread.memory_bytes());
        self.room.owners.recount(&mut group.eviction_state.bytes, bytes);
        self.room.partitions.recount(&mut group.cursor_bytes, group.cursors.len() * CURSOR_BYTES + group.spans.bytes());
    }

    /// Removes a partition in which no group has a cached cursor.
    pub(crate) fn drop_partition(&mut self, slot: PartitionSlot) {
        self.room.partitions.recount(&mut self.cache[slot].eviction_state.bytes, 0);
        self.cache.drop_partition(slot);
    }

    /// Removes a group that has no write in a commit.
    pub(crate) fn drop_group(&mut self, slot: GroupSlot) {
        let mut group = self.groups.remove(slot);
        if let Some(timer_us) = group.timer_us {
            self.deadlines.clear_group(timer_us, slot);
        }
        self.listings.forget(&self.cache[group.queue].row, Some(&group.name));
        let listed = &mut self.cache[group.queue].groups;
        listed.remove(&group.name);
        super::shrink::map(listed);
        self.room.owners.recount(&mut group.eviction_state.bytes, 0);
        self.room.partitions.recount(&mut group.cursor_bytes, 0);
    }

    /// Removes a queue without cached partitions and groups.
    pub(crate) fn drop_queue(&mut self, slot: QueueSlot) {
        self.room.owners.recount(&mut self.cache[slot].eviction_state.bytes, 0);
        self.cache.drop_queue(slot);
    }
}

#[cfg(feature = "invariants")]
impl<F: Feature> Core<F> {
    /// The totals are the sums of what the rows are counted with.
    pub(crate) fn check_room(&self) {
        let groups = || self.groups.iter().map(|(_, group)| group);
        let partitions = self.cache.partitions().map(|(_, partition)| partition.eviction_state.bytes);
        let queues = self.cache.queues().map(|(_, queue)| queue.eviction_state.bytes);
        let partition_bytes = partitions.chain(groups().map(|group| group.cursor_bytes)).sum();
        let owner_bytes = queues.chain(groups().map(|group| group.eviction_state.bytes)).sum();
        assert_eq!((self.room.partitions.bytes, self.room.owners.bytes), (partition_bytes, owner_bytes), "rows' bytes");
    }
}

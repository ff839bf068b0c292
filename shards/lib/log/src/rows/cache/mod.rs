//! The cache of the store's rows: queues, partitions and their newest segments. The store is the source of truth. A
//! write names the cached row that it is based on, and the store skips it if that is out of date.

mod compacted;
mod one_group;

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::Arc,
};

use queen_coop as coop;
use queen_ids::TenantId;
use queen_model::{
    id::{PartitionId, QueueId},
    kafka::{
        aborted::BatchFilter,
        epochs::LeaderEpochs,
        request::Watermarks,
        transactions::{AbortedRange, Visibility},
    },
    row::{PartitionRow, QueueRow},
    segment::{Format, Segment},
    store::{JobId, Load, SEGMENTS_PER_LOAD},
};

use self::{
    compacted::{Compacted, is_compacting},
    one_group::Hidden,
};
use super::{
    EvictionState, GroupSlot, PartitionSlot, QueueSlot, Table,
    evicted::Evicted,
    isolation::{AbortedCache, Isolation},
    pinned::PinnedRequests,
    sharing::Sharing,
    shrink,
    use_order::{Part, Use, UseOrder},
};
use crate::{
    appends::{ID_BYTES, Index, InflightAppends, ProducerState},
    meter::{HashMap, tick},
};

/// A cached queue.
#[derive(Debug)]
pub(crate) struct Queue {
    pub(crate) row: QueueRow,
    pub(crate) partitions: HashMap<Arc<str>, PartitionSlot>,
    listing: Listing,
    pub(crate) groups: HashMap<Arc<str>, GroupSlot>,
    /// Whether groups may be registered that are not among `groups`.
    pub(crate) lacks_groups: bool,
    /// The last job that started before an operator changed one of those.
    pub(crate) groups_changed_by: JobId,
    pub(crate) eviction_state: EvictionState,
    /// Whether it has had compaction at any time since it was cached.
    may_be_compacted: bool,
    /// Whether a cached message may be stored encrypted: it has had the option since it was cached, or such a segment was
    /// read.
    pub(crate) may_be_encrypted: bool,
}

/// Which partitions of a queue are cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Listing {
    /// Those that were asked for.
    Named,
    /// All that existed when they were read.
    Complete,
    /// Some were left out or evicted.
    Partial,
}

impl Queue {
    /// Whether a partition that is not cached is likely not to exist.
    pub(crate) fn is_complete(&self) -> bool {
        self.listing == Listing::Complete
    }

    pub(crate) fn may_be_compacted(&self) -> bool {
        self.may_be_compacted
    }

    /// Notes that all its partitions have been read.
    pub(crate) fn note_all_read(&mut self) {
        if self.listing == Listing::Named {
            self.listing = Listing::Complete;
        }
    }

    /// Notes that one of its partitions is left out or evicted.
    pub(crate) fn note_uncached(&mut self) {
        self.listing = Listing::Partial;
    }

    /// Takes a newer row, and returns the one before.
    pub(crate) fn replace_row(&mut self, row: &QueueRow) -> QueueRow {
        self.may_be_compacted |= is_compacting(row);
        self.may_be_encrypted |= row.options.encryption_enabled;
        std::mem::replace(&mut self.row, row.clone())
    }
}

/// A cached partition.
#[derive(Debug)]
pub(crate) struct Partition {
    pub(crate) id: PartitionId,
    pub(crate) number: u64,
    pub(crate) queue: QueueSlot,
    pub(crate) name: Arc<str>,
    pub(crate) log_start: u64,
    pub(crate) next: u64,
    pub(crate) stamp_us: i64,
    pub(crate) ahead_us: i64,
    /// The mark of its newest segment, if there is one. Not valid while the row is stale.
    pub(crate) mark: Option<i64>,
    pub(crate) epochs: LeaderEpochs,
    /// Another broker has written, so the row has to be read again before the next append.
    pub(crate) stale: bool,
    /// Where the cached messages ended, with the last timestamp, when another broker wrote after them. They are valid
    /// again once the store is seen to have the same segment there.
    pub(crate) unconfirmed: Option<(u64, i64)>,
    pub(crate) inflight: InflightAppends,
    pub(crate) sharing: Sharing,
    /// Reads that started after this job show everything known about the log's end.
    pub(crate) known_by: JobId,
    /// The last job that showed that the store has everything known about the partition.
    pub(crate) confirmed_by: JobId,
    /// The last job that started before the cached messages were dropped. It may have read messages that the store has
    /// lost since.
    pub(crate) forgotten_by: JobId,
    /// The offset from which on the messages have arrived while it was cached, and no Kafka consumer has got them here.
    pub(crate) fetched_until: u64,
    /// The same for pops.
    pub(crate) popped_until: u64,
    /// How many rows a load of its segments looks at.
    pub(crate) load_limit: u32,
    pub(crate) index: Index,
    pub(crate) producers: ProducerState,
    /// The end at which its producers did not fit its row, so that it was read again. That is done once.
    pub(crate) doubted_tails: Option<u64>,
    pub(crate) isolation: Isolation,
    pub(crate) eviction_state: EvictionState,
    compacted: Compacted,
    /// Boxed, because most partitions have no message for one group.
    hidden: Option<Box<Hidden>>,
    segments: BTreeMap<SegmentKey, CachedSegment>,
}

/// The format and the first offset of a cached segment. Messages may be cached in both formats.
pub(crate) type SegmentKey = (Format, u64);

/// A cached segment with the hashes of its transaction ids: one for each message, or none.
#[derive(Debug, Clone)]
pub(crate) struct CachedSegment {
    pub(crate) segment: Arc<Segment>,
    pub(crate) hashes: Arc<[u64]>,
    /// When its messages came, if they were pushed here.
    pub(crate) arrivals: Box<[Arrival]>,
    /// Its position in the order of use, if it was read from the store or converted.
    used: Option<Use>,
    /// Whether the store has its messages in the other format.
    is_converted: bool,
    /// When the job started that has brought it, on the monotonic clock.
    as_of_us: u64,
}

impl CachedSegment {
    pub(crate) fn key(&self) -> SegmentKey {
        (self.segment.format(), self.segment.base)
    }

    /// The hashes of tiny messages take as much as the messages.
    fn memory_bytes(&self) -> usize {
        self.segment.memory_bytes() + size_of_val(&*self.hashes)
    }
}

/// The arrival of a push.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arrival {
    /// The offset after its last message in the segment.
    pub(crate) end: u64,
    /// When it came, on the monotonic clock.
    pub(crate) at_us: u64,
}

impl Partition {
    fn new(row: &PartitionRow, queue: QueueSlot) -> Self {
        Self {
            id: row.id,
            number: row.number,
            queue,
            name: Arc::clone(&row.name),
            log_start: row.log_start,
            next: row.next,
            stamp_us: row.stamp_us,
            ahead_us: row.ahead_us,
            mark: row.mark,
            epochs: row.epochs.clone(),
            stale: false,
            unconfirmed: None,
            inflight: InflightAppends::default(),
            sharing: Sharing::default(),
            known_by: 0,
            confirmed_by: 0,
            forgotten_by: 0,
            fetched_until: row.next,
            popped_until: 0,
            load_limit: SEGMENTS_PER_LOAD,
            index: Index::starting_at(row.next, row.stamp_us),
            producers: ProducerState::of(row),
            doubted_tails: None,
            isolation: Isolation::of(row.visibility),
            eviction_state: EvictionState::default(),
            compacted: Compacted::default(),
            hidden: None,
            segments: BTreeMap::new(),
        }
    }

    /// Whether another broker has reported messages that the store has not been asked about since.
    pub(crate) fn is_behind_hint(&self) -> bool {
        self.sharing.is_beyond(self.next, self.confirmed_by)
    }

    pub(crate) fn watermarks(&self) -> Watermarks {
        Watermarks { log_start: self.log_start, high: self.next, stable: self.stable() }
    }

    /// The cached segment of records that holds an offset.
    pub(crate) fn segment(&self, offset: u64) -> Option<&CachedSegment> {
        self.segment_in(Format::Records, offset)
    }

    /// The cached segment in this format that holds an offset.
    pub(crate) fn segment_in(&self, format: Format, offset: u64) -> Option<&CachedSegment> {
        tick();
        let (&(found, _), cached) = self.segments.range(..=(format, offset)).next_back()?;
        (found == format && offset < cached.segment.next()).then_some(cached)
    }

    /// The cached segment that holds an offset, as the store has it.
    pub(crate) fn stored_segment(&self, offset: u64) -> Option<&CachedSegment> {
        Format::ALL.into_iter().filter_map(|format| self.segment_in(format, offset)).find(|cached| !cached.is_converted)
    }

    /// The offset of the first message with this timestamp or a later one, as far as the cached segments at the end of
    /// the log can tell. It is never too early.
    pub(crate) fn cached_offset_at(&self, stamp_us: i64) -> u64 {
        let mut offset = self.next;
        while let Some(cached) = offset.checked_sub(1).and_then(|last| self.stored_segment(last))
            && cached.segment.stamp_us >= stamp_us
        {
            match cached.segment.runs_in(cached.segment.base..offset).take_while(|run| run.stamp_us < stamp_us).last() {
                Some(earlier) => return earlier.to,
                None => offset = cached.segment.base,
            }
        }
        offset
    }
}

/// The cache. It is indexed by the slots of its queues and partitions.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    queues: Table<QueueSlot, Queue>,
    /// Boxed, because a slab never frees its slots: an empty one then only costs a pointer.
    partitions: Table<PartitionSlot, Box<Partition>>,
    names: HashMap<(TenantId, Arc<str>), QueueSlot>,
    queue_ids: HashMap<QueueId, QueueSlot>,
    partition_ids: HashMap<PartitionId, PartitionSlot>,
    /// Cached segments that were appended here, oldest first. May contain entries of segments that are gone; they are
    /// skipped.
    segments: VecDeque<(PartitionId, SegmentKey)>,
    segment_count: usize,
    segment_bytes: usize,
    pinned: PinnedRequests,
    evicted: Evicted,
    /// Cached segments that were read from the store, in the order of their last use.
    read: UseOrder,
    /// Partitions with indexed segments, one entry per segment, oldest first. May contain stale entries, which are
    /// skipped.
    indexed: VecDeque<PartitionId>,
    indexed_ids: usize,
    aborted: AbortedCache,
    /// Deleted queues that a commit in flight still refers to.
    zombies: Vec<QueueSlot>,
}

/// Stale entries that `segments` and `indexed` may have, beyond one per live entry.
const STALE_ENTRIES_MAX: usize = 4096;

impl Cache {
    pub(crate) fn queue(&self, tenant: TenantId, name: &Arc<str>) -> Option<QueueSlot> {
        // Cloning the name for the key copies two words, not the text.
        self.names.get(&(tenant, Arc::clone(name))).copied()
    }

    pub(crate) fn queue_by_id(&self, id: QueueId) -> Option<QueueSlot> {
        self.queue_ids.get(&id).copied()
    }

    pub(crate) fn partition(&self, queue: QueueSlot, name: &str) -> Option<PartitionSlot> {
        self.queues[queue].partitions.get(name).copied()
    }

    /// The size of the segments that have left it and are still in memory.
    pub(crate) fn evicted_bytes(&mut self) -> usize {
        self.evicted.bytes()
    }

    pub(crate) fn partition_by_id(&self, id: PartitionId) -> Option<PartitionSlot> {
        self.partition_ids.get(&id).copied()
    }

    /// The queue that a partition is in.
    pub(crate) fn queue_of(&self, partition: PartitionSlot) -> &Queue {
        &self.queues[self.partitions[partition].queue]
    }

    pub(crate) fn has_queue(&self, queue: QueueSlot) -> bool {
        self.queues.contains(queue)
    }

    /// The partition in a slot, unless it was removed.
    pub(crate) fn get(&self, partition: PartitionSlot) -> Option<&Partition> {
        self.partitions.get(partition).map(|partition| &**partition)
    }

    pub(crate) fn queues(&self) -> impl Iterator<Item = (QueueSlot, &Queue)> {
        self.queues.iter()
    }

    /// The numbers of slots for partitions and for queues.
    pub(crate) fn slots(&self) -> (usize, usize) {
        (self.partitions.slots(), self.queues.slots())
    }

    /// Has the row of every partition read again before it is used.
    pub(crate) fn mark_all_stale(&mut self) {
        for (_, partition) in self.partitions.iter_mut() {
            partition.stale = true;
        }
    }

    /// A queue's groups. The order does not depend on hashing, so that simulations are reproducible.
    pub(crate) fn groups_of(&self, queue: QueueSlot) -> Vec<GroupSlot> {
        let mut groups: Vec<_> = self.queues[queue].groups.values().copied().collect();
        groups.sort_unstable();
        groups
    }

    /// A queue's partitions, in a reproducible order too.
    pub(crate) fn partitions_of(&self, queue: QueueSlot) -> Vec<PartitionSlot> {
        let mut partitions: Vec<_> = self.queues[queue].partitions.values().inspect(|_| tick()).copied().collect();
        coop::sort(&mut partitions, Ord::cmp);
        partitions
    }

    /// Caches a queue's row. If another queue had this name, returns its key too, so that the caller can drop it.
    pub(crate) fn put_queue(&mut self, row: &QueueRow) -> (QueueSlot, Option<QueueSlot>) {
        if let Some(key) = self.queue_by_id(row.id) {
            self.queues[key].replace_row(row);
            return (key, None);
        }
        let name = (row.tenant, Arc::clone(&row.name));
        let other = self.names.get(&name).copied();
        let key = self.queues.insert(Queue {
            row: row.clone(),
            partitions: HashMap::default(),
            listing: Listing::Named,
            groups: HashMap::default(),
            lacks_groups: false,
            groups_changed_by: 0,
            eviction_state: EvictionState::default(),
            may_be_compacted: is_compacting(row),
            may_be_encrypted: row.options.encryption_enabled,
        });
        self.queue_ids.insert(row.id, key);
        self.names.insert(name, key);
        (key, other)
    }

    /// Notes that an encrypted segment of a partition was read.
    pub(crate) fn note_encrypted(&mut self, partition: PartitionId) {
        if let Some(key) = self.partition_by_id(partition) {
            self.queues[self.partitions[key].queue].may_be_encrypted = true;
        }
    }

    /// Caches a partition's row, unless it is older than the cached one.
    pub(crate) fn put_partition(&mut self, row: &PartitionRow, queue: QueueSlot) -> PartitionSlot {
        if let Some(key) = self.partition_by_id(row.id) {
            let partition = &mut self.partitions[key];
            partition.log_start = partition.log_start.max(row.log_start);
            if partition.inflight.any() || row.next < partition.next {
                // It was read before an append of this node, which is in commit or done.
                return key;
            }
            if row.next > partition.next {
                self.advance(key, row.next, row.stamp_us, row.visibility);
            }
            let partition = &mut self.partitions[key];
            if partition.stale || partition.mark != row.mark || row.mark.is_none() {
                partition.producers = ProducerState::of(row);
            }
            partition.mark = row.mark;
            partition.isolation.set(row.visibility);
            // The row does not know yet how far the clock was set back before its last segment was written.
            partition.ahead_us = partition.ahead_us.max(row.ahead_us);
            partition.stale = false;
            return key;
        }
        let key = self.partitions.insert(Box::new(Partition::new(row, queue)));
        self.partition_ids.insert(row.id, key);
        self.queues[queue].partitions.insert(Arc::clone(&row.name), key);
        key
    }

    /// Notes that another broker has written up to `next`.
    pub(crate) fn advance(&mut self, key: PartitionSlot, next: u64, stamp_us: i64, visibility: Option<Visibility>) {
        let partition = &mut self.partitions[key];
        partition.isolation.set(visibility);
        partition.sharing.note_foreign_append();
        // Even if none are cached, some may be on their way from the store.
        partition.unconfirmed.get_or_insert((partition.next, partition.stamp_us));
        let end = (partition.next, partition.stamp_us);
        self.indexed_ids -= partition.index.skip(end, (next, stamp_us));
        self.set_log_end(key, next, stamp_us);
    }

    fn set_log_end(&mut self, key: PartitionSlot, next: u64, stamp_us: i64) {
        let partition = &mut self.partitions[key];
        partition.next = next;
        partition.stamp_us = stamp_us;
        partition.mark = None;
    }

    /// Drops all cached messages of a partition, because the store has lost some. Its log ends at `next` now. If
    /// that is another offset than before, its row has to be [put](Self::put_partition) next, for the visibility.
    pub(crate) fn forget_messages(&mut self, key: PartitionSlot, next: u64, stamp_us: i64) {
        let partition = &mut self.partitions[key];
        partition.unconfirmed = None;
        // Where lost messages were read, the log seemed to start behind them. Its row or the next read will tell.
        partition.log_start = 0;
        partition.fetched_until = partition.fetched_until.min(next);
        partition.popped_until = partition.popped_until.min(next);
        partition.isolation.forget_messages();
        partition.hidden = None;
        self.aborted.forget(partition.id);
        for (_, cached) in std::mem::take(&mut partition.segments) {
            self.subtract(&cached);
        }
        let index = std::mem::replace(&mut self.partitions[key].index, Index::starting_at(next, stamp_us));
        self.indexed_ids -= index.ids();
        self.set_log_end(key, next, stamp_us);
    }

    /// Removes a partition. It must not be part of a commit.
    pub(crate) fn drop_partition(&mut self, key: PartitionSlot) {
        let partition = self.partitions.remove(key);
        self.partition_ids.remove(&partition.id);
        shrink::map(&mut self.partition_ids);
        if let Some(queue) = self.queues.get_mut(partition.queue)
            && queue.partitions.get(&partition.name) == Some(&key)
        {
            queue.partitions.remove(&partition.name);
            shrink::map(&mut queue.partitions);
        }
        for cached in partition.segments.values() {
            self.subtract(cached);
        }
        self.indexed_ids -= partition.index.ids();
        self.aborted.forget(partition.id);
    }

    /// Frees a queue's name, so that the next lookup reads it from the store.
    pub(crate) fn release_name(&mut self, key: QueueSlot) {
        let row = &self.queues[key].row;
        let name = (row.tenant, Arc::clone(&row.name));
        if self.names.get(&name) == Some(&key) {
            self.names.remove(&name);
        }
    }

    /// Removes a queue whose partitions are removed already.
    pub(crate) fn drop_queue(&mut self, key: QueueSlot) {
        let queue = self.queues.remove(key);
        debug_assert!(queue.partitions.is_empty(), "partitions go first");
        self.queue_ids.remove(&queue.row.id);
        // Another queue may get this key.
        self.zombies.retain(|&zombie| zombie != key);
    }

    /// Remembers a deleted queue that cannot be removed yet.
    pub(crate) fn add_zombie(&mut self, key: QueueSlot) {
        if !self.zombies.contains(&key) {
            self.zombies.push(key);
        }
    }

    /// Takes those queues, to try again.
    pub(crate) fn take_zombies(&mut self) -> Vec<QueueSlot> {
        std::mem::take(&mut self.zombies)
    }

    /// Caches a segment that was appended here, by a commit that started at `as_of_us`.
    pub(crate) fn put_appended(
        &mut self,
        key: PartitionSlot,
        segment: Segment,
        hashes: Arc<[u64]>,
        arrivals: Box<[Arrival]>,
        as_of_us: u64,
    ) {
        let cached =
            CachedSegment { segment: Arc::new(segment), hashes, arrivals, used: None, is_converted: false, as_of_us };
        self.segments.push_back((self.partitions[key].id, cached.key()));
        self.put_segment(key, cached);
    }

    /// Caches segments that were read from the store. The first one will be used first, so it goes to the end of the
    /// order.
    pub(crate) fn put_read(&mut self, key: PartitionSlot, read: Vec<(Segment, Arc<[u64]>)>, as_of_us: u64) {
        for (segment, hashes) in read.into_iter().rev() {
            self.put_used(key, segment, hashes, false, as_of_us);
        }
    }

    /// The same for segments that were converted.
    pub(crate) fn put_converted(&mut self, key: PartitionSlot, converted: Vec<Segment>, as_of_us: u64) {
        for segment in converted.into_iter().rev() {
            let segment = if segment.is_gap() { self.join_gap(key, segment) } else { segment };
            self.put_used(key, segment, Arc::default(), true, as_of_us);
        }
    }

    /// Takes the gap before a new one out of the cache, and returns both as one. So the way through a large aborted
    /// transaction is not evicted by the segments that lie on it.
    fn join_gap(&mut self, key: PartitionSlot, gap: Segment) -> Segment {
        let partition = &mut self.partitions[key];
        partition.isolation.note_gap();
        let before = gap.base.checked_sub(1).and_then(|last| partition.segment(last));
        let Some(joined) = before.and_then(|before| before.segment.joined_with(&gap)) else { return gap };
        let before = partition.segments.remove(&(Format::Records, joined.base)).expect("just found");
        self.subtract(&before);
        joined
    }

    /// Caches the next aborted transactions whose markers are at `from` or later.
    pub(crate) fn put_aborted(&mut self, key: PartitionSlot, from: u64, ranges: &[AbortedRange]) {
        self.aborted.add(self.partitions[key].id, from, ranges);
    }

    /// What readers of committed records get of a partition's batches from an offset on, or what has to be read to tell.
    pub(crate) fn filter(&self, key: PartitionSlot, offset: u64) -> Result<BatchFilter<'_>, Load> {
        let partition = &self.partitions[key];
        self.aborted.filter(partition.id, partition.visibility(), offset)
    }

    fn put_used(
        &mut self,
        key: PartitionSlot,
        segment: Segment,
        hashes: Arc<[u64]>,
        is_converted: bool,
        as_of_us: u64,
    ) {
        let (segment, arrivals, used) = (Arc::new(segment), Box::default(), Some(self.read.next(Use::Wanted)));
        let cached = CachedSegment { segment, hashes, arrivals, used, is_converted, as_of_us };
        self.drop_overlapped(key, &cached);
        if !self.partitions[key].segments.contains_key(&cached.key()) {
            self.put_segment(key, cached);
        }
    }

    fn put_segment(&mut self, key: PartitionSlot, cached: CachedSegment) {
        let bytes = cached.memory_bytes();
        coop::spend(1);
        self.segment_count += 1;
        self.segment_bytes += bytes;
        self.pinned.add(&cached.segment);
        if cached.segment.hides_any() {
            self.partitions[key].hidden.get_or_insert_default();
        }
        if let Some(used) = cached.used {
            self.read.insert(used, (self.partitions[key].id, cached.key()), bytes);
        }
        // A segment that was appended here may have been read from the store before that was known.
        if let Some(before) = self.partitions[key].segments.insert(cached.key(), cached) {
            self.subtract(&before);
        }
    }

    /// Gives the cached batches that hold an offset their leader epoch. Most have it, but a loss may be noticed after
    /// they were cached, and converted ones have none.
    pub(crate) fn set_leader_epoch(&mut self, key: PartitionSlot, offset: u64) {
        let partition = &mut self.partitions[key];
        if partition.epochs.current() > 0
            && let Some(cached) = partition.segment_in(Format::Batches, offset)
            && let Some(segment) = cached.segment.with_leader_epoch(partition.epochs.at(cached.segment.base))
        {
            let before = partition.segments.remove(&(Format::Batches, segment.base)).expect("just found");
            self.subtract(&before);
            self.put_segment(key, CachedSegment { segment: Arc::new(segment), ..before });
        }
    }

    /// Marks a segment as used, so that others are evicted before it, if it was read from the store.
    pub(crate) fn touch(&mut self, key: PartitionSlot, segment: SegmentKey) {
        self.reorder(key, segment, Use::Wanted);
    }

    /// Notes that a reader has got these offsets and will not need them again. The segments that end among them are the
    /// first to be evicted, if they were read from the store. So reading an old log does not displace the new messages.
    pub(crate) fn pass(&mut self, key: PartitionSlot, offsets: &Range<u64>) {
        if !self.read.has_wanted() {
            return;
        }
        let segments = &self.partitions[key].segments;
        let newest_first = Format::ALL.into_iter().flat_map(|format| {
            let before_end = segments.range((format, 0)..(format, offsets.end)).rev();
            before_end.take_while(|(_, cached)| cached.segment.next() > offsets.start)
        });
        let passed = newest_first.filter(|(_, cached)| cached.used.is_some() && cached.segment.next() <= offsets.end);
        for segment in passed.map(|(segment, _)| *segment).collect::<Vec<_>>().into_iter().rev() {
            self.reorder(key, segment, Use::Passed);
        }
    }

    /// Moves a segment that was read from the store to the end of one part of the order of use.
    fn reorder(&mut self, key: PartitionSlot, segment: SegmentKey, part: Part) {
        let Some(cached) = self.partitions[key].segments.get_mut(&segment) else { return };
        let bytes = cached.memory_bytes();
        if let Some(used) = &mut cached.used {
            self.read.renew(used, part, bytes);
        }
    }

    /// Subtracts a removed segment from the totals.
    fn subtract(&mut self, cached: &CachedSegment) {
        let bytes = cached.memory_bytes();
        coop::spend(1 + bytes / coop::STEP_BYTES);
        self.segment_count -= 1;
        self.segment_bytes -= bytes;
        self.pinned.remove(&cached.segment);
        self.evicted.add(&cached.segment);
        if let Some(used) = cached.used {
            self.read.remove(used, bytes);
        }
    }

    /// The memory that the segments take, with the requests that they keep.
    fn held_bytes(&self) -> usize {
        self.segment_bytes + self.pinned.rest_bytes()
    }

    /// Indexes the ids of a segment that was appended here.
    pub(crate) fn index_appended(&mut self, key: PartitionSlot, base: u64, stamp_us: i64, hashes: &[u64]) {
        let partition = &mut self.partitions[key];
        let ids = partition.index.append(base, stamp_us, hashes);
        self.count_indexed(key, ids);
    }

    /// Indexes the segment before those that are indexed already.
    pub(crate) fn index_loaded(
        &mut self,
        key: PartitionSlot,
        base: u64,
        stamp_us: i64,
        hashes: &[u64],
        before_us: i64,
    ) {
        let partition = &mut self.partitions[key];
        let ids = partition.index.prepend(base, stamp_us, hashes, before_us);
        self.count_indexed(key, ids);
    }

    fn count_indexed(&mut self, key: PartitionSlot, ids: usize) {
        if ids > 0 {
            self.indexed_ids += ids;
            self.indexed.push_back(self.partitions[key].id);
        }
    }

    /// Evicts segments and ids beyond the limits, oldest first. Segments that were read from the store go before those
    /// that were appended here only [if they take too much](UseOrder::goes_first).
    pub(crate) fn shrink(&mut self, max_bytes: usize) {
        let segment_bytes_max = self.aborted.shrink(max_bytes);
        while self.held_bytes() > segment_bytes_max {
            let appended = if self.read.goes_first(max_bytes) { None } else { self.segments.pop_front() };
            let Some((id, segment)) = appended.or_else(|| self.read.first()) else { break };
            let Some(&key) = self.partition_ids.get(&id) else { continue };
            let segments = &mut self.partitions[key].segments;
            if segments.get(&segment).is_some_and(|cached| cached.used.is_none() == appended.is_some())
                && let Some(cached) = segments.remove(&segment)
            {
                self.subtract(&cached);
            }
        }
        while self.indexed_ids * ID_BYTES > max_bytes / 4
            && let Some(id) = self.indexed.pop_front()
        {
            let Some(&key) = self.partition_ids.get(&id) else { continue };
            if let Some(ids) = self.partitions[key].index.forget_oldest() {
                self.indexed_ids -= ids;
            }
        }
    }

    /// Removes stale entries from `segments` and `indexed` when there are too many.
    pub(crate) fn tidy(&mut self) {
        if self.segments.len() > 2 * self.segment_count + STALE_ENTRIES_MAX {
            let (ids, partitions) = (&self.partition_ids, &self.partitions);
            self.segments.retain(|(id, segment)| {
                let cached = ids.get(id).and_then(|&key| partitions[key].segments.get(segment));
                cached.is_some_and(|cached| cached.used.is_none())
            });
            self.segments = shrink::fitted(self.segments.drain(..));
        }
        // Each live entry stands for at least one id.
        if self.indexed.len() > 2 * self.indexed_ids + STALE_ENTRIES_MAX {
            let mut left = HashMap::default();
            let (ids, partitions) = (&self.partition_ids, &self.partitions);
            // Keep the newest entries of each partition, as many as its index has segments.
            let mut kept: Vec<_> = std::mem::take(&mut self.indexed).into();
            kept.reverse();
            kept.retain(|id| {
                let Some(&key) = ids.get(id) else { return false };
                let left = left.entry(*id).or_insert_with(|| partitions[key].index.segments());
                let stays = *left > 0;
                *left -= usize::from(stays);
                stays
            });
            self.indexed = shrink::fitted(kept.drain(..).rev());
        }
    }

    /// Whether this many more ids fit without evicting others.
    pub(crate) fn has_room_for_ids(&self, ids: usize, max_bytes: usize) -> bool {
        (self.indexed_ids + ids) * ID_BYTES <= max_bytes / 4
    }

    /// Drops ids that are out of the deduplication window.
    pub(crate) fn forget_ids_before(&mut self, key: PartitionSlot, stamp_us: i64) {
        let index = &mut self.partitions[key].index;
        while index.oldest_us().is_some_and(|oldest_us| oldest_us < stamp_us) {
            self.indexed_ids -= index.forget_oldest().unwrap_or_default();
        }
    }

    /// Sets the start of a log and drops the segments before it.
    pub(crate) fn set_log_start(&mut self, key: PartitionSlot, log_start: u64) {
        let partition = &mut self.partitions[key];
        partition.log_start = partition.log_start.max(log_start);
        for format in Format::ALL {
            while let Some((&first, cached)) = self.partitions[key].segments.range((format, 0)..).next()
                && cached.segment.next() <= log_start
            {
                let cached = self.partitions[key].segments.remove(&first).expect("just found");
                self.subtract(&cached);
            }
        }
        let partition = &mut self.partitions[key];
        while partition.index.oldest_ends_by(log_start) {
            self.indexed_ids -= partition.index.forget_oldest().unwrap_or_default();
        }
    }

    /// Size of the cached segments and aborted transactions in bytes, number of indexed ids, of queues and of partitions.
    pub(crate) fn usage(&self) -> (usize, usize, usize, usize) {
        (self.held_bytes() + self.aborted.memory_bytes(), self.indexed_ids, self.queues.len(), self.partitions.len())
    }
}

impl std::ops::Index<QueueSlot> for Cache {
    type Output = Queue;

    #[track_caller]
    fn index(&self, slot: QueueSlot) -> &Queue {
        &self.queues[slot]
    }
}

impl std::ops::IndexMut<QueueSlot> for Cache {
    #[track_caller]
    fn index_mut(&mut self, slot: QueueSlot) -> &mut Queue {
        &mut self.queues[slot]
    }
}

impl std::ops::Index<PartitionSlot> for Cache {
    type Output = Partition;

    #[track_caller]
    fn index(&self, slot: PartitionSlot) -> &Partition {
        &self.partitions[slot]
    }
}

impl std::ops::IndexMut<PartitionSlot> for Cache {
    #[track_caller]
    fn index_mut(&mut self, slot: PartitionSlot) -> &mut Partition {
        &mut self.partitions[slot]
    }
}

#[cfg(feature = "invariants")]
impl Partition {
    /// The cached segments that were converted from Kafka's batches.
    pub(crate) fn converted_records(&self) -> impl Iterator<Item = &Segment> {
        let converted = self.segments.values().filter(|cached| cached.is_converted).map(|cached| &*cached.segment);
        converted.filter(|segment| segment.format() == Format::Records)
    }
}

#[cfg(feature = "invariants")]
impl Cache {
    pub(crate) fn partitions(&self) -> impl Iterator<Item = (PartitionSlot, &Partition)> {
        self.partitions.iter().map(|(slot, partition)| (slot, &**partition))
    }

    /// Checks that every row can be found, and the totals against the segments and the limit.
    pub(crate) fn check(&self, max_bytes: usize) {
        let mut listed = 0;
        for (id, &slot) in &self.queue_ids {
            assert_eq!(self.queues[slot].row.id, *id, "a queue is found by its id");
            listed += self.queues[slot].partitions.len();
        }
        assert_eq!(self.queue_ids.len(), self.queues.len(), "each queue has an id");
        assert_eq!([self.partition_ids.len(), listed], [self.partitions.len(); 2], "partitions by id and by name");
        let (mut count, mut bytes, mut ids) = (0, 0, 0);
        let (mut read, mut pinned) = (Vec::new(), PinnedRequests::default());
        for (_, partition) in self.partitions.iter() {
            ids += partition.index.ids();
            count += partition.segments.len();
            for cached in partition.segments.values() {
                let size = cached.memory_bytes();
                bytes += size;
                pinned.add(&cached.segment);
                read.extend(cached.used.map(|used| (used, size)));
            }
        }
        assert_eq!((self.segment_count, self.segment_bytes), (count, bytes), "cached segments and their bytes");
        self.read.check(&read);
        assert_eq!(self.indexed_ids, ids, "indexed ids");
        assert_eq!(self.pinned, pinned, "the requests that cached batches lie in");
        assert!(self.held_bytes() <= max_bytes && ids * ID_BYTES <= max_bytes / 4, "the cache stays within its limits");
        self.aborted.check(max_bytes, |id| self.partition_ids.contains_key(&id));
    }
}

#[cfg(test)]
mod tests {
    use queen_model::id::Uuid;
    use queen_testing::short_or_long;

    use super::*;

    #[test]
    fn removed_segments_leave_no_entries_behind() {
        let mut cache = Cache::default();
        let (id, name) = (Uuid([1; 16]), Arc::<str>::from("q"));
        let row = QueueRow {
            id,
            tenant: TenantId::DEFAULT,
            name: Arc::clone(&name),
            namespace: Arc::clone(&name),
            task: Arc::clone(&name),
            created_us: 0,
            options: queen_model::options::QueueOptions::default(),
        };
        let (queue, _) = cache.put_queue(&row);
        let row = PartitionRow {
            id,
            number: 1,
            queue: id,
            name,
            log_start: 0,
            next: 0,
            stamp_us: 0,
            mark: None,
            has_tail: false,
            visibility: None,
            epochs: Default::default(),
            ahead_us: 0,
        };
        let key = cache.put_partition(&row, queue);
        for offset in 0..short_or_long(4 * STALE_ENTRIES_MAX as u64, 100_000) {
            let segment = Segment::of_records(offset, 0, [0; 10], vec![10]);
            cache.put_appended(key, segment, Arc::new([7]), Box::default(), 0);
            cache.index_appended(key, offset, offset as i64, &[7]);
            cache.set_log_start(key, offset.saturating_sub(10));
            cache.forget_ids_before(key, offset as i64 - 10);
            cache.tidy();
        }
        assert!(cache.segments.len() <= 2 * STALE_ENTRIES_MAX, "{}", cache.segments.len());
        assert!(cache.indexed.len() <= 2 * STALE_ENTRIES_MAX, "{}", cache.indexed.len());
        cache.drop_partition(key);
        assert_eq!((cache.segment_bytes, cache.segment_count, cache.indexed_ids), (0, 0, 0));
    }
}

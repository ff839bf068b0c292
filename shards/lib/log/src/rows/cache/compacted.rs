//! Keeps the cache right while compaction rewrites the store's rows, at this broker or at another one.
//!
//! Nobody tells the log of that. Any version of a row is good to deliver: an older one only has messages that later ones
//! supersede. Two things follow. Versions have different bounds, so a new segment displaces all that it overlaps. And an
//! old value must not be delivered once its tombstone may be gone, so segments of a compacted topic expire: a tombstone
//! outlasts the values of its key by more than [`CACHED_MAX_MS`].
//!
//! A notice to the other brokers could not replace the expiry: it may be lost, or find a broker paused.

use std::ops::Range;

use queen_model::{options::CLEANUP_POLICY, row::QueueRow, segment::compacted::CACHED_MAX_MS};

use crate::rows::{Cache, CachedSegment, Partition, PartitionSlot};

/// A partition is searched for expired segments this often, while it is read.
const SWEEP_US: u64 = 500_000;

/// The age at which a segment expires. A converted one may have been made from one that was about to.
const EXPIRY_US: u64 = CACHED_MAX_MS as u64 * 1000 / 2 - SWEEP_US;

/// Whether a queue's cleanup policy has compaction.
pub(super) fn is_compacting(queue: &QueueRow) -> bool {
    let policy = queue.options.topic.configs.get(CLEANUP_POLICY);
    policy.is_some_and(|policy| policy.split(',').any(|item| item.trim() == "compact"))
}

/// What a cached partition knows of its compaction.
#[derive(Debug, Default)]
pub(super) struct Compacted {
    /// Whether a compacted segment was ever cached. Readers of other partitions do not look for holes.
    has_holes: bool,
    next_sweep_us: u64,
    /// Whether the last segments that came were turned away.
    has_refused: bool,
}

impl Partition {
    /// The offsets of the cached hole that an offset is in, as far as they are in one segment.
    pub(crate) fn hole(&self, offset: u64) -> Option<Range<u64>> {
        self.compacted.has_holes.then(|| self.segment(offset))??.segment.hole_at(offset)
    }

    /// Whether it may have cached holes.
    pub(crate) fn has_holes(&self) -> bool {
        self.compacted.has_holes
    }

    /// Whether any of these offsets is in a hole, as far as they are cached.
    pub(crate) fn has_hole_in(&self, Range { mut start, end }: Range<u64>) -> bool {
        while self.compacted.has_holes
            && start < end
            && let Some(CachedSegment { segment, .. }) = self.segment(start)
        {
            let to = segment.next().min(end);
            if segment.count_in(start..to) < to - start {
                return true;
            }
            start = to;
        }
        false
    }
}

impl Cache {
    /// Drops the expired segments of a partition, if it may be compacted. A reader calls this before it looks for any.
    pub(crate) fn expire(&mut self, key: PartitionSlot, mono_us: u64) {
        let partition = &mut self.partitions[key];
        if !self.queues[partition.queue].may_be_compacted || mono_us < partition.compacted.next_sweep_us {
            return;
        }
        partition.compacted.next_sweep_us = mono_us + SWEEP_US;
        let expired = partition.segments.extract_if(.., |_, cached| cached.as_of_us + EXPIRY_US <= mono_us);
        for (_, cached) in Vec::from_iter(expired) {
            self.subtract(&cached);
        }
    }

    /// Whether the segments that a job has brought may be cached. They may have expired on their way, while the broker was
    /// paused. If the next ones are as late, the store is just slow, and its readers have to get something.
    pub(crate) fn try_admit(&mut self, key: PartitionSlot, as_of_us: u64, mono_us: u64) -> bool {
        // So the next sweep only comes when their readers have had their turn.
        self.expire(key, mono_us);
        let partition = &mut self.partitions[key];
        let is_late = self.queues[partition.queue].may_be_compacted && as_of_us + EXPIRY_US <= mono_us;
        partition.compacted.has_refused = is_late && !partition.compacted.has_refused;
        !partition.compacted.has_refused
    }

    /// Drops the other versions of a segment's offsets in its format, before it is cached itself.
    pub(super) fn drop_overlapped(&mut self, key: PartitionSlot, new: &CachedSegment) {
        let (format, offsets) = (new.segment.format(), new.segment.base..new.segment.next());
        self.partitions[key].compacted.has_holes |= new.segment.is_compacted();
        while self.partitions[key].compacted.has_holes
            && let Some((&old, cached)) =
                self.partitions[key].segments.range((format, 0)..(format, offsets.end)).next_back()
            && cached.segment.next() > offsets.start
        {
            let cached = self.partitions[key].segments.remove(&old).expect("just found");
            self.subtract(&cached);
        }
    }
}

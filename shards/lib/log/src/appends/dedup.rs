//! A partition's index of transaction ids: the hashes of its newest segments, complete from one offset on.
//!
//! A hash only points to a message. The caller has to compare the ids.

use std::collections::VecDeque;

use hashbrown::HashTable;
use queen_coop as coop;

use crate::{meter::tick, rows::shrink};

/// The hashes of a partition's newest segments.
#[derive(Debug, Default)]
pub(crate) struct Index {
    /// The index is complete from this offset on.
    from: u64,
    /// No segment before `from` has a later timestamp than this.
    before_us: i64,
    /// What another broker has written is missing between two parts of the index.
    gap: Option<Gap>,
    table: HashTable<(u64, u64)>,
    /// The indexed segments that have ids, oldest first.
    segments: VecDeque<IndexedSegment>,
}

/// The end of the part that was complete before another broker wrote.
#[derive(Clone, Copy, Debug)]
struct Gap {
    /// The offset at which that part ends, and the timestamp of its last segment.
    end: u64,
    end_us: i64,
    /// What `from` and `before_us` will be again once the gap is filled.
    from: u64,
    before_us: i64,
}

#[derive(Debug)]
struct IndexedSegment {
    base: u64,
    stamp_us: i64,
    hashes: Box<[u64]>,
}

/// Memory in bytes per indexed id: one entry in the table, which is three quarters full, and one in the list.
pub(crate) const ID_BYTES: usize = 32;

impl Index {
    /// Creates the index of a partition whose newest segment ends at `next` and has the timestamp `stamp_us`.
    pub(crate) fn starting_at(next: u64, stamp_us: i64) -> Self {
        Self { from: next, before_us: stamp_us, ..Self::default() }
    }

    /// Notes that another broker has written from `end` to `next`. What is indexed stays: only the segments in between
    /// have to be loaded. Returns the number of ids that it drops.
    pub(crate) fn skip(&mut self, (end, end_us): (u64, i64), (next, stamp_us): (u64, i64)) -> usize {
        let (from, before_us) = (self.from, self.before_us);
        let gap = *self.gap.get_or_insert(Gap { end, end_us, from, before_us });
        (self.from, self.before_us) = (next, stamp_us);
        // If the last gap was never filled, what came after it is loaded again.
        let mut dropped = 0;
        while self.segments.back().is_some_and(|newest| newest.base >= gap.end) {
            let newest = self.segments.pop_back().expect("just seen");
            self.remove(&newest);
            dropped += newest.hashes.len();
        }
        dropped
    }

    /// The timestamp back to which segments have to be loaded to fill a gap.
    pub(crate) fn gap_since_us(&self) -> Option<i64> {
        self.gap.map(|gap| gap.end_us)
    }

    /// The offset from which on it is complete.
    pub(crate) fn from(&self) -> u64 {
        self.from
    }

    /// Whether it has all segments with a timestamp of `since_us` or later.
    pub(crate) fn covers(&self, since_us: i64) -> bool {
        self.from == 0 || self.before_us < since_us
    }

    /// Adds a segment that was appended. Returns its number of ids.
    pub(crate) fn append(&mut self, base: u64, stamp_us: i64, hashes: &[u64]) -> usize {
        let Some(hashes) = self.insert(base, hashes) else { return 0 };
        let count = hashes.len();
        self.segments.push_back(IndexedSegment { base, stamp_us, hashes });
        count
    }

    /// Adds the segment before all indexed ones. Returns its number of ids.
    pub(crate) fn prepend(&mut self, base: u64, stamp_us: i64, hashes: &[u64], before_us: i64) -> usize {
        if base >= self.from {
            // It is from before a gap that is filled by now.
            return 0;
        }
        (self.from, self.before_us) = (base, before_us);
        let hashes = self.insert(base, hashes);
        let count = hashes.as_ref().map_or(0, |hashes| hashes.len());
        if let Some(hashes) = hashes {
            let at = self.segments.partition_point(|segment| segment.base < base);
            self.segments.insert(at, IndexedSegment { base, stamp_us, hashes });
        }
        if let Some(gap) = self.gap.take_if(|gap| base <= gap.end) {
            (self.from, self.before_us) = (gap.from, gap.before_us);
        }
        count
    }

    /// Notes that the log has no older segments than the indexed ones: the others have been removed.
    pub(crate) fn mark_complete(&mut self) {
        self.before_us = i64::MIN;
    }

    /// The offsets of the messages whose id has this hash.
    pub(crate) fn find(&self, hash: u64) -> impl Iterator<Item = u64> {
        self.table.iter_hash(hash).filter(move |entry| entry.0 == hash).map(|entry| entry.1)
    }

    /// Removes the oldest segment. Returns its number of ids.
    pub(crate) fn forget_oldest(&mut self) -> Option<usize> {
        let oldest = self.segments.pop_front()?;
        self.remove(&oldest);
        if let Some(capacity) = shrink::target_capacity(self.table.len(), self.table.capacity()) {
            self.table.shrink_to(capacity, rehash);
        }
        shrink::queue(&mut self.segments);
        let next = self.segments.front().map_or(oldest.base + oldest.hashes.len() as u64, |segment| segment.base);
        let (from, before_us) = match &mut self.gap {
            Some(gap) if oldest.base < gap.end => (&mut gap.from, &mut gap.before_us),
            _ => (&mut self.from, &mut self.before_us),
        };
        *from = next.max(*from);
        *before_us = oldest.stamp_us.max(*before_us);
        // Nothing is left before the gap.
        self.gap = self.gap.filter(|gap| gap.from < gap.end);
        Some(oldest.hashes.len())
    }

    fn remove(&mut self, segment: &IndexedSegment) {
        for (at, &hash) in (segment.base..).zip(&segment.hashes) {
            tick();
            if hash != 0
                && let Ok(entry) = self.table.find_entry(hash, |entry| *entry == (hash, at))
            {
                entry.remove();
            }
        }
    }

    /// Whether its oldest segment ends at or below an offset.
    pub(crate) fn oldest_ends_by(&self, offset: u64) -> bool {
        self.segments.front().is_some_and(|oldest| oldest.base + oldest.hashes.len() as u64 <= offset)
    }

    /// Timestamp of its oldest segment.
    pub(crate) fn oldest_us(&self) -> Option<i64> {
        self.segments.front().map(|segment| segment.stamp_us)
    }

    /// Number of its segments that have ids.
    pub(crate) fn segments(&self) -> usize {
        self.segments.len()
    }

    /// Number of its ids, as counted for the memory limit.
    pub(crate) fn ids(&self) -> usize {
        self.segments.iter().map(|segment| segment.hashes.len()).sum()
    }

    /// Adds the ids to the table. Returns `None` if there are none.
    fn insert(&mut self, base: u64, hashes: &[u64]) -> Option<Box<[u64]>> {
        for (at, &hash) in (base..).zip(hashes) {
            if hash != 0 {
                tick();
                self.table.insert_unique(hash, (hash, at), rehash);
            }
        }
        hashes.iter().any(|&hash| hash != 0).then(|| hashes.into())
    }
}

/// The hash of an entry that moves because its table is resized.
fn rehash(entry: &(u64, u64)) -> u64 {
    tick();
    entry.0
}

/// Encodes hashes for the store.
pub(crate) fn pack(hashes: &[u64]) -> Vec<u8> {
    if hashes.iter().all(|&hash| hash == 0) {
        return Vec::new();
    }
    hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect()
}

/// Decodes hashes from the store.
pub(crate) fn unpack(packed: &[u8]) -> Vec<u64> {
    coop::spend_bytes(packed.len());
    packed.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_found_until_its_segment_is_forgotten() {
        let mut index = Index::starting_at(10, 100);
        index.append(10, 200, &[5, 0, 7]);
        index.append(13, 300, &[5]);
        let mut found: Vec<_> = index.find(5).collect();
        found.sort_unstable();
        assert_eq!(found, [10, 13]);
        assert!(index.covers(101) && !index.covers(100));
        assert_eq!(index.forget_oldest(), Some(3));
        assert_eq!(index.find(5).collect::<Vec<_>>(), [13]);
        assert!(index.find(7).next().is_none());
        assert!(index.covers(201) && !index.covers(200));
        assert_eq!(index.from(), 13);
    }

    #[test]
    fn loaded_segments_are_put_before_the_others() {
        let mut index = Index::starting_at(10, 100);
        index.prepend(8, 100, &[3, 4], 50);
        assert!(index.covers(51));
        assert_eq!(index.find(4).next(), Some(9));
        index.mark_complete();
        assert!(index.covers(0));
    }

    /// Another broker's segments must not cause everything to be loaded again.
    #[test]
    fn a_gap_is_filled_without_what_is_on_both_sides() {
        let mut index = Index::starting_at(10, 100);
        index.append(10, 200, &[5]);
        assert_eq!(index.skip((11, 200), (13, 400)), 0);
        index.append(13, 500, &[8]);
        assert_eq!((index.from(), index.gap_since_us()), (13, Some(200)));
        assert!(!index.covers(400));
        // The other broker writes once more before the gap is filled.
        assert_eq!(index.skip((14, 500), (15, 600)), 1);
        for (base, hash, before_us) in [(14, 9, 500), (13, 8, 400), (12, 7, 300), (11, 6, 200)] {
            assert_eq!(index.prepend(base, before_us + 100, &[hash], before_us), 1);
        }
        assert_eq!(index.prepend(10, 200, &[5], 100), 0, "it is there");
        assert_eq!((index.from(), index.gap_since_us()), (10, None));
        assert!(index.covers(101) && !index.covers(100));
        for (hash, offset) in [(5, 10), (6, 11), (7, 12), (8, 13), (9, 14)] {
            assert_eq!(index.find(hash).collect::<Vec<_>>(), [offset]);
        }
        assert_eq!(index.forget_oldest(), Some(1));
        assert_eq!(index.from(), 11);
    }

    #[test]
    fn segments_without_ids_store_no_hashes() {
        assert_eq!(pack(&[0, 0]), b"");
        assert_eq!(unpack(&pack(&[0, u64::MAX])), [0, u64::MAX]);
    }
}

//! The order in which the cache evicts the segments that were read from the store or converted: first those that their
//! readers have passed, then the others, and in each part the least recently used.

use std::collections::BTreeMap;

use queen_model::id::PartitionId;

use super::cache::SegmentKey;

/// Passed segments keep this part of a full cache, for other readers that follow closely.
const PASSED_PARTS: usize = 16;

/// A position in the order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Use {
    Passed(u64),
    Wanted(u64),
}

impl Use {
    /// These bytes if it is passed, or 0.
    fn passed(self, bytes: usize) -> usize {
        if matches!(self, Self::Passed(_)) { bytes } else { 0 }
    }
}

/// The end of one part of the order: [`Use::Passed`] or [`Use::Wanted`].
pub(crate) type Part = fn(u64) -> Use;

/// The segments by their positions. The cache knows the position and the size of each.
#[derive(Debug, Default)]
pub(crate) struct UseOrder {
    segments: BTreeMap<Use, (PartitionId, SegmentKey)>,
    bytes: usize,
    passed_bytes: usize,
    last: u64,
}

impl UseOrder {
    /// A position at the end of a part.
    pub(crate) fn next(&mut self, part: Part) -> Use {
        self.last += 1;
        part(self.last)
    }

    pub(crate) fn insert(&mut self, used: Use, segment: (PartitionId, SegmentKey), bytes: usize) {
        self.segments.insert(used, segment);
        self.bytes += bytes;
        self.passed_bytes += used.passed(bytes);
    }

    pub(crate) fn remove(&mut self, used: Use, bytes: usize) -> (PartitionId, SegmentKey) {
        self.bytes -= bytes;
        self.passed_bytes -= used.passed(bytes);
        self.segments.remove(&used).expect("a segment in use has a position")
    }

    /// Moves a segment to the end of a part.
    pub(crate) fn renew(&mut self, used: &mut Use, part: Part, bytes: usize) {
        if *used != part(self.last) {
            let segment = self.remove(*used, bytes);
            *used = self.next(part);
            self.insert(*used, segment, bytes);
        }
    }

    /// The segment to evict first.
    pub(crate) fn first(&self) -> Option<(PartitionId, SegmentKey)> {
        self.segments.values().next().copied()
    }

    /// Whether any segment is not passed.
    pub(crate) fn has_wanted(&self) -> bool {
        self.bytes > self.passed_bytes
    }

    /// Whether that one goes before the segments that were appended here, in a full cache of this size. These segments
    /// may take half of it. The last one stays, because a group is reading it.
    pub(crate) fn goes_first(&self, cache_bytes: usize) -> bool {
        self.passed_bytes > cache_bytes / PASSED_PARTS || self.bytes > cache_bytes / 2 && self.segments.len() > 1
    }
}

#[cfg(feature = "invariants")]
impl UseOrder {
    /// Checks it against the positions and the sizes of the cached segments.
    pub(crate) fn check(&self, cached: &[(Use, usize)]) {
        let bytes = cached.iter().map(|(_, bytes)| bytes).sum();
        let passed_bytes = cached.iter().map(|(used, bytes)| used.passed(*bytes)).sum();
        let counted = (self.segments.len(), self.bytes, self.passed_bytes);
        assert_eq!(counted, (cached.len(), bytes, passed_bytes), "segments that were read, and their bytes");
    }
}

//! Counts the segments that have left the cache, and that answers or claims still keep in memory.

use std::sync::{Arc, Weak};

use queen_model::segment::Segment;

/// The segments that were in use when they left the cache, with their sizes.
#[derive(Debug, Default)]
pub(crate) struct Evicted(Vec<(Weak<Segment>, usize)>);

impl Evicted {
    /// Notes that the cache lets go of a segment.
    pub(crate) fn add(&mut self, segment: &Arc<Segment>) {
        if Arc::strong_count(segment) > 1 {
            if self.0.len() == self.0.capacity() {
                self.forget_freed();
            }
            self.0.push((Arc::downgrade(segment), segment.memory_bytes()));
        }
    }

    pub(crate) fn bytes(&mut self) -> usize {
        self.forget_freed();
        self.0.iter().map(|(_, bytes)| bytes).sum()
    }

    fn forget_freed(&mut self) {
        self.0.retain(|(segment, _)| segment.strong_count() > 0);
    }
}

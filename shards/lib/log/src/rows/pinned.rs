//! Counts the memory that cached segments keep beside their own: a large batch keeps its whole request.

use queen_model::segment::Segment;

use super::shrink;
use crate::meter::HashMap;

/// The requests that have batches in the cache.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct PinnedRequests {
    /// The size of the cached batches in each, by its address.
    cached_bytes: HashMap<usize, usize>,
    rest_bytes: usize,
}

impl PinnedRequests {
    /// The size of all that is in those requests and not cached.
    pub(crate) fn rest_bytes(&self) -> usize {
        self.rest_bytes
    }

    pub(crate) fn add(&mut self, segment: &Segment) {
        for (request, bytes) in segment.requests() {
            let cached_bytes = self.cached_bytes.entry(request.address).or_default();
            self.rest_bytes += if *cached_bytes == 0 { request.bytes } else { 0 };
            self.rest_bytes -= bytes;
            *cached_bytes += bytes;
        }
    }

    pub(crate) fn remove(&mut self, segment: &Segment) {
        for (request, bytes) in segment.requests() {
            let cached_bytes = self.cached_bytes.get_mut(&request.address).expect("the segment was added");
            *cached_bytes -= bytes;
            self.rest_bytes += bytes;
            if *cached_bytes == 0 {
                self.rest_bytes -= request.bytes;
                self.cached_bytes.remove(&request.address);
                shrink::map(&mut self.cached_bytes);
            }
        }
    }
}

//! The bytes of a segment from its first message to its commit. Once it is sealed, the store and the cache share them.

use std::mem;

use queen_model::{
    kafka::buffer::BatchBytes,
    segment::{BatchesBuilder, Segment},
    stored::StoredBody,
};

/// The records or the batches of an append.
#[derive(Debug)]
pub(crate) enum AppendBody {
    Records(Vec<u8>),
    Batches(BatchesBuilder),
    /// It lacks only its timestamp.
    Sealed(Segment),
}

impl AppendBody {
    /// Its size in bytes.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Records(bytes) => bytes.len(),
            Self::Batches(batches) => batches.len_bytes(),
            Self::Sealed(segment) => segment.len_bytes(),
        }
    }

    /// Its encoded records.
    pub(crate) fn records(&self) -> &[u8] {
        match self {
            Self::Records(bytes) => bytes,
            Self::Batches(_) => &[],
            Self::Sealed(segment) => segment.records_between(segment.base, segment.next()),
        }
    }

    pub(crate) fn records_mut(&mut self) -> &mut Vec<u8> {
        let Self::Records(bytes) = self else { unreachable!("records join an open segment of records") };
        bytes
    }

    pub(crate) fn push_batch(&mut self, batch: &mut BatchBytes) {
        let Self::Batches(batches) = self else { unreachable!("batches join an open segment of batches") };
        batches.push(batch);
    }

    /// Ends it, unless that is done, and returns it for the store. `ends` has the end of each record.
    pub(crate) fn seal(&mut self, base: u64, ends: &[u32]) -> StoredBody {
        let segment = match self {
            Self::Records(bytes) => Segment::of_records(base, 0, mem::take(bytes), ends),
            Self::Batches(batches) => Segment::of_built(base, batches),
            Self::Sealed(segment) => return segment.stored(),
        };
        let stored = segment.stored();
        *self = Self::Sealed(segment);
        stored
    }

    /// The segment that the store has written at this time.
    pub(crate) fn into_segment(self, stamp_us: i64) -> Segment {
        let Self::Sealed(mut segment) = self else { unreachable!("the store has got it") };
        segment.stamp_us = stamp_us;
        segment
    }
}

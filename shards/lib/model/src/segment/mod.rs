//! Segments: consecutive messages of one partition, in memory. [`stored`](crate::stored) has their stored form.
//!
//! Not every offset has a message. A *hole* is what [compaction](compacted) has left in a segment. A *gap* is a segment that
//! stands for markers and aborted batches. Readers pass both without a trace. An *unreadable* batch is a fault. A message
//! for one group is *hidden* from all other readers.

mod batches;
pub mod compacted;
mod holes;
pub mod layout;
mod one_group;

use std::{ops::Range, sync::Arc};

use bytes::{Buf, Bytes};

pub use self::batches::BatchesBuilder;
use self::{batches::Batches, layout::Layout};
use crate::{
    id::message_id,
    kafka::{batch::RecordBatch, buffer::RequestBuffer, compression::DecodeError, convert},
    record::{Record, decode},
    stored::StoredBody,
};

/// Why a stored segment cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SegmentError {
    /// A newer broker wrote it in a format that this one does not know.
    #[error("segment format {0} is not supported: this broker reads 1 and 2, so a newer one must have written it")]
    Version(u8),
    /// The bytes are corrupt.
    #[error("the segment at offset {base} is corrupt: {what}")]
    Damaged {
        /// The segment's first offset.
        base: u64,
        /// What is wrong.
        what: &'static str,
    },
}

/// How the messages of a segment are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Format {
    /// As [records](crate::record), which pops and fetches deliver.
    Records = 1,
    /// As Kafka's [batches](crate::kafka::batch), one after the other.
    Batches = 2,
}

impl Format {
    /// Both formats.
    pub const ALL: [Self; 2] = [Self::Records, Self::Batches];
}

/// A segment in memory. All its messages have the same timestamp, unless it was compacted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    /// Its first offset.
    pub base: u64,
    next: u64,
    /// When it was stored: microseconds since 1970 by the store's clock. Messages that were merged into it are
    /// [older](Self::stamp_at).
    pub stamp_us: i64,
    body: Body,
    /// Where its messages are, if it was compacted.
    layout: Option<Arc<Layout>>,
    /// The runs of its messages that are for one group each, in order, if there are any.
    for_one_group: Option<Arc<[Range<u64>]>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Body {
    /// `ends` has the end of each record in `buffer`.
    Records {
        buffer: Buffer,
        ends: Arc<[u32]>,
    },
    Batches(Batches),
    /// Offsets without records: those of a batch that cannot be decoded.
    Unreadable(DecodeError),
    /// Offsets without messages: those of markers and aborted batches, which have this size.
    Gap {
        hidden_bytes: usize,
    },
}

/// Bytes that can be shared, and how much more their allocation has.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Buffer {
    bytes: Bytes,
    spare_bytes: usize,
}

impl Buffer {
    /// Keeps the bytes from `start` on. They are copied only if that frees much; shrinking would not.
    fn of(buffer: Vec<u8>, start: usize) -> Self {
        let len = buffer.len() - start;
        if buffer.capacity() - buffer.len() > len / 8 {
            return Self { bytes: queen_coop::copy(&buffer[start..]).into(), spare_bytes: 0 };
        }
        let (spare_bytes, mut bytes) = (buffer.capacity() - len, Bytes::from(buffer));
        bytes.advance(start);
        Self { bytes, spare_bytes }
    }
}

impl Segment {
    fn new(offsets: Range<u64>, stamp_us: i64, body: Body) -> Self {
        Self { base: offsets.start, next: offsets.end, stamp_us, body, layout: None, for_one_group: None }
    }

    /// A segment of encoded records. `ends` has the end of each in `bytes`.
    #[must_use]
    pub fn of_records(base: u64, stamp_us: i64, bytes: impl Into<Vec<u8>>, ends: impl Into<Arc<[u32]>>) -> Self {
        Self::of_records_at(0, base, stamp_us, bytes.into(), ends.into())
    }

    /// The same for records that begin at `start` in a buffer.
    pub(crate) fn of_records_at(start: usize, base: u64, stamp_us: i64, buffer: Vec<u8>, ends: Arc<[u32]>) -> Self {
        let next = base + ends.len() as u64;
        Self::new(base..next, stamp_us, Body::Records { buffer: Buffer::of(buffer, start), ends }).with_groups_found()
    }

    /// Gives newly pushed records the offsets from `base` on.
    pub fn move_to(&mut self, base: u64) {
        debug_assert!(
            matches!(self.body, Body::Records { .. }) && self.layout.is_none() && self.for_one_group.is_none()
        );
        (self.base, self.next) = (base, base + (self.next - self.base));
    }

    /// A segment of batches, which get the offsets from `base` on.
    pub(crate) fn of_batches(base: u64, stamp_us: i64, bytes: Vec<u8>) -> Self {
        Self::of_batches_at(0, base, stamp_us, bytes, 0)
    }

    /// The same for batches that begin at `start` in a buffer, and get this leader epoch.
    pub(crate) fn of_batches_at(start: usize, base: u64, stamp_us: i64, buffer: Vec<u8>, leader_epoch: i32) -> Self {
        Self::with_batches(base, stamp_us, Batches::of(buffer, start, base, leader_epoch))
    }

    /// A segment of new batches, without a timestamp.
    pub fn of_built(base: u64, batches: &BatchesBuilder) -> Self {
        Self::with_batches(base, 0, batches.finish())
    }

    fn with_batches(base: u64, stamp_us: i64, batches: Batches) -> Self {
        Self::new(base..batches.next().unwrap_or(base), stamp_us, Body::Batches(batches))
    }

    /// A copy whose batches have this leader epoch, unless its own have it.
    pub fn with_leader_epoch(&self, epoch: i32) -> Option<Self> {
        let differs = self.batches_from(self.base).next()?.leader_epoch() != epoch;
        differs.then(|| {
            let bytes = self.share(0..self.len_bytes()).collect::<Vec<_>>().concat();
            match self.layout {
                None => Self::of_batches_at(0, self.base, self.stamp_us, bytes, epoch),
                Some(_) => self.with_compacted_batches(bytes, epoch),
            }
        })
    }

    pub(crate) fn of_unreadable(offsets: Range<u64>, stamp_us: i64, reason: DecodeError) -> Self {
        Self::new(offsets, stamp_us, Body::Unreadable(reason))
    }

    /// The gap that a batch leaves which readers of records do not get.
    pub(crate) fn of_gap(batch: RecordBatch<'_>, stamp_us: i64) -> Self {
        let (base, body) = (batch.base(), Body::Gap { hidden_bytes: batch.bytes().len() });
        Self::new(base..base + batch.offsets(), stamp_us, body)
    }

    /// One gap for both, if they are gaps and the other one follows this one.
    pub fn joined_with(&self, other: &Self) -> Option<Self> {
        let body = Body::Gap { hidden_bytes: self.hidden_bytes()?.saturating_add(other.hidden_bytes()?) };
        (self.next == other.base).then(|| Self::new(self.base..other.next, self.stamp_us, body))
    }

    /// The offset after its last one.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Its format. Only readers of records see gaps and unreadable batches.
    #[must_use]
    pub fn format(&self) -> Format {
        match self.body {
            Body::Records { .. } | Body::Unreadable(_) | Body::Gap { .. } => Format::Records,
            Body::Batches(_) => Format::Batches,
        }
    }

    /// Why it has no messages, if it stands for a batch that cannot be decoded.
    pub fn unreadable(&self) -> Option<DecodeError> {
        if let Body::Unreadable(reason) = self.body { Some(reason) } else { None }
    }

    /// Whether it stands for markers and aborted records.
    pub fn is_gap(&self) -> bool {
        self.hidden_bytes().is_some()
    }

    /// The size of the batches that it stands for, if it is a gap.
    pub fn hidden_bytes(&self) -> Option<usize> {
        if let Body::Gap { hidden_bytes } = self.body { Some(hidden_bytes) } else { None }
    }

    /// Whether it has batches of transactions, or their markers.
    pub fn has_transactions(&self) -> bool {
        matches!(self.body, Body::Batches(Batches { has_transactions: true, .. }))
    }

    /// The record at `offset`.
    ///
    /// # Panics
    /// If the segment has no record there.
    #[must_use]
    pub fn record(&self, offset: u64) -> Record<'_> {
        decode(self.encoded(offset)).expect("a segment holds whole records").0
    }

    /// The encoded record at `offset`. Empty if there is none.
    ///
    /// # Panics
    /// If the segment does not contain `offset`.
    #[must_use]
    pub fn encoded(&self, offset: u64) -> &[u8] {
        self.records_between(offset, offset + 1)
    }

    /// Size in bytes of the records from `from` up to, not including, `to`.
    #[must_use]
    pub fn bytes_between(&self, from: u64, to: u64) -> usize {
        self.records_between(from, to).len()
    }

    /// The encoded records from the offset `from` up to `to`. Empty if the segment has batches.
    pub fn records_between(&self, from: u64, to: u64) -> &[u8] {
        let Body::Records { buffer, ends } = &self.body else { return &[] };
        let start = |offset: u64| self.index_of(offset).checked_sub(1).map_or(0, |before| ends[before] as usize);
        &buffer.bytes[start(from)..start(to)]
    }

    /// The segment that has the message at `offset` as a record: this one, or one of its batches, decoded.
    pub(crate) fn records_at(&self, offset: u64) -> Self {
        let batch = self.batches_from(offset).next().filter(|batch| batch.base() <= offset);
        batch.map_or_else(|| self.clone(), |batch| convert::decode(batch, self))
    }

    fn batches(&self) -> Option<&Batches> {
        if let Body::Batches(batches) = &self.body { Some(batches) } else { None }
    }

    /// Its batches, from the one that contains `offset`, or follows it, on. A segment of records has none.
    pub fn batches_from(&self, offset: u64) -> impl Iterator<Item = RecordBatch<'_>> {
        self.batches().into_iter().flat_map(move |batches| batches.starting_at(offset))
    }

    /// Where the batches from the one that contains `offset` on are in its bytes, as many as fit into `max_bytes`, and
    /// the offset after them. With `at_least_one`, the first is taken whatever its size.
    pub fn fitting(&self, offset: u64, max_bytes: usize, at_least_one: bool) -> Option<(Range<usize>, u64)> {
        self.batches()?.fitting(offset, max_bytes, at_least_one)
    }

    /// Those batches, without a copy. Each slice has whole batches.
    pub fn share(&self, range: Range<usize>) -> impl Iterator<Item = Bytes> {
        self.batches().map(|batches| batches.share(range)).into_iter().flatten()
    }

    /// Its body for the store, without a copy.
    pub fn stored(&self) -> StoredBody {
        let parts = match &self.body {
            Body::Records { buffer, .. } => vec![buffer.bytes.clone()],
            _ => self.share(0..self.len_bytes()).collect(),
        };
        StoredBody::plain(self.format(), parts)
    }

    /// Size in bytes of its records or batches.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        match &self.body {
            Body::Records { buffer, .. } => buffer.bytes.len(),
            Body::Batches(batches) => batches.len_bytes(),
            Body::Unreadable(_) | Body::Gap { .. } => 0,
        }
    }

    /// Approximate memory use in bytes, without the rest of the requests that its batches lie in.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let overhead_bytes = match &self.body {
            Body::Records { buffer, ends } => {
                buffer.spare_bytes + size_of_val(&**ends) + self.for_one_group.as_deref().map_or(0, size_of_val)
            }
            Body::Batches(batches) => batches.overhead_bytes(),
            Body::Unreadable(_) | Body::Gap { .. } => 0,
        };
        self.len_bytes() + overhead_bytes + self.layout.as_ref().map_or(0, |layout| layout.memory_bytes()) + 160
    }

    /// Those requests, each with the size of its batch in there.
    pub fn requests(&self) -> impl Iterator<Item = (RequestBuffer, usize)> {
        self.batches().into_iter().flat_map(Batches::requests)
    }

    /// Whether `id` is the transaction id of the message at `offset`: its own id, or its message id if it has none.
    #[must_use]
    pub fn has_id(&self, offset: u64, id: &[u8], number: u64) -> bool {
        let own = match self.body {
            _ if self.hole_at(offset).is_some() => return false,
            Body::Records { .. } => self.record(offset).id,
            Body::Batches(_) => None,
            Body::Unreadable(_) | Body::Gap { .. } => return false,
        };
        own.map_or_else(|| message_id(number, offset, self.stamp_at(offset)).text() == id, |own| own == id)
    }
}

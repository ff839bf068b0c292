//! Segments: consecutive messages of one partition, in their stored form and in memory.
//!
//! ```text
//! stored  := format:u8 (1 records, 2 Kafka's batches) form:u8 (0 plain, 1 zstd) raw_bytes:varint body
//! ```
//!
//! The offsets are in the segment's row. Batches get theirs when they are read into memory, so a body does not depend on
//! its place in the log. Form 2 is reserved for a reference to a body that is stored elsewhere.

use std::{borrow::Cow, fmt, ops::Range, sync::Arc};

use bytes::Bytes;
use zstd::bulk::{Compressor, Decompressor};

use crate::{
    id::message_id,
    kafka::{
        batch::{self, RecordBatch},
        compression::{Codec, DecodeError},
        convert,
    },
    record::{Reader, Record, decode, put_varint},
    row::SegmentRow,
};

const PLAIN: u8 = 0;
const ZSTD: u8 = 1;

/// Records smaller than this are stored uncompressed: a row of that size stays inline in its database page.
pub const COMPRESS_FROM_BYTES: usize = 1536;

/// This much of a large segment of batches is compressed first, to see whether it pays.
const SAMPLE_BYTES: usize = 8 * 1024;

/// This level compresses repeated keys and filler and leaves the rest as it is. 100 messages of 256 bytes, half of
/// which are random, compress to 45 % in 27 µs and decompress in 7 µs. With level 1 they compress to 33 % in 72 µs and
/// decompress in 23 µs.
const ZSTD_LEVEL: i32 = -5;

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
    /// As Kafka's [batches](batch), one after the other.
    Batches = 2,
}

impl Format {
    pub(crate) const ALL: [Self; 2] = [Self::Records, Self::Batches];
}

/// A segment in memory. All its messages have the same timestamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    /// The offset of its first message.
    pub base: u64,
    next: u64,
    /// When it was stored: microseconds since 1970 by the store's clock.
    pub stamp_us: i64,
    body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Body {
    /// `ends` has the end of each record in `bytes`.
    Records { bytes: Arc<[u8]>, ends: Arc<[u32]> },
    Batches {
        bytes: Bytes,
        ends: Box<[BatchEnd]>,
        /// Whether any of them is part of a transaction, or a marker.
        has_transactions: bool,
    },
    /// Offsets without records: those of a batch that cannot be decoded.
    Hole(DecodeError),
    /// Offsets without messages: those of markers and aborted batches, which have this size.
    Gap { hidden_bytes: usize },
}

/// Where a batch ends: in its segment's bytes, and in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct BatchEnd {
    at: usize,
    next: u64,
}

impl Segment {
    /// A segment of encoded records. `ends` has the end of each in `bytes`.
    #[must_use]
    pub fn of_records(base: u64, stamp_us: i64, bytes: impl Into<Arc<[u8]>>, ends: Vec<u32>) -> Self {
        let next = base + ends.len() as u64;
        Self { base, next, stamp_us, body: Body::Records { bytes: bytes.into(), ends: ends.into() } }
    }

    /// A segment of batches, which get the offsets from `base` on.
    pub(crate) fn of_batches(base: u64, stamp_us: i64, bytes: Vec<u8>) -> Self {
        Self::of_batches_in(0, base, stamp_us, bytes)
    }

    /// A copy whose batches have this leader epoch, unless its own have it.
    pub(crate) fn with_leader_epoch(&self, epoch: i32) -> Option<Self> {
        let Body::Batches { bytes, .. } = &self.body else { return None };
        let differs = RecordBatch::first(bytes)?.leader_epoch() != epoch;
        differs.then(|| Self::of_batches_in(epoch, self.base, self.stamp_us, bytes.to_vec()))
    }

    fn of_batches_in(leader_epoch: i32, base: u64, stamp_us: i64, mut bytes: Vec<u8>) -> Self {
        let (mut ends, mut end) = (Vec::new(), BatchEnd { at: 0, next: base });
        let mut has_transactions = false;
        while let Some(batch) = RecordBatch::first(&bytes[end.at..]) {
            has_transactions |= batch.is_transactional();
            let start = end;
            end = BatchEnd { at: start.at + batch.bytes().len(), next: start.next + batch.offsets() };
            batch::set_base(&mut bytes[start.at..], start.next, leader_epoch);
            ends.push(end);
        }
        // Shrinking would not free the spare capacity, which the cache does not count.
        let bytes = if bytes.capacity() > bytes.len() { Bytes::copy_from_slice(&bytes) } else { bytes.into() };
        Self { base, next: end.next, stamp_us, body: Body::Batches { bytes, ends: ends.into(), has_transactions } }
    }

    pub(crate) fn of_hole(offsets: Range<u64>, stamp_us: i64, reason: DecodeError) -> Self {
        Self { base: offsets.start, next: offsets.end, stamp_us, body: Body::Hole(reason) }
    }

    /// The gap that a batch leaves which readers of records do not get.
    pub(crate) fn of_gap(batch: RecordBatch<'_>, stamp_us: i64) -> Self {
        let (base, body) = (batch.base(), Body::Gap { hidden_bytes: batch.bytes().len() });
        Self { base, next: base + batch.offsets(), stamp_us, body }
    }

    /// One gap for both, if they are gaps and the other one follows this one.
    pub(crate) fn joined_with(&self, other: &Self) -> Option<Self> {
        let body = Body::Gap { hidden_bytes: self.hidden_bytes()?.saturating_add(other.hidden_bytes()?) };
        (self.next == other.base).then_some(Self { base: self.base, next: other.next, stamp_us: self.stamp_us, body })
    }

    /// The offset after its last message.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Its format. Only readers of records see holes and gaps.
    #[must_use]
    pub fn format(&self) -> Format {
        match self.body {
            Body::Records { .. } | Body::Hole(_) | Body::Gap { .. } => Format::Records,
            Body::Batches { .. } => Format::Batches,
        }
    }

    /// Why it has no messages, if it is a hole.
    pub(crate) fn hole(&self) -> Option<DecodeError> {
        if let Body::Hole(reason) = self.body { Some(reason) } else { None }
    }

    /// Whether it stands for markers and aborted records. Unlike a hole, a gap is no fault: nothing is missing there.
    pub(crate) fn is_gap(&self) -> bool {
        self.hidden_bytes().is_some()
    }

    /// The size of the batches that it stands for, if it is a gap.
    pub(crate) fn hidden_bytes(&self) -> Option<usize> {
        if let Body::Gap { hidden_bytes } = self.body { Some(hidden_bytes) } else { None }
    }

    /// Whether it has batches of transactions, or their markers.
    pub(crate) fn has_transactions(&self) -> bool {
        matches!(self.body, Body::Batches { has_transactions: true, .. })
    }

    /// The record at `offset`.
    ///
    /// # Panics
    /// If the segment has no record there.
    #[must_use]
    pub fn record(&self, offset: u64) -> Record<'_> {
        decode(self.encoded(offset)).expect("a segment holds whole records").0
    }

    /// The encoded record at `offset`. Empty if the segment has no records.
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

    fn records_between(&self, from: u64, to: u64) -> &[u8] {
        let Body::Records { bytes, ends } = &self.body else { return &[] };
        let start =
            |offset: u64| if offset == self.base { 0 } else { ends[(offset - self.base) as usize - 1] as usize };
        &bytes[start(from)..start(to)]
    }

    /// The segment that has the message at `offset` as a record: this one, or one of its batches, decoded.
    pub(crate) fn records_at(&self, offset: u64) -> Self {
        self.batches_from(offset).next().map_or_else(|| self.clone(), |batch| convert::decode(batch, self.stamp_us))
    }

    /// Its batches, from the one that contains `offset` on. A segment of records has none.
    pub fn batches_from(&self, offset: u64) -> impl Iterator<Item = RecordBatch<'_>> {
        RecordBatch::all(match &self.body {
            Body::Batches { bytes, ends, .. } => &bytes[skip_to(ends, offset).0..],
            Body::Records { .. } | Body::Hole(_) | Body::Gap { .. } => &[],
        })
    }

    /// The batches from the one that contains `offset` on, as many as fit into `max_bytes`, and the offset after them.
    /// With `at_least_one`, the first is taken whatever its size.
    pub(crate) fn slice(&self, offset: u64, max_bytes: usize, at_least_one: bool) -> Option<(Bytes, u64)> {
        let Body::Batches { bytes, ends, .. } = &self.body else { return None };
        let (start, ends) = skip_to(ends, offset);
        let fitting = ends.partition_point(|end| end.at - start <= max_bytes).max(usize::from(at_least_one));
        let end = ends.get(fitting.checked_sub(1)?)?;
        Some((bytes.slice(start..end.at), end.next))
    }

    /// Size in bytes of its records or batches.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        match &self.body {
            Body::Records { bytes, .. } => bytes.len(),
            Body::Batches { bytes, .. } => bytes.len(),
            Body::Hole(_) | Body::Gap { .. } => 0,
        }
    }

    /// Approximate memory use in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        let index_bytes = match &self.body {
            Body::Records { ends, .. } => size_of_val(&**ends),
            Body::Batches { ends, .. } => size_of_val(&**ends),
            Body::Hole(_) | Body::Gap { .. } => 0,
        };
        self.len_bytes() + index_bytes + 128
    }

    /// Whether `id` is the transaction id of the message at `offset`: its own id, or its message id if it has none.
    #[must_use]
    pub fn has_id(&self, offset: u64, id: &[u8], number: u64) -> bool {
        let own = match self.body {
            Body::Records { .. } => self.record(offset).id,
            Body::Batches { .. } => None,
            Body::Hole(_) | Body::Gap { .. } => return false,
        };
        own.map_or_else(|| message_id(number, offset, self.stamp_us).text() == id, |own| own == id)
    }
}

/// Where the batch that contains `offset` starts, and the ends of the batches from that one on.
fn skip_to(ends: &[BatchEnd], offset: u64) -> (usize, &[BatchEnd]) {
    let (before, rest) = ends.split_at(ends.partition_point(|end| end.next <= offset));
    (before.last().map_or(0, |end| end.at), rest)
}

/// Encodes and decodes segments. It reuses zstd's contexts, because creating one costs more than compressing a small
/// segment.
pub struct Packer {
    compressor: Compressor<'static>,
    decompressor: Decompressor<'static>,
}

impl fmt::Debug for Packer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Packer").finish_non_exhaustive()
    }
}

impl Default for Packer {
    fn default() -> Self {
        let level = "a valid zstd level, and enough memory";
        Self { compressor: Compressor::new(ZSTD_LEVEL).expect(level), decompressor: Decompressor::new().expect(level) }
    }
}

impl Packer {
    /// Encodes the body of a segment for storage.
    #[must_use]
    pub fn pack(&mut self, format: Format, body: &[u8]) -> Vec<u8> {
        let is_worth_trying =
            body.len() >= COMPRESS_FROM_BYTES && (format == Format::Records || self.is_promising(body));
        let compressed = is_worth_trying.then(|| self.compress(body)).flatten();
        let (form, content) = compressed.as_deref().map_or((PLAIN, body), |compressed| (ZSTD, compressed));
        let mut stored = Vec::with_capacity(content.len() + 8);
        stored.extend([format as u8, form]);
        put_varint(&mut stored, body.len() as u64);
        stored.extend_from_slice(content);
        stored
    }

    /// `None` unless it saves an eighth.
    fn compress(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        self.compressor.compress(bytes).ok().filter(|compressed| compressed.len() < bytes.len() / 8 * 7)
    }

    /// Whether batches are likely to compress. Their producers may have compressed them, or sent values that do not.
    fn is_promising(&mut self, batches: &[u8]) -> bool {
        RecordBatch::all(batches).all(|batch| batch.codec() == Some(Codec::None))
            && (batches.len() < 4 * SAMPLE_BYTES || self.compress(&batches[..SAMPLE_BYTES]).is_some())
    }

    /// Decodes a stored segment. Everything that reads the body of a row does so here.
    ///
    /// # Errors
    /// [`SegmentError`]
    pub fn unpack(&mut self, row: &SegmentRow) -> Result<Segment, SegmentError> {
        let SegmentRow { base, next, stamp_us, .. } = *row;
        let damaged = |what| SegmentError::Damaged { base, what };
        let mut reader = Reader(&row.data);
        let format = match reader.byte().ok_or(damaged("it is empty"))? {
            1 => Format::Records,
            2 => Format::Batches,
            newer => return Err(SegmentError::Version(newer)),
        };
        let form = reader.byte().ok_or(damaged("it has no form byte"))?;
        let raw_bytes = reader.varint().and_then(|length| usize::try_from(length).ok());
        let raw_bytes = raw_bytes.filter(|&length| u32::try_from(length).is_ok()).ok_or(damaged("invalid length"))?;
        let bytes: Cow<'_, [u8]> = match form {
            PLAIN => reader.0.into(),
            ZSTD => {
                self.decompressor.decompress(reader.0, raw_bytes).map_err(|_| damaged("zstd cannot read it"))?.into()
            }
            _ => return Err(damaged("its form byte is unknown")),
        };
        if bytes.len() != raw_bytes {
            return Err(damaged("its size differs from the stored length"));
        }
        let segment = match format {
            Format::Batches => Segment::of_batches(base, stamp_us, bytes.into_owned()),
            Format::Records => {
                let mut ends = Vec::with_capacity(usize::try_from(next - base).unwrap_or_default().min(raw_bytes));
                let mut at = 0;
                while at < bytes.len() {
                    at += decode(&bytes[at..]).ok_or(damaged("a record is truncated"))?.1;
                    ends.push(at as u32);
                }
                Segment::of_records(base, stamp_us, bytes, ends)
            }
        };
        if segment.next == next { Ok(segment) } else { Err(damaged("its record count differs from its row")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::Uuid, record::Records};

    fn unpack(stored: &[u8], base: u64, next: u64, stamp_us: i64) -> Result<Segment, SegmentError> {
        let (partition, hashes, data) = (Uuid::default(), Vec::new(), stored.to_vec());
        Packer::default().unpack(&SegmentRow { partition, base, next, stamp_us, hashes, data })
    }

    fn records(count: usize, payload: &[u8]) -> Records {
        let mut records = Records::default();
        for _ in 0..count {
            records.push(&Record { payload, ..Record::default() });
        }
        records
    }

    #[test]
    fn small_and_large_segments_round_trip() {
        for (count, payload) in [(1, &b"1"[..]), (500, &b"{\"some\":\"json text that repeats\"}"[..])] {
            let records = records(count, payload);
            let stored = Packer::default().pack(Format::Records, &records.bytes);
            assert_eq!(stored[1], if count == 1 { PLAIN } else { ZSTD });
            let segment = unpack(&stored, 7, 7 + count as u64, 5).expect("a segment");
            assert_eq!(segment.next(), 7 + count as u64);
            assert_eq!(segment.record(7 + count as u64 - 1).payload, payload);
            assert_eq!(segment, Segment::of_records(7, 5, records.bytes, records.ends));
        }
    }

    #[test]
    fn corrupt_segments_are_rejected() {
        let stored = Packer::default().pack(Format::Records, &records(3, b"abc").bytes);
        assert!(matches!(unpack(&stored, 0, 4, 0), Err(SegmentError::Damaged { .. })));
        assert!(matches!(unpack(&stored[..stored.len() - 1], 0, 3, 0), Err(SegmentError::Damaged { .. })));
        assert!(matches!(unpack(&[], 0, 3, 0), Err(SegmentError::Damaged { .. })));
        assert_eq!(unpack(&[9, 0, 0], 0, 3, 0).err(), Some(SegmentError::Version(9)));
    }
}

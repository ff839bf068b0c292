//! Kafka's record batches (magic 2), read in place and built.
//!
//! ```text
//! batch   := base_offset:i64 length:i32 leader_epoch:i32 magic:i8 crc:u32 attributes:i16 last_offset_delta:i32
//!            base_time:i64 time_max:i64 producer_id:i64 producer_epoch:i16 base_sequence:i32 count:i32 records
//! record  := length attributes:i8 time_delta offset_delta key value header_count (name value)*
//! ```
//!
//! The integers of a batch are big endian, those of a record are zigzag varints. The records are compressed as one. The
//! CRC-32C covers everything from the attributes on, so the base offset can be set without computing it again.
//!
//! A producer's batch has a record for each of its offsets. One that compaction has written [may have fewer](super::sparse).

use std::{
    borrow::Cow,
    ops::{Range, RangeInclusive},
};

use queen_coop as coop;

use super::{
    compression::{Codec, DecodeError, is_too_dense},
    scan::{RecordOutline, Scanner},
    transactions::{Decision, ProducerEpoch},
};
use crate::record::{Producer, Reader, put_zigzag};

/// Size of a batch without its records.
pub const HEADER_BYTES: usize = 61;

/// The only version of the format that Kafka 4 accepts.
pub const MAGIC: u8 = 2;

/// The timestamp of a record that has none.
pub const NO_TIME: i64 = -1;

/// Scanning a record takes as much of the budget as this many bytes. The second is for reading or writing one.
const SCAN_WORK_BYTES: usize = 16;
const RECORD_WORK_BYTES: usize = 128;

const LENGTH_AT: usize = 8;
const LEADER_EPOCH_AT: usize = 12;
/// Where the version is, in batches and in the formats before them.
pub const MAGIC_AT: usize = 16;
const CRC_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const LAST_DELTA_AT: usize = 23;
const BASE_TIME_AT: usize = 27;
const TIME_MAX_AT: usize = 35;
const PRODUCER_AT: usize = 43;
const EPOCH_AT: usize = 51;
const SEQUENCE_AT: usize = 53;
const COUNT_AT: usize = 57;

const CODEC: u16 = 0b111;
const APPEND_TIME: u16 = 1 << 3;
const TRANSACTIONAL: u16 = 1 << 4;
const CONTROL: u16 = 1 << 5;

/// Each field is -1.
const NO_PRODUCER: Producer = Producer { id: u64::MAX, epoch: u16::MAX, sequence: u32::MAX };

/// A batch that is as long as its header says. Nothing else has been checked.
#[derive(Clone, Copy, Debug)]
pub struct RecordBatch<'a>(&'a [u8]);

impl<'a> RecordBatch<'a> {
    /// The batch at the start of `bytes`, or `None` if it is incomplete.
    #[must_use]
    pub fn first(bytes: &'a [u8]) -> Option<Self> {
        let length = u32::from_be_bytes(*bytes.get(LENGTH_AT..)?.first_chunk()?);
        bytes.get(..LEADER_EPOCH_AT + length as usize).filter(|batch| batch.len() >= HEADER_BYTES).map(Self)
    }

    /// The complete batches in `bytes`.
    pub fn all(mut bytes: &'a [u8]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || Self::first(bytes).inspect(|batch| bytes = &bytes[batch.0.len()..]))
    }

    /// The whole batch.
    #[must_use]
    pub fn bytes(self) -> &'a [u8] {
        self.0
    }

    fn field<const N: usize>(self, at: usize) -> [u8; N] {
        *self.0[at..].first_chunk().expect("a batch has a whole header")
    }

    fn attributes(self) -> u16 {
        u16::from_be_bytes(self.field(ATTRIBUTES_AT))
    }

    /// The offset of its first record.
    #[must_use]
    pub fn base(self) -> u64 {
        u64::from_be_bytes(self.field(0))
    }

    /// The leader epoch in which it was stored.
    #[must_use]
    pub fn leader_epoch(self) -> i32 {
        i32::from_be_bytes(self.field(LEADER_EPOCH_AT))
    }

    /// How many offsets it takes.
    #[must_use]
    pub fn offsets(self) -> u64 {
        u64::from(u32::from_be_bytes(self.field(LAST_DELTA_AT))) + 1
    }

    /// How many records it claims to have.
    #[must_use]
    pub fn count(self) -> u32 {
        u32::from_be_bytes(self.field(COUNT_AT))
    }

    /// The checksum in its header.
    #[must_use]
    pub fn checksum(self) -> u32 {
        u32::from_be_bytes(self.field(CRC_AT))
    }

    /// Whether its checksum is right.
    #[must_use]
    pub fn is_intact(self) -> bool {
        checksum(self.0) == self.checksum()
    }

    /// How its records are compressed. `None` if the codec is unknown.
    #[must_use]
    pub fn codec(self) -> Option<Codec> {
        Codec::ALL.get(usize::from(self.attributes() & CODEC)).copied()
    }

    /// Whether it holds a transaction's marker instead of messages.
    #[must_use]
    pub fn is_control(self) -> bool {
        self.attributes() & CONTROL != 0
    }

    /// Whether it is part of a transaction.
    #[must_use]
    pub fn is_transactional(self) -> bool {
        self.attributes() & TRANSACTIONAL != 0
    }

    /// The id of its idempotent producer, or of the one whose transaction it ends.
    #[must_use]
    pub fn producer_id(self) -> Option<u64> {
        u64::try_from(i64::from_be_bytes(self.field(PRODUCER_AT))).ok()
    }

    /// How its transaction has ended, if it is a marker.
    #[must_use]
    pub fn decision(self) -> Option<Decision> {
        let (_, record) = self.is_control().then(|| Reader(&self.0[HEADER_BYTES..]).batch_record(0..=0, 0))??;
        [Decision::Commit, Decision::Abort].into_iter().find(|&decision| record.key == Some(&marker_key(decision)))
    }

    /// What its header says is its latest timestamp. Some producers leave that to the broker, and send [`NO_TIME`].
    #[must_use]
    pub fn declared_time_max_ms(self) -> i64 {
        i64::from_be_bytes(self.field(TIME_MAX_AT))
    }

    /// Its latest timestamp, in milliseconds since 1970. If the header has none, the first one stands in for it.
    #[must_use]
    pub fn time_max_ms(self) -> i64 {
        match self.declared_time_max_ms() {
            NO_TIME => self.base_time_ms(),
            time_ms => time_ms,
        }
    }

    fn base_time_ms(self) -> i64 {
        i64::from_be_bytes(self.field(BASE_TIME_AT))
    }

    /// The timestamp of all its records, if it has one that replaces their own.
    pub(super) fn append_time_ms(self) -> Option<i64> {
        (self.attributes() & APPEND_TIME != 0).then(|| self.time_max_ms())
    }

    /// Its idempotent producer, with the sequence number of the first record.
    #[must_use]
    pub fn producer(self) -> Option<Producer> {
        Some(Producer {
            id: self.producer_id()?,
            epoch: u16::from_be_bytes(self.field(EPOCH_AT)),
            sequence: u32::from_be_bytes(self.field(SEQUENCE_AT)),
        })
    }

    /// A copy whose header has another latest timestamp. As an append time, that is the timestamp of all its records.
    #[must_use]
    pub fn with_time_max(self, time_ms: i64, is_append_time: bool) -> Vec<u8> {
        let mut batch = coop::copy(self.0);
        let attributes = self.attributes() | if is_append_time { APPEND_TIME } else { 0 };
        set(&mut batch, ATTRIBUTES_AT, &attributes.to_be_bytes());
        set(&mut batch, TIME_MAX_AT, &time_ms.to_be_bytes());
        set_checksum(&mut batch);
        batch
    }

    /// Writes the header of a batch that has some of its records, decompressed. The last of them has this offset delta.
    pub(super) fn finish_excerpt(self, batch: &mut [u8], count: u32, last_delta: u32) {
        let length = (batch.len() - LEADER_EPOCH_AT) as u32;
        set(batch, 0, &self.0[..HEADER_BYTES]);
        set(batch, LENGTH_AT, &length.to_be_bytes());
        set(batch, ATTRIBUTES_AT, &(self.attributes() & !CODEC).to_be_bytes());
        set(batch, LAST_DELTA_AT, &last_delta.to_be_bytes());
        set(batch, COUNT_AT, &count.to_be_bytes());
        set_checksum(batch);
    }

    /// A copy that is compressed with LZ4, if its records of `plain_bytes` have shrunk too far for an older broker.
    ///
    /// # Errors
    /// They cannot be decompressed.
    pub fn repacked(self, plain_bytes: usize) -> Result<Option<Vec<u8>>, DecodeError> {
        let (header, records) = self.0.split_at(HEADER_BYTES);
        if !is_too_dense(records, plain_bytes) {
            return Ok(None);
        }
        let mut batch = header.to_vec();
        self.codec().ok_or(DecodeError::Codec)?.repack(records, &mut batch)?;
        batch.shrink_to_fit();
        let length = (batch.len() - LEADER_EPOCH_AT) as u32;
        set(&mut batch, LENGTH_AT, &length.to_be_bytes());
        set(&mut batch, ATTRIBUTES_AT, &(self.attributes() & !CODEC | Codec::Lz4 as u16).to_be_bytes());
        set_checksum(&mut batch);
        Ok(Some(batch))
    }

    /// Whether a [scan](Self::scan) up to [`QUICK_PLAIN_BYTES`](super::compression::QUICK_PLAIN_BYTES) is quick enough
    /// for an executor, and has a chance to reach the end.
    #[must_use]
    pub fn is_quick_to_scan(self) -> bool {
        self.codec().is_some_and(|codec| codec.is_quick(&self.0[HEADER_BYTES..]))
    }

    /// Checks the form of every record and calls `each` with its outline. The records pass as a stream, and may have
    /// `plain_bytes_max` bytes within the limits of their codec. Returns how many they have.
    ///
    /// # Errors
    /// [`DecodeError`]. `each` may have been called for some records by then.
    pub fn scan(self, plain_bytes_max: usize, mut each: impl FnMut(RecordOutline)) -> Result<usize, DecodeError> {
        let (codec, append_time_ms) = (self.codec().ok_or(DecodeError::Codec)?, self.append_time_ms());
        let mut scanner = Scanner::new(self.count(), self.base_time_ms());
        let plain_bytes = codec.stream(&self.0[HEADER_BYTES..], plain_bytes_max, &mut |piece| {
            scanner.push(piece, |record| {
                coop::spend_bytes(SCAN_WORK_BYTES);
                each(RecordOutline { time_ms: append_time_ms.unwrap_or(record.time_ms), ..record });
            })
        })?;
        scanner.finish().map(|()| plain_bytes)
    }

    /// Calls `each` with the offset delta and the content of every record, after decompressing all if necessary.
    ///
    /// # Errors
    /// [`DecodeError`]. `each` may have been called for some records by then.
    pub fn for_each_record(self, each: impl FnMut(u32, BatchRecord<'_>)) -> Result<(), DecodeError> {
        self.walk(&self.decompress()?, each)
    }

    pub(super) fn decompress(self) -> Result<Cow<'a, [u8]>, DecodeError> {
        self.codec().ok_or(DecodeError::Codec)?.decompress(&self.0[HEADER_BYTES..])
    }

    /// Reads its decompressed records. Their offset deltas have to rise, and the last has to be that of the header.
    pub(super) fn walk(self, plain: &[u8], mut each: impl FnMut(u32, BatchRecord<'_>)) -> Result<(), DecodeError> {
        let (base_time_ms, append_time_ms) = (self.base_time_ms(), self.append_time_ms());
        let holes = u32::try_from(self.offsets().saturating_sub(self.count().into())).unwrap_or(u32::MAX);
        let (mut reader, mut count, mut next) = (Reader(plain), 0, 0);
        while !reader.0.is_empty() && count < self.count() {
            let deltas = next..=count.saturating_add(holes);
            let (delta, record) = reader.batch_record(deltas, base_time_ms).ok_or(DecodeError::Record(count))?;
            each(delta, BatchRecord { time_ms: append_time_ms.unwrap_or(record.time_ms), ..record });
            coop::spend_bytes(RECORD_WORK_BYTES + record.content_bytes() / 2);
            (count, next) = (count + 1, delta.saturating_add(1));
        }
        let is_whole = reader.0.is_empty() && count == self.count() && u64::from(next) == self.offsets();
        if is_whole { Ok(()) } else { Err(DecodeError::Count) }
    }
}

/// The batch that ends a producer's transaction in a partition. It takes one offset.
#[must_use]
pub fn marker(producer: ProducerEpoch, decision: Decision, time_ms: i64) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = BatchWriter::new(&mut bytes);
    // The value is its version and the coordinator's epoch, both 0.
    let (key, value) = (marker_key(decision), [0; 6]);
    writer.push(&BatchRecord { time_ms, key: Some(&key), value: Some(&value), ..BatchRecord::default() });
    writer.finish_as(TRANSACTIONAL | CONTROL, Producer { id: producer.id, epoch: producer.epoch, ..NO_PRODUCER });
    bytes
}

/// Turns a buffer into a batch of one record, whose value is a part of that buffer. It takes no second copy.
pub fn build_in_place(buffer: &mut Vec<u8>, value: Range<usize>, time_ms: i64, headers: Headers<'_>) {
    // The attributes, the deltas of time and offset, and no key.
    let mut fields = vec![0, 0, 0, 1];
    put_zigzag(&mut fields, value.len() as i64);
    let (mut head, mut tail) = (Vec::new(), Vec::new());
    put_zigzag(&mut tail, headers.count() as i64);
    tail.extend_from_slice(headers.0);
    let open = OpenBatch { count: 1, base_time_ms: time_ms, time_max_ms: time_ms, ..OpenBatch::begin(&mut head) };
    put_zigzag(&mut head, (fields.len() + value.len() + tail.len()) as i64);
    head.extend(fields);
    buffer.truncate(value.end);
    buffer.splice(..value.start, head);
    // A buffer that grows by itself would take twice its size.
    buffer.reserve_exact(tail.len());
    buffer.extend(tail);
    open.finish(buffer, 0, NO_PRODUCER);
}

/// The key of a marker's record: its version and its type.
fn marker_key(decision: Decision) -> [u8; 4] {
    [0, 0, 0, u8::from(decision == Decision::Commit)]
}

/// Sets the base offset of the batch at the start of `batch`, and its leader epoch.
pub fn set_base(batch: &mut [u8], base: u64, leader_epoch: i32) {
    set(batch, 0, &base.to_be_bytes());
    set(batch, LEADER_EPOCH_AT, &leader_epoch.to_be_bytes());
}

/// Makes a whole batch one of no producer and no transaction.
pub(super) fn remove_producer(batch: &mut [u8]) {
    let attributes = RecordBatch(batch).attributes() & !TRANSACTIONAL;
    set(batch, ATTRIBUTES_AT, &attributes.to_be_bytes());
    set_producer(batch, NO_PRODUCER);
    set_checksum(batch);
}

fn set_producer(batch: &mut [u8], producer: Producer) {
    set(batch, PRODUCER_AT, &producer.id.to_be_bytes());
    set(batch, EPOCH_AT, &producer.epoch.to_be_bytes());
    set(batch, SEQUENCE_AT, &producer.sequence.to_be_bytes());
}

fn set(batch: &mut [u8], at: usize, field: &[u8]) {
    batch[at..at + field.len()].copy_from_slice(field);
}

/// What the checksum of this many bytes takes of the budget.
#[must_use]
pub fn checksum_units(bytes: usize) -> usize {
    bytes / (8 * coop::UNIT_BYTES)
}

fn checksum(batch: &[u8]) -> u32 {
    batch[ATTRIBUTES_AT..].chunks(6 * coop::STEP_BYTES).fold(0, |crc, step| {
        coop::spend(checksum_units(step.len()));
        crc32c::crc32c_append(crc, step)
    })
}

fn set_checksum(batch: &mut [u8]) {
    let crc = checksum(batch);
    set(batch, CRC_AT, &crc.to_be_bytes());
}

/// A record of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchRecord<'a> {
    /// Its timestamp in milliseconds since 1970, or [`NO_TIME`].
    pub time_ms: i64,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// Its value. `None` is a tombstone.
    pub value: Option<&'a [u8]>,
    /// Its headers.
    pub headers: Headers<'a>,
}

impl BatchRecord<'_> {
    /// The size of its key, its value and its headers.
    #[must_use]
    pub fn content_bytes(&self) -> usize {
        self.key.map_or(0, <[u8]>::len) + self.value.map_or(0, <[u8]>::len) + self.headers.0.len()
    }
}

/// The encoded headers of a record. Iterating gives each name with its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Headers<'a>(pub(super) &'a [u8]);

impl<'a> Iterator for Headers<'a> {
    type Item = (&'a [u8], Option<&'a [u8]>);

    fn next(&mut self) -> Option<Self::Item> {
        let mut reader = Reader(self.0);
        let header = (reader.nullable()??, reader.nullable()?);
        self.0 = reader.0;
        Some(header)
    }
}

impl<'a> Reader<'a> {
    /// Reads bytes behind their length, which is -1 for null.
    fn nullable(&mut self) -> Option<Option<&'a [u8]>> {
        match self.zigzag()? {
            -1 => Some(None),
            length => self.take(usize::try_from(length).ok()?).map(Some),
        }
    }

    /// Reads a record and its offset delta, which must be one of these.
    fn batch_record(&mut self, deltas: RangeInclusive<u32>, base_time_ms: i64) -> Option<(u32, BatchRecord<'a>)> {
        let mut fields = Reader(self.nullable()??);
        let _attributes = fields.byte()?;
        let time_ms = base_time_ms.wrapping_add(fields.zigzag()?);
        let delta = u32::try_from(fields.zigzag()?).ok().filter(|delta| deltas.contains(delta))?;
        let (key, value, header_count) = (fields.nullable()?, fields.nullable()?, fields.zigzag()?);
        let (headers, mut rest) = (Headers(fields.0), Headers(fields.0));
        let is_whole = rest.by_ref().count() as i64 == header_count && rest.0.is_empty();
        is_whole.then_some((delta, BatchRecord { time_ms, key, value, headers }))
    }
}

/// Appends bytes behind their length, which is -1 for null.
pub(super) fn put_nullable(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_zigzag(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.extend_from_slice(bytes.unwrap_or_default());
}

/// Builds an uncompressed batch at the end of a buffer.
#[derive(Debug)]
pub struct BatchWriter<'a> {
    out: &'a mut Vec<u8>,
    open: OpenBatch,
}

impl<'a> BatchWriter<'a> {
    /// Starts a batch with the base offset 0.
    pub fn new(out: &'a mut Vec<u8>) -> Self {
        Self { open: OpenBatch::begin(out), out }
    }

    /// Adds a record.
    pub fn push(&mut self, record: &BatchRecord<'_>) {
        self.push_within(record, usize::MAX);
    }

    /// Adds a record and returns `true`, unless the whole buffer would then have more than `bytes_max`.
    pub fn push_within(&mut self, record: &BatchRecord<'_>, bytes_max: usize) -> bool {
        self.open.push(self.out, self.open.count, record, bytes_max)
    }

    /// Writes the header. The batch must have a record.
    pub fn finish(self, producer: Option<Producer>) {
        self.finish_as(0, producer.unwrap_or(NO_PRODUCER));
    }

    /// The same for a batch that is part of a transaction.
    pub fn finish_transactional(self, producer: Producer) {
        self.finish_as(TRANSACTIONAL, producer);
    }

    fn finish_as(self, attributes: u16, producer: Producer) {
        self.open.finish(self.out, attributes, producer);
    }
}

/// A batch at the end of a buffer whose header is yet to be written.
#[derive(Debug)]
pub(super) struct OpenBatch {
    start: usize,
    count: u32,
    last_delta: u32,
    base_time_ms: i64,
    time_max_ms: i64,
    /// The record that is being encoded. Its length has to be written first.
    record: Vec<u8>,
}

impl OpenBatch {
    pub(super) fn begin(out: &mut Vec<u8>) -> Self {
        let start = out.len();
        out.resize(start + HEADER_BYTES, 0);
        Self { start, count: 0, last_delta: 0, base_time_ms: NO_TIME, time_max_ms: NO_TIME, record: Vec::new() }
    }

    /// Where it begins in the buffer.
    pub(super) fn start(&self) -> usize {
        self.start
    }

    /// Adds a record with this offset delta and returns `true`, unless the buffer would then have more than `bytes_max`.
    pub(super) fn push(&mut self, out: &mut Vec<u8>, delta: u32, record: &BatchRecord<'_>, bytes_max: usize) -> bool {
        if self.count == 0 {
            self.base_time_ms = record.time_ms;
        }
        coop::spend_bytes(RECORD_WORK_BYTES + record.content_bytes());
        let fields = &mut self.record;
        fields.clear();
        // With room for its numbers. A buffer that grows for the last of them would take twice the record's size.
        fields.reserve(record.content_bytes() + 64);
        fields.push(0);
        put_zigzag(fields, record.time_ms.wrapping_sub(self.base_time_ms));
        put_zigzag(fields, i64::from(delta));
        put_nullable(fields, record.key);
        put_nullable(fields, record.value);
        put_zigzag(fields, record.headers.count() as i64);
        fields.extend_from_slice(record.headers.0);
        let before = out.len();
        put_nullable(out, Some(fields));
        if out.len() > bytes_max {
            out.truncate(before);
            return false;
        }
        self.time_max_ms = self.time_max_ms.max(record.time_ms);
        (self.count, self.last_delta) = (self.count + 1, delta);
        true
    }

    /// Writes the header of a batch without a producer, whose records the caller has compressed.
    pub(super) fn finish_packed(self, out: &mut [u8], codec: Codec, has_append_time: bool) {
        self.finish(out, codec as u16 | if has_append_time { APPEND_TIME } else { 0 }, NO_PRODUCER);
    }

    fn finish(self, out: &mut [u8], attributes: u16, producer: Producer) {
        let batch = &mut out[self.start..];
        let length = (batch.len() - LEADER_EPOCH_AT) as u32;
        set(batch, LENGTH_AT, &length.to_be_bytes());
        set(batch, MAGIC_AT, &[MAGIC]);
        set(batch, ATTRIBUTES_AT, &attributes.to_be_bytes());
        set(batch, LAST_DELTA_AT, &self.last_delta.to_be_bytes());
        set(batch, BASE_TIME_AT, &self.base_time_ms.to_be_bytes());
        set(batch, TIME_MAX_AT, &self.time_max_ms.to_be_bytes());
        set_producer(batch, producer);
        set(batch, COUNT_AT, &self.count.to_be_bytes());
        set_checksum(batch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(records: &[BatchRecord<'_>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = BatchWriter::new(&mut bytes);
        records.iter().for_each(|record| writer.push(record));
        writer.finish(None);
        bytes
    }

    #[test]
    fn records_are_read_as_they_were_written_and_a_new_base_keeps_the_checksum() {
        let records = [
            BatchRecord { time_ms: 9, key: Some(b"k"), value: None, headers: Headers(b"\x02a\x01\x02a\x02b") },
            BatchRecord { time_ms: i64::MIN, value: Some(b""), ..BatchRecord::default() },
        ];
        let mut bytes = written(&records);
        set_base(&mut bytes, 7, 0);
        let batch = RecordBatch::first(&bytes).unwrap();
        assert!(batch.is_intact());
        assert_eq!((batch.base(), batch.offsets(), batch.time_max_ms(), batch.producer()), (7, 2, 9, None));
        assert_eq!(batch.for_each_record(|delta, record| assert_eq!(record, records[delta as usize])), Ok(()));
    }

    #[test]
    fn a_batch_that_is_built_in_place_equals_one_that_is_written() {
        let text = b"0123456789".repeat(30);
        for (value, headers) in [(0..300, Headers(b"")), (5..9, Headers(b"\x02a\x02b")), (100..290, Headers(b""))] {
            let mut buffer = text.clone();
            build_in_place(&mut buffer, value.clone(), 9, headers);
            assert_eq!(
                buffer,
                written(&[BatchRecord { time_ms: 9, value: Some(&text[value]), headers, ..BatchRecord::default() }])
            );
        }
    }

    #[test]
    fn a_marker_is_a_control_batch_with_one_record() {
        for (decision, kind) in [(Decision::Abort, 0), (Decision::Commit, 1)] {
            let bytes = marker(ProducerEpoch { id: 7, epoch: 3 }, decision, 9);
            let batch = RecordBatch::first(&bytes).unwrap();
            assert!(batch.is_intact() && batch.is_control() && batch.is_transactional());
            assert_eq!(batch.producer(), Some(Producer { id: 7, epoch: 3, sequence: u32::MAX }));
            assert_eq!((batch.offsets(), batch.time_max_ms(), batch.decision()), (1, 9, Some(decision)));
            assert_eq!(bytes[HEADER_BYTES..], [32, 0, 0, 0, 8, 0, 0, 0, kind, 12, 0, 0, 0, 0, 0, 0, 0]);
        }
        let plain = written(&[BatchRecord { key: Some(&[0; 4]), ..BatchRecord::default() }]);
        assert_eq!(RecordBatch::first(&plain).unwrap().decision(), None);
    }

    #[test]
    fn a_count_that_differs_from_the_records_is_an_error() {
        for count in [1_u32, 3, u32::MAX] {
            let mut bytes = written(&[BatchRecord::default(); 2]);
            set(&mut bytes, COUNT_AT, &count.to_be_bytes());
            set(&mut bytes, LAST_DELTA_AT, &(count - 1).to_be_bytes());
            assert_eq!(RecordBatch::first(&bytes).unwrap().for_each_record(|_, _| {}), Err(DecodeError::Count));
        }
    }

    #[test]
    fn a_large_batch_is_summed_scanned_and_read_with_pauses() {
        let mut bytes = Vec::new();
        let mut writer = BatchWriter::new(&mut bytes);
        (0..50_000).for_each(|_| writer.push(&BatchRecord { value: Some(&[7; 100]), ..BatchRecord::default() }));
        writer.finish(None);
        let batch = RecordBatch::first(&bytes).unwrap();
        assert_eq!(checksum(&bytes), crc32c::crc32c(&bytes[ATTRIBUTES_AT..]));
        assert!(queen_testing::pauses_in(|| assert!(batch.is_intact())) >= 2);
        assert!(queen_testing::pauses_in(|| assert!(batch.scan(usize::MAX, drop).is_ok())) >= 3);
        assert!(queen_testing::pauses_in(|| batch.for_each_record(|_, _| {}).unwrap()) >= 30);
    }
}

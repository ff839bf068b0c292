//! Reads and writes batches whose records need not have consecutive offsets: what compaction leaves.
//!
//! Each batch begins with a record and ends with one, so the holes at its ends belong to no batch. A consumer that fetches
//! in a hole therefore gets a batch with a record that it has not seen: some clients never get past any other.

use std::borrow::Cow;

use super::{
    batch::{self, BatchRecord, HEADER_BYTES, OpenBatch, RecordBatch},
    compression::{Codec, DecodeError},
};

/// A batch ends with the record that brings it to this size, before compression. A larger record is alone in its batch.
const BATCH_BYTES: usize = 64 * 1024;

/// A batch whose records are decompressed and well formed, and can be walked more than once.
pub(crate) struct OpenedBatch<'a> {
    batch: RecordBatch<'a>,
    plain: Cow<'a, [u8]>,
}

impl<'a> OpenedBatch<'a> {
    pub(crate) fn of(batch: RecordBatch<'a>) -> Result<Self, DecodeError> {
        let plain = batch.decompress()?;
        batch.walk(&plain, |_, _| {})?;
        Ok(Self { batch, plain })
    }

    /// Calls `each` with the offset and the content of every record.
    pub(crate) fn for_each(&self, mut each: impl FnMut(u64, BatchRecord<'_>)) {
        let walked = self.batch.walk(&self.plain, |delta, record| each(self.batch.base() + u64::from(delta), record));
        walked.expect("they were checked");
    }
}

/// What the records of one batch have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Packing {
    codec: Codec,
    /// Their timestamp, if the broker has set it.
    append_time_ms: Option<i64>,
}

impl Packing {
    pub(crate) const PLAIN: Self = Self { codec: Codec::None, append_time_ms: None };

    pub(crate) fn of(batch: RecordBatch<'_>) -> Self {
        Self { codec: batch.codec().unwrap_or(Codec::None), append_time_ms: batch.append_time_ms() }
    }
}

/// Gathers records into batches that have their offsets, and no producer.
#[derive(Debug, Default)]
pub(crate) struct SparseWriter {
    out: Vec<u8>,
    /// The last batch with its base offset, while it takes more records.
    open: Option<(OpenBatch, u64, Packing)>,
}

impl SparseWriter {
    /// The size so far. The last batch counts uncompressed.
    pub(crate) fn len_bytes(&self) -> usize {
        self.out.len()
    }

    /// Adds a record behind all others.
    pub(crate) fn push(&mut self, offset: u64, record: &BatchRecord<'_>, packing: Packing) {
        let has_room = self.open.as_ref().is_some_and(|(open, base, own)| {
            *own == packing && self.out.len() - open.start() < BATCH_BYTES && i32::try_from(offset - base).is_ok()
        });
        if !has_room || record.content_bytes() >= BATCH_BYTES {
            self.close();
        }
        let (open, base, _) = self.open.get_or_insert_with(|| (OpenBatch::begin(&mut self.out), offset, packing));
        open.push(&mut self.out, (offset - *base) as u32, record, usize::MAX);
    }

    /// Adds the records of a batch as they are, without opening it.
    pub(crate) fn push_batch(&mut self, whole: RecordBatch<'_>) {
        self.close();
        let start = self.out.len();
        self.out.extend_from_slice(whole.bytes());
        batch::remove_producer(&mut self.out[start..]);
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.close();
        self.out
    }

    fn close(&mut self) {
        let Some((open, base, Packing { codec, append_time_ms })) = self.open.take() else { return };
        let (start, records_at) = (open.start(), open.start() + HEADER_BYTES);
        let compressed = codec.shrink(&self.out[records_at..]);
        let codec = compressed.as_ref().map_or(Codec::None, |(codec, _)| *codec);
        if let Some((_, compressed)) = compressed {
            self.out.truncate(records_at);
            self.out.extend_from_slice(&compressed);
        }
        open.finish_packed(&mut self.out, codec, append_time_ms.is_some());
        batch::set_base(&mut self.out[start..], base, 0);
    }
}

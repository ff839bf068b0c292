//! Converts segments for readers of the other protocol: batches into records, and records into batches.

use std::{ops::Range, sync::Arc};

use super::{
    aborted::range_with,
    batch::{BatchRecord, BatchWriter, RecordBatch},
    compression::{Codec, DecodeError},
    envelope::{self, EnvelopeReader},
};
use crate::{
    record::{Content, Record, Records},
    segment::{Format, Segment},
};

/// A conversion ends with the batch or segment that brings its output to this size. A segment of compressed batches may
/// hold far more than fits into memory.
const OUTPUT_BYTES: usize = 1024 * 1024;

/// The maximum size of the envelopes of one batch: enough for the largest batch in base64, but not for millions of headers.
fn envelopes_bytes_max() -> usize {
    super::compression::plain_bytes_max() / 2 * 3
}

/// Up to this size, uncompressed input is converted in less than 200 µs.
const QUICK_BYTES: usize = 16 * 1024;

/// Segments of one partition to convert into the other format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conversion {
    /// The first offset that is needed.
    pub(crate) from: u64,
    /// No batch from this offset on is converted.
    pub(crate) until: u64,
    /// The offsets of the batches that become gaps, in order.
    pub(crate) hidden: Vec<Range<u64>>,
    /// The segments, in order. The first one holds `from`.
    pub(crate) sources: Vec<Arc<Segment>>,
}

impl Conversion {
    /// Whether it is quick enough to run on an executor.
    #[must_use]
    pub fn is_quick(&self) -> bool {
        let mut batches = self.sources.iter().flat_map(|source| source.batches_from(self.from));
        self.sources.iter().map(|source| source.len_bytes()).sum::<usize>() <= QUICK_BYTES
            && batches.all(|batch| batch.codec() == Some(Codec::None))
    }

    /// Converts at least the message at the first offset. Each batch becomes a segment, and each segment a batch.
    /// Hidden batches that follow each other become one gap.
    #[must_use]
    pub fn run(&self) -> Vec<Segment> {
        let converted = self.sources.iter().flat_map(|source| {
            let rendered = (source.format() == Format::Records).then(|| render(source));
            let batches = source.batches_from(self.from).take_while(|batch| batch.base() < self.until);
            rendered.into_iter().chain(batches.map(|batch| match range_with(&self.hidden, batch.base()) {
                Some(_) => Segment::of_gap(batch, source.stamp_us),
                None => decode(batch, source.stamp_us),
            }))
        });
        let (mut segments, mut bytes) = (Vec::<Segment>::new(), 0);
        for segment in converted {
            if let Some(last) = segments.last_mut()
                && let Some(joined) = last.joined_with(&segment)
            {
                *last = joined;
                continue;
            }
            bytes += segment.memory_bytes();
            // A hole takes no memory, but finding it may have taken long.
            let is_last = bytes >= OUTPUT_BYTES || segment.hole().is_some();
            segments.push(segment);
            if is_last {
                break;
            }
        }
        segments
    }
}

/// The records of a batch as messages in envelopes, or a hole if they cannot be read.
pub(crate) fn decode(batch: RecordBatch<'_>, stamp_us: i64) -> Segment {
    let (mut records, mut payload) = (Records::default(), Vec::new());
    let (mut bytes, bytes_max) = (0, envelopes_bytes_max());
    let decoded = batch.for_each_record(|_, record| {
        bytes += envelope::bytes_max(&record);
        if bytes > bytes_max {
            return;
        }
        payload.clear();
        envelope::write(&mut payload, &record);
        records.push(&Record { payload: &payload, ..Record::default() });
    });
    let hole = |reason| Segment::of_hole(batch.base()..batch.base() + batch.offsets(), stamp_us, reason);
    match decoded {
        Ok(()) if bytes > bytes_max => hole(DecodeError::TooLarge(bytes_max)),
        Ok(()) => Segment::of_records(batch.base(), stamp_us, records.bytes, records.ends),
        Err(error) => hole(error),
    }
}

/// The messages of a segment as one uncompressed batch. A payload that is not an envelope becomes the record's value.
fn render(segment: &Segment) -> Segment {
    let (mut bytes, mut envelopes) = (Vec::with_capacity(segment.memory_bytes()), EnvelopeReader::default());
    let mut writer = BatchWriter::new(&mut bytes);
    for offset in segment.base..segment.next() {
        let Record { content, payload, .. } = segment.record(offset);
        let value = (content != Content::Null).then_some(payload);
        let bare = BatchRecord { time_ms: segment.stamp_us / 1000, value, ..BatchRecord::default() };
        let unwrapped = if content == Content::Json { envelopes.read(payload) } else { None };
        writer.push(&unwrapped.unwrap_or(bare));
    }
    writer.finish(None);
    Segment::of_batches(segment.base, segment.stamp_us, bytes)
}

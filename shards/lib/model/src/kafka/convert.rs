//! Converts segments for readers of the other protocol: batches into records, and records into batches.

use std::{ops::Range, sync::Arc};

use super::{
    aborted::range_with,
    batch::{self, BatchRecord, BatchWriter, RecordBatch},
    compression::{Codec, DecodeError},
    envelope::{self, EnvelopeReader},
    headers,
    sparse::{Packing, SparseWriter},
};
use crate::{
    record::{Content, Record, Records},
    segment::{Format, Segment, layout::Layout},
};

/// A conversion ends with the batch or segment that brings its output to this size. A segment of compressed batches may
/// hold far more than fits into memory.
const OUTPUT_BYTES: usize = 1024 * 1024;

/// The maximum size of the envelopes of one batch: enough for the largest batch in base64, but not for millions of headers.
fn envelopes_bytes_max() -> usize {
    super::compression::plain_bytes_max() / 2 * 3
}

/// Up to this size, uncompressed input is converted in less than 200 µs.
pub const QUICK_BYTES: usize = 16 * 1024;

/// Segments of one partition to convert into the other format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conversion {
    /// The first offset that is needed.
    pub from: u64,
    /// No batch from this offset on is converted.
    pub until: u64,
    /// The offsets of the batches that become gaps, in order.
    pub hidden: Vec<Range<u64>>,
    /// The segments, in order. The first one holds `from`.
    pub sources: Vec<Arc<Segment>>,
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
            rendered.into_iter().chain(self.decode_batches(source))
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
            // An unreadable batch takes no memory, but finding that out may have taken long.
            let is_last = bytes >= OUTPUT_BYTES || segment.unreadable().is_some();
            segments.push(segment);
            if is_last {
                break;
            }
        }
        segments
    }

    /// The segments for the batches of a source, and for the holes around them.
    fn decode_batches(&self, source: &Segment) -> impl Iterator<Item = Segment> {
        // A compacted segment is stable, and has nothing to hide.
        let (until, hidden) = if source.is_compacted() { (u64::MAX, &[][..]) } else { (self.until, &self.hidden[..]) };
        let hole_below = |offset: u64| {
            let hole = source.hole_at(offset.checked_sub(1).filter(|&last| last >= source.base.max(self.from))?)?;
            Some(Segment::of_sparse_records(hole, source.stamp_us, Records::default(), Layout::default()))
        };
        let batches = source.batches_from(self.from).take_while(move |batch| batch.base() < until);
        let decoded = batches.flat_map(move |batch| {
            let own = match range_with(hidden, batch.base()) {
                Some(_) => Segment::of_gap(batch, source.stamp_us),
                None => decode(batch, source),
            };
            hole_below(batch.base()).into_iter().chain([own])
        });
        decoded.chain((source.format() == Format::Batches).then(|| hole_below(source.next())).flatten())
    }
}

/// The records of one of a segment's batches as messages in envelopes, or the reason why they cannot be read.
pub(crate) fn decode(batch: RecordBatch<'_>, source: &Segment) -> Segment {
    let (mut records, mut payload) = (Records::default(), Vec::new());
    let (mut bytes, bytes_max) = (0, envelopes_bytes_max());
    let decoded = batch.for_each_record(|_, record| {
        bytes += envelope::bytes_max(&record);
        // An envelope has the names of headers as text. A dead letter has to keep their bytes for its redrive.
        let has_other_bytes = bytes <= bytes_max && { record.headers }.any(|(name, _)| str::from_utf8(name).is_err());
        let headers = has_other_bytes.then_some(record.headers.0);
        bytes += headers.map_or(0, <[u8]>::len);
        if bytes > bytes_max {
            return;
        }
        payload.clear();
        envelope::write(&mut payload, &record);
        records.push(&Record { payload: &payload, headers, ..Record::default() });
    });
    let (offsets, stamp_us) = (batch.base()..batch.base() + batch.offsets(), source.stamp_at(batch.base()));
    match decoded {
        Err(error) => Segment::of_unreadable(offsets, stamp_us, error),
        Ok(()) if bytes > bytes_max => Segment::of_unreadable(offsets, stamp_us, DecodeError::TooLarge(bytes_max)),
        Ok(()) if records.len() as u64 != source.count_in(offsets.clone()) => {
            Segment::of_unreadable(offsets, stamp_us, DecodeError::Count)
        }
        Ok(()) if source.is_compacted() => {
            let mut layout = Layout::default();
            source.runs_in(offsets.clone()).for_each(|run| layout.push(run));
            Segment::of_sparse_records(offsets, source.stamp_us, records, layout)
        }
        Ok(()) => Segment::of_records(batch.base(), stamp_us, records.bytes, records.ends),
    }
}

/// The messages of a segment as one uncompressed batch, or as several if it was compacted. Those for one group
/// become holes.
fn render(segment: &Segment) -> Segment {
    let mut envelopes = EnvelopeReader::default();
    if segment.is_compacted() || segment.hides_any() {
        let mut writer = SparseWriter::default();
        for run in segment.runs_for(segment.base..segment.next(), None) {
            for offset in run.from..run.to {
                writer.push(offset, &as_kafka(segment.record(offset), run.stamp_us, &mut envelopes), Packing::PLAIN);
            }
        }
        let bytes = writer.finish();
        return if segment.hides_any() {
            segment.with_shared_batches(bytes)
        } else {
            segment.with_compacted_batches(bytes, 0)
        };
    }
    let mut bytes = Vec::with_capacity(segment.memory_bytes());
    let mut writer = BatchWriter::new(&mut bytes);
    for offset in segment.base..segment.next() {
        writer.push(&as_kafka(segment.record(offset), segment.stamp_us, &mut envelopes));
    }
    writer.finish(None);
    Segment::of_batches(segment.base, segment.stamp_us, bytes)
}

/// Consecutive messages of a segment as one uncompressed batch.
pub(super) fn render_run(segment: &Segment, offsets: Range<u64>, leader_epoch: i32) -> Vec<u8> {
    let (mut envelopes, mut bytes, base) = (EnvelopeReader::default(), Vec::new(), offsets.start);
    let mut writer = BatchWriter::new(&mut bytes);
    for (offset, stamp_us) in segment.messages_in(offsets) {
        writer.push(&as_kafka(segment.record(offset), stamp_us, &mut envelopes));
    }
    writer.finish(None);
    batch::set_base(&mut bytes, base, leader_epoch);
    bytes
}

/// The Kafka record for a message. A payload that is not an envelope becomes its value.
fn as_kafka<'a>(record: Record<'a>, stamp_us: i64, envelopes: &'a mut EnvelopeReader) -> BatchRecord<'a> {
    let Record { content, payload, .. } = record;
    let value = (content != Content::Null).then_some(payload);
    let unwrapped = if content == Content::Json { envelopes.read(payload) } else { None };
    let kafka = unwrapped.unwrap_or(BatchRecord { time_ms: stamp_us / 1000, value, ..BatchRecord::default() });
    BatchRecord { headers: headers::stored(&record).unwrap_or(kafka.headers), ..kafka }
}

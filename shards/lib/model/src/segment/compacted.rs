//! Builds compacted rows: takes messages out of consecutive segments, and merges what is left.
//!
//! A compacted row has the offsets of all its sources, and a [layout] that says which still have messages.
//! Each of those keeps its offset and its timestamp, and so its id. Markers and aborted batches always go, and the other
//! batches lose their producer: a partition's tails and its list of aborted transactions have all that is needed of those.

use std::{mem, ops::Range};

use queen_coop as coop;

pub use super::layout::is_compacted;
use super::{
    Format, Segment,
    layout::{self, Layout, MessageRun},
};
use crate::{
    id::hash_of_id,
    kafka::{
        batch::{BatchRecord, NO_TIME, RecordBatch},
        envelope::EnvelopeReader,
        sparse::{OpenedBatch, Packing, SparseWriter},
    },
    record::Content,
    stored::StoredBody,
};

/// A broker may deliver a message from its cache for this long after compaction has removed it, in milliseconds. So a
/// tombstone has to stay that much longer than readers are promised.
pub const CACHED_MAX_MS: i64 = 5000;

/// A batch of this size that loses nothing is copied as it is. Smaller ones are gathered, which saves their headers.
const COPIED_FROM_BYTES: usize = 4096;

/// What compaction sees of a Kafka record, or of a message that was pushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message<'a> {
    /// Its offset.
    pub offset: u64,
    /// When it was stored.
    pub stamp_us: i64,
    /// Its producer's timestamp in milliseconds since 1970. A pushed message without one has that of its commit,
    /// unless it was a Kafka record.
    pub time_ms: i64,
    /// Its key. A pushed message has one only in an envelope.
    pub key: Option<&'a [u8]>,
    /// Whether it has a key and no value.
    pub is_tombstone: bool,
    /// Whether it is for one group. It then replaces no other message, since the other readers would be left without any.
    pub is_for_one_group: bool,
    /// The time of an earlier [`Verdict::KeepUntil`].
    pub horizon_ms: Option<i64>,
}

impl<'a> Message<'a> {
    fn of(segment: &Segment, offset: u64, record: &BatchRecord<'a>) -> Self {
        let run = segment.run_from(offset);
        Self {
            offset,
            stamp_us: run.map_or(segment.stamp_us, |run| run.stamp_us),
            time_ms: record.time_ms,
            key: record.key,
            is_tombstone: record.key.is_some() && record.value.is_none(),
            is_for_one_group: segment.hidden_at(offset, None).is_some(),
            horizon_ms: run.and_then(|run| run.horizon_ms),
        }
    }

    /// Its entry in the new layout, if it stays.
    fn after(&self, verdict: Verdict) -> Option<MessageRun> {
        let horizon_ms = match verdict {
            Verdict::Remove => return None,
            Verdict::Keep => self.horizon_ms,
            Verdict::KeepUntil(horizon_ms) => Some(horizon_ms),
        };
        Some(MessageRun { from: self.offset, to: self.offset + 1, stamp_us: self.stamp_us, horizon_ms })
    }
}

/// What becomes of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Its offset becomes a hole.
    Remove,
    /// It stays, with the horizon that it has.
    Keep,
    /// It stays, and gets this horizon, in milliseconds since 1970.
    KeepUntil(i64),
}

/// Calls `each` for the messages of a segment, without markers and aborted batches. Returns the number of batches that
/// cannot be decoded.
pub fn for_each_message(
    segment: &Segment,
    is_aborted: impl Fn(RecordBatch<'_>) -> bool,
    mut each: impl FnMut(&Message<'_>),
) -> usize {
    for_each_pushed(segment, &mut each);
    let mut unreadable = 0;
    for batch in segment.batches_from(segment.base).filter(|&batch| !batch.is_control() && !is_aborted(batch)) {
        match OpenedBatch::of(batch) {
            Ok(opened) => opened.for_each(|offset, record| each(&Message::of(segment, offset, &record))),
            Err(_) => unreadable += 1,
        }
    }
    unreadable
}

/// The same for a segment of records. One of batches has none.
fn for_each_pushed(segment: &Segment, mut each: impl FnMut(&Message<'_>)) {
    if segment.format() != Format::Records {
        return;
    }
    let mut envelopes = EnvelopeReader::default();
    for (offset, stamp_us) in segment.messages_in(segment.base..segment.next()) {
        let record = segment.record(offset);
        coop::spend_bytes(coop::UNIT_BYTES / 4 + record.payload.len());
        let envelope = if record.content == Content::Json { envelopes.read(record.payload) } else { None };
        let time_ms = envelope.map(|record| record.time_ms).filter(|&time_ms| time_ms != NO_TIME || record.is_untimed);
        let record = BatchRecord { time_ms: time_ms.unwrap_or(stamp_us / 1000), ..envelope.unwrap_or_default() };
        each(&Message::of(segment, offset, &record));
    }
}

/// The row that replaces one or more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactedRow {
    /// That of its first source.
    pub base: u64,
    /// That of its last source.
    pub next: u64,
    /// That of its last source.
    pub stamp_us: i64,
    /// Its index, which has its layout too. It is only right for this body.
    pub hashes: Vec<u8>,
    /// Its body, uncompressed.
    pub data: StoredBody,
    /// The latest timestamp of its messages, or [`NO_TIME`].
    pub time_max_ms: i64,
    /// The number of rows that it replaces.
    pub sources: usize,
    /// The number of its messages.
    pub messages: u64,
    /// The earliest horizon among them.
    pub horizon_min_ms: Option<i64>,
    /// Whether it is worth writing: it merges rows, or has lost something, or has a new horizon.
    pub is_changed: bool,
}

/// Thins consecutive segments of a partition, and merges them.
#[derive(Debug, Default)]
pub struct RowBuilder {
    row: Draft,
    /// The row that had to end before the segment that is being added.
    ended: Option<CompactedRow>,
    /// Whether that segment has lost something, or got a new horizon.
    is_changed: bool,
}

/// A row that is being built.
#[derive(Debug, Default)]
struct Draft {
    offsets: Range<u64>,
    stamp_us: i64,
    sources: usize,
    is_changed: bool,
    layout: Layout,
    time_max_ms: Option<i64>,
    /// Only one of the two gets messages.
    records: Vec<u8>,
    batches: SparseWriter,
    hashes: Vec<u64>,
}

impl RowBuilder {
    /// Adds what is to stay of the next segment. A row has one format: if this one brings messages of the other, the row
    /// so far is returned and a new one begins.
    ///
    /// # Panics
    /// If the segment does not follow the one before.
    pub fn add(
        &mut self,
        segment: &Segment,
        is_aborted: impl Fn(RecordBatch<'_>) -> bool,
        mut verdict: impl FnMut(&Message<'_>) -> Verdict,
    ) -> Option<CompactedRow> {
        assert!(self.row.sources == 0 || self.row.offsets.end == segment.base, "a row has consecutive segments");
        for_each_pushed(segment, |message| {
            let Some(run) = self.judge(message, &mut verdict) else { return };
            let row = self.keep(Format::Records, run, message.time_ms);
            row.records.extend_from_slice(segment.encoded(run.from));
            row.hashes.push(segment.record(run.from).id.map_or(0, hash_of_id));
        });
        for batch in segment.batches_from(segment.base) {
            if batch.is_control() || is_aborted(batch) {
                self.is_changed = true;
            } else {
                self.add_batch(segment, batch, &mut verdict);
            }
        }
        let row = &mut self.row;
        row.offsets = if row.sources == 0 { segment.base } else { row.offsets.start }..segment.next();
        row.stamp_us = segment.stamp_us;
        row.sources += 1;
        row.is_changed |= mem::take(&mut self.is_changed);
        self.ended.take()
    }

    fn add_batch(
        &mut self,
        segment: &Segment,
        batch: RecordBatch<'_>,
        verdict: &mut impl FnMut(&Message<'_>) -> Verdict,
    ) {
        let Ok(opened) = OpenedBatch::of(batch) else {
            // Kafka's consumers may be able to read it.
            for run in segment.runs_in(batch.base()..batch.base() + batch.offsets()) {
                self.keep(Format::Batches, run, batch.time_max_ms());
            }
            return self.row.batches.push_batch(batch);
        };
        let (mut stays, mut time_max_ms) = (Vec::new(), NO_TIME);
        opened.for_each(|offset, record| {
            let run = self.judge(&Message::of(segment, offset, &record), verdict);
            stays.push(run.is_some());
            time_max_ms = time_max_ms.max(record.time_ms);
            if let Some(run) = run {
                self.keep(Format::Batches, run, record.time_ms);
            }
        });
        // A search by time goes by the header.
        let has_time_max = batch.declared_time_max_ms() == time_max_ms;
        if batch.bytes().len() >= COPIED_FROM_BYTES && has_time_max && !stays.contains(&false) {
            return self.row.batches.push_batch(batch);
        }
        let (mut stays, packing) = (stays.into_iter(), Packing::of(batch));
        opened.for_each(|offset, record| {
            if stays.next() == Some(true) {
                self.row.batches.push(offset, &record, packing);
            }
        });
    }

    fn judge(
        &mut self,
        message: &Message<'_>,
        verdict: &mut impl FnMut(&Message<'_>) -> Verdict,
    ) -> Option<MessageRun> {
        let run = message.after(verdict(message));
        self.is_changed |= run.is_none_or(|run| run.horizon_ms != message.horizon_ms);
        run
    }

    /// Notes messages that stay, and returns the row that gets them.
    fn keep(&mut self, format: Format, run: MessageRun, time_ms: i64) -> &mut Draft {
        if self.row.layout.messages() > 0 && self.row.format() != format {
            self.ended = self.finish();
        }
        self.row.layout.push(run);
        self.row.time_max_ms = self.row.time_max_ms.max(Some(time_ms));
        &mut self.row
    }

    /// The size of the row so far.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.row.records.len() + self.row.batches.len_bytes()
    }

    /// The row of the segments that were added since the last one, if there are any.
    pub fn finish(&mut self) -> Option<CompactedRow> {
        let row = mem::take(&mut self.row);
        let format = row.format();
        let content = if format == Format::Records { row.records } else { row.batches.finish() };
        (row.sources > 0).then(|| CompactedRow {
            base: row.offsets.start,
            next: row.offsets.end,
            stamp_us: row.stamp_us,
            hashes: row.layout.encode(row.offsets.start, &row.hashes),
            data: StoredBody::plain(format, vec![content.into()]),
            time_max_ms: row.time_max_ms.unwrap_or(NO_TIME),
            sources: row.sources,
            messages: row.layout.messages(),
            horizon_min_ms: row.layout.runs_in(row.offsets.clone()).filter_map(|run| run.horizon_ms).min(),
            is_changed: row.is_changed || row.sources > 1,
        })
    }
}

impl Draft {
    /// A row without messages is one of records.
    fn format(&self) -> Format {
        if self.records.is_empty() && self.layout.messages() > 0 { Format::Batches } else { Format::Records }
    }
}

/// The offset behind the last message of a compacted row that was stored before a time, if it has one. A reader who wants
/// the messages from that time on begins there. `index` is the row's [`hashes`](CompactedRow::hashes).
#[must_use]
pub fn offset_at(index: &[u8], offsets: Range<u64>, stamp_us: i64) -> Option<u64> {
    let layout = is_compacted(index).then(|| Layout::decode(index, offsets.clone()))??;
    layout.runs_in(offsets).take_while(|run| run.stamp_us < stamp_us).last().map(|run| run.to)
}

/// When the last message below an offset was stored that a compacted row has left.
pub fn last_stamp_below(index: &[u8], offsets: Range<u64>, below: u64) -> Option<i64> {
    Some(Layout::decode(index, offsets)?.run_below(below)?.stamp_us)
}

/// The hash of each id in a compacted row's index, with the offset of its message.
pub fn ids_in(index: &[u8], offsets: Range<u64>) -> Vec<(u64, u64)> {
    let (hashes, _) = layout::hashes_in(index).as_chunks();
    let layout = (!hashes.is_empty()).then(|| Layout::decode(index, offsets.clone())).flatten().unwrap_or_default();
    let offsets = layout.runs_in(offsets).flat_map(|run| run.from..run.to);
    hashes.iter().map(|&hash| u64::from_le_bytes(hash)).zip(offsets).collect()
}

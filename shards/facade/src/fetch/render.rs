//! Renders the messages of a fetch's answer as record batches, within the limits of the consumer.
//!
//! An envelope becomes the record that it was. Any other payload becomes a value, with the time at which it was stored.
//! The headers that a message was pushed with come behind those of its envelope.

use std::borrow::Cow;

use queen_model::kafka::{
    batch::{BatchRecord, BatchWriter, NO_TIME, marker, set_base},
    envelope::EnvelopeReader,
    epochs::LeaderEpochs,
    headers,
    request::{PartitionBatches, PartitionError, Watermarks},
    transactions::{Decision, ProducerEpoch},
};
use queen_wire::{headers::Headers, time};
use serde::Deserialize;
use serde_json::value::RawValue;

/// The answer to a fetch.
#[derive(Deserialize)]
pub(super) struct Fetched<'a> {
    #[serde(borrow)]
    pub(super) entries: Vec<Entry<'a>>,
}

/// What a fetch has found in a partition. An older Queen leaves out all that is optional, and has no transactions.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Entry<'a> {
    #[serde(borrow, default)]
    records: Vec<Message<'a>>,
    high_watermark: u64,
    log_start_offset: u64,
    last_stable_offset: Option<u64>,
    log_end_offset: Option<u64>,
    next_offset: Option<u64>,
    #[serde(borrow)]
    error: Option<Cow<'a, str>>,
    pub(super) found: Option<Found>,
}

/// The result of a search by time.
#[derive(Deserialize)]
pub(super) struct Found {
    pub(super) offset: u64,
    pub(super) timestamp: i64,
}

#[derive(Deserialize)]
struct Message<'a> {
    offset: u64,
    #[serde(borrow)]
    payload: &'a RawValue,
    #[serde(borrow)]
    ts: Cow<'a, str>,
    #[serde(borrow)]
    headers: Option<&'a RawValue>,
}

impl Message<'_> {
    fn headers(&self) -> Headers<'_> {
        self.headers.and_then(|json| Headers::of(json.get())).unwrap_or_default()
    }

    /// The size of its payload and its headers as JSON.
    fn json_bytes(&self) -> usize {
        self.payload.get().len() + self.headers.map_or(0, |json| json.get().len())
    }

    fn stored_ms(&self) -> i64 {
        time::parse_us(&self.ts).map_or(NO_TIME, |time_us| time_us / 1000)
    }
}

impl Entry<'_> {
    pub(super) fn watermarks(&self) -> Watermarks {
        let [high, stable] =
            [self.log_end_offset, self.last_stable_offset].map(|end| end.unwrap_or(self.high_watermark));
        Watermarks { log_start: self.log_start_offset, high, stable }
    }

    /// The offset of its first message, when that was stored, its payload and its headers.
    pub(super) fn first(&self) -> Option<(u64, i64, &str, Headers<'_>)> {
        self.records.first().map(|first| (first.offset, first.stored_ms(), first.payload.get(), first.headers()))
    }

    pub(super) fn error(&self) -> Option<PartitionError> {
        Some(match self.error.as_deref()? {
            "OFFSET_OUT_OF_RANGE" => PartitionError::OutOfRange,
            "UNKNOWN_TOPIC_OR_PARTITION" => PartitionError::UnknownTopic,
            _ => PartitionError::Unreadable,
        })
    }
}

/// Room for the header of a batch, the fields of one record, and a marker.
const FRAMING_BYTES: usize = 256;

/// What a consumer asks of a partition.
pub(super) struct Wanted {
    pub(super) offset: u64,
    pub(super) max_bytes: usize,
    pub(super) epochs: LeaderEpochs,
}

/// What is left of the limit of a whole read.
#[derive(Clone, Copy)]
pub(super) struct ReadBudget {
    pub(super) bytes: usize,
    /// Whether nothing has been read yet. The first record is returned whatever its size.
    pub(super) is_untouched: bool,
}

impl ReadBudget {
    pub(super) fn is_spent(self) -> bool {
        self.bytes == 0 && !self.is_untouched
    }
}

/// The batches for an entry without an error: one for each stored segment, or more where it has gaps.
pub(super) fn render(
    entry: &Entry<'_>,
    wanted: &Wanted,
    room: &mut ReadBudget,
    envelopes: &mut EnvelopeReader,
) -> PartitionBatches {
    let (watermarks, bytes_max) = (entry.watermarks(), wanted.max_bytes.min(room.bytes));
    let payload_bytes: usize = entry.records.iter().map(Message::json_bytes).sum();
    // The first record may exceed the limit. A buffer that grows for its last bytes would take twice its size.
    let first_bytes = entry.records.first().filter(|_| room.is_untouched).map_or(0, Message::json_bytes);
    let capacity = payload_bytes.min(bytes_max.max(first_bytes));
    let mut out = Vec::with_capacity(if capacity == 0 { 0 } else { capacity + FRAMING_BYTES });
    let (mut next, mut is_whole) = (wanted.offset, true);
    let mut encoded_headers = Vec::new();
    let follows = |one: &Message<'_>, other: &Message<'_>| one.offset + 1 == other.offset && one.ts == other.ts;
    for run in entry.records.chunk_by(follows) {
        let (start, base) = (out.len(), run[0].offset);
        let stored_ms = run[0].stored_ms();
        let mut writer = BatchWriter::new(&mut out);
        let fits = |message: &&Message<'_>| {
            let payload = message.payload.get().as_bytes();
            let bare = BatchRecord { time_ms: stored_ms, value: Some(payload), ..BatchRecord::default() };
            let limit = if std::mem::take(&mut room.is_untouched) { usize::MAX } else { bytes_max };
            let mut record = envelopes.read(payload).unwrap_or(bare);
            if message.headers.is_some() {
                record.headers = headers::append(record.headers, message.headers().pairs(), &mut encoded_headers);
            }
            writer.push_within(&record, limit)
        };
        let count = run.iter().take_while(fits).count();
        if count == 0 {
            out.truncate(start);
        } else {
            writer.finish(None);
            set_base(&mut out[start..], base, wanted.epochs.at(base));
            next = base + count as u64;
        }
        if count < run.len() {
            is_whole = false;
            break;
        }
    }
    // Queen has passed markers, aborted records or a hole at the end. Only a batch moves a consumer past them. Some clients
    // hand a marker to the application, so there is none if the next fetch will bring records.
    let is_needed = |end: u64| out.is_empty() || end >= entry.high_watermark;
    if let Some(end) = entry.next_offset.filter(|&end| is_whole && end > next && is_needed(end)) {
        let start = out.len();
        out.extend(marker(ProducerEpoch { id: 0, epoch: 0 }, Decision::Commit, NO_TIME));
        set_base(&mut out[start..], end - 1, wanted.epochs.at(end - 1));
        next = end;
    }
    room.bytes = room.bytes.saturating_sub(out.len());
    let slices = if out.is_empty() { Vec::new() } else { vec![out.into()] };
    PartitionBatches { watermarks, slices, next, is_complete: next >= watermarks.stable, divergence: None }
}

#[cfg(test)]
mod tests {
    use queen_model::kafka::batch::RecordBatch;

    use super::*;

    /// The base, the number of offsets and whether it is a marker, of each batch for these offsets.
    fn batches(offsets: &[u64], next_offset: u64, max_bytes: usize) -> (Vec<(u64, u64, bool)>, bool) {
        let message =
            |offset| format!(r#"{{"offset":{offset},"payload":{{"k":null,"v":"YQ=="}},"ts":"2026-01-01T00:00:00Z"}}"#);
        let records: Vec<_> = offsets.iter().map(message).collect();
        let json = format!(
            r#"{{"records":[{}],"highWatermark":9,"logStartOffset":0,"nextOffset":{next_offset}}}"#,
            records.join(",")
        );
        let wanted = Wanted { offset: 0, max_bytes, epochs: LeaderEpochs::default() };
        let room = &mut ReadBudget { bytes: usize::MAX, is_untouched: true };
        let rendered =
            render(&serde_json::from_str(&json).expect(&json), &wanted, room, &mut EnvelopeReader::default());
        let batches = rendered.slices.iter().flat_map(|slice| RecordBatch::all(slice));
        (batches.map(|batch| (batch.base(), batch.offsets(), batch.is_control())).collect(), rendered.is_complete)
    }

    #[test]
    fn a_gap_begins_a_batch_and_one_at_the_end_becomes_a_marker() {
        assert_eq!(batches(&[1, 2, 5], 9, 1000), (vec![(1, 2, false), (5, 1, false), (8, 1, true)], true));
        assert_eq!(batches(&[1], 4, 1000), (vec![(1, 1, false)], false));
        assert_eq!(batches(&[], 4, 1000), (vec![(3, 1, true)], false));
    }

    #[test]
    fn no_marker_takes_a_consumer_past_records_that_did_not_fit() {
        assert_eq!(batches(&[1, 2, 5], 9, 1), (vec![(1, 1, false)], false));
    }
}

//! Finds records by their timestamps. The store finds the segment, and this module the record in it.
//!
//! A Kafka record has its producer's time. So has an envelope whose push has
//! [said so](crate::request::PushPart::time_max_ms). Any other message has the time at which it was stored. The markers of
//! transactions are never found. Aborted records are, as in Apache Kafka: a consumer that starts there passes them. What
//! compaction has removed is not found, and in a compacted segment every envelope has its own time.

use std::cmp::Reverse;

use super::{
    batch::{NO_TIME, RecordBatch},
    envelope::EnvelopeReader,
    scan::RecordOutline,
};
use crate::{
    row::SegmentRow,
    segment::{Format, Segment, SegmentError},
    stored::Packer,
};

/// How far a record's timestamp may be ahead of the time at which it is stored, in milliseconds.
pub const AHEAD_MAX_MS: i64 = 3_600_000;

/// The record to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeTarget {
    /// The first one with this timestamp or a later one, in milliseconds since 1970.
    From(i64),
    /// The first one with the latest timestamp.
    Latest,
}

impl TimeTarget {
    /// No record with this timestamp or a later one was stored before the result.
    #[must_use]
    pub fn earliest_stamp_us(time_ms: i64) -> i64 {
        time_ms.saturating_sub(AHEAD_MAX_MS).saturating_mul(1000)
    }

    /// The offset and the timestamp of the record, among the segments that the store has found. If its batch cannot be
    /// decoded, the first offset that is left of the batch stands in for it, so that a consumer misses nothing.
    ///
    /// # Errors
    /// [`SegmentError`]
    pub fn find_in(self, segments: &[TimedSegment]) -> Result<Option<(u64, i64)>, SegmentError> {
        let mut best: Option<(u64, i64)> = None;
        for segment in segments {
            let Some((offset, time_ms)) = segment.find(self)? else { continue };
            if best.is_none_or(|(_, best_ms)| self == Self::Latest && time_ms > best_ms) {
                best = Some((offset, time_ms));
            }
        }
        Ok(best)
    }
}

/// A segment that may hold the record for a [`TimeTarget`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedSegment {
    /// The segment.
    pub row: SegmentRow,
    /// As in [`Append`](crate::store::Append::time_max_ms).
    pub time_max_ms: Option<i64>,
    /// The oldest offset that its partition keeps.
    pub log_start: u64,
}

impl TimedSegment {
    /// Whether some of its records are deleted.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.row.base < self.log_start
    }

    fn find(&self, target: TimeTarget) -> Result<Option<(u64, i64)>, SegmentError> {
        let SegmentRow { base, stamp_us, .. } = self.row;
        let start = base.max(self.log_start);
        let Some(time_max_ms) = self.time_max_ms else { return Ok(Some((start, stamp_us / 1000))) };
        let segment = Packer::default().unpack(self.row.clone())?;
        if segment.format() == Format::Records {
            // The pusher may have named a time that no envelope has. A consumer that starts here then misses nothing.
            let stand_in = (!self.is_partial() && !segment.is_compacted()).then_some((start, time_max_ms));
            return Ok(find_envelope(&segment, start, target).or(stand_in));
        }
        let batches = || segment.batches_from(start).filter(|batch| !batch.is_control());
        let from_ms = match target {
            TimeTarget::From(from_ms) => from_ms,
            TimeTarget::Latest if self.is_partial() => {
                batches().map(|batch| latest_ms(batch, start)).max().unwrap_or(time_max_ms)
            }
            TimeTarget::Latest => time_max_ms,
        };
        match batches().find(|&batch| latest_ms(batch, start) >= from_ms) {
            Some(batch) => Ok(Some(first_from(batch, start, from_ms))),
            None if self.is_partial() || batches().next().is_none() => Ok(None),
            None => Err(SegmentError::Damaged { base, what: "its timestamps differ from its row" }),
        }
    }
}

/// Finds the record among a segment's messages from the offset `start` on.
fn find_envelope(segment: &Segment, start: u64, target: TimeTarget) -> Option<(u64, i64)> {
    let mut envelopes = EnvelopeReader::default();
    let mut find = |stamps_all: bool| {
        let mut timed = segment.messages_in(start..segment.next()).map(|(offset, stamp_us)| {
            let record = segment.record(offset);
            // A compacted row may have been found by the time of its commit before, unless it was a Kafka record.
            let is_stamped = segment.is_compacted() && (stamps_all || !record.is_untimed);
            let own_ms = envelopes.read(record.payload).map(|record| record.time_ms);
            (offset, own_ms.filter(|&own_ms| own_ms != NO_TIME || !is_stamped).unwrap_or(stamp_us / 1000))
        });
        match target {
            TimeTarget::From(from_ms) => timed.find(|&(_, time_ms)| time_ms >= from_ms),
            TimeTarget::Latest => timed.min_by_key(|&(_, time_ms)| Reverse(time_ms)),
        }
    };
    // An older broker that compacts gives the row the times of all commits.
    find(false).or_else(|| segment.is_compacted().then(|| find(true))?)
}

/// The offset of a record. Only in a batch with holes does it count what the record claims.
fn offset_of(batch: RecordBatch<'_>, record: RecordOutline) -> u64 {
    let has_holes = u64::from(batch.count()) < batch.offsets();
    batch.base() + if has_holes { record.offset_delta.unsigned_abs() } else { record.index.into() }
}

/// The latest timestamp among a batch's records from the offset `start` on.
fn latest_ms(batch: RecordBatch<'_>, start: u64) -> i64 {
    if batch.base() >= start {
        return batch.time_max_ms();
    }
    let mut latest_ms = None;
    let decoded = batch.scan(usize::MAX, |record| {
        if offset_of(batch, record) >= start {
            latest_ms = latest_ms.max(Some(record.time_ms));
        }
    });
    decoded.ok().and(latest_ms).unwrap_or(batch.time_max_ms())
}

/// The first of those records with the timestamp `from_ms` or a later one.
fn first_from(batch: RecordBatch<'_>, start: u64, from_ms: i64) -> (u64, i64) {
    let mut found = None;
    let decoded = batch.scan(usize::MAX, |record| {
        let offset = offset_of(batch, record);
        if offset >= start && record.time_ms >= from_ms {
            found.get_or_insert((offset, record.time_ms));
        }
    });
    decoded.ok().and(found).unwrap_or((batch.base().max(start), batch.time_max_ms()))
}

//! Finds records by their timestamps. The store finds the segment, and this module the record in it.
//!
//! A Kafka record has its producer's time. Any other message has the time at which it was stored.

use crate::{
    row::SegmentRow,
    segment::{Packer, SegmentError},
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
}

/// The segment that holds the record for a [`TimeTarget`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedSegment {
    /// The segment.
    pub row: SegmentRow,
    /// As in [`Append`](crate::store::Append::time_max_ms).
    pub time_max_ms: Option<i64>,
}

impl TimedSegment {
    /// The offset and the timestamp of the record. If its batch cannot be decoded, the batch's first offset stands in
    /// for it, so that a consumer misses nothing.
    ///
    /// # Errors
    /// [`SegmentError`]
    pub fn find(&self, target: TimeTarget) -> Result<(u64, i64), SegmentError> {
        let SegmentRow { base, stamp_us, .. } = self.row;
        let Some(time_max_ms) = self.time_max_ms else { return Ok((base, stamp_us / 1000)) };
        let from_ms = if let TimeTarget::From(from_ms) = target { from_ms } else { time_max_ms };
        let segment = Packer::default().unpack(&self.row)?;
        let batch = segment.batches_from(base).find(|batch| batch.time_max_ms() >= from_ms);
        let batch = batch.ok_or(SegmentError::Damaged { base, what: "its timestamps differ from its row" })?;
        let mut found = None;
        let decoded = batch.scan(usize::MAX, |record| {
            if record.time_ms >= from_ms {
                found.get_or_insert((batch.base() + u64::from(record.index), record.time_ms));
            }
        });
        Ok(decoded.ok().and(found).unwrap_or((batch.base(), batch.time_max_ms())))
    }
}

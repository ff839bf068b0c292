//! The rules for removing segments, on every database. They ensure that an append from a stale head is never accepted.
//!
//! An append is left out if the newest segment of its partition does not end at its base. This check needs a newest
//! segment, so:
//!
//! - The newest segment of a partition is never removed. Once all its messages are below the log's start, its data is
//!   emptied.
//! - The segments back to the newest snapshot of [producers](queen_model::kafka::producers) stay in the same way, for
//!   their tails.
//! - SQLite has one writer, and removes the others at once.
//! - PostgreSQL removes them only [`REMOVAL_DELAY_US`] after the log's start has moved past them. No statement runs that
//!   long. So a statement whose snapshot lacks the newer segments has ended before the older ones are removed. It only
//!   needs their keys, so large ones are emptied at once.
//! - Compaction merges a segment into the one before only if it is older than the newest snapshot, and on PostgreSQL only
//!   [`REMOVAL_DELAY_US`] after it was stored.
//!
//! An aborted transaction's range goes when the segment with its marker may, or would if it were not the newest.
//!
//! A partition's row also has the size of its log, as far as a [step](queen_model::retention::Trim) has measured it. Appends
//! do not write that row. Whatever moves the start subtracts the segments that it passes.

/// The time between moving the start of a log and removing the segments below it.
pub const REMOVAL_DELAY_US: i64 = 60_000_000;

/// A step stops removing segments once it has removed this much, whether for retention or of a deleted queue. Other jobs
/// wait for a step, and its time grows with the bytes.
pub const STEP_BYTES: u64 = 8 * 1024 * 1024;

/// The same for a step of this many rows. Twice their weight, so that it outpaces the writes that it was sized by.
#[must_use]
pub fn step_bytes(rows: u32) -> u64 {
    (2 * queen_model::store::ROW_BYTES as u64 * u64::from(rows)).clamp(STEP_BYTES / 16, STEP_BYTES)
}

/// The maximum number of segments in a step that removes those of deleted queues, and in any step on a full disk. Their
/// pages go to SQLite's WAL, which has little space then.
pub const STEP_SEGMENTS: u32 = 500;

/// If a start passes more segments than this at once, they are not read, and the log is measured anew. No step of
/// retention passes as many.
pub const SUBTRACTED_SEGMENTS_MAX: u32 = 5000;

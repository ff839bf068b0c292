//! The rules for removing segments, on every database. They ensure that an append from a stale head is never accepted.
//!
//! An append is left out if the newest segment of its partition does not end at its base. This check needs a newest
//! segment, so:
//!
//! - The newest segment of a partition is never removed. Once all its messages are below the log's start, its data is
//!   emptied.
//! - The segments back to the newest snapshot of [producers](queen_log::kafka::producers) stay in the same way, for
//!   their tails.
//! - The others are removed only [`REMOVAL_DELAY_US`] after the log's start has moved past them. No statement runs that
//!   long. So a statement whose snapshot lacks the newer segments has ended before the older ones are removed.

/// The time between moving the start of a log and removing the segments below it.
pub(crate) const REMOVAL_DELAY_US: i64 = 60_000_000;

/// A step stops removing segments once it has removed this much, whether for retention or of a deleted queue. Other jobs
/// wait for a step, and its time grows with the bytes.
pub(crate) const STEP_BYTES: u64 = 8 * 1024 * 1024;

/// The maximum number of segments in a step that removes those of deleted queues, and in any step on a full disk. Their
/// pages go to SQLite's WAL, which has little space then.
pub(crate) const STEP_SEGMENTS: u32 = 500;

//! What a small write is: a push of at most [`BYTES_MAX`] to at most [`PARTITIONS_MAX`] partitions. Bulk work makes way for it.
//!
//! The store sees frames and commits instead of pushes. Their bounds follow from these two.

/// The most bytes of its records.
pub const BYTES_MAX: usize = 4096;

/// The most partitions that it names.
pub const PARTITIONS_MAX: usize = 4;

/// The most bytes of its frame in the journal, which also has a header and rows.
pub const FRAME_BYTES_MAX: u64 = 2 * BYTES_MAX as u64;

/// The greatest [weight](crate::store::Work::weight_rows) of its commit: a segment and a cursor for each partition.
pub const COMMIT_ROWS_MAX: usize = 2 * PARTITIONS_MAX;

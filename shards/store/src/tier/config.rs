//! What operators choose about tiering.

use std::{sync::Arc, time::Duration};

use queen_bucket::Bucket;

const OBJECT_BYTES_MAX: u64 = 64 << 20;

/// The settings of tiering.
#[derive(Clone, Debug)]
pub struct TierConfig {
    /// Where old bodies go.
    pub bucket: Arc<dyn Bucket>,
    /// Which way they move.
    pub mode: TierMode,
    /// The age from which they move.
    pub after: Duration,
    /// The local size above which younger ones move too.
    pub local_bytes_max: Option<u64>,
    /// Bodies that are due move at least this fast.
    pub bytes_per_s_min: u64,
    /// The memory for uploads and reads: a quarter for the object that is being packed, a quarter for reads that clients
    /// wait for, and half for reading ahead. A single larger body still passes.
    pub memory_bytes: usize,
    /// How long a dead object is kept, for the backups of the database that name it.
    pub delete_after: Duration,
    /// How long an upload may stay unfinished before its object counts as dead.
    pub orphan_after: Duration,
}

impl TierConfig {
    /// The size of a full object.
    pub(super) fn object_bytes(&self) -> u64 {
        (self.memory_bytes as u64 / 4).min(OBJECT_BYTES_MAX)
    }
}

/// Which way bodies move. A broker reads from the bucket in every mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TierMode {
    /// To the bucket.
    Move,
    /// Neither way. The broker writes and deletes nothing there.
    Hold,
    /// Back to the database.
    Recall,
}

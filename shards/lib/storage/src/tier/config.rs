//! What operators choose about tiering.

use std::{sync::Arc, time::Duration};

use queen_bucket::Bucket;

/// So many full objects are uploaded at once, unless they would be smaller than the least size.
const FULL_UPLOADS: u64 = 4;
const OBJECT_BYTES_MIN: u64 = 1 << 20;
const OBJECT_BYTES_MAX: u64 = 64 << 20;

/// The owner's token changes after this part of the delay of deletions, within these bounds. So a copy of the store is long
/// refused when it could delete what the original needs.
const TOKEN_PARTS: u32 = 8;
const TOKEN_PERIOD_MIN: Duration = Duration::from_secs(1);
/// The longest such period.
pub const TOKEN_PERIOD_MAX: Duration = Duration::from_mins(1);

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
    /// The memory for uploads and reads: a quarter for the objects that are being uploaded, a quarter for reads that clients
    /// wait for, and half for reading ahead, of which direct writes take half. A single larger body still passes.
    pub memory_bytes: usize,
    /// How long a dead object is kept, for the backups of the database that name it.
    pub delete_after: Duration,
    /// How long an upload may stay unfinished before its object counts as dead.
    pub orphan_after: Duration,
}

impl TierConfig {
    /// The memory for uploads.
    pub fn upload_bytes(&self) -> u64 {
        self.memory_bytes as u64 / 4
    }

    /// The size of a full object.
    pub fn object_bytes(&self) -> u64 {
        (self.upload_bytes() / FULL_UPLOADS).clamp(OBJECT_BYTES_MIN, OBJECT_BYTES_MAX)
    }

    /// How often the owner changes its token.
    pub fn token_period(&self) -> Duration {
        (self.delete_after / TOKEN_PARTS).clamp(TOKEN_PERIOD_MIN, TOKEN_PERIOD_MAX)
    }
}

/// Which way bodies move. A broker reads from the bucket in every mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TierMode {
    /// To the bucket.
    #[default]
    Move,
    /// Neither way. The broker writes and deletes nothing there.
    Hold,
    /// Back to the database.
    Recall,
}

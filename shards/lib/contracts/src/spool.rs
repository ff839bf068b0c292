//! What data shards learn of the spool, which keeps pushes on the broker's disk while the database cannot take them.

use queen_model::id::Uuid;

/// The state of a broker's spool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpoolStatus {
    /// Messages that wait for the database.
    pub pending_messages: u64,
    /// The size of all its files, including those that are set aside.
    pub bytes: u64,
    /// The limit of that.
    pub bytes_max: u64,
    /// Files that are set aside for an operator.
    pub failed_files: u64,
    /// Their size.
    pub failed_bytes: u64,
    /// Messages that it has taken since the start.
    pub buffered_total: u64,
    /// Messages that it has handed to the database since the start, duplicates included.
    pub drained_total: u64,
    /// Pushes that it could not write since the start.
    pub rejected_total: u64,
    /// Records that were set aside since the start, because they are damaged.
    pub damaged_total: u64,
    /// Records that were set aside since the start, because the database refuses them.
    pub refused_total: u64,
    /// Whether the last write failed, at the limit or on the disk, and the spool has not run empty since.
    pub is_full: bool,
    /// Whether the drain keeps failing.
    pub is_stalled: bool,
}

impl SpoolStatus {
    /// Whether it takes pushes, and drains when it may.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        !self.is_full && !self.is_stalled
    }
}

/// What has become of a push that was not sent to the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpoolOutcome {
    /// It is on the disk.
    Buffered(BufferedIds),
    /// The spool has no room for it, or cannot write. The text says why.
    Full(Box<str>),
    /// Its tenant's part of the spool has no room for it, while others still have. The text says so.
    TenantFull(Box<str>),
}

/// The ids of the messages of one spooled push. A message without a transaction id keeps its id as that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BufferedIds {
    /// When the push was spooled, in milliseconds since 1970.
    pub time_ms: u64,
    /// Random bits.
    pub random: u128,
}

impl BufferedIds {
    /// The id of a message, which is given by its part of the push and its place there.
    #[must_use]
    pub fn of(self, part: usize, message: usize) -> Uuid {
        Uuid::v7(self.time_ms, self.random.wrapping_add((part as u128) << 20 | message as u128))
    }
}

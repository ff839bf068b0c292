//! What a broker reports about the bodies that have moved to object storage.

/// What a broker does about the bucket. It reads from it in every phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TierPhase {
    /// It has not heard from the database yet, or waits to see whether that is a copy whose original still runs.
    #[default]
    Starting,
    /// It has the lease, and moves bodies to the bucket when they are due.
    Moving,
    /// It has the lease, and brings all bodies back.
    Recalling,
    /// Another broker has the lease.
    Following,
    /// It is set to leave the bucket as it is.
    Holding,
    /// Nothing moves, because the store feature `bodiesApart` is off.
    NeedsFeature,
    /// Nothing moves and nothing is deleted, because the bucket belongs to another store.
    Refused,
    /// Its last step has failed, and is tried again.
    Failing,
}

impl TierPhase {
    /// All of them.
    pub const ALL: [Self; 8] = [
        Self::Starting,
        Self::Moving,
        Self::Recalling,
        Self::Following,
        Self::Holding,
        Self::NeedsFeature,
        Self::Refused,
        Self::Failing,
    ];

    /// Its name in `/status` and in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Moving => "moving",
            Self::Recalling => "recalling",
            Self::Following => "following",
            Self::Holding => "holding",
            Self::NeedsFeature => "needsFeature",
            Self::Refused => "refused",
            Self::Failing => "failing",
        }
    }
}

/// What the index says about the bucket. It is the same at all brokers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObjectCounts {
    /// The objects that segments may name.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
    /// How much of that was in use at the last look.
    pub live_bytes: u64,
    /// The objects that are being uploaded, or were when a broker stopped.
    pub open: u64,
    /// The objects that wait for their deletion.
    pub condemned: u64,
    /// Their size.
    pub condemned_bytes: u64,
}

/// The state of tiering. Counters are this broker's, since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TierFigures {
    /// The bucket's URL.
    pub location: Box<str>,
    /// What this broker does.
    pub phase: TierPhase,
    /// Why nothing moves, in the phases that stop it.
    pub problem: Option<Box<str>>,
    /// What the bucket has.
    pub counts: ObjectCounts,
    /// The local size that is compared with the limit.
    pub local_bytes: u64,
    /// That limit.
    pub local_bytes_max: Option<u64>,
    /// Objects that were uploaded.
    pub uploaded_objects: u64,
    /// Their size.
    pub uploaded_bytes: u64,
    /// Objects that were deleted.
    pub deleted_objects: u64,
    /// Bodies that were brought back to the database.
    pub recalled_bytes: u64,
    /// Steps that have failed.
    pub failed_steps: u64,
    /// Requests of any kind that were sent again because they were slow.
    pub hedged_requests: u64,
    /// Ranges that were asked for.
    pub reads: u64,
    /// What readers have taken of them.
    pub read_bytes: u64,
    /// Reads that have failed because the bucket did not serve them.
    pub failed_reads: u64,
    /// Reads of bodies that have found their object missing.
    pub missing_reads: u64,
    /// Reads of bodies that have found a wrong checksum, or an object too short.
    pub damaged_reads: u64,
    /// The memory that reads take now.
    pub read_memory_bytes: u64,
    /// The batches of queues with direct writes.
    pub direct: DirectFigures,
}

/// What has become of the batches that were to go straight to the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirectFigures {
    /// Batches that were uploaded.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
    /// Those of them whose commit has skipped an append, which then had to be written again.
    pub skipped_objects: u64,
    /// Batches that went to the database instead.
    pub fallback_batches: u64,
    /// Their size.
    pub fallback_bytes: u64,
    /// Why batches go to the database now, if they do.
    pub problem: Option<Box<str>>,
}

//! What the store role has last reported about its database, for probes and metrics. All shards read it.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use queen_contracts::store::{BodyFiles, DiskUsage};

/// What the database can do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreState {
    /// Everything.
    Connected,
    /// Its disk is full. Pushes fail, but consumers can drain it.
    Full,
    /// Its disk is so full that pops and acks fail too. Only deletions help.
    Exhausted,
    /// Nothing.
    Disconnected,
}

impl StoreState {
    const ALL: [Self; 4] = [Self::Connected, Self::Full, Self::Exhausted, Self::Disconnected];

    /// Whether consumers of durable queues are served.
    pub(crate) fn serves_pops(self) -> bool {
        matches!(self, Self::Connected | Self::Full)
    }

    /// Its name in reports.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Connected => "connected",
            Self::Full | Self::Exhausted => "full",
            Self::Disconnected => "disconnected",
        }
    }

    /// Whether the disk is full.
    pub(crate) fn is_full(self) -> bool {
        matches!(self, Self::Full | Self::Exhausted)
    }
}

/// The database counts as connected until the store role reports otherwise.
#[derive(Debug, Default)]
pub(crate) struct StoreHealth {
    state: AtomicU8,
    /// 0 while it is unknown, 1 for no and 2 for yes.
    is_replicated: AtomicU8,
    free_bytes: AtomicU64,
    /// 0 unless the database is embedded.
    store_bytes: AtomicU64,
    /// The fields of [`BodyFiles`].
    body_files: [AtomicU64; 4],
}

impl StoreHealth {
    pub(crate) fn set_state(&self, state: StoreState) {
        self.state.store(state as u8, Ordering::Relaxed);
    }

    pub(crate) fn state(&self) -> StoreState {
        StoreState::ALL[usize::from(self.state.load(Ordering::Relaxed))]
    }

    pub(crate) fn set_replicated(&self, is_replicated: bool) {
        self.is_replicated.store(1 + u8::from(is_replicated), Ordering::Relaxed);
    }

    /// Whether commits wait for a synchronous standby, once PostgreSQL has told.
    pub(crate) fn is_replicated(&self) -> Option<bool> {
        self.is_replicated.load(Ordering::Relaxed).checked_sub(1).map(|value| value == 1)
    }

    pub(crate) fn set_disk_usage(&self, usage: DiskUsage) {
        let BodyFiles { sealed, sealed_bytes, live_bytes, rewritten_bytes } = usage.body_files;
        for (field, value) in self.body_files.iter().zip([sealed, sealed_bytes, live_bytes, rewritten_bytes]) {
            field.store(value, Ordering::Relaxed);
        }
        self.free_bytes.store(usage.free_bytes, Ordering::Relaxed);
        self.store_bytes.store(usage.store_bytes, Ordering::Release);
    }

    /// The space on the disk, if the database is embedded.
    pub(crate) fn disk_usage(&self) -> Option<DiskUsage> {
        let store_bytes = self.store_bytes.load(Ordering::Acquire);
        let [sealed, sealed_bytes, live_bytes, rewritten_bytes] =
            self.body_files.each_ref().map(|field| field.load(Ordering::Relaxed));
        let body_files = BodyFiles { sealed, sealed_bytes, live_bytes, rewritten_bytes };
        let free_bytes = self.free_bytes.load(Ordering::Relaxed);
        (store_bytes > 0).then_some(DiskUsage { free_bytes, store_bytes, body_files })
    }
}

//! The state of the facade that a broker runs as its child. The supervisor publishes it, and `/status` shows it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwapOption;

/// What the child is doing.
#[derive(Clone, Copy, Debug, Default)]
pub enum ChildPhase {
    /// It waits for the broker to listen.
    #[default]
    Starting,
    /// It runs.
    Running {
        /// Its process id.
        pid: u32,
        /// When it was started.
        since: Instant,
    },
    /// It has ended, and is started again after this pause.
    Backoff(Duration),
    /// It has been told to stop.
    Stopping {
        /// Its process id.
        pid: u32,
        /// When it was started.
        since: Instant,
    },
    /// It has ended for good.
    Stopped,
}

/// The child, and its past.
#[derive(Clone, Debug, Default)]
pub struct ChildStatus {
    /// What it is doing.
    pub phase: ChildPhase,
    /// How often it has been started again.
    pub restarts: u64,
    /// How it has last ended by itself.
    pub last_exit: Option<String>,
}

/// The latest [`ChildStatus`]. A broker without a child has none.
#[derive(Debug, Default)]
pub struct ChildReport(ArcSwapOption<ChildStatus>);

impl ChildReport {
    /// Replaces it.
    pub fn publish(&self, status: ChildStatus) {
        self.0.store(Some(Arc::new(status)));
    }

    pub(crate) fn latest(&self) -> Option<Arc<ChildStatus>> {
        self.0.load_full()
    }
}

//! A broker that stops takes itself out of the cluster first, and serves until the others know. Otherwise they would send
//! clients to a closed port, and not all clients try again.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use queen_runtime as rt;

use super::signal::Signal;

/// How often the thread that stops the node looks whether it may go on.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Lets any thread ask the task that sends the heartbeats to leave.
#[derive(Debug, Default)]
pub struct Departure {
    /// Whether that task runs, and has yet to leave.
    is_member: AtomicBool,
    wanted: Signal,
}

impl Departure {
    /// The longest that it takes, in a stop with this grace period.
    #[must_use]
    pub fn timeout_ms(shutdown_grace_ms: u64) -> u64 {
        shutdown_grace_ms / 2
    }

    /// Returns when the other brokers no longer name this one, or after the [timeout](Self::timeout_ms).
    pub async fn leave(&self, shutdown_grace_ms: u64) {
        let deadline = Instant::now() + Duration::from_millis(Self::timeout_ms(shutdown_grace_ms));
        self.wanted.raise();
        while self.is_member.load(Ordering::Acquire) && Instant::now() < deadline {
            rt::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn set_member(&self, is_member: bool) {
        self.is_member.store(is_member, Ordering::Release);
    }

    pub(super) async fn until_wanted(&self) {
        self.wanted.wait().await;
    }
}

//! Waiting for a condition instead of sleeping.

use std::time::{Duration, Instant};

/// How long a test waits for something that must happen. Far longer than an idle machine needs, so that a test fails
/// only if the event never happens.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Calls `probe` until it returns `Some`, for at most [`TIMEOUT`].
///
/// # Panics
/// After [`TIMEOUT`], with `what` in the message.
pub fn eventually<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(found) = probe() {
            return found;
        }
        assert!(began.elapsed() < TIMEOUT, "timed out after {TIMEOUT:?} waiting for {what}");
        // A long wait asks less often, since probes take CPU time from the other tests.
        std::thread::sleep((began.elapsed() / 20).clamp(Duration::from_millis(5), Duration::from_millis(50)));
    }
}

//! A node's own pauses. When it wakes, its timer may fire before it has read what its peers have sent meanwhile. So its clock
//! for their silence stands still until it has run for a moment.

/// A timer that is later than this shows a pause.
const LATE_MS: u64 = 25;

/// How long a node has to run after a pause before it trusts itself.
const CATCH_UP_MS: u64 = 100;

#[derive(Default)]
pub(crate) struct Pauses {
    /// When the node last ran.
    active_ms: u64,
    /// When it last ran before the pause, and when it will have caught up.
    paused_ms: u64,
    caught_up_ms: u64,
}

impl Pauses {
    /// When the node last ran, if that is long enough ago for a pause.
    pub(crate) fn idle_since_ms(&self, now_ms: u64) -> Option<u64> {
        Some(self.active_ms).filter(|active_ms| active_ms + LATE_MS < now_ms)
    }

    /// The node runs, and should have at `due_ms`.
    pub(crate) fn run(&mut self, due_ms: Option<u64>, now_ms: u64) {
        if let Some(due_ms) = due_ms.filter(|due_ms| due_ms + LATE_MS < now_ms) {
            if self.active_ms < self.caught_up_ms {
                // A node that is paused again and again still catches up.
                self.caught_up_ms += now_ms - due_ms.max(self.active_ms);
            } else {
                (self.paused_ms, self.caught_up_ms) = (self.active_ms, now_ms + CATCH_UP_MS);
            }
        }
        self.active_ms = now_ms;
    }

    /// The time up to which the node has listened to its peers.
    pub(crate) fn listened_ms(&self, now_ms: u64) -> u64 {
        if now_ms < self.caught_up_ms { self.paused_ms } else { now_ms }
    }

    /// When that clock reads `at_ms`.
    pub(crate) fn postpone(&self, at_ms: u64) -> u64 {
        at_ms.max(self.caught_up_ms)
    }
}

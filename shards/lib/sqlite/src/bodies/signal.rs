//! Wakes the [housekeeper](super::housekeeper), or tells it to stop.

use std::{
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// Any number of notifications count as one, so the writing thread never waits and nothing piles up.
#[derive(Clone, Debug, Default)]
pub(crate) struct Signal(Arc<(Mutex<State>, Condvar)>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    #[default]
    Quiet,
    Notified,
    Stopped,
}

impl Signal {
    /// Says that bodies may have died, or that something else has changed for the files.
    pub(crate) fn notify(&self) {
        self.raise_to(State::Notified);
    }

    pub(super) fn stop(&self) {
        self.raise_to(State::Stopped);
    }

    pub(super) fn is_stopped(&self) -> bool {
        *self.lock() == State::Stopped
    }

    /// Waits for `pause`, and then for a notification, but not beyond `deadline`. A stop ends both.
    pub(super) fn wait(&self, pause: Duration, deadline: Option<Instant>) {
        let changed = &self.0.1;
        let paused = changed.wait_timeout_while(self.lock(), pause, |state| *state != State::Stopped);
        let (state, _) = paused.unwrap_or_else(PoisonError::into_inner);
        let is_quiet = |state: &mut State| *state == State::Quiet;
        let mut state = match deadline.map(|deadline| deadline.saturating_duration_since(Instant::now())) {
            Some(time) => changed.wait_timeout_while(state, time, is_quiet).unwrap_or_else(PoisonError::into_inner).0,
            None => changed.wait_while(state, is_quiet).unwrap_or_else(PoisonError::into_inner),
        };
        if *state == State::Notified {
            *state = State::Quiet;
        }
    }

    fn raise_to(&self, new: State) {
        let mut state = self.lock();
        if *state < new {
            *state = new;
            drop(state);
            self.0.1.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

//! Thousands of small tasks that become ready at once, as when a pool connects or hangs up, or a push wakes its pops.
//!
//! Together they are as long as a large request. So a turn admits only some of them, and connections that were already
//! active go ahead.

use std::{
    collections::VecDeque,
    task::Waker,
    time::{Duration, Instant},
};

/// A descriptor is active for this long after it had something to read.
const ACTIVE_TIME: Duration = Duration::from_millis(200);

/// A turn admits this many of each kind, or two for each other task. So the crowd gets most of a full core.
const ADMITTED_ALONE: usize = 6;

/// What a descriptor did before an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Past {
    Active,
    Idle,
    /// This is its first event, or its last.
    ComesOrGoes,
}

pub(crate) struct Crowd {
    /// The tasks that go ahead, until the executor wakes them.
    ahead: Vec<Waker>,
    idle: VecDeque<Waker>,
    coming_or_going: VecDeque<Waker>,
    /// Those that a task has woken beyond its budget.
    woken: VecDeque<Waker>,
    now: Instant,
}

impl Crowd {
    pub(super) fn new() -> Self {
        let (ahead, idle, coming_or_going, woken) = Default::default();
        Self { ahead, idle, coming_or_going, woken, now: Instant::now() }
    }

    pub(super) fn set_time(&mut self, now: Instant) {
        self.now = now;
    }

    /// Notes that a descriptor has something to read.
    pub(super) fn renew(&self, active_until: &mut Option<Instant>) -> Past {
        match active_until.replace(self.now + ACTIVE_TIME) {
            Some(until) if until > self.now => Past::Active,
            Some(_) => Past::Idle,
            None => Past::ComesOrGoes,
        }
    }

    /// Takes the task that waits for an event.
    pub(super) fn add(&mut self, waker: Waker, past: Past) {
        let waiting = if past == Past::Idle { &mut self.idle } else { &mut self.coming_or_going };
        if past == Past::Active || waiting.is_empty() && self.ahead.len() < ADMITTED_ALONE {
            self.ahead.push(waker);
        } else {
            waiting.push_back(waker);
        }
    }

    pub(super) fn add_woken(&mut self, waker: Waker) {
        self.woken.push_back(waker);
    }

    pub(super) fn take_ahead(&mut self, wakers: &mut Vec<Waker>) {
        wakers.append(&mut self.ahead);
    }

    /// Whether any tasks wait to be admitted.
    pub(super) fn waits(&self) -> bool {
        !self.idle.is_empty() || !self.coming_or_going.is_empty() || !self.woken.is_empty()
    }

    pub(super) fn admit(&mut self, other_tasks: usize, wakers: &mut Vec<Waker>) {
        let admitted = if other_tasks == 0 { ADMITTED_ALONE } else { 2 * other_tasks };
        for waiting in [&mut self.idle, &mut self.coming_or_going, &mut self.woken] {
            wakers.extend(waiting.drain(..waiting.len().min(admitted)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_active_descriptor_passes_a_thousand_idle_ones_and_all_are_admitted() {
        let (mut crowd, mut active_until, mut wakers) = (Crowd::new(), None, Vec::new());
        assert_eq!(crowd.renew(&mut active_until), Past::ComesOrGoes);
        (0..1000).for_each(|_| crowd.add(Waker::noop().clone(), Past::Idle));
        crowd.add(Waker::noop().clone(), crowd.renew(&mut active_until));
        crowd.take_ahead(&mut wakers);
        assert_eq!(wakers.len(), ADMITTED_ALONE + 1);
        crowd.admit(0, &mut wakers);
        assert_eq!(wakers.len(), 2 * ADMITTED_ALONE + 1);
        crowd.admit(500, &mut wakers);
        assert_eq!((wakers.len(), crowd.waits()), (1001, false));
        crowd.set_time(crowd.now + ACTIVE_TIME);
        assert_eq!(crowd.renew(&mut active_until), Past::Idle);
    }

    #[test]
    fn an_idle_descriptor_does_not_wait_for_a_pool_that_connects() {
        let mut crowd = Crowd::new();
        (0..1000).for_each(|_| crowd.add(Waker::noop().clone(), Past::ComesOrGoes));
        crowd.add(Waker::noop().clone(), Past::Idle);
        crowd.admit(0, &mut Vec::new());
        assert!(crowd.idle.is_empty() && crowd.waits());
    }
}

//! Assigns due requests to free connections.
//!
//! An executor has one pacer per flow of messages. A free connection takes the next due request from it. If nothing is
//! due, the connection joins the pacer's queue, and the executor's timer assigns it the next request at its due time.
//! So one timer serves all connections, and none runs while every connection is busy.

use std::collections::VecDeque;

use crate::schedule::Schedule;

/// The due times of a flow's requests on this executor.
pub(super) enum DueTimes {
    /// Whenever a connection is free.
    Closed {
        /// Nothing is due before this time.
        begin_ns: u64,
    },
    /// According to a schedule.
    Open(Schedule),
}

/// The due requests of one flow, and the connections that wait for one.
pub(super) struct Pacer {
    due_times: DueTimes,
    waiting: VecDeque<usize>,
}

impl Pacer {
    pub(super) fn new(due_times: DueTimes) -> Self {
        Self { due_times, waiting: VecDeque::new() }
    }

    /// When the next request is due; `None` if none is due before `end_ns`.
    fn due_ns(&self, end_ns: u64) -> Option<u64> {
        let due_ns = match &self.due_times {
            DueTimes::Closed { begin_ns } => *begin_ns,
            DueTimes::Open(schedule) => schedule.due_ns(),
        };
        (due_ns < end_ns).then_some(due_ns)
    }

    /// Takes the next request if it is due, and returns its due time. In an open loop, requests that were due before
    /// the end are still handed out after it: leaving them out would hide that they waited.
    pub(super) fn take(&mut self, now_ns: u64, end_ns: u64) -> Option<u64> {
        let due_ns = self.due_ns(end_ns).filter(|&due_ns| due_ns <= now_ns)?;
        match &mut self.due_times {
            DueTimes::Closed { .. } => (now_ns < end_ns).then_some(now_ns),
            DueTimes::Open(schedule) => {
                schedule.advance();
                Some(due_ns)
            }
        }
    }

    /// Adds a connection to the end of the queue.
    pub(super) fn wait(&mut self, slot: usize) {
        self.waiting.push_back(slot);
    }

    /// Whether a connection is free.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Removes a connection from the queue.
    pub(super) fn leave(&mut self, slot: usize) {
        self.waiting.retain(|&other| other != slot);
    }

    /// When the first connection in the queue gets a request.
    pub(super) fn next_wake_ns(&self, now_ns: u64, end_ns: u64) -> Option<u64> {
        let is_over = matches!(self.due_times, DueTimes::Closed { .. }) && now_ns >= end_ns;
        if self.waiting.is_empty() || is_over { None } else { self.due_ns(end_ns) }
    }

    /// Removes the first connection from the queue, with the due time of its request, if one is due.
    pub(super) fn dispatch(&mut self, now_ns: u64, end_ns: u64) -> Option<(usize, u64)> {
        let slot = *self.waiting.front()?;
        let due_ns = self.take(now_ns, end_ns)?;
        self.waiting.pop_front();
        Some((slot, due_ns))
    }

    /// Whether a due request has not been taken yet.
    pub(super) fn is_behind(&self, now_ns: u64, end_ns: u64) -> bool {
        match self.due_times {
            DueTimes::Closed { .. } => false,
            DueTimes::Open(_) => self.due_ns(end_ns).is_some_and(|due_ns| due_ns <= now_ns),
        }
    }

    /// Skips all requests that were due before the end, and yields their due times.
    pub(super) fn give_up(&mut self, end_ns: u64) -> impl Iterator<Item = u64> {
        std::iter::from_fn(move || self.take(end_ns, end_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{plan::Arrivals, random::Random};

    const END_NS: u64 = 10_000;

    /// One request every 1000 ns, starting at 1000.
    fn pacer() -> Pacer {
        let schedule = Schedule::new(Arrivals::Constant, 1e6, 1_000, 0.0, Random::new(1, 0));
        Pacer::new(DueTimes::Open(schedule))
    }

    #[test]
    fn delayed_requests_keep_their_due_times() {
        let mut pacer = pacer();
        assert_eq!(pacer.take(999, END_NS), None);
        let taken: Vec<_> = std::iter::from_fn(|| pacer.take(4_500, END_NS)).collect();
        assert_eq!(taken, [1_000, 2_000, 3_000, 4_000]);
    }

    #[test]
    fn only_requests_that_were_due_before_the_end_are_handed_out_after_it() {
        let mut pacer = pacer();
        let taken: Vec<_> = std::iter::from_fn(|| pacer.take(50_000, END_NS)).collect();
        assert_eq!(taken.len(), 9);
        assert_eq!(pacer.next_wake_ns(0, END_NS), None);
    }

    #[test]
    fn waiting_connections_are_served_in_order() {
        let mut pacer = pacer();
        assert_eq!(pacer.next_wake_ns(0, END_NS), None);
        [3, 1, 2].into_iter().for_each(|slot| pacer.wait(slot));
        pacer.leave(1);
        assert_eq!(pacer.next_wake_ns(0, END_NS), Some(1_000));
        assert_eq!(pacer.dispatch(999, END_NS), None);
        assert_eq!(pacer.dispatch(9_000, END_NS), Some((3, 1_000)));
        assert_eq!(pacer.dispatch(9_000, END_NS), Some((2, 2_000)));
        assert_eq!(pacer.dispatch(9_000, END_NS), None);
        assert!(pacer.is_behind(9_000, END_NS));
        assert_eq!(pacer.give_up(END_NS).count(), 7);
        assert!(!pacer.is_behind(9_000, END_NS));
    }

    #[test]
    fn a_closed_loop_is_always_due_until_the_end() {
        let mut pacer = Pacer::new(DueTimes::Closed { begin_ns: 1_000 });
        assert_eq!(pacer.take(999, END_NS), None);
        assert_eq!(pacer.take(5_000, END_NS), Some(5_000));
        assert_eq!(pacer.take(END_NS, END_NS), None);
        pacer.wait(0);
        assert_eq!(pacer.next_wake_ns(0, END_NS), Some(1_000));
        assert_eq!(pacer.next_wake_ns(END_NS, END_NS), None);
    }
}

//! Finds the longest time in which a partition had something due and got no service.
//!
//! A partition that nothing is sent to has no gap, and neither has one that serves a backlog steadily.

use std::{
    ops::Range,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

const NEVER: u64 = u64::MAX;

/// The service of some partitions, for each consumer group.
pub struct Gaps {
    partitions: usize,
    states: Vec<State>,
    /// Time before this does not count.
    measured_from_ns: AtomicU64,
    /// The length of `longest`, which saves the lock.
    longest_ns: AtomicU64,
    longest: Mutex<Option<(usize, Range<u64>)>>,
}

struct State {
    served_ns: AtomicU64,
    /// The earliest due time of what was sent since then, even if it has failed.
    wanted_ns: AtomicU64,
}

impl Gaps {
    /// It measures nothing before [`begin`](Self::begin).
    pub fn new(partitions: usize, groups: usize) -> Self {
        let idle = |_| State { served_ns: 0.into(), wanted_ns: NEVER.into() };
        let states = (0..partitions * groups).map(idle).collect();
        Self { partitions, states, measured_from_ns: NEVER.into(), longest_ns: 0.into(), longest: Mutex::default() }
    }

    /// Sets when the measured part begins.
    pub fn begin(&self, measured_from_ns: u64) {
        self.measured_from_ns.store(measured_from_ns, Relaxed);
    }

    /// Notes that something was due for a partition.
    pub fn want(&self, partition: usize, due_ns: u64) {
        for state in self.states[partition..].iter().step_by(self.partitions) {
            state.wanted_ns.fetch_min(due_ns, Relaxed);
        }
    }

    /// Notes that requests from this time on were never sent. They could have gone to the partition that was served last.
    pub fn want_any(&self, due_ns: u64) {
        if let Some(state) = self.states.iter().max_by_key(|state| state.served_ns.load(Relaxed)) {
            state.wanted_ns.fetch_min(due_ns, Relaxed);
        }
    }

    /// Notes that a partition has served what was due at `due_ns`.
    pub fn serve(&self, group: usize, partition: usize, due_ns: u64, now_ns: u64) {
        let state = &self.states[group * self.partitions + partition];
        let served_ns = state.served_ns.load(Relaxed);
        let wanted_ns = state.wanted_ns.load(Relaxed).min(due_ns);
        state.wanted_ns.store(NEVER, Relaxed);
        state.served_ns.store(now_ns.max(served_ns), Relaxed);
        self.note(partition, served_ns.max(wanted_ns)..now_ns);
    }

    /// Notes that a worker is busy with a partition's jobs until then.
    pub fn extend_service(&self, partition: usize, until_ns: u64) {
        self.states[partition].served_ns.fetch_max(until_ns, Relaxed);
    }

    fn note(&self, partition: usize, gap_ns: Range<u64>) {
        let gap_ns = gap_ns.start.max(self.measured_from_ns.load(Relaxed))..gap_ns.end;
        let length_ns = gap_ns.end.saturating_sub(gap_ns.start);
        if length_ns > self.longest_ns.load(Relaxed) {
            let mut longest = self.longest.lock().unwrap_or_else(PoisonError::into_inner);
            if self.longest_ns.fetch_max(length_ns, Relaxed) < length_ns {
                *longest = Some((partition, gap_ns));
            }
        }
    }

    /// The longest gap, with its partition. One that has not ended counts until `end_ns`.
    pub fn longest(&self, end_ns: u64) -> Option<(usize, Range<u64>)> {
        for (at, state) in self.states.iter().enumerate() {
            self.note(at % self.partitions, state.served_ns.load(Relaxed).max(state.wanted_ns.load(Relaxed))..end_ns);
        }
        self.longest.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begun(groups: usize) -> Gaps {
        let gaps = Gaps::new(2, groups);
        gaps.begin(100);
        gaps
    }

    #[test]
    fn idle_time_the_warm_up_and_a_backlog_that_moves_are_not_gaps() {
        let gaps = begun(1);
        for (due_ns, now_ns) in [(0, 101), (500, 502), (500, 505), (500, 507)] {
            gaps.want(0, due_ns);
            gaps.serve(0, 0, due_ns, now_ns);
        }
        assert_eq!(gaps.longest(900), Some((0, 502..505)));
    }

    #[test]
    fn failed_requests_make_a_gap_although_another_partition_is_served() {
        let gaps = begun(1);
        for due_ns in [200, 300, 400] {
            gaps.want(1, due_ns);
            gaps.serve(0, 0, due_ns, due_ns + 1);
        }
        gaps.serve(0, 1, 400, 401);
        assert_eq!(gaps.longest(900), Some((1, 200..401)));
    }

    #[test]
    fn the_time_that_a_job_takes_is_not_a_gap() {
        let gaps = begun(1);
        gaps.serve(0, 0, 200, 201);
        gaps.extend_service(0, 500);
        gaps.serve(0, 0, 200, 502);
        assert_eq!(gaps.longest(900), Some((0, 500..502)));
    }

    #[test]
    fn a_group_that_is_never_served_again_has_a_gap_until_the_end() {
        let gaps = begun(2);
        gaps.want(1, 200);
        gaps.serve(0, 1, 200, 201);
        assert_eq!(gaps.longest(900), Some((1, 200..900)));
    }
}

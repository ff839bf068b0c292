//! Decides which queues get a [home](queen_model::homes), and which of their groups are split among all brokers.
//!
//! A queue gets one when this broker's clients use it and another broker writes it too, and keeps it while several brokers use it. So a queue
//! with clients at one broker costs no hop. The home splits a group that pops many partitions quickly, because one store thread
//! would limit it. Brokers tell each other of both. That is a hint: those who disagree only cause conflicts.

use std::collections::HashMap;

use queen_contracts::homes::Routes;
use queen_model::request::Popped;
use queen_wire::mesh::SharedQueue;

/// Two brokers share a queue if they use it within this time.
const OVERLAP_US: u64 = 10_000_000;
/// A queue keeps its home for this long after the last notice. After a third of that, requests of two brokers cause a new one.
const HOME_US: u64 = 30_000_000;
/// Hints do not count for this long afterwards, because they may be of the home's last writes.
const QUIET_US: u64 = 2_000_000;
/// The most queues with a home, split groups, and queues whose last use is remembered.
const QUEUES_MAX: usize = 16 * 1024;
const SPLITS_MAX: usize = 64;
const USES_MAX: usize = 4096;
/// A broker that has changed a queue serves it for this long itself, while the home hears of the change.
const CHANGE_US: u64 = 200_000;

/// A home counts a group's pops for this long, and then decides.
const WINDOW_US: u64 = 250_000;
/// A split lasts this long after the last notice.
const SPLIT_US: u64 = 4 * WINDOW_US;
/// A group is split from this many pops a second in about this many partitions, and stays so down to half of both.
const SPLIT_POPS_PER_S: u64 = 1000;
const SPLIT_PARTITIONS: u32 = 32;
/// Its pops must wait less than this on average, because idle ones would go from share to share.
const SPLIT_WAIT_US: u64 = 50_000;
/// After a split has ended, the group stays whole for this long. Each change costs a read for each partition.
const WHOLE_US: u64 = 2_000_000;

#[derive(Default)]
pub(super) struct SharedQueues {
    /// By key, modulo their number. A collision only forgets a use.
    uses: Vec<Use>,
    /// Until when each queue has a home, with the first broker of its last request.
    homes: HashMap<u64, (u64, Option<u64>)>,
    /// Until when each group is split.
    splits: HashMap<(u64, u64), u64>,
    /// The queues that were just changed here, and until when that counts.
    changed: HashMap<u64, u64>,
    windows: HashMap<(u64, u64), Window>,
    /// When to look for what has expired.
    due_us: Option<u64>,
    notices: Vec<SharedQueue>,
    has_changed: bool,
}

/// Until when a queue counts as used here, and by another broker.
#[derive(Clone, Copy, Default)]
struct Use {
    queue: u64,
    own_us: u64,
    other_us: u64,
    /// Until when hints do not count.
    quiet_us: u64,
}

/// The recent pops of a group at its queue's home.
#[derive(Default)]
struct Window {
    since_us: u64,
    answered: u64,
    waited_us: u64,
    /// Those with messages, and a bit for each of their partitions.
    served: u64,
    partitions: u128,
}

impl SharedQueues {
    /// Notes a push or a pop that a home could serve. `origin` tells its first broker from others.
    pub(super) fn note_request(&mut self, queue: u64, origin: u64, now_us: u64) {
        let Some((until_us, last)) = self.homes.get_mut(&queue) else {
            return self.note_use(queue, now_us, |used| &mut used.own_us);
        };
        if last.replace(origin).is_some_and(|last| last != origin) && *until_us <= now_us + HOME_US * 2 / 3 {
            self.announce(SharedQueue { queue, group: None, is_split: false }, now_us);
        }
    }

    /// Notes that another broker has written a queue.
    pub(super) fn note_hint(&mut self, queue: u64, now_us: u64) {
        if !self.homes.contains_key(&queue) {
            self.note_use(queue, now_us, |used| &mut used.other_us);
        }
    }

    fn note_use(&mut self, queue: u64, now_us: u64, side: fn(&mut Use) -> &mut u64) {
        self.uses.resize(USES_MAX, Use::default());
        let used = &mut self.uses[queue as usize % USES_MAX];
        if used.queue != queue {
            *used = Use { queue, ..Use::default() };
        }
        if now_us < used.quiet_us {
            return;
        }
        *side(used) = now_us + OVERLAP_US;
        if used.own_us.min(used.other_us) > now_us && self.homes.len() < QUEUES_MAX {
            self.announce(SharedQueue { queue, group: None, is_split: false }, now_us);
        }
    }

    /// Notes that a client of this broker has changed or deleted a queue.
    pub(super) fn note_change(&mut self, queue: u64, now_us: u64) {
        if self.homes.contains_key(&queue) {
            self.has_changed |= self.changed.insert(queue, now_us + CHANGE_US).is_none();
            self.look_by(now_us + CHANGE_US);
        }
    }

    /// Counts a pop that this broker has answered as its queue's home. It was limited to one of `shares` parts.
    pub(super) fn note_pop(&mut self, key: (u64, u64), shares: u8, popped: &Popped, waited_us: u64, now_us: u64) {
        if self.windows.len() >= QUEUES_MAX {
            return;
        }
        self.look_by(now_us + SPLIT_US);
        let window = self.windows.entry(key).or_insert(Window { since_us: now_us, ..Window::default() });
        let Some(lasted_us) = now_us.checked_sub(window.since_us) else { return };
        (window.answered, window.waited_us) = (window.answered + 1, window.waited_us + waited_us);
        window.served += u64::from(!popped.runs.is_empty());
        popped.runs.iter().for_each(|run| window.partitions |= 1 << (run.number % u64::from(u128::BITS)));
        if lasted_us < WINDOW_US {
            return;
        }
        let was_split = self.splits.contains_key(&key);
        let factor = u32::from(shares) * if was_split { 2 } else { 1 };
        let is_split = u64::from(factor) * window.served * 1_000_000 >= SPLIT_POPS_PER_S * lasted_us
            && factor * window.partitions.count_ones() >= SPLIT_PARTITIONS
            && window.waited_us <= window.answered * SPLIT_WAIT_US;
        *window = Window { since_us: now_us + if was_split && !is_split { WHOLE_US } else { 0 }, ..Window::default() };
        if was_split || is_split {
            self.announce(SharedQueue { queue: key.0, group: Some(key.1), is_split }, now_us);
        }
    }

    fn announce(&mut self, notice: SharedQueue, now_us: u64) {
        self.notices.push(notice);
        self.apply(notice, now_us);
    }

    /// Applies a notice of any broker.
    pub(super) fn apply(&mut self, SharedQueue { queue, group, is_split }: SharedQueue, now_us: u64) {
        if self.homes.len() < QUEUES_MAX || self.homes.contains_key(&queue) {
            self.has_changed |= !self.homes.contains_key(&queue);
            self.homes.entry(queue).or_default().0 = now_us + HOME_US;
            self.look_by(now_us + HOME_US);
        }
        let Some(key) = group.map(|group| (queue, group)) else { return };
        if !is_split {
            self.has_changed |= self.splits.remove(&key).is_some();
        } else if self.splits.len() < SPLITS_MAX || self.splits.contains_key(&key) {
            self.has_changed |= self.splits.insert(key, now_us + SPLIT_US).is_none();
            self.look_by(now_us + SPLIT_US);
        }
    }

    fn look_by(&mut self, at_us: u64) {
        self.due_us = Some(self.due_us.map_or(at_us, |due_us| due_us.min(at_us)));
    }

    /// Forgets what has expired. Returns when to call it again.
    pub(super) fn expire(&mut self, now_us: u64) -> Option<u64> {
        if self.due_us.take_if(|due_us| *due_us <= now_us).is_some() {
            queen_coop::spend_bytes(64 * (self.homes.len() + self.windows.len()));
            let before = self.homes.len() + self.splits.len() + self.changed.len();
            self.uses.resize(USES_MAX, Use::default());
            for (queue, _) in self.homes.extract_if(|_, (until_us, _)| *until_us <= now_us) {
                self.uses[queue as usize % USES_MAX] = Use { queue, quiet_us: now_us + QUIET_US, ..Use::default() };
            }
            self.splits.retain(|_, until_us| *until_us > now_us);
            self.changed.retain(|_, until_us| *until_us > now_us);
            self.windows.retain(|_, window| window.since_us + SPLIT_US > now_us);
            self.has_changed |= self.homes.len() + self.splits.len() + self.changed.len() < before;
            let first_us = self
                .homes
                .values()
                .map(|(until_us, _)| until_us)
                .chain(self.splits.values())
                .chain(self.changed.values())
                .min();
            self.due_us = first_us.map(|&first_us| first_us.max(now_us + CHANGE_US));
        }
        self.due_us
    }

    /// What to tell the other brokers.
    pub(super) fn take_notices(&mut self) -> Vec<SharedQueue> {
        std::mem::take(&mut self.notices)
    }

    /// Whether the [routes](Self::routes) have changed since the last call.
    pub(super) fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// The queues and groups, without the rest.
    pub(super) fn routes(&self) -> Routes {
        queen_coop::spend_bytes(64 * self.homes.len());
        let queues = self.homes.keys().copied().filter(|queue| !self.changed.contains_key(queue)).collect();
        Routes { queues, splits: self.splits.keys().copied().collect(), ..Routes::default() }
    }
}

#[cfg(test)]
mod tests {
    use queen_model::request::Run;

    use super::*;

    const GROUP: (u64, u64) = (7, 8);

    /// Pops for a second from `from_us` on, and returns whether the group is split then.
    fn splits(queues: &mut SharedQueues, from_us: u64, pops: u64, partitions: u64, waited_us: u64) -> bool {
        for pop in 0..=pops {
            let (queue, partition, partition_id, failures, slices) = Default::default();
            let (number, redelivered_below, retried, plain_payloads) = (pop % partitions, 0, None, false);
            let run = Run {
                queue,
                partition,
                partition_id,
                number,
                redelivered_below,
                failures,
                retried,
                plain_payloads,
                slices,
            };
            let now_us = from_us + pop * 1_000_000 / pops;
            queues.note_pop(GROUP, 1, &Popped { runs: vec![run], ..Popped::default() }, waited_us, now_us);
            queues.expire(now_us);
        }
        queues.routes().splits == [GROUP]
    }

    #[test]
    fn a_queue_has_a_home_from_its_use_at_two_brokers_until_one_is_left() {
        let mut queues = SharedQueues::default();
        queues.note_request(1, 0, 0);
        queues.note_hint(2, 0);
        queues.note_hint(1, OVERLAP_US);
        assert!(!queues.take_change());
        queues.note_request(1, 0, OVERLAP_US);
        assert_eq!((queues.take_change(), queues.take_notices().len()), (true, 1));
        for (origin, now_us) in [(0, HOME_US), (5, HOME_US), (5, 2 * HOME_US - CHANGE_US)] {
            queues.note_request(1, origin, now_us);
        }
        for (now_us, has_home) in [(2 * HOME_US - CHANGE_US, true), (2 * HOME_US, false)] {
            queues.expire(now_us);
            assert_eq!(queues.routes().queues.contains(&1), has_home);
        }
    }

    #[test]
    fn a_queue_that_was_just_changed_is_served_here() {
        let mut queues = SharedQueues::default();
        queues.apply(SharedQueue { queue: 1, group: None, is_split: false }, 0);
        queues.note_change(1, 0);
        assert!(queues.routes().queues.is_empty());
        assert_eq!(queues.expire(CHANGE_US), Some(HOME_US));
        assert!(queues.routes().queues.contains(&1));
    }

    #[test]
    fn only_a_group_that_is_fast_wide_and_busy_is_split() {
        for (pops, partitions, waited_us, is_split) in
            [(1100, 32, 0, true), (900, 32, 0, false), (1100, 31, 0, false), (1100, 32, SPLIT_WAIT_US + 1, false)]
        {
            assert_eq!(splits(&mut SharedQueues::default(), 0, pops, partitions, waited_us), is_split);
        }
    }

    #[test]
    fn a_split_outlasts_a_dip_and_does_not_return_at_once() {
        let mut queues = SharedQueues::default();
        let seconds = [1100, 600, 400, 1100, 1100, 1100].into_iter().zip(0..);
        let found = Vec::from_iter(seconds.map(|(pops, second)| splits(&mut queues, second * 1_000_000, pops, 32, 0)));
        assert_eq!([found[0], found[1], found[2], found[3], found[5]], [true, true, false, false, true]);
    }
}

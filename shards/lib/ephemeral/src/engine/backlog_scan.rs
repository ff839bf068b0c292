//! Finds the queues with the oldest messages and counts what waits in them, in steps of bounded length.
//!
//! A scan first ranks queues, which allocates nothing, and then counts the leading ones with their groups. It looks at
//! all queues, or only at those that led before and those that have been filled since.

use std::{collections::BinaryHeap, iter::Chain, ops::Range, vec};

use queen_ids::TenantId;

use super::Engine;
use crate::Millis;
use crate::leases::Leases;
use crate::partition::{Partition, PushTime};
use crate::slab::NONE;

/// The size of [`FilledQueues`].
const FILLED_PLACES: usize = 1024;

/// The queues that were empty and got a message. Each has one place here, so noting it is a single store, and a busy
/// queue cannot crowd out the others. One that loses its place is found by the next scan of all queues.
pub(super) struct FilledQueues(Box<[u32; FILLED_PLACES]>);

impl FilledQueues {
    pub(super) fn new() -> Self {
        Self(Box::new([NONE; FILLED_PLACES]))
    }

    pub(super) fn note(&mut self, queue: u32) {
        self.0[queue as usize % FILLED_PLACES] = queue;
    }

    fn take(&mut self) -> Vec<u32> {
        let filled = self.0.iter().copied().filter(|&queue| queue != NONE).collect();
        self.0.fill(NONE);
        filled
    }
}

/// Messages that are still to be consumed, including leased ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// Their number.
    pub messages: u64,
    oldest: PushTime,
}

impl Waiting {
    const NOTHING: Self = Self { messages: 0, oldest: PushTime::NEVER };

    /// The age of the oldest one.
    pub fn oldest_age_ms(&self, now_ms: Millis) -> Option<u64> {
        (self.oldest != PushTime::NEVER).then(|| self.oldest.age_ms(now_ms))
    }

    fn add(&mut self, messages: u64, oldest: Option<PushTime>) {
        self.messages += messages;
        self.oldest = self.oldest.min(oldest.unwrap_or(PushTime::NEVER));
    }
}

/// A queue that a scan has counted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CountedQueue {
    /// Its tenant.
    pub tenant: TenantId,
    /// Its name.
    pub name: String,
    /// What waits for any group.
    pub waiting: Waiting,
    /// The groups that are furthest behind, and what waits for each.
    pub groups: Vec<(String, Waiting)>,
    slot: u32,
}

/// A scan that is under way, or its result.
pub struct BacklogScan {
    leaders_max: usize,
    unranked: Chain<Range<u32>, vec::IntoIter<u32>>,
    /// The leading queues without groups, and those with. Otherwise queues that nobody reads could hide every group.
    leaders: [BinaryHeap<(PushTime, u32)>; 2],
    /// A queue in which the last call has run out of steps.
    unfinished: Option<Tally>,
    counted: Vec<CountedQueue>,
}

/// What was found in the partitions of a queue below `place`.
struct Tally {
    slot: u32,
    place: u32,
    waiting: Waiting,
    /// By the slots of the groups. `None` while the queue is only ranked.
    groups: Option<Vec<Waiting>>,
}

impl BacklogScan {
    fn new(range: Range<u32>, slots: Vec<u32>, leaders_max: usize) -> Self {
        Self {
            leaders_max,
            unranked: range.chain(slots),
            leaders: Default::default(),
            unfinished: None,
            counted: Vec::new(),
        }
    }

    /// The leading queues in no order, once [`Engine::continue_backlog_scan`] has returned true.
    pub fn into_queues(self) -> Vec<CountedQueue> {
        self.counted
    }

    fn next_tally(&mut self) -> Option<Tally> {
        let tally = |slot, groups| Tally { slot, place: 0, waiting: Waiting::NOTHING, groups };
        self.unfinished.take().or_else(|| Some(tally(self.unranked.next()?, None))).or_else(|| {
            let (_, slot) = self.leaders.iter_mut().find_map(BinaryHeap::pop)?;
            Some(tally(slot, Some(Vec::new())))
        })
    }

    fn rank(&mut self, tally: &Tally, has_groups: bool) {
        let (leaders, rank) = (&mut self.leaders[usize::from(has_groups)], (tally.waiting.oldest, tally.slot));
        if leaders.len() < self.leaders_max {
            leaders.push(rank);
        } else if let Some(mut last) = leaders.peek_mut().filter(|last| rank < **last) {
            *last = rank;
        }
    }
}

impl Engine {
    /// Begins a scan of all queues. It finds up to `leaders_max` with groups, and as many without.
    pub fn begin_backlog_scan(&mut self, leaders_max: usize) -> BacklogScan {
        self.filled.take();
        BacklogScan::new(0..self.queues.slots(), Vec::new(), leaders_max)
    }

    /// Begins a scan of the queues that the last one has found, and of those that were empty and got a message since.
    pub fn begin_recount(&mut self, last: &[CountedQueue], leaders_max: usize) -> BacklogScan {
        let mut slots = self.filled.take();
        slots.extend(last.iter().map(|queue| queue.slot));
        slots.sort_unstable();
        slots.dedup();
        BacklogScan::new(0..0, slots, leaders_max)
    }

    /// Looks at about `steps` queues, partitions and cursors. Returns whether the scan is complete. Queues may change
    /// between two calls: one that does may be counted as it was before, afterwards or in between.
    pub fn continue_backlog_scan(&mut self, scan: &mut BacklogScan, mut steps: usize) -> bool {
        while steps > 0 {
            let Some(mut tally) = scan.next_tally() else { return true };
            if !self.add_partitions(&mut tally, &mut steps) {
                scan.unfinished = Some(tally);
                break;
            }
            let groups = self.queues.get(tally.slot).map(|queue| usize::from(queue.group_count));
            steps = steps.saturating_sub(1);
            match groups {
                None => {}
                Some(groups) if tally.groups.is_none() => scan.rank(&tally, groups > 0),
                Some(groups) => {
                    steps = steps.saturating_sub(groups);
                    scan.counted.push(self.with_names(tally, scan.leaders_max));
                }
            }
        }
        false
    }

    /// Adds partitions to a tally while there are steps left. Returns whether it has all.
    fn add_partitions(&mut self, tally: &mut Tally, steps: &mut usize) -> bool {
        let Some(queue) = self.queues.get_mut(tally.slot) else { return true };
        let Some(contents) = queue.contents.as_mut().filter(|contents| contents.depth > 0) else { return true };
        while tally.place < contents.place_limit() {
            if *steps == 0 {
                return false;
            }
            *steps -= 1;
            let place = tally.place;
            tally.place += 1;
            if contents.get(place).is_none() {
                continue;
            }
            let partition = contents.partition_mut(place);
            let oldest = partition.oldest(queue.group_count).map(|at| partition.ring[at].pushed_at);
            tally.waiting.add(partition.depth, oldest);
            let Some(groups) = &mut tally.groups else { continue };
            *steps = steps.saturating_sub(queue.groups.len());
            groups.resize(queue.groups.len(), Waiting::NOTHING);
            for (group, waiting) in groups.iter_mut().enumerate().filter(|(group, _)| queue.groups[*group].is_some()) {
                waiting.add(partition.pending(group as u16), oldest_pending(partition, group as u16, &self.leases));
            }
        }
        true
    }

    fn with_names(&self, tally: Tally, groups_max: usize) -> CountedQueue {
        let (queue, tallied) = (&self.queues[tally.slot], tally.groups.unwrap_or_default());
        let waiting_for = |group: u16| tallied.get(usize::from(group)).copied().unwrap_or(Waiting::NOTHING);
        let mut groups: Vec<u16> = queue.group_slots().collect();
        groups.sort_by_key(|&group| waiting_for(group).oldest);
        let named = groups.into_iter().take(groups_max);
        CountedQueue {
            tenant: self.tenants.id(queue.tenant),
            name: queue.name().to_owned(),
            waiting: tally.waiting,
            groups: named.map(|group| (queue.group(group).name().to_owned(), waiting_for(group))).collect(),
            slot: tally.slot,
        }
    }
}

/// When the group's next message was pushed, or the one that it has leased for longest, if that is earlier.
fn oldest_pending(partition: &Partition, group: u16, leases: &Leases) -> Option<PushTime> {
    let leased = partition.cursor(group).and_then(|cursor| leases.first(cursor)).map(|lease| lease.sequence);
    let first = partition.head(group).into_iter().chain(leased).min()?;
    partition.find(first).map(|at| partition.ring[at].pushed_at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Delivery, EngineConfig, Pop, Sink, WaiterId, engine::tests::config};

    struct Discard;

    impl Sink for Discard {
        fn deliver(&mut self, _: WaiterId, _: Delivery<'_>) {}

        fn reply(&mut self, _: WaiterId, _: Option<&[u8]>) {}
    }

    fn engine() -> Engine {
        Engine::new(EngineConfig { max_partitions_per_queue: 200, queue_max_length: 200, ..config() })
    }

    fn push(engine: &mut Engine, now_ms: Millis, queue: &str, partition: &str) {
        engine.push(now_ms, TenantId::DEFAULT, queue, partition, [&b"1"[..]].into_iter(), &mut Discard).unwrap();
    }

    fn lease(engine: &mut Engine, now_ms: Millis, queue: &str, group: &str) {
        let (tenant, group) = (TenantId::DEFAULT, Some(group));
        let pop = Pop { tenant, queue, partition: None, group, batch: 1, bytes_max: None, auto_ack: false, wait_ms: 0 };
        engine.pop(now_ms, &pop, WaiterId(1), &mut Discard).unwrap();
    }

    /// The queues by name, and the number of calls that it took.
    fn finish(engine: &mut Engine, mut scan: BacklogScan) -> (Vec<CountedQueue>, usize) {
        let calls = (1..).find(|_| engine.continue_backlog_scan(&mut scan, 10)).unwrap();
        let mut queues = scan.into_queues();
        queues.sort_by(|one, other| one.name.cmp(&other.name));
        (queues, calls)
    }

    fn names(queues: &[CountedQueue]) -> Vec<&str> {
        queues.iter().map(|queue| &*queue.name).collect()
    }

    #[test]
    fn the_oldest_queues_are_found_and_do_not_hide_those_with_groups() {
        let mut engine = engine();
        (0..50).for_each(|n| push(&mut engine, n, &format!("q{n}"), "p"));
        lease(&mut engine, 50, "q40", "billing");
        let scan = engine.begin_backlog_scan(2);
        let (queues, _) = finish(&mut engine, scan);
        assert_eq!(names(&queues), ["q0", "q1", "q40"]);
        let (group, waiting) = &queues[2].groups[0];
        assert_eq!((&**group, waiting.messages, waiting.oldest_age_ms(100)), ("billing", 1, Some(60)));
    }

    #[test]
    fn a_queue_with_many_partitions_takes_many_calls() {
        let mut engine = engine();
        (0..200).for_each(|n| push(&mut engine, n, "wide", &n.to_string()));
        let scan = engine.begin_backlog_scan(2);
        let (queues, calls) = finish(&mut engine, scan);
        assert_eq!((queues[0].waiting.messages, queues[0].waiting.oldest_age_ms(300)), (200, Some(300)));
        assert!(calls >= 40, "{calls}");
    }

    #[test]
    fn a_recount_finds_a_filled_queue_without_looking_at_all() {
        let mut engine = engine();
        (0..500).for_each(|n| lease(&mut engine, 0, &format!("q{n}"), "g"));
        let scan = engine.begin_backlog_scan(2);
        let (before, _) = finish(&mut engine, scan);
        push(&mut engine, 1, "q333", "p");
        let scan = engine.begin_recount(&before, 2);
        let (after, calls) = finish(&mut engine, scan);
        assert_eq!((names(&before), names(&after)), (vec!["q0", "q1"], vec!["q0", "q333"]));
        assert!(calls <= 2, "{calls}");
    }
}

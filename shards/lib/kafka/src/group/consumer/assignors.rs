//! The two assignors, which compute the members' targets.

use std::collections::{BTreeMap, BTreeSet};

use hashbrown::HashMap;
use queen_wire::kafka::{ErrorCode, Uuid};

use super::{
    Subscription,
    partitions::{Partition, Partitions, count_comparison},
    subscriptions::Subscriptions,
};
use crate::{KafkaError, count_partition};

/// How often `uniform` goes over all topics to move partitions. Once is enough if all members subscribe to the same.
const BALANCING_ROUNDS_MAX: usize = 32;

/// A way to share partitions, as members name it in `group.remote.assignor`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Assignor {
    /// Spreads all partitions evenly, and moves as few as it can.
    #[default]
    Uniform,
    /// Gives each subscriber a range of each topic. Topics with equal widths and subscribers are shared alike, for joins.
    Range,
}

/// A member, as an assignor sees it.
pub(super) struct Candidate<'a> {
    /// What stays the same when its process restarts, if anything does.
    pub name: &'a str,
    pub subscription: &'a Subscription,
    pub previous: &'a Partitions,
}

/// Topics that have the same subscribers.
struct Pool {
    /// Ids and widths.
    topics: Vec<(Uuid, u32)>,
    /// Places among the candidates, in order.
    members: Vec<usize>,
    /// What each of these has got of the pool.
    shares: Vec<Vec<Partition>>,
}

impl Assignor {
    /// Its name in requests and responses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    pub(super) fn named(name: &str) -> Result<Self, KafkaError> {
        [Self::Uniform, Self::Range].into_iter().find(|assignor| assignor.name() == name).ok_or_else(|| {
            let message = format_args!("group.remote.assignor may be uniform or range, but is {name:?}");
            KafkaError::new(ErrorCode::UNSUPPORTED_ASSIGNOR, message)
        })
    }

    /// The target of each candidate. Of those with equally many partitions, earlier ones get a free one first.
    pub(super) fn assign(self, candidates: &[Candidate<'_>], subscriptions: &Subscriptions) -> Vec<Partitions> {
        let mut pools = pools(candidates, subscriptions);
        match self {
            Self::Uniform => assign_uniformly(candidates, &mut pools),
            Self::Range => pools.iter_mut().for_each(|pool| pool.assign_ranges(candidates)),
        }
        let mut targets = vec![Vec::new(); candidates.len()];
        for (member, share) in pools.into_iter().flat_map(|pool| pool.members.into_iter().zip(pool.shares)) {
            targets[member].extend(share);
        }
        targets.into_iter().map(Partitions::from_iter).collect()
    }
}

/// The pools, beginning with those that have the fewest subscribers.
fn pools(candidates: &[Candidate<'_>], subscriptions: &Subscriptions) -> Vec<Pool> {
    let mut subscribers = BTreeMap::<&Subscription, Vec<usize>>::new();
    for (place, candidate) in candidates.iter().enumerate() {
        subscribers.entry(candidate.subscription).or_default().push(place);
    }
    // Two subscriptions may have seen a topic before and after it grew.
    let mut topics = BTreeMap::<Uuid, (u32, BTreeSet<usize>)>::new();
    let mut members_of = Vec::new();
    for (number, (subscription, entry)) in subscriptions.iter().enumerate() {
        members_of.push(&subscribers[&**subscription]);
        for topic in &entry.topics {
            count_partition();
            let (width, numbers) = topics.entry(topic.id).or_default();
            *width = topic.width.max(*width);
            numbers.insert(number);
        }
    }
    let mut pooled = BTreeMap::<BTreeSet<usize>, Vec<(Uuid, u32)>>::new();
    for (id, (width, numbers)) in topics {
        pooled.entry(numbers).or_default().push((id, width));
    }
    let mut pools = Vec::from_iter(pooled.into_iter().map(|(numbers, topics)| {
        let mut members = Vec::from_iter(numbers.into_iter().flat_map(|number| members_of[number]).copied());
        members.sort_unstable();
        Pool { topics, shares: vec![Vec::new(); members.len()], members }
    }));
    pools.sort_by_key(|pool| pool.members.len());
    pools
}

/// Members keep what they had, the rest goes to those with the fewest partitions, and then partitions move until none could
/// go to a subscriber that has two fewer than its owner.
fn assign_uniformly(candidates: &[Candidate<'_>], pools: &mut [Pool]) {
    let mut loads = vec![0; candidates.len()];
    // The pool of each topic, and which of its partitions are kept.
    let mut topics = HashMap::new();
    for (number, pool) in pools.iter().enumerate() {
        topics.extend(pool.topics.iter().map(|&(id, width)| (id, (number, vec![false; width as usize]))));
    }
    for (member, candidate) in candidates.iter().enumerate() {
        for partition in candidate.previous.iter() {
            if let Some((number, kept)) = topics.get_mut(&partition.topic)
                && let Some(is_kept @ false) = kept.get_mut(partition.index as usize)
                && let Ok(place) = pools[*number].members.binary_search(&member)
            {
                *is_kept = true;
                pools[*number].shares[place].push(*partition);
                loads[member] += 1;
            }
        }
    }
    for pool in pools.iter_mut() {
        let all = pool.topics.iter().flat_map(|&(topic, width)| {
            (0..width as i32).inspect(|_| count_partition()).map(move |index| Partition { topic, index })
        });
        let free = Vec::from_iter(all.filter(|partition| !topics[&partition.topic].1[partition.index as usize]));
        pool.hand_out(free, &mut loads);
    }
    for _ in 0..BALANCING_ROUNDS_MAX {
        if pools.iter_mut().map(|pool| pool.balance(&mut loads)).sum::<usize>() == 0 {
            break;
        }
    }
}

impl Pool {
    /// The members' loads, each with its place in the pool.
    fn by_load(&self, loads: &[usize]) -> BTreeSet<(usize, usize)> {
        self.members.iter().enumerate().map(|(place, &member)| (loads[member], place)).collect()
    }

    fn hand_out(&mut self, free: Vec<Partition>, loads: &mut [usize]) {
        let mut by_load = self.by_load(loads);
        for partition in free {
            count_partition();
            let (load, place) = by_load.pop_first().expect("a pool has a subscriber");
            self.shares[place].push(partition);
            loads[self.members[place]] += 1;
            by_load.insert((load + 1, place));
        }
        // A member gives up its highest indexes first, so that those that it loses are of all its topics.
        for share in &mut self.shares {
            share.sort_unstable_by_key(|partition| {
                count_comparison();
                (partition.index, partition.topic)
            });
        }
    }

    /// Moves partitions from the members with the most to those with the fewest. Returns how many.
    fn balance(&mut self, loads: &mut [usize]) -> usize {
        let (mut by_load, mut moves) = (self.by_load(loads), 0);
        while let (Some(&(least, to)), Some(&(most, from))) = (by_load.first(), by_load.last())
            && most >= least + 2
        {
            count_partition();
            by_load.pop_last();
            // Its load may be all from other pools.
            let Some(partition) = self.shares[from].pop() else { continue };
            self.shares[to].push(partition);
            by_load.pop_first();
            by_load.extend([(least + 1, to), (most - 1, from)]);
            loads[self.members[to]] += 1;
            loads[self.members[from]] -= 1;
            moves += 1;
        }
        moves
    }

    fn assign_ranges(&mut self, candidates: &[Candidate<'_>]) {
        let mut places = Vec::from_iter(0..self.members.len());
        places.sort_by_key(|&place| candidates[self.members[place]].name);
        for &(topic, width) in &self.topics {
            let (quota, extra) = (width as usize / places.len(), width as usize % places.len());
            let mut partitions =
                (0..width as i32).inspect(|_| count_partition()).map(|index| Partition { topic, index });
            for (rank, &place) in places.iter().enumerate().take(width as usize) {
                self.shares[place].extend(partitions.by_ref().take(quota + usize::from(rank < extra)));
            }
        }
    }
}

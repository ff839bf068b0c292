//! Chooses the partitions for a claim that names topics. Like a pop of a whole queue, it takes them from the group's
//! [candidates](crate::groups::group), so those without records cost nothing.

use std::mem;

use queen_model::kafka::{
    request::{PartitionKey, TopicPartition},
    share::TopicClaim,
};

use super::{ShareOp, WAITS_MAX, claim::Search};
use crate::{GroupSlot, OpKey, PartitionSlot, Resolution, features::Core, groups::Scan, meter::tick};

/// A claim looks at so many candidates at a time, or at one for each record that it wants.
const CANDIDATES_MIN: u32 = 16;

/// It passes at most this many entries between its first candidate and its last.
const ENTRIES_MAX: usize = 1024;

impl ShareOp {
    pub(super) fn candidates_max(&self) -> usize {
        if self.request.topics.is_empty() {
            0
        } else {
            self.request.records_max.clamp(CANDIDATES_MIN, WAITS_MAX) as usize
        }
    }

    /// Searches candidates until it has found something, or has to wait. It keeps them as its claims while it waits.
    pub(super) fn search_topics(&mut self, core: &mut Core, key: OpKey) -> Search {
        let waits_before = core.ops[key].waits();
        let is_waiting = |core: &Core| core.ops[key].waits() > waits_before;
        let mut groups = Vec::new();
        for TopicClaim { first, .. } in &self.request.topics {
            match self.registered_group(core, key, first) {
                Resolution::Found(group) => {
                    // This reads the topic's indexes.
                    core.resolve_unwritten_index(key, core.groups[group].queue, first.key.index);
                    core.groups[group].scan.get_or_insert_with(Scan::new);
                    groups.push(group);
                }
                Resolution::Pending => {}
                Resolution::Absent => {
                    self.request.claims = vec![first.clone()];
                    return self.search_partitions(core, key);
                }
            }
        }
        if groups.len() < self.request.topics.len() || is_waiting(core) || self.await_due_page(core, key, &groups) {
            return Search::default();
        }
        let (mut is_first, mut is_withheld) = (true, false);
        loop {
            let search = self.search_partitions(core, key);
            if search.has_found_any() || is_waiting(core) {
                return search;
            }
            is_withheld |= !is_first && search.cursors.iter().all(|&(group, at)| core.groups[group].is_ready(at));
            self.request.claims = self.candidates(core, &groups, mem::take(&mut is_first));
            if is_withheld || self.request.claims.is_empty() {
                break;
            }
        }
        self.request.claims.clear();
        if let Some(&group) = groups.iter().find(|&&group| core.groups[group].has_unread()) {
            core.read_page(key, group);
        }
        let moving = core.moving.find(&groups);
        Search::without_records(groups, moving, is_withheld)
    }

    /// Reads more candidates, once, if those of the last page have had their turn. Returns whether it waits for them.
    fn await_due_page(&mut self, core: &mut Core, key: OpKey, groups: &[GroupSlot]) -> bool {
        let is_due = |scan: &Scan| scan.turns == 0 && scan.unread.any();
        let due = groups.iter().find(|&&group| core.groups[group].scan.as_ref().is_some_and(is_due));
        due.filter(|_| !mem::replace(&mut self.has_read_page, true)).map(|&group| core.read_page(key, group)).is_some()
    }

    /// Those of the ready partitions whose turn it is. With `joins`, cursors with an open write follow them.
    fn candidates(&self, core: &mut Core, groups: &[GroupSlot], joins: bool) -> Vec<TopicPartition> {
        let mut claims = Vec::new();
        for (topic, &group) in self.request.topics.iter().zip(groups) {
            let room = self.candidates_max() - claims.len();
            if room == 0 {
                break;
            }
            let first = next_ready(core, group, topic);
            let (ready, open) =
                (&core.groups[group].ready, if joins { core.commits.shared_of(group) } else { Vec::new() });
            let others = ready.iter().take(first.map_or(0, |_| ENTRIES_MAX.min(ready.len() - 1))).copied();
            let slots = first.into_iter().chain(others.filter(|&at| core.groups[group].is_ready(at))).chain(open);
            claims.extend(
                slots.filter_map(|at| own_index(core, topic, at)).take(room).map(|index| TopicPartition {
                    key: PartitionKey { index, ..topic.first.key },
                    ..topic.first.clone()
                }),
            );
        }
        claims
    }
}

/// The index of a partition, if the claim has it. In a cluster, members fetch the others at other brokers.
fn own_index(core: &Core, topic: &TopicClaim, partition: PartitionSlot) -> Option<u32> {
    tick();
    core.topics.index_of(&core.cache[partition]).filter(|&index| topic.indexes.has(index))
}

/// Turns a group's ready partitions until one of the claim's has gone to the back, and returns that one.
fn next_ready(core: &mut Core, slot: GroupSlot, topic: &TopicClaim) -> Option<PartitionSlot> {
    if core.groups[slot].none_ready_for == Some(topic.indexes.digest()) {
        return None;
    }
    for _ in 0..core.groups[slot].ready.len() {
        let group = &mut core.groups[slot];
        group.tidy();
        let Some(&first) = group.ready.front() else { break };
        group.ready.rotate_left(1);
        group.scan.iter_mut().for_each(|scan| scan.turns = scan.turns.saturating_sub(1));
        if own_index(core, topic, first).is_some() {
            return Some(first);
        }
    }
    core.groups[slot].none_ready_for = Some(topic.indexes.digest());
    None
}

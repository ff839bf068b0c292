//! Evicts idle rows by the clock algorithm: a hand goes round each table, and takes the rows that were not used since it
//! last came by.
//!
//! All that is evicted can be read from the store again. A group adds a candidate that it loses to its
//! [unread](crate::groups::unread) partitions. These rows stay:
//!
//! - those that a running operation uses, that a commit writes, that a load is about, or that a pop or a fetch waits on;
//! - those that have changed since a read began, which may bring an older row;
//! - partitions with an open transaction, which only the cache watches for being abandoned.
//!
//! Leased partitions stay for some more rounds. They cannot stay for good, because a client may lease any number.

use std::collections::VecDeque;

use queen_model::{id::PartitionId, store::JobId};

use super::{CURSOR_BYTES, PARTITION_BYTES, Total};
use crate::{
    Core, Feature, OpKey,
    meter::HashSet,
    ops::Awaited,
    rows::{EvictionState, GroupSlot, PartitionSlot, QueueSlot},
};

/// A pass frees this part of the room, up to this size, so that the next one is not due at once.
const SLACK_PARTS: usize = 16;
const SLACK_BYTES_MAX: usize = 512 * 1024;

/// While the rows do not grow, passes are this far apart: they may find nothing that can go.
const PAUSE_US: u64 = 10_000;

/// A pass evicts, or finds in use, this many rows of a table, and this many more for each that was added since the last.
const STEPS_MIN: usize = 512;
const STEPS_PER_ROW: usize = 8;

/// The rounds that a leased partition stays longer.
const LEASE_ROUNDS: u8 = 3;

/// The hands, and when they last moved.
#[derive(Debug, Default)]
pub(super) struct Clock {
    partitions: usize,
    groups: usize,
    queues: usize,
    passed_us: u64,
}

/// What the store is reading.
struct Reads {
    /// Rows that were changed after this job started have to stay.
    oldest: JobId,
    partitions: HashSet<PartitionId>,
}

/// Another broker may end a lease early, and a refresh only tells that of cached cursors. So an evicted one is read again
/// after this time.
const LEASED_CHECK_US: i64 = 5_000_000;

/// What a hand finds in a slot.
enum Visit {
    /// Nothing, or a row that was used lately.
    Pass,
    InUse,
    /// A row that goes, with the size that this frees.
    Evict(usize),
}

impl EvictionState {
    /// Whether the row has been idle for this many rounds. Counts this one.
    fn has_idled(&mut self, rounds: u8) -> bool {
        self.idle_rounds = self.idle_rounds.saturating_add(1);
        self.idle_rounds > rounds
    }
}

impl<F: Feature> Core<F> {
    /// Evicts rows if they take too much.
    pub(crate) fn evict(&mut self) {
        let room = &self.room;
        if room.bytes() <= room.bytes_max {
            return;
        }
        let slack_bytes = (room.bytes_max / SLACK_PARTS).min(SLACK_BYTES_MAX);
        let grown_bytes = room.partitions.grown_bytes + room.owners.grown_bytes;
        if grown_bytes < slack_bytes && self.mono_us < room.clock.passed_us + PAUSE_US {
            return;
        }
        let (oldest, partitions) = self.jobs.reads();
        let reads = Reads { oldest, partitions };
        let steps = STEPS_MIN + STEPS_PER_ROW * grown_bytes / PARTITION_BYTES;
        let excess = |total: &Total, bytes_max: usize| (total.bytes + slack_bytes).saturating_sub(bytes_max);

        let excess_bytes = excess(&self.room.partitions, self.room.partition_bytes_max());
        let (hand, slots) = (self.room.clock.partitions, self.cache.slots().0);
        let (hand, mut idle) = turn_hand(hand, slots, excess_bytes, steps, |slot| self.visit_partition(slot, &reads));
        self.room.clock.partitions = hand;
        idle.sort_by_key(|&slot| self.cache[slot].queue);
        let by_queue: Vec<_> = idle.chunk_by(|&one, &next| self.cache[one].queue == self.cache[next].queue).collect();
        by_queue.into_iter().for_each(|partitions| self.evict_partitions(partitions));

        // Both hands move, so that neither table fills the room of the other.
        let excess_bytes = excess(&self.room.owners, self.room.bytes_max / 2);
        let (hand, slots) = (self.room.clock.groups, self.groups.slots());
        let (hand, idle) = turn_hand(hand, slots, excess_bytes, steps, |slot| self.visit_group(slot, &reads));
        self.room.clock.groups = hand;
        for group in idle {
            self.cache[self.groups[group].queue].lacks_groups = true;
            self.drop_group(group);
        }
        let (hand, slots) = (self.room.clock.queues, self.cache.slots().1);
        let (hand, idle) = turn_hand(hand, slots, excess_bytes, steps, |slot| self.visit_queue(slot, &reads));
        self.room.clock.queues = hand;
        idle.into_iter().for_each(|queue| self.forget_queue(queue));

        (self.room.partitions.grown_bytes, self.room.owners.grown_bytes) = (0, 0);
        self.room.clock.passed_us = self.mono_us;
    }

    fn visit_partition(&mut self, slot: PartitionSlot, reads: &Reads) -> Visit {
        if self.cache.get(slot).is_none() || !self.cache[slot].eviction_state.has_idled(1) {
            return Visit::Pass;
        }
        let (row, now_us) = (&self.cache[slot], self.now_us());
        if row.inflight.any()
            || self.is_in_use(&row.eviction_state, reads)
            || row.known_by.max(row.forgotten_by) >= reads.oldest
            || reads.partitions.contains(&row.id)
            || row.stable() < row.next
            || self.waitlists.is_awaited(Awaited::Messages(slot))
        {
            return Visit::InUse;
        }
        let (mut bytes, mut is_leased) = (row.eviction_state.bytes, false);
        for group in self.cache[row.queue].groups.values().map(|&group| &self.groups[group]) {
            let cursor = group.cursors.get(&slot);
            if cursor.is_some_and(|cursor| cursor.must_stay())
                || group.pinned.get(&slot).is_some_and(|it| self.any_runs(it))
            {
                return Visit::InUse;
            }
            bytes += cursor.map_or(0, |_| CURSOR_BYTES + group.spans.get(slot).bytes());
            is_leased |= cursor.is_some_and(|cursor| cursor.is_leased(now_us));
        }
        if is_leased && row.eviction_state.idle_rounds <= 1 + LEASE_ROUNDS { Visit::Pass } else { Visit::Evict(bytes) }
    }

    /// Evicts partitions of one queue.
    fn evict_partitions(&mut self, partitions: &[PartitionSlot]) {
        let queue = self.cache[partitions[0]].queue;
        self.cache[queue].note_uncached();
        let now_us = self.now_us();
        let leased_check_us = self.config.refresh_intervals_us.map_or(i64::MAX, |_| now_us + LEASED_CHECK_US);
        for group in self.cache.groups_of(queue) {
            for &partition in partitions {
                self.groups[group].note_eviction(partition, &self.cache[partition], now_us, leased_check_us);
            }
            self.deadlines.set_group(group, &mut self.groups[group]);
        }
        self.forget_partitions(queue, partitions);
    }

    fn visit_group(&mut self, slot: GroupSlot, reads: &Reads) -> Visit {
        if !self.groups.get_mut(slot).is_some_and(|group| group.eviction_state.has_idled(1)) {
            return Visit::Pass;
        }
        let group = &self.groups[slot];
        let is_in_use = self.is_in_use(&group.eviction_state, reads)
            || group.changed_by >= reads.oldest
            || group.scan.as_ref().is_some_and(|scan| scan.unread.job().is_some())
            || self.any_runs(&group.parked)
            || group.pinned.values().any(|waiting| self.any_runs(waiting))
            || group.cursors.values().any(|cursor| cursor.must_stay());
        if is_in_use { Visit::InUse } else { Visit::Evict(group.eviction_state.bytes) }
    }

    fn visit_queue(&mut self, slot: QueueSlot, reads: &Reads) -> Visit {
        if !self.cache.has_queue(slot) || !self.cache[slot].eviction_state.has_idled(1) {
            return Visit::Pass;
        }
        let queue = &self.cache[slot];
        let is_in_use = !queue.partitions.is_empty()
            || !queue.groups.is_empty()
            || self.is_in_use(&queue.eviction_state, reads)
            || self.topics.is_watched(slot)
            || self.waitlists.is_awaited(Awaited::NewPartition(slot));
        if is_in_use { Visit::InUse } else { Visit::Evict(queue.eviction_state.bytes) }
    }

    fn is_in_use(&self, eviction_state: &EvictionState, reads: &Reads) -> bool {
        eviction_state.is_held(&self.ops) || eviction_state.changed_by >= reads.oldest
    }

    /// Whether a running operation has used a queue.
    pub(crate) fn is_queue_held(&self, queue: QueueSlot) -> bool {
        self.cache[queue].eviction_state.is_held(&self.ops)
    }

    fn any_runs(&self, waiting: &VecDeque<OpKey>) -> bool {
        waiting.iter().any(|&key| self.ops.get(key).is_some())
    }
}

/// Moves a hand until it has found rows of this size, has used up its steps, or has come round. Returns where it stands,
/// and the slots of those rows.
fn turn_hand<S: From<usize>>(
    mut hand: usize,
    slots: usize,
    mut excess_bytes: usize,
    mut steps: usize,
    mut visit: impl FnMut(S) -> Visit,
) -> (usize, Vec<S>) {
    let mut idle = Vec::new();
    // The first round may only find that all rows were used.
    for _ in 0..2 * slots {
        let slot = hand % slots;
        if excess_bytes == 0 || steps == 0 || idle.first() == Some(&slot) {
            break;
        }
        hand = slot + 1;
        match visit(slot.into()) {
            Visit::Pass => {}
            Visit::InUse => steps -= 1,
            Visit::Evict(bytes) => {
                (steps, excess_bytes) = (steps - 1, excess_bytes.saturating_sub(bytes));
                idle.push(slot);
            }
        }
    }
    (hand, idle.into_iter().map(S::from).collect())
}

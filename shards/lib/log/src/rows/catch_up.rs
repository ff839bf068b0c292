//! Makes operations wait for what other brokers may have written. A partition's row comes with all that its reader needs next.
//!
//! What the store leaves out, or has read at another moment than the row, is loaded afterwards in the ordinary way.

use std::sync::Arc;

use queen_model::{
    id::PartitionId,
    sharing::{CatchUp, SEGMENTS_MAX},
    store::Load,
};

use super::{GroupSlot, PartitionSlot, QueueSlot};
use crate::{Core, Feature, OpKey, Wait, groups::CursorState, peers::CURSORS_MAX};

/// What a partition is read for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadFor<'a> {
    Append,
    /// A pop or an ack of this group.
    Group(&'a Arc<str>),
    /// A fetch from this offset.
    Fetch(u64),
}

impl<F: Feature> Core<F> {
    /// The load of a partition's row, which need not be cached.
    pub(crate) fn row_load(&self, id: PartitionId, purpose: ReadFor<'_>) -> Load {
        if self.is_store_shared() { self.catch_up(id, &[purpose]) } else { Load::PartitionById(id) }
    }

    pub(crate) fn catch_up(&self, partition: PartitionId, purposes: &[ReadFor<'_>]) -> Load {
        let slot = self.cache.partition_by_id(partition);
        let with_tails = purposes.iter().any(|purpose| matches!(purpose, ReadFor::Append));
        let (end, with_ids) = slot.map(|slot| &self.cache[slot]).map_or((0, false), |row| {
            (row.unconfirmed.map_or(row.next, |(end, _)| end), with_tails || row.index.segments() > 0)
        });
        let (mut groups, mut starts) = (Vec::new(), Vec::new());
        for &purpose in purposes {
            match purpose {
                ReadFor::Append => {}
                ReadFor::Fetch(offset) => starts.push(offset),
                ReadFor::Group(name) => {
                    groups.push(Arc::clone(name));
                    starts.push(slot.map_or(0, |slot| self.last_known_offset(slot, name)));
                }
            }
        }
        let missing = starts.into_iter().filter_map(|from| slot.map_or(Some(from), |it| self.first_uncached(it, from)));
        Load::CatchUp(Box::new(CatchUp { partition, end, with_ids, with_tails, groups, segments_from: missing.min() }))
    }

    fn last_known_offset(&self, slot: PartitionSlot, group: &str) -> u64 {
        match self.cache.queue_of(slot).groups.get(group).map(|&group| self.groups[group].cursor_state(slot)) {
            Some(CursorState::Row(position)) => position.next,
            Some(CursorState::Absent { start: Some(start) }) => start,
            _ => self.cache[slot].popped_until,
        }
    }

    /// The first offset from `from` on that is not cached, unless that is far away.
    fn first_uncached(&self, slot: PartitionSlot, from: u64) -> Option<u64> {
        let row = &self.cache[slot];
        let mut offset = from.max(row.log_start);
        for _ in 0..SEGMENTS_MAX {
            let Some(cached) = row.stored_segment(offset) else { return Some(offset) };
            offset = cached.segment.next();
        }
        None
    }

    /// Refreshes once per operation if there may be other brokers. Also reads the cursors of leased or delayed
    /// partitions of these groups again. Returns whether the operation has to wait.
    pub(crate) fn refresh_once(&mut self, key: OpKey, refreshed: &mut bool, groups: &[GroupSlot]) -> bool {
        if self.config.refresh_intervals_us.is_none() || std::mem::replace(refreshed, true) {
            return false;
        }
        for &group in groups {
            for partition in self.groups[group].timed.take_rereads(CURSORS_MAX) {
                self.need(key, self.cursor_load(group, partition));
            }
        }
        self.ops.suspend(key);
        self.refresh.add_waiter(key);
        true
    }

    /// Makes an operation wait for a partition's append, if the deferred end may be of messages that are older than the
    /// operation. Returns whether it waits. An append that started after it came, and is written, rules that out.
    pub(crate) fn await_deferred_end(&mut self, key: OpKey, partition: PartitionSlot) -> bool {
        let waits = self.may_hide_messages(key, partition);
        if waits {
            self.ops.wait(key, Wait::Append(partition));
        }
        waits
    }

    /// The same for any partition of a queue.
    pub(crate) fn await_deferred_ends(&mut self, key: OpKey, queue: QueueSlot) -> bool {
        let hiding = self.deferred_ends.of_queue(queue).find(|&partition| self.may_hide_messages(key, partition));
        hiding.is_some_and(|partition| self.await_deferred_end(key, partition))
    }

    fn may_hide_messages(&self, key: OpKey, partition: PartitionSlot) -> bool {
        let row = &self.cache[partition];
        row.confirmed_by <= self.ops[key].last_job_before
            && self.deferred_ends.is_beyond(row.queue, partition, row.next)
    }
}

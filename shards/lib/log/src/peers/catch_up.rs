//! Reads a partition that another broker has written: its row, and with it all that the request would ask for next.
//!
//! What the store leaves out, or has read at another moment than the row, is loaded afterwards in the ordinary way.

use std::sync::Arc;

use queen_model::{
    id::PartitionId,
    row::IndexRow,
    sharing::{CatchUp, CaughtUp, SEGMENTS_MAX},
    store::{Load, Loaded},
};

use crate::{
    Log,
    groups::group::CursorState,
    ops::operations::{OpKey, Wait},
    reads::read_ahead::segment_at,
    rows::{resolve::newest_below, table::PartitionSlot},
};

/// What a partition is read for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadFor<'a> {
    Append,
    /// A pop or an ack of this group.
    Group(&'a Arc<str>),
    /// A fetch from this offset.
    Fetch(u64),
}

impl<T: Copy> Log<T> {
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

    /// Processes each part as if it had been loaded alone.
    pub(crate) fn caught_up(&mut self, asked: &CatchUp, found: CaughtUp, waiters: &[OpKey]) {
        let (id, CaughtUp { rows, mut indexes, tails, cursors, mut segments }) = (asked.partition, found);
        // Otherwise the row would start a load of that index.
        let confirming = Wait::Load(newest_below(id, asked.end));
        let is_only_one = self.ops.begin_wait(confirming.clone());
        let exists = rows.is_some();
        self.take_loaded(&Load::PartitionById(id), Loaded::PartitionById(rows), waiters);
        self.confirm_messages(id, asked.end, indexes.first().filter(|first| first.base < asked.end));
        if is_only_one {
            self.topics.load_ended(&newest_below(id, asked.end));
            self.ops.wake(&confirming);
        }
        let Some(slot) = self.cache.partition_by_id(id).filter(|_| exists) else { return };
        // Nothing would tell if the store lost what lies beyond the known end.
        indexes.retain(|row| row.next <= self.cache[slot].next);
        segments.retain(|row| row.next <= self.cache[slot].next);
        self.index_foreign(slot, indexes);
        if let Some(&(end, _)) = tails.first() {
            self.tails_read(id, end, &tails.into_iter().map(|(_, tail)| tail).collect::<Vec<_>>());
        }
        if let Some(load) = segments.first().map(|first| segment_at(id, first.base)) {
            self.take_loaded(&load, Loaded::Segments(segments), waiters);
        }
        for (group, cursor) in asked.groups.iter().zip(&cursors) {
            self.cursor_read(id, group, cursor.as_ref());
        }
    }

    /// Fills the gap that other brokers' segments have left in the index of ids. The first row is the one before them.
    pub(crate) fn index_foreign(&mut self, slot: PartitionSlot, mut rows: Vec<IndexRow>) {
        let row = &self.cache[slot];
        if self.cache[row.queue].row.options.dedup_window_s > 0
            && rows.len() > 1
            && rows.last().is_some_and(|newest| newest.next == row.index.from())
        {
            rows.reverse();
            self.take_indexes(&newest_below(row.id, row.index.from()), &rows, &[]);
        }
    }
}

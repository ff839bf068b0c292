//! Movable appends, and the load of what other brokers have written.

use std::sync::Arc;

use queen_model::{
    id::PartitionId,
    row::{IndexRow, SegmentRow},
    segment::Format,
    sharing::{CatchUp, CaughtUp, Moved},
    store::{Append, Batch, Load, Loaded},
};

use super::{Store, spans};

/// Low, so that the limit is reached.
const SEGMENTS_MAX: usize = 5;

fn index(row: &SegmentRow) -> IndexRow {
    IndexRow { base: row.base, next: row.next, stamp_us: row.stamp_us, hashes: row.hashes.clone() }
}

impl Store {
    fn segment_below(&self, id: PartitionId, offset: u64) -> Option<&SegmentRow> {
        self.segments.range((id, 0)..(id, offset)).next_back().map(|(_, row)| row)
    }

    /// An append of a batch as it is written at the present end, if it may and has to move there.
    pub(super) fn moved(&self, batch: &Batch, at: usize) -> Option<(Append, Moved)> {
        let append = batch.movable.contains(&at).then(|| &batch.appends[at])?;
        assert!(append.tail.is_empty() && append.visibility.is_none(), "producers and transactions do not move");
        assert!(append.data.format() == Some(Format::Records) && !append.data.wants_encryption(), "its body may move");
        assert!(batch.cursors.iter().all(|cursor| cursor.needs_append != Some(at)), "a claim does not move");
        let (id, row) = (append.partition, self.partitions.get(&append.partition)?);
        let before = self.segment_below(id, append.base).map(|it| (it.next, self.marks.get(&(id, it.base)).copied()));
        let passed: Vec<_> =
            self.segments_of(id).filter(|it| it.base >= append.base).take(SEGMENTS_MAX).map(index).collect();
        let is_own = |hash: &[u8]| hash != [0; 8] && append.hashes.chunks(8).any(|own| own == hash);
        let is_plain = |it: &IndexRow| {
            self.tails.get(&(id, it.base)).is_none_or(Vec::is_empty)
                && !self.stables.contains_key(&(id, it.next))
                && it.hashes.len().is_multiple_of(8)
                && !it.hashes.chunks(8).any(is_own)
        };
        let may_move = (append.base == 0 || before == Some((append.base, append.follows)))
            && (passed.first()?.base, passed.last()?.next) == (append.base, row.next)
            && passed.iter().all(is_plain);
        let (ahead_us, next) = (append.ahead_us.max(row.ahead_us), row.next + append.next - append.base);
        let moved = Append { base: row.next, next, follows: row.mark, ahead_us, ..append.clone() };
        may_move.then_some((moved, Moved { append: at, ahead_us, passed }))
    }

    pub(super) fn catch_up(&self, asked: &CatchUp) -> CaughtUp {
        let partition = asked.partition;
        let Loaded::PartitionById(rows) = self.load(&Load::PartitionById(partition), 0) else { unreachable!() };
        let Loaded::Tails(tails) = self.load(&Load::Tails { partition, below: u64::MAX }, 0) else { unreachable!() };
        let ends = self.segments_of(partition).rev().map(|row| row.next).filter(|_| asked.with_tails);
        let behind = self.segments_of(partition).filter(|row| asked.with_ids && row.base >= asked.end);
        let indexes = self.segment_below(partition, asked.end).into_iter().chain(behind.take(SEGMENTS_MAX));
        let cursors: Vec<_> = asked
            .groups
            .iter()
            .map(|group| self.cursors.get(&(partition, Arc::clone(group))).map(spans::loaded))
            .collect();
        let lowest = cursors.iter().map(|cursor| cursor.as_ref().map_or(0, |row| row.next)).min().unwrap_or(0);
        let load = |from: u64| Load::Segments { partition, from: from.max(lowest), max_bytes: 200, limit: 5 };
        let segments = match asked.segments_from.map(|from| self.load(&load(from), 0)) {
            Some(Loaded::Segments(rows)) => rows,
            _ => Vec::new(),
        };
        CaughtUp { rows, indexes: indexes.map(index).collect(), tails: ends.zip(tails).collect(), cursors, segments }
    }
}

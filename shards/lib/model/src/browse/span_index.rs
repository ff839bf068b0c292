//! A cursor's [spans](crate::spans), in a form in which the status of an offset can be looked up.

use std::ops::Range;

use crate::{row::CursorRow, spans::shelf::Shelf};

/// Where a group is between its cursor's `next` and `run_end`. The default is for a cursor without spans.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpanIndex {
    run_end: u64,
    /// Whether the store has left the spans out.
    is_omitted: bool,
    /// The unfinished offsets in order, each range with the end of its live lease.
    ranges: Vec<(Range<u64>, Option<i64>)>,
    shelf: Option<Shelf>,
    /// The offsets that were looked up on the shelf, and those of them that are there, in order.
    looked_up: Range<u64>,
    shelved: Vec<u64>,
}

impl SpanIndex {
    /// Only offsets in `wanted` can be looked up.
    pub(super) fn of(cursor: &CursorRow, wanted: Range<u64>, now_us: i64) -> Self {
        if cursor.spans.is_none() {
            return Self::default();
        }
        let spans = cursor.spans.iter().filter(|span| span.from < wanted.end && span.to > wanted.start);
        let ranges = spans.map(|span| {
            (span.from..span.to, span.hold.live_lease(now_us).map(|lease| lease.shortened(now_us).until_us))
        });
        let (is_omitted, shelf) = (cursor.spans.is_omitted(), cursor.spans.shelf());
        Self { run_end: cursor.run_end, is_omitted, ranges: ranges.collect(), shelf, ..Self::default() }
    }

    /// Whether the whole cursor is needed for offsets from this one on.
    pub(super) fn lacks(&self, offset: u64) -> bool {
        self.is_omitted && offset < self.run_end
    }

    /// The id of the shelf, if some of these offsets have yet to be looked up there.
    pub(super) fn lacks_shelved(&self, Range { start, end }: Range<u64>) -> Option<i64> {
        let is_known = self.looked_up.start <= start && end <= self.looked_up.end;
        self.shelf.filter(|shelf| !is_known && shelf.first < end && start < self.run_end).map(|shelf| shelf.id)
    }

    pub(super) fn set_shelved(&mut self, looked_up: Range<u64>, shelved: Vec<u64>) {
        (self.looked_up, self.shelved) = (looked_up, shelved);
    }

    pub(super) fn is_done(&self, offset: u64) -> bool {
        offset < self.run_end
            && !self.is_omitted
            && self.find(offset).is_none()
            && self.lacks_shelved(offset..offset + 1).is_none()
            && self.shelved.binary_search(&offset).is_err()
    }

    pub(super) fn leased_until_us(&self, offset: u64) -> Option<i64> {
        self.find(offset)?.1
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(&self.ranges[..]) + size_of_val(&self.shelved[..])
    }

    fn find(&self, offset: u64) -> Option<&(Range<u64>, Option<i64>)> {
        let at = self.ranges.partition_point(|(range, _)| range.end <= offset);
        self.ranges.get(at).filter(|(range, _)| range.start <= offset)
    }
}

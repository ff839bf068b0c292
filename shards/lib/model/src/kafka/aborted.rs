//! Tells the batches of aborted transactions from the others.
//!
//! A store lists aborted transactions by the offsets of their markers, which may lie far behind their records. A
//! [window](AbortedWindow) reads that list from an offset on, and keeps the transactions that reach into its offsets.

use std::{collections::BTreeMap, ops::Range};

use super::{
    batch::RecordBatch,
    transactions::{AbortedRange, Visibility},
};
use crate::{segment::Segment, store::ABORTED_PER_PAGE};

/// Approximate memory use of a window without transactions, and of each transaction, in bytes.
const WINDOW_BYTES: usize = 512;
const RANGE_BYTES: usize = 48;

/// The aborted transactions that have records at some consecutive offsets of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbortedWindow {
    offsets: Range<u64>,
    /// The markers from its first offset up to this one have been read.
    read_until: u64,
    /// The last stable offset behind the last of them.
    stable: u64,
    /// The first offset of each transaction, by its producer id and the offset of its marker.
    firsts: BTreeMap<(u64, u64), u64>,
}

impl AbortedWindow {
    /// A window for these offsets. Nothing has been read yet.
    pub(crate) fn new(offsets: Range<u64>) -> Self {
        Self { read_until: offsets.start, stable: 0, offsets, firsts: BTreeMap::new() }
    }

    /// One that ends when it has a page of transactions.
    pub fn starting_at(from: u64) -> Self {
        Self::new(from..u64::MAX)
    }

    /// Whether it has no end yet.
    pub fn is_open(&self) -> bool {
        self.offsets.end == u64::MAX
    }

    /// Whether this offset lies in the window.
    pub fn contains(&self, offset: u64) -> bool {
        self.offsets.contains(&offset)
    }

    /// The offset at which the list has to be read on, unless that would add nothing.
    pub fn unread_from(&self) -> Option<u64> {
        (self.stable < self.offsets.end).then_some(self.read_until)
    }

    /// Adds the next transactions of the list.
    pub fn add(&mut self, ranges: &[AbortedRange]) {
        let Some(last) = ranges.last() else { return };
        (self.read_until, self.stable) = (last.last + 1, last.stable);
        let inside = ranges.iter().filter(|range| range.first < self.offsets.end);
        self.firsts.extend(inside.map(|range| ((range.producer_id, range.last), range.first)));
        if self.is_open() && self.firsts.len() >= ABORTED_PER_PAGE {
            // From now on it only takes those that were open here, however long one of them lasts.
            self.offsets.end = self.read_until;
        }
    }

    /// The offset up to which it can tell.
    pub fn known_until(&self, visibility: Visibility) -> u64 {
        let has_all = self.read_until >= visibility.aborted_end;
        self.offsets.end.min(if has_all { visibility.stable } else { self.stable })
    }

    /// Whether a batch is aborted. It has to be one of which the window [can tell](Self::known_until).
    pub(crate) fn is_aborted(&self, batch: RecordBatch<'_>) -> bool {
        let Some(producer) = batch.producer().filter(|_| batch.is_transactional()) else { return false };
        let mut later = self.firsts.range((producer.id, batch.base())..=(producer.id, u64::MAX));
        later.next().is_some_and(|(_, &first)| first <= batch.base())
    }

    /// An estimate of its size in memory.
    pub fn memory_bytes(&self) -> usize {
        WINDOW_BYTES + self.firsts.len() * RANGE_BYTES
    }
}

/// What a reader of committed records gets of the batches from some offset on.
#[derive(Clone, Copy, Debug)]
pub struct BatchFilter<'a> {
    /// It can tell for the batches below this offset.
    pub until: u64,
    /// `None` if none of them is aborted.
    pub aborted: Option<&'a AbortedWindow>,
}

/// Consecutive batches of a segment that a filter treats alike.
#[derive(Clone, Copy, Debug)]
pub enum Stretch {
    /// It lets them pass. They have this size.
    Visible {
        /// Their size.
        bytes: usize,
    },
    /// It hides them. `next` is the offset after them.
    Hidden {
        /// Their number.
        batches: usize,
        /// The offset after them.
        next: u64,
    },
}

impl BatchFilter<'_> {
    /// Whether a batch is a marker, or aborted.
    pub fn hides(self, batch: RecordBatch<'_>) -> bool {
        batch.is_control() || self.aborted.is_some_and(|window| window.is_aborted(batch))
    }

    /// The stretch that begins with the batch that contains `offset`. A hidden one has at most `hidden_max` batches.
    pub fn stretch_at(self, segment: &Segment, offset: u64, hidden_max: usize) -> Stretch {
        let batches = || segment.batches_from(offset).take_while(|batch| batch.base() < self.until);
        match batches().take_while(|&batch| self.hides(batch)).take(hidden_max).enumerate().last() {
            Some((before, last)) => Stretch::Hidden { batches: before + 1, next: last.base() + last.offsets() },
            None => {
                let visible = batches().take_while(|&batch| !self.hides(batch));
                Stretch::Visible { bytes: visible.map(|batch| batch.bytes().len()).sum() }
            }
        }
    }

    /// The offsets of the batches that it hides in a segment, from the one that contains `from` on.
    pub fn hidden_in(self, segment: &Segment, from: u64) -> impl Iterator<Item = Range<u64>> {
        let batches = segment.batches_from(if segment.has_transactions() { from } else { segment.next() });
        let hidden = batches.take_while(move |batch| batch.base() < self.until).filter(move |&batch| self.hides(batch));
        hidden.map(|batch| batch.base()..batch.base() + batch.offsets())
    }
}

/// The range that contains an offset, in a sorted list.
pub(crate) fn range_with(ranges: &[Range<u64>], offset: u64) -> Option<&Range<u64>> {
    ranges.get(ranges.partition_point(|range| range.end <= offset)).filter(|range| range.start <= offset)
}

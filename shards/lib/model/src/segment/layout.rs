//! The layout of a compacted segment: which of its offsets still have messages, and when those were stored.
//!
//! The body of such a segment has only the messages that are left. Their offsets are in the row's index column, behind
//! the hashes of their ids. So a store can tell where a time lies in it without opening the body.
//!
//! ```text
//! index   := hash* runs:varint run* padding hashes:u32le       (one hash for each message, or none)
//! run     := skip:varint size:varint stamp:zigzag [horizon:zigzag]
//! ```
//!
//! `skip` is the number of offsets since the run before, and `stamp` the difference from that one's. `size` is twice the
//! number of messages, plus one if there is a horizon. The padding brings the length to one more than a multiple of
//! eight, which that of no other index is.

use std::ops::Range;

use crate::record::{Reader, put_varint, put_zigzag};

const HASH_BYTES: usize = 8;

/// Messages at consecutive offsets that were stored together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageRun {
    /// The offset of the first.
    pub from: u64,
    /// The offset after the last.
    pub to: u64,
    /// When they were stored.
    pub stamp_us: i64,
    /// Until when they stay, if they are tombstones: milliseconds since 1970.
    pub(crate) horizon_ms: Option<i64>,
}

/// The runs of a segment, in order. The offsets between them are holes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Each with the number of messages up to its end.
    runs: Vec<(MessageRun, u64)>,
}

impl Layout {
    /// Adds messages behind all others.
    pub(crate) fn push(&mut self, run: MessageRun) {
        let messages = self.messages() + (run.to - run.from);
        match self.runs.last_mut() {
            Some((last, up_to))
                if (last.to, last.stamp_us, last.horizon_ms) == (run.from, run.stamp_us, run.horizon_ms) =>
            {
                (last.to, *up_to) = (run.to, messages);
            }
            _ => self.runs.push((run, messages)),
        }
    }

    pub(crate) fn messages(&self) -> u64 {
        self.runs.last().map_or(0, |&(_, up_to)| up_to)
    }

    /// The number of runs that end by an offset.
    fn ended_by(&self, offset: u64) -> usize {
        self.runs.partition_point(|(run, _)| run.to <= offset)
    }

    /// The runs among these offsets, cut to them.
    pub(crate) fn runs_in(&self, Range { start, end }: Range<u64>) -> impl Iterator<Item = MessageRun> {
        let runs = self.runs[self.ended_by(start)..].iter();
        runs.map(move |(run, _)| MessageRun { from: run.from.max(start), to: run.to.min(end), ..*run })
            .take_while(|run| run.from < run.to)
    }

    /// The last run that begins below an offset, cut to it.
    pub(crate) fn run_below(&self, offset: u64) -> Option<MessageRun> {
        let (run, _) = self.runs[..self.runs.partition_point(|(run, _)| run.from < offset)].last()?;
        Some(MessageRun { to: run.to.min(offset), ..*run })
    }

    /// The number of messages below an offset.
    pub(crate) fn messages_below(&self, offset: u64) -> u64 {
        let run = self.runs.get(self.ended_by(offset));
        run.map_or_else(|| self.messages(), |(run, up_to)| up_to - (run.to - offset.max(run.from)))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.runs)
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.runs.shrink_to_fit();
    }

    /// The index of a row that begins at `base`. `hashes` has one for each message, 0 for those without an id.
    pub(super) fn encode(&self, base: u64, hashes: &[u64]) -> Vec<u8> {
        let hashes = if hashes.iter().all(|&hash| hash == 0) { &[] } else { hashes };
        let mut index: Vec<u8> = hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect();
        put_varint(&mut index, self.runs.len() as u64);
        let (mut end, mut stamp_us) = (base, 0);
        for (run, _) in &self.runs {
            put_varint(&mut index, run.from - end);
            put_varint(&mut index, (run.to - run.from) << 1 | u64::from(run.horizon_ms.is_some()));
            put_zigzag(&mut index, run.stamp_us.wrapping_sub(stamp_us));
            if let Some(horizon_ms) = run.horizon_ms {
                put_zigzag(&mut index, horizon_ms);
            }
            (end, stamp_us) = (run.to, run.stamp_us);
        }
        index.resize((index.len() + 3).next_multiple_of(HASH_BYTES) - 3, 0);
        index.extend_from_slice(&(hashes.len() as u32).to_le_bytes());
        index
    }

    /// Reads the index of a compacted row with these offsets. `None` if it is damaged.
    pub(crate) fn decode(index: &[u8], offsets: Range<u64>) -> Option<Self> {
        let (hashes, runs) = split(index)?;
        let (mut reader, mut layout) = (Reader(runs), Self::default());
        let (mut end, mut stamp_us) = (offsets.start, 0_i64);
        for _ in 0..reader.varint()? {
            let (from, size) = (end.checked_add(reader.varint()?)?, reader.varint()?);
            end = from.checked_add(size >> 1).filter(|&to| from < to && to <= offsets.end)?;
            stamp_us = stamp_us.wrapping_add(reader.zigzag()?);
            let horizon_ms = if size & 1 == 1 { Some(reader.zigzag()?) } else { None };
            layout.push(MessageRun { from, to: end, stamp_us, horizon_ms });
        }
        let has_hashes = hashes.is_empty() || (hashes.len() / HASH_BYTES) as u64 == layout.messages();
        (has_hashes && reader.0.len() < HASH_BYTES).then_some(layout)
    }
}

/// Whether this is the index of a compacted row. In SQL that is `length(hashes) % 8 = 1`.
#[must_use]
pub fn is_compacted(index: &[u8]) -> bool {
    index.len() % HASH_BYTES == 1
}

/// The hashes in the index of any row.
pub fn hashes_in(index: &[u8]) -> &[u8] {
    if is_compacted(index) { split(index).map_or(&[], |(hashes, _)| hashes) } else { index }
}

/// The hashes and the runs in the index of a compacted row.
fn split(index: &[u8]) -> Option<(&[u8], &[u8])> {
    let (rest, count) = index.split_last_chunk()?;
    rest.split_at_checked((u32::from_le_bytes(*count) as usize).checked_mul(HASH_BYTES)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(from: u64, to: u64, stamp_us: i64) -> MessageRun {
        MessageRun { from, to, stamp_us, horizon_ms: None }
    }

    /// Messages at 12, 13, 14 and 20.
    fn layout() -> Layout {
        let mut layout = Layout::default();
        let tombstone = MessageRun { horizon_ms: Some(77), ..run(20, 21, 9) };
        [run(12, 13, 5), run(13, 14, 5), run(14, 15, 8), tombstone].into_iter().for_each(|run| layout.push(run));
        layout
    }

    #[test]
    fn messages_are_found_and_counted_across_holes() {
        let layout = layout();
        assert_eq!([10, 12, 13, 15, 20, 21, 30].map(|offset| layout.messages_below(offset)), [0, 0, 1, 3, 3, 4, 4]);
        assert_eq!(Vec::from_iter(layout.runs_in(13..20)), [run(13, 14, 5), run(14, 15, 8)]);
        assert_eq!(layout.runs_in(15..20).next(), None);
        assert_eq!(
            [12, 13, 20].map(|offset| layout.run_below(offset)),
            [None, Some(run(12, 13, 5)), Some(run(14, 15, 8))]
        );
    }

    #[test]
    fn an_index_is_read_as_it_was_written_unless_it_does_not_fit_its_row() {
        for (layout, hashes) in [(Layout::default(), &[][..]), (layout(), &[0; 4]), (layout(), &[0, 3, 0, 4])] {
            let index = layout.encode(10, hashes);
            assert!(is_compacted(&index));
            assert_eq!(hashes_in(&index).len(), if hashes.contains(&3) { 32 } else { 0 });
            assert_eq!(Layout::decode(&index, 10..30), Some(layout));
        }
        assert_eq!(Layout::decode(&layout().encode(10, &[]), 10..20), None);
        assert_eq!(Layout::decode(&layout().encode(10, &[1]), 10..30), None);
    }
}

//! Tells a segment's messages from its holes, and makes the segments that have holes.

use std::{ops::Range, sync::Arc};

use super::{
    Body, Buffer, Format, Segment, SegmentError,
    batches::Batches,
    layout::{Layout, MessageRun},
};
use crate::record::{Records, ends_of};

impl Segment {
    /// The segment of a compacted row with this index, whose content begins at `start` in a buffer.
    pub(crate) fn of_compacted(
        format: Format,
        (offsets, stamp_us): (Range<u64>, i64),
        index: &[u8],
        (buffer, start): (Vec<u8>, usize),
        leader_epoch: i32,
    ) -> Result<Self, SegmentError> {
        let damaged = |what| SegmentError::Damaged { base: offsets.start, what };
        let layout = Layout::decode(index, offsets.clone()).ok_or(damaged("its layout cannot be read"))?;
        let body = match format {
            Format::Batches => Body::Batches(Batches::of_compacted(buffer, start, leader_epoch)),
            Format::Records => {
                let ends = ends_of(&buffer[start..], layout.messages()).ok_or(damaged("a record is truncated"))?;
                Body::Records { buffer: Buffer::of(buffer, start), ends: ends.into() }
            }
        };
        let segment = Self::with_layout(offsets.clone(), stamp_us, body, layout);
        if segment.fits_layout() {
            Ok(segment.with_groups_found())
        } else {
            Err(damaged("its messages differ from its layout"))
        }
    }

    fn with_layout(offsets: Range<u64>, stamp_us: i64, body: Body, mut layout: Layout) -> Self {
        layout.shrink_to_fit();
        Self { layout: Some(Arc::new(layout)), ..Self::new(offsets, stamp_us, body) }
    }

    /// Whether its body has as many messages as its layout, and each batch those of its offsets.
    fn fits_layout(&self) -> bool {
        let messages = self.count_in(self.base..self.next);
        if let Body::Records { ends, .. } = &self.body {
            return ends.len() as u64 == messages;
        }
        let (mut end, mut count) = (self.base, 0);
        for batch in self.batches_from(0) {
            let offsets = batch.base()..batch.base() + batch.offsets();
            if offsets.start < end
                || offsets.end > self.next
                || self.count_in(offsets.clone()) != u64::from(batch.count())
            {
                return false;
            }
            (end, count) = (offsets.end, count + u64::from(batch.count()));
        }
        count == messages
    }

    /// A compacted segment of these records, which have the offsets in the layout.
    pub(crate) fn of_sparse_records(offsets: Range<u64>, stamp_us: i64, records: Records, layout: Layout) -> Self {
        let body = Body::Records { buffer: Buffer::of(records.bytes, 0), ends: records.ends.into() };
        Self::with_layout(offsets, stamp_us, body, layout)
    }

    /// A compacted segment with the messages of this one in these batches, which have their offsets.
    pub(crate) fn with_compacted_batches(&self, bytes: Vec<u8>, leader_epoch: i32) -> Self {
        let body = Body::Batches(Batches::of_compacted(bytes, 0, leader_epoch));
        Self { body, layout: self.layout.clone(), for_one_group: None, ..*self }
    }

    /// Whether compaction has written it, or what it was converted from, or a conversion has left out hidden messages. Only
    /// then can it have holes.
    #[must_use]
    pub fn is_compacted(&self) -> bool {
        self.layout.is_some()
    }

    /// When the message at an offset was stored. For a hole, that is the time of what follows.
    #[must_use]
    pub fn stamp_at(&self, offset: u64) -> i64 {
        let run = self.layout.as_ref().and_then(|layout| layout.runs_in(offset..self.next).next());
        run.map_or(self.stamp_us, |run| run.stamp_us)
    }

    /// The first run from one of its offsets on.
    pub fn run_from(&self, offset: u64) -> Option<MessageRun> {
        match &self.layout {
            None => Some(MessageRun { from: offset, to: self.next, stamp_us: self.stamp_us, horizon_ms: None }),
            Some(layout) => layout.runs_in(offset..self.next).next(),
        }
    }

    /// The runs among some of its offsets, cut to them.
    pub fn runs_in(&self, offsets: Range<u64>) -> impl Iterator<Item = MessageRun> {
        let within = move |from| self.run_from(from).map(|run| MessageRun { to: run.to.min(offsets.end), ..run });
        std::iter::successors(within(offsets.start), move |run| within(run.to)).take_while(|run| run.from < run.to)
    }

    /// Those of these offsets that are no holes, each with its timestamp.
    pub fn messages_in(&self, offsets: Range<u64>) -> impl Iterator<Item = (u64, i64)> {
        self.runs_in(offsets).flat_map(|run| (run.from..run.to).map(move |offset| (offset, run.stamp_us)))
    }

    /// How many of these offsets are no holes.
    pub fn count_in(&self, offsets: Range<u64>) -> u64 {
        (self.index_of(offsets.end) - self.index_of(offsets.start)) as u64
    }

    /// The number of its offsets below this one that are no holes.
    pub fn index_of(&self, offset: u64) -> usize {
        self.layout.as_ref().map_or_else(|| offset - self.base, |layout| layout.messages_below(offset)) as usize
    }

    /// The hole that one of its offsets is in.
    pub fn hole_at(&self, offset: u64) -> Option<Range<u64>> {
        let layout = self.layout.as_ref()?;
        let end = layout.runs_in(offset..self.next).next().map_or(self.next, |run| run.from);
        (offset < end).then(|| layout.run_below(offset).map_or(self.base, |run| run.to)..end)
    }
}

//! Tells which messages of a segment are [for one group](crate::record::Record::only_for).
//!
//! They are *hidden* from every other reader, who passes them like holes. A reader is the name of a group, or `None` if it
//! reads by offset.

use std::ops::Range;

use super::{
    Body, Segment,
    layout::{Layout, MessageRun},
};
use crate::record::{any_for_one_group, decode};

impl Segment {
    /// Notes which of its records are for one group.
    pub(super) fn with_groups_found(self) -> Self {
        if !matches!(&self.body, Body::Records { buffer, ends } if any_for_one_group(&buffer.bytes, ends)) {
            return self;
        }
        let (mut runs, mut before) = (Vec::<Range<u64>>::new(), None);
        for (offset, _) in self.messages_in(self.base..self.next) {
            let group = self.group_at(offset);
            match runs.last_mut() {
                _ if group.is_none() => {}
                Some(run) if run.end == offset && group == before => run.end += 1,
                _ => runs.push(offset..offset + 1),
            }
            before = group;
        }
        Self { for_one_group: Some(runs.into()), ..self }
    }

    fn group_at(&self, offset: u64) -> Option<&[u8]> {
        decode(self.encoded(offset))?.0.only_for
    }

    /// Whether any of its messages is for one group.
    #[must_use]
    pub fn hides_any(&self) -> bool {
        self.for_one_group.is_some()
    }

    /// The runs of messages that are hidden from a reader, and overlap these offsets. They are not cut to them.
    pub fn hidden_in(&self, offsets: Range<u64>, reader: Option<&str>) -> impl Iterator<Item = Range<u64>> {
        let runs = self.for_one_group.as_deref().unwrap_or_default();
        let runs = runs[runs.partition_point(|run| run.end <= offsets.start)..].iter();
        let overlapping = runs.take_while(move |run| run.start < offsets.end);
        overlapping.filter(move |run| self.group_at(run.start) != reader.map(str::as_bytes)).cloned()
    }

    /// The run of hidden messages that an offset is in.
    #[must_use]
    pub fn hidden_at(&self, offset: u64, reader: Option<&str>) -> Option<Range<u64>> {
        self.hidden_in(offset..offset + 1, reader).next()
    }

    /// As [`runs_in`](Self::runs_in), without the messages that are hidden from a reader.
    pub fn runs_for(&self, offsets: Range<u64>, reader: Option<&str>) -> impl Iterator<Item = MessageRun> {
        let first_from = move |mut from| loop {
            let run = self.runs_in(from..offsets.end).next()?;
            match self.hidden_in(run.from..run.to, reader).next() {
                Some(hidden) if hidden.start <= run.from => from = hidden.end,
                hidden => return Some(MessageRun { to: hidden.map_or(run.to, |hidden| hidden.start), ..run }),
            }
        };
        std::iter::successors(first_from(offsets.start), move |run| first_from(run.to))
    }

    /// A segment with the messages of this one that everybody gets, in these batches, which have their offsets.
    pub(crate) fn with_shared_batches(&self, bytes: Vec<u8>) -> Self {
        let mut layout = Layout::default();
        self.runs_for(self.base..self.next, None).for_each(|run| layout.push(run));
        Self { layout: Some(layout.into()), ..self.with_compacted_batches(bytes, 0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Record, Records};

    /// Its messages are at the offsets from 10 on. Each is for the group of its letter, or with `-` for all.
    fn segment(groups: &str) -> Segment {
        let mut records = Records::default();
        for group in groups.as_bytes().chunks(1) {
            records.push(&Record { only_for: Some(group).filter(|group| *group != b"-"), ..Record::default() });
        }
        Segment::of_records(10, 0, records.bytes, records.ends)
    }

    #[test]
    fn a_reader_gets_the_messages_for_all_and_those_for_its_group() {
        let segment = segment("aa-ab-b");
        let runs = |from, reader| Vec::from_iter(segment.runs_for(from..17, reader).map(|run| (run.from, run.to)));
        assert_eq!(runs(10, None), [(12, 13), (15, 16)]);
        assert_eq!(runs(11, Some("c")), runs(10, None));
        assert_eq!(runs(11, Some("a")), [(11, 14), (15, 16)]);
        assert_eq!(runs(10, Some("b")), [(12, 13), (14, 17)]);
        assert_eq!([11, 12, 14].map(|offset| segment.hidden_at(offset, Some("b"))), [Some(10..12), None, None]);
    }

    #[test]
    fn a_segment_for_everybody_hides_nothing() {
        assert_eq!([segment("--").hides_any(), segment("-a").hides_any()], [false, true]);
    }
}

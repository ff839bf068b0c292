//! Lets readers pass the cached messages that are [hidden](queen_model::segment::Segment::hidden_in) from them, because a
//! redrive has put them back for another group.
//!
//! Only a segment's body tells which those are. So the store counts them as pending for every group, until a pop or an ack has
//! moved its cursor past them.

use std::{ops::Range, sync::Arc};

use crate::{
    meter::HashMap,
    rows::{CachedSegment, Partition},
};

/// What a partition knows once such a message was cached. Readers of other partitions do not look for any.
#[derive(Debug, Default)]
pub(super) struct Hidden {
    /// For each group that conflates, offsets without a message for it. They may not fit into the cache together.
    searched: HashMap<Arc<str>, Range<u64>>,
}

impl Partition {
    /// Whether it has had a cached message for one group.
    pub(crate) fn may_hide(&self) -> bool {
        self.hidden.is_some()
    }

    /// The cached run of messages that an offset is in, if a reader does not get them.
    pub(crate) fn hidden_at(&self, offset: u64, reader: Option<&str>) -> Option<Range<u64>> {
        // A load may bring what another broker has written behind the known end.
        self.hidden.as_ref().filter(|_| offset < self.readable_end())?;
        self.segment(offset)?.segment.hidden_at(offset, reader)
    }

    /// As [`past_gaps`](Self::past_gaps), and past what is hidden from a reader.
    pub(crate) fn past_gaps_for(&self, offset: u64, reader: Option<&str>) -> u64 {
        let mut offset = self.past_gaps(offset);
        while let Some(hidden) = self.hidden_at(offset, reader) {
            offset = self.past_gaps(hidden.end);
        }
        offset
    }

    /// As [`count_messages`](Self::count_messages), without those that are hidden from a reader.
    pub(crate) fn count_messages_for(&self, Range { mut start, end }: Range<u64>, reader: Option<&str>) -> u64 {
        let mut count = self.count_messages(start..end);
        while self.may_hide()
            && start < end
            && let Some(CachedSegment { segment, .. }) = self.segment(start)
        {
            count -=
                segment.hidden_in(start..end, reader).map(|run| run.end.min(end) - run.start.max(start)).sum::<u64>();
            start = segment.next();
        }
        count
    }

    /// As [`find_newest`](Self::find_newest), among the messages that a group gets.
    pub(crate) fn find_newest_for(&mut self, group: &Arc<str>) -> Option<u64> {
        let newest = self.find_newest()?;
        let Some(hidden) = &self.hidden else { return Some(newest) };
        let (searched, mut end) = (hidden.searched.get(group).cloned().unwrap_or_default(), newest + 1);
        let empty_at = |offset| {
            let known = searched.contains(&offset).then(|| searched.clone());
            known.or_else(|| self.gap(offset)).or_else(|| self.hidden_at(offset, Some(group)))
        };
        while let Some(empty) = end.checked_sub(1).and_then(empty_at) {
            end = empty.start;
        }
        if end <= newest {
            self.hidden.get_or_insert_default().searched.insert(Arc::clone(group), end..newest + 1);
        }
        end.checked_sub(1)
    }
}

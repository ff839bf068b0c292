//! Finds the markers and the aborted records in the segments that a client looks at.

use std::ops::Range;

use crate::{
    id::{PartitionId, offset_of_message_id},
    kafka::aborted::{AbortedWindow, BatchFilter},
    row::PartitionRow,
    segment::Segment,
    store::{ABORTED_PER_PAGE, Load, Loaded},
};

/// A search for the aborted transactions at some stable offsets of a partition. A store runs its
/// [loads](Self::next_load) until there is none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbortedSearch {
    partition: PartitionId,
    window: AbortedWindow,
    is_done: bool,
    /// The start of the log, which may have moved during the search. What was aborted below it is no longer known.
    log_start: u64,
}

impl AbortedSearch {
    pub(super) fn new(partition: &PartitionRow, offsets: Range<u64>) -> Self {
        let is_done = partition.visibility.is_none_or(|visibility| offsets.start >= visibility.aborted_end);
        Self { partition: partition.id, window: AbortedWindow::new(offsets), is_done, log_start: partition.log_start }
    }

    /// The search for the message with this transaction id. Kafka's records have none but their message ids.
    #[must_use]
    pub fn for_message(partition: &PartitionRow, id: &str) -> Self {
        let offset = offset_of_message_id(id, partition.number).unwrap_or(partition.next);
        Self::new(partition, offset..offset + 1)
    }

    /// What has to be read next. The answer has to be [added](Self::add).
    #[must_use]
    pub fn next_load(&self) -> Option<Load> {
        let from = self.window.unread_from().filter(|_| !self.is_done)?;
        Some(Load::Aborted { partition: self.partition, from })
    }

    /// Takes the answer to a load.
    ///
    /// # Panics
    /// If it is the answer to another one.
    pub fn add(&mut self, loaded: &Loaded) {
        let Loaded::Aborted { ranges, log_start } = loaded else { panic!("the search was answered with {loaded:?}") };
        self.window.add(ranges);
        self.is_done = ranges.len() < ABORTED_PER_PAGE;
        self.log_start = self.log_start.max(*log_start);
    }

    /// The offsets of a segment that have no message, sorted. Only right for the offsets of the search.
    pub(super) fn hidden_in(&self, segment: &Segment) -> Vec<Range<u64>> {
        let filter = BatchFilter { until: u64::MAX, aborted: Some(&self.window) };
        std::iter::once(0..self.log_start).chain(filter.hidden_in(segment, self.log_start)).collect()
    }
}

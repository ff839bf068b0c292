//! Reports stored segments that cannot be decoded.
//!
//! The log does not pass over such a segment: a newer broker may be able to read it, or a backup may have it. Its readers
//! stop before it until an operator moves them.

use std::{ops::Range, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    id::{PartitionId, QueueId},
    segment::SegmentError,
};

use crate::{Core, Feature, GroupSlot, PartitionSlot, groups::CursorState, meter::HashMap, rows::Cache};

/// How long until a segment that readers still ask for is reported again.
const REPEAT_US: u64 = 60_000_000;

/// How long a segment counts as damaged after a reader has last asked for it.
const KNOWN_US: u64 = 3_600_000_000;

/// The maximum number of segments that are known, and so of those that are reported in a minute.
const REPORTS_MAX: usize = 1000;

/// A segment that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedSegment {
    /// The tenant.
    pub tenant: TenantId,
    /// The queue.
    pub queue: Arc<str>,
    /// The partition.
    pub partition: Arc<str>,
    /// The offsets of its messages.
    pub offsets: Range<u64>,
    /// What is wrong with it.
    pub error: SegmentError,
}

/// The segments that were found damaged lately, and the reports that the caller has not taken yet.
#[derive(Debug, Default)]
pub(crate) struct DamageReports {
    new: Vec<(PartitionId, DamagedSegment)>,
    /// By partition and first offset.
    known: HashMap<(PartitionId, u64), Known>,
}

#[derive(Debug)]
struct Known {
    queue: QueueId,
    /// The offset behind its last message.
    end: u64,
    found_us: u64,
    reported_us: u64,
}

impl DamageReports {
    pub(crate) fn add(&mut self, queue: QueueId, partition: PartitionId, segment: DamagedSegment, mono_us: u64) {
        let key = (partition, segment.offsets.start);
        if let Some(known) = self.known.get_mut(&key).filter(|known| mono_us < known.reported_us + REPEAT_US) {
            known.found_us = mono_us;
            return;
        }
        if self.known.len() == REPORTS_MAX {
            self.known.retain(|_, known| mono_us < known.reported_us + REPEAT_US);
        }
        if self.known.len() < REPORTS_MAX {
            self.known.insert(key, Known { queue, end: segment.offsets.end, found_us: mono_us, reported_us: mono_us });
            self.new.push((partition, segment));
        }
    }

    /// Notes that the segment which begins at this offset could be decoded.
    pub(crate) fn note_sound(&mut self, partition: PartitionId, base: u64) {
        if !self.known.is_empty() {
            self.known.remove(&(partition, base));
        }
    }

    pub(crate) fn forget_queue(&mut self, queue: QueueId) {
        self.known.retain(|_, known| known.queue != queue);
    }

    pub(crate) fn take(&mut self) -> Vec<(PartitionId, DamagedSegment)> {
        std::mem::take(&mut self.new)
    }

    #[must_use]
    pub(crate) fn count(&self, cache: &Cache, mono_us: u64) -> u64 {
        let log_start = |id| cache.partition_by_id(id).map_or(0, |partition| cache[partition].log_start);
        let known = self.known.iter();
        known.filter(|((id, _), known)| mono_us < known.found_us + KNOWN_US && known.end > log_start(*id)).count()
            as u64
    }
}

impl<F: Feature> Core<F> {
    /// A partition and the offset in it at which one of these groups stands before a damaged segment.
    pub(crate) fn stop_at_damage(
        &self,
        groups: &[GroupSlot],
        only: Option<PartitionSlot>,
    ) -> Option<(PartitionId, u64)> {
        let stops = self.reports.damaged().known.iter().filter_map(|(&(id, base), known)| {
            let partition = self.cache.partition_by_id(id).filter(|&found| only.is_none_or(|only| only == found))?;
            let row = &self.cache[partition];
            let group = groups.iter().map(|&group| &self.groups[group]).find(|group| group.queue == row.queue)?;
            let next = match group.cursor_state(partition) {
                CursorState::Row(position) if group.spans.has(partition) && position.next < base => position.run_end,
                CursorState::Row(position) => position.next,
                CursorState::Absent { start } => start.or_else(|| group.start(row))?,
                CursorState::Unread => return None,
            };
            let next = row.past_gaps_for(next.max(row.log_start), Some(&group.name));
            (base..known.end).contains(&next).then_some((id, next))
        });
        stops.min_by_key(|(id, _)| id.0)
    }
}

//! Reports stored segments that cannot be decoded.
//!
//! The log does not pass over such a segment: a newer broker may be able to read it, or a backup may have it. Its readers
//! stop before it until an operator moves them.

use std::{ops::Range, sync::Arc};

use hashbrown::HashMap;
use queen_ids::TenantId;

use crate::{id::PartitionId, segment::SegmentError};

/// How long until a segment that readers still ask for is reported again.
const REPEAT_US: u64 = 60_000_000;

/// The maximum number of segments that are reported in that time.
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

/// The reports that the caller has not taken yet, and when recent ones were made.
#[derive(Debug, Default)]
pub(super) struct DamageReports {
    new: Vec<(PartitionId, DamagedSegment)>,
    reported_us: HashMap<(PartitionId, u64), u64>,
}

impl DamageReports {
    pub(super) fn add(&mut self, partition: PartitionId, segment: DamagedSegment, mono_us: u64) {
        self.reported_us.retain(|_, at_us| mono_us < *at_us + REPEAT_US);
        let key = (partition, segment.offsets.start);
        if self.reported_us.len() < REPORTS_MAX && !self.reported_us.contains_key(&key) {
            self.reported_us.insert(key, mono_us);
            self.new.push((partition, segment));
        }
    }

    pub(super) fn take(&mut self) -> Vec<(PartitionId, DamagedSegment)> {
        std::mem::take(&mut self.new)
    }
}

//! What is measured of each durable queue: the store role's answer, and the pages that it reads for it.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_model::id::QueueId;
use queen_sla::Reading;
pub use queen_sla::{Selection, Size};

/// The readings of some meters.
#[derive(Debug)]
pub struct MeterPage {
    /// By tenant and name.
    pub readings: Vec<Reading>,
    /// The queue with which the next page begins.
    pub next: Option<(TenantId, Arc<str>)>,
    /// The sizes of all queues as they were last measured.
    pub sizes: Arc<QueueSizes>,
}

/// What a queue stores, in all or in a page.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueSize {
    /// Its offsets, and the stored bytes of their segments.
    pub size: Size,
    /// Its tenant.
    pub tenant: TenantId,
    /// Its name.
    pub queue: Arc<str>,
}

/// What the queues of a store hold.
#[derive(Debug, Default)]
pub struct QueueSizes {
    /// As many as the metrics may name.
    pub largest: Vec<QueueSize>,
    /// The sum of all.
    pub total: Size,
}

/// A place among all segments: a queue, the number of a partition, and an offset.
pub type SegmentPlace = (QueueId, u64, u64);

/// The sizes of some consecutive segments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SizePage {
    /// One for each of their partitions.
    pub sizes: Vec<QueueSize>,
    /// Where the next page begins.
    pub next: Option<SegmentPlace>,
}

impl SizePage {
    /// From a row for each partition, in order: its size, the place behind what was read of it, and how much of `limit` that
    /// has used.
    #[must_use]
    pub fn of(rows: Vec<(QueueSize, SegmentPlace, u64)>, limit: u32) -> Self {
        let is_full = rows.iter().map(|(.., used)| used).sum::<u64>() == u64::from(limit);
        let next = rows.last().filter(|_| is_full).map(|&(_, place, _)| place);
        Self { sizes: rows.into_iter().map(|(size, ..)| size).collect(), next }
    }
}

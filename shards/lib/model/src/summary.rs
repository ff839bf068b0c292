//! Summaries of queues, for the status pages.

use std::sync::Arc;

use queen_ids::TenantId;

use crate::{clearance::Clearance, read::Counts, row::QueueRow, trace::Page};

/// A page of a tenant's queues, newest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SummaryPage {
    /// The tenant.
    pub tenant: TenantId,
    /// Only queues of this namespace, if given.
    pub namespace: Option<Arc<str>>,
    /// Only queues with this task, if given.
    pub task: Option<Arc<str>>,
    /// Only queues with Describe.
    pub clearance: Clearance,
    /// Which of them.
    pub page: Page,
}

/// A queue with its counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueSummary {
    /// The queue.
    pub row: QueueRow,
    /// Number of partitions.
    pub partitions: u64,
    /// Number of partitions with a live lease.
    pub leased: u64,
    /// Number of partitions with dead letters.
    pub with_dead: u64,
    /// Its messages.
    pub counts: Counts,
}

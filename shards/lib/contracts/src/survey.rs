//! Surveys: all partitions of the store are read page by page, to count the backlogs of consumer groups and the bytes
//! that tenants store.

use std::{collections::BTreeSet, fmt::Debug, sync::Arc};

use queen_ids::TenantId;
use queen_model::id::QueueId;

use crate::observation::Backlog;

/// One page of partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SurveyPage {
    /// The last partition of the previous page: its queue and its number. Partitions are sorted by these.
    pub after: (QueueId, u64),
    /// The number of partitions.
    pub limit: u32,
    /// The tenants whose bytes are counted.
    pub measured: Vec<TenantId>,
    /// Only the partitions of these queues, which are sorted. `None` means all queues.
    pub only: Option<Vec<QueueId>>,
}

impl SurveyPage {
    /// If only some queues are surveyed: those that are left, each with the number after which its partitions begin.
    pub fn chosen_queues(&self) -> Option<impl Iterator<Item = (QueueId, u64)>> {
        let (last, number) = self.after;
        let left = self.only.as_ref()?.iter().filter(move |&&queue| queue >= last);
        Some(left.map(move |&queue| (queue, if queue == last { number } else { 0 })))
    }
}

/// How many queues there are, and the newest of them. A survey does not find those without partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueList {
    /// The number of queues of all tenants.
    pub count: u64,
    /// The newest queues with their tenants and names.
    pub newest: Vec<(QueueId, TenantId, Arc<str>)>,
}

/// What was found on a page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SurveyFindings {
    /// Backlogs, sorted by queue. A group may have several, which are to be added up.
    pub groups: Vec<GroupFindings>,
    /// The bytes of the messages and dead letters in these partitions, by tenant. A tenant may be in several rows.
    pub bytes: Vec<(TenantId, u64)>,
    /// The last partition of the page. `None` if there are no more pages.
    pub end: Option<(QueueId, u64)>,
}

impl SurveyFindings {
    /// The queues of its groups, in order.
    #[must_use]
    pub fn queues(&self) -> Vec<QueueId> {
        self.groups.chunk_by(|one, next| one.queue == next.queue).map(|rows| rows[0].queue).collect()
    }

    /// Marks the groups that are among these.
    pub fn mark_paused(&mut self, paused: &BTreeSet<(QueueId, Arc<str>)>) {
        for of in self.groups.iter_mut().filter(|of| paused.contains(&(of.queue, Arc::clone(&of.group)))) {
            (of.is_known, of.backlog.is_paused) = (true, true);
        }
    }
}

/// A group of a queue, in one or more partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupFindings {
    /// The queue.
    pub queue: QueueId,
    /// The queue's tenant.
    pub tenant: TenantId,
    /// The queue's name.
    pub name: Arc<str>,
    /// The group.
    pub group: Arc<str>,
    /// Whether it is registered, has a cursor, or is queue mode and has popped. Queue mode is listed in any case.
    pub is_known: bool,
    /// What it has yet to consume.
    pub backlog: Backlog,
}

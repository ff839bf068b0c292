//! Answers requests for the positions of groups. The store returns them for one page of partitions at a time.

use std::{collections::BTreeMap, fmt::Debug, mem, sync::Arc, time::Instant};

use queen_contracts::queries::{
    Output,
    reads::{ListGroups, ListPositions},
};
use queen_coop as coop;
use queen_model::{
    clearance::{Operation, Resource},
    groups::{
        GroupPosition, GroupSum, GroupsFound, GroupsRequest, GroupsView, PartitionPageKey, Positions, PositionsPage,
    },
    store::StoreFailure,
};

use super::TIMED_OUT;
use crate::database::Database;

/// Number of partitions per page.
const PAGE_PARTITIONS: u32 = 250;

/// After this many partitions a request is answered, even with few rows. Sums are only cut between two queues.
const PARTITIONS_MAX: u32 = 50_000;

/// The state of a request for the positions of groups.
#[derive(Debug)]
struct GroupsOp {
    request: GroupsRequest,
    found: GroupsFound,
    /// The sums of the queue that is being read, by group.
    queue: BTreeMap<Arc<str>, GroupSum>,
    /// Number of partitions that were read.
    partitions: u32,
}

/// Reads page after page. Nobody waits for the answer after `until`.
pub(super) async fn read(database: Database, request: GroupsRequest, until: Instant) -> Result<Output, StoreFailure> {
    let mut op = GroupsOp::new(request);
    let groups = database.query(ListGroups { tenant: op.request.tenant, name: op.page().group }).await?;
    op.found.kafka = groups.into_iter().filter_map(|(name, presence)| Some((name, presence?))).collect();
    while Instant::now() < until {
        if let Some(found) = op.add(database.query(ListPositions { page: op.page() }).await?) {
            return Ok(Output::of::<GroupsRequest>(found));
        }
    }
    Err(StoreFailure::Unavailable(TIMED_OUT.into()))
}

impl GroupsOp {
    fn new(request: GroupsRequest) -> Self {
        Self { request, found: GroupsFound::default(), queue: BTreeMap::new(), partitions: 0 }
    }

    /// The page to read next.
    fn page(&self) -> PositionsPage {
        let group = if let GroupsView::One(group) = &self.request.view { Some(Arc::clone(group)) } else { None };
        let GroupsRequest { tenant, after, .. } = &self.request;
        PositionsPage { tenant: *tenant, group, after: after.clone(), limit: PAGE_PARTITIONS }
    }

    fn shows(&self, resource: Resource<'_>) -> bool {
        self.request.clearance.allows(Operation::Describe, resource)
    }

    /// Takes a page. Returns the answer when it is complete.
    fn add(&mut self, page: Positions) -> Option<GroupsFound> {
        let sums = self.request.view == GroupsView::Sums;
        for row in page.rows {
            coop::spend(1);
            if !self.shows(Resource::Topic(&row.place.queue)) || !self.shows(Resource::Group(&row.group)) {
                continue;
            }
            let next = if sums { self.add_to_sums(row) } else { self.add_position(row) };
            if next.is_some() {
                return Some(GroupsFound { next, ..mem::take(&mut self.found) });
            }
        }
        self.partitions += PAGE_PARTITIONS;
        match page.end {
            // An answer never ends there, because the place has the queue's name.
            Some(end) if !self.shows(Resource::Topic(&end.queue)) => {
                self.request.after = PartitionPageKey::end_of(end.queue);
                None
            }
            Some(end) if sums || self.partitions < PARTITIONS_MAX => {
                self.request.after = end;
                None
            }
            next => {
                self.end_queue();
                Some(GroupsFound { next, ..mem::take(&mut self.found) })
            }
        }
    }

    /// Adds a row to the sums. Returns where the next request continues, if the answer is complete without the row.
    fn add_to_sums(&mut self, row: GroupPosition) -> Option<PartitionPageKey> {
        let before = self.queue.values().next().map(|sum| Arc::clone(&sum.queue));
        if let Some(before) = before.filter(|before| *before != row.place.queue) {
            self.end_queue();
            if self.found.sums.len() >= self.request.limit || self.partitions >= PARTITIONS_MAX {
                return Some(PartitionPageKey::end_of(before));
            }
        }
        let sum = self.queue.entry(Arc::clone(&row.group)).or_insert_with(|| GroupSum {
            queue: row.place.queue,
            group: row.group,
            row: row.row,
            ..GroupSum::default()
        });
        sum.cursors += u64::from(row.has_cursor);
        sum.behind += u64::from(row.pending > 0);
        sum.pending += row.pending;
        sum.age_us = sum.age_us.max(row.age_us);
        sum.consumed += row.consumed;
        sum.unfinished += row.unfinished;
        None
    }

    /// Adds the sums of a queue to the answer, except for queue mode if nobody has popped that way.
    fn end_queue(&mut self) {
        let sums = mem::take(&mut self.queue).into_values();
        self.found.sums.extend(sums.filter(|sum| sum.cursors > 0 || sum.row.is_some()));
    }

    /// Adds a row to the answer, if the request is for it. Returns where the next request continues, if the answer is
    /// complete without the row.
    fn add_position(&mut self, row: GroupPosition) -> Option<PartitionPageKey> {
        let is_meant = match self.request.view {
            GroupsView::Older(age_us) => row.age_us.is_some_and(|own_us| own_us > age_us),
            GroupsView::One(_) | GroupsView::Sums => true,
        };
        if !is_meant || !row.has_cursor && row.row.is_none() {
            return None;
        }
        let last = self.found.positions.last().filter(|last| last.place != row.place);
        if let Some(last) = last.filter(|_| self.found.positions.len() >= self.request.limit) {
            return Some(last.place.clone());
        }
        coop::push(&mut self.found.positions, row);
        None
    }
}

#[cfg(test)]
mod tests {
    use queen_ids::TenantId;
    use queen_model::{
        id::Uuid,
        row::{GroupRow, QUEUE_MODE},
    };

    use super::*;

    fn op(view: GroupsView, limit: usize) -> GroupsOp {
        GroupsOp::new(GroupsRequest {
            tenant: TenantId::DEFAULT,
            view,
            after: PartitionPageKey::default(),
            limit,
            clearance: Default::default(),
        })
    }

    fn place(queue: &str, partition: u64) -> PartitionPageKey {
        PartitionPageKey { queue: queue.into(), partition }
    }

    /// A group with a cursor and as many pending messages, whose age in seconds is the same number.
    fn row(queue: &str, partition: u64, group: &str, pending: u64) -> GroupPosition {
        GroupPosition {
            place: place(queue, partition),
            partition: "p".into(),
            id: Uuid([1; 16]),
            group: group.into(),
            row: None,
            has_cursor: true,
            pending,
            oldest_us: (pending > 0).then_some(7),
            age_us: (pending > 0).then_some(pending.cast_signed() * 1_000_000),
            consumed: 1,
            lease: None,
            is_leased: false,
            next: 0,
            run_end: None,
            delayed_until_us: None,
            unfinished: Default::default(),
        }
    }

    fn sums(found: &GroupsFound) -> Vec<(&str, &str, u64, u64, u64)> {
        let sums = found.sums.iter();
        sums.map(|sum| (&*sum.queue, &*sum.group, sum.cursors, sum.behind, sum.pending)).collect()
    }

    #[test]
    fn a_queue_is_summed_over_several_pages() {
        let mut op = op(GroupsView::Sums, 10);
        let first = Positions { rows: vec![row("a", 1, "g", 3), row("a", 2, "g", 0)], end: Some(place("a", 2)) };
        assert_eq!(op.add(first), None);
        assert_eq!(op.page().after, place("a", 2));
        let rows = vec![row("a", 3, "g", 5), row("a", 3, "h", 1), row("b", 1, "g", 0)];
        let found = op.add(Positions { rows, end: None }).expect("the last page");
        assert_eq!(sums(&found), [("a", "g", 3, 2, 8), ("a", "h", 1, 1, 1), ("b", "g", 1, 0, 0)]);
        assert_eq!((found.sums[0].age_us, found.sums[0].consumed, found.next), (Some(5_000_000), 3, None));
    }

    #[test]
    fn queue_mode_counts_every_partition_once_somebody_pops_that_way() {
        let unread = |queue| GroupPosition { has_cursor: false, consumed: 0, ..row(queue, 1, QUEUE_MODE, 4) };
        let rows = vec![unread("a"), unread("b"), row("b", 2, QUEUE_MODE, 1)];
        let found = op(GroupsView::Sums, 10).add(Positions { rows, end: None }).expect("the last page");
        assert_eq!(sums(&found), [("b", QUEUE_MODE, 1, 2, 5)]);
    }

    #[test]
    fn an_answer_with_sums_ends_with_a_whole_queue() {
        let rows = vec![row("a", 1, "g", 0), row("a", 1, "h", 0), row("b", 1, "g", 0)];
        let found = op(GroupsView::Sums, 1).add(Positions { rows, end: None }).expect("enough rows");
        assert_eq!((found.sums.len(), found.next), (2, Some(PartitionPageKey::end_of("a".into()))));
    }

    #[test]
    fn an_answer_with_partitions_ends_with_a_whole_partition() {
        let rows = || vec![row("a", 1, "g", 2), row("a", 1, "h", 2), row("a", 2, "g", 2)];
        let found = op(GroupsView::Older(1_000_000), 1).add(Positions { rows: rows(), end: None });
        let found = found.expect("enough rows");
        assert_eq!((found.positions, found.next), (rows()[..2].to_vec(), Some(place("a", 1))));
    }

    #[test]
    fn only_older_messages_count_as_lag() {
        let registered = GroupRow {
            group: "new".into(),
            mode: "all".into(),
            from_us: 0,
            created_us: 0,
            conflation: false,
            is_paused: false,
        };
        let without_cursor = GroupPosition { has_cursor: false, ..row("a", 1, QUEUE_MODE, 9) };
        let registered = GroupPosition { row: Some(registered), has_cursor: false, ..row("a", 1, "new", 9) };
        let rows = vec![without_cursor, row("a", 1, "g", 2), row("a", 1, "h", 3), registered.clone()];
        let found = op(GroupsView::Older(2_000_000), 10).add(Positions { rows, end: None }).expect("the last page");
        assert_eq!(found.positions, [row("a", 1, "h", 3), registered]);
    }
}

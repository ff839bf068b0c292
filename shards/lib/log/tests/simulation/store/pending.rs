//! Counts pending messages for `maxSize`.

use std::{collections::BTreeMap, sync::Arc};

use queen_model::{
    bound::{PendingPage, PlannedAcks, Span},
    id::QueueId,
    row::{PartitionRow, QUEUE_MODE},
};

use super::Store;

impl Store {
    /// All pending messages of a queue, once these acks are stored.
    pub fn pending(&self, queue: QueueId, acks: &[PlannedAcks]) -> u64 {
        self.partitions.values().filter(|row| row.queue == queue).map(|row| self.pending_in(row, acks)).sum()
    }

    /// Its pages have two partitions, so that most counts take several.
    pub(super) fn pending_page(&self, queue: QueueId, span: Span) -> PendingPage {
        let mut rows: Vec<_> = self
            .partitions
            .values()
            .filter(|row| row.queue == queue && row.number > span.after && row.number <= span.last)
            .collect();
        rows.sort_by_key(|row| row.number);
        rows.truncate(2);
        let groups = rows.iter().flat_map(|row| self.backlogs(row)).filter(|(group, _)| &**group != QUEUE_MODE);
        PendingPage {
            messages: rows.iter().map(|row| self.pending_in(row, &[])).sum(),
            unstable: 0,
            groups: groups.collect(),
            busy: rows
                .iter()
                .filter(|row| self.pending_in(row, &[]) > 0)
                .map(|row| Span::of(row.number))
                .reduce(Span::join),
            registered: self.groups_of(queue).into_iter().map(|row| row.group).collect(),
            has_keys: false,
            rest: rows.get(1).and_then(|row| span.rest(row.number)),
        }
    }

    fn pending_in(&self, row: &PartitionRow, acks: &[PlannedAcks]) -> u64 {
        let mut backlogs = self.backlogs(row);
        for acks in acks.iter().filter(|acks| acks.partition == row.number) {
            backlogs.entry(Arc::clone(&acks.group)).and_modify(|left| *left = left.saturating_sub(acks.offsets));
        }
        let of_queue_mode = backlogs.remove(QUEUE_MODE).expect("it is always listed");
        backlogs.into_values().max().unwrap_or(of_queue_mode)
    }

    fn backlogs(&self, row: &PartitionRow) -> BTreeMap<Arc<str>, u64> {
        let starts =
            self.groups_of(row.queue).into_iter().map(|group| (group.group, self.offset_at(row.id, group.from_us)));
        let cursors = self.cursors.values().filter(|cursor| cursor.partition == row.id);
        let all = [(QUEUE_MODE.into(), 0)].into_iter().chain(starts).chain(
            cursors
                .map(|it| (Arc::clone(&it.group), it.spans.unfinished().map_or(it.next, |count| it.run_end - count))),
        );
        all.map(|(group, next)| (group, row.next.saturating_sub(next.max(row.log_start)))).collect()
    }
}

//! Counts a queue's [pending](queen_model::bound) messages from the positions of its groups, those at facades included.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use queen_model::{
    bound::{PendingPage, PlannedAcks, Span},
    groups::{GroupPosition, PartitionPageKey, PositionsPage},
    id::QueueId,
    row::{QUEUE_MODE, QueueRow},
};

use crate::facade::{CountUnstable, FacadeQueries, PartitionsAfter, QueueById, positions};

/// Runs a [`Load::Pending`](queen_model::store::Load::Pending).
pub async fn page<D: FacadeQueries>(db: &D, queue: QueueId, span: Span, limit: u32) -> Result<PendingPage, D::Error> {
    let Some(queue) = db.run(&QueueById { id: queue }).await? else { return Ok(PendingPage::default()) };
    // A page of positions would go on into the next queues.
    let (after, limit) =
        (span.after, u32::try_from(span.last - span.after).map_or(limit, |numbers| numbers.min(limit)));
    let mut partitions = db.run(&PartitionsAfter { queue: queue.id, after, limit }).await?;
    partitions.retain(|partition| partition.number <= span.last);
    let Some(last) = partitions.last().map(|last| last.number) else { return Ok(PendingPage::default()) };
    let count = partitions.len() as u32;
    // Before the positions, so that a commit between the two hides no message.
    let unstable = db.run(&CountUnstable { queue: queue.id, after, limit: count }).await?;
    let rows = positions_of(db, &queue, after, count).await?;
    let mut groups = HashMap::new();
    for row in rows.iter().filter(|row| row.pending > 0 && is_named(row)) {
        *groups.entry(Arc::clone(&row.group)).or_default() += row.pending;
    }
    let counts = rows.chunk_by(|one, next| one.id == next.id).map(|rows| (rows[0].place.partition, pending(rows, &[])));
    let counts: Vec<_> = counts.filter(|&(_, messages)| messages > 0 || unstable > 0).collect();
    let registered: HashSet<_> = rows.iter().filter(|row| row.row.is_some()).map(|row| &row.group).collect();
    Ok(PendingPage {
        messages: unstable + counts.iter().map(|(_, messages)| messages).sum::<u64>(),
        unstable,
        groups: groups.into_iter().collect(),
        busy: counts.iter().map(|&(number, _)| Span::of(number.min(last))).reduce(Span::join),
        registered: registered.into_iter().cloned().collect(),
        has_keys: positions::has_keys(db, &queue).await?,
        rest: span.rest(last).filter(|_| count == limit),
    })
}

/// Runs a [`Load::Freed`](queen_model::store::Load::Freed).
pub async fn freed<D: FacadeQueries>(db: &D, queue: QueueId, acks: &[PlannedAcks]) -> Result<u64, D::Error> {
    let Some(queue) = db.run(&QueueById { id: queue }).await? else { return Ok(0) };
    let mut freed = 0;
    for acks in acks.chunk_by(|one, next| one.partition == next.partition) {
        let rows = positions_of(db, &queue, acks[0].partition - 1, 1).await?;
        freed += pending(&rows, &[]) - pending(&rows, acks);
    }
    Ok(freed)
}

/// The positions in some partitions of a queue, ordered by partition.
async fn positions_of<D: FacadeQueries>(
    db: &D,
    queue: &QueueRow,
    after: u64,
    limit: u32,
) -> Result<Vec<GroupPosition>, D::Error> {
    let after = PartitionPageKey { queue: Arc::clone(&queue.name), partition: after };
    let mut rows = positions::read(db, &PositionsPage { tenant: queue.tenant, group: None, after, limit }).await?.rows;
    rows.retain(|row| row.place.queue == queue.name);
    Ok(rows)
}

/// The pending messages of one partition once these acks are stored.
fn pending(rows: &[GroupPosition], acks: &[PlannedAcks]) -> u64 {
    let left = |row: &GroupPosition| {
        row.pending.saturating_sub(acks.iter().filter(|acks| acks.group == row.group).map(|acks| acks.offsets).sum())
    };
    let of_named = rows.iter().filter(|row| is_named(row)).map(left).max();
    of_named.or_else(|| rows.first().map(left)).unwrap_or(0)
}

fn is_named(row: &GroupPosition) -> bool {
    &*row.group != QUEUE_MODE
}

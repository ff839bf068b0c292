//! Finds the [jumps](queen_model::jumps) of groups, within the job that causes them. Later their cursors no longer tell.

use std::sync::Arc;

use hashbrown::HashMap;
use queen_contracts::queries::reads::ListGroups;
use queen_model::{
    groups::{GroupAction, GroupChange},
    id::{PartitionId, QueueId},
    jumps::{Jump, Jumps},
    retention::StartChange,
    row::{QUEUE_MODE, QueueRow},
};

use crate::facade::{FacadeQueries, PartitionIds, QueueById, QueueByName, ReadDelivered, groups, positions};

/// A seek of this many partitions reports no jumps, which would take too much memory.
const SEEK_PARTITIONS_MAX: u32 = 50_000;

/// How far a partition has been delivered.
#[derive(Debug)]
pub struct Delivered {
    /// The partition.
    pub partition: PartitionId,
    /// Its oldest offset.
    pub log_start: u64,
    /// The end of its readable messages.
    pub end: u64,
    /// Each group with the first offset that it has yet to get, which may lie below the start. One that conflates is only
    /// owed the newest message.
    pub groups: Vec<(Arc<str>, u64)>,
}

/// The jumps past the messages that a job has just removed.
pub async fn of_removal<D: FacadeQueries>(
    db: &D,
    queue: QueueId,
    starts: &[StartChange],
) -> Result<Option<Box<Jumps>>, D::Error> {
    let moved: HashMap<_, _> = starts.iter().filter(|it| it.after > it.before).map(|it| (it.partition, it)).collect();
    let queue = if moved.is_empty() { None } else { db.run(&QueueById { id: queue }).await? };
    let Some(queue) = queue.filter(has_target) else { return Ok(None) };
    let partitions = Vec::from_iter(moved.keys().copied());
    let mut rows = db.run(&ReadDelivered { partitions: &partitions, group: None }).await?;
    positions::correct_delivered(db, &queue, &mut rows).await?;
    let mut list = Vec::new();
    for Delivered { partition, end, groups, .. } in rows {
        let (before, to) = (moved[&partition].before, moved[&partition].after.min(end));
        let nobody = groups.is_empty().then_some((None, 0));
        for (group, next) in groups.into_iter().map(|(group, next)| (Some(group), next)).chain(nobody) {
            let from = next.max(before);
            list.extend((from < to).then_some(Jump { partition, group, from, to, has_members: false }));
        }
    }
    list.sort_by(|one, other| one.group.cmp(&other.group));
    for of_group in list.chunk_by_mut(|one, next| one.group == next.group) {
        if let (true, name @ Some(_)) = (queue.options.is_topic(), of_group[0].group.clone()) {
            let found = groups::list(db, &ListGroups { tenant: queue.tenant, name }).await?;
            let has_members = found.iter().any(|(_, presence)| groups::has_members(presence.as_ref()));
            of_group.iter_mut().for_each(|jump| jump.has_members = has_members);
        }
    }
    Ok(Some(Box::new(Jumps { queue, list })))
}

/// Where a group is before a seek. It has adopted its keys by then.
pub(crate) struct BeforeSeek {
    queue: QueueRow,
    group: Arc<str>,
    offsets: HashMap<PartitionId, u64>,
}

impl BeforeSeek {
    /// `None` for a change whose jumps are not reported.
    pub(crate) async fn read<D: FacadeQueries>(db: &D, change: &GroupChange) -> Result<Option<Self>, D::Error> {
        let GroupChange { tenant, group, queue: Some(name), action: GroupAction::Seek { partition, .. } } = change
        else {
            return Ok(None);
        };
        let Some(queue) = db.run(&QueueByName { tenant: *tenant, name }).await?.filter(has_target) else {
            return Ok(None);
        };
        let partitions =
            db.run(&PartitionIds { queue: queue.id, name: partition.as_deref(), limit: SEEK_PARTITIONS_MAX }).await?;
        if partitions.len() == SEEK_PARTITIONS_MAX as usize {
            return Ok(None);
        }
        Ok(Some(Self { queue, group: Arc::clone(group), offsets: offsets_of(db, group, &partitions).await? }))
    }

    /// The jumps, once the seek is done.
    pub(crate) async fn jumps<D: FacadeQueries>(self, db: &D) -> Result<Box<Jumps>, D::Error> {
        let Self { queue, group, offsets } = self;
        let after = offsets_of(db, &group, &Vec::from_iter(offsets.keys().copied())).await?;
        let list = after.into_iter().filter_map(|(partition, to)| {
            let from = offsets[&partition];
            (from != to).then(|| Jump { partition, group: Some(Arc::clone(&group)), from, to, has_members: false })
        });
        Ok(Box::new(Jumps { queue, list: list.collect() }))
    }
}

/// The first stored offset that a group is owed in each partition. One that does not exist is owed none.
async fn offsets_of<D: FacadeQueries>(
    db: &D,
    group: &str,
    partitions: &[PartitionId],
) -> Result<HashMap<PartitionId, u64>, D::Error> {
    let offset = |Delivered { partition, log_start, end, groups }| {
        let next = groups.first().map_or(if group == QUEUE_MODE { 0 } else { end }, |&(_, next)| next);
        (partition, next.min(end).max(log_start))
    };
    Ok(db.run(&ReadDelivered { partitions, group: Some(group) }).await?.into_iter().map(offset).collect())
}

fn has_target(queue: &QueueRow) -> bool {
    queue.options.sla().is_some()
}

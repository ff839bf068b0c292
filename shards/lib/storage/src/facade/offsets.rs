//! A group's offsets in whole queues: which of them count, and how keys become cursors.

use std::{collections::BTreeMap, sync::Arc};

use hashbrown::HashMap;
use queen_ids::TenantId;
use queen_model::{
    groups::{ChangedGroup, GroupAction, GroupChange, GroupStep},
    id::{PartitionId, QueueId},
    kafka::{
        facade_keys::{group_key, group_offsets_prefix, topic_offsets_prefix},
        group_json::{PartitionOffset, TopicOffsets},
        groups::{CommittedOffset, GroupId, GroupType, OffsetRow, QueueOffsets},
        request::{PARTITIONS_MAX, index_of},
    },
    options::Indexing,
    row::QueueRow,
};

use super::{Adoption, Partition, keys, keys::OffsetKey};
use crate::facade::{
    AdoptKeys, ChangeCursors, CursorMoves, CursorOffsets, FacadeQueries, PartitionOffsets, PartitionsAfter, QueueById,
    QueueByName, ReadPresence, RegisteredQueues,
};

/// The number of queues in a step that deletes a group.
const STEP_QUEUES: u32 = 1000;

/// The number of partitions that are read at a time. A queue may have millions besides those with an index.
pub(super) const PAGE_PARTITIONS: u32 = 10_000;

/// A group's keys for one queue.
pub(super) struct QueueKeys {
    pub(super) queue: QueueRow,
    pub(super) keys: Vec<OffsetKey>,
}

/// What an adoption has done.
#[derive(Default)]
pub(super) struct Adopted {
    pub(super) changed: Vec<ChangedGroup>,
    /// The offsets in those queues where keys still count, because their partitions have no row.
    pub(super) indexed: Vec<TopicOffsets>,
}

/// A group's keys and cursors in one queue.
struct Merge {
    /// The partitions with a row, by index.
    partitions: HashMap<u32, PartitionId>,
    /// When the cursors have last moved, where there are keys.
    moves: HashMap<PartitionId, i64>,
    keys: Vec<OffsetKey>,
    stored: QueueOffsets,
}

impl Merge {
    /// Reads the cursors after the keys. The other way round, a tombstone and its cursor could be removed in between.
    async fn read<D: FacadeQueries>(db: &D, group: &GroupId, of: QueueKeys) -> Result<Self, D::Error> {
        let QueueKeys { queue, keys } = of;
        let stored = stored(db, group, Some(&[queue.id])).await?.pop();
        let stored = stored.unwrap_or_else(|| QueueOffsets::none(queue.id));
        let rows = indexable(db, &queue).await?;
        let partitions: HashMap<_, _> = indexed(indexing(&queue, &rows), 0, &rows).collect();
        let keyed: Vec<_> = keys.iter().filter_map(|key| partitions.get(&key.offset.index).copied()).collect();
        let moves = if keyed.is_empty() {
            HashMap::new()
        } else {
            db.run(&CursorMoves { group: &group.name, partitions: &keyed }).await?
        };
        Ok(Self { partitions, moves, keys, stored })
    }

    /// The keys that count, with their partitions.
    fn later_keys(&self) -> impl Iterator<Item = (&OffsetKey, Option<PartitionId>)> {
        let placed = self.keys.iter().map(|key| (key, self.partitions.get(&key.offset.index).copied()));
        placed.filter(|(key, partition)| key.is_later_than(partition.and_then(|id| self.moves.get(&id))))
    }

    /// The offsets that count, in the queue with this name.
    fn offsets(&self, name: &str) -> TopicOffsets {
        let mut cursors: HashMap<_, _> = self.stored.cursors.iter().map(|cursor| (cursor.partition, cursor)).collect();
        let mut offsets: BTreeMap<_, _> =
            self.stored.ranges.0.iter().map(|&index| (index, (CommittedOffset::bare(0), true))).collect();
        for (&index, id) in &self.partitions {
            offsets.extend(cursors.remove(id).map(|cursor| (index, (cursor.offset(), true))));
        }
        for (OffsetKey { offset, .. }, _) in self.later_keys() {
            let has_cursor = offsets.remove(&offset.index).is_some();
            offsets.extend(offset.committed.clone().map(|committed| (offset.index, (committed, has_cursor))));
        }
        let offset = |(index, (CommittedOffset { next, leader_epoch, metadata }, has_cursor))| PartitionOffset {
            index,
            offset: next,
            leader_epoch,
            metadata,
            has_cursor,
        };
        TopicOffsets {
            id: self.stored.queue,
            name: name.to_owned(),
            offsets: offsets.into_iter().map(offset).collect(),
            has_other_cursors: !cursors.is_empty(),
        }
    }

    /// What turns the keys into cursors.
    fn adoption(&self, group: &GroupId) -> Adoption {
        let (mut moved, mut deleted) = (Vec::new(), Vec::new());
        let mut ranges = self.stored.ranges.clone();
        for (key, partition) in self.later_keys() {
            match (&key.offset.committed, partition) {
                (Some(offset), Some(partition)) => moved.push((offset.row(partition), key.written_us)),
                (Some(_), None) => {}
                (None, partition) => {
                    deleted.extend(partition.map(|partition| (partition, key.written_us)));
                    ranges.0.remove(&key.offset.index);
                }
            }
        }
        let (queue, ranges) = (self.stored.queue, (ranges != self.stored.ranges).then_some(ranges));
        Adoption { queue, group: Arc::clone(&group.name), moved, deleted, ranges }
    }
}

/// Goes through a queue's partitions. `take` gets those of each page that are [`indexable`], and the others.
async fn for_each_page<D: FacadeQueries>(
    db: &D,
    queue: &QueueRow,
    mut take: impl AsyncFnMut(Vec<Partition>, Vec<Partition>) -> Result<(), D::Error>,
) -> Result<(), D::Error> {
    let first = if queue.options.topic.indexing == Some(Indexing::Numbered) { 0 } else { PARTITIONS_MAX };
    let (mut ranks, mut after) = (0..first, 0);
    loop {
        let page = db.run(&PartitionsAfter { queue: queue.id, after, limit: PAGE_PARTITIONS }).await?;
        let is_last = page.len() < PAGE_PARTITIONS as usize;
        after = page.last().map_or(after, |row| row.number);
        let (indexable, others) =
            page.into_iter().partition(|row| ranks.next().is_some() || index_of(&row.name).is_some());
        take(indexable, others).await?;
        if is_last {
            return Ok(());
        }
    }
}

/// The partitions of a queue that may have an index: the first ones, and those with a number for a name.
pub(super) async fn indexable<D: FacadeQueries>(db: &D, queue: &QueueRow) -> Result<Vec<Partition>, D::Error> {
    let mut found = Vec::new();
    for_each_page(db, queue, async |indexable, _| {
        found.extend(indexable);
        Ok(())
    })
    .await?;
    Ok(found)
}

/// How a queue's partitions get their indexes. If that is not stored yet, their names decide, as in
/// [`TopicRow::indexing`](queen_model::kafka::request::TopicRow::indexing).
pub(super) fn indexing(queue: &QueueRow, partitions: &[Partition]) -> Indexing {
    let is_numbered = || partitions.is_empty() || partitions.iter().any(|row| index_of(&row.name).is_some());
    queue.options.topic.indexing.unwrap_or_else(|| if is_numbered() { Indexing::Numbered } else { Indexing::Ranked })
}

/// Those of some consecutive partitions that have an index. `rank` others come before them.
pub(super) fn indexed(
    indexing: Indexing,
    rank: u64,
    partitions: &[Partition],
) -> impl Iterator<Item = (u32, PartitionId)> {
    (rank..).zip(partitions).filter_map(move |(rank, partition)| {
        let index = match indexing {
            Indexing::Numbered => index_of(&partition.name),
            Indexing::Ranked => u32::try_from(rank).ok().filter(|&index| index < PARTITIONS_MAX),
        };
        Some((index?, partition.id))
    })
}

/// What a group's cursors say, in these queues or in all.
///
/// If they are many, only one is kept of those in a queue's partitions without an index. It shows that the group has consumers
/// over HTTP, and so keeps it from expiring.
pub(super) async fn stored<D: FacadeQueries>(
    db: &D,
    group: &GroupId,
    queues: Option<&[QueueId]>,
) -> Result<Vec<QueueOffsets>, D::Error> {
    let queues = match queues {
        Some(queues) => queues,
        None => &db.run(&RegisteredQueues { group }).await?,
    };
    let mut offsets = db.run(&CursorOffsets { group, queues, limit: PAGE_PARTITIONS }).await?;
    if offsets.iter().map(|of| of.cursors.len()).sum::<usize>() < PAGE_PARTITIONS as usize {
        return Ok(offsets);
    }
    for of in &mut offsets {
        of.cursors.clear();
        let Some(queue) = db.run(&QueueById { id: of.queue }).await? else { continue };
        let mut unindexed = None;
        for_each_page(db, &queue, async |indexable, others| {
            of.cursors.extend(cursors_in(db, group, &indexable).await?);
            if unindexed.is_none() {
                unindexed = cursors_in(db, group, &others).await?.pop();
            }
            Ok(())
        })
        .await?;
        of.cursors.extend(unindexed);
    }
    Ok(offsets)
}

async fn cursors_in<D: FacadeQueries>(db: &D, group: &GroupId, rows: &[Partition]) -> Result<Vec<OffsetRow>, D::Error> {
    if rows.is_empty() {
        return Ok(Vec::new());
    }
    let partitions = &Vec::from_iter(rows.iter().map(|row| row.id));
    db.run(&PartitionOffsets { group: &group.name, partitions }).await
}

/// Whether it is a share group. A facade's consumers of that name are strangers to it, and must not move it past its jobs.
pub(super) async fn ignores_keys<D: FacadeQueries>(db: &D, group: &GroupId) -> Result<bool, D::Error> {
    Ok(db.run(&ReadPresence { group }).await?.is_some_and(|presence| presence.group_type == GroupType::Share))
}

/// The keys with the prefix of a group, by queue. Those of deleted queues are left out.
pub(super) async fn by_queue<D: FacadeQueries>(
    db: &D,
    tenant: TenantId,
    prefix: &str,
) -> Result<Vec<QueueKeys>, D::Error> {
    let mut topics: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for key in keys::with_prefix(db, tenant, prefix, OffsetKey::read).await? {
        topics.entry(Arc::clone(&key.offset.topic)).or_default().push(key);
    }
    let mut queues = Vec::new();
    for (topic, mut keys) in topics {
        let Some(queue) = db.run(&QueueByName { tenant, name: &topic }).await? else { continue };
        keys.retain(|key| key.is_of(&queue));
        queues.extend((!keys.is_empty()).then_some(QueueKeys { queue, keys }));
    }
    Ok(queues)
}

/// The offsets of a group that count in a queue.
pub(super) async fn in_queue<D: FacadeQueries>(
    db: &D,
    group: &GroupId,
    queue: QueueRow,
) -> Result<TopicOffsets, D::Error> {
    let (name, prefix) = (Arc::clone(&queue.name), topic_offsets_prefix(&group.name, &queue.name));
    let read = |row: &_| OffsetKey::read(row).filter(|key| key.is_of(&queue));
    let keys = keys::with_prefix(db, group.tenant, &prefix, read).await?;
    Ok(Merge::read(db, group, QueueKeys { queue, keys }).await?.offsets(&name))
}

/// The offsets of a group that count, in one queue or in all.
pub async fn committed<D: FacadeQueries>(
    db: &D,
    group: &GroupId,
    queue: Option<QueueId>,
) -> Result<Vec<TopicOffsets>, D::Error> {
    let mut topics = Vec::new();
    let mut ids = Vec::from_iter(queue);
    if queue.is_none() {
        let keyed = by_queue(db, group.tenant, &group_offsets_prefix(&group.name)).await?;
        ids = db.run(&RegisteredQueues { group }).await?;
        for of in keyed {
            let name = Arc::clone(&of.queue.name);
            ids.retain(|&other| other != of.queue.id);
            topics.push(Merge::read(db, group, of).await?.offsets(&name));
        }
    }
    for id in ids {
        let Some(queue) = db.run(&QueueById { id }).await?.filter(|queue| queue.tenant == group.tenant) else {
            continue;
        };
        topics.push(in_queue(db, group, queue).await?);
    }
    topics.retain(|topic| !topic.offsets.is_empty() || topic.has_other_cursors);
    topics.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    Ok(topics)
}

/// Turns a group's keys into cursors where they are later. A tombstone goes with the cursor that it hides, and the group
/// leaves a queue in which it has nothing else. Doing it again changes nothing.
pub(super) async fn adopt<D: FacadeQueries>(db: &D, group: &GroupId) -> Result<Adopted, D::Error> {
    let queues = by_queue(db, group.tenant, &group_offsets_prefix(&group.name)).await?;
    if queues.is_empty() || ignores_keys(db, group).await? {
        return Ok(Adopted::default());
    }
    let (mut adopted, mut has_left_queue) = (Adopted::default(), false);
    let registered = db.run(&RegisteredQueues { group }).await?;
    for of in queues {
        let (id, name) = (of.queue.id, Arc::clone(&of.queue.name));
        let merge = Merge::read(db, group, of).await?;
        let topic = merge.offsets(&name);
        if has_left(db, group, &topic).await? {
            adopted.changed.extend(delete_cursors(db, group, Some(name)).await?);
            has_left_queue = true;
        } else {
            let adoption = merge.adoption(group);
            let is_done = adoption.moved.is_empty() && adoption.deleted.is_empty() && adoption.ranges.is_none();
            if !is_done || !registered.contains(&id) {
                adopted.changed.extend(db.run(&AdoptKeys { adoption: &adoption }).await?);
            }
            if merge.later_keys().any(|(key, partition)| partition.is_none() && !key.is_tombstone()) {
                adopted.indexed.push(topic);
            }
        }
        let tombstones = merge.keys.iter().filter(|key| key.is_tombstone());
        keys::delete(db, group.tenant, &tombstones.map(OffsetKey::deletion).collect::<Vec<_>>()).await?;
    }
    if has_left_queue && db.run(&RegisteredQueues { group }).await?.is_empty() && !is_listed(db, group).await? {
        // A facade has deleted the whole group.
        adopted.changed.extend(delete_cursors(db, group, None).await?);
    }
    Ok(adopted)
}

/// Whether tombstones have taken a group out of a queue. Its cursors without an index only go with the whole group.
pub(super) async fn has_left<D: FacadeQueries>(
    db: &D,
    group: &GroupId,
    topic: &TopicOffsets,
) -> Result<bool, D::Error> {
    Ok(topic.offsets.is_empty() && !(topic.has_other_cursors && is_listed(db, group).await?))
}

/// Whether a facade has written the group's own key, which it deletes with the group.
async fn is_listed<D: FacadeQueries>(db: &D, group: &GroupId) -> Result<bool, D::Error> {
    Ok(!keys::named(db, group.tenant, [group_key(&group.name)], |_| Some(())).await?.is_empty())
}

/// Deletes a group from one queue, or altogether, and leaves its keys.
async fn delete_cursors<D: FacadeQueries>(
    db: &D,
    group: &GroupId,
    queue: Option<Arc<str>>,
) -> Result<Vec<ChangedGroup>, D::Error> {
    let action = GroupAction::Delete { registration: true };
    let change = GroupChange { tenant: group.tenant, group: Arc::clone(&group.name), queue, action };
    let (mut step, mut changed) = (GroupStep { change, after: None, limit: STEP_QUEUES }, Vec::new());
    loop {
        let done = db.run(&ChangeCursors { step: &step }).await?;
        changed.extend(done.groups);
        step.after = done.next;
        if step.after.is_none() {
            return Ok(changed);
        }
    }
}

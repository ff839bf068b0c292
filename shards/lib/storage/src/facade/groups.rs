//! The jobs of Kafka's groups and the changes by operators, with the keys taken into account.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::future::{try_join, try_join3};
use hashbrown::HashMap;
use queen_contracts::queries::reads::{ListGroups, ListIdle};
use queen_ids::TenantId;
use queen_model::{
    groups::{GroupAction, GroupChange, GroupChanged, GroupStep},
    id::QueueId,
    kafka::{
        facade_keys,
        facade_keys::{GROUPS_PREFIX, Group, LIVE_PREFIX, Live, OFFSETS_PREFIX, group_offsets_prefix, stage_key},
        groups::{CommittedOffset, FacadeUse, GroupId, GroupJob, GroupOutcome, GroupWrite, OffsetWrite, Presence},
    },
    key::KeyRow,
};

use super::{keys, keys::OffsetKey, offsets, offsets::Adopted};
use crate::facade::{
    ChangeCursors, CursorGroups, CursorMoves, FacadeQueries, FindUnstable, IdleCursorGroups, NewestKeyTime, QueueById,
    QueueByName, ReadClock, ReadFirstJoin, SampleKeys, StageOffsets, WriteCursors,
};
use crate::jumps::BeforeSeek;

type Groups = Vec<(Arc<str>, Option<Presence>)>;

/// Runs one job. Where most groups need nothing but the job itself, the search for keys runs beside it.
pub async fn run<D: FacadeQueries>(db: &D, job: &GroupJob) -> Result<GroupOutcome, D::Error> {
    let has_keys = async |group: &GroupId| keys::any(db, group.tenant, &group_offsets_prefix(&group.name)).await;
    match job {
        GroupJob::Offsets(group, queues) => {
            match try_join(has_keys(group), offsets::stored(db, group, queues.as_deref())).await? {
                (false, offsets) => Ok(GroupOutcome::Offsets(offsets)),
                (true, _) => adopt_and_read(db, group, queues.as_deref()).await,
            }
        }
        GroupJob::Write(write) if write.offsets.is_empty() => db.run(&WriteCursors { write }).await,
        GroupJob::Write(write) => {
            let (has_keys, outcome) = try_join(has_keys(&write.group), db.run(&WriteCursors { write })).await?;
            if has_keys && matches!(outcome, GroupOutcome::Written { .. }) {
                supersede(db, write).await?;
            }
            Ok(outcome)
        }
        GroupJob::Adopt(group) => {
            let changed = offsets::adopt(db, group).await?.changed;
            Ok(GroupOutcome::Adopted { changed, offsets: Vec::new(), indexed: Vec::new() })
        }
        GroupJob::Stage(staged) => db.run(&StageOffsets { staged }).await,
        GroupJob::Unstable(group) => db.run(&FindUnstable { group }).await.map(GroupOutcome::Unstable),
    }
}

async fn adopt_and_read<D: FacadeQueries>(
    db: &D,
    group: &GroupId,
    queues: Option<&[QueueId]>,
) -> Result<GroupOutcome, D::Error> {
    let Adopted { changed, mut indexed } = offsets::adopt(db, group).await?;
    let mut offsets = offsets::stored(db, group, queues).await?;
    indexed.retain(|topic| offsets.iter().any(|asked| asked.queue == topic.id));
    offsets.retain(|asked| indexed.iter().all(|topic| topic.id != asked.queue));
    Ok(GroupOutcome::Adopted { changed, offsets, indexed })
}

/// Deletes the keys that would still count after a write, and say something else. The write has left no later cursor where
/// it deletes an offset, where the partition has no row, and where it repeats what the cursor said.
async fn supersede<D: FacadeQueries>(db: &D, GroupWrite { group, offsets, .. }: &GroupWrite) -> Result<(), D::Error> {
    let mut queues: BTreeMap<_, HashMap<u32, &OffsetWrite>> = BTreeMap::new();
    for write in offsets {
        queues.entry(write.queue).or_default().insert(write.index, write);
    }
    let partitions: Vec<_> = offsets.iter().filter_map(|write| write.partition).collect();
    let (moves, mut outdated) =
        (db.run(&CursorMoves { group: &group.name, partitions: &partitions }).await?, Vec::new());
    let is_same = |one: &Option<CommittedOffset>, other| one.is_some() && one == other;
    for (id, writes) in queues {
        let Some(queue) = db.run(&QueueById { id }).await? else { continue };
        let names = writes.keys().map(|&index| facade_keys::offset_key(&group.name, &queue.name, index));
        for key in keys::named(db, group.tenant, names, OffsetKey::read).await? {
            let write = writes[&key.offset.index];
            if key.is_later_than(write.partition.and_then(|id| moves.get(&id)))
                && !is_same(&key.offset.committed, &write.offset)
            {
                outdated.push(key.deletion());
            }
        }
    }
    keys::delete(db, group.tenant, &outdated).await
}

/// What facades have done with a group.
pub async fn facade_use<D: FacadeQueries>(db: &D, group: &GroupId) -> Result<FacadeUse, D::Error> {
    let prefix = group_offsets_prefix(&group.name);
    let (live, committed_us) = try_join(
        live(db, group.tenant, Some(&group.name)),
        db.run(&NewestKeyTime { tenant: group.tenant, prefix: &prefix }),
    )
    .await?;
    Ok(FacadeUse { has_members: live.iter().any(|live| live.presence.members > 0), committed_us })
}

/// The groups that facades coordinate now, or the one with this name.
async fn live<D: FacadeQueries>(db: &D, tenant: TenantId, name: Option<&str>) -> Result<Vec<Live>, D::Error> {
    let read = |row: &KeyRow| Some((Live::read(&row.key, &row.value)?, row.updated_us));
    let found = match name {
        Some(name) => keys::named(db, tenant, [facade_keys::live_key(name)], read).await?,
        None => keys::with_prefix(db, tenant, LIVE_PREFIX, read).await?,
    };
    if found.is_empty() {
        return Ok(Vec::new());
    }
    let now_us = db.run(&ReadClock).await?;
    Ok(found
        .into_iter()
        .filter(|(live, written_us)| live.is_fresh(now_us - written_us))
        .map(|(live, _)| live)
        .collect())
}

/// The groups that facades have listed, or the one with this name.
async fn listed<D: FacadeQueries>(db: &D, tenant: TenantId, name: Option<&str>) -> Result<Vec<Group>, D::Error> {
    let read = |row: &KeyRow| Group::read(&row.key, &row.value);
    match name {
        Some(name) => keys::named(db, tenant, [facade_keys::group_key(name)], read).await,
        None => keys::with_prefix(db, tenant, GROUPS_PREFIX, read).await,
    }
}

/// When a group first had a member, at a listener or a facade, in milliseconds since 1970.
pub async fn first_join_ms<D: FacadeQueries>(db: &D, group: &GroupId) -> Result<Option<u64>, D::Error> {
    let (at_listener_us, keys) =
        try_join(db.run(&ReadFirstJoin { group }), listed(db, group.tenant, Some(&group.name))).await?;
    let at_listener_ms = at_listener_us.map(|at_us| at_us.unsigned_abs() / 1000);
    Ok(keys.iter().filter_map(|key| key.first_join_ms).chain(at_listener_ms).min())
}

/// Lists the groups of facades among the others, and leaves out those that a facade has deleted.
pub async fn list<D: FacadeQueries>(db: &D, ListGroups { tenant, name }: &ListGroups) -> Result<Groups, D::Error> {
    let (tenant, name) = (*tenant, name.as_deref());
    let mut groups = BTreeMap::from_iter(db.run(&CursorGroups { tenant, name }).await?);
    let (tenants, prefix) = ([tenant], name.map_or_else(|| OFFSETS_PREFIX.to_owned(), group_offsets_prefix));
    let (listed, live, samples) = try_join3(
        listed(db, tenant, name),
        live(db, tenant, name),
        db.run(&SampleKeys { tenants: &tenants, prefix: &prefix }),
    )
    .await?;
    let mut unlisted: BTreeSet<_> =
        samples.iter().filter_map(|(_, key)| Some(facade_keys::split_offset_key(key)?.group_prefix)).collect();
    for group in listed {
        unlisted.remove(&*group_offsets_prefix(&group.name));
        groups.entry(Arc::clone(&group.name)).or_default().get_or_insert_with(|| group.presence());
    }
    for prefix in unlisted {
        let queues = offsets::by_queue(db, tenant, prefix).await?;
        let Some(name) = queues.first().map(|of| Arc::clone(&of.keys[0].offset.group)) else { continue };
        let group = GroupId { tenant, name };
        if !queues.iter().flat_map(|of| &of.keys).all(OffsetKey::is_tombstone) {
            groups.entry(group.name).or_default().get_or_insert_default();
        } else if groups.get(&group.name).is_some_and(|presence| !has_members(presence.as_ref()))
            && offsets::committed(db, &group, None).await?.iter().all(|topic| topic.offsets.is_empty())
        {
            groups.remove(&group.name);
        }
    }
    for Live { name, presence, .. } in live {
        let known = groups.entry(name).or_default();
        if !has_members(known.as_ref()) {
            *known = Some(presence);
        }
    }
    Ok(groups.into_iter().collect())
}

pub(crate) fn has_members(presence: Option<&Presence>) -> bool {
    presence.is_some_and(|presence| presence.members > 0)
}

/// Lists the idle groups that facades have not used for as long either.
pub async fn idle<D: FacadeQueries>(db: &D, list: &ListIdle) -> Result<Vec<GroupId>, D::Error> {
    let mut idle = Vec::new();
    for group in db.run(&IdleCursorGroups { list }).await? {
        let is_idle = match (facade_use(db, &group).await?, list.with_offsets_us) {
            (FacadeUse { has_members: true, .. }, _) | (FacadeUse { committed_us: Some(_), .. }, None) => false,
            (FacadeUse { committed_us: Some(at_us), .. }, Some(idle_us)) => at_us < db.run(&ReadClock).await? - idle_us,
            (FacadeUse { committed_us: None, .. }, _) => true,
        };
        if is_idle && !keys::any(db, group.tenant, &stage_key(&group_offsets_prefix(&group.name))).await? {
            idle.push(group);
        }
    }
    Ok(idle)
}

/// Does one step of an operator's change.
pub async fn change<D: FacadeQueries>(db: &D, step: &GroupStep) -> Result<GroupChanged, D::Error> {
    let before = BeforeSeek::read(db, &step.change).await?;
    let mut changed = change_offsets(db, step).await?;
    if step.after.is_none() {
        drop_staged(db, &step.change).await?;
    }
    if let Some(before) = before {
        changed.jumps = Some(before.jumps(db).await?);
    }
    Ok(changed)
}

/// How the keys of the offsets in the queues of a change begin.
fn prefix_of(change: &GroupChange) -> String {
    match &change.queue {
        Some(queue) => facade_keys::topic_offsets_prefix(&change.group, queue),
        None => group_offsets_prefix(&change.group),
    }
}

/// Keeps the open transactions of facades from committing their offsets over a change.
async fn drop_staged<D: FacadeQueries>(db: &D, change: &GroupChange) -> Result<(), D::Error> {
    let partition = match &change.action {
        GroupAction::StartFrom(..) | GroupAction::Pause(_) => return Ok(()),
        GroupAction::Delete { .. } => None,
        GroupAction::Seek { partition, .. } => partition.as_ref(),
    };
    let (tenant, prefix) = (change.tenant, stage_key(&prefix_of(change)));
    let mut staged = keys::with_prefix(db, tenant, &prefix, deletion).await?;
    if let (Some(name), Some(queue), false) = (partition, &change.queue, staged.is_empty()) {
        let Some(queue) = db.run(&QueueByName { tenant, name: queue }).await? else { return Ok(()) };
        let rows = offsets::indexable(db, &queue).await?;
        let moved = rows.iter().find(|row| row.name == *name).map(|row| row.id);
        let index = offsets::indexed(offsets::indexing(&queue, &rows), 0, &rows).find(|(_, id)| Some(*id) == moved);
        let own = index.map(|(index, _)| format!("{prefix}{index}"));
        staged.retain(|(key, _)| Some(&**key) == own.as_deref());
    }
    keys::delete(db, tenant, &staged).await
}

#[expect(clippy::unnecessary_wraps, reason = "it is given to what reads keys")]
fn deletion(row: &KeyRow) -> Option<(Arc<str>, u64)> {
    Some((Arc::clone(&row.key), row.version))
}

/// A deletion begins with the keys. A seek leaves them, as its cursors are later.
async fn change_offsets<D: FacadeQueries>(db: &D, step: &GroupStep) -> Result<GroupChanged, D::Error> {
    let (change, tenant) = (&step.change, step.change.tenant);
    let (GroupAction::Delete { registration }, None) = (&change.action, &step.after) else {
        return db.run(&ChangeCursors { step }).await;
    };
    let deleted = keys::with_prefix(db, tenant, &prefix_of(change), deletion).await?;
    let offsets = deleted.len() as u64;
    keys::delete(db, tenant, &deleted).await?;
    // A group with members stays listed by its live key. Their coordinator misses the group's own key at its next write,
    // and then no longer takes their offsets for stored.
    let has_members = live(db, tenant, Some(&change.group)).await?.iter().any(|live| live.presence.members > 0);
    let own_key = (change.deletes_group() || has_members).then(|| facade_keys::group_key(&change.group));
    let live_key = (change.deletes_group() && !has_members).then(|| facade_keys::live_key(&change.group));
    let others = keys::named(db, tenant, own_key.into_iter().chain(live_key), deletion).await?;
    keys::delete(db, tenant, &others).await?;
    let has_found_group = offsets > 0 || change.deletes_group() && !others.is_empty();
    let mut changed = db.run(&ChangeCursors { step }).await?;
    // A partition may have both.
    changed.cursors = changed.cursors.max(offsets);
    changed.registrations = changed.registrations.max((*registration && has_found_group).into());
    Ok(changed)
}

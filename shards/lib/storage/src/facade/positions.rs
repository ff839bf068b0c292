//! Lays the keys over the cursors of a page of partitions, for views, metrics and retention.
//!
//! A group with keys in a queue counts as it would after a commit on the listener: it is registered there, and has yet to
//! read all of a partition in which it has no offset.

use std::{collections::BTreeSet, ops::ControlFlow, sync::Arc};

use hashbrown::{HashMap, HashSet};
use queen_contracts::{
    observation::Backlog,
    queries::reads::ListUndelivered,
    survey::{GroupFindings, SurveyFindings, SurveyPage},
};
use queen_ids::TenantId;
use queen_model::{
    groups::{GroupPosition, PartitionPageKey, Positions, PositionsPage},
    id::PartitionId,
    kafka::{facade_keys, facade_keys::OFFSETS_PREFIX, groups::GroupId},
    options::Indexing,
    read::{DEPTH_ROW_BYTES, Depth, Unfinished},
    retention::Retain,
    row::{GroupRow, QueueRow},
};

use super::{CursorPositions, Partition, keys, keys::OffsetKey, offsets};
use crate::facade::{
    CursorMoves, CursorPage, FacadeQueries, LagsFrom, PartitionRank, PartitionsAfter, QueueById, QueueByName,
    ReadClock, SampleKeys,
};
use crate::{jumps::Delivered, unfinished::count_in_positions};

/// The most messages that a cursor counts as consumed.
const CONSUMED_MAX: u64 = 1 << 40;

/// The prefixes of the keys of each group and topic, by tenant and by the topic's part of the key.
struct Prefixes(HashMap<(TenantId, Box<str>), Vec<Box<str>>>);

impl Prefixes {
    /// Reads those of one group, or of all.
    async fn read<D: FacadeQueries>(db: &D, tenants: &[TenantId], group: Option<&str>) -> Result<Self, D::Error> {
        let prefix = group.map_or_else(|| OFFSETS_PREFIX.to_owned(), facade_keys::group_offsets_prefix);
        let mut topics: HashMap<_, Vec<Box<str>>> = HashMap::new();
        for (tenant, key) in db.run(&SampleKeys { tenants, prefix: &prefix }).await? {
            let Some(parts) = facade_keys::split_offset_key(&key) else { continue };
            let prefixes = topics.entry((tenant, parts.topic.into())).or_default();
            if prefixes.last().is_none_or(|last| **last != *parts.topic_prefix) {
                prefixes.push(parts.topic_prefix.into());
            }
        }
        Ok(Self(topics))
    }

    fn of(&self, tenant: TenantId, topic: &str) -> Vec<&str> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let parts = facade_keys::spellings(topic).into_iter();
        parts.filter_map(|part| self.0.get(&(tenant, part.into()))).flatten().map(|prefix| &**prefix).collect()
    }
}

/// Where keys put a group in a partition. Where its cursor is later, they put it nowhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Keyed {
    /// At this offset.
    At(u64),
    /// At the start, because its offset was deleted.
    Reset,
    /// It has neither a key nor a cursor here, so it is at the start unless its registration names another.
    Unread,
    /// The same in a partition that Kafka's consumers do not see. Its messages are not their lag.
    Hidden,
    /// It was deleted from the queue.
    Gone,
}

impl Keyed {
    /// The first offset that the group may still need.
    fn offset(self) -> Option<u64> {
        match self {
            Self::At(offset) => Some(offset),
            Self::Reset | Self::Unread | Self::Hidden => Some(0),
            Self::Gone => None,
        }
    }
}

/// A group that has keys in a queue, and where they put it in some partitions.
struct Overlay {
    group: Arc<str>,
    partitions: HashMap<PartitionId, Keyed>,
}

/// The overlays of all groups on some consecutive partitions of a queue.
async fn overlays<D: FacadeQueries>(
    db: &D,
    queue: &QueueRow,
    prefixes: &[&str],
    partitions: &[Partition],
) -> Result<Vec<Overlay>, D::Error> {
    let indexes = indexes(db, queue, partitions).await?;
    let ids: Vec<_> = partitions.iter().map(|partition| partition.id).collect();
    let read = |row: &_| OffsetKey::read(row).filter(|key| key.offset.topic == queue.name && key.is_of(queue));
    let seen: HashSet<_> = indexes.values().collect();
    let unread = |id: &PartitionId| (*id, if seen.contains(id) { Keyed::Unread } else { Keyed::Hidden });
    let mut overlays = Vec::new();
    for prefix in prefixes {
        let mut name = None;
        let until_an_offset = |row: &_| match read(row) {
            Some(key) => {
                name = Some(Arc::clone(&key.offset.group));
                if key.is_tombstone() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            }
            None => ControlFlow::Continue(()),
        };
        let has_offset = keys::visit(db, queue.tenant, prefix, until_an_offset).await?;
        let Some(group) = name.map(|name| GroupId { tenant: queue.tenant, name }) else { continue };
        if offsets::ignores_keys(db, &group).await? {
            continue;
        }
        if !has_offset && offsets::has_left(db, &group, &offsets::in_queue(db, &group, queue.clone()).await?).await? {
            overlays.push(Overlay { group: group.name, partitions: ids.iter().map(|&id| (id, Keyed::Gone)).collect() });
            continue;
        }
        let names = indexes.keys().map(|index| format!("{prefix}{index}"));
        let found = keys::named(db, queue.tenant, names, read).await?;
        let moves = db.run(&CursorMoves { group: &group.name, partitions: &ids }).await?;
        let mut partitions: HashMap<_, _> = ids.iter().filter(|id| !moves.contains_key(*id)).map(unread).collect();
        for key in found {
            let id = indexes[&key.offset.index];
            if key.is_later_than(moves.get(&id)) {
                partitions.insert(id, key.offset.committed.map_or(Keyed::Reset, |offset| Keyed::At(offset.cursor())));
            }
        }
        overlays.push(Overlay { group: group.name, partitions });
    }
    Ok(overlays)
}

/// Some consecutive partitions of a queue by index.
async fn indexes<D: FacadeQueries>(
    db: &D,
    queue: &QueueRow,
    partitions: &[Partition],
) -> Result<HashMap<u32, PartitionId>, D::Error> {
    let mut indexing = offsets::indexing(queue, partitions);
    if indexing == Indexing::Ranked && queue.options.topic.indexing.is_none() {
        // Any other partition may have a number for a name.
        indexing = offsets::indexing(queue, &offsets::indexable(db, queue).await?);
    }
    let rank = match partitions.first() {
        Some(first) if indexing == Indexing::Ranked => {
            db.run(&PartitionRank { queue: queue.id, number: first.number }).await?
        }
        _ => 0,
    };
    Ok(offsets::indexed(indexing, rank, partitions).collect())
}

/// Changes the positions in some consecutive partitions of a queue, and leaves them unsorted. Returns the groups that have
/// keys there.
async fn lay_over<D: FacadeQueries>(
    db: &D,
    queue: &QueueRow,
    prefixes: &[&str],
    partitions: &[Partition],
    rows: &mut Vec<GroupPosition>,
) -> Result<Vec<Arc<str>>, D::Error> {
    let mut groups = Vec::new();
    for Overlay { group, partitions: mut keyed } in overlays(db, queue, prefixes, partitions).await? {
        let is_own = |row: &GroupPosition| row.group == group && row.place.queue == queue.name;
        let registration = rows.iter().find(|row| is_own(row)).and_then(|row| row.row.clone());
        keyed.retain(|_, keyed| *keyed != Keyed::Unread || registration.is_none());
        rows.retain(|row| !keyed.contains_key(&row.id) || row.group != group);
        keyed.retain(|_, keyed| *keyed != Keyed::Hidden);
        let registration = registration.unwrap_or_else(|| GroupRow {
            group: Arc::clone(&group),
            mode: "all".into(),
            from_us: 0,
            created_us: queue.created_us,
            conflation: false,
            is_paused: false,
        });
        let offsets: Vec<_> = keyed.iter().filter_map(|(&id, keyed)| Some((id, keyed.offset()?))).collect();
        let lags = db.run(&LagsFrom { offsets: &offsets }).await?;
        rows.extend(partitions.iter().filter_map(|partition| {
            let (keyed, lag) = (keyed.get(&partition.id)?, lags.get(&partition.id)?);
            Some(GroupPosition {
                place: PartitionPageKey { queue: Arc::clone(&queue.name), partition: partition.number },
                partition: Arc::clone(&partition.name),
                id: partition.id,
                group: Arc::clone(&group),
                row: Some(registration.clone()),
                has_cursor: matches!(keyed, Keyed::At(_)),
                next: keyed.offset()?,
                pending: lag.pending,
                oldest_us: lag.oldest_us,
                age_us: lag.age_us,
                consumed: keyed.offset()?.min(CONSUMED_MAX),
                lease: None,
                is_leased: false,
                run_end: None,
                delayed_until_us: None,
                unfinished: Unfinished::NONE,
            })
        }));
        groups.push(group);
    }
    Ok(groups)
}

/// Reads a page of positions, with what their spans hold.
pub async fn list<D: FacadeQueries>(db: &D, page: &PositionsPage) -> Result<Positions, D::Error> {
    let mut positions = read(db, page).await?;
    count_in_positions(db, page.group.as_deref(), positions.rows.iter_mut(), true).await?;
    Ok(positions)
}

/// Reads a page of positions, but no spans.
pub async fn read<D: FacadeQueries>(db: &D, page: &PositionsPage) -> Result<Positions, D::Error> {
    let prefixes = Prefixes::read(db, &[page.tenant], page.group.as_deref()).await?;
    let CursorPositions { mut positions, partitions } = db.run(&CursorPage { page }).await?;
    for of_queue in partitions.chunk_by(|(one, _), (next, _)| one == next) {
        let name = &of_queue[0].0;
        let prefixes = prefixes.of(page.tenant, name);
        if !prefixes.is_empty()
            && let Some(queue) = db.run(&QueueByName { tenant: page.tenant, name }).await?
        {
            let partitions: Vec<_> = of_queue.iter().map(|(_, partition)| partition.clone()).collect();
            lay_over(db, &queue, &prefixes, &partitions, &mut positions.rows).await?;
        }
    }
    if !prefixes.0.is_empty() {
        positions.rows.sort_by(|one, other| (&one.place, &one.group).cmp(&(&other.place, &other.group)));
    }
    Ok(positions)
}

/// Reads a page of a queue's positions, behind what was delivered.
pub async fn undelivered<D: FacadeQueries>(db: &D, list: &ListUndelivered) -> Result<(i64, Positions), D::Error> {
    let &ListUndelivered { ref queue, ref retries, after, limit } = list;
    let now_us = db.run(&ReadClock).await?;
    // A page of positions would go on into the next queues.
    let partitions = db.run(&PartitionsAfter { queue: queue.id, after, limit }).await?.len() as u32;
    let after = PartitionPageKey { queue: Arc::clone(&queue.name), partition: after };
    let mut found = read(db, &PositionsPage { tenant: queue.tenant, group: None, after, limit: partitions }).await?;
    found.rows.retain(|row| row.place.queue == queue.name);
    found.end.take_if(|end| partitions < limit || end.queue != queue.name);
    for row in &mut found.rows {
        row.run_end = row.run_end.max(retries.get(&(row.id, Arc::clone(&row.group))).copied());
    }
    let mut in_runs: Vec<_> = found.rows.iter_mut().filter(|row| row.run_end.is_some()).collect();
    in_runs.sort_by(|one, other| one.group.cmp(&other.group));
    for of_group in in_runs.chunk_by_mut(|one, next| one.group == next.group) {
        let offsets: Vec<_> = of_group.iter().filter_map(|row| Some((row.id, row.run_end?))).collect();
        let lags = db.run(&LagsFrom { offsets: &offsets }).await?;
        for row in of_group {
            let behind = lags.get(&row.id).map_or((0, None, None), |lag| (lag.pending, lag.oldest_us, lag.age_us));
            // The cursor may have passed the end of a retry by now.
            if row.oldest_us.is_some() && behind.1.is_none_or(|oldest_us| Some(oldest_us) >= row.oldest_us) {
                (row.pending, row.oldest_us, row.age_us) = behind;
            }
        }
    }
    // A replay with a live lease has not stalled.
    count_in_positions(db, None, found.rows.iter_mut().filter(|row| row.pending > 0), false).await?;
    Ok((now_us, found))
}

/// Corrects the backlog of a group in a queue, if it has keys there. Its list ends with the row that brings it to
/// `max_bytes`.
pub async fn depth<D: FacadeQueries>(
    db: &D,
    queue: &QueueRow,
    group: &str,
    max_bytes: usize,
    depth: &mut Depth,
) -> Result<(), D::Error> {
    let (mut queue, prefix) = (queue.clone(), facade_keys::topic_offsets_prefix(group, &queue.name));
    if !keys::any(db, queue.tenant, &prefix).await? {
        return Ok(());
    }
    if queue.options.topic.indexing.is_none() {
        // Otherwise each page would have to find it out.
        let indexing = offsets::indexing(&queue, &offsets::indexable(db, &queue).await?);
        Arc::make_mut(&mut queue.options.topic).indexing = Some(indexing);
    }
    let (mut found, mut bytes, mut after) = (Depth { conflation: depth.conflation, ..Depth::default() }, 0, 0);
    loop {
        let partitions = db.run(&PartitionsAfter { queue: queue.id, after, limit: offsets::PAGE_PARTITIONS }).await?;
        let Some(last) = partitions.last() else { break };
        let Some(overlay) = overlays(db, &queue, &[&prefix], &partitions).await?.pop() else { return Ok(()) };
        let (place, limit) =
            (PartitionPageKey { queue: Arc::clone(&queue.name), partition: after }, partitions.len() as u32);
        after = last.number;
        let page = PositionsPage { tenant: queue.tenant, group: Some(group.into()), after: place, limit };
        let rows = db.run(&CursorPage { page: &page }).await?.positions.rows;
        let by_cursors: HashMap<_, _> = rows.into_iter().map(|row| (row.id, row.pending)).collect();
        // A group that does not exist has everything before it.
        let keyed = overlay.partitions.iter().filter_map(|(&id, &keyed)| match keyed {
            Keyed::Hidden => None,
            Keyed::Unread if by_cursors.contains_key(&id) => None,
            _ => Some((id, keyed.offset().unwrap_or(0))),
        });
        let lags = db.run(&LagsFrom { offsets: &Vec::from_iter(keyed) }).await?;
        for Partition { id, name, .. } in partitions {
            let pending = lags.get(&id).map(|lag| lag.pending).or_else(|| by_cursors.get(&id).copied()).unwrap_or(0);
            if pending == 0 || overlay.partitions.get(&id) == Some(&Keyed::Hidden) {
                continue;
            }
            if bytes < max_bytes {
                bytes += DEPTH_ROW_BYTES + name.len();
                found.pending.push((name, pending));
            } else {
                found.unlisted = (found.unlisted.0 + 1, found.unlisted.1 + pending);
            }
        }
        if limit < offsets::PAGE_PARTITIONS {
            break;
        }
    }
    *depth = found;
    Ok(())
}

/// Corrects what a survey has found of the groups that have keys.
pub async fn survey<D: FacadeQueries>(db: &D, page: &SurveyPage, found: &mut SurveyFindings) -> Result<(), D::Error> {
    // Each queue of the page has a row for queue mode.
    let queues: BTreeSet<_> = found.groups.iter().map(|of| (of.tenant, of.queue, Arc::clone(&of.name))).collect();
    let tenants = Vec::from_iter(BTreeSet::from_iter(queues.iter().map(|(tenant, ..)| *tenant)));
    if tenants.is_empty() {
        return Ok(());
    }
    let prefixes = Prefixes::read(db, &tenants, None).await?;
    for (tenant, id, name) in queues {
        let prefixes = prefixes.of(tenant, &name);
        if prefixes.is_empty() {
            continue;
        }
        let Some(queue) = db.run(&QueueById { id }).await? else { continue };
        let after = if page.after.0 == id { page.after.1 } else { 0 };
        let mut partitions = db.run(&PartitionsAfter { queue: id, after, limit: page.limit }).await?;
        partitions.retain(|partition| found.end.is_none_or(|end| (id, partition.number) <= end));
        let (after, limit) = (PartitionPageKey { queue: Arc::clone(&name), partition: after }, partitions.len() as u32);
        let mut rows =
            db.run(&CursorPage { page: &PositionsPage { tenant, group: None, after, limit } }).await?.positions.rows;
        let groups = lay_over(db, &queue, &prefixes, &partitions, &mut rows).await?;
        found.groups.retain_mut(|of| {
            if of.queue != id || !groups.contains(&of.group) {
                return true;
            }
            of.backlog = Backlog { dead: of.backlog.dead, ..Backlog::default() };
            of.backlog.dead > 0
        });
        let keyed = rows.into_iter().filter(|row| row.place.queue == name && groups.contains(&row.group));
        found.groups.extend(keyed.map(|GroupPosition { group, pending, age_us, unfinished, .. }| {
            let backlog = Backlog {
                pending,
                oldest_age_us: age_us.map_or(0, i64::unsigned_abs),
                dead: 0,
                unfinished,
                is_paused: false,
            };
            GroupFindings { queue: id, tenant, name: Arc::clone(&name), group, is_known: true, backlog }
        }));
    }
    found.groups.sort_by_key(|of| of.queue);
    Ok(())
}

/// Whether any group has keys in a queue.
pub(crate) async fn has_keys<D: FacadeQueries>(db: &D, queue: &QueueRow) -> Result<bool, D::Error> {
    Ok(!Prefixes::read(db, &[queue.tenant], None).await?.of(queue.tenant, &queue.name).is_empty())
}

/// Corrects how far partitions have been delivered to the groups that have keys.
pub(crate) async fn correct_delivered<D: FacadeQueries>(
    db: &D,
    queue: &QueueRow,
    rows: &mut [Delivered],
) -> Result<(), D::Error> {
    let prefixes = Prefixes::read(db, &[queue.tenant], None).await?;
    let prefixes = prefixes.of(queue.tenant, &queue.name);
    if prefixes.is_empty() {
        return Ok(());
    }
    let (mut partitions, wanted) = (offsets::indexable(db, queue).await?, rows.iter().map(|row| row.partition));
    // Ranks need consecutive partitions.
    if offsets::indexing(queue, &partitions) == Indexing::Numbered {
        let wanted: HashSet<_> = wanted.collect();
        partitions.retain(|partition| wanted.contains(&partition.id));
    }
    for Overlay { group, partitions } in overlays(db, queue, &prefixes, &partitions).await? {
        for row in &mut *rows {
            let Some(&keyed) = partitions.get(&row.partition) else { continue };
            if keyed != Keyed::Unread || row.groups.iter().all(|(name, _)| *name != group) {
                row.groups.retain(|(name, _)| *name != group);
                row.groups.extend(keyed.offset().filter(|_| keyed != Keyed::Hidden).map(|at| (Arc::clone(&group), at)));
            }
        }
    }
    Ok(())
}

/// What keys say of a partition to retention.
#[derive(Debug, Default)]
pub struct Hold {
    /// The lowest offset at which they put a group.
    pub offset: Option<u64>,
    /// The groups whose cursor and registration do not count here.
    pub instead_of: Vec<Arc<str>>,
}

/// The holds on all partitions of a step, or on none if the queue has no keys or the step does not look at groups.
pub async fn holds<D: FacadeQueries>(db: &D, step: &Retain) -> Result<HashMap<PartitionId, Hold>, D::Error> {
    let queue = if step.consumed_age_us.is_some() { db.run(&QueueById { id: step.queue }).await? } else { None };
    let Some(queue) = queue else { return Ok(HashMap::new()) };
    let prefixes = Prefixes::read(db, &[queue.tenant], None).await?;
    let prefixes = prefixes.of(queue.tenant, &queue.name);
    if prefixes.is_empty() {
        return Ok(HashMap::new());
    }
    let partitions = db.run(&PartitionsAfter { queue: queue.id, after: step.after, limit: step.limit }).await?;
    let mut holds: HashMap<_, _> = partitions.iter().map(|partition| (partition.id, Hold::default())).collect();
    for Overlay { group, partitions } in overlays(db, &queue, &prefixes, &partitions).await? {
        for (id, keyed) in partitions {
            let hold = holds.entry(id).or_default();
            hold.offset = hold.offset.into_iter().chain(keyed.offset()).min();
            hold.instead_of.push(Arc::clone(&group));
        }
    }
    Ok(holds)
}

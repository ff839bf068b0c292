//! Finds live leases in the rows of cursors, whether they are on whole runs or in spans.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use hashbrown::{HashMap, HashSet};
use queen_contracts::queries::reads::{FindEndedLeases, ListLeases};
use queen_model::{
    clearance::{Operation, Resource},
    id::{LeaseId, PartitionId},
    leases::{LeaseKey, LeasePage, LeasedPartition, LiveLease},
    row::{CursorRow, Lease},
};

use crate::{
    facade::{FacadeQueries, PartitionsAfter, QueueByName, ReadClock},
    unfinished::visit_cursors,
};

/// The offsets of a cursor that are under a live lease, in order.
fn leased_offsets(cursor: &CursorRow, now_us: i64) -> impl Iterator<Item = (Lease, Range<u64>)> {
    let run = cursor.lease.filter(|lease| lease.until_us > now_us).map(|lease| (lease, cursor.next..cursor.run_end));
    let spans = cursor.spans.iter().filter_map(move |span| Some((span.hold.live_lease(now_us)?, span.from..span.to)));
    run.into_iter().chain(spans).inspect(|_| queen_coop::spend(1))
}

/// The live leases of a cursor, whose partition has this name. `wanted_key` returns nothing for those to skip.
fn leases_of(
    cursor: &CursorRow,
    name: &Arc<str>,
    now_us: i64,
    wanted_key: impl Fn(Lease) -> Option<LeaseKey>,
) -> BTreeMap<LeaseKey, LiveLease> {
    let mut leases = BTreeMap::new();
    for (lease, offsets) in leased_offsets(cursor, now_us) {
        let Some(key) = wanted_key(lease) else { continue };
        let found = leases.entry(key).or_insert_with(|| {
            let (id, name, group) = (cursor.partition, Arc::clone(name), Arc::clone(&cursor.group));
            let partitions = vec![LeasedPartition { id, name, offsets: offsets.clone(), messages: 0 }];
            LiveLease { group, until_us: i64::MAX, messages: 0, partition_count: 1, partitions }
        });
        found.until_us = found.until_us.min(lease.shortened(now_us).until_us);
        found.messages += offsets.end.saturating_sub(offsets.start);
        (found.partitions[0].offsets.end, found.partitions[0].messages) = (offsets.end, found.messages);
    }
    leases
}

/// Runs a [`ListLeases`].
pub async fn list<D: FacadeQueries>(db: &D, list: &ListLeases) -> Result<Option<LeasePage>, D::Error> {
    let &ListLeases { ref filter, after, limit } = list;
    let Some(queue) = db.run(&QueueByName { tenant: filter.tenant, name: &filter.queue }).await? else {
        return Ok(None);
    };
    let mut partitions = db.run(&PartitionsAfter { queue: queue.id, after, limit }).await?;
    let next = partitions.last().filter(|_| partitions.len() == limit as usize).map(|last| last.number);
    partitions.retain(|partition| filter.partition.as_ref().is_none_or(|name| *name == partition.name));
    let names: HashMap<_, _> = partitions.into_iter().map(|partition| (partition.id, partition.name)).collect();
    let mut page = LeasePage { next, ..LeasePage::default() };
    let take = |cursor: CursorRow, _log_start, now_us| {
        if !filter.clearance.allows(Operation::Describe, Resource::Group(&cursor.group)) {
            return;
        }
        let is_wanted = |&key: &LeaseKey| !page.leaves_out(key) && filter.handle.is_none_or(|handle| handle.names(key));
        let wanted_key = |lease| Some(LeaseKey::of(lease, queue.created_us)).filter(is_wanted);
        for (key, lease) in leases_of(&cursor, &names[&cursor.partition], now_us, wanted_key) {
            page.add(key, &lease, filter);
        }
    };
    visit_cursors(db, names.keys().copied().collect(), filter.group.as_deref(), take).await?;
    Ok(Some(LeasePage { now_us: db.run(&ReadClock).await?, ..page }))
}

/// Runs a [`FindEndedLeases`].
pub async fn find_ended<D: FacadeQueries>(
    db: &D,
    FindEndedLeases { leases }: &FindEndedLeases,
) -> Result<Vec<(LeaseId, PartitionId)>, D::Error> {
    let mut ended: HashSet<_> = leases.iter().copied().collect();
    let take = |cursor: CursorRow, _log_start, now_us| {
        for (lease, _) in leased_offsets(&cursor, now_us) {
            ended.remove(&(lease.id, cursor.partition));
        }
    };
    visit_cursors(db, leases.iter().map(|(_, partition)| *partition).collect(), None, take).await?;
    Ok(ended.into_iter().collect())
}

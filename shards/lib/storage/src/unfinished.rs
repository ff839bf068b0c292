//! Completes lists and counts with what only the [spans](queen_model::spans) of cursors tell.
//!
//! SQL cannot read spans, so it reports all unfinished messages as [due](Unfinished::all_due). Rows that have any are counted
//! again here, and the others cost nothing more. Large spans are read one cursor at a time, which bounds the memory.

use std::{mem, sync::Arc};

use hashbrown::HashMap;
use queen_contracts::survey::GroupFindings;
use queen_model::{
    browse::{CursorFound, CursorRead, MessageDetail},
    groups::GroupPosition,
    id::{PartitionId, QueueId},
    read::{Counts, Unfinished},
    row::CursorRow,
    spans::Hold,
};

use crate::facade::{
    CountShelved, FacadeQueries, HeldCursors, Lag, LagsFrom, ListShelved, PartitionsAfter, ReadClock, ReadCursor,
    ShelfCounts,
};

/// The partitions whose cursors are read at once.
const PAGE_PARTITIONS: u32 = 250;

/// What a cursor holds.
struct Held {
    partition: PartitionId,
    group: Arc<str>,
    /// The messages under a live lease of either kind.
    processing: u64,
    unfinished: Unfinished,
    /// With spans, the lowest offset that is not done and does not wait for its retry. It may be the end of the log.
    oldest: Option<u64>,
}

/// Visits the cursors with a lease or with spans in these partitions, of one group or of all. Each comes with its
/// log's start and the store's time.
pub(crate) async fn visit_cursors<D: FacadeQueries>(
    db: &D,
    mut partitions: Vec<PartitionId>,
    group: Option<&str>,
    mut take: impl FnMut(CursorRow, u64, i64),
) -> Result<(), D::Error> {
    partitions.sort_unstable();
    partitions.dedup();
    for partitions in partitions.chunks(PAGE_PARTITIONS as usize) {
        let cursors = db.run(&HeldCursors { partitions, group }).await?;
        if cursors.is_empty() {
            continue;
        }
        let now_us = db.run(&ReadClock).await?;
        for (log_start, mut cursor) in cursors {
            if cursor.spans.is_omitted() {
                let whole = db.run(&ReadCursor { partition: cursor.partition, group: &cursor.group }).await?;
                let Some(whole) = whole else { continue };
                cursor = whole;
            }
            take(cursor, log_start, now_us);
        }
    }
    Ok(())
}

/// What these cursors hold.
async fn held<D: FacadeQueries>(
    db: &D,
    partitions: Vec<PartitionId>,
    group: Option<&str>,
) -> Result<Vec<Held>, D::Error> {
    let (mut found, mut shelves) = (Vec::new(), Vec::new());
    let count = |cursor: CursorRow, log_start: u64, now_us| {
        let unfinished = Unfinished::of(&cursor.spans, log_start, now_us);
        let has_run = cursor.lease.is_some_and(|lease| lease.until_us > now_us);
        let processing = if has_run { cursor.run_end.saturating_sub(cursor.next) } else { unfinished.leased };
        let waits = |hold| matches!(hold, Hold::Delayed(until_us) if until_us > now_us);
        let oldest = cursor.spans.iter().find(|span| span.to > log_start && !waits(span.hold));
        let oldest = (!cursor.spans.is_none()).then(|| oldest.map_or(cursor.run_end, |span| span.from).max(log_start));
        let of_shelf =
            cursor.spans.shelf().map(|shelf| CountShelved { shelf, from: shelf.first.max(log_start), now_us });
        shelves.extend(of_shelf.map(|count| (found.len(), count)));
        found.push(Held { partition: cursor.partition, group: cursor.group, processing, unfinished, oldest });
    };
    visit_cursors(db, partitions, group, count).await?;
    for (at, count @ CountShelved { shelf, from, now_us }) in shelves {
        let ShelfCounts { removed, due, first_due } =
            if shelf.is_due(from, now_us) { db.run(&count).await? } else { ShelfCounts::default() };
        let Held { unfinished, oldest, .. } = &mut found[at];
        unfinished.due += due;
        unfinished.delayed += shelf.messages.saturating_sub(removed + due);
        *oldest = oldest.iter().copied().chain(first_due).min();
    }
    Ok(found)
}

/// The same, each with the lag from its [oldest](Held::oldest) message on.
async fn held_with_lags<D: FacadeQueries>(
    db: &D,
    partitions: Vec<PartitionId>,
    group: Option<&str>,
) -> Result<Vec<(Held, Option<Lag>)>, D::Error> {
    let mut found = Vec::from_iter(held(db, partitions, group).await?.into_iter().map(|held| (held, None)));
    found.retain(|(held, _)| held.oldest.is_some());
    found.sort_by(|(one, _), (other, _)| one.group.cmp(&other.group));
    for of_group in found.chunk_by_mut(|(one, _), (next, _)| one.group == next.group) {
        let offsets = Vec::from_iter(of_group.iter().filter_map(|(held, _)| Some((held.partition, held.oldest?))));
        let mut lags = db.run(&LagsFrom { offsets: &offsets }).await?;
        of_group.iter_mut().for_each(|(held, lag)| *lag = lags.remove(&held.partition));
    }
    Ok(found)
}

/// The messages in processing and the unfinished ones in each partition. Each is the highest count among its groups.
async fn highest<D: FacadeQueries>(
    db: &D,
    partitions: Vec<PartitionId>,
) -> Result<HashMap<PartitionId, (u64, Unfinished)>, D::Error> {
    let mut found: HashMap<_, (u64, Unfinished)> = HashMap::new();
    for held in held(db, partitions, None).await? {
        let (processing, unfinished) = found.entry(held.partition).or_default();
        (*processing, *unfinished) = (held.processing.max(*processing), unfinished.with_other_group(held.unfinished));
    }
    Ok(found)
}

/// Completes the counts of partitions.
pub async fn count_in_partitions<'a, D: FacadeQueries>(
    db: &D,
    rows: impl Iterator<Item = (PartitionId, &'a mut Counts)>,
) -> Result<(), D::Error> {
    let rows: Vec<_> = rows.filter(|(_, counts)| counts.unfinished != Unfinished::NONE).collect();
    let mut found = highest(db, rows.iter().map(|(id, _)| *id).collect()).await?;
    for (id, counts) in rows {
        (counts.processing, counts.unfinished) = found.remove(&id).unwrap_or_default();
    }
    Ok(())
}

/// Completes the counts of a queue. If it has unfinished messages, returns the number of partitions with a live lease.
pub async fn count_in_queue<D: FacadeQueries>(
    db: &D,
    queue: QueueId,
    counts: &mut Counts,
) -> Result<Option<u64>, D::Error> {
    if mem::take(&mut counts.unfinished) == Unfinished::NONE {
        return Ok(None);
    }
    counts.processing = 0;
    let (mut leased_partitions, mut next) = (0, Some(0));
    while let Some(after) = next {
        let partitions = db.run(&PartitionsAfter { queue, after, limit: PAGE_PARTITIONS }).await?;
        next = partitions.get(PAGE_PARTITIONS as usize - 1).map(|last| last.number);
        let ids = partitions.iter().map(|partition| partition.id).collect();
        for (processing, unfinished) in highest(db, ids).await?.into_values() {
            counts.processing += processing;
            counts.unfinished += unfinished;
            leased_partitions += u64::from(processing > 0);
        }
    }
    Ok(Some(leased_partitions))
}

/// Completes the positions of one group, or of all. With `sets_ages`, those count from the oldest message that does not wait for its retry.
pub async fn count_in_positions<'a, D: FacadeQueries>(
    db: &D,
    group: Option<&str>,
    rows: impl Iterator<Item = &'a mut GroupPosition>,
    sets_ages: bool,
) -> Result<(), D::Error> {
    let mut wanted = HashMap::new();
    for row in rows.filter(|row| row.unfinished != Unfinished::NONE) {
        row.unfinished = Unfinished::NONE;
        wanted.insert((row.id, Arc::clone(&row.group)), row);
    }
    let partitions = wanted.keys().map(|(id, _)| *id).collect();
    for (held, lag) in held_with_lags(db, partitions, group).await? {
        if let Some(row) = wanted.remove(&(held.partition, held.group)) {
            (row.is_leased, row.unfinished) = (held.processing > 0, held.unfinished);
            if sets_ages {
                (row.oldest_us, row.age_us) = lag.map_or((None, None), |lag| (lag.oldest_us, lag.age_us));
            }
        }
    }
    Ok(())
}

/// Completes what a survey has found in these partitions. Its ages leave out the cursors with spans.
pub async fn count_in_survey<D: FacadeQueries>(
    db: &D,
    partitions: impl Iterator<Item = (PartitionId, QueueId)>,
    rows: &mut [GroupFindings],
) -> Result<(), D::Error> {
    // The rows of a group are added up later, so any one of them can take its counts.
    let mut wanted: HashMap<_, HashMap<_, _>> = HashMap::new();
    for row in rows.iter_mut().filter(|row| row.backlog.unfinished != Unfinished::NONE) {
        row.backlog.unfinished = Unfinished::NONE;
        wanted.entry(row.queue).or_default().insert(Arc::clone(&row.group), &mut row.backlog);
    }
    let queues: HashMap<_, _> = partitions.filter(|(_, queue)| wanted.contains_key(queue)).collect();
    for (held, lag) in held_with_lags(db, queues.keys().copied().collect(), None).await? {
        if let Some(backlog) = wanted.get_mut(&queues[&held.partition]).and_then(|groups| groups.get_mut(&held.group)) {
            backlog.unfinished += held.unfinished;
            backlog.oldest_age_us =
                backlog.oldest_age_us.max(lag.and_then(|lag| lag.age_us).map_or(0, i64::unsigned_abs));
        }
    }
    Ok(())
}

/// Reads what the status of messages depends on.
pub async fn read_cursor<D: FacadeQueries>(db: &D, read: &CursorRead) -> Result<CursorFound, D::Error> {
    Ok(match read.shelved.clone() {
        Some((shelf, offsets)) => CursorFound::Shelved(db.run(&ListShelved { shelf, offsets }).await?),
        None => CursorFound::Cursor(db.run(&ReadCursor { partition: read.name.0, group: &read.name.1 }).await?),
    })
}

/// Completes the status of a single message.
pub async fn with_status<D: FacadeQueries>(
    db: &D,
    detail: Option<MessageDetail>,
    now_us: i64,
) -> Result<Option<MessageDetail>, D::Error> {
    let Some(mut detail) = detail else { return Ok(None) };
    while let Some(read) = detail.missing_cursor() {
        let found = read_cursor(db, &read).await?;
        detail.add_cursor(read, found, now_us);
    }
    Ok(Some(detail))
}

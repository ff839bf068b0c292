//! Loads rows for the log.

use std::{ops::RangeInclusive, sync::LazyLock};

use queen_ids::TenantId;
use queen_model::{
    id::{LeaseId, Uuid},
    kafka::producers::is_snapshot,
    retention::QUEUES_PER_PAGE,
    row::{CursorRow, GroupRow, PartitionRow, QueueRow},
    store::{ChangedPartition, CursorName, Load, Loaded},
};
use queen_storage::pending;
use queen_storage::{facade::groups::facade_use, options_text::HAS_RETENTION_BYTES};
use rusqlite::{Connection, Result, params};

use super::{
    File, aborted, at_once, columns,
    columns::{CURSOR, CURSOR_COLUMNS, PARTITION, PARTITION_FROM, QUEUE, listed_cursor},
    filter,
    groups::registration,
    kafka_groups, keys,
    large_spans::WHOLE_SPANS,
};
use crate::sql::Sql;

/// The maximum number of segment indexes in a result.
const INDEXES_MAX: usize = 10_000;

/// Runs one load. No segment with a timestamp below `safe_us` can still appear.
pub(crate) fn load(connection: &Connection, load: &Load, now_us: i64, safe_us: i64) -> Result<Loaded> {
    Ok(match load {
        Load::Queue { tenant, name } => Loaded::Queue(columns::queue_with_groups(connection, *tenant, name)?),
        Load::Group { queue, group } => Loaded::Group(registration(connection, *queue, group)?),
        Load::Discover { tenant, namespace, task, group, from, limit } => {
            let sql = format!(
                "SELECT {QUEUE} FROM queue q WHERE q.tenant = ?1 AND (?2 IS NULL OR q.namespace = ?2)
                 AND (?3 IS NULL OR q.task = ?3) AND q.name >= ?4 ORDER BY q.name LIMIT ?5"
            );
            let queues = connection.all(&sql, params![tenant.0, namespace, task, from, limit], columns::queue)?;
            let with_groups = queues.into_iter().map(|queue| {
                let found = registration(connection, queue.id, group)?;
                Ok((queue, Vec::from_iter(found)))
            });
            Loaded::Queues(with_groups.collect::<Result<_>>()?)
        }
        Load::RetentionQueues { after } => page_of_queues(connection, "q.retains", *after)?,
        Load::TopicsWithRetentionBytes { after } => {
            page_of_queues(connection, &format!("q.options LIKE '{HAS_RETENTION_BYTES}'"), *after)?
        }
        Load::Partition { queue, name } => Loaded::Partition(columns::partition_named(connection, *queue, name)?),
        Load::PartitionById(id) => Loaded::PartitionById(partition_by_id(connection, *id)?),
        Load::Partitions { queue, after, limit } => {
            let sql = format!(
                "SELECT {PARTITION} FROM {PARTITION_FROM} WHERE p.queue_id = ?1 AND p.number > ?2
                 ORDER BY p.number LIMIT ?3"
            );
            Loaded::Partitions(connection.all(
                &sql,
                params![queue.0, after.cast_signed(), limit],
                columns::partition,
            )?)
        }
        Load::Candidates { queue, group, numbers, limit } => candidates(connection, *queue, group, numbers, *limit)?,
        Load::Pending { queue, span, limit } => {
            Loaded::Pending(at_once(pending::page(&File { connection, now_us }, *queue, *span, *limit))?)
        }
        Load::Freed(queue, acks) => Loaded::Freed(at_once(pending::freed(&File { connection, now_us }, *queue, acks))?),
        Load::Cursor { partition, group } => Loaded::Cursor(cursor(connection, *partition, group)?),
        Load::Shelf(read) => Loaded::Shelf(super::shelves::read(connection, read)?),
        Load::CatchUp(_) => unreachable!("no other broker writes here"),
        Load::Segments { .. } => unreachable!("threads of their own load segments"),
        Load::Indexes { partition, since_us, below } => indexes(connection, *partition, *since_us, *below)?,
        Load::Tails { partition, below } => tails(connection, *partition, *below)?,
        Load::Aborted { partition, from } => {
            let (ranges, log_start) = aborted::load(connection, *partition, *from)?;
            Loaded::Aborted { ranges, log_start }
        }
        Load::OffsetAt { partition, stamp_us } => Loaded::Offset(offset_at(connection, *partition, *stamp_us)?),
        Load::Lease { tenant, lease, among } => Loaded::Cursors(with_lease(connection, *tenant, *lease, among)?),
        Load::FacadeUse(group) => Loaded::FacadeUse(at_once(facade_use(&File { connection, now_us }, group))?),
        Load::KafkaMembers(group) => Loaded::KafkaMembers(kafka_groups::has_members(connection, group, now_us)?),
        Load::Keys(names) => Loaded::Keys(keys::load(connection, names, now_us)?),
        Load::KeyPage { tenant, range, max_bytes } => {
            let (rows, truncated) = keys::page(connection, *tenant, range, *max_bytes, now_us)?;
            Loaded::KeyPage { rows, truncated }
        }
        Load::Receipt(tenant, receipt) => keys::has_receipt(connection, *tenant, *receipt, now_us)?,
        Load::Timers(load) => Loaded::Timers(super::timers::load(connection, load, now_us)?),
        Load::Clock => unreachable!("the thread itself returns the time"),
        Load::Changed { since_us, limit, .. } => changed(connection, *since_us, *limit, now_us, safe_us)?,
    })
}

/// Runs a [`Load::Lease`].
pub(super) fn with_lease(
    connection: &Connection,
    tenant: TenantId,
    lease: LeaseId,
    among: &[CursorName],
) -> Result<Vec<(u64, CursorRow)>> {
    let mut held = connection.prepare_cached(&format!(
        "SELECT {}, p.number FROM cursor c CROSS JOIN partition p ON p.id = c.partition_id
         CROSS JOIN queue q ON q.id = p.queue_id
         WHERE {} AND {} AND (c.lease_id = ?1 OR instr({WHOLE_SPANS}, ?1)) AND q.tenant = ?2 LIMIT 1000",
        listed_cursor(),
        filter::equals_if("c.partition_id", "?3", !among.is_empty()),
        filter::equals_if("c.group_name", "?4", !among.is_empty()),
    ))?;
    let mut cursors = Vec::new();
    for (partition, group) in filter::names_or_any(among) {
        let row = |row: &rusqlite::Row<'_>| Ok((columns::count(row, CURSOR_COLUMNS)?, columns::cursor(row)?));
        let rows = held.query_map(params![lease.0, tenant.0, partition, group], row)?;
        cursors.extend(rows.collect::<Result<Vec<_>>>()?);
    }
    Ok(cursors)
}

pub(super) fn cursor(connection: &Connection, partition: Uuid, group: &str) -> Result<Option<CursorRow>> {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let columns = CURSOR.replace("c.spans", WHOLE_SPANS);
        format!("SELECT {columns} FROM cursor c WHERE c.partition_id = ?1 AND c.group_name = ?2")
    });
    connection.first(&TEXT, params![partition.0, group], columns::cursor)
}

fn candidates(
    connection: &Connection,
    queue: Uuid,
    group: &str,
    numbers: &[RangeInclusive<u64>],
    limit: u32,
) -> Result<Loaded> {
    let mut partitions = connection.prepare_cached(&format!(
        "SELECT {PARTITION} FROM {PARTITION_FROM} WHERE p.queue_id = ?1 AND p.number BETWEEN ?2 AND ?3
         ORDER BY p.number LIMIT ?4"
    ))?;
    let sql = format!("SELECT {} FROM cursor c WHERE c.partition_id = ?1 AND c.group_name = ?2", listed_cursor());
    let mut found = Vec::new();
    for range in numbers {
        let (first, last, left) = (range.start().cast_signed(), range.end().cast_signed(), limit - found.len() as u32);
        for row in partitions.query_map(params![queue.0, first, last, left], columns::partition)? {
            let row = row?;
            let cursor = connection.first(&sql, params![row.id.0, group], columns::cursor)?;
            found.push((row, cursor));
        }
    }
    Ok(Loaded::Candidates(found))
}

pub(crate) fn partition_by_id(
    connection: &Connection,
    id: Uuid,
) -> Result<Option<(PartitionRow, QueueRow, Vec<GroupRow>)>> {
    let sql = format!("SELECT {PARTITION} FROM {PARTITION_FROM} WHERE p.id = ?1");
    let partition = connection.first(&sql, params![id.0], columns::partition)?;
    let Some(partition) = partition else { return Ok(None) };
    let Some(queue) = columns::queue_by_id(connection, partition.queue)? else { return Ok(None) };
    let groups = columns::groups_of(connection, queue.id)?;
    Ok(Some((partition, queue, groups)))
}

/// Loads the queues of all tenants that meet a condition, without their groups.
fn page_of_queues(connection: &Connection, condition: &str, after: Uuid) -> Result<Loaded> {
    let sql =
        format!("SELECT {QUEUE} FROM queue q WHERE q.id > ?1 AND {condition} ORDER BY q.id LIMIT {QUEUES_PER_PAGE}");
    connection.all(&sql, [after.0], |row| Ok((columns::queue(row)?, Vec::new()))).map(Loaded::Queues)
}

/// Loads segment indexes, the newest first, up to and including the first one older than `since_us`.
fn indexes(connection: &Connection, partition: Uuid, since_us: i64, below: u64) -> Result<Loaded> {
    let mut statement = connection.prepare_cached(
        "SELECT base, next, stamp_us, hashes FROM segment WHERE partition_id = ?1 AND base < ?2 ORDER BY base DESC",
    )?;
    let mut rows = statement.query(params![partition.0, below.cast_signed()])?;
    let (mut indexes, mut bytes) = (Vec::new(), 0);
    while indexes.len() < INDEXES_MAX
        && let Some(row) = rows.next()?
    {
        let index = columns::index(row)?;
        bytes += index.hashes.len();
        let last = index.stamp_us < since_us || bytes >= queen_storage::INDEX_PAGE_BYTES && !indexes.is_empty();
        indexes.push(index);
        if last {
            break;
        }
    }
    Ok(Loaded::Indexes(indexes))
}

/// Loads the tails of segments, the newest first, up to and including the first snapshot.
fn tails(connection: &Connection, partition: Uuid, below: u64) -> Result<Loaded> {
    let mut statement = connection
        .prepare_cached("SELECT tail FROM segment WHERE partition_id = ?1 AND base < ?2 ORDER BY base DESC")?;
    let mut rows = statement.query(params![partition.0, below.cast_signed()])?;
    let mut tails: Vec<Vec<u8>> = Vec::new();
    while !tails.last().is_some_and(|tail| is_snapshot(tail))
        && let Some(row) = rows.next()?
    {
        tails.push(row.get(0)?);
    }
    Ok(Loaded::Tails(tails))
}

/// The first retained offset with a timestamp of `stamp_us` or later, or the high watermark. Timestamps rise with
/// offsets, and most requests ask for a recent time. So this searches from the end for the last segment that is too
/// early. The result is never inside a transaction that was open then.
fn offset_at(connection: &Connection, partition: Uuid, stamp_us: i64) -> Result<u64> {
    let sql = "SELECT max(p.log_start, coalesce((SELECT s.stable FROM segment_end s
            WHERE s.partition_id = p.id AND s.stamp_us < ?2 ORDER BY s.base DESC LIMIT 1), 0))
        FROM partition p WHERE p.id = ?1";
    let offset = connection.first(sql, params![partition.0, stamp_us], |row| columns::count(row, 0))?;
    offset.map_or(Ok(0), |offset| super::groups::past_older_messages(connection, partition, offset, stamp_us))
}

/// Loads what has changed. `safe_us` must have been read before this query.
fn changed(connection: &Connection, since_us: i64, limit: u32, now_us: i64, safe_us: i64) -> Result<Loaded> {
    if since_us == i64::MAX {
        let (partitions, queues, dropped, groups) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        return Ok(Loaded::Changed { now_us, safe_us, partitions, starts: Vec::new(), queues, dropped, groups });
    }
    let sql = "SELECT c.queue_id, c.id, c.next, c.stamp_us, v.stable, v.data_end, v.aborted_end, c.number FROM (
            SELECT p.queue_id, p.id, p.number, max(s.base) AS base, max(s.next) AS next, max(s.stamp_us) AS stamp_us
            FROM segment s CROSS JOIN partition p ON p.id = s.partition_id
            WHERE s.stamp_us >= ?1 GROUP BY p.id) c
        LEFT JOIN segment_visibility v ON v.partition_id = c.id AND v.base = c.base LIMIT ?2";
    let partitions = connection.all(sql, params![since_us, limit], |row| {
        Ok(ChangedPartition {
            queue: columns::id(row, 0)?,
            partition: columns::id(row, 1)?,
            number: columns::count(row, 7)?,
            next: columns::count(row, 2)?,
            stamp_us: row.get(3)?,
            visibility: columns::visibility(row, 4)?,
        })
    })?;
    let sql = format!("SELECT {QUEUE} FROM queue q WHERE q.changed_us >= ?1 LIMIT ?2");
    let queues = connection.all(&sql, params![since_us, limit], columns::queue)?;
    // Only this broker moves starts, deletes queues and changes groups, so the log knows already.
    let (starts, dropped, groups) = (Vec::new(), Vec::new(), Vec::new());
    Ok(Loaded::Changed { now_us, safe_us, partitions, starts, queues, dropped, groups })
}

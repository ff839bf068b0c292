//! Reads lists and counts.
//!
//! The position of a group in a partition is its cursor. Without a cursor, it is the first message that the group will
//! get: the first one after its registered start, or the oldest one if it is not registered. Pending messages are those
//! from the position of the slowest named group on, or from that of queue mode if there is no named group. Cursors may
//! lie below the log's start. Messages are counted up to the readable end. A start by time
//! is never inside a transaction that was open then.
//!
//! A cursor with spans has completed messages behind its position. So its pending ones are counted from `run_end - unfinished`.

use std::sync::Arc;

use queen_contracts::queries::{
    Run,
    reads::{AwaitStandby, GetDepth, GetQueue, ListChanged, ListLags, ListPositions, ListQueues},
};
use queen_ids::TenantId;
use queen_model::{
    clearance::Operation,
    groups::Positions,
    read::{
        ChangedEntry, ChangedPartitions, ChangedRow, Counts, DEPTH_ROW_BYTES, Depth, PARTITION_ROW_BYTES, PartitionLag,
        PartitionStats, QUEUE_ROW_BYTES, QueueStats, Unfinished,
    },
    row::{QUEUE_MODE, QueueRow},
};
use queen_storage::{
    facade::positions,
    unfinished::{count_in_partitions, count_in_queue},
};
use rusqlite::{Connection, Result, Row, named_params};

use super::{
    File, FileReader, at_once, columns,
    columns::{PARTITION, PARTITION_FROM, QUEUE},
    filter::{allowed_queues, equals_if, is_allowed, is_hidden_from_group},
};
use crate::sql::Sql;

/// The lowest offset of the groups in a partition `p`, where that of a cursor `c` is `$at`.
macro_rules! slowest {
    ($at:literal) => {
        concat!(
            "max(p.log_start, coalesce((SELECT min(position) FROM (SELECT ",
            $at,
            " AS position FROM cursor c WHERE c.partition_id = p.id AND c.group_name <> :queue_mode
            UNION ALL
            SELECT coalesce((SELECT e.stable FROM segment_end e WHERE e.partition_id = p.id AND e.stamp_us < g.from_us
                ORDER BY e.base DESC LIMIT 1), 0)
            FROM queue_group g WHERE g.queue_id = p.queue_id AND g.group_name <> :queue_mode AND NOT EXISTS (
                SELECT 1 FROM cursor c WHERE c.partition_id = p.id AND c.group_name = g.group_name)
            )), (SELECT ",
            $at,
            " FROM cursor c WHERE c.partition_id = p.id AND c.group_name = :queue_mode), 0))"
        )
    };
}

/// All partitions: their columns, `readable_end`, `stamp_us`, and `position` and `counted_from` of the slowest group.
pub(crate) const PARTITIONS: &str = concat!(
    "SELECT p.*, coalesce(min(v.stable, v.data_end), n.next, 0) AS readable_end, n.stamp_us, ",
    slowest!("c.next"),
    " AS position, ",
    slowest!("coalesce(c.run_end - c.unfinished, c.next)"),
    " AS counted_from
    FROM partition p LEFT JOIN segment n
        ON n.partition_id = p.id AND n.base = (SELECT max(m.base) FROM segment m WHERE m.partition_id = p.id)
    LEFT JOIN segment_visibility v ON v.partition_id = p.id AND v.base = n.base"
);

/// The columns of [`counts`] for `PARTITIONS AS p`.
pub(crate) const COUNTS: &str = "max(p.readable_end - p.log_start, 0) AS total,
    max(p.readable_end - p.counted_from, 0) AS pending,
    coalesce((SELECT max(max(min(c.run_end, p.readable_end) - c.next, 0)) FROM cursor c
        WHERE c.partition_id = p.id AND c.lease_until_us > :now_us), 0) AS processing,
    (SELECT count(*) FROM dead_letter d WHERE d.partition_id = p.id) AS dead,
    (SELECT coalesce(max(c.unfinished), 0) FROM cursor c WHERE c.partition_id = p.id) AS unfinished";

/// The timestamp of the first pending message.
const OLDEST: &str = "CASE WHEN p.readable_end > p.position THEN (
    SELECT s.stamp_us FROM segment s WHERE s.partition_id = p.id AND s.next > p.position ORDER BY s.base LIMIT 1) END";

impl Run<GetQueue> for FileReader<'_> {
    async fn run(
        &self,
        GetQueue { tenant, queue, max_bytes }: &GetQueue,
    ) -> Result<Option<(QueueStats, Vec<PartitionStats>)>> {
        let Self { connection, now_us, .. } = *self;
        let Some(row) = columns::queue_named(connection, *tenant, queue)? else { return Ok(None) };
        let mut partitions = partitions(connection, &row, *max_bytes, now_us)?;
        count_in_partitions(&self.file(), partitions.iter_mut().map(|row| (row.id, &mut row.counts))).await?;
        Ok(Some((with_counts(connection, row, now_us)?, partitions)))
    }
}

impl Run<GetDepth> for FileReader<'_> {
    async fn run(&self, GetDepth { tenant, queue, group, max_bytes }: &GetDepth) -> Result<Option<Depth>> {
        let queue = columns::queue_named(self.connection, *tenant, queue)?;
        queue.map(|queue| depth(self.connection, &queue, group.as_deref(), *max_bytes, self.now_us)).transpose()
    }
}

impl Run<ListChanged> for FileReader<'_> {
    async fn run(&self, ListChanged { tenant, entries }: &ListChanged) -> Result<ChangedPartitions> {
        let entries = entries.iter().map(|entry| changed(self.connection, *tenant, entry)).collect::<Result<_>>()?;
        Ok(ChangedPartitions { safe_us: self.safe_us - 1, entries })
    }
}

impl Run<ListPositions> for FileReader<'_> {
    async fn run(&self, ListPositions { page }: &ListPositions) -> Result<Positions> {
        positions::list(&self.file(), page).await
    }
}

impl Run<AwaitStandby> for FileReader<'_> {
    async fn run(&self, _: &AwaitStandby) -> Result<()> {
        Ok(())
    }
}

/// From the five columns of [`COUNTS`], the first at index `at`.
pub(crate) fn counts(row: &Row<'_>, at: usize) -> Result<Counts> {
    Ok(Counts {
        total: columns::count(row, at)?,
        pending: columns::count(row, at + 1)?,
        processing: columns::count(row, at + 2)?,
        dead: columns::count(row, at + 3)?,
        unfinished: Unfinished::all_due(columns::count(row, at + 4)?),
    })
}

impl Run<ListQueues> for FileReader<'_> {
    async fn run(
        &self,
        &ListQueues { tenant, after, max_bytes, ref clearance }: &ListQueues,
    ) -> Result<Vec<QueueStats>> {
        let Self { connection, now_us, .. } = *self;
        let (after_us, after_id) = after.map_or((i64::MAX, [0xff; 16]), |(created_us, id)| (created_us, id.0));
        let mut statement = connection.prepare_cached(&format!(
            "SELECT {QUEUE} FROM queue q WHERE q.tenant = :tenant AND (q.created_us, q.id) < (:after_us, :after_id)
             AND {} ORDER BY q.created_us DESC, q.id DESC LIMIT :limit",
            is_allowed("q.id", ":allowed")
        ))?;
        let allowed = allowed_queues(connection, tenant, clearance, Operation::Describe)?;
        let limit = (max_bytes / QUEUE_ROW_BYTES + 1) as i64;
        let mut rows = statement.query_map(
            named_params! {
                ":tenant": tenant.0, ":after_us": after_us, ":after_id": after_id, ":limit": limit, ":allowed": allowed
            },
            |row| with_counts(connection, columns::queue(row)?, now_us),
        )?;
        first_rows(&mut rows, max_bytes, QueueStats::listed_bytes)
    }
}

fn with_counts(connection: &Connection, queue: QueueRow, now_us: i64) -> Result<QueueStats> {
    let id = queue.id.0;
    let sql = format!(
        "SELECT count(*), coalesce(sum(p.bytes), 0), coalesce(sum(p.segments), 0), coalesce(sum(p.total), 0),
             coalesce(sum(p.pending), 0), coalesce(sum(p.processing), 0), coalesce(sum(p.dead), 0),
             coalesce(sum(p.unfinished), 0)
         FROM (
             SELECT {COUNTS},
                 (SELECT sum(coalesce(s.bytes, length(s.data))) FROM segment s
                  WHERE s.partition_id = p.id AND s.next > p.log_start) AS bytes,
                 (SELECT count(*) FROM segment s
                  WHERE s.partition_id = p.id AND s.next > p.log_start) AS segments
             FROM ({PARTITIONS} WHERE p.queue_id = :queue) AS p) AS p"
    );
    let mut stats =
        connection.one(&sql, named_params! {":queue": id, ":now_us": now_us, ":queue_mode": QUEUE_MODE}, |row| {
            Ok(QueueStats {
                row: queue,
                partitions: columns::count(row, 0)?,
                retained_bytes: columns::count(row, 1)?,
                segments: columns::count(row, 2)?,
                counts: counts(row, 3)?,
            })
        })?;
    at_once(count_in_queue(&File { connection, now_us }, stats.row.id, &mut stats.counts))?;
    Ok(stats)
}

fn partitions(connection: &Connection, queue: &QueueRow, max_bytes: usize, now_us: i64) -> Result<Vec<PartitionStats>> {
    let mut statement = connection.prepare_cached(&format!(
        "SELECT p.id, p.name, p.created_us, p.readable_end > p.log_start, p.stamp_us, {OLDEST}, {COUNTS}
             FROM ({PARTITIONS} WHERE p.queue_id = :queue) AS p ORDER BY p.number"
    ))?;
    let mut rows = statement.query_map(
        named_params! {":queue": queue.id.0, ":now_us": now_us, ":queue_mode": QUEUE_MODE},
        |row| {
            let stored: bool = row.get(3)?;
            Ok(PartitionStats {
                id: columns::id(row, 0)?,
                name: columns::text(row, 1)?,
                created_us: row.get(2)?,
                newest_us: row.get::<_, Option<i64>>(4)?.filter(|_| stored),
                oldest_us: row.get(5)?,
                counts: counts(row, 6)?,
            })
        },
    )?;
    first_rows(&mut rows, max_bytes, |partition| PARTITION_ROW_BYTES + partition.name.len())
}

fn depth(
    connection: &Connection,
    queue: &QueueRow,
    group: Option<&str>,
    max_bytes: usize,
    now_us: i64,
) -> Result<Depth> {
    let row = |row: &Row<'_>| Ok((columns::text(row, 0)?, columns::count(row, 1)?));
    let Some(group) = group else {
        let mut statement = connection.prepare_cached(&format!(
            "SELECT p.name, p.readable_end - p.counted_from FROM ({PARTITIONS} WHERE p.queue_id = :queue) AS p
                 WHERE p.readable_end > p.counted_from ORDER BY p.number"
        ))?;
        let rows = statement.query_map(named_params! {":queue": queue.id.0, ":queue_mode": QUEUE_MODE}, row)?;
        return depth_of(rows, max_bytes);
    };
    let sql = "SELECT from_us, conflation FROM queue_group WHERE queue_id = :queue AND group_name = :group";
    let registered: Option<(i64, bool)> =
        connection.first(sql, named_params! {":queue": queue.id.0, ":group": group}, |row| row.try_into())?;
    let (from_us, conflation) = registered.unwrap_or((i64::MIN, false));
    let mut statement = connection.prepare_cached(concat!(
        "SELECT name, readable_end - position FROM (
                 SELECT p.number, p.name,
                     coalesce((SELECT s.readable_end FROM segment_end s WHERE s.partition_id = p.id
                         ORDER BY s.base DESC LIMIT 1), 0) AS readable_end,
                     max(p.log_start, coalesce(
                         (SELECT coalesce(c.run_end - c.unfinished, c.next) FROM cursor c
                          WHERE c.partition_id = p.id AND c.group_name = :group),
                         (SELECT 1 << 62 FROM queue_group g WHERE g.queue_id = :queue AND g.group_name = :group AND ",
        is_hidden_from_group!("p.name"),
        "),
                         (SELECT e.stable FROM segment_end e WHERE e.partition_id = p.id AND e.stamp_us < :from_us
                          ORDER BY e.base DESC LIMIT 1), 0)) AS position
                 FROM partition p WHERE p.queue_id = :queue)
             WHERE readable_end > position ORDER BY number"
    ))?;
    let rows = statement.query_map(named_params! {":queue": queue.id.0, ":group": group, ":from_us": from_us}, row)?;
    let mut depth = Depth { conflation, ..depth_of(rows, max_bytes)? };
    at_once(positions::depth(&File { connection, now_us }, queue, group, max_bytes, &mut depth))?;
    Ok(depth)
}

/// Lists the first of these backlogs, and sums up the others.
fn depth_of(mut rows: impl Iterator<Item = Result<(Arc<str>, u64)>>, max_bytes: usize) -> Result<Depth> {
    let pending = first_rows(&mut rows, max_bytes, |(name, _)| DEPTH_ROW_BYTES + name.len())?;
    let unlisted =
        rows.try_fold((0, 0), |(partitions, messages), row| row.map(|row| (partitions + 1, messages + row.1)))?;
    Ok(Depth { pending, unlisted, conflation: false })
}

/// The first rows, up to the one that brings them to `max_bytes`.
fn first_rows<T>(
    rows: &mut impl Iterator<Item = Result<T>>,
    max_bytes: usize,
    bytes_of: impl Fn(&T) -> usize,
) -> Result<Vec<T>> {
    let (mut first, mut bytes) = (Vec::new(), 0);
    while bytes < max_bytes
        && let Some(row) = rows.next().transpose()?
    {
        bytes += bytes_of(&row);
        first.push(row);
    }
    Ok(first)
}

impl Run<ListLags> for FileReader<'_> {
    async fn run(&self, ListLags { tenant, queue, limit, clearance }: &ListLags) -> Result<Vec<PartitionLag>> {
        let Self { connection, now_us, .. } = *self;
        let sql = format!(
            "SELECT q.name, p.name, p.id, {OLDEST}, {COUNTS} FROM queue q CROSS JOIN ({PARTITIONS}) AS p
             ON p.queue_id = q.id WHERE q.tenant = :tenant AND {} AND {}
             ORDER BY pending DESC, p.number LIMIT :limit",
            equals_if("q.name", ":queue", queue.is_some()),
            is_allowed("q.id", ":allowed")
        );
        let allowed = allowed_queues(connection, *tenant, clearance, Operation::Describe)?;
        let parameters = named_params! {
            ":tenant": tenant.0, ":queue": queue, ":limit": limit, ":now_us": now_us, ":queue_mode": QUEUE_MODE,
            ":allowed": allowed
        };
        let mut lags = connection.all(&sql, parameters, |row| {
            let oldest_us: Option<i64> = row.get(3)?;
            Ok(PartitionLag {
                queue: columns::text(row, 0)?,
                partition: columns::text(row, 1)?,
                id: columns::id(row, 2)?,
                lag_us: oldest_us.map(|oldest_us| (now_us - oldest_us).max(0)),
                counts: counts(row, 4)?,
            })
        })?;
        count_in_partitions(&self.file(), lags.iter_mut().map(|row| (row.id, &mut row.counts))).await?;
        Ok(lags)
    }
}

fn changed(connection: &Connection, tenant: TenantId, entry: &ChangedEntry) -> Result<Option<Vec<ChangedRow>>> {
    let Some(queue) = columns::queue_named(connection, tenant, &entry.queue)? else { return Ok(None) };
    let sql = format!(
        "SELECT {PARTITION} FROM {PARTITION_FROM} WHERE p.queue_id = :queue AND p.number > :after
         AND (:since_us IS NULL OR s.stamp_us >= :since_us) ORDER BY p.number LIMIT :limit"
    );
    let parameters = named_params! {
        ":queue": queue.id.0, ":after": entry.after.cast_signed(), ":since_us": entry.since_us,
        ":limit": entry.limit
    };
    let rows = connection.all(&sql, parameters, |row| columns::partition(row).map(ChangedRow::from))?;
    Ok(Some(rows))
}

//! Converts rows of the tables to rows of the log.

use std::sync::{Arc, LazyLock};

use queen_ids::TenantId;
use queen_model::{
    delay::Delay,
    expiries::Expiries,
    id::Uuid,
    kafka::{epochs::LeaderEpochs, transactions::Visibility},
    row::{CursorRow, Failures, GroupRow, IndexRow, Lease, PartitionRow, QueueRow, SegmentRow},
    spans::{LISTED_BYTES_MAX, Spans},
    store::GROUPS_PER_QUEUE,
};
use queen_storage::options_text;
use rusqlite::{Connection, Result, Row, params};

use crate::sql::Sql;

/// The columns of [`queue`].
pub(crate) const QUEUE: &str = "q.id, q.tenant, q.name, q.namespace, q.task, q.created_us, q.options";
/// The columns of [`partition`], to be followed by [`PARTITION_FROM`].
pub(crate) const PARTITION: &str = "p.id, p.number, p.queue_id, p.name, p.log_start, s.next, s.stamp_us, s.ahead_us, \
    s.mark, coalesce(length(s.tail), 0) > 0, p.leader_epochs, v.stable, v.data_end, v.aborted_end";
/// A partition, its newest segment, and the visibility behind that.
pub(crate) const PARTITION_FROM: &str = "partition p LEFT JOIN segment s
    ON s.partition_id = p.id AND s.base = (SELECT max(n.base) FROM segment n WHERE n.partition_id = p.id)
    LEFT JOIN segment_visibility v ON v.partition_id = p.id AND v.base = s.base";
/// The columns of [`group`].
pub(crate) const GROUP: &str = "g.group_name, g.mode, g.from_us, g.created_us, g.conflation, g.paused_us";
/// The columns of [`cursor`]. If an older broker has written the row last, its failures count for the next message, and
/// the length of the lease is unknown.
pub(crate) const CURSOR: &str = "c.partition_id, c.group_name, c.version, c.next, c.run_end, c.lease_id, \
    c.lease_until_us, c.retries, c.consumed, \
    CASE WHEN c.as_of_version = c.version THEN c.failed_at ELSE c.next END AS failed_at, \
    CASE WHEN c.as_of_version = c.version THEN c.failures ELSE c.retries END AS failures, \
    CASE WHEN c.as_of_version = c.version THEN c.lease_length_us END AS lease_length_us, c.expiries, c.delay, c.spans";
/// The number of those columns.
pub(crate) const CURSOR_COLUMNS: usize = 15;

/// [`CURSOR`] for a list, which omits large spans.
pub(crate) fn listed_cursor() -> &'static str {
    static COLUMNS: LazyLock<String> = LazyLock::new(|| {
        CURSOR.replace("c.spans", &format!("iif(length(c.spans) > {LISTED_BYTES_MAX}, x'', c.spans)"))
    });
    &COLUMNS
}

/// Reads an id.
pub(crate) fn id(row: &Row<'_>, at: usize) -> Result<Uuid> {
    row.get(at).map(Uuid)
}

/// Reads text.
pub(crate) fn text(row: &Row<'_>, at: usize) -> Result<Arc<str>> {
    Ok(row.get_ref(at)?.as_str()?.into())
}

/// Reads a number that is never negative.
pub(crate) fn count(row: &Row<'_>, at: usize) -> Result<u64> {
    row.get::<_, i64>(at).map(i64::cast_unsigned)
}

/// From a row of [`QUEUE`].
pub(crate) fn queue(row: &Row<'_>) -> Result<QueueRow> {
    Ok(QueueRow {
        id: id(row, 0)?,
        tenant: row.get(1).map(TenantId)?,
        name: text(row, 2)?,
        namespace: text(row, 3)?,
        task: text(row, 4)?,
        created_us: row.get(5)?,
        options: options_text::read(row.get_ref(6)?.as_str()?),
    })
}

/// From a row of [`PARTITION`].
pub(crate) fn partition(row: &Row<'_>) -> Result<PartitionRow> {
    Ok(PartitionRow {
        id: id(row, 0)?,
        number: count(row, 1)?,
        queue: id(row, 2)?,
        name: text(row, 3)?,
        log_start: count(row, 4)?,
        next: row.get::<_, Option<i64>>(5)?.unwrap_or(0).cast_unsigned(),
        stamp_us: row.get::<_, Option<i64>>(6)?.unwrap_or(0),
        ahead_us: row.get::<_, Option<i64>>(7)?.unwrap_or(0),
        mark: row.get(8)?,
        has_tail: row.get(9)?,
        epochs: LeaderEpochs::from_text(row.get_ref(10)?.as_str_or_null()?),
        visibility: visibility(row, 11)?,
    })
}

/// From three columns, which are null if there is none.
pub(crate) fn visibility(row: &Row<'_>, at: usize) -> Result<Option<Visibility>> {
    let Some(stable) = row.get::<_, Option<i64>>(at)?.map(i64::cast_unsigned) else { return Ok(None) };
    Ok(Some(Visibility { stable, data_end: count(row, at + 1)?, aborted_end: count(row, at + 2)? }))
}

/// From a row of [`GROUP`].
pub(crate) fn group(row: &Row<'_>) -> Result<GroupRow> {
    Ok(GroupRow {
        group: text(row, 0)?,
        mode: text(row, 1)?,
        from_us: row.get(2)?,
        created_us: row.get(3)?,
        conflation: row.get(4)?,
        is_paused: row.get::<_, Option<i64>>(5)?.is_some(),
    })
}

/// From a row of [`CURSOR`].
pub(crate) fn cursor(row: &Row<'_>) -> Result<CursorRow> {
    let lease = match (row.get::<_, Option<[u8; 16]>>(5)?, row.get(6)?) {
        (Some(id), Some(until_us)) => Some(Lease { id: Uuid(id), until_us, length_us: row.get(11)? }),
        _ => None,
    };
    Ok(CursorRow {
        partition: id(row, 0)?,
        group: text(row, 1)?,
        version: row.get(2)?,
        next: count(row, 3)?,
        run_end: count(row, 4)?,
        lease,
        failures: Failures {
            offset: count(row, 9)?,
            count: row.get(7)?,
            since_move: row.get(10)?,
            expiries: Expiries::decode(row.get_ref(12)?.as_blob_or_null()?.unwrap_or_default()),
            delay: Delay::decode(row.get_ref(13)?.as_blob_or_null()?.unwrap_or_default(), row.get(2)?),
        },
        consumed: count(row, 8)?,
        spans: Spans::from_stored(row.get_ref(14)?.as_blob_or_null()?),
    })
}

/// From a row of `partition_id, base, next, stamp_us, hashes, data`.
pub(crate) fn segment(row: &Row<'_>) -> Result<SegmentRow> {
    Ok(SegmentRow {
        partition: id(row, 0)?,
        base: count(row, 1)?,
        next: count(row, 2)?,
        stamp_us: row.get(3)?,
        hashes: row.get(4)?,
        data: row.get(5)?,
    })
}

/// From a row of `base, next, stamp_us, hashes`.
pub(crate) fn index(row: &Row<'_>) -> Result<IndexRow> {
    Ok(IndexRow { base: count(row, 0)?, next: count(row, 1)?, stamp_us: row.get(2)?, hashes: row.get(3)? })
}

/// Loads the first groups that are registered on a queue.
pub(crate) fn groups_of(connection: &Connection, queue: Uuid) -> Result<Vec<GroupRow>> {
    let sql = format!(
        "SELECT {GROUP} FROM queue_group g WHERE g.queue_id = ?1 ORDER BY g.group_name LIMIT {GROUPS_PER_QUEUE}"
    );
    connection.all(&sql, params![queue.0], group)
}

/// Loads a queue by name.
pub(crate) fn queue_named(connection: &Connection, tenant: TenantId, name: &str) -> Result<Option<QueueRow>> {
    let sql = format!("SELECT {QUEUE} FROM queue q WHERE q.tenant = ?1 AND q.name = ?2");
    connection.first(&sql, params![tenant.0, name], queue)
}

/// Loads a queue by name, with its first groups.
pub(crate) fn queue_with_groups(
    connection: &Connection,
    tenant: TenantId,
    name: &str,
) -> Result<Option<(QueueRow, Vec<GroupRow>)>> {
    let Some(queue) = queue_named(connection, tenant, name)? else { return Ok(None) };
    let groups = groups_of(connection, queue.id)?;
    Ok(Some((queue, groups)))
}

/// Loads a queue by id.
pub(crate) fn queue_by_id(connection: &Connection, id: Uuid) -> Result<Option<QueueRow>> {
    connection.first(&format!("SELECT {QUEUE} FROM queue q WHERE q.id = ?1"), [id.0], queue)
}

/// Loads a partition by name.
pub(crate) fn partition_named(connection: &Connection, queue: Uuid, name: &str) -> Result<Option<PartitionRow>> {
    let sql = format!(
        "SELECT {PARTITION} FROM {PARTITION_FROM} WHERE p.queue_id = ?1 AND p.name = ?2 AND ?1 NOT IN dropped_queue"
    );
    connection.first(&sql, params![queue.0, name], partition)
}

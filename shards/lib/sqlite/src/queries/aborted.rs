//! The aborted transactions of partitions. They are stored with the segments that have their markers, and
//! [removed](super::reclaim) once those are below the start of the log.

use queen_model::{
    id::PartitionId,
    kafka::transactions::AbortedRange,
    store::{ABORTED_PER_PAGE, Append},
};
use rusqlite::{Connection, Result, params};

use super::columns;
use crate::sql::Sql;

/// Stores the ranges of a segment that was appended.
pub(crate) fn store(connection: &Connection, append: &Append) -> Result<()> {
    for range in &append.aborted {
        let [last, first, producer_id, stable] =
            [range.last, range.first, range.producer_id, range.stable].map(u64::cast_signed);
        let sql = "INSERT OR REPLACE INTO aborted_range (partition_id, last_offset, first_offset, producer_id, stable)
            VALUES (?1, ?2, ?3, ?4, ?5)";
        connection.change(sql, params![append.partition.0, last, first, producer_id, stable])?;
    }
    Ok(())
}

/// Loads a page of the ranges whose markers are at `from` or later, and then the start of the log.
pub(crate) fn load(connection: &Connection, partition: PartitionId, from: u64) -> Result<(Vec<AbortedRange>, u64)> {
    let sql = "SELECT producer_id, first_offset, last_offset, stable FROM aborted_range
        WHERE partition_id = ?1 AND last_offset >= ?2 ORDER BY last_offset LIMIT ?3";
    let ranges = connection.all(sql, params![partition.0, from.cast_signed(), ABORTED_PER_PAGE as i64], |row| {
        Ok(AbortedRange {
            producer_id: columns::count(row, 0)?,
            first: columns::count(row, 1)?,
            last: columns::count(row, 2)?,
            stable: columns::count(row, 3)?,
        })
    })?;
    let sql = "SELECT coalesce((SELECT log_start FROM partition WHERE id = ?1), 0)";
    let log_start = connection.one(sql, [partition.0], |row| columns::count(row, 0))?;
    Ok((ranges, log_start))
}

/// Removes at most `limit` ranges whose markers are below an offset. Returns how many.
pub(crate) fn remove_below(connection: &Connection, partition: PartitionId, offset: i64, limit: u32) -> Result<u32> {
    let sql = "DELETE FROM aborted_range WHERE partition_id = ?1 AND last_offset IN (
        SELECT last_offset FROM aborted_range WHERE partition_id = ?1 AND last_offset < ?2
        ORDER BY last_offset LIMIT ?3)";
    Ok(connection.change(sql, params![partition.0, offset, limit])? as u32)
}

/// Removes at most `limit` ranges of deleted queues. Returns how many.
pub(crate) fn remove_dropped(connection: &Connection, limit: u32) -> Result<u32> {
    // Without `SELECT *` around a subquery with a limit, SQLite scans the table for a match on several columns.
    let sql = "DELETE FROM aborted_range WHERE (partition_id, last_offset) IN (SELECT * FROM (
        SELECT r.partition_id, r.last_offset FROM dropped_partition d
        CROSS JOIN aborted_range r ON r.partition_id = d.id LIMIT ?1))";
    Ok(connection.change(sql, [limit])? as u32)
}

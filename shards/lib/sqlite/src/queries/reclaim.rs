//! Removes segments and aborted ranges in steps: those below the starts of logs, and those of deleted queues.
//! [`queen_storage::retention`] has the rules.

use queen_model::id::Uuid;
use queen_storage::retention::{STEP_SEGMENTS, step_bytes};
use rusqlite::{Connection, Result, params};

use super::aborted;
use crate::sql::Sql;

/// Hardly a segment is smaller.
const SMALL_SEGMENT_BYTES: u64 = 64;

/// The most segments that a step removes beyond its limit, to keep up with appends.
const SEGMENTS_EXTRA_MAX: u64 = 4000;

/// So many ids fit into the one page of an empty `dropped_partition`.
const DROPPED_PARTITIONS_MAX: u32 = 128;

/// What a step may still remove.
struct Allowance {
    segments: u32,
    bytes: u64,
}

impl Allowance {
    /// Counts a segment with this much `data`. Returns `false` if it has to wait for the next step. A body in a file does
    /// not count: removing its row does not touch it.
    fn take(&mut self, bytes: u32) -> bool {
        let fits = self.segments > 0 && self.bytes > 0;
        if fits {
            self.segments -= 1;
            self.bytes = self.bytes.saturating_sub(bytes.into());
        }
        fits
    }
}

const REMOVE_SEGMENT: &str = "DELETE FROM segment WHERE rowid = ?1";
const EMPTY_SEGMENT: &str = "UPDATE segment SET data = x'', holder = NULL, bytes = 0 WHERE rowid = ?1";

/// Removes segments below the starts of logs, from at most `limit` partitions. The newest segments of a partition stay, and
/// are emptied if all their messages are below its start. True if there may be more.
///
/// `appended_bytes` is what the same transaction appends. Steps take turns with those writes, and have to outpace them.
pub(crate) fn reclaim(connection: &Connection, limit: u32, appended_bytes: u64) -> Result<bool> {
    let bytes = step_bytes(limit).max(4 * appended_bytes);
    let mut allowance = Allowance {
        segments: limit + (4 * appended_bytes / SMALL_SEGMENT_BYTES).min(SEGMENTS_EXTRA_MAX) as u32,
        bytes,
    };
    let sql = "SELECT id, log_start FROM partition INDEXED BY partition_to_remove WHERE log_start > removed_start
        ORDER BY number LIMIT ?1";
    let due: Vec<([u8; 16], i64)> = connection.all(sql, [limit], |row| row.try_into())?;
    let mut newest = connection.prepare_cached(
        "SELECT coalesce((SELECT base FROM segment WHERE partition_id = ?1 AND substr(tail, 2, 1) IS NOT x'00'
         ORDER BY base DESC LIMIT 1), 0)",
    )?;
    let mut released = connection.prepare_cached(
        "SELECT rowid, length(data), base >= ?3 FROM segment
         WHERE partition_id = ?1 AND base < ?2 AND next <= ?2 AND (base < ?3 OR length(data) > 0)
         ORDER BY base LIMIT ?4",
    )?;
    let mut done =
        connection.prepare_cached("UPDATE partition SET removable_start = ?2, removed_start = ?2 WHERE id = ?1")?;
    let mut ranges_left = allowance.segments;
    for (id, start) in &due {
        let base: i64 = newest.query_row([id], |row| row.get(0))?;
        // One more than may go, to see whether that was all.
        let segments: Vec<(i64, u32, bool)> = released
            .query_map(params![id, start, base, allowance.segments + 1], |row| row.try_into())?
            .collect::<Result<_>>()?;
        for (rowid, bytes, stays) in segments {
            if !allowance.take(bytes) {
                return Ok(true);
            }
            connection.change(if stays { EMPTY_SEGMENT } else { REMOVE_SEGMENT }, [rowid])?;
        }
        ranges_left -= aborted::remove_below(connection, Uuid(*id), *start, ranges_left)?;
        if ranges_left == 0 {
            return Ok(true);
        }
        done.execute(params![id, start])?;
    }
    Ok(due.len() == limit as usize)
}

/// Whether any segments wait for their removal.
pub(crate) fn is_pending(connection: &Connection) -> Result<bool> {
    let sql = "SELECT 1 FROM dropped_queue UNION ALL SELECT 1 FROM dropped_partition
        UNION ALL SELECT 1 FROM partition INDEXED BY partition_to_remove WHERE log_start > removed_start";
    connection.has_row(sql, [])
}

/// Removes the first `rows` partitions of a deleted queue, or some of their cursors, dead letters and state if those are many.
pub(crate) fn remove_partitions(transaction: &Connection, queue: [u8; 16], rows: u32) -> Result<()> {
    const FIRST: &str = "(SELECT id, number FROM partition WHERE queue_id = ?1 ORDER BY number LIMIT ?2) p";
    for (table, key) in [("cursor", "partition_id, group_name"), ("dead_letter", "rowid"), ("stream_state", "rowid")] {
        // Without `SELECT *` around a subquery with a limit, SQLite scans the table for a match on several columns.
        let sql = format!(
            "DELETE FROM {table} WHERE ({key}) IN (SELECT * FROM (
                SELECT t.{key} FROM {FIRST} CROSS JOIN {table} t ON t.partition_id = p.id LIMIT ?2 + 1))"
        );
        if transaction.change(&sql, params![queue, rows])? > rows as usize {
            return Ok(());
        }
    }
    let sql = format!(
        "INSERT INTO dropped_partition SELECT p.id FROM {FIRST}
         WHERE EXISTS (SELECT 1 FROM segment s WHERE s.partition_id = p.id)
            OR EXISTS (SELECT 1 FROM aborted_range r WHERE r.partition_id = p.id)"
    );
    transaction.change(&sql, params![queue, rows])?;
    let sql = format!("DELETE FROM partition WHERE number IN (SELECT p.number FROM {FIRST})");
    if transaction.change(&sql, params![queue, rows])? < rows as usize {
        transaction.change("DELETE FROM dropped_queue WHERE id = ?1", [queue])?;
    }
    Ok(())
}

/// Removes about this many rows of deleted queues from each table, in a transaction of its own. True if there may be more.
/// It needs no new page, since on a full disk pushes may have taken all that earlier steps have freed.
pub(crate) fn remove_dropped(transaction: &Connection, rows: u32) -> Result<bool> {
    let (bytes, rows) = (step_bytes(rows), rows.min(STEP_SEGMENTS));
    let queue = transaction.first("SELECT id FROM dropped_queue", [], |row| row.get(0))?;
    if let Some(queue) = queue
        && !transaction.has_row("SELECT 1 FROM dropped_partition", [])?
    {
        remove_partitions(transaction, queue, rows.min(DROPPED_PARTITIONS_MAX))?;
    }
    if aborted::remove_dropped(transaction, rows)? == rows {
        return Ok(true);
    }
    let sql =
        "SELECT s.rowid, length(s.data), d.id FROM dropped_partition d CROSS JOIN segment s ON s.partition_id = d.id
        ORDER BY d.id LIMIT ?1";
    let segments: Vec<(i64, u32, [u8; 16])> = transaction.all(sql, [rows + 1], |row| row.try_into())?;
    let (mut allowance, mut unfinished) = (Allowance { segments: rows, bytes }, None);
    for (rowid, bytes, partition) in segments {
        if !allowance.take(bytes) {
            unfinished = Some(partition);
            break;
        }
        transaction.change(REMOVE_SEGMENT, [rowid])?;
    }
    match unfinished {
        Some(partition) => transaction.execute("DELETE FROM dropped_partition WHERE id < ?1", [partition])?,
        None => transaction.execute("DELETE FROM dropped_partition", [])?,
    };
    Ok(unfinished.is_some() || queue.is_some())
}

/// Whether deleted queues may have rows left.
pub(crate) fn has_dropped(connection: &Connection) -> Result<bool> {
    connection.has_row("SELECT 1 FROM dropped_queue UNION ALL SELECT 1 FROM dropped_partition", [])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::Sqlite;

    #[test]
    fn segments_of_deleted_queues_are_removed_in_steps_of_limited_size() {
        let dir = tempfile::tempdir().unwrap();
        let connection = Sqlite::open(dir.path()).unwrap().0.connection;
        let count = |connection: &Connection, table: &str| -> u32 {
            connection.query_row(&format!("SELECT count(*) FROM {table}"), [], |row| row.get(0)).unwrap()
        };
        for (partition, segments, bytes) in [([1_u8; 16], 12, 1 << 20), ([2; 16], 700, 10), ([3; 16], 1, 10)] {
            let insert = "INSERT INTO segment (partition_id, base, next, stamp_us, ahead_us, hashes, data)
                WITH RECURSIVE n(base) AS (SELECT 1 UNION ALL SELECT base + 1 FROM n LIMIT ?2)
                SELECT ?1, base, base + 1, 0, 0, x'', zeroblob(?3) FROM n";
            connection.execute(insert, params![partition, segments, bytes]).unwrap();
        }
        connection.execute("INSERT INTO dropped_partition VALUES (?1), (?2)", [[1_u8; 16], [2; 16]]).unwrap();
        for expected in [(true, 705, 2), (true, 205, 1), (false, 1, 0), (false, 1, 0)] {
            let more = remove_dropped(&connection, 1000).unwrap();
            assert_eq!((more, count(&connection, "segment"), count(&connection, "dropped_partition")), expected);
        }
    }

    #[test]
    fn a_deleted_queue_goes_although_others_take_every_free_page() {
        let dir = tempfile::tempdir().unwrap();
        let connection = Sqlite::open(dir.path()).unwrap().0.connection;
        let rows = "INSERT INTO dropped_queue VALUES (zeroblob(16));
            INSERT INTO partition (id, queue_id, name, created_us)
                WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers LIMIT 1000)
                SELECT CAST(format('%016d', n) AS BLOB), zeroblob(16), n, 0 FROM numbers;
            INSERT INTO segment (partition_id, base, next, stamp_us, ahead_us, hashes, data)
                SELECT p.id, value, value + 1, 0, 0, x'', x'' FROM partition p, json_each('[0, 1, 2]');
            CREATE TABLE pushed (page BLOB);
            PRAGMA synchronous = OFF;
            PRAGMA max_page_count = 1";
        connection.execute_batch(rows).unwrap();
        while has_dropped(&connection).unwrap() {
            while connection.execute("INSERT INTO pushed VALUES (zeroblob(3000))", []).is_ok() {}
            remove_dropped(&connection, 1000).unwrap();
        }
        assert!(!connection.has_row("SELECT 1 FROM segment UNION ALL SELECT 1 FROM partition", []).unwrap());
    }
}

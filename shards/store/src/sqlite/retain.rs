//! Removes segments in steps: for retention, and those of deleted queues. [`crate::retention`] has the rules.

use queen_log::{
    id::Uuid,
    store::{AdminOutcome, Retain},
};
use rusqlite::{Connection, Result, TransactionBehavior, params};

use crate::retention::{REMOVAL_DELAY_US, STEP_BYTES, STEP_SEGMENTS};

/// Finds new starts of logs: the end of the last segment, among the first `?4` retained ones, that is from `?2` or
/// earlier, or from `?3` or earlier and consumed by every group. A group without a cursor has consumed all messages
/// older than its start.
const MOVES: &str = "
    SELECT id, log_start, max(coalesce(aged, 0), coalesce(consumed, 0)) AS start FROM (
        SELECT p.id, p.log_start,
            (SELECT max(s.next) FROM (
                SELECT next, stamp_us FROM segment WHERE partition_id = p.id AND base >= p.log_start
                ORDER BY base LIMIT ?4) s
             WHERE s.stamp_us <= ?2) AS aged,
            (SELECT max(s.next) FROM (
                SELECT next, stamp_us FROM segment WHERE partition_id = p.id AND base >= p.log_start
                ORDER BY base LIMIT ?4) s
             WHERE s.stamp_us <= ?3 AND s.next <= (
                SELECT min(done) FROM (
                    SELECT c.next AS done FROM cursor c WHERE c.partition_id = p.id
                    UNION ALL
                    SELECT coalesce((SELECT e.next FROM segment e WHERE e.partition_id = p.id
                        AND e.stamp_us < g.from_us ORDER BY e.base DESC LIMIT 1), 0)
                    FROM queue_group g WHERE g.queue_id = p.queue_id AND NOT EXISTS (
                        SELECT 1 FROM cursor c WHERE c.partition_id = p.id AND c.group_name = g.group_name)
                ))) AS consumed
        FROM partition p WHERE p.queue_id = ?1
    ) WHERE start > log_start LIMIT ?4";

/// Removes segments that an earlier step has released. Once all of them are gone, moves the starts of logs.
///
/// `appended_bytes` is what the same transaction appends. Steps take turns with those writes, and have to outpace them.
pub(super) fn retain(connection: &Connection, step: &Retain, appended_bytes: u64, now_us: i64) -> Result<AdminOutcome> {
    let queue = step.queue.0;
    let allowance = Allowance { segments: step.limit, bytes: STEP_BYTES.max(4 * appended_bytes) };
    if remove(connection, queue, allowance, now_us)? {
        // Finding new starts reads every partition, so steps that still have segments to remove skip it.
        return Ok(AdminOutcome::Retained { starts: Vec::new(), messages: 0, more: true });
    }
    let before = |age: Option<i64>| age.map_or(i64::MIN, |age| now_us.saturating_sub(age));
    let moves: Vec<([u8; 16], i64, i64)> = connection
        .prepare_cached(MOVES)?
        .query_map(params![queue, before(step.age_us), before(step.consumed_age_us), step.limit], |row| {
            Ok((row.get(0)?, row.get(1)?, row.get(2)?))
        })?
        .collect::<Result<_>>()?;
    for (id, _, start) in &moves {
        connection.prepare_cached("UPDATE partition SET log_start = ?2 WHERE id = ?1")?.execute(params![id, start])?;
    }
    // Releases segments below the log's start, to be removed after `REMOVAL_DELAY_US`. A start that moves while an
    // earlier release is pending has to wait for that one.
    connection
        .prepare_cached(
            "UPDATE partition SET removable_start = log_start, removable_us = ?2
             WHERE queue_id = ?1 AND removable_start = removed_start AND log_start > removable_start",
        )?
        .execute(params![queue, now_us + REMOVAL_DELAY_US])?;
    let limit = step.limit as usize;
    Ok(AdminOutcome::Retained {
        messages: moves.iter().map(|(_, old, new)| (new - old).cast_unsigned()).sum(),
        more: moves.len() >= limit,
        starts: moves.into_iter().map(|(id, _, start)| (Uuid(id), start.cast_unsigned())).collect(),
    })
}

/// What a step may still remove.
struct Allowance {
    segments: u32,
    bytes: u64,
}

impl Allowance {
    /// Counts a segment of this size. Returns `false` if it has to wait for the next step.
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
const EMPTY_SEGMENT: &str = "UPDATE segment SET data = x'' WHERE rowid = ?1";

/// Removes released segments: as many as allowed, from at most as many partitions. The newest segments of a partition
/// stay, and are emptied if all their messages are released. True if there may be more.
fn remove(connection: &Connection, queue: [u8; 16], mut allowance: Allowance, now_us: i64) -> Result<bool> {
    let limit = allowance.segments;
    let due: Vec<([u8; 16], i64)> = connection
        .prepare_cached(
            "SELECT id, removable_start FROM partition
             WHERE queue_id = ?1 AND removable_start > removed_start AND removable_us <= ?2 ORDER BY number LIMIT ?3",
        )?
        .query_map(params![queue, now_us, limit], |row| Ok((row.get(0)?, row.get(1)?)))?
        .collect::<Result<_>>()?;
    let mut newest = connection.prepare_cached(
        "SELECT coalesce((SELECT base FROM segment WHERE partition_id = ?1 AND substr(tail, 2, 1) IS NOT x'00'
         ORDER BY base DESC LIMIT 1), 0)",
    )?;
    let mut released = connection.prepare_cached(
        "SELECT rowid, length(data), base >= ?3 FROM segment
         WHERE partition_id = ?1 AND base < ?2 AND next <= ?2 AND (base < ?3 OR length(data) > 0)
         ORDER BY base LIMIT ?4",
    )?;
    let mut done = connection.prepare_cached("UPDATE partition SET removed_start = ?2 WHERE id = ?1")?;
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
            connection.prepare_cached(if stays { EMPTY_SEGMENT } else { REMOVE_SEGMENT })?.execute([rowid])?;
        }
        done.execute(params![id, start])?;
    }
    Ok(due.len() == limit as usize)
}

/// Removes some segments of deleted queues, in a transaction of its own. True if there are more.
pub(super) fn remove_dropped(connection: &mut Connection) -> Result<bool> {
    if !connection.prepare_cached("SELECT 1 FROM dropped_partition")?.exists([])? {
        return Ok(false);
    }
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let segments: Vec<(i64, u32, [u8; 16])> = transaction
        .prepare_cached(
            "SELECT s.rowid, length(s.data), d.id FROM dropped_partition d CROSS JOIN segment s ON s.partition_id = d.id
             ORDER BY d.id LIMIT ?1",
        )?
        .query_map([STEP_SEGMENTS + 1], |row| row.try_into())?
        .collect::<Result<_>>()?;
    let (mut allowance, mut unfinished) = (Allowance { segments: STEP_SEGMENTS, bytes: STEP_BYTES }, None);
    for (rowid, bytes, partition) in segments {
        if !allowance.take(bytes) {
            unfinished = Some(partition);
            break;
        }
        transaction.prepare_cached(REMOVE_SEGMENT)?.execute([rowid])?;
    }
    match unfinished {
        Some(partition) => transaction.execute("DELETE FROM dropped_partition WHERE id < ?1", [partition])?,
        None => transaction.execute("DELETE FROM dropped_partition", [])?,
    };
    transaction.commit()?;
    Ok(unfinished.is_some())
}

#[cfg(test)]
mod tests {
    use super::{super::Sqlite, *};

    #[test]
    fn segments_of_deleted_queues_are_removed_in_steps_of_limited_size() {
        let dir = tempfile::tempdir().unwrap();
        let mut connection = Sqlite::open(dir.path()).unwrap().0.connection;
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
            let more = remove_dropped(&mut connection).unwrap();
            assert_eq!((more, count(&connection, "segment"), count(&connection, "dropped_partition")), expected);
        }
    }
}

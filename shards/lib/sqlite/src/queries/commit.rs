//! Writes batches: appends, cursors and dead letters in one transaction.
//!
//! As on every database, appends come before cursors.

use std::borrow::Cow;

use queen_coop as coop;
use queen_model::{
    id::PartitionId,
    row::DeadLetter,
    store::{Append, Batch, Committed, CursorWrite, KEEP_LEASE, LeaseWrite},
};
use rusqlite::{Connection, Result, params};

use super::{aborted, columns, large_spans, shelves};
use crate::bodies::row_sum;
use crate::{bodies::file::FileExtent, sql::Sql};

/// Writes those parts of a batch that find the rows they expect. `places` tells which bodies lie in files, in the order
/// of the appends. It may end early.
pub(crate) fn commit(
    connection: &Connection,
    batch: &Batch,
    places: &[Option<FileExtent>],
    now_us: i64,
) -> Result<Committed> {
    let stamps: Vec<_> = (batch.appends.iter().enumerate())
        .map(|(at, append)| self::append(connection, append, places.get(at).and_then(Option::as_ref), now_us))
        .collect::<Result<_>>()?;
    let cursors: Vec<_> = batch
        .cursors
        .iter()
        .map(|write| {
            let lacks = write.needs_append.is_some_and(|needed| stamps[needed].is_none());
            if lacks { Ok(false) } else { cursor(connection, write, now_us) }
        })
        .collect::<Result<_>>()?;
    for (cursor, letter) in batch.dead.iter().filter(|(cursor, _)| cursors[*cursor]) {
        debug_assert_eq!(letter.partition, batch.cursors[*cursor].partition);
        bury(connection, letter, now_us)?;
    }
    for (cursor, shelf) in batch.shelves.iter().filter(|(cursor, _)| cursors[*cursor]) {
        shelves::write(connection, &batch.cursors[*cursor], shelf)?;
    }
    Ok(Committed { now_us, stamps, moved: Vec::new(), cursors })
}

/// Adds a dead letter.
pub(crate) fn bury(connection: &Connection, letter: &DeadLetter, now_us: i64) -> Result<()> {
    let sql = "INSERT OR IGNORE INTO dead_letter
        (id, partition_id, at_offset, group_name, transaction_id, error, retries, record, failed_us)
        VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)";
    connection.change(
        sql,
        params![
            letter.id.0,
            letter.partition.0,
            letter.offset.cast_signed(),
            letter.group,
            letter.transaction_id,
            letter.error,
            letter.retries,
            letter.record,
            now_us
        ],
    )?;
    Ok(())
}

/// Where a partition's log ends, with what is known of its newest segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    next: u64,
    pub(crate) stamp_us: i64,
    mark: Option<i64>,
}

impl End {
    pub(crate) fn of(connection: &Connection, partition: PartitionId) -> Result<Self> {
        let sql = "SELECT next, stamp_us, mark FROM segment WHERE partition_id = ?1 ORDER BY base DESC LIMIT 1";
        let newest = connection.first(sql, [partition.0], |row| {
            Ok(Self { next: columns::count(row, 0)?, stamp_us: row.get(1)?, mark: row.get(2)? })
        })?;
        Ok(newest.unwrap_or(Self { next: 0, stamp_us: i64::MIN, mark: None }))
    }

    pub(crate) fn takes(self, append: &Append) -> bool {
        self.next == append.base && (append.follows.is_none() || append.follows == self.mark)
    }

    /// The end behind an append that it takes.
    pub(crate) fn after(self, append: &Append, now_us: i64) -> Self {
        Self { next: append.next, stamp_us: append.floor_us.max(now_us).max(self.stamp_us), mark: Some(append.mark) }
    }
}

/// Appends a segment and returns its timestamp, or `None` if the log does not end where the segment begins.
pub(crate) fn append(
    connection: &Connection,
    append: &Append,
    place: Option<&FileExtent>,
    now_us: i64,
) -> Result<Option<i64>> {
    let end = End::of(connection, append.partition)?;
    if !end.takes(append) {
        return Ok(None);
    }
    let stamp_us = end.after(append, now_us).stamp_us;
    // As a condition of the insert, this would make SQLite keep a copy of each page that the statement changes.
    let sql = "SELECT 1 FROM partition WHERE id = ?1 AND ?2 NOT IN dropped_queue";
    if !connection.has_row(sql, [append.partition.0, append.queue.0])? {
        return Ok(None);
    }
    let data = place.map_or_else(|| append.data.contiguous(), |place| Cow::Borrowed(&place.reference[..]));
    coop::spend_bytes(data.len());
    let row = params![
        append.partition.0,
        append.base.cast_signed(),
        append.next.cast_signed(),
        stamp_us,
        append.ahead_us,
        append.mark,
        append.hashes,
        &*data,
        append.tail,
        append.time_max_ms,
        place.map(|place| place.holder.cast_signed()),
        place.map(|place| place.bytes.cast_signed()),
        place.is_none().then(|| row_sum::of(&data))
    ];
    macro_rules! insert {
        ($column:literal, $value:literal) => {
            concat!(
                "INSERT INTO segment (partition_id, base, next, stamp_us, ahead_us, mark, hashes, data, tail, time_max_ms, holder, bytes",
                $column,
                ") VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12",
                $value,
                ")"
            )
        };
    }
    if row_sum::is_in(connection)? {
        connection.change(insert!(", body_sum", ", ?13"), row)?;
    } else {
        connection.change(insert!("", ""), &row[..12])?;
    }
    if let Some(visibility) = append.visibility {
        let [base, stable, data_end, aborted_end] =
            [append.base, visibility.stable, visibility.data_end, visibility.aborted_end].map(u64::cast_signed);
        let sql = "INSERT OR REPLACE INTO segment_visibility (partition_id, base, stable, data_end, aborted_end)
            VALUES (?1, ?2, ?3, ?4, ?5)";
        connection.change(sql, params![append.partition.0, base, stable, data_end, aborted_end])?;
    }
    aborted::store(connection, append)?;
    Ok(Some(stamp_us))
}

/// Writes a cursor if it has the expected version. Returns whether it had.
///
/// Spans end the note of Kafka's last commit. So the next commit differs from the row, and clears them even at the same offset.
pub(crate) fn cursor(connection: &Connection, write: &CursorWrite, now_us: i64) -> Result<bool> {
    let lease_id = write.lease.map(|lease| lease.id.0);
    let lease_until_us = write.lease.map(|lease| lease_end_us(lease, now_us));
    let expiries = write.failures.expiries.encode();
    let delay = write.failures.delay.encode(write.version);
    debug_assert!(!write.spans.is_omitted(), "only whole spans are written");
    coop::spend_bytes(write.spans.bytes());
    let row = params![
        write.partition.0,
        write.group,
        write.version,
        write.next.cast_signed(),
        write.run_end.cast_signed(),
        lease_id,
        lease_until_us,
        write.failures.count,
        write.consumed.cast_signed(),
        write.expect,
        write.failures.offset.cast_signed(),
        write.failures.since_move,
        write.lease.and_then(|lease| lease.length_us),
        expiries,
        now_us,
        delay,
        write.spans.unfinished().map(u64::cast_signed),
        large_spans::in_row(write),
        write.spans.changes()
    ];
    let sql = if write.expect.is_some() {
        "UPDATE cursor SET version = ?3, next = ?4, run_end = ?5, lease_id = ?6, lease_until_us = ?7, retries = ?8,
         consumed = ?9, failed_at = ?11, failures = ?12, lease_length_us = ?13, as_of_version = ?3, expiries = ?14,
         moved_us = iif(next = ?4, moved_us, ?15), delay = ?16, unfinished = ?17, span_changes = ?19,
         spans = iif(?19 IS NULL, ?18, spans), note = iif(?17 IS NULL, note, NULL)
         WHERE partition_id = ?1 AND group_name = ?2 AND version = ?10
             AND NOT EXISTS (SELECT 1 FROM dropped_queue d CROSS JOIN partition p ON p.id = ?1 AND p.queue_id = d.id)"
    } else {
        "INSERT OR IGNORE INTO cursor
         (partition_id, group_name, version, next, run_end, lease_id, lease_until_us, retries, consumed, failed_at,
             failures, lease_length_us, as_of_version, expiries, moved_us, delay, unfinished, spans)
         SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?11, ?12, ?13, ?3, ?14, ?15, ?16, ?17, ?18
         WHERE ?10 IS NULL AND ?19 IS NULL AND EXISTS (SELECT 1 FROM partition WHERE id = ?1 AND queue_id NOT IN dropped_queue)"
    };
    let is_written = connection.change(sql, row)? == 1;
    if is_written {
        large_spans::store(connection, write)?;
    }
    Ok(is_written)
}

/// The end of a lease that is written at `now_us`.
fn lease_end_us(lease: LeaseWrite, now_us: i64) -> i64 {
    if lease.for_us == KEEP_LEASE { lease.floor_us } else { lease.floor_us.max(now_us.saturating_add(lease.for_us)) }
}

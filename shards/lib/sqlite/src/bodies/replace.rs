//! Reads segments with their versions, and gives them other bodies. [`queen_storage::bodies::replace`] has the rules.

use std::{borrow::Cow, ops::Range};

use queen_contracts::queries::Run;
use queen_model::{compaction::RowVersion, id::PartitionId};
use queen_storage::{
    bodies::replace::{READ_BYTES, READ_ROWS, Replacement, StoredSegment, span},
    queries::{ReadSegments, ReplaceSegments},
    retention::step_bytes,
};
use rusqlite::{Connection, Error, OptionalExtension, Result, params};

use super::{
    appender::may_lie_apart,
    file::FileExtent,
    reader::{SEGMENT, StoredRow},
    writers::Growth,
};
use crate::{
    queries::{FileReader, columns},
    sql::Sql,
};

/// Bodies of up to this size together may take the space that a full disk keeps for deletions.
const FREEING_BYTES_MAX: usize = 64 * 1024;

impl Run<ReadSegments> for FileReader<'_> {
    async fn run(&self, &ReadSegments { partition, ref offsets }: &ReadSegments) -> Result<Vec<StoredSegment>> {
        let (connection, mut bodies) = (self.connection, self.bodies.borrow_mut());
        // What is read together is written in one transaction. Compaction merges rows, so it needs two.
        let rows_max = self.writers.map_or(u32::MAX, |writers| writers.status().step_rows().max(2));
        'read: loop {
            let (mut rows, mut segments) = (rows(connection, partition, offsets, rows_max)?, Vec::new());
            bodies.fetch(rows.iter_mut().map(|(stored, _)| stored))?;
            for (stored, version) in rows {
                // If it is gone, the log's start has moved past it.
                let Some(row) = bodies.resolve(connection, stored)? else { continue 'read };
                segments.push(StoredSegment { row, version });
            }
            return Ok(segments);
        }
    }
}

fn rows(
    connection: &Connection,
    partition: PartitionId,
    offsets: &Range<u64>,
    rows_max: u32,
) -> Result<Vec<(StoredRow, RowVersion)>> {
    let mut statement = connection.prepare_cached(&format!(
        "SELECT {SEGMENT}, mark, coalesce(body_revision, 0), coalesce(bytes, length(data)) + length(hashes) FROM segment
         WHERE partition_id = ?1 AND base < ?3 AND next > max(?2, (SELECT log_start FROM partition WHERE id = ?1))
         AND base >= coalesce((SELECT max(f.base) FROM segment f WHERE f.partition_id = ?1 AND f.base <= ?2), 0)
         ORDER BY base LIMIT {READ_ROWS}"
    ))?;
    let end = i64::try_from(offsets.end).unwrap_or(i64::MAX);
    let mut found = statement.query(params![partition.0, offsets.start.cast_signed(), end])?;
    let (mut rows, mut bytes, own) = (Vec::new(), 0, SEGMENT.split(',').count());
    while bytes < READ_BYTES.min(step_bytes(rows_max))
        && rows.len() < rows_max as usize
        && let Some(row) = found.next()?
    {
        let version = RowVersion { base: columns::count(row, 1)?, mark: row.get(own)?, revision: row.get(own + 1)? };
        bytes = bytes.saturating_add(columns::count(row, own + 2)?);
        rows.push((StoredRow::of(row)?, version));
    }
    Ok(rows)
}

impl Run<ReplaceSegments> for FileReader<'_> {
    async fn run(&self, query: &ReplaceSegments) -> Result<bool> {
        let (ReplaceSegments { partition, claim, rows, .. }, writers) = (query.clone(), self.writers()?);
        let large: Vec<_> = rows.iter().map(|row| &row.data).filter(|body| may_lie_apart(body)).cloned().collect();
        let bytes: usize = rows.iter().map(|row| row.data.len()).sum();
        let write = move |connection: &Connection, places: &[FileExtent]| {
            change_rows(connection, partition, claim.as_ref().map(|claim| &*claim.options), &rows, places)
        };
        let is_written = if writers.takes_apart(large.iter().map(|body| body.len() as u64).sum()) {
            writers.store(large, write).map_err(|error| Error::ToSqlConversionFailure(Box::new(error)))?
        } else {
            let growth = if bytes <= FREEING_BYTES_MAX { Growth::Freeing } else { Growth::Adding };
            writers.transact(growth, move |connection| write(connection, &[]))?
        };
        writers.note_replaced();
        Ok(is_written)
    }
}

/// `places` are those of all large bodies, or none.
fn change_rows(
    connection: &Connection,
    partition: PartitionId,
    options: Option<&str>,
    rows: &[Replacement],
    places: &[FileExtent],
) -> Result<bool> {
    let Some(old_bytes) = size_if_unchanged(connection, partition, options, rows)? else { return Ok(false) };
    let mut places = places.iter();
    for row in rows {
        if let Some(last) = row.last_merged() {
            merge(connection, partition, row.base(), last)?;
        }
        let place = if may_lie_apart(&row.data) { places.next() } else { None };
        let data = place.map_or_else(|| row.data.contiguous(), |place| Cow::Borrowed(&place.reference[..]));
        let sql = "UPDATE segment SET data = ?3, holder = ?4, bytes = ?5, hashes = coalesce(?6, hashes),
                time_max_ms = coalesce(?7, time_max_ms), body_revision = coalesce(body_revision, 0) + 1,
                body_sum = (coalesce(body_revision, 0) + 1) << 32 | ?8
            WHERE partition_id = ?1 AND base = ?2";
        connection.change(
            sql,
            params![
                partition.0,
                row.base().cast_signed(),
                &*data,
                place.map(|place| place.holder.cast_signed()),
                place.map(|place| place.bytes.cast_signed()),
                row.contents.as_ref().map(|contents| &contents.hashes),
                row.contents.as_ref().map(|contents| contents.time_max_ms),
                place.is_none().then(|| super::row_sum::of(&data)),
            ],
        )?;
    }
    let (span, new_bytes) = (span(rows), rows.iter().map(|row| row.data.len() as i64).sum::<i64>());
    // If retention has measured only some of these rows, it begins again.
    let sql = "UPDATE partition SET measured_bytes = CASE WHEN measured_next >= ?3 THEN max(measured_bytes + ?4, 0) END
        WHERE id = ?1 AND measured_next > ?2";
    connection
        .change(sql, params![partition.0, span.start.cast_signed(), span.end.cast_signed(), new_bytes - old_bytes])?;
    Ok(true)
}

/// The stored size of the rows that are to be replaced. `None` if any has changed.
fn size_if_unchanged(
    connection: &Connection,
    partition: PartitionId,
    options: Option<&str>,
    rows: &[Replacement],
) -> Result<Option<i64>> {
    let sql = "SELECT p.log_start FROM partition p CROSS JOIN queue q ON q.id = p.queue_id
        WHERE p.id = ?1 AND (?2 IS NULL OR q.options = ?2)";
    let log_start: Option<i64> = connection.first(sql, params![partition.0, options], |row| row.get(0))?;
    let Some(log_start) = log_start else { return Ok(None) };
    let mut size = connection.prepare_cached(
        "SELECT coalesce(bytes, length(data)) FROM segment
         WHERE partition_id = ?1 AND base = ?2 AND mark = ?3 AND coalesce(body_revision, 0) = ?4 AND next > ?5",
    )?;
    let sizes = rows.iter().flat_map(|row| &row.sources).map(|&RowVersion { base, mark, revision }| {
        let version = params![partition.0, base.cast_signed(), mark, revision, log_start];
        size.query_row(version, |row| row.get::<_, i64>(0)).optional()
    });
    sizes.sum()
}

/// Makes the row at `base` end as the one at `last` does, and removes those behind it up to that one.
fn merge(connection: &Connection, partition: PartitionId, base: u64, last: u64) -> Result<()> {
    const STATEMENTS: [&str; 4] = [
        "UPDATE segment SET tail = x'', (next, stamp_us, ahead_us) = (
            SELECT l.next, l.stamp_us, l.ahead_us FROM segment l WHERE l.partition_id = ?1 AND l.base = ?3)
         WHERE partition_id = ?1 AND base = ?2",
        "DELETE FROM segment_visibility WHERE partition_id = ?1 AND base >= ?2 AND base < ?3",
        "UPDATE segment_visibility SET base = ?2 WHERE partition_id = ?1 AND base = ?3",
        "DELETE FROM segment WHERE partition_id = ?1 AND base > ?2 AND base <= ?3",
    ];
    let range = params![partition.0, base.cast_signed(), last.cast_signed()];
    STATEMENTS.iter().try_for_each(|sql| connection.change(sql, range).map(drop))
}

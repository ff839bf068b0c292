//! Loads segments with their bodies, wherever those lie.

use queen_model::{id::PartitionId, row::SegmentRow};
use rusqlite::{Connection, OptionalExtension, Result, params};

use super::columns;
use crate::{
    bodies::reader::{BodyReader, SEGMENT, StoredRow},
    journal::unapplied::Fence,
};

/// Loads at most `limit` segments, beginning with the one that holds `from` or, if that is gone, with the next one. They
/// are consecutive: the log would take a gap for the work of retention.
///
/// If the journal is ahead, it waits at the `fence` only when the database's segments are not enough.
pub(crate) fn starting_at(
    connection: &Connection,
    bodies: &mut BodyReader,
    mut fence: Option<&Fence>,
    partition: PartitionId,
    from: u64,
    max_bytes: u32,
    limit: u32,
) -> Result<Vec<SegmentRow>> {
    'load: loop {
        let (mut rows, are_enough) = rows_starting_at(connection, partition, from, max_bytes, limit)?;
        if let Some(fence) = fence.take_if(|_| !are_enough) {
            fence.wait()?;
            continue;
        }
        match bodies.fetch(&mut rows) {
            // The first may lie before the object that cannot be read.
            Err(error) if rows.len() > 1 && crate::bodies::cold::failure(&error).is_some() => rows.truncate(1),
            fetched => fetched?,
        }
        let mut segments = Vec::with_capacity(rows.len());
        for row in rows {
            // If it is gone, the log's start has moved past it, or it was merged with others.
            let Some(segment) = bodies.resolve(connection, row)? else { continue 'load };
            segments.push(segment);
        }
        return Ok(segments);
    }
}

/// Also returns whether they end at one of the limits.
fn rows_starting_at(
    connection: &Connection,
    partition: PartitionId,
    from: u64,
    max_bytes: u32,
    limit: u32,
) -> Result<(Vec<StoredRow>, bool)> {
    // SQLite reads all that a query selects, so the sizes come first. While they are being read, both statements see the
    // same snapshot.
    let mut segment = connection.prepare_cached(&format!("SELECT {SEGMENT} FROM segment WHERE rowid = ?1"))?;
    let mut sizes = connection.prepare_cached(
        "SELECT s.rowid, coalesce(s.bytes, length(s.data))
         FROM partition p CROSS JOIN segment s ON s.partition_id = p.id
         WHERE p.id = ?1 AND s.next > ?2 AND s.next > p.log_start
         AND s.base >= coalesce((SELECT max(f.base) FROM segment f WHERE f.partition_id = ?1 AND f.base <= ?2), 0)
         ORDER BY s.base",
    )?;
    let mut rows = sizes.query(params![partition.0, from.cast_signed()])?;
    let (mut segments, mut bytes) = (Vec::new(), 0u64);
    while let Some(row) = rows.next()? {
        bytes = bytes.saturating_add(columns::count(row, 1)?);
        if !segments.is_empty() && bytes > u64::from(max_bytes) {
            return Ok((segments, true));
        }
        segments.push(segment.query_row([row.get::<_, i64>(0)?], StoredRow::of)?);
        if segments.len() >= limit as usize {
            return Ok((segments, true));
        }
    }
    Ok((segments, false))
}

/// The segment that holds an offset.
pub(crate) fn holding(
    connection: &Connection,
    bodies: &mut BodyReader,
    partition: PartitionId,
    offset: u64,
) -> Result<Option<SegmentRow>> {
    let mut statement = connection.prepare_cached(&format!(
        "SELECT {SEGMENT} FROM segment WHERE partition_id = ?1 AND next > ?2
         AND base = (SELECT max(m.base) FROM segment m WHERE m.partition_id = ?1 AND m.base <= ?2)"
    ))?;
    while let Some(row) = statement.query_row(params![partition.0, offset.cast_signed()], StoredRow::of).optional()? {
        // If it is gone, it may have been merged with others.
        if let Some(segment) = bodies.resolve(connection, row)? {
            return Ok(Some(segment));
        }
    }
    Ok(None)
}

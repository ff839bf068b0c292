//! Keeps large spans out of the table `cursor`.
//!
//! That table has no row ids, so a search reads each row whole that it compares a key with. Among 1,000 rows of 60 KB, finding
//! any cursor took 270 µs instead of 4. So such spans lie in `large_spans`, and the cursor's column is empty. A row there
//! counts only while that is so, and other writes need not know of it.

use queen_model::store::CursorWrite;
use rusqlite::{Connection, Result, params};

use crate::sql::Sql;

/// One overflow page.
const IN_ROW_BYTES_MAX: usize = 4096;

/// The spans of a cursor `c`, wherever they lie, behind their changes.
pub(super) const WHOLE_SPANS: &str = "CAST(coalesce(c.span_changes, x'') || iif(length(c.spans) = 0,
    (SELECT l.spans FROM large_spans l WHERE l.partition_id = c.partition_id AND l.group_name = c.group_name), c.spans) AS BLOB)";

/// The value of the cursor's own column.
pub(super) fn in_row(write: &CursorWrite) -> Option<&[u8]> {
    if write.spans.bytes() > IN_ROW_BYTES_MAX { Some(&[]) } else { write.spans.stored() }
}

/// Stores the spans of a cursor that has been written, if they are large.
pub(super) fn store(connection: &Connection, write: &CursorWrite) -> Result<()> {
    if write.spans.bytes() > IN_ROW_BYTES_MAX {
        let sql = "INSERT INTO large_spans (partition_id, group_name, spans) VALUES (?1, ?2, ?3)
            ON CONFLICT DO UPDATE SET spans = ?3";
        connection.change(sql, params![write.partition.0, write.group, write.spans.stored()])?;
    }
    Ok(())
}

/// Removes rows that no longer count. Returns whether there may be more.
pub(super) fn prune(connection: &Connection, limit: u32) -> Result<bool> {
    // Each may have 16 pages.
    let limit = limit.div_ceil(16);
    let sql = "DELETE FROM large_spans WHERE rowid IN (SELECT l.rowid FROM large_spans l WHERE NOT EXISTS (
        SELECT 1 FROM cursor c WHERE c.partition_id = l.partition_id AND c.group_name = l.group_name AND length(c.spans) = 0)
        LIMIT ?1)";
    Ok(connection.change(sql, [limit])? == limit as usize)
}

//! The checksum of a body that lies in its segment's row, since SQLite has none for its pages.
//!
//! The column `body_sum` has the checksum in its lower half, and the row's `body_revision` in its upper. A broker that does not
//! know the column leaves it as it is when it replaces the body. But it raises the revision, and so the sum no longer counts.

use queen_model::{row::SegmentRow, stored::is_sealed};
use queen_storage::bodies::{Reference, checksum};
use rusqlite::{Connection, Result};

/// The lower half of the column.
pub(crate) fn of(body: &[u8]) -> u32 {
    checksum([body]) as u32
}

/// Whether the store has the column. A backup is read, and its journal replayed, without a migration.
pub(crate) fn is_in(connection: &Connection) -> Result<bool> {
    connection.column_exists(None, "segment", "body_sum")
}

/// Whether a row's body differs from what was written. `sum` and `revision` are the columns. Decryption checks encrypted ones.
pub(crate) fn is_wrong(row: &SegmentRow, sum: Option<i64>, revision: Option<i64>) -> bool {
    let sum = sum.filter(|sum| sum >> 32 == revision.unwrap_or(0) && !row.data.is_empty());
    sum.is_some_and(|sum| sum as u32 != of(&row.data)) && !is_sealed(row)
}

/// Leaves a row as one whose body could not be read from a file, so that all treat it as damaged.
pub(crate) fn withhold(row: &mut SegmentRow) {
    // Without a valid header it cannot be decoded anyway.
    if let Some(reference) = Reference::to(&row.data, 0) {
        row.data = reference.encode();
    }
}

//! The journal's own rows in the database, and how frames become rows.

use queen_contracts::Feature;
use rusqlite::{Connection, Result, params};

use super::frame::{HEADER_BYTES, Header, Rows};
use crate::{
    bodies::holders::{self, Holder, State},
    queries::{columns, commit},
    sql::Sql,
};

/// The row of a file that may have frames which are not applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileRow {
    pub(super) holder: u64,
    pub(super) salt: u64,
    pub(super) applied_bytes: u64,
    /// The size that it was given. Release 0.3 stored 0.
    pub(super) allocated_bytes: u64,
}

/// Whether commits are to go to the journal: its feature and that of the files are on, and are not being turned off.
pub(crate) fn is_wanted(connection: &Connection) -> Result<bool> {
    let is_on =
        connection.has_row("SELECT 1 FROM feature WHERE name = ?1 AND NOT leaving", [Feature::Journal.name()])?;
    Ok(is_on && holders::are_wanted(connection)?)
}

/// The files, in the order in which they are written. The schema of an older release has none.
pub(super) fn files(connection: &Connection) -> Result<Vec<FileRow>> {
    if !connection.table_exists(None, "journal_file")? {
        return Ok(Vec::new());
    }
    let sql = "SELECT holder, salt, applied_bytes, coalesce(bytes, 0)
               FROM journal_file LEFT JOIN holder ON number = journal_file.holder ORDER BY journal_file.holder";
    connection.all(sql, [], |row| {
        let column = |index| row.get(index).map(i64::cast_unsigned);
        Ok(FileRow { holder: column(0)?, salt: column(1)?, applied_bytes: column(2)?, allocated_bytes: column(3)? })
    })
}

/// Their numbers.
pub(crate) fn file_numbers(connection: &Connection) -> Result<Vec<u64>> {
    Ok(files(connection)?.iter().map(|file| file.holder).collect())
}

/// Makes a spare of this size a file of the journal. False if no journal is wanted any more.
pub(super) fn begin_file(connection: &Connection, number: u64, salt: u64, bytes: u64) -> Result<bool> {
    if !is_wanted(connection)? {
        return Ok(false);
    }
    holders::update(connection, Holder { number, state: State::Open, bytes })?;
    let sql = "INSERT OR REPLACE INTO journal_file (holder, salt) VALUES (?1, ?2)";
    connection.change(sql, [number, salt].map(u64::cast_signed)).map(|_| true)
}

/// Ends a file behind its applied frames. No replay reads it again.
pub(crate) fn end_file(connection: &Connection, number: u64) -> Result<()> {
    connection.change("DELETE FROM journal_file WHERE holder = ?1", [number.cast_signed()]).map(drop)
}

/// The numbers of the last frame that is applied, and of the last commit that is counted.
pub(super) fn numbers(connection: &Connection) -> Result<(u64, u64)> {
    let sql = "SELECT last_frame, last_commit FROM journal";
    connection.one(sql, [], |row| Ok((columns::count(row, 0)?, columns::count(row, 1)?)))
}

pub(super) fn set_last_commit(connection: &Connection, number: u64) -> Result<()> {
    connection.change("UPDATE journal SET last_commit = ?1", [number.cast_signed()]).map(drop)
}

/// Where a frame lies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Placed {
    pub(crate) header: Header,
    pub(super) holder: u64,
    pub(super) at: u64,
}

impl Placed {
    /// The position behind it.
    pub(super) fn end(&self) -> u64 {
        self.at + self.header.bytes
    }

    /// Whether a replay finds it next after `last`: right behind that, or at the start of a later file.
    pub(super) fn follows(&self, last: &Self) -> bool {
        let adjoins = (self.holder, self.at) == (last.holder, last.end()) || self.holder > last.holder && self.at == 0;
        adjoins && self.header.number == last.header.number + 1
    }

    /// Writes its rows. False if some did not find what they expect, though their guards had held.
    pub(super) fn apply(&self, connection: &Connection, rows: &Rows) -> Result<bool> {
        let places = rows.places(self.holder, self.at + HEADER_BYTES as u64 + self.header.rows_bytes);
        let written = commit::commit(connection, &rows.batch, &places, self.header.now_us)?;
        Ok(written.stamps.iter().all(Option::is_some) && !written.cursors.contains(&false))
    }

    /// Notes that it is the last of its file that is applied.
    pub(super) fn note_applied(&self, connection: &Connection) -> Result<()> {
        let sql = "UPDATE journal_file SET applied_bytes = ?2 WHERE holder = ?1";
        connection.change(sql, params![self.holder.cast_signed(), self.end().cast_signed()])?;
        connection.change("UPDATE journal SET last_frame = ?1", [self.header.number.cast_signed()]).map(drop)
    }
}

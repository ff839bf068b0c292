//! The table `holder`, which has a row for each file.

use queen_contracts::Feature;
use rusqlite::{
    Connection, OptionalExtension, Result, ToSql, params,
    types::{Assign, FromSql, FromSqlError, FromSqlResult, ValueRef},
};

use crate::{queries::columns, sql::Sql};

/// What a file is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// It is being made, or waits to be used. Its row may lag behind: the first bodies can be in it already.
    Spare,
    /// Bodies are appended to it.
    Open,
    /// It no longer changes, and no further segment will name it. It may be freed once none does.
    Sealed,
    /// As `Sealed`, but the file is missing, and the operator has accepted that.
    Lost,
}

impl State {
    const ALL: [Self; 4] = [Self::Spare, Self::Open, Self::Sealed, Self::Lost];

    fn name(self) -> &'static str {
        match self {
            Self::Spare => "spare",
            Self::Open => "open",
            Self::Sealed => "sealed",
            Self::Lost => "lost",
        }
    }
}

impl ToSql for State {
    fn to_sql(&self, parameter: Assign<'_>) -> Result<()> {
        self.name().to_sql(parameter)
    }
}

impl FromSql for State {
    fn column_result(value: ValueRef<'_>) -> FromSqlResult<Self> {
        let name = value.as_str()?;
        Self::ALL.into_iter().find(|state| state.name() == name).ok_or(FromSqlError::InvalidType)
    }
}

/// The row of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    pub(crate) number: u64,
    pub(crate) state: State,
    /// The size of the file once it is sealed. Before that it is 0, or for the journal the size that is allocated.
    pub(crate) bytes: u64,
}

/// All rows, in the order of their numbers.
pub(crate) fn all(connection: &Connection) -> Result<Vec<Holder>> {
    connection.all("SELECT number, state, bytes FROM holder ORDER BY number", [], |row| {
        Ok(Holder { number: columns::count(row, 0)?, state: row.get(1)?, bytes: columns::count(row, 2)? })
    })
}

/// The size of all sealed files.
pub(crate) fn sealed_bytes(connection: &Connection) -> Result<u64> {
    connection.one("SELECT coalesce(sum(bytes), 0) FROM holder WHERE state <> 'open'", [], |row| columns::count(row, 0))
}

/// Whether new bodies may go into files: the feature is on, and is not being turned off.
pub(crate) fn are_wanted(connection: &Connection) -> Result<bool> {
    connection.has_row("SELECT 1 FROM feature WHERE name = ?1 AND NOT leaving", [Feature::BodiesApart.name()])
}

/// Adds the row of a spare, and returns its number. `None` unless files [are wanted](are_wanted).
pub(crate) fn add(connection: &Connection) -> Result<Option<u64>> {
    if !are_wanted(connection)? {
        return Ok(None);
    }
    connection.change("INSERT INTO holder (state) VALUES (?1)", [State::Spare])?;
    Ok(Some(connection.last_insert_rowid().cast_unsigned()))
}

/// Changes a row.
pub(crate) fn update(connection: &Connection, Holder { number, state, bytes }: Holder) -> Result<()> {
    let sql = "UPDATE holder SET state = ?2, bytes = ?3 WHERE number = ?1";
    connection.change(sql, params![number.cast_signed(), state, bytes.cast_signed()]).map(drop)
}

/// Removes a row.
pub(crate) fn remove(connection: &Connection, number: u64) -> Result<()> {
    connection.change("DELETE FROM holder WHERE number = ?1", [number.cast_signed()]).map(drop)
}

/// Whether any segment has its body in this file.
pub(crate) fn is_named(connection: &Connection, number: u64) -> Result<bool> {
    connection.has_row("SELECT 1 FROM segment WHERE holder = ?1", [number.cast_signed()])
}

/// The highest number that a row has ever had, or 0.
pub(crate) fn highest(connection: &Connection) -> Result<u64> {
    let query = "SELECT seq FROM sqlite_sequence WHERE name = 'holder'";
    Ok(connection.query_row(query, [], |row| columns::count(row, 0)).optional()?.unwrap_or(0))
}

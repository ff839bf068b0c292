//! The rows of cursors' [shelves](queen_model::spans::shelf).

use std::ops::Range;

use queen_contracts::queries::Run;
use queen_model::{
    spans::shelf::{PRUNED_SHELVES, ShelfPage, ShelfRead, ShelfWrite, Shelved},
    store::CursorWrite,
};
use queen_storage::facade::{CountShelved, ListShelved, ShelfCounts};
use rusqlite::{Connection, Result, Row, params};

use super::{File, columns, large_spans::WHOLE_SPANS};
use crate::sql::Sql;

/// Changes the shelf of a cursor that has been written.
pub(super) fn write(connection: &Connection, cursor: &CursorWrite, write: &ShelfWrite) -> Result<()> {
    let sql = "INSERT OR IGNORE INTO shelf (id, partition_id, group_name) VALUES (?1, ?2, ?3)";
    connection.change(sql, params![write.shelf, cursor.partition.0, cursor.group])?;
    for &Shelved { offset, due_us, failures, expiries } in &write.put {
        let sql =
            "INSERT OR REPLACE INTO shelved (shelf, at_offset, due_us, failures, expiries) VALUES (?1, ?2, ?3, ?4, ?5)";
        connection.change(sql, params![write.shelf, offset.cast_signed(), due_us, failures, expiries])?;
    }
    for offset in &write.taken {
        connection
            .change("DELETE FROM shelved WHERE shelf = ?1 AND at_offset = ?2", [write.shelf, offset.cast_signed()])?;
    }
    Ok(())
}

fn shelved(row: &Row<'_>) -> Result<Shelved> {
    Ok(Shelved { offset: columns::count(row, 0)?, due_us: row.get(1)?, failures: row.get(2)?, expiries: row.get(3)? })
}

fn count_between(connection: &Connection, shelf: i64, Range { start, end }: Range<u64>) -> Result<u64> {
    let sql = "SELECT count(*) FROM shelved WHERE shelf = ?1 AND at_offset >= ?2 AND at_offset < ?3";
    connection.one(sql, [shelf, start.cast_signed(), end.cast_signed()], |row| columns::count(row, 0))
}

/// Answers a [`ShelfRead`].
pub(super) fn read(connection: &Connection, read: &ShelfRead) -> Result<ShelfPage> {
    let (shelf, from) = (read.shelf.id, read.from.cast_signed());
    let sql = "SELECT at_offset, due_us, failures, expiries FROM shelved INDEXED BY shelved_due
        WHERE shelf = ?1 AND due_us BETWEEN ?2 AND ?3 AND at_offset >= ?4 ORDER BY due_us LIMIT ?5";
    let mut messages =
        connection.all(sql, params![shelf, read.shelf.due_us, read.until_us, from, read.limit], shelved)?;
    for offset in read.offsets.iter().filter(|&&offset| offset >= read.from) {
        let sql = "SELECT at_offset, due_us, failures, expiries FROM shelved WHERE shelf = ?1 AND at_offset = ?2";
        messages.extend(connection.first(sql, [shelf, offset.cast_signed()], shelved)?);
    }
    messages.sort_unstable_by_key(|message| message.offset);
    let first_other = |sql| -> Result<Option<(u64, i64)>> {
        let mut statement = connection.prepare_cached(sql)?;
        let mut rows = statement.query_map([shelf, from], |row| Ok((columns::count(row, 0)?, row.get(1)?)))?;
        let is_taken = |offset| messages.binary_search_by_key(&offset, |message| message.offset).is_ok();
        rows.find(|row| !row.as_ref().is_ok_and(|&(offset, _)| is_taken(offset))).transpose()
    };
    let lowest =
        first_other("SELECT at_offset, due_us FROM shelved WHERE shelf = ?1 AND at_offset >= ?2 ORDER BY at_offset")?;
    let earliest = first_other(
        "SELECT at_offset, due_us FROM shelved INDEXED BY shelved_due WHERE shelf = ?1 AND at_offset >= ?2 ORDER BY due_us",
    )?;
    let rest = lowest.zip(earliest).map(|((offset, _), (_, due_us))| (offset, due_us));
    Ok(ShelfPage { removed: count_between(connection, shelf, read.shelf.first..read.from)?, messages, rest })
}

impl Run<CountShelved> for File<'_> {
    async fn run(&self, &CountShelved { shelf, from, now_us }: &CountShelved) -> Result<ShelfCounts> {
        let removed = count_between(self.connection, shelf.id, shelf.first..from)?;
        let sql = "SELECT count(*), min(at_offset) FROM shelved INDEXED BY shelved_due
            WHERE shelf = ?1 AND due_us BETWEEN ?2 AND ?3 AND at_offset >= ?4";
        self.connection.one(sql, [shelf.id, shelf.due_us, now_us, from.cast_signed()], |row| {
            let first_due = row.get::<_, Option<i64>>(1)?.map(i64::cast_unsigned);
            Ok(ShelfCounts { removed, due: columns::count(row, 0)?, first_due })
        })
    }
}

impl Run<ListShelved> for File<'_> {
    async fn run(&self, ListShelved { shelf, offsets }: &ListShelved) -> Result<Vec<u64>> {
        let sql =
            "SELECT at_offset FROM shelved WHERE shelf = ?1 AND at_offset >= ?2 AND at_offset < ?3 ORDER BY at_offset";
        let parameters = [*shelf, offsets.start.cast_signed(), offsets.end.cast_signed()];
        self.connection.all(sql, parameters, |row| columns::count(row, 0))
    }
}

/// Removes rows that no longer count. Returns whether there may be more.
pub(super) fn prune(connection: &Connection, limit: u32, now_us: i64) -> Result<bool> {
    let sql = format!(
        "SELECT s.id, (SELECT c.next FROM cursor c WHERE c.partition_id = s.partition_id AND c.group_name = s.group_name
            AND instr({WHOLE_SPANS}, unhex(format('%016x', s.id))))
        FROM shelf s ORDER BY s.checked_us LIMIT {PRUNED_SHELVES}"
    );
    let (mut left, mut has_removed_shelf) = (limit as usize, false);
    for (shelf, next) in connection.all(&sql, [], |row| <(i64, Option<i64>)>::try_from(row))? {
        let sql = "DELETE FROM shelved WHERE shelf = ?1 AND at_offset IN (
            SELECT at_offset FROM shelved WHERE shelf = ?1 AND at_offset < ?2 LIMIT ?3)";
        left -= connection.change(sql, [shelf, next.unwrap_or(i64::MAX), left as i64])?;
        if left == 0 {
            return Ok(true);
        }
        match next {
            Some(_) => _ = connection.change("UPDATE shelf SET checked_us = ?2 WHERE id = ?1", [shelf, now_us])?,
            None => has_removed_shelf |= connection.change("DELETE FROM shelf WHERE id = ?1", [shelf])? > 0,
        }
    }
    Ok(has_removed_shelf)
}

//! How much of each file is alive.
//!
//! A file's live bytes are a sum over the index `segment_holder`. Its row keeps the last such sum, and triggers flag it
//! when it loses a body. So only files that have changed are summed again, also after a restart. A kept sum only guides
//! `Rewrite`: whether a file may be freed is always asked of the index.

use rusqlite::{Connection, Result};

use super::holders::State;
use crate::{queries::columns, sql::Sql};

/// `CREATE INDEX` would read every page of the table, while all commits wait. But no row has a holder while the feature is
/// off, so the index is empty. An empty table without rowids has the same root page as an empty index, and is turned
/// into one here. Creating it raises the schema's version, so the other connections read the schema again.
const CREATE_EMPTY_INDEX: &str = "
    CREATE TABLE segment_holder (x PRIMARY KEY) WITHOUT ROWID;
    PRAGMA writable_schema = ON;
    UPDATE sqlite_schema SET type = 'index', tbl_name = 'segment',
        sql = 'CREATE INDEX segment_holder ON segment (holder, bytes) WHERE holder IS NOT NULL'
        WHERE name = 'segment_holder'";

const CREATE_TRIGGERS: &str = "
    CREATE TRIGGER body_deleted AFTER DELETE ON segment WHEN old.holder IS NOT NULL BEGIN
        UPDATE holder SET has_lost = 1 WHERE number = old.holder AND NOT has_lost;
    END;
    CREATE TRIGGER body_moved AFTER UPDATE OF holder ON segment WHEN old.holder IS NOT NULL BEGIN
        UPDATE holder SET has_lost = 1 WHERE number = old.holder AND NOT has_lost;
    END";

/// A transaction sums no further file once it has read this many entries of the index. Commits wait for it.
const MEASURED_ROWS_MAX: u64 = 10_000;

/// Adds the index and the triggers, within the transaction that turns the feature on.
pub(crate) fn begin_tracking(connection: &Connection) -> Result<()> {
    let created = connection.execute_batch(CREATE_EMPTY_INDEX);
    // Also after an error, so that the schema does not stay writable.
    let reset = connection.execute_batch("PRAGMA writable_schema = RESET");
    created.and(reset)?;
    connection.execute_batch(CREATE_TRIGGERS)
}

/// Removes them, within the transaction that turns the feature off. Then older brokers find the table as they know it.
pub(crate) fn end_tracking(connection: &Connection) -> Result<()> {
    connection.execute_batch("DROP TRIGGER body_deleted; DROP TRIGGER body_moved; DROP INDEX segment_holder")
}

/// What is known of a file without a look at the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileUse {
    pub(super) number: u64,
    pub(super) state: State,
    /// Its size, once it is sealed.
    pub(super) bytes: u64,
    /// The last sum, if there was one. A sealed file has no more than that.
    measured_bytes: Option<u64>,
    /// Whether it has lost a body since that sum.
    pub(super) has_lost: bool,
}

impl FileUse {
    /// Whether no further segment will name it.
    pub(super) fn is_final(&self) -> bool {
        matches!(self.state, State::Sealed | State::Lost)
    }

    /// Whether it is to be summed.
    pub(super) fn is_stale(&self) -> bool {
        self.is_final() && (self.has_lost || self.measured_bytes.is_none())
    }

    /// Whether it is worth asking the index if it can be freed.
    pub(super) fn may_be_dead(&self) -> bool {
        self.is_stale() || self.is_final() && self.measured_bytes == Some(0)
    }

    /// The most that can be alive in a sealed file.
    pub(super) fn live_bytes_max(&self) -> u64 {
        self.measured_bytes.unwrap_or(self.bytes)
    }
}

/// All files, in the order of their numbers.
pub(super) fn files(connection: &Connection) -> Result<Vec<FileUse>> {
    connection.all("SELECT number, state, bytes, live_bytes, has_lost FROM holder ORDER BY number", [], |row| {
        Ok(FileUse {
            number: columns::count(row, 0)?,
            state: row.get(1)?,
            bytes: columns::count(row, 2)?,
            measured_bytes: row.get::<_, Option<i64>>(3)?.map(i64::cast_unsigned),
            has_lost: row.get(4)?,
        })
    })
}

/// The size of the bodies in a file that rows name, and their number.
pub(super) fn sum(connection: &Connection, number: u64) -> Result<(u64, u64)> {
    let sql = "SELECT coalesce(sum(bytes), 0), count(*) FROM segment WHERE holder = ?1";
    connection.one(sql, [number.cast_signed()], |row| Ok((columns::count(row, 0)?, columns::count(row, 1)?)))
}

/// Sums the first of these files and keeps the sums, within a transaction. Returns how many it took, at least one.
pub(super) fn measure(connection: &Connection, numbers: &[u64]) -> Result<usize> {
    let mut keep = connection.prepare_cached("UPDATE holder SET live_bytes = ?2, has_lost = 0 WHERE number = ?1")?;
    let mut rows_read = 0;
    for (taken, &number) in numbers.iter().enumerate() {
        if rows_read >= MEASURED_ROWS_MAX {
            return Ok(taken);
        }
        let (live_bytes, rows) = sum(connection, number)?;
        keep.execute([number, live_bytes].map(u64::cast_signed))?;
        // Changing its row costs as much as reading some dozen entries.
        rows_read += rows + 50;
    }
    Ok(numbers.len())
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    };

    use queen_contracts::{Feature, Features};

    use super::*;
    use crate::{
        file::{DATABASE_FILE, Sqlite},
        queries::features,
    };

    /// Adds `?1` segments of 100 bytes with the holder `?2`.
    const APPEND: &str =
        "INSERT INTO segment (partition_id, base, next, stamp_us, ahead_us, hashes, data, holder, bytes)
        WITH RECURSIVE n(base) AS (SELECT 1 UNION ALL SELECT base + 1 FROM n LIMIT ?1)
        SELECT randomblob(16), base, base + 1, 0, 0, x'', x'', ?2, iif(?2, 100, NULL) FROM n";

    fn append(connection: &Connection, segments: u32, holder: Option<u32>) {
        connection.prepare_cached(APPEND).unwrap().execute((segments, holder)).unwrap();
    }

    fn assert_sound(connection: &Connection) {
        let verdict: String = connection.query_row("PRAGMA integrity_check", [], |row| row.get(0)).unwrap();
        assert_eq!(verdict, "ok");
    }

    /// Turns the feature on in a store with this many segments, and returns how many instructions SQLite took.
    fn instructions_to_turn_on(segments: u32) -> u64 {
        let dir = tempfile::tempdir().unwrap();
        let mut connection = Sqlite::open(dir.path()).unwrap().0.connection;
        let other = Connection::open(dir.path().join(DATABASE_FILE)).unwrap();
        append(&connection, segments, None);
        append(&other, 1, None);
        let instructions = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&instructions);
        connection.progress_handler(1, Some(move || counted.fetch_add(1, Ordering::Relaxed) == u64::MAX)).unwrap();
        for commits in [false, true] {
            let transaction = connection.transaction().unwrap();
            features::enable(&transaction, Feature::BodiesApart.into()).unwrap();
            if commits { transaction.commit() } else { transaction.rollback() }.unwrap();
        }
        let instructions = instructions.load(Ordering::Relaxed);
        // Statements that were prepared before keep the index up to date, on both connections.
        append(&connection, 2, Some(1));
        append(&other, 3, Some(1));
        let query = "SELECT count(*) FROM segment INDEXED BY segment_holder WHERE holder = 1";
        assert_eq!(other.query_row(query, [], |row| row.get(0)), Ok(5));
        assert_sound(&connection);
        instructions
    }

    #[test]
    fn turning_the_feature_on_reads_no_segment_and_gives_a_sound_index() {
        assert_eq!(instructions_to_turn_on(2000), instructions_to_turn_on(1));
    }

    #[test]
    fn only_files_that_have_lost_bodies_are_stale() {
        let dir = tempfile::tempdir().unwrap();
        let connection = &Sqlite::open_with(dir.path(), Features::ALL).unwrap().0.connection;
        let run = |sql| connection.execute_batch(sql).unwrap();
        let seen = || -> Vec<_> {
            files(connection).unwrap().iter().map(|file| (file.is_stale(), file.live_bytes_max())).collect()
        };
        run("INSERT INTO holder (state, bytes) VALUES ('sealed', 999), ('sealed', 999), ('sealed', 999)");
        (1..=3).for_each(|holder| append(connection, 3, Some(holder)));
        assert_eq!(seen(), [(true, 999); 3]);
        assert_eq!(measure(connection, &[1, 2, 3]), Ok(3));
        run("DELETE FROM segment WHERE holder = 1 AND base = 1");
        run("UPDATE segment SET holder = NULL WHERE holder = 2");
        assert_eq!(seen(), [(true, 300), (true, 300), (false, 300)]);
        measure(connection, &[1, 2]).unwrap();
        assert_eq!(seen(), [(false, 200), (false, 0), (false, 300)]);
    }
}

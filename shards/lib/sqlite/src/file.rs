//! Opens the database's file, checks whose it is, and sets up its connection.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use queen_contracts::{Features, store::Declaration};
use queen_coop as coop;
use rusqlite::{Connection, config::DbConfig};

use crate::{
    disk::disk_space,
    error::SqliteError,
    migrations::{APPLICATION_ID, MIGRATIONS, VERSION, identity, migrate},
    queries::{declarations, features},
    threads::checkpoint,
};

/// The file's name in the data directory.
pub const DATABASE_FILE: &str = "queen.db";

/// How long a commit waits for another program that has locked the file.
pub(crate) const BUSY_TIMEOUT: Duration = Duration::from_secs(2);

/// The number of prepared statements that a connection keeps.
pub(crate) const STATEMENT_CACHE_SIZE: usize = 128;

/// The open file.
#[derive(Debug)]
pub struct Sqlite {
    pub(crate) path: PathBuf,
    pub(crate) connection: Connection,
}

impl Sqlite {
    /// Opens the file as [`open_with`](Self::open_with) does. A new one gets no features.
    ///
    /// # Errors
    /// See [`SqliteError`].
    pub fn open(dir: &Path) -> Result<(Self, Vec<Declaration>), SqliteError> {
        Self::open_with(dir, Features::NONE)
    }

    /// Opens the file in `dir` and migrates it to this version, or creates it with `features`. Returns the declarations in
    /// it, too.
    ///
    /// # Errors
    /// See [`SqliteError`].
    pub(crate) fn open_with(dir: &Path, features: Features) -> Result<(Self, Vec<Declaration>), SqliteError> {
        let path = dir.join(DATABASE_FILE);
        let failed = |source| SqliteError::of(&path, source);
        disk_space::release_reserve_to_open(dir);
        queen_runtime::install_sqlite_hooks();
        let mut connection = Connection::open(&path).map_err(failed)?;
        connection.busy_timeout(BUSY_TIMEOUT).map_err(failed)?;
        let (application_id, version, tables) = identity(&connection).map_err(failed)?;
        let empty = version.version == 0 && tables == 0;
        if !empty && application_id != APPLICATION_ID {
            return Err(SqliteError::Foreign { path });
        }
        if version.version > VERSION.version {
            return Err(SqliteError::Newer { path, version, known: VERSION });
        }
        configure(&mut connection).map_err(failed)?;
        migrate(&mut connection, version, MIGRATIONS, features).map_err(failed)?;
        if let Err(features) = features::load(&connection).map_err(failed)? {
            return Err(SqliteError::UnknownFeatures { store: path.display().to_string(), features });
        }
        let declarations = declarations::load(&connection).map_err(failed)?;
        Ok((Self { path, connection }, declarations))
    }
}

/// Makes a connection plan its statements without looking at bound values. Otherwise SQLite compiles many of them again
/// at each use, which doubles the work of a small commit.
///
/// A partial index is then only used if a statement's own text implies its condition.
pub(crate) fn plan_once(connection: &Connection) -> rusqlite::Result<()> {
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true).map(drop)
}

/// Charges a connection's work to the budget of its thread, so that a helper offers its core during long statements.
pub(crate) fn spend_on_statements(connection: &mut Connection) -> rusqlite::Result<()> {
    const INSTRUCTIONS: i32 = 200;
    const UNITS: usize = 20;
    let spend = || {
        coop::spend(UNITS);
        false
    };
    connection.progress_handler(INSTRUCTIONS, Some(spend))
}

fn configure(connection: &mut Connection) -> rusqlite::Result<()> {
    plan_once(connection)?;
    spend_on_statements(connection)?;
    connection.pragma_update(None, "journal_mode", "WAL")?;
    connection.pragma_update(None, "wal_autocheckpoint", checkpoint::WAL_PAGES.cast_signed())?;
    connection.pragma_update(None, "synchronous", "FULL")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use queen_contracts::queries::{
        AnyWrite, Output,
        writes::{Declare, Undeclare},
    };
    use queen_ids::{QueueKey, TenantId};
    use queen_storage::migration::{Migration, SchemaVersion};

    use super::*;
    use crate::{
        migrations::stored_version,
        queries::{File, at_once},
        threads::readers,
    };

    fn key(queue: &str) -> QueueKey {
        QueueKey { tenant: TenantId::DEFAULT, queue: queue.into() }
    }

    fn declaration(queue: &str, options: &str) -> Declaration {
        Declaration { key: key(queue), options_json: Some(options.into()), updated_at_ms: 0, origin: String::new() }
    }

    fn declare(queue: &str, options: &str) -> AnyWrite {
        Declare { declaration: declaration(queue, options), is_amendment: false }.into()
    }

    fn remove(queue: &str) -> AnyWrite {
        Undeclare { key: key(queue) }.into()
    }

    /// Applies all or none.
    fn apply_at(sqlite: &mut Sqlite, jobs: &[AnyWrite], now_us: i64) -> rusqlite::Result<Vec<Output>> {
        let transaction = sqlite.connection.transaction()?;
        let apply = |job: &AnyWrite| at_once(job.run(&File { connection: &transaction, now_us }));
        let done = jobs.iter().map(apply).collect::<rusqlite::Result<_>>()?;
        transaction.commit()?;
        Ok(done)
    }

    fn apply(sqlite: &mut Sqlite, jobs: &[AnyWrite]) -> rusqlite::Result<Vec<Output>> {
        apply_at(sqlite, jobs, 0)
    }

    #[test]
    fn no_connection_compiles_a_statement_again_for_other_values() {
        let dir = tempfile::tempdir().unwrap();
        let (sqlite, _) = Sqlite::open(dir.path()).unwrap();
        for connection in [&sqlite.connection, &readers::open_query_only(&sqlite.path).unwrap()] {
            let mut newest = connection.prepare("SELECT max(base) FROM segment WHERE stamp_us = ?1 LIMIT ?1").unwrap();
            assert!((1..4).all(|value| newest.exists([value]).unwrap()));
            assert_eq!(newest.get_status(rusqlite::StatementStatus::RePrepare), 0);
        }
    }

    /// The queues and options of all declarations in `dir`, sorted by name.
    fn stored(dir: &Path) -> Vec<(String, String)> {
        let (_, declarations) = Sqlite::open(dir).unwrap();
        let mut stored: Vec<_> = declarations
            .into_iter()
            .map(|declared| (declared.key.queue, declared.options_json.unwrap_or_default()))
            .collect();
        stored.sort();
        stored
    }

    fn pair(queue: &str, options: &str) -> (String, String) {
        (queue.into(), options.into())
    }

    #[test]
    fn a_declaration_survives_a_restart_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let options = "{ \"maxLength\": 10 }";
        let (mut sqlite, declarations) = Sqlite::open(dir.path()).unwrap();
        assert!(declarations.is_empty());
        apply_at(&mut sqlite, &[declare("näme", options)], 1_700_000_000_000_000).unwrap();
        drop(sqlite);
        let (_, declarations) = Sqlite::open(dir.path()).unwrap();
        let [declared] = &declarations[..] else {
            panic!("one declaration, not {}", declarations.len());
        };
        assert_eq!(declared.key, key("näme"));
        assert_eq!(declared.options_json.as_deref(), Some(options));
        assert_eq!(declared.updated_at_ms, 1_700_000_000_000);
    }

    #[test]
    fn a_commit_survives_a_process_that_never_closed() {
        let dir = tempfile::tempdir().unwrap();
        let (mut sqlite, _) = Sqlite::open(dir.path()).unwrap();
        apply(&mut sqlite, &[declare("q", "{}")]).unwrap();
        // The files as a killed process leaves them, copied while the connection is open.
        let left = tempfile::tempdir().unwrap();
        for entry in fs::read_dir(dir.path()).unwrap() {
            let path = entry.unwrap().path();
            fs::copy(&path, left.path().join(path.file_name().unwrap())).unwrap();
        }
        assert!(left.path().join("queen.db-wal").exists());
        assert_eq!(stored(left.path()), [pair("q", "{}")]);
    }

    #[test]
    fn a_later_declaration_replaces_the_whole_earlier_one() {
        let dir = tempfile::tempdir().unwrap();
        let (mut sqlite, _) = Sqlite::open(dir.path()).unwrap();
        apply(&mut sqlite, &[declare("q", "{\"ttlSeconds\":1}"), declare("q", "{}")]).unwrap();
        assert_eq!(stored(dir.path()), [pair("q", "{}")]);
    }

    #[test]
    fn removing_reports_whether_there_was_a_declaration() {
        let dir = tempfile::tempdir().unwrap();
        let (mut sqlite, _) = Sqlite::open(dir.path()).unwrap();
        let asks = [declare("q", "{}"), remove("q"), remove("q")];
        let answers = apply(&mut sqlite, &asks).unwrap();
        assert!(answers[1].get::<Undeclare>().0);
        assert!(!answers[2].get::<Undeclare>().0);
        assert!(stored(dir.path()).is_empty());
    }

    #[test]
    fn the_same_name_is_another_queue_for_another_tenant() {
        let dir = tempfile::tempdir().unwrap();
        let (mut sqlite, _) = Sqlite::open(dir.path()).unwrap();
        let mut other = declaration("q", "{}");
        other.key.tenant = TenantId([8; 16]);
        let asks = [declare("q", "{}"), Declare { declaration: other, is_amendment: false }.into(), remove("q")];
        apply(&mut sqlite, &asks).unwrap();
        let (_, declarations) = Sqlite::open(dir.path()).unwrap();
        assert_eq!(declarations.len(), 1);
        assert_eq!(declarations[0].key.tenant, TenantId([8; 16]));
    }

    #[test]
    fn a_full_disk_rolls_everything_back_and_later_writes_succeed() {
        let dir = tempfile::tempdir().unwrap();
        let (mut sqlite, _) = Sqlite::open(dir.path()).unwrap();
        let pages: u32 = sqlite.connection.query_row("PRAGMA page_count", [], |row| row.get(0)).unwrap();
        let limit = |sqlite: &Sqlite, pages: u32| {
            sqlite.connection.query_row(&format!("PRAGMA max_page_count = {pages}"), [], |_| Ok(())).unwrap();
        };
        limit(&sqlite, pages);
        let large = "x".repeat(100_000);
        let why = apply(&mut sqlite, &[declare("small", "{}"), declare("large", &large)]).unwrap_err();
        assert!(why.to_string().contains("full"), "{why}");
        assert!(stored(dir.path()).is_empty());
        limit(&sqlite, 1000);
        apply(&mut sqlite, &[declare("large", &large)]).unwrap();
        assert_eq!(stored(dir.path()), [pair("large", &large)]);
    }

    #[test]
    fn a_read_only_file_rejects_writes() {
        let dir = tempfile::tempdir().unwrap();
        let (mut sqlite, _) = Sqlite::open(dir.path()).unwrap();
        sqlite.connection.pragma_update(None, "query_only", true).unwrap();
        assert!(apply(&mut sqlite, &[declare("q", "{}")]).is_err());
        assert!(stored(dir.path()).is_empty());
    }

    #[test]
    fn a_damaged_file_is_reported_with_a_remedy() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(DATABASE_FILE), "hello ".repeat(1000)).unwrap();
        let error = Sqlite::open(dir.path()).unwrap_err();
        assert!(matches!(error, SqliteError::Damaged { .. }), "{error}");
        let message = error.to_string();
        assert!(message.contains("queen.db") && message.contains("restore a copy"));
    }

    /// Operators who followed the old advice and moved the file away lost all messages, not only declarations.
    #[test]
    fn the_advice_for_a_damaged_file_mentions_messages() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(DATABASE_FILE), "hello ".repeat(1000)).unwrap();
        let message = Sqlite::open(dir.path()).unwrap_err().to_string();
        let (remedies, lost) =
            message.split_once("All durable messages need this file").expect("the contents are named");
        assert!(remedies.contains("restore a copy") && remedies.contains(".recover"), "{message}");
        assert!(lost.contains("if you move it away, they are lost"), "{message}");
    }

    #[test]
    fn a_file_with_a_damaged_page_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let (mut sqlite, _) = Sqlite::open(dir.path()).unwrap();
        apply(&mut sqlite, &[declare("q", "{}")]).unwrap();
        drop(sqlite);
        let path = dir.path().join(DATABASE_FILE);
        let mut bytes = fs::read(&path).unwrap();
        // The first page stays intact: the schema can be read, the table's page cannot.
        bytes[4096..4196].fill(0xff);
        fs::write(&path, bytes).unwrap();
        let error = Sqlite::open(dir.path()).unwrap_err();
        assert!(matches!(error, SqliteError::Damaged { .. }), "{error}");
        assert!(!error.is_configuration_error());
    }

    #[test]
    fn a_file_of_another_program_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(DATABASE_FILE);
        let other = Connection::open(&path).unwrap();
        other.execute_batch("CREATE TABLE theirs (x)").unwrap();
        drop(other);
        let before = fs::read(&path).unwrap();
        let error = Sqlite::open(dir.path()).unwrap_err();
        assert!(matches!(error, SqliteError::Foreign { .. }), "{error}");
        assert!(error.is_configuration_error());
        assert_eq!(fs::read(&path).unwrap(), before);
    }

    #[test]
    fn a_file_of_a_newer_broker_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let (sqlite, _) = Sqlite::open(dir.path()).unwrap();
        sqlite.connection.pragma_update(None, "user_version", 99).unwrap();
        drop(sqlite);
        let error = Sqlite::open(dir.path()).unwrap_err();
        assert!(matches!(error, SqliteError::Newer { version: SchemaVersion { version: 99, .. }, .. }), "{error}");
    }

    /// An upgrade can be rolled back: older brokers refuse a higher `user_version`, and must still accept the file.
    #[test]
    fn additive_migrations_keep_the_version() {
        let dir = tempfile::tempdir().unwrap();
        let (sqlite, _) = Sqlite::open(dir.path()).unwrap();
        let version: u32 = sqlite.connection.query_row("PRAGMA user_version", [], |row| row.get(0)).unwrap();
        assert_eq!(version, 5);
        sqlite.connection.execute("UPDATE state SET additions = 99", []).unwrap();
        drop(sqlite);
        Sqlite::open(dir.path()).expect("additions of a newer broker are accepted");
    }

    #[test]
    fn later_migrations_apply_to_a_file_with_a_feature_and_keep_older_brokers_out() {
        let dir = tempfile::tempdir().unwrap();
        let mut connection = Sqlite::open_with(dir.path(), Features::ALL).unwrap().0.connection;
        let mut migrations = MIGRATIONS.to_vec();
        for (next, stored) in
            [(Migration::Additive("CREATE TABLE a (x)"), 1005), (Migration::Breaking("DROP TABLE a"), 1006)]
        {
            migrations.push(next);
            let version = identity(&connection).unwrap().1;
            migrate(&mut connection, version, &migrations, Features::NONE).unwrap();
            assert_eq!(identity(&connection).unwrap().1, SchemaVersion::of(&migrations));
            assert_eq!(stored_version(&connection).unwrap(), stored);
        }
        assert!(matches!(Sqlite::open(dir.path()), Err(SqliteError::Newer { .. })));
    }

    #[test]
    fn an_older_file_is_migrated() {
        let dir = tempfile::tempdir().unwrap();
        let older = Connection::open(dir.path().join(DATABASE_FILE)).unwrap();
        for migration in MIGRATIONS {
            if let Migration::Breaking(sql) = migration {
                older.execute_batch(sql).unwrap();
            }
        }
        older.pragma_update(None, "application_id", APPLICATION_ID).unwrap();
        older.pragma_update(None, "user_version", 5).unwrap();
        drop(older);
        let (sqlite, _) = Sqlite::open(dir.path()).unwrap();
        assert_eq!(identity(&sqlite.connection).unwrap().1, VERSION);
        sqlite.connection.execute("UPDATE cursor SET failed_at = 1", []).unwrap();
    }

    #[test]
    fn a_missing_directory_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let error = Sqlite::open(&dir.path().join("none")).unwrap_err();
        assert!(matches!(error, SqliteError::Unusable { .. }), "{error}");
    }
}

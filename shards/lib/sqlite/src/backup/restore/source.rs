//! A backup that is read: one of `queen backup`, or a copy of a stopped broker's directory. Nothing here writes to it.

use std::{
    fs::{File, TryLockError},
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use queen_model::encryption::KeyRing;
use rusqlite::{Connection, OpenFlags, config::DbConfig};

use super::{
    BROKER_LOCK_FILE,
    check::{self, Contents},
    swap,
};
use crate::{
    backup::{
        BackupError, DATABASE_FILES, NeededObjects, Step, cannot, check_schema, checksum,
        destination::{MARK_FILE, STAGE_DIRECTORY, resolve},
        open_if_exists,
    },
    bodies::directory::{BODIES_DIRECTORY, Directory},
    disk::wal_size::wal_path,
    error::SqliteError,
    file::DATABASE_FILE,
};

/// A backup whose schema this program knows. While the value lives, no backup replaces it and no broker starts on it.
#[derive(Debug)]
pub struct Backup {
    path: PathBuf,
    connection: Connection,
    pub(super) keys: KeyRing,
    /// Whether `queen backup` has made it.
    is_marked: bool,
    _locks: [Option<File>; 2],
}

impl Backup {
    /// Opens the backup in a directory, which may be read-only. The `keys` are only used to check encrypted bodies.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn open(path: &Path, keys: KeyRing) -> Result<Self, BackupError> {
        let unsuitable = |reason| BackupError::Unsuitable { path: path.to_owned(), reason };
        let path = &path.canonicalize().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => unsuitable("does not exist"),
            _ => cannot("read", path)(error),
        })?;
        if !path.is_dir() {
            return Err(unsuitable("is a file: name the whole directory, since queen.db alone is no backup"));
        }
        let mark = share(&path.join(MARK_FILE), || BackupError::BackupRuns(path.clone()))?;
        let broker = share(&path.join(BROKER_LOCK_FILE), || {
            unsuitable("is the directory of a running broker: stop it, or take a backup of it with `queen backup`")
        })?;
        if swap::is_unfinished(path) {
            return Err(unsuitable("is no backup: a restore into it was interrupted"));
        }
        let database = path.join(DATABASE_FILE);
        if !database.try_exists().map_err(cannot("read", &database))? {
            return Err(unsuitable(match mark {
                Some(_) => "has no backup: the first `queen backup` into it was interrupted",
                None => "is no backup: it has no queen.db",
            }));
        }
        // SQLite would not say why it cannot.
        File::open(&database).map_err(cannot("read", &database))?;
        let opened = open_untouched(&database).map_err(|source| SqliteError::of(&database, source));
        match opened.and_then(|connection| check_schema(&connection, &database).map(|()| connection)) {
            Ok(connection) => {
                Ok(Self { path: path.clone(), connection, keys, is_marked: mark.is_some(), _locks: [mark, broker] })
            }
            Err(SqliteError::Foreign { .. }) => Err(unsuitable("is no backup: its queen.db is not Queen's")),
            Err(SqliteError::Damaged { source, .. }) => Err(check::failed(path, source)),
            Err(error) => Err(error.into()),
        }
    }

    /// Its directory, without symbolic links.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Why it may be older than it seems, although it is whole.
    #[must_use]
    pub fn warning(&self) -> Option<&'static str> {
        if self.is_marked {
            let was_interrupted = self.path.join(STAGE_DIRECTORY).exists();
            return was_interrupted
                .then_some("the last backup into this directory was interrupted: this is the one before");
        }
        let was_open = self.connection.query_row("SELECT is_running FROM restart", [], |row| row.get(0)) == Ok(true);
        (was_open && !wal_path(&self.path.join(DATABASE_FILE)).exists()).then_some(
            "this queen.db was copied from a broker that had not stopped, and without queen.db-wal: the newest messages \
             may be missing",
        )
    }

    /// Reads and checks all of it. Damaged messages are counted, and are no error.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn check(&self, on_step: &mut dyn FnMut(Step)) -> Result<Contents, BackupError> {
        let sum = || checksum::of(&self.path);
        check::contents(self, &self.connection, sum, on_step, |_, bodies, file| Ok(bodies.damaged_in(file.as_ref())))
    }

    /// What it needs from a bucket, if anything.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn objects(&self) -> Result<Option<NeededObjects>, BackupError> {
        NeededObjects::of(&self.connection).map_err(|source| check::failed(&self.path, source))
    }

    /// Whether its store has owned a bucket, which a restored one has to adopt.
    #[must_use]
    pub fn has_bucket(&self) -> bool {
        self.connection.query_row("SELECT location IS NOT NULL FROM tier", [], |row| row.get(0)) == Ok(true)
    }

    /// Refuses a data directory that could not be restored into without a change to this backup.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn check_apart_from(&self, data_dir: &Path) -> Result<(), BackupError> {
        let (existing, new) = resolve(data_dir).map_err(cannot("read", data_dir))?;
        let replaced = [BODIES_DIRECTORY, swap::COPY_DIRECTORY].map(|name| existing.join(&new).join(name));
        if existing.starts_with(&self.path) || replaced.iter().any(|part| self.path.starts_with(part)) {
            let reason = "overlaps with the data directory: set QUEEN_DATA_DIR to a directory elsewhere";
            return Err(BackupError::Unsuitable { path: self.path.clone(), reason });
        }
        Ok(())
    }

    pub(super) fn is_marked(&self) -> bool {
        self.is_marked
    }

    pub(super) fn files(&self) -> Directory {
        Directory::of(&self.path)
    }
}

/// The size of the database and the files of the store in a directory.
pub(super) fn size_of_store(directory: &Path) -> u64 {
    let files = Directory::of(directory);
    let bodies = files.numbers().unwrap_or_default().into_iter().map(|number| files.path_of(number));
    let paths = DATABASE_FILES.map(|name| directory.join(name)).into_iter().chain(bodies);
    paths.filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum()
}

/// Takes a shared lock on a file, if it exists.
fn share(path: &Path, busy: impl FnOnce() -> BackupError) -> Result<Option<File>, BackupError> {
    let Some(file) = open_if_exists(path)? else { return Ok(None) };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(busy()),
        Err(TryLockError::Error(error)) => Err(cannot("lock", path)(error)),
    }
}

/// Opens a database so that SQLite writes nothing beside it, as it does for a reader of a write-ahead log (WAL).
///
/// `immutable` does that, but ignores the WAL. If there is one, its index is kept in memory instead, which SQLite does
/// for a connection that has the database to itself.
fn open_untouched(database: &Path) -> rusqlite::Result<Connection> {
    let has_wal = wal_path(database).metadata().is_ok_and(|wal| wal.len() > 0);
    let path = percent_encode(database.as_os_str().as_bytes(), NON_ALPHANUMERIC);
    let uri = format!("file:{path}?{}", if has_wal { "vfs=unix-none" } else { "immutable=1" });
    let connection = Connection::open_with_flags(uri, OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    connection.pragma_update(None, "locking_mode", "EXCLUSIVE")?;
    Ok(connection)
}

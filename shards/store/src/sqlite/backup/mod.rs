//! Backups of the embedded store. They are taken by another process, whether or not a broker is serving.
//!
//! A backup is a data directory: a snapshot of the database, and the files that its rows name. The broker frees no file
//! meanwhile, and never overwrites a byte that a row has named. So the files can be copied at leisure after the snapshot.

mod destination;

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileExt as _, MetadataExt as _, fchown},
    },
    path::{Path, PathBuf},
};

use rusqlite::{Connection, OpenFlags};

use self::destination::Destination;
use super::{
    APPLICATION_ID, BUSY_TIMEOUT, DATABASE_FILE, VERSION,
    bodies::{
        directory::Directory,
        holders::{self, Holder, State},
    },
    columns, features, identity,
};
use crate::{StoreError, bodies::Reference};

/// A backup has a shared lock on this file in the data directory. The broker needs an exclusive one to free a file.
pub(super) const LOCK_FILE: &str = "queen.backup.lock";

/// What a backup has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupReport {
    /// The size of the database's copy.
    pub database_bytes: u64,
    /// How many files were copied.
    pub files_copied: u64,
    /// Their size.
    pub copied_bytes: u64,
    /// How many files an earlier backup had copied already.
    pub files_kept: u64,
}

/// Why a backup failed. An earlier one in the same directory is then still whole.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// There is nothing to back up.
    #[error("{0:?} has no {DATABASE_FILE}: set QUEEN_DATA_DIR to the broker's data directory")]
    NoStore(PathBuf),
    /// The directory for the backup must not be written to.
    #[error("{path:?} {reason}: choose a new or an empty directory")]
    Destination {
        /// The directory.
        path: PathBuf,
        /// What is in the way.
        reason: String,
    },
    /// Another backup is writing to the directory.
    #[error("another backup is writing to {0:?}")]
    Busy(PathBuf),
    /// The database cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The database cannot be copied.
    #[error("cannot copy the database to {path:?}: {source}")]
    Database {
        /// The copy.
        path: PathBuf,
        /// SQLite's reason.
        source: rusqlite::Error,
    },
    /// A file cannot be used.
    #[error("cannot {verb} {path:?}: {source}")]
    File {
        /// What was to be done.
        verb: &'static str,
        /// The file.
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
}

impl BackupError {
    /// Whether the command or its settings must change, rather than a file or the machine be repaired.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        match self {
            Self::NoStore(_) | Self::Destination { .. } => true,
            Self::Store(error) => error.is_configuration_error(),
            Self::Busy(_) | Self::Database { .. } | Self::File { .. } => false,
        }
    }
}

/// Turns the system's error about a file into ours.
fn cannot(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    move |source| BackupError::File { verb, path: path.to_owned(), source }
}

/// Copies the store in `data_dir` to the directory `to`, where it replaces an earlier backup. This blocks.
///
/// # Errors
/// See [`BackupError`].
pub fn back_up(data_dir: &Path, to: &Path) -> Result<BackupReport, BackupError> {
    let source = open_source(data_dir)?;
    let destination = Destination::open(to, data_dir)?;
    let _keeps_files = keep_files(data_dir)?;
    let copy = destination.staged_database();
    let last_bodies =
        copy_database(source, &copy).map_err(|source| BackupError::Database { path: copy.clone(), source })?;
    let database_bytes = copy.metadata().map_err(cannot("read", &copy))?.len();
    let mut report = BackupReport { database_bytes, ..BackupReport::default() };
    let files = Directory::of(data_dir);
    for (&number, last) in &last_bodies {
        if last.is_in(destination.files(), number) {
            report.files_kept += 1;
        } else {
            copy_file(&files, destination.staged_files(), number, last.end())?;
            report.files_copied += 1;
            report.copied_bytes += last.end();
        }
    }
    destination.publish(|number| last_bodies.contains_key(&number))?;
    Ok(report)
}

/// Opens the database without changing it, if this program knows where all its messages are.
fn open_source(data_dir: &Path) -> Result<Connection, BackupError> {
    let path = data_dir.join(DATABASE_FILE);
    if !path.try_exists().map_err(cannot("read", &path))? {
        return Err(BackupError::NoStore(data_dir.to_owned()));
    }
    let failed = |source| StoreError::of(&path, source);
    let connection = Connection::open_with_flags(&path, OpenFlags::SQLITE_OPEN_READ_ONLY).map_err(failed)?;
    connection.busy_timeout(BUSY_TIMEOUT).map_err(failed)?;
    let (application_id, version, _) = identity(&connection).map_err(failed)?;
    if application_id != APPLICATION_ID {
        return Err(StoreError::Foreign { path }.into());
    }
    if version.version > VERSION.version {
        return Err(StoreError::Newer { path, version, known: VERSION }.into());
    }
    if connection.table_exists(None, "feature").map_err(failed)?
        && let Err(features) = features::load(&connection).map_err(failed)?
    {
        return Err(StoreError::UnknownFeatures { store: path.display().to_string(), features }.into());
    }
    Ok(connection)
}

/// Keeps the broker from freeing files, for as long as the result lives.
fn keep_files(data_dir: &Path) -> Result<File, BackupError> {
    let path = data_dir.join(LOCK_FILE);
    let lock = || {
        let file = File::open(&path).or_else(|_| {
            let file = File::options().append(true).create(true).open(&path)?;
            // The broker has to open it too. Only root may give a file away, and only root needs to.
            let owner = data_dir.join(DATABASE_FILE).metadata()?;
            let _ = fchown(&file, Some(owner.uid()), Some(owner.gid()));
            io::Result::Ok(file)
        })?;
        file.lock_shared().map(|()| file)
    };
    lock().map_err(cannot("lock", &path))
}

/// Writes a snapshot of the database to `path`. Returns the last body that it names in each file, by the file's number.
fn copy_database(source: Connection, path: &Path) -> rusqlite::Result<BTreeMap<u64, Body>> {
    source.execute("VACUUM INTO CAST(?1 AS TEXT)", [path.as_os_str().as_bytes()])?;
    drop(source);
    let mut copy = Connection::open(path)?;
    if !copy.table_exists(None, "holder")? {
        return Ok(BTreeMap::new());
    }
    let transaction = copy.transaction()?;
    let mut last_bodies = BTreeMap::new();
    for holder in holders::all(&transaction)?.into_iter().filter(|holder| holder.state != State::Lost) {
        match last_body(&transaction, holder.number)? {
            Some(last) => {
                holders::update(&transaction, Holder { state: State::Sealed, bytes: last.end(), ..holder })?;
                last_bodies.insert(holder.number, last);
            }
            None => holders::remove(&transaction, holder.number)?,
        }
    }
    transaction.commit()?;
    Ok(last_bodies)
}

fn last_body(connection: &Connection, holder: u64) -> rusqlite::Result<Option<Body>> {
    let mut statement = connection.prepare_cached("SELECT data, bytes FROM segment WHERE holder = ?1")?;
    let mut rows = statement.query([holder.cast_signed()])?;
    let mut last: Option<Body> = None;
    while let Some(row) = rows.next()? {
        // A damaged reference leads nowhere, in the backup as in the store.
        let Some(reference) = Reference::decode(row.get_ref(0)?.as_bytes()?) else { continue };
        let body = Body { reference, bytes: columns::count(row, 1)? };
        last = last.filter(|last| last.end() > body.end()).or(Some(body));
    }
    Ok(last)
}

/// A body in a file.
#[derive(Clone, Copy)]
struct Body {
    reference: Reference,
    bytes: u64,
}

impl Body {
    fn end(self) -> u64 {
        self.reference.at.saturating_add(self.bytes)
    }

    /// Whether this file has it. Files only grow, so it then has all the bodies before it, too.
    fn is_in(self, files: &Directory, number: u64) -> bool {
        let Ok(file) = files.open(number) else { return false };
        file.metadata().is_ok_and(|file| file.len() >= self.end()) && {
            let mut body = vec![0; self.bytes as usize];
            file.read_exact_at(&mut body, self.reference.at).is_ok() && self.reference.matches(&body)
        }
    }
}

/// Copies the first `bytes` of a file, and syncs the copy.
fn copy_file(from: &Directory, to: &Directory, number: u64, bytes: u64) -> Result<(), BackupError> {
    let (source_path, copy_path) = (from.path_of(number), to.path_of(number));
    let source = from.open(number).map_err(cannot("read", &source_path))?;
    let mut copy = to.create(number).map_err(cannot("create", &copy_path))?;
    if io::copy(&mut source.take(bytes), &mut copy).map_err(cannot("copy to", &copy_path))? < bytes {
        return Err(cannot("read", &source_path)(io::Error::other("it is shorter than the database says")));
    }
    copy.sync_all().map_err(cannot("sync", &copy_path))
}

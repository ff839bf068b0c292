//! Backups of the embedded store. They are taken by another process, whether or not a broker is serving.
//!
//! A backup is a data directory: a snapshot of the database, and the files that its rows name. The broker frees no file
//! meanwhile, and never overwrites a byte that a row has named. So the files can be copied at leisure after the snapshot.

mod destination;
mod files;

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{MetadataExt as _, fchown},
    },
    path::{Path, PathBuf},
};

use rusqlite::{Connection, OpenFlags};

use self::{destination::Destination, files::Bodies};
use super::{
    APPLICATION_ID, BUSY_TIMEOUT, DATABASE_FILE, VERSION,
    bodies::{
        directory::Directory,
        holders::{self, Holder, State},
    },
    features, identity,
};
use crate::StoreError;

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
    /// How many bodies are damaged in the store, and were not in the earlier backup either.
    pub damaged_bodies: u64,
}

/// Why a backup failed. An earlier one in the same directory is then still whole.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// There is nothing to back up.
    #[error("{0:?} has no {DATABASE_FILE}: set QUEEN_DATA_DIR to the broker's data directory")]
    NoStore(PathBuf),
    /// The directory for the backup must not be written to.
    #[error("{path:?} {reason}: choose a new or an empty directory elsewhere")]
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
    if let Some(earlier) = destination.open_database().map(|earlier| store_id(&earlier))
        && earlier != store_id(&source)
    {
        let reason = match earlier {
            Some(_) => format!("has the backup of another store than the one that is in {data_dir:?} now"),
            None => "has a backup from an older release, which may be of another store".into(),
        };
        return Err(BackupError::Destination { path: to.to_owned(), reason });
    }
    let _keeps_files = keep_files(data_dir)?;
    let path = destination.staged_database();
    let failed = |source| BackupError::Database { path: path.clone(), source };
    source.execute("VACUUM INTO CAST(?1 AS TEXT)", [path.as_os_str().as_bytes()]).map_err(failed)?;
    drop(source);
    let (mut report, mut needed) = (BackupReport::default(), BTreeSet::new());
    let mut copy = Connection::open(&path).map_err(failed)?;
    let rows = copy.transaction().map_err(failed)?;
    let has_holders = rows.table_exists(None, "holder").map_err(failed)?;
    for holder in if has_holders { holders::all(&rows).map_err(failed)? } else { Vec::new() } {
        let bodies = Bodies::of(&rows, holder.number).map_err(failed)?;
        if bodies.end() == 0 {
            holders::remove(&rows, holder.number).map_err(failed)?;
        } else if take_file(holder, &bodies, &Directory::of(data_dir), &destination, &mut report)? {
            holders::update(&rows, Holder { state: State::Sealed, bytes: bodies.end(), ..holder }).map_err(failed)?;
            needed.insert(holder.number);
        }
    }
    rows.commit().map_err(failed)?;
    drop(copy);
    report.database_bytes = path.metadata().map_err(cannot("read", &path))?.len();
    destination.publish(report.damaged_bodies > 0, |number| needed.contains(&number))?;
    Ok(report)
}

/// Gets a file into the backup. False if the operator has accepted its loss, and it is nowhere.
fn take_file(
    Holder { number, state, .. }: Holder,
    bodies: &Bodies,
    files: &Directory,
    destination: &Destination,
    report: &mut BackupReport,
) -> Result<bool, BackupError> {
    let earlier = destination.files().open(number).ok();
    let has_all = |file| if destination.has_damage() { bodies.are_sound_in(file) } else { bodies.ends_in(file) };
    if earlier.as_ref().is_some_and(has_all) {
        report.files_kept += 1;
        return Ok(true);
    }
    let source = match files.open(number) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        opened => Some(opened.map_err(cannot("read", &files.path_of(number)))?),
    };
    if state == State::Lost && source.is_none() && earlier.is_none() {
        return Ok(false);
    }
    let staged = destination.staged_files();
    let copy = || {
        staged.create(number)?;
        let copy = File::options().read(true).write(true).open(staged.path_of(number))?;
        bodies.copy(source, earlier.as_ref(), copy)
    };
    report.damaged_bodies += copy().map_err(cannot("make the copy", &staged.path_of(number)))?;
    report.files_copied += 1;
    report.copied_bytes += bodies.end();
    Ok(true)
}

/// What tells a store from any other. One of a release from before backups has nothing.
fn store_id(connection: &Connection) -> Option<[u8; 16]> {
    connection.query_row("SELECT store_id FROM state", [], |row| row.get(0)).ok()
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

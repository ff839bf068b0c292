//! Backups of the embedded store. They are taken by another process, whether or not a broker is serving.
//!
//! A backup is a data directory: a snapshot of the database, and the files that its rows name. The broker frees no file
//! meanwhile, and never overwrites a byte that a row has named. So the files can be copied at leisure after the snapshot.
//! The commits that are only in the journal are applied to the copy, and its journal is ended.
//!
//! Objects in a bucket are not copied: see [`NeededObjects`].
//!
//! [`restore`] is the way back.

mod checksum;
mod destination;
pub(crate) mod error;
mod files;
pub(crate) mod objects;
mod origin;
pub mod restore;
mod rows;

use std::{
    collections::BTreeSet,
    fs::File,
    io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{MetadataExt as _, fchown},
    },
    path::Path,
    sync::mpsc,
};

use queen_coop as coop;
use queen_model::encryption::KeyRing;
use rusqlite::{Connection, OpenFlags};

use self::{destination::Destination, error::cannot, files::Bodies};
pub use self::{error::BackupError, objects::NeededObjects};
use crate::{
    bodies::{
        directory::Directory,
        holders::{self, Holder, State},
    },
    disk::{copy_on_write, steps::STEP_BYTES},
    error::SqliteError,
    file::{BUSY_TIMEOUT, DATABASE_FILE},
    journal::replay::{Source, replay},
    migrations::{APPLICATION_ID, VERSION, identity},
    queries::features,
};

/// A backup has a shared lock on this file in the data directory. The broker needs an exclusive one to free a file.
pub(crate) const LOCK_FILE: &str = "queen.backup.lock";

/// The files that have the content of a database. A backup has only the first, and a copy of a directory may have both.
const DATABASE_FILES: [&str; 2] = [DATABASE_FILE, "queen.db-wal"];

/// What a backup has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
    /// Whether its file system has refused to keep other users from reading it.
    pub is_open_to_others: bool,
    /// What it needs from the bucket, if anything.
    pub objects: Option<NeededObjects>,
}

/// What a backup or a restore is about to do, for showing progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It copies the database.
    CopyingDatabase,
    /// It checks the database, and the bodies in it.
    CheckingDatabase,
    /// It copies or checks the next file of bodies.
    Files {
        /// How many are done.
        done: u64,
        /// How many there are.
        total: u64,
    },
}

/// Copies the store in `data_dir` to the directory `to`, where it replaces an earlier backup. This blocks.
/// The `keys` are only used to check encrypted bodies.
///
/// # Errors
/// See [`BackupError`].
pub fn back_up(
    data_dir: &Path,
    to: &Path,
    keys: &KeyRing,
    on_step: &mut dyn FnMut(Step),
) -> Result<BackupReport, BackupError> {
    check_store_exists(data_dir)?;
    // This also waits for a restore.
    let _keeps_files = keep_files(data_dir)?;
    copy_on_write::guard_index(data_dir, false);
    let source = open_source(data_dir)?;
    let destination = Destination::open(to, data_dir)?;
    if let Some(earlier) = destination.open_database().map(|earlier| store_id(&earlier))
        && earlier != store_id(&source)
        && !origin::is_restored_from(data_dir, to)
    {
        let reason = match earlier {
            Some(_) => format!("has the backup of another store than the one that is in {data_dir:?} now"),
            None => "has a backup from an older release, which may be of another store".into(),
        };
        return Err(BackupError::Destination { path: to.to_owned(), reason });
    }
    on_step(Step::CopyingDatabase);
    let path = destination.staged_database();
    let failed = |source| BackupError::Database { path: path.clone(), source };
    copy_database(source, &path)?;
    let (mut report, mut needed) = (BackupReport::default(), BTreeSet::new());
    let mut copy = Connection::open(&path).map_err(failed)?;
    let rows = copy.transaction().map_err(failed)?;
    match replay(&rows, &Directory::of(data_dir), Source::Original)?.loss {
        // The broker has gone on since the snapshot.
        None | Some(SqliteError::OlderThanJournal { .. }) => {}
        Some(loss) => return Err(loss.into()),
    }
    let has_holders = rows.table_exists(None, "holder").map_err(failed)?;
    let holders = if has_holders { holders::all(&rows).map_err(failed)? } else { Vec::new() };
    for (done, &holder) in (0..).zip(&holders) {
        on_step(Step::Files { done, total: holders.len() as u64 });
        let bodies = Bodies::of(&rows, holder.number).map_err(failed)?;
        if bodies.end() == 0 {
            holders::remove(&rows, holder.number).map_err(failed)?;
        } else if take_file(holder, &bodies, &Directory::of(data_dir), &destination, &mut report)? {
            holders::update(&rows, Holder { state: State::Sealed, bytes: bodies.end(), ..holder }).map_err(failed)?;
            needed.insert(holder.number);
        }
    }
    report.damaged_bodies += rows::mend(&rows, destination.open_database().as_ref(), keys).map_err(failed)?;
    report.objects = NeededObjects::of(&rows).map_err(failed)?;
    rows.commit().map_err(failed)?;
    drop(copy);
    report.database_bytes = path.metadata().map_err(cannot("read", &path))?.len();
    report.is_open_to_others = !destination.make_private();
    destination.publish(report.damaged_bodies > 0, |number| needed.contains(&number))?;
    Ok(report)
}

/// Writes a snapshot of the database to a new file, which is synced [in steps](crate::disk::steps) as it grows.
fn copy_database(mut source: Connection, path: &Path) -> Result<(), BackupError> {
    // SQLite copies a row in a few instructions.
    const INSTRUCTIONS: i32 = 200;
    const UNITS: usize = 20;
    let failed = |source| BackupError::Database { path: path.to_owned(), source };
    let file = File::create_new(path).map_err(cannot("create", path))?;
    let ((errors, first_error), mut synced_bytes) = (mpsc::channel(), 0);
    let has_failed = move || {
        coop::spend(UNITS);
        let bytes = file.metadata().map_or(0, |file| file.len());
        if bytes < synced_bytes + STEP_BYTES {
            return false;
        }
        synced_bytes = bytes;
        file.sync_data().map_err(|error| errors.send(error)).is_err()
    };
    source.progress_handler(INSTRUCTIONS, Some(has_failed)).map_err(failed)?;
    let copied = source.execute("VACUUM INTO CAST(?1 AS TEXT)", [path.as_os_str().as_bytes()]);
    match first_error.try_recv() {
        Ok(error) => Err(cannot("write", path)(error)),
        Err(_) => copied.map(drop).map_err(failed),
    }
}

/// Gets a file into the backup. False if the operator has accepted its loss, and it is nowhere.
fn take_file(
    Holder { number, state, .. }: Holder,
    bodies: &Bodies,
    files: &Directory,
    destination: &Destination,
    report: &mut BackupReport,
) -> Result<bool, BackupError> {
    let earlier = destination.files.open(number).ok();
    let has_all = |file| if destination.has_damage { bodies.are_sound_in(file) } else { bodies.ends_in(file) };
    if earlier.as_ref().is_some_and(has_all) {
        report.files_kept += 1;
        return Ok(true);
    }
    let source = open_if_exists(&files.path_of(number))?;
    if state == State::Lost && source.is_none() && earlier.is_none() {
        return Ok(false);
    }
    let staged = &destination.staged_files;
    let copied = bodies.copy(source, earlier.as_ref(), staged, number);
    report.damaged_bodies += copied.map_err(cannot("make the copy", &staged.path_of(number)))?;
    report.files_copied += 1;
    report.copied_bytes += bodies.end();
    Ok(true)
}

/// Opens a file for reading, if there is one.
fn open_if_exists(path: &Path) -> Result<Option<File>, BackupError> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some).map_err(cannot("read", path)),
    }
}

/// What tells a store from any other. One of a release from before backups has nothing.
fn store_id(connection: &Connection) -> Option<[u8; 16]> {
    connection.query_row("SELECT store_id FROM state", [], |row| row.get(0)).ok()
}

/// Refuses a directory without a whole store.
fn check_store_exists(data_dir: &Path) -> Result<(), BackupError> {
    let path = data_dir.join(DATABASE_FILE);
    if restore::is_unfinished(data_dir) {
        return Err(BackupError::Unfinished(data_dir.to_owned()));
    }
    match path.try_exists().map_err(cannot("read", &path))? {
        true => Ok(()),
        false => Err(BackupError::NoStore(data_dir.to_owned())),
    }
}

/// Opens the database without changing it.
fn open_source(data_dir: &Path) -> Result<Connection, BackupError> {
    check_store_exists(data_dir)?;
    let path = data_dir.join(DATABASE_FILE);
    let failed = |source| SqliteError::of(&path, source);
    let connection = Connection::open_with_flags(&path, OpenFlags::SQLITE_OPEN_READ_ONLY).map_err(failed)?;
    connection.busy_timeout(BUSY_TIMEOUT).map_err(failed)?;
    check_schema(&connection, &path)?;
    Ok(connection)
}

/// Refuses a database unless this program knows where all its messages are.
fn check_schema(connection: &Connection, path: &Path) -> Result<(), SqliteError> {
    let failed = |source| SqliteError::of(path, source);
    let (application_id, version, _) = identity(connection).map_err(failed)?;
    if application_id != APPLICATION_ID {
        return Err(SqliteError::Foreign { path: path.to_owned() });
    }
    if version.version > VERSION.version {
        return Err(SqliteError::Newer { path: path.to_owned(), version, known: VERSION });
    }
    if connection.table_exists(None, "feature").map_err(failed)?
        && let Err(features) = features::load(connection).map_err(failed)?
    {
        return Err(SqliteError::UnknownFeatures { store: path.display().to_string(), features });
    }
    Ok(())
}

/// Keeps the broker from freeing files, for as long as the result lives.
fn keep_files(data_dir: &Path) -> Result<File, BackupError> {
    let path = data_dir.join(LOCK_FILE);
    let lock = || {
        let file = File::open(&path).or_else(|_| {
            // NFS gives a shared lock only on a file that is open for reading.
            let file = File::options().read(true).append(true).create(true).open(&path)?;
            // The broker has to open it too. Only root may give a file away, and only root needs to.
            let owner = data_dir.join(DATABASE_FILE).metadata()?;
            let _ = fchown(&file, Some(owner.uid()), Some(owner.gid()));
            io::Result::Ok(file)
        })?;
        file.lock_shared().map(|()| file)
    };
    lock().map_err(cannot("lock", &path))
}

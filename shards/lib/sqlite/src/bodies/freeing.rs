//! Frees files that no row names: first the file's row, then the file, unless that is [recycled](super::recycled).
//!
//! - No append can be under way into such a file, since its row says "sealed" only after the last one has ended.
//! - The commit that removes its row is synced, and with it all earlier ones. So no power failure brings back a segment
//!   whose body is gone. A crash after that commit leaves a file without a row, which the next start removes.
//! - A reader that comes too late loads its row again, see [`super::reader`].
//! - `queen backup` copies the files that its snapshot names, so nothing is freed while it holds its lock.

use std::{
    fs::{File, TryLockError},
    io,
    path::Path,
};

use rusqlite::Connection;

use super::{
    holders,
    housekeeper::HousekeepingError,
    liveness::FileUse,
    open_files::OpenFiles,
    shrinker::Shrinker,
    writers::{Growth, Writers},
};
use crate::{backup::LOCK_FILE, disk::steps::Remains, journal};

const LOG_TARGET: &str = "queen_store::sqlite::bodies::freeing";

/// What a step has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Freed {
    /// No file is dead.
    Nothing,
    /// Some files are gone.
    Files,
    /// There are dead files, but a backup is running.
    NotDuringBackup,
    /// Too many files that are gone still have their space.
    NotYet,
}

/// Frees some of these files, if they are dead.
pub(super) fn step(
    connection: &Connection,
    files: &[FileUse],
    open_files: &OpenFiles,
    writers: &Writers,
    shrinker: &mut Shrinker,
) -> Result<Freed, HousekeepingError> {
    if writers.status().recycled.take_seal_due() {
        writers.seal();
    }
    let (mut dead, room) = (Vec::new(), shrinker.room());
    if room == 0 {
        return Ok(Freed::NotYet);
    }
    if let Some(unused) = writers.status().recycled.take_due() {
        remove(unused, open_files, writers, shrinker);
        return Ok(Freed::Files);
    }
    for file in files.iter().filter(|file| file.may_be_dead()) {
        if dead.len() < room && !holders::is_named(connection, file.number)? {
            dead.push(file.number);
        }
    }
    if dead.is_empty() {
        return Ok(Freed::Nothing);
    }
    let Some(_lock) = lock_out_backups(open_files.directory().data_dir())? else { return Ok(Freed::NotDuringBackup) };
    let rows = dead.clone();
    writers.transact(Growth::Freeing, move |connection| {
        rows.iter().try_for_each(|&number| holders::remove(connection, number))
    })?;
    let recycles = journal::rows::is_wanted(connection)? && writers.status().has_room_for(2 * writers.file_bytes());
    for number in dead {
        open_files.close(number);
        if !(recycles && writers.status().recycled.keep(number, writers.file_bytes())) {
            remove(number, open_files, writers, shrinker);
        }
    }
    writers.note_freed();
    Ok(Freed::Files)
}

fn remove(number: u64, open_files: &OpenFiles, writers: &Writers, shrinker: &mut Shrinker) {
    let path = open_files.directory().path_of(number);
    let remains = Remains::of(&path);
    if let Err(error) = open_files.remove(number) {
        tracing::warn!(
            target: LOG_TARGET,
            "cannot remove {path:?}, which is no longer needed: {error}; the next start tries again"
        );
    } else if let Some(remains) = remains {
        shrinker.free(remains, writers);
    }
}

/// Takes the lock until the file is dropped. `None` if a backup has it.
fn lock_out_backups(data_dir: &Path) -> Result<Option<File>, HousekeepingError> {
    let failed = |source| HousekeepingError::Lock { path: data_dir.join(LOCK_FILE), source };
    let file = open_lock_file(data_dir).map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

/// Opens the lock's file, or creates it.
fn open_lock_file(data_dir: &Path) -> io::Result<File> {
    let path = data_dir.join(LOCK_FILE);
    // NFS locks only what is open for writing. But a backup by another user may have created the file.
    let for_writing = File::options().write(true).create(true).truncate(false).open(&path);
    for_writing.or_else(|error| File::open(&path).map_err(|_| error))
}

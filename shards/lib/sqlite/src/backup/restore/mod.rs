//! Restores a backup into a data directory that no broker is using.
//!
//! The backup is copied into a folder of the data directory, and that copy is checked. Only then are the files exchanged.
//!
//! | module | subject |
//! |---|---|
//! | `source`, `check` | the backup, and whether it is sound |
//! | `renew`, `owner` | what is different in the copy |
//! | `swap` | the exchange |

mod check;
mod owner;
mod renew;
mod source;
mod swap;

use std::{
    fs::{File, TryLockError},
    io,
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use queen_storage::disk;
use rusqlite::Connection;
use rustix::fs::OFlags;

pub(crate) use self::renew::begin_epochs;
pub use self::{
    check::Contents,
    source::Backup,
    swap::{abandoned_copy, is_unfinished},
};
use self::{owner::Owner, source::size_of_store, swap::Stage};
use super::{BackupError, DATABASE_FILES, LOCK_FILE, Step, cannot, origin};
use crate::{
    bodies::directory::Directory,
    disk::copy_on_write,
    file::DATABASE_FILE,
    journal::replay::{Source, replay},
};

/// Whoever uses a data directory has an exclusive lock on this file in it: a broker, or a restore.
pub const BROKER_LOCK_FILE: &str = "queen.lock";

/// A data directory that is ready to be restored into. No backup of it begins while the value lives.
#[derive(Debug)]
pub struct Restore {
    data_dir: PathBuf,
    owner: Owner,
    _keeps_backups_out: File,
}

/// What a restore has done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// What the new store has.
    pub contents: Contents,
    /// Where the old one is now, if there was one.
    pub replaced: Option<PathBuf>,
}

impl Restore {
    /// Takes a data directory whose [`BROKER_LOCK_FILE`] the caller has locked.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn open(data_dir: &Path) -> Result<Self, BackupError> {
        // An absolute path, so that SQLite never takes it for a URI.
        let data_dir = data_dir.canonicalize().map_err(cannot("read", data_dir))?;
        let (owner, path) = (Owner::of(&data_dir)?, data_dir.join(LOCK_FILE));
        let no_link = OFlags::NOFOLLOW.bits().cast_signed();
        let lock = File::options().append(true).create(true).custom_flags(no_link).open(&path);
        let lock = lock.map_err(cannot("lock", &path))?;
        for path in [&path, &data_dir.join(BROKER_LOCK_FILE)] {
            owner.give(path).map_err(cannot("change the owner of", path))?;
        }
        match lock.try_lock() {
            Ok(()) => Ok(Self { data_dir, owner, _keeps_backups_out: lock }),
            Err(TryLockError::WouldBlock) => Err(BackupError::BackupRuns(data_dir)),
            Err(TryLockError::Error(error)) => Err(cannot("lock", &path)(error)),
        }
    }

    /// The data directory, without symbolic links.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The id of the user who gets the files.
    #[must_use]
    pub fn user(&self) -> u32 {
        self.owner.user()
    }

    /// The size of the store that would be replaced, if there is one.
    #[must_use]
    pub fn old_store_bytes(&self) -> Option<u64> {
        swap::has_store(&self.data_dir).then(|| size_of_store(&self.data_dir))
    }

    /// Whether the store was restored from this backup.
    #[must_use]
    pub fn has_restored(&self, backup: &Backup) -> bool {
        origin::is_restored_from(&self.data_dir, backup.path())
    }

    /// Completes a restore that [is unfinished](is_unfinished). Returns where the old store is, if there was one.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn finish(&self) -> Result<Option<PathBuf>, BackupError> {
        swap::finish(&self.data_dir).map_err(cannot("complete the restore into", &self.data_dir))
    }

    /// Replaces the store by a checked copy of the backup. This blocks.
    ///
    /// # Errors
    /// See [`BackupError`]. Unless the restore [is unfinished](is_unfinished) then, nothing was replaced.
    pub fn run(
        &self,
        backup: &Backup,
        accepts_damage: bool,
        on_step: &mut dyn FnMut(Step),
    ) -> Result<Restored, BackupError> {
        copy_on_write::turn_off(&self.data_dir);
        let stage = Stage::create(&self.data_dir).map_err(cannot("write to", &self.data_dir))?;
        self.check_disk(backup)?;
        let contents = copy(backup, &stage.path(), on_step)?;
        if let Some(damage) = contents.damage().filter(|_| !accepts_damage) {
            return Err(BackupError::DamagedMessages { path: backup.path().to_owned(), damage });
        }
        let folder = self.data_dir.join(swap::COPY_DIRECTORY);
        self.owner.give(&folder).map_err(cannot("change the owner of", &folder))?;
        stage.commit().map_err(cannot("write to", &self.data_dir))?;
        Ok(Restored { contents, replaced: self.finish()? })
    }

    /// Refuses a disk that is too small, and old files that cannot be moved aside on it.
    fn check_disk(&self, backup: &Backup) -> Result<(), BackupError> {
        let path = &self.data_dir;
        let (device, bodies) = (path.metadata().map_err(cannot("read", path))?.dev(), Directory::of(path));
        if bodies.path().symlink_metadata().is_ok_and(|bodies| bodies.is_symlink() || bodies.dev() != device) {
            let reason = "is a link or a mount point: restore into a new data directory, and move its files there";
            return Err(BackupError::Unsuitable { path: bodies.path().to_owned(), reason });
        }
        let needed_bytes = size_of_store(backup.path());
        if let Some(free_bytes) = disk::free_bytes(path).filter(|&free_bytes| free_bytes < needed_bytes) {
            return Err(BackupError::NoSpace { path: path.clone(), needed_bytes, free_bytes });
        }
        Ok(())
    }
}

/// Copies a backup into an empty directory, and checks and syncs the copy.
fn copy(backup: &Backup, to: &Path, on_step: &mut dyn FnMut(Step)) -> Result<Contents, BackupError> {
    on_step(Step::CopyingDatabase);
    for name in DATABASE_FILES.iter().filter(|name| backup.path().join(name).exists()) {
        let (from, to) = (backup.path().join(name), to.join(name));
        let mut source = File::open(&from).map_err(cannot("read", &from))?;
        // Not `fs::copy`, which would keep the permissions of a read-only backup.
        let copied = File::create_new(&to).and_then(|mut copy| io::copy(&mut source, &mut copy).and(copy.sync_all()));
        copied.map_err(cannot("make the copy", &to))?;
    }
    let sum = origin::write(to).map_err(cannot("write to", to))?;
    let (database, files) = (to.join(DATABASE_FILE), Directory::of(to));
    let failed = |source| BackupError::Database { path: database.clone(), source };
    let mut connection = Connection::open(&database).map_err(failed)?;
    // The directory of a broker that was killed has commits in its journal. A backup has none.
    let rows = connection.transaction().map_err(|source| check::failed(backup.path(), source))?;
    let loss = replay(&rows, &backup.files(), Source::Original)?.loss;
    rows.commit().map_err(failed)?;
    let mut contents = check::contents(
        backup,
        &connection,
        || Ok(sum),
        on_step,
        |number, bodies, file| {
            bodies.copy(file, None, &files, number).map_err(cannot("make the copy", &files.path_of(number)))
        },
    )?;
    contents.has_damaged_journal = loss.is_some();
    renew::renew(&mut connection).map_err(failed)?;
    // SQLite syncs the database, and removes its write-ahead log. One that it cannot copy is moved with the database.
    connection.close().map_err(|(_, source)| failed(source))?;
    if contents.files > 0 {
        files.sync().map_err(cannot("write to", files.path()))?;
    }
    Ok(contents)
}

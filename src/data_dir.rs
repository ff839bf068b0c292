//! The data directory: created when it is missing, and locked by one process at a time.
//!
//! The lock is a kernel lock (`flock`) on `queen.lock`. The kernel releases it when the process ends for any reason, so
//! a file that is left behind does no harm. The file contains the process id of the holder, for people.

use std::{
    fs::{File, OpenOptions, TryLockError},
    io::{self, Read as _, Seek as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use queen_store::{
    create_durably, disk,
    restore::{self, BROKER_LOCK_FILE as LOCK_FILE},
};
use rustix::fs::OFlags;

/// A data directory that this process has locked until the value is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// Keeps the lock.
    _lock: File,
}

/// Why a data directory cannot be used. Except for a full disk, each is an error of the configuration.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process has locked it.
    #[error("QUEEN_DATA_DIR={path:?} is locked by process {holder}: stop that process, or set another directory")]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The holder's process id, or `(unknown)`.
        holder: String,
    },
    /// It has parts of two stores.
    #[error("QUEEN_DATA_DIR={0:?} is half restored: run `queen restore` again, which completes it")]
    HalfRestored(PathBuf),
    /// It cannot be created or written to.
    #[error(
        "QUEEN_DATA_DIR={path:?} cannot be used: {source}; {}",
        disk::remedy(source, "set a directory that this user may write to")
    )]
    Unusable {
        /// The directory, or the file in it.
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
}

impl DataDir {
    /// Creates the directory and its parents when they are missing, and locks it.
    ///
    /// # Errors
    /// See [`DataDirError`].
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let locked = Self::lock(path, OFlags::empty())?;
        if restore::is_unfinished(path) {
            return Err(DataDirError::HalfRestored(path.to_owned()));
        }
        if let Some(copy) = restore::abandoned_copy(path) {
            tracing::warn!("a restore was interrupted before it replaced anything: remove {copy:?} to free its space");
        }
        Ok(locked)
    }

    /// The same for a restore, which also takes a half-restored directory. Root may run it in the directory of another
    /// user, so the lock file must not be a link.
    ///
    /// # Errors
    /// See [`DataDirError`].
    pub fn open_to_restore(path: &Path) -> Result<Self, DataDirError> {
        Self::lock(path, OFlags::NOFOLLOW)
    }

    fn lock(path: &Path, flags: OFlags) -> Result<Self, DataDirError> {
        let unusable = |source| DataDirError::Unusable { path: path.to_owned(), source };
        create_durably(path).map_err(unusable)?;
        let mut lock = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .custom_flags(flags.bits().cast_signed())
            .open(path.join(LOCK_FILE))
            .map_err(unusable)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(DataDirError::Locked { path: path.to_owned(), holder: holder(&mut lock) });
            }
            Err(TryLockError::Error(source)) => return Err(unusable(source)),
        }
        // On a full disk the broker has to start all the same, so that consumers can make room.
        write_holder(&mut lock)
            .or_else(|error| if disk::is_out_of_space(&error) { Ok(()) } else { Err(unusable(error)) })?;
        Ok(Self { path: path.to_owned(), _lock: lock })
    }

    /// The directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Writes this process's id to the lock file.
fn write_holder(lock: &mut File) -> io::Result<()> {
    lock.set_len(0)?;
    lock.rewind()?;
    writeln!(lock, "{}", std::process::id())
}

/// The process id in the lock file. It is unknown if the holder has locked the file and not written to it yet.
fn holder(lock: &mut File) -> String {
    let mut text = String::new();
    match lock.read_to_string(&mut text) {
        Ok(_) if !text.trim().is_empty() => text.trim().to_owned(),
        _ => "(unknown)".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_missing_directory_is_created_with_its_parents() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a/b");
        let held = DataDir::open(&path).unwrap();
        assert_eq!(held.path(), path);
        assert!(path.join(LOCK_FILE).is_file());
    }

    #[test]
    fn a_locked_directory_is_reported_with_its_holder() {
        let root = tempfile::tempdir().unwrap();
        let _held = DataDir::open(root.path()).unwrap();
        let error = DataDir::open(root.path()).unwrap_err();
        let DataDirError::Locked { holder, .. } = &error else {
            panic!("{error}");
        };
        assert_eq!(*holder, std::process::id().to_string());
        assert!(error.to_string().contains("QUEEN_DATA_DIR="));
    }

    #[test]
    fn a_released_directory_can_be_locked_again() {
        let root = tempfile::tempdir().unwrap();
        drop(DataDir::open(root.path()).unwrap());
        DataDir::open(root.path()).unwrap();
    }

    #[test]
    fn the_lock_file_of_a_dead_process_blocks_nobody() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join(LOCK_FILE), "4194304000\n").unwrap();
        DataDir::open(root.path()).unwrap();
        let text = fs::read_to_string(root.path().join(LOCK_FILE)).unwrap();
        assert_eq!(text, format!("{}\n", std::process::id()));
    }

    #[test]
    fn a_path_that_is_a_file_is_reported_with_the_reason() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("file");
        fs::write(&path, "").unwrap();
        let error = DataDir::open(&path).unwrap_err();
        assert!(matches!(error, DataDirError::Unusable { .. }));
        assert!(error.to_string().contains("file"), "{error}");
    }
}

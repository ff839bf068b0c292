//! Who gets the restored files. The broker has to be able to write to them, also if root has made them.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt as _, lchown},
    path::Path,
};

use rustix::process::geteuid;

use super::BROKER_LOCK_FILE;
use crate::{backup::BackupError, file::DATABASE_FILE};

/// The broker's user and group, if root has to give the files to them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Owner(Option<(u32, u32)>);

impl Owner {
    /// The user other than root who owns the old store, or else the broker's lock or the directory.
    pub(super) fn of(data_dir: &Path) -> Result<Self, BackupError> {
        let user_of = |path: &Path| path.metadata().ok().map(|file| (file.uid(), file.gid())).filter(|ids| ids.0 != 0);
        let of_store = user_of(&data_dir.join(DATABASE_FILE));
        if geteuid().is_root() {
            return Ok(Self(
                of_store.or_else(|| user_of(&data_dir.join(BROKER_LOCK_FILE))).or_else(|| user_of(data_dir)),
            ));
        }
        if of_store.is_some_and(|(user, _)| user != geteuid().as_raw()) {
            let reason = "has the store of another user, whose broker could not use your files: run this as that user or as root";
            return Err(BackupError::Unsuitable { path: data_dir.to_owned(), reason });
        }
        Ok(Self(None))
    }

    /// The id of the user.
    pub(super) fn user(self) -> u32 {
        self.0.map_or_else(|| geteuid().as_raw(), |(user, _)| user)
    }

    /// Gives a file to the owner, or a directory with all that is in it. It follows no link.
    pub(super) fn give(self, path: &Path) -> io::Result<()> {
        let Some((user, group)) = self.0 else { return Ok(()) };
        let entry = path.symlink_metadata()?;
        if entry.is_dir() {
            fs::read_dir(path)?.try_for_each(|inner| self.give(&inner?.path()))?;
        }
        lchown(path, Some(user), Some(group))?;
        if entry.is_dir() || entry.is_file() { fs::File::open(path)?.sync_all() } else { Ok(()) }
    }
}

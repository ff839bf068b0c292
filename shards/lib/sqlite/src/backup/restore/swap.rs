//! Exchanges the store in a data directory for a checked copy. Nothing is deleted, and any step may be the last.
//!
//! The data directory may be a mount point, so all of this happens inside it, and file by file. The names of two folders
//! tell how far it has come. Each is synced before the next step begins.
//!
//! | folder | the store's files in the data directory are | a broker |
//! |---|---|---|
//! | `restore.copying/new` | the old ones | starts |
//! | `restore.unfinished/new` | old ones, on their way into `restore.unfinished` | refuses |
//! | `restore.unfinished/placing` | new ones, on their way out of `placing` | refuses |
//! | `replaced-TIME` | the new ones | starts |

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use crate::{backup::origin::ORIGIN_FILE, bodies::directory::BODIES_DIRECTORY, file::DATABASE_FILE};

pub(super) const COPY_DIRECTORY: &str = "restore.copying";
const UNFINISHED_DIRECTORY: &str = "restore.unfinished";
const NEW_DIRECTORY: &str = "new";
const PLACING_DIRECTORY: &str = "placing";

/// What belongs to a store. The rest, such as `server-id`, belongs to the broker and stays.
const STORE: [&str; 6] =
    [DATABASE_FILE, "queen.db-wal", "queen.db-shm", "queen.db-journal", BODIES_DIRECTORY, ORIGIN_FILE];

/// Whether a restore was interrupted while it exchanged the files. No broker may start on this directory then.
#[must_use]
pub fn is_unfinished(data_dir: &Path) -> bool {
    data_dir.join(UNFINISHED_DIRECTORY).exists()
}

/// What a restore has left that was interrupted before it replaced anything. It only takes space.
#[must_use]
pub fn abandoned_copy(data_dir: &Path) -> Option<PathBuf> {
    Some(data_dir.join(COPY_DIRECTORY)).filter(|path| path.exists())
}

/// Whether the directory has any part of a store.
pub(super) fn has_store(data_dir: &Path) -> bool {
    STORE.iter().any(|name| exists(&data_dir.join(name)))
}

/// The folder in which the new store is gathered. It is removed with the value, unless it was committed.
pub(super) struct Stage<'a> {
    data_dir: &'a Path,
}

impl<'a> Stage<'a> {
    /// Creates it, in place of an abandoned one.
    pub(super) fn create(data_dir: &'a Path) -> io::Result<Self> {
        abandoned_copy(data_dir).map_or(Ok(()), fs::remove_dir_all)?;
        let stage = Self { data_dir };
        fs::create_dir_all(stage.path())?;
        Ok(stage)
    }

    /// Where the new files go.
    pub(super) fn path(&self) -> PathBuf {
        self.data_dir.join(COPY_DIRECTORY).join(NEW_DIRECTORY)
    }

    /// Decides for the new store, whose files have to be synced. From here on there is only [`finish`].
    pub(super) fn commit(self) -> io::Result<()> {
        let outer = self.data_dir.join(COPY_DIRECTORY);
        sync(&self.path())?;
        sync(&outer)?;
        rename(&outer, &self.data_dir.join(UNFINISHED_DIRECTORY))
    }
}

impl Drop for Stage<'_> {
    fn drop(&mut self) {
        // The next restore tries again.
        let _ = fs::remove_dir_all(self.data_dir.join(COPY_DIRECTORY));
    }
}

/// Goes on from wherever a committed restore has come to. Returns where the old store is, if there was one.
pub(super) fn finish(data_dir: &Path) -> io::Result<Option<PathBuf>> {
    let aside = data_dir.join(UNFINISHED_DIRECTORY);
    let (new, placing) = (aside.join(NEW_DIRECTORY), aside.join(PLACING_DIRECTORY));
    // A process that was killed may not have synced its last step.
    sync(&aside)?;
    sync(data_dir)?;
    if exists(&new) {
        move_store(data_dir, &aside)?;
        rename(&new, &placing)?;
        sync(&aside)?;
    }
    if exists(&placing) {
        move_store(&placing, data_dir)?;
        fs::remove_dir(&placing)?;
        sync(&aside)?;
    }
    let replaced = has_store(&aside).then(|| replaced_path(data_dir));
    match &replaced {
        Some(replaced) => rename(&aside, replaced)?,
        None => fs::remove_dir(&aside)?,
    }
    sync(data_dir).map(|()| replaced)
}

fn move_store(from: &Path, to: &Path) -> io::Result<()> {
    for name in STORE.iter().filter(|name| exists(&from.join(name))) {
        rename(&from.join(name), &to.join(name))?;
    }
    sync(to)?;
    sync(from)
}

/// A new name such as `replaced-20260131T120000Z`.
fn replaced_path(data_dir: &Path) -> PathBuf {
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string().replace(['-', ':'], "");
    let suffixes = std::iter::once(String::new()).chain((2..).map(|number: u32| format!("-{number}")));
    let mut paths = suffixes.map(|suffix| data_dir.join(format!("replaced-{time}{suffix}")));
    paths.find(|path| !exists(path)).expect("a directory has fewer entries")
}

/// Renames, but never over another file. An older release does not know of restores, and may have made one meanwhile.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    if exists(to) {
        let text = format!("both {from:?} and {to:?} exist: move the one away that was made after the restore began");
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
    }
    fs::rename(from, to)
}

/// Whether there is an entry of this name, even if it is a link that leads nowhere.
fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

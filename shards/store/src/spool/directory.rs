//! The spool's directory: its lock, the files that an earlier run has left, and `failed/`, where records are set aside.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Write as _},
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use queen_coop as coop;
use queen_model::encryption::KeyRing;

use super::{
    SpoolError,
    backlog::SpoolFile,
    format::{FileName, Frame, Item},
};

const LOCK_FILE: &str = "spool.lock";
pub(super) const FAILED_DIRECTORY: &str = "failed";

/// Only the broker's user reads payloads.
const FILE_MODE: u32 = 0o600;

/// A directory that this process has locked until the value is dropped. All methods block.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    _lock: File,
}

impl Directory {
    /// Creates it if it is missing, and locks it.
    pub(super) fn open(path: &Path) -> Result<Self, SpoolError> {
        let unusable = |source| SpoolError::Unusable { path: path.to_owned(), source };
        create_durably(path).map_err(unusable)?;
        let lock = writable().create(true).open(path.join(LOCK_FILE)).map_err(unusable)?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { path: path.to_owned(), _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(SpoolError::Locked(path.to_owned())),
            Err(TryLockError::Error(source)) => Err(unusable(source)),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn path_of(&self, name: FileName) -> PathBuf {
        self.path.join(name.to_string())
    }

    /// Finds the files of earlier runs, oldest first, and cuts torn records off.
    pub(super) fn recover(&self, keys: &KeyRing) -> Result<Vec<SpoolFile>, SpoolError> {
        let unusable = |path| move |source| SpoolError::Unusable { path, source };
        let mut names = self.names().map_err(unusable(self.path.clone()))?;
        names.sort_unstable();
        names.into_iter().map(|name| self.recover_file(name, keys).map_err(unusable(self.path_of(name)))).collect()
    }

    fn names(&self) -> io::Result<Vec<FileName>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let name = entry?.file_name();
            match name.to_str().and_then(FileName::parse) {
                Some(name) => names.push(name),
                None if !name.as_encoded_bytes().ends_with(b".spool") => {}
                None => tracing::warn!("spool: {name:?} is not drained, because this broker has not named it"),
            }
        }
        Ok(names)
    }

    fn recover_file(&self, name: FileName, keys: &KeyRing) -> io::Result<SpoolFile> {
        let path = self.path_of(name);
        let (bytes, file) = (fs::read(&path)?, self.reopen(name)?);
        let mut found = SpoolFile::new(name);
        for (place, item) in name.items(&bytes, 0) {
            if let Item::Intact(frame) = item {
                found.shares.add_recovered(frame, keys);
            }
            match item {
                Item::Intact(Frame { messages, .. }) | Item::Damaged { messages } => {
                    found.grow(place.end - place.start, messages.into());
                }
                Item::Torn => {
                    let (offset, bytes) = (place.start, place.end - place.start);
                    tracing::warn!(file = ?path, offset, bytes, "spool: cut off a torn last record, whose push had no answer");
                    file.set_len(offset)?;
                }
            }
        }
        // A broker that was killed may not have synced its last records.
        file.sync_data()?;
        Ok(found)
    }

    /// Creates an empty file whose name is safe on the disk.
    pub(super) fn create(&self, name: FileName) -> io::Result<File> {
        let file = writable().create_new(true).open(self.path_of(name))?;
        sync(&self.path).map(|()| file)
    }

    pub(super) fn reopen(&self, name: FileName) -> io::Result<File> {
        writable().open(self.path_of(name))
    }

    pub(super) fn read(&self, name: FileName, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length as usize];
        let file = File::open(self.path_of(name))?;
        for (offset, step) in (offset..).step_by(coop::STEP_BYTES).zip(bytes.chunks_mut(coop::STEP_BYTES)) {
            file.read_exact_at(step, offset)?;
            coop::spend_bytes(step.len());
        }
        Ok(bytes)
    }

    /// Removes a file for good.
    pub(super) fn remove(&self, name: FileName) -> io::Result<()> {
        let remains = queen_sqlite::Remains::of(&self.path_of(name));
        fs::remove_file(self.path_of(name))?;
        sync(&self.path)?;
        remains.into_iter().for_each(queen_sqlite::Remains::free);
        Ok(())
    }

    /// Writes a file in `failed/` and syncs it. Returns its path.
    pub(super) fn set_aside(&self, name: &str, bytes: &[u8]) -> io::Result<PathBuf> {
        let directory = self.path.join(FAILED_DIRECTORY);
        create_durably(&directory)?;
        let path = directory.join(name);
        let mut file = writable().create(true).truncate(true).open(&path)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        sync(&directory).map(|()| path)
    }

    /// The number and the size of the files in `failed/`, together with those of `others` that still exist.
    pub(super) fn measure_failed(&self, others: &[FileName]) -> (u64, u64) {
        let failed = fs::read_dir(self.path.join(FAILED_DIRECTORY)).into_iter().flatten().flatten();
        let paths = failed.map(|entry| entry.path()).chain(others.iter().map(|&name| self.path_of(name)));
        let sizes = paths.filter_map(|path| Some(fs::metadata(path).ok()?.len()));
        sizes.fold((0, 0), |(files, bytes), size| (files + 1, bytes + size))
    }

    /// What the broker may still use of the disk, if the file system says.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        queen_storage::disk::free_bytes(&self.path)
    }
}

/// The size of the pushes in the spool at `path`, with those that were set aside. A broker may be using it. This blocks.
///
/// # Errors
/// It exists, and cannot be read.
pub fn spooled_bytes(path: &Path) -> io::Result<u64> {
    let size_of = |directory: &Path| match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        entries => {
            let files = entries?.flatten().filter_map(|entry| entry.metadata().ok()).filter(fs::Metadata::is_file);
            io::Result::Ok(files.map(|file| file.len()).sum::<u64>())
        }
    };
    Ok(size_of(path)? + size_of(&path.join(FAILED_DIRECTORY))?)
}

fn writable() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).mode(FILE_MODE);
    options
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Creates a directory and its parents, and syncs their names. Otherwise a power failure could take a new one away, with
/// all that is in it. This blocks.
///
/// # Errors
/// It cannot be created.
pub fn create_durably(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    // A process that was killed may have created the last one, and not synced it.
    let unsynced = path.ancestors().take_while(|directory| !directory.exists()).count().max(1);
    fs::create_dir_all(&path)?;
    for parent in path.ancestors().skip(1).take(unsynced) {
        // This user may not be allowed to read it, and some file systems cannot sync a directory.
        let _best_effort = sync(parent);
    }
    Ok(())
}

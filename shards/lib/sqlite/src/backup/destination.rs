//! The directory of a backup. A new backup is gathered in a folder of it, and takes the old one's place only when whole.

use std::{
    ffi::OsStr,
    fs::{self, DirBuilder, File, Permissions, TryLockError},
    io::{self, Read as _, Write as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _},
    },
    path::{Component, Path, PathBuf},
};

use rusqlite::{Connection, OpenFlags};

use super::{
    BackupError, LOCK_FILE, cannot,
    checksum::{self, CHECKSUM_FILE},
};
use crate::{
    bodies::directory::{BODIES_DIRECTORY, Directory},
    disk::steps::Remains,
    file::DATABASE_FILE,
};

/// Marks a directory as a backup, and has the path of the data directory. A backup that writes there locks it, and so
/// does a restore that reads.
pub(super) const MARK_FILE: &str = "queen.backup";

/// Exists while the backup has damaged bodies, so that the next one does not trust the files that are there.
const DAMAGE_FILE: &str = "queen.backup.damaged";

/// The folder in which the new backup is gathered.
pub(super) const STAGE_DIRECTORY: &str = "incomplete";

/// How the names begin that file systems put into a directory themselves.
const OF_FILE_SYSTEMS: [&str; 4] = ["lost+found", ".nfs", ".snapshot", ".zfs"];

/// A directory that this process may write a backup to. What was not published is removed with it.
pub(super) struct Destination {
    path: PathBuf,
    stage: PathBuf,
    /// The files of the earlier backup.
    pub(super) files: Directory,
    /// Where new files go.
    pub(super) staged_files: Directory,
    /// Whether the earlier backup had damaged bodies.
    pub(super) has_damage: bool,
    /// The group that may read the store, if any.
    readers: Option<u32>,
    /// Keeps the lock.
    _mark: File,
}

impl Destination {
    /// Takes a directory that is new, empty, or has nothing but an earlier backup of `data_dir`.
    pub(super) fn open(path: &Path, data_dir: &Path) -> Result<Self, BackupError> {
        let data_dir = data_dir.canonicalize().map_err(cannot("read", data_dir))?;
        check_place(path, &data_dir)?;
        // It will hold all messages.
        DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(cannot("create", path))?;
        // An absolute path, so that SQLite never takes it for a URI.
        let path = &path.canonicalize().map_err(cannot("read", path))?;
        check_entries(path)?;
        let mark = lock_mark(path, &data_dir)?;
        let stage = path.join(STAGE_DIRECTORY);
        match fs::remove_dir_all(&stage) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(cannot("remove", &stage)(error)),
            _ => DirBuilder::new().mode(0o700).create(&stage).map_err(cannot("create", &stage))?,
        }
        let (files, staged_files) = (Directory::of(path), Directory::of(&stage));
        let has_damage = path.join(DAMAGE_FILE).exists();
        Ok(Self {
            path: path.clone(),
            stage,
            files,
            staged_files,
            has_damage,
            readers: readers_of(&data_dir),
            _mark: mark,
        })
    }

    /// The database of the earlier backup.
    pub(super) fn open_database(&self) -> Option<Connection> {
        Connection::open_with_flags(self.path.join(DATABASE_FILE), OpenFlags::SQLITE_OPEN_READ_ONLY).ok()
    }

    /// Where the new database goes.
    pub(super) fn staged_database(&self) -> PathBuf {
        self.stage.join(DATABASE_FILE)
    }

    /// Lets only the owner read the database and the files, and the group if it may read the store too. The directory itself
    /// stays as its owner has made it. False if others can read them all the same.
    pub(super) fn make_private(&self) -> bool {
        let restrict = |path: &Path, mode: u32| {
            let is_shared = Some(path.metadata()?.gid()) == self.readers;
            // Some file systems have no permissions.
            let _unsupported =
                fs::set_permissions(path, Permissions::from_mode(if is_shared { mode } else { mode & 0o700 }));
            io::Result::Ok(path.metadata()?.mode() & 0o004 == 0)
        };
        // If this fails, so does `publish`.
        let _exists = DirBuilder::new().mode(0o700).create(self.files.path());
        let restricted = [restrict(&self.staged_database(), 0o640), restrict(self.files.path(), 0o750)];
        restricted.into_iter().all(|is_private| is_private.unwrap_or(true))
            || self.path.metadata().is_ok_and(|directory| directory.mode() & 0o001 == 0)
    }

    /// Puts the new backup in place: its files, then the database that names them. Then removes the files that it does
    /// not need.
    pub(super) fn publish(self, has_damage: bool, is_needed: impl Fn(u64) -> bool) -> Result<(), BackupError> {
        let publish = || {
            if has_damage {
                File::create(self.path.join(DAMAGE_FILE))?;
                File::open(&self.path)?.sync_all()?;
            }
            File::open(self.staged_database())?.sync_all()?;
            checksum::write(&self.stage, CHECKSUM_FILE)?;
            fs::create_dir_all(self.files.path())?;
            for number in self.staged_files.numbers()? {
                let earlier = Remains::of(&self.files.path_of(number));
                fs::rename(self.staged_files.path_of(number), self.files.path_of(number))?;
                if let Some(earlier) = earlier {
                    // After a power failure, the name must not lead to a file that has shrunk.
                    self.files.sync()?;
                    earlier.free();
                }
            }
            self.files.sync()?;
            // A crash may leave a database without a checksum, but none with that of another.
            if self.path.join(CHECKSUM_FILE).exists() {
                fs::remove_file(self.path.join(CHECKSUM_FILE))?;
                File::open(&self.path)?.sync_all()?;
            }
            let earlier_database = Remains::of(&self.path.join(DATABASE_FILE));
            for name in [DATABASE_FILE, CHECKSUM_FILE] {
                fs::rename(self.stage.join(name), self.path.join(name))?;
                File::open(&self.path)?.sync_all()?;
            }
            match self.path.parent().map(File::open) {
                Some(Ok(parent)) => parent.sync_all()?,
                // The parent cannot be listed. This syncs the directory's name too.
                _ => rustix::fs::syncfs(File::open(&self.path)?)?,
            }
            if self.has_damage && !has_damage {
                fs::remove_file(self.path.join(DAMAGE_FILE))?;
            }
            earlier_database.into_iter().for_each(Remains::free);
            for number in self.files.numbers()?.into_iter().filter(|&number| !is_needed(number)) {
                let stale = Remains::of(&self.files.path_of(number));
                self.files.remove(number)?;
                stale.into_iter().for_each(Remains::free);
            }
            io::Result::Ok(())
        };
        publish().map_err(cannot("complete the backup in", &self.path))
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        // The next backup tries again.
        let _ = fs::remove_dir_all(&self.stage);
    }
}

/// The group that may read the database in a data directory, if any.
fn readers_of(data_dir: &Path) -> Option<u32> {
    let (directory, database) = (data_dir.metadata().ok()?, data_dir.join(DATABASE_FILE).metadata().ok()?);
    let may_enter = directory.mode() & 0o001 != 0 || directory.mode() & 0o010 != 0 && directory.gid() == database.gid();
    (may_enter && database.mode() & 0o040 != 0).then(|| database.gid())
}

/// Splits a path into the part that exists, without symbolic links, and the rest.
pub(super) fn resolve(path: &Path) -> io::Result<(PathBuf, PathBuf)> {
    let path = std::path::absolute(path)?;
    let split = |part: &Path| Some((part.canonicalize().ok()?, path.strip_prefix(part).ok()?.to_owned()));
    path.ancestors().find_map(split).ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Refuses a path that cannot become a directory outside the data directory.
fn check_place(path: &Path, data_dir: &Path) -> Result<(), BackupError> {
    let reason = match resolve(path).map_err(cannot("read", path))? {
        (existing, _) if existing.starts_with(data_dir) => "is within the data directory",
        (existing, _) if !existing.is_dir() => "is a file, or lies below one",
        (_, new) if new.components().any(|part| part == Component::ParentDir) => {
            "has `..` behind a directory that does not exist"
        }
        _ => return Ok(()),
    };
    Err(BackupError::Destination { path: path.to_owned(), reason: reason.into() })
}

/// Refuses a directory with anything that a backup has not put there, such as the files of a broker that has used it.
fn check_entries(path: &Path) -> Result<(), BackupError> {
    let names = fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
    let names: Vec<_> = names.map_err(cannot("read", path))?;
    let is_backup = names.iter().any(|name| name == MARK_FILE);
    // The lock is left by a backup of this backup.
    let of_backup =
        [MARK_FILE, DAMAGE_FILE, CHECKSUM_FILE, LOCK_FILE, STAGE_DIRECTORY, DATABASE_FILE, BODIES_DIRECTORY]
            .map(OsStr::new);
    let is_of_file_system =
        |name: &OsStr| OF_FILE_SYSTEMS.iter().any(|start| name.as_bytes().starts_with(start.as_bytes()));
    match names.iter().find(|&name| !(is_of_file_system(name) || is_backup && of_backup.contains(&name.as_os_str()))) {
        Some(name) => {
            let reason = format!("has {name:?}, which no backup has put there");
            Err(BackupError::Destination { path: path.to_owned(), reason })
        }
        None => Ok(()),
    }
}

/// Locks the mark. Writes it if it is new, and otherwise checks that it names the same data directory.
fn lock_mark(path: &Path, data_dir: &Path) -> Result<File, BackupError> {
    let mark_path = path.join(MARK_FILE);
    let mark = File::options().read(true).append(true).create(true).open(&mark_path);
    let mut mark = mark.map_err(cannot("write", &mark_path))?;
    mark.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => BackupError::Busy(path.to_owned()),
        TryLockError::Error(error) => cannot("lock", &mark_path)(error),
    })?;
    let mut earlier = Vec::new();
    mark.read_to_end(&mut earlier).map_err(cannot("read", &mark_path))?;
    let earlier = Path::new(OsStr::from_bytes(&earlier));
    if earlier.as_os_str().is_empty() {
        mark.write_all(data_dir.as_os_str().as_bytes()).map_err(cannot("write", &mark_path))?;
    } else if earlier != data_dir {
        let reason = format!("has a backup of another data directory, {earlier:?}");
        return Err(BackupError::Destination { path: path.to_owned(), reason });
    }
    Ok(mark)
}

//! The directory `bodies/`: the names of its files, and how they are made and removed.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

/// The directory's name in the data directory.
pub(crate) const BODIES_DIRECTORY: &str = "bodies";

/// A file's name is its number, with this many decimal digits.
const NAME_DIGITS: usize = 12;

/// The directory of the files. It exists only once there has been one.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    path: PathBuf,
}

impl Directory {
    /// The one in a data directory.
    pub(crate) fn of(data_dir: &Path) -> Self {
        Self { path: data_dir.join(BODIES_DIRECTORY) }
    }

    /// The path of the directory itself.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The path of a file.
    pub(crate) fn path_of(&self, number: u64) -> PathBuf {
        self.path.join(format!("{number:0NAME_DIGITS$}"))
    }

    /// Opens a file for reading.
    pub(crate) fn open(&self, number: u64) -> io::Result<File> {
        File::open(self.path_of(number))
    }

    /// Opens a file for writing, from its start.
    pub(crate) fn open_to_write(&self, number: u64) -> io::Result<File> {
        File::options().write(true).open(self.path_of(number))
    }

    /// Creates a file that must not exist, and the directory if need be. Its name is durable after [`sync`](Self::sync).
    pub(crate) fn create(&self, number: u64) -> io::Result<File> {
        match fs::create_dir(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => File::create_new(self.path_of(number)),
        }
    }

    /// Removes a file, unless it is gone already.
    pub(crate) fn remove(&self, number: u64) -> io::Result<()> {
        match fs::remove_file(self.path_of(number)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Makes the names of the files durable, and that of the directory.
    pub(crate) fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()?;
        File::open(self.data_dir())?.sync_all()
    }

    /// The numbers of all files, in ascending order. Entries with other names are not ours, and are ignored.
    pub(crate) fn numbers(&self) -> io::Result<Vec<u64>> {
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut numbers = Vec::new();
        for entry in entries {
            numbers.extend(number_of(&entry?.file_name()));
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// The data directory that it is in.
    pub(crate) fn data_dir(&self) -> &Path {
        self.path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }
}

fn number_of(name: &OsStr) -> Option<u64> {
    let is_ours = |name: &&str| name.len() == NAME_DIGITS && name.bytes().all(|byte| byte.is_ascii_digit());
    name.to_str().filter(is_ours)?.parse().ok()
}

//! The files that are open for reading. All threads that read bodies share them.

use std::{
    fs::File,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use super::directory::Directory;

/// The broker sets 128 descriptors aside for everything but connections. Opening a file again costs little beside
/// reading a body.
const OPEN_FILES_MAX: usize = 16;

/// The files that were read last.
#[derive(Debug)]
pub(crate) struct OpenFiles {
    directory: Directory,
    /// By their numbers, the one that was used last at the end.
    files: Mutex<Vec<(u64, Arc<File>)>>,
}

impl OpenFiles {
    pub(crate) fn new(directory: Directory) -> Self {
        Self { directory, files: Mutex::default() }
    }

    pub(super) fn directory(&self) -> &Directory {
        &self.directory
    }

    /// A file, which is opened if need be. Keep it for one read only.
    pub(super) fn get(&self, number: u64) -> io::Result<Arc<File>> {
        // Opening under the lock keeps a file from being added after its removal has closed it.
        let mut files = self.lock();
        let file = if let Some(at) = files.iter().position(|(open, _)| *open == number) {
            files.remove(at).1
        } else {
            if files.len() == OPEN_FILES_MAX {
                files.remove(0);
            }
            Arc::new(self.directory.open(number)?)
        };
        files.push((number, Arc::clone(&file)));
        Ok(file)
    }

    /// Closes a file, once the reads under way are done.
    pub(super) fn close(&self, number: u64) {
        let mut files = self.lock();
        let closed = files.iter().position(|(open, _)| *open == number).map(|at| files.remove(at));
        // The last close of a removed file frees its blocks, for which no reader should wait.
        drop(files);
        drop(closed);
    }

    /// Removes a file. No descriptor keeps its space afterwards.
    pub(super) fn remove(&self, number: u64) -> io::Result<()> {
        let removed = self.directory.remove(number);
        self.close(number);
        removed
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(u64, Arc<File>)>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_the_least_recently_used_file_nor_a_removed_one_stays_open() {
        let dir = tempfile::tempdir().unwrap();
        let files = OpenFiles::new(Directory::of(dir.path()));
        let open = |number| {
            files.directory.create(number).unwrap();
            Arc::downgrade(&files.get(number).unwrap())
        };
        let opened: Vec<_> = (0..OPEN_FILES_MAX as u64).map(open).collect();
        files.get(0).unwrap();
        open(100);
        files.remove(2).unwrap();
        let closed: Vec<_> = (0..opened.len()).filter(|&number| opened[number].strong_count() == 0).collect();
        assert_eq!(closed, [1, 2]);
        assert_eq!(files.get(2).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}

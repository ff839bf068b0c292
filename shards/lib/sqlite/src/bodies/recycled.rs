//! Dead files that wait to be used again by the journal. Overwriting blocks is faster than writing new ones, since the file
//! system has nothing to note.
//!
//! Such a file has no row any more, so a start removes it. Its old frames do not have its next salt. It waits only
//! briefly, because deleting a queue has to free its space and remove its messages. For the same reason it is sealed, which
//! cuts off its old content, if the journal does not overwrite it soon.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use queen_runtime as rt;

use super::directory::Directory;
use crate::disk::copy_on_write;

const FILES_MAX: usize = 2;
const WAIT_MAX: Duration = Duration::from_secs(5);
const OVERWRITE_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
struct Dead {
    number: u64,
    bytes: u64,
    until: Instant,
}

#[derive(Debug)]
pub(crate) struct Recycled {
    directory: Directory,
    /// The oldest first.
    files: Mutex<Vec<Dead>>,
    /// When to seal the last one that was taken.
    seal_at: Mutex<Option<Instant>>,
}

impl Recycled {
    pub(super) fn new(directory: Directory) -> Self {
        Self { directory, files: Mutex::default(), seal_at: Mutex::default() }
    }

    /// Keeps a dead file if that pays, for files of this size. Otherwise it has to be removed.
    pub(super) fn keep(&self, number: u64, file_bytes: u64) -> bool {
        let bytes = self.size_if_unshared(number).filter(|bytes| (file_bytes / 2..=file_bytes).contains(bytes));
        let (bytes, mut files) = (bytes.filter(|_| !copy_on_write::is_usual(self.directory.path())), self.lock());
        let dead = bytes.filter(|_| files.len() < FILES_MAX).map(|bytes| Dead {
            number,
            bytes,
            until: Instant::now() + WAIT_MAX,
        });
        files.extend(dead);
        dead.is_some()
    }

    /// Gives one of them this number, if there is any.
    pub(crate) fn take_as(&self, number: u64) {
        let mut files = self.lock();
        let Some(Dead { number: old, .. }) = files.pop() else { return };
        *self.seal_at() = Some(Instant::now() + OVERWRITE_MAX);
        drop(files);
        let rename = || fs::rename(self.directory.path_of(old), self.directory.path_of(number));
        if self.size_if_unshared(old).is_none() || rename().is_err() {
            let _or_at_the_next_start = self.directory.remove(old);
        }
    }

    /// When one is next to be removed or sealed.
    pub(super) fn due(&self) -> Option<Instant> {
        let first = self.lock().first().map(|dead| dead.until);
        first.into_iter().chain(*self.seal_at()).min()
    }

    /// Whether the journal's files are to be sealed now.
    pub(super) fn take_seal_due(&self) -> bool {
        self.seal_at().take_if(|at| *at <= Instant::now()).is_some()
    }

    /// Takes one that has waited long enough, for its removal.
    pub(super) fn take_due(&self) -> Option<u64> {
        self.lock().extract_if(.., |dead| dead.until <= Instant::now()).next().map(|dead| dead.number)
    }

    /// Removes them all.
    pub(crate) fn clear(&self) {
        let files = std::mem::take(&mut *self.lock());
        for Dead { number, .. } in files {
            let _or_at_the_next_start = self.directory.remove(number);
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.lock().iter().map(|dead| dead.bytes).sum()
    }

    /// `None` if the file has a second name, or anybody has it open.
    fn size_if_unshared(&self, number: u64) -> Option<u64> {
        let file = self.directory.open_to_write(number).ok().filter(rt::is_sole_descriptor)?;
        file.metadata().ok().filter(|file| file.nlink() == 1).map(|file| file.len())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Dead>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn seal_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.seal_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Recycled {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_files_wait_at_most_and_none_is_used_that_somebody_else_has() {
        let dir = tempfile::tempdir().unwrap();
        let (directory, link) = (Directory::of(dir.path()), dir.path().join("link"));
        let recycled = Recycled::new(directory.clone());
        (1..=6)
            .for_each(|number| directory.create(number).unwrap().set_len(if number == 3 { 9 } else { 100 }).unwrap());
        fs::hard_link(directory.path_of(1), &link).unwrap();
        let _reader = directory.open(2).unwrap();
        let pays = !copy_on_write::is_usual(dir.path());
        assert_eq!(
            [1, 2, 3, 4, 5, 6].map(|number| recycled.keep(number, 100)),
            [false, false, false, pays, pays, false]
        );
        let _late_reader = directory.open(5).unwrap();
        (7..=9).for_each(|number| recycled.take_as(number));
        assert_eq!(directory.numbers().unwrap(), if pays { &[1, 2, 3, 6, 8][..] } else { &[1, 2, 3, 4, 5, 6] });
    }
}

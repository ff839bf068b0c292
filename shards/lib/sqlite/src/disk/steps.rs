//! Writes and frees large files in steps. A small commit waits for all that its disk is syncing or discarding.

use std::{
    fs::File,
    io::{self, Read},
    os::unix::fs::MetadataExt as _,
    path::Path,
    thread,
    time::Duration,
};

use queen_coop as coop;
use queen_runtime as rt;

/// This much is synced at a time.
pub(crate) const SYNC_BYTES: u64 = 512 << 10;

/// This much is freed at a time.
pub(crate) const STEP_BYTES: u64 = 1 << 20;

/// The pause between two steps of freeing.
pub(crate) const FREEING_PAUSE: Duration = Duration::from_millis(2);

/// This much is copied to or from the page cache within one budget.
pub(crate) const COPY_BYTES: usize = 128 << 10;

/// Copies all that `from` has, and syncs each step.
pub(crate) fn copy(mut from: impl Read, to: &mut File) -> io::Result<()> {
    let mut copied_bytes = 0;
    while let bytes @ 1.. = io::copy(&mut from.by_ref().take(COPY_BYTES as u64), to)? {
        coop::spend_bytes(bytes as usize);
        copied_bytes += bytes;
        if copied_bytes % SYNC_BYTES == 0 {
            to.sync_data()?;
        }
    }
    Ok(())
}

/// Keeps the space of a file that is removed. Dropping it frees all that is left.
#[derive(Debug)]
pub struct Remains(File);

impl Remains {
    /// Call it before the file is removed or replaced. `None` if that is going to free it at once.
    #[must_use]
    pub fn of(path: &Path) -> Option<Self> {
        File::options().write(true).open(path).ok().map(Self)
    }

    /// Frees this much from the end. Returns false if it is time to drop the rest, or if anybody can still read the file.
    pub(crate) fn shrink(&self, bytes: u64) -> bool {
        let unlinked = self.0.metadata().ok().filter(|file| file.nlink() == 0 && file.len() > bytes);
        unlinked.is_some_and(|file| rt::is_sole_descriptor(&self.0) && self.0.set_len(file.len() - bytes).is_ok())
    }

    /// Frees it step by step. This blocks.
    pub fn free(self) {
        while self.shrink(STEP_BYTES) {
            thread::sleep(FREEING_PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_shrinks_only_once_it_has_neither_a_name_nor_a_reader() {
        let dir = tempfile::tempdir().unwrap();
        let [path, link] = ["file", "link"].map(|name| dir.path().join(name));
        fs::write(&path, [7; 30]).unwrap();
        fs::hard_link(&path, &link).unwrap();
        let remains = Remains::of(&path).unwrap();
        let shrink = || (remains.shrink(10), remains.0.metadata().unwrap().len());
        fs::remove_file(&path).unwrap();
        assert_eq!(shrink(), (false, 30));
        let reader = File::open(&link).unwrap();
        fs::remove_file(&link).unwrap();
        assert_eq!(shrink(), (false, 30));
        drop(reader);
        assert_eq!([shrink(), shrink(), shrink()], [(true, 20), (true, 10), (false, 10)]);
    }

    #[test]
    fn a_copy_of_several_steps_has_all_bytes() {
        let (bytes, mut file) = (
            Vec::from_iter((0..STEP_BYTES + 1000).map(|at| (at % 251) as u8)),
            tempfile::NamedTempFile::new().unwrap(),
        );
        copy(&bytes[..], file.as_file_mut()).unwrap();
        assert!(fs::read(file.path()).unwrap() == bytes);
    }
}

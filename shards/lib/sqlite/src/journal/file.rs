//! A file of the journal, and the ways to write a frame to it.
//!
//! It has its full size from the start, so that a write changes as little else as possible. It is open twice: for direct
//! writes, which have whole blocks, and for writes to the page cache.

use std::{
    fs::File,
    io,
    ops::Range,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::PathBuf,
    sync::Arc,
};

use queen_coop as coop;
use queen_runtime::RingWrite;
use queen_storage::disk::DiskFailure;
use rustix::fs::{AtFlags, FallocateFlags, OFlags, StatxFlags, fallocate, statx};

use super::buffer::Buffer;
use crate::{
    bodies::file::BLOCK_BYTES,
    disk::{copy_on_write, steps::COPY_BYTES},
};

/// A larger alignment is not worth its padding.
const BLOCK_BYTES_MAX: usize = 64 << 10;

/// A small direct write into new space fills a part of this size with zeros, so that the next ones only overwrite. Otherwise
/// the file system would have to sync its own records for each.
const AHEAD_BYTES: u64 = 128 << 10;

/// How often a write is tried again that the system asks to repeat.
const TRIES_MAX: usize = 10;

#[derive(Debug)]
pub(super) struct JournalFile {
    pub(super) number: u64,
    pub(super) salt: u64,
    /// A direct write and a cached one must never share one of these.
    pub(super) block_bytes: usize,
    /// Space that we have allocated but not yet written to. We track it only on file systems
    /// where overwriting is faster than a first write; elsewhere this range is empty.
    unwritten: Range<u64>,
    path: PathBuf,
    cached: File,
    /// `None` if the file system takes no direct writes.
    direct: Option<Arc<File>>,
}

impl JournalFile {
    /// Gives a file this size, and finds out how it can be written.
    pub(super) fn prepare(number: u64, salt: u64, path: PathBuf, cached: File, bytes: u64) -> io::Result<Self> {
        let unwritten = if copy_on_write::is_usual(&path) { bytes } else { cached.metadata()?.len() }..bytes;
        match fallocate(&cached, FallocateFlags::empty(), 0, bytes).map_err(io::Error::from) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
            allocated => allocated?,
        }
        let alignment = statx(&cached, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN)
            .map_or(0, |file| file.stx_dio_offset_align.max(file.stx_dio_mem_align) as usize);
        let block_bytes = BLOCK_BYTES.max(rustix::param::page_size()).max(alignment).min(BLOCK_BYTES_MAX);
        let direct = File::options().write(true).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(&path);
        let zeros = Buffer::new(block_bytes, block_bytes);
        // The lock lasts as long as a write in the ring does, which may be longer than the process. A start waits for it.
        let direct =
            direct.ok().filter(|direct| direct.try_lock().is_ok() && direct.write_all_at(zeros.as_ref(), 0).is_ok());
        cached.sync_data()?;
        Ok(Self { number, salt, block_bytes, unwritten, path, cached, direct: direct.map(Arc::new) })
    }

    pub(super) fn bytes(&self) -> io::Result<u64> {
        Ok(self.cached.metadata()?.len())
    }

    pub(super) fn takes_direct_writes(&self) -> bool {
        self.direct.is_some()
    }

    /// Where the direct write of a frame in these blocks should end.
    pub(super) fn end_with_zeros(&self, Range { start, end }: Range<u64>) -> u64 {
        let begins_part = start.next_multiple_of(AHEAD_BYTES) < end && self.unwritten.contains(&end);
        if begins_part && end - start <= AHEAD_BYTES / 4 {
            end.next_multiple_of(AHEAD_BYTES).min(self.unwritten.end - self.unwritten.end % self.block_bytes as u64)
        } else {
            end
        }
    }

    /// Fails if another program has removed or replaced it, so that no start would find what was written.
    pub(super) fn check_name(&self) -> io::Result<()> {
        // This reads only the inode in memory. Asking for its times would make the next write update them.
        match statx(&self.cached, "", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::NLINK) {
            Ok(file) if file.stx_nlink == 0 => {
                Err(io::Error::new(io::ErrorKind::NotFound, "another program has removed or replaced the last one"))
            }
            _ => Ok(()),
        }
    }

    /// Waits until the disk has all that was written.
    ///
    /// # Panics
    /// If it fails. Linux may have dropped the pages, and would report the next sync as a success.
    pub(super) fn sync(&self) {
        if let Err(error) = self.cached.sync_data() {
            self.give_up(&error);
        }
    }

    /// Ends the process after a write or a sync has failed. Those bytes may be a commit or not, which only a replay can settle.
    pub(super) fn give_up(&self, error: &dyn std::error::Error) -> ! {
        DiskFailure::raise(&format!("cannot write the journal {:?}", self.path), error)
    }
}

/// The bytes of a frame, and their place.
#[derive(Clone, Debug)]
pub(super) struct FrameWrite {
    pub(super) file: Arc<JournalFile>,
    pub(super) buffer: Arc<Buffer>,
    /// How much of the buffer is written.
    pub(super) len: usize,
    pub(super) at: u64,
}

impl FrameWrite {
    fn bytes(&self) -> &[u8] {
        &(*self.buffer).as_ref()[..self.len]
    }

    /// Starts a direct write that is synced, in a file that takes those.
    pub(super) fn start_in_ring(&self) -> RingWrite {
        let direct = self.file.direct.clone().expect("the way was chosen for this file");
        RingWrite::start(direct, Arc::<Buffer>::clone(&self.buffer), self.len, self.at)
    }

    /// Writes past the page cache, or else to it. This blocks.
    pub(super) fn write_direct(&self) -> io::Result<()> {
        let bytes = self.bytes();
        match self.file.direct.as_ref().map(|direct| direct.write_at(bytes, self.at)) {
            Some(Ok(written)) if written == bytes.len() => Ok(()),
            Some(Err(error)) if !may_be_repeated(&error) => Err(error),
            _ => self.write_cached(),
        }
    }

    /// Writes to the page cache.
    pub(super) fn write_cached(&self) -> io::Result<()> {
        for (step, at) in self.bytes().chunks(COPY_BYTES).zip((self.at..).step_by(COPY_BYTES)) {
            let write = || self.file.cached.write_all_at(step, at);
            (1..TRIES_MAX)
                .fold(write(), |last, _| if last.as_ref().is_err_and(may_be_repeated) { write() } else { last })?;
            // New pages of the cache cost more than the copy.
            coop::spend_bytes(2 * step.len());
        }
        Ok(())
    }
}

/// Whether an error says nothing about the disk, so that the same bytes can be written to the same place in another way.
pub(super) fn may_be_repeated(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(
        Errno::from_io_error(error),
        Some(Errno::AGAIN | Errno::INTR | Errno::CANCELED | Errno::INVAL | Errno::NOMEM | Errno::OPNOTSUPP)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_small_write_that_begins_a_part_of_new_space_fills_it() {
        const KIB: u64 = 1024;
        let (cached, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        let file = JournalFile::prepare(1, 1, path.to_path_buf(), cached, 450 * KIB).unwrap();
        let file = JournalFile { unwritten: 100 * KIB..450 * KIB, block_bytes: 4096, ..file };
        let frames = [(0, 4), (124, 128), (128, 132), (132, 136), (252, 260), (256, 300), (384, 388), (512, 516)];
        let ends = frames.map(|(start, end)| file.end_with_zeros(start * KIB..end * KIB) / KIB);
        assert_eq!(ends, [4, 128, 256, 136, 384, 300, 448, 516]);
    }
}

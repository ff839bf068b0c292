//! What the threads that write know in common about the files.

use std::sync::{
    Arc, Mutex, PoisonError,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use queen_storage::outcomes::Outcomes;

use super::{directory::Directory, options::FileOptions, recycled::Recycled};
use crate::{disk::disk_space, threads::steps::Steps};

/// What an open file is written for. There is at most one for each.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Use {
    Bodies,
    Journal,
}

/// The state of the files. A value that is a moment old does no harm: the rows decide.
#[derive(Debug)]
pub(crate) struct Status {
    pub(crate) directory: Directory,
    pub(crate) options: FileOptions,
    pub(crate) recycled: Recycled,
    pub(crate) steps: Steps,
    are_wanted: AtomicBool,
    is_reserve_gone: AtomicBool,
    are_dead_kept: AtomicBool,
    open_files: Mutex<[Option<(u64, u64)>; 2]>,
    written_bytes: AtomicU64,
    has_small_commit: AtomicBool,
    outcomes: Arc<Outcomes>,
}

impl Status {
    pub(crate) fn new(directory: Directory, options: FileOptions, outcomes: Arc<Outcomes>) -> Self {
        let (are_wanted, is_reserve_gone) = (AtomicBool::new(false), AtomicBool::new(false));
        Self {
            recycled: Recycled::new(directory.clone()),
            directory,
            options,
            are_wanted,
            is_reserve_gone,
            are_dead_kept: AtomicBool::new(false),
            open_files: Mutex::default(),
            steps: Steps::new(Arc::clone(&outcomes)),
            written_bytes: AtomicU64::new(0),
            has_small_commit: AtomicBool::new(false),
            outcomes,
        }
    }

    /// As [`holders::are_wanted`](super::holders::are_wanted).
    pub(super) fn are_wanted(&self) -> bool {
        self.are_wanted.load(Ordering::Relaxed)
    }

    pub(crate) fn set_wanted(&self, are_wanted: bool) {
        self.are_wanted.store(are_wanted, Ordering::Relaxed);
    }

    /// Whether the disk is so full that the database has given up its [reserve](disk_space).
    pub(super) fn is_reserve_gone(&self) -> bool {
        self.is_reserve_gone.load(Ordering::Relaxed)
    }

    pub(crate) fn set_reserve_gone(&self, is_gone: bool) {
        if self.is_reserve_gone.swap(is_gone, Ordering::Relaxed) != is_gone {
            self.notify();
        }
    }

    /// Whether dead files wait for a backup to end.
    pub(crate) fn are_dead_kept(&self) -> bool {
        self.are_dead_kept.load(Ordering::Relaxed)
    }

    pub(super) fn set_dead_kept(&self, are_kept: bool) {
        self.are_dead_kept.store(are_kept, Ordering::Relaxed);
    }

    /// Whether files may take this many more bytes of the disk, and still leave the database room to work.
    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        !self.is_reserve_gone() && disk_space::can_spare(self.directory.data_dir(), bytes)
    }

    /// The numbers of the open files, and how many bytes are written to each.
    pub(crate) fn open_files(&self) -> impl Iterator<Item = (u64, u64)> + use<> {
        (*self.open_files.lock().unwrap_or_else(PoisonError::into_inner)).into_iter().flatten()
    }

    pub(crate) fn set_open_file(&self, used_for: Use, file: Option<(u64, u64)>) {
        self.open_files.lock().unwrap_or_else(PoisonError::into_inner)[used_for as usize] = file;
    }

    pub(crate) fn count_written(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// How much has been written to files since the last call.
    pub(super) fn take_written_bytes(&self) -> u64 {
        self.written_bytes.swap(0, Ordering::Relaxed)
    }

    pub(crate) fn note_small_commit(&self) {
        self.has_small_commit.store(true, Ordering::Relaxed);
    }

    /// Whether there has been a small commit since the last call.
    pub(super) fn take_small_commit(&self) -> bool {
        self.has_small_commit.swap(false, Ordering::Relaxed)
    }

    /// As [`Outcomes::step_rows`].
    pub(super) fn step_rows(&self) -> u32 {
        self.outcomes.step_rows()
    }

    /// Tells the housekeeper that there may be space to free.
    pub(crate) fn notify(&self) {
        self.outcomes.wakeups.holders.notify_one();
    }
}

//! The frames that are answered but not applied. The store role adds them, the writer takes them, and readers wait for them.

use std::{
    collections::VecDeque,
    ops::{Add, Sub},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
        mpsc::{Sender, sync_channel},
    },
    thread,
    time::{Duration, Instant},
};

use futures_channel::mpsc::UnboundedSender;
use rusqlite::{Error, Result, ffi};

use super::{Event, file::JournalFile, rows::Placed};
use crate::{clock::Hold, threads::writer::Order};

/// Frames are synced and applied this long after the first. The disk has the other half of the 100 ms that write caching promises.
const APPLY_AFTER: Duration = Duration::from_millis(50);

/// If the writer is in a long transaction then, another thread syncs them.
const SYNC_AFTER: Duration = Duration::from_millis(55);

/// With this much they are applied at once. Writes in SQL wait for that, and reads too.
const APPLY_FROM: Load = Load { bytes: 8 << 20, row_bytes: 256 << 10 };

/// Further frames wait. The files' part bounds the time of a replay, and the rows' part its space on a full disk.
pub(super) const UNAPPLIED_MAX: Load = Load { bytes: 32 << 20, row_bytes: 4 << 20 };

/// The part of that which only small commits may take, so that they do not wait while bulk work is applied.
pub(super) const LEFT_TO_SMALL: Load = Load { bytes: 2 << 20, row_bytes: 512 << 10 };

/// What a row is counted as beside its content, for the pages that it changes.
const ROW_BYTES: u64 = 1024;

/// What frames take in the files, and will take in the database.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub(super) bytes: u64,
    pub(super) row_bytes: u64,
}

impl Load {
    pub(super) fn of(bytes: u64, rows: usize, rows_bytes: usize) -> Self {
        Self { bytes, row_bytes: rows as u64 * ROW_BYTES + rows_bytes as u64 }
    }

    pub(super) fn exceeds(self, limit: Self) -> bool {
        self.bytes > limit.bytes || self.row_bytes > limit.row_bytes
    }
}

impl Add for Load {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, row_bytes: self.row_bytes + other.row_bytes }
    }
}

impl Sub for Load {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { bytes: self.bytes - other.bytes, row_bytes: self.row_bytes - other.row_bytes }
    }
}

/// A frame, until it is applied.
#[derive(Debug)]
pub(super) struct Frame {
    pub(super) placed: Placed,
    pub(super) file: Arc<JournalFile>,
    pub(super) rows: Vec<u8>,
    pub(super) load: Load,
    pub(super) started_at: Instant,
    pub(super) _hold: Hold,
}

/// What the threads know in common of the journal. The numbers are those of frames, and only rise.
#[derive(Debug)]
pub(crate) struct Unapplied {
    queue: Mutex<Queue>,
    answered: AtomicU64,
    synced: AtomicU64,
    applied: AtomicU64,
    /// Linux reports a failed write to one sync only, so they take turns.
    syncing: Mutex<()>,
    /// The last commit of the database that is counted and synced.
    last_commit: AtomicU64,
    is_open: AtomicBool,
    events: UnboundedSender<Event>,
}

#[derive(Debug, Default)]
struct Queue {
    frames: VecDeque<Arc<Frame>>,
    load: Load,
    due: Option<Instant>,
}

impl Unapplied {
    pub(super) fn new((last_frame, last_commit): (u64, u64), events: UnboundedSender<Event>) -> Self {
        Self {
            queue: Mutex::default(),
            answered: last_frame.into(),
            synced: last_frame.into(),
            applied: last_frame.into(),
            syncing: Mutex::default(),
            last_commit: last_commit.into(),
            is_open: false.into(),
            events,
        }
    }

    /// Adds the next frame, before it is answered. Returns whether the writer has to look at [`due`](Self::due) again.
    pub(super) fn push(&self, frame: Frame, is_synced: bool) -> bool {
        let (mut queue, number) = (self.lock(), frame.placed.header.number);
        assert_eq!(number, self.answered() + 1, "frames are answered in order");
        assert!(queue.frames.back().is_none_or(|last| frame.placed.follows(&last.placed)), "a replay finds each frame");
        let (was_empty, was_long) = (queue.due.is_none(), queue.load.exceeds(APPLY_FROM));
        queue.load = queue.load + frame.load;
        queue.frames.push_back(Arc::new(frame));
        queue.due.get_or_insert_with(|| Instant::now() + APPLY_AFTER);
        self.answered.store(number, SeqCst);
        if is_synced {
            self.synced.fetch_max(number, SeqCst);
        }
        was_empty || queue.load.exceeds(APPLY_FROM) != was_long
    }

    /// When they are to be applied.
    pub(super) fn due(&self) -> Option<Instant> {
        let queue = self.lock();
        if queue.load.exceeds(APPLY_FROM) { Some(Instant::now()) } else { queue.due }
    }

    /// Syncs those that are cached, and `also` this file. Returns them all.
    ///
    /// # Panics
    /// As [`JournalFile::sync`].
    pub(super) fn sync(&self, also: Option<&JournalFile>) -> Vec<Arc<Frame>> {
        let frames = Vec::from(self.lock().frames.clone());
        let cached = &frames[frames.partition_point(|frame| frame.placed.header.number <= self.synced())..];
        let mut files: Vec<_> = cached.iter().map(|frame| &*frame.file).chain(also).collect();
        files.dedup_by_key(|file| file.number);
        if !files.is_empty() {
            let _turn = self.syncing.lock();
            files.iter().for_each(|file| file.sync());
            self.synced.fetch_max(cached.last().map_or(0, |last| last.placed.header.number), SeqCst);
        }
        frames
    }

    /// Sleeps until the first cached one should be synced, and does that if the writer is late. False if none is cached.
    pub(super) fn watch_first_cached(&self) -> bool {
        let Some((number, started_at)) = self.first_cached() else { return false };
        thread::sleep(SYNC_AFTER.saturating_sub(started_at.elapsed()));
        // The writer may be at it.
        drop(self.syncing.lock());
        if self.synced() < number {
            self.sync(None);
        }
        true
    }

    fn first_cached(&self) -> Option<(u64, Instant)> {
        let (synced, frames) = (self.synced(), &self.lock().frames);
        let first = frames.get(frames.partition_point(|frame| frame.placed.header.number <= synced))?;
        Some((first.placed.header.number, first.started_at))
    }

    /// Removes the first ones, which are applied. The next are due 50 ms after `taken_at`, since they have come later.
    pub(super) fn remove(&self, frames: &[Arc<Frame>], taken_at: Instant) {
        let Some(last) = frames.last() else { return };
        let mut queue = self.lock();
        assert!(Arc::ptr_eq(last, &queue.frames[frames.len() - 1]), "the oldest frames are applied first");
        queue.load = frames.iter().fold(queue.load, |load, frame| load - frame.load);
        queue.frames.drain(..frames.len());
        queue.due = (!queue.frames.is_empty()).then(|| taken_at + APPLY_AFTER);
        self.applied.store(last.placed.header.number, SeqCst);
        drop(queue);
        self.tell(Event::Changed);
    }

    pub(super) fn load(&self) -> Load {
        self.lock().load
    }

    pub(super) fn answered(&self) -> u64 {
        self.answered.load(SeqCst)
    }

    pub(super) fn synced(&self) -> u64 {
        self.synced.load(SeqCst)
    }

    pub(super) fn applied(&self) -> u64 {
        self.applied.load(SeqCst)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.applied() == self.answered()
    }

    pub(super) fn last_commit(&self) -> u64 {
        self.last_commit.load(SeqCst)
    }

    pub(super) fn set_last_commit(&self, number: u64) {
        let before = self.last_commit.swap(number, SeqCst);
        assert_eq!(number, before + 1, "commits are counted one by one");
    }

    /// Whether the writer takes further frames.
    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(SeqCst)
    }

    pub(super) fn set_open(&self, is_open: bool) {
        if self.is_open.swap(is_open, SeqCst) != is_open {
            self.tell(Event::Changed);
        }
    }

    /// Has the journal seal its files soon.
    pub(crate) fn request_seal(&self) {
        self.tell(Event::Seal);
    }

    pub(super) fn tell(&self, event: Event) {
        // Nobody listens during a stop.
        let _sent = self.events.unbounded_send(event);
    }

    /// It is only held for a moment, and never over a call of the system.
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Lets a query see every commit that has been answered. The writer runs for as long as there is one.
#[derive(Clone, Debug)]
pub(crate) struct Fence {
    pub(crate) unapplied: Arc<Unapplied>,
    pub(crate) writer: Sender<Order>,
}

impl Fence {
    /// Returns once the frames that are answered by now are applied.
    pub(crate) fn wait(&self) -> Result<()> {
        let answered = self.unapplied.answered();
        if self.unapplied.applied() < answered {
            let (done, is_done) = sync_channel(0);
            let _sent = self.writer.send(Order::Apply(Some(done)));
            let _dropped = is_done.recv();
        }
        if self.unapplied.applied() < answered {
            let reason = "the newest commits cannot be copied from the journal to the database: see the broker's log";
            return Err(Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_IOERR), Some(reason.into())));
        }
        Ok(())
    }
}

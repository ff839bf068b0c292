//! The journal's open file and the next one. The thread that makes spares makes and seals them.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_storage::random;

use super::{Event, file::JournalFile, rows, unapplied::Unapplied};
use crate::bodies::{
    spares::{SpareThread, Spares},
    status::{Status, Use},
};

const LOG_TARGET: &str = "queen_store::sqlite::journal";

/// After a file could not be made or had no space, commits do without for this long.
const PAUSE: Duration = Duration::from_secs(1);

/// Whether a frame can be written.
pub(super) enum FrameSpace {
    /// At this position.
    At(Arc<JournalFile>, u64),
    /// Once a file is made, or the frames under way have ended.
    Soon,
    None,
}

pub(super) struct Files {
    status: Arc<Status>,
    spares: Arc<Spares>,
    unapplied: Arc<Unapplied>,
    /// With the end of its last frame.
    open: Option<(Arc<JournalFile>, u64)>,
    next: Option<Arc<JournalFile>>,
    is_ordered: bool,
    /// When to order again, if the last file has failed. No commit waits for that one.
    retry_at: Option<Instant>,
    /// What frames of one block have taken since dead files could last be freed.
    kept_padding_bytes: u64,
}

impl Files {
    pub(super) fn new(status: Arc<Status>, spares: Arc<Spares>, unapplied: Arc<Unapplied>) -> Self {
        Self {
            status,
            spares,
            unapplied,
            open: None,
            next: None,
            is_ordered: false,
            retry_at: None,
            kept_padding_bytes: 0,
        }
    }

    /// Finds a place for a frame of this size. It goes on in the next file only if `is_idle`, with no frame under way.
    pub(super) fn room_for(&mut self, bytes: u64, is_idle: bool) -> FrameSpace {
        let file_bytes = self.status.options.file_bytes;
        if !self.unapplied.is_open() {
            return FrameSpace::None;
        }
        if self.open.as_ref().is_some_and(|(_, end)| *end > 0 && end + bytes > file_bytes) {
            if !is_idle {
                return FrameSpace::Soon;
            }
            self.seal_open();
        }
        self.open = self.open.take().or_else(|| self.next.take().map(|next| (next, 0)));
        // A broker that writes less than half a file needs no second one.
        if self.next.is_none() && self.open.as_ref().is_none_or(|(_, end)| 2 * (end + bytes) >= file_bytes) {
            self.order();
            // The other half stays unused. If the disk fills up, it makes room to apply the last frames.
            if self.retry_at.is_some() {
                return FrameSpace::None;
            }
        }
        self.open.as_ref().map_or(FrameSpace::Soon, |(file, end)| FrameSpace::At(Arc::clone(file), *end))
    }

    /// Whether a frame of one block, which is mostly padding, is worth its space. A backup keeps all files until it ends.
    pub(super) fn has_room_for_padding(&self) -> bool {
        self.kept_padding_bytes < 2 * self.status.options.file_bytes || !self.status.are_dead_kept()
    }

    /// Notes where the open file's last frame ends.
    pub(super) fn set_end(&mut self, at: u64) {
        let (file, end) = self.open.as_mut().expect("it has room");
        let bytes = at.saturating_sub(*end);
        if !self.status.are_dead_kept() {
            self.kept_padding_bytes = 0;
        } else if bytes == file.block_bytes as u64 {
            self.kept_padding_bytes += bytes;
        }
        self.status.count_written(bytes);
        self.status.set_open_file(Use::Journal, Some((file.number, at)));
        *end = at;
    }

    fn order(&mut self) {
        if self.is_ordered || self.retry_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        self.is_ordered = true;
        let unapplied = Arc::clone(&self.unapplied);
        self.spares.run(move |thread| unapplied.tell(Event::Made(make(thread))));
    }

    /// Takes the file that was ordered.
    pub(super) fn made(&mut self, file: io::Result<JournalFile>) {
        self.is_ordered = false;
        match file {
            Ok(file) => (self.next, self.retry_at) = (Some(Arc::new(file)), None),
            Err(error) => self.pause(&error),
        }
    }

    pub(super) fn pause(&mut self, error: &io::Error) {
        if self.retry_at.replace(Instant::now() + PAUSE).is_none() && self.unapplied.is_open() {
            let directory = self.status.directory.path();
            tracing::warn!(
                target: LOG_TARGET,
                "no file for the journal in {directory:?}: {error}; commits go into the database, which is slower"
            );
        }
    }

    /// Whether it has had use for more than one file.
    pub(super) fn has_next(&self) -> bool {
        self.open.is_some() && self.next.is_some()
    }

    pub(super) fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    /// The other thread closes it too, because that may wait for the disk.
    fn seal(&self, file: Arc<JournalFile>, end: u64) {
        self.spares.run(move |thread| thread.seal_journal(file.number, end));
    }

    fn seal_open(&mut self) {
        if let Some((file, end)) = self.open.take() {
            self.status.set_open_file(Use::Journal, None);
            self.seal(file, end);
        }
    }

    /// Seals both files. No frame may be under way.
    pub(super) fn seal_all(&mut self) {
        self.seal_open();
        if let Some(next) = self.next.take() {
            self.seal(next, 0);
        }
    }
}

/// Makes a file. Its name is durable before its salt is, and that before any frame.
fn make(thread: &mut SpareThread) -> io::Result<JournalFile> {
    let status = Arc::clone(thread.status());
    let file_bytes = status.options.file_bytes;
    // The second is for `Rewrite`.
    if !status.has_room_for(2 * file_bytes) {
        return Err(io::Error::new(io::ErrorKind::StorageFull, "the disk has no room for two files and 32 MiB"));
    }
    let (number, file) = thread.create(|number| status.recycled.take_as(number))?;
    let salt = random::number().cast_unsigned();
    let begin = |file| {
        let file = JournalFile::prepare(number, salt, status.directory.path_of(number), file, file_bytes)?;
        status.directory.sync()?;
        let bytes = file.bytes()?;
        match thread.transact(move |connection| rows::begin_file(connection, number, salt, bytes))? {
            true => Ok(file),
            false => Err(io::Error::other("the store's feature for it is off")),
        }
    };
    // A restart might find its row, though that commit has failed.
    begin(file).inspect_err(|_| thread.seal_journal(number, 0))
}

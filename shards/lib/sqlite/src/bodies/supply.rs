//! The open file and the spare: decides which file a group of bodies goes into, if any.
//!
//! The last spare is kept for `Rewrite`, which needs room before it frees any. So commits only take a spare if the disk
//! has room for the next one. If it has not, their bodies go into rows, and the database deals with the
//! [full disk](crate::disk::disk_space). On a small disk there never is a file.

use std::{
    io,
    sync::{Arc, mpsc::SyncSender},
    time::{Duration, Instant},
};

use queen_model::stored::StoredBody;
use queen_runtime::LogLimit;
use queen_storage::disk::is_out_of_space;

use super::{
    file::{BodyFile, FileExtent, padded},
    spares::{Allocation, Ordered, Spares},
    status::{Status, Use},
};
use crate::disk::steps::SYNC_BYTES;

const LOG_TARGET: &str = "queen_store::sqlite::bodies::supply";

/// After a file could not be made or had no space, commits do without for this long.
const PAUSE: Duration = Duration::from_secs(1);

/// For this long after a small commit, groups are synced [in steps](crate::disk::steps), because the next would wait for them.
pub(crate) const SHARING_TIME: Duration = Duration::from_millis(100);

/// The files that the files' thread has at hand.
pub(super) struct Supply {
    status: Arc<Status>,
    spares: Arc<Spares>,
    open: Option<BodyFile>,
    spare: Option<Ordered>,
    /// Whether a file has been half full. A broker that writes less does not need a spare beside it.
    keeps_spare: bool,
    paused_until: Option<Instant>,
    pause_log: LogLimit,
    /// When a small commit was last noticed.
    shared_at: Option<Instant>,
}

impl Supply {
    /// `has_spare` tells whether the last run has left one.
    pub(super) fn new(status: Arc<Status>, spares: Arc<Spares>, has_spare: bool) -> Self {
        let spare = has_spare.then(|| spares.order(Allocation::Optional));
        let pause_log = LogLimit::default();
        Self {
            status,
            spares,
            open: None,
            spare,
            keeps_spare: has_spare,
            paused_until: None,
            pause_log,
            shared_at: None,
        }
    }

    /// Writes and syncs the bodies of commits. `None` if they have to go into rows.
    ///
    /// # Errors
    /// If the disk has failed. No row may name the bodies then.
    pub(super) fn write_for_commits(&mut self, bodies: &[&StoredBody]) -> io::Result<Option<Vec<FileExtent>>> {
        let bytes = group_bytes(bodies);
        if !self.may_commits_take(bytes) {
            return Ok(None);
        }
        if let Err(error) = self.make_room(bytes, Allocation::Required) {
            self.pause(&error);
            return Ok(None);
        }
        match self.append(bodies) {
            Err(error) if is_out_of_space(&error) => {
                self.pause(&error);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Writes and syncs bodies that move out of another file. They may take the last spare, and the last of the disk.
    pub(super) fn write_for_rewrite(&mut self, bodies: &[&StoredBody]) -> io::Result<Vec<FileExtent>> {
        self.make_room(group_bytes(bodies), Allocation::Optional)?;
        self.append(bodies)
    }

    pub(super) fn keep_spare(&mut self) {
        self.keeps_spare = true;
    }

    /// Orders a spare if one is due and the disk has room for it.
    pub(super) fn replenish(&mut self) {
        let Status { options, .. } = &*self.status;
        let is_due = self.keeps_spare && self.spare.is_none() && self.status.are_wanted();
        if is_due && self.status.has_room_for(options.file_bytes) {
            self.spare = Some(self.spares.order(Allocation::Required));
        }
    }

    /// Seals the open file, and the spare too if files are no longer wanted. Drops `done` when their rows say so.
    pub(super) fn seal(&mut self, done: SyncSender<()>) {
        self.seal_open();
        if let Some(Ok(Ok(spare))) = self.spare.take_if(|_| !self.status.are_wanted()).map(|ordered| ordered.recv()) {
            self.spares.seal(spare.number(), 0);
        }
        self.spares.flush(done);
    }

    fn may_commits_take(&mut self, bytes: u64) -> bool {
        let is_paused = self.paused_until.is_some_and(|until| Instant::now() < until);
        if is_paused || !self.status.are_wanted() || self.status.is_reserve_gone() {
            return false;
        }
        let (file_bytes, fits) = (self.status.options.file_bytes, self.fits(bytes));
        let needed = if fits { 0 } else { bytes.max(file_bytes) } + if self.spare.is_some() { 0 } else { file_bytes };
        let has_room = needed == 0 || self.status.has_room_for(needed);
        if !has_room && self.spare.is_some() {
            // It is full, and can only be freed once it is sealed.
            self.seal_open();
        }
        has_room
    }

    fn fits(&self, bytes: u64) -> bool {
        self.open.as_ref().is_some_and(|open| open.bytes() + bytes <= self.status.options.file_bytes)
    }

    /// Opens the next file unless the group fits into the open one. This waits only if no spare is ready.
    fn make_room(&mut self, bytes: u64, allocation: Allocation) -> io::Result<()> {
        if self.fits(bytes) {
            return Ok(());
        }
        self.seal_open();
        let wait = |ordered: Ordered| ordered.recv().expect("the thread answers each order");
        // What kept a spare from being made some time ago may be over.
        let ready = self.spare.take().and_then(|ordered| wait(ordered).ok());
        let file = ready.map_or_else(|| wait(self.spares.order(allocation)), Ok)?;
        self.spares.opened(&file);
        self.open = Some(file);
        Ok(())
    }

    fn append(&mut self, bodies: &[&StoredBody]) -> io::Result<Vec<FileExtent>> {
        let open = self.open.as_mut().expect("room was made");
        let number = open.number();
        self.shared_at = self.status.take_small_commit().then(Instant::now).or(self.shared_at);
        let is_shared = self.shared_at.is_some_and(|at| at.elapsed() < SHARING_TIME);
        match open.append(bodies, if is_shared { SYNC_BYTES } else { u64::MAX }) {
            Ok(places) => {
                self.status.set_open_file(Use::Bodies, Some((number, open.bytes())));
                self.status.count_written(group_bytes(bodies));
                self.keeps_spare |= 2 * open.bytes() >= self.status.options.file_bytes;
                Ok(places)
            }
            Err(error) => {
                self.seal_open();
                let path = self.status.directory.path_of(number);
                Err(io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display())))
            }
        }
    }

    fn seal_open(&mut self) {
        if let Some(open) = self.open.take() {
            self.status.set_open_file(Use::Bodies, None);
            self.spares.seal(open.number(), open.bytes());
        }
    }

    fn pause(&mut self, error: &io::Error) {
        self.paused_until = Some(Instant::now() + PAUSE);
        if self.status.are_wanted() && self.pause_log.admits() {
            let directory = self.status.directory.path();
            tracing::warn!(
                target: LOG_TARGET,
                "no file for bodies in {directory:?}: {error}; they go into the database, which is slower"
            );
        }
    }
}

fn group_bytes(bodies: &[&StoredBody]) -> u64 {
    padded(bodies.iter().map(|body| body.len() as u64).sum())
}

//! How housekeeping writes: it hands its work to the threads that write for commits, and waits.

use std::{
    io,
    sync::{
        Arc,
        mpsc::{Sender, sync_channel},
    },
};

use queen_model::stored::StoredBody;
use rusqlite::{Connection, Result};

pub(crate) use super::file::FileExtent;
use super::{
    appender::{Appender, Request},
    status::Status,
};
pub(crate) use crate::disk::disk_space::Growth;
use crate::{
    journal::unapplied::{Fence, Unapplied},
    threads::writer::{Order, Writer},
};

/// They end only after all that send to them, or by a panic, which ends the process.
const ALIVE: &str = "the threads that write are running";

/// Why bodies were not written again. Their rows are unchanged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotStored {
    /// No file could be made or written.
    #[error(transparent)]
    File(#[from] io::Error),
    /// The transaction failed.
    #[error(transparent)]
    Rows(#[from] rusqlite::Error),
}

/// The way to the files' thread and to the writer. Both run for as long as there is one of these.
#[derive(Clone, Debug)]
pub(crate) struct Writers {
    status: Arc<Status>,
    appender: Sender<Request>,
    writer: Sender<Order>,
    journal: Arc<Unapplied>,
}

impl Writers {
    pub(crate) fn new(appender: &Appender, Fence { unapplied, writer }: Fence) -> Self {
        Self { status: Arc::clone(appender.status()), appender: appender.sender().clone(), writer, journal: unapplied }
    }

    /// Runs a transaction of its own on the writer, and returns once that is durable. On a full disk `run` may be called
    /// twice.
    pub(crate) fn transact<T: Send + 'static>(
        &self,
        growth: Growth,
        run: impl FnMut(&Connection) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        transact(&self.writer, growth, run)
    }

    /// Writes bodies to the open file as they are and syncs it. Then it runs a transaction that gets their places, before
    /// that file can be sealed.
    pub(super) fn store<T: Send + 'static>(
        &self,
        bodies: Vec<StoredBody>,
        mut run: impl FnMut(&Connection, &[FileExtent]) -> Result<T> + Send + 'static,
    ) -> Result<T, NotStored> {
        let (answer, answered) = sync_channel(1);
        let then = move |places: io::Result<Vec<FileExtent>>| match places {
            Ok(places) => Some(Order::Task(Box::new(move |writer| {
                let output = writer.transact(Growth::Freeing, |connection| run(connection, &places));
                let _received = answer.send(output.map_err(NotStored::Rows));
            }))),
            Err(error) => {
                let _received = answer.send(Err(error.into()));
                None
            }
        };
        self.appender.send(Request::Rewrite(bodies, Box::new(then))).expect(ALIVE);
        answered.recv().expect(ALIVE)
    }

    /// Seals the open file, and the spare too if files are no longer wanted. Returns once their rows say so, or writing
    /// those has failed and will be tried again. The journal's files follow soon.
    pub(crate) fn seal(&self) {
        self.journal.request_seal();
        let (done, is_done) = sync_channel(0);
        self.appender.send(Request::Seal(done)).expect(ALIVE);
        let _dropped = is_done.recv();
    }

    /// Has the disk looked at again after files were removed: first for the database's reserve, then for a spare.
    pub(super) fn note_freed(&self) {
        let appender = self.appender.clone();
        let task = move |writer: &mut Writer| {
            writer.check_disk();
            let _sent = appender.send(Request::Freed);
        };
        self.writer.send(Order::Task(Box::new(task))).expect(ALIVE);
    }

    pub(super) fn status(&self) -> &Arc<Status> {
        &self.status
    }

    /// Whether the disk has no room for another file.
    pub(super) fn is_disk_low(&self) -> bool {
        !self.status.has_room_for(self.file_bytes())
    }

    /// Whether new bodies of this size belong into a file, as those of a commit would.
    pub(super) fn takes_apart(&self, bytes: u64) -> bool {
        bytes >= self.status.options.group_bytes.max(1) && self.status.are_wanted() && !self.is_disk_low()
    }

    /// Tells the housekeeper that bodies have died.
    pub(crate) fn note_replaced(&self) {
        self.status.notify();
    }

    /// The size at which files are sealed.
    pub(super) fn file_bytes(&self) -> u64 {
        self.status.options.file_bytes
    }

    /// As [`Status::open_files`].
    pub(crate) fn open_files(&self) -> impl Iterator<Item = (u64, u64)> + use<> {
        self.status.open_files()
    }
}

/// As [`Writers::transact`].
pub(super) fn transact<T: Send + 'static>(
    writer: &Sender<Order>,
    growth: Growth,
    run: impl FnMut(&Connection) -> Result<T> + Send + 'static,
) -> Result<T> {
    let (answer, answered) = sync_channel(1);
    let task = move |writer: &mut Writer| {
        let _received = answer.send(writer.transact(growth, run));
    };
    writer.send(Order::Task(Box::new(task))).expect(ALIVE);
    answered.recv().expect(ALIVE)
}

//! The thread that makes spare files and seals full ones, so that no commit waits for either.
//!
//! A spare is made in three steps: its row, the file with its space, and a sync of the directory. So a file never exists
//! before its row, and a row never names a body in a file that a power failure could take.

use std::{
    fs::File,
    io,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, sync_channel},
    },
    time::Duration,
};

use rusqlite::Connection;

use super::{
    file::{self, BodyFile},
    holders::{self, Holder, State},
    start::Leftovers,
    status::Status,
    writers::transact,
};
use crate::{
    disk::disk_space::Growth,
    journal,
    threads::{worker::Worker, writer::Order},
};

const LOG_TARGET: &str = "queen_store::sqlite::bodies::spares";

/// How long after a failure the rows of files are written again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A spare that is being made.
pub(super) type Ordered = Receiver<io::Result<BodyFile>>;

/// Whether a spare is of use if the disk does not have all its space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Allocation {
    Required,
    Optional,
}

type SpareJob = Box<dyn FnOnce(&mut SpareThread) + Send>;

/// The handle of the thread.
pub(crate) struct Spares(Worker<SpareJob>);

impl Spares {
    pub(super) fn start(status: Arc<Status>, writer: Sender<Order>, leftovers: Leftovers) -> io::Result<Self> {
        let Leftovers { spare, changes, replayed } = leftovers;
        let spare_thread = SpareThread { status, writer, unused: spare, changes };
        Worker::start("queen-spare", move |jobs| spare_thread.serve(replayed, &jobs)).map(Self)
    }

    pub(crate) fn run(&self, job: impl FnOnce(&mut SpareThread) + Send + 'static) {
        self.0.send(Box::new(job));
    }

    /// Starts to make a spare.
    pub(super) fn order(&self, allocation: Allocation) -> Ordered {
        let (made, ordered) = sync_channel(1);
        // Nobody waits for it during a stop.
        self.run(move |thread| drop(made.send(thread.make(allocation))));
        ordered
    }

    /// Notes that a spare has become the open file.
    pub(super) fn opened(&self, file: &BodyFile) {
        let open = Holder { number: file.number(), state: State::Open, bytes: 0 };
        self.run(move |thread| thread.changes.push(open));
    }

    /// Seals a file at this size. The writer must have been sent all that names it, because from now on it may be freed.
    pub(super) fn seal(&self, number: u64, bytes: u64) {
        self.run(move |thread| thread.seal(number, bytes));
    }

    /// Drops `done` once the rows of all files that were sealed are written, or that has failed.
    pub(super) fn flush(&self, done: SyncSender<()>) {
        self.run(move |thread| {
            if let Some(number) = thread.unused.take_if(|_| !thread.status.are_wanted()) {
                thread.seal(number, 0);
            }
            thread.write_changes();
            drop(done);
        });
    }
}

/// The state of the thread.
pub(crate) struct SpareThread {
    status: Arc<Status>,
    writer: Sender<Order>,
    /// The number of a spare that has its row, and perhaps an empty file. It is the next to be made.
    unused: Option<u64>,
    /// Rows that are not written yet.
    changes: Vec<Holder>,
}

impl SpareThread {
    fn serve(mut self, replayed: Vec<Holder>, jobs: &Receiver<SpareJob>) {
        for holder in self.changes.iter().filter(|holder| holder.state == State::Sealed) {
            self.trim(holder.number, holder.bytes);
        }
        for Holder { number, bytes, .. } in replayed {
            self.seal_journal(number, bytes);
        }
        loop {
            let job = match jobs.try_recv() {
                Ok(job) => Ok(job),
                Err(_) if self.write_changes() => jobs.recv().map_err(RecvTimeoutError::from),
                Err(_) => jobs.recv_timeout(RETRY_INTERVAL),
            };
            match job {
                Ok(job) => job(&mut self),
                Err(RecvTimeoutError::Timeout) => {}
                // The next start seals what is left.
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
    }

    pub(crate) fn status(&self) -> &Arc<Status> {
        &self.status
    }

    fn seal(&mut self, number: u64, bytes: u64) {
        self.trim(number, bytes);
        self.changes.push(Holder { number, state: State::Sealed, bytes });
    }

    /// Seals a journal file whose frames reach to `end`.
    pub(crate) fn seal_journal(&mut self, number: u64, end: u64) {
        self.trim(number, journal::length::trimmed_bytes(end));
        self.changes.push(Holder { number, state: State::Sealed, bytes: end });
    }

    /// Gives back the unused space of a file that is sealed.
    fn trim(&self, number: u64, bytes: u64) {
        if let Ok(file) = self.status.directory.open_to_write(number) {
            file::trim(&file, bytes);
        }
    }

    pub(crate) fn transact<T: Send + 'static>(
        &self,
        run: impl FnMut(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        transact(&self.writer, Growth::Freeing, run).map_err(io::Error::other)
    }

    /// Makes the row of a spare, and then opens its file. That is created, unless `provide` has given another file its number.
    pub(crate) fn create(&mut self, provide: impl FnOnce(u64)) -> io::Result<(u64, File)> {
        let number = match self.unused {
            Some(number) => number,
            None => {
                self.transact(holders::add)?.ok_or_else(|| io::Error::other("the store's feature for them is off"))?
            }
        };
        self.unused = Some(number);
        provide(number);
        let file = match self.status.directory.create(number) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => self.status.directory.open_to_write(number),
            created => created,
        }?;
        self.unused = None;
        Ok((number, file))
    }

    fn make(&mut self, allocation: Allocation) -> io::Result<BodyFile> {
        let (number, file) = self.create(|_| {})?;
        let file = BodyFile::new(number, file);
        if let Err(error) = file.allocate(self.status.options.file_bytes)
            && allocation == Allocation::Required
        {
            self.unused = Some(number);
            return Err(error);
        }
        // A second sync might succeed without having written the name.
        self.status.directory.sync().inspect_err(|_| self.seal(number, 0)).map(|()| file)
    }

    /// Returns whether all rows are written now.
    fn write_changes(&mut self) -> bool {
        if self.changes.is_empty() {
            return true;
        }
        let changes = self.changes.clone();
        let written = self.transact(move |connection| {
            changes.iter().try_for_each(|holder| {
                holders::update(connection, *holder).and_then(|()| journal::rows::end_file(connection, holder.number))
            })
        });
        match written {
            Ok(()) => {
                self.changes.clear();
                self.status.notify();
            }
            Err(error) => tracing::debug!(
                target: LOG_TARGET,
                "the rows of files of bodies are not written yet: {error}"
            ),
        }
        self.changes.is_empty()
    }
}

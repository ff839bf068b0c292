//! The thread that makes spare files and seals full ones, so that no commit waits for either.
//!
//! A spare is made in three steps: its row, the file with its space, and a sync of the directory. So a file never exists
//! before its row, and a row never names a body in a file that a power failure could take.

use std::{
    io,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, sync_channel},
    },
    time::Duration,
};

use super::{
    file::{self, BodyFile},
    holders::{self, Holder, State},
    start::Leftovers,
    status::Status,
    writers::transact,
};
use crate::{
    disk::disk_space::Growth,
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

enum SpareJob {
    Make(Allocation, SyncSender<io::Result<BodyFile>>),
    Opened(u64),
    Seal(BodyFile),
    /// Answers once the jobs before it are done, by dropping the sender.
    Flush(SyncSender<()>),
}

/// The handle of the thread.
pub(super) struct Spares(Worker<SpareJob>);

impl Spares {
    pub(super) fn start(status: Arc<Status>, writer: Sender<Order>, leftovers: Leftovers) -> io::Result<Self> {
        let spare_thread = SpareThread { status, writer, unused: leftovers.spare, changes: leftovers.changes };
        Worker::start("queen-spare", move |jobs| spare_thread.serve(&jobs)).map(Self)
    }

    /// Starts to make a spare.
    pub(super) fn order(&self, allocation: Allocation) -> Ordered {
        let (made, ordered) = sync_channel(1);
        self.0.send(SpareJob::Make(allocation, made));
        ordered
    }

    /// Notes that a spare has become the open file.
    pub(super) fn opened(&self, file: &BodyFile) {
        self.0.send(SpareJob::Opened(file.number()));
    }

    /// Seals a file. The writer must have been sent all that names it, because from now on it may be freed.
    pub(super) fn seal(&self, file: BodyFile) {
        self.0.send(SpareJob::Seal(file));
    }

    /// Drops `done` once the rows of all files that were sealed are written, or that has failed.
    pub(super) fn flush(&self, done: SyncSender<()>) {
        self.0.send(SpareJob::Flush(done));
    }
}

/// The state of the thread.
struct SpareThread {
    status: Arc<Status>,
    writer: Sender<Order>,
    /// The number of a spare that has its row, and perhaps an empty file. It is the next to be made.
    unused: Option<u64>,
    /// Rows that are not written yet.
    changes: Vec<Holder>,
}

impl SpareThread {
    fn serve(mut self, jobs: &Receiver<SpareJob>) {
        self.trim_leftovers();
        loop {
            let job = match jobs.try_recv() {
                Ok(job) => Ok(job),
                Err(_) if self.write_changes() => jobs.recv().map_err(RecvTimeoutError::from),
                Err(_) => jobs.recv_timeout(RETRY_INTERVAL),
            };
            match job {
                Ok(job) => self.run(job),
                Err(RecvTimeoutError::Timeout) => {}
                // The next start seals what is left.
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
    }

    fn run(&mut self, job: SpareJob) {
        match job {
            SpareJob::Make(allocation, made) => {
                // Nobody waits for it during a stop.
                let _received = made.send(self.make(allocation));
            }
            SpareJob::Opened(number) => self.changes.push(Holder { number, state: State::Open, bytes: 0 }),
            SpareJob::Seal(file) => self.changes.push(file.seal()),
            SpareJob::Flush(done) => {
                if let Some(number) = self.unused.take_if(|_| !self.status.are_wanted()) {
                    self.changes.push(Holder { number, state: State::Sealed, bytes: 0 });
                }
                self.write_changes();
                drop(done);
            }
        }
    }

    /// Gives back the unused space of the files that were open when the broker stopped.
    fn trim_leftovers(&self) {
        for holder in self.changes.iter().filter(|holder| holder.state == State::Sealed) {
            if let Ok(file) = self.status.directory.open_to_write(holder.number) {
                file::trim(&file, holder.bytes);
            }
        }
    }

    fn make(&mut self, allocation: Allocation) -> io::Result<BodyFile> {
        let number = match self.unused {
            Some(number) => number,
            None => transact(&self.writer, Growth::Freeing, holders::add)
                .map_err(io::Error::other)?
                .ok_or_else(|| io::Error::other("the store's feature for them is off"))?,
        };
        self.unused = Some(number);
        let directory = &self.status.directory;
        let file = match directory.create(number) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => directory.open_to_write(number),
            created => created,
        };
        let file = BodyFile::new(number, file?);
        match file.allocate(self.status.options.file_bytes) {
            Err(error) if allocation == Allocation::Required => return Err(error),
            _ => {}
        }
        self.unused = None;
        match directory.sync() {
            Ok(()) => Ok(file),
            Err(error) => {
                // A second sync might succeed without having written the name.
                self.changes.push(file.seal());
                Err(error)
            }
        }
    }

    /// Returns whether all rows are written now.
    fn write_changes(&mut self) -> bool {
        if self.changes.is_empty() {
            return true;
        }
        let changes = self.changes.clone();
        let written = transact(&self.writer, Growth::Freeing, move |connection| {
            changes.iter().try_for_each(|holder| holders::update(connection, *holder))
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

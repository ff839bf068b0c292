//! The threads of the embedded store, and which of them gets a job.
//!
//! ```text
//! batches ──► the journal ──► a file ──┐
//! small writes ─────────────────────► queen-write ──► queen-wal (checkpoints), queen-sync (cached commits)
//! large writes ──► queen-files ─────►      ▲
//!                       └──► queen-spare ──┘ (makes and seals files)
//! loads and reads ──► the reading threads
//! maintenance ──► queen-maintain ──► queen-files, queen-write, queen-free (frees removed files)
//! ```

mod backlog;
mod caching;
pub(crate) mod checkpoint;
pub(crate) mod maintainer;
pub(crate) mod readers;
pub(crate) mod steps;
pub(crate) mod worker;
pub(crate) mod write;
pub(crate) mod writer;

use std::{cell::RefCell, path::Path, sync::Arc, task::Context};

use futures_channel::mpsc::{UnboundedSender, unbounded};
use queen_contracts::{Control, Features, store::Declaration};
use queen_model::{
    encryption::KeyRing,
    kafka::{epochs::Restart, transactions::TransactionJob},
    store::{Admin, Work},
};
use queen_storage::{job::Job, outcomes::Outcomes, tier::reader::Reader};

use self::{
    maintainer::Maintainer,
    readers::Readers,
    worker::Worker,
    writer::{Order, Writer},
};
use crate::{
    bodies::{
        appender::Appender, directory::Directory, housekeeper::Housekeeper, open_files::OpenFiles,
        options::FileOptions, start, status::Status, writers::Writers,
    },
    clock::Clock,
    disk::copy_on_write,
    error::SqliteError,
    file::Sqlite,
    journal::{Journal, JournalInit, unapplied::Fence},
    queries::control,
};

/// The handles of the threads. Dropping them waits until all jobs that were started are done. Each thread comes before
/// those that it sends to, and the writer closes the file last.
pub struct Threads {
    maintenance: UnboundedSender<(u64, Job)>,
    readers: Readers,
    journal: RefCell<Journal>,
    _writer: Worker<Order>,
    last_restart: Restart,
}

impl Threads {
    /// Opens the file as [`Sqlite::open_with`] does, checks that the files of bodies belong to it, and starts the
    /// store's threads on it.
    ///
    /// # Errors
    /// See [`SqliteError`].
    pub fn open(
        dir: &Path,
        features: Features,
        options: FileOptions,
        keys: KeyRing,
        tier: &Arc<Reader>,
        outcomes: Arc<Outcomes>,
    ) -> Result<(Self, Maintainer, Vec<Declaration>, Control), SqliteError> {
        start::check_database_exists(&Directory::of(dir))?;
        copy_on_write::turn_off(dir);
        copy_on_write::guard_index(dir, true);
        let (file, declarations) = Sqlite::open_with(dir, features)?;
        let path = file.path.clone();
        let control = control::load(&file.connection).map_err(|source| SqliteError::of(&path, source))?;
        let directory = Directory::of(path.parent().expect("the file is in the data directory"));
        let leftovers = start::check(&file, &directory, options.accepts_loss)?;
        let (clock, open_files) = (Arc::new(Clock::new()), Arc::new(OpenFiles::new(directory.clone())));
        let status = Arc::new(Status::new(directory, options, Arc::clone(&outcomes)));
        let journal = JournalInit::new(&file.connection).map_err(|source| SqliteError::of(&path, source))?;
        let (files, unapplied) = (Arc::clone(&status), Arc::clone(&journal.unapplied));
        let writer = Writer::new(file, keys.clone(), Arc::clone(&clock), Arc::clone(&outcomes), files, unapplied)?;
        let last_restart = writer.last_restart();
        let writer = Worker::start("queen-write", move |orders| writer.serve(&orders))?;
        let fence = Fence { unapplied: Arc::clone(&journal.unapplied), writer: writer.sender().clone() };
        let (readers, reading) = Readers::start(&path, &open_files, tier, &outcomes, &clock, &keys, &fence)?;
        let appender = Appender::start(&status, writer.sender(), leftovers, &keys)?;
        let writers = Writers::new(&appender, fence.clone());
        let journal = journal.start(&path, fence, appender, &keys, clock, Arc::clone(&outcomes))?.into();
        let housekeeper = Housekeeper::open(&path, writers.clone(), open_files, Arc::clone(&outcomes))?;
        let (maintenance, jobs) = unbounded();
        let maintainer = Maintainer { jobs, reading, housekeeper, writers, outcomes };
        Ok((Self { maintenance, readers, journal, _writer: writer, last_restart }, maintainer, declarations, control))
    }

    /// Sends a job to the thread for its kind.
    pub fn start_job(&self, number: u64, job: Job) {
        match &job {
            // These are short, and must not wait behind a long list.
            Job::Log(Work::Load(_)) => self.readers.load(number, job),
            Job::Read(read) if readers::is_short(read) => self.readers.load(number, job),
            Job::Read(_) => self.readers.read(number, job),
            Job::Log(Work::Admin(Admin::KafkaTransactions(asked))) => match **asked {
                TransactionJob::Read(_) | TransactionJob::Unfinished => self.readers.load(number, job),
                TransactionJob::List(..) => self.readers.read(number, job),
                TransactionJob::Write(_) | TransactionJob::EndOffsets(_) => self.write(number, job),
            },
            Job::Log(_) | Job::Write(_) => self.write(number, job),
            Job::Maintenance(_) | Job::Space(_) => drop(self.maintenance.unbounded_send((number, job))),
        }
    }

    fn write(&self, number: u64, job: Job) {
        self.journal.borrow_mut().start(number, job);
    }

    /// Lets the writes go on that this thread has to see to. Their outcomes may be there afterwards.
    pub fn poll(&self, cx: &mut Context<'_>) {
        self.journal.borrow_mut().poll(cx);
    }

    /// From this size on, one batch is prepared while the one before is written.
    pub fn large_from_bytes(&self) -> u64 {
        self.journal.borrow().appender().options().group_bytes
    }

    /// The last stop that was not clean.
    pub fn last_restart(&self) -> Restart {
        self.last_restart
    }
}

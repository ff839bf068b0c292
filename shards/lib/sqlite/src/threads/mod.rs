//! The threads of the embedded store, and which of them gets a job.
//!
//! ```text
//! small writes ─────────────────────► queen-write ──► queen-wal (checkpoints), queen-sync (cached commits)
//! large writes ──► queen-files ─────►      ▲
//!                       └──► queen-spare ──┘ (makes and seals files)
//! loads, lists and counts ──► the reading threads
//! queen-space, queen-rewrite, queen-tier ──► queen-files, queen-write
//! ```

mod caching;
pub(crate) mod checkpoint;
pub(crate) mod readers;
mod spin;
pub(crate) mod worker;
pub(crate) mod write;
pub(crate) mod writer;

use std::{path::Path, sync::Arc};

use queen_contracts::{Control, ControlAsk, Features, store::Declaration};
use queen_model::{
    encryption::KeyRing,
    health::Health,
    kafka::{epochs::Restart, groups::GroupJob, transactions::TransactionJob},
    store::{Admin, Work},
};
use queen_storage::{
    bodies::rewriter::Rewriter,
    job::Job,
    outcomes::Outcomes,
    tier::{TierConfig, mover::MoverThread, reader::Reader},
};

use self::{
    readers::Readers,
    worker::Worker,
    write::Write,
    writer::{Order, Writer},
};
use crate::{
    bodies::{
        appender::Appender,
        cold::ColdReader,
        directory::Directory,
        housekeeper::{Housekeeper, Signal},
        open_files::OpenFiles,
        options::FileOptions,
        reader::BodyReader,
        site::SqliteSite,
        start,
        status::Status,
        writers::Writers,
    },
    clock::Clock,
    disk::copy_on_write,
    error::SqliteError,
    file::Sqlite,
    tier::SqliteIndex,
};

/// The handles of the threads. Dropping them waits until all jobs that were started are done. Each thread comes before
/// those that it sends to, and the writer closes the file last.
#[derive(Debug)]
pub struct Threads {
    _mover: Option<MoverThread>,
    rewriter: Rewriter,
    _housekeeper: Housekeeper,
    readers: Readers,
    appender: Appender,
    writer: Worker<Order>,
    outcomes: Arc<Outcomes>,
    tier: Arc<Reader>,
    last_restart: Restart,
}

impl Threads {
    /// Opens the file as [`Sqlite::open_with`] does, and starts the store's threads on it.
    ///
    /// # Errors
    /// See [`SqliteError`].
    pub fn open(
        dir: &Path,
        features: Features,
        files: FileOptions,
        keys: KeyRing,
        tier: Option<TierConfig>,
    ) -> Result<(Self, Vec<Declaration>, Control), SqliteError> {
        start::check_database_exists(&Directory::of(dir))?;
        copy_on_write::turn_off(dir);
        copy_on_write::guard_index(dir, true);
        let (file, declarations) = Sqlite::open_with(dir, features)?;
        let control = file.control()?;
        Ok((Self::start(Sqlite { keys, ..file }, files, tier)?, declarations, control))
    }

    /// Checks that the files of bodies belong to the open database, and starts the threads.
    ///
    /// # Errors
    /// If they do not, if the database cannot be opened again, or if a thread cannot be started.
    fn start(file: Sqlite, options: FileOptions, config: Option<TierConfig>) -> Result<Self, SqliteError> {
        let (path, keys) = (file.path.clone(), file.keys.clone());
        let directory = Directory::of(path.parent().expect("the file is in the data directory"));
        let leftovers = start::check(&file, &directory, options.accepts_loss)?;
        let (outcomes, clock) = (Arc::new(Outcomes::new(Health::Connected)), Arc::new(Clock::new()));
        let (signal, open_files) = (Signal::default(), Arc::new(OpenFiles::new(directory.clone())));
        let status = Arc::new(Status::new(directory, options, signal.clone()));
        let writer = Writer::new(file, Arc::clone(&clock), Arc::clone(&outcomes), Arc::clone(&status))?;
        let last_restart = writer.last_restart();
        let writer = Worker::start("queen-write", move |orders| writer.serve(&orders))?;
        let tier = Arc::new(Reader::new(config.as_ref()));
        let readers = Readers::start(&path, &open_files, &tier, &outcomes, &clock, &keys)?;
        let appender = Appender::start(&status, writer.sender(), leftovers, &keys)?;
        let writers = Writers::new(&status, &appender, writer.sender());
        let open_site = || {
            let reader = BodyReader::with_bucket(Arc::clone(&open_files), ColdReader::waiting(&tier));
            SqliteSite::open(&path, reader, writers.clone(), Arc::clone(&clock))
        };
        let start_mover = |config| -> Result<_, SqliteError> {
            let index = SqliteIndex::open(&path, open_site()?, writers.clone(), Arc::clone(&clock))?;
            Ok(MoverThread::start(config, Arc::clone(&tier), move || index)?)
        };
        let (site, mover) = (open_site()?, config.map(start_mover).transpose()?);
        let housekeeper = Housekeeper::start(&path, writers, signal, open_files, Arc::clone(&outcomes))?;
        let rewriter = Rewriter::start(site, keys, false, Arc::clone(&outcomes))?;
        Ok(Self {
            _mover: mover,
            rewriter,
            _housekeeper: housekeeper,
            readers,
            appender,
            writer,
            outcomes,
            tier,
            last_restart,
        })
    }

    /// The reader of bodies in the bucket, which has the figures of tiering too.
    pub fn tier(&self) -> &Reader {
        &self.tier
    }

    /// Sends a job to the thread for its kind.
    pub fn start_job(&self, number: u64, job: Job) {
        self.rewriter.note(&job);
        match &job {
            Job::Log(Work::Convert(_)) => unreachable!("it needs no database"),
            Job::Log(Work::Load(_)) | Job::Declarations | Job::Control(ControlAsk::Load) => {
                self.readers.load(number, job);
            }
            Job::Log(Work::Read(_)) | Job::Usage { .. } | Job::Survey(_) | Job::Queues { .. } => {
                self.readers.read(number, job)
            }
            Job::Log(Work::Admin(Admin::KafkaTransactions(asked))) => match **asked {
                TransactionJob::Read(_) | TransactionJob::Unfinished => self.readers.load(number, job),
                TransactionJob::List(..) => self.readers.read(number, job),
                TransactionJob::Write(_) | TransactionJob::EndOffsets(_) => self.write(number, job),
            },
            Job::Log(Work::Admin(Admin::KafkaGroups(asked))) if matches!(**asked, GroupJob::Committed(..)) => {
                self.readers.read(number, job);
            }
            Job::Encryption(asked) if asked.is_read() => self.readers.load(number, job),
            Job::Log(Work::Commit(_) | Work::Bundles(_) | Work::Create(_) | Work::Admin(_))
            | Job::Declare(_)
            | Job::Amend(_)
            | Job::Remove(_)
            | Job::Control(_)
            | Job::Encryption(_)
            | Job::AddUsage(_) => self.write(number, job),
        }
    }

    fn write(&self, number: u64, job: Job) {
        if let Some(small) = self.appender.offer(Write::new(number, job)) {
            self.writer.send(Order::Write(small));
        }
    }

    /// From this size on, a batch passes the files' thread on its way to the writer.
    pub fn large_from_bytes(&self) -> u64 {
        self.appender.options().group_bytes
    }

    /// The last stop that was not clean.
    pub fn last_restart(&self) -> Restart {
        self.last_restart
    }

    /// The outcomes of all jobs.
    pub fn outcomes(&self) -> &Arc<Outcomes> {
        &self.outcomes
    }
}

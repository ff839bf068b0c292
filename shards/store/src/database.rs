//! The one way into the database: jobs go in, outcomes come out.
//!
//! There are two databases: SQLite on threads of its own, and PostgreSQL on the executor of the store role. The role
//! opens one at boot and [starts](DatabaseInit::start) it on its executor. The log's work, [queries](Database::query) and
//! [maintenance](crate::maintenance) all pass [`Database::start`].

use std::{
    cell::RefCell,
    fmt,
    future::Future,
    path::Path,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
};

use futures_channel::mpsc::{UnboundedReceiver, unbounded};
use futures_util::{StreamExt, TryFutureExt};
use queen_contracts::{
    Control, Features,
    queries::{Output, Query},
    store::{Declaration, DiskUsage, StoreFault},
    tier::TierFigures,
};
use queen_coop as coop;
use queen_model::{
    encryption::KeyRing,
    health::Health,
    kafka::{convert::Conversion, epochs::Restart},
    store::{Done, StoreFailure, Work},
};
use queen_postgres::{Postgres, PostgresConfig, PostgresInit};
use queen_runtime as rt;
use queen_sqlite::{DATABASE_FILE, FileOptions, Sqlite, Threads};
use queen_storage::{
    job::{Job, Outcome},
    outcomes,
    outcomes::{Outcomes, Reply},
    tier::{TierConfig, reader::Reader},
};

use crate::{
    StoreError,
    maintenance::{Maintenance, compaction, thread::MaintenanceThread},
    times::{JobTimes, Times},
};

/// Which database to use, and how to connect to it.
#[derive(Clone, Debug)]
pub enum DatabaseConfig {
    /// SQLite, with its files in the data directory.
    Sqlite,
    /// A PostgreSQL server.
    Postgres(Box<PostgresConfig>),
}

/// What a database is opened with.
#[derive(Clone, Debug)]
pub struct DatabaseOptions {
    /// The features that a new one gets.
    pub features: Features,
    /// How SQLite keeps bodies in files.
    pub files: FileOptions,
    /// The encryption keys.
    pub keys: KeyRing,
    /// The bucket.
    pub tier: Option<TierConfig>,
}

impl Default for DatabaseOptions {
    fn default() -> Self {
        Self { features: Features::NONE, files: FileOptions::DEFAULT, keys: KeyRing::default(), tier: None }
    }
}

/// An open database that can be moved to the executor that will run it.
pub struct DatabaseInit {
    parts: Parts<Box<PostgresInit>>,
    requests: UnboundedReceiver<(Job, Reply)>,
}

struct Parts<P> {
    /// Comes first, because SQLite cannot close before that thread has ended.
    maintenance: MaintenanceThread,
    kind: Kind<P>,
    outcomes: Arc<Outcomes>,
    tier: Arc<Reader>,
    times: RefCell<JobTimes>,
}

enum Kind<P> {
    Sqlite(Box<Threads>),
    Postgres(P),
}

impl fmt::Debug for DatabaseInit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DatabaseInit").field("health", &self.parts.outcomes.health()).finish_non_exhaustive()
    }
}

/// An open database and what it contained at boot.
#[derive(Debug)]
pub struct OpenDatabase {
    /// The database.
    pub init: DatabaseInit,
    /// The declarations; `None` if the database is unavailable. They are loaded later then.
    pub declarations: Option<Vec<Declaration>>,
    /// The switches and grants; `None` if the database is unavailable. They are loaded later then.
    pub control: Option<Control>,
}

impl DatabaseInit {
    /// Opens or creates a database; `dir` is the data directory. This blocks on the disk and the network, for up to 10 s if
    /// PostgreSQL does not answer. Call it from a thread that is not pinned to a core, since the threads that it starts
    /// inherit that.
    ///
    /// # Errors
    /// See [`StoreError`]. An unreachable PostgreSQL is not an error: the broker keeps trying.
    pub fn open(config: &DatabaseConfig, dir: &Path, options: DatabaseOptions) -> Result<OpenDatabase, StoreError> {
        let DatabaseOptions { features, files, keys, tier: bucket } = options;
        let (outcomes, tier) = (Arc::new(Outcomes::new(Health::Connected)), Arc::new(Reader::new(bucket.as_ref())));
        let maintenance = Maintenance {
            keys: keys.clone(),
            is_shared: matches!(config, DatabaseConfig::Postgres(_)),
            outcomes: Arc::clone(&outcomes),
            tier: bucket.map(|bucket| (bucket, Arc::clone(&tier))),
        };
        let (to_role, requests) = unbounded();
        let (kind, data, maintenance) = match config {
            DatabaseConfig::Sqlite => {
                let (threads, maintainer, declarations, control) =
                    Threads::open(dir, features, files, keys, &tier, Arc::clone(&outcomes))?;
                let thread = MaintenanceThread::start(maintenance, to_role, || maintainer.serve());
                (Kind::Sqlite(Box::new(threads)), Some((declarations, control)), thread)
            }
            DatabaseConfig::Postgres(config) => {
                let mut in_file = if dir.join(DATABASE_FILE).exists() { Sqlite::open(dir)?.1 } else { Vec::new() };
                // Only nodes without a shared store need tombstones.
                in_file.retain(|declared| declared.options_json.is_some());
                let (init, maintainer, data) =
                    PostgresInit::open(config, in_file, features, keys, Arc::clone(&tier), Arc::clone(&outcomes))?;
                let thread = MaintenanceThread::start(maintenance, to_role, || maintainer.serve());
                (Kind::Postgres(Box::new(init)), data, thread)
            }
        };
        let (parts, (declarations, control)) =
            (Parts { maintenance: maintenance?, kind, outcomes, tier, times: RefCell::default() }, data.unzip());
        Ok(OpenDatabase { init: Self { parts, requests }, declarations, control })
    }

    /// Starts the database on this executor.
    #[must_use]
    pub fn start(self) -> Database {
        let Self { parts: Parts { maintenance, kind, outcomes, tier, times }, mut requests } = self;
        let kind = match kind {
            Kind::Sqlite(threads) => Kind::Sqlite(threads),
            Kind::Postgres(init) => Kind::Postgres(Postgres::start(*init)),
        };
        let database = Database(Rc::new(Parts { maintenance, kind, outcomes, tier, times }));
        let weak = Rc::downgrade(&database.0);
        rt::spawn_local(async move {
            while let Some(((job, reply), parts)) = requests.next().await.zip(weak.upgrade()) {
                let number = parts.outcomes.expect(reply);
                Database(parts).start(number, job);
            }
        })
        .detach();
        database
    }
}

/// A running database. Dropping the last handle of SQLite finishes all jobs, closes the file and waits for that. With
/// PostgreSQL, jobs go on until they are done or the executor ends.
#[derive(Clone)]
pub struct Database(Rc<Parts<Postgres>>);

impl Database {
    /// The maximum number of batches in commit at a time.
    #[must_use]
    pub fn commits_in_parallel(&self) -> usize {
        self.postgres().map_or(1, Postgres::commits_in_parallel)
    }

    /// The size in bytes from which batches take a way of their own, on which one is written while the one before commits.
    /// Small ones overtake them. `None` if all batches take the same way.
    #[must_use]
    pub fn large_commit_bytes(&self) -> Option<usize> {
        match &self.0.kind {
            Kind::Sqlite(threads) => usize::try_from(threads.large_from_bytes()).ok(),
            Kind::Postgres(_) => None,
        }
    }

    /// Whether other brokers may write to it.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.postgres().is_some()
    }

    /// Starts a job without blocking. [`poll_done`](Self::poll_done) returns its outcome under this number. The caller must
    /// limit the number of jobs.
    pub fn start(&self, number: u64, job: Job) {
        if compaction::may_bring_work(&job) {
            self.outcomes().wakeups.compaction.notify_one();
        }
        // Other tasks use the database too.
        coop::unpaused(|| match (job, &self.0.kind) {
            (Job::Log(Work::Convert(conversion)), _) => self.convert(number, conversion),
            (job, Kind::Sqlite(threads)) => threads.start_job(number, job),
            (job, Kind::Postgres(postgres)) => postgres.start_job(number, job),
        });
    }

    /// Starts work of the log, and measures its time.
    pub(crate) fn start_work(&self, number: u64, work: Work) {
        self.0.times.borrow_mut().start(number, &work);
        self.start(number, Job::Log(work));
    }

    /// What `of` takes of the times of the log's commits, and of those of its reads.
    pub(crate) fn times<T>(&self, of: fn(&Times) -> T) -> [T; 2] {
        self.0.times.borrow().read(of)
    }

    /// Starts a query at once, and returns a future of its output. Dropping that does not stop it.
    pub fn query<Q: Query<Class: Into<Job>>>(
        &self,
        query: Q,
    ) -> impl Future<Output = Result<Q::Output, StoreFailure>> + use<Q> {
        self.run(Q::Class::from(query).into()).map_ok(Output::take::<Q>)
    }

    /// The same for a query whose type only its caller knows.
    pub(crate) fn run(&self, job: Job) -> impl Future<Output = Result<Output, StoreFailure>> + use<> {
        let (reply, result) = outcomes::reply();
        self.start(self.outcomes().expect(reply), job);
        result
    }

    /// See [`Outcomes::step_rows`].
    pub(crate) fn set_step_rows(&self, rows: u32) {
        self.outcomes().set_step_rows(rows);
    }

    /// Ends a job without starting it.
    pub(crate) fn fail(&self, job: u64, failure: StoreFailure) {
        self.outcomes().deliver([(job, Err(failure))]);
    }

    /// How often another server has taken over since the start. It may lack commits that were read from the one before.
    #[must_use]
    pub fn failovers(&self) -> u64 {
        self.postgres().map_or(0, Postgres::failovers)
    }

    /// What checks of the server have shown since the start.
    pub(crate) fn observed(&self) -> queen_postgres::Observed {
        self.postgres().map(Postgres::observed).unwrap_or_default()
    }

    /// The last event in which [cached](queen_model::store::Batch::may_be_cached) commits may have been lost. It is known here
    /// before any outcome from after it.
    #[must_use]
    pub fn last_restart(&self) -> Restart {
        match &self.0.kind {
            Kind::Sqlite(threads) => threads.last_restart(),
            Kind::Postgres(postgres) => postgres.last_restart(),
        }
    }

    fn convert(&self, job: u64, conversion: Conversion) {
        let outcomes = Arc::clone(self.outcomes());
        rt::spawn_local(async move {
            let segments =
                if conversion.is_quick() { conversion.run() } else { rt::offload(move || conversion.run()).await };
            outcomes.deliver([(job, Ok(Output::of::<Work>(Done::Converted(segments))))]);
        })
        .detach();
    }

    fn postgres(&self) -> Option<&Postgres> {
        if let Kind::Postgres(postgres) = &self.0.kind { Some(postgres) } else { None }
    }

    fn outcomes(&self) -> &Arc<Outcomes> {
        &self.0.outcomes
    }

    /// All finished outcomes, at least one. It wakes `cx` when there are more, and when the
    /// [health](Self::health) changes, so check the health too after each wake-up. SQLite's commits only go on while this is
    /// called.
    pub fn poll_done(&self, cx: &mut Context<'_>) -> Poll<Vec<Outcome>> {
        if let Kind::Sqlite(threads) = &self.0.kind {
            self.outcomes().forget_waker();
            coop::unpaused(|| threads.poll(cx));
        }
        let done = self.outcomes().poll(cx);
        if let Poll::Ready(outcomes) = &done {
            self.0.times.borrow_mut().end(outcomes);
        }
        done
    }

    /// What this broker's compaction has done.
    #[must_use]
    pub fn compaction(&self) -> queen_model::compaction::Figures {
        self.outcomes().compaction()
    }

    /// The state of tiering, if this broker has a bucket.
    #[must_use]
    pub fn tier(&self) -> Option<TierFigures> {
        self.0.tier.figures()
    }

    /// Errors since the last call.
    #[must_use]
    pub fn take_faults(&self) -> Vec<StoreFault> {
        self.outcomes().take_faults()
    }

    /// The space on the disk, if it has changed since the last call. Only SQLite tells.
    #[must_use]
    pub fn take_disk_usage(&self) -> Option<DiskUsage> {
        self.outcomes().take_disk_usage()
    }

    /// Whether commits wait for a synchronous standby. Only PostgreSQL tells.
    pub(crate) fn is_replicated(&self) -> Option<bool> {
        self.outcomes().is_replicated()
    }

    /// The state of the database, by the last attempt to use it.
    #[must_use]
    pub fn health(&self) -> Health {
        self.outcomes().health()
    }
}

//! The interface to the database: jobs go in, outcomes come out.
//!
//! There are two databases: SQLite on threads of its own, and PostgreSQL on the executor of the store role. The role
//! opens one at boot, [starts](DatabaseInit::start) it on its executor, sends it numbered [jobs](Job) and collects the
//! outcomes. The databases know nothing about the meaning of rows. [`queen_model::store`] specifies what they must do.

use std::{
    fmt,
    path::Path,
    sync::Arc,
    task::{Context, Poll},
};

use queen_contracts::{
    Control, Features,
    store::{Declaration, DiskUsage, StoreFault},
    tier::TierFigures,
};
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
    job::{Job, JobOutput, Outcome},
    outcomes::Outcomes,
    tier::TierConfig,
};

use crate::StoreError;

/// Which database to use, and how to connect to it.
#[derive(Clone, Debug)]
pub enum DatabaseConfig {
    /// SQLite, with its files in the data directory.
    Sqlite,
    /// A PostgreSQL server.
    Postgres(Box<PostgresConfig>),
}

/// An open database that can be moved to the executor that will run it.
#[derive(Debug)]
pub struct DatabaseInit(InitKind);

#[derive(Debug)]
enum InitKind {
    Sqlite(Box<Threads>),
    Postgres(Box<PostgresInit>),
}

/// An open database and what it contained at boot.
#[derive(Debug)]
pub struct OpenDatabase {
    /// The database.
    pub init: DatabaseInit,
    /// The declarations; `None` if the database is unavailable. [`Job::Declarations`] then loads them later.
    pub declarations: Option<Vec<Declaration>>,
    /// The switches and grants; `None` if the database is unavailable. [`Job::Control`] then loads them later.
    pub control: Option<Control>,
}

impl DatabaseInit {
    /// Opens a database as [`open_with`](Self::open_with) does. A new one gets no features.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub fn open(config: &DatabaseConfig, dir: &Path) -> Result<OpenDatabase, StoreError> {
        Self::open_with(config, dir, Features::NONE)
    }

    /// Opens a database as [`open_with_files`](Self::open_with_files) does, with the default options.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub fn open_with(config: &DatabaseConfig, dir: &Path, features: Features) -> Result<OpenDatabase, StoreError> {
        Self::open_with_files(config, dir, features, FileOptions::DEFAULT)
    }

    /// Opens a database as [`open_with_keys`](Self::open_with_keys) does, without a key or a bucket.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub fn open_with_files(
        config: &DatabaseConfig,
        dir: &Path,
        features: Features,
        files: FileOptions,
    ) -> Result<OpenDatabase, StoreError> {
        Self::open_with_keys(config, dir, features, files, KeyRing::default(), None)
    }

    /// Opens a database, or creates it with `features`; `dir` is the data directory. This blocks on the disk and the
    /// network, for up to 10 s if PostgreSQL does not answer. Call it from a thread that is not pinned to a core, since
    /// the threads that it starts inherit that.
    ///
    /// # Errors
    /// See [`StoreError`]. An unreachable PostgreSQL is not an error: the broker keeps trying.
    pub fn open_with_keys(
        config: &DatabaseConfig,
        dir: &Path,
        features: Features,
        files: FileOptions,
        keys: KeyRing,
        tier: Option<TierConfig>,
    ) -> Result<OpenDatabase, StoreError> {
        match config {
            DatabaseConfig::Sqlite => {
                let (threads, declarations, control) = Threads::open(dir, features, files, keys, tier)?;
                let init = Self(InitKind::Sqlite(Box::new(threads)));
                Ok(OpenDatabase { init, declarations: Some(declarations), control: Some(control) })
            }
            DatabaseConfig::Postgres(config) => {
                let mut in_file = if dir.join(DATABASE_FILE).exists() { Sqlite::open(dir)?.1 } else { Vec::new() };
                // Only nodes without a shared store need tombstones.
                in_file.retain(|declared| declared.options_json.is_some());
                let (init, data) = PostgresInit::open(config, in_file, features, keys, tier)?;
                let (declarations, control) = data.unzip();
                Ok(OpenDatabase { init: Self(InitKind::Postgres(Box::new(init))), declarations, control })
            }
        }
    }

    /// Starts the database on this executor.
    #[must_use]
    pub fn start(self) -> Database {
        match self.0 {
            InitKind::Sqlite(threads) => Database(Kind::Sqlite(threads)),
            InitKind::Postgres(init) => Database(Kind::Postgres(Postgres::start(*init))),
        }
    }
}

/// A running database. Dropping SQLite finishes all jobs, closes the file and waits for that. With PostgreSQL, jobs go
/// on until they are done or the executor ends.
pub struct Database(Kind);

enum Kind {
    Sqlite(Box<Threads>),
    Postgres(Postgres),
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database").finish_non_exhaustive()
    }
}

impl Database {
    /// The maximum number of batches in commit at a time.
    #[must_use]
    pub fn commits_in_parallel(&self) -> usize {
        match &self.0 {
            Kind::Sqlite(_) => 1,
            Kind::Postgres(postgres) => postgres.commits_in_parallel(),
        }
    }

    /// The size in bytes from which batches take a way of their own, on which one is written while the one before commits.
    /// Small ones overtake them. `None` if all batches take the same way.
    #[must_use]
    pub fn large_commit_bytes(&self) -> Option<usize> {
        match &self.0 {
            Kind::Sqlite(threads) => usize::try_from(threads.large_from_bytes()).ok(),
            Kind::Postgres(_) => None,
        }
    }

    /// Whether other brokers may write to it.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        match &self.0 {
            Kind::Sqlite(_) => false,
            Kind::Postgres(_) => true,
        }
    }

    /// Starts a job without blocking. [`poll_done`](Self::poll_done) returns its outcome under the number `job`. The
    /// caller must limit the number of jobs.
    pub fn start(&self, job: u64, work: Job) {
        match (work, &self.0) {
            (Job::Log(Work::Convert(conversion)), _) => self.convert(job, conversion),
            (work, Kind::Sqlite(threads)) => threads.start_job(job, work),
            (work, Kind::Postgres(postgres)) => postgres.start_job(job, work),
        }
    }

    /// Ends a job without starting it.
    pub(crate) fn fail(&self, job: u64, failure: StoreFailure) {
        self.outcomes().deliver([(job, Err(failure))]);
    }

    /// Starts a job that ends when the synchronous standby, if there is one, has all commits that can be read now.
    pub fn await_standby(&self, job: u64) {
        match &self.0 {
            Kind::Sqlite(threads) => threads.outcomes().deliver([(job, Ok(JobOutput::Replicated))]),
            Kind::Postgres(postgres) => postgres.await_standby(job),
        }
    }

    /// How often another server has taken over since the start. It may lack commits that were read from the one before.
    #[must_use]
    pub fn failovers(&self) -> u64 {
        match &self.0 {
            Kind::Sqlite(_) => 0,
            Kind::Postgres(postgres) => postgres.failovers(),
        }
    }

    /// What checks of the server have shown since the start.
    pub(crate) fn observed(&self) -> queen_postgres::Observed {
        match &self.0 {
            Kind::Sqlite(_) => Default::default(),
            Kind::Postgres(postgres) => postgres.observed(),
        }
    }

    /// The last event in which [cached](queen_model::store::Batch::may_be_cached) commits may have been lost. It is known here
    /// before any outcome from after it.
    #[must_use]
    pub fn last_restart(&self) -> Restart {
        match &self.0 {
            Kind::Sqlite(threads) => threads.last_restart(),
            Kind::Postgres(postgres) => postgres.last_restart(),
        }
    }

    fn convert(&self, job: u64, conversion: Conversion) {
        let outcomes = Arc::clone(self.outcomes());
        rt::spawn_local(async move {
            let segments =
                if conversion.is_quick() { conversion.run() } else { rt::offload(move || conversion.run()).await };
            outcomes.deliver([(job, Ok(JobOutput::Log(Box::new(Done::Converted(segments)))))]);
        })
        .detach();
    }

    fn outcomes(&self) -> &Arc<Outcomes> {
        match &self.0 {
            Kind::Sqlite(threads) => threads.outcomes(),
            Kind::Postgres(postgres) => postgres.outcomes(),
        }
    }

    /// All finished outcomes, at least one. While pending, it wakes `cx` when there are some and when the
    /// [health](Self::health) changes, so check the health too after each wake-up.
    pub fn poll_done(&self, cx: &mut Context<'_>) -> Poll<Vec<Outcome>> {
        self.outcomes().poll(cx)
    }

    /// What this broker's compaction has done.
    #[must_use]
    pub fn compaction(&self) -> queen_model::compaction::Figures {
        self.outcomes().compaction()
    }

    /// The state of tiering, if this broker has a bucket.
    #[must_use]
    pub fn tier(&self) -> Option<TierFigures> {
        match &self.0 {
            Kind::Sqlite(threads) => threads.tier().figures(),
            Kind::Postgres(postgres) => postgres.tier().figures(),
        }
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

    /// The state of the database, by the last attempt to use it.
    #[must_use]
    pub fn health(&self) -> Health {
        self.outcomes().health()
    }
}

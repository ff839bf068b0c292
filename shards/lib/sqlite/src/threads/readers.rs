//! The threads that read the database. Two load segments, which may mean waiting for the disk. One loads all other rows
//! for the log, so that keys and cursors do not wait behind a consumer of old messages. One reads lists and counts. With a
//! bucket, they pass the jobs that need it on to further threads.
//!
//! They have their own connections and see only committed data, so a long query does not delay a commit. Their jobs end
//! in any order, as on PostgreSQL.

use std::{
    cell::RefCell,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use queen_contracts::queries::{AnyRead, Output, Size};
use queen_model::{
    encryption::KeyRing,
    store::{Admin, Done, Load, Loaded, Work},
    stored::Packer,
};
use queen_storage::{encryption::payloads, job::Job, outcomes::Outcomes, tier};
use rusqlite::Connection;

use super::worker::Worker;
use crate::{
    bodies::{
        cold::{ColdReader, needs_bucket},
        open_files::OpenFiles,
        reader::BodyReader,
        writers::Writers,
    },
    clock::Clock,
    error::SqliteError,
    failure::{failure, maintenance_failure},
    file::STATEMENT_CACHE_SIZE,
    journal::unapplied::Fence,
    queries::{FileReader, admin, at_once, encryption::refusal, load, segments},
};

/// How many jobs may wait for the bucket at a time.
const COLD_THREADS: usize = 8;

/// The handles of the threads. Dropping them waits until all jobs that were started are done.
pub(crate) struct Readers {
    segment_loaders: [Reader; 2],
    loader: Reader,
    reader: Reader,
}

/// The handle of one thread.
pub(super) struct Reader {
    worker: Worker<(u64, Job)>,
    unfinished_jobs: Arc<AtomicUsize>,
}

impl Readers {
    /// Starts the threads on the file at `path`. Returns what the thread of maintenance needs to read as they do, too.
    pub(super) fn start(
        path: &Path,
        open_files: &Arc<OpenFiles>,
        tier: &Arc<tier::reader::Reader>,
        outcomes: &Arc<Outcomes>,
        clock: &Arc<Clock>,
        keys: &KeyRing,
        fence: &Fence,
    ) -> Result<(Self, Reading), SqliteError> {
        let open = |cold, cold_readers| -> Result<_, SqliteError> {
            let bodies = BodyReader::with_bucket(Arc::clone(open_files), cold);
            Ok(Reading {
                cold_readers,
                fence: Some(fence.clone()),
                ..Reading::new(open_query_only(path)?, bodies, keys.clone(), Arc::clone(clock))
            })
        };
        let start = |name: &str, mut reading: Reading| -> Result<_, SqliteError> {
            let (outcomes, unfinished_jobs) = (Arc::clone(outcomes), Arc::<AtomicUsize>::default());
            let counted = Arc::clone(&unfinished_jobs);
            let worker = Worker::start(name, move |jobs| {
                for (number, job) in jobs {
                    let result = reading.run(&job);
                    counted.fetch_sub(1, Ordering::Relaxed);
                    reading.finish(number, job, result, &outcomes);
                }
            })?;
            Ok(Reader { worker, unfinished_jobs })
        };
        let start_cold =
            |number| start(&format!("queen-cold-{number}"), open(ColdReader::waiting(tier), Arc::default())?);
        let cold_threads = if tier.has_bucket() { COLD_THREADS } else { 0 };
        let cold_readers: Arc<[Reader]> = (1..=cold_threads).map(start_cold).collect::<Result<_, _>>()?;
        let open = || open(ColdReader::passing_on(tier), Arc::clone(&cold_readers));
        let segment_loaders = [start("queen-fetch-1", open()?)?, start("queen-fetch-2", open()?)?];
        let (loader, reader) = (start("queen-load", open()?)?, start("queen-read", open()?)?);
        Ok((Self { segment_loaders, loader, reader }, open()?))
    }

    /// Starts a job that clients' requests wait for.
    pub(crate) fn load(&self, number: u64, job: Job) {
        let thread = if matches!(job, Job::Log(Work::Load(Load::Segments { .. }))) {
            least_busy(&self.segment_loaders)
        } else {
            &self.loader
        };
        thread.send(number, job);
    }

    /// Starts a job that may take long.
    pub(crate) fn read(&self, number: u64, job: Job) {
        self.reader.send(number, job);
    }
}

impl Reader {
    fn send(&self, number: u64, job: Job) {
        self.unfinished_jobs.fetch_add(1, Ordering::Relaxed);
        self.worker.send((number, job));
    }
}

/// Whether a read is short, and has nothing to do with messages.
pub(super) fn is_short(read: &AnyRead) -> bool {
    use AnyRead as R;
    matches!(read, R::HasSnapshot(_) | R::ListKeys(_) | R::LoadControl(_) | R::LoadDeclarations(_) | R::LoadFeatures(_))
        || matches!(read, R::HasUsers(_) | R::SumUserHeads(_) | R::ListUserHeads(_) | R::ReadUserRows(_))
        || matches!(read, R::GetStream(_) | R::FindStream(_) | R::ReadStateStamps(_) | R::GetFirstJoin(_))
        || matches!(read, R::ReadState(_)) && read.size() == Size::Page
}

/// Whether a job may read segments, cursors or dead letters. A load of segments finds that out by itself.
fn needs_frames(job: &Job) -> bool {
    use Load::{Clock, Group, KafkaMembers, KeyPage, Keys, Queue, Receipt, Segments, Timers};
    !matches!(
        job,
        Job::Log(
            Work::Load(
                Segments { .. }
                    | Keys(_)
                    | KeyPage { .. }
                    | Receipt(..)
                    | Timers(_)
                    | Clock
                    | Queue { .. }
                    | Group { .. }
                    | KafkaMembers(_)
            ) | Work::Admin(Admin::KafkaTransactions(_))
        )
    ) && !matches!(job, Job::Read(read) if is_short(read))
}

fn least_busy(readers: &[Reader]) -> &Reader {
    readers.iter().min_by_key(|reader| reader.unfinished_jobs.load(Ordering::Relaxed)).expect("there are some")
}

/// Opens another connection to the file, for queries and checkpoints only.
pub(crate) fn open_query_only(path: &Path) -> Result<Connection, SqliteError> {
    let failed = |source| SqliteError::of(path, source);
    let mut connection = Connection::open(path).map_err(failed)?;
    connection.busy_timeout(crate::file::BUSY_TIMEOUT).map_err(failed)?;
    crate::file::plan_once(&connection).map_err(failed)?;
    crate::file::spend_on_statements(&mut connection).map_err(failed)?;
    connection.pragma_update(None, "query_only", true).map_err(failed)?;
    connection.pragma_update(None, "synchronous", "FULL").map_err(failed)?;
    connection.set_prepared_statement_cache_capacity(STATEMENT_CACHE_SIZE);
    Ok(connection)
}

/// What a thread reads with.
pub(crate) struct Reading {
    connection: Connection,
    bodies: RefCell<BodyReader>,
    /// The threads that may wait for the bucket. They end after the last thread that has them.
    cold_readers: Arc<[Reader]>,
    packer: Packer,
    keys: KeyRing,
    clock: Arc<Clock>,
    /// `None` outside of a broker.
    fence: Option<Fence>,
}

impl Reading {
    pub(crate) fn new(connection: Connection, bodies: BodyReader, keys: KeyRing, clock: Arc<Clock>) -> Self {
        Self {
            connection,
            bodies: bodies.into(),
            cold_readers: Arc::default(),
            packer: Packer::default(),
            keys,
            clock,
            fence: None,
        }
    }

    /// Waits until the database has all commits that have been answered.
    pub(super) fn catch_up(&self) -> rusqlite::Result<()> {
        self.fence.as_ref().map_or(Ok(()), Fence::wait)
    }

    /// The file for a query that begins now.
    pub(crate) fn file<'a>(&'a self, writers: Option<&'a Writers>) -> FileReader<'a> {
        let Self { connection, bodies, keys, clock, .. } = self;
        // Read before the query, so that the query sees every segment with an earlier timestamp.
        let safe_us = clock.safe_us();
        FileReader { connection, now_us: clock.now_us(), safe_us, bodies, keys, writers }
    }

    /// Delivers the result of a job, or passes the job on if it has met a body in the bucket.
    pub(super) fn finish(&self, number: u64, job: Job, result: rusqlite::Result<Output>, outcomes: &Outcomes) {
        let result = match result {
            Err(error) if needs_bucket(&error) => return least_busy(&self.cold_readers).send(number, job),
            Err(error) if matches!(job, Job::Maintenance(_)) => Err(maintenance_failure(&error)),
            result => result.map_err(|error| failure(&error, outcomes)),
        };
        outcomes.deliver([(number, result)]);
    }

    fn run(&mut self, job: &Job) -> rusqlite::Result<Output> {
        if needs_frames(job) {
            self.catch_up()?;
        }
        let file @ FileReader { connection, now_us, safe_us, keys, .. } = self.file(None);
        Ok(Output::of::<Work>(match job {
            Job::Log(Work::Load(Load::Clock)) => Done::Loaded(Loaded::Clock(now_us)),
            &Job::Log(Work::Load(Load::Segments { partition, from, max_bytes, limit })) => {
                let mut rows = segments::starting_at(
                    connection,
                    &mut file.bodies.borrow_mut(),
                    self.fence.as_ref().filter(|fence| !fence.unapplied.is_empty()),
                    partition,
                    from,
                    max_bytes,
                    limit,
                )?;
                payloads::open_rows(keys, &mut rows).map_err(refusal)?;
                self.packer.decompress_load(&mut rows);
                Done::Loaded(Loaded::Segments(rows))
            }
            Job::Log(Work::Load(load)) => {
                let mut loaded = load::load(connection, load, now_us, safe_us)?;
                if let Loaded::Timers(found) = &mut loaded {
                    payloads::open_timers(keys, &mut found.rows);
                }
                Done::Loaded(loaded)
            }
            Job::Log(Work::Admin(job)) => Done::Admin(admin::admin(connection, job, 0, now_us)?),
            Job::Read(read) => return at_once(read.run(&file)),
            Job::Maintenance(query) => return at_once(query.run(&file)),
            _ => unreachable!("other threads run the jobs that write"),
        }))
    }
}

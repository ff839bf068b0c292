//! The threads that read the database. Two load segments, which may mean waiting for the disk. One loads all other rows
//! for the log, so that keys and cursors do not wait behind a consumer of old messages. One reads lists and counts. With a
//! bucket, they pass the jobs that need it on to further threads.
//!
//! They have their own connections and see only committed data, so a long query does not delay a commit. Their jobs end
//! in any order, as on PostgreSQL.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc::Receiver,
    },
};

use queen_model::{
    encryption::KeyRing,
    store::{Admin, Done, Load, Loaded, Work},
    stored::Packer,
};
use queen_storage::{
    encryption::payloads,
    job::{Job, JobOutput},
    outcomes::Outcomes,
    tier,
};
use rusqlite::Connection;

use super::worker::Worker;
use crate::{
    bodies::{
        cold::{ColdReader, needs_bucket},
        open_files::OpenFiles,
        reader::BodyReader,
    },
    clock::Clock,
    error::SqliteError,
    failure::failure,
    file::STATEMENT_CACHE_SIZE,
    queries::{
        admin, control, declarations,
        encryption::{self, refusal},
        load, read, segments, survey, usage,
    },
};

/// How many jobs may wait for the bucket at a time.
const COLD_THREADS: usize = 8;

/// The handles of the threads. Dropping them waits until all jobs that were started are done.
#[derive(Debug)]
pub(crate) struct Readers {
    segment_loaders: [Reader; 2],
    loader: Reader,
    reader: Reader,
}

/// The handle of one thread.
#[derive(Debug)]
struct Reader {
    worker: Worker<(u64, Job)>,
    unfinished_jobs: Arc<AtomicUsize>,
}

impl Readers {
    /// Starts the threads on the file at `path`.
    pub(crate) fn start(
        path: &Path,
        open_files: &Arc<OpenFiles>,
        tier: &Arc<tier::reader::Reader>,
        outcomes: &Arc<Outcomes>,
        clock: &Arc<Clock>,
        keys: &KeyRing,
    ) -> Result<Self, SqliteError> {
        let start = |name: &str, cold, cold_readers| -> Result<_, SqliteError> {
            let queries = Queries {
                connection: open_query_only(path)?,
                bodies: BodyReader::with_bucket(Arc::clone(open_files), cold),
                cold_readers,
                packer: Packer::default(),
                keys: keys.clone(),
                clock: Arc::clone(clock),
            };
            let (outcomes, unfinished_jobs) = (Arc::clone(outcomes), Arc::<AtomicUsize>::default());
            let counted = Arc::clone(&unfinished_jobs);
            let worker = Worker::start(name, move |jobs| queries.serve(&jobs, &counted, &outcomes))?;
            Ok(Reader { worker, unfinished_jobs })
        };
        let start_cold = |number| start(&format!("queen-cold-{number}"), ColdReader::waiting(tier), Arc::default());
        let cold_threads = if tier.has_bucket() { COLD_THREADS } else { 0 };
        let cold_readers: Arc<[Reader]> = (1..=cold_threads).map(start_cold).collect::<Result<_, _>>()?;
        let start = |name| start(name, ColdReader::passing_on(tier), Arc::clone(&cold_readers));
        Ok(Self {
            segment_loaders: [start("queen-fetch-1")?, start("queen-fetch-2")?],
            loader: start("queen-load")?,
            reader: start("queen-read")?,
        })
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

fn least_busy(readers: &[Reader]) -> &Reader {
    readers.iter().min_by_key(|reader| reader.unfinished_jobs.load(Ordering::Relaxed)).expect("there are some")
}

/// Opens another connection to the file, for queries and checkpoints only.
pub(crate) fn open_query_only(path: &Path) -> Result<Connection, SqliteError> {
    let failed = |source| SqliteError::of(path, source);
    let connection = Connection::open(path).map_err(failed)?;
    connection.busy_timeout(crate::file::BUSY_TIMEOUT).map_err(failed)?;
    crate::file::plan_once(&connection).map_err(failed)?;
    connection.pragma_update(None, "query_only", true).map_err(failed)?;
    connection.pragma_update(None, "synchronous", "FULL").map_err(failed)?;
    connection.set_prepared_statement_cache_capacity(STATEMENT_CACHE_SIZE);
    Ok(connection)
}

/// What a thread works with.
struct Queries {
    connection: Connection,
    bodies: BodyReader,
    /// The threads that may wait for the bucket. They end after the last thread that has them.
    cold_readers: Arc<[Reader]>,
    packer: Packer,
    keys: KeyRing,
    clock: Arc<Clock>,
}

impl Queries {
    /// The body of the thread: runs one job at a time until the handle is dropped.
    fn serve(mut self, jobs: &Receiver<(u64, Job)>, unfinished_jobs: &AtomicUsize, outcomes: &Outcomes) {
        while let Ok((number, job)) = jobs.recv() {
            let result = self.run(&job);
            unfinished_jobs.fetch_sub(1, Ordering::Relaxed);
            match result {
                Err(error) if needs_bucket(&error) => least_busy(&self.cold_readers).send(number, job),
                result => outcomes.deliver([(number, result.map_err(|error| failure(&error, outcomes)))]),
            }
        }
    }

    fn run(&mut self, job: &Job) -> rusqlite::Result<JobOutput> {
        let Self { connection, bodies, packer, keys, clock, .. } = self;
        // Read before the query, so that the query sees every segment with an earlier timestamp.
        let safe_us = clock.safe_us();
        match job {
            Job::Log(Work::Load(Load::Clock)) => Ok(log(Done::Loaded(Loaded::Clock(clock.now_us())))),
            &Job::Log(Work::Load(Load::Segments { partition, from, max_bytes, limit })) => {
                let mut rows = segments::starting_at(connection, bodies, partition, from, max_bytes, limit)?;
                payloads::open_rows(keys, &mut rows).map_err(refusal)?;
                packer.decompress_load(&mut rows);
                Ok(log(Done::Loaded(Loaded::Segments(rows))))
            }
            Job::Log(Work::Load(load)) => {
                let mut loaded = load::load(connection, load, clock.now_us(), safe_us)?;
                if let Loaded::Timers(found) = &mut loaded {
                    payloads::open_timers(keys, &mut found.rows);
                }
                Ok(log(Done::Loaded(loaded)))
            }
            Job::Log(Work::Read(read)) => {
                let mut answer = read::read(connection, bodies, keys, read, clock.now_us(), safe_us)?;
                payloads::open_answer(keys, &mut answer).map_err(refusal)?;
                Ok(log(Done::Read(answer)))
            }
            Job::Log(Work::Admin(job @ (Admin::KafkaTransactions(_) | Admin::KafkaGroups(_)))) => {
                admin::admin(connection, job, 0, clock.now_us()).map(|outcome| log(Done::Admin(outcome)))
            }
            Job::Declarations => declarations::load(connection).map(JobOutput::Declarations),
            Job::Control(ask) => control::control(connection, ask),
            Job::Usage { after, limit } => usage::load(connection, *after, *limit).map(JobOutput::Usage),
            Job::Survey(page) => survey::survey(connection, page, clock.now_us()),
            Job::Queues { limit } => survey::queues(connection, *limit).map(JobOutput::Queues),
            Job::Encryption(job) => encryption::run(connection, job).map(JobOutput::Encryption),
            _ => unreachable!("the writing thread runs all other jobs"),
        }
    }
}

fn log(done: Done) -> JobOutput {
    JobOutput::Log(Box::new(done))
}

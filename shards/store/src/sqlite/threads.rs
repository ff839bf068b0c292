//! The threads that work on the file: one writes, one loads rows for the log, and one reads lists and counts. A fourth
//! helps the first with [`checkpoint`]s.
//!
//! Writes use group commit: jobs that arrive during a commit share the next transaction, but each has its own outcome.
//! Under load they share the cost of the commit, and a single job never waits for others. The reading threads have
//! their own connections and see only committed data, so a long query does not delay a commit.

use std::{
    fs::File,
    io,
    path::Path,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use queen_contracts::{ControlAsk, store::StoreFault};
use queen_log::{
    kafka::{groups::GroupJob, transactions::TransactionJob},
    store::{Admin, Done, Load, Loaded, StoreFailure, Work},
};
use rusqlite::{Connection, ErrorCode, Transaction, TransactionBehavior, ffi};

use super::{
    Sqlite, admin, bundles,
    checkpoint::{self, Schedule},
    clock::Clock,
    commit, control, create, declarations,
    disk_space::{self, DiskSpace},
    load, read, reclaim, survey, usage,
    wal_size::WalSize,
};
use crate::{
    StoreError,
    database::{Health, Job, JobOutput, Outcome},
    outcomes::Outcomes,
    retention::STEP_SEGMENTS,
};

/// The maximum number of jobs in a transaction: enough to share the cost of a commit, few enough to keep it short.
const JOBS_MAX: usize = 256;

/// How often to look at the free space and at the size of the WAL.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The number of prepared statements that a connection keeps.
const STATEMENT_CACHE_SIZE: usize = 128;

/// The handles of the threads. Dropping them waits until all jobs that were started are done.
#[derive(Debug)]
pub(crate) struct Threads {
    writer: Worker,
    loader: Worker,
    reader: Worker,
    outcomes: Arc<Outcomes>,
}

/// A thread and the channel to it.
#[derive(Debug)]
struct Worker<J = (u64, Job)> {
    /// `None` only during the drop, which ends the thread.
    jobs: Option<Sender<J>>,
    thread: Option<JoinHandle<()>>,
}

impl Threads {
    /// Starts the threads on an open file.
    ///
    /// # Errors
    /// If the file cannot be opened again, or a thread cannot be started.
    pub(crate) fn start(file: Sqlite) -> Result<Self, StoreError> {
        let outcomes = Arc::new(Outcomes::new(Health::Connected));
        let clock = Arc::new(Clock::new());
        let path = file.path.clone();
        let (load_connection, read_connection) = (open_query_only(&path)?, open_query_only(&path)?);
        file.connection.set_prepared_statement_cache_capacity(STATEMENT_CACHE_SIZE);
        let loader = Worker::start("queen-load", {
            let (outcomes, clock) = (Arc::clone(&outcomes), Arc::clone(&clock));
            move |jobs| serve_queries(&load_connection, &jobs, &outcomes, &clock)
        })?;
        let reader = Worker::start("queen-read", {
            let (outcomes, clock) = (Arc::clone(&outcomes), Arc::clone(&clock));
            move |jobs| serve_queries(&read_connection, &jobs, &outcomes, &clock)
        })?;
        let database = File::options().write(true).open(&path);
        let database =
            database.map_err(|error| io::Error::other(format!("cannot open {path:?} for writing: {error}")))?;
        // Never closed: SQLite's locks belong to the process, and closing any handle of the file would release them.
        let database: &File = Box::leak(Box::new(database));
        let checkpointer = Worker::start("queen-wal", {
            let connection = open_query_only(&path)?;
            move |requests| checkpoint::serve_steps(&connection, database, &requests)
        })?;
        let space = DiskSpace::of(&path, database, &file.connection).map_err(|source| StoreError::of(&path, source))?;
        outcomes.set_disk_usage(space.usage());
        let writer = Worker::start("queen-write", {
            let (outcomes, wal) = (Arc::clone(&outcomes), WalSize::of(&path));
            move |jobs| serve_writes(file.connection, space, wal, checkpointer, &jobs, &outcomes, &clock)
        })?;
        Ok(Self { writer, loader, reader, outcomes })
    }

    /// Sends a job to the thread for its kind.
    pub(crate) fn start_job(&self, number: u64, job: Job) {
        let worker = match &job {
            Job::Log(Work::Convert(_)) => unreachable!("it needs no database"),
            Job::Log(Work::Load(_)) | Job::Declarations | Job::Control(ControlAsk::Load) => &self.loader,
            Job::Log(Work::Read(_)) | Job::Usage { .. } | Job::Survey(_) => &self.reader,
            Job::Log(Work::Admin(Admin::KafkaTransactions(job))) => match **job {
                TransactionJob::Read(_) | TransactionJob::Unfinished => &self.loader,
                TransactionJob::List(..) => &self.reader,
                TransactionJob::Write(_) | TransactionJob::EndOffsets(_) => &self.writer,
            },
            Job::Log(Work::Admin(Admin::KafkaGroups(job))) if matches!(**job, GroupJob::Committed(..)) => &self.reader,
            Job::Log(Work::Commit(_) | Work::Bundles(_) | Work::Create(_) | Work::Admin(_))
            | Job::Declare(_)
            | Job::Remove(_)
            | Job::Control(_)
            | Job::AddUsage(_) => &self.writer,
        };
        worker.send((number, job));
    }

    /// The outcomes of all jobs.
    pub(crate) fn outcomes(&self) -> &Arc<Outcomes> {
        &self.outcomes
    }
}

impl<J: Send + 'static> Worker<J> {
    fn start(name: &str, body: impl FnOnce(Receiver<J>) + Send + 'static) -> io::Result<Self> {
        let (jobs, incoming) = channel();
        let thread = thread::Builder::new().name(name.into()).spawn(move || body(incoming))?;
        Ok(Self { jobs: Some(jobs), thread: Some(thread) })
    }

    fn send(&self, job: J) {
        // Sending fails only if the thread has panicked, and a panic ends the process.
        let _sent = self.jobs.as_ref().expect("only drop takes it").send(job);
    }
}

impl<J> Drop for Worker<J> {
    fn drop(&mut self) {
        drop(self.jobs.take());
        if let Some(thread) = self.thread.take() {
            // The panic hook has reported a panic of the thread already.
            let _ = thread.join();
        }
    }
}

/// Opens another connection to the file, for queries and checkpoints only.
fn open_query_only(path: &Path) -> Result<Connection, StoreError> {
    let failed = |source| StoreError::of(path, source);
    let connection = Connection::open(path).map_err(failed)?;
    connection.busy_timeout(super::BUSY_TIMEOUT).map_err(failed)?;
    connection.pragma_update(None, "query_only", true).map_err(failed)?;
    connection.pragma_update(None, "synchronous", "FULL").map_err(failed)?;
    connection.set_prepared_statement_cache_capacity(STATEMENT_CACHE_SIZE);
    Ok(connection)
}

/// The body of the two reading threads: runs one job at a time until the handle is dropped.
fn serve_queries(connection: &Connection, jobs: &Receiver<(u64, Job)>, outcomes: &Outcomes, clock: &Clock) {
    while let Ok((number, job)) = jobs.recv() {
        // Read before the query, so that the query sees every segment with an earlier timestamp.
        let safe_us = clock.safe_us();
        let result = match &job {
            Job::Log(Work::Load(Load::Clock)) => Ok(log(Done::Loaded(Loaded::Clock(clock.now_us())))),
            Job::Log(Work::Load(load)) => {
                load::load(connection, load, clock.now_us(), safe_us).map(|loaded| log(Done::Loaded(loaded)))
            }
            Job::Log(Work::Read(read)) => {
                read::read(connection, read, clock.now_us(), safe_us).map(|answer| log(Done::Read(answer)))
            }
            Job::Log(Work::Admin(job @ (Admin::KafkaTransactions(_) | Admin::KafkaGroups(_)))) => {
                admin::admin(connection, job, 0, clock.now_us()).map(|outcome| log(Done::Admin(outcome)))
            }
            Job::Declarations => declarations::load(connection).map(JobOutput::Declarations),
            Job::Control(ask) => control::control(connection, ask),
            Job::Usage { after, limit } => usage::load(connection, *after, *limit).map(JobOutput::Usage),
            Job::Survey(page) => survey::survey(connection, page, clock.now_us()),
            _ => unreachable!("the writing thread runs all other jobs"),
        };
        outcomes.deliver([(number, result.map_err(|error| failure(&error, outcomes)))]);
    }
}

/// The body of the writing thread: runs until the handle is dropped and all jobs are done.
fn serve_writes(
    mut connection: Connection,
    mut space: DiskSpace,
    mut wal: WalSize,
    checkpointer: Worker<()>,
    jobs: &Receiver<(u64, Job)>,
    outcomes: &Outcomes,
    clock: &Clock,
) {
    let mut schedule = Schedule::default();
    // Whether deleted queues may have segments left. Steps that remove them take turns with the jobs.
    let mut has_dropped = true;
    let mut checked_at = Instant::now();
    loop {
        if checked_at.elapsed() >= DISK_CHECK_INTERVAL {
            check_disk(&connection, &mut space, &mut wal, outcomes);
            checked_at = Instant::now();
        }
        let wait = if has_dropped { Duration::ZERO } else { DISK_CHECK_INTERVAL.saturating_sub(checked_at.elapsed()) };
        match jobs.recv_timeout(wait) {
            Ok(first) => {
                let pending: Vec<_> = std::iter::once(first).chain(jobs.try_iter().take(JOBS_MAX - 1)).collect();
                write_and_deliver(&mut connection, &mut space, &pending, clock, outcomes);
                // Pruning comes regularly, and so repeats a step that has failed.
                has_dropped |= pending
                    .iter()
                    .any(|(_, job)| matches!(job, Job::Log(Work::Admin(Admin::Delete { .. } | Admin::Prune { .. }))));
            }
            Err(RecvTimeoutError::Timeout) if has_dropped => {}
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => break,
        }
        has_dropped = has_dropped && remove_dropped(&mut connection, &mut space);
        let Ok(wal_pages) = checkpoint::wal_pages(&connection) else { continue };
        wal.note(wal_pages);
        // On a full disk the WAL must start over in time, which a step of a checkpoint might prevent.
        if !space.is_low() && schedule.is_due(wal_pages) {
            checkpointer.send(());
        }
    }
    drop(checkpointer);
    // The last connection to close checkpoints the WAL and removes it.
    if let Err((_, error)) = connection.close() {
        tracing::warn!("database not closed cleanly: {error}; the next start recovers it");
    }
}

/// Runs the jobs, and reports their outcomes and the health of the database.
fn write_and_deliver(
    connection: &mut Connection,
    space: &mut DiskSpace,
    jobs: &[(u64, Job)],
    clock: &Clock,
    outcomes: &Outcomes,
) {
    clock.open();
    let result = write_jobs(connection, space, jobs, clock, outcomes);
    clock.close();
    match result {
        Ok((done, health)) => {
            outcomes.set_health(health);
            outcomes.deliver(done);
        }
        Err(error) => {
            tracing::error!(jobs = jobs.len(), "commit to the database failed: {error}");
            outcomes.set_health(Health::Disconnected(error.to_string().into()));
            let failure = failure(&error, outcomes);
            outcomes.deliver(jobs.iter().map(|(number, _)| (*number, Err(failure.clone()))));
        }
    }
}

/// Removes some segments of deleted queues. Returns whether to go on with that.
fn remove_dropped(connection: &mut Connection, space: &mut DiskSpace) -> bool {
    let mut has_more = reclaim::remove_dropped(connection);
    if has_more.as_ref().is_err_and(disk_space::is_disk_full) {
        let made_room = if space.is_low() { checkpoint::copy_wal(connection) } else { space.on_disk_full(connection) };
        has_more = made_room.and_then(|()| reclaim::remove_dropped(connection));
    }
    has_more.inspect_err(|error| tracing::warn!("messages of deleted queues not removed yet: {error}")).unwrap_or(false)
}

/// Shrinks the WAL if it is too large, checks whether a full disk has space again, and reports how much it has.
fn check_disk(connection: &Connection, space: &mut DiskSpace, wal: &mut WalSize, outcomes: &Outcomes) {
    if let Err(error) = wal.shrink(connection) {
        tracing::debug!("the write-ahead log was not shrunk yet: {error}");
    }
    if space.is_low()
        && let Ok(health) = space.recheck(connection).and_then(|()| space.health(connection))
    {
        outcomes.set_health(health);
    }
    outcomes.set_disk_usage(space.usage());
}

/// Runs all jobs in one transaction. On a full disk each gets its own, so that jobs that free space do not fail with
/// the others.
fn write_jobs(
    connection: &mut Connection,
    space: &mut DiskSpace,
    jobs: &[(u64, Job)],
    clock: &Clock,
    outcomes: &Outcomes,
) -> rusqlite::Result<(Vec<Outcome>, Health)> {
    if space.is_low() {
        space.recheck(connection)?;
    }
    if !space.is_low() {
        if space.has_room_for(jobs) {
            match write_all(connection, jobs, clock, outcomes) {
                Err(error) if disk_space::is_disk_full(&error) => {}
                result => return Ok((result?, Health::Connected)),
            }
        }
        space.on_disk_full(connection)?;
    }
    let mut done = Vec::with_capacity(jobs.len());
    for job in jobs {
        match space.allow_growth_for(&job.1, connection).and_then(|()| write_single(connection, job, clock, outcomes)) {
            Ok(finished) => done.extend(finished),
            Err(error) if disk_space::is_disk_full(&error) => {
                outcomes.count(StoreFault::Resources);
                space.note_refusal(&job.1);
                done.push((job.0, Err(unavailable(&error, disk_space::full_disk_reason()))));
            }
            Err(error) => done.push((job.0, Err(failure(&error, outcomes)))),
        }
    }
    let health = space.health(connection).unwrap_or_else(|error| Health::Disconnected(error.to_string().into()));
    Ok((done, health))
}

/// Runs one job on a full disk, in transactions that are as small as possible.
fn write_single(
    connection: &mut Connection,
    job: &(u64, Job),
    clock: &Clock,
    outcomes: &Outcomes,
) -> rusqlite::Result<Vec<Outcome>> {
    match &job.1 {
        Job::Log(Work::Admin(Admin::Delete { tenant, name })) => {
            while admin::remove_oldest(connection, *tenant, name, STEP_SEGMENTS)? {}
        }
        Job::Log(Work::Admin(Admin::Reclaim { limit })) => {
            let step = Admin::Reclaim { limit: STEP_SEGMENTS.min(*limit) };
            return write_all(connection, &[(job.0, Job::Log(Work::Admin(step)))], clock, outcomes);
        }
        _ => {}
    }
    write_all(connection, std::slice::from_ref(job), clock, outcomes)
}

/// Runs all jobs in one transaction. If one of them is refused, the transaction starts over without it.
///
/// A savepoint for each job would avoid that. But SQLite would then copy every page that a job changes, into a temporary
/// file from 64 KiB on, and jobs are hardly ever refused.
fn write_all(
    connection: &mut Connection,
    jobs: &[(u64, Job)],
    clock: &Clock,
    outcomes: &Outcomes,
) -> rusqlite::Result<Vec<Outcome>> {
    let appended_bytes = disk_space::appended_bytes(jobs);
    let mut refused: Vec<Outcome> = Vec::new();
    'attempt: loop {
        // Rolled back when dropped.
        let mut transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let mut done = Vec::with_capacity(jobs.len());
        for (number, job) in jobs {
            if refused.iter().any(|(other, _)| other == number) {
                continue;
            }
            match write_one(&mut transaction, job, appended_bytes, clock.now_us()) {
                Ok(output) => done.push((*number, Ok(output))),
                Err(error) if is_unavailable(&error) => return Err(error),
                Err(error) => {
                    refused.push((*number, Err(failure(&error, outcomes))));
                    continue 'attempt;
                }
            }
        }
        transaction.commit()?;
        done.append(&mut refused);
        return Ok(done);
    }
}

fn write_one(
    transaction: &mut Transaction<'_>,
    job: &Job,
    appended_bytes: u64,
    now_us: i64,
) -> rusqlite::Result<JobOutput> {
    Ok(match job {
        Job::Log(Work::Commit(batch)) => log(Done::Committed(commit::commit(transaction, batch, now_us)?)),
        Job::Log(Work::Bundles(bundles)) => log(Done::Bundled(bundles::commit(transaction, bundles, now_us)?)),
        Job::Log(Work::Create(creates)) => {
            let created = creates.iter().map(|create| create::create(transaction, create, now_us));
            log(Done::Created(created.collect::<rusqlite::Result<_>>()?))
        }
        Job::Log(Work::Admin(admin)) => log(Done::Admin(admin::admin(transaction, admin, appended_bytes, now_us)?)),
        Job::Declare(declaration) => declarations::declare(transaction, declaration, now_us)?,
        Job::Remove(key) => declarations::remove(transaction, key, now_us)?,
        Job::Control(ask) => control::control(transaction, ask)?,
        Job::AddUsage(used) => JobOutput::Usage(usage::add(transaction, used)?),
        Job::Log(Work::Convert(_)) => unreachable!("it needs no database"),
        Job::Log(Work::Load(_) | Work::Read(_)) | Job::Declarations | Job::Usage { .. } | Job::Survey(_) => {
            unreachable!("the reading threads run these")
        }
    })
}

fn log(done: Done) -> JobOutput {
    JobOutput::Log(Box::new(done))
}

/// Whether the database itself failed, rather than this job.
fn is_unavailable(error: &rusqlite::Error) -> bool {
    !matches!(
        error.sqlite_error_code(),
        None | Some(ErrorCode::ConstraintViolation | ErrorCode::TypeMismatch | ErrorCode::TooBig)
    )
}

/// Counts an error and turns it into the failure of the job.
fn failure(error: &rusqlite::Error, outcomes: &Outcomes) -> StoreFailure {
    outcomes.count(match error.sqlite_error_code() {
        None | Some(ErrorCode::ConstraintViolation | ErrorCode::TypeMismatch | ErrorCode::TooBig) => StoreFault::Rows,
        Some(ErrorCode::PermissionDenied | ErrorCode::ReadOnly) => StoreFault::Rights,
        Some(ErrorCode::DiskFull | ErrorCode::OutOfMemory) => StoreFault::Resources,
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => StoreFault::Timeout,
        Some(_) => StoreFault::Internal,
    });
    let reason = error.to_string().into();
    if is_unavailable(error) { unavailable(error, reason) } else { StoreFailure::Refused(reason) }
}

/// The failure of a job for which the database failed.
///
/// A commit is written to the WAL, synced, and then entered in the WAL's index. If one of the last two steps fails, SQLite
/// goes on without the commit. But until the next one overwrites it, a restart finds it in the WAL and accepts it.
fn unavailable(error: &rusqlite::Error, reason: Box<str>) -> StoreFailure {
    const AFTER_WRITING: [i32; 3] = [ffi::SQLITE_IOERR_FSYNC, ffi::SQLITE_IOERR_SHMSIZE, ffi::SQLITE_IOERR_SHMMAP];
    if error.sqlite_error().is_some_and(|error| AFTER_WRITING.contains(&error.extended_code)) {
        StoreFailure::InDoubt(format!("{reason}; the disk did not confirm the write, but it may be stored").into())
    } else {
        StoreFailure::Unavailable(reason)
    }
}

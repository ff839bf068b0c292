//! The thread that writes to the database.
//!
//! It uses group commit: jobs that arrive during a commit share the next transaction, but each has its own outcome. Under
//! load they share the cost of the commit, and a single job never waits for others. Jobs are written, and their outcomes
//! reported, in the order that the [`Backlog`] gives them.

use std::{
    slice,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, SyncSender},
    },
    time::{Duration, Instant},
};

use queen_contracts::{queries::AnyWrite, store::StoreFault};
use queen_coop as coop;
use queen_model::{
    encryption::KeyRing,
    health::Health,
    kafka::epochs::Restart,
    store::{Admin, StoreFailure, Work},
    stored::Packer,
};
use queen_runtime::mapped_writes;
use queen_storage::{
    job::{Job, Outcome},
    outcomes::Outcomes,
    retention::STEP_SEGMENTS,
};
use rusqlite::{Connection, Result, Transaction};

use super::{
    backlog::{Backlog, Next},
    caching,
    caching::WriteCache,
    checkpoint,
    checkpoint::{Checkpoints, WAL_PAGES},
    write::Write,
};
use crate::{
    bodies::{holders, status::Status},
    clock::Clock,
    disk::{
        disk_space,
        disk_space::{DiskSpace, Growth},
        wal_size::WalSize,
    },
    error::SqliteError,
    failure::{failure, is_unavailable, unavailable},
    file::{STATEMENT_CACHE_SIZE, Sqlite},
    journal::{
        applier::{Applier, Commit},
        unapplied::Unapplied,
    },
    queries::admin,
};

const LOG_TARGET: &str = "queen_store::sqlite::writer";

/// How often to look at the free space and at the size of the WAL.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often to look whether the checkpoint has ended that bulk work waits for.
const HOLD_INTERVAL: Duration = Duration::from_micros(200);

/// On a full disk, this many steps remove segments of a queue before it is deleted, since the deletion may need their
/// pages. All writes wait for them, so the other segments go afterwards, as they do on any disk.
const STEPS_BEFORE_DELETION: u32 = 16;

/// What the thread is asked to do.
pub(crate) enum Order {
    /// A job.
    Write(Write),
    /// Jobs that have passed the files' thread together.
    Group(Vec<Write>),
    /// Something else, between two transactions.
    Task(Task),
    /// The journal has frames. If somebody waits for them, they are applied at once, and the sender is dropped.
    Apply(Option<SyncSender<()>>),
}

pub(crate) type Task = Box<dyn FnOnce(&mut Writer) + Send>;

/// The state of the thread.
pub(crate) struct Writer {
    /// Comes first, because its connection has to close before this one.
    checkpoints: Checkpoints,
    connection: Connection,
    space: DiskSpace,
    wal: WalSize,
    cache: WriteCache,
    journal: Applier,
    packer: Packer,
    keys: KeyRing,
    clock: Arc<Clock>,
    outcomes: Arc<Outcomes>,
    files: Arc<Status>,
    /// The size of all sealed files. `None` if it may have changed.
    sealed_bytes: Option<u64>,
}

impl Writer {
    /// Prepares to write to an open file, and reports the space on its disk.
    pub(crate) fn new(
        Sqlite { path, connection }: Sqlite,
        keys: KeyRing,
        clock: Arc<Clock>,
        outcomes: Arc<Outcomes>,
        files: Arc<Status>,
        unapplied: Arc<Unapplied>,
    ) -> Result<Self, SqliteError> {
        let failed = |source| SqliteError::of(&path, source);
        connection.set_prepared_statement_cache_capacity(STATEMENT_CACHE_SIZE);
        let database = checkpoint::open_for_good(&path)?;
        let checkpoints = Checkpoints::start(&path, database)?;
        let space = DiskSpace::of(&path, database, &connection).map_err(failed)?;
        let cache = WriteCache::open(&connection, &path, clock.now_us()).map_err(failed)?;
        let (wal, packer) = (WalSize::of(&path), Packer::default());
        let mut writer = Self {
            checkpoints,
            connection,
            space,
            wal,
            cache,
            journal: Applier::new(unapplied),
            packer,
            keys,
            clock,
            outcomes,
            files,
            sealed_bytes: None,
        };
        writer.load_features().map_err(failed)?;
        writer.publish();
        writer.report_usage();
        Ok(writer)
    }

    /// The last stop that was not clean.
    pub(crate) fn last_restart(&self) -> Restart {
        self.cache.restart()
    }

    /// The body of the thread: runs until all senders are gone and all orders are done.
    pub(crate) fn serve(mut self, orders: &Receiver<Order>) {
        let (mut checked_at, mut backlog) = (Instant::now(), Backlog::default());
        loop {
            if checked_at.elapsed() >= DISK_CHECK_INTERVAL {
                self.check_disk();
                checked_at = Instant::now();
            }
            orders.try_iter().for_each(|order| backlog.add(order));
            let fences = backlog.take_fences();
            if !fences.is_empty() || self.journal.due().is_some_and(|due| due <= Instant::now()) {
                self.apply_frames();
            }
            drop(fences);

            // A push may wait for a checkpoint or for a small step, but not for both.
            match backlog.take(self.checkpoints.is_running() && self.files.steps.are_small()) {
                Some(Next::Writes(mut writes)) => self.write_and_deliver(&mut writes),
                Some(Next::Task(run)) => run(&mut self),
                None if !backlog.is_empty() => {
                    orders.recv_timeout(HOLD_INTERVAL).into_iter().for_each(|order| backlog.add(order));
                    continue;
                }
                None => {
                    let until = self.journal.due().into_iter().fold(checked_at + DISK_CHECK_INTERVAL, Instant::min);
                    match orders.recv_timeout(until.saturating_duration_since(Instant::now())) {
                        Ok(order) => backlog.add(order),
                        Err(RecvTimeoutError::Timeout) => {}
                        Err(RecvTimeoutError::Disconnected) => break,
                    }
                    // Others have had the core. A small commit need not offer it again.
                    coop::refill(coop::BUDGET_UNITS);
                    continue;
                }
            }
            self.watch_wal();
        }
        self.apply_frames();
        self.close();
    }

    fn apply_frames(&mut self) {
        if self.journal.has_frames() {
            self.write_and_deliver(&mut []);
            self.watch_wal();
        }
    }

    fn load_features(&mut self) -> Result<()> {
        self.files.set_wanted(holders::are_wanted(&self.connection)?);
        self.journal.load_feature(&self.connection)
    }

    /// Tells other threads what they may write.
    fn publish(&mut self) {
        self.files.set_reserve_gone(self.space.is_low());
        let is_ready = self.journal.is_wanted() && !self.space.is_low() && self.cache.is_noted(&self.connection);
        self.journal.publish(is_ready);
        if !is_ready {
            self.files.recycled.clear();
        }
    }

    /// Starts a step of a checkpoint if one is due, and notices when checkpoints find the disk full.
    fn watch_wal(&mut self) {
        let rows = self.connection.total_changes();
        if !self.wal.may_have_grown(rows) {
            return;
        }
        let Ok(wal_pages) = checkpoint::wal_pages(&self.connection) else { return };
        self.wal.note(wal_pages, rows);
        // On a full disk the WAL must start over in time, which a step of a checkpoint might prevent.
        if self.space.is_low() {
            return;
        }
        let is_due = self.checkpoints.is_due(wal_pages);
        if is_due || wal_pages >= WAL_PAGES {
            self.space.try_checkpoint(&self.connection);
            self.publish();
        }
        if is_due && !self.space.is_low() {
            self.checkpoints.step();
        }
    }

    fn close(self) {
        drop(self.checkpoints);
        self.cache.close(&self.connection);
        // The last connection to close checkpoints the WAL and removes it.
        if let Err((_, error)) = self.connection.close() {
            tracing::warn!(target: LOG_TARGET, "database not closed cleanly: {error}; the next start recovers it");
        }
    }

    /// Runs the jobs, and reports their outcomes and the health of the database.
    fn write_and_deliver(&mut self, writes: &mut [Write]) {
        for write in &mut *writes {
            write.compress_once(&mut self.packer);
            write.seal(&self.keys);
        }
        self.clock.open();
        let result = self.write_group(writes);
        self.clock.close();
        self.follow_up(writes);
        if result.is_err() {
            self.journal.note_failure();
        }
        self.publish();
        match result {
            Ok((done, health)) => {
                self.outcomes.set_health(health);
                self.outcomes.deliver(done);
            }
            Err(error) => {
                tracing::error!(target: LOG_TARGET, jobs = writes.len(), "commit to the database failed: {error}");
                self.outcomes.set_health(Health::Disconnected(error.to_string().into()));
                let failure = failure(&error, &self.outcomes);
                self.outcomes.deliver(writes.iter().map(|write| (write.number, Err(failure.clone()))));
            }
        }
    }

    /// Reports that jobs have failed on their way here, and that nothing of them is stored.
    pub(crate) fn fail(&mut self, writes: &[Write], reason: &str) {
        // The journal counts on a job to apply all earlier frames.
        self.journal.note_failure();
        self.publish();
        self.outcomes.count(StoreFault::Internal);
        self.outcomes.set_health(Health::Disconnected(reason.into()));
        self.outcomes.deliver(writes.iter().map(|write| (write.number, Err(StoreFailure::Unavailable(reason.into())))));
    }

    /// Notes what these jobs may have left to do.
    fn follow_up(&mut self, writes: &[Write]) {
        for write in writes {
            match &write.job {
                Job::Log(Work::Admin(Admin::Delete { .. })) => {
                    self.outcomes.wakeups.obsolete.notify_one();
                    self.files.notify();
                }
                Job::Log(Work::Admin(Admin::Reclaim { .. })) => self.files.notify(),
                Job::Write(AnyWrite::ChangeControl(_)) => {
                    let _read_again_soon = self.load_features();
                    self.files.notify();
                }
                _ => {}
            }
        }
    }

    /// Runs a write that is not a job's in a transaction of its own. It is run again if the disk was full and room could be made.
    pub(crate) fn transact<T>(&mut self, growth: Growth, mut run: impl FnMut(&Connection) -> Result<T>) -> Result<T> {
        self.sealed_bytes = None;
        let mut attempt = |writer: &mut Self| {
            if writer.space.is_low() {
                writer.apply_on_full_disk()?;
                writer.space.allow_growth(growth, &writer.connection)?;
            }
            writer.commit(Commit::Synced, |transaction| run(transaction))
        };
        let result = match attempt(self) {
            Err(error) if disk_space::is_disk_full(&error) => {
                let Self { connection, space, .. } = self;
                if space.is_low() { checkpoint::copy_wal(connection) } else { space.on_disk_full(connection) }
                    .and_then(|()| attempt(self))
            }
            result => result,
        };
        self.publish();
        result
    }

    /// Runs a transaction, behind the frames of the journal.
    fn commit<T>(&mut self, how: Commit, run: impl FnOnce(&mut Transaction<'_>) -> Result<T>) -> Result<T> {
        self.cache.choose(&self.connection, how == Commit::Cached)?;
        let output = self.journal.transact(&mut self.connection, how, run);
        self.space.preallocate(&self.connection);
        let output = output.inspect_err(|error| self.cache.failed(error))?;
        self.cache.committed();
        Ok(output)
    }

    /// Applies the frames of the journal with the space that the reserve has left.
    fn apply_on_full_disk(&mut self) -> Result<()> {
        while self.journal.has_frames() {
            let Self { connection, space, cache, journal, .. } = self;
            cache.choose(connection, false)?;
            let applied =
                space.exempt(connection, |connection| journal.transact(connection, Commit::OneFrame, |_| Ok(())));
            applied.inspect_err(|error| cache.failed(error))?;
        }
        Ok(())
    }

    /// Shrinks the WAL if it is too large, checks whether a full disk has space again, and reports how much it has.
    pub(crate) fn check_disk(&mut self) {
        let Self { connection, space, .. } = self;
        if let Err(error) = self.wal.shrink(connection) {
            tracing::debug!(target: LOG_TARGET, "the write-ahead log was not shrunk yet: {error}");
        }
        if space.is_low()
            && let Ok(health) = space.recheck(connection).and_then(|()| space.health(connection))
        {
            self.outcomes.set_health(health);
        }
        if self.files.recycled.bytes() > 0 && !self.files.has_room_for(2 * self.files.options.file_bytes) {
            self.files.recycled.clear();
        }
        let _read_again_soon = self.load_features();
        self.publish();
        self.report_usage();
    }

    fn report_usage(&mut self) {
        self.sealed_bytes = self.sealed_bytes.or_else(|| holders::sealed_bytes(&self.connection).ok());
        let other_bytes = self.files.open_files().map(|(_, bytes)| bytes).sum::<u64>() + self.files.recycled.bytes();
        self.outcomes.set_disk_usage(self.sealed_bytes.and_then(|sealed| self.space.usage(sealed + other_bytes)));
    }

    /// Runs all jobs in one transaction. On a full disk each gets its own, so that jobs that free space do not fail with
    /// the others.
    fn write_group(&mut self, writes: &[Write]) -> Result<(Vec<Outcome>, Health)> {
        if mapped_writes::take_failure() && !self.space.is_low() {
            self.space.on_disk_full(&self.connection)?;
        }
        if self.space.is_low() {
            self.space.recheck(&self.connection)?;
        }
        let inline_bytes = writes.iter().map(Write::inline_bytes).sum();
        self.wal.add(inline_bytes);
        if !self.space.is_low() {
            if self.space.has_room_for(inline_bytes) {
                match self.write_all(writes) {
                    Err(error) if disk_space::is_disk_full(&error) => {}
                    result => return Ok((result?, Health::Connected)),
                }
            }
            self.space.on_disk_full(&self.connection)?;
        }
        self.apply_on_full_disk()?;
        let mut done = Vec::with_capacity(writes.len());
        for write in writes {
            match self.space.allow_growth_for(&write.job, &self.connection).and_then(|()| self.write_single(write)) {
                Ok(finished) => done.extend(finished),
                Err(error) if disk_space::is_disk_full(&error) => {
                    self.outcomes.count(StoreFault::Resources);
                    self.space.note_refusal(&write.job);
                    done.push((write.number, Err(unavailable(&error, disk_space::DISK_FULL.into()))));
                }
                Err(error) => done.push((write.number, Err(failure(&error, &self.outcomes)))),
            }
        }
        let health = self.space.health(&self.connection);
        Ok((done, health.unwrap_or_else(|error| Health::Disconnected(error.to_string().into()))))
    }

    /// Runs one job on a full disk, in transactions that are as small as possible.
    fn write_single(&mut self, write: &Write) -> Result<Vec<Outcome>> {
        match &write.job {
            Job::Log(Work::Admin(Admin::Delete { tenant, name })) => {
                for _ in 0..STEPS_BEFORE_DELETION {
                    // Segments of several partitions lie on more pages, so this is half a step.
                    let has_more = admin::remove_oldest(&self.connection, *tenant, name, STEP_SEGMENTS / 2)?;
                    self.space.allow_growth_for(&write.job, &self.connection)?;
                    if !has_more {
                        break;
                    }
                }
            }
            Job::Log(Work::Admin(Admin::Reclaim { limit })) => {
                let step = Admin::Reclaim { limit: STEP_SEGMENTS.min(*limit) };
                return self.write_all(&[Write::new(write.number, Job::Log(Work::Admin(step)))]);
            }
            _ => {}
        }
        self.write_all(slice::from_ref(write))
    }

    /// Runs all jobs in one transaction. If one of them is refused, the transaction starts over without it.
    ///
    /// A savepoint for each job would avoid that. But SQLite would then copy every page that a job changes, into a
    /// temporary file if they are many, and jobs are hardly ever refused.
    fn write_all(&mut self, writes: &[Write]) -> Result<Vec<Outcome>> {
        let appended_bytes = writes.iter().map(Write::appended_bytes).sum();
        let may_be_cached = !self.journal.is_wanted() && caching::may_be_cached(writes.iter().map(|write| &write.job));
        // Frames are durable in the journal.
        let how = if may_be_cached || writes.is_empty() { Commit::Cached } else { Commit::Synced };
        let (files, clock) = (Arc::clone(&self.files), Arc::clone(&self.clock));
        let mut refused: Vec<(u64, StoreFailure)> = Vec::new();
        loop {
            let mut running = None;
            let run = |transaction: &mut Transaction<'_>| {
                let mut done = Vec::with_capacity(writes.len());
                for write in writes {
                    running = Some(write.number);
                    done.push(match refused.iter().find(|(number, _)| *number == write.number) {
                        Some((number, failure)) => (*number, Err(failure.clone())),
                        None => {
                            (write.number, Ok(write.run(transaction, &files.steps, appended_bytes, clock.now_us())?))
                        }
                    });
                }
                running = None;
                Ok(done)
            };
            match (self.commit(how, run), running) {
                (Err(error), Some(number)) if !is_unavailable(&error) => {
                    refused.push((number, failure(&error, &self.outcomes)));
                }
                (result, _) => return result,
            }
        }
    }
}

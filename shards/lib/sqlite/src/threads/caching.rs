//! Commits of SQLite that do not wait for the disk, and the thread that syncs them soon afterwards. They apply frames of the
//! journal, or are those of write caching in a store without it.
//!
//! With `synchronous = NORMAL`, a commit only writes to the write-ahead log (WAL). Each frame there has a checksum over all
//! before it, so a power failure takes whole commits from the end, and a sync covers all earlier ones.
//!
//! The table `restart` tells the next start whether this process has stopped cleanly.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::Receiver,
    },
    time::{Duration, Instant},
};

use queen_model::{kafka::epochs::Restart, store::Work};
use queen_storage::disk::DiskFailure;
use queen_storage::job::Job;
use rusqlite::{Connection, Error, Result, ffi, params};

use super::{checkpoint, worker::Worker};
use crate::{disk::wal_size::wal_path, queries::columns};

const LOG_TARGET: &str = "queen_store::sqlite::caching";

/// A sync starts this long after the first commit that needs it. The disk has the other half of the promised 100 ms.
const SYNC_AFTER: Duration = Duration::from_millis(50);

const LAST_RESTART: &str = "
    SELECT is_running, iif(is_running, max(at_us + 1, ?1), at_us),
        iif(is_running, (SELECT coalesce(max(number), 0) FROM partition), last_partition)
    FROM restart";

/// Whether a transaction of these jobs may be answered before the disk has it.
pub(crate) fn may_be_cached<'a>(mut jobs: impl Iterator<Item = &'a Job>) -> bool {
    jobs.all(|job| matches!(job, Job::Log(Work::Commit(batch)) if batch.may_be_cached))
}

/// What the writing thread needs for cached commits. It calls [`choose`](Self::choose) before each transaction, and
/// [`committed`](Self::committed) or [`failed`](Self::failed) after it.
pub(crate) struct WriteCache {
    wal_path: PathBuf,
    restart: Restart,
    /// Whether the file says that this process runs. Until it does, no commit is cached.
    is_noted: bool,
    /// Whether the connection has `synchronous = NORMAL`.
    is_on: bool,
    progress: Arc<Progress>,
    /// Started at the first cached commit. It gets the time by which to start each sync.
    syncer: Option<Worker<Instant>>,
}

/// The syncs of the WAL, counted. A new one is only requested once the last has started.
#[derive(Debug, Default)]
struct Progress {
    requested: AtomicU64,
    started: AtomicU64,
    done: AtomicU64,
}

impl WriteCache {
    /// Finds out whether the last process has stopped cleanly, and notes that this one runs.
    pub(crate) fn open(connection: &Connection, database: &Path, now_us: i64) -> Result<Self> {
        let (was_running, restart) = connection.query_row(LAST_RESTART, [now_us], |row| {
            Ok((row.get(0)?, Restart { at_us: row.get(1)?, last_partition: columns::count(row, 2)? }))
        })?;
        // After a failed sync, Linux may keep pages of the WAL in memory that the disk never gets.
        if was_running && let Err(error) = checkpoint::copy_wal(connection) {
            tracing::warn!(target: LOG_TARGET, "checkpoint failed, and will be tried again: {error}");
        }
        let (wal_path, progress) = (wal_path(database), Arc::default());
        let mut cache = Self { wal_path, restart, is_noted: false, is_on: false, progress, syncer: None };
        // A full disk must not prevent the start.
        cache.is_noted = cache.note(connection, true).is_ok();
        Ok(cache)
    }

    /// The last stop that was not clean.
    pub(crate) fn restart(&self) -> Restart {
        self.restart
    }

    fn note(&self, connection: &Connection, is_running: bool) -> Result<()> {
        let Restart { at_us, last_partition } = self.restart;
        let sql = "UPDATE restart SET is_running = ?1, at_us = ?2, last_partition = ?3";
        connection.execute(sql, params![is_running, at_us, last_partition.cast_signed()]).map(drop)
    }

    /// Chooses whether the next transactions are cached. They wait for the disk if caching cannot be set up.
    pub(crate) fn choose(&mut self, connection: &Connection, may_be_cached: bool) -> Result<()> {
        let is_on = may_be_cached && (self.is_on || self.prepare(connection));
        if is_on != self.is_on {
            connection.pragma_update(None, "synchronous", if is_on { "NORMAL" } else { "FULL" })?;
            self.is_on = is_on;
        }
        Ok(())
    }

    /// Whether the next start would know that cached commits may be lost. It tries to see to that.
    pub(crate) fn is_noted(&mut self, connection: &Connection) -> bool {
        self.is_noted = self.is_noted || self.note(connection, true).is_ok();
        self.is_noted
    }

    fn prepare(&mut self, connection: &Connection) -> bool {
        if self.is_noted(connection) && self.syncer.is_none() {
            match self.start_syncer() {
                Ok(syncer) => self.syncer = Some(syncer),
                Err(error) => tracing::debug!(target: LOG_TARGET, "a commit is not cached: {error}"),
            }
        }
        self.syncer.is_some()
    }

    fn start_syncer(&self) -> io::Result<Worker<Instant>> {
        // SQLite locks the database and the WAL's index, but never the WAL. So closing this handle releases nothing.
        let (wal, progress) = (File::open(&self.wal_path)?, Arc::clone(&self.progress));
        Worker::start("queen-sync", move |requests| serve_syncs(&wal, &progress, &requests))
    }

    /// Has the last commit synced soon, if it was cached.
    pub(crate) fn committed(&self) {
        let Some(syncer) = self.syncer.as_ref().filter(|_| self.is_on) else { return };
        if self.progress.requested.load(Ordering::SeqCst) == self.progress.started.load(Ordering::SeqCst) {
            self.progress.requested.fetch_add(1, Ordering::SeqCst);
            syncer.send(Instant::now() + SYNC_AFTER);
        }
    }

    /// Notes that a commit has failed.
    ///
    /// # Panics
    /// If a sync has failed that cached commits needed too, as in [`serve_syncs`].
    pub(crate) fn failed(&self, error: &Error) {
        let has_unsynced = self.progress.requested.load(Ordering::SeqCst) > self.progress.done.load(Ordering::SeqCst);
        if has_unsynced
            && error.sqlite_error().is_some_and(|error| error.extended_code.get() == ffi::SQLITE_IOERR_FSYNC)
        {
            give_up(error);
        }
    }

    /// Syncs what is left, and notes that this process has stopped cleanly.
    pub(crate) fn close(mut self, connection: &Connection) {
        self.syncer = None;
        let is_synced = self.progress.requested.load(Ordering::SeqCst) == self.progress.done.load(Ordering::SeqCst);
        if is_synced && let Err(error) = self.choose(connection, false).and_then(|()| self.note(connection, false)) {
            tracing::warn!(
                target: LOG_TARGET,
                "clean stop not noted: {error}; queues with write caching will begin a new leader epoch"
            );
        }
    }
}

/// The body of the thread: syncs the WAL for each request, at its time or when the sender is dropped.
///
/// # Panics
/// If the WAL cannot be synced. Linux may have dropped the pages then, and would report the next sync as a success. But a
/// power failure would take every commit behind them, cached or not.
fn serve_syncs(wal: &File, progress: &Progress, requests: &Receiver<Instant>) {
    while let Ok(due) = requests.recv() {
        // No request comes before this sync has started.
        let _timed_out_or_stopping = requests.recv_timeout(due.saturating_duration_since(Instant::now()));
        progress.started.fetch_add(1, Ordering::SeqCst);
        if let Err(error) = wal.sync_data() {
            give_up(&error);
        }
        progress.done.fetch_add(1, Ordering::SeqCst);
    }
}

fn give_up(error: &dyn std::error::Error) -> ! {
    DiskFailure::raise("cannot sync the write-ahead log, which has cached commits", error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file::Sqlite;

    fn open(dir: &Path, now_us: i64) -> (Connection, WriteCache, i64) {
        let (file, _) = Sqlite::open(dir).unwrap();
        let cache = WriteCache::open(&file.connection, &file.path, now_us).unwrap();
        let at_us = cache.restart().at_us;
        (file.connection, cache, at_us)
    }

    fn waits_for_the_disk(connection: &Connection) -> bool {
        connection.pragma_query_value(None, "synchronous", |row| row.get::<_, i32>(0)).unwrap() == 2
    }

    #[test]
    fn only_a_stop_that_is_not_clean_is_a_restart_and_each_is_later_than_the_last() {
        let dir = tempfile::tempdir().unwrap();
        let restarts = [(10, true), (20, false), (30, true), (40, false), (5, true)].map(|(now_us, stops_cleanly)| {
            let (connection, cache, at_us) = open(dir.path(), now_us);
            if stops_cleanly {
                cache.close(&connection);
            }
            at_us
        });
        assert_eq!(restarts, [0, 0, 30, 30, 31]);
    }

    #[test]
    fn a_stop_syncs_the_last_cached_commit() {
        let dir = tempfile::tempdir().unwrap();
        let (connection, mut cache, _) = open(dir.path(), 1);
        let progress = Arc::clone(&cache.progress);
        cache.choose(&connection, true).unwrap();
        assert!(!waits_for_the_disk(&connection));
        cache.committed();
        cache.choose(&connection, false).unwrap();
        assert!(waits_for_the_disk(&connection));
        cache.committed();
        cache.close(&connection);
        assert_eq!(progress.done.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn nothing_is_cached_until_the_next_start_would_know() {
        let dir = tempfile::tempdir().unwrap();
        let (file, _) = Sqlite::open(dir.path()).unwrap();
        file.connection.pragma_update(None, "query_only", true).unwrap();
        let mut cache = WriteCache::open(&file.connection, &file.path, 1).unwrap();
        cache.choose(&file.connection, true).unwrap();
        assert!(waits_for_the_disk(&file.connection));
        file.connection.pragma_update(None, "query_only", false).unwrap();
        cache.choose(&file.connection, true).unwrap();
        assert!(!waits_for_the_disk(&file.connection));
    }
}

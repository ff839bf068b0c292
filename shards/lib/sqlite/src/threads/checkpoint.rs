//! Checkpoints: copy the write-ahead log (WAL) into the database, so that the WAL can start over.
//!
//! SQLite runs a checkpoint in the commit that fills the WAL, and all writes wait for it. So another thread copies most
//! pages before that, in small steps. The commit that fills the WAL only has the last few pages left.

use std::{
    fs::File,
    io,
    path::Path,
    sync::{Arc, mpsc::Receiver},
};

use queen_storage::disk::DiskFailure;
use rusqlite::{Connection, Result};

use super::{readers::open_query_only, worker::Worker};
use crate::{error::SqliteError, sql::Sql};

const LOG_TARGET: &str = "queen_store::sqlite::checkpoint";

// In older versions, a checkpoint beside another connection's commit could corrupt the database.
const _: () = assert!(rusqlite::ffi::SQLITE_VERSION_NUMBER >= 3_051_003);

/// The WAL is full with this many pages. No step is requested from there on: while one runs, a commit skips its checkpoint, and
/// the WAL cannot start over.
///
/// A page has 4 KiB, which is SQLite's default. Pages of 8 KiB gain nothing, and pages of 16 KiB slow a lone commit by a third.
pub(crate) const WAL_PAGES: u64 = 2000;

/// A step starts when the WAL has grown by this many. Commits share the disk with it, so it has to be short.
const STEP_PAGES: u64 = 256;

/// The writing thread's handle of the thread that runs the steps.
pub(crate) struct Checkpoints {
    worker: Worker<Arc<()>>,
    /// Each request has a clone until its step has ended.
    running: Arc<()>,
    schedule: Schedule,
}

impl Checkpoints {
    /// Starts the thread on the `database` at `path`.
    pub(crate) fn start(path: &Path, database: &'static File) -> Result<Self, SqliteError> {
        let connection = open_query_only(path)?;
        let worker = Worker::start("queen-wal", move |requests| serve_steps(&connection, database, &requests))?;
        Ok(Self { worker, running: Arc::default(), schedule: Schedule::default() })
    }

    /// Whether to start a step, after a commit that has left the WAL at this size.
    pub(crate) fn is_due(&mut self, wal_pages: u64) -> bool {
        self.schedule.is_due(wal_pages)
    }

    /// Starts a step.
    pub(crate) fn step(&self) {
        self.worker.send(Arc::clone(&self.running));
    }

    pub(crate) fn is_running(&self) -> bool {
        Arc::strong_count(&self.running) > 1
    }
}

/// Opens the database's file, and never closes it: SQLite's locks belong to the process, and closing any handle of the
/// file would release them.
pub(crate) fn open_for_good(path: &Path) -> io::Result<&'static File> {
    let database = File::options().write(true).open(path);
    let database = database.map_err(|error| io::Error::other(format!("cannot open {path:?} for writing: {error}")))?;
    Ok(Box::leak(Box::new(database)))
}

/// Tells when to start a step.
#[derive(Debug, Default)]
struct Schedule {
    /// The size of the WAL at the last step, or 0 if the WAL has started over since.
    stepped_at_pages: u64,
}

impl Schedule {
    /// Whether to start a step, after a commit that has left the WAL at this size.
    fn is_due(&mut self, wal_pages: u64) -> bool {
        if wal_pages < self.stepped_at_pages {
            self.stepped_at_pages = 0;
        }
        let is_due = (self.stepped_at_pages + STEP_PAGES..WAL_PAGES).contains(&wal_pages);
        if is_due {
            self.stepped_at_pages = wal_pages;
        }
        is_due
    }
}

/// The present size of the WAL.
pub(crate) fn wal_pages(connection: &Connection) -> Result<u64> {
    connection.one("PRAGMA wal_checkpoint(NOOP)", [], |row| row.get::<_, u32>(1)).map(u64::from)
}

/// Copies as much of the WAL as it can without waiting for other connections.
pub(crate) fn copy_wal(connection: &Connection) -> Result<()> {
    connection.query_row("PRAGMA wal_checkpoint(PASSIVE)", [], |_| Ok(()))
}

/// The body of the thread: runs a step for each request, until the sender is dropped.
///
/// # Panics
/// If the database cannot be synced. Linux may have dropped the pages then, while SQLite counts them as copied. The WAL
/// still has them, and the next start copies them again.
fn serve_steps(connection: &Connection, database: &File, requests: &Receiver<Arc<()>>) {
    while let Ok(_running) = requests.recv() {
        // One step serves all requests that have piled up.
        requests.try_iter().for_each(drop);
        if let Err(error) = copy_wal(connection) {
            tracing::warn!(target: LOG_TARGET, "checkpoint failed, and will be tried again: {error}");
        }
        // SQLite only syncs the database if no commit has come in between.
        if let Err(error) = database.sync_data() {
            DiskFailure::raise("cannot sync the database file", &error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_follow_the_growth_of_the_wal_and_pause_while_it_is_full() {
        let mut schedule = Schedule::default();
        let sizes = [100, 300, 500, 600, 1900, 2200, 2600, 10, 280];
        let due: Vec<_> = sizes.into_iter().filter(|&pages| schedule.is_due(pages)).collect();
        assert_eq!(due, [300, 600, 1900, 280]);
    }
}

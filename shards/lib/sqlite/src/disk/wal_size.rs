//! Shrinks the file of the write-ahead log (WAL).
//!
//! While another program reads the database, the WAL cannot start over, and its file grows. SQLite then keeps that size.
//! A fixed limit would slow down large commits, because a write that extends a file takes longer to sync. So the limit
//! follows what the commits need.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use rusqlite::{Connection, Result};

use crate::{file::BUSY_TIMEOUT, threads::checkpoint::WAL_PAGES};

const PAGE_BYTES: u64 = 4096;

/// Asking for the size costs a sixth of a small commit. So it waits until this many rows have changed, or this many bytes
/// were added.
const UNSEEN_ROWS_MAX: u64 = 8;
const UNSEEN_BYTES_MAX: u64 = 128 << 10;

/// The path of the WAL of a database.
pub(crate) fn wal_path(database: &Path) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push("-wal");
    path.into()
}

/// What the writing thread knows about the size of the WAL.
#[derive(Debug)]
pub(crate) struct WalSize {
    path: PathBuf,
    /// The most pages that it had after a commit, since the last [`shrink`](Self::shrink).
    peak_pages: u64,
    /// How many rows the connection had changed when the size was last noted, and the bytes that were added since.
    noted_at_rows: u64,
    unseen_bytes: u64,
}

impl WalSize {
    pub(crate) fn of(database: &Path) -> Self {
        Self { path: wal_path(database), peak_pages: 0, noted_at_rows: 0, unseen_bytes: 0 }
    }

    /// Counts the bodies and values of a commit.
    pub(crate) fn add(&mut self, bytes: u64) {
        self.unseen_bytes += bytes;
    }

    /// Whether its size is worth asking for, now that the connection has changed this many rows in all.
    pub(crate) fn may_have_grown(&self, rows: u64) -> bool {
        rows - self.noted_at_rows >= UNSEEN_ROWS_MAX || self.unseen_bytes >= UNSEEN_BYTES_MAX
    }

    /// Notes its size after a commit.
    pub(crate) fn note(&mut self, pages: u64, rows: u64) {
        (self.noted_at_rows, self.unseen_bytes) = (rows, 0);
        self.peak_pages = self.peak_pages.max(pages);
    }

    /// Shrinks the file if the commits since the last call have used less than half of it. This waits for no reader.
    pub(crate) fn shrink(&mut self, connection: &Connection) -> Result<()> {
        // A full WAL always stays, and half as much for the commit that fills it.
        let limit_bytes = (WAL_PAGES * 3 / 2).max(2 * std::mem::take(&mut self.peak_pages)) * PAGE_BYTES;
        if fs::metadata(&self.path).is_ok_and(|file| file.len() > limit_bytes) {
            connection.busy_timeout(Duration::ZERO)?;
            let is_blocked = connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get::<_, bool>(0));
            connection.busy_timeout(BUSY_TIMEOUT)?;
            if is_blocked? {
                // Under load there may always be a reader. Then SQLite does it when the WAL starts over.
                return connection.pragma_update(None, "journal_size_limit", limit_bytes.cast_signed());
            }
        }
        connection.pragma_update(None, "journal_size_limit", -1)
    }
}

//! The SQL of all jobs, in a file for each subject. Queries are implemented for a [`File`] or a [`FileReader`].

pub(crate) mod aborted;
pub(crate) mod admin;
pub(crate) mod bundles;
pub(crate) mod columns;
pub(crate) mod commit;
mod compaction;
pub(crate) mod control;
pub(crate) mod create;
pub(crate) mod declarations;
pub(crate) mod encryption;
mod epochs;
mod facade;
pub(crate) mod features;
mod filter;
mod groups;
#[cfg(test)]
mod growth;
mod jumps;
mod kafka_groups;
mod kafka_transactions;
mod keys;
mod large_spans;
mod letter_errors;
mod letters;
pub(crate) mod load;
mod messages;
mod meters;
mod queue_mode;
mod read;
pub(crate) mod reclaim;
pub(crate) mod retain;
pub(crate) mod segments;
mod shelves;
mod staged_offsets;
mod stored;
mod streams;
mod summary;
mod survey;
mod timers;
mod topics;
mod traces;
mod unfinished;
mod usage;
mod users;

use std::{cell::RefCell, future::Future};

use futures_util::FutureExt;
use queen_contracts::queries::Backend;
use queen_model::encryption::KeyRing;
use rusqlite::{Connection, Error, Result, ffi};

use crate::bodies::{
    reader::BodyReader,
    writers::{Growth, Writers},
};

/// The file, as one job sees it. A write has the writer's open transaction.
#[derive(Clone, Copy)]
pub(crate) struct File<'a> {
    pub(crate) connection: &'a Connection,
    pub(crate) now_us: i64,
}

/// The file and the bodies beside it, as a read or a query of maintenance sees them. Its connection cannot write.
#[derive(Clone, Copy)]
pub(crate) struct FileReader<'a> {
    pub(crate) connection: &'a Connection,
    pub(crate) now_us: i64,
    /// No segment with an earlier timestamp can still appear.
    pub(crate) safe_us: i64,
    pub(crate) bodies: &'a RefCell<BodyReader>,
    pub(crate) keys: &'a KeyRing,
    /// Only maintenance may wait for them.
    pub(crate) writers: Option<&'a Writers>,
}

impl Backend for File<'_> {
    type Error = Error;
}

impl Backend for FileReader<'_> {
    type Error = Error;
}

/// The output of a query. None of them ever waits here.
pub(crate) fn at_once<T>(query: impl Future<Output = T>) -> T {
    query.now_or_never().expect("SQLite answers at once")
}

impl<'a> FileReader<'a> {
    pub(crate) fn file(&self) -> File<'a> {
        File { connection: self.connection, now_us: self.now_us }
    }

    pub(crate) fn writers(&self) -> Result<&Writers> {
        self.writers.ok_or(Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_READONLY), None))
    }

    /// Has the writer run a transaction. Maintenance frees space, so it goes on when the disk is full.
    pub(crate) fn write<T: Send + 'static>(
        &self,
        run: impl FnMut(&Connection) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.writers()?.transact(Growth::Freeing, run)
    }
}

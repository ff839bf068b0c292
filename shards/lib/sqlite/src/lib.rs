//! The embedded database: one SQLite file in the data directory, and beside it the files of large [`bodies`]. With the
//! write-ahead log (WAL), a commit is one sequential write and one fsync. With `synchronous = FULL`, everything that
//! was acknowledged survives a power failure.
//!
//! | part | does |
//! |---|---|
//! | `file`, `migrations` | open the file, and bring its schema up to date |
//! | `threads` | take the jobs: one thread writes, and others read |
//! | `journal` | commits batches to files instead, and has the database follow |
//! | `queries`, `sql` | have their SQL, and run it |
//! | `bodies`, `tier` | keep large bodies in files, and the index of those in a bucket |
//! | `disk` | looks after the free space |
//! | `backup` | copies the store, and restores it |
//!
//! Its log lines have targets below `queen_store::sqlite`, by which operators filter them.

mod backup;
mod bodies;
mod clock;
mod disk;
mod error;
mod failure;
mod file;
mod journal;
mod migrations;
mod queries;
mod sql;
mod threads;
mod tier;

pub use self::{
    backup::{BackupReport, Step, back_up, error::BackupError, objects::NeededObjects, restore},
    bodies::options::FileOptions,
    disk::steps::Remains,
    error::SqliteError,
    file::{DATABASE_FILE, Sqlite},
    journal::frame as journal_frame,
    threads::{Threads, maintainer::Maintainer},
    tier::open_index,
};

//! The embedded database: one SQLite file in the data directory, and beside it the files of large [`bodies`]. With the
//! write-ahead log (WAL), a commit is one sequential write and one fsync. With `synchronous = FULL`, everything that
//! was acknowledged survives a power failure.

mod aborted;
mod admin;
pub(crate) mod backup;
mod bodies;
mod bundles;
mod caching;
mod checkpoint;
mod clock;
mod columns;
mod commit;
mod control;
mod copy_on_write;
mod create;
mod declarations;
pub(crate) mod disk_space;
mod encryption;
mod epochs;
pub(crate) mod error;
mod facade;
mod failure;
mod features;
pub(crate) mod file;
mod filter;
mod groups;
#[cfg(test)]
mod growth;
mod kafka_groups;
mod kafka_transactions;
mod keys;
mod letters;
mod load;
mod messages;
mod migrations;
mod queue_mode;
mod read;
mod readers;
mod reclaim;
mod retain;
mod segments;
mod spin;
mod staged_offsets;
mod stored;
mod summary;
mod survey;
pub(crate) mod threads;
pub(crate) mod tier;
mod timers;
mod topics;
mod traces;
mod usage;
mod wal_size;
mod worker;
mod write;
mod writer;

pub use self::bodies::options::FileOptions;

//! Bodies in files beside the database.
//!
//! The bodies of a large group of commits are appended to one file for all partitions, and synced. Then SQLite commits
//! the rows that name them. That is the only commit point: bytes that no row names are dead space, so there is nothing
//! to recover after a crash.
//!
//! A file has a row in the table `holder` before it exists. It is a spare, then open, then sealed. A sealed file never
//! changes, and is removed as a whole.

pub(super) mod appender;
pub(super) mod cold;
pub(super) mod directory;
pub(super) mod file;
mod freeing;
pub(super) mod holders;
pub(super) mod housekeeper;
pub(super) mod liveness;
pub(super) mod open_files;
pub(super) mod options;
pub(super) mod reader;
mod replace;
mod rewrite;
mod signal;
pub(super) mod site;
mod spares;
pub(super) mod start;
pub(super) mod status;
mod supply;
pub(super) mod writers;

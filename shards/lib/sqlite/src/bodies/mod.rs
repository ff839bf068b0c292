//! Bodies in files beside the database.
//!
//! The bodies of a large group of commits are appended to one file for all partitions, and synced. Then SQLite commits
//! the rows that name them. That is the only commit point: bytes that no row names are dead space, so there is nothing
//! to recover after a crash. The [journal](crate::journal) has files of its own here, which are like these once they are sealed.
//!
//! A file has a row in the table `holder` before it exists. It is a spare, then open, then sealed. A sealed file never
//! changes, and is removed as a whole.

pub(crate) mod appender;
pub(crate) mod cold;
pub(crate) mod directory;
pub(crate) mod file;
mod freeing;
pub(crate) mod holders;
pub(crate) mod housekeeper;
pub(crate) mod liveness;
pub(crate) mod open_files;
pub(crate) mod options;
pub(crate) mod reader;
mod recycled;
mod replace;
mod rewrite;
pub(crate) mod row_sum;
mod shrinker;
pub(crate) mod spares;
pub(crate) mod start;
pub(crate) mod status;
pub(crate) mod supply;
pub(crate) mod writers;

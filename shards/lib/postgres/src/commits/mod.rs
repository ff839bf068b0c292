//! Commits batches and bundles: the [lanes](lane) that send them, and their statements.

mod append;
pub(crate) mod bundles;
pub(crate) mod caching;
pub(crate) mod columns;
pub(crate) mod commit;
pub(crate) mod lane;
pub(crate) mod locks;
pub(crate) mod movable;
mod timer_writes;
pub(crate) mod write_check;

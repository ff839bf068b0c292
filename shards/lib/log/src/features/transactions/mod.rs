//! Queen's transactions, and the keys and permits that only they write.

mod bundle_commit;
pub(crate) mod bundles;
mod contention;
pub(crate) mod key_reads;
mod keys;
pub(crate) mod locks;
mod permits;
pub(crate) mod transaction;

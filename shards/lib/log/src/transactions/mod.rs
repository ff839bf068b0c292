//! Queen's transactions, and the keys and permits that only they write.

pub(crate) mod key_reads;
mod keys;
pub(crate) mod locks;
mod permits;
pub(crate) mod transaction;

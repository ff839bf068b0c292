//! The database's space on its disk: what is free, what is kept in reserve, and the size of the write-ahead log.

pub(crate) mod copy_on_write;
pub(crate) mod disk_space;
pub(crate) mod steps;
pub(crate) mod wal_size;

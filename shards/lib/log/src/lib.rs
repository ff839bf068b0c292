//! The durable queue engine as pure logic: no I/O, no clock, no runtime.
//!
//! A queue has partitions. A partition is a log of messages with offsets from 0. In each partition, a consumer group
//! has one cursor and at most one lease.
//!
//! The [`Log`](engine::Log) takes [requests](request), asks the [store] for the [rows](row) that it needs, gives it the
//! writes, and answers once they are durable. It caches rows and uses optimistic concurrency: each write names the
//! version of the row that it replaces. If another broker has changed the row first, the store skips the write; the log
//! then reads the row again and retries.

pub mod browse;
pub mod bundle;
pub mod compaction;
pub mod encryption;
pub mod engine;
pub mod expiries;
pub mod groups;
pub mod histogram;
pub mod id;
pub mod kafka;
pub mod key;
pub mod latencies;
pub mod letter;
mod number;
pub mod options;
pub mod permit;
pub mod placement;
pub mod quota;
pub mod read;
pub mod record;
pub mod request;
pub mod retention;
pub mod row;
pub mod segment;
pub mod store;
pub mod stored;
pub mod summary;
pub mod timer;
pub mod trace;
pub mod transaction;

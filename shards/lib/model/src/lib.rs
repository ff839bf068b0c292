//! What durable queues are made of: requests and answers, rows, segments, Kafka's batches, and the work of a store. No I/O,
//! no clock, no runtime.
//!
//! A queue has partitions. A partition is a log of messages with offsets from 0. In each partition, a consumer group
//! has one cursor, with at most one lease or with [leases per message](spans).
//!
//! The log, which is the engine in `queen_log`, takes [requests](request), asks the [store] for the [rows](row) that it
//! needs, and gives it the writes. Protocols and databases need only this crate.

pub mod bound;
pub mod browse;
pub mod bundle;
pub mod clearance;
pub mod compaction;
pub mod delay;
pub mod encryption;
pub mod expiries;
pub mod groups;
pub mod health;
pub mod histogram;
pub mod homes;
pub mod id;
pub mod jumps;
pub mod kafka;
pub mod key;
pub mod latencies;
pub mod leases;
pub mod letter;
pub mod letter_errors;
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
pub mod sharing;
pub mod small_write;
pub mod spans;
pub mod store;
pub mod stored;
pub mod stream;
pub mod summary;
pub mod timer;
pub mod trace;
pub mod transaction;

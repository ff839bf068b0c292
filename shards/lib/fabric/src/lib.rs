//! Lanes between cores, wake-ups, the slice hash, and placement.
//!
//! This crate has what the shards of one process share, and nothing that they own:
//!
//! - [`lane`]: the bounded ring between two shards and its doorbell. It needs no runtime and is tested with loom.
//! - [`port`]: requests and replies over lanes, with credits and cancellation.
//! - [`slice`](mod@slice): which data shard owns a queue.
//! - [`placement`]: which role runs on which core.
//! - [`budget`]: node-wide limits, taken by the shards in chunks.
//! - [`members`]: the nodes of a cluster, and which of them owns a partition.
//! - [`memory`]: the allocator, and what returns freed memory to the operating system.

pub mod lane;
mod sync;

#[cfg(not(loom))]
pub mod budget;
#[cfg(not(loom))]
pub mod members;
#[cfg(not(loom))]
pub mod memory;
#[cfg(not(loom))]
pub mod placement;
#[cfg(not(loom))]
pub mod port;
#[cfg(not(loom))]
pub mod slice;

/// The number of a shard in its mesh of lanes, from 0 to the number of shards minus 1.
pub type ShardId = u16;

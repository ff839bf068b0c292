//! What is known of the store's rows: the cache, how steps ask for rows, and how rows leave it.

pub(crate) mod cache;
mod catch_up;
mod doomed;
mod evicted;
mod forget;
mod formats;
mod isolation;
mod losses;
mod pinned;
mod resolve;
mod restarts;
mod room;
mod sharing;
pub(crate) mod shrink;
pub(crate) mod table;
mod use_order;
pub(crate) use self::{
    cache::{Arrival, Cache, CachedSegment, Partition, Queue},
    catch_up::ReadFor,
    doomed::Doomed,
    losses::Losses,
    resolve::{Resolution, newest_below},
    room::{EvictionState, RowMemory},
    table::{CursorKey, GroupSlot, PartitionSlot, QueueSlot, Table},
};

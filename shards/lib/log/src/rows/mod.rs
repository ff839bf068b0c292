//! What is known of the store's rows: the cache, how rows get into it, and how they leave it.

pub(crate) mod cache;
pub(crate) mod doomed;
mod evicted;
mod forget;
mod loaded;
mod pinned;
pub(crate) mod resolve;
pub(crate) mod room;
pub(crate) mod shrink;
pub(crate) mod table;
mod use_order;

//! How this broker and the others on the same store learn of each other's writes.

pub(crate) mod hints;
mod log_ends;
pub(crate) mod refresh;
mod starts;
pub(crate) use self::{
    hints::{News, PartitionName, PeerHint},
    log_ends::DeferredEnds,
    refresh::{CURSORS_MAX, Refresh},
    starts::RecentStarts,
};

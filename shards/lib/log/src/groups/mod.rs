//! Consumer groups: their cursors, the partitions that have messages for them, and who else moves them.

mod candidates;
mod changes;
mod facades;
pub(crate) mod group;
mod members;
mod queue_mode;
mod scan;
mod shares;
pub(crate) mod timed;
mod times;
pub(crate) mod unread;
mod waiting;
pub(crate) use self::{
    group::{Availability, CursorState, Group},
    members::KafkaMembers,
    scan::{PAGE_ROWS, Scan},
    unread::Unread,
};

//! The handlers of the ephemeral routes, one file per family. `dispatch` calls them.
//!
//! A handler parses the request and looks up the owner of its partition. If that is this shard, it calls the engine. If
//! not, it sends the request to the owner.

mod ack;
pub(crate) mod declare;
mod exchange;
pub(crate) mod group;
mod headers;
mod pop;
mod push;
pub(crate) mod reads;
mod reply;
pub(crate) mod request;
mod requests;
pub(crate) mod reset;
mod serve;

use queen_ephemeral::QUEUE_MODE;
use queen_fabric::ShardId;
use queen_wire::{body::BodyError, name, target};

use crate::{
    http::handler::{ApiError, Call, Edge},
    shard::engine::check_not_inbox,
};

impl Edge {
    /// Notes the shard that serves a request, which its connection may [move](crate::http::connection) to. Returns whether that
    /// is this one.
    fn note_owner(&self, shard: Option<ShardId>) -> bool {
        self.last_owner.set(shard);
        shard == Some(self.id())
    }
}

impl Call<'_> {
    /// Checks that the caller may pop and acknowledge messages of a queue in a group, or without one.
    fn check_consumer(&self, queue: &str, group: Option<&str>) -> Result<(), ApiError> {
        self.guard.check_consume(queue, group.unwrap_or(QUEUE_MODE))
    }

    /// The queue that the path names, decoded and checked.
    fn queue(&self) -> Result<String, ApiError> {
        let queue = self.name(0, "queue")?;
        check_not_inbox(&queue)?;
        Ok(queue)
    }

    /// A name in the path, decoded and checked.
    fn name(&self, segment: usize, field: &'static str) -> Result<String, ApiError> {
        let raw = self.segments[segment].unwrap_or_default();
        let name = target::decode_segment(raw).map_err(|fault| BodyError::Segment { field, fault })?;
        name::check(field, &name)?;
        Ok(name.into_owned())
    }
}

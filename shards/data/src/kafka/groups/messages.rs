//! The requests for the coordinator of a group, and its answers. They own their data, so they can cross shards.

use queen_kafka::group::{Join, MemberRef, Reply, SyncRequest};
use queen_log::kafka::groups::{GroupId, OffsetWrite};
use queen_wire::kafka::{ErrorCode, describe_groups};

use crate::kafka::storage::Credential;

/// A request to the coordinator of a group.
#[derive(Debug)]
pub struct GroupAsk {
    pub(super) credential: Credential,
    pub(super) group: GroupId,
    pub(super) request: GroupRequest,
}

#[derive(Debug)]
pub(in crate::kafka) enum GroupRequest {
    Join(Join),
    Sync(SyncRequest),
    Heartbeat {
        member: MemberRef,
        generation: i32,
    },
    Leave(Vec<MemberRef>),
    Commit {
        member: MemberRef,
        generation: i32,
        offsets: Vec<OffsetWrite>,
    },
    /// Deletes offsets, by topic.
    DeleteOffsets(Vec<(String, Vec<OffsetWrite>)>),
    Describe,
    Delete,
}

/// What a coordinator answers if it does not refuse the whole request.
#[derive(Debug)]
pub enum GroupAnswer {
    Done,
    /// To a join or a sync.
    Rebalance(Reply),
    /// A code for each member that leaves, or for each topic whose offsets are deleted.
    Codes(Vec<ErrorCode>),
    /// `None` if the group has no members.
    Description(Option<describe_groups::Group<'static>>),
}

pub(crate) type GroupResult = Result<GroupAnswer, ErrorCode>;

//! The requests for the coordinator of a group, and its answers. They own their data, so they can cross shards.

use std::sync::Arc;

use queen_kafka::group::{Join, MemberRef, Reply, SyncRequest};
use queen_log::kafka::{
    groups::{GroupId, OffsetWrite},
    transactions::Serial,
};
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
    /// Stores offsets that wait for the end of a transaction.
    Stage {
        member: MemberRef,
        generation: i32,
        stage: Stage,
    },
    /// Deletes offsets, by topic.
    DeleteOffsets(Vec<(String, Vec<OffsetWrite>)>),
    Describe,
    Delete,
    /// Only starts the coordinator, if the group has members.
    Load,
}

/// Offsets of a transaction.
#[derive(Debug)]
pub(in crate::kafka) struct Stage {
    /// The transactional id.
    pub(in crate::kafka) id: Arc<str>,
    pub(in crate::kafka) serial: Serial,
    pub(in crate::kafka) offsets: Vec<OffsetWrite>,
}

impl GroupRequest {
    /// Whether it counts as a use of the group.
    pub(super) fn may_change_group(&self) -> bool {
        !matches!(self, Self::Describe | Self::Load)
    }

    /// The answer of a group without members, if that needs no coordinator.
    pub(super) fn answer_without_members(&self) -> Option<GroupResult> {
        const UNKNOWN: ErrorCode = ErrorCode::UNKNOWN_MEMBER_ID;
        match self {
            Self::Join(join) if !join.member.member_id.is_empty() => Some(Err(UNKNOWN)),
            Self::Sync(_)
            | Self::Heartbeat { .. }
            | Self::Commit { generation: 0.., .. }
            | Self::Stage { generation: 0.., .. } => Some(Err(UNKNOWN)),
            Self::Leave(members) => Some(Ok(GroupAnswer::Codes(vec![UNKNOWN; members.len()]))),
            Self::Describe => Some(Ok(GroupAnswer::Description(None))),
            Self::Load => Some(Ok(GroupAnswer::Done)),
            Self::Join(_) | Self::Commit { .. } | Self::Stage { .. } | Self::DeleteOffsets(_) | Self::Delete => None,
        }
    }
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

//! The requests for the coordinator of a group, and its answers. They own their data, so they can cross shards.

use std::sync::Arc;

use queen_fabric::budget::PoolPermit;
use queen_kafka::{
    KafkaError,
    group::{
        Description, Join, MemberRef, Reply, Sender, SyncRequest,
        consumer::{Found, Heartbeat, Lookup},
    },
};
use queen_model::kafka::{
    groups::{GroupId, OffsetWrite},
    transactions::Serial,
};
use queen_wire::kafka::{ErrorCode, consumer_group_heartbeat};

use crate::kafka::storage::Credential;

/// A request to the coordinator of a group.
#[derive(Debug)]
pub struct GroupAsk {
    pub(super) credential: Credential,
    pub(super) group: GroupId,
    pub(super) request: GroupRequest,
    /// The topics that were looked up, if the request has been [returned](Returned) for that.
    pub(super) found: Option<Found>,
}

/// A request that a coordinator returns, because it has to know of some topics first.
#[derive(Debug)]
pub struct Returned {
    pub(super) request: GroupRequest,
    pub(super) lookups: Vec<Lookup>,
}

#[derive(Debug)]
pub(in crate::kafka) enum GroupRequest {
    /// These two wait without their frames, so a permit counts their bytes.
    Join(Join, #[expect(dead_code, reason = "only held")] PoolPermit),
    Sync(SyncRequest, #[expect(dead_code, reason = "only held")] PoolPermit),
    Heartbeat {
        member: MemberRef,
        generation: i32,
    },
    Leave(Vec<MemberRef>),
    ConsumerHeartbeat(Box<Heartbeat>),
    /// Checks the member that wants to read offsets.
    CheckFetch {
        member: MemberRef,
        epoch: i32,
    },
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
    /// Sets the offsets of a share group without members.
    AlterShareOffsets(Vec<OffsetWrite>),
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
        !matches!(self, Self::Describe | Self::Load | Self::CheckFetch { .. })
    }

    /// Whether it mainly keeps a session alive, and may pass other requests.
    pub(super) fn is_heartbeat(&self) -> bool {
        match self {
            Self::ConsumerHeartbeat(heartbeat) => heartbeat.is_routine(),
            _ => matches!(self, Self::Heartbeat { .. }),
        }
    }

    /// Who sends it, if the group may have to know of topics for it.
    pub(super) fn sender(&self) -> Option<Sender<'_>> {
        match self {
            Self::Join(join, _) => Some(Sender::Join(join)),
            Self::Heartbeat { member, .. } => Some(Sender::Classic(member)),
            Self::ConsumerHeartbeat(heartbeat) => Some(Sender::Consumer(heartbeat)),
            _ => None,
        }
    }

    /// The code with which a share group refuses it, if it is only for the other types.
    pub(super) fn refusal_by_share_group(&self) -> Option<ErrorCode> {
        match self {
            Self::Join(..) => Some(ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
            Self::Sync(..) | Self::Heartbeat { .. } | Self::Leave(_) => Some(ErrorCode::UNKNOWN_MEMBER_ID),
            Self::CheckFetch { .. } | Self::Commit { .. } | Self::Stage { .. } | Self::DeleteOffsets(_) => {
                Some(ErrorCode::GROUP_ID_NOT_FOUND)
            }
            Self::ConsumerHeartbeat(_) | Self::AlterShareOffsets(_) | Self::Describe | Self::Delete | Self::Load => {
                None
            }
        }
    }

    /// The answer of a group without members, if that needs no coordinator.
    pub(super) fn answer_without_members(&self) -> Option<GroupResult> {
        const UNKNOWN: ErrorCode = ErrorCode::UNKNOWN_MEMBER_ID;
        match self {
            Self::Join(join, _) if !join.member.member_id.is_empty() => Some(Err(UNKNOWN)),
            Self::ConsumerHeartbeat(heartbeat) => (!heartbeat.is_join()).then_some(Err(UNKNOWN)),
            Self::Sync(..)
            | Self::Heartbeat { .. }
            | Self::Commit { generation: 0.., .. }
            | Self::Stage { generation: 0.., .. } => Some(Err(UNKNOWN)),
            Self::Leave(members) => Some(Ok(GroupAnswer::Codes(vec![UNKNOWN; members.len()]))),
            Self::Describe => Some(Ok(GroupAnswer::Description(None))),
            Self::Load | Self::CheckFetch { .. } => Some(Ok(GroupAnswer::Done)),
            Self::Join(..)
            | Self::Commit { .. }
            | Self::Stage { .. }
            | Self::DeleteOffsets(_)
            | Self::AlterShareOffsets(_)
            | Self::Delete => None,
        }
    }
}

/// What a coordinator answers if it does not refuse the whole request.
#[derive(Debug)]
pub enum GroupAnswer {
    /// The request is served, and has no result.
    Done,
    /// To a join or a sync.
    Rebalance(Reply),
    /// To a ConsumerGroupHeartbeat, whose errors have messages.
    Heartbeat(Result<consumer_group_heartbeat::Response<'static>, KafkaError>),
    /// To a join or a heartbeat. Handlers never see it.
    Returned(Box<Returned>),
    /// A code for each member that leaves, or for each topic whose offsets are deleted.
    Codes(Vec<ErrorCode>),
    /// `None` if the group has no members.
    Description(Option<Description>),
}

/// A coordinator's answer, or the code with which it refuses the whole request.
pub type GroupResult = Result<GroupAnswer, ErrorCode>;

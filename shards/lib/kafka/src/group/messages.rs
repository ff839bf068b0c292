//! The requests that a group takes and the replies that it gives. They own their data, so they can cross shards.

use bytes::Bytes;
use queen_wire::kafka::{ErrorCode, join_group, sync_group};

/// How a request names a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRef {
    /// The id that the group gave out. It is empty if the client has none.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
}

/// A JoinGroup request.
#[derive(Clone, Debug)]
pub struct Join {
    /// The sender.
    pub member: MemberRef,
    /// The client id in the request header.
    pub client_id: String,
    /// The client's address, for DescribeGroups.
    pub client_host: String,
    /// How long the member may be silent.
    pub session_timeout_ms: i32,
    /// How long a rebalance waits for the member. If it is not positive, the session timeout applies.
    pub rebalance_timeout_ms: i32,
    /// The kind of group, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// The name and metadata of each protocol that the member supports, in order of preference.
    pub protocols: Vec<(String, Bytes)>,
    /// The version of the request.
    pub version: i16,
    /// Random bits for a new member id.
    pub entropy: u128,
}

/// A SyncGroup request.
#[derive(Clone, Debug, Default)]
pub struct SyncRequest {
    /// The sender.
    pub member: MemberRef,
    /// The generation that the member joined.
    pub generation: i32,
    /// The protocol type that the member expects.
    pub protocol_type: Option<String>,
    /// The protocol that the member expects.
    pub protocol_name: Option<String>,
    /// The leader's assignment for each member id.
    pub assignments: Vec<(String, Bytes)>,
}

/// The response to a request that may have had to wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Answers a [`Join`].
    Join(join_group::Response<'static>),
    /// Answers a [`SyncRequest`].
    Sync(sync_group::Response<'static>),
}

impl Reply {
    pub(super) fn join_error(error_code: ErrorCode, member_id: &str) -> Self {
        Self::Join(join_group::Response { error_code, member_id: member_id.to_owned().into(), ..Default::default() })
    }

    pub(super) fn sync_error(error_code: ErrorCode) -> Self {
        Self::Sync(sync_group::Response { error_code, ..Default::default() })
    }
}

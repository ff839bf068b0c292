//! JoinGroup: enters the next generation of a group.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    JoinGroup: Request<'a> => Response<'a>;

    /// A member and its protocols, in order of preference. A new member has an empty id.
    struct Request<'a> {
        group_id: &'a str,
        session_timeout_ms: i32,
        rebalance_timeout_ms: i32 [1..] = -1,
        member_id: &'a str,
        group_instance_id: Option<&'a str> [5..],
        protocol_type: &'a str,
        protocols: Vec<Protocol<'a>>,
        reason: Option<&'a str> [8..],
    }

    /// A protocol, such as a partition assignor, and the member's metadata for it.
    struct Protocol<'a> {
        name: &'a str,
        metadata: &'a [u8],
    }

    /// The new generation. Only the leader receives the members.
    struct Response<'a> {
        throttle_time_ms: i32 [2..],
        error_code: ErrorCode,
        generation_id: i32 = -1,
        protocol_type: Option<Cow<'a, str>> [7..],
        protocol_name: Option<Cow<'a, str>> {nullable 7..},
        leader: Cow<'a, str>,
        skip_assignment: bool [9..],
        member_id: Cow<'a, str>,
        members: Vec<Member<'a>>,
    }

    /// A member and its metadata for the selected protocol.
    struct Member<'a> {
        member_id: Cow<'a, str>,
        group_instance_id: Option<Cow<'a, str>> [5..],
        metadata: Cow<'a, [u8]>,
    }
}

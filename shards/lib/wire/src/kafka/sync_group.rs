//! SyncGroup: distributes the leader's assignments to the members of a group.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    SyncGroup: Request<'a> => Response<'a>;

    /// A member that asks for its assignment. Only the leader sends assignments.
    struct Request<'a> {
        group_id: &'a str,
        generation_id: i32,
        member_id: &'a str,
        group_instance_id: Option<&'a str> [3..],
        protocol_type: Option<&'a str> [5..],
        protocol_name: Option<&'a str> [5..],
        assignments: Vec<Assignment<'a>>,
    }

    /// The assignment of one member.
    struct Assignment<'a> {
        member_id: &'a str,
        assignment: &'a [u8],
    }

    /// The member's own assignment.
    struct Response<'a> {
        throttle_time_ms: i32 [1..],
        error_code: ErrorCode,
        protocol_type: Option<Cow<'a, str>> [5..],
        protocol_name: Option<Cow<'a, str>> [5..],
        assignment: Cow<'a, [u8]>,
    }
}

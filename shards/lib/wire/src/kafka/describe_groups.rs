//! DescribeGroups: reads the state and members of groups.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    DescribeGroups: Request<'a> => Response<'a>;

    /// The groups to describe.
    struct Request<'a> {
        groups: Vec<&'a str>,
        include_authorized_operations: bool [3..],
    }

    /// The description of each group.
    struct Response<'a> {
        throttle_time_ms: i32 [1..],
        groups: Vec<Group<'a>>,
    }

    /// One group. `protocol_data` is the name of the selected protocol.
    struct Group<'a> {
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>> [6..],
        group_id: Cow<'a, str>,
        group_state: Cow<'a, str>,
        protocol_type: Cow<'a, str>,
        protocol_data: Cow<'a, str>,
        members: Vec<Member<'a>>,
        authorized_operations: i32 [3..] = i32::MIN,
    }

    /// A member with its metadata and assignment.
    struct Member<'a> {
        member_id: Cow<'a, str>,
        group_instance_id: Option<Cow<'a, str>> [4..],
        client_id: Cow<'a, str>,
        client_host: Cow<'a, str>,
        member_metadata: Cow<'a, [u8]>,
        member_assignment: Cow<'a, [u8]>,
    }
}

//! LeaveGroup: removes members from a group.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    LeaveGroup: Request<'a> => Response<'a>;

    /// One member or, from version 3 on, several.
    struct Request<'a> {
        group_id: &'a str,
        member_id: &'a str [0..=2],
        members: Vec<RequestMember<'a>> [3..],
    }

    /// A member to remove. The instance id alone identifies a static member.
    struct RequestMember<'a> {
        member_id: &'a str,
        group_instance_id: Option<&'a str>,
        reason: Option<&'a str> [5..],
    }

    /// The result for the group and for each member.
    struct Response<'a> {
        throttle_time_ms: i32 [1..],
        error_code: ErrorCode,
        members: Vec<ResponseMember<'a>> [3..],
    }

    /// The result for one member.
    struct ResponseMember<'a> {
        member_id: Cow<'a, str>,
        group_instance_id: Option<Cow<'a, str>>,
        error_code: ErrorCode,
    }
}

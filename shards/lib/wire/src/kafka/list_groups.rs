//! ListGroups: lists the groups that a broker coordinates.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    ListGroups: Request<'a> => Response<'a>;

    /// The states and types to list. An empty filter matches every group.
    struct Request<'a> {
        states_filter: Vec<&'a str> [4..],
        types_filter: Vec<&'a str> [5..],
    }

    /// The groups that match.
    struct Response<'a> {
        throttle_time_ms: i32 [1..],
        error_code: ErrorCode,
        groups: Vec<Group<'a>>,
    }

    /// One group.
    struct Group<'a> {
        group_id: Cow<'a, str>,
        protocol_type: Cow<'a, str>,
        group_state: Cow<'a, str> [4..],
        group_type: Cow<'a, str> [5..],
    }
}

//! ShareGroupDescribe (key 77): reads the state and members of share groups.

use std::borrow::Cow;

use super::{ErrorCode, consumer_group_describe::Assignment, schema::messages};

messages! {
    ShareGroupDescribe: Request<'a> => Response<'a>;

    /// The groups to describe.
    struct Request<'a> {
        group_ids: Vec<&'a str>,
        include_authorized_operations: bool,
    }

    /// The description of each group.
    struct Response<'a> {
        throttle_time_ms: i32,
        groups: Vec<Group<'a>>,
    }

    /// One group.
    struct Group<'a> {
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        group_id: Cow<'a, str>,
        group_state: Cow<'a, str>,
        group_epoch: i32,
        assignment_epoch: i32,
        assignor_name: Cow<'a, str>,
        members: Vec<Member<'a>>,
        authorized_operations: i32 = i32::MIN,
    }

    /// A member with its partitions.
    struct Member<'a> {
        member_id: Cow<'a, str>,
        rack_id: Option<Cow<'a, str>>,
        member_epoch: i32,
        client_id: Cow<'a, str>,
        client_host: Cow<'a, str>,
        subscribed_topic_names: Vec<Cow<'a, str>>,
        assignment: Assignment<'a>,
    }
}

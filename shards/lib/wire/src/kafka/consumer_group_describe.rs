//! ConsumerGroupDescribe (key 69): reads the state and members of groups of the type `consumer`.

use std::borrow::Cow;

use super::{ErrorCode, Uuid, schema::messages};

messages! {
    ConsumerGroupDescribe: Request<'a> => Response<'a>;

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

    /// A member, with the partitions that it has and those that it is to get. Its type is 0 if it is classic, else 1.
    struct Member<'a> {
        member_id: Cow<'a, str>,
        instance_id: Option<Cow<'a, str>>,
        rack_id: Option<Cow<'a, str>>,
        member_epoch: i32,
        client_id: Cow<'a, str>,
        client_host: Cow<'a, str>,
        subscribed_topic_names: Vec<Cow<'a, str>>,
        subscribed_topic_regex: Option<Cow<'a, str>>,
        assignment: Assignment<'a>,
        target_assignment: Assignment<'a>,
        member_type: i8 [1..] = -1,
    }

    /// Partitions, by topic.
    struct Assignment<'a> {
        topic_partitions: Vec<TopicPartitions<'a>>,
    }

    /// Partitions of one topic.
    struct TopicPartitions<'a> {
        topic_id: Uuid,
        topic_name: Cow<'a, str>,
        partitions: Vec<i32>,
    }
}

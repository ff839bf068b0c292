//! DescribeShareGroupOffsets (key 90): reads the start offsets and the lag of share groups.

use std::borrow::Cow;

use super::{ErrorCode, Uuid, schema::messages};

messages! {
    DescribeShareGroupOffsets: Request<'a> => Response<'a>;

    /// The groups to read.
    struct Request<'a> {
        groups: Vec<RequestGroup<'a>>,
    }

    /// A group. Null stands for all its topics.
    struct RequestGroup<'a> {
        group_id: &'a str,
        topics: Option<Vec<RequestTopic<'a>>>,
    }

    /// Partitions of one topic.
    struct RequestTopic<'a> {
        topic_name: &'a str,
        partitions: Vec<i32>,
    }

    /// The offsets of each group.
    struct Response<'a> {
        throttle_time_ms: i32,
        groups: Vec<ResponseGroup<'a>>,
    }

    /// The offsets of one group.
    struct ResponseGroup<'a> {
        group_id: Cow<'a, str>,
        topics: Vec<ResponseTopic<'a>>,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
    }

    /// Those in one topic.
    struct ResponseTopic<'a> {
        topic_name: Cow<'a, str>,
        topic_id: Uuid,
        partitions: Vec<ResponsePartition<'a>>,
    }

    /// The lowest unfinished offset, and the number of records left. Both are -1 if the group has not started there.
    struct ResponsePartition<'a> {
        partition_index: i32,
        start_offset: i64,
        leader_epoch: i32,
        lag: i64 [1..] = -1,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
    }
}

//! OffsetCommit: stores a consumer group's offsets.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    OffsetCommit: Request<'a> => Response<'a>;

    /// The offsets to store. A client that is not a member sends generation -1.
    struct Request<'a> {
        group_id: &'a str,
        generation_id_or_member_epoch: i32 = -1,
        member_id: &'a str,
        group_instance_id: Option<&'a str> [7..],
        retention_time_ms: i64 [0..=4] = -1,
        topics: Vec<RequestTopic<'a>>,
    }

    /// The offsets in one topic.
    struct RequestTopic<'a> {
        name: &'a str,
        partitions: Vec<RequestPartition<'a>>,
    }

    /// The next offset to read in one partition.
    struct RequestPartition<'a> {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [6..] = -1,
        committed_metadata: Option<&'a str>,
    }

    /// The result for each partition.
    struct Response<'a> {
        throttle_time_ms: i32 [3..],
        topics: Vec<ResponseTopic<'a>>,
    }

    /// The results for one topic.
    struct ResponseTopic<'a> {
        name: Cow<'a, str>,
        partitions: Vec<ResponsePartition>,
    }

    /// The result for one partition.
    struct ResponsePartition {
        partition_index: i32,
        error_code: ErrorCode,
    }
}

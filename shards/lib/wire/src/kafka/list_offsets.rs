//! ListOffsets: finds the start or end of a partition, or the offset at a point in time.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    ListOffsets: Request<'a> => Response<'a>;

    /// The timestamps to look up.
    struct Request<'a> {
        replica_id: i32,
        isolation_level: i8 [2..],
        topics: Vec<RequestTopic<'a>>,
        timeout_ms: i32 [10..],
    }

    /// The lookups in one topic.
    struct RequestTopic<'a> {
        name: &'a str,
        partitions: Vec<RequestPartition>,
    }

    /// The lookup in one partition. A timestamp of -1 means its end, and -2 its start.
    struct RequestPartition {
        partition_index: i32,
        current_leader_epoch: i32 [4..] = -1,
        timestamp: i64,
    }

    /// The offset found for each partition.
    struct Response<'a> {
        throttle_time_ms: i32 [2..],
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
        timestamp: i64 = -1,
        offset: i64 = -1,
        leader_epoch: i32 [4..] = -1,
    }
}

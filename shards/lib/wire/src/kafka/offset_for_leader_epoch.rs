//! OffsetForLeaderEpoch: finds where a leader epoch ends, so that a consumer can detect truncation.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    OffsetForLeaderEpoch: Request<'a> => Response<'a>;

    /// The epochs to look up.
    struct Request<'a> {
        replica_id: i32 [3..] = -2,
        topics: Vec<RequestTopic<'a>>,
    }

    /// The lookups in one topic.
    struct RequestTopic<'a> {
        topic: &'a str,
        partitions: Vec<RequestPartition>,
    }

    /// The lookup in one partition.
    struct RequestPartition {
        partition: i32,
        current_leader_epoch: i32 = -1,
        leader_epoch: i32,
    }

    /// The result for each partition.
    struct Response<'a> {
        throttle_time_ms: i32,
        topics: Vec<ResponseTopic<'a>>,
    }

    /// The results for one topic.
    struct ResponseTopic<'a> {
        topic: Cow<'a, str>,
        partitions: Vec<ResponsePartition>,
    }

    /// The result for one partition.
    struct ResponsePartition {
        error_code: ErrorCode,
        partition: i32,
        leader_epoch: i32 = -1,
        end_offset: i64 = -1,
    }
}

//! OffsetDelete: deletes committed offsets of a consumer group.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    OffsetDelete: Request<'a> => Response<'a>;

    /// The offsets to delete.
    struct Request<'a> {
        group_id: &'a str,
        topics: Vec<RequestTopic<'a>>,
    }

    /// The partitions of one topic.
    struct RequestTopic<'a> {
        name: &'a str,
        partitions: Vec<RequestPartition>,
    }

    /// One partition.
    struct RequestPartition {
        partition_index: i32,
    }

    /// The result for each partition.
    struct Response<'a> {
        error_code: ErrorCode,
        throttle_time_ms: i32,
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

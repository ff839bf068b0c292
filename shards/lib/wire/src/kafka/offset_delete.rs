//! OffsetDelete: deletes committed offsets of a consumer group.

use super::{ErrorCode, offset_commit::ResponseTopic, schema::messages};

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
}

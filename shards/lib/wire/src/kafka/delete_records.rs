//! DeleteRecords: deletes the records of partitions below an offset.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    DeleteRecords: Request<'a> => Response<'a>;

    /// The new starts of partitions.
    struct Request<'a> {
        topics: Vec<RequestTopic<'a>>,
        timeout_ms: i32,
    }

    /// The partitions of one topic.
    struct RequestTopic<'a> {
        name: &'a str,
        partitions: Vec<RequestPartition>,
    }

    /// One partition. The offset -1 stands for its high watermark.
    struct RequestPartition {
        partition_index: i32,
        offset: i64,
    }

    /// The result for each partition.
    struct Response<'a> {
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
        low_watermark: i64,
        error_code: ErrorCode,
    }
}

//! DescribeLogDirs: reads how much storage partitions use.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    DescribeLogDirs: Request<'a> => Response<'a>;

    /// The partitions to describe. Null asks for all.
    struct Request<'a> {
        topics: Option<Vec<RequestTopic<'a>>>,
    }

    /// The partitions of one topic.
    struct RequestTopic<'a> {
        topic: &'a str,
        partitions: Vec<i32>,
    }

    /// The broker's log directories.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode [3..],
        results: Vec<LogDir<'a>>,
    }

    /// A directory and the partitions in it.
    struct LogDir<'a> {
        error_code: ErrorCode,
        log_dir: Cow<'a, str>,
        topics: Vec<ResponseTopic<'a>>,
        total_bytes: i64 [4..] = -1,
        usable_bytes: i64 [4..] = -1,
    }

    /// The sizes in one topic.
    struct ResponseTopic<'a> {
        name: Cow<'a, str>,
        partitions: Vec<ResponsePartition>,
    }

    /// The size of one partition in bytes.
    struct ResponsePartition {
        partition_index: i32,
        partition_size: i64,
        offset_lag: i64,
        is_future_key: bool,
    }
}

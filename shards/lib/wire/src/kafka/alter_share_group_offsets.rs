//! AlterShareGroupOffsets (key 91): sets the start offsets of a share group without members.

use std::borrow::Cow;

use super::{ErrorCode, Uuid, schema::messages};

messages! {
    AlterShareGroupOffsets: Request<'a> => Response<'a>;

    /// The group and its new offsets.
    struct Request<'a> {
        group_id: &'a str,
        topics: Vec<RequestTopic<'a>>,
    }

    /// Those in one topic.
    struct RequestTopic<'a> {
        topic_name: &'a str,
        partitions: Vec<RequestPartition>,
    }

    /// The first offset to deliver.
    struct RequestPartition {
        partition_index: i32,
        start_offset: i64,
    }

    /// An error of the group, or the outcome for each topic.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        responses: Vec<ResponseTopic<'a>>,
    }

    /// The outcomes in one topic.
    struct ResponseTopic<'a> {
        topic_name: Cow<'a, str>,
        topic_id: Uuid,
        partitions: Vec<ResponsePartition<'a>>,
    }

    /// The outcome for one partition.
    struct ResponsePartition<'a> {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
    }
}

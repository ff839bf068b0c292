//! ListPartitionReassignments: lists the partitions that are moving between brokers.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    ListPartitionReassignments: Request<'a> => Response<'a>;

    /// The partitions to check. Null means all.
    struct Request<'a> {
        timeout_ms: i32 = 60_000,
        topics: Option<Vec<RequestTopic<'a>>>,
    }

    /// The partitions of one topic.
    struct RequestTopic<'a> {
        name: &'a str,
        partition_indexes: Vec<i32>,
    }

    /// The reassignments in progress.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        topics: Vec<ResponseTopic<'a>>,
    }

    /// The reassignments in one topic.
    struct ResponseTopic<'a> {
        name: Cow<'a, str>,
        partitions: Vec<ResponsePartition>,
    }

    /// The reassignment of one partition.
    struct ResponsePartition {
        partition_index: i32,
        replicas: Vec<i32>,
        adding_replicas: Vec<i32>,
        removing_replicas: Vec<i32>,
    }
}

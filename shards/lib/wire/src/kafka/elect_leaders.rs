//! ElectLeaders: starts leader elections for partitions.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    ElectLeaders: Request<'a> => Response<'a>;

    /// The partitions that need an election. Null means all.
    struct Request<'a> {
        election_type: i8 [1..],
        topic_partitions: Option<Vec<RequestTopic<'a>>>,
        timeout_ms: i32 = 60_000,
    }

    /// The partitions of one topic.
    struct RequestTopic<'a> {
        topic: &'a str,
        partitions: Vec<i32>,
    }

    /// The result for each partition.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode [1..],
        replica_election_results: Vec<ResponseTopic<'a>>,
    }

    /// The results for one topic.
    struct ResponseTopic<'a> {
        topic: Cow<'a, str>,
        partition_result: Vec<ResponsePartition<'a>>,
    }

    /// The result for one partition.
    struct ResponsePartition<'a> {
        partition_id: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
    }
}

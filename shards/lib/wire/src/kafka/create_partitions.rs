//! CreatePartitions: adds partitions to topics.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    CreatePartitions: Request<'a> => Response<'a>;

    /// The topics to grow.
    struct Request<'a> {
        topics: Vec<RequestTopic<'a>>,
        timeout_ms: i32,
        validate_only: bool,
    }

    /// A topic and its new total of partitions.
    struct RequestTopic<'a> {
        name: &'a str,
        count: i32,
        assignments: Option<Vec<Assignment>>,
    }

    /// The replicas of one new partition.
    struct Assignment {
        broker_ids: Vec<i32>,
    }

    /// The result for each topic.
    struct Response<'a> {
        throttle_time_ms: i32,
        results: Vec<ResponseTopic<'a>>,
    }

    /// The result for one topic.
    struct ResponseTopic<'a> {
        name: Cow<'a, str>,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
    }
}

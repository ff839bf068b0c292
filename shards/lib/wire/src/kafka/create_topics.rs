//! CreateTopics: creates topics.

use std::borrow::Cow;

use super::{ErrorCode, Uuid, schema::messages};

messages! {
    CreateTopics: Request<'a> => Response<'a>;

    /// The topics to create.
    struct Request<'a> {
        topics: Vec<RequestTopic<'a>>,
        timeout_ms: i32 = 60_000,
        validate_only: bool,
    }

    /// A topic to create. A count of -1 selects the broker's default.
    struct RequestTopic<'a> {
        name: &'a str,
        num_partitions: i32,
        replication_factor: i16,
        assignments: Vec<Assignment>,
        configs: Vec<RequestConfig<'a>>,
    }

    /// The brokers that the client wants a partition placed on.
    struct Assignment {
        partition_index: i32,
        broker_ids: Vec<i32>,
    }

    /// A setting for the new topic.
    struct RequestConfig<'a> {
        name: &'a str,
        value: Option<&'a str>,
    }

    /// The outcome for each topic.
    struct Response<'a> {
        throttle_time_ms: i32,
        topics: Vec<ResponseTopic<'a>>,
    }

    /// The topic as it was created, or an error.
    struct ResponseTopic<'a> {
        name: Cow<'a, str>,
        topic_id: Uuid [7..],
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        num_partitions: i32 [5..] = -1,
        replication_factor: i16 [5..] = -1,
        configs: Vec<ResponseConfig<'a>> [5..],
    }
    tagged { 0 => topic_config_error_code: ErrorCode }

    /// A setting in effect on the new topic.
    struct ResponseConfig<'a> {
        name: Cow<'a, str>,
        value: Option<Cow<'a, str>>,
        read_only: bool,
        config_source: i8 = -1,
        is_sensitive: bool,
    }
}

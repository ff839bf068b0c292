//! AddPartitionsToTxn: announces the partitions that a transaction writes to. Later versions are only sent by brokers.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    AddPartitionsToTxn: Request<'a> => Response<'a>;

    /// The producer and the partitions.
    struct Request<'a> {
        v3_and_below_transactional_id: &'a str,
        v3_and_below_producer_id: i64,
        v3_and_below_producer_epoch: i16,
        v3_and_below_topics: Vec<RequestTopic<'a>>,
    }

    /// The partitions of one topic.
    struct RequestTopic<'a> {
        name: &'a str,
        partitions: Vec<i32>,
    }

    /// The result for each partition.
    struct Response<'a> {
        throttle_time_ms: i32,
        results_by_topic_v3_and_below: Vec<ResponseTopic<'a>>,
    }

    /// The results for one topic.
    struct ResponseTopic<'a> {
        name: Cow<'a, str>,
        results_by_partition: Vec<ResponsePartition>,
    }

    /// The result for one partition.
    struct ResponsePartition {
        partition_index: i32,
        partition_error_code: ErrorCode,
    }
}

//! DescribeProducers: the idempotent and transactional producers that partitions know.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    DescribeProducers: Request<'a> => Response<'a>;

    /// The partitions to describe.
    struct Request<'a> {
        topics: Vec<RequestTopic<'a>>,
    }

    /// The partitions of one topic.
    struct RequestTopic<'a> {
        name: &'a str,
        partition_indexes: Vec<i32>,
    }

    /// The producers of each partition.
    struct Response<'a> {
        throttle_time_ms: i32,
        topics: Vec<ResponseTopic<'a>>,
    }

    /// The results for one topic.
    struct ResponseTopic<'a> {
        name: Cow<'a, str>,
        partitions: Vec<ResponsePartition<'a>>,
    }

    /// The producers of one partition, or an error.
    struct ResponsePartition<'a> {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        active_producers: Vec<Producer>,
    }

    /// A producer's last write to a partition, and where its open transaction begins there.
    struct Producer {
        producer_id: i64,
        producer_epoch: i32,
        last_sequence: i32 = -1,
        last_timestamp: i64 = -1,
        coordinator_epoch: i32,
        current_txn_start_offset: i64 = -1,
    }
}

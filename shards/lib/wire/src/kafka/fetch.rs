//! Fetch: reads record batches from partitions.

use std::borrow::Cow;

use super::{ErrorCode, Records, Uuid, schema::messages};

messages! {
    Fetch: Request<'a> => Response<'a>;

    /// The offsets to read from, and how long to wait for records.
    struct Request<'a> {
        replica_id: i32 [0..=14] = -1,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 = i32::MAX,
        isolation_level: i8,
        session_id: i32 [7..],
        session_epoch: i32 [7..] = -1,
        topics: Vec<RequestTopic<'a>>,
        forgotten_topics_data: Vec<ForgottenTopic<'a>> [7..],
        rack_id: &'a str [11..],
    }

    /// The partitions to read in one topic.
    struct RequestTopic<'a> {
        topic: &'a str [0..=12],
        topic_id: Uuid [13..],
        partitions: Vec<RequestPartition>,
    }

    /// The position and byte limit for one partition.
    struct RequestPartition {
        partition: i32,
        current_leader_epoch: i32 [9..] = -1,
        fetch_offset: i64,
        last_fetched_epoch: i32 [12..] = -1,
        log_start_offset: i64 [5..] = -1,
        partition_max_bytes: i32,
    }

    /// Partitions to remove from the fetch session.
    struct ForgottenTopic<'a> {
        topic: &'a str [0..=12],
        topic_id: Uuid [13..],
        partitions: Vec<i32>,
    }

    /// The records and watermarks of each partition.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode [7..],
        session_id: i32 [7..],
        responses: Vec<ResponseTopic<'a>>,
    }

    /// The results for one topic.
    struct ResponseTopic<'a> {
        topic: Cow<'a, str> [0..=12],
        topic_id: Uuid [13..],
        partitions: Vec<ResponsePartition<'a>>,
    }

    /// The result for one partition.
    struct ResponsePartition<'a> {
        partition_index: i32,
        error_code: ErrorCode,
        high_watermark: i64,
        last_stable_offset: i64 = -1,
        log_start_offset: i64 [5..] = -1,
        aborted_transactions: Vec<AbortedTransaction>,
        preferred_read_replica: i32 [11..] = -1,
        records: Records<'a>,
    }
    tagged { 0 => diverging_epoch: EpochEndOffset }

    /// Where a consumer that has read lost records has to go on.
    struct EpochEndOffset {
        epoch: i32 = -1,
        end_offset: i64 = -1,
    }

    /// A transaction whose records a `read_committed` consumer skips.
    struct AbortedTransaction {
        producer_id: i64,
        first_offset: i64,
    }
}

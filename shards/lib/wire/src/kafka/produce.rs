//! Produce: appends record batches to partitions.

use std::borrow::Cow;

use super::{ErrorCode, Uuid, schema::messages};

messages! {
    Produce: Request<'a> => Response<'a>;

    /// The batches to append.
    struct Request<'a> {
        transactional_id: Option<&'a str>,
        acks: i16,
        timeout_ms: i32,
        topic_data: Vec<RequestTopic<'a>>,
    }

    /// The batches for one topic.
    struct RequestTopic<'a> {
        name: &'a str [0..=12],
        topic_id: Uuid [13..],
        partition_data: Vec<RequestPartition<'a>>,
    }

    /// The batches for one partition.
    struct RequestPartition<'a> {
        index: i32,
        records: Option<&'a [u8]>,
    }

    /// The outcome for each partition. A request with `acks` of 0 gets no response.
    struct Response<'a> {
        responses: Vec<ResponseTopic<'a>>,
        throttle_time_ms: i32,
    }

    /// The outcomes for one topic.
    struct ResponseTopic<'a> {
        name: Cow<'a, str> [0..=12],
        topic_id: Uuid [13..],
        partition_responses: Vec<ResponsePartition<'a>>,
    }

    /// The offset of the first appended record, or an error.
    struct ResponsePartition<'a> {
        index: i32,
        error_code: ErrorCode,
        base_offset: i64,
        log_append_time_ms: i64 = -1,
        log_start_offset: i64 [5..] = -1,
        record_errors: Vec<RecordError<'a>> [8..],
        error_message: Option<Cow<'a, str>> [8..],
    }

    /// A record that made the broker reject its batch.
    struct RecordError<'a> {
        batch_index: i32,
        batch_index_error_message: Option<Cow<'a, str>>,
    }
}

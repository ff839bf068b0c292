//! ShareFetch: acknowledges records of a share group's member, and acquires further ones.

use std::borrow::Cow;

use super::{ErrorCode, Records, Uuid, schema::messages};

messages! {
    ShareFetch: Request<'a> => Response<'a>;

    /// The acks, the changes of the session, and how much to acquire.
    struct Request<'a> {
        group_id: Option<&'a str>,
        member_id: Option<&'a str>,
        share_session_epoch: i32,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 = i32::MAX,
        max_records: i32,
        batch_size: i32,
        share_acquire_mode: i8 [2..],
        is_renew_ack: bool [2..],
        topics: Vec<RequestTopic>,
        forgotten_topics_data: Vec<ForgottenTopic>,
    }

    /// Partitions of one topic.
    struct RequestTopic {
        topic_id: Uuid,
        partitions: Vec<RequestPartition>,
    }

    /// A partition with its acks, if it has any.
    struct RequestPartition {
        partition_index: i32,
        acknowledgement_batches: Vec<AcknowledgementBatch>,
    }

    /// Consecutive offsets, with one type for all or one for each.
    struct AcknowledgementBatch {
        first_offset: i64,
        last_offset: i64,
        acknowledge_types: Vec<i8>,
    }

    /// Partitions to remove from the session.
    struct ForgottenTopic {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }

    /// The results of the acks, and the acquired records.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        acquisition_lock_timeout_ms: i32,
        responses: Vec<ResponseTopic<'a>>,
        node_endpoints: Vec<NodeEndpoint<'a>>,
    }

    /// The results for one topic.
    struct ResponseTopic<'a> {
        topic_id: Uuid,
        partitions: Vec<ResponsePartition<'a>>,
    }

    /// The results for one partition.
    struct ResponsePartition<'a> {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        acknowledge_error_code: ErrorCode,
        acknowledge_error_message: Option<Cow<'a, str>>,
        current_leader: LeaderIdAndEpoch,
        records: Records<'a>,
        acquired_records: Vec<AcquiredRecords>,
    }

    /// The broker that a client should go to instead.
    struct LeaderIdAndEpoch {
        leader_id: i32 = -1,
        leader_epoch: i32 = -1,
    }

    /// Offsets in the batches that the member now holds.
    struct AcquiredRecords {
        first_offset: i64,
        last_offset: i64,
        delivery_count: i16,
    }

    /// The address of such a broker.
    struct NodeEndpoint<'a> {
        node_id: i32,
        host: Cow<'a, str>,
        port: i32,
        rack: Option<Cow<'a, str>>,
    }
}

//! ShareAcknowledge: acknowledges records of a share group's member.

use std::borrow::Cow;

use super::{
    ErrorCode, Uuid,
    schema::messages,
    share_fetch::{LeaderIdAndEpoch, NodeEndpoint, RequestTopic},
};

messages! {
    ShareAcknowledge: Request<'a> => Response<'a>;

    /// The acks of a session.
    struct Request<'a> {
        group_id: Option<&'a str>,
        member_id: Option<&'a str>,
        share_session_epoch: i32,
        is_renew_ack: bool [2..],
        topics: Vec<RequestTopic>,
    }

    /// Their results.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        acquisition_lock_timeout_ms: i32 [2..],
        responses: Vec<ResponseTopic<'a>>,
        node_endpoints: Vec<NodeEndpoint<'a>>,
    }

    /// The results for one topic.
    struct ResponseTopic<'a> {
        topic_id: Uuid,
        partitions: Vec<ResponsePartition<'a>>,
    }

    /// The result for one partition.
    struct ResponsePartition<'a> {
        partition_index: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        current_leader: LeaderIdAndEpoch,
    }
}

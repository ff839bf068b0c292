//! TxnOffsetCommit: stores offsets of a consumer group that count once a transaction commits.

use super::{offset_commit::ResponseTopic, schema::messages};

messages! {
    TxnOffsetCommit: Request<'a> => Response<'a>;

    /// The producer, the member for which it commits, and the offsets.
    struct Request<'a> {
        transactional_id: &'a str,
        group_id: &'a str,
        producer_id: i64,
        producer_epoch: i16,
        generation_id_or_member_epoch: i32 [3..] = -1,
        member_id: &'a str [3..],
        group_instance_id: Option<&'a str> [3..],
        topics: Vec<RequestTopic<'a>>,
    }

    /// The offsets in one topic.
    struct RequestTopic<'a> {
        name: &'a str,
        partitions: Vec<RequestPartition<'a>>,
    }

    /// The next offset to read in one partition.
    struct RequestPartition<'a> {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [2..] = -1,
        committed_metadata: Option<&'a str>,
    }

    /// The result for each partition.
    struct Response<'a> {
        throttle_time_ms: i32,
        topics: Vec<ResponseTopic<'a>>,
    }
}

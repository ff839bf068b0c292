//! OffsetFetch: reads the committed offsets of consumer groups.

use std::borrow::Cow;

use super::{ErrorCode, schema::messages};

messages! {
    OffsetFetch: Request<'a> => Response<'a>;

    /// One group or, from version 8 on, several. Null topics ask for all offsets.
    struct Request<'a> {
        group_id: &'a str [0..=7],
        topics: Option<Vec<RequestTopic<'a>>> [0..=7] {nullable 2..},
        groups: Vec<RequestGroup<'a>> [8..],
        require_stable: bool [7..],
    }

    /// The partitions to look up in one topic.
    struct RequestTopic<'a> {
        name: &'a str,
        partition_indexes: Vec<i32>,
    }

    /// The lookups in one group.
    struct RequestGroup<'a> {
        group_id: &'a str,
        member_id: Option<&'a str> [9..],
        member_epoch: i32 [9..] = -1,
        topics: Option<Vec<RequestTopic<'a>>>,
    }

    /// The offsets of one group or, from version 8 on, of several.
    struct Response<'a> {
        throttle_time_ms: i32 [3..],
        topics: Vec<ResponseTopic<'a>> [0..=7],
        error_code: ErrorCode [2..=7],
        groups: Vec<ResponseGroup<'a>> [8..],
    }

    /// The offsets in one topic.
    struct ResponseTopic<'a> {
        name: Cow<'a, str>,
        partitions: Vec<ResponsePartition<'a>>,
    }

    /// The offset in one partition, or -1 if none is committed.
    struct ResponsePartition<'a> {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [5..] = -1,
        metadata: Option<Cow<'a, str>>,
        error_code: ErrorCode,
    }

    /// The offsets of one group, or an error.
    struct ResponseGroup<'a> {
        group_id: Cow<'a, str>,
        topics: Vec<ResponseTopic<'a>>,
        error_code: ErrorCode,
    }
}

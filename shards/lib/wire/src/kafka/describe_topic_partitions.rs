//! DescribeTopicPartitions (key 75): topics with their partitions, in pages.

use std::borrow::Cow;

use super::{ErrorCode, Uuid, schema::messages};

messages! {
    DescribeTopicPartitions: Request<'a> => Response<'a>;

    /// The topics, or all if there are none, and where the page begins.
    struct Request<'a> {
        topics: Vec<RequestTopic<'a>>,
        response_partition_limit: i32 = 2000,
        cursor: Option<Cursor<'a>>,
    }

    /// A topic to describe.
    struct RequestTopic<'a> {
        name: &'a str,
    }

    /// The first partition of a page.
    struct Cursor<'a> {
        topic_name: Cow<'a, str>,
        partition_index: i32,
    }

    /// A page, and where the next one begins.
    struct Response<'a> {
        throttle_time_ms: i32,
        topics: Vec<ResponseTopic<'a>>,
        next_cursor: Option<Cursor<'a>>,
    }

    /// A topic with its partitions on this page.
    struct ResponseTopic<'a> {
        error_code: ErrorCode,
        name: Option<Cow<'a, str>>,
        topic_id: Uuid,
        is_internal: bool,
        partitions: Vec<ResponsePartition>,
        topic_authorized_operations: i32 = i32::MIN,
    }

    /// A partition and the brokers that have it.
    struct ResponsePartition {
        error_code: ErrorCode,
        partition_index: i32,
        leader_id: i32,
        leader_epoch: i32 = -1,
        replica_nodes: Vec<i32>,
        isr_nodes: Vec<i32>,
        eligible_leader_replicas: Vec<i32>,
        last_known_elr: Vec<i32>,
        offline_replicas: Vec<i32>,
    }
}

/// A struct that may be null begins with a byte that is negative if it is.
impl<'a> Field<'a> for Option<Cursor<'a>> {
    fn bytes_min(_: Format) -> usize {
        1
    }

    fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        (i8::read(reader)? >= 0).then(|| Cursor::read(reader)).transpose()
    }

    fn write(&self, writer: &mut Writer<'_>) {
        self.as_ref().map_or(-1_i8, |_| 1).write(writer);
        self.iter().for_each(|cursor| cursor.write(writer));
    }
}

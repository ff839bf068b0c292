//! ConsumerGroupHeartbeat (key 68): the one request by which a member with `group.protocol=consumer` joins its group,
//! learns of its partitions and leaves.

use std::borrow::Cow;

use super::{ErrorCode, Uuid, schema::messages};

messages! {
    ConsumerGroupHeartbeat: Request<'a> => Response<'a>;

    /// What a member says of itself. Null, or -1 for the timeout, stands for what it has said before.
    struct Request<'a> {
        group_id: &'a str,
        member_id: &'a str,
        member_epoch: i32,
        instance_id: Option<&'a str>,
        rack_id: Option<&'a str>,
        rebalance_timeout_ms: i32 = -1,
        subscribed_topic_names: Option<Vec<&'a str>>,
        subscribed_topic_regex: Option<&'a str> [1..],
        server_assignor: Option<&'a str>,
        topic_partitions: Option<Vec<TopicPartitions>>,
    }

    /// Partitions of one topic.
    struct TopicPartitions {
        topic_id: Uuid,
        partitions: Vec<i32>,
    }

    /// The member's epoch, and its partitions unless it knows them.
    struct Response<'a> {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Cow<'a, str>>,
        member_id: Option<Cow<'a, str>>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        assignment: Option<Assignment>,
    }

    /// The partitions that a member may read.
    struct Assignment {
        topic_partitions: Vec<TopicPartitions>,
    }
}

/// A struct that may be null begins with a byte that is negative if it is.
impl<'a> Field<'a> for Option<Assignment> {
    fn bytes_min(_: Format) -> usize {
        1
    }

    fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        (i8::read(reader)? >= 0).then(|| Assignment::read(reader)).transpose()
    }

    fn write(&self, writer: &mut Writer<'_>) {
        self.as_ref().map_or(-1_i8, |_| 1).write(writer);
        self.iter().for_each(|assignment| assignment.write(writer));
    }

    fn work_bytes(&self) -> usize {
        self.as_ref().map_or(0, Assignment::work_bytes)
    }
}

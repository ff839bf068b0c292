//! Metadata: lists brokers, topics and the leaders of partitions.

use std::borrow::Cow;

use super::{ErrorCode, Uuid, schema::messages};

messages! {
    Metadata: Request<'a> => Response<'a>;

    /// The topics to describe. `None` means all topics, and so does an empty list in version 0.
    struct Request<'a> {
        topics: Option<Vec<RequestTopic<'a>>> {nullable 1..},
        allow_auto_topic_creation: bool [4..] = true,
        include_cluster_authorized_operations: bool [8..=10],
        include_topic_authorized_operations: bool [8..],
    }

    /// A topic, by name or by id.
    struct RequestTopic<'a> {
        topic_id: Uuid [10..],
        name: Option<&'a str> {nullable 10..},
    }

    /// The brokers and the requested topics.
    struct Response<'a> {
        throttle_time_ms: i32 [3..],
        brokers: Vec<Broker<'a>>,
        cluster_id: Option<Cow<'a, str>> [2..],
        controller_id: i32 [1..] = -1,
        topics: Vec<ResponseTopic<'a>>,
        cluster_authorized_operations: i32 [8..=10] = i32::MIN,
        error_code: ErrorCode [13..],
    }

    /// A broker and its advertised address.
    struct Broker<'a> {
        node_id: i32,
        host: Cow<'a, str>,
        port: i32,
        rack: Option<Cow<'a, str>> [1..],
    }

    /// A topic and its partitions.
    struct ResponseTopic<'a> {
        error_code: ErrorCode,
        name: Option<Cow<'a, str>> {nullable 12..},
        topic_id: Uuid [10..],
        is_internal: bool [1..],
        partitions: Vec<ResponsePartition>,
        topic_authorized_operations: i32 [8..] = i32::MIN,
    }

    /// The leader and replicas of one partition.
    struct ResponsePartition {
        error_code: ErrorCode,
        partition_index: i32,
        leader_id: i32,
        leader_epoch: i32 [7..] = -1,
        replica_nodes: Vec<i32>,
        isr_nodes: Vec<i32>,
        offline_replicas: Vec<i32> [5..],
    }
}

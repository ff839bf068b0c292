//! What the shards of a node share for Kafka's clients, and what they ask each other about consumer groups.

use std::sync::{OnceLock, atomic::AtomicI64};

use arc_swap::ArcSwap;
use queen_fabric::budget::Pool;
use queen_kafka::{
    cluster::Address,
    group::{Join, MemberRef, Reply, SyncRequest},
    registry::View,
};
use queen_log::kafka::groups::{GroupId, OffsetWrite};
use queen_wire::kafka::{ErrorCode, describe_groups};

use super::config::KafkaConfig;
use crate::net::requests::Turns;

/// The maximum number of groups that a node coordinates at a time.
pub(crate) const GROUPS_MAX: u64 = 10_000;

/// The node's state for Kafka's clients.
#[derive(Debug)]
pub(crate) struct KafkaShared {
    pub(crate) connections: Pool,
    pub(crate) groups: Pool,
    /// Who may complete a frame, and who may serve a request, when memory is short.
    pub(crate) reading_turns: Turns,
    pub(crate) serving_turns: Turns,
    /// The first shard replaces it after every heartbeat.
    pub(crate) view: ArcSwap<View>,
    /// The highest fence that has stopped a write. The next heartbeat gets a higher one, whatever the clock says.
    pub(crate) fence_seen: AtomicI64,
    /// Another live broker with this one's node id. The node stops if there is one.
    pub(crate) duplicate: OnceLock<Address>,
}

impl KafkaShared {
    pub(crate) fn new(config: &KafkaConfig) -> Self {
        Self {
            connections: Pool::new(config.max_connections),
            groups: Pool::new(GROUPS_MAX),
            reading_turns: Turns::default(),
            serving_turns: Turns::default(),
            view: ArcSwap::from_pointee(View::new(config.node.clone(), config.cluster.is_some())),
            fence_seen: AtomicI64::new(0),
            duplicate: OnceLock::new(),
        }
    }
}

/// A request to the coordinator of a group.
#[derive(Debug)]
pub struct GroupAsk {
    pub(crate) group: GroupId,
    pub(crate) request: GroupRequest,
}

#[derive(Debug)]
pub(crate) enum GroupRequest {
    Join(Join),
    Sync(SyncRequest),
    Heartbeat {
        member: MemberRef,
        generation: i32,
    },
    Leave(Vec<MemberRef>),
    Commit {
        member: MemberRef,
        generation: i32,
        offsets: Vec<OffsetWrite>,
    },
    /// Deletes offsets, by topic.
    DeleteOffsets(Vec<(String, Vec<OffsetWrite>)>),
    Describe,
    Delete,
}

/// What a coordinator answers if it does not refuse the whole request.
#[derive(Debug)]
pub enum GroupAnswer {
    Done,
    /// To a join or a sync.
    Rebalance(Reply),
    /// A code for each member that leaves, or for each topic whose offsets are deleted.
    Codes(Vec<ErrorCode>),
    /// `None` if the group has no members.
    Description(Option<describe_groups::Group<'static>>),
}

pub(crate) type GroupResult = Result<GroupAnswer, ErrorCode>;

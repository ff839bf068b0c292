//! Kafka's view of consumer groups, in the JSON of the HTTP routes. The broker writes these types and the facade reads them.
//!
//! Both show cursors and [the keys of facades](super::facade_keys) together. Of the two, the later commit counts.

use serde::{Deserialize, Serialize};

use super::groups::{CommittedOffset, GroupType, Presence};
use crate::id::QueueId;

/// The `view` that an answer shows. A broker that knows no views leaves it out, so its answer is none of these types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum View {
    /// [`GroupOffsets`]
    Offsets,
    /// [`GroupNames`]
    Groups,
}

/// The answer to `GET resources/queues?view=offsets`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupOffsets {
    /// [`View::Offsets`]
    pub view: View,
    /// The queues in which the group has an offset or a cursor, sorted by name.
    pub queues: Vec<TopicOffsets>,
}

/// A group's offsets in one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicOffsets {
    /// The queue's id.
    #[serde(with = "super::topic_json::id_text")]
    pub id: QueueId,
    /// Its name.
    pub name: String,
    /// Sorted by index.
    pub offsets: Vec<PartitionOffset>,
    /// Whether the group has cursors in partitions without an index, which only HTTP's clients can read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_other_cursors: bool,
}

/// A group's offset in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PartitionOffset {
    /// The partition's index.
    pub index: u32,
    /// As [`CommittedOffset::next`].
    pub offset: i64,
    /// As in [`CommittedOffset`].
    pub leader_epoch: i32,
    /// As in [`CommittedOffset`].
    pub metadata: String,
    /// Whether there is more than a key: if that is deleted, a cursor comes to light. It takes a tombstone then.
    pub has_cursor: bool,
}

impl From<PartitionOffset> for CommittedOffset {
    fn from(PartitionOffset { offset, leader_epoch, metadata, .. }: PartitionOffset) -> Self {
        Self { next: offset, leader_epoch, metadata }
    }
}

/// The answer to `GET resources/queues?view=groups`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupNames {
    /// [`View::Groups`]
    pub view: View,
    /// The groups, sorted by name.
    pub groups: Vec<GroupJson>,
}

/// A group with its [`Presence`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupJson {
    /// Its name.
    pub name: String,
    /// As in [`Presence`].
    pub state: String,
    /// As in [`Presence`].
    pub members: u32,
    /// As in [`Presence`].
    pub generation: i32,
    /// As in [`Presence`].
    pub protocol_type: String,
    /// As in [`Presence`]. An older broker leaves it out. It is never `share`, which an older facade cannot read.
    #[serde(default)]
    pub group_type: GroupType,
}

impl From<(String, Presence)> for GroupJson {
    fn from((name, Presence { state, members, generation, protocol_type, group_type }): (String, Presence)) -> Self {
        Self {
            name,
            state: state.to_string(),
            members,
            generation,
            protocol_type: protocol_type.to_string(),
            group_type: if group_type == GroupType::Share { GroupType::Consumer } else { group_type },
        }
    }
}

impl From<GroupJson> for (String, Presence) {
    fn from(GroupJson { name, state, members, generation, protocol_type, group_type }: GroupJson) -> Self {
        let group_type = group_type.refined_by(&protocol_type);
        (name, Presence { state: state.into(), members, generation, protocol_type: protocol_type.into(), group_type })
    }
}

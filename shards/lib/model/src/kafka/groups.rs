//! What a store keeps for Kafka's consumer groups: their offsets, what their coordinators say of them, and the registry
//! of the brokers that coordinate.
//!
//! A committed offset is the cursor of the group with that name. A partition without a row has no cursor, but consumers
//! commit 0 there all the same. The group's registration on the queue keeps those partitions as [`Ranges`].
//!
//! If a group's start position was chosen over HTTP, that is its offset in every partition without a cursor. A consumer
//! that found no offset there would skip what is pending.
//!
//! A coordinator begins with a [`Takeover`], which raises the group's fence and reads the snapshot of its members. Every
//! write carries that fence, and a store refuses it if the group has a higher one by then.
//!
//! Older brokers write a group without knowing of its snapshot. So that only counts if the group's last write has
//! confirmed it.

use std::{collections::BTreeSet, fmt, sync::Arc};

use hashbrown::HashMap;
use queen_ids::TenantId;
use serde::{Deserialize, Serialize};

use super::{
    group_json::TopicOffsets,
    transactions::{StagedOffsets, UnstableOffsets},
};
use crate::{
    groups::ChangedGroup,
    id::{PartitionId, QueueId},
};

/// How long the members of a group count as live after its coordinator's last write, in microseconds.
pub const PRESENCE_US: i64 = 45_000_000;

/// Identifies a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct GroupId {
    /// The tenant.
    pub tenant: TenantId,
    /// Its name.
    pub name: Arc<str>,
}

/// Work on a group's offsets. It passes the log, which caches cursors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupJob {
    /// Writes a group, all or nothing: [`GroupOutcome::Written`] or [`GroupOutcome::Fenced`].
    Write(GroupWrite),
    /// Reads a group's offsets in these queues, or in all: [`GroupOutcome::Offsets`]. If it has
    /// [keys](super::facade_keys), it adopts them first: [`GroupOutcome::Adopted`].
    Offsets(GroupId, Option<Vec<QueueId>>),
    /// Turns a group's keys into cursors where they are the later commit: [`GroupOutcome::Adopted`], without offsets.
    Adopt(GroupId),
    /// Stages offsets: [`GroupOutcome::Staged`] or [`GroupOutcome::Fenced`].
    Stage(StagedOffsets),
    /// Finds where a group has staged offsets: [`GroupOutcome::Unstable`].
    Unstable(GroupId),
}

/// The outcome of a [`GroupJob`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupOutcome {
    /// The group is written.
    Written {
        /// Whether there was no room for the write's snapshot. The group then has none.
        lacks_snapshot: bool,
        /// The queues in which its offsets have changed.
        changed: Vec<ChangedGroup>,
    },
    /// Nothing is written, because the group has this higher fence.
    Fenced(i64),
    /// Offsets, by queue.
    Offsets(Vec<QueueOffsets>),
    /// The group has adopted its keys.
    Adopted {
        /// The queues in which its cursors have changed.
        changed: Vec<ChangedGroup>,
        /// Its offsets in the queues where all of them are cursors now.
        offsets: Vec<QueueOffsets>,
        /// Those in the other queues. There some keys still count, because their partitions have no row.
        indexed: Vec<TopicOffsets>,
    },
    /// Whether the offsets are staged. They are not if their transaction is no longer open.
    Staged(bool),
    /// Where the group has staged offsets.
    Unstable(UnstableOffsets),
}

/// What facades have done with a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FacadeUse {
    /// Whether it has live members on one.
    pub has_members: bool,
    /// When the last of its offsets was written, if it has any keys.
    pub committed_us: Option<i64>,
}

/// A broker in the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRow {
    /// Its node id.
    pub id: i32,
    /// Its advertised host.
    pub host: String,
    /// Its advertised port.
    pub port: u16,
    /// A number that is drawn at every start. Its highest bits tell a recent release from an older one.
    pub incarnation: i64,
    /// The fence for the groups that it takes over. A heartbeat raises it above this value and those of all other rows.
    pub fence: i64,
    /// How long it counts as live without another heartbeat, in microseconds.
    pub lease_us: i64,
}

/// The protocol by which a group is coordinated, as its members name it in `group.protocol`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GroupType {
    /// All members join together, and one of them assigns the partitions.
    #[default]
    Classic,
    /// The coordinator assigns them (KIP-848). Some members may still be classic.
    Consumer,
    /// The members share the partitions, and lease single records (KIP-932). It keeps this type until it is deleted.
    Share,
}

impl GroupType {
    /// Its name in ListGroups and in JSON.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
            Self::Share => "share",
        }
    }

    /// The type of a stored group, from the generation at which it was last not classic. An older broker leaves that as it
    /// is when it starts a classic generation.
    #[must_use]
    pub fn stored(consumer_generation: Option<i32>, generation: i32, protocol_type: &str) -> Self {
        if consumer_generation == Some(generation) { Self::Consumer.refined_by(protocol_type) } else { Self::Classic }
    }

    /// Rows and facades only know whether a group is classic. The protocol type tells the other two apart.
    pub(super) fn refined_by(self, protocol_type: &str) -> Self {
        if self == Self::Consumer && protocol_type == Self::Share.name() { Self::Share } else { self }
    }
}

/// What a coordinator says of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Presence {
    /// The name of its state.
    pub state: Arc<str>,
    /// The number of its members.
    pub members: u32,
    /// Its generation. The stored one never falls.
    pub generation: i32,
    /// Its protocol type. An empty one does not replace the stored one.
    pub protocol_type: Arc<str>,
    /// Its type. That is only stored together with a protocol type.
    pub group_type: GroupType,
}

impl Default for Presence {
    /// A group that has never had a member.
    fn default() -> Self {
        let group_type = GroupType::Classic;
        Self { state: "Empty".into(), members: 0, generation: 0, protocol_type: "".into(), group_type }
    }
}

impl Presence {
    /// The presence as it counts this long after it was written. If its coordinator is gone, so are the members.
    #[must_use]
    pub fn after(self, age_us: i64) -> Self {
        if age_us.abs() < PRESENCE_US { self } else { self.without_members() }
    }

    /// What remains of it when the members are gone.
    #[must_use]
    pub fn without_members(self) -> Self {
        let Self { generation, protocol_type, group_type, .. } = self;
        Self { generation, protocol_type, group_type, ..Self::default() }
    }

    /// What a store keeps of its type: see [`GroupType::stored`].
    #[must_use]
    pub fn consumer_generation(&self) -> Option<i32> {
        (self.group_type != GroupType::Classic).then_some(self.generation)
    }
}

/// The first request of a coordinator. It leaves the group's presence as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Takeover {
    /// The group.
    pub group: GroupId,
    /// Its new fence, which has to be higher than the stored one. A broker that is not part of a cluster names none, and
    /// gets the next one.
    pub fence: Option<i64>,
    /// The name of the cluster, or of a broker that is not part of one. Others may share the database.
    pub by: Arc<str>,
}

/// What a new coordinator starts with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TakenGroup {
    /// The fence for its writes. A store that only one broker uses has none.
    pub fence: Option<i64>,
    /// The highest generation that any coordinator has written.
    pub generation: i32,
    /// Its type, as far as storage knows it.
    pub group_type: GroupType,
    /// The snapshot of the members, or nothing.
    pub snapshot: Vec<u8>,
}

/// The first byte of a change of a snapshot. Only a store with the feature `job-control` may have those.
pub const SNAPSHOT_CHANGE: u8 = 4;

/// A write of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupWrite {
    /// The group.
    pub group: GroupId,
    /// The fence that its coordinator got with the takeover. A write without one always passes.
    pub fence: Option<i64>,
    /// Its presence.
    pub presence: Presence,
    /// Whether to write that even if no offset changes.
    pub renews_presence: bool,
    /// A new snapshot of its members, which only comes with a renewed presence. An empty one removes the stored one,
    /// and a [change](SNAPSHOT_CHANGE) is appended to it.
    pub snapshot: Option<Vec<u8>>,
    /// Offsets. Of several for one partition, the last counts.
    pub offsets: Vec<OffsetWrite>,
}

/// An offset to commit or to delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetWrite {
    /// The queue.
    pub queue: QueueId,
    /// The partition's index.
    pub index: u32,
    /// Its row. Without one, the offset must be 0 and have no metadata.
    pub partition: Option<PartitionId>,
    /// The offset. `None` deletes it.
    pub offset: Option<CommittedOffset>,
}

/// An offset as a Kafka client has committed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The next offset to read. Clients give negative ones their own meanings: KafkaJS commits -2 for the start of the
    /// log. The cursor is then at 0, and only its note has the value.
    pub next: i64,
    /// The leader epoch of the last record that was read, or -1.
    ///
    /// It is stored as it came. It cannot correct an offset after a loss of records, because Sarama sends an old epoch
    /// with sound offsets.
    pub leader_epoch: i32,
    /// The client's own text.
    pub metadata: String,
}

impl CommittedOffset {
    /// An offset with nothing beside it.
    #[must_use]
    pub fn bare(next: u64) -> Self {
        Self { next: next.cast_signed(), leader_epoch: -1, metadata: String::new() }
    }

    /// Where it puts the cursor.
    #[must_use]
    pub fn cursor(&self) -> u64 {
        self.next.max(0).cast_unsigned()
    }

    /// The cursor that stands for it in a partition.
    #[must_use]
    pub fn row(&self, partition: PartitionId) -> OffsetRow {
        OffsetRow { partition, next: self.cursor(), note: self.note() }
    }

    /// The note that is stored with the cursor: `next:i64 leader_epoch:i32 metadata`, big endian.
    fn note(&self) -> Vec<u8> {
        [&self.next.to_be_bytes()[..], &self.leader_epoch.to_be_bytes(), self.metadata.as_bytes()].concat()
    }
}

/// A cursor as an offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetRow {
    /// The partition.
    pub partition: PartitionId,
    /// The next offset to read.
    pub next: u64,
    /// What Kafka's last commit has said. Empty if there was none.
    pub note: Vec<u8>,
}

impl OffsetRow {
    /// The offset that Kafka's clients get.
    #[must_use]
    pub fn offset(&self) -> CommittedOffset {
        self.committed().unwrap_or_else(|| CommittedOffset::bare(self.next))
    }

    /// What a Kafka client has committed. `None` if the cursor was moved over HTTP.
    #[must_use]
    pub fn committed(&self) -> Option<CommittedOffset> {
        let (next, rest) = self.note.split_first_chunk()?;
        let (epoch, metadata) = rest.split_first_chunk()?;
        let (next, leader_epoch) = (i64::from_be_bytes(*next), i32::from_be_bytes(*epoch));
        let offset = CommittedOffset { next, leader_epoch, metadata: String::from_utf8_lossy(metadata).into_owned() };
        (offset.cursor() == self.next).then_some(offset)
    }
}

/// A group's offsets in one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueOffsets {
    /// The queue.
    pub queue: QueueId,
    /// The partitions where the offset is 0 unless there is a cursor.
    pub ranges: Ranges,
    /// The cursors.
    pub cursors: Vec<OffsetRow>,
}

impl QueueOffsets {
    /// None, in this queue.
    #[must_use]
    pub fn none(queue: QueueId) -> Self {
        Self { queue, ranges: Ranges::default(), cursors: Vec::new() }
    }
}

/// Partition indexes. As text they are ranges, such as `0-5,7-7,9-1023`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ranges(pub BTreeSet<u32>);

impl Ranges {
    /// Reads the text.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let bounds = text.split(',').filter_map(|range| range.split_once('-'));
        let ranges = bounds.filter_map(|(first, last)| Some(first.parse::<u32>().ok()?..=last.parse().ok()?));
        Self(ranges.flatten().collect())
    }
}

impl fmt::Display for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let indexes = Vec::from_iter(&self.0);
        for (at, run) in indexes.chunk_by(|&one, &next| one + 1 == *next).enumerate() {
            write!(f, "{}{}-{}", if at == 0 { "" } else { "," }, run[0], run[run.len() - 1])?;
        }
        Ok(())
    }
}

/// The rows that a [`GroupWrite`] changes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OffsetChanges {
    /// The queues in which anything changes, with their new ranges.
    pub queues: Vec<(QueueId, Ranges)>,
    /// The cursors to write.
    pub moved: Vec<OffsetRow>,
    /// The cursors to delete.
    pub deleted: Vec<PartitionId>,
}

impl GroupWrite {
    /// What it appends to the stored snapshot, if it does not replace that.
    #[must_use]
    pub fn snapshot_change(&self) -> Option<&[u8]> {
        self.snapshot.as_deref().filter(|bytes| bytes.starts_with(&[SNAPSHOT_CHANGE]))
    }

    /// The queues and the partitions whose stored offsets [`changes`](Self::changes) needs. Each is named once: a request
    /// may repeat a partition in four bytes, and its cursor has up to 4 KiB of metadata.
    #[must_use]
    pub fn scope(&self) -> (Vec<QueueId>, Vec<PartitionId>) {
        let queues = BTreeSet::from_iter(self.offsets.iter().map(|write| write.queue));
        let partitions = BTreeSet::from_iter(self.offsets.iter().filter_map(|write| write.partition));
        (queues.into_iter().collect(), partitions.into_iter().collect())
    }

    /// What differs from the stored offsets. Consumers commit the same ones every few seconds. Queues that the store no
    /// longer has are left out.
    #[must_use]
    pub fn changes(&self, stored: Vec<QueueOffsets>) -> OffsetChanges {
        let mut writes: HashMap<QueueId, HashMap<u32, &OffsetWrite>> = HashMap::new();
        for write in &self.offsets {
            writes.entry(write.queue).or_default().insert(write.index, write);
        }
        let mut changes = OffsetChanges::default();
        for QueueOffsets { queue, mut ranges, cursors } in stored {
            let cursors: HashMap<_, _> = cursors.iter().map(|row| (row.partition, row)).collect();
            let mut has_changed = false;
            for (index, write) in writes.remove(&queue).unwrap_or_default() {
                has_changed |= match (write.partition, &write.offset) {
                    (None, Some(_)) => ranges.0.insert(index),
                    (Some(partition), Some(offset)) => {
                        let row = offset.row(partition);
                        let differs = cursors.get(&partition) != Some(&&row);
                        changes.moved.extend(differs.then_some(row));
                        differs
                    }
                    (partition, None) => {
                        let cursor = partition.filter(|partition| cursors.contains_key(partition));
                        changes.deleted.extend(cursor);
                        ranges.0.remove(&index) | cursor.is_some()
                    }
                };
            }
            changes.queues.extend(has_changed.then_some((queue, ranges)));
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_round_trip() {
        for text in ["", "0-1023", "0-0,2-5,99999-99999"] {
            assert_eq!(Ranges::parse(text).to_string(), text);
        }
    }

    #[test]
    fn a_partition_that_a_write_repeats_is_read_once() {
        let (queue, partition) = (QueueId::default(), PartitionId::default());
        let write = GroupWrite {
            group: GroupId { tenant: queen_ids::TenantId::DEFAULT, name: "g".into() },
            fence: None,
            presence: Presence::default(),
            renews_presence: false,
            snapshot: None,
            offsets: vec![OffsetWrite { queue, index: 0, partition: Some(partition), offset: None }; 3],
        };
        assert_eq!(write.scope(), (vec![queue], vec![partition]));
    }

    #[test]
    fn metadata_ends_when_http_moves_the_cursor() {
        for (next, cursor) in [(5, 5), (-2, 0), (i64::MIN, 0)] {
            let offset = CommittedOffset { next, leader_epoch: 0, metadata: "a\0b".to_owned() };
            let row = OffsetRow { partition: PartitionId::default(), next: cursor, note: offset.note() };
            assert_eq!(row.committed(), Some(offset));
            assert_eq!(OffsetRow { next: 6, ..row }.committed(), None);
        }
    }
}

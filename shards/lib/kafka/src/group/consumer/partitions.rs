//! Sets of partitions.

use std::ops::Deref;

use queen_wire::kafka::{Uuid, consumer_group_heartbeat::TopicPartitions};

use crate::count_partition;

/// A partition. A topic that is deleted and created again has other ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Partition {
    pub topic: Uuid,
    pub index: i32,
}

/// Partitions in order, each once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitions(Box<[Partition]>);

impl Partitions {
    pub fn from_wire(topics: &[TopicPartitions]) -> Self {
        let partitions = topics.iter().flat_map(|TopicPartitions { topic_id, partitions }| {
            partitions.iter().map(|&index| Partition { topic: *topic_id, index })
        });
        partitions.collect()
    }

    /// Each of them. All work on a group's partitions spends its budget here.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Partition> + Clone {
        self.0.iter().inspect(|_| count_partition())
    }

    pub fn has(&self, partition: &Partition) -> bool {
        self.0.binary_search(partition).is_ok()
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.iter().any(|partition| other.has(partition))
    }

    /// Those that `other` has too, and the rest.
    pub fn split(&self, other: &Self) -> (Self, Self) {
        let (common, rest): (Vec<_>, Vec<_>) = self.iter().copied().partition(|partition| other.has(partition));
        (Self(common.into()), Self(rest.into()))
    }

    /// Each topic with its indexes.
    pub fn by_topic(&self) -> impl Iterator<Item = (Uuid, Vec<i32>)> {
        let topics = self.chunk_by(|one, next| one.topic == next.topic);
        topics.map(|run| (run[0].topic, run.iter().map(|partition| partition.index).collect()))
    }
}

impl Deref for Partitions {
    type Target = [Partition];

    fn deref(&self) -> &[Partition] {
        &self.0
    }
}

impl FromIterator<Partition> for Partitions {
    fn from_iter<I: IntoIterator<Item = Partition>>(partitions: I) -> Self {
        let mut partitions = Vec::from_iter(partitions);
        partitions.sort_by(|one, other| {
            count_comparison();
            one.cmp(other)
        });
        partitions.dedup();
        Self(partitions.into())
    }
}

/// Spends the budget for a step of sorting.
pub fn count_comparison() {
    queen_coop::spend_bytes(8);
}

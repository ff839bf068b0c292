//! Topics: their names and ids, and what a data shard knows of one.

use std::{cmp::Ordering, collections::BTreeMap, sync::Arc};

use hashbrown::HashMap;
use queen_model::{
    id::{self, PartitionId, QueueId},
    kafka::{
        epochs::LeaderEpochs,
        group_json::TopicOffsets,
        groups::{CommittedOffset, OffsetWrite, QueueOffsets, Ranges},
        request::{Head, PartitionKey, TopicPartition, TopicRow, TopicUpdate, Watermarks},
    },
    options::{Indexing, TopicOptions},
    row::QueueRow,
};
use queen_wire::kafka::{ErrorCode, Uuid};

use crate::{KafkaError, config::BatchRules, count_partition};

/// The maximum length of a topic's name.
pub const NAME_BYTES_MAX: usize = 249;

/// The topics in which Apache Kafka keeps its own state. They do not exist here, and cannot be created.
const INTERNAL: [&str; 4] = ["__consumer_offsets", "__transaction_state", "__cluster_metadata", "__share_group_state"];

/// Whether this is the name of one of Apache Kafka's own topics.
#[must_use]
pub fn is_internal(name: &str) -> bool {
    INTERNAL.contains(&name)
}

/// Checks whether a topic can have this name.
///
/// # Errors
/// `INVALID_TOPIC_EXCEPTION`
pub fn check_name(name: &str) -> Result<(), KafkaError> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let fault = match name {
        "" | "." | ".." => "it cannot be empty, '.' or '..'",
        _ if name.len() > NAME_BYTES_MAX => "it can have at most 249 characters",
        _ if !name.bytes().all(is_legal) => "it can only contain ASCII letters, digits, '.', '_' and '-'",
        _ if is_internal(name) => "it is reserved",
        _ => return Ok(()),
    };
    Err(KafkaError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, format_args!("Topic name is invalid: {fault}")))
}

/// The byte of a UUID whose upper half is its version, which is 7 in the id of every queue.
const VERSION_BYTE: usize = 6;

/// An id as Kafka's messages have it. That of a new queue is its topic id.
#[must_use]
pub fn as_topic_id(id: id::Uuid) -> Uuid {
    Uuid(u128::from_be_bytes(id.0))
}

/// The topic id of a queue. A remapping changes only the UUID's version, so [`queue_id`] needs no table. After 16 of
/// them, the first id comes again.
#[must_use]
pub fn topic_id(queue: &QueueRow) -> Uuid {
    let mut id = queue.id;
    id.0[VERSION_BYTE] ^= (queue.options.topic.remappings as u8) << 4;
    as_topic_id(id)
}

/// The queue that has or had a topic id.
#[must_use]
pub fn queue_id(mut topic: id::Uuid) -> QueueId {
    topic.0[VERSION_BYTE] = 0x70 | topic.0[VERSION_BYTE] & 0x0f;
    topic
}

/// How a request refers to a topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum TopicRef {
    /// By name.
    Name(Arc<str>),
    /// By [id](topic_id), in newer versions.
    Id(id::Uuid),
}

impl TopicRef {
    /// Takes the id if the request has one, and the name otherwise.
    #[must_use]
    pub fn new(name: &str, id: Uuid) -> Self {
        if id == Uuid::ZERO { Self::Name(name.into()) } else { Self::Id(id::Uuid(id.0.to_be_bytes())) }
    }

    /// The two fields for a response.
    #[must_use]
    pub fn fields(&self) -> (&str, Uuid) {
        match self {
            Self::Name(name) => (name, Uuid::ZERO),
            Self::Id(id) => ("", as_topic_id(*id)),
        }
    }

    /// The same with the id of its queue.
    #[must_use]
    pub fn of_queue(&self) -> Self {
        match self {
            Self::Name(_) => self.clone(),
            Self::Id(id) => Self::Id(queue_id(*id)),
        }
    }

    /// Whether it is an id that its queue has had before a remapping.
    #[must_use]
    pub fn is_outdated(&self, queue: &QueueRow) -> bool {
        matches!(self, Self::Id(id) if as_topic_id(*id) != topic_id(queue))
    }

    /// The code that says that there is no such topic.
    #[must_use]
    pub fn unknown(&self) -> ErrorCode {
        match self {
            Self::Name(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            Self::Id(_) => ErrorCode::UNKNOWN_TOPIC_ID,
        }
    }
}

/// The number of partitions that topics get if they are not declared with one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DefaultWidth {
    /// The operator has set it (`QUEEN_KAFKA_DEFAULT_PARTITIONS`).
    Set(u32),
    /// [`WIDE`](Self::WIDE).
    #[default]
    Wide,
    /// [`NARROW`](Self::NARROW) (`queen --kafka`), except for queues from an earlier release. Producers may have spread
    /// their keys over the wide default there.
    Narrow,
}

impl DefaultWidth {
    /// The default of the variable, in all releases.
    pub const WIDE: u32 = 1024;
    /// A width that suits Kafka's tools.
    pub const NARROW: u32 = 8;

    /// The width of a new topic.
    #[must_use]
    pub fn of_new(self) -> u32 {
        match self {
            Self::Set(width) => width,
            Self::Wide => Self::WIDE,
            Self::Narrow => Self::NARROW,
        }
    }

    /// The width of a queue that has none stored.
    #[must_use]
    pub fn of(self, topic: &TopicOptions) -> u32 {
        if self == Self::Narrow && topic.is_from_earlier_release { Self::WIDE } else { self.of_new() }
    }
}

/// The number of partitions that a queue has as a topic. `default` applies if it has no number stored.
#[must_use]
pub fn width(row: &TopicRow, default: DefaultWidth) -> u32 {
    let topic = &row.queue.options.topic;
    match row.indexing() {
        Indexing::Numbered => topic.partitions.unwrap_or_else(|| default.of(topic)).max(row.indexes),
        Indexing::Ranked => row.partitions.max(1),
    }
}

/// A group's offsets in one topic, as storage has them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredOffsets {
    /// By the rows of their partitions.
    Cursors(QueueOffsets),
    /// By the indexes of their partitions, which need no rows.
    Indexed(TopicOffsets),
}

impl StoredOffsets {
    /// None, in this topic.
    #[must_use]
    pub fn empty(queue: QueueId) -> Self {
        Self::Cursors(QueueOffsets { queue, ranges: Ranges::default(), cursors: Vec::new() })
    }

    /// The topic.
    #[must_use]
    pub fn queue(&self) -> QueueId {
        match self {
            Self::Cursors(offsets) => offsets.queue,
            Self::Indexed(offsets) => offsets.id,
        }
    }

    /// The offsets by the indexes of their partitions. `rows` has the row of each index, if there is one.
    #[must_use]
    pub fn by_index(self, rows: &[Option<PartitionId>]) -> BTreeMap<u32, CommittedOffset> {
        let mut offsets = BTreeMap::new();
        let mut insert = |index, offset| {
            count_partition();
            offsets.insert(index, offset);
        };
        match self {
            Self::Indexed(stored) => stored.offsets.into_iter().for_each(|offset| insert(offset.index, offset.into())),
            Self::Cursors(stored) => {
                let mut indexes = HashMap::with_capacity(rows.len());
                indexes.extend(
                    (0..).zip(rows).inspect(|_| count_partition()).filter_map(|(index, row)| Some(((*row)?, index))),
                );
                stored.ranges.0.iter().for_each(|&index| insert(index, CommittedOffset::bare(0)));
                for cursor in stored.cursors {
                    if let Some(&index) = indexes.get(&cursor.partition) {
                        insert(index, cursor.committed().unwrap_or_else(|| CommittedOffset::bare(cursor.next)));
                    }
                }
            }
        }
        offsets
    }

    /// How many there are at most.
    #[must_use]
    pub fn count(&self) -> usize {
        match self {
            Self::Cursors(stored) => stored.ranges.0.len() + stored.cursors.len(),
            Self::Indexed(stored) => stored.offsets.len(),
        }
    }

    /// Whether their group may expire. With a retention it may, unless others than this broker's Kafka clients may have
    /// moved a cursor last.
    #[must_use]
    pub fn allow_expiry(&self, has_retention: bool) -> bool {
        match self {
            Self::Cursors(stored) => stored.cursors.iter().all(|cursor| has_retention && cursor.committed().is_some()),
            Self::Indexed(stored) => {
                !stored.has_other_cursors && stored.offsets.iter().all(|offset| has_retention && !offset.has_cursor)
            }
        }
    }
}

/// A data shard's copy of a topic.
#[derive(Debug)]
pub struct Topic {
    /// The queue.
    pub row: TopicRow,
    /// What its configs say about new batches.
    pub rules: BatchRules,
    /// The version of the last update.
    pub version: u64,
    /// Each with the version of its update.
    heads: HashMap<u32, (u64, Head)>,
    default_width: DefaultWidth,
}

impl Topic {
    /// A topic from its first update.
    #[must_use]
    pub fn new(update: TopicUpdate, default_width: DefaultWidth) -> Self {
        let row = TopicRow { queue: update.row.clone(), indexes: 0, partitions: 0, leader_epochs: BTreeMap::new() };
        let rules = BatchRules::of(&update.row.options);
        let mut topic =
            Self { row, rules, version: 0, heads: HashMap::with_capacity(update.heads.len()), default_width };
        topic.apply(update);
        topic
    }

    /// Applies an update, unless a newer one has come first.
    pub fn apply(&mut self, update: TopicUpdate) {
        if update.version <= self.version {
            return;
        }
        self.apply_heads(update.version, update.heads);
        self.version = update.version;
        if self.row.queue != update.row {
            self.rules = BatchRules::of(&update.row.options);
            self.row.queue = update.row;
        }
    }

    /// Applies a part of a large update, ahead of its [rest](Self::apply). Other updates may come in between.
    pub fn apply_heads(&mut self, version: u64, heads: impl IntoIterator<Item = Head>) {
        for head in heads {
            count_partition();
            if self.heads.get(&head.index).is_some_and(|(known, _)| *known > version) {
                continue;
            }
            self.row.indexes = self.row.indexes.max(head.index + 1);
            match head.epochs.current() {
                0 => self.row.leader_epochs.remove(&head.index),
                epoch => self.row.leader_epochs.insert(head.index, epoch),
            };
            self.heads.insert(head.index, (version, head));
        }
        self.row.partitions = self.heads.len() as u32;
    }

    /// The number of its partitions.
    #[must_use]
    pub fn width(&self) -> u32 {
        width(&self.row, self.default_width)
    }

    /// Checks a partition index from a request.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`
    pub fn index(&self, index: i32) -> Result<u32, ErrorCode> {
        u32::try_from(index).ok().filter(|&index| index < self.width()).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
    }

    /// A partition, as requests to the log name it.
    #[must_use]
    pub fn partition(&self, index: u32) -> TopicPartition {
        TopicPartition { name: Arc::clone(&self.row.queue.name), key: PartitionKey { topic: self.row.queue.id, index } }
    }

    /// A partition that has a row.
    #[must_use]
    pub fn head(&self, index: u32) -> Option<Head> {
        self.heads.get(&index).map(|(_, head)| head.clone())
    }

    /// The leader epochs of a partition.
    #[must_use]
    pub fn epochs(&self, index: u32) -> LeaderEpochs {
        self.heads.get(&index).map(|(_, head)| head.epochs.clone()).unwrap_or_default()
    }

    /// Checks the leader epoch that a client assumes. -1 stands for any.
    ///
    /// # Errors
    /// The code for an epoch that is too high or too low.
    pub fn check_leader_epoch(&self, index: u32, epoch: i32) -> Result<(), ErrorCode> {
        match epoch.cmp(&self.row.leader_epoch(index)) {
            Ordering::Less if epoch != -1 => Err(ErrorCode::FENCED_LEADER_EPOCH),
            Ordering::Greater => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
            Ordering::Less | Ordering::Equal => Ok(()),
        }
    }

    /// The epoch of a partition's log for a leader epoch that a client names. Records have the log's epochs, so those that
    /// remappings have added on top stand for its current one.
    #[must_use]
    pub fn log_epoch(&self, index: u32, epoch: i32) -> i32 {
        let current = self.row.leader_epochs.get(&index).copied().unwrap_or(0);
        if epoch <= self.row.leader_epoch(index) { epoch.min(current) } else { epoch }
    }

    /// The write that commits an offset in a partition, or deletes it.
    #[must_use]
    pub fn offset_write(&self, index: u32, offset: Option<CommittedOffset>) -> OffsetWrite {
        OffsetWrite { queue: self.row.queue.id, index, partition: self.head(index).map(|head| head.id), offset }
    }

    /// The offsets that a partition has.
    #[must_use]
    pub fn watermarks(&self, index: u32) -> Watermarks {
        self.head(index).map(|head| head.watermarks).unwrap_or_default()
    }
}

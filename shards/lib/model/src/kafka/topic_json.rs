//! Queues as topics, in the JSON of the HTTP routes. The broker writes these types and the facade reads them.

use std::{collections::BTreeMap, sync::Arc};

use queen_ids::TenantId;
use serde::{Deserialize, Serialize};

use super::{
    epochs::LeaderEpochs,
    request::{Head, TopicRow, Watermarks},
};
use crate::{
    id::{PartitionId, QueueId},
    options::{Indexing, QueueOptions, TopicOptions, is_zero},
    row::QueueRow,
};

/// The `view` that an answer shows. A broker that knows no views leaves it out, so its answer is none of these types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum View {
    /// [`TopicList`] or [`TopicChanges`].
    Topic,
    /// [`PartitionSizes`].
    Bytes,
}

/// The answer to `GET resources/queues?view=topic`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicList {
    /// [`View::Topic`]
    pub view: View,
    /// The queues, sorted by name.
    pub queues: Vec<TopicJson>,
    /// Whether the broker has users, so that a facade has to ask for its clients' rights.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub users: bool,
}

/// A [`TopicRow`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicJson {
    /// The queue.
    #[serde(flatten)]
    pub queue: QueueJson,
    /// As in [`TopicRow`].
    pub partitions: u32,
    /// As in [`TopicRow`].
    pub indexes: u32,
    /// As in [`TopicRow`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub leader_epochs: BTreeMap<u32, i32>,
}

impl From<&TopicRow> for TopicJson {
    fn from(row: &TopicRow) -> Self {
        let TopicRow { queue, indexes, partitions, leader_epochs } = row;
        Self { queue: queue.into(), partitions: *partitions, indexes: *indexes, leader_epochs: leader_epochs.clone() }
    }
}

impl TopicJson {
    /// The topic, as [`QueueJson::into_row`] has its queue.
    #[must_use]
    pub fn into_row(self, tenant: TenantId) -> TopicRow {
        let Self { queue, partitions, indexes, leader_epochs } = self;
        TopicRow { queue: queue.into_row(tenant), indexes, partitions, leader_epochs }
    }
}

/// What Kafka's clients need of a [`QueueRow`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueJson {
    /// Its id.
    #[serde(with = "id_text")]
    pub id: QueueId,
    /// Its name.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// Its task.
    pub task: String,
    /// The age at which `retentionSeconds` removes messages, or -1 if it does not.
    pub retention_ms: i64,
    /// As in [`TopicOptions::is_from_earlier_release`].
    pub from_earlier_release: bool,
    /// Its options.
    pub options: KafkaOptions,
}

impl From<&QueueRow> for QueueJson {
    fn from(row: &QueueRow) -> Self {
        let options = &row.options;
        let removes_by_age = options.retention_enabled && options.retention_s > 0 && options.topic.allows_deletion();
        Self {
            id: row.id,
            name: row.name.to_string(),
            namespace: row.namespace.to_string(),
            task: row.task.to_string(),
            retention_ms: if removes_by_age { options.retention_s.saturating_mul(1000) } else { -1 },
            from_earlier_release: options.topic.is_from_earlier_release,
            options: options.into(),
        }
    }
}

impl QueueJson {
    /// The queue. What only concerns HTTP's clients has its default, and so has the time of its creation.
    #[must_use]
    pub fn into_row(self, tenant: TenantId) -> QueueRow {
        let mut options = QueueOptions::from(self.options);
        Arc::make_mut(&mut options.topic).is_from_earlier_release = self.from_earlier_release;
        let (name, namespace, task) = (self.name.into(), self.namespace.into(), self.task.into());
        QueueRow { id: self.id, tenant, name, namespace, task, created_us: 0, options }
    }
}

/// The options that Kafka's clients can see or change, by their names in `configure`. It is also the form of `ifOptions`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct KafkaOptions {
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka_width: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka_partitions: Option<Indexing>,
    /// Only ever false.
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka_used: Option<bool>,
    #[serde(skip_serializing_if = "is_zero")]
    kafka_remappings: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka_payload: Option<Payload>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    kafka_configs: BTreeMap<String, String>,
    retention_enabled: bool,
    retention_seconds: i64,
    completed_retention_seconds: i64,
    retention_bytes: i64,
}

/// The values of `kafkaPayload`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Payload {
    Envelope,
    Plain,
}

impl From<&QueueOptions> for KafkaOptions {
    fn from(options: &QueueOptions) -> Self {
        Self {
            kafka_width: options.topic.partitions,
            kafka_partitions: options.topic.indexing,
            kafka_used: options.topic.is_unused.then_some(false),
            kafka_remappings: options.topic.remappings,
            kafka_payload: options.topic.plain_payloads.then_some(Payload::Plain),
            kafka_configs: options.topic.configs.clone(),
            retention_enabled: options.retention_enabled,
            retention_seconds: options.retention_s,
            completed_retention_seconds: options.completed_retention_s,
            retention_bytes: options.retention_bytes,
        }
    }
}

impl From<KafkaOptions> for QueueOptions {
    fn from(options: KafkaOptions) -> Self {
        let topic = TopicOptions {
            partitions: options.kafka_width,
            configs: options.kafka_configs,
            indexing: options.kafka_partitions,
            is_unused: options.kafka_used == Some(false),
            remappings: options.kafka_remappings,
            plain_payloads: options.kafka_payload == Some(Payload::Plain),
            ..TopicOptions::default()
        };
        Self {
            retention_enabled: options.retention_enabled,
            retention_s: options.retention_seconds,
            completed_retention_s: options.completed_retention_seconds,
            retention_bytes: options.retention_bytes,
            topic: Arc::new(topic),
            ..Self::implicit()
        }
    }
}

/// The answer to `GET resources/queues/{queue}?view=topic`, and to a fetch with a `watch`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicChanges {
    /// [`View::Topic`]
    pub view: View,
    /// The queue.
    pub queue: QueueJson,
    /// Stands for the state that the client knows now. It is the `since` of its next request.
    pub tag: String,
    /// Whether `partitions` has all of them, and not only those that have changed.
    pub complete: bool,
    /// Kafka partitions that have a row.
    pub partitions: Vec<HeadJson>,
}

/// A [`Head`], and the name of its partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HeadJson {
    /// Its index.
    pub index: u32,
    /// Its name.
    pub name: String,
    /// Its id.
    #[serde(with = "id_text")]
    pub id: PartitionId,
    /// [`Watermarks::log_start`]
    pub log_start_offset: u64,
    /// [`Watermarks::stable`]
    pub last_stable_offset: u64,
    /// [`Watermarks::high`]
    pub log_end_offset: u64,
    /// Its leader epochs.
    #[serde(default, with = "epoch_list", skip_serializing_if = "epoch_list::is_default")]
    pub epochs: LeaderEpochs,
}

impl HeadJson {
    /// The head of the partition with this name.
    #[must_use]
    pub fn new(head: &Head, name: String) -> Self {
        let Watermarks { log_start, high, stable } = head.watermarks;
        Self {
            index: head.index,
            name,
            id: head.id,
            log_start_offset: log_start,
            last_stable_offset: stable,
            log_end_offset: high,
            epochs: head.epochs.clone(),
        }
    }
}

impl From<HeadJson> for Head {
    fn from(head: HeadJson) -> Self {
        let watermarks =
            Watermarks { log_start: head.log_start_offset, high: head.log_end_offset, stable: head.last_stable_offset };
        Self { index: head.index, id: head.id, watermarks, epochs: head.epochs }
    }
}

/// The answer to `GET resources/queues/{queue}?view=bytes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSizes {
    /// [`View::Bytes`]
    pub view: View,
    /// The partitions, in the order of their creation.
    pub partitions: Vec<PartitionSize>,
}

/// The stored size of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PartitionSize {
    /// Its name.
    pub name: String,
    /// The bytes of its segments.
    pub retained_bytes: u64,
}

/// An id as its canonical text, for `#[serde(with)]`.
pub mod id_text {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    use crate::id::Uuid;

    /// Writes an id.
    ///
    /// # Errors
    /// Those of the serializer.
    pub fn serialize<S: Serializer>(id: &Uuid, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    /// Reads an id.
    ///
    /// # Errors
    /// If it is not a UUID.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Uuid, D::Error> {
        Uuid::parse(&String::deserialize(deserializer)?).ok_or_else(|| D::Error::custom("an id must be a UUID"))
    }
}

/// Leader epochs in their stored form.
mod epoch_list {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::Error};
    use serde_json::Value;

    use super::LeaderEpochs;

    pub(super) fn is_default(epochs: &LeaderEpochs) -> bool {
        *epochs == LeaderEpochs::default()
    }

    pub(super) fn serialize<S: Serializer>(epochs: &LeaderEpochs, serializer: S) -> Result<S::Ok, S::Error> {
        serde_json::from_str::<Value>(&epochs.to_text()).map_err(S::Error::custom)?.serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<LeaderEpochs, D::Error> {
        Ok(LeaderEpochs::from_text(Some(&Value::deserialize(deserializer)?.to_string())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Uuid;

    fn row() -> QueueRow {
        let topic = TopicOptions {
            partitions: Some(8),
            configs: [("cleanup.policy".to_owned(), "compact,delete".to_owned())].into(),
            indexing: Some(Indexing::Ranked),
            is_unused: true,
            remappings: 2,
            plain_payloads: true,
            hashes_names: false,
            had_write_caching: false,
            is_from_earlier_release: true,
        };
        let options = QueueOptions {
            retention_enabled: true,
            retention_s: 2,
            completed_retention_s: 3,
            retention_bytes: 4,
            topic: Arc::new(topic),
            ..QueueOptions::implicit()
        };
        let (name, namespace, task) = ("a.b".into(), "a".into(), "b".into());
        QueueRow { id: Uuid([7; 16]), tenant: TenantId::DEFAULT, name, namespace, task, created_us: 0, options }
    }

    #[test]
    fn a_listed_topic_is_read_as_it_was_written() {
        let topic = TopicRow { queue: row(), indexes: 6, partitions: 3, leader_epochs: [(5, 1)].into() };
        let text = serde_json::to_string(&TopicJson::from(&topic)).expect("JSON");
        assert!(text.contains(r#""retentionMs":2000"#), "{text}");
        assert_eq!(serde_json::from_str::<TopicJson>(&text).expect(&text).into_row(TenantId::DEFAULT), topic);
    }

    #[test]
    fn a_head_is_read_as_it_was_written() {
        let epochs = LeaderEpochs::from_text(Some(r#"[{"epoch":1,"offset":4,"since_us":9}]"#));
        assert_eq!(epochs.current(), 1);
        let head =
            Head { index: 5, id: Uuid([9; 16]), watermarks: Watermarks { log_start: 1, high: 3, stable: 2 }, epochs };
        let text = serde_json::to_string(&HeadJson::new(&head, "5".to_owned())).expect("JSON");
        assert_eq!(Head::from(serde_json::from_str::<HeadJson>(&text).expect(&text)), head);
    }

    #[test]
    fn the_list_of_a_broker_without_views_is_not_taken_for_one_of_topics() {
        assert!(serde_json::from_str::<TopicList>(r#"{"queues":[]}"#).is_err());
    }
}

//! The keys in which a facade keeps offsets, widths and its registry: their names and their values. The facade writes
//! them over HTTP, and the broker reads them from its store.
//!
//! A name in a key is escaped as `%XX` outside `[A-Za-z0-9._-]`. If the key would be too long with it, the name is replaced
//! by `~` and its hash, and the value has the name.
//!
//! Anybody who may write keys can put any JSON there. A value that is not of its kind counts as no key.

mod rights;

use std::collections::BTreeMap;
use std::{fmt::Write, sync::Arc};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use xxhash_rust::xxh3::xxh3_128;

pub use self::rights::{KeyUse, authorize};
use super::{
    groups::{CommittedOffset, GroupType, PRESENCE_US, Presence},
    request::{PARTITIONS_MAX, index_of},
};
use crate::{id::QueueId, key::KeyName, row::QUEUE_MODE};

/// The namespace of all these keys.
pub const NAMESPACE: &str = "queen-kafka";
/// How all of them begin.
pub const PREFIX: &str = "qk:";
/// How the keys of [`Offset`]s begin.
pub const OFFSETS_PREFIX: &str = "qk:group:";
/// How the keys of [`Group`]s begin.
pub const GROUPS_PREFIX: &str = "qk:groups:";
/// How the keys of [`Live`] groups begin.
pub const LIVE_PREFIX: &str = "qk:live:";
/// How the keys of transactional ids begin.
pub const TRANSACTIONS_PREFIX: &str = "qk:txn:";
/// As long as [`OFFSETS_PREFIX`], whose place it takes.
const STAGE_PREFIX: &str = "qk:stage:";
const FENCE_PREFIX: &str = "qk:fence:";
const NODE_PREFIX: &str = "qk:node:";
const WIDTH_PREFIX: &str = "qk:topiccfg:";

const KEY_BYTES_MAX: usize = 512;
/// `~` and 32 hexadecimal digits.
const HASH_BYTES: usize = 33;
/// `:` and the highest index of a partition.
const INDEX_BYTES_MAX: usize = 6;

const GROUP_CHARS_MAX: usize = 255;
/// The longest metadata that a commit may have. No protocol type or state is as long.
const TEXT_CHARS_MAX: usize = 4096;

/// The key of a group's [`Offset`] in a partition.
#[must_use]
pub fn offset_key(group: &str, topic: &str, index: u32) -> String {
    format!("{}{index}", topic_offsets_prefix(group, topic))
}

/// How the keys of a group's offsets begin.
#[must_use]
pub fn group_offsets_prefix(group: &str) -> String {
    with_name(OFFSETS_PREFIX, group, 1 + HASH_BYTES + INDEX_BYTES_MAX) + ":"
}

/// How the keys of a group's offsets in a topic begin. The index of the partition follows.
#[must_use]
pub fn topic_offsets_prefix(group: &str, topic: &str) -> String {
    with_name(&group_offsets_prefix(group), topic, INDEX_BYTES_MAX) + ":"
}

/// The key that a facade writes when a transaction stages the offset with this key. Without it, the transaction leaves that
/// offset out. Given a prefix of offsets' keys, this is the prefix of theirs.
#[must_use]
pub fn stage_key(offset_key: &str) -> String {
    offset_key.replacen(OFFSETS_PREFIX, STAGE_PREFIX, 1)
}

/// The key of a [`Group`].
#[must_use]
pub fn group_key(group: &str) -> String {
    with_name(GROUPS_PREFIX, group, 0)
}

/// The key of a [`Live`] group.
#[must_use]
pub fn live_key(group: &str) -> String {
    with_name(LIVE_PREFIX, group, 0)
}

/// The key whose version is the fence of a group's coordinator.
#[must_use]
pub fn fence_key(group: &str) -> String {
    with_name(FENCE_PREFIX, group, 0)
}

/// The key of a topic's [`Width`].
#[must_use]
pub fn width_key(topic: &str) -> String {
    with_name(WIDTH_PREFIX, topic, 0)
}

/// The key of a transactional id. Only facades read it.
#[must_use]
pub fn transaction_key(id: &str) -> String {
    with_name(TRANSACTIONS_PREFIX, id, 0)
}

/// The key of a facade in the registry of its cluster. Only facades read it.
#[must_use]
pub fn node_key(cluster: &str, id: i32) -> String {
    format!("{}{id}", node_prefix(cluster))
}

/// How the keys of a cluster's registry begin.
#[must_use]
pub fn node_prefix(cluster: &str) -> String {
    with_name(NODE_PREFIX, cluster, INDEX_BYTES_MAX) + ":"
}

/// Whether a facade has to write this key so that its groups can consume and commit.
#[must_use]
pub fn is_of_group(name: &KeyName) -> bool {
    let prefixes = [OFFSETS_PREFIX, GROUPS_PREFIX, LIVE_PREFIX, FENCE_PREFIX, NODE_PREFIX];
    &*name.namespace == NAMESPACE && prefixes.iter().any(|prefix| name.key.starts_with(prefix))
}

/// Appends a name to the start of a key, and leaves room for `rest_bytes` behind it.
fn with_name(start: &str, name: &str, rest_bytes: usize) -> String {
    let key = start.to_owned() + &escaped(name);
    if key.len() + rest_bytes <= KEY_BYTES_MAX { key } else { start.to_owned() + &hashed(name) }
}

/// The two ways in which a name may stand in a key.
#[must_use]
pub fn spellings(name: &str) -> [String; 2] {
    [escaped(name), hashed(name)]
}

fn hashed(name: &str) -> String {
    format!("~{:032x}", xxh3_128(name.as_bytes()))
}

/// A name that is too long for any key is cut.
fn escaped(name: &str) -> String {
    let mut key = String::new();
    for byte in name.bytes().take(KEY_BYTES_MAX) {
        if byte.is_ascii_alphanumeric() || b"._-".contains(&byte) {
            key.push(byte.into());
        } else {
            write!(key, "%{byte:02X}").expect("a string takes any text");
        }
    }
    key
}

/// The parts of an offset's key, as they are written there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetKeyParts<'a> {
    /// Its [`group_offsets_prefix`].
    pub group_prefix: &'a str,
    /// Its [`topic_offsets_prefix`].
    pub topic_prefix: &'a str,
    group: &'a str,
    /// One of the [`spellings`] of its topic.
    pub topic: &'a str,
    index: &'a str,
}

/// Splits a key at its colons, if it may be that of an offset.
#[must_use]
pub fn split_offset_key(key: &str) -> Option<OffsetKeyParts<'_>> {
    let (group, rest) = key.strip_prefix(OFFSETS_PREFIX)?.split_once(':')?;
    let (topic, index) = rest.split_once(':')?;
    let (group_prefix, topic_prefix) = (key.strip_suffix(rest)?, key.strip_suffix(index)?);
    Some(OffsetKeyParts { group_prefix, topic_prefix, group, topic, index })
}

/// The name that a part of a key stands for, given the name in the value. It is only right if it gives the same key again.
fn name_of(part: &str, in_value: Option<Arc<str>>) -> Option<Arc<str>> {
    if part.starts_with('~') {
        return in_value;
    }
    let mut pieces = part.split('%');
    let mut name = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2)?;
        name.push(u8::from_str_radix(digits, 16).ok()?);
        name.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(name).ok().map(Arc::from)
}

/// The same for a group, if Kafka's clients can have one of that name.
fn group_of(part: &str, in_value: Option<Arc<str>>) -> Option<Arc<str>> {
    name_of(part, in_value).filter(|name| is_group_name(name))
}

/// Whether Kafka's clients can have a group of this name.
#[must_use]
pub fn is_group_name(name: &str) -> bool {
    (1..=GROUP_CHARS_MAX).contains(&name.chars().count()) && !name.contains(char::is_control) && name != QUEUE_MODE
}

/// A name for the value of a key, if that has a hash.
fn name_for_value(key: &str, name: &str) -> Option<String> {
    key.contains('~').then(|| name.to_owned())
}

/// A client's text in a value. One that might not fit into an answer to Kafka's clients is dropped.
fn bounded(text: Option<String>) -> String {
    text.filter(|text| text.chars().count() <= TEXT_CHARS_MAX).unwrap_or_default()
}

fn from_json<T: DeserializeOwned>(json: &[u8]) -> Option<T> {
    // serde would also take an array for a struct.
    json.trim_ascii_start().starts_with(b"{").then(|| serde_json::from_slice(json).ok())?
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("these values have only text as keys")
}

/// A group's committed offset in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offset {
    /// The group.
    pub group: Arc<str>,
    /// The topic.
    pub topic: Arc<str>,
    /// The partition's index.
    pub index: u32,
    /// The topic's id. Without one, the offset counts for any topic of that name.
    pub queue: Option<QueueId>,
    /// `None` is a tombstone: it hides an earlier cursor, which a facade cannot delete.
    pub committed: Option<CommittedOffset>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct OffsetJson {
    /// May be null, but not missing.
    #[serde(deserialize_with = "Option::deserialize")]
    offset: Option<i64>,
    metadata: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    leader_epoch: Option<i32>,
    #[serde(skip_deserializing)]
    ts: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    qid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
}

impl Offset {
    /// Reads a key with its value.
    #[must_use]
    pub fn read(key: &str, json: &[u8]) -> Option<Self> {
        let OffsetKeyParts { group, topic, index, .. } = split_offset_key(key)?;
        let value: OffsetJson = from_json(json)?;
        let offset = Self {
            group: group_of(group, value.group.map(Arc::from))?,
            topic: name_of(topic, value.topic.map(Arc::from))?,
            index: index_of(index)?,
            queue: value.qid.map_or(Some(None), |id| QueueId::parse(&id).map(Some))?,
            committed: value.offset.map(|next| CommittedOffset {
                next,
                leader_epoch: value.leader_epoch.unwrap_or(-1),
                metadata: bounded(value.metadata),
            }),
        };
        (offset.key() == key).then_some(offset)
    }

    /// Whether it belongs to the topic with this id, and not to an earlier one of the same name.
    #[must_use]
    pub fn is_of(&self, queue: QueueId) -> bool {
        self.queue.is_none_or(|id| id == queue)
    }

    /// Its key.
    #[must_use]
    pub fn key(&self) -> String {
        offset_key(&self.group, &self.topic, self.index)
    }

    /// Its value. As in all values, the time since 1970 is only for people who read it.
    #[must_use]
    pub fn value(&self, now_ms: u64) -> Vec<u8> {
        let (key, committed) = (self.key(), self.committed.as_ref());
        to_json(&OffsetJson {
            offset: committed.map(|offset| offset.next),
            metadata: committed.map(|offset| offset.metadata.clone()),
            leader_epoch: committed.map(|offset| offset.leader_epoch).filter(|&epoch| epoch != -1),
            ts: now_ms,
            qid: self.queue.map(|id| id.to_string()),
            group: name_for_value(&key, &self.group),
            topic: name_for_value(&key, &self.topic),
        })
    }
}

/// A group that exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Its name.
    pub name: Arc<str>,
    /// Its protocol type, or nothing if it has never had a member.
    pub protocol_type: Arc<str>,
    /// Its highest generation.
    pub generation: i32,
    /// Its type when it last had a member.
    pub group_type: GroupType,
    /// When it first had one, in milliseconds since 1970. An older facade drops this.
    pub first_join_ms: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct GroupJson {
    pt: Option<String>,
    #[serde(skip_deserializing)]
    ts: u64,
    #[serde(default)]
    generation: i32,
    #[serde(default, rename = "groupType", skip_serializing_if = "is_classic")]
    group_type: GroupType,
    #[serde(rename = "firstJoinMs", skip_serializing_if = "Option::is_none")]
    first_join_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
}

fn is_classic(group_type: &GroupType) -> bool {
    *group_type == GroupType::Classic
}

impl Group {
    /// Reads a key with its value.
    #[must_use]
    pub fn read(key: &str, json: &[u8]) -> Option<Self> {
        let value: GroupJson = from_json(json)?;
        let name = group_of(key.strip_prefix(GROUPS_PREFIX)?, value.group.map(Arc::from))?;
        let group = Self {
            name,
            protocol_type: bounded(value.pt).into(),
            generation: value.generation,
            group_type: value.group_type,
            first_join_ms: value.first_join_ms,
        };
        (group.key() == key).then_some(group)
    }

    /// Its key.
    #[must_use]
    pub fn key(&self) -> String {
        group_key(&self.name)
    }

    /// Its value.
    #[must_use]
    pub fn value(&self, now_ms: u64) -> Vec<u8> {
        let (pt, group) = (Some(self.protocol_type.to_string()), name_for_value(&self.key(), &self.name));
        let Self { generation, group_type, first_join_ms, .. } = *self;
        to_json(&GroupJson { pt, ts: now_ms, generation, group_type, first_join_ms, group })
    }

    /// Its presence while it is not [`Live`].
    #[must_use]
    pub fn presence(&self) -> Presence {
        Presence {
            protocol_type: Arc::clone(&self.protocol_type),
            generation: self.generation,
            group_type: self.group_type,
            ..Presence::default()
        }
    }
}

/// What a facade says of a group that it coordinates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Live {
    /// The group's name.
    pub name: Arc<str>,
    /// Its state and its members.
    pub presence: Presence,
    /// How long that holds after the key was written, by the store's clock.
    pub fresh_ms: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct LiveJson {
    v: u32,
    members: u32,
    state: String,
    #[serde(default)]
    generation: i32,
    protocol_type: Option<String>,
    #[serde(default, skip_serializing_if = "is_classic")]
    group_type: GroupType,
    /// The members by topic. A coordinator does not read subscriptions, so they are unknown.
    #[serde(skip_deserializing)]
    topics: (),
    #[serde(skip_deserializing)]
    committing: bool,
    fresh_ms: Option<u32>,
    #[serde(skip_deserializing)]
    source: String,
    #[serde(skip_deserializing)]
    at: u64,
    #[serde(skip_deserializing)]
    node: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
}

impl Live {
    /// The [`fresh_ms`](Self::fresh_ms) of our facade, and of a value that has none.
    pub const FRESH_MS: u32 = (PRESENCE_US / 1000) as u32;

    /// The format of the value.
    const VERSION: u32 = 1;

    /// Reads a key with its value.
    #[must_use]
    pub fn read(key: &str, json: &[u8]) -> Option<Self> {
        let value = from_json::<LiveJson>(json).filter(|value| value.v == Self::VERSION)?;
        let live = Self {
            name: group_of(key.strip_prefix(LIVE_PREFIX)?, value.group.map(Arc::from))?,
            presence: Presence {
                state: bounded(Some(value.state)).into(),
                members: value.members,
                generation: value.generation,
                protocol_type: bounded(value.protocol_type).into(),
                group_type: value.group_type,
            },
            fresh_ms: value.fresh_ms.unwrap_or(Self::FRESH_MS),
        };
        (live.key() == key).then_some(live)
    }

    /// Whether it still holds this long after it was written.
    #[must_use]
    pub fn is_fresh(&self, age_us: i64) -> bool {
        age_us.unsigned_abs() < u64::from(self.fresh_ms) * 1000
    }

    /// Its key.
    #[must_use]
    pub fn key(&self) -> String {
        live_key(&self.name)
    }

    /// Its value, as the facade with this node id writes it.
    #[must_use]
    pub fn value(&self, now_ms: u64, node: Option<i32>) -> Vec<u8> {
        to_json(&LiveJson {
            v: Self::VERSION,
            members: self.presence.members,
            state: self.presence.state.to_string(),
            generation: self.presence.generation,
            protocol_type: Some(self.presence.protocol_type.to_string()),
            group_type: self.presence.group_type,
            topics: (),
            committing: self.presence.members == 0,
            fresh_ms: Some(self.fresh_ms),
            source: if self.presence.members == 0 { "commit" } else { "heartbeat" }.to_owned(),
            at: now_ms,
            node,
            group: name_for_value(&self.key(), &self.name),
        })
    }
}

/// The width that a facade has given a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Width {
    /// The topic's id.
    pub queue: QueueId,
    /// The number of its partitions.
    pub partitions: u32,
}

#[derive(Serialize, Deserialize)]
struct WidthJson {
    qid: String,
    /// The options that were set with the width. We read those from the queue.
    #[serde(skip_deserializing)]
    set: serde_json::Map<String, serde_json::Value>,
    #[serde(skip_deserializing)]
    at: u64,
    partitions: u32,
    /// The topic's configs, for a Queen that cannot store them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    configs: BTreeMap<String, String>,
}

impl Width {
    /// Reads the value of a [`width_key`]. It only counts for the queue that it names.
    #[must_use]
    pub fn read(json: &[u8]) -> Option<Self> {
        let value = from_json::<WidthJson>(json).filter(|value| (1..=PARTITIONS_MAX).contains(&value.partitions))?;
        Some(Self { queue: QueueId::parse(&value.qid)?, partitions: value.partitions })
    }

    /// Its value.
    #[must_use]
    pub fn value(&self, now_ms: u64) -> Vec<u8> {
        self.value_with_configs(now_ms, [].into())
    }

    /// Its value, with the topic's configs.
    #[must_use]
    pub fn value_with_configs(&self, now_ms: u64, configs: BTreeMap<String, String>) -> Vec<u8> {
        let (qid, set) = (self.queue.to_string(), serde_json::Map::new());
        to_json(&WidthJson { qid, set, at: now_ms, partitions: self.partitions, configs })
    }

    /// The configs in such a value.
    #[must_use]
    pub fn read_configs(json: &[u8]) -> BTreeMap<String, String> {
        from_json::<WidthJson>(json).map(|value| value.configs).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Uuid;

    fn offset(group: &str, topic: &str, index: u32) -> Offset {
        let committed = Some(CommittedOffset { next: -2, leader_epoch: 3, metadata: "a\0\"".to_owned() });
        Offset { group: group.into(), topic: topic.into(), index, queue: Some(Uuid([7; 16])), committed }
    }

    #[test]
    fn names_are_escaped() {
        assert_eq!(offset_key("a:b é%~", "t_1.x-y", 12), "qk:group:a%3Ab%20%C3%A9%25%7E:t_1.x-y:12");
        assert_eq!(offset_key(&"g".repeat(255), "t", 0), format!("qk:group:{}:t:0", "g".repeat(255)));
    }

    #[test]
    fn every_legal_name_has_a_key_that_fits_and_is_read_back() {
        for group in [1, 38, 39, 41, 42, 154, 155, 168, 255]
            .into_iter()
            .flat_map(|chars| ["g", ":", "🦀"].map(|char| char.repeat(chars)))
        {
            for topic in [1, 33, 240, 249].map(|chars| "t".repeat(chars)) {
                let offset = offset(&group, &topic, PARTITIONS_MAX - 1);
                let key = offset.key();
                assert!(key.len() <= KEY_BYTES_MAX && key.starts_with(&group_offsets_prefix(&group)), "{key}");
                assert_eq!(Offset::read(&key, &offset.value(1)), Some(offset));
            }
            let stored = Group {
                name: group.into(),
                protocol_type: "consumer".into(),
                generation: 4,
                group_type: GroupType::Consumer,
                first_join_ms: Some(3),
            };
            let live = Live { name: Arc::clone(&stored.name), presence: stored.presence(), fresh_ms: 5 };
            assert!(stored.key().len().max(live.key().len()) <= KEY_BYTES_MAX);
            assert_eq!(Group::read(&stored.key(), &stored.value(1)), Some(stored));
            assert_eq!(Live::read(&live.key(), &live.value(1, Some(2))), Some(live));
        }
    }

    #[test]
    fn an_offset_needs_no_other_member() {
        let read = |json: &str| Offset::read("qk:group:g:t:0", json.as_bytes()).map(|offset| offset.committed);
        assert_eq!(read(r#"{"offset":41,"metadata":null,"ts":"x"}"#), Some(Some(CommittedOffset::bare(41))));
        assert_eq!(read(r#"{"offset":null}"#), Some(None));
        for json in ["{}", "null", "[1]", r#"{"offset":"1"}"#, r#"{"offset":1.5}"#, r#"{"offset":1,"qid":"x"}"#] {
            assert_eq!(read(json), None, "{json}");
        }
    }

    #[test]
    fn a_key_has_one_spelling() {
        for rest in
            ["g:t", "g:t:01", "g:t:0:0", "g:t:100000", "%67:t:0", "%3a:t:0", "%FF:t:0", "%00:t:0", ":t:0", "~0:t:0"]
        {
            assert_eq!(Offset::read(&format!("qk:group:{rest}"), br#"{"offset":1,"group":"g"}"#), None, "{rest}");
        }
    }
}

//! What members subscribe to, and the topics that were found for it. Members with equal subscriptions share an entry.
//!
//! The group reads no storage. From time to time it answers a member's request with a [`Lookup`], and the caller finds the
//! topics with that member's rights.

use std::{collections::BTreeMap, mem, sync::Arc};

use queen_wire::kafka::{ErrorCode, Uuid};

use super::too_large;
use crate::{KafkaError, topic::NAME_BYTES_MAX};

/// The most topics of a subscription.
pub const TOPICS_MAX: usize = 10_000;

/// The most partitions of all topics of a group. An assignment visits each.
pub const PARTITIONS_MAX: usize = 250_000;

/// The most pairs of a member and a topic that it subscribes to. An assignment may visit each.
const PAIRS_MAX: usize = 5_000_000;

/// In a share group, whose description has every partition for every member, each partition counts as a pair. The name and
/// id of a topic take as much memory as this many.
const SHARED_TOPIC_PAIRS: usize = 100;

/// Named topics are looked up at least this often, if heartbeats come as often.
const NAMED_LOOKUP_MS: u64 = 1000;

/// An estimate of what a name or a topic takes in memory besides its text.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The topics that a member wants to read.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subscription {
    /// Those with these names, which are sorted.
    pub names: Vec<Arc<str>>,
    /// And those that match this [`Pattern`](super::Pattern).
    pub regex: Option<String>,
}

impl Subscription {
    /// The names of a subscription, from those in a request.
    pub(super) fn sorted_names(names: &[&str]) -> Result<Vec<Arc<str>>, KafkaError> {
        if names.len() > TOPICS_MAX || names.iter().map(|name| name.len()).sum::<usize>() > TOPICS_MAX * NAME_BYTES_MAX
        {
            return Err(too_many_topics());
        }
        let mut names = Vec::from_iter(names.iter().copied().map(Arc::from));
        names.sort_unstable();
        names.dedup();
        Ok(names)
    }

    fn memory_bytes(&self) -> usize {
        let texts = self.names.iter().map(|name| &**name).chain(self.regex.as_deref());
        ENTRY_OVERHEAD_BYTES + texts.map(|text| ENTRY_OVERHEAD_BYTES + text.len()).sum::<usize>()
    }
}

fn too_many_topics() -> KafkaError {
    too_large(format_args!("{TOPICS_MAX} topics in a subscription"))
}

/// What an assignment needs to know of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicShape {
    /// Its name.
    pub name: Arc<str>,
    /// Its id.
    pub id: Uuid,
    /// The number of its partitions.
    pub width: u32,
}

/// A subscription whose topics the caller has to find.
#[derive(Clone, Debug)]
pub struct Lookup {
    /// The subscription.
    pub subscription: Arc<Subscription>,
    /// Whether the group knows none of its topics yet, and cannot serve the request without them.
    pub is_first: bool,
}

/// The topics that exist, by subscription. They are sorted, and none is there twice.
pub type Found = BTreeMap<Arc<Subscription>, Vec<TopicShape>>;

#[derive(Debug)]
pub struct Entry {
    pub topics: Vec<TopicShape>,
    members: usize,
    /// When it is looked up again.
    due_ms: u64,
}

fn topic_bytes(topics: &[TopicShape]) -> usize {
    topics.iter().map(|topic| ENTRY_OVERHEAD_BYTES + topic.name.len()).sum()
}

#[derive(Debug, Default)]
pub struct Subscriptions {
    entries: BTreeMap<Arc<Subscription>, Entry>,
    memory_bytes: usize,
    pairs: usize,
    /// Whether each member is assigned all partitions of its topics.
    assigns_all: bool,
}

impl Subscriptions {
    pub fn of_share_group() -> Self {
        Self { assigns_all: true, ..Self::default() }
    }

    pub fn assigns_all(&self) -> bool {
        self.assigns_all
    }

    /// The memory of those assignments, while they are all in responses.
    pub fn assigned_bytes(&self) -> usize {
        if self.assigns_all { self.pairs * size_of::<i32>() } else { 0 }
    }

    /// The topics of a member's subscription.
    pub fn topics_of(&self, subscription: &Subscription) -> &[TopicShape] {
        &self.entries[subscription].topics
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// What a subscription would add to that, without its topics.
    pub fn added_bytes(&self, subscription: &Subscription) -> usize {
        if self.entries.contains_key(subscription) { 0 } else { subscription.memory_bytes() }
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Arc<Subscription>, &Entry)> {
        self.entries.iter()
    }

    /// The topics of all subscriptions. Some may be there several times.
    pub fn topics(&self) -> impl Iterator<Item = &TopicShape> {
        self.entries.values().flat_map(|entry| &entry.topics)
    }

    /// The same by name, with those that do not exist.
    pub fn topic_names(&self) -> impl Iterator<Item = &str> {
        let named = self.entries.keys().flat_map(|subscription| &subscription.names);
        named.chain(self.topics().map(|topic| &topic.name)).map(|name| &**name)
    }

    /// A lookup, if one is due. One member at a time gets it.
    pub fn lookup(&mut self, subscription: Arc<Subscription>, heartbeat_ms: u64, now_ms: u64) -> Option<Lookup> {
        let Some(entry) = self.entries.get_mut(&subscription) else {
            return Some(Lookup { subscription, is_first: true });
        };
        if now_ms < entry.due_ms {
            return None;
        }
        // A little less than an interval, so that each heartbeat of a single member finds it due. A pattern needs the list
        // of all topics, while named ones are usually in memory.
        let pause_ms = heartbeat_ms * 3 / 4;
        entry.due_ms = now_ms + if subscription.regex.is_some() { pause_ms } else { pause_ms.min(NAMED_LOOKUP_MS) };
        Some(Lookup { subscription, is_first: false })
    }

    /// Counts a member with this subscription, and returns the shared copy.
    pub fn acquire(
        &mut self,
        subscription: &Arc<Subscription>,
        found: &Found,
    ) -> Result<Arc<Subscription>, KafkaError> {
        let shared = match self.entries.get_key_value(subscription) {
            Some((shared, entry)) => {
                self.check_pairs(self.pairs + self.pairs_of(&entry.topics))?;
                Arc::clone(shared)
            }
            None => {
                // The group has changed since it was asked for its lookups. The client tries again.
                let topics = found.get(subscription).ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
                self.check_pairs(self.pairs + self.pairs_of(topics))?;
                self.check_topics(subscription, topics)?;
                self.memory_bytes += subscription.memory_bytes() + topic_bytes(topics);
                self.entries.insert(Arc::clone(subscription), Entry { topics: topics.clone(), members: 0, due_ms: 0 });
                Arc::clone(subscription)
            }
        };
        let entry = self.entries.get_mut(subscription).expect("it was there, or has been added");
        entry.members += 1;
        self.pairs += self.pairs_of(self.topics_of(subscription));
        Ok(shared)
    }

    pub fn release(&mut self, subscription: &Subscription) {
        self.pairs -= self.pairs_of(self.topics_of(subscription));
        let entry = self.entries.get_mut(subscription).expect("the member was counted");
        entry.members -= 1;
        if entry.members == 0 {
            self.memory_bytes -= subscription.memory_bytes() + topic_bytes(&entry.topics);
            self.entries.remove(subscription);
        }
    }

    /// Replaces the topics of a subscription, if some member has it. Returns whether they have changed.
    pub fn update(&mut self, subscription: &Subscription, topics: &[TopicShape]) -> Result<bool, KafkaError> {
        let Some(entry) = self.entries.get(subscription).filter(|entry| entry.topics != topics) else {
            return Ok(false);
        };
        let pairs = self.pairs + entry.members * self.pairs_of(topics) - entry.members * self.pairs_of(&entry.topics);
        self.check_pairs(pairs)?;
        self.check_topics(subscription, topics)?;
        let entry = self.entries.get_mut(subscription).expect("it was just found");
        let before = mem::replace(&mut entry.topics, topics.to_vec());
        (self.pairs, self.memory_bytes) = (pairs, self.memory_bytes + topic_bytes(topics) - topic_bytes(&before));
        Ok(true)
    }

    /// Checks the size of the group if a subscription had these topics.
    fn check_topics(&self, subscription: &Subscription, topics: &[TopicShape]) -> Result<(), KafkaError> {
        if topics.len() > TOPICS_MAX {
            return Err(too_many_topics());
        }
        let others = self.entries.iter().filter(|(other, _)| ***other != *subscription);
        let mut widths = BTreeMap::<Uuid, usize>::new();
        for topic in others.flat_map(|(_, entry)| &entry.topics).chain(topics) {
            let width = widths.entry(topic.id).or_default();
            *width = (*width).max(topic.width as usize);
        }
        if widths.into_values().sum::<usize>() > PARTITIONS_MAX {
            return Err(too_large(format_args!("{PARTITIONS_MAX} partitions in the topics that it subscribes to")));
        }
        Ok(())
    }

    /// What one member with these topics counts.
    fn pairs_of(&self, topics: &[TopicShape]) -> usize {
        let shared = topics.iter().map(|topic| SHARED_TOPIC_PAIRS + topic.width as usize);
        if self.assigns_all { shared.sum() } else { topics.len() }
    }

    fn check_pairs(&self, pairs: usize) -> Result<(), KafkaError> {
        if pairs > PAIRS_MAX {
            let what = if self.assigns_all { "partition" } else { "topic" };
            return Err(too_large(format_args!("{PAIRS_MAX} pairs of a member and a {what} that it subscribes to")));
        }
        Ok(())
    }
}

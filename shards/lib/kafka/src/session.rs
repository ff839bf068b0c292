//! The partitions of a fetch, and fetch sessions (KIP-227), which remember them from one request to the next.
//!
//! In a session, requests and responses only list what has changed. A session belongs to its connection: a client that
//! connects again is told that its session is gone, and starts a new one.
//!
//! Partitions are read in the order of their [turns](FetchPartition::turn), and only the first one with records is sure to
//! get some. So those that have got records go to the back, as do those that are added. No partition is ever passed by
//! another, and each waits for fewer fetches than its session has partitions.

use std::{collections::VecDeque, mem};

use hashbrown::{HashMap, HashSet};
use queen_model::kafka::request::Watermarks;
use queen_wire::kafka::{
    ErrorCode,
    fetch::{Request, RequestPartition, RequestTopic},
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{count_partition, topic::TopicRef};

/// The epoch of a request that starts a session, and of one that wants none.
const FIRST_EPOCH: i32 = 0;
const NO_EPOCH: i32 = -1;

/// The first version of Fetch that refers to topics by id.
const TOPIC_ID_VERSION: i16 = 13;

/// The maximum number of sessions of a connection. Clients use one.
const SESSIONS_MAX: usize = 4;

/// The partitions to fetch.
#[derive(Debug, Default)]
pub struct FetchSet {
    /// The topics, in the order in which they were first requested.
    pub topics: Vec<FetchTopic>,
    /// The session, or 0.
    pub session_id: i32,
    turns: Turns,
    next_epoch: i32,
    has_topic_ids: bool,
}

/// Hands out turns, each later than all before it.
#[derive(Debug, Default)]
struct Turns(u64);

impl Turns {
    fn take(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// The partitions to fetch of one topic.
#[derive(Debug)]
pub struct FetchTopic {
    /// The topic.
    pub topic: TopicRef,
    /// The partitions.
    pub partitions: Vec<FetchPartition>,
}

/// A partition to fetch.
#[derive(Debug)]
pub struct FetchPartition {
    /// What the client has last said about it.
    pub request: RequestPartition,
    /// What the client was last told, unless that was an error.
    reported: Option<Watermarks>,
    turn: u64,
}

impl FetchPartition {
    fn new(request: RequestPartition, turns: &mut Turns) -> Self {
        count_partition();
        Self { request, reported: None, turn: turns.take() }
    }

    /// Its place in the order of reading. The lowest comes first.
    #[must_use]
    pub fn turn(&self) -> u64 {
        self.turn
    }

    /// Notes the partition's watermarks, or with `None` an error. Returns whether the client has to be told.
    pub fn report(&mut self, watermarks: Option<Watermarks>) -> bool {
        mem::replace(&mut self.reported, watermarks) != watermarks || watermarks.is_none()
    }
}

impl FetchSet {
    /// Sends the partitions that have got records to the back. `are_served` has an item for each, topic by topic.
    pub fn move_to_back(&mut self, are_served: impl IntoIterator<Item = bool>) {
        let partitions = self.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        for (partition, _) in partitions.zip(are_served).filter(|(_, is_served)| *is_served) {
            partition.turn = self.turns.take();
        }
    }

    /// The room that it takes, in partitions. A topic counts as some too.
    fn size(&self) -> usize {
        let size = |topic: &FetchTopic| {
            1 + topic.topic.fields().0.len() / size_of::<FetchPartition>() + topic.partitions.len()
        };
        self.topics.iter().map(size).sum()
    }

    /// Applies an incremental request.
    fn update(&mut self, request: Request<'_>) {
        let mut changed: HashMap<TopicRef, HashMap<i32, FetchPartition>> = HashMap::new();
        for topic in request.topics {
            let partitions = topic
                .partitions
                .into_iter()
                .map(|request| (request.partition, FetchPartition::new(request, &mut self.turns)));
            changed.entry(TopicRef::new(topic.topic, topic.topic_id)).or_default().extend(partitions);
        }
        let mut forgotten: HashMap<TopicRef, HashSet<i32>> = HashMap::new();
        for topic in request.forgotten_topics_data {
            forgotten.entry(TopicRef::new(topic.topic, topic.topic_id)).or_default().extend(topic.partitions);
        }
        for FetchTopic { topic, partitions } in &mut self.topics {
            if let Some(changed) = changed.get_mut(topic) {
                for partition in &mut *partitions {
                    count_partition();
                    if let Some(change) = changed.remove(&partition.request.partition) {
                        partition.request = change.request;
                    }
                }
            }
            if let Some(forgotten) = forgotten.get(topic) {
                partitions.retain(|partition| !forgotten.contains(&partition.request.partition));
            }
        }
        // What is left of the changes is new.
        for FetchTopic { topic, partitions } in &mut self.topics {
            partitions.extend(changed.remove(topic).into_iter().flat_map(HashMap::into_values));
        }
        self.topics.extend(
            changed.into_iter().map(|(topic, added)| FetchTopic { topic, partitions: added.into_values().collect() }),
        );
        self.topics.retain(|topic| !topic.partitions.is_empty());
    }
}

/// The topics of a full request, each once. The partitions get their turns in the request's order, by which a client
/// without a session sees to fairness.
fn merged(requested: Vec<RequestTopic<'_>>, turns: &mut Turns) -> Vec<FetchTopic> {
    let (mut topics, mut places) = (Vec::new(), HashMap::new());
    for RequestTopic { topic, topic_id, partitions } in requested {
        count_partition();
        let place = *places.entry((topic, topic_id)).or_insert_with(|| {
            topics.push(FetchTopic { topic: TopicRef::new(topic, topic_id), partitions: Vec::new() });
            topics.len() - 1
        });
        topics[place].partitions.extend(partitions.into_iter().map(|request| FetchPartition::new(request, turns)));
    }
    topics
}

/// A hash of the positions that a request reads from, or `None` if it involves a session.
///
/// Their order does not count, because librdkafka begins each request with another partition.
#[must_use]
pub fn positions_hash(request: &Request<'_>) -> Option<u64> {
    let hashes = request.topics.iter().flat_map(|topic| {
        let seed = xxh3_64_with_seed(topic.topic.as_bytes(), xxh3_64(&topic.topic_id.0.to_le_bytes()));
        topic.partitions.iter().map(move |at| {
            count_partition();
            let position =
                [at.partition.into(), at.current_leader_epoch.into(), at.last_fetched_epoch.into(), at.fetch_offset];
            xxh3_64_with_seed(position.map(i64::to_le_bytes).as_flattened(), seed)
        })
    });
    (request.session_id == 0 && request.session_epoch == NO_EPOCH).then(|| hashes.fold(0, u64::wrapping_add))
}

/// The sessions of a connection, the least recently used first.
#[derive(Debug, Default)]
pub struct Sessions(VecDeque<FetchSet>);

impl Sessions {
    /// The room that they take, in partitions.
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.iter().map(FetchSet::size).sum()
    }

    /// The partitions that a request means. Its session is taken out until it is [put back](Self::put_back).
    /// `new_id` gives a positive id for a new session.
    ///
    /// # Errors
    /// The code for the whole response.
    pub fn take(
        &mut self,
        request: Request<'_>,
        version: i16,
        new_id: impl FnOnce() -> i32,
    ) -> Result<FetchSet, ErrorCode> {
        let has_topic_ids = version >= TOPIC_ID_VERSION;
        if let FIRST_EPOCH | NO_EPOCH = request.session_epoch {
            self.0.retain(|set| set.session_id != request.session_id);
            let session_id = if request.session_epoch == FIRST_EPOCH { new_id() } else { 0 };
            let mut turns = Turns::default();
            let topics = merged(request.topics, &mut turns);
            return Ok(FetchSet { topics, session_id, turns, next_epoch: 1, has_topic_ids });
        }
        let at = self.0.iter().position(|set| set.session_id == request.session_id);
        let at = at.ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
        if self.0[at].next_epoch != request.session_epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        if self.0[at].has_topic_ids != has_topic_ids {
            return Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR);
        }
        let mut set = self.0.remove(at).expect("just found");
        set.next_epoch = set.next_epoch.checked_add(1).unwrap_or(1);
        set.update(request);
        Ok(set)
    }

    /// Keeps a session if it has partitions and fits into `room`. Returns the session id for the response.
    pub fn put_back(&mut self, set: FetchSet, room: usize) -> i32 {
        let id = set.session_id;
        if id == 0 || set.topics.is_empty() || set.size() > room {
            return 0;
        }
        if self.0.len() == SESSIONS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(set);
        id
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use queen_testing::Random;
    use queen_wire::kafka::fetch::ForgottenTopic;

    use super::*;

    const TOPICS: [&str; 3] = ["a", "b", "c"];

    type Key = (&'static str, i32);

    fn listed(keys: impl IntoIterator<Item = Key>) -> Vec<RequestTopic<'static>> {
        let entry = |(topic, partition)| RequestTopic {
            topic,
            partitions: vec![RequestPartition { partition, ..Default::default() }],
            ..Default::default()
        };
        keys.into_iter().map(entry).collect()
    }

    /// The partitions with their turns, topic by topic.
    fn turns(set: &FetchSet) -> Vec<(u64, Key)> {
        let of_topic = |topic: &FetchTopic| {
            let name = TOPICS.into_iter().find(|name| *name == topic.topic.fields().0).unwrap();
            topic.partitions.iter().map(|at| (at.turn(), (name, at.request.partition))).collect::<Vec<_>>()
        };
        set.topics.iter().flat_map(of_topic).collect()
    }

    #[test]
    fn a_full_request_is_read_in_its_order_even_if_it_returns_to_a_topic() {
        let keys = [("a", 0), ("b", 0), ("a", 1)];
        let request = Request { topics: listed(keys), ..Default::default() };
        let mut turns = turns(&Sessions::default().take(request, 12, || 1).unwrap());
        turns.sort_unstable();
        assert!(turns.iter().map(|(_, key)| *key).eq(keys));
    }

    /// Storage promises records to the first partition that has some, and here serves any others that it likes.
    #[test]
    fn a_partition_waits_for_fewer_fetches_than_its_session_has_partitions_while_others_come_and_go() {
        for seed in 0..100 {
            let (mut random, mut sessions) = (Random::new(seed), Sessions::default());
            let (generosity, churn) = (random.pick(&[0, 30, 90]), random.pick(&[0, 5, 40]));
            // The partitions that have records, with the number of fetches that may still pass them over.
            let mut waiting = BTreeMap::<Key, usize>::new();
            for session_epoch in 0..100 {
                let all = TOPICS.into_iter().flat_map(|topic| (0..4).map(move |partition| (topic, partition)));
                let named = all.clone().filter(|_| session_epoch == 0 || random.chance(churn));
                let topics = listed(named.collect::<Vec<_>>());
                // One partition stays, and with it the session.
                let forgotten = all.skip(1).filter(|_| random.chance(churn / 2));
                let forgotten_topics_data = forgotten
                    .map(|(topic, index)| ForgottenTopic { topic, partitions: vec![index], ..Default::default() })
                    .collect();
                let request =
                    Request { session_id: 1, session_epoch, topics, forgotten_topics_data, ..Default::default() };
                let mut set = sessions.take(request, 12, || 1).unwrap();
                let turns = turns(&set);
                waiting.retain(|key, _| turns.iter().any(|(_, other)| other == key));
                for (_, key) in turns.iter().filter(|_| random.chance(70)) {
                    waiting.entry(*key).or_insert(turns.len() - 1);
                }
                let first = turns.iter().filter(|(_, key)| waiting.contains_key(key)).min();
                set.move_to_back(turns.iter().map(|turn| {
                    (Some(turn) == first || random.chance(generosity)) && waiting.remove(&turn.1).is_some()
                }));
                for (key, left) in &mut waiting {
                    *left = left.checked_sub(1).unwrap_or_else(|| panic!("{key:?} starves with the seed {seed}"));
                }
                assert_eq!(sessions.put_back(set, usize::MAX), 1);
            }
        }
    }
}

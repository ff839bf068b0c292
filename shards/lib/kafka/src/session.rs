//! The partitions of a fetch, and fetch sessions (KIP-227), which remember them from one request to the next.
//!
//! In a session, requests and responses only list what has changed. A session belongs to its connection: a client that
//! connects again is told that its session is gone, and starts a new one.

use std::{collections::VecDeque, mem};

use hashbrown::{HashMap, HashSet};
use queen_log::kafka::request::Watermarks;
use queen_wire::kafka::{
    ErrorCode,
    fetch::{Request, RequestPartition, RequestTopic},
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::topic::TopicRef;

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
    /// How many partitions to pass over before the first one is served. It moves on, so that each gets its turn.
    pub rotation: usize,
    next_epoch: i32,
    has_topic_ids: bool,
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
}

impl FetchPartition {
    fn new(request: RequestPartition) -> Self {
        Self { request, reported: None }
    }

    /// Notes the partition's watermarks, or with `None` an error. Returns whether the client has to be told.
    pub fn report(&mut self, watermarks: Option<Watermarks>) -> bool {
        mem::replace(&mut self.reported, watermarks) != watermarks || watermarks.is_none()
    }
}

impl FetchSet {
    /// The room that it takes, in partitions. A topic counts as some too.
    fn size(&self) -> usize {
        let size = |topic: &FetchTopic| {
            1 + topic.topic.fields().0.len() / size_of::<FetchPartition>() + topic.partitions.len()
        };
        self.topics.iter().map(size).sum()
    }

    /// Applies an incremental request.
    fn update(&mut self, request: Request<'_>) {
        let mut changed: HashMap<TopicRef, HashMap<i32, RequestPartition>> = HashMap::new();
        for topic in request.topics {
            let partitions = topic.partitions.into_iter().map(|partition| (partition.partition, partition));
            changed.entry(TopicRef::new(topic.topic, topic.topic_id)).or_default().extend(partitions);
        }
        let mut forgotten: HashMap<TopicRef, HashSet<i32>> = HashMap::new();
        for topic in request.forgotten_topics_data {
            forgotten.entry(TopicRef::new(topic.topic, topic.topic_id)).or_default().extend(topic.partitions);
        }
        for FetchTopic { topic, partitions } in &mut self.topics {
            if let Some(changed) = changed.get_mut(topic) {
                for partition in &mut *partitions {
                    if let Some(request) = changed.remove(&partition.request.partition) {
                        partition.request = request;
                    }
                }
            }
            if let Some(forgotten) = forgotten.get(topic) {
                partitions.retain(|partition| !forgotten.contains(&partition.request.partition));
            }
        }
        // What is left of the changes is new.
        let new = |added: HashMap<i32, RequestPartition>| added.into_values().map(FetchPartition::new);
        for FetchTopic { topic, partitions } in &mut self.topics {
            partitions.extend(changed.remove(topic).into_iter().flat_map(new));
        }
        self.topics
            .extend(changed.into_iter().map(|(topic, added)| FetchTopic { topic, partitions: new(added).collect() }));
        self.topics.retain(|topic| !topic.partitions.is_empty());
    }
}

/// The topics of a full request, each once.
fn merged(requested: Vec<RequestTopic<'_>>) -> Vec<FetchTopic> {
    let (mut topics, mut places) = (Vec::new(), HashMap::new());
    for RequestTopic { topic, topic_id, partitions } in requested {
        let place = *places.entry((topic, topic_id)).or_insert_with(|| {
            topics.push(FetchTopic { topic: TopicRef::new(topic, topic_id), partitions: Vec::new() });
            topics.len() - 1
        });
        topics[place].partitions.extend(partitions.into_iter().map(FetchPartition::new));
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
            let position = [at.partition.into(), at.current_leader_epoch.into(), at.fetch_offset];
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
            return Ok(FetchSet {
                topics: merged(request.topics),
                session_id,
                rotation: 0,
                next_epoch: 1,
                has_topic_ids,
            });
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

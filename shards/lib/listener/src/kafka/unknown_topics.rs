//! Keeps a request that names many unknown topics from asking storage for each. After some of them, it lists the topics
//! once, and only asks for those that are in the list.

use std::{
    cell::{Cell, RefCell},
    collections::HashSet,
    hash::{BuildHasher, RandomState},
};

use queen_coop as coop;
use queen_kafka::topic::TopicRef;
use queen_model::kafka::TOPICS_LISTED_MAX;
use queen_runtime as rt;

use super::{
    Host, Kafka, pacing,
    storage::{Credential, Refusal, Storage},
};
use crate::net::requests::Reservation;

/// A list may be long, so it is only read for a request with this many unknown topics.
const MISSES_BEFORE_LIST: usize = 100;

/// The most memory that the two hashes of a topic take.
const TOPIC_BYTES: usize = 48;

/// What one request has learnt about the topics that do not exist.
#[derive(Default)]
pub(super) struct UnknownTopics {
    misses: Cell<usize>,
    /// The hashes of the names and ids that exist or have been created. A collision only costs a read.
    hashes: RefCell<HashSet<u64>>,
    hasher: RandomState,
    /// Whether that has all of them.
    is_complete: Cell<bool>,
    /// What the hashes hold of the budget for requests.
    memory: Cell<Option<Reservation>>,
}

impl UnknownTopics {
    /// Begins anew, for the next request.
    pub(super) fn clear(&self) {
        if self.misses.take() > 0 {
            self.hashes.take();
            self.memory.set(None);
            self.is_complete.set(false);
        }
    }

    /// Notes a topic that the request has created, or tried to.
    pub(super) fn note_created(&self, name: &str) {
        self.misses.update(|misses| misses.max(1));
        self.hashes.borrow_mut().insert(self.hasher.hash_one(TopicRef::Name(name.into())));
    }

    /// Whether the list has shown that there is no such topic.
    fn has(&self, topic: &TopicRef) -> bool {
        self.is_complete.get() && !self.hashes.borrow().contains(&self.hasher.hash_one(topic.of_queue()))
    }

    /// Counts a topic that was not found.
    async fn note_miss(&self, kafka: &Kafka<impl Host>, credential: &Credential) {
        self.misses.update(|misses| misses + 1);
        if self.misses.get() == MISSES_BEFORE_LIST {
            // After a refusal, or without memory for the list, each topic is asked for.
            drop(Box::pin(self.list(kafka, credential)).await);
        }
    }

    async fn list(&self, kafka: &Kafka<impl Host>, credential: &Credential) -> Result<(), Refusal> {
        let rows = kafka.storage().list_topics(credential).await?;
        let mut memory = kafka.host.requests().reservation();
        if !memory.try_resize(rows.len() * TOPIC_BYTES) {
            return Ok(());
        }
        self.memory.set(Some(memory));
        self.hashes.borrow_mut().reserve(2 * rows.len());
        for row in rows.iter() {
            let topics = [TopicRef::Name(row.queue.name.clone()), TopicRef::Id(row.queue.id)];
            self.hashes.borrow_mut().extend(topics.map(|topic| self.hasher.hash_one(topic)));
            pacing::next_part().await;
        }
        self.is_complete.set(rows.len() < TOPICS_LISTED_MAX);
        Ok(())
    }

    /// Looks a topic up with `find`, unless it is known not to exist.
    pub(super) async fn unless_known<T>(
        &self,
        kafka: &Kafka<impl Host>,
        credential: &Credential,
        topic: &TopicRef,
        find: impl AsyncFnOnce() -> Result<Option<T>, Refusal>,
    ) -> Result<Option<T>, Refusal> {
        coop::spend(1);
        rt::yield_if_spent().await;
        let found = if self.has(topic) { None } else { find().await? };
        if found.is_none() {
            self.note_miss(kafka, credential).await;
        }
        Ok(found)
    }
}

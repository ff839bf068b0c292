//! Which broker of a Kafka cluster leads each partition. One thread keeps this up to date (`run::metadata`), and all
//! connections read it.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
};

use crate::plan::Target;

/// What a Kafka broker says about its cluster.
#[derive(Clone, Debug, Default)]
pub struct Metadata {
    /// The id, host and port of each live broker.
    pub(crate) brokers: Vec<(i32, String, i32)>,
    /// The name of each topic, with the number and the leader's id of each partition.
    pub(crate) topics: Vec<(String, Vec<(i32, i32)>)>,
}

/// The brokers that a cluster had when the run began, and the present leaders among them.
#[derive(Debug)]
pub struct Leaders {
    ids: Vec<i32>,
    brokers: Vec<Target>,
    /// An index into `brokers` for each partition of each topic.
    topics: HashMap<String, Vec<AtomicUsize>>,
    changes: AtomicU64,
}

impl Leaders {
    /// For these brokers with their ids, and these topics with their numbers of partitions.
    pub(crate) fn new(brokers: Vec<(i32, Target)>, topics: &[(String, usize)]) -> Self {
        let (ids, brokers) = brokers.into_iter().unzip();
        let unknown = |partitions| (0..partitions).map(|_| AtomicUsize::new(0)).collect();
        let topics = topics.iter().map(|(name, partitions)| (name.clone(), unknown(*partitions))).collect();
        Self { ids, brokers, topics, changes: AtomicU64::new(0) }
    }

    pub(crate) fn brokers(&self) -> &[Target] {
        &self.brokers
    }

    pub(crate) fn topics(&self) -> Vec<&str> {
        self.topics.keys().map(String::as_str).collect()
    }

    /// The index of a partition's leader.
    pub(crate) fn of(&self, topic: &str, partition: usize) -> usize {
        self.topics[topic][partition].load(Ordering::Relaxed)
    }

    /// The partitions of a topic that a broker leads.
    pub(crate) fn led_by(&self, topic: &str, broker: usize) -> impl Iterator<Item = usize> + use<'_> {
        let leaders = self.topics[topic].iter().enumerate();
        leaders.filter(move |(_, leader)| leader.load(Ordering::Relaxed) == broker).map(|(partition, _)| partition)
    }

    /// Whether a broker leads any partition.
    pub(crate) fn includes(&self, broker: usize) -> bool {
        self.topics.keys().any(|topic| self.led_by(topic, broker).next().is_some())
    }

    /// How often a leader has changed.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    /// A partition without a known leader goes to any live broker, which either serves it or refuses.
    pub(crate) fn update(&self, metadata: &Metadata) {
        let index = |id| self.ids.iter().position(|&known| known == id);
        let live = metadata.brokers.iter().filter_map(|(id, ..)| index(*id)).min();
        for (name, partitions) in &metadata.topics {
            for &(partition, id) in partitions {
                if let Some(leader) = self.topics.get(name).and_then(|leaders| leaders.get(partition as usize))
                    && let Some(new) = index(id).or(live)
                    && leader.swap(new, Ordering::Relaxed) != new
                {
                    self.changes.fetch_add(1, Ordering::Release);
                }
            }
        }
    }
}

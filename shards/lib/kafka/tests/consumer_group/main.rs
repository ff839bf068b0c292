//! Tests of groups with `group.protocol=consumer`, and a coordinator for them that has its topics in memory.

mod assignors;
mod share;
mod simulation;

use std::collections::{BTreeMap, BTreeSet};

use queen_kafka::{
    KafkaError,
    group::{
        AnyGroup, Description, GroupConfig, Sender,
        consumer::{ConsumerConfig, Found, Heartbeat, Lookup, Pattern, TopicShape},
    },
};
use queen_wire::kafka::{
    Uuid, consumer_group_describe,
    consumer_group_heartbeat::{Request, Response, TopicPartitions},
};

const HEARTBEAT_MS: u64 = 1_000;
const SESSION_MS: u64 = 10_000;
const REBALANCE_MS: u64 = 20_000;
const CLASSIC: GroupConfig = GroupConfig { join_delay_ms: 0, session_min_ms: 1, session_max_ms: SESSION_MS };
const CONSUMER: ConsumerConfig = ConsumerConfig { heartbeat_interval_ms: HEARTBEAT_MS, session_timeout_ms: SESSION_MS };

/// Topic ids with indexes.
type Partitions = BTreeSet<(Uuid, i32)>;

fn to_wire(partitions: &Partitions) -> Vec<TopicPartitions> {
    partitions.iter().map(|&(topic_id, index)| TopicPartitions { topic_id, partitions: vec![index] }).collect()
}

fn described(assignment: &consumer_group_describe::Assignment<'_>) -> Partitions {
    let topics = assignment.topic_partitions.iter();
    topics.flat_map(|topic| topic.partitions.iter().map(|&index| (topic.topic_id, index))).collect()
}

/// A request that says everything about a member that reads nothing.
fn joining<'a>(member_id: &'a str, topics: &[&'a str]) -> Request<'a> {
    Request {
        group_id: "g",
        member_id,
        rebalance_timeout_ms: REBALANCE_MS as i32,
        subscribed_topic_names: Some(topics.to_vec()),
        topic_partitions: Some(Vec::new()),
        ..Request::default()
    }
}

/// Drives a group as the broker does. Tokens are the numbers of clients.
struct Coordinator {
    group: AnyGroup<usize>,
    topics: BTreeMap<&'static str, TopicShape>,
    last_topic_id: u128,
    now_ms: u64,
}

impl Coordinator {
    fn new() -> Self {
        Self { group: AnyGroup::new(CLASSIC, CONSUMER, 0), topics: BTreeMap::new(), last_topic_id: 0, now_ms: 0 }
    }

    /// Adds partitions to a topic, which is created if necessary.
    fn grow(&mut self, name: &'static str, added: u32) {
        self.last_topic_id += 1;
        let new = TopicShape { name: name.into(), id: Uuid(self.last_topic_id), width: 0 };
        self.topics.entry(name).or_insert(new).width += added;
    }

    fn look_up(&mut self, sender: Sender<'_>) -> Found {
        let lookups = self.group.lookups(sender, self.now_ms);
        let found = Found::from_iter(lookups.into_iter().map(|Lookup { subscription, .. }| {
            let pattern = subscription.regex.as_deref().map(|regex| Pattern::new(regex).unwrap());
            let topics = self.topics.values().filter(|topic| {
                subscription.names.contains(&topic.name) || pattern.as_ref().is_some_and(|it| it.matches(&topic.name))
            });
            let topics = topics.cloned().collect();
            (subscription, topics)
        }));
        self.group.learn(&found).unwrap();
        found
    }

    fn heartbeat(&mut self, request: &Request<'_>) -> Result<Response<'static>, KafkaError> {
        let heartbeat = Heartbeat::new(request, 1, "client".into(), "/192.0.2.1".into(), 0)?;
        let found = self.look_up(Sender::Consumer(&heartbeat));
        self.group.consumer_heartbeat(&heartbeat, &found, self.now_ms)
    }

    /// The group, if it is not classic and has members.
    fn describe(&self) -> Option<consumer_group_describe::Group<'static>> {
        match self.group.describe()? {
            Description::Consumer(group) | Description::Share(group) => Some(group),
            Description::Classic(_) => None,
        }
    }
}

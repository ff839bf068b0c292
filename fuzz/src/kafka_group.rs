//! What Kafka's groups read: their snapshots, the bytes that classic consumers embed, patterns and configs. A snapshot
//! that can be read is written back alike, and gives a group that takes a member and whose members expire.

use queen_kafka::config::group::StartAt;
use queen_kafka::group::{
    AnyGroup, GroupConfig, Sender,
    consumer::{ConsumerConfig, Found, Heartbeat, Pattern},
};
use queen_model::{kafka::groups::GroupType, request::Start};
use queen_wire::kafka::{
    consumer_group_heartbeat::Request,
    consumer_protocol::{Assignment, Subscription, subscribed_topics},
};

const CLASSIC: GroupConfig = GroupConfig { join_delay_ms: 0, session_min_ms: 1, session_max_ms: 1 };
const CONSUMER: ConsumerConfig = ConsumerConfig { heartbeat_interval_ms: 1, session_timeout_ms: 2 };

/// Reads the bytes as each of these.
pub fn kafka_group(data: &[u8]) {
    if let Ok(subscription) = Subscription::decode(data) {
        assert_eq!(subscribed_topics(data), Ok(subscription.topics));
    }
    if let Ok(assignment) = Assignment::decode(data) {
        assert_eq!(Assignment::decode(&assignment.encode(0)), Ok(assignment));
    }
    if let Ok(Ok(pattern)) = str::from_utf8(data).map(Pattern::new) {
        let _either = pattern.matches("orders.eu-1");
    }
    if let Ok(Some(start)) = str::from_utf8(data).map(StartAt::parse) {
        assert!(!matches!(start.at(1), Start::From(..0 | 1001..)), "a group starts between 1970 and now");
    }
    let Some(mut group) = AnyGroup::<()>::restore(CLASSIC, CONSUMER, data, 0) else { return };
    let snapshot = group.snapshot();
    let again = AnyGroup::<()>::restore(CLASSIC, CONSUMER, &snapshot, 0).expect("it was just written");
    assert_eq!((again.describe(), again.snapshot()), (group.describe(), snapshot));
    join(&mut group);
    group.tick(u32::MAX.into());
    // A group that has turned classic by that gives its members a new session.
    group.tick(2 * u64::from(u32::MAX));
    assert!(group.is_vacant());
}

/// Has a member with `group.protocol=consumer` or a share consumer join, while no topic is found.
fn join(group: &mut AnyGroup<()>) {
    let request = Request {
        group_id: "g",
        member_id: "new",
        rebalance_timeout_ms: 1,
        subscribed_topic_names: Some(vec!["t"]),
        topic_partitions: Some(Vec::new()),
        ..Request::default()
    };
    let mut heartbeat = Heartbeat::new(&request, 1, String::new(), String::new(), 0).expect("it is valid");
    if group.group_type() == GroupType::Share {
        heartbeat.group_type = GroupType::Share;
    }
    let lookups = group.lookups(Sender::Consumer(&heartbeat), 0);
    let found = Found::from_iter(lookups.into_iter().map(|lookup| (lookup.subscription, Vec::new())));
    if group.consumer_heartbeat(&heartbeat, &found, 0).is_ok() {
        assert!(AnyGroup::<()>::restore(CLASSIC, CONSUMER, &group.snapshot(), 0).is_some());
    }
}

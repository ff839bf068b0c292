//! Large requests are answered in full, and no poll spends more than a few budgets on them.

use std::sync::atomic::Ordering;

use queen_model::kafka::batch::{BatchRecord, BatchWriter};
use queen_runtime as rt;
use queen_wire::kafka::{consumer_group_heartbeat, create_topics, fetch, offset_commit, offset_fetch, produce};

use super::*;

/// Merely decoding or encoding this many partitions takes more than a poll may.
const WIDTH: i32 = 40_000;

/// A read, a budget and a write.
const POLL_UNITS_MAX: u64 = 1000;

fn start_wide() -> (Listener, Client) {
    let listener = Listener::start_with(|config| config.max_request_bytes = 32 << 20);
    let mut client = Client::connect(&listener);
    let topic =
        create_topics::RequestTopic { name: TOPIC, num_partitions: WIDTH, replication_factor: 1, ..Default::default() };
    let request = create_topics::Request { topics: vec![topic], ..Default::default() };
    assert_eq!(client.ask::<create_topics::Response>(7, &request).topics[0].error_code, OK);
    (listener, client)
}

#[track_caller]
fn assert_polls_were_short(listener: Listener) {
    drop(listener);
    for polls in rt::long_polls().filter(|polls| polls.thread == super::listener::THREAD) {
        assert!(polls.largest_units.load(Ordering::Relaxed) <= POLL_UNITS_MAX, "{polls:?}");
    }
}

#[test]
fn a_wide_topic_is_described_in_slices() {
    let (listener, mut client) = start_wide();
    assert_eq!(topics(&mut client), [(TOPIC.to_owned(), WIDTH as usize)]);
    let sizes: describe_log_dirs::Response = client.ask(4, &describe_log_dirs::Request { topics: None });
    assert!(sizes.results[0].topics[0].partitions.iter().map(|partition| partition.partition_index).eq(0..WIDTH));
    let latest =
        |partition_index| list_offsets::RequestPartition { partition_index, timestamp: -1, ..Default::default() };
    let topics = vec![list_offsets::RequestTopic { name: TOPIC, partitions: (0..WIDTH).map(latest).collect() }];
    let ends: list_offsets::Response = client.ask(7, &list_offsets::Request { topics, ..Default::default() });
    assert_eq!(ends.topics[0].partitions.iter().filter(|end| end.offset == 0).count(), WIDTH as usize);
    assert_polls_were_short(listener);
}

#[test]
fn many_unknown_topics_are_looked_up_in_slices() {
    let (listener, mut client) = start();
    let names = Vec::from_iter((0..10_000).map(|number| format!("topic-{number}")));
    let topics = names.iter().map(|name| metadata::RequestTopic { name: Some(name), ..Default::default() });
    let request =
        metadata::Request { topics: Some(topics.collect()), allow_auto_topic_creation: false, ..Default::default() };
    let response: metadata::Response = client.ask(12, &request);
    assert!(response.topics.iter().flat_map(|topic| topic.name.as_deref()).eq(&names));
    assert_polls_were_short(listener);
}

#[test]
fn a_wide_produce_and_a_wide_fetch_are_served_in_slices() {
    const WRITTEN: i32 = 2000;
    let (listener, mut client) = start_wide();
    let mut batch = Vec::new();
    let mut writer = BatchWriter::new(&mut batch);
    writer.push(&BatchRecord { value: Some(&[7; 9000]), ..BatchRecord::default() });
    writer.finish(None);
    let partition_data = (0..WRITTEN).map(|index| produce::RequestPartition { index, records: Some(&batch) }).collect();
    let topic_data = vec![produce::RequestTopic { name: TOPIC, partition_data, ..Default::default() }];
    let stored: produce::Response = client.ask(9, &produce::Request { acks: -1, topic_data, ..Default::default() });
    assert!(stored.responses[0].partition_responses.iter().all(|partition| partition.error_code == OK));

    let from_start =
        |partition| fetch::RequestPartition { partition, partition_max_bytes: 1 << 20, ..Default::default() };
    let topics = vec![fetch::RequestTopic {
        topic: TOPIC,
        partitions: (0..WIDTH).map(from_start).collect(),
        ..Default::default()
    }];
    let fetched: fetch::Response = client.ask(12, &fetch::Request { topics, ..Default::default() });
    let have_records = fetched.responses[0].partitions.iter().map(|partition| partition.records != Default::default());
    assert!(have_records.eq((0..WIDTH).map(|index| index < WRITTEN)));
    assert_polls_were_short(listener);
}

#[test]
fn many_offsets_are_committed_and_read_in_slices() {
    let (listener, mut client) = start_wide();
    let at_start = |partition_index| offset_commit::RequestPartition { partition_index, ..Default::default() };
    let topics = vec![offset_commit::RequestTopic { name: TOPIC, partitions: (0..WIDTH).map(at_start).collect() }];
    let request = offset_commit::Request { group_id: "readers", topics, ..Default::default() };
    let committed: offset_commit::Response = client.ask(8, &request);
    assert!(committed.topics[0].partitions.iter().all(|partition| partition.error_code == OK));
    let topics = Some(vec![offset_fetch::RequestTopic { name: TOPIC, partition_indexes: (0..WIDTH / 2).collect() }]);
    let read: offset_fetch::Response =
        client.ask(7, &offset_fetch::Request { group_id: "readers", topics, ..Default::default() });
    assert!(read.topics[0].partitions.iter().map(|partition| partition.partition_index).eq(0..WIDTH / 2));
    assert_polls_were_short(listener);
}

#[test]
fn a_wide_topic_is_assigned_in_slices() {
    let (listener, mut client) = start_wide();
    let request = consumer_group_heartbeat::Request {
        group_id: "readers",
        member_id: "first",
        rebalance_timeout_ms: 600_000,
        subscribed_topic_names: Some(vec![TOPIC]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let joined: consumer_group_heartbeat::Response = client.ask(1, &request);
    assert_eq!(joined.error_code, OK);
    assert!(joined.assignment.expect("its partitions").topic_partitions[0].partitions.iter().copied().eq(0..WIDTH));
    assert_polls_were_short(listener);
}

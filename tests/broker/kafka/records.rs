//! Topics, and the records in them.

use std::thread;

use super::batch::{self, Producer, Record, TIME_MS, record};
use super::client::{EARLIEST, LATEST, TOPIC, code};
use super::node::{ADVERTISED, Mode, Node};
use crate::common::eventually;

pub fn a_topic_is_in_the_metadata_from_its_creation_to_its_deletion(mode: Mode) {
    let (_node, mut client) = Node::with_topic(mode);
    assert_eq!(client.create_topic(5), Err(code::TOPIC_ALREADY_EXISTS));
    assert_eq!(client.topics(), [(TOPIC.into(), vec![ADVERTISED.to_owned(); 2])]);
    assert_eq!(client.produce(&[record("old")]), Ok(0));

    assert_eq!(client.delete_topic(), Ok(()));
    assert_eq!(client.topics(), []);
    assert_eq!(client.produce(&[record("lost")]), Err(code::UNKNOWN_TOPIC_OR_PARTITION));
    assert_eq!(client.create_topic(1), Ok(()));
    assert_eq!(client.fetch(0, 0), Ok((0, vec![])));
}

pub fn records_return_with_their_keys_values_and_offsets(mode: Mode) {
    let (_node, mut client) = Node::with_topic(mode);
    let headers = vec![("trace".into(), Some("7".into())), ("flag".into(), None)];
    let records = [
        Record { key: Some("ann".into()), headers, ..record("first") },
        Record { key: Some(String::new()), time_ms: TIME_MS - 5, ..record(&"long ".repeat(100)) },
        Record { key: Some("bob".into()), value: None, ..record("") },
        record(""),
    ];
    assert_eq!(client.produce(&records[..2]), Ok(0));
    assert_eq!(client.produce(&records[2..]), Ok(2));
    let stored: Vec<_> = (0..).zip(records).collect();
    for offset in 0..=4 {
        assert_eq!(client.fetch(offset, 0), Ok((4, stored[offset as usize..].to_vec())), "from {offset}");
    }
    assert_eq!(client.fetch(5, 0), Err(code::OFFSET_OUT_OF_RANGE));

    client.partition = 1;
    assert_eq!(client.produce(&[record("apart")]), Ok(0));
    assert_eq!(client.values(), ["apart"]);
    client.partition = 2;
    assert_eq!(client.produce(&[record("beyond")]), Err(code::UNKNOWN_TOPIC_OR_PARTITION));
}

pub fn offsets_are_listed_by_position_and_by_time(mode: Mode) {
    let (_node, mut client) = Node::with_topic(mode);
    assert_eq!([EARLIEST, LATEST].map(|time_ms| client.offset_at(time_ms)), [Ok(0), Ok(0)]);
    let records = [0, 10, 20].map(|later_ms| Record { time_ms: TIME_MS + later_ms, ..record("a") });
    assert_eq!([&records[..1], &records[1..]].map(|records| client.produce(records)), [Ok(0), Ok(1)]);
    for (time_ms, offset) in [(EARLIEST, 0), (LATEST, 3), (TIME_MS + 10, 1), (TIME_MS + 11, 2), (TIME_MS + 21, -1)] {
        assert_eq!(client.offset_at(time_ms), Ok(offset), "at {time_ms}");
    }
}

pub fn a_waiting_fetch_is_woken_by_a_produce(mode: Mode) {
    let (node, mut producer) = Node::with_topic(mode);
    let mut consumer = node.connect();
    assert_eq!(consumer.fetch(0, 0), Ok((0, vec![])));
    // If nothing wakes it, it ends without records.
    let fetch = thread::spawn(move || consumer.fetch(0, i32::MAX));
    let has_begun = || match mode {
        Mode::Shards => node.broker.counter(r#"queen_kafka_requests_total{api="Fetch"}"#) == 2,
        // The facade has no metrics, but it waits with a long poll.
        _ => node.broker.parked() > 0,
    };
    eventually("the fetch to wait", || (has_begun() || fetch.is_finished()).then_some(()));
    assert_eq!(producer.produce(&[record("news")]), Ok(0));
    assert_eq!(fetch.join().expect("a response"), Ok((1, vec![(0, record("news"))])));
}

pub fn a_batch_with_a_wrong_crc_is_refused_and_not_stored(mode: Mode) {
    let (_node, mut client) = Node::with_topic(mode);
    let mut damaged = batch::encode(Producer::PLAIN, -1, &[record("damaged")]);
    // A letter of the value, so that only the CRC tells.
    *damaged.iter_mut().nth_back(1).expect("a byte") ^= 1;
    assert_eq!(client.produce_batch(None, &damaged), Err(code::CORRUPT_MESSAGE));
    assert_eq!(client.produce(&[record("sound")]), Ok(0));
    assert_eq!(client.values(), ["sound"]);
}

pub fn a_repeated_batch_is_stored_once_and_a_gap_is_refused(mode: Mode) {
    let (_node, mut client) = Node::with_topic(mode);
    let (producer, other) = (client.init_producer(None), client.init_producer(None));
    for _ in 0..2 {
        assert_eq!(client.produce_as(producer, 0, &["a", "b"]), Ok(0));
        assert_eq!(client.produce_as(producer, 2, &["c"]), Ok(2));
    }
    assert_eq!(client.produce_as(producer, 4, &["early"]), Err(code::OUT_OF_ORDER_SEQUENCE_NUMBER));
    assert_eq!(client.produce_as(producer, 3, &["d"]), Ok(3));
    assert_eq!(client.produce_as(other, 0, &["a", "b"]), Ok(4));
    assert_eq!(client.values(), ["a", "b", "c", "d", "a", "b"]);
}

/// With equal parts of the budget, a shard would have room for neither of these requests. The paused producer would take the
/// node's one turn to exceed its part, and the other would have to wait until that is cut off.
pub fn paused_producers_hold_up_no_other_on_64_shards(mode: Mode) {
    const REQUEST_BYTES: usize = 400_000;
    let io = if queen_runtime::RUNTIME.has_epoll() { "epoll" } else { "auto" };
    let budget = ("QUEEN_KAFKA_MAX_BUFFERED_BYTES", "2097152");
    let node = Node::start(mode, &[("QUEEN_DATA_SHARDS", "64"), ("QUEEN_IO", io)], &[budget]);
    let (large, mut other) = ([record(&"x".repeat(REQUEST_BYTES))], node.connect());
    assert_eq!(other.create_topic(1), Ok(()));
    assert_eq!(other.produce(&[record("first")]), Ok(0));
    // A producer asks for metadata first. A connection without any request is cut off as a stray one, and much sooner.
    let mut paused = node.connect();
    drop(paused.topics());
    // The broker gives a frame 30 s, so all that can be done beforehand is done.
    paused.send_unfinished(REQUEST_BYTES);
    eventually("the unfinished request to be read", || {
        let page = node.broker.connect().get("/metrics/prometheus");
        let bytes = page.text().lines().find_map(|line| line.strip_prefix("queen_kafka_buffered_bytes ")?.parse().ok());
        (bytes >= Some(REQUEST_BYTES)).then_some(())
    });
    assert_eq!(other.produce(&large), Ok(1));
    assert!(paused.is_open());
}

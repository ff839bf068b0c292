//! What is left after SIGKILL.

use super::batch::record;
use super::client::{Member, code};
use super::node::{Mode, Node};

pub fn acknowledged_records_and_offsets_survive_kill_9(mode: Mode) {
    let (mut node, mut client) = Node::with_topic(mode);
    let (topics, member) = (client.topics(), client.join_alone("billing"));
    assert_eq!(client.produce(&["a", "b"].map(record)), Ok(0));
    assert_eq!(client.commit(&member, 1), Ok(()));
    client = node.crash();
    assert_eq!((client.topics(), client.committed("billing")), (topics, Ok(1)));

    // This time a record is the last thing that was acknowledged.
    assert_eq!(client.produce(&[record("c")]), Ok(2));
    client = node.crash();
    assert_eq!(client.fetch(0, 0), Ok((3, (0..).zip(["a", "b", "c"].map(record)).collect())));
}

pub fn the_outcomes_of_transactions_survive_kill_9(mode: Mode) {
    let (mut node, mut client) = Node::with_topic(mode);
    let producer = client.init_producer(Some("till"));
    assert_eq!(client.produce_in_transaction(producer, 0, "aborted"), Ok(()));
    assert_eq!(client.abort_transaction(producer), Ok(()));
    assert_eq!(client.produce_in_transaction(producer, 1, "committed"), Ok(()));
    assert_eq!(client.commit_transaction(producer), Ok(()));
    client = node.crash();
    assert_eq!(client.values(), ["committed"]);
    let successor = client.init_producer(Some("till"));
    assert!(successor.id == producer.id && successor.epoch > producer.epoch, "{producer:?}, then {successor:?}");
}

pub fn members_sequences_and_open_transactions_survive_kill_9(mode: Mode) {
    let (mut node, mut client) = Node::with_topic(mode);
    let member = client.join_alone("billing");
    let (idempotent, transactional) = (client.init_producer(None), client.init_producer(Some("till")));
    assert_eq!(client.produce_as(idempotent, 0, &["once"]), Ok(0));
    assert_eq!(client.produce_in_transaction(transactional, 0, "open"), Ok(()));
    assert_eq!(client.commit(&member, 1), Ok(()));
    client = node.crash();
    assert_eq!(client.heartbeat(&member), Ok(()));
    assert_eq!(client.produce_as(idempotent, 0, &["once"]), Ok(0));
    assert_eq!(client.produce_as(idempotent, 2, &["early"]), Err(code::OUT_OF_ORDER_SEQUENCE_NUMBER));
    assert_eq!(client.values(), ["once"]);
    assert_eq!(client.commit_transaction(transactional), Ok(()));
    assert_eq!(client.values(), ["once", "open"]);
}

pub fn the_broker_runs_the_facade_as_its_child_and_replaces_a_killed_one(mode: Mode) {
    let (mut node, mut client) = Node::with_topic(mode);
    assert_eq!(client.produce(&[record("a")]), Ok(0));
    assert_eq!(client.commit(&Member::outside("billing"), 1), Ok(()));
    client = node.crash_child();
    assert_eq!((client.values(), client.committed("billing")), (vec!["a".into()], Ok(1)));

    let child = &node.broker.connect().get("/status").json()["kafka"];
    assert_eq!(child["restarts"], 1, "{child}");
    assert!(node.broker.sigterm().success());
    assert!(!std::fs::exists(format!("/proc/{}", child["pid"])).expect("/proc"), "the child outlives the broker");
}

//! A topic is a durable queue: what one protocol writes, the other reads.

use serde_json::{Value, json};

use super::batch::{Record, TIME_MS, record};
use super::client::TOPIC;
use super::node::{Mode, Node};

/// A record with all its parts, and the envelope that HTTP has for it.
fn record_and_envelope() -> (Record, Value) {
    let record = Record { key: Some("key".into()), headers: vec![("h".into(), Some("1".into()))], ..record("value") };
    (record, json!({"h": [{"k": "h", "v": "MQ=="}], "k": "a2V5", "t": TIME_MS, "v": "dmFsdWU="}))
}

pub fn a_pushed_message_is_fetched_as_a_record(mode: Mode) {
    let ((node, mut client), (record, envelope)) = (Node::with_topic(mode), record_and_envelope());
    let item = |payload| json!({"queue": TOPIC, "partition": "1", "payload": payload});
    let items = json!({"items": [item(envelope), item(json!({"order": 1}))]});
    assert_eq!(node.broker.connect().post("/api/v1/push", items.to_string()).status, 201);
    client.partition = 1;
    assert_eq!(client.values(), ["value", r#"{"order":1}"#]);
    assert_eq!(client.fetch(0, 0).expect("a fetch").1[0], (0, record));
}

pub fn a_produced_record_is_popped_as_a_message(mode: Mode) {
    let ((node, mut client), (record, envelope)) = (Node::with_topic(mode), record_and_envelope());
    client.partition = 1;
    assert_eq!(client.produce(&[record]), Ok(0));
    for (group, query, data) in [("envelopes", "", envelope), ("values", "&kafka=plain", json!("value"))] {
        let target = format!("/api/v1/pop/queue/{TOPIC}?consumerGroup={group}&subscriptionMode=all&wait=true{query}");
        let popped = node.broker.connect().get(&target).json();
        let message = &popped["messages"][0];
        assert_eq!((&message["partition"], &message["data"]), (&json!("1"), &data), "{popped}");
    }
}

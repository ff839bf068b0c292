//! The basics of ephemeral queues over HTTP: leases, acks, retries, TTL, groups, order, bounds, reset and delete.

use crate::common::{Broker, Connection, eventually, payloads};
use serde_json::{Value, json};

fn numbers(range: std::ops::Range<u64>) -> Vec<Value> {
    range.map(Value::from).collect()
}

fn ack(client: &mut Connection, id: &str, status: &str) -> String {
    client.ack("q", None, &[id], status).remove(0)
}

fn drops(broker: &Broker) -> Value {
    broker.row("q").expect("a row")["drops"].take()
}

#[test]
fn a_leased_message_is_hidden_and_an_ack_removes_it_once() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    client.push("q", json!(1));
    let leased = client.pop("queue=q").remove(0);
    assert_eq!(leased.attempts, 1);
    assert_eq!(client.pop("queue=q"), []);
    let ids = [&*leased.id, &leased.id, "e:0000000000000001:Default:0", "no id"];
    assert_eq!(client.ack("q", None, &ids, "completed"), ["acked", "unknown", "stale", "unknown"]);
    assert_eq!(client.depth("q")["pending"], 0);
}

#[test]
fn a_failed_message_comes_back_ahead_of_newer_ones_until_its_retry_limit() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    client.configure("q", &json!({ "retryLimit": 3 }));
    client.push_all("q", &[json!("poison"), json!("sound")]);
    for (attempts, status, outcome) in
        [(1, "failed", "redelivered"), (2, "retry", "redelivered"), (3, "failed", "acked")]
    {
        let message = client.pop("queue=q").remove(0);
        assert_eq!((message.payload, message.attempts), (json!("poison"), attempts));
        assert_eq!(ack(&mut client, &message.id, status), outcome);
    }
    assert_eq!(payloads(&client.pop("queue=q&batch=10")), ["sound"]);
    assert_eq!(drops(&broker), json!({ "bounds": 0, "ttl": 0, "retry": 1 }));
}

#[test]
fn messages_past_their_ttl_are_dropped_even_if_they_are_leased() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    client.configure("q", &json!({ "ttlSeconds": 1, "leaseSeconds": 600 }));
    // An exchange pops what it has pushed without a pause in which that could expire.
    let push = json!({ "queue": "q", "messages": [{ "payload": "leased" }, { "payload": "pending" }] });
    let exchange = json!({ "pushes": [push], "pop": { "queue": "q" } });
    let answer = client.post("/api/v1/ephemeral/exchange", exchange.to_string()).json();
    eventually("the end of the TTL", || (client.depth("q")["pending"] == 0).then_some(()));
    assert_eq!(client.pop("queue=q"), []);
    assert_eq!(ack(&mut client, answer["messages"][0]["id"].as_str().expect("an id"), "completed"), "unknown");
    assert_eq!(drops(&broker), json!({ "bounds": 0, "ttl": 2, "retry": 0 }));
}

#[test]
fn every_group_gets_all_messages_and_each_partition_keeps_its_order() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    // Both groups exist before the messages. Otherwise a message would be freed once the only group has consumed it.
    for group in ["a", "b"] {
        assert_eq!(client.pop(&format!("queue=q&group={group}")), []);
    }
    for n in 0..5 {
        client.push_to("q", "low", json!(n));
        client.push_to("q", "high", json!(10 + n));
    }
    let mut pop = |query: &str| payloads(&client.pop(&format!("queue=q&autoAck=true&{query}")));
    assert_eq!(pop("group=a&partition=low&batch=3"), numbers(0..3));
    assert_eq!(pop("group=a&partition=low&batch=3"), numbers(3..5));
    assert_eq!(pop("group=a&batch=100"), numbers(10..15));
    let (low, high) = pop("group=b&batch=100").into_iter().partition(|n| n.as_u64() < Some(10));
    assert_eq!((low, high), (numbers(0..5), numbers(10..15)));
    assert_eq!(client.depth("q")["pending"], 0);
}

#[test]
fn a_full_queue_rejects_a_whole_push_or_drops_its_oldest_messages() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    client.configure("q", &json!({ "maxLength": 3, "policy": "reject" }));
    client.push_all("q", &numbers(0..2));
    assert_eq!(client.try_push("q", &numbers(2..4)).failure(), (429, "queue_full".into()));
    assert_eq!(payloads(&client.pop("queue=q&batch=10&autoAck=true")), numbers(0..2));

    client.configure("q", &json!({ "maxLength": 3, "policy": "dropOldest" }));
    client.push_all("q", &numbers(0..2));
    client.push_all("q", &numbers(2..7));
    assert_eq!(payloads(&client.pop("queue=q&batch=10&autoAck=true")), numbers(4..7));
    assert_eq!(drops(&broker), json!({ "bounds": 4, "ttl": 0, "retry": 0 }));
}

#[test]
fn a_reset_drops_the_messages_and_a_delete_the_declaration_too() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    client.configure("q", &json!({ "maxLength": 5 }));
    client.push_all("q", &numbers(0..3));
    let leased = client.pop("queue=q").remove(0);
    assert_eq!(client.post("/api/v1/ephemeral/reset", r#"{"queue":"q"}"#).json()["dropped"], 3);
    assert_eq!(ack(&mut client, &leased.id, "completed"), "unknown");
    assert_eq!(client.pop("queue=q"), []);
    assert_eq!(broker.row("q").expect("a row")["options"]["maxLength"], 5);

    client.push("q", json!(1));
    for existed in [true, false] {
        let deleted = client.request("DELETE", "/api/v1/ephemeral/queue/q", b"").json();
        assert_eq!(deleted, json!({ "queue": "q", "deleted": existed, "declared": existed }));
    }
    assert_eq!(broker.row("q"), None);
    assert_eq!(client.pop("queue=q"), []);
}

#[test]
fn a_ttl_and_a_lease_of_centuries_keep_no_shard_busy() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    client.configure("q", &json!({ "ttlSeconds": 9_999_999_999_u64, "leaseSeconds": u64::MAX }));
    client.push("q", json!(1));
    assert_eq!(client.pop("queue=q").len(), 1);
    assert!(client.pop("queue=q&wait=true&timeout=5").is_empty());
}

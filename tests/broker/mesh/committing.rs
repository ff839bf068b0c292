//! Stopping a broker while a commit in PostgreSQL is delayed.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use super::{
    WAIT,
    cluster::Durable as _,
    eventually,
    locks::{Lock, blocked_sessions},
};
use crate::common::{Broker, Database, unique};

/// A stop ends waiting pops. The claim of one with autoAck has acked its message, so it has to be taken back first.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_message_that_is_being_claimed_when_its_broker_stops_stays_in_its_queue() {
    let database = Database::new();
    let mut broker = Broker::start(&[("DATABASE_URL", &database.url), ("QUEEN_SHUTDOWN_GRACE_MS", "3600000")]);
    let queue = unique("claimed");
    let (mut producer, mut consumer) = (broker.connect(), broker.connect());
    assert_eq!(producer.durable_push(&queue, json!("first")).status, 201);
    consumer.send_durable_pop(&queue, WAIT);
    assert_eq!(consumer.durable_popped(), [json!("first")]);
    consumer.send_durable_pop(&queue, WAIT);
    eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    let lock = Lock::take(&database, "cursor", "SHARE");
    let push = json!({ "items": [{ "queue": queue, "payload": "second" }] }).to_string();
    producer.send(crate::common::request("POST", "/api/v1/push", &[], push.as_bytes()));
    eventually("a blocked commit", || (blocked_sessions(&database) > 0).then_some(()));
    broker.signal(Signal::TERM);
    assert!(consumer.is_silent_for(Duration::from_millis(500)), "the pop waits for the result of the claim");
    drop(lock);
    assert!(consumer.durable_popped().is_empty());
    assert_eq!(producer.response().status, 201);
    assert!(broker.wait().success());
    let next = Broker::start(&[("DATABASE_URL", &database.url)]);
    let mut consumer = next.connect();
    consumer.send_durable_pop(&queue, WAIT);
    assert_eq!(consumer.durable_popped(), [json!("second")]);
}

//! Stopping a broker while a commit in PostgreSQL is delayed.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, Command, Stdio},
    time::Duration,
};

use rustix::process::Signal;
use serde_json::json;

use super::{
    WAIT,
    cluster::{Durable as _, database},
    eventually,
};
use crate::common::{Broker, unique};

/// A session whose lock keeps brokers from moving any cursor until it is dropped.
struct Lock(Child);

impl Lock {
    fn take(database: &str) -> Self {
        let mut psql = Command::new("psql");
        psql.args(["-XqAt", database]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = psql.spawn().expect("psql runs");
        let input = child.stdin.as_mut().expect("its input");
        input.write_all(b"BEGIN; LOCK TABLE queen.cursor IN SHARE MODE; SELECT 'locked';\n").expect("it reads");
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("its output")).read_line(&mut line).expect("a line");
        assert_eq!(line.trim(), "locked");
        Self(child)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // The session is idle, so the server notices at once that the client is gone.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The number of sessions that wait for a lock.
fn blocked_sessions(database: &str) -> usize {
    let count = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
    let output = Command::new("psql").args(["-XqAt", database, "-c", count]).output().expect("psql runs");
    String::from_utf8_lossy(&output.stdout).trim().parse().expect("a number")
}

/// A stop ends waiting pops. The claim of one with autoAck has acked its message, so it has to be taken back first.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_message_that_is_being_claimed_when_its_broker_stops_stays_in_its_queue() {
    let database = database();
    let mut broker = Broker::start(&[("DATABASE_URL", &database), ("QUEEN_SHUTDOWN_GRACE_MS", "3600000")]);
    let queue = unique("claimed");
    let (mut producer, mut consumer) = (broker.connect(), broker.connect());
    assert_eq!(producer.durable_push(&queue, json!("first")).status, 201);
    consumer.send_durable_pop(&queue, WAIT);
    assert_eq!(consumer.durable_popped(), [json!("first")]);
    consumer.send_durable_pop(&queue, WAIT);
    eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    let lock = Lock::take(&database);
    let push = json!({ "items": [{ "queue": queue, "payload": "second" }] }).to_string();
    producer.send(crate::common::request("POST", "/api/v1/push", &[], push.as_bytes()));
    eventually("a blocked commit", || (blocked_sessions(&database) > 0).then_some(()));
    broker.signal(Signal::TERM);
    assert!(consumer.is_silent_for(Duration::from_millis(500)), "the pop waits for the result of the claim");
    drop(lock);
    assert!(consumer.durable_popped().is_empty());
    assert_eq!(producer.response().status, 201);
    assert!(broker.wait().success());
    let next = Broker::start(&[("DATABASE_URL", &database)]);
    let mut consumer = next.connect();
    consumer.send_durable_pop(&queue, WAIT);
    assert_eq!(consumer.durable_popped(), [json!("second")]);
}

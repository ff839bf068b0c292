//! Request and reply: 64 pairs on both shards, over plain keep-alive connections. Every pop waits longer than its
//! client does, so a lost wake-up fails the test. The long form runs for half a minute, to show one in a million.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::common::{Broker, Connection, unique};
use queen_testing::share;
use serde_json::json;

const PAIRS: u64 = 64;
const ROUND_TRIPS_MIN: u64 = 8;
const POP_TIMEOUT: Duration = Duration::from_secs(300);

/// How the responder of a pair consumes requests.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    /// From one queue that all pairs in this mode share. The responders form a consumer group and ack after the reply.
    SharedQueue,
    /// From a queue of its own, with automatic acks.
    OwnQueue,
}

#[test]
fn no_round_trip_waits_for_a_timeout() {
    let broker = Broker::start(&[]);
    let replies = AtomicU64::new(0);
    let shared = unique("requests");
    let deadline = Instant::now() + share();

    let round_trips: u64 = std::thread::scope(|scope| {
        let mut requesters = Vec::new();
        for pair in 0..PAIRS {
            let (mode, requests) =
                if pair % 2 == 0 { (Mode::SharedQueue, shared.clone()) } else { (Mode::OwnQueue, unique("requests")) };
            let responder_queue = requests.clone();
            let replies = &replies;
            let broker = &broker;
            scope.spawn(move || respond(broker.connect(), &responder_queue, mode, replies));
            requesters.push(scope.spawn(move || {
                let round_trips = send_requests(broker.connect(), &requests, pair, deadline);
                // Stops one responder of this queue. If the queue is shared, it can be any of them.
                broker.connect().push(&requests, json!({ "stop": true }));
                round_trips
            }));
        }
        requesters.into_iter().map(|requester| requester.join().expect("a requester")).sum()
    });

    println!("{round_trips} round trips of {PAIRS} pairs");
    assert_eq!(replies.load(Ordering::Relaxed), round_trips, "a reply for every request");

    assert_eq!(broker.parked(), 0, "no pop waits any more");
    let status = broker.connect().get("/status").json();
    let shards = status["shards"].as_array().expect("shards");
    assert!(
        shards.iter().filter(|shard| shard["requests"].as_u64() > Some(PAIRS)).count() >= 2,
        "several shards took part"
    );
}

/// Sends one request after another until `deadline`, each with an inbox of its own. Returns their number.
fn send_requests(mut connection: Connection, requests: &str, pair: u64, deadline: Instant) -> u64 {
    let mut round_trips = 0;
    while round_trips < ROUND_TRIPS_MIN || Instant::now() < deadline {
        let number = pair << 32 | round_trips;
        let inbox = format!("inbox-{pair}-{round_trips}");
        connection.push(requests, json!({ "n": number, "replyTo": inbox }));
        let reply =
            connection.pop(&format!("queue={inbox}&wait=true&timeout={}&autoAck=true", POP_TIMEOUT.as_millis()));
        assert_eq!(reply.len(), 1, "pair {pair}: no reply to {number}");
        assert_eq!(reply[0].payload, json!({ "plusOne": number + 1 }));
        round_trips += 1;
    }
    round_trips
}

/// Answers requests until it gets a stop message.
fn respond(mut connection: Connection, requests: &str, mode: Mode, replies: &AtomicU64) {
    let how = match mode {
        Mode::SharedQueue => "group=workers",
        Mode::OwnQueue => "autoAck=true",
    };
    let pop = format!("queue={requests}&{how}&wait=true&timeout={}", POP_TIMEOUT.as_millis());
    loop {
        let taken = connection.pop(&pop);
        assert_eq!(taken.len(), 1, "a responder of {requests} timed out");
        let request = &taken[0];
        assert_eq!(request.attempts, 1, "a request was delivered twice");
        let stop = request.payload["stop"] == true;
        if !stop {
            let number = request.payload["n"].as_u64().expect("a number");
            let inbox = request.payload["replyTo"].as_str().expect("an inbox");
            connection.push(inbox, json!({ "plusOne": number + 1 }));
            replies.fetch_add(1, Ordering::Relaxed);
        }
        if mode == Mode::SharedQueue {
            let outcomes = connection.ack(requests, Some("workers"), &[&request.id], "completed");
            assert_eq!(outcomes, ["acked"]);
        }
        if stop {
            return;
        }
    }
}

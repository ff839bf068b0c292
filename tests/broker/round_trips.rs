//! Request and reply: 64 pairs on both shards for half a minute, over plain keep-alive connections. Every pop waits up
//! to 20 seconds, and none may come back empty. A wake-up that is lost once in a million round trips would show here.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::common::{Broker, Connection, unique};
use serde_json::json;

const PAIRS: u64 = 64;
const RUN: Duration = Duration::from_secs(30);
const POP_TIMEOUT: Duration = Duration::from_secs(20);

/// How the responder of a pair consumes requests.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    /// From one queue that all pairs in this mode share. The responders form a consumer group and ack after the reply.
    SharedQueue,
    /// From a queue of its own, with automatic acks.
    OwnQueue,
}

/// What one requester measured.
#[derive(Default)]
struct Stats {
    round_trips: u64,
    longest: Duration,
}

#[test]
fn no_round_trip_waits_for_a_timeout() {
    let broker = Broker::start(&[]);
    let replies = AtomicU64::new(0);
    let shared = unique("requests");
    let deadline = Instant::now() + RUN;

    let stats: Vec<Stats> = std::thread::scope(|scope| {
        let mut requesters = Vec::new();
        for pair in 0..PAIRS {
            let (mode, requests) =
                if pair % 2 == 0 { (Mode::SharedQueue, shared.clone()) } else { (Mode::OwnQueue, unique("requests")) };
            let responder_queue = requests.clone();
            let replies = &replies;
            let broker = &broker;
            scope.spawn(move || respond(broker.connect(), &responder_queue, mode, replies));
            requesters.push(scope.spawn(move || {
                let stats = send_requests(broker.connect(), &requests, pair, deadline);
                // Stops one responder of this queue. If the queue is shared, it can be any of them.
                broker.connect().push(&requests, json!({ "stop": true }));
                stats
            }));
        }
        requesters.into_iter().map(|requester| requester.join().expect("a requester")).collect()
    });

    let round_trips: u64 = stats.iter().map(|stats| stats.round_trips).sum();
    let longest = stats.iter().map(|stats| stats.longest).max().expect("pairs");
    println!(
        "{round_trips} round trips of {PAIRS} pairs in {RUN:?} ({:.0} a second), the longest {longest:?}",
        round_trips as f64 / RUN.as_secs_f64(),
    );
    assert_eq!(replies.load(Ordering::Relaxed), round_trips, "a reply for every request");
    assert!(stats.iter().all(|stats| stats.round_trips > 0), "every pair made round trips");
    assert!(longest < POP_TIMEOUT / 2, "a round trip took {longest:?}");

    assert_eq!(broker.parked(), 0, "no pop waits any more");
    let status = broker.connect().get("/status").json();
    let shards = status["shards"].as_array().expect("shards");
    for shard in shards.iter().filter(|shard| shard["role"] == "data") {
        assert!(shard["requests"].as_u64() > Some(PAIRS), "every data shard took part: {shard}");
    }
}

/// Sends one request after another until `deadline`, each with an inbox of its own.
fn send_requests(mut connection: Connection, requests: &str, pair: u64, deadline: Instant) -> Stats {
    let mut stats = Stats::default();
    while Instant::now() < deadline {
        let number = pair << 32 | stats.round_trips;
        let inbox = format!("inbox-{pair}-{}", stats.round_trips);
        let sent = Instant::now();
        connection.push(requests, json!({ "n": number, "replyTo": inbox }));
        let reply =
            connection.pop(&format!("queue={inbox}&wait=true&timeout={}&autoAck=true", POP_TIMEOUT.as_millis()));
        let took = sent.elapsed();
        assert_eq!(reply.len(), 1, "pair {pair}: no reply to {number} after {took:?}");
        assert_eq!(reply[0].payload, json!({ "plusOne": number + 1 }));
        stats.round_trips += 1;
        stats.longest = stats.longest.max(took);
    }
    stats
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

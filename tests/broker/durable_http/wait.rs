//! Pops that wait: what answers them, what ends them, and what delays messages.

use std::time::{Duration, Instant};

use super::*;
use crate::common::{Broker, eventually, request};
use queen_testing::short_or_long;

/// Sends a waiting pop on a new connection and waits until it is parked.
fn park(broker: &Broker, target: &str) -> Connection {
    let before = broker.parked();
    let mut client = broker.connect();
    client.send(request("GET", target, &[], b""));
    eventually("a waiting pop", || (broker.parked() == before + 1).then_some(()));
    client
}

fn wait_until_none_parked(broker: &Broker) {
    eventually("the end of all waits", || (broker.parked() == 0).then_some(()));
}

#[test]
fn a_push_answers_a_waiting_pop_on_any_shard() {
    let broker = Broker::start(&[]);
    let mut pusher = broker.connect();
    // The kernel spreads connections over the shards, so some of the pops wait on another shard than the pusher's.
    for round in 0..short_or_long(6, 12) {
        let queue = format!("ns.task.q{round}");
        push(&mut pusher, &queue, &[json!("old")]);
        assert_eq!(data(&pop(&mut pusher, &queue, "autoAck=true")), ["old"]);
        let mut waiting = park(&broker, &format!("/api/v1/pop/queue/{queue}?{WAIT}"));
        push(&mut pusher, &queue, &[json!(round)]);
        assert_eq!(data(&pop_response(&waiting.response())), [round]);
        let mut waiting = park(&broker, &format!("/api/v1/pop/queue/{queue}/partition/p?{WAIT}"));
        push_to(&mut pusher, &queue, "p", &[json!(round)]);
        assert_eq!(data(&pop_response(&waiting.response())), [round], "the partition was created while the pop waited");
        // The group starts with messages that arrive after its registration, so it is registered first.
        let discovery = format!("/api/v1/pop?namespace=ns&consumerGroup=g{round}");
        assert_eq!(pop_at(&mut pusher, &discovery), None);
        let mut waiting = park(&broker, &format!("{discovery}&{WAIT}"));
        push_to(&mut pusher, &queue, "p", &[json!("found")]);
        assert_eq!(data(&pop_response(&waiting.response())), ["found"]);
    }
    wait_until_none_parked(&broker);
}

#[test]
fn each_message_answers_one_of_several_waiting_pops() {
    let broker = Broker::start(&[]);
    let mut pusher = broker.connect();
    let mut waiting: Vec<Connection> =
        (0..4).map(|_| park(&broker, &format!("/api/v1/pop/queue/q?autoAck=true&batch=1&{WAIT}"))).collect();
    for left in (0..4).rev() {
        push(&mut pusher, "q", &[json!(left)]);
        eventually("an answer to one pop", || (broker.parked() == left).then_some(()));
    }
    let mut got: Vec<u64> = waiting
        .iter_mut()
        .flat_map(|client| data(&pop_response(&client.response())))
        .filter_map(|payload| payload.as_u64())
        .collect();
    got.sort_unstable();
    assert_eq!(got, [0, 1, 2, 3]);
}

#[test]
fn a_waiting_pop_returns_no_messages_at_its_timeout() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let begin = Instant::now();
    assert_eq!(pop(&mut client, "q", "wait=true&timeout=300"), None);
    assert!(begin.elapsed() >= Duration::from_millis(300), "{:?}", begin.elapsed());
    assert_eq!(pop(&mut client, "q", "wait=true&timeout=0"), None, "0 does not wait");
    let conflating = pop(&mut client, "q", "wait=true&timeout=10&consumerGroup=g&conflation=true");
    assert_eq!(conflating.expect("a body")["messages"], json!([]));
    wait_until_none_parked(&broker);
}

#[test]
fn a_client_that_closes_its_sending_half_gets_an_empty_response_at_once() {
    let broker = Broker::start(&[]);
    let mut waiting = park(&broker, &format!("/api/v1/pop/queue/q?{WAIT}"));
    waiting.finish_sending();
    assert_eq!(pop_response(&waiting.response()), None);
    assert!(waiting.is_closed_by_peer());
    let mut conflating = park(&broker, &format!("/api/v1/pop/queue/q?consumerGroup=g&conflation=true&{WAIT}"));
    conflating.finish_sending();
    assert_eq!(pop_response(&conflating.response()).expect("a body")["conflation"], true);
    wait_until_none_parked(&broker);
    push(&mut broker.connect(), "q", &[json!(1)]);
    // The store may learn of the push before it learns that the waits have ended. Then the message is requeued first.
    assert_eq!(
        data(&pop(&mut broker.connect(), "q", WAIT)),
        [1],
        "the message was not lost to the disconnected clients"
    );
}

#[test]
fn a_message_is_not_lost_to_a_disconnected_client() {
    let broker = Broker::start(&[]);
    let mut pusher = broker.connect();
    for round in 0..short_or_long(8, 20) {
        let waiting = park(&broker, &format!("/api/v1/pop/queue/q?leaseSeconds=600&{WAIT}"));
        if round % 2 == 0 {
            waiting.reset();
        } else {
            drop(waiting);
        }
        // In half of the rounds the push may find the pop before the broker has noticed the disconnect.
        if round % 4 < 2 {
            wait_until_none_parked(&broker);
        }
        push(&mut pusher, "q", &[json!(round)]);
        let next = pop(&mut pusher, "q", "wait=true&timeout=60000");
        assert_eq!(data(&next), [round]);
        assert_accepted(&ack_one(&mut pusher, None, ack_of(&messages(&next)[0], "completed")));
        wait_until_none_parked(&broker);
    }
}

#[test]
fn a_returned_message_answers_a_waiting_pop() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1)]);
    for status in ["failed", "retry"] {
        let first = pop(&mut client, "q", "leaseSeconds=600");
        let mut waiting = park(&broker, &format!("/api/v1/pop/queue/q?leaseSeconds=600&{WAIT}"));
        assert_accepted(&ack_one(&mut client, None, ack_of(&messages(&first)[0], status)));
        let again = pop_response(&waiting.response());
        assert_eq!(data(&again), [1], "{status}");
        assert_accepted(&ack_one(&mut client, None, ack_of(&messages(&again)[0], "retry")));
    }
}

#[test]
fn an_expired_lease_answers_a_waiting_pop() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1)]);
    assert_eq!(data(&pop(&mut client, "q", "leaseSeconds=1")), [1]);
    assert_eq!(data(&pop(&mut client, "q", WAIT)), [1]);
}

#[test]
fn a_delayed_message_cannot_be_popped_early() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    configure(&mut client, "q", &json!({ "delayedProcessing": 1 }));
    let mut waiting = park(&broker, &format!("/api/v1/pop/queue/q?autoAck=true&{WAIT}"));
    let begin = Instant::now();
    push(&mut client, "q", &[json!(1)]);
    assert_eq!(data(&pop_response(&waiting.response())), [1]);
    assert!(begin.elapsed() >= Duration::from_millis(990), "{:?}", begin.elapsed());

    configure(&mut client, "later", &json!({ "delayedProcessing": 3600 }));
    push(&mut client, "later", &[json!(1)]);
    assert_eq!(pop(&mut client, "later", ""), None);
    assert_eq!(pop_at(&mut client, "/api/v1/pop/queue/later/partition/Default"), None);

    push(&mut client, "q", &[json!(2)]);
    let late = eventually("the end of the delay", || pop(&mut client, "q", "autoAck=true"));
    assert_eq!(data(&Some(late)), [2]);
}

#[test]
fn a_window_buffer_holds_messages_until_the_oldest_is_old_enough() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    configure(&mut client, "q", &json!({ "windowBuffer": 1 }));
    let mut waiting = park(&broker, &format!("/api/v1/pop/queue/q?autoAck=true&{WAIT}"));
    let begin = Instant::now();
    push(&mut client, "q", &[json!(0), json!(1), json!(2)]);
    assert_eq!(data(&pop_response(&waiting.response())), [0, 1, 2]);
    assert!(begin.elapsed() >= Duration::from_millis(990), "{:?}", begin.elapsed());

    // The window also ends when it has 100 messages.
    let burst: Vec<Value> = (0..100).map(|n| json!(n)).collect();
    configure(&mut client, "full", &json!({ "windowBuffer": 3600 }));
    push(&mut client, "full", &burst[..99]);
    assert_eq!(pop(&mut client, "full", ""), None);
    push(&mut client, "full", &burst[99..]);
    assert_eq!(data(&pop(&mut client, "full", "")), burst);
}

#[test]
fn a_waiting_pop_can_wait_longer_for_a_full_batch() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    configure(&mut client, "q", &json!({ "minPopWaitTime": 60_000 }));
    push(&mut client, "q", &[json!(1)]);
    let mut waiting = park(&broker, &format!("/api/v1/pop/queue/q?batch=3&autoAck=true&{WAIT}"));
    push(&mut client, "q", &[json!(2)]);
    push(&mut client, "q", &[json!(3)]);
    assert_eq!(data(&pop_response(&waiting.response())), [1, 2, 3], "a full batch ends the wait");
    push(&mut client, "q", &[json!(4)]);
    assert_eq!(
        data(&pop(&mut client, "q", &format!("batch=1&autoAck=true&{WAIT}"))),
        [4],
        "a batch of one does not wait longer"
    );
    push(&mut client, "q", &[json!(5)]);
    assert_eq!(data(&pop(&mut client, "q", "batch=3&autoAck=true")), [5], "a pop that does not wait returns at once");
}

#[test]
fn a_stop_answers_every_waiting_pop_and_fetch() {
    let mut broker = Broker::start(&[]);
    let mut waiting: Vec<Connection> =
        (0..8).map(|n| park(&broker, &format!("/api/v1/pop/queue/q{n}?{WAIT}"))).collect();
    push(&mut broker.connect(), "f", &[json!(1)]);
    let mut fetching = broker.connect();
    let body = br#"{"entries":[{"queue":"f","offset":1}],"maxWaitMs":30000}"#;
    fetching.send(request("POST", "/api/v1/fetch", &[], body));
    eventually("nine waiting requests", || (broker.parked() == 9).then_some(()));
    assert!(broker.sigterm().success());
    for client in &mut waiting {
        assert_eq!(pop_response(&client.response()), None);
    }
    assert_eq!(fetching.response().json()["entries"][0]["highWatermark"], 1);
}

#[test]
fn waiting_durable_and_ephemeral_pops_share_one_limit() {
    let broker = Broker::start(&[("QUEEN_EPHEMERAL_MAX_PARKED", "2")]);
    let _one = park(&broker, &format!("/api/v1/pop/queue/q?{WAIT}"));
    let two = park(&broker, &format!("/api/v1/ephemeral/pop?queue=q&{WAIT}"));
    assert_error(&broker.connect().get(&format!("/api/v1/pop/queue/q?{WAIT}")), 429, "parked_limit");
    drop(two);
    eventually("room", || (broker.parked() == 1).then_some(()));
    let _three = park(&broker, &format!("/api/v1/pop/queue/q?{WAIT}"));
}

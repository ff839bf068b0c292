//! No request holds its shard, however large it is. The broker counts the work of each poll, so these tests need no clock.
//!
//! A loop that never calls `spend` is missing from that count. So `./test --full timed` also limits each poll's CPU time.

use std::thread;

use queen_testing::short_or_long;
use serde_json::{Value, json};

use crate::{
    common::{Broker, Connection, cpus, is_timed, request},
    mesh::cluster::{OWNED, PRESENCE, three_nodes},
    values::link::Link,
};

/// Three budgets: a poll may begin its last step, such as a write of 256 KiB, when its budget is nearly spent.
const POLL_UNITS_MAX: f64 = 600.0;

/// A budget is 0.2 ms in a release. This allows for a build that is barely optimised, and for page faults.
const POLL_CPU_MAX_S: f64 = 0.02;

const PUSH: &str = "/api/v1/ephemeral/push";

fn start(shards: usize) -> (Broker, Connection) {
    let broker = Broker::start(&[("QUEEN_DATA_CPUS", &cpus(shards))]);
    let client = broker.connect();
    (broker, client)
}

#[track_caller]
fn assert_polls_were_short(client: &mut Connection) {
    assert_short_but_for(client, None);
}

#[track_caller]
fn assert_short_but_for(client: &mut Connection, task: Option<&str>) {
    let page = client.get("/metrics/prometheus");
    let assert_at_most = |family: &str, limit: f64| {
        assert!(page.text().contains(&format!("# TYPE {family} ")));
        let value = |line: &str| line.rsplit(' ').next().and_then(|value| value.parse::<f64>().ok()).expect(line);
        let lines = page.text().lines().filter(|line| line.starts_with(family) && value(line) > limit);
        let lines = Vec::from_iter(lines.filter(|line| task.is_none_or(|task| !line.contains(task))));
        assert!(lines.is_empty(), "above {limit}:\n{}", lines.join("\n"));
    };
    assert_at_most("queen_task_largest_poll_units", POLL_UNITS_MAX);
    if is_timed() {
        assert_at_most("queen_task_longest_poll_seconds", POLL_CPU_MAX_S);
    }
}

fn texts(count: usize, bytes: usize) -> Vec<Value> {
    (0..count).map(|n| json!(format!("{n}{}", "é".repeat(bytes / 2)))).collect()
}

/// One member of each object in a list.
fn column(list: &Value, name: &str) -> Vec<Value> {
    list.as_array().expect("a list").iter().map(|row| row[name].clone()).collect()
}

/// Pushes the payloads and pops them again. Returns their ids.
fn pass_through(client: &mut Connection, queue: &str, payloads: &[Value]) -> Vec<Value> {
    let messages = Vec::from_iter(payloads.iter().map(|payload| json!({"payload": payload})));
    assert_eq!(client.post(PUSH, json!({"queue": queue, "messages": messages}).to_string()).status, 201);
    let popped = client.get(&format!("/api/v1/ephemeral/pop?queue={queue}&batch=10000")).json();
    assert!(column(&popped["messages"], "payload") == payloads);
    column(&popped["messages"], "id")
}

#[test]
fn ephemeral_batches_and_documents_pass_in_slices_on_any_shard() {
    let (_broker, mut client) = start(2);
    for queue in ["a", "b", "c", "d"] {
        pass_through(&mut client, queue, &texts(4_000, 256));
        pass_through(&mut client, queue, &texts(1, 2 << 20));
    }
    pass_through(&mut client, "dense", &[json!(vec![[1, 2]; short_or_long(200_000, 2_000_000)])]);
    assert_polls_were_short(&mut client);
}

#[test]
fn many_acks_are_applied_in_slices() {
    let (_broker, mut client) = start(2);
    // Both shards own some of these.
    for queue in ["a", "b", "c", "d"] {
        let acks =
            Vec::from_iter(pass_through(&mut client, queue, &texts(10_000, 2)).iter().map(|id| json!({"id": id})));
        let acked = client.post("/api/v1/ephemeral/ack", json!({"queue": queue, "acks": acks}).to_string()).json();
        assert!(column(&acked["results"], "outcome") == vec!["acked"; 10_000]);
    }
    assert_polls_were_short(&mut client);
}

#[test]
fn a_large_request_and_its_reply_are_copied_in_slices_on_any_shard() {
    let (broker, mut client) = start(2);
    let (mut requester, payloads) = (broker.connect(), texts(2, 1 << 20));
    for queue in ["a", "b", "c", "d"] {
        let body = json!({"queue": queue, "payload": payloads[0]}).to_string();
        requester.send(request("POST", "/api/v1/ephemeral/request", &[], body.as_bytes()));
        let popped = client.get(&format!("/api/v1/ephemeral/pop?queue={queue}&wait=true&autoAck=true")).json();
        assert!(popped["messages"][0]["payload"] == payloads[0]);
        let reply = json!({"queue": popped["messages"][0]["replyTo"], "messages": [{"payload": payloads[1]}]});
        assert_eq!(client.post(PUSH, reply.to_string()).status, 201);
        assert!(requester.response().json()["reply"] == payloads[1]);
    }
    assert_polls_were_short(&mut client);
}

#[test]
fn a_large_batch_of_calls_starts_and_ends_in_slices_on_any_shard() {
    let (_broker, mut client) = start(2);
    let calls = (0..5000).map(|id| json!({"id": id, "queue": format!("q{}", id % 8), "payload": id, "timeout": 100}));
    let response = client.post("/api/v1/ephemeral/requests", json!({"requests": Vec::from_iter(calls)}).to_string());
    assert_eq!(response.text().lines().filter(|line| line.contains("no_reply")).count(), 5000);
    assert_polls_were_short(&mut client);
}

#[test]
fn a_small_reply_does_not_overtake_a_large_one() {
    let (broker, mut client) = start(1);
    let (mut requester, large) = (broker.connect(), "x".repeat(300_000));
    requester.send(request("POST", "/api/v1/ephemeral/request", &[], br#"{"queue":"q","payload":1}"#));
    let popped = client.get("/api/v1/ephemeral/pop?queue=q&wait=true").json();
    let pushes = [&*large, "small"]
        .map(|text| json!({"queue": popped["messages"][0]["replyTo"], "messages": [{"payload": text}]}));
    assert_eq!(client.post("/api/v1/ephemeral/exchange", json!({"pushes": pushes}).to_string()).status, 200);
    assert!(requester.response().json()["reply"] == large);
}

#[test]
fn pipelined_requests_and_the_list_of_their_queues_take_turns() {
    let (_broker, mut client) = start(1);
    for thousand in 0..3 {
        let body = |n| json!({"queue": format!("q{thousand}-{n}"), "messages": [{"payload": n}]}).to_string();
        client.send(Vec::from_iter((0..1_000).flat_map(|n| request("POST", PUSH, &[], body(n).as_bytes()))));
        (0..1_000).for_each(|_| assert_eq!(client.response().status, 201));
    }
    assert_eq!(client.get("/api/v1/ephemeral/queues").json()["count"], 3_000);
    assert_polls_were_short(&mut client);
}

#[test]
fn a_chunked_body_is_put_together_in_slices() {
    let (_broker, mut client) = start(1);
    let body = json!({"queue": "q", "messages": [{"payload": "x".repeat(4 << 20)}]}).to_string();
    client.send(format!("POST {PUSH} HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n"));
    client.send(format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len()));
    assert_eq!(client.response().status, 201);
    assert_polls_were_short(&mut client);
}

#[test]
fn durable_pushes_transactions_and_pops_are_parsed_and_rendered_in_slices() {
    let (_broker, mut client) = start(1);
    let payloads = texts(4_000, 256);
    let items = Vec::from_iter(payloads.iter().map(|payload| json!({"queue": "q", "payload": payload})));
    assert_eq!(client.post("/api/v1/push", json!({"items": items}).to_string()).status, 201);
    let transaction = json!({"operations": [{"type": "push", "items": items}]});
    assert_eq!(client.post("/api/v1/transaction", transaction.to_string()).json()["success"], true);
    let popped = client.get("/api/v1/pop/queue/q?batch=8000&autoAck=true").json();
    assert!(column(&popped["messages"], "data") == [&payloads[..], &payloads[..]].concat());
    assert_polls_were_short(&mut client);
}

#[test]
fn pushes_to_many_partitions_and_lists_of_them_are_made_and_freed_in_slices() {
    let (_broker, mut client) = start(1);
    let items = Vec::from_iter((0..3_000).map(|n| json!({"queue": "q", "partition": n.to_string(), "payload": n})));
    assert!(
        column(&client.post("/api/v1/push", json!({"items": items}).to_string()).json(), "offset") == vec![0; 3_000]
    );
    let push = json!({"type": "push", "items": items});
    assert_eq!(
        client.post("/api/v1/transaction", json!({"operations": [push, push]}).to_string()).json()["success"],
        true
    );
    for path in ["resources/queues/q", "resources/queues/q/depth", "status/queues/q"] {
        assert_eq!(column(&client.get(&format!("/api/v1/{path}")).json()["partitions"], "name").len(), 3_000);
    }
    assert_polls_were_short(&mut client);
}

#[test]
fn a_forwarded_document_is_signed_and_checked_in_slices() {
    let (cluster, payloads, room) = (three_nodes(&[]), texts(1, 4 << 20), OWNED[1][0]);
    let mut client = cluster.brokers[0].connect();
    let push = json!({"queue": PRESENCE, "partition": room, "messages": [{"payload": payloads[0]}]});
    assert_eq!(client.post(PUSH, push.to_string()).status, 201);
    let popped = client.get(&format!("/api/v1/ephemeral/pop?queue={PRESENCE}&partition={room}")).json();
    assert!(column(&popped["messages"], "payload") == payloads);
    for broker in &cluster.brokers[..2] {
        // The owner's answer is copied in one piece before it is sent.
        assert_short_but_for(&mut broker.connect(), Some("AcceptedLink::spawn"));
    }
}

#[test]
fn a_pushed_document_reaches_live_and_durable_subscribers_in_slices() {
    let payload = json!(texts(40_000, 100));
    let durable = json!({"items": [{"queue": "q", "payload": payload}]}).to_string();
    let ephemeral = json!({"queue": "e", "messages": [{"payload": payload}]}).to_string();
    let args = queen_rembus::json::from_payload(payload.to_string().as_bytes(), false).unwrap();
    let (broker, mut client) = start(1);
    assert_eq!(client.post("/api/v1/configure", json!({"queue": "q"}).to_string()).status, 200);
    // A link answers pings only while it is read, and the broker closes one that does not answer.
    let read = |mut link: Link| thread::spawn(move || link.next_args());
    let subscribers = [
        read(Link::open(&broker).subscribe("q", false)),
        read(Link::named(&broker, "n").subscribe("q", true)),
        read(Link::open(&broker).subscribe("e", false)),
    ];
    assert_eq!(client.post("/api/v1/push", durable).status, 201);
    assert_eq!(client.post(PUSH, ephemeral).status, 201);
    assert!(subscribers.into_iter().all(|subscriber| subscriber.join().unwrap() == args));
    assert_polls_were_short(&mut broker.connect());
}

#[test]
fn clients_that_pause_everywhere_get_their_own_messages() {
    let broker = Broker::start(&[("QUEEN_TEST_BUDGET", "1")]);
    thread::scope(|scope| {
        for (n, count) in [1, 2, 10, 300, 400, 500].into_iter().enumerate() {
            let (mut client, payloads) = (broker.connect(), texts(count, 300 + 2 * n));
            scope.spawn(move || (0..5).for_each(|_| drop(pass_through(&mut client, &format!("q{n}"), &payloads))));
        }
    });
}

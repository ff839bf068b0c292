//! A push at one broker wakes pops that wait at another.
//!
//! A waiting pop also polls the store, which cannot be switched off. So these tests count the frames. The simulation of
//! `queen-log` shows that a frame ends a wait before the next poll, and perf/cluster measures the delay.

use queen_wire::mesh::{Candidate, Message, PartitionHint};
use serde_json::json;

use super::{
    SECRET, WAIT,
    cluster::{Cluster, Durable as _, MeshNode, database, free_port, start},
    eventually,
    peer::Peer,
    wait_for_stats,
};
use crate::common::{Broker, unique};

/// Waits until a broker has received at least `least` frames of a kind from a peer.
fn wait_for_frames(broker: &Broker, from: &str, kind: &str, least: u64) {
    let series = format!("queen_mesh_frames_received_total{{server_id=\"{from}\",type=\"{kind}\"}} ");
    eventually(&series, || {
        let page = broker.connect().get("/metrics/prometheus");
        let count = page.text().lines().find_map(|line| line.strip_prefix(&series)?.parse::<u64>().ok());
        (count >= Some(least)).then_some(())
    });
}

/// Pushes two messages at one broker and pops them at another, where the second pop has to wait.
fn push_to_a_waiting_pop(pushed_to: &Broker, waits_at: &Broker) {
    let queue = unique("woken");
    let (mut producer, mut consumer) = (pushed_to.connect(), waits_at.connect());
    assert_eq!(producer.durable_push(&queue, json!("first")).status, 201);
    consumer.send_durable_pop(&queue, WAIT);
    assert_eq!(consumer.durable_popped(), [json!("first")]);
    consumer.send_durable_pop(&queue, WAIT);
    eventually("a waiting pop", || (waits_at.parked() == 1).then_some(()));
    assert_eq!(producer.durable_push(&queue, json!("second")).status, 201);
    assert_eq!(consumer.durable_popped(), [json!("second")]);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_push_at_one_broker_immediately_wakes_a_pop_at_another() {
    let cluster = Cluster::start(3, &[("DATABASE_URL", &database()), ("POP_WAIT_MAX_INTERVAL_MS", "60000")]);
    let [one, other, third] = &cluster.brokers[..] else { unreachable!("three") };
    push_to_a_waiting_pop(one, other);
    for broker in [other, third] {
        wait_for_frames(broker, "queen-1", "available", 2);
    }
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn without_the_mesh_a_waiting_pop_finds_its_message_by_polling_the_store() {
    let database = database();
    let settings = [("DATABASE_URL", &*database), ("QUEEN_SYNC_ENABLED", "0"), ("POP_WAIT_MAX_INTERVAL_MS", "2000")];
    let cluster = Cluster::start_without_waiting(2, &settings);
    push_to_a_waiting_pop(&cluster.brokers[0], &cluster.brokers[1]);
    let stats = crate::mesh::stats(&cluster.brokers[0]);
    assert_eq!((&stats["enabled"], &stats["reason"]), (&json!(false), &json!("sync_disabled")));
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_message_returned_at_one_broker_wakes_a_pop_at_another() {
    let cluster = Cluster::start(2, &[("DATABASE_URL", &database()), ("POP_WAIT_MAX_INTERVAL_MS", "60000")]);
    let [one, other] = &cluster.brokers[..] else { unreachable!("two") };
    let queue = unique("freed");
    let mut holder = one.connect();
    assert_eq!(holder.durable_push(&queue, json!("held")).status, 201);
    let popped = holder.get(&format!("/api/v1/pop/queue/{queue}")).json();
    let mut waiter = other.connect();
    waiter.send_durable_pop(&queue, WAIT);
    eventually("a waiting pop", || (other.parked() == 1).then_some(()));
    let message = &popped["messages"][0];
    let ack = json!({
        "transactionId": message["transactionId"], "partitionId": message["partitionId"],
        "leaseId": popped["leaseId"], "status": "retry",
    });
    assert_eq!(holder.post("/api/v1/ack", ack.to_string()).status, 200);
    assert_eq!(waiter.durable_popped(), [json!("held")]);
    // The push and the ack were announced.
    wait_for_frames(other, "queen-1", "available", 2);
}

/// A broker with tenants whose only peer is a manual one, and a second broker on the same store that has no peers.
fn with_manual_peer(settings: &[(&str, &str)]) -> (Broker, Broker, Peer) {
    let database = database();
    let port = free_port();
    let store = [("DATABASE_URL", &*database), ("POP_WAIT_MAX_INTERVAL_MS", "60000"), ("QUEEN_TENANCY_HEADER", "1")];
    let notified = start(&MeshNode { id: "told", port, peers: &[free_port()] }, &[&store[..], settings].concat());
    let silent = Broker::start(&store);
    let peer = Peer::connect_legacy(port, "by-hand");
    wait_for_stats(&notified, "the peer", |stats| stats["servers_alive"] == 1);
    (notified, silent, peer)
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_wake_without_a_tenant_applies_to_every_tenant_with_that_queue() {
    let (notified, silent, mut peer) = with_manual_peer(&[]);
    let tenants = ["6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab", "7f2c1f0a-3a5e-4a8c-9d2e-0123456789ab"];
    let queue = unique("of-several");
    let push = |tenant: &str, payload: &str| {
        let body = json!({ "items": [{ "queue": queue, "payload": payload }] }).to_string();
        let answer =
            silent.connect().request_with("POST", "/api/v1/push", &[("x-queen-tenant", tenant)], body.as_bytes());
        assert_eq!(answer.status, 201);
    };
    let mut waiting: Vec<_> = tenants.iter().map(|_| notified.connect()).collect();
    for (client, tenant) in waiting.iter_mut().zip(tenants) {
        push(tenant, "first");
        let target = format!("/api/v1/pop/queue/{queue}?{WAIT}");
        for _ in 0..2 {
            client.send(crate::common::request("GET", &target, &[("x-queen-tenant", tenant)], b""));
        }
        assert_eq!(client.durable_popped(), [json!("first")]);
    }
    eventually("two waiting pops", || (notified.parked() == 2).then_some(()));
    tenants.iter().for_each(|tenant| push(tenant, "second"));
    let place =
        PartitionHint { queue: queue.clone(), partition: Some("Default".to_owned()), ..PartitionHint::default() };
    // A single frame wakes both.
    peer.send(&Message::Available(vec![place]));
    for client in &mut waiting {
        assert_eq!(client.durable_popped(), [json!("second")]);
    }
    wait_for_frames(&notified, "by-hand", "available", 1);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn batches_and_hints_with_a_group_are_accepted_and_unknown_frames_are_ignored() {
    let (notified, silent, mut peer) = with_manual_peer(&[]);
    let queue = unique("hinted");
    assert_eq!(silent.connect().durable_push(&queue, json!("first")).status, 201);
    let mut client = notified.connect();
    client.send_durable_pop(&queue, WAIT);
    assert_eq!(client.durable_popped(), [json!("first")]);
    client.send_durable_pop(&queue, WAIT);
    eventually("a waiting pop", || (notified.parked() == 1).then_some(()));
    assert_eq!(silent.connect().durable_push(&queue, json!("second")).status, 201);
    peer.send_frame(&(99, b"of a newer broker".to_vec()));
    peer.send_frame(&(1, b"no JSON at all".to_vec()));
    let place = |queue: &str| PartitionHint { queue: queue.to_owned(), ..PartitionHint::default() };
    peer.send(&Message::Dirty(vec![Candidate { place: place("another"), group: Some("g".to_owned()) }]));
    peer.send(&Message::Available(vec![place("another"), place(&queue)]));
    assert_eq!(client.durable_popped(), [json!("second")]);
    for kind in ["unknown", "dirty", "available"] {
        wait_for_frames(&notified, "by-hand", kind, 1);
    }
    crate::mesh::wait_for_fault(&notified, "malformed");
}

#[test]
fn a_broker_with_its_own_store_ignores_the_switches_of_peers() {
    let port = free_port();
    let mut broker = start(&MeshNode { id: "alone", port, peers: &[free_port()] }, &[("QUEEN_SYNC_SECRET", SECRET)]);
    let mut peer = Peer::authenticated(port, SECRET, "by-hand", 1);
    let place = PartitionHint { queue: "q".to_owned(), ..PartitionHint::default() };
    peer.send(&Message::Available(vec![place.clone(); 3]));
    peer.send(&Message::Maintenance(true));
    wait_for_stats(&broker, "the frames", |stats| stats["messages_received"] == 2);
    let mut client = broker.connect();
    assert_eq!(client.durable_push("q", json!(1)).status, 201, "the peer's switch has no effect");
    crate::mesh::assert_unaffected(&mut broker);
}

//! Owners that die, freeze, or cannot hand over their partitions.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    SECRET,
    cluster::{MeshNode, ROOMS, free_port, start, three_nodes, wait_for_links},
    eventually,
    forwarding::owned_partitions,
    handover::drain,
    members,
};
use crate::common::{Broker, Connection, payloads, unique};

/// Settings with which dead members are detected quickly.
const FAST_DETECTION: [(&str, &str); 2] =
    [("QUEEN_SYNC_HEARTBEAT_MS", "50"), ("QUEEN_EPHEMERAL_MEMBER_TTL_MS", "1000")];

fn wait_for_members(broker: &Broker, ids: &[&str]) {
    eventually("the members", || (members(broker) == ids).then_some(()));
}

/// Pushes until a push succeeds. Errors must be retryable. If one leaves open whether the message was stored, the next
/// attempt uses another payload.
fn push_until_accepted(client: &mut Connection, queue: &str, room: &str, payload: impl Fn(usize) -> Value) -> Value {
    let mut tries = 0;
    eventually("a successful push", || {
        let payload = payload(tries);
        tries += 1;
        let body = json!({ "queue": queue, "partition": room, "messages": [{ "payload": payload }] });
        let answer = client.post("/api/v1/ephemeral/push", body.to_string());
        if answer.status == 201 {
            return Some(payload);
        }
        let (status, code) = answer.failure();
        assert_eq!(status, 503);
        assert!(["owner_moved", "ephemeral_forward_failed"].contains(&&*code), "{code}");
        None
    })
}

/// A room of the queue that `broker` owns.
fn room_owned_by(broker: &Broker, through: &Broker, queue: &str) -> String {
    let mut client = through.connect();
    (0..100)
        .map(|number| format!("room-{number}"))
        .find(|room| {
            client.push_to(queue, room, json!("placed"));
            owned_partitions(broker, queue).contains(room)
        })
        .expect("a room that the broker owns")
}

#[test]
fn a_starting_node_delays_requests_until_it_knows_the_members() {
    let settings = [("QUEEN_SYNC_SECRET", SECRET)];
    let broker = start(&MeshNode { id: "queen-1", port: free_port(), peers: &[free_port()] }, &settings);
    let queue = unique("early");
    let mut pop = broker.connect();
    pop.send_pop(&format!("queue={queue}&wait=true&timeout=60000&autoAck=true"));
    // The push succeeds although the peer never answers.
    broker.connect().push(&queue, json!("early"));
    assert_eq!(payloads(&pop.popped()), [json!("early")]);
}

#[test]
fn a_starting_node_delays_acks_and_answers_them() {
    let ports = [free_port(), free_port(), free_port()];
    let start_one =
        |id, port, peers: [u16; 2]| start(&MeshNode { id, port, peers: &peers }, &[("QUEEN_SYNC_SECRET", SECRET)]);
    // The third node never starts, so the others stay in their start phase for as long as they can.
    let _other = start_one("queen-2", ports[1], [ports[0], ports[2]]);
    let broker = start_one("queen-1", ports[0], [ports[1], ports[2]]);
    for _ in 0..20 {
        let ids = ["e:00000000000000ff:one:0", "e:00000000000000ff:another:0"];
        assert_eq!(broker.connect().ack(&unique("early"), Some("g"), &ids, "completed"), ["stale"; 2]);
    }
}

#[test]
fn a_waiting_pop_survives_the_death_of_its_owner() {
    let mut cluster = three_nodes(&FAST_DETECTION);
    let queue = unique("outlives");
    let room = room_owned_by(&cluster.brokers[2], &cluster.brokers[0], &queue);
    drain(&mut cluster.brokers[0].connect(), &queue, &room);
    let mut waiting: Vec<_> = (0..2).map(|at| cluster.brokers[at].connect()).collect();
    for client in &mut waiting {
        client.send_pop(&format!("queue={queue}&partition={room}&wait=true&timeout=60000&autoAck=true"));
    }
    eventually("two waiting pops", || (cluster.brokers[2].parked() == 2).then_some(()));
    cluster.brokers[2].kill9();
    let mut client = cluster.brokers[0].connect();
    let mut got = Vec::new();
    for (number, waiting) in waiting.iter_mut().enumerate() {
        let sent = push_until_accepted(&mut client, &queue, &room, |_| json!(number));
        assert_eq!(sent, json!(number));
        if number == 1 {
            got.extend(payloads(&waiting.popped()));
        }
    }
    got.extend(payloads(&waiting[0].popped()));
    got.sort_by_key(Value::to_string);
    assert_eq!(got, [json!(0), json!(1)], "one message for each pop");
    for at in [0, 1] {
        wait_for_members(&cluster.brokers[at], &["queen-1", "queen-2"]);
    }
}

#[test]
fn acks_of_a_dead_owner_are_unavailable_and_the_others_succeed() {
    let mut cluster = three_nodes(&[("QUEEN_EPHEMERAL_MEMBER_TTL_MS", "60000")]);
    let queue = unique("half-dead");
    let rooms = [0, 2].map(|at| room_owned_by(&cluster.brokers[at], &cluster.brokers[1], &queue));
    let mut client = cluster.brokers[1].connect();
    let ids = rooms.map(|room| client.pop(&format!("queue={queue}&partition={room}&group=g"))[0].id.clone());
    cluster.brokers[2].kill9();
    let ids = ids.each_ref().map(String::as_str);
    assert_eq!(client.ack(&queue, Some("g"), &ids, "completed"), ["acked", "unavailable"]);
    assert_eq!(client.ack(&queue, Some("g"), &ids[1..], "completed"), ["unavailable"], "also if it is the only ack");
}

#[test]
fn a_frozen_owner_returns_with_its_messages_and_without_duplicates() {
    let cluster = three_nodes(&FAST_DETECTION);
    let queue = unique("frozen");
    let room = room_owned_by(&cluster.brokers[2], &cluster.brokers[0], &queue);
    let mut client = cluster.brokers[0].connect();
    drain(&mut client, &queue, &room);
    client.push_to(&queue, &room, json!("before"));
    cluster.brokers[2].signal(Signal::STOP);
    for at in [0, 1] {
        wait_for_members(&cluster.brokers[at], &["queen-1", "queen-2"]);
    }
    let during = push_until_accepted(&mut client, &queue, &room, |tries| json!(format!("during-{tries}")));
    std::thread::sleep(std::time::Duration::from_secs(10));
    cluster.brokers[2].signal(Signal::CONT);
    for broker in &cluster.brokers {
        wait_for_members(broker, &["queen-1", "queen-2", "queen-3"]);
    }
    wait_for_links(&cluster.brokers);
    eventually("one owner", || {
        let owners = cluster.brokers.iter().filter(|broker| owned_partitions(broker, &queue).contains(&room)).count();
        (owners == 1).then_some(())
    });
    // Both nodes had the partition for a while. One copy is served at once, and the messages of the other follow later.
    let mut all = Vec::new();
    eventually("the messages of both copies", || {
        all.extend(drain(&mut client, &queue, &room));
        [&json!("before"), &during].iter().all(|expected| all.contains(expected)).then_some(())
    });
    let mut once = all.clone();
    once.sort_by_key(Value::to_string);
    once.dedup();
    assert_eq!(once.len(), all.len(), "no duplicates: {all:?}");
    // No pop hangs.
    for broker in &cluster.brokers {
        let mut waiting = broker.connect();
        waiting.send_pop(&format!("queue={queue}&partition={room}&wait=true&timeout=60000&autoAck=true"));
        push_until_accepted(&mut client, &queue, &room, |_| json!("after"));
        assert_eq!(payloads(&waiting.popped()), [json!("after")]);
    }
    assert_eq!(cluster.brokers.iter().map(Broker::parked).sum::<u64>(), 0);
}

#[test]
fn a_stopping_node_logs_the_partitions_that_no_node_takes_over() {
    let settings = [("QUEEN_SHUTDOWN_GRACE_MS", "3000"), ("QUEEN_EPHEMERAL_MEMBER_TTL_MS", "60000")];
    let mut cluster = three_nodes(&settings);
    let queue = unique("dropped");
    for room in ROOMS {
        cluster.brokers[0].connect().push_to(&queue, room, json!(room));
    }
    let rooms = owned_partitions(&cluster.brokers[0], &queue);
    for at in [1, 2] {
        cluster.brokers[at].signal(Signal::STOP);
    }
    let address = cluster.brokers[0].address();
    cluster.brokers[0].signal(Signal::TERM);
    eventually("a rejected client", || (Connection::open(address).get("/health").status == 503).then_some(()));
    let mut peer = Connection::open(address);
    peer.send("GET /internal/peer HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: queen-peer/1\r\n\r\n");
    assert_eq!(peer.response_head().status, 101);
    assert!(cluster.brokers[0].wait().success());
    for at in [1, 2] {
        cluster.brokers[at].signal(Signal::CONT);
    }
    let log = cluster.brokers[0].log();
    for room in &rooms {
        let names_it =
            |line: &str| line.contains("the partition's contents are dropped") && line.contains(room.as_str());
        assert!(log.lines().any(names_it), "{room} is missing in the log: {log}");
    }
    let summary = log.lines().find(|line| line.contains("rings handed over")).expect("the summary of the handover");
    assert!(rooms.is_empty() || !summary.contains("lost=0"), "{summary}");
}

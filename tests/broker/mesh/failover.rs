//! Owners that die, freeze, or cannot hand over their partitions.

use queen_testing::short_or_long;
use rustix::process::{Signal, WaitId, WaitIdOptions, waitid};
use serde_json::{Value, json};

use super::{
    SECRET, WAIT,
    cluster::{Cluster, MeshNode, OWNED, PRESENCE, ROOMS, free_port, start, three_nodes, wait_for_links},
    eventually,
    forwarding::owned_partitions,
    members,
};
use crate::common::{Broker, Connection, payloads, unique};

/// Settings with which dead members are detected quickly. A slow member may be taken for dead for a moment too, so
/// tests repeat their requests. What they push at a room's owner stays there.
pub const FAST_DETECTION: [(&str, &str); 3] = [
    ("QUEEN_SYNC_HEARTBEAT_MS", "50"),
    ("QUEEN_SYNC_DEAD_THRESHOLD_MS", "1000"),
    ("QUEEN_EPHEMERAL_MEMBER_TTL_MS", "1000"),
];

fn wait_for_members(broker: &Broker, ids: &[&str]) {
    eventually("the members", || (members(broker) == ids).then_some(()));
}

/// Pushes until a push succeeds. Errors must be retryable. If one leaves open whether the message was stored, the next
/// attempt uses another payload.
pub fn push_until_accepted(
    client: &mut Connection,
    queue: &str,
    room: &str,
    payload: impl Fn(usize) -> Value,
) -> Value {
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

/// Pops all messages of a room, or none if the room is moving.
fn pop_all(client: &mut Connection, queue: &str, room: &str) -> Vec<Value> {
    let answer = client.get(&format!("/api/v1/ephemeral/pop?queue={queue}&partition={room}&batch=1000&autoAck=true"));
    if answer.status == 503 {
        return Vec::new();
    }
    let answer = answer.json();
    answer["messages"].as_array().expect("messages").iter().map(|message| message["payload"].clone()).collect()
}

/// Pops until a room has messages, and returns their payloads.
pub fn pop_until_found(client: &mut Connection, queue: &str, room: &str) -> Vec<Value> {
    eventually("messages", || Some(pop_all(client, queue, room)).filter(|found| !found.is_empty()))
}

#[test]
fn a_starting_node_delays_requests_until_it_knows_the_members() {
    let settings = [("QUEEN_SYNC_SECRET", SECRET)];
    let broker = start(&MeshNode { id: "queen-1", port: free_port(), peers: &[free_port()] }, &settings);
    let queue = unique("early");
    let mut pop = broker.connect();
    pop.send_pop(&format!("queue={queue}&{WAIT}"));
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
    let (queue, room) = (PRESENCE, OWNED[2][0]);
    let mut waiting: Vec<_> = (0..2).map(|at| cluster.brokers[at].connect()).collect();
    for client in &mut waiting {
        client.send_pop(&format!("queue={queue}&partition={room}&{WAIT}"));
    }
    eventually("two waiting pops", || (cluster.brokers[2].parked() == 2).then_some(()));
    cluster.brokers[2].kill9();
    let mut client = cluster.brokers[0].connect();
    let mut got = Vec::new();
    for (number, waiting) in waiting.iter_mut().enumerate() {
        let sent = push_until_accepted(&mut client, queue, room, |_| json!(number));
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
fn acks_of_an_unreachable_owner_are_unavailable_and_the_others_succeed() {
    let mut cluster = three_nodes(&[("QUEEN_EPHEMERAL_MEMBER_TTL_MS", "60000")]);
    let queue = PRESENCE;
    let mut client = cluster.brokers[1].connect();
    let ids = [OWNED[0][0], OWNED[2][0]].map(|room| {
        client.push_to(queue, room, json!(room));
        client.pop(&format!("queue={queue}&partition={room}&group=g"))[0].id.clone()
    });
    let _port = cluster.kill_last_unnoticed();
    let ids = ids.each_ref().map(String::as_str);
    assert_eq!(client.ack(queue, Some("g"), &ids, "completed"), ["acked", "unavailable"]);
    assert_eq!(client.ack(queue, Some("g"), &ids[1..], "completed"), ["unavailable"], "also if it is the only ack");
}

#[test]
fn a_frozen_owner_returns_with_its_messages_and_without_duplicates() {
    let cluster = three_nodes(&FAST_DETECTION);
    let (queue, room) = (PRESENCE, OWNED[2][0]);
    let mut client = cluster.brokers[0].connect();
    let before =
        push_until_accepted(&mut cluster.brokers[2].connect(), queue, room, |tries| json!(format!("before-{tries}")));
    cluster.brokers[2].signal(Signal::STOP);
    for at in [0, 1] {
        wait_for_members(&cluster.brokers[at], &["queen-1", "queen-2"]);
    }
    let during = push_until_accepted(&mut client, queue, room, |tries| json!(format!("during-{tries}")));
    // The long form outlasts the time limits that have no setting too.
    std::thread::sleep(std::time::Duration::from_secs(short_or_long(0, 10)));
    cluster.brokers[2].signal(Signal::CONT);
    for broker in &cluster.brokers {
        wait_for_members(broker, &["queen-1", "queen-2", "queen-3"]);
    }
    wait_for_links(&cluster.brokers);
    eventually("one owner", || {
        let has_room = |broker: &&Broker| owned_partitions(broker, queue).iter().any(|owned| owned == room);
        let owners = cluster.brokers.iter().filter(has_room).count();
        (owners == 1).then_some(())
    });
    // Both nodes had the partition for a while. One copy is served at once, and the messages of the other follow later.
    let mut all = Vec::new();
    eventually("the messages of both copies", || {
        all.extend(pop_all(&mut client, queue, room));
        [&before, &during].iter().all(|expected| all.contains(expected)).then_some(())
    });
    let mut once = all.clone();
    once.sort_by_key(Value::to_string);
    once.dedup();
    assert_eq!(once.len(), all.len(), "no duplicates: {all:?}");
    // No pop hangs.
    for broker in &cluster.brokers {
        let mut waiting = broker.connect();
        waiting.send_pop(&format!("queue={queue}&partition={room}&{WAIT}"));
        push_until_accepted(&mut client, queue, room, |_| json!("after"));
        assert_eq!(payloads(&waiting.popped()), [json!("after")]);
    }
    assert_eq!(cluster.brokers.iter().map(Broker::parked).sum::<u64>(), 0);
}

/// Fills the rooms, freezes the second and the third node, and tells the first one to stop within this time.
fn stop_beside_frozen_nodes(grace_ms: &str) -> Cluster {
    let cluster = three_nodes(&[("QUEEN_SHUTDOWN_GRACE_MS", grace_ms), ("QUEEN_EPHEMERAL_MEMBER_TTL_MS", "3600000")]);
    for room in ROOMS {
        cluster.brokers[0].connect().push_to(PRESENCE, room, json!(room));
    }
    for broker in &cluster.brokers[1..] {
        broker.signal(Signal::STOP);
        // The signal takes effect a moment later.
        waitid(WaitId::Pid(broker.pid()), WaitIdOptions::STOPPED).expect("a child");
    }
    cluster.brokers[0].signal(Signal::TERM);
    cluster
}

#[test]
fn a_stopping_node_logs_the_partitions_that_no_node_takes_over() {
    let mut cluster = stop_beside_frozen_nodes("500");
    assert!(cluster.brokers[0].wait().success());
    let log = cluster.brokers[0].log();
    for room in OWNED[0] {
        let words = ["the partition's contents are dropped", PRESENCE, room];
        let names_it = |line: &str| words.iter().all(|word| line.contains(word));
        assert!(log.lines().any(names_it), "{room} is missing in the log: {log}");
    }
    let summary = log.lines().find(|line| line.contains("rings handed over")).expect("the summary of the handover");
    assert!(!summary.contains("lost=0"), "{summary}");
}

#[test]
fn a_stopping_node_rejects_clients_and_accepts_peer_links_while_it_has_partitions() {
    let cluster = stop_beside_frozen_nodes("3600000");
    let stopping = &cluster.brokers[0];
    eventually("a rejected client", || (stopping.connect().get("/health").status == 503).then_some(()));
    let mut peer = stopping.connect();
    peer.send("GET /internal/peer HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: queen-peer/1\r\n\r\n");
    assert_eq!(peer.response_head().status, 101);
}

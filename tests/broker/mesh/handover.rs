//! A stopping node hands over its partitions to the next owners and gets them back when it returns.

use serde_json::{Value, json};

use super::{
    WAIT,
    cluster::{Cluster, ROOMS, three_nodes},
    eventually,
    forwarding::owned_partitions,
    members,
};
use crate::common::{Broker, Connection, payloads, unique};

/// Messages per room.
const MESSAGES: u64 = 50;

fn wait_for_members(brokers: &[&Broker], ids: &[&str]) {
    for broker in brokers {
        eventually("the members", || (members(broker) == ids).then_some(()));
    }
}

/// Pops all messages of a room through one node and returns their payloads in order.
fn drain(client: &mut Connection, queue: &str, room: &str) -> Vec<Value> {
    let mut all = Vec::new();
    loop {
        let popped = client.pop(&format!("queue={queue}&partition={room}&batch=1000&autoAck=true"));
        if popped.is_empty() {
            return all;
        }
        all.extend(payloads(&popped));
    }
}

/// Fills the rooms of a new queue, of which the last node owns at least one.
fn fill_queue(cluster: &Cluster) -> String {
    let mut client = cluster.brokers[0].connect();
    loop {
        let queue = unique("moves");
        for room in ROOMS {
            let messages: Vec<_> = (0..MESSAGES).map(|n| json!({ "payload": n })).collect();
            let body = json!({ "queue": queue, "partition": room, "messages": messages });
            assert_eq!(client.post("/api/v1/ephemeral/push", body.to_string()).status, 201);
        }
        if !owned_partitions(&cluster.brokers[2], &queue).is_empty() {
            return queue;
        }
    }
}

#[test]
fn a_stopping_node_hands_over_its_partitions_and_gets_them_back_when_it_returns() {
    let mut cluster = three_nodes(&[]);
    let queue = fill_queue(&cluster);
    let moves = owned_partitions(&cluster.brokers[2], &queue);
    // A leased message of a moved partition is redelivered, and an ack under the old lease is stale.
    let room = &moves[0];
    let leased = cluster.brokers[0].connect().pop(&format!("queue={queue}&partition={room}&group=g"));
    let exit = cluster.brokers[2].sigterm();
    assert!(exit.success(), "{exit}");
    let log = cluster.brokers[2].log();
    let summary =
        log.lines().find(|line| line.contains("rings handed over")).expect("the summary of the handover").to_owned();
    assert!(summary.contains("lost=0"), "{summary}");
    wait_for_members(&[&cluster.brokers[0], &cluster.brokers[1]], &["queen-1", "queen-2"]);
    let mut client = cluster.brokers[1].connect();
    let again = client.pop(&format!("queue={queue}&partition={room}&group=g"));
    assert_eq!((again[0].attempts, &again[0].payload), (2, &json!(0)));
    assert_eq!(client.ack(&queue, Some("g"), &[&leased[0].id], "completed"), ["stale"]);
    let held_by_two: usize = cluster.brokers[..2].iter().map(|broker| owned_partitions(broker, &queue).len()).sum();
    assert_eq!(held_by_two, ROOMS.len());
    cluster.brokers[2].start_again();
    let all: Vec<_> = cluster.brokers.iter().collect();
    wait_for_members(&all, &["queen-1", "queen-2", "queen-3"]);
    eventually("the return of its partitions", || {
        (owned_partitions(&cluster.brokers[2], &queue) == moves).then_some(())
    });
    let expected: Vec<_> = (0..MESSAGES).map(|n| json!(n)).collect();
    for (number, room) in ROOMS.into_iter().enumerate() {
        assert_eq!(
            drain(&mut cluster.brokers[number % 3].connect(), &queue, room),
            expected,
            "{room}: every message once and in order"
        );
    }
}

#[test]
fn a_full_queue_is_handed_over_to_nodes_where_it_is_full_too() {
    let mut cluster = three_nodes(&[]);
    let queue = unique("full");
    let mut client = cluster.brokers[0].connect();
    client.configure(&queue, &json!({ "maxLength": 30 }));
    let mut push = |room: &str| {
        let body = json!({ "queue": queue, "partition": room, "messages": [{ "payload": room }] });
        client.post("/api/v1/ephemeral/push", body.to_string()).status
    };
    // Fills the queue at each broker up to its limit.
    let mut pushed = 0;
    for room in ROOMS {
        while push(room) == 201 {
            pushed += 1;
        }
    }
    assert!(cluster.brokers[2].sigterm().success());
    assert!(cluster.brokers[2].log().contains("lost=0"));
    let depth = |broker: &Broker| broker.connect().depth(&queue)["pending"].as_u64().expect("a number");
    assert_eq!(cluster.brokers[..2].iter().map(depth).sum::<u64>(), pushed);
}

#[test]
fn a_waiting_pop_follows_its_partition_to_the_new_owner() {
    let mut cluster = three_nodes(&[]);
    let queue = unique("follows");
    for with_partition in [true, false] {
        let pop = |room: &str| {
            let partition = if with_partition { format!("&partition={room}") } else { String::new() };
            format!("queue={queue}-{room}{partition}&{WAIT}")
        };
        // The pops use the two nodes that keep running.
        let mut waiting: Vec<_> = (0..ROOMS.len()).map(|number| cluster.brokers[number % 2].connect()).collect();
        for (client, room) in waiting.iter_mut().zip(ROOMS) {
            client.send_pop(&pop(room));
        }
        let parked = |cluster: &Cluster, of: &[usize]| of.iter().map(|&at| cluster.brokers[at].parked()).sum::<u64>();
        eventually("waiting pops", || (parked(&cluster, &[0, 1, 2]) == ROOMS.len() as u64).then_some(()));
        assert!(cluster.brokers[2].sigterm().success());
        eventually("waiting pops at the other nodes", || {
            (parked(&cluster, &[0, 1]) == ROOMS.len() as u64).then_some(())
        });
        cluster.brokers[2].start_again();
        let all: Vec<_> = cluster.brokers.iter().collect();
        wait_for_members(&all, &["queen-1", "queen-2", "queen-3"]);
        crate::mesh::cluster::wait_for_links(&cluster.brokers);
        let mut client = cluster.brokers[2].connect();
        for room in ROOMS {
            let partition = if with_partition { room } else { "Default" };
            client.push_to(&format!("{queue}-{room}"), partition, json!(room));
        }
        for (client, room) in waiting.iter_mut().zip(ROOMS) {
            assert_eq!(payloads(&client.popped()), [json!(room)]);
        }
    }
}

#[test]
fn a_sharded_queue_is_handed_over_to_a_node_with_another_number_of_shards_and_back() {
    let mut cluster = three_nodes(&[("QUEEN_DATA_SHARDS", "3")]);
    let mut client = cluster.brokers[0].connect();
    client.configure("q", &json!({ "sharded": true }));
    let rooms = Vec::from_iter((0..40).map(|room| format!("room-{room}")));
    for (number, room) in (0..3).flat_map(|number| rooms.iter().map(move |room| (number, room))) {
        client.push_to("q", room, json!(number));
    }
    assert!(cluster.brokers[2].sigterm().success() && cluster.brokers[2].log().contains("lost=0"));
    cluster.brokers[2].set("QUEEN_DATA_SHARDS", Some("4"));
    cluster.brokers[2].start_again();
    wait_for_members(&Vec::from_iter(&cluster.brokers), &["queen-1", "queen-2", "queen-3"]);
    for room in &rooms {
        let popped = client.pop(&format!("queue=q&partition={room}&batch=2"));
        assert_eq!(payloads(&popped), [0, 1], "{room}");
        assert_eq!(client.ack("q", None, &[&popped[0].id, &popped[1].id], "completed"), ["acked"; 2]);
    }
    let mut left = Vec::new();
    for broker in &cluster.brokers {
        let mut client = broker.connect();
        let pop = || Some(client.pop("queue=q&batch=100&autoAck=true")).filter(|popped| !popped.is_empty());
        left.extend(std::iter::from_fn(pop).flat_map(|popped| payloads(&popped)));
    }
    assert_eq!(left, vec![2; rooms.len()]);
}

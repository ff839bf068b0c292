//! Clients can use any node of a cluster as if there were only one.

use serde_json::{Value, json};

use super::{
    WAIT,
    cluster::{OWNED, PRESENCE, ROOMS, three_nodes},
    eventually,
    failover::{FAST_DETECTION, pop_until_found, push_until_accepted},
    members,
};
use crate::common::{Broker, Connection, outcomes, payloads, unique};

/// The partitions of a queue that a node owns.
pub fn owned_partitions(broker: &Broker, queue: &str) -> Vec<String> {
    let depth = broker.connect().get(&format!("/api/v1/ephemeral/queues/{queue}/depth"));
    if depth.status == 404 {
        return Vec::new();
    }
    let depth = depth.json();
    let partitions = depth["partitions"].as_array().expect("partitions").iter();
    let mut names: Vec<_> = partitions.map(|row| row["partition"].as_str().expect("a name").to_owned()).collect();
    names.sort();
    names
}

#[test]
fn a_partition_has_one_owner_and_can_be_reached_through_every_node() {
    let cluster = three_nodes(&[]);
    let mut first = cluster.brokers[0].connect();
    // With a small probability, one node owns all rooms of a queue.
    let queue = eventually("a queue with rooms at several nodes", || {
        let queue = unique("presence");
        for room in ROOMS {
            first.push_to(&queue, room, json!(room));
        }
        let held: Vec<_> = cluster.brokers.iter().map(|broker| owned_partitions(broker, &queue)).collect();
        let mut all: Vec<_> = held.iter().flatten().cloned().collect();
        all.sort();
        assert_eq!(all, ROOMS, "each on one node: {held:?}");
        (held.iter().filter(|rooms| !rooms.is_empty()).count() > 1).then_some(queue)
    });
    // The pops and acks use the nodes in turn.
    for (number, room) in ROOMS.into_iter().enumerate() {
        let mut client = cluster.brokers[number % 3].connect();
        let popped = client.pop(&format!("queue={queue}&partition={room}&group=g"));
        assert_eq!(payloads(&popped), [json!(room)]);
        let mut other = cluster.brokers[(number + 1) % 3].connect();
        assert!(other.pop(&format!("queue={queue}&partition={room}&group=g")).is_empty(), "the message is leased");
        assert_eq!(other.ack(&queue, Some("g"), &[&popped[0].id], "retry"), ["redelivered"]);
        let again = client.pop(&format!("queue={queue}&partition={room}&group=g&autoAck=true"));
        assert_eq!((again[0].attempts, &again[0].payload), (2, &json!(room)));
    }
    assert!(cluster.brokers[0].counter("queen_ephemeral_forwarded_total") > 0);
}

#[test]
fn a_pop_waits_at_the_owner_and_takes_no_message_if_its_client_disconnects() {
    let cluster = three_nodes(&[]);
    let queue = PRESENCE;
    for [room, _] in OWNED {
        for broker in &cluster.brokers {
            let mut waiting = broker.connect();
            waiting.send_pop(&format!("queue={queue}&partition={room}&{WAIT}"));
            let parked = || cluster.brokers.iter().map(Broker::parked).sum::<u64>();
            eventually("a waiting pop", || (parked() == 1).then_some(()));
            drop(waiting);
            eventually("the end of the waiting pop", || (parked() == 0).then_some(()));
            let mut waiting = broker.connect();
            waiting.send_pop(&format!("queue={queue}&partition={room}&{WAIT}"));
            eventually("a waiting pop", || (parked() == 1).then_some(()));
            cluster.brokers[0].connect().push_to(queue, room, json!(room));
            assert_eq!(payloads(&waiting.popped()), [json!(room)]);
        }
    }
}

#[test]
fn acks_are_forwarded_to_the_owners_of_their_partitions_and_answered_in_order() {
    let cluster = three_nodes(&[]);
    let queue = unique("acked");
    let mut client = cluster.brokers[1].connect();
    let mut ids = Vec::new();
    for room in ROOMS {
        client.push_to(&queue, room, json!(room));
        ids.push(client.pop(&format!("queue={queue}&partition={room}&group=g"))[0].id.clone());
    }
    let epoch = "e:00000000000000ff:";
    let acks: Vec<Value> = ids
        .iter()
        .map(|id| json!({ "id": id }))
        .chain([json!({ "id": "nonsense" }), json!({ "id": format!("{epoch}room-1:0") })])
        .collect();
    let body = json!({ "queue": queue, "group": "g", "acks": acks }).to_string();
    let answer = cluster.brokers[2].connect().post("/api/v1/ephemeral/ack", body);
    let old = format!("{epoch}room-1:0");
    let sent: Vec<_> = ids.iter().map(|id| &**id).chain(["nonsense", &old]).collect();
    let results = outcomes(&answer.json(), &sent);
    assert_eq!(results[..6], ["acked"; 6]);
    assert_eq!(results[6..], ["unknown", "stale"]);
}

#[test]
fn a_request_can_be_answered_through_another_node() {
    let cluster = three_nodes(&[]);
    for chosen in [false, true] {
        for number in 0..6 {
            let queue = unique("rpc");
            let inbox = format!("_inbox.{}", unique("chosen"));
            let mut worker = cluster.brokers[number % 3].connect();
            worker.send_pop(&format!("queue={queue}&group=workers&{WAIT}"));
            let mut requester = cluster.brokers[(number + 1) % 3].connect();
            let mut body = json!({ "queue": queue, "payload": { "n": 7 }, "timeout": 60_000 });
            if chosen {
                body["replyTo"] = json!(inbox);
            }
            requester.send(crate::common::request(
                "POST",
                "/api/v1/ephemeral/request",
                &[],
                body.to_string().as_bytes(),
            ));
            let job = worker.response().json();
            let reply_to = job["messages"][0]["replyTo"].as_str().expect("an inbox").to_owned();
            assert!(!chosen || reply_to == inbox);
            let mut replier = cluster.brokers[(number + 2) % 3].connect();
            replier.push(&reply_to, json!({ "squared": 49 }));
            assert_eq!(requester.response().json(), json!({ "reply": { "squared": 49 } }));
        }
    }
}

#[test]
fn the_parts_of_an_exchange_are_forwarded_to_their_owners() {
    let cluster = three_nodes(&[]);
    let queue = unique("exchanged");
    for (number, room) in ROOMS.into_iter().enumerate() {
        let body = json!({
            "pushes": [{ "queue": queue, "partition": room, "messages": [{ "payload": room }] }],
            "pop": { "queue": queue, "partition": room, "autoAck": true, "wait": true, "timeout": 60_000 },
        });
        let answer = cluster.brokers[number % 3].connect().post("/api/v1/ephemeral/exchange", body.to_string()).json();
        assert_eq!(answer["pushes"], json!([{ "status": 201, "pushed": 1 }]), "{answer}");
        assert_eq!(answer["messages"][0]["payload"], room, "{answer}");
    }
}

#[test]
fn a_pop_without_a_partition_finds_messages_through_every_node() {
    let cluster = three_nodes(&[]);
    let queue = unique("anywhere");
    // The partition `Default` determines the node, so every node finds the messages.
    for broker in &cluster.brokers {
        broker.connect().push(&queue, json!("default"));
    }
    for broker in &cluster.brokers {
        let mut client = broker.connect();
        assert_eq!(payloads(&client.pop(&format!("queue={queue}&autoAck=true"))), [json!("default")]);
    }
    for broker in &cluster.brokers {
        let mut waiting = broker.connect();
        waiting.send_pop(&format!("queue={queue}&{WAIT}"));
        let parked = || cluster.brokers.iter().map(Broker::parked).sum::<u64>();
        eventually("a waiting pop", || (parked() == 1).then_some(()));
        cluster.brokers[0].connect().push(&queue, json!("later"));
        assert_eq!(payloads(&waiting.popped()), [json!("later")]);
    }
}

#[test]
fn forwarded_requests_keep_their_tenant() {
    let settings = [("QUEEN_TENANCY_HEADER", "true"), ("QUEEN_EPHEMERAL_REQUIRE_GRANT", "false")];
    let cluster = three_nodes(&settings);
    let tenants = ["6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab", "7f2c1f0a-3a5e-4a8c-9d2e-0123456789ab"];
    let queue = unique("shared-name");
    let ask = |client: &mut Connection, tenant: &str, method: &str, target: &str, body: &str| {
        client.request_with(method, target, &[("x-queen-tenant", tenant)], body.as_bytes())
    };
    for room in ROOMS {
        for tenant in tenants {
            let body = json!({ "queue": queue, "partition": room, "messages": [{ "payload": tenant }] }).to_string();
            let mut client = cluster.brokers[0].connect();
            assert_eq!(ask(&mut client, tenant, "POST", "/api/v1/ephemeral/push", &body).status, 201);
        }
    }
    for room in ROOMS {
        for tenant in tenants {
            let target = format!("/api/v1/ephemeral/pop?queue={queue}&partition={room}&batch=10&autoAck=true");
            let popped = ask(&mut cluster.brokers[1].connect(), tenant, "GET", &target, "").json();
            let found: Vec<_> =
                popped["messages"].as_array().expect("messages").iter().map(|m| &m["payload"]).collect();
            assert_eq!(found, [&json!(tenant)]);
        }
    }
}

#[test]
fn partitions_of_a_dead_owner_start_empty_at_another_node() {
    let mut cluster = three_nodes(&FAST_DETECTION);
    for (owner, rooms) in cluster.brokers.iter().zip(OWNED) {
        for room in rooms {
            push_until_accepted(&mut owner.connect(), PRESENCE, room, |_| json!(room));
        }
    }
    assert_eq!(owned_partitions(&cluster.brokers[2], PRESENCE), OWNED[2]);
    cluster.brokers[2].kill9();
    let mut client = cluster.brokers[0].connect();
    // Requests never hang. They succeed or fail with a retryable error.
    for room in OWNED[2] {
        push_until_accepted(&mut client, PRESENCE, room, |_| json!("new"));
        assert_eq!(pop_until_found(&mut client, PRESENCE, room), ["new"], "the messages of the dead node are lost");
    }
    for room in OWNED[..2].concat() {
        assert_eq!(pop_until_found(&mut client, PRESENCE, room), [room], "other rooms are not affected");
    }
    for broker in &cluster.brokers[..2] {
        eventually("the members", || (members(broker) == ["queen-1", "queen-2"]).then_some(()));
    }
}

/// An error from another node must not be escaped twice, which would double a backslash in the queue's name.
#[test]
fn an_error_names_the_queue_alike_through_every_node() {
    let cluster = three_nodes(&[]);
    let queue = unique("a\"b\\c");
    cluster.brokers[0].connect().configure(&queue, &json!({ "maxLength": 1 }));
    let push = |broker: &Broker| {
        let body = json!({ "queue": queue, "partition": "room-1", "messages": [{ "payload": 1 }] });
        broker.connect().post("/api/v1/ephemeral/push", body.to_string())
    };
    assert_eq!(push(&cluster.brokers[0]).status, 201);
    let errors: Vec<_> = cluster.brokers.iter().map(|broker| push(broker).json()).collect();
    assert_eq!(errors[0]["code"], "queue_full");
    assert!(errors[0]["error"].as_str().expect("a text").contains(&format!("{queue:?}")), "{}", errors[0]);
    assert!(errors.iter().all(|error| *error == errors[0]), "{errors:?}");
}

#[test]
fn only_peers_can_open_a_peer_link() {
    let cluster = three_nodes(&[]);
    let mut client = cluster.brokers[0].connect();
    client.send("GET /internal/peer HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: queen-peer/1\r\n\r\n");
    assert_eq!(client.response_head().status, 101);
    client.send(b"\0\0\0\x05\x10anything else");
    assert!(client.is_closed_by_peer());
    // Without the upgrade header the path does not exist.
    assert_eq!(cluster.brokers[0].connect().get("/internal/peer").status, 404);
    let alone = Broker::start(&[]);
    let mut client = alone.connect();
    client.send("GET /internal/peer HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: queen-peer/1\r\n\r\n");
    assert_eq!(client.response().status, 404, "a single node has no peer links");
}

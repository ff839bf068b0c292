//! Switches and queue configurations of operators apply to every broker, whichever broker receives them.

use queen_wire::mesh::Message;
use serde_json::{Value, json};

use super::{
    WAIT,
    cluster::{Cluster, Durable as _, MeshNode, database, free_port, start},
    eventually,
    locks::{Lock, blocked_sessions},
    peer::Peer,
};
use crate::common::{Broker, Database, unique};

const PUSHES: &str = "/api/v1/system/maintenance";
/// With this, the status of a push tells whether maintenance is on.
const NO_SPOOL: (&str, &str) = ("QUEEN_SPOOL_ON_MAINTENANCE", "false");
const POPS: &str = "/api/v1/system/maintenance/pop";

fn put(broker: &Broker, switch: &str, on: bool) -> Value {
    let answer = broker.connect().post(switch, json!({ "enabled": on }).to_string());
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()
}

/// Waits until every shard answers durable pushes with this status.
fn wait_until_pushes(broker: &Broker, status: u16) {
    for _ in 0..8 {
        let mut client = broker.connect();
        eventually("the switch", || (client.durable_push("switched", json!(1)).status == status).then_some(()));
    }
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn maintenance_mode_applies_to_every_broker() {
    let cluster = Cluster::start(3, &[("DATABASE_URL", &database()), NO_SPOOL]);
    let [one, other, third] = &cluster.brokers[..] else { unreachable!("three") };
    assert_eq!(put(one, PUSHES, true)["maintenanceMode"], true);
    for broker in [one, other, third] {
        wait_until_pushes(broker, 503);
        let refused = broker.connect().durable_push("switched", json!(1));
        assert_eq!(refused.failure(), (503, "maintenance".to_owned()));
        assert!(refused.header("retry-after").is_some());
        let state = broker.connect().get(PUSHES).json();
        assert_eq!((&state["maintenanceMode"], &state["popMaintenanceMode"]), (&json!(true), &json!(false)));
        assert_eq!(broker.counter("queen_maintenance_mode_enabled"), 1);
        assert_eq!(crate::mesh::stats(broker)["maintenance_mode"], true);
        broker.connect().push("ephemeral-goes-on", json!(1));
    }
    // Switched off at another broker.
    assert_eq!(put(third, PUSHES, false)["maintenanceMode"], false);
    for broker in [one, other, third] {
        wait_until_pushes(broker, 201);
    }
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn conflicting_switches_at_two_brokers_converge() {
    let cluster = Cluster::start(3, &[("DATABASE_URL", &database())]);
    let [one, other, third] = &cluster.brokers[..] else { unreachable!("three") };
    for round in 0..10 {
        std::thread::scope(|scope| {
            scope.spawn(|| put(one, PUSHES, round % 2 == 0));
            scope.spawn(|| put(other, PUSHES, round % 2 == 1));
        });
    }
    let everywhere = || [one, other, third].map(|broker| crate::mesh::stats(broker)["maintenance_mode"] == true);
    // The state is final: no broker keeps announcing an outdated state.
    let announcements = || [one, other, third].map(|broker| broker.log().matches("push maintenance: durable").count());
    let last = eventually("the same state at every broker, and the end of the announcements", || {
        let (before, states) = (announcements(), everywhere());
        std::thread::sleep(std::time::Duration::from_millis(200));
        (states == [states[0]; 3] && everywhere() == states && announcements() == before).then_some(states[0])
    });
    assert_eq!(put(third, PUSHES, !last)["maintenanceMode"], !last);
    eventually("the last switch at every broker", || (everywhere() == [!last; 3]).then_some(()));
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn pop_maintenance_ends_waiting_pops_at_every_broker_and_loses_nothing() {
    let cluster = Cluster::start(2, &[("DATABASE_URL", &database())]);
    let [one, other] = &cluster.brokers[..] else { unreachable!("two") };
    let queue = unique("paused");
    let mut waiting: Vec<_> = [one, other].iter().map(|broker| broker.connect()).collect();
    waiting.iter_mut().for_each(|client| client.send_durable_pop(&queue, WAIT));
    for broker in [one, other] {
        eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    }
    assert_eq!(put(one, POPS, true)["popMaintenanceMode"], true);
    for client in &mut waiting {
        assert_eq!(client.response().status, 204, "waiting pops end at once");
    }
    assert_eq!(one.connect().durable_push(&queue, json!("kept")).status, 201, "pushes still work");
    for broker in [one, other] {
        let mut client = broker.connect();
        for query in ["", WAIT] {
            assert_eq!(client.get(&format!("/api/v1/pop/queue/{queue}?{query}")).status, 204);
        }
        let conflating = client.get(&format!("/api/v1/pop/queue/{queue}?conflation=true&consumerGroup=g"));
        let paused = json!({ "messages": [], "paused": true, "conflation": true });
        assert_eq!((conflating.status, conflating.json()), (200, paused));
        assert_eq!(
            client.get(&format!("/api/v1/pop/queue/{queue}?batch=x")).status,
            400,
            "invalid parameters are still rejected"
        );
        broker.connect().push("ephemeral-goes-on", json!(1));
        assert_eq!(
            broker.connect().pop("queue=ephemeral-goes-on&autoAck=true").len(),
            1,
            "ephemeral queues still work"
        );
    }
    put(other, POPS, false);
    let mut client = one.connect();
    client.send_durable_pop(&queue, WAIT);
    let popped = eventually("the message", || match client.durable_popped() {
        popped if popped.is_empty() => {
            client.send_durable_pop(&queue, WAIT);
            None
        }
        popped => Some(popped),
    });
    assert_eq!(popped, [json!("kept")]);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_queue_configuration_applies_to_every_broker() {
    let cluster = Cluster::start(2, &[("DATABASE_URL", &database())]);
    let [one, other] = &cluster.brokers[..] else { unreachable!("two") };
    let queue = unique("configured");
    let mut client = other.connect();
    // The other broker knows the queue and its options, so a message can be popped as soon as it has been pushed.
    let mut push_and_pop = || {
        assert_eq!(client.durable_push(&queue, json!(1)).status, 201);
        client.get(&format!("/api/v1/pop/queue/{queue}?autoAck=true")).status
    };
    assert_eq!((push_and_pop(), push_and_pop()), (200, 200));
    let configure = json!({ "queue": queue, "options": { "delayedProcessing": 3600 } }).to_string();
    assert_eq!(one.connect().post("/api/v1/configure", configure).status, 200);
    // A pop that finds messages does not read the configuration from the store.
    eventually("the delay", || (push_and_pop() == 204).then_some(()));
    let frames = "queen_mesh_frames_received_total{server_id=\"queen-1\",type=\"config\"}";
    assert_eq!(other.counter(frames), 1);
    assert_eq!(one.connect().request("DELETE", &format!("/api/v1/resources/queues/{queue}"), b"").status, 200);
    eventually("the new queue of that name", || (push_and_pop() == 200).then_some(()));
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn the_switch_of_ephemeral_queues_reaches_other_brokers_through_the_mesh() {
    let cluster = Cluster::start(2, &[("DATABASE_URL", &database()), ("QUEEN_CACHE_REFRESH_INTERVAL_MS", "3600000")]);
    let [one, other] = &cluster.brokers[..] else { unreachable!("two") };
    for (on, status) in [(false, 503), (true, 200)] {
        put(one, "/api/v1/system/ephemeral", on);
        eventually("the switch", || (other.connect().get("/api/v1/ephemeral/queues").status == status).then_some(()));
    }
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn without_the_mesh_a_switch_is_read_from_the_store() {
    let database = database();
    let settings = [
        ("DATABASE_URL", &*database),
        ("QUEEN_SYNC_ENABLED", "0"),
        ("QUEEN_CACHE_REFRESH_INTERVAL_MS", "200"),
        NO_SPOOL,
    ];
    let cluster = Cluster::start_without_waiting(2, &settings);
    let [one, other] = &cluster.brokers[..] else { unreachable!("two") };
    put(one, PUSHES, true);
    wait_until_pushes(other, 503);
    put(one, PUSHES, false);
    wait_until_pushes(other, 201);
}

#[test]
fn a_maintenance_switch_survives_a_restart_and_accepts_only_a_boolean() {
    let mut broker = Broker::start(&[]);
    for (switch, path) in [("maintenanceMode", PUSHES), ("popMaintenanceMode", POPS)] {
        assert_eq!(broker.connect().get(path).json()[switch], false);
        assert_eq!(put(&broker, path, true)[switch], true);
        for body in ["", "{}", r#"{"enabled":"yes"}"#, r#"{"enabled":null}"#, "[]"] {
            let answer = broker.connect().post(path, body);
            assert_eq!(answer.failure(), (400, "bad_request".to_owned()), "{body}");
            assert!(!body.starts_with('{') || answer.text().contains("enabled"), "{}", answer.text());
        }
    }
    broker.kill9();
    broker.start_again();
    assert_eq!(broker.connect().durable_push("q", json!(1)).json()[0]["status"], "buffered");
    assert_eq!(broker.connect().get("/api/v1/pop/queue/q").status, 204);
    let state = broker.connect().get("/api/v1/system/shared-state").json();
    let expected = json!({
        "enabled": false, "reason": "single_node_segments_broker",
        "maintenance_mode": true, "pop_maintenance_mode": true,
    });
    assert_eq!(state, expected);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn the_store_overrides_the_switches_that_a_peer_announces() {
    let (database, port) = (database(), free_port());
    let broker = start(&MeshNode { id: "told", port, peers: &[free_port()] }, &[("DATABASE_URL", &database), NO_SPOOL]);
    let mut peer = Peer::connect_legacy(port, "by-hand");
    peer.send(&Message::Maintenance(true));
    peer.send(&Message::PopMaintenance(true));
    eventually("the switch of the peer", || broker.log().contains("pop maintenance").then_some(()));
    // The broker then reads the store, which takes precedence.
    wait_until_pushes(&broker, 201);
    eventually("the switches of the store", || {
        let state = broker.connect().get(PUSHES).json();
        (state["maintenanceMode"] == false && state["popMaintenanceMode"] == false).then_some(())
    });
}

/// `queen maintenance off` ends one switch after the other, and the first makes every broker read both.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_read_from_before_a_switch_does_not_undo_it() {
    let (database, port) = (Database::new(), free_port());
    let broker = start(&MeshNode { id: "told", port, peers: &[free_port()] }, &[("DATABASE_URL", &database.url)]);
    let mut peer = Peer::connect_legacy(port, "by-hand");
    put(&broker, PUSHES, true);
    put(&broker, POPS, true);
    let mut switch_off = |name: &str, field: &str, message| {
        database.sql(&format!("UPDATE queen.switch SET enabled = false WHERE name = '{name}'"));
        peer.send(&message);
        eventually("the switch of the peer", || (broker.connect().get(PUSHES).json()[field] == false).then_some(()));
    };
    // The features are read after the switches.
    let lock = Lock::take(&database, "feature", "ACCESS EXCLUSIVE");
    switch_off("maintenance", "maintenanceMode", Message::Maintenance(false));
    eventually("the read to wait", || (blocked_sessions(&database) > 0).then_some(()));
    switch_off("pop_maintenance", "popMaintenanceMode", Message::PopMaintenance(false));
    drop(lock);
    // This comes after all reads.
    put(&broker, PUSHES, true);
    let changes = |switch: &str| broker.log().matches(&format!("{switch} maintenance: durable")).count();
    eventually("the last switch in the log", || (changes("push") == 3).then_some(()));
    assert_eq!(changes("pop"), 2, "{}", broker.log());
}

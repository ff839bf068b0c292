//! What operators can read about the mesh, and what the broker logs when it starts.

use serde_json::json;

use super::{
    SECRET,
    cluster::{Cluster, MeshNode, free_port, start},
    members, stats, wait_for_stats,
};
use crate::common::Broker;

#[test]
fn a_broker_without_peers_has_no_mesh_and_reports_the_reason() {
    let broker = Broker::start(&[]);
    for path in ["/internal/api/shared-state/stats", "/internal/api/inter-instance/stats"] {
        let expected = json!({
            "enabled": false, "reason": "no_peers", "maintenance_mode": false, "pop_maintenance_mode": false,
        });
        assert_eq!(broker.connect().get(path).json(), expected);
    }
    assert_eq!(broker.counter("queen_mesh_members"), 1);
    assert!(!broker.log().contains("mesh: "), "{}", broker.log());
    assert_eq!(members(&broker).len(), 1);
}

#[test]
fn brokers_list_each_other_with_their_message_counts() {
    let cluster = Cluster::start(3, &[("QUEEN_SYNC_HEARTBEAT_MS", "50")]);
    for broker in &cluster.brokers {
        let stats = wait_for_stats(broker, "heartbeats", |stats| {
            let servers = stats["servers"].as_array().expect("servers");
            servers.iter().filter(|server| server["messages_received"].as_u64() >= Some(2)).count() == 2
        });
        assert_eq!((&stats["enabled"], &stats["transport"]), (&json!(true), &json!("tcp-mesh")));
        assert_eq!((&stats["peer_count"], &stats["servers_alive"]), (&json!(2), &json!(2)));
        assert_eq!((&stats["servers_dead"], &stats["eph_members"]), (&json!(0), &json!(3)));
        assert_eq!((&stats["handshake_failures"], &stats["messages_dropped"]), (&json!(0), &json!(0)));
        assert_eq!(stats["peers"].as_array().map(Vec::len), Some(2));
        for peer in stats["peers"].as_array().expect("peers") {
            assert_eq!((&peer["connected"], &peer["resolved_ip"]), (&json!(true), &json!("127.0.0.1")));
            assert!(peer["server_id"].as_str().expect("its id").starts_with("queen-"));
        }
    }
}

#[test]
fn stopped_and_killed_brokers_leave_the_members_and_return_when_restarted() {
    let mut cluster = Cluster::start(3, &[("QUEEN_SYNC_HEARTBEAT_MS", "50"), ("QUEEN_EPHEMERAL_MEMBER_TTL_MS", "500")]);
    let wait_for_members = |brokers: &[Broker], ids: &[&str]| {
        for broker in brokers {
            crate::mesh::eventually("the members", || (members(broker) == ids).then_some(()));
        }
    };
    let stopped = cluster.brokers[2].sigterm();
    assert!(stopped.success(), "{stopped}");
    wait_for_members(&cluster.brokers[..2], &["queen-1", "queen-2"]);
    cluster.brokers[2].start_again();
    wait_for_members(&cluster.brokers, &["queen-1", "queen-2", "queen-3"]);
    cluster.brokers[2].kill9();
    wait_for_members(&cluster.brokers[..2], &["queen-1", "queen-2"]);
    cluster.brokers[2].start_again();
    wait_for_members(&cluster.brokers, &["queen-1", "queen-2", "queen-3"]);
    let received = "queen_mesh_frames_received_total{server_id=\"queen-3\",type=\"leaving\"}";
    assert!(cluster.brokers[0].counter(received) > 0, "the stopped broker has announced that it leaves");
}

#[test]
fn of_two_brokers_with_one_id_only_the_first_is_a_member_and_all_log_an_error() {
    let ports = [free_port(), free_port(), free_port()];
    // A broker that is silent for three heartbeats is taken for an earlier incarnation, and replaced.
    let settings = [("QUEEN_SYNC_SECRET", SECRET), ("QUEEN_SYNC_HEARTBEAT_MS", "12000")];
    let others = |index: usize| ports.iter().copied().filter(|&port| port != ports[index]).collect::<Vec<_>>();
    let one = start(&MeshNode { id: "one", port: ports[0], peers: &others(0) }, &settings);
    let first = start(&MeshNode { id: "twice", port: ports[1], peers: &others(1) }, &settings);
    crate::mesh::eventually("two members", || (members(&one) == ["one", "twice"]).then_some(()));
    let second = start(&MeshNode { id: "twice", port: ports[2], peers: &others(2) }, &settings);
    for broker in [&one, &first, &second] {
        crate::mesh::eventually("the error about the duplicate id", || {
            broker.log().contains("QUEEN_SERVER_ID").then_some(())
        });
    }
    wait_for_stats(&one, "a rejected handshake", |stats| {
        stats["handshake_failures_by_reason"]["same_id"].as_u64() >= Some(1)
    });
    assert_eq!(members(&one), ["one", "twice"]);
    let epoch = |broker: &Broker| broker.connect().get("/status").json()["bootEpoch"].clone();
    let status = one.connect().get("/status").json();
    assert_eq!(status["mesh"]["members"][1]["epoch"], epoch(&first), "the first broker stays the member");
}

#[test]
fn a_duplicate_id_is_logged_by_all_brokers_without_a_secret_too() {
    let ports = [free_port(), free_port(), free_port()];
    let others = |index: usize| ports.iter().copied().filter(|&port| port != ports[index]).collect::<Vec<_>>();
    let brokers: [Broker; 3] = std::array::from_fn(|index| {
        let id = if index == 0 { "one" } else { "twice" };
        start(&MeshNode { id, port: ports[index], peers: &others(index) }, &[])
    });
    for broker in &brokers {
        crate::mesh::eventually("the error about the duplicate id", || {
            broker.log().contains("QUEEN_SERVER_ID").then_some(())
        });
    }
    crate::mesh::wait_for_handshake_failures(&brokers[0], "same_id", 1);
}

#[test]
fn a_broker_may_be_among_its_own_peers_without_a_secret() {
    let port = free_port();
    let broker = start(&MeshNode { id: "me", port, peers: &[port] }, &[]);
    crate::mesh::wait_for_handshake_failures(&broker, "same_id", 1);
    assert!(!broker.log().contains("ERROR"), "{}", broker.log());
}

#[test]
fn a_broker_may_be_among_its_own_peers() {
    let port = free_port();
    let broker = start(&MeshNode { id: "me", port, peers: &[port] }, &[("QUEEN_SYNC_SECRET", SECRET)]);
    crate::mesh::eventually("the end of the start phase", || {
        (broker.connect().get("/status").json()["mesh"]["starting"] == false).then_some(())
    });
    assert_eq!(members(&broker), ["me"]);
    assert!(!broker.log().contains("ERROR"), "{}", broker.log());
}

#[test]
fn without_a_secret_the_log_warns_that_peers_are_not_authenticated() {
    let cluster = Cluster::start_without_waiting(2, &[]);
    for broker in &cluster.brokers {
        wait_for_stats(broker, "the peer", |stats| stats["servers_alive"] == 1 && stats["authenticated"] == false);
        broker.wait_for_log("WITHOUT QUEEN_SYNC_SECRET");
        assert_eq!(members(broker).len(), 1, "each broker is its only member");
    }
}

#[test]
fn the_secret_never_appears_in_the_log_or_in_responses() {
    let cluster = Cluster::start(2, &[("LOG_LEVEL", "debug")]);
    for broker in &cluster.brokers {
        let mut client = broker.connect();
        let pages = ["/status", "/metrics", "/metrics/prometheus", "/internal/api/shared-state/stats"];
        assert!(pages.iter().all(|page| !client.get(page).text().contains(SECRET)));
        assert!(!broker.log().contains(SECRET));
    }
}

#[test]
fn a_mesh_port_in_use_is_a_configuration_error_that_names_the_setting() {
    let holder = std::net::TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    let port = holder.local_addr().expect("its address").port().to_string();
    let peer = std::net::TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    let peer_address = peer.local_addr().expect("its address").to_string();
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_queen"))
        .env_clear()
        .envs([("PORT", "0"), ("QUEEN_BIND_ADDR", "127.0.0.1"), ("QUEEN_MESH_PEERS", &peer_address)])
        .envs([("QUEEN_MESH_PORT", &*port), ("QUEEN_MESH_BIND_ADDR", "127.0.0.1")])
        .env("QUEEN_DATA_DIR", tempfile::tempdir().expect("a directory").path())
        .output()
        .expect("the broker starts");
    assert_eq!(output.status.code(), Some(2));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("QUEEN_MESH_PORT") && stderr.contains(&port), "{stderr}");
}

#[test]
fn mesh_statistics_require_a_token() {
    let broker = Broker::start(&[("JWT_ENABLED", "true"), ("JWT_SECRET", crate::common::SECRET)]);
    for path in ["/internal/api/shared-state/stats", "/api/v1/system/shared-state", "/api/v1/system/maintenance"] {
        assert_eq!(broker.connect().get(path).status, 401, "{path}");
    }
    assert!(!stats(&Broker::start(&[])).is_null());
}

//! Bytes that are lost in one direction.

use serde_json::json;

use super::{
    SECRET, assert_unaffected,
    cluster::{MeshNode, free_port, start},
    eventually, members,
    proxy::Proxy,
    wait_for_fault, wait_for_stats,
};
use crate::common::Broker;

/// Two brokers, `one` and `two`, that see each other as members. A proxy handles the connection from the first to the
/// second.
fn through_a_proxy(dead_ms: &str) -> (Broker, Broker, Proxy) {
    let ports = [free_port(), free_port()];
    let proxy = Proxy::to(ports[1]);
    let settings = [
        ("QUEEN_SYNC_SECRET", SECRET),
        ("QUEEN_SYNC_HEARTBEAT_MS", "50"),
        ("QUEEN_SYNC_DEAD_THRESHOLD_MS", dead_ms),
        ("QUEEN_EPHEMERAL_MEMBER_TTL_MS", dead_ms),
    ];
    let first = start(&MeshNode { id: "one", port: ports[0], peers: &[proxy.port] }, &settings);
    let second = start(&MeshNode { id: "two", port: ports[1], peers: &[ports[0]] }, &settings);
    wait_for_both_members(&first);
    wait_for_both_members(&second);
    (first, second, proxy)
}

fn wait_for_both_members(broker: &Broker) {
    eventually("both members", || (members(broker) == ["one", "two"]).then_some(()));
}

fn wait_until_alive(broker: &Broker, id: &str, alive: bool) {
    wait_for_stats(broker, "liveness", |stats| {
        let servers = stats["servers"].as_array().expect("servers");
        servers.iter().any(|server| server["server_id"] == id && server["alive"] == alive)
    });
}

#[test]
fn a_silent_peer_is_dead_and_no_member_until_its_bytes_arrive_again() {
    let (mut first, mut second, proxy) = through_a_proxy("500");
    proxy.lose(true);
    wait_until_alive(&second, "one", false);
    eventually("the removal of the silent member", || (members(&second) == ["two"]).then_some(()));
    // The second broker closes the connection, so the first one reconnects. Its bytes are still lost.
    wait_for_stats(&first, "the end of the connection", |stats| stats["peers"][0]["connected"] == false);
    // The other direction works.
    wait_until_alive(&first, "two", true);
    wait_for_both_members(&first);
    assert_unaffected(&mut first);
    assert_unaffected(&mut second);
    proxy.lose(false);
    wait_for_both_members(&second);
    wait_until_alive(&second, "one", true);
    wait_for_stats(&second, "no dead peers", |stats| stats["servers_dead"] == json!(0));
}

/// The MAC of the next frame counts the lost ones. The time limit for dead peers is so long that it has no effect here.
#[test]
fn a_lost_frame_is_detected_and_the_connection_is_reopened() {
    let (_first, second, proxy) = through_a_proxy("3600000");
    proxy.lose(true);
    eventually("a lost heartbeat", || (proxy.lost_bytes() > 0).then_some(()));
    proxy.lose(false);
    wait_for_fault(&second, "mac");
    eventually("another connection", || (proxy.sent().len() > 1).then_some(()));
}

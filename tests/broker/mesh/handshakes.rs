//! Peers that cannot authenticate are rejected and use no resources.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

use queen_testing::short_or_long;
use queen_wire::mesh::Message;
use serde_json::Value;

use super::{
    SECRET, assert_unaffected,
    cluster::{MeshNode, free_port, start},
    eventually, members,
    peer::{Peer, dialer},
    proxy::Proxy,
    stats, wait_for_fault, wait_for_handshake_failures, wait_for_stats,
};
use crate::common::{Broker, TIMEOUT, allow_open_files};

/// A broker with a configured peer that never answers.
fn broker(settings: &[(&str, &str)]) -> (Broker, u16) {
    let port = free_port();
    let settings = [&[("QUEEN_SYNC_SECRET", SECRET)], settings].concat();
    (start(&MeshNode { id: "queen-1", port, peers: &[free_port()] }, &settings), port)
}

#[test]
fn connections_that_are_reset_immediately_do_not_delay_peers() {
    let (mut broker, port) = broker(&[]);
    for _ in 0..200 {
        let stream = TcpStream::connect(("127.0.0.1", port)).expect("the broker listens");
        rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).expect("SO_LINGER");
    }
    let _peer = Peer::authenticated(port, SECRET, "queen-9", 9);
    assert!(!broker.log().contains("cannot accept a mesh connection"), "{}", broker.log());
    assert_unaffected(&mut broker);
}

#[test]
fn invalid_bytes_close_the_connection() {
    let (mut broker, port) = broker(&[]);
    let mut peer = Peer::connect(port);
    peer.send_bytes(b"GET / HTTP/1.1\r\nHost: queen\r\n\r\n");
    peer.assert_closed();
    wait_for_fault(&broker, "too_large");
    let mut peer = Peer::connect(port);
    peer.send_bytes(&[0, 0, 0, 0]);
    peer.assert_closed();
    wait_for_fault(&broker, "empty");
    let mut peer = Peer::connect(port);
    peer.send_frame(&(4, b"{\"server_id\":".to_vec()));
    peer.assert_closed();
    wait_for_handshake_failures(&broker, "malformed", 1);
    assert_unaffected(&mut broker);
}

#[test]
fn a_frame_length_of_four_gigabytes_uses_no_memory() {
    let (mut broker, port) = broker(&[]);
    let before = broker.resident_bytes();
    for _ in 0..20 {
        let mut peer = Peer::connect(port);
        peer.send_bytes(&[0xff; 64]);
        peer.assert_closed();
        // An authenticated peer may send larger frames, but not that large.
        let mut peer = Peer::authenticated(port, SECRET, "by-hand", 7);
        peer.send_bytes(&[0xff; 64]);
        peer.assert_closed();
    }
    wait_for_stats(&broker, "the faults", |stats| stats["faults_by_reason"]["too_large"] == 40);
    assert!(broker.resident_bytes() < before + (16 << 20));
    assert_unaffected(&mut broker);
}

#[test]
fn a_frame_before_hello_or_a_second_hello_closes_the_connection() {
    let (mut broker, port) = broker(&[("QUEEN_MESH_LEGACY_HELLO", "true")]);
    let mut peer = Peer::connect(port);
    peer.send(&Message::Maintenance(true));
    peer.assert_closed();
    wait_for_handshake_failures(&broker, "unexpected", 1);
    let mut peer = Peer::connect(port);
    let (_, hello) = dialer(SECRET, "by-hand", 7);
    peer.send_frame(&hello);
    peer.send_frame(&hello);
    peer.assert_closed();
    wait_for_handshake_failures(&broker, "unexpected", 2);
    assert_eq!(stats(&broker)["messages_received"], 0);
    assert_unaffected(&mut broker);
}

#[test]
fn brokers_with_different_secrets_reject_each_other() {
    let ports = [free_port(), free_port()];
    let one = start(&MeshNode { id: "one", port: ports[0], peers: &[ports[1]] }, &[("QUEEN_SYNC_SECRET", SECRET)]);
    let other =
        start(&MeshNode { id: "other", port: ports[1], peers: &[ports[0]] }, &[("QUEEN_SYNC_SECRET", "another")]);
    for (broker, id) in [(&one, "one"), (&other, "other")] {
        wait_for_handshake_failures(broker, "mac", 2);
        let stats = stats(broker);
        assert_eq!((stats["servers_alive"].as_u64(), stats["messages_received"].as_u64()), (Some(0), Some(0)));
        assert_eq!(members(broker), [id]);
    }
    // The old handshake without a secret is rejected if there is a secret.
    let mut peer = Peer::connect_legacy(ports[0], "by-hand");
    peer.send(&Message::Maintenance(true));
    peer.assert_closed();
    wait_for_handshake_failures(&one, "legacy", 1);
}

/// Two brokers, with a proxy for the connection from the first to the second.
fn through_a_proxy(settings: &[(&str, &str)]) -> (Broker, Broker, Proxy, u16) {
    let ports = [free_port(), free_port()];
    let proxy = Proxy::to(ports[1]);
    let settings = [&[("QUEEN_SYNC_SECRET", SECRET)], settings].concat();
    let first = start(&MeshNode { id: "one", port: ports[0], peers: &[proxy.port] }, &settings);
    let second = start(&MeshNode { id: "two", port: ports[1], peers: &[ports[0]] }, &settings);
    (first, second, proxy, ports[1])
}

/// The frames in captured bytes, each with its length prefix.
fn frames(bytes: &[u8]) -> Vec<&[u8]> {
    let (mut found, mut rest) = (Vec::new(), bytes);
    while let Some((length, _)) = rest.split_first_chunk::<4>() {
        let length = 4 + u32::from_be_bytes(*length) as usize;
        let Some((frame, remaining)) = rest.split_at_checked(length) else { break };
        found.push(frame);
        rest = remaining;
    }
    found
}

#[test]
fn captured_frames_cannot_be_replayed() {
    let (_first, mut second, proxy, port) = through_a_proxy(&[("QUEEN_SYNC_HEARTBEAT_MS", "50")]);
    eventually("both members", || (members(&second) == ["one", "two"]).then_some(()));
    let captured =
        eventually("HELLO, PROOF and frames", || proxy.sent().into_iter().find(|bytes| frames(bytes).len() >= 4));
    let [hello, proof, frame, ..] = frames(&captured)[..] else { unreachable!("counted") };
    // HELLO and PROOF of another connection, which had another challenge.
    let mut peer = Peer::connect(port);
    peer.send_bytes(hello);
    let (tag, _) = peer.read().expect("a challenge of its own");
    assert_eq!(tag, 6);
    peer.send_bytes(proof);
    peer.send_bytes(frame);
    peer.assert_closed();
    wait_for_handshake_failures(&second, "mac", 1);
    // PROOF without HELLO, and a frame without either.
    for bytes in [proof, frame] {
        let mut peer = Peer::connect(port);
        peer.send_bytes(bytes);
        peer.assert_closed();
    }
    wait_for_handshake_failures(&second, "unexpected", 2);
    // A frame of another connection on an authenticated one.
    let mut peer = Peer::authenticated(port, SECRET, "by-hand", 7);
    peer.send_bytes(frame);
    peer.assert_closed();
    wait_for_fault(&second, "mac");
    // A frame of the same connection, sent twice.
    let mut peer = Peer::authenticated(port, SECRET, "by-hand", 8);
    let (tag, payload) = Message::Heartbeat.render();
    let heartbeat = peer.encode_frame(tag, &payload);
    peer.send_bytes(&heartbeat);
    peer.send_bytes(&heartbeat);
    peer.assert_closed();
    wait_for_stats(&second, "the replay", |stats| stats["faults_by_reason"]["mac"] == 2);
    assert_unaffected(&mut second);
}

#[test]
fn an_address_that_is_changed_in_transit_is_detected() {
    let ports = [free_port(), free_port()];
    let proxy = Proxy::to(ports[1]);
    proxy.change(|mut bytes| {
        let (from, to) = (b"http://127.0.0.1:", b"http://127.6.6.6:");
        if let Some(at) = bytes.windows(from.len()).position(|window| window == from) {
            bytes[at..at + to.len()].copy_from_slice(to);
        }
        bytes
    });
    let secret = [("QUEEN_SYNC_SECRET", SECRET)];
    let first = start(&MeshNode { id: "one", port: ports[0], peers: &[proxy.port] }, &secret);
    let second = start(&MeshNode { id: "two", port: ports[1], peers: &[ports[0]] }, &secret);
    // The listener's proof covers the bytes that it received, and they differ from what the dialer sent.
    wait_for_handshake_failures(&first, "mac", 2);
    assert!(proxy.sent().iter().any(|sent| String::from_utf8_lossy(sent).contains("127.6.6.6")));
    assert_eq!(members(&second), ["two"]);
    let status = second.connect().get("/status");
    assert!(!status.text().contains("127.6.6.6"));
}

#[test]
fn slow_and_silent_handshakes_time_out() {
    let (mut broker, port) = broker(&[]);
    let silent = Peer::connect(port);
    let mut trickle = TcpStream::connect(("127.0.0.1", port)).expect("the broker listens");
    let (_, hello) = dialer(SECRET, "by-hand", 7);
    let mut peer = Peer::connect(port);
    let bytes = peer.encode_frame(hello.0, &hello.1);
    drop(peer);
    // The bytes keep coming for as long as a test waits, and each pause is far shorter than a handshake may take.
    trickle.set_read_timeout(Some(TIMEOUT / bytes.len() as u32)).expect("a timeout");
    let is_closed = bytes.iter().any(|&byte| {
        let read = trickle.write_all(&[byte]).and_then(|()| trickle.read(&mut [0]));
        read.map_or_else(|error| error.kind() != ErrorKind::WouldBlock, |bytes| bytes == 0)
    });
    assert!(is_closed, "the connection was closed before HELLO was complete");
    silent.assert_closed();
    wait_for_handshake_failures(&broker, "timeout", 2);
    assert_unaffected(&mut broker);
}

#[test]
fn ten_thousand_half_open_handshakes_leave_room_for_a_peer() {
    /// The number of unfinished handshakes that a broker keeps.
    const PLACES: u64 = 64;
    let wanted = short_or_long(3 * PLACES, 10_000);
    let (allowed, _turn) = allow_open_files(wanted + 1_000);
    let connections = wanted.min(allowed - 500);
    let (mut broker, port) = broker(&[]);
    let before = broker.open_files();
    let held: Vec<_> = (0..connections).map(|_| Peer::connect(port)).collect();
    let failed = |stats: &Value, reason: &str| stats["handshake_failures_by_reason"][reason].as_u64().unwrap_or(0);
    let closed = |stats: &Value| failed(stats, "too_many") + failed(stats, "timeout");
    let stats = wait_for_stats(&broker, "closed connections", |stats| closed(stats) >= connections - PLACES);
    assert!(failed(&stats, "too_many") > 0, "{stats}");
    assert!(broker.open_files() <= before + PLACES as usize + 16, "{} files", broker.open_files());
    assert_unaffected(&mut broker);
    // They time out after five seconds, which makes room for the peer.
    let stats = wait_for_stats(&broker, "the timeouts", |stats| closed(stats) == connections);
    assert!(failed(&stats, "timeout") >= PLACES, "{stats}");
    let mut peer = Peer::authenticated(port, SECRET, "by-hand", 7);
    peer.send(&Message::Heartbeat);
    wait_for_stats(&broker, "the peer", |stats| stats["servers_alive"] == 1);
    drop(held);
}

#[test]
fn an_older_broker_is_accepted_if_allowed_but_is_no_member() {
    let (broker, port) = broker(&[("QUEEN_MESH_LEGACY_HELLO", "true")]);
    let secret = queen_wire::mesh::Secret::new(SECRET).expect("a secret");
    let hello = queen_wire::mesh::Dialer::legacy_handshake(Some(&secret), "older", &[3; 16]);
    let mut peer = Peer::connect(port);
    peer.send_frame(&hello);
    peer.send(&Message::Heartbeat);
    wait_for_stats(&broker, "the peer", |stats| stats["servers_alive"] == 1 && stats["messages_received"] == 1);
    assert_eq!(members(&broker), ["queen-1"]);
    broker.wait_for_log("can be captured and replayed");
    let other = queen_wire::mesh::Secret::new("another").expect("a secret");
    let mut peer = Peer::connect(port);
    peer.send_frame(&queen_wire::mesh::Dialer::legacy_handshake(Some(&other), "older", &[3; 16]));
    peer.assert_closed();
    wait_for_handshake_failures(&broker, "mac", 1);
}

//! A peer that completes the handshake and then stops reading.

use std::{
    io::Write as _,
    net::{Ipv4Addr, TcpListener, TcpStream},
    sync::mpsc,
    thread,
};

use queen_wire::mesh::{Listener, ListenerStep, Secret, append_frame};
use serde_json::json;
use socket2::SockRef;

use super::{
    SECRET, assert_unaffected,
    cluster::{MeshNode, database, free_port, start},
    peer::{LABEL, read_frame},
    wait_for_fault, wait_for_stats,
};
use crate::common::unique;

/// Partitions in each push. The frame that announces them has several hundred kilobytes.
const PARTITIONS: usize = 1_000;

/// Accepts connections, completes their handshakes, and keeps them open without reading.
fn listen_without_reading() -> (u16, mpsc::Receiver<TcpStream>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    SockRef::from(&listener).set_recv_buffer_size(4 << 10).expect("a small buffer");
    let port = listener.local_addr().expect("its address").port();
    let (keep, kept) = mpsc::channel();
    thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            if authenticate(&mut stream).is_some() && keep.send(stream).is_err() {
                return;
            }
        }
    });
    (port, kept)
}

fn authenticate(stream: &mut TcpStream) -> Option<()> {
    let mut listener = Listener::new(Secret::new(SECRET), LABEL, "lazy", false, [5; 16]);
    let (tag, hello) = read_frame(stream).ok()?;
    let ListenerStep::Send((tag, challenge)) = listener.step(tag, &hello).ok()? else { return None };
    let mut out = Vec::new();
    append_frame(&mut out, tag, &challenge, None);
    stream.write_all(&out).ok()?;
    let (tag, proof) = read_frame(stream).ok()?;
    matches!(listener.step(tag, &proof), Ok(ListenerStep::Proven(_))).then_some(())
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn frames_for_a_peer_that_does_not_read_are_dropped_and_its_connection_is_reopened() {
    let (peer, kept) = listen_without_reading();
    let settings = [
        ("DATABASE_URL", &*database()),
        ("QUEEN_SYNC_SECRET", SECRET),
        ("QUEEN_SYNC_HEARTBEAT_MS", "100"),
        ("QUEEN_SYNC_DEAD_THRESHOLD_MS", "3000"),
    ];
    let mut broker = start(&MeshNode { id: "queen-1", port: free_port(), peers: &[peer] }, &settings);
    wait_for_stats(&broker, "the peer", |stats| stats["peers"][0]["connected"] == true);
    let (queue, before) = (unique("many"), broker.resident_bytes());
    let item = |n: usize| json!({ "queue": queue, "partition": format!("partition-{n:0>64}"), "payload": 1 });
    let push = json!({ "items": (0..PARTITIONS).map(item).collect::<Vec<_>>() }).to_string();
    let mut client = broker.connect();
    // Pushes until the socket buffer is full, and continues for a while.
    wait_for_stats(&broker, "dropped frames", |stats| {
        for _ in 0..10 {
            assert_eq!(client.post("/api/v1/push", &push).status, 201, "no push waits for the slow peer");
        }
        stats["messages_dropped"].as_u64() >= Some(1)
    });
    wait_for_fault(&broker, "stalled");
    assert!(broker.resident_bytes() < before + (96 << 20), "{} more", broker.resident_bytes() - before);
    // The broker has reconnected, as after any lost connection.
    assert!(kept.recv().is_ok() && kept.recv().is_ok());
    // Beside a peer that never dials back, it serves no partitions. This ends the peer.
    drop(kept);
    super::eventually("a ready broker", || (broker.connect().get("/readyz").status == 200).then_some(()));
    assert_unaffected(&mut broker);
}

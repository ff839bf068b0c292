//! A published queen-engine as a peer. Both sides understand each other's frames. `./test --full cluster` installs one
//! and passes its path in QUEEN_ENGINE.

use std::{
    net::{Ipv4Addr, SocketAddr},
    process::{Child, Command, Stdio},
};

use serde_json::{Value, json};

use super::{
    SECRET, WAIT,
    cluster::{Durable as _, MeshNode, database, free_port, start},
    eventually, members, stats, wait_for_stats,
};
use crate::common::{Broker, Connection, unique};

/// A running queen-engine.
struct Engine {
    child: Child,
    address: SocketAddr,
    _buffers: tempfile::TempDir,
}

impl Engine {
    /// Starts an engine on its own database. It accepts peers on `mesh_port` and connects to `peer`.
    fn start(mesh_port: u16, peer: u16, secret: &str) -> Self {
        let program =
            std::env::var_os("QUEEN_ENGINE").expect("QUEEN_ENGINE names the program: see ./test --full cluster");
        let url = database();
        // postgres://user:password@host:port/database
        let parts: Vec<_> = url["postgres://".len()..].split([':', '@', '/']).collect();
        let [user, password, host, port, name] = parts[..] else { panic!("the parts of {url}") };
        let buffers = tempfile::tempdir().expect("a directory");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let child = Command::new(program)
            .env_clear()
            .envs([("PG_HOST", host), ("PG_PORT", port), ("PG_USER", user), ("PG_PASSWORD", password)])
            .envs([("PG_DB", name), ("PG_DATABASE", name), ("QUEEN_APPLY_SCHEMA", "true")])
            .envs([("PORT", address.port().to_string()), ("QUEEN_BIND_ADDR", "127.0.0.1".to_owned())])
            .envs([("QUEEN_MESH_PORT", mesh_port.to_string()), ("QUEEN_MESH_PEERS", format!("127.0.0.1:{peer}"))])
            .env("QUEEN_SYNC_SECRET", secret)
            .env("HOSTNAME", "engine")
            .env("FILE_BUFFER_DIR", buffers.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("the engine starts");
        let engine = Self { child, address, _buffers: buffers };
        eventually("a healthy engine", || {
            let mut client = Connection::try_open(engine.address).ok()?;
            (client.get("/health").status == 200).then_some(())
        });
        engine
    }

    fn connect(&self) -> Connection {
        Connection::open(self.address)
    }

    fn stats(&self) -> Value {
        self.connect().get("/internal/api/shared-state/stats").json()
    }

    fn wait_for_stats(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        eventually(what, || Some(self.stats()).filter(|stats| condition(stats)))
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let _closed = (self.child.kill(), self.child.wait());
        if std::thread::panicking() {
            eprintln!("the engine was at {}", self.address);
        }
    }
}

const LEGACY: (&str, &str) = ("QUEEN_MESH_LEGACY_HELLO", "true");

#[test]
#[ignore = "needs queen-engine: ./test --full"]
fn with_the_same_secret_both_sides_list_each_other_as_alive() {
    let ports = [free_port(), free_port()];
    let ours =
        start(&MeshNode { id: "ours", port: ports[0], peers: &[ports[1]] }, &[("QUEEN_SYNC_SECRET", SECRET), LEGACY]);
    let theirs = Engine::start(ports[1], ports[0], SECRET);
    let alive = |stats: &Value| stats["servers_alive"] == 1 && stats["peers"][0]["connected"] == true;
    let seen = wait_for_stats(&ours, "the engine to be alive", alive);
    assert_eq!(seen["eph_members"], 1, "the engine is a peer but not a member");
    assert_eq!(members(&ours), ["ours"]);
    theirs.wait_for_stats("the broker to be alive", alive);
    // The engine rejects our first handshake, whose challenge it does not know. That must not count as a wrong secret.
    assert_eq!(stats(&ours)["handshake_failures_by_reason"]["mac"], json!(null));
}

#[test]
#[ignore = "needs queen-engine: ./test --full"]
fn with_different_secrets_both_sides_count_failed_handshakes() {
    let ports = [free_port(), free_port()];
    let ours =
        start(&MeshNode { id: "ours", port: ports[0], peers: &[ports[1]] }, &[("QUEEN_SYNC_SECRET", SECRET), LEGACY]);
    let theirs = Engine::start(ports[1], ports[0], "another");
    crate::mesh::wait_for_handshake_failures(&ours, "mac", 1);
    theirs.wait_for_stats("failures", |stats| stats["handshake_failures"].as_u64() >= Some(1));
    assert_eq!(stats(&ours)["servers_alive"], 0);
    assert_eq!(theirs.stats()["servers_alive"], 0);
}

#[test]
#[ignore = "needs queen-engine: ./test --full"]
fn both_sides_wake_each_other_and_the_engine_follows_our_switches() {
    let (ports, store) = ([free_port(), free_port()], database());
    let store = [("DATABASE_URL", &*store), ("POP_WAIT_MAX_INTERVAL_MS", "60000")];
    let settings = [&store[..], &[("QUEEN_SYNC_SECRET", SECRET), LEGACY]].concat();
    let ours = start(&MeshNode { id: "ours", port: ports[0], peers: &[ports[1]] }, &settings);
    // A broker on the same store that is no peer.
    let silent = Broker::start(&store);
    let theirs = Engine::start(ports[1], ports[0], SECRET);
    wait_for_stats(&ours, "the engine", |stats| stats["servers_alive"] == 1);
    theirs.wait_for_stats("the broker", |stats| stats["servers_alive"] == 1 && stats["peers"][0]["connected"] == true);
    let queue = unique("of-both");
    let mut waiter = ours.connect();
    assert_eq!(silent.connect().durable_push(&queue, json!("first")).status, 201);
    waiter.send_durable_pop(&queue, WAIT);
    assert_eq!(waiter.durable_popped(), [json!("first")]);
    waiter.send_durable_pop(&queue, WAIT);
    eventually("a waiting pop", || (ours.parked() == 1).then_some(()));
    std::thread::sleep(std::time::Duration::from_secs(3));
    assert_eq!(silent.connect().durable_push(&queue, json!("second")).status, 201);
    let item = |partition: &str| json!({ "queue": queue, "partition": partition, "payload": 1 });
    let push = json!({ "items": [item("one"), item("another")] }).to_string();
    assert_eq!(theirs.connect().post("/api/v1/push", push).status, 201);
    assert_eq!(waiter.durable_popped(), [json!("second")], "the engine's push has woken the pop");
    let before = theirs.stats()["messages_received"].as_u64();
    assert_eq!(ours.connect().durable_push(&queue, json!("third")).status, 201);
    theirs.wait_for_stats("our wake", |stats| stats["messages_received"].as_u64() > before);
    let switch = |on: bool| json!({ "enabled": on }).to_string();
    assert_eq!(ours.connect().post("/api/v1/system/maintenance", switch(true)).status, 200);
    theirs.wait_for_stats("our switch", |stats| stats["maintenance_mode"] == true);
    assert_eq!(ours.connect().post("/api/v1/system/maintenance", switch(false)).status, 200);
}

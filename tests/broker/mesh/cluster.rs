//! Clusters of brokers, and a PostgreSQL database for them.

use std::net::TcpListener;

pub use queen_testing::free_port;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::common::{Broker, Connection, Database, Response, eventually};

pub const SECRET: &str = "what all of them know";

/// Partitions of which each of [`three_nodes`] owns two in the queue [`PRESENCE`].
pub const ROOMS: [&str; 6] = ["room-1", "room-2", "room-3", "room-4", "room-5", "room-6"];

/// The queue whose [`ROOMS`] have known owners.
pub const PRESENCE: &str = "presence";

/// The rooms of [`PRESENCE`] that each of [`three_nodes`] owns. They depend only on the names.
pub const OWNED: [[&str; 2]; 3] = [["room-2", "room-3"], ["room-1", "room-6"], ["room-4", "room-5"]];

/// A slow peer is not taken for dead within this time. It is shorter than the 30 s for which a broker that has left
/// stays out of the members.
const SILENCE_MS: &str = "25000";

/// A broker's identity and peers in the mesh.
pub struct MeshNode<'s> {
    /// Its id.
    pub id: &'s str,
    /// The port on which it accepts peers.
    pub port: u16,
    /// The mesh ports of the peers that it connects to.
    pub peers: &'s [u16],
}

/// The settings for a node of the mesh. Tests in which a node has to be taken for dead shorten the time limits.
pub fn node_settings(node: &MeshNode<'_>) -> [(&'static str, String); 6] {
    let peers: Vec<_> = node.peers.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    [
        ("QUEEN_SERVER_ID", node.id.to_owned()),
        ("QUEEN_MESH_PORT", node.port.to_string()),
        ("QUEEN_MESH_PEERS", peers.join(",")),
        ("QUEEN_MESH_BIND_ADDR", "127.0.0.1".to_owned()),
        ("QUEEN_EPHEMERAL_MEMBER_TTL_MS", SILENCE_MS.to_owned()),
        ("QUEEN_SYNC_DEAD_THRESHOLD_MS", SILENCE_MS.to_owned()),
    ]
}

/// Starts a broker as a node of the mesh, with additional settings.
pub fn start(node: &MeshNode<'_>, settings: &[(&str, &str)]) -> Broker {
    let own = node_settings(node);
    let own = own.iter().map(|(name, value)| (*name, &**value));
    Broker::start(&own.chain(settings.iter().copied()).collect::<Vec<_>>())
}

/// Brokers `queen-1`, `queen-2` and so on, all peers of each other.
pub struct Cluster {
    /// The brokers in the order of their ids.
    pub brokers: Vec<Broker>,
    mesh_ports: Vec<u16>,
}

impl Cluster {
    /// Starts `count` brokers with a shared secret and these settings, and waits until all see each other.
    pub fn start(count: usize, settings: &[(&str, &str)]) -> Self {
        let cluster = Self::start_without_waiting(count, &[&[("QUEEN_SYNC_SECRET", SECRET)], settings].concat());
        let ids: Vec<_> = (1..=count).map(|number| format!("queen-{number}")).collect();
        for broker in &cluster.brokers {
            eventually("all members", || (members(broker) == ids).then_some(()));
            wait_for_stats(broker, "peers", |stats| {
                let peers = stats["peers"].as_array().expect("peers");
                peers.iter().all(|peer| peer["connected"] == true) && stats["servers_alive"] == count - 1
            });
        }
        cluster
    }

    /// Starts `count` brokers with these settings and does not wait until they see each other.
    pub fn start_without_waiting(count: usize, settings: &[(&str, &str)]) -> Self {
        let ports: Vec<_> = (0..count).map(|_| free_port()).collect();
        let start = |index: usize| {
            let id = format!("queen-{}", index + 1);
            let peers: Vec<_> = ports.iter().copied().filter(|&port| port != ports[index]).collect();
            self::start(&MeshNode { id: &id, port: ports[index], peers: &peers }, settings)
        };
        Self { brokers: (0..count).map(start).collect(), mesh_ports: ports }
    }

    /// Kills the last broker. While the result holds its mesh port, the others do not know that it is dead, and it stays a member.
    #[must_use]
    pub fn kill_last_unnoticed(&mut self) -> TcpListener {
        let (last, others) = self.brokers.split_last_mut().expect("a broker");
        others.iter().for_each(|broker| broker.signal(Signal::STOP));
        last.kill9();
        let port = ("127.0.0.1", self.mesh_ports[others.len()]);
        let held = eventually("its mesh port", || TcpListener::bind(port).ok());
        others.iter().for_each(|broker| broker.signal(Signal::CONT));
        held
    }
}

/// Three nodes whose shards can all reach each other.
pub fn three_nodes(settings: &[(&str, &str)]) -> Cluster {
    let cluster = Cluster::start(3, settings);
    wait_for_links(&cluster.brokers);
    cluster
}

/// Waits until every shard of every node can reach all other nodes.
pub fn wait_for_links(brokers: &[Broker]) {
    for broker in brokers {
        for _ in 0..8 {
            let mut client = broker.connect();
            for room in ROOMS {
                let push = || {
                    let body = json!({ "queue": "warm-up", "partition": room, "messages": [{ "payload": 1 }] });
                    client.post("/api/v1/ephemeral/push", body.to_string()).status == 201
                };
                let mut push = push;
                eventually("links", || push().then_some(()));
            }
        }
    }
}

/// The mesh statistics of a broker.
pub fn stats(broker: &Broker) -> Value {
    broker.connect().get("/internal/api/shared-state/stats").json()
}

/// Waits until the statistics of a broker satisfy `condition`, and returns them.
pub fn wait_for_stats(broker: &Broker, what: &str, mut condition: impl FnMut(&Value) -> bool) -> Value {
    eventually(what, || Some(stats(broker)).filter(|stats| condition(stats)))
}

/// The ids of the members that a broker sees, once all its shards agree.
pub fn members(broker: &Broker) -> Vec<String> {
    let status = eventually("all shards to agree", || {
        let status = broker.connect().get("/status").json();
        let version = &status["mesh"]["membersVersion"];
        let mut shards = status["shards"].as_array().expect("shards").iter().filter(|shard| shard["role"] == "data");
        shards.all(|shard| shard["membersVersion"] == *version).then_some(status)
    });
    let members = status["mesh"]["members"].as_array().expect("members");
    members.iter().map(|member| member["id"].as_str().expect("an id").to_owned()).collect()
}

/// The URL of an empty database.
pub fn database() -> String {
    Database::new().url
}

/// The requests for durable queues that these tests need.
pub trait Durable {
    fn durable_push(&mut self, queue: &str, payload: Value) -> Response;
    fn send_durable_pop(&mut self, queue: &str, query: &str);
    /// Reads the response to a pop and returns its payloads. Empty for 204.
    fn durable_popped(&mut self) -> Vec<Value>;
}

impl Durable for Connection {
    fn durable_push(&mut self, queue: &str, payload: Value) -> Response {
        let body = json!({ "items": [{ "queue": queue, "payload": payload }] });
        self.post("/api/v1/push", body.to_string())
    }

    fn send_durable_pop(&mut self, queue: &str, query: &str) {
        self.send(crate::common::request("GET", &format!("/api/v1/pop/queue/{queue}?{query}"), &[], b""));
    }

    fn durable_popped(&mut self) -> Vec<Value> {
        let answer = self.response();
        match answer.status {
            204 => Vec::new(),
            200 => {
                let body = answer.json();
                body["messages"].as_array().expect("messages").iter().map(|message| message["data"].clone()).collect()
            }
            _ => panic!("{answer:?}"),
        }
    }
}

//! Clusters of brokers, and a PostgreSQL database for them.

pub use queen_testing::free_port;
use serde_json::Value;

use super::{SECRET, members, wait_for_stats};
use crate::common::{Broker, Connection, Database, Response};

/// A broker's identity and peers in the mesh.
pub struct MeshNode<'s> {
    /// Its id.
    pub id: &'s str,
    /// The port on which it accepts peers.
    pub port: u16,
    /// The mesh ports of the peers that it connects to.
    pub peers: &'s [u16],
}

/// The settings for a node of the mesh.
pub fn node_settings(node: &MeshNode<'_>) -> [(&'static str, String); 4] {
    let peers: Vec<_> = node.peers.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    [
        ("QUEEN_SERVER_ID", node.id.to_owned()),
        ("QUEEN_MESH_PORT", node.port.to_string()),
        ("QUEEN_MESH_PEERS", peers.join(",")),
        ("QUEEN_MESH_BIND_ADDR", "127.0.0.1".to_owned()),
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
}

impl Cluster {
    /// Starts `count` brokers with a shared secret and these settings, and waits until all see each other.
    pub fn start(count: usize, settings: &[(&str, &str)]) -> Self {
        let cluster = Self::start_without_waiting(count, &[&[("QUEEN_SYNC_SECRET", SECRET)], settings].concat());
        let ids: Vec<_> = (1..=count).map(|number| format!("queen-{number}")).collect();
        for broker in &cluster.brokers {
            crate::mesh::eventually("all members", || (members(broker) == ids).then_some(()));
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
        Self { brokers: (0..count).map(start).collect() }
    }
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
        let body = serde_json::json!({ "items": [{ "queue": queue, "payload": payload }] });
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

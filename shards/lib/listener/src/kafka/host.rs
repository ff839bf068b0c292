//! What the Kafka listener needs of the shard that it runs on, apart from storage: a clock, memory budgets, and a way
//! to the other shards.

use std::{cell::RefCell, io, rc::Rc, time::Instant};

use queen_fabric::ShardId;
use queen_ids::TenantId;

use super::{GroupAsk, GroupResult, KafkaShared, Storage};
use crate::{
    net::{budget::UnsentBudget, requests::RequestBudget, tenant::ConnectionTenant, timeouts::Timeouts},
    slow::SlowRequests,
};

/// Milliseconds on the [host's clock](Host::now_ms).
pub type Millis = u64;

/// An executor that serves Kafka's clients. A node has one or more, its shards.
#[expect(async_fn_in_trait, reason = "its futures stay on the thread that makes them")]
pub trait Host: 'static {
    /// Where topics, records and offsets are.
    type Storage: Storage;

    /// This shard's way to storage.
    fn storage(&self) -> &Self::Storage;

    /// This shard's number, from 0.
    fn id(&self) -> ShardId;

    /// The number of shards.
    fn shards(&self) -> usize;

    /// What the listeners of all shards share.
    fn shared(&self) -> &KafkaShared;

    /// Has another shard serve a request with [`Kafka::ask_here`](super::Kafka::ask_here). Dropping the future ends the
    /// request there.
    async fn ask_shard(&self, shard: ShardId, ask: GroupAsk) -> GroupResult;

    /// Milliseconds since a moment that is the same for all shards.
    fn now_ms(&self) -> Millis;

    /// The instant at which [`now_ms`](Self::now_ms) reads `at_ms`.
    fn instant(&self, at_ms: Millis) -> Instant;

    /// The deadlines of connections. The host wakes those that are due, and all when the node begins to stop.
    fn timeouts(&self) -> &Timeouts;

    /// Whether the node has begun to stop.
    fn is_stopping(&self) -> bool;

    /// Whether it has been told to. It may serve on for a while, until its clients have moved.
    fn will_stop(&self) -> bool {
        self.is_stopping()
    }

    /// Whether the node may serve no client now. The host wakes all [timeouts](Self::timeouts) when that begins.
    fn refuses_clients(&self) -> bool {
        false
    }

    /// The number by which the mesh knows this start of the node, if there can be a mesh.
    fn epoch(&self) -> Option<u64> {
        None
    }

    /// Those of the other nodes that the mesh hears.
    fn peer_epochs(&self) -> Vec<u64> {
        Vec::new()
    }

    /// Those of the nodes that it has found dead.
    fn dead_epochs(&self) -> Vec<u64> {
        Vec::new()
    }

    /// Returns when those may have changed. Only one task of a shard waits for that.
    async fn until_peers_change(&self) {
        std::future::pending().await
    }

    /// Whether this node has lost its storage, and another node still has it.
    async fn is_cut_off(&self) -> bool {
        false
    }

    /// Whether a tenant shares the node with others, and so only gets a part of its limits.
    fn is_one_of_many(&self, tenant: TenantId) -> bool;

    /// Whether a new connection leaves enough file descriptors to the host.
    fn can_spare(&self, _stream: &queen_runtime::TcpStream) -> bool {
        true
    }

    /// Makes a connection count for its tenant. Returns false if that has as many as it may have.
    fn admits(&self, _connection: &ConnectionTenant, _tenant: TenantId) -> bool {
        true
    }

    /// The shard's part of the budget for requests.
    fn requests(&self) -> &Rc<RequestBudget>;

    /// The node's budget for responses that clients have not read.
    fn unsent(&self) -> &UnsentBudget;

    /// The buffer into which all connections of the shard read.
    fn scratch(&self) -> &RefCell<Box<[u8]>>;

    /// The shard's list of slow requests, if it keeps one.
    fn slow_requests(&self) -> Option<&SlowRequests> {
        None
    }

    /// Reports a failure to accept a connection.
    fn accept_failed(&self, error: &io::Error);
}

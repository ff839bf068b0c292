//! A data shard: the engine of its ephemeral queues, its lanes to the other shards and roles, its counters and its part
//! of the node's budgets.
//!
//! Its operations have typed results, not HTTP responses. This layer knows nothing of other nodes or of HTTP:
//! [`Peers`](crate::peers::Peers) and [`Edge`](crate::http::Edge) are built on it. [`run`](mod@crate::run) starts its
//! tasks.

pub(crate) mod broken_links;
pub(crate) mod call_meters;
pub(crate) mod calls;
pub(crate) mod changes;
pub(crate) mod child;
pub(crate) mod claim;
pub(crate) mod clock;
pub(crate) mod config;
pub(crate) mod engine;
pub(crate) mod error;
pub(crate) mod features;
pub(crate) mod gate;
pub(crate) mod grants;
pub(crate) mod health;
pub(crate) mod held_pushes;
pub(crate) mod hours;
pub(crate) mod kafka;
pub(crate) mod key_counters;
pub(crate) mod listing;
pub(crate) mod live;
pub(crate) mod mesh;
pub(crate) mod metrics;
pub(crate) mod node;
pub(crate) mod outlet;
pub(crate) mod owners;
pub(crate) mod pending;
pub(crate) mod plain_topics;
pub(crate) mod protocol;
pub(crate) mod quotas;
pub(crate) mod rate;
pub(crate) mod refusal_log;
pub(crate) mod reply;
mod sharded;
pub(crate) mod store;
pub(crate) mod store_health;
pub(crate) mod sums;
mod tenant_counts;
pub(crate) mod timers;
pub(crate) mod users;
pub(crate) mod waiters;
mod worker_hints;

use std::{
    cell::RefCell,
    os::fd::{AsFd, AsRawFd},
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use queen_auth::Users;
use queen_contracts::{
    mesh::MeshProtocol,
    store::{Declaration, StoreProtocol},
};
use queen_ephemeral::{Engine, EngineConfig, Millis};
use queen_fabric::{
    ShardId,
    port::{Port, PortInit},
};
use queen_listener::{
    net::{
        budget::{BudgetShare, ResourceCounter},
        requests::RequestBudget,
        timeouts::Timeouts,
    },
    slow::SlowRequests,
};

use crate::shard::{
    changes::Changes, clock::Clock, grants::Grants, mesh::MeshLane, metrics::Metrics, node::Node, outlet::ResponseSink,
    protocol::DataProtocol, store::StoreLane,
};

/// Size of the buffer into which all connections of the shard read: the maximum number of bytes that one system call
/// reads.
const SCRATCH_BYTES: usize = 64 * 1024;

/// The maximum number of bytes of the node's memory budget for messages that a shard draws at a time.
const MEMORY_CHUNK_MAX_BYTES: u64 = 4 * 1024 * 1024;

/// The maximum number of queues, waiting pops or connections that a shard draws from the node's budgets at a time.
const COUNT_CHUNK_MAX: u64 = 256;

/// Everything that a data shard needs to start. It is sent to the shard's executor.
pub struct ShardInit {
    /// What the shards of the node share.
    pub node: Arc<Node>,
    /// Limits and defaults of ephemeral queues.
    pub engine: EngineConfig,
    /// Lanes to the other data shards.
    pub peers: PortInit<DataProtocol>,
    /// The lane to the store.
    pub store: PortInit<StoreProtocol>,
    /// The lane to the mesh.
    pub mesh: PortInit<MeshProtocol>,
    /// The stored declarations of this shard's queues. `None` if the store could not be read yet: the shard then asks
    /// for them, and its queues use the defaults until they arrive.
    pub declared: Option<Vec<Declaration>>,
    /// How users and rules are kept.
    pub keeper: users::KeeperConfig,
    /// The node's Unix socket, for one of the shards.
    pub unix_socket: Option<std::os::unix::net::UnixListener>,
}

/// A running data shard. Its tasks share it through an `Rc`. They borrow its cells during synchronous calls only, never
/// across an `.await`.
pub(crate) struct Shard {
    pub(crate) node: Arc<Node>,
    pub(crate) clock: Clock,
    pub(crate) engine: RefCell<Engine>,
    pub(crate) outlet: ResponseSink,
    pub(crate) lanes: Port<DataProtocol>,
    pub(crate) changes: Changes,
    sharded: sharded::Sharded,
    pub(crate) held_pushes: held_pushes::HeldPushes,
    pub(crate) store: StoreLane,
    pub(crate) mesh: MeshLane,
    pub(crate) grants: Grants,
    /// Present with `QUEEN_USERS`.
    pub(crate) users: Option<Rc<Users>>,
    user_edits: users::EditQueue,
    pub(crate) metrics: Metrics,
    pub(crate) live: live::Live,
    pub(crate) slow: SlowRequests,
    pub(crate) memory: BudgetShare,
    pub(crate) adopted_memory: BudgetShare,
    pub(crate) queues: BudgetShare,
    pub(crate) parked: ResourceCounter,
    pub(crate) connections: ResourceCounter,
    pub(crate) requests: Rc<RequestBudget>,
    pub(crate) timers: timers::Timers,
    pub(crate) timeouts: Timeouts,
    /// The buffer into which all connections read. A connection that waits holds none of it.
    pub(crate) scratch: RefCell<Box<[u8]>>,
}

impl Shard {
    /// Whether a new connection leaves file descriptors for the store, and for the probes of a full broker.
    pub(crate) fn can_spare(&self, stream: &queen_runtime::TcpStream) -> bool {
        stream.as_fd().as_raw_fd() as u64 <= self.node.config.descriptor_max
    }

    pub(crate) fn new(init: ShardInit, routes: usize) -> (Rc<Self>, Option<Vec<Declaration>>) {
        let node = init.node;
        let config = &node.config;
        let lanes = init.peers.open().waking_by(queen_runtime::wake_within_budget);
        let shards = lanes.shards();
        let shard = Self {
            clock: Clock::starting_at(node.boot),
            engine: RefCell::new(Engine::new(init.engine)),
            outlet: ResponseSink::new(&node, lanes.clone()),
            store: StoreLane::new(init.store.open().waking_by(queen_runtime::wake_within_budget)),
            mesh: MeshLane::new(init.mesh.open()),
            grants: Grants::default(),
            users: node.auth.as_ref().and_then(|auth| auth.users.clone()).map(Users::new),
            user_edits: users::EditQueue::default(),
            metrics: Metrics::new(routes),
            live: live::Live::default(),
            slow: SlowRequests::new(lanes.id(), Duration::from_micros(config.slow_threshold_us)),
            memory: BudgetShare::new(config.ephemeral_max_bytes, shards, MEMORY_CHUNK_MAX_BYTES),
            adopted_memory: BudgetShare::new(config.ephemeral_max_bytes, shards, 1),
            queues: BudgetShare::new(config.ephemeral_max_queues, shards, COUNT_CHUNK_MAX),
            parked: ResourceCounter::new(config.ephemeral_max_parked, shards, COUNT_CHUNK_MAX),
            connections: ResourceCounter::new(config.max_connections, shards, COUNT_CHUNK_MAX),
            requests: RequestBudget::new(&node.buffered, shards),
            timers: timers::Timers::new(),
            timeouts: Timeouts::default(),
            scratch: RefCell::new(vec![0; SCRATCH_BYTES].into_boxed_slice()),
            lanes,
            changes: Changes::default(),
            sharded: sharded::Sharded::default(),
            held_pushes: held_pushes::HeldPushes::default(),
            node,
        };
        shard.engine.borrow_mut().gather_calls();
        shard.engine.borrow_mut().set_meter_limit(shard.node.config.metrics_names_max);
        (Rc::new(shard), init.declared)
    }

    /// This shard's number, which is also its index among the node's data shards.
    pub(crate) fn id(&self) -> ShardId {
        self.lanes.id()
    }

    /// Counts a failure to accept a connection.
    pub(crate) fn accept_failed(&self, error: &std::io::Error) {
        if self.metrics.accept_failed() {
            tracing::warn!(shard = self.id(), %error, "cannot accept connections; trying again");
        }
    }

    pub(crate) fn now_ms(&self) -> Millis {
        self.clock.now_ms()
    }

    /// Changes whenever a user or a rule does.
    pub(crate) fn users_generation(&self) -> u64 {
        self.users.as_ref().map_or(0, |users| users.generation())
    }

    /// The time on the engine's clock, which stands still while ephemeral queues are disabled.
    pub(crate) fn engine_now_ms(&self) -> Millis {
        self.clock.engine_millis(Instant::now())
    }
}

//! The data shards, one on each data core. They serve clients over HTTP and own the ephemeral queues.
//!
//! A data shard owns the connections that the kernel assigns to it, and a part of the ephemeral queues, chosen by the
//! hash of tenant and queue. It serves a request for a queue of its own by a synchronous call on its engine. A request
//! for another shard's queue crosses a lane to that shard, and the result returns the same way. Nothing here blocks or
//! takes a lock, and no `RefCell` borrow lives across an `.await`.
//!
//! # Layers
//!
//! A module uses its own layer and those below it, which `tests/layers.rs` checks. From the highest to the lowest:
//!
//! - `run` starts and stops a shard, and `pump` serves the requests of other shards.
//! - `http` has the connections, the routes and their handlers.
//! - `rembus` has the links of Rembus components, which begin as HTTP connections.
//! - `peers` knows the other nodes of a cluster: it forwards requests to them and hands partitions over.
//! - `shard` has what a shard owns. Its operations have typed results, not HTTP responses.
//! - `facade`, beside it, runs the Kafka listener in a process of its own, with a Queen's HTTP routes as its storage. It
//!   uses nothing of `shard`.
//! - `kafka` has the connections of Kafka's clients, and the handlers of their requests. It knows neither the shard nor
//!   the store role: `shard::kafka` and `facade` implement the two traits through which it reaches them.
//! - `net` has what a connection of any protocol needs, `slow` keeps the slowest requests, and `audit` names the audit
//!   log.
//!
//! # The path of a request
//!
//! 1. `http::listener` accepts the connection. `http::connection` reads its requests and writes the responses.
//! 2. `http::dispatch` finds the route in `http::routes`, has `http::admission` check the caller, and calls the
//!    handler.
//!
//! What the handler does depends on the kind of queue:
//!
//! - `http::ephemeral` looks up the owner of the partition. If that is this shard, it calls `shard::engine`. Otherwise
//!   `peers::placement` forwards the request: over a lane to another shard, where `pump` calls `shard::engine`, or over
//!   a link to another node. The owner's shard encodes the messages of a pop, in `shard::outlet`.
//! - `http::durable` asks the store role through `shard::store`, and renders the answer.

mod audit;
mod facade;
mod http;
mod kafka;
mod net;
mod peers;
mod pump;
mod rembus;
mod run;
mod shard;
mod slow;

pub use audit::AUDIT_TARGET;
pub use facade::{Facade, FacadeConfig, FacadeInit, QueenConfig, QueenConfigError, StagingLimits, run_facade};
pub use http::{
    ignored::most_similar,
    reference::{errors_markdown, route_pages},
    routes::{RouteLine, route_lines},
};
pub use kafka::KafkaConfig;
pub use net::tls::{Tls, TlsError, TlsPort};
pub use queen_rembus::router::Policy as CallPolicy;
pub use run::run;
pub use shard::{
    ShardInit,
    child::{ChildPhase, ChildReport, ChildStatus},
    config::{DataConfig, PinDigest, RembusConfig},
    error::{ApiError, Code},
    node::{AccessConfig, Auth, Cluster, Node, RoleLine},
    protocol::DataProtocol,
};

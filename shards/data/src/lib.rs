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
//!
//! Below them all lies [`queen_listener`], with sockets, budgets and Kafka's listener. `shard::kafka` implements the two
//! traits through which that reaches the shard and the store role.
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

mod http;
mod peers;
mod pump;
mod rembus;
mod run;
mod shard;

pub use http::{
    ignored::most_similar,
    reference::{errors_markdown, route_pages},
    routes::{RouteLine, route_lines},
};
pub use queen_rembus::router::Policy as CallPolicy;
pub use run::run;
pub use shard::{
    ShardInit,
    child::{ChildPhase, ChildReport, ChildStatus},
    config::{DataConfig, PinDigest, RembusConfig},
    error::{ApiError, Code},
    node::{AccessConfig, Auth, Cluster, Node, RoleLine},
    protocol::DataProtocol,
    users::{KeeperConfig, UsersError, UsersMarker},
};

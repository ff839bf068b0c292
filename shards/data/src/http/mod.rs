//! The HTTP interface of a data shard: connections, routes and the handlers behind them.
//!
//! [`listener`] accepts connections, and [`connection`] reads their requests. [`dispatch`] finds the route of each
//! request ([`routes`]), has the caller checked ([`admission`]), and calls the handler: in [`ephemeral`], [`durable`],
//! [`access`], [`system`], [`switches`], [`features`], [`observe`] or [`page`]. Handlers and connections meet in [`call`].

mod access;
pub(crate) mod admission;
pub(crate) mod answers;
pub(crate) mod audit;
mod auth_check;
pub(crate) mod browsers;
pub(crate) mod call;
mod checklist;
mod client;
pub(crate) mod connection;
pub(crate) mod dispatch;
pub(crate) mod durable;
pub(crate) mod ephemeral;
mod exchange;
pub(crate) mod features;
pub(crate) mod fields;
pub(crate) mod guard;
mod handler;
pub(crate) mod ignored;
pub(crate) mod last_calls;
mod links;
pub(crate) mod listener;
pub(crate) mod members;
pub(crate) mod observe;
mod overflow;
pub(crate) mod page;
pub(crate) mod preconditions;
pub(crate) mod reference;
pub(crate) mod reply;
pub(crate) mod routes;
mod serial;
mod strict_body;
pub(crate) mod switches;
pub(crate) mod system;

use std::{
    cell::{Cell, RefCell},
    ops::Deref,
    rc::Rc,
};

use queen_auth::{Authenticator, TOKEN_BYTES_MAX};
use queen_fabric::ShardId;
use queen_ids::TenantId;
use queen_wire::{body::Span, http::Limits};

use self::{
    call::{Buffers, ResponseBuffer},
    durable::SharedSums,
    serial::SerialWork,
};
use crate::{
    peers::Peers,
    rembus::Rembus,
    shard::kafka::{self, ShardKafka},
};

/// The largest head of an HTTP request: the longest token, and 16 KiB for the rest.
const HEAD_BYTES_MAX: usize = TOKEN_BYTES_MAX + 16 * 1024;

/// The maximum number of headers in an HTTP request.
const HEADERS_MAX: usize = 100;

/// The HTTP side of a shard: the state that only HTTP needs. It contains the [`Peers`], and dereferences to them.
pub(crate) struct Edge {
    peers: Rc<Peers>,
    pub(crate) rembus: Rc<Rembus>,
    pub(crate) kafka: Option<Rc<ShardKafka>>,
    limits: Limits,
    /// Verifies tokens. Present if requests need them.
    authenticator: RefCell<Option<Authenticator>>,
    /// The buffer in which responses are assembled before they are written together.
    out: RefCell<ResponseBuffer>,
    /// Buffers for small responses that wait for the end of a turn.
    buffers: Buffers,
    serial: SerialWork,
    queue_sums: SharedSums,
    overflow: overflow::Overflow,
    /// The payload spans of the push that is being parsed. Kept to reuse the memory.
    spans: Cell<Vec<Span>>,
    /// The tenant of the request that was handled last, if its caller was admitted.
    last_tenant: Cell<Option<TenantId>>,
    /// The shard that has served it, if it was for an ephemeral queue. Its connection takes this.
    last_owner: Cell<Option<ShardId>>,
    /// The number of [late connections](connection::LateConnection).
    late_connections: Cell<u64>,
    /// No more connections are accepted.
    is_port_closed: Cell<bool>,
    /// The shutdown grace period has expired. Connections close at once, whatever they are doing.
    is_grace_over: Cell<bool>,
    /// Whether the node stops, and waits for no more replies.
    are_calls_over: Cell<bool>,
}

impl Edge {
    pub(crate) fn new(peers: Rc<Peers>) -> Self {
        if let Some(users) = &peers.users {
            // Requests that wait check their rights again.
            let shard = Rc::downgrade(peers.shard());
            users.watch(move || shard.upgrade().iter().for_each(|shard| shard.timeouts.wake_all()));
        }
        Self {
            rembus: Rembus::new(Rc::clone(&peers)),
            kafka: kafka::on_shard(peers.shard()),
            limits: Limits {
                head_bytes_max: HEAD_BYTES_MAX,
                headers_max: HEADERS_MAX,
                body_bytes_max: peers.node.config.max_body_bytes,
            },
            authenticator: RefCell::new(peers.authenticator()),
            out: RefCell::default(),
            buffers: Buffers::default(),
            serial: SerialWork::default(),
            queue_sums: SharedSums::default(),
            overflow: Default::default(),
            spans: Cell::default(),
            last_tenant: Cell::new(None),
            last_owner: Cell::new(None),
            late_connections: Cell::new(0),
            is_port_closed: Cell::new(false),
            is_grace_over: Cell::new(false),
            are_calls_over: Cell::new(false),
            peers,
        }
    }

    /// The number of client connections, without the late ones.
    pub(crate) fn clients(&self) -> u64 {
        self.connections.used().saturating_sub(self.accepted_links() + self.late_connections.get())
    }

    /// The number of connections that are not peer links.
    pub(crate) fn open_connections(&self) -> u64 {
        self.clients() + self.late_connections.get()
    }

    /// Ends the shutdown grace period: closes all connections at once, whatever they are doing.
    pub(crate) fn end_grace(&self) {
        self.is_grace_over.set(true);
        self.timeouts.wake_all();
    }
}

impl Deref for Edge {
    type Target = Rc<Peers>;

    fn deref(&self) -> &Rc<Peers> {
        &self.peers
    }
}

//! What a connection remembers of its client from one request to the next.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    net::SocketAddr,
    pin::pin,
    rc::Rc,
    task::Poll,
};

use queen_auth::Roles;
use queen_ids::TenantId;
use queen_kafka::session::Sessions;

use super::{
    Host, Kafka,
    deliveries::Deliveries,
    handlers::{IdleFetch, ProducerState, SaslState},
    storage::Credential,
    throttle::Throttle,
};

/// The maximum number of partitions in the fetch sessions of a shard, and the memory of each.
const SESSION_PARTITIONS_MAX: usize = 1_000_000;
const SESSION_PARTITION_BYTES: usize = 64;

/// The client of a connection.
pub(super) struct Client<'k, H: Host> {
    pub(super) kafka: &'k Rc<Kafka<H>>,
    pub(super) address: SocketAddr,
    /// Whom it acts for. `None` until it has authenticated.
    pub(super) principal: Cell<Option<Principal>>,
    pub(super) sasl: RefCell<SaslState>,
    pub(super) producer: ProducerState,
    pub(super) idle_fetch: Cell<Option<IdleFetch>>,
    pub(super) deliveries: Deliveries,
    pub(super) throttle: Throttle,
    /// Whether its connection ends once the requests that have arrived are answered.
    pub(super) is_leaving: Cell<bool>,
    sessions: RefCell<Sessions>,
}

/// Whom a client acts for, and what it may do.
#[derive(Clone, Copy)]
pub(super) struct Principal {
    pub(super) tenant: TenantId,
    pub(super) roles: Roles,
}

impl<'k, H: Host> Client<'k, H> {
    pub(super) fn new(kafka: &'k Rc<Kafka<H>>, address: SocketAddr) -> Self {
        let anonymous = Principal { tenant: TenantId::DEFAULT, roles: Roles::from_names(["admin"]) };
        Self {
            kafka,
            address,
            principal: Cell::new(kafka.authenticator.is_none().then_some(anonymous)),
            sasl: RefCell::default(),
            producer: ProducerState::default(),
            idle_fetch: Cell::new(None),
            deliveries: Deliveries::new(),
            throttle: Throttle::default(),
            is_leaving: Cell::new(false),
            sessions: RefCell::default(),
        }
    }

    /// What storage is shown of it, when it acts for this tenant.
    pub(super) fn credential(&self, tenant: TenantId) -> Credential {
        Credential { tenant, token: self.sasl.borrow().token() }
    }

    /// Waits for something, unless the client leaves or the node stops first. The connection polls its request after
    /// either has happened.
    pub(super) async fn unless_leaving<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        poll_fn(|cx| match future.as_mut().poll(cx) {
            Poll::Pending if self.is_leaving.get() => Poll::Ready(None),
            polled => polled.map(Some),
        })
        .await
    }

    /// Changes the fetch sessions. `change` also gets the room that the shard has left for them.
    pub(super) fn with_sessions<T>(&self, change: impl FnOnce(&mut Sessions, usize) -> T) -> T {
        let (mut sessions, total) = (self.sessions.borrow_mut(), &self.kafka.session_partitions);
        let others = total.get() - sessions.size();
        let shard_bytes = SESSION_PARTITION_BYTES * self.kafka.host.shards();
        let partitions_max = self.kafka.config.within_limit(SESSION_PARTITIONS_MAX * shard_bytes) / shard_bytes;
        let result = change(&mut sessions, partitions_max - total.get());
        total.set(others + sessions.size());
        result
    }
}

impl<H: Host> Drop for Client<'_, H> {
    fn drop(&mut self) {
        self.with_sessions(|sessions, _| *sessions = Sessions::default());
    }
}

//! What a connection remembers of its client from one request to the next.

use std::{
    cell::{Cell, OnceCell, RefCell},
    future::poll_fn,
    net::SocketAddr,
    pin::pin,
    rc::Rc,
    sync::Arc,
    sync::atomic::Ordering::Relaxed,
    task::Poll,
    time::Duration,
};

use queen_auth::Roles;
use queen_ids::TenantId;
use queen_kafka::{
    KafkaError,
    cluster::{Address, KafkaNode},
    session::Sessions,
};
use queen_runtime as rt;

use super::{
    Authority, Host, Kafka, Listener,
    checklist::Checklist,
    deliveries::Deliveries,
    handlers::{IdleFetch, ProducerState, SaslState},
    hangs::Awareness,
    share_sessions::OpenedSessions,
    storage::{Credential, Storage},
    throttle::Throttle,
    unknown_topics::UnknownTopics,
};
use crate::{net::tenant::ConnectionTenant, slow::Cause};

/// What each shard adds to the broker's limit on partitions in fetch sessions, and the memory of each.
const SESSION_PARTITIONS_MAX: usize = 1_000_000;
const SESSION_PARTITION_BYTES: usize = 64;

/// The client of a connection.
pub(super) struct Client<'k, H: Host> {
    pub(super) kafka: &'k Rc<Kafka<H>>,
    pub(super) address: SocketAddr,
    /// The index of the listener by which it has come.
    listener: usize,
    /// Whom it acts for. `None` until it has authenticated.
    pub(super) principal: Cell<Option<Principal>>,
    authority: RefCell<Authority>,
    pub(super) counted: ConnectionTenant,
    /// What storage is shown of it, once it has a principal.
    credential: RefCell<Credential>,
    /// The name that it has dialled by TLS. Known from its first request on.
    server_name: OnceCell<Option<Box<str>>>,
    pub(super) sasl: RefCell<SaslState>,
    /// Why storage does not let it consume, as of its last request that needs this.
    pub(super) denial: RefCell<Option<KafkaError>>,
    pub(super) producer: ProducerState,
    pub(super) idle_fetch: Cell<Option<IdleFetch>>,
    pub(super) deliveries: Deliveries,
    pub(super) throttle: Throttle,
    /// Whether its connection ends once the requests that have arrived are answered.
    pub(super) is_leaving: Cell<bool>,
    pub(super) awareness: Awareness,
    /// What its running request waits for, and the first topic that this has found. Both are for the list of slow requests.
    pub(super) wait: Cell<Wait>,
    pub(super) topic: Cell<Option<Arc<str>>>,
    /// Those of its running request.
    pub(super) unknown_topics: UnknownTopics,
    pub(super) checklist: Checklist,
    pub(super) share_sessions: OpenedSessions,
    sessions: RefCell<Sessions>,
}

/// Why a request waits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    For(Cause),
    /// The client has asked to wait: for records, or for the other members of its group.
    Wished,
}

/// Whom a client acts for, and what it may do.
#[derive(Clone, Copy)]
pub(super) struct Principal {
    pub(super) tenant: TenantId,
    pub(super) roles: Roles,
}

impl<'k, H: Host> Client<'k, H> {
    pub(super) fn new(kafka: &'k Rc<Kafka<H>>, address: SocketAddr, listener: usize) -> Self {
        let is_open = kafka.config.listeners[listener].sasl.is_empty() && kafka.logins.is_none();
        let anonymous = Principal { tenant: TenantId::DEFAULT, roles: Roles::from_names(["admin"]) };
        Self {
            kafka,
            address,
            listener,
            principal: Cell::new(is_open.then_some(anonymous)),
            authority: RefCell::default(),
            counted: ConnectionTenant::default(),
            credential: RefCell::new(Credential::PROCESS),
            server_name: OnceCell::new(),
            denial: RefCell::default(),
            sasl: RefCell::default(),
            producer: ProducerState::default(),
            idle_fetch: Cell::new(None),
            deliveries: Deliveries::new(),
            throttle: Throttle::default(),
            is_leaving: Cell::new(false),
            awareness: Awareness::new(kafka.host.now_ms()),
            wait: Cell::new(Wait::For(Cause::Store)),
            topic: Cell::new(None),
            unknown_topics: UnknownTopics::default(),
            checklist: Checklist::default(),
            share_sessions: OpenedSessions::default(),
            sessions: RefCell::default(),
        }
    }

    /// Learns the name that it has dialled. Only the first call counts.
    pub(super) fn has_dialled(&self, server_name: Option<&str>) {
        self.server_name.get_or_init(|| {
            if let Some(principal) = self.principal.get() {
                let credential = self.kafka.storage().anonymous(server_name);
                let authority = self.kafka.storage().anonymous_authority(&credential);
                self.act_as(credential, principal.roles, authority);
            }
            server_name.map(Into::into)
        });
    }

    pub(super) fn server_name(&self) -> Option<&str> {
        self.server_name.get()?.as_deref()
    }

    pub(super) fn act_as(&self, credential: Credential, roles: Roles, authority: Authority) {
        self.authority.replace(authority);
        self.principal.set(Some(Principal { tenant: credential.tenant, roles }));
        rt::set_tenant(credential.tenant.turn_key());
        self.credential.replace(credential);
    }

    /// Who decides what it may do.
    pub(super) fn authority(&self) -> Authority {
        self.authority.borrow().clone()
    }

    /// The listener by which it has come.
    pub(super) fn listener(&self) -> &'k Listener {
        &self.kafka.config.listeners[self.listener]
    }

    /// The address at which it reaches a broker. `None` if none is known for the listener by which it has come.
    pub(super) fn address_of<'n>(&self, node: &'n KafkaNode) -> Option<&'n Address> {
        node.addresses().nth(self.listener)
    }

    /// Whether it has logged in, needs no login, or has shown a certificate.
    pub(super) fn is_trusted(&self) -> bool {
        self.principal.get().is_some() || self.sasl.borrow().certificate.is_some()
    }

    pub(super) fn credential(&self) -> Credential {
        self.credential.borrow().clone()
    }

    /// Waits for something other than storage.
    pub(super) async fn waiting<T>(&self, wait: Wait, future: impl Future<Output = T>) -> T {
        let before = self.wait.replace(wait);
        let output = future.await;
        self.wait.set(before);
        output
    }

    /// Holds a request back, because of a rate limit or for lack of memory.
    pub(super) async fn pause(&self, time: Duration) {
        // Boxed, because the future of every request would have room for a timer.
        Box::pin(self.waiting(Wait::For(Cause::Turn), rt::sleep(time))).await;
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

    /// Changes the fetch sessions. `change` also gets the room that the node has left for them.
    pub(super) fn with_sessions<T>(&self, change: impl FnOnce(&mut Sessions, usize) -> T) -> T {
        let (mut sessions, total) = (self.sessions.borrow_mut(), &self.kafka.shared().session_partitions);
        let wanted_bytes = SESSION_PARTITIONS_MAX * SESSION_PARTITION_BYTES * self.kafka.host.shards();
        let partitions_max = self.kafka.config.within_limit(wanted_bytes) / SESSION_PARTITION_BYTES;
        let before = sessions.size();
        let result = change(&mut sessions, partitions_max.saturating_sub(total.load(Relaxed)));
        if sessions.size() != before {
            total.fetch_add(sessions.size().wrapping_sub(before), Relaxed);
        }
        result
    }
}

impl<H: Host> Drop for Client<'_, H> {
    fn drop(&mut self) {
        self.with_sessions(|sessions, _| *sessions = Sessions::default());
    }
}

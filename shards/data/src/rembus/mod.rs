//! Rembus on the data shards.
//!
//! A link belongs to the shard that accepted its connection. The node's [router](hub) runs on the first shard. Other
//! shards send it the events of their links over a [lane](relay), and get its outputs back the same way, both in
//! batches and in order.

mod backpressure;
mod credentials;
mod fan_out;
pub(crate) mod handshake;
mod host;
mod hub;
mod link;
mod link_tenants;
mod losses;
mod memory;
mod persistence;
mod queues;
mod relay;
mod review;
mod translations;
mod upstream;

use std::{
    cell::{Cell, RefCell},
    fmt,
    future::poll_fn,
    rc::Rc,
    task::{Context, Poll},
    time::Duration,
};

use hashbrown::HashMap;
use queen_auth::Identity;
use queen_coop as coop;
use queen_fabric::port::Ticket;
use queen_ids::{QueueKey, TenantId};
use queen_listener::audit::AUDIT_TARGET;
use queen_rembus::{
    json,
    router::{LinkId, Output, Traffic, close_code},
};
use queen_runtime as rt;
use queen_wire::http::Request;

pub(crate) use self::{
    credentials::{grant_of, tenant_name},
    link::serve,
};
use self::{
    fan_out::{DIRECT_OUTPUTS_MAX, FanOut},
    hub::Hub,
    link::{Close, Outbox},
    relay::Relay,
    translations::Translations,
};
use crate::{
    peers::Peers,
    shard::{
        Shard,
        error::ApiError,
        metrics::{DropReason, RembusObservation},
        protocol::{Answer, LinkEvent, RelayBatch},
    },
};

/// How often every link is checked for a sign of life.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

const LIMITED_LOG_TARGET: &str = "queen_data::rembus::log_limit";

/// The low bits of a link's id, which count the links of a shard. The high bits are the shard's number.
const LINK_BITS: u32 = 48;

/// How long a stopping broker waits for the calls of other brokers and for logins, and how often it looks.
const CALLS_MS_MAX: u64 = 1000;
const LOGIN_MS_MAX: u64 = 1000;
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// How long a starting shard waits at most until links can be accepted.
const READY_TIMEOUT: Duration = Duration::from_secs(2);
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// An output of the router takes as much of the budget as this many bytes.
const OUTPUT_WORK_BYTES: usize = 200;

/// A larger message is translated between JSON and CBOR on the shard's helper thread.
const QUICK_TRANSLATION_BYTES: usize = 32 << 10;

/// A data shard's part in Rembus.
pub(crate) struct Rembus {
    shard: Rc<Peers>,
    links: RefCell<HashMap<LinkId, Rc<Outbox>>>,
    last_link: Cell<u64>,
    /// On the first shard only.
    hub: Option<Hub>,
    /// The events that wait to be sent to the router's shard. On that shard itself, only pushes do.
    events: Rc<Relay<LinkEvent>>,
    /// Frames that were dropped, by [`DropReason`].
    dropped: [Cell<u64>; DropReason::ALL.len()],
    translations: Translations,
    fan_out: Rc<FanOut>,
    /// Whether the router is done with the calls of other brokers, during a stop.
    is_drained: Cell<bool>,
}

impl Rembus {
    pub(crate) fn new(shard: Rc<Peers>) -> Rc<Self> {
        Rc::new(Self {
            hub: (shard.id() == 0).then(|| Hub::new(&shard)),
            links: RefCell::default(),
            last_link: Cell::new(0),
            events: Relay::new(&shard),
            dropped: Default::default(),
            translations: Translations::default(),
            fan_out: Rc::default(),
            is_drained: Cell::new(false),
            shard,
        })
    }

    /// Whether a request tries to open a WebSocket. The handshake may still be invalid.
    pub(crate) fn is_link(&self, request: &Request<'_>) -> bool {
        handshake::is_attempt(request) && !self.shard.node.is_stopping()
    }

    /// Starts the background tasks.
    pub(crate) fn start(self: &Rc<Self>) {
        rt::spawn_local(Rc::clone(&self.fan_out).run()).detach();
        if let Some(hub) = &self.hub {
            rt::spawn_local(Rc::clone(self).run_router()).detach();
            for (to, outputs) in (0..).zip(&hub.outputs).skip(1) {
                rt::spawn_local(Rc::clone(outputs).run(Rc::clone(&self.shard), to)).detach();
            }
        }
        rt::spawn_local(Rc::clone(&self.events).run(Rc::clone(&self.shard), 0)).detach();
        let rembus = Rc::clone(self);
        rt::spawn_local(async move {
            loop {
                rt::sleep(CHECK_INTERVAL).await;
                rembus.links.borrow().values().for_each(|outbox| outbox.check(&rembus.shard.node));
                if rembus.hub.is_some() && let left_out @ 1.. = rembus.shard.node.rembus_log.reset() {
tracing::warn!(target: LIMITED_LOG_TARGET, "rembus: {left_out} more warnings about links were not logged");
                }
            }
        })
        .detach();
    }

    /// Closes this shard's links at once, because the store has rules that this broker would ignore.
    pub(crate) fn close_links(&self) {
        self.links.borrow().values().for_each(|outbox| outbox.abort(Close::GOING_AWAY));
    }

    /// Waits until links can be accepted, for at most two seconds. Otherwise the first components would be refused.
    pub(crate) async fn until_ready(&self) {
        let ready = async {
            while !self.shard.node.is_rembus_ready() {
                rt::sleep(READY_CHECK_INTERVAL).await;
            }
        };
        let _in_time = rt::timeout(READY_TIMEOUT, ready).await;
    }

    /// Ready while the lanes to the router, or from it, have room. Links stop reading while they have none.
    fn poll_room(&self, cx: &mut Context<'_>) -> Poll<()> {
        match &self.hub {
            Some(hub) => hub.poll_room(cx),
            None => self.events.poll_room(cx),
        }
    }

    /// Call it between messages for the router. It lets other tasks run, and waits for room on the lanes.
    async fn pace(&self) {
        rt::yield_if_spent().await;
        poll_fn(|cx| self.poll_room(cx)).await;
    }

    /// Closes all links, once the calls of other brokers are answered. Call it once no new connections are accepted,
    /// because components reconnect at once.
    pub(crate) async fn end_links(self: &Rc<Self>) {
        let gives_up_ms = self.shard.now_ms() + CALLS_MS_MAX.min(self.shard.node.config.shutdown_grace_ms / 4);
        // The other shards wait for the router's word, unless its shard is stalled.
        while !self.drain(self.shard.now_ms() >= gives_up_ms) && self.shard.now_ms() < gives_up_ms + CALLS_MS_MAX {
            rt::sleep(STOP_CHECK_INTERVAL).await;
        }
        let until_ms = self.shard.now_ms() + LOGIN_MS_MAX;
        while !self.close_links_except_logins() && self.shard.now_ms() < until_ms {
            rt::sleep(STOP_CHECK_INTERVAL).await;
        }
        self.links.borrow().values().for_each(|outbox| outbox.close(Close::GOING_AWAY));
        if let Some(hub) = &self.hub {
            hub.queues.stop();
        }
    }

    /// Has the router refuse the calls of other brokers. Returns whether it is done with their open ones.
    fn drain(self: &Rc<Self>, gives_up: bool) -> bool {
        if let Some(hub) = &self.hub {
            hub.router.borrow_mut().drain(gives_up);
            self.apply_outputs();
        }
        self.is_drained.get()
    }

    /// Closes the links that are not logging in, and returns whether those are all. A component whose login fails never
    /// retries, so it gets its response first.
    fn close_links_except_logins(&self) -> bool {
        let links = self.links.borrow();
        links.values().filter(|outbox| !outbox.is_logging_in()).for_each(|outbox| outbox.close(Close::GOING_AWAY));
        !links.values().any(|outbox| outbox.is_logging_in())
    }

    /// Handles a batch from another shard, and then answers. That shard sends no other before, which keeps the order.
    pub(crate) fn take(self: &Rc<Self>, batch: RelayBatch, ticket: Ticket) {
        let rembus = Rc::clone(self);
        rt::spawn_local(async move {
            rt::name_task("rembus relay");
            rembus.apply_batch(batch).await;
            rembus.shard.lanes.answer(ticket, Answer::Taken);
        })
        .detach();
    }

    async fn apply_batch(self: &Rc<Self>, batch: RelayBatch) {
        match batch {
            RelayBatch::Events(events) => {
                for event in events {
                    self.report_sliced(event).await;
                    self.pace().await;
                }
            }
            RelayBatch::Outputs(outputs) => {
                let are_many = outputs.len() > DIRECT_OUTPUTS_MAX;
                for output in outputs {
                    coop::spend_bytes(OUTPUT_WORK_BYTES);
                    self.apply_to_local_link(output, are_many);
                    rt::yield_if_spent().await;
                }
            }
        }
    }

    fn is_subscribed(&self, tenant: TenantId, queue: &str) -> bool {
        let wanted = &self.shard.node.rembus_topics;
        !wanted.is_empty() && wanted.contains_key(&QueueKey { tenant, queue: queue.to_owned() })
    }

    /// Refuses a push to an ephemeral queue that could not be [published](Self::prepare_publication).
    pub(crate) fn check_room(&self, tenant: TenantId, queue: &str) -> Result<(), ApiError> {
        if self.events.is_full() && self.is_subscribed(tenant, queue) {
            return Err(ApiError::overloaded("The lane to the queue's Rembus subscribers is full"));
        }
        Ok(())
    }

    /// Translates a push to an ephemeral queue, if a topic of that name has subscribers. Returns the call that passes it to the
    /// router. In sliced work, this may [pause](coop::pausable).
    pub(crate) fn prepare_publication<'p>(
        &self,
        tenant: TenantId,
        queue: &str,
        payloads: impl Iterator<Item = &'p [u8]>,
    ) -> Option<Box<dyn FnOnce()>> {
        self.is_subscribed(tenant, queue).then(|| -> Box<dyn FnOnce()> {
            let node = &self.shard.node;
            let convert = |payload| {
                coop::pausable(|| {
                    memory::translated(node, |has_room| json::from_payload_within(payload, false, has_room))
                })
                .inspect_err(|error| self.value_lost("a pushed message was not delivered", queue, *error))
                .ok()
            };
            let args = payloads.filter_map(convert).collect();
            let (events, event) = (Rc::clone(&self.events), LinkEvent::Pushed { tenant, topic: queue.into(), args });
            Box::new(move || events.add(event))
        })
    }

    /// Logs a warning that a peer can cause at will, within a rate limit.
    fn warn(&self, what: fmt::Arguments<'_>) {
        if self.shard.node.rembus_log.admits() {
            tracing::warn!(target: LIMITED_LOG_TARGET, "rembus: {what}");
        }
    }

    pub(crate) fn observe(&self) -> RembusObservation {
        let load = self.hub.as_ref().map(|hub| hub.router.borrow().load()).unwrap_or_default();
        RembusObservation { load, dropped: self.dropped.each_ref().map(Cell::get) }
    }

    /// What this shard has handled, with the frames that it has dropped among the refusals.
    pub(crate) fn traffic(&self) -> Traffic {
        let mut traffic = self.hub.as_ref().map(|hub| hub.router.borrow().traffic().clone()).unwrap_or_default();
        traffic.refusals.extend(DropReason::ALL.map(|(reason, word)| (word, self.dropped[reason as usize].get())));
        traffic
    }

    fn add_link(&self) -> (LinkId, Rc<Outbox>) {
        self.last_link.set(self.last_link.get() + 1);
        let link = LinkId(u64::from(self.shard.id()) << LINK_BITS | self.last_link.get());
        let outbox = Rc::new(Outbox::default());
        self.links.borrow_mut().insert(link, Rc::clone(&outbox));
        (link, outbox)
    }

    /// Tells a link whose client quotas it has. Those do not depend on its address.
    fn set_principal(&self, outbox: &Outbox, identity: Identity, tenant: TenantId) {
        if let Some(users) = &self.shard.users {
            outbox.throttle.set_principal(users.principal(Rc::new(identity), tenant, None));
        }
    }

    fn remove_link(self: &Rc<Self>, link: LinkId, has_peer_drained: bool) {
        self.links.borrow_mut().remove(&link);
        self.report(LinkEvent::Closed(link, has_peer_drained));
    }

    /// Applies an output to a link of this shard. The link may have ended meanwhile.
    fn apply_to_local_link(self: &Rc<Self>, output: Output, is_one_of_many: bool) {
        let links = self.links.borrow();
        let outbox = |link| links.get(&link);
        match output {
            Output::Send { link, message, is_droppable } => {
                let Some(outbox) = outbox(link) else { return };
                // The subscribers of a publication share its buffer.
                let is_fan_out = is_one_of_many && !message.is_unique();
                if !outbox.send(&self.shard.node, message, is_droppable) {
                    self.count_drops(DropReason::SlowLink, 1);
                } else if is_fan_out {
                    self.fan_out.add(outbox);
                } else {
                    outbox.wake();
                }
                if outbox.begins_catching_up(&self.shard.node) {
                    rt::spawn_local(Rc::clone(self).let_catch_up(link, Rc::clone(outbox))).detach();
                }
            }
            Output::Pause { link, is_paused } => outbox(link).into_iter().for_each(|outbox| outbox.pause(is_paused)),
            // A revoked link does not get what still waits for it.
            Output::Close { link, code: code @ close_code::TOKEN_ENDED, reason } if self.shard.users.is_some() => {
                outbox(link).into_iter().for_each(|outbox| outbox.abort(Close::new(code, reason)))
            }
            Output::Principal { link, identity, tenant } => {
                if let Some(outbox) = outbox(link) {
                    self.set_principal(outbox, *identity, tenant);
                }
            }
            Output::Close { link, code, reason } => {
                outbox(link).into_iter().for_each(|outbox| outbox.close(Close::new(code, reason)))
            }
            Output::Proved(link) => outbox(link).into_iter().for_each(|outbox| outbox.needs_proof.set(false)),
            Output::Watch(link) => {
                if let Some(outbox) = outbox(link) {
                    rt::spawn_local(Rc::clone(self).watch_broker(link, Rc::clone(outbox))).detach();
                }
            }
            Output::Ping(link) => outbox(link).into_iter().for_each(|outbox| outbox.ping()),
            Output::Drained => {
                self.is_drained.set(true);
                self.close_links_except_logins();
            }
            _ => unreachable!("the router's shard does these"),
        }
    }
}

//! Rembus on the data shards.
//!
//! A link belongs to the shard to which the kernel gave its connection. The [`Router`] of the node lives on the first
//! shard. What arrives on a link of another shard crosses a [lane](relay) to it, and what the router sends comes back the
//! same way, both in batches and in order.

mod above;
mod credentials;
pub(crate) mod handshake;
mod keeper;
mod link;
mod log_limit;
mod losses;
mod memory;
mod queues;
mod relay;
mod texts;

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    fmt,
    rc::Rc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use queen_ids::{QueueKey, TenantId};
use queen_rembus::{
    frame::Frame,
    json,
    router::{Config, Grant, Host, LinkId, NO_MEMORY, Output, Router},
};
use queen_runtime::{self as rt, Notify};
use queen_wire::http::Request;

use self::{
    above::Above,
    credentials::Credentials,
    keeper::Keeper,
    link::{Close, Outbox},
    log_limit::LogLimit,
    queues::{Catalog, Queues},
    relay::Relay,
    texts::Texts,
};
pub(crate) use self::{
    credentials::{grant_of, tenant_name},
    link::serve,
};
use crate::{
    peers::Peers,
    shard::{
        AUDIT_TARGET, Shard,
        metrics::{DropReason, RembusObservation},
        protocol::{LinkEvent, RelayBatch},
    },
};

/// How often the router checks what is due. Its shortest time limit is half a second.
const TURN_INTERVAL: Duration = Duration::from_millis(50);

/// How often every link is checked for a sign of life.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How many bits of a link's number count the links of a shard. The others are the shard.
const LINK_BITS: u32 = 48;

/// How long a stopping broker waits for logins, and how often it looks.
const LOGIN_MS_MAX: u64 = 1000;
const LOGIN_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The limits of the router.
const NAMES_MAX: usize = 100_000;
const TOPICS_MAX: usize = 10_000;
const CALLS_MAX: usize = 10_000;
const UNACKED_MAX: usize = 10_000;

/// The memory of its tables, and of what it keeps until peers answer, follows the budgets down to these sizes.
const TABLES_BYTES_MIN: usize = 16 << 20;
const HELD_BYTES_MIN: usize = 4 << 20;

/// How long a starting shard waits at most until links can be accepted.
const READY_TIMEOUT: Duration = Duration::from_secs(2);
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The longest frame that is logged, in characters.
const LOGGED_CHARS_MAX: usize = 1000;

/// Of a frame with more bytes than these, only the size is logged.
const LOGGED_BYTES_MAX: usize = 64 << 10;

/// A data shard's part in Rembus.
pub(crate) struct Rembus {
    shard: Rc<Peers>,
    links: RefCell<HashMap<LinkId, Rc<Outbox>>>,
    last_link: Cell<u64>,
    /// On the first shard only.
    hub: Option<Hub>,
    /// What waits to cross the lane to the router.
    events: Rc<Relay<LinkEvent>>,
    /// Frames that were dropped, by [`DropReason`].
    dropped: [Cell<u64>; DropReason::ALL.len()],
    log_limit: LogLimit,
    texts: Texts,
}

/// What the router asks.
struct RouterHost {
    shard: Rc<Shard>,
    credentials: Credentials,
    catalog: Rc<Catalog>,
}

impl Host for RouterHost {
    fn is_queue(&self, tenant: &str, topic: &str) -> bool {
        self.catalog.may_be_queue(tenant, topic)
    }

    fn note_wanted(&self, tenant: &str, topic: &str) {
        self.catalog.note_wanted(tenant, topic);
    }

    fn grant(&self, pin: &str) -> Result<Grant, Box<str>> {
        self.credentials.grant(pin)
    }

    fn is_key(&self, key: &[u8]) -> bool {
        self.credentials.is_key(key)
    }

    fn has_signed(&self, key: &[u8], message: &[u8], signature: &[u8]) -> bool {
        self.credentials.has_signed(key, message, signature)
    }

    fn can_sign(&self) -> bool {
        self.credentials.can_sign()
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.credentials.sign(message)
    }

    fn charged(&self, bytes: usize, make: impl FnOnce() -> Vec<u8>) -> Option<Bytes> {
        memory::charged(&self.shard.node, bytes, make)
    }

    fn is_short_of_memory(&self) -> bool {
        memory::is_short(&self.shard.node)
    }
}

/// The router of the node, and what belongs to it.
struct Hub {
    router: RefCell<Router<RouterHost>>,
    queues: Queues,
    /// Set when the router has something to do later.
    has_timers: Notify,
    keeper: Keeper,
    /// The brokers above that have let this one in, or why not.
    joined: RefCell<HashMap<usize, Result<(), &'static str>>>,
    /// Whether all frames are logged.
    is_debugging: Cell<bool>,
    /// What waits to cross the lane to each shard.
    outputs: Vec<Rc<Relay<Output>>>,
}

impl Hub {
    fn new(shard: &Rc<Shard>) -> Self {
        let settings = &shard.node.config.rembus;
        let config = Config {
            name: settings.name.as_str().into(),
            version: shard.node.version,
            port: shard.node.config.listen.port(),
            policy: settings.policy,
            overwrites: settings.overwrites,
            needs_proof: settings.needs_proof,
            relays: settings.relays,
            above: settings.links.iter().map(|urls| urls[0].as_str().into()).collect(),
            admins: settings.admins.iter().map(|name| name.as_str().into()).collect(),
            names_max: NAMES_MAX,
            topics_max: TOPICS_MAX,
            tables_bytes_max: TABLES_BYTES_MIN.max(shard.node.config.max_buffered_bytes as usize),
            held_bytes_max: HELD_BYTES_MIN.max(shard.node.config.max_unsent_bytes as usize / 4),
            calls_max: CALLS_MAX,
            unacked_max: UNACKED_MAX,
            seed: shard.node.boot_epoch,
        };
        let queues = Queues::new(shard);
        let host = RouterHost {
            shard: Rc::clone(shard),
            credentials: Credentials::new(&shard.node),
            catalog: Rc::clone(&queues.catalog),
        };
        Self {
            router: RefCell::new(Router::new(config, host, shard.now_ms())),
            queues,
            has_timers: Notify::new(),
            keeper: Keeper::default(),
            joined: RefCell::default(),
            is_debugging: Cell::new(false),
            outputs: (0..shard.lanes.shards()).map(|_| Rc::default()).collect(),
        }
    }

    /// Logs a frame, if an administrator wants to see them. Pins are secrets.
    fn log(&self, direction: &str, link: LinkId, message: &[u8]) {
        if !self.is_debugging.get() {
            return;
        }
        let text = match Frame::read(message) {
            Ok(Frame::Register { name, .. }) => format!("a registration of {name}"),
            Ok(_) if message.len() > LOGGED_BYTES_MAX => format!("a frame of {} bytes", message.len()),
            _ => json::from_frame(message).unwrap_or_else(|_| format!("{} bytes that are no frame", message.len())),
        };
        let text: String = text.chars().take(LOGGED_CHARS_MAX).collect();
        tracing::info!("rembus: {direction} link {:x}: {text}", link.0);
    }
}

impl Rembus {
    pub(crate) fn new(shard: Rc<Peers>) -> Rc<Self> {
        Rc::new(Self {
            hub: (shard.id() == 0).then(|| Hub::new(&shard)),
            links: RefCell::default(),
            last_link: Cell::new(0),
            events: Rc::default(),
            dropped: Default::default(),
            log_limit: LogLimit::default(),
            texts: Texts::default(),
            shard,
        })
    }

    /// Whether a request asks for a link, rightly or not.
    pub(crate) fn is_link(&self, request: &Request<'_>) -> bool {
        handshake::is_attempt(request) && !self.shard.node.is_stopping()
    }

    /// Starts what runs beside the links.
    pub(crate) fn start(self: &Rc<Self>) {
        if let Some(hub) = &self.hub {
            rt::spawn_local(Rc::clone(self).run_router()).detach();
            for (to, outputs) in (0..).zip(&hub.outputs).skip(1) {
                rt::spawn_local(Rc::clone(outputs).run(Rc::clone(&self.shard), to)).detach();
            }
        } else {
            rt::spawn_local(Rc::clone(&self.events).run(Rc::clone(&self.shard), 0)).detach();
        }
        let rembus = Rc::clone(self);
        rt::spawn_local(async move {
            loop {
                rt::sleep(CHECK_INTERVAL).await;
                rembus.links.borrow().values().for_each(|outbox| outbox.check(&rembus.shard.node));
                rembus.log_limit.renew();
            }
        })
        .detach();
    }

    /// Waits until links can be accepted, or for two seconds. The first components would be sent away otherwise.
    pub(crate) async fn until_ready(&self) {
        let ready = async {
            while !self.shard.node.is_rembus_ready() {
                rt::sleep(READY_CHECK_INTERVAL).await;
            }
        };
        let _in_time = rt::timeout(READY_TIMEOUT, ready).await;
    }

    /// Restores what the router has to know, then has it do what is due, and stores what it wants to be kept.
    async fn run_router(self: Rc<Self>) {
        let hub = self.hub();
        for part in keeper::stored(&self.shard).await {
            if hub.router.borrow_mut().restore(&part).is_err() {
                tracing::error!("rembus: a stored key or private topic cannot be read, and is ignored");
            }
        }
        let store = keeper::store_id(&self.shard).await;
        hub.router.borrow_mut().set_store(&store);
        self.start_queues();
        self.shard.node.rembus_is_ready();
        for (number, urls) in self.shard.node.config.rembus.links.iter().enumerate() {
            let above = Above { number, urls: urls.clone() };
            rt::spawn_local(above.keep(Rc::clone(&self))).detach();
        }
        let rembus = Rc::clone(&self);
        rt::spawn_local(async move {
            loop {
                for (link, message) in rembus.hub().keeper.store(&rembus.shard).await {
                    rembus.do_anywhere(Output::Send { link, message, is_droppable: false });
                }
            }
        })
        .detach();
        loop {
            hub.has_timers.wait().await;
            while self.turn() {
                rt::sleep(TURN_INTERVAL).await;
            }
        }
    }

    fn hub(&self) -> &Hub {
        self.hub.as_ref().expect("only the router's shard calls this")
    }

    /// Has the router do what is due. Returns whether there will be more to do.
    fn turn(self: &Rc<Self>) -> bool {
        let (router, now_ms) = (&self.hub().router, self.shard.now_ms());
        let is_due = router.borrow().next_time_ms().is_some_and(|due_ms| due_ms <= now_ms);
        if is_due {
            router.borrow_mut().turn(now_ms);
            self.do_outputs();
        }
        router.borrow().next_time_ms().is_some()
    }

    /// Ready while the lane to the router has room. Otherwise links read no more.
    fn poll_room(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.hub.is_some() { Poll::Ready(()) } else { self.events.poll_room(cx, &self.shard.node) }
    }

    /// Closes all links. Their components dial again at once, so no new connection may be accepted any more. A component
    /// whose login fails gives up for good, so those that are logging in get their answer first.
    pub(crate) async fn end_links(&self) {
        let until_ms = self.shard.now_ms() + LOGIN_MS_MAX;
        loop {
            let mut is_done = true;
            for outbox in self.links.borrow().values() {
                if outbox.is_logging_in() && self.shard.now_ms() < until_ms {
                    is_done = false;
                } else {
                    outbox.close(Close::GOING_AWAY);
                }
            }
            if is_done {
                break;
            }
            rt::sleep(LOGIN_CHECK_INTERVAL).await;
        }
        if let Some(hub) = &self.hub {
            hub.queues.stop();
        }
    }

    /// Takes a batch from another shard.
    pub(crate) fn take(self: &Rc<Self>, batch: RelayBatch) {
        match batch {
            RelayBatch::Events(events) => events.into_iter().for_each(|event| self.report(event)),
            RelayBatch::Outputs(outputs) => outputs.into_iter().for_each(|output| self.do_here(output)),
        }
    }

    /// Tells the router what somebody pushes to an ephemeral queue, if it is a topic that is wanted.
    pub(crate) fn pushed<'p>(self: &Rc<Self>, tenant: TenantId, queue: &str, payloads: impl Iterator<Item = &'p [u8]>) {
        let wanted = &self.shard.node.rembus_topics;
        if !wanted.is_empty() && wanted.contains_key(&QueueKey { tenant, queue: queue.to_owned() }) {
            // Links wait for room on the lane to the router. A push cannot.
            if self.hub.is_none() && self.events.is_full() {
                return self.count_drops(DropReason::Lane, payloads.count() as u64);
            }
            let convert = |payload| {
                memory::translated(&self.shard.node, |has_room| json::from_payload_within(payload, false, has_room))
                    .inspect_err(|error| self.value_lost("a pushed message was not delivered", queue, *error))
                    .ok()
            };
            let args = payloads.filter_map(convert).collect();
            self.report(LinkEvent::Pushed { tenant, topic: queue.into(), args });
        }
    }

    fn count_drops(&self, reason: DropReason, frames: u64) {
        let count = &self.dropped[reason as usize];
        count.set(count.get() + frames);
    }

    /// Logs something that a peer can cause as often as it likes.
    fn warn(&self, what: fmt::Arguments<'_>) {
        self.log_limit.warn(what);
    }

    /// Reports a frame for which there was no memory.
    fn dropped_for_memory(&self) {
        self.count_drops(DropReason::Memory, 1);
        self.warn(format_args!("a frame was dropped: {NO_MEMORY}"));
    }

    pub(crate) fn observe(&self) -> RembusObservation {
        let load = self.hub.as_ref().map(|hub| hub.router.borrow().load()).unwrap_or_default();
        RembusObservation { load, dropped: self.dropped.each_ref().map(Cell::get) }
    }

    fn add_link(&self) -> (LinkId, Rc<Outbox>) {
        self.last_link.set(self.last_link.get() + 1);
        let link = LinkId(u64::from(self.shard.id()) << LINK_BITS | self.last_link.get());
        let outbox = Rc::new(Outbox::default());
        self.links.borrow_mut().insert(link, Rc::clone(&outbox));
        (link, outbox)
    }

    fn remove_link(self: &Rc<Self>, link: LinkId) {
        self.links.borrow_mut().remove(&link);
        self.report(LinkEvent::Closed(link));
    }

    /// Tells the router of a new link to a broker above, of which this is the number.
    fn dialled(self: &Rc<Self>, link: LinkId, number: usize) {
        self.hub().router.borrow_mut().dialled(link, number, self.shard.now_ms());
        self.do_outputs();
    }

    /// Tells the router what has happened on a link.
    fn report(self: &Rc<Self>, event: LinkEvent) {
        let Some(hub) = &self.hub else { return self.events.add(event) };
        let (router, now_ms) = (&hub.router, self.shard.now_ms());
        match event {
            LinkEvent::Accepted(link, grant) => router.borrow_mut().accepted(link, grant, now_ms),
            LinkEvent::Message(link, message) => {
                hub.log("from", link, &message);
                router.borrow_mut().receive(link, &message, now_ms);
            }
            LinkEvent::Answered(link) => router.borrow_mut().answered(link, now_ms),
            LinkEvent::Closed(link) => router.borrow_mut().closed(link, now_ms),
            LinkEvent::Pushed { tenant, topic, args } => {
                let tenant = tenant_name(tenant);
                let mut router = router.borrow_mut();
                args.iter().for_each(|args| router.pushed(&tenant, &topic, args, now_ms));
            }
        }
        self.do_outputs();
    }

    /// Does what the router wants to be done.
    fn do_outputs(self: &Rc<Self>) {
        let hub = self.hub();
        if hub.router.borrow().next_time_ms().is_some() {
            hub.has_timers.notify();
        }
        let outputs = hub.router.borrow_mut().take_output();
        for output in outputs {
            match output {
                Output::Keep { kept, link, response } => hub.keeper.keep(kept, link, response),
                Output::Store(submission) => {
                    if !hub.queues.submit(submission) {
                        self.count_drops(DropReason::Store, 1);
                    }
                }
                Output::Prepare { subscriptions, link, response } => {
                    let (rembus, count) = (Rc::clone(self), subscriptions.len());
                    rt::spawn_local(async move {
                        Rc::clone(&rembus).prepare(subscriptions, link, response).await;
                        rembus.hub().router.borrow_mut().all_prepared(link, count);
                    })
                    .detach();
                }
                Output::Unsubscribed { tenant, topic, name } => {
                    if let Some(tenant) = hub.queues.catalog.tenant(&tenant) {
                        let rembus = Rc::clone(self);
                        rt::spawn_local(async move { rembus.forget_place(&(tenant, topic), &name).await }).detach();
                    }
                }
                Output::Presence(name) => hub.queues.presence_changed(&name),
                Output::Delivered { name, id } => hub.queues.delivered(&name, id),
                Output::Joined { above, outcome } => self.log_join(above, outcome),
                Output::Dropped => self.dropped_for_memory(),
                Output::Warning(what) => self.warn(format_args!("{what}")),
                Output::Debug(is_on) => hub.is_debugging.set(is_on),
                Output::Audit { name, command, topic, is_allowed } => {
                    let name = name.as_deref().unwrap_or("an anonymous component");
                    let outcome = if is_allowed { "has used" } else { "was refused" };
                    tracing::info!(target: AUDIT_TARGET, "rembus: {name} {outcome} the command {command} on {topic}");
                }
                // The process is told by a signal, as by an operator.
                Output::Shutdown => {
                    tracing::info!("rembus: an administrator stops the broker");
                    let _sent = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TERM);
                }
                output => self.do_anywhere(output),
            }
        }
    }

    /// Logs whether a broker above has let this one in, unless that is as before.
    fn log_join(&self, above: usize, outcome: Result<(), &'static str>) {
        let urls = self.shard.node.config.rembus.links[above].join(",");
        let before = self.hub().joined.borrow_mut().insert(above, outcome);
        match outcome {
            _ if before == Some(outcome) => {}
            Ok(()) => tracing::info!("rembus: joined the broker above at {urls}"),
            Err(why) => tracing::warn!("rembus: cannot join the broker above at {urls}, trying again: {why}"),
        }
    }

    /// Notes that the link to a broker above has ended.
    fn left(&self, above: usize) {
        let joined = &self.hub().joined;
        let was_in = joined.borrow().get(&above) == Some(&Ok(()));
        if was_in {
            joined.borrow_mut().remove(&above);
            let urls = self.shard.node.config.rembus.links[above].join(",");
            tracing::warn!("rembus: lost the link to the broker above at {urls}, dialling again");
        }
    }

    /// Does something on a link of any shard.
    fn do_anywhere(&self, output: Output) {
        let hub = self.hub();
        let (Output::Send { link, .. } | Output::Close { link, .. } | Output::Ping(link) | Output::Proved(link)) =
            output
        else {
            unreachable!("the router's shard does the others")
        };
        if let Output::Send { message, .. } = &output {
            hub.log("to", link, message);
        }
        let shard = (link.0 >> LINK_BITS) as usize;
        if shard == usize::from(self.shard.id()) {
            return self.do_here(output);
        }
        let is_dropped = matches!(output, Output::Send { is_droppable: true, .. }) && hub.outputs[shard].is_full();
        if is_dropped {
            self.count_drops(DropReason::Lane, 1);
        } else {
            hub.outputs[shard].add(output);
        }
    }

    /// Does something on a link of this shard. The link may have ended meanwhile.
    fn do_here(&self, output: Output) {
        let links = self.links.borrow();
        let outbox = |link| links.get(&link);
        match output {
            Output::Send { link, message, is_droppable } => {
                if outbox(link).is_some_and(|outbox| !outbox.send(&self.shard.node, message, is_droppable)) {
                    self.count_drops(DropReason::SlowLink, 1);
                }
            }
            Output::Close { link, code, reason } => {
                outbox(link).into_iter().for_each(|outbox| outbox.close(Close::new(code, reason)))
            }
            Output::Proved(link) => outbox(link).into_iter().for_each(|outbox| outbox.needs_proof.set(false)),
            Output::Ping(link) => outbox(link).into_iter().for_each(|outbox| outbox.ping()),
            _ => unreachable!("the router's shard does these"),
        }
    }
}

//! The node's router, on the first shard: passes it the events of all links, runs its timers, and applies its outputs.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use queen_coop as coop;
use queen_rembus::{
    frame::{Flags, Frame, Publication},
    json,
    router::{Config, LinkId, Output, Router},
};
use queen_runtime::{self as rt, Notify};

use super::{
    AUDIT_TARGET, LINK_BITS, OUTPUT_WORK_BYTES, READY_CHECK_INTERVAL, Rembus, Shard,
    backpressure::{Backpressure, Bottleneck},
    credentials::{Credentials, tenant_name},
    fan_out::DIRECT_OUTPUTS_MAX,
    host::RouterHost,
    link_tenants::LinkTenants,
    memory,
    persistence::{self, Persister},
    queues::Queues,
    relay::Relay,
    upstream::Upstream,
};
use crate::shard::protocol::LinkEvent;

/// How often the router's timers are checked. Its shortest timeout is half a second.
const TIMER_INTERVAL: Duration = Duration::from_millis(50);

/// An event takes as much of the budget as this many bytes, besides its outputs.
const EVENT_WORK_BYTES: usize = 256;

/// The most outputs for which memory is kept.
const KEPT_OUTPUTS_MAX: usize = 1024;

/// The limits of the router.
const NAMES_MAX: usize = 100_000;
const TOPICS_MAX: usize = 10_000;
const CALLS_MAX: usize = 10_000;
const UNACKED_MAX: usize = 10_000;

/// The memory limits of its routing tables and of unanswered messages follow the node's budgets, but are at least
/// these.
const TABLES_BYTES_MIN: usize = 16 << 20;
const RESERVED_BYTES_MIN: usize = 4 << 20;

/// The longest frame that is logged, in characters.
const LOGGED_CHARS_MAX: usize = 1000;

/// A larger frame is logged by its size only.
const LOGGED_BYTES_MAX: usize = 64 << 10;

/// The router of the node, and what belongs to it.
pub(super) struct Hub {
    pub(super) router: RefCell<Router<RouterHost>>,
    pub(super) queues: Queues,
    pub(super) link_tenants: LinkTenants,
    /// Notified when the router has a timer.
    has_timers: Notify,
    pub(super) persister: Persister,
    /// The result of the latest login at each upstream broker.
    pub(super) joined: RefCell<HashMap<usize, Result<(), &'static str>>>,
    /// Whether all frames are logged.
    is_debugging: Cell<bool>,
    /// The outputs that wait to be sent to each shard.
    pub(super) outputs: Vec<Rc<Relay<Output>>>,
    /// Whether one of those may be without room.
    may_lack_room: Cell<bool>,
    /// Empty, and kept to reuse its memory.
    spare_outputs: Cell<Vec<Output>>,
    /// If the last event was a message: when the poll began that has reported it. No other task runs within a poll.
    message_poll: Cell<Option<Instant>>,
    pub(super) backpressure: Backpressure,
}

impl Hub {
    pub(super) fn new(shard: &Rc<Shard>) -> Self {
        let settings = &shard.node.config.rembus;
        let config = Config {
            name: settings.name.as_str().into(),
            version: shard.node.version,
            port: shard.node.config.listen.port(),
            policy: settings.policy,
            overwrites: settings.overwrites,
            needs_proof: settings.needs_proof,
            relays: settings.relays,
            upstreams: settings.links.iter().map(|urls| urls[0].as_str().into()).collect(),
            admins: settings.admins.iter().map(|name| name.as_str().into()).collect(),
            names_max: NAMES_MAX,
            topics_max: TOPICS_MAX,
            tables_bytes_max: TABLES_BYTES_MIN.max(shard.node.config.max_buffered_bytes as usize),
            reserved_bytes_max: RESERVED_BYTES_MIN.max(shard.node.config.max_unsent_bytes as usize / 4),
            calls_max: CALLS_MAX,
            unacked_max: UNACKED_MAX,
            seed: shard.node.boot_epoch,
        };
        let queues = Queues::new(shard);
        let host = RouterHost {
            shard: Rc::clone(shard),
            credentials: Credentials::new(shard),
            catalog: Rc::clone(&queues.catalog),
            backlogs: Rc::clone(&queues.backlogs),
        };
        let mut router = Router::new(config, host, shard.now_ms());
        if shard.node.cluster.is_some() {
            router.set_epoch(shard.node.boot_epoch);
        }
        if let Some(users) = &shard.users {
            router.set_users(Rc::clone(users), shard.node.config.tenancy_header);
        }
        Self {
            router: RefCell::new(router),
            queues,
            link_tenants: LinkTenants::default(),
            has_timers: Notify::default(),
            persister: Persister::default(),
            joined: RefCell::default(),
            is_debugging: Cell::new(false),
            outputs: (0..shard.lanes.shards()).map(|_| Relay::new(shard)).collect(),
            may_lack_room: Cell::new(false),
            spare_outputs: Cell::default(),
            message_poll: Cell::new(None),
            backpressure: Backpressure::default(),
        }
    }

    /// Ready while the lanes to all shards have room.
    pub(super) fn poll_room(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.may_lack_room.get() && self.outputs.iter().any(|relay| relay.poll_room(cx).is_pending()) {
            return Poll::Pending;
        }
        self.may_lack_room.set(false);
        Poll::Ready(())
    }

    /// Logs a frame, if an administrator wants to see them. Pins are secrets.
    #[inline]
    fn log(&self, direction: &str, link: LinkId, message: &[u8]) {
        if self.is_debugging.get() {
            Self::log_frame(direction, link, message);
        }
    }

    #[cold]
    fn log_frame(direction: &str, link: LinkId, message: &[u8]) {
        let text = match Frame::read(message) {
            Ok(Frame::Register { name, .. }) => format!("a registration of {name}"),
            Ok(_) if message.len() > LOGGED_BYTES_MAX => format!("a frame of {} bytes", message.len()),
            _ => json::from_frame(message).unwrap_or_else(|_| format!("{} bytes that are no frame", message.len())),
        };
        let text: String = text.chars().take(LOGGED_CHARS_MAX).collect();
        tracing::info!("rembus: {direction} link {:x}: {text}", link.0);
    }
}

/// What follows a component's name in the audit log.
pub(super) fn user_suffix(user: Option<&str>) -> String {
    user.map(|user| format!(" (User:{})", user.escape_debug())).unwrap_or_default()
}

impl Rembus {
    /// Restores the router's state, starts the tasks around it, and then runs its timers.
    pub(super) async fn run_router(self: Rc<Self>) {
        let hub = self.hub();
        for part in persistence::load(&self.shard).await {
            if hub.router.borrow_mut().restore(&part).is_err() {
                tracing::error!(
                    "rembus: a stored key or private topic cannot be read, or needs QUEEN_USERS, and is ignored"
                );
            }
        }
        let store = persistence::store_id(&self.shard).await;
        hub.router.borrow_mut().set_store(&store);
        if let Some(users) = &self.shard.users {
            // Until then every login would be refused, and a component does not recover from that.
            while !users.are_known() {
                rt::sleep(READY_CHECK_INTERVAL).await;
            }
            rt::spawn_local(Rc::clone(&self).review_changes(Rc::clone(users))).detach();
        }
        self.start_queues();
        self.shard.node.rembus_is_ready();
        for (number, urls) in self.shard.node.config.rembus.links.iter().enumerate() {
            let upstream = Upstream { number, urls: urls.clone() };
            rt::spawn_local(upstream.run(Rc::clone(&self))).detach();
        }
        let rembus = Rc::clone(&self);
        rt::spawn_local(async move {
            loop {
                for (link, message) in rembus.hub().persister.store(&rembus.shard).await {
                    rembus.apply_to_link(Output::Send { link, message, is_droppable: false });
                }
            }
        })
        .detach();
        loop {
            hub.has_timers.wait().await;
            while self.turn() {
                if coop::is_spent() {
                    rt::yield_if_spent().await;
                } else {
                    rt::sleep(TIMER_INTERVAL).await;
                }
            }
        }
    }

    pub(super) fn hub(&self) -> &Hub {
        self.hub.as_ref().expect("only the router's shard calls this")
    }

    /// Runs the router's timers that are due. Returns whether it has more.
    fn turn(self: &Rc<Self>) -> bool {
        let (router, now_ms) = (&self.hub().router, self.shard.now_ms());
        let is_due = router.borrow().next_time_ms().is_some_and(|due_ms| due_ms <= now_ms);
        if is_due {
            router.borrow_mut().turn(now_ms);
            self.apply_outputs();
        }
        router.borrow().next_time_ms().is_some()
    }

    /// Reports a new link to the upstream broker with this index.
    pub(super) fn dialled(self: &Rc<Self>, link: LinkId, number: usize) {
        self.hub().router.borrow_mut().dialled(link, number, self.shard.now_ms());
        self.apply_outputs();
    }

    /// Tells the router what has happened on a link.
    pub(super) fn report(self: &Rc<Self>, event: LinkEvent) {
        coop::spend_bytes(EVENT_WORK_BYTES);
        let Some(hub) = &self.hub else { return self.events.add(event) };
        let (router, poll) = (&hub.router, rt::poll_started());
        let now_ms = || self.shard.clock.millis(poll);
        let follows_message = hub.message_poll.take() == Some(poll);
        let sender = hub.link_tenants.note(&event);
        match event {
            LinkEvent::Accepted(link, grant) => router.borrow_mut().accepted(link, grant, now_ms()),
            LinkEvent::Message(link, message) => {
                hub.log("from", link, &message);
                hub.message_poll.set(Some(poll));
                if follows_message {
                    router.borrow_mut().receive_next(link, message);
                } else {
                    router.borrow_mut().receive(link, &message, now_ms());
                }
            }
            LinkEvent::Answered(link) => router.borrow_mut().answered(link, now_ms()),
            LinkEvent::Silent(link, is_silent) => router.borrow_mut().set_silent(link, is_silent, now_ms()),
            LinkEvent::TokenEnded(link) => router.borrow_mut().token_ended(link, now_ms()),
            LinkEvent::Closed(link, false) => router.borrow_mut().closed(link, now_ms()),
            LinkEvent::Closed(link, true) => router.borrow_mut().closed_after_draining(link, now_ms()),
            LinkEvent::Behind(link, true) => hub.backpressure.begin(Bottleneck::Subscriber(link)),
            LinkEvent::Behind(link, false) => self.end_bottleneck(Bottleneck::Subscriber(link)),
            LinkEvent::Pushed { .. } => unreachable!("pushes are reported in slices"),
        }
        if let Some(link) = sender {
            self.count_link(link);
        }
        self.apply_outputs_of(sender);
    }

    /// The same with pauses, if the event is large.
    pub(super) async fn report_sliced(self: &Rc<Self>, event: LinkEvent) {
        match (&self.hub, event) {
            (Some(hub), LinkEvent::Message(link, message)) if message.len() > coop::STEP_BYTES => {
                let frame = rt::sliced(message.len() / coop::UNIT_BYTES, || Frame::read(&message).ok()).await;
                hub.log("from", link, &message);
                hub.router.borrow_mut().receive_read(link, &message, frame, self.shard.now_ms());
                self.apply_outputs_of(Some(link));
            }
            (Some(_), LinkEvent::Pushed { tenant, topic, args }) => {
                let tenant = tenant_name(tenant);
                for args in args {
                    rt::sliced_in_parts(args.len() / coop::UNIT_BYTES, || self.route_pushed(&tenant, &topic, &args))
                        .await;
                    self.pace().await;
                }
            }
            (_, event) => self.report(event),
        }
    }

    fn route_pushed(self: &Rc<Self>, tenant: &Arc<str>, topic: &str, args: &[u8]) {
        let publication = Publication { id: None, flags: Flags::default(), topic, args };
        match memory::charged_publication(&self.shard.node, &publication) {
            Some(frame) => self.hub().router.borrow_mut().pushed(tenant, &publication, &frame, self.shard.now_ms()),
            None => self.dropped_for_memory(),
        }
        self.apply_outputs();
        coop::pausable(|| coop::spend_bytes(EVENT_WORK_BYTES));
    }

    /// Takes the router's outputs and applies them.
    pub(super) fn apply_outputs(self: &Rc<Self>) {
        self.apply_outputs_of(None);
    }

    /// The same after a message. If that has met a bottleneck, which is returned, its sender may be paused.
    pub(super) fn apply_outputs_of(self: &Rc<Self>, sender: Option<LinkId>) -> Option<Bottleneck> {
        let hub = self.hub();
        if hub.router.borrow().next_time_ms().is_some() {
            hub.has_timers.notify();
        }
        let (mut outputs, mut met) = (hub.spare_outputs.take(), None);
        hub.router.borrow_mut().swap_output(&mut outputs);
        let are_many = outputs.len() > DIRECT_OUTPUTS_MAX;
        coop::spend_bytes(outputs.len() * OUTPUT_WORK_BYTES);
        for output in outputs.drain(..) {
            if let Some((bottleneck, bytes)) = hub.backpressure.met_by(&output) {
                met = Some(bottleneck);
                sender.into_iter().for_each(|link| self.press_back(bottleneck, link, bytes));
            }
            match output {
                Output::Persist { parts, link, response } => hub.persister.persist(parts, link, response),
                Output::Store(submission) => self.submit(submission),
                Output::Prepare { subscriptions, link, response } => {
                    let (rembus, count) = (Rc::clone(self), subscriptions.len());
                    rt::spawn_local(async move {
                        Rc::clone(&rembus).prepare(subscriptions, link, response).await;
                        rembus.hub().router.borrow_mut().all_prepared(link, count);
                    })
                    .detach();
                }
                Output::Unsubscribed { tenant, topic, name, user } => {
                    if let Some(tenant) = hub.queues.catalog.tenant(&tenant) {
                        let rembus = Rc::clone(self);
                        rt::spawn_local(async move {
                            rembus.delete_subscription(&(tenant, topic), &name, user.as_deref()).await;
                        })
                        .detach();
                    }
                }
                Output::Presence(name) => hub.queues.presence_changed(&name),
                Output::Delivered { name, id } => hub.queues.delivered(&name, id),
                Output::Joined { upstream, outcome } => self.log_join(upstream, outcome),
                Output::Dropped => self.dropped_for_memory(),
                Output::Warning(what) => self.warn(format_args!("{what}")),
                Output::Debug(is_on) => hub.is_debugging.set(is_on),
                Output::Audit { name, user, command, topic, is_allowed } => {
                    let name = name.as_deref().unwrap_or("an anonymous component");
                    let outcome = if is_allowed { "has used" } else { "was refused" };
                    let user = user_suffix(user.as_deref());
                    tracing::info!(target: AUDIT_TARGET, "rembus: {name}{user} {outcome} the command {command} on {topic}");
                }
                // Over the lanes, so that each shard has the last responses before it closes its links.
                Output::Drained => {
                    self.apply_to_local_link(Output::Drained, false);
                    hub.outputs.iter().skip(1).for_each(|relay| relay.add(Output::Drained));
                }
                // Stop the way an operator would: by a signal.
                Output::Shutdown => {
                    tracing::info!("rembus: an administrator stops the broker");
                    let _sent = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TERM);
                }
                output => self.route_to_link(output, are_many),
            }
        }
        if outputs.capacity() <= KEPT_OUTPUTS_MAX {
            hub.spare_outputs.set(outputs);
        }
        met
    }

    /// Applies an output to its link, or relays it to the link's shard.
    pub(super) fn apply_to_link(self: &Rc<Self>, output: Output) {
        self.route_to_link(output, false);
    }

    fn route_to_link(self: &Rc<Self>, output: Output, is_one_of_many: bool) {
        let hub = self.hub();
        let (Output::Send { link, .. }
        | Output::Close { link, .. }
        | Output::Principal { link, .. }
        | Output::Pause { link, .. }
        | Output::Ping(link)
        | Output::Watch(link)
        | Output::Proved(link)) = output
        else {
            unreachable!("the router's shard does the others")
        };
        if let Output::Send { message, .. } = &output {
            hub.log("to", link, message);
        }
        let shard = (link.0 >> LINK_BITS) as usize;
        if shard == usize::from(self.shard.id()) {
            return self.apply_to_local_link(output, is_one_of_many);
        }
        hub.outputs[shard].add(output);
        if !hub.outputs[shard].has_room() {
            hub.may_lack_room.set(true);
        }
    }
}

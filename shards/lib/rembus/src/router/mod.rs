//! The broker's side of all links.
//!
//! Two routing tables map each topic to peers, which are components and other brokers: one to its exposers, one
//! to its subscribers. A named peer outlives its link, so that it keeps its topics when it reconnects.

mod access;
mod bursts;
mod calls;
mod commands;
mod floods;
mod login;
mod memory;
mod persistent;
mod publications;
mod queues;
mod rights;
mod stop;
mod tables;
mod traffic;

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::BuildHasher,
    net::IpAddr,
    sync::Arc,
};

use bytes::Bytes;
use hashbrown::{DefaultHashBuilder, HashMap};
use queen_auth::Identity;
use queen_ids::TenantId;
use slab::Slab;

use self::{
    access::Access,
    bursts::Burst,
    calls::Call,
    floods::FloodedLinks,
    login::Login,
    memory::ByteCounter,
    publications::Unacked,
    rights::{Actor, Authority},
    tables::Topics,
};
pub use self::{
    access::{Grant, Level, Source},
    commands::command_names,
    memory::LARGE_BYTES,
    persistent::StatePart,
    queues::{NoCreation, Sent, Since, StoredPublication, Submission, Subscription},
    stop::DRAINED_REASON,
    traffic::Traffic,
};
use crate::{
    frame::{self, Frame, FrameId, Status},
    recent::Recent,
};

/// A connection. The caller numbers them, and uses no number twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// The router's callbacks. They keep key formats, queues and memory budgets out of this crate.
pub trait Host {
    /// Whether a topic of a tenant is a queue, or may be one.
    fn is_queue(&self, tenant: &str, topic: &str) -> bool;
    /// Called when a topic gets a subscriber. [`Router::has_live_subscribers`] says whether it still has one.
    fn note_subscribed(&self, tenant: &str, topic: &str);
    /// Checks the pin of a registration, which is a token or a shared secret, and returns what it grants. An error says
    /// why the pin is refused.
    fn grant(&self, pin: &str) -> Result<Grant, Box<str>>;
    /// Whether this is a public key that can be used.
    fn is_key(&self, key: &[u8]) -> bool;
    /// Verifies the signature of a message with a public key.
    fn has_signed(&self, key: &[u8], message: &[u8], signature: &[u8]) -> bool;
    /// Whether the broker has a key of its own.
    fn can_sign(&self) -> bool;
    /// The broker's own signature of a message. `None` if it has no key.
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>>;
    /// Builds a message of about this size, and charges it to a budget until it is dropped. `None` if the budget is
    /// used up.
    fn charged(&self, _bytes: usize, make: impl FnOnce() -> Vec<u8>) -> Option<Bytes> {
        Some(make().into())
    }
    /// Whether that budget is so low that large messages should be kept only where necessary.
    fn is_short_of_memory(&self) -> bool {
        false
    }
}

/// Which of several components gets a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// The first one that exposed the method and is connected.
    #[default]
    FirstUp,
    /// Each in turn.
    RoundRobin,
    /// The one with the fewest calls in flight.
    LessBusy,
}

/// Configuration of a [`Router`].
#[derive(Clone, Debug)]
pub struct Config {
    /// The broker's name.
    pub name: Arc<str>,
    /// What the method `version` returns.
    pub version: &'static str,
    /// The port on which it listens. Upstream brokers are told it.
    pub port: u16,
    /// Which of several components gets a call.
    pub policy: Policy,
    /// Whether a new link replaces an open one with the same name.
    pub overwrites: bool,
    /// Whether every peer has to prove its name.
    pub needs_proof: bool,
    /// Whether calls, publications and table changes are forwarded between links.
    pub relays: bool,
    /// The upstream brokers, each by the name that its durable subscriptions use.
    pub upstreams: Vec<Arc<str>>,
    /// The names that may use the administrator's commands.
    pub admins: BTreeSet<Arc<str>>,
    /// The maximum number of names. The same limit applies to keys, and to private topics.
    pub names_max: usize,
    /// The maximum number of topics that a component exposes, and that it subscribes to. It does not apply to brokers,
    /// which stand for many components.
    pub topics_max: usize,
    /// The memory limit of the routing tables, in bytes.
    pub tables_bytes_max: usize,
    /// The memory limit of unanswered calls and unacked publications, in bytes. Large messages do not count.
    pub reserved_bytes_max: usize,
    /// The maximum number of unanswered calls per peer.
    pub calls_max: usize,
    /// The maximum number of unacked publications per peer.
    pub unacked_max: usize,
    /// Random seed for ids. It has to be a different one for every start.
    pub seed: u64,
}

/// An action that the router's caller has to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send a message.
    Send {
        /// To this link.
        link: LinkId,
        /// A frame in CBOR.
        message: Bytes,
        /// Whether it may be dropped if the link is slow.
        is_droppable: bool,
    },
    /// Close a link with a code of the WebSocket protocol.
    Close {
        /// The link.
        link: LinkId,
        /// The code.
        code: u16,
        /// The reason, for the peer and for the log. Empty if another output reports it.
        reason: &'static str,
    },
    /// Stop reading from a link, or undo one such output. The router's caller makes these itself, for backpressure.
    Pause {
        /// The link.
        link: LinkId,
        /// Whether a pause begins.
        is_paused: bool,
    },
    /// The peer has passed the required proof of its name.
    Proved(LinkId),
    /// With users: a link has a new principal, whose client quotas apply to it.
    Principal {
        /// The link.
        link: LinkId,
        /// Who it is.
        identity: Box<Identity>,
        /// The tenant that it acts for.
        tenant: TenantId,
    },
    /// A frame was not sent, because there is no memory for it.
    Dropped,
    /// Log a problem that cannot be reported to the peer that it affects.
    Warning(Box<str>),
    /// Ping a link, and report the answer with [`Router::answered`].
    Ping(LinkId),
    /// The peer is a broker. Report with [`Router::set_silent`] when it stops answering, and when it answers again.
    Watch(LinkId),
    /// Store parts of the router's state durably, then send the response.
    Persist {
        /// What to store.
        parts: Vec<StatePart>,
        /// The link that waits for the response.
        link: LinkId,
        /// A frame in CBOR.
        response: Bytes,
    },
    /// Store a publication if its topic is a queue, and report [`Router::stored`]. Otherwise report
    /// [`Router::publish`].
    Store(Submission),
    /// Prepare for these subscriptions, then send the response and report [`Router::all_prepared`].
    Prepare {
        /// Subscriptions to topics that are queues, or may be.
        subscriptions: Vec<Subscription>,
        /// The link that waits for the response.
        link: LinkId,
        /// A frame in CBOR.
        response: Bytes,
    },
    /// A durable subscription has ended.
    Unsubscribed {
        /// The tenant.
        tenant: Arc<str>,
        /// The topic.
        topic: Arc<str>,
        /// The name.
        name: Arc<str>,
        /// With users, the name of its principal, if it is connected.
        user: Option<Box<str>>,
    },
    /// A durable subscriber has started or stopped accepting publications.
    Presence(Arc<str>),
    /// A durable subscriber has acked a publication from [`Router::send_durable`].
    Delivered {
        /// The name.
        name: Arc<str>,
        /// The publication.
        id: FrameId,
    },
    /// The login at an upstream broker has succeeded or failed.
    Joined {
        /// Its index in [`Config::upstreams`].
        upstream: usize,
        /// The reason if the login has failed.
        outcome: Result<(), &'static str>,
    },
    /// Close the remaining links before any later output reaches them: what they send from now on gets to no other broker.
    Drained,
    /// An administrator has asked the broker to stop.
    Shutdown,
    /// An administrator has asked to log all frames, or not to log them any more.
    Debug(bool),
    /// A peer has used one of the administrator's commands, or was refused it.
    Audit {
        /// Its name.
        name: Option<Arc<str>>,
        /// With users, the name of its principal.
        user: Option<Box<str>>,
        /// The command.
        command: Box<str>,
        /// What it was about.
        topic: Box<str>,
        /// Whether it was allowed to.
        is_allowed: bool,
    },
}

/// The sizes of a router's tables, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Open links.
    pub links: u64,
    /// Names that it knows, of components and brokers.
    pub names: u64,
    /// Topics that have an exposer or a subscriber.
    pub topics: u64,
    /// Calls that were not answered yet.
    pub calls: u64,
}

/// The codes with which links are closed.
pub mod close_code {
    /// The peer's login failed, or it no longer answers.
    pub const NORMAL: u16 = 1000;
    /// The broker is stopping.
    pub const GOING_AWAY: u16 = 1001;
    /// The peer has sent a message that is no frame.
    pub const NO_FRAME: u16 = 1007;
    /// The token with which the peer has logged in is no longer valid, or its user was removed.
    pub const TOKEN_ENDED: u16 = 1008;
    /// The broker has no memory for a message that the peer must not miss.
    pub const NO_MEMORY: u16 = 1013;
    /// A newer link has the peer's name. A component does not come back after this code.
    pub const REPLACED: u16 = 4000;
}

/// The reason that goes with [`close_code::NO_FRAME`].
pub const NO_FRAME_REASON: &str =
    "the message is no Rembus frame, is nested too deeply, or has a topic or a name of more than 1024 bytes";

/// What a command takes of the [budget](queen_coop), and a frame whose signature or key is checked.
const COMMAND_UNITS: usize = 5;
const SIGNATURE_UNITS: usize = 100;

/// The reason of a refusal when the host has no memory.
pub const NO_MEMORY: &str = "messages that wait for their receivers have used up QUEEN_HTTP_MAX_UNSENT_BYTES";

/// The broker's side of all links.
pub struct Router<H> {
    config: Config,
    host: H,
    /// The broker's number in floods. Brokers that write JSON know numbers up to 2^53 only.
    number: u64,
    now_ms: u64,
    started_ms: u64,
    random: u64,
    links: HashMap<LinkId, Link>,
    peers: Slab<Peer>,
    names: HashMap<Arc<str>, PeerKey>,
    /// The names with an `@`, sorted: a direct call to `name` may go to any `name@…`.
    group_members: BTreeSet<Arc<str>>,
    /// The components that have a name and a link, by tenant.
    present: BTreeSet<(Arc<str>, PeerKey)>,
    /// The named peers without a link, by the time at which they disconnected.
    away: BTreeSet<(u64, PeerKey)>,
    /// The peers that are brokers.
    brokers: BTreeSet<PeerKey>,
    /// The upstream brokers, by their index in the configuration.
    upstreams: BTreeMap<usize, PeerKey>,
    topics: Topics,
    access: Access,
    /// Present if rules decide.
    authority: Option<Authority>,
    /// The id of the database that this broker uses.
    store: Option<Box<str>>,
    /// The boot epoch by which this broker's cluster knows it.
    epoch: Option<u64>,
    /// The tables that administrators have saved, by tenant.
    saved: HashMap<Arc<str>, Vec<u8>>,
    flooded_to: Recent<FrameId, FloodedLinks>,
    /// Recent publications, by id and the hash of their topic, to detect loops between brokers.
    seen: Recent<(FrameId, u64), ()>,
    hasher: DefaultHashBuilder,
    /// What counts against [`Config::reserved_bytes_max`].
    reserved: ByteCounter,
    /// The links of publications that are being stored.
    publishers: Recent<FrameId, LinkId>,
    /// Number of messages that were received.
    received: u64,
    traffic: Traffic,
    /// Number of publications that were sent and had to be acked.
    tracked_count: u64,
    output: Vec<Output>,
    /// Empty between publications. Kept to reuse its memory.
    receivers: Vec<PeerKey>,
    burst: Burst,
    timers: BTreeSet<(u64, Timer)>,
    /// Whether the calls of other brokers are refused, because this one stops.
    is_draining: bool,
}

/// A peer's index in [`Router::peers`].
type PeerKey = usize;

/// An open connection.
#[derive(Default)]
struct Link {
    peer: PeerKey,
    /// What the peer may do.
    grant: Grant,
    /// With users, who it is. `None` until it has logged in.
    actor: Option<Box<Actor>>,
    /// The peer's address, for rules by host.
    address: Option<IpAddr>,
    /// Whether it is served without a proof of its name.
    is_exempt: bool,
    login: Login,
    /// The deadline of the current step of the login.
    login_due_ms: u64,
    /// A link that waits for the answer to a ping of this one, because it wants the same name.
    rival: Option<LinkId>,
    /// How many of its subscriptions are being prepared.
    preparing: usize,
    /// The boot epoch of the broker at the other end, if that is in a cluster.
    epoch: Option<u64>,
    /// Whether calls avoid it, because its broker does not answer.
    is_silent: bool,
}

impl Link {
    fn new(peer: PeerKey, is_exempt: bool) -> Self {
        Self { peer, is_exempt, ..Self::default() }
    }
}

/// A component or another broker.
#[derive(Default)]
struct Peer {
    /// Components without a name are forgotten with their link.
    name: Option<Arc<str>>,
    /// What comes after the first dot of the name.
    tenant: Arc<str>,
    link: Option<LinkId>,
    is_broker: bool,
    /// Its index in [`Config::upstreams`], if it is an upstream broker.
    upstream: Option<usize>,
    /// Whether it accepts publications now.
    is_reactive: bool,
    /// The value of [`Router::received`] when it became reactive.
    reactive_since: u64,
    /// Whether it has proved its name.
    is_proved: bool,
    exposed: BTreeSet<Arc<str>>,
    subscribed: BTreeSet<Arc<str>>,
    /// The subscribed topics whose subscription is durable. They are queues.
    durable: BTreeSet<Arc<str>>,
    /// The subscribed topics whose subscription may still turn out to be durable.
    unprepared: BTreeSet<Arc<str>>,
    /// The id of a broker's database. A broker that shares ours reads the queues itself.
    store: Option<Box<str>>,
    /// The calls that it has not answered. Those with the same id wait for each other.
    calls: HashMap<FrameId, Vec<Call>>,
    /// The earliest time of the next sweep for calls whose callers have disconnected.
    sweep_due_ms: u64,
    /// The size of the calls and publications that are kept for it.
    reserved: ByteCounter,
    unacked: HashMap<FrameId, Unacked>,
    /// The publications in `unacked` that have no ack at all, by their number.
    waiting: BTreeMap<u64, FrameId>,
    last_ack_ms: u64,
    /// When its last link has ended.
    left_ms: u64,
    /// The ids of its exactly-once publications for which it has not sent `ack2` yet.
    exactly_once_ids: publications::ExactlyOnceIds,
}

/// A timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// A login has taken too long.
    Login(LinkId),
    /// A publication was not acked.
    Resend(LinkId, FrameId),
}

/// How long publications and floods are remembered.
const REMEMBERED_MS: u64 = 30_000;

/// The maximum number of each that are remembered.
const REMEMBERED_MAX: usize = 100_000;

/// The tenant of names without a dot.
pub const NO_TENANT: &str = ".";

impl<H: Host> Router<H> {
    /// Creates a router without links.
    #[must_use]
    pub fn new(config: Config, host: H, now_ms: u64) -> Self {
        let mut router = Self {
            number: 0,
            now_ms,
            started_ms: now_ms,
            random: config.seed | 1,
            links: HashMap::new(),
            peers: Slab::new(),
            names: HashMap::new(),
            group_members: BTreeSet::new(),
            present: BTreeSet::new(),
            away: BTreeSet::new(),
            brokers: BTreeSet::new(),
            upstreams: BTreeMap::new(),
            topics: Topics::default(),
            access: Access::default(),
            authority: None,
            store: None,
            epoch: None,
            saved: HashMap::new(),
            flooded_to: Recent::new(REMEMBERED_MS, REMEMBERED_MAX),
            seen: Recent::new(REMEMBERED_MS, REMEMBERED_MAX),
            hasher: DefaultHashBuilder::default(),
            reserved: ByteCounter::default(),
            publishers: Recent::new(REMEMBERED_MS, REMEMBERED_MAX),
            received: 0,
            traffic: Traffic::default(),
            tracked_count: 0,
            output: Vec::new(),
            receivers: Vec::new(),
            burst: Burst::default(),
            timers: BTreeSet::new(),
            is_draining: false,
            host,
            config,
        };
        router.number = router.next_random() >> 11;
        router
    }

    /// Takes a message from a link.
    pub fn receive(&mut self, link: LinkId, message: &Bytes, now_ms: u64) {
        self.receive_read(link, message, Frame::read(message).ok(), now_ms);
    }

    /// The same with the frame that the message has been [read](Frame::read) as, if any. That takes long for a large one.
    pub fn receive_read(&mut self, link: LinkId, message: &Bytes, frame: Option<Frame<'_>>, now_ms: u64) {
        self.now_ms = now_ms;
        self.received += 1;
        if !self.links.contains_key(&link) {
            return;
        }
        let Some(frame) = frame else { return self.close(link, close_code::NO_FRAME, NO_FRAME_REASON) };
        if !self.is_allowed_now(link, &frame) {
            return self.close(link, close_code::NORMAL, "nothing is served before the proof of a name");
        }
        queen_coop::spend(match frame {
            Frame::Attestation { .. } | Frame::Register { .. } => SIGNATURE_UNITS,
            Frame::Command { .. } | Frame::Identity { .. } => COMMAND_UNITS,
            _ => 0,
        });
        self.traffic.requests += u64::from(matches!(frame, Frame::Call { .. } | Frame::Publication(_)));
        match frame {
            Frame::Identity { id, name, is_broker } => self.identify(link, id, name, is_broker),
            Frame::Attestation { id, name, signature, is_broker } => self.prove(link, id, name, signature, is_broker),
            Frame::Register { id, name, pin, key } => self.register(link, id, name, pin, key),
            Frame::Unregister(id) => self.unregister(link, id),
            Frame::Command { id, topic, members } => self.command(link, id, topic, members),
            Frame::Call { id, topic, target, args } => self.call(link, id, topic, target, args, message),
            Frame::Response { id, status, data } => self.respond(link, id, status, data, message),
            Frame::Publication(publication) => self.take_publication(link, &publication, message),
            Frame::Ack(id) if self.may_use(link) => self.acked(link, id),
            Frame::Ack(_) => {}
            Frame::Ack2(id) => {
                let peer = self.links[&link].peer;
                self.peers[peer].exactly_once_ids.remove(&id);
            }
        }
    }

    /// Reports that a link has ended.
    pub fn closed(&mut self, link: LinkId, now_ms: u64) {
        self.now_ms = now_ms;
        self.end_link(link);
    }

    /// Handles the timers that are due, as far as the [budget](queen_coop) lasts.
    pub fn turn(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        while let Some(&(due_ms, timer)) = self.timers.first()
            && due_ms <= now_ms
            && !queen_coop::is_spent()
        {
            queen_coop::spend(1);
            self.timers.pop_first();
            match timer {
                Timer::Login(link) => self.login_timed_out(link),
                Timer::Resend(link, id) => self.resend(link, id),
            }
        }
    }

    /// When [`turn`](Self::turn) has to be called at the latest, in milliseconds.
    #[must_use]
    pub fn next_time_ms(&self) -> Option<u64> {
        self.timers.first().map(|(due_ms, _)| *due_ms)
    }

    /// Counts links, names, topics and calls.
    #[must_use]
    pub fn load(&self) -> Load {
        Load {
            links: self.links.len() as u64,
            names: self.names.len() as u64,
            topics: self.topics.len() as u64,
            calls: self.peers.iter().map(|(_, peer)| peer.calls.len() as u64).sum(),
        }
    }

    /// What it has handled since it started.
    #[must_use]
    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Takes the outputs. They have to be carried out in order.
    pub fn take_output(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.output)
    }

    /// The same into an empty list, whose memory takes the next outputs.
    pub fn swap_output(&mut self, empty: &mut Vec<Output>) {
        std::mem::swap(&mut self.output, empty);
    }

    fn send(&mut self, link: LinkId, message: impl Into<Bytes>) {
        self.output.push(Output::Send { link, message: message.into(), is_droppable: false });
    }

    fn answer(&mut self, link: LinkId, id: FrameId, status: Status, data: &[u8]) {
        self.traffic.answered(status);
        self.send(link, frame::response(id, status, data));
    }

    fn answer_with_text(&mut self, link: LinkId, id: FrameId, status: Status, text: &str) {
        self.traffic.answered(status);
        self.send(link, frame::text_response(id, status, text));
    }

    /// Answers with data that may be large. Returns false if there is no memory for that, and nothing was sent.
    fn try_answer(&mut self, link: LinkId, id: FrameId, data: &[u8]) -> bool {
        let response = self.make_message(data.len(), || frame::response(id, Status::OK, data));
        response.map(|response| self.send(link, response)).is_some()
    }

    /// A peer's name for the log.
    fn label(&self, peer: PeerKey) -> &str {
        self.subscriber_name(peer).map_or("an anonymous component", |name| name)
    }

    /// Remembers a publication. Returns whether it was seen before.
    fn mark_seen(&mut self, id: FrameId, topic: &str) -> bool {
        self.seen.insert(self.now_ms, (id, self.hasher.hash_one(topic)), ()).is_some()
    }

    /// Closes a link and forgets it.
    fn close(&mut self, link: LinkId, code: u16, reason: &'static str) {
        self.output.push(Output::Close { link, code, reason });
        self.end_link(link);
    }

    /// Removes a link. Its peer stays if it has a name and is in a table.
    fn end_link(&mut self, link: LinkId) {
        let Some(Link { peer, rival, .. }) = self.links.remove(&link) else { return };
        // Its name may have gone to another link.
        if self.peers.get(peer).is_some_and(|peer| peer.link == Some(link)) {
            self.disconnect(peer);
        }
        if let Some(rival) = rival {
            self.admit_rival(rival);
        }
    }

    /// Cleans up after a peer's link has ended.
    fn disconnect(&mut self, key: PeerKey) {
        self.unlink(key);
        let peer = &mut self.peers[key];
        peer.is_reactive = false;
        peer.unacked.clear();
        peer.waiting.clear();
        peer.exactly_once_ids = publications::ExactlyOnceIds::default();
        self.report_presence(key);
        let peer = &mut self.peers[key];
        let calls: Vec<_> = peer.calls.drain().map(|(_, calls)| calls).collect();
        if peer.upstream.is_none() && (peer.name.is_none() || peer.has_no_topics()) {
            self.forget(key);
        }
        for calls in calls {
            self.abandon(calls);
        }
    }

    /// Detaches a peer from its link.
    fn unlink(&mut self, key: PeerKey) {
        let peer = &mut self.peers[key];
        peer.link = None;
        peer.left_ms = self.now_ms;
        if peer.name.is_some() {
            self.present.remove(&(Arc::clone(&peer.tenant), key));
            self.away.insert((peer.left_ms, key));
        }
    }

    /// Removes a peer without a link from all tables.
    fn forget(&mut self, key: PeerKey) {
        let (exposed, subscribed) = (self.peers[key].exposed.clone(), self.peers[key].subscribed.clone());
        for (role, topics) in [(tables::Role::Exposer, exposed), (tables::Role::Subscriber, subscribed)] {
            for topic in topics {
                self.withdraw(key, role, &topic);
            }
        }
        self.brokers.remove(&key);
        let peer = self.peers.remove(key);
        if let Some(name) = peer.name {
            self.names.remove(&name);
            self.group_members.remove(&name);
            self.away.remove(&(peer.left_ms, key));
        }
    }

    fn set_reactive_to(&mut self, peer: PeerKey, is_reactive: bool) {
        let is_reactive = is_reactive && self.may_receive(peer);
        let peer = &mut self.peers[peer];
        if is_reactive && !peer.is_reactive {
            peer.reactive_since = self.received;
        }
        peer.is_reactive = is_reactive;
    }

    fn add_peer(&mut self) -> PeerKey {
        self.peers.insert(Peer { tenant: NO_TENANT.into(), ..Peer::default() })
    }

    /// Draws a random number (xorshift64*).
    fn next_random(&mut self) -> u64 {
        self.random ^= self.random >> 12;
        self.random ^= self.random << 25;
        self.random ^= self.random >> 27;
        self.random.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    fn new_id(&mut self) -> FrameId {
        FrameId(self.next_random().to_le_bytes())
    }
}

/// The tenant of a name: what comes after its first dot.
fn tenant_of(name: &str) -> Arc<str> {
    name.split_once('.').map_or(NO_TENANT, |(_, tenant)| tenant).into()
}

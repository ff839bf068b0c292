//! The broker's side of all links.
//!
//! Two tables say through whom a topic is reachable: who implements it, and who wants its publications. Both refer to
//! [peers](Peer): components and other brokers. A peer with a name outlives its link, so that it is served as before when
//! it comes back.

mod access;
mod calls;
mod commands;
mod floods;
mod login;
mod memory;
mod persistent;
mod publications;
mod queues;
mod tables;

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::BuildHasher,
    sync::Arc,
};

use bytes::Bytes;
use hashbrown::{DefaultHashBuilder, HashMap};
use slab::Slab;

use self::{
    access::Access, calls::Call, floods::FloodedLinks, login::Login, memory::ByteCounter, publications::Unacked,
    tables::Topics,
};
pub use self::{
    access::{Grant, Level},
    memory::LARGE_BYTES,
    persistent::StatePart,
    queues::{Sent, Since, StoredPublication, Submission, Subscription},
};
use crate::{
    frame::{self, Frame, FrameId, Status},
    recent::Recent,
};

/// A connection. The caller numbers them, and uses no number twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// What the router asks those around it. It knows nothing about the kinds of keys, and nothing about queues.
pub trait Host {
    /// Whether a topic of a tenant is a queue, or may be one.
    fn is_queue(&self, tenant: &str, topic: &str) -> bool;
    /// Notes that somebody wants a topic from now on. [`Router::has_live_subscribers`] says whether that is still so.
    fn note_subscribed(&self, tenant: &str, topic: &str);
    /// What the pin of a registration allows: a token, or a secret that both sides know. An error says why it allows
    /// nothing.
    fn grant(&self, pin: &str) -> Result<Grant, Box<str>>;
    /// Whether this is a public key that can be used.
    fn is_key(&self, key: &[u8]) -> bool;
    /// Whether a signature of this message was made with the private part of a key.
    fn has_signed(&self, key: &[u8], message: &[u8], signature: &[u8]) -> bool;
    /// Whether the broker has a key of its own.
    fn can_sign(&self) -> bool;
    /// The broker's own signature of a message. `None` if it has no key.
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>>;
    /// Makes a message of about this size, and charges it to a budget for as long as it exists. `None` if there is no
    /// room for it.
    fn charged(&self, _bytes: usize, make: impl FnOnce() -> Vec<u8>) -> Option<Bytes> {
        Some(make().into())
    }
    /// Whether so little of that budget is left that large messages should not be kept without need.
    fn is_short_of_memory(&self) -> bool {
        false
    }
}

/// Which of several components gets a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// The one that has exposed the method first and can be reached.
    #[default]
    FirstUp,
    /// Each in turn.
    RoundRobin,
    /// The one with the fewest calls under way.
    LessBusy,
}

/// Configuration of a [`Router`].
#[derive(Clone, Debug)]
pub struct Config {
    /// The broker's name.
    pub name: Arc<str>,
    /// What the method `version` returns.
    pub version: &'static str,
    /// The port on which it listens, for brokers above.
    pub port: u16,
    /// Which of several components gets a call.
    pub policy: Policy,
    /// Whether a new link takes a name from an open one.
    pub overwrites: bool,
    /// Whether every peer has to prove its name.
    pub needs_proof: bool,
    /// Whether anything is passed on from one link to another.
    pub relays: bool,
    /// The brokers above, each with a name for its places in queues.
    pub upstreams: Vec<Arc<str>>,
    /// The names that may use the administrator's commands.
    pub admins: BTreeSet<Arc<str>>,
    /// The most names, keys, and private topics, of each.
    pub names_max: usize,
    /// The most topics that a component implements or wants. A broker speaks for many, and has no limit of its own.
    pub topics_max: usize,
    /// The most memory of the two tables, in bytes.
    pub tables_bytes_max: usize,
    /// The most memory of unanswered calls and unacked publications, in bytes, without their large messages.
    pub reserved_bytes_max: usize,
    /// The most calls that a peer has not answered.
    pub calls_max: usize,
    /// The most publications that a peer has not acked.
    pub unacked_max: usize,
    /// Random seed for ids. It has to be a different one for every start.
    pub seed: u64,
}

/// What the router wants to be done.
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
        /// Why, for the peer and for the log. Empty if the log is told in another way.
        reason: &'static str,
    },
    /// The peer has proved its name, as it had to before it is served.
    Proved(LinkId),
    /// A frame was not sent, because there is no memory for it.
    Dropped,
    /// Something has gone wrong that its peer cannot be told, and an operator should know.
    Warning(Box<str>),
    /// Ping a link, and report the answer with [`Router::answered`].
    Ping(LinkId),
    /// Store something for good, then send the response.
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
    /// A name does not want any more what it missed of a topic.
    Unsubscribed {
        /// The tenant.
        tenant: Arc<str>,
        /// The topic.
        topic: Arc<str>,
        /// The name.
        name: Arc<str>,
    },
    /// A name that wants what it missed takes publications from now on, or no more.
    Presence(Arc<str>),
    /// A name has acked what was sent to it with [`Router::send_durable`].
    Delivered {
        /// The name.
        name: Arc<str>,
        /// The publication.
        id: FrameId,
    },
    /// This broker has joined the one above with this place in the configuration, or was not let in, for this reason.
    Joined {
        /// The broker above.
        upstream: usize,
        /// Why it was not let in.
        outcome: Result<(), &'static str>,
    },
    /// An administrator has asked the broker to stop.
    Shutdown,
    /// An administrator has asked to log all frames, or not to log them any more.
    Debug(bool),
    /// A peer has used one of the administrator's commands, or was refused it.
    Audit {
        /// Its name.
        name: Option<Arc<str>>,
        /// The command.
        command: Box<str>,
        /// What it was about.
        topic: Box<str>,
        /// Whether it was allowed to.
        is_allowed: bool,
    },
}

/// What a router has to do with at a moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Open links.
    pub links: u64,
    /// Names that it knows, of components and brokers.
    pub names: u64,
    /// Topics that somebody implements or wants.
    pub topics: u64,
    /// Calls that were not answered yet.
    pub calls: u64,
}

/// The codes with which links are closed.
pub mod close_code {
    /// The peer's login failed, or it no longer answers.
    pub const NORMAL: u16 = 1000;
    /// The peer has sent a message that is no frame.
    pub const NO_FRAME: u16 = 1007;
    /// The broker has no memory for what the peer has to be told.
    pub const NO_MEMORY: u16 = 1013;
    /// A newer link has the peer's name. A component does not come back after this code.
    pub const REPLACED: u16 = 4000;
}

/// The reason that goes with [`close_code::NO_FRAME`].
pub const NO_FRAME_REASON: &str =
    "the message is no Rembus frame, is nested too deeply, or has a topic or a name of more than 1024 bytes";

/// Why something is refused for which the host has no memory.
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
    /// The names with an `@`, in order: a direct call may mean all that begin alike.
    group_members: BTreeSet<Arc<str>>,
    /// The components that have a name and a link, by tenant.
    present: BTreeSet<(Arc<str>, PeerKey)>,
    /// The names that have no link, by the time at which they left.
    away: BTreeSet<(u64, PeerKey)>,
    /// The peers that are brokers.
    brokers: BTreeSet<PeerKey>,
    /// Those above this one, by their place in the configuration.
    upstreams: BTreeMap<usize, PeerKey>,
    topics: Topics,
    access: Access,
    /// Names the database that this broker uses.
    store: Option<Box<str>>,
    /// The tables that administrators have saved, by tenant.
    saved: HashMap<Arc<str>, Vec<u8>>,
    flooded_to: Recent<FrameId, FloodedLinks>,
    /// Publications that were here, by id and the hash of their topic.
    seen: Recent<(FrameId, u64), ()>,
    hasher: DefaultHashBuilder,
    /// What counts against [`Config::reserved_bytes_max`].
    reserved: ByteCounter,
    /// The links of publications that are being stored.
    publishers: Recent<FrameId, LinkId>,
    /// Number of messages that were received.
    received: u64,
    /// Number of publications that were sent and had to be acked.
    tracked_count: u64,
    output: Vec<Output>,
    timers: BTreeSet<(u64, Timer)>,
}

/// A peer's place in [`Router::peers`].
type PeerKey = usize;

/// An open connection.
struct Link {
    peer: PeerKey,
    /// What the peer may do.
    grant: Grant,
    /// Whether it is served without a proof of its name.
    is_exempt: bool,
    login: Login,
    /// When the login has taken too long.
    login_due_ms: u64,
    /// A link that waits for the answer to a ping of this one, because it wants the same name.
    rival: Option<LinkId>,
    /// Its subscriptions that are being prepared.
    preparing: usize,
}

impl Link {
    fn new(peer: PeerKey, is_exempt: bool) -> Self {
        Self {
            peer,
            grant: Grant::default(),
            is_exempt,
            login: Login::Done,
            login_due_ms: 0,
            rival: None,
            preparing: 0,
        }
    }
}

/// A component or another broker.
struct Peer {
    /// Components without a name are forgotten with their link.
    name: Option<Arc<str>>,
    /// What comes after the first dot of the name.
    tenant: Arc<str>,
    link: Option<LinkId>,
    is_broker: bool,
    /// Its place among the brokers above.
    upstream: Option<usize>,
    /// Whether it wants publications now.
    is_reactive: bool,
    /// The number of messages that the router had received by then.
    reactive_since: u64,
    /// Whether it has proved its name.
    is_proved: bool,
    exposed: BTreeSet<Arc<str>>,
    subscribed: BTreeSet<Arc<str>>,
    /// The topics among them of which it also wants what it missed. They are queues.
    durable: BTreeSet<Arc<str>>,
    /// The topics among them of which it is not known yet whether it wants what it missed.
    unprepared: BTreeSet<Arc<str>>,
    /// Names the database that a broker uses. One that uses ours has its own access to the queues.
    store: Option<Box<str>>,
    /// The calls that it has not answered. Those with the same id wait for each other.
    calls: HashMap<FrameId, Vec<Call>>,
    /// When those whose callers are gone may be looked for again.
    sweep_due_ms: u64,
    /// The size of the calls and publications that are kept for it.
    reserved: ByteCounter,
    unacked: HashMap<FrameId, Unacked>,
    /// Those among them that it has not acked at all, by their number.
    waiting: BTreeMap<u64, FrameId>,
    last_ack_ms: u64,
    /// When its last link has ended.
    left_ms: u64,
    /// Publications from it that must not be delivered twice, until it has seen our ack.
    exactly_once_ids: Recent<FrameId, ()>,
}

/// What happens at a certain time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// A login has taken too long.
    Login(LinkId),
    /// A publication was not acked.
    Resend(LinkId, FrameId),
}

/// How long publications and floods are remembered.
const REMEMBERED_MS: u64 = 30_000;

/// The most of them.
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
            store: None,
            saved: HashMap::new(),
            flooded_to: Recent::new(REMEMBERED_MS, REMEMBERED_MAX),
            seen: Recent::new(REMEMBERED_MS, REMEMBERED_MAX),
            hasher: DefaultHashBuilder::default(),
            reserved: ByteCounter::default(),
            publishers: Recent::new(REMEMBERED_MS, REMEMBERED_MAX),
            received: 0,
            tracked_count: 0,
            output: Vec::new(),
            timers: BTreeSet::new(),
            host,
            config,
        };
        router.number = router.next_random() >> 11;
        router
    }

    /// Takes a message from a link.
    pub fn receive(&mut self, link: LinkId, message: &Bytes, now_ms: u64) {
        self.now_ms = now_ms;
        self.received += 1;
        if !self.links.contains_key(&link) {
            return;
        }
        let Ok(frame) = Frame::read(message) else { return self.close(link, close_code::NO_FRAME, NO_FRAME_REASON) };
        if !self.is_allowed_now(link, &frame) {
            return self.close(link, close_code::NORMAL, "nothing is served before the proof of a name");
        }
        match frame {
            Frame::Identity { id, name, is_broker } => self.identify(link, id, name, is_broker),
            Frame::Attestation { id, name, signature, is_broker } => self.prove(link, id, name, signature, is_broker),
            Frame::Register { id, name, pin, key } => self.register(link, id, name, pin, key),
            Frame::Unregister(id) => self.unregister(link, id),
            Frame::Command { id, topic, members } => self.command(link, id, topic, members),
            Frame::Call { id, topic, target, args } => self.call(link, id, topic, target, args, message),
            Frame::Response { id, status, data } => self.respond(link, id, status, data, message),
            Frame::Publication(publication) => self.take_publication(link, &publication, message),
            Frame::Ack(id) => self.acked(link, id),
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

    /// Does what is due.
    pub fn turn(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        while let Some(&(due_ms, timer)) = self.timers.first()
            && due_ms <= now_ms
        {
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

    /// Counts what there is.
    #[must_use]
    pub fn load(&self) -> Load {
        Load {
            links: self.links.len() as u64,
            names: self.names.len() as u64,
            topics: self.topics.len() as u64,
            calls: self.peers.iter().map(|(_, peer)| peer.calls.len() as u64).sum(),
        }
    }

    /// Takes what is to be done, in order.
    pub fn take_output(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.output)
    }

    fn send(&mut self, link: LinkId, message: impl Into<Bytes>) {
        self.output.push(Output::Send { link, message: message.into(), is_droppable: false });
    }

    fn answer(&mut self, link: LinkId, id: FrameId, status: Status, data: &[u8]) {
        self.send(link, frame::response(id, status, data));
    }

    fn answer_with_text(&mut self, link: LinkId, id: FrameId, status: Status, text: &str) {
        self.send(link, frame::text_response(id, status, text));
    }

    /// Answers with data that may be large. Returns false if there is no memory for that, and nothing was sent.
    fn try_answer(&mut self, link: LinkId, id: FrameId, data: &[u8]) -> bool {
        let response = self.make_message(data.len(), || frame::response(id, Status::OK, data));
        response.map(|response| self.send(link, response)).is_some()
    }

    /// What a log calls a peer.
    fn label(&self, peer: PeerKey) -> &str {
        self.subscriber_name(peer).map_or("an anonymous component", |name| name)
    }

    /// Remembers a publication. Returns whether it has been here.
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

    /// Notes that a peer has no link any more.
    fn disconnect(&mut self, key: PeerKey) {
        self.unlink(key);
        let peer = &mut self.peers[key];
        peer.is_reactive = false;
        peer.unacked.clear();
        peer.waiting.clear();
        peer.exactly_once_ids = publications::exactly_once_ids();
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

    /// Takes its link from a peer.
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
        let peer = &mut self.peers[peer];
        if is_reactive && !peer.is_reactive {
            peer.reactive_since = self.received;
        }
        peer.is_reactive = is_reactive;
    }

    fn add_peer(&mut self) -> PeerKey {
        self.peers.insert(Peer {
            name: None,
            tenant: NO_TENANT.into(),
            link: None,
            is_broker: false,
            upstream: None,
            is_reactive: false,
            reactive_since: 0,
            is_proved: false,
            exposed: BTreeSet::new(),
            subscribed: BTreeSet::new(),
            durable: BTreeSet::new(),
            unprepared: BTreeSet::new(),
            store: None,
            calls: HashMap::new(),
            sweep_due_ms: 0,
            reserved: ByteCounter::default(),
            unacked: HashMap::new(),
            waiting: BTreeMap::new(),
            last_ack_ms: 0,
            left_ms: 0,
            exactly_once_ids: publications::exactly_once_ids(),
        })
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

impl<H> std::fmt::Debug for Router<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router")
            .field("name", &self.config.name)
            .field("links", &self.links.len())
            .finish_non_exhaustive()
    }
}

/// The tenant of a name: what comes after its first dot.
fn tenant_of(name: &str) -> Arc<str> {
    name.split_once('.').map_or(NO_TENANT, |(_, tenant)| tenant).into()
}

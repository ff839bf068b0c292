//! One broker of the mesh, as a state machine.

use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    sync::Arc,
};

use queen_fabric::members::Members;
use queen_wire::mesh::{HandshakeError, Identity, Listener, Message, Nonce, Secret, View};

use crate::inbound::{ACTIVE_HEARTBEATS, CloseReason, Inbound, PeerEvent};
use crate::membership::Membership;
use crate::outbound::{Fault, HandshakeProgress, Outbound, QueuedFrame};
use crate::pauses::Pauses;
use crate::peers::Peer;
use crate::stats::{FrameKind, Stats};

/// The label that tells the handshake of a mesh connection from that of a peer link.
pub(crate) const LABEL: &str = "queen-mesh/1";

/// How long a handshake may take.
pub const HANDSHAKE_MS: u64 = 5_000;

/// The maximum number of accepted connections whose peers have not authenticated. Further ones are closed at once.
pub const UNPROVEN_MAX: usize = 64;

/// The maximum number of server ids that a node remembers. Beyond that, it forgets those of dead peers, or refuses new
/// ones.
pub const IDS_MAX: usize = 256;

/// The maximum number of bytes of incomplete frames, on all connections together. The connection that exceeds it is
/// closed.
pub const INPUT_BYTES_MAX: usize = 64 << 20;

/// The number of a connection. The caller chooses it and never uses it again.
pub type Connection = u64;

/// The configuration of a mesh node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node's identity.
    pub me: Identity,
    /// The peers that it dials.
    pub peers: Vec<Peer>,
    /// The secret that all of them share. Without it there is no authentication, and the node is its only member.
    pub secret: Option<Secret>,
    /// Whether the old handshake is used and accepted. Without a secret it always is.
    pub legacy: bool,
    /// How long a connection may be without a frame before a heartbeat is sent, in milliseconds.
    pub heartbeat_ms: u64,
    /// A peer is reported dead after this time without a frame, in milliseconds.
    pub dead_ms: u64,
    /// A peer is no member any more after this time without a frame, in milliseconds.
    pub member_ttl_ms: u64,
}

/// A message from a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerMessage {
    /// The sender's server id.
    pub from: Arc<str>,
    /// The message.
    pub message: Message,
}

/// What the caller has to do or to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Resolve and dial this peer, given by its index in the setting. Then report the outcome.
    Dial(usize),
    /// Dial a peer's HTTP port, and report to [`Node::probed`] whether it refuses.
    Probe {
        /// The peer's incarnation.
        epoch: u64,
        /// The base address of the port.
        http_addr: String,
    },
    /// Close this connection. Do not report anything about it any more.
    Close(Connection),
    /// A peer has sent this.
    Deliver(PeerMessage),
    /// The members are these from now on.
    Members(Members),
    /// The other end of a connection has this node's own id: either a second node uses it, or this node is among its
    /// own peers.
    SelfConnection {
        /// The peer's index in the setting; `None` if the other end has dialled.
        peer: Option<usize>,
        /// The connection, which is closed next.
        connection: Connection,
        /// Whether this node is at both ends.
        is_self: bool,
    },
    /// Two nodes use this id at the same time. The one that came second is refused.
    DuplicateServerId(Arc<str>),
    /// The other end of a connection, which is closed next, has another secret or none.
    WrongSecret(Connection),
    /// A node with this id has authenticated, but is not among the configured peers. It is only a member here
    /// while another member lists it.
    UnconfiguredPeer(Arc<str>),
}

/// A node of the mesh.
pub struct Node {
    config: Config,
    nonces: Box<dyn FnMut() -> Nonce + Send>,
    outbound: Vec<Outbound>,
    inbound: BTreeMap<Connection, Inbound>,
    membership: Membership,
    /// When each id was last heard, including those that are no members.
    heard_ms: BTreeMap<Arc<str>, u64>,
    pauses: Pauses,
    stats: Stats,
    actions: VecDeque<Action>,
    /// The maintenance switches for pushes and pops. A peer gets them before anything else, so that it need not wait
    /// for a change. `None` while they are unknown or do not concern the peers.
    switches: Option<(bool, bool)>,
    /// Whether this node has users, which peers get in the same way. `None` until they are read, and without `QUEEN_USERS`.
    has_users: Option<bool>,
    is_leaving: bool,
    /// The view that the peers were sent last.
    view: View,
}

impl Node {
    /// Makes a node that starts now. `nonces` returns random numbers that nobody can guess.
    #[must_use]
    pub fn new(config: Config, nonces: Box<dyn FnMut() -> Nonce + Send>, now_ms: u64) -> Self {
        let outbound: Vec<_> = config.peers.iter().map(|peer| Outbound::new(peer.clone(), now_ms)).collect();
        let provable = config.peers.iter().filter(|_| config.secret.is_some());
        let provable = provable.map(|peer| peer.host.as_str().into()).collect();
        let membership = Membership::new(config.me.clone(), provable, config.member_ttl_ms, now_ms);
        let actions = VecDeque::from([Action::Members(membership.snapshot().clone())]);
        let mut node = Self {
            config,
            nonces,
            outbound,
            inbound: BTreeMap::new(),
            membership,
            heard_ms: BTreeMap::new(),
            pauses: Pauses::default(),
            stats: Stats::default(),
            actions,
            switches: None,
            has_users: None,
            is_leaving: false,
            view: View::default(),
        };
        node.pauses.run(None, now_ms);
        node.advance(now_ms);
        node
    }

    /// The configured peers.
    #[must_use]
    pub fn peers(&self) -> &[Peer] {
        &self.config.peers
    }

    /// Replaces the configured peers. Those that stay keep their connections, but not their indexes: see
    /// [`dialling`](Self::dialling).
    pub fn set_peers(&mut self, peers: Vec<Peer>, now_ms: u64) {
        let index_of = |peer: &Peer| self.config.peers.iter().position(|other| other == peer);
        let mut before: Vec<_> = self.outbound.drain(..).map(Some).collect();
        for peer in &peers {
            let kept = index_of(peer).and_then(|at| before[at].take());
            self.outbound.push(kept.unwrap_or_else(|| Outbound::new(peer.clone(), now_ms)));
        }
        self.actions.extend(before.iter().flatten().filter_map(Outbound::connection).map(Action::Close));
        let provable = peers.iter().filter(|_| self.config.secret.is_some());
        self.membership
            .set_configured(provable.map(|peer| (peer.host.as_str().into(), index_of(peer))).collect(), now_ms);
        self.config.peers = peers;
        self.advance(now_ms);
    }

    /// The index of a peer for which the outcome of a dial is awaited. `None` if it was taken off the list meanwhile.
    #[must_use]
    pub fn dialling(&self, peer: &Peer) -> Option<usize> {
        self.outbound.iter().position(|outbound| outbound.peer == *peer && outbound.is_dialling())
    }

    /// Replaces the secret of a node that has one. All connections are made anew, so none outlives the secret that it was
    /// authenticated with. That takes much less time than a member may be silent.
    pub fn set_secret(&mut self, secret: Secret, now_ms: u64) {
        let Some(own) = &mut self.config.secret else { return };
        *own = secret;
        self.actions.extend(std::mem::take(&mut self.inbound).into_keys().map(Action::Close));
        for outbound in &mut self.outbound {
            self.actions.extend(outbound.connection().map(Action::Close));
            outbound.dial_anew(now_ms);
        }
        self.advance(now_ms);
    }

    /// Whether this node serves no partitions because most of the peers that accept its connections do not dial it.
    #[must_use]
    pub fn is_unlisted(&self) -> bool {
        self.view.is_unlisted
    }

    /// Returns the next action for the caller.
    pub fn take_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// The next bytes to send on a connection, once the socket has taken the last ones. Call this after every other
    /// call.
    pub fn take_output(&mut self, connection: Connection, now_ms: u64) -> Option<Vec<u8>> {
        if let Some(inbound) = self.inbound.get_mut(&connection) {
            return inbound.take_output();
        }
        let heartbeat_ms = self.membership.heartbeat_ms(self.config.heartbeat_ms);
        let outbound = self.outbound.iter_mut().find(|outbound| outbound.connection() == Some(connection));
        outbound.and_then(|outbound| outbound.take_output(heartbeat_ms, now_ms))
    }

    /// When [`advance`](Self::advance) is due.
    #[must_use]
    pub fn next_ms(&self, now_ms: u64) -> Option<u64> {
        let outbound = self.outbound.iter().filter_map(|outbound| outbound.next_ms(now_ms));
        let silence_deadline =
            self.outbound.iter().filter_map(|outbound| self.silence_deadline(outbound)).map(|(_, at_ms)| at_ms);
        let inbound = self.inbound.values().map(|inbound| self.close_deadline(inbound).0);
        let silences = silence_deadline.chain(inbound).chain(self.membership.next_ms(self.pauses.listened_ms(now_ms)));
        outbound.chain(silences.map(|at_ms| self.pauses.postpone(at_ms))).min()
    }

    /// The time by which the silence of peers is judged. After a pause of this node, it is earlier than `now_ms`.
    fn listened_ms(&mut self, now_ms: u64) -> u64 {
        let due_ms = self.pauses.idle_since_ms(now_ms).and_then(|since_ms| self.next_ms(since_ms));
        self.pauses.run(due_ms, now_ms);
        self.pauses.listened_ms(now_ms)
    }

    /// Does what is due: dials peers, ends handshakes that take too long, and removes members that are silent.
    pub fn advance(&mut self, now_ms: u64) {
        let listened_ms = self.listened_ms(now_ms);
        for peer in 0..self.outbound.len() {
            let silence_deadline =
                self.silence_deadline(&self.outbound[peer]).filter(|&(_, at_ms)| at_ms <= listened_ms);
            if let Some(id) = silence_deadline.map(|(id, _)| Arc::clone(id)) {
                self.stats.fault("silent");
                self.redial(peer, &id, now_ms);
            }
            if self.outbound[peer].is_late(now_ms) {
                self.stats.failed("timeout");
                self.close_outbound(peer, false, now_ms);
            }
            if self.outbound[peer].is_due(now_ms) {
                self.actions.push_back(Action::Dial(peer));
            }
        }
        let late = |(&connection, inbound): (&Connection, &Inbound)| {
            let (at_ms, reason) = self.close_deadline(inbound);
            (at_ms <= listened_ms).then_some((connection, reason))
        };
        for (connection, reason) in self.inbound.iter().filter_map(late).collect::<Vec<_>>() {
            match reason {
                CloseReason::Unproven => self.stats.failed("timeout"),
                CloseReason::Silent => self.stats.fault("silent"),
                CloseReason::Replaced => {}
            }
            self.close_inbound(connection);
        }
        self.update_members(now_ms);
    }

    /// When to redial a peer because it is silent and so no member any more. A firewall between the nodes may have
    /// forgotten the connections of both, which neither end is told. This happens once each time that the peer falls
    /// silent.
    fn silence_deadline<'o>(&self, outbound: &'o Outbound) -> Option<(&'o Arc<str>, u64)> {
        let (id, since_ms) = outbound.up_since()?;
        let at_ms = self.heard_ms.get(id)? + self.config.member_ttl_ms;
        (since_ms < at_ms).then_some((id, at_ms))
    }

    /// Closes a connection that may be lost, and dials again at once.
    fn redial(&mut self, peer: usize, id: &Arc<str>, now_ms: u64) {
        self.membership.lost(id);
        self.close_outbound(peer, false, now_ms);
        self.outbound[peer].dialled_by(id, now_ms);
    }

    fn close_deadline(&self, inbound: &Inbound) -> (u64, CloseReason) {
        inbound.close_deadline(self.config.heartbeat_ms, self.config.dead_ms)
    }

    /// The caller has connected to a peer.
    pub fn dialled(&mut self, peer: usize, connection: Connection, now_ms: u64) {
        let nonce = (self.nonces)();
        let Config { me, secret, heartbeat_ms, .. } = &self.config;
        self.outbound[peer].dialled(connection, secret.as_ref(), me, &nonce, *heartbeat_ms, now_ms);
        if self.config.secret.is_none() {
            self.greet(peer);
        }
    }

    /// The caller could not connect to a peer. `is_refused` says whether its host has said that nothing listens there.
    pub fn dial_failed(&mut self, peer: usize, is_refused: bool, now_ms: u64) {
        let jitter = self.jitter();
        self.outbound[peer].ended(false, self.config.legacy, jitter, now_ms);
        self.membership.dial_failed(peer, is_refused);
        self.update_members(now_ms);
    }

    /// The outcome of an [`Action::Probe`].
    pub fn probed(&mut self, epoch: u64, is_refused: bool, now_ms: u64) {
        self.membership.probed(epoch, is_refused);
        self.update_members(now_ms);
    }

    /// This node has had a call with a deadline. For [a while](crate::DEADLINES_MS), all nodes then look out for quiet members.
    pub fn note_deadlines(&mut self, now_ms: u64) {
        self.membership.note_deadlines(now_ms);
        self.update_members(now_ms);
    }

    /// The caller has accepted a connection from `remote`.
    pub fn accepted(&mut self, connection: Connection, remote: IpAddr, now_ms: u64) {
        let unauthenticated = self.inbound.values().filter(|inbound| inbound.is_unproven()).count();
        if unauthenticated >= UNPROVEN_MAX {
            self.stats.failed("too_many");
            self.actions.push_back(Action::Close(connection));
            return;
        }
        let nonce = (self.nonces)();
        let Config { me, secret, legacy, .. } = &self.config;
        let listener = Listener::new(secret.clone(), LABEL, &me.server_id, *legacy, nonce);
        self.inbound.insert(connection, Inbound::new(remote, listener, now_ms + HANDSHAKE_MS));
    }

    /// The caller has accepted a connection that the other end has reset already.
    pub fn accepted_after_reset(&mut self) {
        self.stats.failed("closed");
    }

    /// Bytes arrived on a connection.
    pub fn received(&mut self, connection: Connection, bytes: &[u8], now_ms: u64) {
        match self.peer_of(connection) {
            Some(peer) => self.received_outbound(peer, bytes, now_ms),
            None => self.received_inbound(connection, bytes, now_ms),
        }
        self.update_members(now_ms);
    }

    fn received_outbound(&mut self, peer: usize, bytes: &[u8], now_ms: u64) {
        match self.outbound[peer].received(bytes, self.config.heartbeat_ms, now_ms) {
            Ok(HandshakeProgress::Pending) => {}
            Ok(HandshakeProgress::Proven(listener)) => {
                self.membership.listener_proved(peer, &listener.server_id.as_str().into());
                self.actions.extend(self.membership.unconfigured().map(Action::UnconfiguredPeer));
                self.greet(peer);
                self.outbound[peer].send_urgent(Message::View(self.view.clone()));
            }
            Err(fault) => {
                let is_own = self.count(&fault, self.outbound[peer].connection());
                if is_own {
                    self.membership.listener_proved(peer, &self.config.me.server_id.as_str().into());
                    let has_nonce = |inbound: &Inbound| inbound.has_nonce(self.outbound[peer].nonce());
                    let is_self = self.inbound.values().any(has_nonce);
                    let own = |connection| Action::SelfConnection { peer: Some(peer), connection, is_self };
                    self.actions.extend(self.outbound[peer].connection().map(own));
                }
                self.close_outbound(peer, is_own, now_ms);
            }
        }
    }

    /// Queues what a peer has to know before anything else.
    fn greet(&mut self, peer: usize) {
        let outbound = &mut self.outbound[peer];
        if let Some((push, pop)) = self.switches {
            outbound.send_urgent(Message::Maintenance(push));
            outbound.send_urgent(Message::PopMaintenance(pop));
        }
        if let Some(has_users) = self.has_users {
            outbound.send_urgent(Message::HasUsers(has_users));
        }
        if self.is_leaving {
            outbound.send_urgent(Message::Leaving);
        }
    }

    fn received_inbound(&mut self, connection: Connection, bytes: &[u8], now_ms: u64) {
        let Some(inbound) = self.inbound.get_mut(&connection) else { return };
        let mut events = Vec::new();
        let outcome = inbound.received(bytes, now_ms, |event| events.push(event));
        for event in events {
            if !self.handle_event(connection, event, now_ms) {
                return self.close_inbound(connection);
            }
        }
        if let Err(fault) = outcome {
            if self.count(&fault, Some(connection)) {
                let has_nonce = |outbound: &Outbound| self.inbound[&connection].has_nonce(outbound.nonce());
                let is_self = self.outbound.iter().any(has_nonce);
                self.actions.push_back(Action::SelfConnection { peer: None, connection, is_self });
            }
            self.close_inbound(connection);
        } else if self.inbound.values().map(Inbound::input_bytes).sum::<usize>() > INPUT_BYTES_MAX {
            self.stats.fault("no_room");
            self.close_inbound(connection);
        }
    }

    /// Handles an event of an accepted connection. Returns whether the connection may stay open.
    fn handle_event(&mut self, connection: Connection, event: PeerEvent, now_ms: u64) -> bool {
        if let PeerEvent::Identified { peer, is_proven } = &event {
            let id: Arc<str> = peer.server_id.as_str().into();
            if !self.replace_older(connection, &id, peer.epoch, now_ms) {
                self.stats.failed("same_id");
                self.actions.push_back(Action::DuplicateServerId(id));
                return false;
            }
            if !self.make_room_for(&id, now_ms) {
                self.stats.failed("too_many");
                return false;
            }
            if *is_proven {
                let remote = self.inbound[&connection].remote();
                self.membership.dialer_proved(peer, remote, now_ms);
                self.actions
                    .extend(self.membership.unconfigured().filter(|other| *other == id).map(Action::UnconfiguredPeer));
                for peer in 0..self.outbound.len() {
                    // A peer that dials again may have lost the connection from this node as well. So that one is
                    // redialled too, unless it is new itself.
                    let up_since = self.outbound[peer].up_since().filter(|&(of, _)| *of == id);
                    if up_since.is_some_and(|(_, since_ms)| since_ms + self.config.member_ttl_ms <= now_ms) {
                        self.redial(peer, &id, now_ms);
                    }
                    // A peer counts this node as a member once this node has dialled it, and waits for that when it
                    // starts.
                    self.outbound[peer].dialled_by(&id, now_ms);
                }
            }
        }
        let heartbeat_ms = self.config.heartbeat_ms;
        let Some(inbound) = self.inbound.get_mut(&connection) else { return false };
        let Some(id) = inbound.id().cloned() else { return true };
        let (is_proven, remote) = (inbound.is_proven(), inbound.remote());
        if inbound.resolve_contest(heartbeat_ms, now_ms) {
            self.refuse_newer(connection, &id);
        }
        self.heard_ms.insert(Arc::clone(&id), now_ms);
        if is_proven {
            self.membership.heard(&id, now_ms);
        }
        let kind = match &event {
            PeerEvent::Identified { .. } => return true,
            PeerEvent::Message(message) => FrameKind::of(message),
            PeerEvent::Unknown => FrameKind::Unknown,
            PeerEvent::Malformed => {
                self.stats.fault("malformed");
                return true;
            }
        };
        *self.stats.received.entry((Arc::clone(&id), kind)).or_default() += 1;
        match event {
            PeerEvent::Message(Message::Heartbeat)
            | PeerEvent::Unknown
            | PeerEvent::Malformed
            | PeerEvent::Identified { .. } => {}
            PeerEvent::Message(Message::Leaving) => {
                if is_proven {
                    self.membership.leaves(&id, now_ms);
                }
            }
            PeerEvent::Message(Message::HasUsers(has_users)) => {
                if is_proven {
                    self.membership.set_has_users(&id, has_users);
                }
            }
            PeerEvent::Message(Message::View(view)) => {
                if is_proven {
                    self.membership.set_view(&id, view, remote);
                }
            }
            PeerEvent::Message(message) => self.actions.push_back(Action::Deliver(PeerMessage { from: id, message })),
        }
        true
    }

    /// Makes room to remember an id, if necessary. Returns whether there is room.
    fn make_room_for(&mut self, id: &Arc<str>, now_ms: u64) -> bool {
        if self.heard_ms.contains_key(id) || self.heard_ms.len() < IDS_MAX {
            return true;
        }
        let oldest = self.heard_ms.iter().min_by_key(|&(_, &at_ms)| at_ms);
        let (oldest, &at_ms) = oldest.expect("there are many");
        if now_ms < at_ms + self.config.dead_ms {
            return false;
        }
        let oldest = Arc::clone(oldest);
        self.heard_ms.remove(&oldest);
        self.stats.received.retain(|(of, _), _| *of != oldest);
        self.membership.forget(&oldest);
        for connection in self.connections_of(&oldest) {
            self.close_inbound(connection);
        }
        true
    }

    /// The accepted connections of an id, the oldest first.
    fn connections_of(&self, id: &Arc<str>) -> Vec<Connection> {
        let of = |(&connection, inbound): (&Connection, &Inbound)| (inbound.id() == Some(id)).then_some(connection);
        let mut connections: Vec<_> = self.inbound.iter().filter_map(of).collect();
        connections.sort_by_key(|connection| (self.inbound[connection].since_ms(), *connection));
        connections
    }

    /// Closes older connections of an id: they belong to its last incarnation, or were cut without this node noticing.
    /// Returns false if another incarnation is still active on one of them. Then two nodes have the same id, and the
    /// new one has to go.
    ///
    /// The old handshake does not include the incarnation. There the oldest connection stays open beside the new one.
    /// If it is used, there are two nodes; if it is not, it was abandoned.
    fn replace_older(&mut self, connection: Connection, id: &Arc<str>, epoch: Option<u64>, now_ms: u64) -> bool {
        let mut older = self.connections_of(id);
        older.retain(|&other| other != connection);
        let active_ms = ACTIVE_HEARTBEATS * self.config.heartbeat_ms;
        let is_active = self.heard_ms.get(id).is_some_and(|&at_ms| now_ms < at_ms + active_ms);
        match epoch {
            Some(_) if is_active && older.iter().any(|other| self.inbound[other].epoch() != epoch) => return false,
            Some(_) => {}
            None if older.is_empty() => {}
            None => {
                let oldest = older.remove(0);
                self.inbound.get_mut(&oldest).expect("just found").contest(now_ms);
            }
        }
        for other in older {
            self.close_inbound(other);
        }
        true
    }

    /// Two nodes use an id at the same time, the first of them on this connection. Closes the connections of the other.
    fn refuse_newer(&mut self, connection: Connection, id: &Arc<str>) {
        for other in self.connections_of(id) {
            if other != connection {
                self.stats.failed("same_id");
                self.close_inbound(other);
                self.actions.push_back(Action::DuplicateServerId(Arc::clone(id)));
            }
        }
    }

    /// Closes a connection that has not taken any of its output for too long.
    pub fn stalled(&mut self, connection: Connection, now_ms: u64) {
        self.stats.fault("stalled");
        match self.peer_of(connection) {
            Some(peer) => self.close_outbound(peer, false, now_ms),
            None => self.close_inbound(connection),
        }
        self.update_members(now_ms);
    }

    /// A connection has ended on its own.
    pub fn closed(&mut self, connection: Connection, now_ms: u64) {
        if self.inbound.remove(&connection).is_some_and(|inbound| inbound.is_unproven()) {
            self.stats.failed("closed");
        }
        if let Some(peer) = self.peer_of(connection) {
            // A proxy in front of a dead peer accepts a connection, and then closes it.
            self.membership.set_refuses(peer, !self.outbound[peer].is_up());
            let jitter = self.jitter();
            self.outbound[peer].closed(self.config.legacy, jitter, now_ms);
        }
        self.update_members(now_ms);
    }

    /// Sends a message to every peer. It is a hint and may be lost.
    pub fn send(&mut self, message: Message) {
        let queued = QueuedFrame::new(message);
        for outbound in &mut self.outbound {
            outbound.send(&queued);
        }
    }

    /// Sets the maintenance switches for pushes and pops. Peers that connect later get them before anything else. Peers
    /// that are connected get those for which `tell_push` or `tell_pop` is true.
    pub fn set_switches(&mut self, (push, tell_push): (bool, bool), (pop, tell_pop): (bool, bool)) {
        self.switches = Some((push, pop));
        for outbound in &mut self.outbound {
            if tell_push {
                outbound.send_urgent(Message::Maintenance(push));
            }
            if tell_pop {
                outbound.send_urgent(Message::PopMaintenance(pop));
            }
        }
    }

    /// Sets whether this node has a user, a rule or a client quota, and announces that.
    pub fn set_has_users(&mut self, has_users: bool, now_ms: u64) {
        self.has_users = Some(has_users);
        self.membership.set_has_users(&self.config.me.server_id, has_users);
        for outbound in &mut self.outbound {
            outbound.send_urgent(Message::HasUsers(has_users));
        }
        self.update_members(now_ms);
    }

    /// This node owns nothing from now on, and announces that.
    pub fn leave(&mut self, now_ms: u64) {
        self.is_leaving = true;
        self.membership.leave();
        for outbound in &mut self.outbound {
            outbound.send_urgent(Message::Leaving);
        }
        self.update_members(now_ms);
    }

    /// Whether every connected peer has been sent its urgent messages: the switches, or the announcement that this node
    /// leaves.
    #[must_use]
    pub fn has_sent_urgent(&self) -> bool {
        self.outbound.iter().all(Outbound::has_sent_urgent)
    }

    /// The members now.
    #[must_use]
    pub fn members(&self) -> &Members {
        self.membership.snapshot()
    }

    /// The ids that were heard, and whether they count as alive now.
    pub fn alive(&self, now_ms: u64) -> impl Iterator<Item = (&Arc<str>, bool)> {
        self.heard_ms.iter().map(move |(id, &at_ms)| (id, now_ms < at_ms + self.config.dead_ms))
    }

    /// The peer that a connection was dialled to, by its index in the setting, while the connection is open.
    #[must_use]
    pub fn peer_of(&self, connection: Connection) -> Option<usize> {
        self.outbound.iter().position(|outbound| outbound.connection() == Some(connection))
    }

    /// Whether frames can be sent to a peer now.
    #[must_use]
    pub fn is_connected(&self, peer: usize) -> bool {
        self.outbound[peer].is_up()
    }

    /// The counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let dialled = self.outbound.iter().filter(|outbound| outbound.is_by_previous()).count();
        let accepted = self.inbound.values().filter(|inbound| inbound.is_by_previous()).count();
        Stats {
            peers: self.outbound.iter().map(Outbound::stats).collect(),
            by_previous_secret: dialled + accepted,
            ..self.stats.clone()
        }
    }

    /// Counts why a connection is closed. Returns whether it is because the other end has this node's own id.
    fn count(&mut self, fault: &Fault, connection: Option<Connection>) -> bool {
        if matches!(fault, Fault::Handshake(HandshakeError::Mac)) {
            self.actions.extend(connection.map(Action::WrongSecret));
        }
        match fault {
            Fault::Frame(error) => self.stats.fault(error.reason()),
            Fault::Handshake(error) => self.stats.handshake_failed(*error),
        }
        matches!(fault, Fault::Handshake(HandshakeError::SameId))
    }

    fn close_outbound(&mut self, peer: usize, is_own: bool, now_ms: u64) {
        let jitter = self.jitter();
        let outbound = &mut self.outbound[peer];
        self.actions.extend(outbound.connection().map(Action::Close));
        outbound.ended(is_own, self.config.legacy, jitter, now_ms);
    }

    fn close_inbound(&mut self, connection: Connection) {
        if self.inbound.remove(&connection).is_some() {
            self.actions.push_back(Action::Close(connection));
        }
    }

    fn update_members(&mut self, now_ms: u64) {
        let is_connected = |id: &Arc<str>| self.inbound.values().any(|inbound| inbound.id() == Some(id));
        self.membership.set_connections(|peer| self.outbound[peer].is_up(), is_connected);
        let listened_ms = self.listened_ms(now_ms);
        self.actions.extend(self.membership.advance(listened_ms).map(Action::Members));
        while let Some((epoch, http_addr)) = self.membership.take_probe() {
            self.actions.push_back(Action::Probe { epoch, http_addr });
        }
        if self.view != *self.membership.view() {
            self.view = self.membership.view().clone();
            for outbound in self.outbound.iter_mut().filter(|outbound| outbound.up_since().is_some()) {
                outbound.send_urgent(Message::View(self.view.clone()));
            }
        }
    }

    fn jitter(&mut self) -> u64 {
        let nonce = (self.nonces)();
        u64::from_le_bytes(*nonce.first_chunk().expect("a nonce is longer"))
    }
}

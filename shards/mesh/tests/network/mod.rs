//! Mesh nodes in virtual time, on a simulated network. It delays data, drops connections, can block or reject either
//! direction between two nodes, and can pause a node.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::{IpAddr, Ipv4Addr},
};

use queen_mesh::{Action, Config, Connection, Node, Peer};
use queen_testing::Random;
use queen_wire::mesh::{Framing, Identity, Next, Secret, append_frame};

/// Most data arrives within 30 ms, and some takes up to 3 s.
pub const FAULTY_DELAYS_MS: (u64, u64) = (30, 3_000);

/// The secret that all nodes have at first.
pub const SECRET: &str = "known to all";

/// When a dial is retried if its packets are lost, counted from its start. Linux has the same schedule. At the last of
/// these times, the dial fails.
const DIAL_RETRIES_MS: [u64; 3] = [1_000, 3_000, 5_000];

/// How long the kernel waits for the acknowledgement of sent data. Then it closes the sender's end of the connection.
const UNACKNOWLEDGED_MAX_MS: u64 = 7_000;

const REMOTE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// An event. Events of the same time are handled in the order in which they were planned.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// A dial succeeds, fails, or is retried.
    Dialled { from: usize, incarnation: u64, to: usize, began_ms: u64 },
    /// The next bytes in flight to this end of a connection have arrived.
    Arrived { connection: Connection, to_listener: bool },
    /// This end of a connection learns that it was closed.
    Closed { connection: Connection, at_listener: bool },
    /// A node's `advance` is due.
    Advance { node: usize, incarnation: u64 },
    /// A dial to the HTTP port of the process with this epoch ends.
    Probed { from: usize, incarnation: u64, epoch: u64 },
}

/// A port of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    Mesh,
    Http,
}

/// The node and the incarnation of an epoch.
fn process_of(epoch: u64) -> (usize, u64) {
    ((epoch & 0xff) as usize, epoch >> 8)
}

/// A connection.
struct Wire {
    /// The dialer and the listener, each with its incarnation.
    ends: [(usize, u64); 2],
    /// The bytes in flight to the dialer and to the listener, each with the time at which they arrive.
    in_flight: [VecDeque<(u64, Vec<u8>)>; 2],
    /// Whether each end is open: it has not closed the connection, and does not know that the other end has.
    open: [bool; 2],
    /// A firewall has forgotten the connection and drops all its packets.
    is_forgotten: bool,
}

/// A listener's CHALLENGE without its second proof, which an older dialer does not read.
fn without_other_proof(challenge: &[u8]) -> Vec<u8> {
    let Ok(Next::Frame { tag, payload, .. }) = Framing::unauthenticated().next(challenge) else { panic!("a frame") };
    let text = String::from_utf8_lossy(payload);
    let first = text.split(",\"other_mac\"").next().expect("a first part");
    let mut out = Vec::new();
    append_frame(&mut out, tag, format!("{}}}", first.trim_end_matches('}')).as_bytes(), None);
    out
}

/// The nodes and the network between them.
pub struct Network {
    seed: u64,
    pub random: Random,
    pub now_ms: u64,
    /// By time and number.
    events: BTreeMap<(u64, u64), Event>,
    /// How many events were planned so far. This is the number of the last one.
    planned: u64,
    nodes: Vec<Option<Node>>,
    incarnations: Vec<u64>,
    /// The secret that each node gets at its next start.
    secrets: Vec<Secret>,
    /// The nodes that each one lists as its peers.
    lists: Vec<Vec<usize>>,
    /// Nodes of an older version, which read only the first of a listener's proofs.
    older: BTreeSet<usize>,
    wires: BTreeMap<Connection, Wire>,
    next_connection: Connection,
    /// The blocked directions: sender and receiver.
    parted: BTreeSet<(usize, usize)>,
    /// The dialers and listeners between which a firewall refuses connections to a port.
    rejected: BTreeSet<(usize, usize, Port)>,
    /// Until when each node is paused.
    paused_until_ms: Vec<u64>,
    /// How long data takes to arrive: usually up to the first number, and in one of twenty cases up to the second. If
    /// the second is 0, always up to the first.
    delays_ms: (u64, u64),
    /// When the next `advance` of each node is planned.
    advances_ms: Vec<u64>,
    /// How many messages each node has received from each server id.
    pub heard: BTreeMap<(usize, String), u64>,
}

impl Network {
    /// Creates a network of `count` nodes and starts all of them.
    pub fn new(seed: u64, count: usize, delays_ms: (u64, u64), random: Random) -> Self {
        let mut network = Self {
            seed,
            random,
            now_ms: 0,
            events: BTreeMap::new(),
            planned: 0,
            nodes: (0..count).map(|_| None).collect(),
            incarnations: vec![0; count],
            secrets: vec![Secret::new(SECRET).expect("a secret"); count],
            lists: (0..count).map(|node| (0..count).filter(|&other| other != node).collect()).collect(),
            older: BTreeSet::new(),
            wires: BTreeMap::new(),
            next_connection: 1,
            parted: BTreeSet::new(),
            rejected: BTreeSet::new(),
            paused_until_ms: vec![0; count],
            delays_ms,
            advances_ms: vec![0; count],
            heard: BTreeMap::new(),
        };
        for node in 0..count {
            network.start(node);
        }
        network
    }

    /// The number of nodes, including those that are not running.
    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    /// A node. `None` if it is not running.
    pub fn node(&self, node: usize) -> Option<&Node> {
        self.nodes[node].as_ref()
    }

    /// How many times a node has started.
    pub fn incarnation(&self, node: usize) -> u64 {
        self.incarnations[node]
    }

    /// Whether this direction is blocked.
    pub fn is_blocked(&self, from: usize, to: usize) -> bool {
        self.parted.contains(&(from, to))
    }

    /// Blocks this direction. All data that is sent in it is lost.
    pub fn part(&mut self, from: usize, to: usize) {
        self.parted.insert((from, to));
    }

    /// Unblocks all directions.
    pub fn heal(&mut self) {
        self.parted.clear();
        self.rejected.clear();
    }

    /// A firewall resets the connections that one node has dialled to the other, and refuses new ones to these ports.
    pub fn reject(&mut self, dialer: usize, listener: usize, ports: &[Port]) {
        self.rejected.extend(ports.iter().map(|&port| (dialer, listener, port)));
        let between = self.wires.iter().filter(|(_, wire)| wire.ends.map(|(node, _)| node) == [dialer, listener]);
        for connection in Vec::from_iter(between.map(|(&connection, _)| connection)) {
            self.plan_close(connection, false);
            self.plan_close(connection, true);
        }
    }

    /// Stops a node for a while. When it wakes, its timer fires before it reads anything.
    pub fn pause(&mut self, node: usize, time_ms: u64) {
        if !self.is_paused(node) {
            self.paused_until_ms[node] = self.now_ms + time_ms;
            self.plan(time_ms, Event::Advance { node, incarnation: self.incarnations[node] });
        }
    }

    /// Whether a node is paused.
    pub fn is_paused(&self, node: usize) -> bool {
        self.now_ms < self.paused_until_ms[node]
    }

    /// The nodes that have to run for an event.
    fn actors(&self, event: &Event) -> Vec<usize> {
        match *event {
            Event::Dialled { from, to, .. } => vec![from, to],
            Event::Advance { node, .. } | Event::Probed { from: node, .. } => vec![node],
            Event::Arrived { connection, to_listener: end } | Event::Closed { connection, at_listener: end } => {
                Vec::from_iter(self.wires.get(&connection).map(|wire| wire.ends[usize::from(end)].0))
            }
        }
    }

    /// A firewall forgets the connections that one node has dialled to the other. From now on it drops all their
    /// packets, also those that would close them. New connections work.
    pub fn forget(&mut self, dialer: usize, listener: usize) {
        for wire in self.wires.values_mut().filter(|wire| wire.ends.map(|(node, _)| node) == [dialer, listener]) {
            wire.is_forgotten = true;
            wire.in_flight.iter_mut().for_each(VecDeque::clear);
        }
    }

    /// Sets how long data takes to arrive from now on.
    pub fn set_delays(&mut self, delays_ms: (u64, u64)) {
        self.delays_ms = delays_ms;
    }

    /// Calls `act` with a node if it is running and not paused, and carries out its actions.
    pub fn with(&mut self, node: usize, act: impl FnOnce(&mut Node, u64)) {
        let now_ms = self.now_ms;
        if !self.is_paused(node)
            && let Some(state) = &mut self.nodes[node]
        {
            act(state, now_ms);
            self.carry_out_actions(node);
        }
    }

    fn plan(&mut self, after_ms: u64, event: Event) {
        self.planned += 1;
        self.events.insert((self.now_ms + after_ms, self.planned), event);
    }

    /// Starts a node.
    pub fn start(&mut self, node: usize) {
        self.incarnations[node] += 1;
        (self.advances_ms[node], self.paused_until_ms[node]) = (0, 0);
        // Each incarnation has another address, because a peer is dialled by its name.
        let me = Identity {
            server_id: format!("node-{node}"),
            http_addr: format!("http://10.0.{node}.{}:6632", self.incarnations[node]),
            epoch: self.incarnations[node] << 8 | node as u64,
            lacks_users: false,
        };
        let peers = self.lists[node].iter().copied().map(Self::peer).collect();
        let config = Config {
            me,
            peers,
            secret: Some(self.secrets[node].clone()),
            legacy: false,
            heartbeat_ms: 1_000,
            dead_ms: 5_000,
            member_ttl_ms: 4_000,
        };
        let mut nonces = Random::new(self.seed ^ self.incarnations[node] << 32 ^ node as u64);
        let nonces = Box::new(move || {
            let (one, other) = (nonces.next_u64().to_le_bytes(), nonces.next_u64().to_le_bytes());
            let mut nonce = [0; 16];
            nonce[..8].copy_from_slice(&one);
            nonce[8..].copy_from_slice(&other);
            nonce
        });
        self.nodes[node] = Some(Node::new(config, nonces, self.now_ms));
        self.carry_out_actions(node);
    }

    /// Sets the secret that a node gets from its next start on.
    pub fn set_secret(&mut self, node: usize, secret: Secret) {
        self.secrets[node] = secret;
    }

    /// Changes the peers of a node, also while it runs.
    pub fn set_peers(&mut self, node: usize, peers: Vec<usize>) {
        self.lists[node].clone_from(&peers);
        self.with(node, |state, now_ms| state.set_peers(peers.into_iter().map(Self::peer).collect(), now_ms));
    }

    /// Makes a node behave like an older version, which supports only one secret.
    pub fn make_older(&mut self, node: usize) {
        self.older.insert(node);
    }

    /// Crashes a node. Its peers learn after a delay that its connections are closed.
    pub fn crash(&mut self, node: usize) {
        self.nodes[node] = None;
        self.paused_until_ms[node] = 0;
        let incarnation = self.incarnations[node];
        let ended: Vec<_> =
            self.wires.iter().filter(|(_, wire)| wire.ends.contains(&(node, incarnation))).map(|(&id, _)| id).collect();
        for connection in ended {
            let at_listener = self.wires[&connection].ends[1] != (node, incarnation);
            self.plan_close(connection, at_listener);
        }
    }

    /// How long the next data takes to arrive.
    pub fn delay(&mut self) -> u64 {
        let (usual_ms, long_ms) = self.delays_ms;
        match self.random.below(20) {
            0 if long_ms > 0 => self.random.below(long_ms),
            _ => 1 + self.random.below(usual_ms),
        }
    }

    fn peer(node: usize) -> Peer {
        Peer { host: format!("node-{node}"), port: 6633 }
    }

    /// Carries out a node's actions and sends its output.
    fn carry_out_actions(&mut self, node: usize) {
        let incarnation = self.incarnations[node];
        let Some(state) = &mut self.nodes[node] else { return };
        let mut actions = Vec::new();
        while let Some(action) = state.take_action() {
            actions.push(action);
        }
        for action in actions {
            match action {
                Action::Close(connection) => self.close(connection, node),
                Action::Dial(peer) => {
                    let (delay_ms, began_ms, to) = (self.delay(), self.now_ms, self.lists[node][peer]);
                    self.plan(delay_ms, Event::Dialled { from: node, incarnation, to, began_ms });
                }
                Action::Deliver(delivered) => {
                    *self.heard.entry((node, delivered.from.to_string())).or_default() += 1;
                }
                Action::Probe { epoch, .. } => {
                    let delay_ms = self.delay();
                    self.plan(delay_ms, Event::Probed { from: node, incarnation, epoch });
                }
                Action::Members(members) => {
                    for process in members.dead_epochs.into_iter().map(process_of) {
                        assert!(
                            !self.is_running(process),
                            "seed {}: node {node} takes {process:?} for dead",
                            self.seed
                        );
                    }
                }
                Action::DuplicateServerId(_) => {}
                // An older node may have another secret than its peer.
                Action::WrongSecret(_) if self.older.contains(&node) => {}
                Action::UnconfiguredPeer(_) if self.lists[node].len() + 1 < self.count() => {}
                Action::WrongSecret(_) | Action::UnconfiguredPeer(_) => {
                    panic!("seed {}: a node was rejected although it is configured and has the secret", self.seed)
                }
                Action::SelfConnection { .. } => panic!("seed {}: a node has dialled itself", self.seed),
            }
        }
        let mine: Vec<_> =
            self.wires.iter().filter(|(_, wire)| wire.ends.contains(&(node, incarnation))).map(|(&id, _)| id).collect();
        for connection in mine {
            let Some(mut bytes) =
                self.nodes[node].as_mut().and_then(|state| state.take_output(connection, self.now_ms))
            else {
                continue;
            };
            let to_listener = self.wires[&connection].ends[0] == (node, incarnation);
            let [dialer, listener] = self.wires[&connection].ends;
            if !to_listener && self.older.contains(&dialer.0) {
                bytes = without_other_proof(&bytes);
            }
            let (from, to) = if to_listener { (dialer.0, listener.0) } else { (listener.0, dialer.0) };
            if self.is_blocked(from, to) || self.wires[&connection].is_forgotten {
                // The data is lost. On a forgotten connection, the sender learns of it when no acknowledgement comes.
                if self.wires[&connection].is_forgotten {
                    self.plan(UNACKNOWLEDGED_MAX_MS, Event::Closed { connection, at_listener: !to_listener });
                }
                continue;
            }
            let delay_ms = self.delay();
            let wire = self.wires.get_mut(&connection).expect("just seen");
            let queue = &mut wire.in_flight[usize::from(to_listener)];
            // The data of a connection arrives in order, so a delay also holds up what is sent later.
            let at_ms = queue.back().map_or(0, |&(at_ms, _)| at_ms).max(self.now_ms + delay_ms);
            // The data arrives in two pieces, cut at random, because a read may end anywhere in a frame.
            let cut = self.random.below(bytes.len() as u64 + 1) as usize;
            for piece in [&bytes[..cut], &bytes[cut..]] {
                if !piece.is_empty() {
                    queue.push_back((at_ms, piece.to_vec()));
                    self.planned += 1;
                    self.events.insert((at_ms, self.planned), Event::Arrived { connection, to_listener });
                }
            }
        }
        let Some(next_ms) = self.nodes[node].as_ref().and_then(|state| state.next_ms(self.now_ms)) else { return };
        let (at_ms, planned_ms) = (next_ms.max(self.now_ms + 1), self.advances_ms[node]);
        if planned_ms <= self.now_ms || at_ms < planned_ms {
            self.advances_ms[node] = at_ms;
            self.plan(at_ms - self.now_ms, Event::Advance { node, incarnation });
        }
    }

    /// A node closes its end of a connection.
    fn close(&mut self, connection: Connection, node: usize) {
        let Some(wire) = self.wires.get_mut(&connection) else { return };
        let at_listener = wire.ends[0] != (node, self.incarnations[node]);
        wire.open[usize::from(at_listener)] = false;
        self.plan_close(connection, !at_listener);
    }

    /// Plans that one end of a connection learns that it is closed. On a forgotten connection it never does.
    fn plan_close(&mut self, connection: Connection, at_listener: bool) {
        if !self.wires[&connection].is_forgotten {
            let delay_ms = self.delay();
            self.plan(delay_ms, Event::Closed { connection, at_listener });
        }
    }

    fn is_running(&self, (node, incarnation): (usize, u64)) -> bool {
        self.nodes[node].is_some() && self.incarnations[node] == incarnation
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Advance { node, incarnation } => {
                if self.is_running((node, incarnation)) {
                    let now_ms = self.now_ms;
                    self.nodes[node].as_mut().expect("a running node").advance(now_ms);
                    self.carry_out_actions(node);
                }
            }
            Event::Probed { from, incarnation, epoch } => {
                let to = process_of(epoch).0;
                let is_closed = !self.is_running(process_of(epoch)) || self.rejected.contains(&(from, to, Port::Http));
                let is_refused = is_closed && !self.is_blocked(from, to) && !self.is_blocked(to, from);
                if self.is_running((from, incarnation)) {
                    self.with(from, |node, now_ms| node.probed(epoch, is_refused, now_ms));
                }
            }
            Event::Dialled { from, incarnation, to, began_ms } => self.dialled(from, incarnation, to, began_ms),
            Event::Arrived { connection, to_listener } => {
                let Some(wire) = self.wires.get_mut(&connection) else { return };
                let Some((_, bytes)) = wire.in_flight[usize::from(to_listener)].pop_front() else { return };
                let end = wire.ends[usize::from(to_listener)];
                if wire.open[usize::from(to_listener)] && self.is_running(end) {
                    let now_ms = self.now_ms;
                    self.nodes[end.0].as_mut().expect("a running node").received(connection, &bytes, now_ms);
                    self.carry_out_actions(end.0);
                }
            }
            Event::Closed { connection, at_listener } => {
                let Some(wire) = self.wires.get_mut(&connection) else { return };
                let end = wire.ends[usize::from(at_listener)];
                let was_open = std::mem::replace(&mut wire.open[usize::from(at_listener)], false);
                if wire.open == [false; 2] {
                    self.wires.remove(&connection);
                }
                if was_open && self.is_running(end) {
                    let now_ms = self.now_ms;
                    self.nodes[end.0].as_mut().expect("a running node").closed(connection, now_ms);
                    self.carry_out_actions(end.0);
                }
            }
        }
    }

    fn dialled(&mut self, from: usize, incarnation: u64, to: usize, began_ms: u64) {
        if !self.is_running((from, incarnation)) {
            return;
        }
        let Some(peer) = self.node(from).and_then(|state| state.dialling(&Self::peer(to))) else { return };
        let now_ms = self.now_ms;
        if self.is_blocked(from, to) || self.is_blocked(to, from) {
            let next_ms = DIAL_RETRIES_MS.into_iter().map(|after_ms| began_ms + after_ms).find(|&at_ms| at_ms > now_ms);
            if let Some(next_ms) = next_ms {
                return self.plan(next_ms - now_ms, Event::Dialled { from, incarnation, to, began_ms });
            }
        }
        let is_late = now_ms >= began_ms + DIAL_RETRIES_MS[2];
        if is_late || self.nodes[to].is_none() || self.rejected.contains(&(from, to, Port::Mesh)) {
            self.nodes[from].as_mut().expect("a running node").dial_failed(peer, !is_late, now_ms);
            return self.carry_out_actions(from);
        }
        let connection = self.next_connection;
        self.next_connection += 1;
        let ends = [(from, incarnation), (to, self.incarnations[to])];
        self.wires.insert(
            connection,
            Wire { ends, in_flight: [VecDeque::new(), VecDeque::new()], open: [true; 2], is_forgotten: false },
        );
        self.nodes[to].as_mut().expect("a running node").accepted(connection, REMOTE, now_ms);
        self.nodes[from].as_mut().expect("a running node").dialled(peer, connection, now_ms);
        self.carry_out_actions(to);
        self.carry_out_actions(from);
    }

    /// The time of the next event.
    pub fn next_ms(&self) -> Option<u64> {
        self.events.first_key_value().map(|(&(at_ms, _), _)| at_ms)
    }

    /// Handles all events up to this time.
    pub fn run_until(&mut self, end_ms: u64) {
        while self.next_ms().is_some_and(|at_ms| at_ms <= end_ms) {
            let ((at_ms, _), event) = self.events.pop_first().expect("just seen");
            self.now_ms = self.now_ms.max(at_ms);
            match self.actors(&event).into_iter().map(|node| self.paused_until_ms[node]).max() {
                Some(until_ms) if until_ms > self.now_ms => self.plan(until_ms - self.now_ms, event),
                _ => self.handle(event),
            }
        }
        self.now_ms = end_ms;
    }
}

//! The tasks of the mesh: sockets and a clock around a [`Node`], and lanes to the other roles.
//!
//! One task accepts connections, one watches the clock, one serves the lane, one delivers the messages of peers, and
//! each connection has one. They report every event to the node, in a plain call, and carry out its actions. Messages
//! of peers wait in a [`Backlog`].

mod backlog;
mod report;
mod socket;

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    future::{pending, poll_fn},
    io,
    net::{IpAddr, SocketAddr},
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{Stream, StreamExt as _};
use queen_contracts::mesh::{Alone, MeshAnswer, MeshAsk, MeshProtocol, ROLE_COUNT, store_role_id};
use queen_fabric::{
    members::Members,
    port::{Incoming, Port, Ticket},
    slice,
};
use queen_runtime::{self as rt, Deadline, LogLimit, Notify, TcpListener, TcpStream, timeout};
use queen_wire::mesh::{Message, QueueName, Secret};

use self::{backlog::Backlog, socket::Socket};
use crate::{Action, Config, Connection, Node, Peer};

/// How long it may take to resolve a peer's name and connect.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a proxy in front of a dead peer's HTTP port may take to close a connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a connection may be silent before the kernel probes the peer.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);

/// A peer may take this much longer to acknowledge sent bytes than it takes to count as dead.
const UNACKNOWLEDGED_EXTRA: Duration = Duration::from_secs(2);

/// How long it may take to tell peers that this node leaves.
const FAREWELL_TIMEOUT: Duration = Duration::from_millis(200);

/// How often to check whether they have been told.
const FAREWELL_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The pause after a connection could not be accepted, for example because no descriptor is left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The configuration of the mesh role.
#[derive(Clone, Debug)]
pub struct MeshConfig {
    /// Why there is no mesh, if there is none. Then nothing listens for peers, and none is dialled.
    pub alone: Option<Alone>,
    /// The node's configuration at the start. It has no peers if there is no mesh.
    pub node: Config,
    /// The address that peers connect to.
    pub listen: SocketAddr,
}

/// What was read again while the mesh runs.
#[derive(Debug)]
pub struct Reloaded {
    /// The peers.
    pub peers: Vec<Peer>,
    /// The secret, if it has changed.
    pub secret: Option<Secret>,
}

/// Runs the mesh until the future is dropped. `listening` is called once its port is open. When `stop` resolves, peers
/// are told that this node leaves, and then `left` is called.
///
/// # Errors
///
/// When the address cannot be listened on.
pub async fn run(
    config: MeshConfig,
    port: Port<MeshProtocol>,
    reloads: impl Stream<Item = Reloaded> + Unpin + 'static,
    stop: impl Future<Output = ()>,
    listening: impl FnOnce(),
    left: impl FnOnce(),
) -> io::Result<()> {
    let listener = config.alone.is_none().then(|| TcpListener::bind(config.listen)).transpose()?;
    let role = Role::new(config, port);
    // Dropped with this future.
    let _tasks = [
        rt::spawn_local(Rc::clone(&role).serve_lane()),
        rt::spawn_local(Rc::clone(&role).watch_clock()),
        rt::spawn_local(Rc::clone(&role).deliver_messages()),
        rt::spawn_local(Rc::clone(&role).accept(listener)),
        rt::spawn_local(Rc::clone(&role).follow_reloads(reloads)),
    ];
    role.act();
    listening();
    stop.await;
    role.node.borrow_mut().leave(role.now_ms());
    role.act();
    let _sent_or_late = timeout(FAREWELL_TIMEOUT, role.farewell()).await;
    left();
    pending().await
}

/// What the tasks share. No cell is borrowed across an `.await` or a call of a waker.
struct Role {
    config: MeshConfig,
    port: Port<MeshProtocol>,
    node: RefCell<Node>,
    started: Instant,
    sockets: RefCell<HashMap<Connection, Rc<Socket>>>,
    last_connection: Cell<Connection>,
    /// The buffer that all sockets are read into.
    scratch: RefCell<Box<[u8]>>,
    /// Signals that the node's next deadline may have changed.
    rearm: Notify,
    members: RefCell<Arc<Members>>,
    /// Requests of roles that have the current members and wait for others.
    watchers: RefCell<Vec<Ticket>>,
    backlog: RefCell<Backlog>,
    message_arrived: Notify,
    /// Messages that other roles have dropped for lack of room.
    dropped_locally: Cell<u64>,
    /// The state of each peer that was logged last.
    logged: RefCell<HashMap<Peer, PeerState>>,
    warned: LogLimit<PROBLEMS>,
}

/// Problems that may repeat.
#[derive(Clone, Copy, Hash)]
enum Problem {
    DuplicateServerId,
    SelfConnection,
    WrongSecret,
    UnconfiguredPeer,
    Unlisted,
    Quiet,
    HintsDropped,
    Accepting,
    Serving,
}

/// The number of problems.
const PROBLEMS: usize = Problem::Serving as usize + 1;

/// The state of a peer, as the log shows it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PeerState {
    Connected,
    Unreachable,
}

impl Role {
    fn new(config: MeshConfig, port: Port<MeshProtocol>) -> Rc<Self> {
        let started = Instant::now();
        let node = Node::new(config.node.clone(), Box::new(rt::random::salt), 0);
        let members = RefCell::new(Arc::new(node.members().clone()));
        Rc::new(Self {
            logged: RefCell::default(),
            config,
            port,
            node: RefCell::new(node),
            started,
            sockets: RefCell::default(),
            last_connection: Cell::new(0),
            scratch: RefCell::new(vec![0; socket::SCRATCH_BYTES].into_boxed_slice()),
            rearm: Notify::default(),
            members,
            watchers: RefCell::default(),
            backlog: RefCell::default(),
            message_arrived: Notify::default(),
            dropped_locally: Cell::new(0),
            warned: LogLimit::default(),
        })
    }

    async fn follow_reloads(self: Rc<Self>, mut reloads: impl Stream<Item = Reloaded> + Unpin) {
        while let Some(Reloaded { peers, secret }) = reloads.next().await {
            // Connections that are made anew for a secret are not lost.
            self.logged.borrow_mut().retain(|peer, _| secret.is_none() && peers.contains(peer));
            self.node.borrow_mut().set_peers(peers, self.now_ms());
            if let Some(secret) = secret {
                self.node.borrow_mut().set_secret(secret, self.now_ms());
            }
            self.act();
        }
    }

    /// Waits until the sockets have taken the urgent messages.
    async fn farewell(&self) {
        while !self.node.borrow().has_sent_urgent() || !self.sockets.borrow().values().all(|socket| socket.is_idle()) {
            rt::sleep(FAREWELL_CHECK_INTERVAL).await;
        }
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Carries out the node's actions, and lets every connection check for something to send.
    fn act(self: &Rc<Self>) {
        loop {
            let action = self.node.borrow_mut().take_action();
            let Some(action) = action else { break };
            match action {
                Action::Dial(peer) => {
                    let peer = self.node.borrow().peers()[peer].clone();
                    rt::spawn_local(Rc::clone(self).dial(peer)).detach();
                }
                Action::Probe { epoch, http_addr } => rt::spawn_local(Rc::clone(self).probe(epoch, http_addr)).detach(),
                Action::Close(connection) => {
                    if let Some(socket) = self.sockets.borrow_mut().remove(&connection) {
                        socket.close();
                    }
                }
                Action::Deliver(delivered) => self.queue_delivery(delivered.message),
                Action::Members(members) => self.publish_members(members),
                Action::SelfConnection { peer, connection, is_self } => {
                    self.warn_self_connection(peer, connection, is_self)
                }
                Action::WrongSecret(connection) => self.warn_wrong_secret(connection),
                Action::UnconfiguredPeer(id) => self.warn(Problem::UnconfiguredPeer, || {
                    tracing::warn!(
                        "broker {id} has connected, but is not in QUEEN_MESH_PEERS: add it, or stop that broker"
                    );
                }),
                Action::DuplicateServerId(id) => self.warn(Problem::DuplicateServerId, || {
                    tracing::error!(
                        server_id = &*id,
                        "duplicate server id: two brokers use it, and the second one is refused; \
                         give each its own QUEEN_SERVER_ID"
                    );
                }),
            }
        }
        self.log_connections();
        if self.node.borrow().is_unlisted() {
            self.warn(Problem::Unlisted, || {
                tracing::error!(
                    "not ready, because the other brokers do not connect to this one: \
                     add it to their QUEEN_MESH_PEERS, and let them reach its mesh port"
                );
            });
        }
        self.rearm.notify();
        for socket in self.sockets.borrow().values() {
            socket.wake_up();
        }
    }

    /// Queues a message for the role that it is for.
    fn queue_delivery(&self, message: Message) {
        let to = match &message {
            // A destructive command must not reach every tenant that happens to have a queue of this name.
            Message::EphemeralAdmin(_, QueueName { tenant: None, .. }) => return,
            Message::EphemeralAdmin(_, QueueName { tenant: Some(tenant), queue }) => {
                slice::owner(slice::slice(*tenant, queue), self.port.shards() - ROLE_COUNT)
            }
            _ => store_role_id(self.port.shards()),
        };
        if self.backlog.borrow_mut().push(to, message) {
            self.message_arrived.notify();
        } else {
            self.warn(Problem::HintsDropped, || {
                tracing::warn!(
                    "dropping hints of other brokers, because the store role is too far behind; \
                     waiting pops find their messages later"
                );
            });
        }
    }

    /// Whether so many messages wait to be delivered that nothing more is to be read.
    fn is_behind(&self) -> bool {
        self.backlog.borrow().is_full()
    }

    /// Delivers in batches. Every peer may send a message in each of its turns, so one message for each turn of the
    /// store role would not keep up.
    async fn deliver_messages(self: Rc<Self>) {
        loop {
            let was_behind = self.is_behind();
            let next = self.backlog.borrow_mut().take_batch();
            let Some((to, batch)) = next else {
                self.message_arrived.wait().await;
                continue;
            };
            let ask = |message| self.port.ask_parked(to, MeshAsk::Received(Box::new(message)));
            let under_way: Vec<_> = batch.into_iter().map(ask).collect();
            for asked in under_way {
                drop(asked.await);
            }
            if was_behind && !self.is_behind() {
                self.sockets.borrow().values().for_each(|socket| socket.wake_up());
            }
        }
    }

    fn publish_members(&self, members: Members) {
        self.log_members(&self.members.borrow(), &members);
        let members = Arc::new(members);
        self.members.replace(Arc::clone(&members));
        for watcher in self.watchers.take() {
            self.port.answer(watcher, MeshAnswer::Members(Arc::clone(&members)));
        }
    }

    fn log_members(&self, before: &Members, now: &Members) {
        for dead in
            before.members.iter().filter(|member| now.dead_epochs.contains(&member.epoch) && !now.is_there(&member.id))
        {
            tracing::warn!("broker {} is dead: its connections have ended, and its ports refuse all brokers", dead.id);
        }
        for id in now.quiet.iter().filter(|id| !before.is_quiet(id)) {
            self.warn(Problem::Quiet, || tracing::warn!("broker {id} is quiet; calls with a deadline go around it"));
        }
        if now.version == before.version || !now.places_like(before) {
            let ids: Vec<_> = now.members.iter().map(|member| &*member.id).collect();
            tracing::info!(starting = now.is_starting, "members: {}", ids.join(", "));
        }
        if self.config.node.me.lacks_users && now.requires_users && !before.requires_users {
            tracing::error!(
                "refusing requests for ephemeral queues, because another broker has users or rules: \
                 restart this one with QUEEN_USERS=true"
            );
        }
    }

    fn warn_self_connection(&self, peer: Option<usize>, connection: Connection, is_self: bool) {
        let sockets = self.sockets.borrow();
        let Some(socket) = sockets.get(&connection) else { return };
        // A connection of this node to itself may have lost its other end by the time that the answer arrives.
        let is_here =
            |peer: usize| socket.is_to_own_host() && self.node.borrow().peers()[peer].port == self.config.listen.port();
        let is_self = is_self || peer.is_some_and(is_here);
        let id = &*self.config.node.me.server_id;
        if is_self {
            tracing::debug!("this broker is in its own QUEEN_MESH_PEERS");
        } else {
            let remote = socket.remote();
            self.warn(Problem::SelfConnection, || {
                tracing::error!(
                    server_id = id,
                    "duplicate server id: the broker at {remote} uses this broker's, and is refused; \
                     give each its own QUEEN_SERVER_ID"
                );
            });
        }
    }

    fn warn_wrong_secret(&self, connection: Connection) {
        let sockets = self.sockets.borrow();
        let Some(remote) = sockets.get(&connection).map(|socket| socket.remote()) else { return };
        self.warn(Problem::WrongSecret, || {
            tracing::warn!(
                "the broker at {remote} has a different QUEEN_SYNC_SECRET, and is refused: set the same on all brokers"
            );
        });
    }

    /// Logs a problem, unless it was logged a short time ago.
    fn warn(&self, problem: Problem, log: impl FnOnce()) {
        if self.warned.admits_about(problem) {
            log();
        }
    }

    /// Logs which peers are connected, if that has changed.
    fn log_connections(&self) {
        let node = self.node.borrow();
        let mut logged = self.logged.borrow_mut();
        for (index, peer) in node.peers().iter().enumerate() {
            match (node.is_connected(index), logged.get(peer)) {
                (true, None | Some(PeerState::Unreachable)) => {
                    logged.insert(peer.clone(), PeerState::Connected);
                    tracing::info!("connected to peer {peer}");
                }
                (false, Some(PeerState::Connected)) => {
                    logged.insert(peer.clone(), PeerState::Unreachable);
                    tracing::warn!("lost connection to peer {peer}; dialling it again until it is back");
                }
                _ => {}
            }
        }
    }

    async fn dial(self: Rc<Self>, to: Peer) {
        let connected = timeout(DIAL_TIMEOUT, TcpStream::connect_to(&to.host, to.port)).await;
        let Some(peer) = self.node.borrow().dialling(&to) else { return };
        let is_refused = matches!(&connected, Some(Err(error)) if rt::is_refusal(error));
        let outcome = match connected {
            Some(outcome) => outcome.and_then(|stream| self.adopt(stream)).map_err(|error| error.to_string()),
            None => Err(format!("no answer within {} s", DIAL_TIMEOUT.as_secs())),
        };
        match outcome {
            Ok(connection) => self.node.borrow_mut().dialled(peer, connection, self.now_ms()),
            Err(error) => {
                if self.logged.borrow_mut().insert(to.clone(), PeerState::Unreachable).is_none() {
                    tracing::warn!("cannot connect to peer {to}: {error}; dialling it again until it answers");
                }
                self.node.borrow_mut().dial_failed(peer, is_refused, self.now_ms());
            }
        }
        self.act();
    }

    async fn probe(self: Rc<Self>, epoch: u64, http_addr: String) {
        let address = http_addr.split_once("://").and_then(|(_, authority)| authority.rsplit_once(':'));
        let is_refused = match address.map(|(host, port)| (host.trim_matches(['[', ']']), port.parse())) {
            Some((host, Ok(port))) => TcpStream::is_refused(host, port, PROBE_TIMEOUT).await,
            _ => false,
        };
        self.node.borrow_mut().probed(epoch, is_refused, self.now_ms());
        self.act();
    }

    async fn accept(self: Rc<Self>, listener: Option<TcpListener>) {
        let Some(listener) = listener else { return };
        loop {
            let stream = match listener.accept().await {
                Ok(stream) => stream,
                Err(error) => {
                    self.warn(Problem::Accepting, || tracing::warn!("cannot accept a mesh connection: {error}"));
                    rt::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            // A connection that was reset in the meantime has no address. It must not delay the next one.
            let Ok(remote) = stream.peer_addr() else {
                self.node.borrow_mut().accepted_after_reset();
                continue;
            };
            match self.adopt(stream) {
                Ok(connection) => {
                    self.node.borrow_mut().accepted(connection, remote.ip(), self.now_ms());
                    self.act();
                }
                Err(error) => self.warn(Problem::Serving, || tracing::warn!("cannot serve a mesh connection: {error}")),
            }
        }
    }

    /// Registers a connection. A task of its own serves it from the next turn on.
    fn adopt(self: &Rc<Self>, stream: TcpStream) -> io::Result<Connection> {
        stream.set_keepalive(KEEPALIVE_IDLE)?;
        // Without authentication, this is the only way to notice that the connection to a peer is lost.
        stream.set_unacknowledged_max(Duration::from_millis(self.config.node.dead_ms) + UNACKNOWLEDGED_EXTRA)?;
        let socket = Rc::new(Socket::new(&stream)?);
        let connection = self.last_connection.get() + 1;
        self.last_connection.set(connection);
        self.sockets.borrow_mut().insert(connection, Rc::clone(&socket));
        rt::spawn_local(socket::serve(Rc::clone(self), connection, stream, socket)).detach();
        Ok(connection)
    }

    async fn watch_clock(self: Rc<Self>) {
        let mut deadline = Deadline::default();
        loop {
            let next_ms = self.node.borrow().next_ms(self.now_ms());
            deadline.set(next_ms.map(|at_ms| self.started + Duration::from_millis(at_ms)));
            let is_due = poll_fn(|cx| match deadline.poll(cx) {
                std::task::Poll::Ready(()) => std::task::Poll::Ready(true),
                std::task::Poll::Pending => self.rearm.poll_wait(cx).map(|()| false),
            });
            if is_due.await {
                self.node.borrow_mut().advance(self.now_ms());
                self.act();
            }
        }
    }

    async fn serve_lane(self: Rc<Self>) {
        loop {
            match poll_fn(|cx| self.port.poll_incoming(cx)).await {
                Incoming::Ask { ticket, ask } => self.serve_ask(ticket, ask),
                Incoming::Cancel { ticket } => {
                    let mut watchers = self.watchers.borrow_mut();
                    if let Some(at) = watchers.iter().position(|&watcher| watcher == ticket) {
                        watchers.swap_remove(at);
                        self.port.answer(ticket, MeshAnswer::Members(Arc::clone(&self.members.borrow())));
                    }
                }
                Incoming::Tell { tell, .. } => match tell {},
                Incoming::Orphan { .. } => {}
            }
        }
    }

    fn serve_ask(self: &Rc<Self>, ticket: Ticket, ask: MeshAsk) {
        let answer = match ask {
            MeshAsk::Say { message, dropped_locally } => {
                self.dropped_locally.set(self.dropped_locally.get() + dropped_locally);
                self.node.borrow_mut().send(*message);
                self.act();
                MeshAnswer::Done
            }
            MeshAsk::Switches { push, pop, tell_push, tell_pop } => {
                self.node.borrow_mut().set_switches((push, tell_push), (pop, tell_pop));
                self.act();
                MeshAnswer::Done
            }
            MeshAsk::HasUsers(has_users) => {
                self.node.borrow_mut().set_has_users(has_users, self.now_ms());
                self.act();
                MeshAnswer::Done
            }
            MeshAsk::HasDeadlines => {
                self.node.borrow_mut().note_deadlines(self.now_ms());
                self.act();
                MeshAnswer::Done
            }
            MeshAsk::WatchMembers { seen } => {
                let members = Arc::clone(&self.members.borrow());
                if members.version == seen {
                    self.watchers.borrow_mut().push(ticket);
                    return;
                }
                MeshAnswer::Members(members)
            }
            MeshAsk::Report => MeshAnswer::Report(Box::new(self.report())),
            // Only this role sends this request.
            MeshAsk::Received(_) => MeshAnswer::Done,
        };
        self.port.answer(ticket, answer);
    }

    /// The address at the other end of the connection to a peer, while there is one.
    fn remote_of(&self, peer: usize) -> Option<IpAddr> {
        let node = self.node.borrow();
        let sockets = self.sockets.borrow();
        sockets
            .iter()
            .find(|&(&connection, _)| node.peer_of(connection) == Some(peer))
            .map(|(_, socket)| socket.remote())
    }
}

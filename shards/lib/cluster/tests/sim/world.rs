//! The simulated cluster: brokers, the mesh and the peer links between them, and clients that produce and consume.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use queen_cluster::{
    Arrived, Gate, InquiryAnswer, Next, Owner, PieceId, Reached, Redirect, Redirects, Refusal, Rejection, Reply,
    SILENT_MAX_MS, Step, parcel,
};
use queen_ephemeral::{AckOutcome, AckStatus, Pop, Popped};
use queen_ids::PartitionKey;
use queen_testing::Random;

use super::{
    broker::{Answer, Broker, HeldRequest, LIMITS, Op, OpenDelivery, PopResult, Requester, contents, key},
    ledger::Ledger,
    network::Network,
};

/// The number of partitions that the clients use.
pub const PARTITIONS: usize = 6;

/// How long a node may take to stop. After that it exits, and the messages that it still holds are lost.
const GRACE_MS: u64 = 20_000;

/// The least time that a stopping node stays. By then the others know that it is leaving, and their earlier requests to
/// it have been answered.
const LEAVING_MIN_MS: u64 = 200;

/// How long a peer may be silent while answers are due, before the link to it is closed.
const SILENCE_TIMEOUT_MS: u64 = 7_000;

/// No request may take longer. This covers the wait of a pop, and the time until a crashed member is noticed.
const ANSWER_MAX_MS: u64 = 15_000;

/// A bug that is injected into the code around the rules. The simulation has to detect each of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    None,
    /// A partition is adopted each time that it arrives.
    DoubleAdoption,
    /// A transfer counts as complete as soon as its last piece is sent, without an answer.
    EarlyCompletion,
    /// Requests are served at once, although older messages are still to be handed over.
    NoGate,
    /// A previous owner reports that it has nothing of a partition, although it will hand it over.
    FalseEmpty,
    /// A request fails at its first rejection.
    NoRetries,
    /// A request is sent again after its link was lost, although it may have been served.
    RetryAfterLoss,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Dial { from: usize, incarnation: u64, to: usize },
    Arrived { link: u64, to_listener: bool },
    Tick { node: usize, incarnation: u64 },
    PassOver { node: usize, incarnation: u64 },
    Forget { node: usize, incarnation: u64 },
    Exit { node: usize, incarnation: u64 },
    Retry { node: usize, client: u64 },
    Produce { partition: usize },
    Consume { partition: usize },
}

/// What one end of a link sends to the other. The numbers identify requests.
enum Frame {
    Ask(u64, Ask),
    Answer(u64, PeerAnswer),
    /// The messages in the answer have reached the client.
    Confirm(u64),
    Closed,
}

/// A request to another node. `Inquire` asks whether it will hand over messages of a partition.
enum Ask {
    Op(Op),
    Inquire(usize),
    Chunk { id: (u64, u32), is_last: bool, partition: usize, bytes: Vec<u8> },
}

enum PeerAnswer {
    Op(Answer),
    Inquiry(InquiryAnswer),
    Piece(Reply),
}

/// What a node has sent over a link and waits to be answered.
enum Pending {
    /// A client's request.
    Client {
        client: u64,
        op: Op,
    },
    Inquiry(u64),
    Piece(PieceId),
}

/// A connection between two nodes. Arrays have the dialer first, then the listener.
struct Link {
    /// The nodes, each with its incarnation.
    ends: [(usize, u64); 2],
    /// The frames on their way to each end.
    in_flight: [VecDeque<Frame>; 2],
    /// When the last of these frames arrives.
    last_arrivals_ms: [u64; 2],
    is_open: [bool; 2],
    /// When the dialer last received something, or sent its first request after all others had been answered.
    silent_since_ms: u64,
}

/// A client's request, which is not answered yet.
struct ClientRequest {
    /// The node that the client sent it to.
    node: usize,
    at_ms: u64,
    op: Op,
    redirects: Redirects,
}

pub struct World {
    pub network: Network,
    pub now_ms: u64,
    pub ledgers: Vec<Ledger>,
    pub brokers: Vec<Option<Broker>>,
    /// How many partitions went to their owner although another node may have adopted them.
    pub possible_duplicates: u64,
    bug: Bug,
    events: BTreeMap<(u64, u64), Event>,
    /// The number of events that were planned. It keeps events of the same time in order.
    planned: u64,
    links: BTreeMap<u64, Link>,
    /// The link that one node has dialled to another.
    link_ids: BTreeMap<(usize, usize), u64>,
    /// By link and number of the request.
    pending: BTreeMap<(u64, u64), Pending>,
    last_id: u64,
    requests: BTreeMap<u64, ClientRequest>,
    /// By message id.
    message_numbers: BTreeMap<String, u64>,
    /// When each node was told to stop.
    stopping_since_ms: Vec<Option<u64>>,
    /// When the next tick of each node is planned.
    next_ticks_ms: Vec<u64>,
    next_message: u64,
    pub is_producing: bool,
    /// How many nodes have stopped after handing everything over.
    pub clean_stops: usize,
    /// How many requests were answered with an error.
    pub failures: usize,
}

impl World {
    pub fn new(seed: u64, delays_ms: (u64, u64), bug: Bug) -> Self {
        let mut random = Random::new(seed);
        let count = 3 + random.below(3) as usize;
        let network = Network::new(seed, count, delays_ms, random);
        let mut world = Self {
            network,
            now_ms: 0,
            ledgers: (0..PARTITIONS).map(|_| Ledger::default()).collect(),
            brokers: (0..count).map(|_| None).collect(),
            possible_duplicates: 0,
            bug,
            events: BTreeMap::new(),
            planned: 0,
            links: BTreeMap::new(),
            link_ids: BTreeMap::new(),
            pending: BTreeMap::new(),
            last_id: 0,
            requests: BTreeMap::new(),
            message_numbers: BTreeMap::new(),
            stopping_since_ms: vec![None; count],
            next_ticks_ms: vec![0; count],
            next_message: 0,
            is_producing: true,
            clean_stops: 0,
            failures: 0,
        };
        for node in 0..count {
            world.create_broker(node);
        }
        for partition in 0..PARTITIONS {
            world.plan(100, Event::Produce { partition });
            world.plan(100, Event::Consume { partition });
        }
        world
    }

    pub fn count(&self) -> usize {
        self.network.count()
    }

    pub fn below(&mut self, n: u64) -> u64 {
        self.network.random.below(n)
    }

    /// Whether a node is running and not stopping.
    pub fn is_serving(&self, node: usize) -> bool {
        self.brokers[node].as_ref().is_some_and(|broker| !broker.is_stopping)
    }

    fn plan(&mut self, after_ms: u64, event: Event) {
        self.planned += 1;
        self.events.insert((self.now_ms + after_ms, self.planned), event);
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn broker(&mut self, node: usize) -> &mut Broker {
        self.brokers[node].as_mut().expect("a running broker")
    }

    fn is_running(&self, (node, incarnation): (usize, u64)) -> bool {
        self.brokers[node].is_some() && self.network.incarnation(node) == incarnation
    }

    // Nodes.

    fn create_broker(&mut self, node: usize) {
        let epoch = self.network.incarnation(node) << 8 | node as u64;
        let seed = self.network.random.next_u64();
        self.brokers[node] = Some(Broker::new(epoch, seed));
        self.stopping_since_ms[node] = None;
        self.next_ticks_ms[node] = 0;
        self.update_members(node);
    }

    pub fn start(&mut self, node: usize) {
        self.network.start(node);
        self.create_broker(node);
    }

    /// Tells a node to stop.
    pub fn stop(&mut self, node: usize) {
        self.stopping_since_ms[node] = Some(self.now_ms);
        self.network.with(node, |state, now_ms| state.leave(now_ms));
        let incarnation = self.network.incarnation(node);
        self.plan(LEAVING_MIN_MS, Event::Exit { node, incarnation });
        let broker = self.broker(node);
        broker.is_stopping = true;
        self.release_pops(node);
        self.update_members(node);
        self.advance(node);
    }

    /// Crashes a node. The messages in its memory are lost.
    pub fn crash(&mut self, node: usize) {
        let Some(broker) = self.brokers[node].take() else { return };
        let now_ms = self.now_ms;
        for (partition, number) in broker.contents(now_ms) {
            self.ledgers[partition].mark_crashed(number);
        }
        self.remove_broker(node);
    }

    /// Removes a broker whose process has ended. Its links close, and its clients' requests fail.
    fn remove_broker(&mut self, node: usize) {
        let incarnation = self.network.incarnation(node);
        self.brokers[node] = None;
        self.network.crash(node);
        let mine: Vec<_> = self.links.iter().filter(|(_, link)| link.ends.contains(&(node, incarnation))).collect();
        let mine: Vec<_> = mine.into_iter().map(|(&id, link)| (id, link.ends[1] == (node, incarnation))).collect();
        self.link_ids.retain(|&(from, _), _| from != node);
        for (link, is_listener) in mine {
            self.close(link, is_listener);
        }
        let theirs: Vec<_> =
            self.requests.iter().filter(|(_, request)| request.node == node).map(|(&id, _)| id).collect();
        for client in theirs {
            self.client_answered(client, Answer::Failed);
        }
    }

    /// Adopts the mesh's list of members if it has changed.
    fn update_members(&mut self, node: usize) {
        let (Some(state), Some(broker)) = (self.network.node(node), &mut self.brokers[node]) else { return };
        if broker.members.as_ref().is_some_and(|known| known.places_like(state.members())) {
            return;
        }
        let (members, now_ms) = (state.members().clone(), self.now_ms);
        broker.previous.changed(now_ms, broker.members.as_ref(), &members);
        broker.outgoing.members_changed(now_ms, Some(&members), &broker.previous);
        broker.members = Some(members);
        broker.search.begin();
        let incarnation = self.network.incarnation(node);
        self.update_links(node);
        self.plan(SILENT_MAX_MS, Event::PassOver { node, incarnation });
        self.plan(queen_cluster::PREVIOUS_OWNERS_MS, Event::Forget { node, incarnation });
        self.release_pops(node);
        self.advance(node);
    }

    /// Releases all parked pops, which are then sent to their owners again. If the node is stopping, its own clients
    /// get an empty answer instead.
    fn release_pops(&mut self, node: usize) {
        let now_ms = self.now_ms;
        let broker = self.broker(node);
        let is_stopping = broker.is_stopping;
        broker.engine.release_pops(now_ms, &mut broker.out);
        while let Some(result) = self.broker(node).out.results.pop_front() {
            let broker = self.broker(node);
            let requester = broker.waiters.remove(&result.waiter.0).expect("a known waiter");
            broker.parked.remove(&requester);
            let answer = match requester {
                Requester::Client(_) if is_stopping => Answer::Popped(Vec::new()),
                _ => Answer::Moved(None),
            };
            self.answer(node, requester, answer);
        }
    }

    // Links.

    /// The number of the node with this server id.
    fn node_of(id: &str) -> usize {
        id.strip_prefix("node-").and_then(|number| number.parse().ok()).expect("a node's name")
    }

    /// Keeps a link to each of the other members, and to the previous owners.
    fn update_links(&mut self, node: usize) {
        let (now_ms, incarnation) = (self.now_ms, self.network.incarnation(node));
        let broker = self.broker(node);
        let members = broker.members.clone().expect("the mesh has reported members");
        let mut wanted: Vec<_> = members.members.iter().filter(|member| !members.is_me(member)).cloned().collect();
        for previous in broker.previous.members(now_ms) {
            if previous.id != members.me && !wanted.iter().any(|member| member.id == previous.id) {
                wanted.push(previous);
            }
        }
        let is_wanted = |to: usize, link: &u64| {
            let incarnation = self.links.get(link).map_or(0, |link| link.ends[1].1);
            wanted.iter().any(|member| Self::node_of(&member.id) == to && member.epoch >> 8 == incarnation)
        };
        let mine = self.link_ids.iter().filter(|&(&(from, to), link)| from == node && !is_wanted(to, link));
        let gone: Vec<_> = mine.map(|(&key, &link)| (key, link)).collect();
        for (key, link) in gone {
            self.link_ids.remove(&key);
            self.close(link, false);
        }
        for member in wanted {
            let to = Self::node_of(&member.id);
            if !self.link_ids.contains_key(&(node, to)) {
                let delay_ms = self.network.delay();
                self.plan(delay_ms, Event::Dial { from: node, incarnation, to });
            }
        }
    }

    fn dial(&mut self, from: usize, incarnation: u64, to: usize) {
        if !self.is_running((from, incarnation)) || self.link_ids.contains_key(&(from, to)) {
            return;
        }
        let now_ms = self.now_ms;
        let broker = self.broker(from);
        let is_previous = broker.previous.members(now_ms).iter().any(|member| Self::node_of(&member.id) == to);
        let members = broker.members.as_ref().expect("the mesh has reported members");
        if !is_previous && !members.members.iter().any(|member| Self::node_of(&member.id) == to) {
            return;
        }
        let is_blocked = self.network.is_blocked(from, to) || self.network.is_blocked(to, from);
        if self.brokers[to].is_none() || is_blocked {
            return self.plan(200, Event::Dial { from, incarnation, to });
        }
        let id = self.next_id();
        let link = Link {
            ends: [(from, incarnation), (to, self.network.incarnation(to))],
            in_flight: [VecDeque::new(), VecDeque::new()],
            last_arrivals_ms: [0; 2],
            is_open: [true; 2],
            silent_since_ms: now_ms,
        };
        self.links.insert(id, link);
        self.link_ids.insert((from, to), id);
        self.advance(from);
    }

    fn send(&mut self, link: u64, to_listener: bool, frame: Frame) {
        let delay_ms = self.network.delay();
        let Some(state) = self.links.get_mut(&link) else { return };
        let end = usize::from(to_listener);
        let at_ms = state.last_arrivals_ms[end].max(self.now_ms + delay_ms);
        state.last_arrivals_ms[end] = at_ms;
        state.in_flight[end].push_back(frame);
        self.plan(at_ms - self.now_ms, Event::Arrived { link, to_listener });
    }

    /// One end closes a link, or its process has ended.
    fn close(&mut self, link: u64, at_listener: bool) {
        let Some(state) = self.links.get_mut(&link) else { return };
        if !std::mem::replace(&mut state.is_open[usize::from(at_listener)], false) {
            return;
        }
        self.send(link, !at_listener, Frame::Closed);
        self.link_closed(link, at_listener);
    }

    /// One end of a link learns that it is closed.
    fn link_closed(&mut self, link: u64, at_listener: bool) {
        let end = self.links[&link].ends[usize::from(at_listener)];
        if !self.is_running(end) {
            return;
        }
        if at_listener {
            return self.peer_disconnected(end.0, link);
        }
        self.link_ids.retain(|_, other| *other != link);
        let lost: Vec<_> = self.pending.range((link, 0)..=(link, u64::MAX)).map(|(&key, _)| key).collect();
        for (_, number) in lost {
            self.peer_answered(link, number, None);
        }
        let wanted = self.links[&link].ends[1].0;
        self.plan(50, Event::Dial { from: end.0, incarnation: end.1, to: wanted });
    }

    /// The dialer of a link is gone. Drops its requests, and requeues the messages that it has not confirmed.
    fn peer_disconnected(&mut self, node: usize, link: u64) {
        let now_ms = self.now_ms;
        let is_from_peer = |requester: &Requester| matches!(requester, Requester::Peer(of, _) if *of == link);
        let broker = self.broker(node);
        broker.pieces.remove(&link);
        broker.held.retain(|held| !is_from_peer(&held.requester));
        let parked: Vec<_> = broker.parked.keys().filter(|requester| is_from_peer(requester)).copied().collect();
        for requester in parked {
            let (park, waiter) = broker.parked.remove(&requester).expect("just seen");
            broker.engine.cancel(now_ms, park);
            broker.waiters.remove(&waiter.0);
        }
        let deliveries: Vec<_> =
            broker.open_deliveries.keys().filter(|requester| is_from_peer(requester)).copied().collect();
        for requester in deliveries {
            let broker = self.broker(node);
            let delivery = broker.open_deliveries.remove(&requester).expect("just seen");
            broker.engine.requeue(now_ms, delivery.claim, &mut broker.out);
            broker.search.begin();
            if delivery.auto_ack {
                for number in delivery.numbers {
                    self.ledgers[delivery.partition].requeued(number);
                }
            }
        }
        self.flush(node);
        self.advance(node);
    }

    fn link_to(&self, node: usize, to: &str) -> Option<u64> {
        self.link_ids.get(&(node, Self::node_of(to))).copied()
    }

    fn are_answers_due(&self, link: u64) -> bool {
        self.pending.range((link, 0)..=(link, u64::MAX)).next().is_some()
    }

    fn is_silent_for(&self, link: u64, time_ms: u64) -> bool {
        self.are_answers_due(link) && self.now_ms >= self.links[&link].silent_since_ms + time_ms
    }

    /// Sends a request over a link.
    fn ask(&mut self, link: u64, ask: Ask, pending: Pending) {
        if !self.are_answers_due(link) {
            self.links.get_mut(&link).expect("an open link").silent_since_ms = self.now_ms;
        }
        let number = self.next_id();
        self.pending.insert((link, number), pending);
        self.send(link, true, Frame::Ask(number, ask));
    }

    fn arrived(&mut self, link: u64, to_listener: bool) {
        let Some(state) = self.links.get_mut(&link) else { return };
        let [dialer, listener] = state.ends;
        let way = if to_listener { (dialer.0, listener.0) } else { (listener.0, dialer.0) };
        if self.network.is_blocked(way.0, way.1) {
            if self.is_silent_for(link, SILENCE_TIMEOUT_MS) {
                self.close(link, false);
            }
            // TCP retransmits it until it arrives.
            return self.plan(50, Event::Arrived { link, to_listener });
        }
        let Some(frame) = state.in_flight[usize::from(to_listener)].pop_front() else { return };
        let end = state.ends[usize::from(to_listener)];
        let is_open = state.is_open[usize::from(to_listener)];
        if !to_listener {
            state.silent_since_ms = self.now_ms;
        }
        if !self.is_running(end) {
            return;
        }
        match frame {
            Frame::Closed => {
                if is_open {
                    self.links.get_mut(&link).expect("just seen").is_open[usize::from(to_listener)] = false;
                    self.link_closed(link, to_listener);
                }
            }
            // The other end may have closed the link after sending these.
            Frame::Ask(number, ask) if is_open => self.serve_peer(end.0, link, number, ask),
            Frame::Confirm(number) if is_open => self.confirm(end.0, Requester::Peer(link, number)),
            Frame::Answer(number, answer) if is_open => self.peer_answered(link, number, Some(answer)),
            Frame::Ask(..) | Frame::Confirm(_) | Frame::Answer(..) => {}
        }
        if self.is_running(end) {
            self.advance(end.0);
        }
    }

    /// Takes a peer's answer. `None` if the link broke before it came.
    fn peer_answered(&mut self, link: u64, number: u64, answer: Option<PeerAnswer>) {
        let Some(pending) = self.pending.remove(&(link, number)) else { return };
        let ((node, _), now_ms) = (self.links[&link].ends[0], self.now_ms);
        match (pending, answer) {
            (Pending::Piece(id), answer) => {
                let reply = match answer {
                    Some(PeerAnswer::Piece(reply)) => reply,
                    _ => Reply::Lost,
                };
                self.broker(node).outgoing.answered(now_ms, id, reply);
                self.advance(node);
            }
            (Pending::Inquiry(inquiry), answer) => {
                let answer = match answer {
                    Some(PeerAnswer::Inquiry(answer)) => answer,
                    _ => InquiryAnswer::Lost,
                };
                let broker = self.broker(node);
                if let Some(held) = broker.held.iter_mut().find(|held| held.inquiry == inquiry) {
                    held.gate.answered(now_ms, answer, &mut broker.previous);
                }
                self.advance(node);
            }
            (Pending::Client { client, .. }, Some(PeerAnswer::Op(Answer::Moved(owner)))) => {
                // The link to a former member is closed as soon as that is known to have restarted.
                let members = &self.broker(node).members.as_ref().expect("the mesh has reported members").members;
                let owner = owner.filter(|&owner| members.iter().any(|member| Self::node_of(&member.id) == owner));
                self.rejected(node, client, Rejection::Moved { names_owner: owner.is_some() }, owner);
            }
            (Pending::Client { client, op }, Some(PeerAnswer::Op(answer))) => {
                if let (Op::Pop { partition, auto_ack, .. }, Answer::Popped(messages)) = (&op, &answer)
                    && !messages.is_empty()
                {
                    if *auto_ack {
                        for &(number, _) in messages {
                            self.ledgers[*partition].consumed(number);
                        }
                    }
                    self.send(link, true, Frame::Confirm(number));
                }
                self.client_answered(client, answer);
            }
            (Pending::Client { client, .. }, _) => self.rejected(node, client, Rejection::ConnectionLost, None),
        }
    }

    // Requests.

    /// Sends a client's request to the owner of its partition.
    fn route(&mut self, node: usize, client: u64, op: Op) {
        let now_ms = self.now_ms;
        self.requests.get_mut(&client).expect("an open request").redirects.route(now_ms);
        let broker = self.broker(node);
        match broker.owner_of(now_ms, op.partition()) {
            Owner::Local => self.serve(node, Requester::Client(client), op),
            Owner::Remote(member) => self.forward(node, Self::node_of(&member.id), client, op),
            Owner::Pending => self.hold(node, Requester::Client(client), op),
        }
    }

    fn forward(&mut self, node: usize, to: usize, client: u64, op: Op) {
        match self.link_ids.get(&(node, to)).copied() {
            Some(link) => self.ask(link, Ask::Op(op.clone()), Pending::Client { client, op }),
            None => self.rejected(node, client, Rejection::NotConnected { is_connecting: true }, None),
        }
    }

    /// Follows, retries or fails a request that was not served, as [`Redirects`] decides.
    fn rejected(&mut self, node: usize, client: u64, rejection: Rejection, owner: Option<usize>) {
        let now_ms = self.now_ms;
        let request = self.requests.get_mut(&client).expect("an open request");
        let rejection = match (self.bug, rejection) {
            (Bug::RetryAfterLoss, Rejection::ConnectionLost) => Rejection::Moved { names_owner: false },
            (_, rejection) => rejection,
        };
        match request.redirects.reject(now_ms, rejection) {
            _ if self.bug == Bug::NoRetries => self.client_answered(client, Answer::Failed),
            Redirect::Follow => {
                let op = request.op.clone();
                self.forward(node, owner.expect("the rejection names it"), client, op);
            }
            Redirect::Retry { at_ms } => self.plan(at_ms - now_ms, Event::Retry { node, client }),
            Redirect::Fail => self.client_answered(client, Answer::Failed),
        }
    }

    fn hold(&mut self, node: usize, requester: Requester, op: Op) {
        let is_starting = self.broker(node).members.as_ref().is_none_or(|members| members.is_starting);
        // Acks are not held: an id of this incarnation is acked here, even if messages are still to be handed over.
        if self.bug == Bug::NoGate || matches!(op, Op::Ack { .. }) && !is_starting {
            return self.serve(node, requester, op);
        }
        let key = key(op.partition());
        let gate = Gate::new(self.now_ms, key.clone());
        self.broker(node).held.push(HeldRequest { requester, op, gate, inquiry: 0 });
        self.advance(node);
    }

    /// Serves a request from this node's engine.
    fn serve(&mut self, node: usize, requester: Requester, op: Op) {
        let now_ms = self.now_ms;
        let key = key(op.partition());
        let broker = self.brokers[node].as_mut().expect("a running broker");
        match op {
            Op::Push { partition, number } => {
                // Some payloads are large, so that a partition is sent in several pieces.
                let mut payload = number.to_be_bytes().to_vec();
                payload.resize(8 + (number % 7) as usize * 40, 0);
                let payloads = [&payload[..]].into_iter();
                self.ledgers[partition].accepted(number, now_ms);
                let pushed =
                    broker.engine.push(now_ms, key.tenant, &key.queue, &key.partition, payloads, &mut broker.out);
                pushed.expect("there is no limit");
                self.flush(node);
                self.answer(node, requester, Answer::Pushed);
            }
            Op::Pop { auto_ack, wait_ms, .. } => {
                let wait_ms = if broker.is_stopping { 0 } else { wait_ms };
                let waiter = broker.add_waiter(requester);
                let partition = Some(&*key.partition);
                let (tenant, queue) = (key.tenant, &*key.queue);
                let pop = Pop { tenant, queue, partition, group: None, batch: 3, bytes_max: None, auto_ack, wait_ms };
                match broker.engine.pop(now_ms, &pop, waiter, &mut broker.out).expect("there is no limit") {
                    Popped::Delivered => self.flush(node),
                    Popped::Parked(park) => {
                        broker.parked.insert(requester, (park, waiter));
                    }
                    Popped::Empty => {
                        broker.waiters.remove(&waiter.0);
                        self.answer(node, requester, Answer::Popped(Vec::new()));
                    }
                }
            }
            Op::Ack { partition, ids } => {
                for id in ids {
                    let broker = self.broker(node);
                    let (status, out) = (AckStatus::Completed, &mut broker.out);
                    let outcome = broker.engine.ack(now_ms, key.tenant, &key.queue, None, &id, status, out);
                    if outcome == AckOutcome::Acked {
                        self.ledgers[partition].consumed(self.message_numbers[&id]);
                    }
                }
                self.flush(node);
                self.answer(node, requester, Answer::Acked);
            }
        }
    }

    /// Answers the pops for which the engine has delivered messages.
    fn flush(&mut self, node: usize) {
        while let Some(PopResult { waiter, messages, claim }) = self.broker(node).out.results.pop_front() {
            let broker = self.broker(node);
            let requester = broker.waiters.remove(&waiter.0).expect("a known waiter");
            broker.parked.remove(&requester);
            for (partition, number, id) in &messages {
                self.ledgers[*partition].delivered(*number);
                self.message_numbers.insert(id.clone(), *number);
            }
            if let (Some(claim), Some(&(partition, ..))) = (claim, messages.first()) {
                let numbers = messages.iter().map(|&(_, number, _)| number).collect();
                let delivery = OpenDelivery { claim, partition, numbers, auto_ack: self.uses_auto_ack(partition) };
                self.broker(node).open_deliveries.insert(requester, delivery);
            }
            let popped = messages.into_iter().map(|(_, number, id)| (number, id)).collect();
            self.answer(node, requester, Answer::Popped(popped));
            if let Requester::Client(_) = requester {
                let delivery = self.broker(node).open_deliveries.get(&requester).filter(|delivery| delivery.auto_ack);
                if let Some((partition, numbers)) = delivery.map(|one| (one.partition, one.numbers.clone())) {
                    for number in numbers {
                        self.ledgers[partition].consumed(number);
                    }
                }
                self.confirm(node, requester);
            }
        }
    }

    /// The messages of a pop have reached the client.
    fn confirm(&mut self, node: usize, requester: Requester) {
        let broker = self.broker(node);
        if let Some(delivery) = broker.open_deliveries.remove(&requester) {
            broker.engine.settle(delivery.claim);
        }
    }

    fn answer(&mut self, node: usize, requester: Requester, answer: Answer) {
        match requester {
            Requester::Client(client) => match answer {
                Answer::Moved(owner) => {
                    self.rejected(node, client, Rejection::Moved { names_owner: owner.is_some() }, owner);
                }
                answer => self.client_answered(client, answer),
            },
            Requester::Peer(link, number) => {
                debug_assert!(self.brokers[node].is_some());
                self.send(link, false, Frame::Answer(number, PeerAnswer::Op(answer)));
            }
        }
    }

    fn serve_peer(&mut self, node: usize, link: u64, number: u64, ask: Ask) {
        let now_ms = self.now_ms;
        match ask {
            Ask::Op(op) => self.serve_peer_op(node, Requester::Peer(link, number), op),
            Ask::Inquire(partition) => {
                let denies = self.bug == Bug::FalseEmpty;
                let broker = self.broker(node);
                let holds = !denies && broker.holds(partition);
                let answer = InquiryAnswer::new(&broker.owner_of(now_ms, partition), holds);
                if answer == InquiryAnswer::Coming {
                    self.prefer(node, partition);
                }
                self.send(link, false, Frame::Answer(number, PeerAnswer::Inquiry(answer)));
            }
            Ask::Chunk { id, is_last, partition, bytes } => {
                let reply = self.take_piece(node, link, id, is_last, partition, bytes);
                self.flush(node);
                self.send(link, false, Frame::Answer(number, PeerAnswer::Piece(reply)));
            }
        }
    }

    fn serve_peer_op(&mut self, node: usize, requester: Requester, op: Op) {
        let now_ms = self.now_ms;
        let broker = self.broker(node);
        match broker.owner_of(now_ms, op.partition()) {
            Owner::Remote(member) => self.answer(node, requester, Answer::Moved(Some(Self::node_of(&member.id)))),
            Owner::Pending => self.hold(node, requester, op),
            Owner::Local if broker.is_stopping && matches!(op, Op::Pop { wait_ms: 1.., .. }) => {
                self.answer(node, requester, Answer::Moved(None));
            }
            Owner::Local => self.serve(node, requester, op),
        }
    }

    fn take_piece(
        &mut self,
        node: usize,
        link: u64,
        id: (u64, u32),
        is_last: bool,
        partition: usize,
        bytes: Vec<u8>,
    ) -> Reply {
        let (now_ms, bug) = (self.now_ms, self.bug);
        let broker = self.broker(node);
        let was_adopted = bug != Bug::DoubleAdoption && broker.adopted.contains(id.0);
        if matches!(broker.owner_of(now_ms, partition), Owner::Remote(_)) {
            return if was_adopted { Reply::Taken } else { Reply::Refused };
        }
        match broker.pieces.entry(link).or_default().take(id, is_last, bytes, 1 << 20) {
            Err(_) => Reply::Unsent,
            Ok(Arrived::Piece) => Reply::Taken,
            Ok(Arrived::Whole(_)) if was_adopted => Reply::Taken,
            Ok(Arrived::Whole(bytes)) => {
                let mut snapshot = parcel::decode(bytes).expect("it was encoded");
                broker.engine.put_in(now_ms, &mut snapshot, LIMITS, &mut broker.out).expect("there is no limit");
                broker.adopted.note(id.0);
                Reply::Taken
            }
        }
    }

    // Work that no request triggers.

    /// Lets a node do everything that is due, and plans its next tick.
    fn advance(&mut self, node: usize) {
        let now_ms = self.now_ms;
        let Some(broker) = &mut self.brokers[node] else { return };
        while broker.engine.advance(now_ms, 1_000, &mut broker.out) {}
        let incarnation = self.network.incarnation(node);
        self.flush(node);
        let held_ms = self.check_gates(node);
        let leaving_ms = self.hand_over(node);
        if !self.is_running((node, incarnation)) {
            return;
        }
        self.record_splits(node);
        if self.may_exit(node) {
            self.plan(0, Event::Exit { node, incarnation });
        }
        let engine_ms = self.broker(node).engine.next_deadline_ms();
        let stop_ms = self.stopping_since_ms[node].map(|since_ms| since_ms + GRACE_MS);
        let next_ms = [held_ms, leaving_ms, engine_ms, stop_ms].into_iter().flatten().min();
        let planned_ms = self.next_ticks_ms[node];
        if let Some(next_ms) = next_ms.map(|next_ms| next_ms.max(now_ms + 1))
            && (planned_ms <= now_ms || next_ms < planned_ms)
        {
            self.next_ticks_ms[node] = next_ms;
            self.plan(next_ms - now_ms, Event::Tick { node, incarnation });
        }
    }

    /// Serves the held requests that need not wait any longer. Returns when to check again.
    fn check_gates(&mut self, node: usize) -> Option<u64> {
        let now_ms = self.now_ms;
        let mut next_ms = None::<u64>;
        let mut at = 0;
        while at < self.broker(node).held.len() {
            let broker = self.brokers[node].as_mut().expect("a running broker");
            let held = &mut broker.held[at];
            let may_come_back = broker.outgoing.may_come_back(held.gate.key());
            match held.gate.next(now_ms, broker.members.as_ref(), &mut broker.previous, may_come_back) {
                Next::Wait(end_ms) => {
                    next_ms = next_ms.into_iter().chain([end_ms]).min();
                    at += 1;
                }
                Next::Ask(member) => {
                    let link = self.link_ids.get(&(node, Self::node_of(&member))).copied();
                    let reached = if link.is_some() { Reached::Yes } else { Reached::No };
                    held.gate.reached(now_ms, reached, broker.members.as_ref(), &mut broker.previous);
                    let partition = held.op.partition();
                    self.last_id += 1;
                    held.inquiry = self.last_id;
                    let inquiry = held.inquiry;
                    if let Some(link) = link {
                        self.ask(link, Ask::Inquire(partition), Pending::Inquiry(inquiry));
                    }
                }
                Next::Refuse(refusal) => {
                    let held = broker.held.remove(at);
                    let answer = match refusal {
                        Refusal::Moved => Answer::Moved(None),
                        Refusal::Starting => Answer::Failed,
                    };
                    self.answer(node, held.requester, answer);
                }
                Next::Open => {
                    let held = broker.held.remove(at);
                    match held.requester {
                        Requester::Client(client) => self.route(node, client, held.op),
                        Requester::Peer(..) => self.serve_peer_op(node, held.requester, held.op),
                    }
                    at = 0;
                }
            }
        }
        next_ms
    }

    /// Hands over the partitions that other nodes own. Returns when to check again.
    fn hand_over(&mut self, node: usize) -> Option<u64> {
        let now_ms = self.now_ms;
        loop {
            self.take_out_partitions(node);
            let broker = self.brokers[node].as_mut().expect("a running broker");
            match broker.outgoing.next(now_ms, broker.members.as_ref(), &broker.previous) {
                Step::PossibleDuplicate { transfer, .. } => {
                    self.possible_duplicates += 1;
                    let snapshot = broker.outgoing.parcel(now_ms, transfer).expect("a known transfer");
                    let (partition, numbers) = contents(snapshot);
                    numbers.into_iter().for_each(|number| self.ledgers[partition].mark_possible_duplicate(number));
                }
                Step::Wait(end_ms) => return end_ms,
                Step::PutBack(transfer) => {
                    let snapshot = broker.outgoing.parcel(now_ms, transfer).expect("a known transfer");
                    broker.engine.put_in(now_ms, snapshot, LIMITS, &mut broker.out).expect("there is no limit");
                    broker.outgoing.put_back(now_ms, transfer, true);
                    self.flush(node);
                }
                Step::Send(piece) => match self.link_to(node, &piece.to) {
                    None => {
                        self.broker(node).outgoing.answered(now_ms, piece.id, Reply::Unsent);
                    }
                    Some(link) => {
                        let partition = super::broker::number_of(&piece.key.partition);
                        let id = (piece.id.transfer, piece.id.index);
                        let ask = Ask::Chunk { id, is_last: piece.id.is_last, partition, bytes: piece.bytes };
                        self.ask(link, ask, Pending::Piece(piece.id));
                        if self.bug == Bug::EarlyCompletion && piece.id.is_last {
                            self.broker(node).outgoing.answered(now_ms, piece.id, Reply::Taken);
                        }
                    }
                },
            }
        }
    }

    /// Takes partitions that other nodes own out of the engine, as far as there is room for their transfers.
    fn take_out_partitions(&mut self, node: usize) {
        let now_ms = self.now_ms;
        loop {
            let broker = self.broker(node);
            let outgoing = &broker.outgoing;
            if let Some((key, owner)) = broker.search.take(|owner| outgoing.has_room(owner)) {
                self.take_out_partition(node, &key, owner);
                continue;
            }
            let (members, previous) = (broker.members.as_ref(), &broker.previous);
            let has_more = broker.search.step(&broker.engine, |row| {
                let names = (row.tenant, row.queue, row.partition);
                match queen_cluster::owner_of(members, previous, now_ms, names) {
                    Owner::Remote(member) => Some(member.id),
                    _ => None,
                }
            });
            if !has_more {
                return;
            }
        }
    }

    fn take_out_partition(&mut self, node: usize, key: &PartitionKey, owner: Arc<str>) {
        let now_ms = self.now_ms;
        let broker = self.broker(node);
        let taken = broker.engine.take_out(now_ms, key.tenant, &key.queue, &key.partition, &mut broker.out);
        if let Some(snapshot) = taken.parcel {
            broker.outgoing.add(now_ms, snapshot, owner);
        }
        for pop in taken.pops {
            let broker = self.broker(node);
            let requester = broker.waiters.remove(&pop.waiter.0).expect("a known waiter");
            broker.parked.remove(&requester);
            self.answer(node, requester, Answer::Moved(None));
        }
    }

    /// Hands a partition over before the others, because requests wait for it at its new owner.
    fn prefer(&mut self, node: usize, partition: usize) {
        let (key, now_ms) = (key(partition), self.now_ms);
        let broker = self.broker(node);
        if !broker.outgoing.prefer(&key)
            && let Owner::Remote(owner) = broker.owner_of(now_ms, partition)
            && broker.outgoing.has_room_for_awaited(&owner.id)
        {
            self.take_out_partition(node, &key, owner.id);
            self.broker(node).outgoing.prefer(&key);
        }
        self.advance(node);
    }

    /// Records which partitions are split: this node serves the partition, and another node also serves it, holds
    /// messages of it, or may have adopted it.
    fn record_splits(&mut self, node: usize) {
        let now_ms = self.now_ms;
        let known = |broker: &Broker| broker.members.as_ref().map(|members| members.members.clone());
        let first = known(self.broker(node));
        let is_settled =
            |broker: &Broker| broker.previous.is_empty() && broker.outgoing.is_empty() && known(broker) == first;
        if self.brokers.iter().flatten().all(is_settled) {
            return;
        }
        for partition in 0..PARTITIONS {
            let is_here = |broker: &Broker| broker.owner_of(now_ms, partition) == Owner::Local;
            let broker = self.broker(node);
            if !is_here(broker) {
                continue;
            }
            // If this node serves a partition that it is still transferring, a node that does not answer may have
            // adopted it.
            let may_be_adopted = broker.outgoing.contains(&key(partition));
            let others = self.brokers.iter().enumerate().filter(|&(other, _)| other != node);
            let mut others = others.filter_map(|(_, broker)| broker.as_ref());
            if may_be_adopted || others.any(|other| other.holds(partition) || is_here(other)) {
                self.ledgers[partition].mark_split(now_ms);
            }
        }
    }

    /// Whether a stopping node has handed everything over, or has run out of time.
    fn may_exit(&mut self, node: usize) -> bool {
        let Some(since_ms) = self.stopping_since_ms[node] else { return false };
        if self.now_ms >= since_ms + GRACE_MS {
            return true;
        }
        if self.now_ms < since_ms + LEAVING_MIN_MS {
            return false;
        }
        let broker = self.broker(node);
        let members = broker.members.as_ref().expect("the mesh has reported members");
        let has_left = !members.members.iter().any(|member| members.is_me(member));
        // Messages that are delivered but not confirmed may be requeued, and then have to be handed over too.
        let is_done = has_left
            && !members.members.is_empty()
            && broker.has_handed_over_all()
            && broker.open_deliveries.is_empty();
        is_done && !self.requests.values().any(|request| request.node == node)
    }

    /// Ends a stopping node. If its time is over, this counts as a crash.
    fn exit(&mut self, node: usize) {
        if self.now_ms >= self.stopping_since_ms[node].expect("it stops") + GRACE_MS {
            return self.crash(node);
        }
        self.clean_stops += 1;
        self.remove_broker(node);
    }

    // Clients.

    fn pick_broker(&mut self) -> Option<usize> {
        let serving: Vec<_> = (0..self.count()).filter(|&node| self.is_serving(node)).collect();
        if serving.is_empty() {
            return None;
        }
        let at = self.below(serving.len() as u64) as usize;
        Some(serving[at])
    }

    fn uses_auto_ack(&self, partition: usize) -> bool {
        partition.is_multiple_of(3)
    }

    fn produce(&mut self, partition: usize) {
        if !self.is_producing {
            return;
        }
        self.next_message += 1;
        let op = Op::Push { partition, number: self.next_message };
        self.send_request(op, Event::Produce { partition });
    }

    fn consume(&mut self, partition: usize) {
        let wait_ms = if self.below(2) == 0 { 0 } else { 1_500 };
        let op = Op::Pop { partition, auto_ack: self.uses_auto_ack(partition), wait_ms };
        self.send_request(op, Event::Consume { partition });
    }

    fn send_request(&mut self, op: Op, again: Event) {
        let Some(node) = self.pick_broker() else { return self.plan(100, again) };
        let client = self.next_id();
        let now_ms = self.now_ms;
        let wait_ends_ms = match op {
            Op::Pop { wait_ms: wait_ms @ 1.., .. } => Some(now_ms + wait_ms),
            _ => None,
        };
        let redirects = Redirects::new(now_ms, wait_ends_ms);
        self.requests.insert(client, ClientRequest { node, at_ms: now_ms, op: op.clone(), redirects });
        self.route(node, client, op);
        self.advance(node);
    }

    fn client_answered(&mut self, client: u64, answer: Answer) {
        let request = self.requests.remove(&client).expect("a request is answered once");
        self.failures += usize::from(matches!(answer, Answer::Failed));
        let took_ms = self.now_ms - request.at_ms;
        assert!(took_ms <= ANSWER_MAX_MS, "{:?} was answered after {took_ms} ms", request.op);
        let pause_ms = 5 + self.below(60);
        let partition = request.op.partition();
        match (request.op, answer) {
            (Op::Push { .. }, _) => self.plan(pause_ms, Event::Produce { partition }),
            (Op::Pop { auto_ack: false, .. }, Answer::Popped(messages)) if !messages.is_empty() => {
                // Some consumers never ack. Their messages are redelivered when the lease expires.
                let never_acks = self.below(5) == 0;
                let ids = messages.into_iter().map(|(_, id)| id).collect();
                if never_acks {
                    return self.plan(pause_ms, Event::Consume { partition });
                }
                self.send_request(Op::Ack { partition, ids }, Event::Consume { partition });
            }
            (Op::Pop { .. } | Op::Ack { .. }, _) => self.plan(pause_ms, Event::Consume { partition }),
        }
    }

    // Time.

    /// Time does not go back if `end_ms` has passed.
    pub fn run_until(&mut self, end_ms: u64) {
        let end_ms = end_ms.max(self.now_ms);
        loop {
            let own_ms = self.events.first_key_value().map(|(&(at_ms, _), _)| at_ms);
            let next_ms = own_ms.into_iter().chain(self.network.next_ms()).min().filter(|&at_ms| at_ms <= end_ms);
            let Some(next_ms) = next_ms else { break };
            self.now_ms = self.now_ms.max(next_ms);
            self.network.run_until(self.now_ms);
            for node in 0..self.count() {
                if self.brokers[node].is_some() {
                    self.update_members(node);
                }
            }
            while let Some((&(at_ms, number), _)) = self.events.first_key_value()
                && at_ms <= self.now_ms
            {
                let event = self.events.remove(&(at_ms, number)).expect("just seen");
                self.handle(event);
            }
        }
        self.now_ms = end_ms;
        self.network.run_until(end_ms);
        let oldest = self.requests.values().map(|request| request.at_ms).min().unwrap_or(end_ms);
        assert!(end_ms - oldest <= ANSWER_MAX_MS, "a request of {oldest} ms is not answered at {end_ms} ms");
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Dial { from, incarnation, to } => self.dial(from, incarnation, to),
            Event::Arrived { link, to_listener } => self.arrived(link, to_listener),
            Event::Tick { node, incarnation } if self.is_running((node, incarnation)) => self.advance(node),
            Event::PassOver { node, incarnation } if self.is_running((node, incarnation)) => self.pass_over(node),
            Event::Forget { node, incarnation } if self.is_running((node, incarnation)) => {
                let now_ms = self.now_ms;
                let broker = self.broker(node);
                broker.previous.forget(now_ms);
                if !broker.previous.is_empty() {
                    self.plan(SILENT_MAX_MS, Event::Forget { node, incarnation });
                }
                self.update_links(node);
            }
            Event::Retry { node, client } => {
                // If the client's node has ended, the request was answered with an error.
                let Some(mut op) = self.requests.get(&client).map(|request| request.op.clone()) else { return };
                if let Op::Pop { wait_ms: wait_ms @ 1.., .. } = &mut op {
                    *wait_ms = (self.requests[&client].at_ms + *wait_ms).saturating_sub(self.now_ms);
                    if *wait_ms == 0 {
                        return self.client_answered(client, Answer::Popped(Vec::new()));
                    }
                }
                self.route(node, client, op);
                self.advance(node);
            }
            Event::Exit { node, incarnation } if self.is_running((node, incarnation)) => {
                if self.may_exit(node) {
                    self.exit(node);
                }
            }
            Event::Tick { .. } | Event::PassOver { .. } | Event::Forget { .. } | Event::Exit { .. } => {}
            Event::Produce { partition } => self.produce(partition),
            Event::Consume { partition } => self.consume(partition),
        }
    }

    /// Passes over previous owners that are no longer members and do not answer. They have crashed or hang.
    fn pass_over(&mut self, node: usize) {
        let now_ms = self.now_ms;
        let broker = self.broker(node);
        let members = broker.members.clone().expect("the mesh has reported members");
        for previous in broker.previous.members(now_ms) {
            let link = self.link_to(node, &previous.id);
            let is_silent = link.is_some_and(|link| self.is_silent_for(link, SILENT_MAX_MS));
            if !members.members.iter().any(|member| member.id == previous.id) && is_silent {
                self.broker(node).previous.pass_over(&previous.id);
            }
        }
        self.update_links(node);
        self.advance(node);
    }
}

//! A network that splits in two under load and recovers.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{Ipv4Addr, SocketAddrV4},
    ops::Range,
    sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use queen_testing::short_or_long;
use serde_json::{Value, json};

use super::{
    SECRET, WAIT,
    cluster::{MeshNode, free_port, start, wait_for_links},
    eventually,
    forwarding::owned_partitions,
    members,
    proxy::{Cut, Proxy},
};
use crate::common::{Broker, Connection, Response, outcomes, payloads, unique};

const IDS: [&str; 3] = ["queen-1", "queen-2", "queen-3"];

/// The sides of a split network, as indices of brokers.
type Sides = &'static [&'static [usize]];

const CONNECTED: Sides = &[&[0, 1, 2]];

/// The splits of a run. The second one, in the long form, follows soon and divides the brokers differently, so that
/// partitions move again before they have settled.
const SPLITS: [Sides; 2] = [&[&[0], &[1, 2]], &[&[0, 1], &[2]]];

/// Rooms that each broker owns in the queues that all clients use.
const ROOMS_EACH: usize = 2;

/// Three brokers, whose connections to each other can be interrupted.
struct Network {
    brokers: Vec<Broker>,
    /// The proxies between the brokers.
    links: Vec<Link>,
}

/// The connections from one broker to another.
struct Link {
    /// The index of the dialer and of the listener.
    ends: [usize; 2],
    /// Whether this is for the HTTP port or for the mesh port.
    is_http: bool,
    proxy: Proxy,
}

impl Network {
    fn start() -> Self {
        static NETWORKS: AtomicU8 = AtomicU8::new(0);
        let first_net = 64 + 9 * NETWORKS.fetch_add(1, Ordering::Relaxed);
        let nodes = 0..IDS.len();
        let (mesh, http): (Vec<_>, Vec<_>) = nodes.clone().map(|_| (free_port(), free_port())).unzip();
        let mut links = Vec::new();
        let mut start_one = |node: usize| {
            let mut peers = Vec::new();
            for peer in nodes.clone().filter(|&peer| peer != node) {
                // A broker that does not advertise an address is called, for HTTP, at the address from which it
                // connects. Here each peer sees a different address, and a proxy listens there. The port is held
                // only on 127.0.0.1, so the address contains it, and no other test uses that address.
                let [high, low] = http[node].to_be_bytes();
                let source = Ipv4Addr::new(127, first_net + (3 * node + peer) as u8, high, low);
                let dials = Proxy::between(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0), source, mesh[peer]);
                let listens = SocketAddrV4::new(source, http[node]);
                let is_dialled = Proxy::between(listens, Ipv4Addr::LOCALHOST, http[node]);
                peers.push(dials.port);
                links.push(Link { ends: [node, peer], is_http: false, proxy: dials });
                links.push(Link { ends: [peer, node], is_http: true, proxy: is_dialled });
            }
            let port = http[node].to_string();
            let settings = [
                ("QUEEN_SYNC_SECRET", SECRET),
                ("QUEEN_SYNC_HEARTBEAT_MS", "50"),
                ("QUEEN_EPHEMERAL_MEMBER_TTL_MS", "2000"),
                ("QUEEN_SYNC_DEAD_THRESHOLD_MS", short_or_long("2000", "5000")),
                ("QUEEN_MESH_ADVERTISE_HOST", "0.0.0.0"),
                ("PORT", &port),
            ];
            start(&MeshNode { id: IDS[node], port: mesh[node], peers: &peers }, &settings)
        };
        let brokers: Vec<_> = nodes.clone().map(&mut start_one).collect();
        let network = Self { brokers, links };
        network.wait_for_members(CONNECTED);
        wait_for_links(&network.brokers);
        network
    }

    /// The proxies between different sides.
    fn across(&self, sides: Sides) -> impl Iterator<Item = &Proxy> {
        let is_across = |ends: &[usize; 2]| !sides.iter().any(|side| ends.iter().all(|end| side.contains(end)));
        self.links.iter().filter(move |link| is_across(&link.ends)).map(|link| &link.proxy)
    }

    /// The proxy for HTTP requests from one broker to another.
    fn http_link(&self, ends: [usize; 2]) -> &Proxy {
        &self.links.iter().find(|link| link.is_http && link.ends == ends).expect("a way").proxy
    }

    /// Waits until each broker sees exactly the members of its side.
    fn wait_for_members(&self, sides: Sides) {
        for side in sides {
            let ids: Vec<_> = side.iter().map(|&node| IDS[node]).collect();
            for &node in *side {
                eventually("the members", || (members(&self.brokers[node]) == ids).then_some(()));
            }
        }
    }

    /// Finds a queue with `each` rooms per broker. The rooms are ordered by their owners.
    fn place_queue(&self, stem: &str, each: usize) -> PlacedQueue {
        let mut client = self.brokers[0].connect();
        let queue = unique(stem);
        let mut owned = vec![Vec::new(); self.brokers.len()];
        for number in 0.. {
            let room = format!("room-{number}");
            client.push_to(&queue, &room, json!("placed"));
            let owner = self.brokers.iter().position(|broker| owned_partitions(broker, &queue).contains(&room));
            assert_eq!(take(&mut client, &queue, &room, "batch=1&autoAck=true"), Some(vec![json!("placed")]));
            owned[owner.expect("an owner")].push(room);
            if owned.iter().all(|rooms| rooms.len() >= each) {
                break;
            }
        }
        let rooms = owned.into_iter().flat_map(|rooms| rooms.into_iter().take(each)).collect();
        PlacedQueue { queue, rooms }
    }

    fn parked(&self) -> u64 {
        self.brokers.iter().map(Broker::parked).sum()
    }
}

/// A queue with rooms whose owners are known.
struct PlacedQueue {
    queue: String,
    rooms: Vec<String>,
}

/// The result of a request.
enum Outcome {
    Done(Response),
    NotDone,
    /// It is unknown whether the request had an effect.
    Unknown,
}

/// Interprets a response. Errors must be retryable.
fn outcome(answer: Response, done: u16) -> Outcome {
    if answer.status == done {
        return Outcome::Done(answer);
    }
    let (status, code) = answer.failure();
    assert!(status == 503 && ["owner_moved", "ephemeral_forward_failed"].contains(&&*code), "{}", answer.text());
    if answer.text().contains("may have been done") { Outcome::Unknown } else { Outcome::NotDone }
}

fn push(client: &mut Connection, queue: &str, room: &str, payload: &str) -> Outcome {
    let body = json!({ "queue": queue, "partition": room, "messages": [{ "payload": payload }] });
    outcome(client.post("/api/v1/ephemeral/push", body.to_string()), 201)
}

fn pop(client: &mut Connection, queue: &str, room: &str, rest: &str) -> Option<Vec<Value>> {
    let target = format!("/api/v1/ephemeral/pop?queue={queue}&partition={room}&group=workers&{rest}");
    match outcome(client.get(&target), 200) {
        Outcome::Done(answer) => Some(answer.json()["messages"].as_array().expect("messages").clone()),
        // Messages whose delivery failed are requeued.
        Outcome::NotDone | Outcome::Unknown => None,
    }
}

/// Pops and returns the payloads, or `None` if the pop failed.
fn take(client: &mut Connection, queue: &str, room: &str, rest: &str) -> Option<Vec<Value>> {
    let messages = pop(client, queue, room, rest)?;
    Some(messages.into_iter().map(|message| message["payload"].clone()).collect())
}

fn text(payload: &Value) -> String {
    payload.as_str().expect("a text").to_owned()
}

/// The clients of all brokers, and their progress.
struct Load<'n> {
    network: &'n Network,
    /// The queue that clients pop from with auto-ack.
    auto_ack_queue: PlacedQueue,
    /// The queue whose messages are acked.
    ack_queue: PlacedQueue,
    /// Has one room per broker, to which only the clients of that broker push.
    local_queue: PlacedQueue,
    began: Instant,
    is_finished: AtomicBool,
    /// For each client, the number of rounds over all rooms without a failed request.
    rounds: Vec<AtomicU64>,
}

/// Ends the load when dropped, so that all clients stop even if the test or one of them fails.
pub struct StopOnDrop<'l>(pub &'l AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// What a client has pushed.
#[derive(Default)]
struct PushLog {
    accepted: Vec<String>,
    uncertain: Vec<String>,
    rejected: u64,
    /// Messages pushed to the room of the client's own broker. Their payloads are consecutive numbers.
    own: u64,
}

/// A delivery or an ack of a message.
struct Event {
    payload: String,
    /// The broker that was used.
    node: usize,
    /// Time since the load began.
    at: Duration,
    /// For a delivery: from its pop until the next answer to a pop of this client in this room. At some point in that
    /// time, the confirmation of the delivery was on its way to the owner.
    unconfirmed: Range<Duration>,
}

impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} through {} at {:?}", self.payload, IDS[self.node], self.at)
    }
}

/// What a client has acked.
#[derive(Default)]
struct AckLog {
    acked: Vec<Event>,
    uncertain: BTreeSet<String>,
}

impl<'n> Load<'n> {
    /// Kinds of clients. Each broker has one client of each kind.
    const KINDS: usize = 3;

    fn new(network: &'n Network) -> Self {
        Self {
            network,
            auto_ack_queue: network.place_queue("taken", ROOMS_EACH),
            ack_queue: network.place_queue("worked", ROOMS_EACH),
            local_queue: network.place_queue("own", 1),
            began: Instant::now(),
            is_finished: AtomicBool::new(false),
            rounds: (0..Self::KINDS * IDS.len()).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Prints a progress message, which helps to analyse a failure.
    fn print_progress(&self, what: &str) {
        eprintln!("{what} at {:?}", self.began.elapsed());
    }

    fn event(&self, payload: String, node: usize) -> Event {
        let at = self.began.elapsed();
        Event { payload, node, at, unconfirmed: at..at }
    }

    /// Repeats a round with a short pause in between. `round` returns whether all requests succeeded.
    fn run_rounds(&self, kind: usize, node: usize, mut round: impl FnMut(&mut Connection) -> bool) {
        let end = StopOnDrop(&self.is_finished);
        let mut client = self.network.brokers[node].connect();
        while !self.is_finished.load(Ordering::SeqCst) {
            if round(&mut client) {
                self.rounds[kind * IDS.len() + node].fetch_add(1, Ordering::SeqCst);
            }
            thread::sleep(Duration::from_millis(5));
        }
        drop(end);
    }

    /// Waits until each client has completed several further rounds without a failed request.
    fn wait_until_all_are_served(&self) {
        let rounds = || self.rounds.iter().map(|rounds| rounds.load(Ordering::SeqCst));
        let before: Vec<_> = rounds().collect();
        eventually("successful rounds of all clients", || {
            assert!(!self.is_finished.load(Ordering::SeqCst), "a client has failed");
            rounds().zip(&before).all(|(now, before)| now > before + short_or_long(2, 25)).then_some(())
        });
    }

    fn push(&self, node: usize) -> PushLog {
        let (mut pushed, mut number) = (PushLog::default(), 0);
        self.run_rounds(0, node, |client| {
            let rejected = pushed.rejected;
            for PlacedQueue { queue, rooms } in [&self.auto_ack_queue, &self.ack_queue] {
                for room in rooms {
                    number += 1;
                    let payload = format!("{queue} {room} {node} {number}");
                    match push(client, queue, room, &payload) {
                        Outcome::Done(_) => pushed.accepted.push(payload),
                        Outcome::Unknown => {
                            pushed.rejected += 1;
                            pushed.uncertain.push(payload);
                        }
                        Outcome::NotDone => pushed.rejected += 1,
                    }
                }
            }
            // A broker owns this room with and without the other members, so it is always available.
            let outcome = push(client, &self.local_queue.queue, &self.local_queue.rooms[node], &pushed.own.to_string());
            assert!(matches!(outcome, Outcome::Done(_)), "a push to a room of the local broker failed");
            pushed.own += 1;
            pushed.rejected == rejected
        });
        pushed
    }

    fn take(&self, node: usize) -> Vec<Event> {
        let mut taken: Vec<Event> = Vec::new();
        let PlacedQueue { queue, rooms } = &self.auto_ack_queue;
        // For each room, the deliveries of the last pop that was answered.
        let mut last = vec![0..0; rooms.len()];
        self.run_rounds(1, node, |client| {
            let mut all_served = true;
            for (room, last) in rooms.iter().zip(&mut last) {
                let asked = self.began.elapsed();
                let Some(payloads) = take(client, queue, room, "batch=20&autoAck=true") else {
                    all_served = false;
                    continue;
                };
                taken[last.clone()].iter_mut().for_each(|event| event.unconfirmed.end = self.began.elapsed());
                *last = taken.len()..taken.len() + payloads.len();
                let event = |payload| Event { unconfirmed: asked..Duration::MAX, ..self.event(text(payload), node) };
                taken.extend(payloads.iter().map(event));
            }
            all_served
        });
        taken
    }

    fn work(&self, node: usize) -> AckLog {
        let mut acked = AckLog::default();
        self.run_rounds(2, node, |client| {
            let mut all_served = true;
            for room in &self.ack_queue.rooms {
                all_served &= self.work_in(room, node, client, &mut acked);
            }
            all_served
        });
        acked
    }

    /// Pops from a room and acks. Returns whether all requests succeeded.
    fn work_in(&self, room: &str, node: usize, client: &mut Connection, acked: &mut AckLog) -> bool {
        let queue = &self.ack_queue.queue;
        let Some(messages) = pop(client, queue, room, "batch=20") else { return false };
        if messages.is_empty() {
            return true;
        }
        let ids: Vec<_> = messages.iter().map(|message| message["id"].as_str().expect("an id")).collect();
        let acks: Vec<_> = ids.iter().map(|id| json!({ "id": id })).collect();
        let body = json!({ "queue": queue, "group": "workers", "acks": acks }).to_string();
        let payloads = || messages.iter().map(|message| text(&message["payload"]));
        let mut all_served = true;
        let results = eventually("acks", || {
            let answer = client.post("/api/v1/ephemeral/ack", &body);
            assert_eq!(answer.status, 200, "{}", answer.text());
            let outcomes = outcomes(&answer.json(), &ids);
            let is_answered = outcomes.iter().all(|outcome| outcome != "unavailable");
            if !is_answered {
                // The owner may have applied the acks without being able to confirm that.
                all_served = false;
                acked.uncertain.extend(payloads());
            }
            is_answered.then_some(outcomes)
        });
        for (payload, outcome) in payloads().zip(results) {
            match &*outcome {
                "acked" => acked.acked.push(self.event(payload, node)),
                // The message has moved or its lease has expired, and it will be redelivered. Or an earlier ack was
                // applied.
                "stale" | "unknown" => {}
                _ => panic!("{outcome}"),
            }
        }
        all_served
    }
}

/// Asserts that no message of a queue is lost or duplicated, apart from the given exceptions.
fn assert_once(
    PlacedQueue { queue, rooms }: &PlacedQueue,
    pushed: &[PushLog],
    events: &[Event],
    missing_allowed: &BTreeSet<String>,
    duplicate_allowed: impl Fn(&[&Event]) -> bool,
) {
    let mut found: BTreeMap<&str, Vec<&Event>> = BTreeMap::new();
    for event in events {
        found.entry(&event.payload).or_default().push(event);
    }
    let belongs_here = |payload: &&String| payload.split(' ').next() == Some(&**queue);
    let accepted: BTreeSet<&str> =
        pushed.iter().flat_map(|pushed| &pushed.accepted).filter(belongs_here).map(String::as_str).collect();
    let lost: Vec<_> = accepted
        .iter()
        .filter(|&&payload| !found.contains_key(payload) && !missing_allowed.contains(payload))
        .collect();
    let twice: Vec<_> = found.values().filter(|events| events.len() > 1 && !duplicate_allowed(events)).collect();
    let of = accepted.len();
    assert!(lost.is_empty() && twice.is_empty(), "{queue}, {rooms:?}, of {of}: lost {lost:?}, duplicated {twice:?}");
    let uncertain: BTreeSet<&str> = pushed.iter().flat_map(|pushed| &pushed.uncertain).map(String::as_str).collect();
    let unknown: Vec<_> =
        found.keys().filter(|&payload| !accepted.contains(payload) && !uncertain.contains(payload)).collect();
    assert!(unknown.is_empty(), "{queue}: unknown messages {unknown:?}");
}

/// Whether no broker has messages of a queue.
fn is_empty(network: &Network, queue: &str) -> bool {
    network.brokers.iter().all(|broker| {
        let depth = broker.connect().get(&format!("/api/v1/ephemeral/queues/{queue}/depth"));
        depth.status == 404 || depth.json()["pending"] == 0
    })
}

/// Starts waiting pops: one through each broker for each room.
fn waiting<'p>(network: &Network, place_queue: &'p PlacedQueue, rest: &str) -> Vec<(&'p str, Connection)> {
    let pop = |broker: &Broker, room: &'p str| {
        let mut client = broker.connect();
        client.send_pop(&format!("queue={}&partition={room}&{rest}", place_queue.queue));
        (room, client)
    };
    place_queue.rooms.iter().flat_map(|room| network.brokers.iter().map(move |broker| pop(broker, room))).collect()
}

fn check_recovery_from_split(cut: Cut) {
    let network = Network::start();
    let brokers = &network.brokers;
    let mut load = Load::new(&network);
    // A message is leased but never acked if the response to its pop is lost. It should be redelivered soon.
    let lease_s = short_or_long(1, 5);
    brokers[0].connect().configure(&load.ack_queue.queue, &json!({ "leaseSeconds": lease_s }));
    for broker in brokers {
        assert_eq!(broker.row(&load.ack_queue.queue).expect("a row")["options"]["leaseSeconds"], lease_s);
    }
    let (woken, empty) = (network.place_queue("woken", 1), network.place_queue("empty", 1));
    let mut to_be_woken = waiting(&network, &woken, WAIT);
    eventually("waiting pops", || (network.parked() == to_be_woken.len() as u64).then_some(()));
    // The pops that get no message wait for longer than the network is split.
    let (began, timeout) = (Instant::now(), Duration::from_secs(short_or_long(4, 20)));
    let rest = format!("wait=true&timeout={}&autoAck=true", timeout.as_millis());
    let to_be_empty = waiting(&network, &empty, &rest)
        .into_iter()
        .map(|(_, mut client)| thread::spawn(move || (payloads(&client.popped()), began.elapsed())));
    let to_be_empty: Vec<_> = to_be_empty.collect();

    load.began = Instant::now();
    let (cuts, pushed, mut taken, acked) = thread::scope(|scope| {
        let mut cuts = Vec::new();
        let load = &load;
        let end = StopOnDrop(&load.is_finished);
        let nodes = 0..IDS.len();
        let push: Vec<_> = nodes.clone().map(|node| scope.spawn(move || load.push(node))).collect();
        let take: Vec<_> = nodes.clone().map(|node| scope.spawn(move || load.take(node))).collect();
        let work: Vec<_> = nodes.map(|node| scope.spawn(move || load.work(node))).collect();
        load.wait_until_all_are_served();
        for &sides in &SPLITS[..short_or_long(1, 2)] {
            let before = load.began.elapsed();
            network.across(sides).for_each(|link| link.cut(cut));
            cuts.push(before..load.began.elapsed());
            load.print_progress("split");
            network.wait_for_members(sides);
            // Each side owns all partitions and serves them.
            load.wait_until_all_are_served();
            network.across(sides).for_each(Proxy::restore);
            load.print_progress("connected");
            network.wait_for_members(CONNECTED);
            load.wait_until_all_are_served();
            load.print_progress("all clients are served");
        }
        drop(end);
        let pushed: Vec<_> = push.into_iter().map(|client| client.join().expect("a client that pushes")).collect();
        let taken: Vec<_> = take.into_iter().flat_map(|client| client.join().expect("a client that pops")).collect();
        let acked: Vec<_> = work.into_iter().map(|client| client.join().expect("a client that acks")).collect();
        (cuts, pushed, taken, acked)
    });

    wait_for_links(brokers);
    wake(&network, &woken, &mut to_be_woken);
    for waiting in to_be_empty {
        let (payloads, after) = waiting.join().expect("an answer");
        assert!(payloads.is_empty() && after + Duration::from_secs(1) > timeout, "{payloads:?} after {after:?}");
    }
    assert_eq!(network.parked(), 0);
    load.print_progress("no pop waits");

    let mut client = brokers[0].connect();
    let PlacedQueue { queue, rooms } = &load.auto_ack_queue;
    eventually("the remaining messages of the auto-ack queue", || {
        for room in rooms {
            let payloads = take(&mut client, queue, room, "batch=1000&autoAck=true").unwrap_or_default();
            taken.extend(payloads.iter().map(|payload| load.event(text(payload), 0)));
        }
        is_empty(&network, queue).then_some(())
    });
    load.print_progress("the auto-ack queue is empty");
    // The confirmation that the last response before a split has arrived may get lost in the split. Then the owner
    // requeues the messages of that response. That holds for delayed bytes too, because their sender gives up its link
    // during the split, and a reset may overtake them.
    let is_at_a_cut = |Event { unconfirmed, .. }: &Event| {
        cuts.iter().any(|cut| unconfirmed.start <= cut.end && cut.start < unconfirmed.end)
    };
    assert_once(&load.auto_ack_queue, &pushed, &taken, &BTreeSet::new(), |events| {
        events.len() == 2 && events.iter().any(|event| is_at_a_cut(event))
    });

    let PlacedQueue { queue, rooms } = &load.ack_queue;
    let mut rest = AckLog::default();
    eventually("the remaining messages of the ack queue", || {
        for room in rooms {
            load.work_in(room, 0, &mut client, &mut rest);
        }
        is_empty(&network, queue).then_some(())
    });
    load.print_progress("the ack queue is empty");
    let (mut events, mut uncertain) = (rest.acked, rest.uncertain);
    for acked in acked {
        events.extend(acked.acked);
        uncertain.extend(acked.uncertain);
    }
    assert_once(&load.ack_queue, &pushed, &events, &uncertain, |_| false);

    // The order is preserved in rooms that had the same owner all the time.
    for (node, room) in load.local_queue.rooms.iter().enumerate() {
        let mut found = Vec::new();
        while let Some(more) = take(&mut client, &load.local_queue.queue, room, "batch=1000&autoAck=true")
            && !more.is_empty()
        {
            found.extend(more.iter().map(text));
        }
        let expected: Vec<_> = (0..pushed[node].own).map(|number| number.to_string()).collect();
        assert_eq!(found, expected, "the room of {}", IDS[node]);
    }
}

/// Sends one message for each of the waiting pops.
fn wake(network: &Network, place_queue: &PlacedQueue, waiting: &mut [(&str, Connection)]) {
    for (number, (room, _)) in waiting.iter().enumerate() {
        let mut client = network.brokers[number % network.brokers.len()].connect();
        eventually("a push", || match push(&mut client, &place_queue.queue, room, &number.to_string()) {
            Outcome::Done(_) => Some(()),
            Outcome::NotDone => None,
            Outcome::Unknown => panic!("the network is connected"),
        });
    }
    let mut got: Vec<_> = waiting.iter_mut().flat_map(|(_, client)| payloads(&client.popped())).collect();
    got.sort_by_key(|payload| text(payload).parse::<usize>().expect("a number"));
    let expected: Vec<_> = (0..waiting.len()).map(|number| json!(number.to_string())).collect();
    assert_eq!(got, expected, "each pop gets one message");
}

#[test]
fn a_cluster_recovers_from_a_split_that_loses_bytes_in_flight() {
    check_recovery_from_split(Cut::Lost);
}

#[test]
#[ignore = "takes long: ./test --all"]
fn a_cluster_recovers_from_a_split_that_delays_bytes_in_flight() {
    check_recovery_from_split(Cut::Delayed);
}

/// A restarted firewall drops packets of connections whose beginning it has not seen, and does not notify either end.
#[test]
fn brokers_reconnect_after_a_firewall_has_forgotten_their_connections() {
    let network = Network::start();
    let PlacedQueue { queue, rooms } = network.place_queue("asked", 1);
    network.links.iter().for_each(|link| link.proxy.forget_connections());
    // In both directions, for both ports.
    let all_again = || network.links.iter().all(|link| link.proxy.has_new_connections());
    eventually("new connections", || all_again().then_some(()));
    network.wait_for_members(CONNECTED);
    for broker in &network.brokers {
        let mut client = broker.connect();
        for room in &rooms {
            let is_done = |outcome| matches!(outcome, Outcome::Done(_));
            eventually("a push", || is_done(push(&mut client, &queue, room, "asked")).then_some(()));
        }
    }
}

#[test]
#[ignore = "takes long: ./test --all"]
fn a_request_fails_if_its_owner_is_alive_but_its_http_port_is_unreachable() {
    let network = Network::start();
    let PlacedQueue { queue, rooms } = network.place_queue("asked", 1);
    network.http_link([1, 0]).cut(Cut::Delayed);
    let outcome = push(&mut network.brokers[1].connect(), &queue, &rooms[0], "asked");
    assert!(!matches!(outcome, Outcome::Done(_)), "the request cannot reach the owner");
}

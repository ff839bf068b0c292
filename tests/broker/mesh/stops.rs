//! Stopping an owner under load, in every supported cluster setup.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use queen_testing::{rounds, short_or_long};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    SECRET,
    cluster::{MeshNode, free_port, node_settings},
    split::StopOnDrop,
};
use crate::common::{self, Broker, Certificates, Connection, Response, eventually, in_s, request, token, unique};

/// So many rooms that nearly always every broker owns some.
const ROOMS: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];

/// Messages per second, over all rooms.
const RATE: u64 = 1_000;

const GROUP: &str = "workers";

/// With this setting no lease expires, however slow the machine is. Leases end only because their partition moves.
const NO_EXPIRY: (&str, &str) = ("QUEEN_EPHEMERAL_LEASE_S", "600");

/// How a cluster is configured, and what its clients need for access.
#[derive(Default)]
pub struct Setup {
    pub settings: Vec<(&'static str, String)>,
    pub headers: Vec<(&'static str, String)>,
    pub certificates: Option<Arc<Certificates>>,
}

impl Setup {
    fn start(&self, node: &MeshNode<'_>) -> Broker {
        let own = node_settings(node);
        let own = own.iter().map(|(name, value)| (*name, &**value)).chain([("QUEEN_SYNC_SECRET", SECRET)]);
        let settings: Vec<_> = own.chain(self.settings.iter().map(|(name, value)| (*name, &**value))).collect();
        match &self.certificates {
            Some(certificates) => Broker::start_tls_with(certificates, &settings),
            None => Broker::start(&settings),
        }
    }

    pub fn client(&self, broker: &Broker) -> Client {
        self.open(broker.address()).expect("the broker accepts connections")
    }

    fn open(&self, address: SocketAddr) -> io::Result<Client> {
        let connection = match &self.certificates {
            Some(certificates) => certificates.connect(address)?,
            None => Connection::try_open(address)?,
        };
        let headers = self.headers.iter().map(|(name, value)| (*name, value.clone())).collect();
        Ok(Client { connection, headers })
    }
}

/// A client whose requests have the headers of the setup.
pub struct Client {
    connection: Connection,
    headers: Vec<(&'static str, String)>,
}

impl Client {
    pub fn ask(&mut self, method: &str, target: &str, body: &Value) -> Response {
        self.try_ask(method, target, body).expect("an answer")
    }

    fn try_ask(&mut self, method: &str, target: &str, body: &Value) -> io::Result<Response> {
        let headers: Vec<_> = self.headers.iter().map(|(name, value)| (*name, &**value)).collect();
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.connection.try_send(request(method, target, &headers, body.as_bytes()))?;
        self.connection.try_response()
    }

    fn push(&mut self, queue: &str, room: &str, numbers: &[u64]) -> Response {
        self.try_push(queue, room, numbers).expect("an answer")
    }

    fn try_push(&mut self, queue: &str, room: &str, numbers: &[u64]) -> io::Result<Response> {
        let messages: Vec<_> = numbers.iter().map(|number| json!({ "payload": number })).collect();
        let body = json!({ "queue": queue, "partition": room, "messages": messages });
        self.try_ask("POST", "/api/v1/ephemeral/push", &body)
    }

    /// Pops from a room, and repeats that until the owner answers. While a partition moves, requests fail.
    fn pop(&mut self, queue: &str, room: &str, rest: &str) -> Vec<Value> {
        let target = format!("/api/v1/ephemeral/pop?queue={queue}&partition={room}&{rest}");
        eventually("an answer", || {
            let answer = self.ask("GET", &target, &Value::Null);
            match answer.status {
                200 => Some(answer.json()["messages"].as_array().expect("messages").clone()),
                204 => Some(Vec::new()),
                503 => None,
                _ => panic!("{answer:?}"),
            }
        })
    }

    fn members(&mut self) -> Vec<Value> {
        let status = self.ask("GET", "/status", &Value::Null).json();
        let members = status["mesh"]["members"].as_array().expect("members").iter();
        members.map(|member| member["id"].clone()).collect()
    }

    /// The number of rooms of a queue that this node owns.
    fn owned_rooms(&mut self, queue: &str) -> usize {
        let depth = self.ask("GET", &format!("/api/v1/ephemeral/queues/{queue}/depth"), &Value::Null);
        if depth.status == 404 { 0 } else { depth.json()["partitions"].as_array().expect("partitions").len() }
    }
}

/// Starts brokers and waits until each can reach all others.
pub fn cluster(setup: &Setup, count: usize) -> Vec<Broker> {
    let ports: Vec<_> = (0..count).map(|_| free_port()).collect();
    let start = |index: usize| {
        let id = format!("queen-{}", index + 1);
        let peers: Vec<_> = ports.iter().copied().filter(|&port| port != ports[index]).collect();
        setup.start(&MeshNode { id: &id, port: ports[index], peers: &peers })
    };
    let brokers: Vec<_> = (0..count).map(start).collect();
    wait_until_ready(setup, &brokers);
    brokers
}

fn wait_for_members(setup: &Setup, brokers: &[Broker]) {
    let ids: Vec<_> = (1..=brokers.len()).map(|number| format!("queen-{number}")).collect();
    for broker in brokers {
        let mut client = setup.client(broker);
        eventually("all members", || (client.members() == ids).then_some(()));
    }
}

fn wait_until_ready(setup: &Setup, brokers: &[Broker]) {
    wait_for_members(setup, brokers);
    for broker in brokers {
        for _ in 0..8 {
            let mut client = setup.client(broker);
            for room in ROOMS {
                eventually("links", || (client.push("warm-up", room, &[0]).status == 201).then_some(()));
            }
        }
    }
}

/// What a test and its producer share.
#[derive(Default)]
struct Load {
    /// How many times the producer has had a push accepted in every room.
    rounds: AtomicU64,
    is_over: AtomicBool,
}

impl Load {
    /// Runs `during` beside a producer, and returns the results of both.
    fn run<S: Send, T>(produce: impl FnOnce(&Self) -> S + Send, during: impl FnOnce(&Self) -> T) -> (S, T) {
        let load = Self::default();
        thread::scope(|scope| {
            let producer = scope.spawn(|| {
                let _end = StopOnDrop(&load.is_over);
                produce(&load)
            });
            let end = StopOnDrop(&load.is_over);
            let result = during(&load);
            drop(end);
            (producer.join().expect("the producer"), result)
        })
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::SeqCst)
    }

    /// Counts a round if every room has more messages than before it.
    fn count_round(&self, before: &[u64], after: &[u64]) {
        let is_complete = before.iter().zip(after).all(|(before, after)| before < after);
        self.rounds.fetch_add(u64::from(is_complete), Ordering::SeqCst);
    }

    /// Waits until every room has got more messages.
    fn wait_for_more(&self) {
        let rounds = self.rounds.load(Ordering::SeqCst) + short_or_long(2, 30);
        eventually("more load", || {
            assert!(!self.is_over(), "the producer has failed");
            (self.rounds.load(Ordering::SeqCst) >= rounds).then_some(())
        });
    }
}

/// Pushes through one broker at a steady rate until it is told to stop. Returns the number of messages per room.
fn produce(mut client: Client, queue: &str, load: &Load) -> [u64; ROOMS.len()] {
    const BATCH: u64 = 2;
    let mut sent = [0; ROOMS.len()];
    let pause = Duration::from_micros(1_000_000 * BATCH * ROOMS.len() as u64 / RATE);
    let mut due = Instant::now();
    while !load.is_over() {
        let before = sent;
        for (room, sent) in ROOMS.iter().zip(&mut sent) {
            let numbers: Vec<_> = (*sent..*sent + BATCH).collect();
            let answer = client.push(queue, room, &numbers);
            match answer.status {
                201 => *sent += BATCH,
                // The push had no effect and can be repeated.
                503 => assert!(!answer.text().contains("may have been done"), "{}", answer.text()),
                _ => panic!("{answer:?}"),
            }
        }
        load.count_round(&before, &sent);
        due += pause;
        thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    sent
}

fn check_stops_under_load(mut setup: Setup) {
    setup.settings.push((NO_EXPIRY.0, NO_EXPIRY.1.to_owned()));
    for _ in rounds(1) {
        stop_an_owner(&setup);
    }
}

/// Stops the owner of some rooms under load, while messages are leased, and checks that every message is there and in
/// order.
fn stop_an_owner(setup: &Setup) {
    let mut brokers = cluster(setup, 3);
    let queue = unique("stops");
    let producer = setup.client(&brokers[0]);
    let (sent, (moving, mut worker, leased)) = Load::run(
        |load| produce(producer, &queue, load),
        |load| {
            load.wait_for_more();
            // The owner to stop must own some rooms and have no clients in this test.
            let owned_rooms = eventually("messages in every room", || {
                let owned_rooms = [0, 1, 2].map(|at| setup.client(&brokers[at]).owned_rooms(&queue));
                (owned_rooms.iter().sum::<usize>() == ROOMS.len()).then_some(owned_rooms)
            });
            let (stopping, moving) =
                if owned_rooms[1] > owned_rooms[2] { (1, owned_rooms[1]) } else { (2, owned_rooms[2]) };
            let mut worker = setup.client(&brokers[3 - stopping]);
            let leased: Vec<_> =
                ROOMS.iter().map(|room| worker.pop(&queue, room, &format!("group={GROUP}&batch=1"))).collect();
            let exit = brokers[stopping].sigterm();
            assert!(exit.success(), "{exit}");
            let summary = handover_summary(&brokers[stopping]);
            assert!(summary.contains("lost=0"), "{summary}");
            load.wait_for_more();
            (moving, worker, leased)
        },
    );
    assert!(moving > 0 && sent.iter().all(|&sent| sent > 0), "{moving} rooms move, {sent:?}");
    let redelivered = ROOMS.iter().zip(&leased).filter(|(room, leased)| {
        let again = worker.pop(&queue, room, &format!("group={GROUP}&batch=1"));
        // Where the owner did not change, the message is still leased and the next one is delivered.
        again[0]["payload"] == leased[0]["payload"] && again[0]["attempts"] == 2
    });
    assert_eq!(redelivered.count(), moving, "redelivered messages of the partitions that moved");
    assert_complete(&mut worker, &queue, &sent);
}

/// Asserts that a queue contains every message that was sent, once and in order.
fn assert_complete(client: &mut Client, queue: &str, sent: &[u64]) {
    for (room, &sent) in ROOMS.iter().zip(sent) {
        let mut found = Vec::new();
        loop {
            let popped = client.pop(queue, room, "batch=1000&autoAck=true");
            if popped.is_empty() {
                break;
            }
            found.extend(popped.into_iter().map(|message| message["payload"].clone()));
        }
        let expected: Vec<_> = (0..sent).map(|number| json!(number)).collect();
        assert_eq!(found, expected, "{room}: every message once and in order");
    }
}

fn handover_summary(broker: &Broker) -> String {
    let log = broker.log();
    log.lines().rfind(|line| line.contains("rings handed over")).expect("the summary of the handover").to_owned()
}

/// The current addresses of the brokers. A client that loses its connection moves on to the next.
type Addresses = Arc<Mutex<Vec<SocketAddr>>>;

/// Pushes through any available broker until it is told to stop. Returns the number of messages per room.
fn produce_with_failover(setup: &Setup, addresses: &Addresses, queue: &str, load: &Load) -> [u64; ROOMS.len()] {
    let mut sent = [0; ROOMS.len()];
    let mut client: Option<Client> = None;
    let mut at = 0;
    while !load.is_over() {
        let before = sent;
        for (room, sent) in ROOMS.iter().zip(&mut sent) {
            let Some(open) = client.as_mut() else {
                let address = addresses.lock().expect("the addresses")[at];
                client = setup.open(address).ok();
                thread::sleep(Duration::from_millis(5));
                break;
            };
            // If the connection closes without a response, the push had no effect: a stopping broker answers every
            // request that it has read.
            match open.try_push(queue, room, &[*sent]) {
                Ok(answer) if answer.status == 201 => *sent += 1,
                Ok(answer) if answer.status == 503 => {
                    assert!(!answer.text().contains("may have been done"), "{}", answer.text());
                }
                Ok(answer) => panic!("{answer:?}"),
                Err(_) => {
                    client = None;
                    at = (at + 1) % addresses.lock().expect("the addresses").len();
                    break;
                }
            }
        }
        load.count_round(&before, &sent);
        thread::sleep(Duration::from_millis(5));
    }
    sent
}

/// Restarts every broker in turn under load and checks that no message is lost. `change` can change the settings of a
/// broker before it starts again.
pub fn restart_in_turn(setup: &Setup, brokers: &mut [Broker], change: impl Fn(&mut Broker)) {
    let queue = unique("rolls");
    let addresses = Addresses::new(Mutex::new(brokers.iter().map(|broker| broker.address()).collect()));
    let (sent, ()) = Load::run(
        |load| produce_with_failover(setup, &addresses, &queue, load),
        |load| {
            load.wait_for_more();
            for index in 0..brokers.len() {
                let exit = brokers[index].sigterm();
                assert!(exit.success(), "{exit}");
                let summary = handover_summary(&brokers[index]);
                assert!(summary.contains("lost=0"), "{summary}");
                change(&mut brokers[index]);
                brokers[index].start_again();
                addresses.lock().expect("the addresses")[index] = brokers[index].address();
                wait_for_members(setup, brokers);
                load.wait_for_more();
            }
        },
    );
    assert!(sent.iter().all(|&sent| sent > 0), "{sent:?}");
    assert_complete(&mut setup.client(&brokers[0]), &queue, &sent);
}

#[test]
fn restarting_all_brokers_in_turn_loses_nothing() {
    for _ in rounds(1) {
        let setup = Setup::default();
        restart_in_turn(&setup, &mut cluster(&setup, 3), |_| {});
    }
}

#[test]
fn stopping_two_brokers_shortly_after_each_other_loses_nothing() {
    for round in rounds(1) {
        let setup = Setup::default();
        let mut brokers = cluster(&setup, 3);
        let queue = unique("together");
        let mut client = setup.client(&brokers[0]);
        for room in ROOMS {
            let numbers: Vec<_> = (0..50).collect();
            eventually("a push", || (client.push(&queue, room, &numbers).status == 201).then_some(()));
        }
        brokers[1].signal(Signal::TERM);
        // The second broker stops while the first one still hands over its partitions to it.
        thread::sleep(Duration::from_millis(round * 7 % 50));
        brokers[2].signal(Signal::TERM);
        for broker in &mut brokers[1..] {
            assert!(broker.wait().success());
            let summary = handover_summary(broker);
            assert!(summary.contains("lost=0"), "{summary}");
        }
        assert_complete(&mut client, &queue, &[50; ROOMS.len()]);
    }
}

#[test]
fn stopping_a_broker_while_the_only_other_one_starts_loses_nothing() {
    for _ in rounds(1) {
        let setup = Setup::default();
        let mut brokers = cluster(&setup, 2);
        let queue = unique("starting");
        assert!(brokers[1].sigterm().success());
        let mut client = setup.client(&brokers[0]);
        for room in ROOMS {
            let numbers: Vec<_> = (0..500).collect();
            eventually("a push", || (client.push(&queue, room, &numbers).status == 201).then_some(()));
        }
        brokers[1].start_again();
        assert!(brokers[0].sigterm().success());
        let summary = handover_summary(&brokers[0]);
        assert!(summary.contains("lost=0"), "{summary}");
        assert_complete(&mut setup.client(&brokers[1]), &queue, &[500; ROOMS.len()]);
    }
}

#[test]
fn stopping_an_owner_under_load_loses_nothing() {
    check_stops_under_load(Setup::default());
}

#[test]
fn stopping_an_owner_under_load_loses_nothing_with_tokens() {
    let token = token(&json!({ "sub": "somebody", "role": "admin", "exp": in_s(600) }));
    let settings = [("JWT_ENABLED", "true"), ("JWT_SECRET", common::SECRET)];
    check_stops_under_load(Setup {
        settings: settings.map(|(name, value)| (name, value.to_owned())).into(),
        headers: vec![("authorization", format!("Bearer {token}"))],
        ..Setup::default()
    });
}

#[test]
fn stopping_an_owner_under_load_loses_nothing_with_tenants() {
    let settings = [("QUEEN_TENANCY_HEADER", "true"), ("QUEEN_EPHEMERAL_REQUIRE_GRANT", "false")];
    check_stops_under_load(Setup {
        settings: settings.map(|(name, value)| (name, value.to_owned())).into(),
        headers: vec![("x-queen-tenant", "6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab".to_owned())],
        ..Setup::default()
    });
}

#[test]
fn stopping_an_owner_under_load_loses_nothing_with_tls() {
    let certificates = Arc::new(Certificates::new());
    let authority = certificates.authority_file().display().to_string();
    check_stops_under_load(Setup {
        settings: vec![("QUEEN_PEER_TLS_CA", authority)],
        certificates: Some(certificates),
        ..Setup::default()
    });
}

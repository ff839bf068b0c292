//! Load on the ephemeral queues of a cluster whose brokers are restarted in turn. A clean stop must not lose messages,
//! redeliver acked ones or change their order. A room is a partition with one producer and one consumer, which fail
//! over to another broker when theirs stops. Other clients send requests and wait for the replies.

mod room;

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use queen_testing::Random;
use serde_json::{Value, json};

use crate::{
    RunError,
    http::Connection,
    judge::{Verdict, Violation, ViolationKind},
    load::PAUSE,
};

/// Partitions of the queue. So many that nearly always every broker owns some.
const ROOMS: usize = 8;

const QUEUE: &str = "rooms";
const CALLS: &str = "calls";
const GROUP: &str = "workers";

/// Duration of a lease.
const LEASE: Duration = Duration::from_secs(2);

/// A room without deliveries for this long counts as empty.
const QUIET: Duration = Duration::from_secs(5);

/// How long pops wait. Both releases can hang if a pop's wait ends while a new owner cannot be reached yet
/// (docs/operate/older-releases.md), so messages have to come before that.
const WAIT_MS: u64 = 4_000;

/// Clients that send requests, and clients that reply to them.
const CALLERS: usize = 2;
const WORKERS: usize = 2;

/// How long it may take to declare the queue, and to get a reply including all retries.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A running load.
pub struct Ephemeral {
    shared: Arc<Shared>,
    rooms: Vec<(JoinHandle<room::SentMessages>, JoinHandle<Vec<room::Event>>)>,
    callers: Vec<JoinHandle<u64>>,
    workers: Vec<JoinHandle<()>>,
}

/// State that the threads share.
struct Shared {
    brokers: Vec<SocketAddr>,
    seed: u64,
    /// Producers stop, and consumers finish what is left.
    is_draining: AtomicBool,
    /// Workers stop, because no requests are open any more.
    stop_workers: AtomicBool,
    violations: Mutex<Vec<Violation>>,
}

/// The result of a request.
enum Outcome {
    /// The request succeeded.
    Done(Value),
    /// The request had no effect and can be sent again.
    NotDone,
    /// The request may or may not have had an effect.
    Unknown,
}

impl Ephemeral {
    /// Declares the queue and starts all clients.
    pub fn start(brokers: &[SocketAddr], seed: u64) -> Result<Self, RunError> {
        let shared = Arc::new(Shared {
            brokers: brokers.to_vec(),
            seed,
            is_draining: AtomicBool::new(false),
            stop_workers: AtomicBool::new(false),
            violations: Mutex::default(),
        });
        // Each stop of an owner can add an attempt, so the retry limit is practically unlimited.
        let options = json!({"leaseSeconds": LEASE.as_secs(), "retryLimit": 1_000_000});
        let (mut connection, since) = (shared.connection(0), Instant::now());
        let declaration = json!({"queue": QUEUE, "options": options});
        while !matches!(shared.post(&mut connection, "configure", &declaration), Outcome::Done(_)) {
            if since.elapsed() > TIMEOUT {
                return Err(RunError(format!("the queue {QUEUE} could not be declared")));
            }
        }
        let start = |room| {
            let (sender, receiver) = (Arc::clone(&shared), Arc::clone(&shared));
            (thread::spawn(move || room::produce(&sender, room)), thread::spawn(move || room::consume(&receiver, room)))
        };
        let rooms = (0..ROOMS).map(start).collect();
        let caller = |caller| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || call(&shared, caller))
        };
        let worker = |worker| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || serve(&shared, worker))
        };
        let (callers, workers) = ((0..CALLERS).map(caller).collect(), (0..WORKERS).map(worker).collect());
        Ok(Self { shared, rooms, callers, workers })
    }

    /// Stops the producers, waits until all messages are consumed, and checks the result.
    pub fn finish(self) -> Result<Verdict, RunError> {
        let Self { shared, rooms, callers, workers } = self;
        let panicked = |_| RunError("a client of ephemeral queues panicked".into());
        shared.is_draining.store(true, Ordering::Relaxed);
        let (mut messages, mut replies) = (0, 0);
        for caller in callers {
            replies += caller.join().map_err(panicked)?;
        }
        shared.stop_workers.store(true, Ordering::Relaxed);
        for worker in workers {
            worker.join().map_err(panicked)?;
        }
        for (number, (producer, consumer)) in rooms.into_iter().enumerate() {
            let (sent, events) = (producer.join().map_err(panicked)?, consumer.join().map_err(panicked)?);
            messages += sent.count();
            room::judge(&sent, &events, |kind, text| shared.report(kind, format!("room {number}: {text}")));
        }
        if messages == 0 || replies == 0 {
            shared.report(
                ViolationKind::Rejected,
                format!("too few to judge: {messages} messages and {replies} replies"),
            );
        }
        let violations = std::mem::take(&mut *shared.violations.lock().unwrap_or_else(PoisonError::into_inner));
        let figures = vec![("ephemeral messages", messages), ("replies", replies)];
        Ok(Verdict { violations, figures, ..Verdict::default() })
    }
}

impl Shared {
    /// A connection for this client. Clients begin at different brokers.
    fn connection(&self, client: usize) -> Connection {
        let mut brokers = self.brokers.clone();
        brokers.rotate_left(client % self.brokers.len());
        Connection::new(brokers)
    }

    fn report(&self, kind: ViolationKind, text: String) {
        self.violations.lock().unwrap_or_else(PoisonError::into_inner).push(Violation { kind, text });
    }

    fn post(&self, connection: &mut Connection, verb: &str, body: &Value) -> Outcome {
        self.ask(connection, "POST", &format!("/api/v1/ephemeral/{verb}"), Some(&body.to_string()))
    }

    /// Sends a request. Waits a little if it did not succeed.
    fn ask(&self, connection: &mut Connection, method: &str, path: &str, body: Option<&str>) -> Outcome {
        let outcome = match connection.request(method, path, body) {
            Ok(answer) => {
                let text = String::from_utf8_lossy(&answer.body);
                match answer.status {
                    200..300 => serde_json::from_str(&text).map_or(Outcome::Unknown, Outcome::Done),
                    500.. if !text.contains("may have been done") => Outcome::NotDone,
                    500.. => Outcome::Unknown,
                    status => {
                        self.report(ViolationKind::Rejected, format!("{path}: {status} {text}"));
                        Outcome::NotDone
                    }
                }
            }
            // A broker that stops answers all requests that it has read, so a closed connection means that nothing was
            // done. After a timeout the result is unknown.
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => Outcome::Unknown,
            Err(_) => Outcome::NotDone,
        };
        if !matches!(outcome, Outcome::Done(_)) {
            thread::sleep(PAUSE);
        }
        outcome
    }
}

/// Sends requests until the load ends and returns the number of replies. A request without a reply in time is sent
/// again.
fn call(shared: &Shared, caller: usize) -> u64 {
    let mut connection = shared.connection(caller);
    let mut replies = 0;
    while !shared.is_draining.load(Ordering::Relaxed) {
        let question = json!([caller, replies]);
        let request = json!({"queue": CALLS, "payload": question, "timeout": 2_000});
        let since = Instant::now();
        let reply = loop {
            match shared.post(&mut connection, "request", &request) {
                Outcome::Done(mut answer) => break answer["reply"].take(),
                _ if since.elapsed() > TIMEOUT => break Value::Null,
                _ => {}
            }
        };
        if reply != json!({"to": question}) {
            shared.report(ViolationKind::Corrupted, format!("the request {question} got the reply {reply}"));
        }
        replies += 1;
        thread::sleep(PAUSE);
    }
    replies
}

/// Replies to requests and gets the next ones in the same exchange.
fn serve(shared: &Shared, worker: usize) {
    let mut connection = shared.connection(worker + 1);
    let pop = json!({"queue": CALLS, "partition": "Default", "group": GROUP, "batch": 4, "wait": true,
        "timeout": WAIT_MS, "autoAck": true});
    let mut replies = Vec::new();
    while !shared.stop_workers.load(Ordering::Relaxed) {
        let exchange = json!({"pushes": replies, "pop": pop});
        // Without a response the replies are sent again. The broker drops duplicates.
        let Outcome::Done(answer) = shared.post(&mut connection, "exchange", &exchange) else { continue };
        let parts = answer["pushes"].as_array().into_iter().flatten().chain([&answer["popError"]]);
        for part in parts.filter(|part| matches!(part["status"].as_u64(), Some(400..500))) {
            shared.report(ViolationKind::Rejected, format!("a part of an exchange failed: {part}"));
        }
        let reply = |message: &Value| {
            let payload = json!({"to": message["payload"]});
            json!({"queue": message["replyTo"], "messages": [{"payload": payload}]})
        };
        replies = answer["messages"].as_array().into_iter().flatten().map(reply).collect();
    }
}

/// The random numbers of one client.
fn random(shared: &Shared, name: usize) -> Random {
    Random::stream(shared.seed, 0xe9_0000 + name as u64)
}

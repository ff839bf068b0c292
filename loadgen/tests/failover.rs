//! Runs the load generator against three mock brokers that share a log. One of them dies during the run.

use std::{
    collections::{HashMap, HashSet},
    io::{Read, Write},
    net::{Shutdown, TcpListener},
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use loadgen::{Outcome, cli::Settings, outcome::Findings, run};
use queen_testing::{Request, serve};
use rustix::net::{SendFlags, send};
use serde_json::{Value, json};

const MESSAGES: u64 = 100;

/// The broker dies that has just stored, delivered or completed this many messages, before it answers.
const DEATH_AT: usize = 30;

/// For so long afterwards the others answer 503.
const OUTAGE: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Default, PartialEq)]
enum Fault {
    #[default]
    None,
    /// The first new message after the death is confirmed, but not stored.
    Drop,
    /// A retry is stored again, although it has the same id.
    IgnoreIds,
    /// The ack of the last job is refused, and the job does not come again.
    ForgetJob,
}

#[derive(Default)]
struct Cluster {
    /// A part of the path of the request that kills its broker.
    deadly: &'static str,
    fault: Fault,
    log: Vec<Value>,
    ids: HashSet<Value>,
    cursors: HashMap<bool, usize>,
    acked: HashSet<Value>,
    death: Option<(usize, Instant)>,
    /// The first broker that got a push, and a pop.
    first_brokers: [Option<usize>; 2],
}

impl Cluster {
    fn answer(&mut self, broker: usize, request: &Request) -> Option<(u16, String)> {
        match self.death {
            Some((dead, _)) if dead == broker => return None,
            Some((_, at)) if at.elapsed() < OUTAGE => return Some((503, r#"{"code":"away"}"#.into())),
            _ => {}
        }
        let (target, body): (_, Value) = (&request.target, serde_json::from_str(&request.body).unwrap_or_default());
        let (answer, count) = if target.contains("/push") {
            self.first_brokers[0].get_or_insert(broker);
            (self.push(&body), self.log.len())
        } else if target.contains("/pop") {
            self.first_brokers[1].get_or_insert(broker);
            self.pop(target.contains("consumerGroup="))
        } else if target.contains("/ack") {
            self.acked.insert(body["acknowledgments"][0]["transactionId"].clone());
            let is_refused = self.fault == Fault::ForgetJob && self.acked.len() as u64 == MESSAGES;
            (json!([{"success": !is_refused}]), self.acked.len())
        } else {
            (json!({}), 0)
        };
        if self.death.is_none() && target.contains(self.deadly) && count == DEATH_AT {
            self.death = Some((broker, Instant::now()));
            return None;
        }
        Some((200, answer.to_string()))
    }

    fn push(&mut self, body: &Value) -> Value {
        let item = &body.get("items").unwrap_or(&body["messages"])[0];
        if self.fault != Fault::IgnoreIds && item.get("transactionId").is_some_and(|id| !self.ids.insert(id.clone())) {
            return json!([{"status": "duplicate"}]);
        }
        if self.fault == Fault::Drop && self.death.is_some() {
            self.fault = Fault::None;
        } else {
            self.log.push(item["payload"].clone());
        }
        json!([{"status": "queued", "pushed": 1}])
    }

    fn pop(&mut self, has_group: bool) -> (Value, usize) {
        let cursor = self.cursors.entry(has_group).or_default();
        let Some(data) = self.log.get(*cursor) else { return (json!({"messages": []}), 0) };
        *cursor += 1;
        let id = cursor.to_string();
        let message = json!({"data": data, "payload": data, "transactionId": id, "partitionId": "p", "leaseId": "l"});
        (json!({"messages": [message]}), *cursor)
    }
}

/// Runs one producer and one consumer through the death, and checks what holds for every such run.
fn fail_over(scenario: &str, deadly: &'static str, fault: Fault) -> Outcome {
    let cluster = Arc::new(Mutex::new(Cluster { deadly, fault, ..Cluster::default() }));
    let targets = [0, 1, 2].map(|broker| {
        let cluster = Arc::clone(&cluster);
        let address = serve(move |request| {
            thread::sleep(Duration::from_millis(1));
            cluster.lock().unwrap().answer(broker, request)
        });
        address.to_string()
    });
    let load = format!("rate = {MESSAGES}\nduration = '1s'\nwarmup = '0s'\narrivals = 'constant'\nconnections = 1");
    let settings: Settings = toml::from_str(&format!("{scenario}\n{load}\ntarget = '{}'", targets.join(","))).unwrap();
    let outcome = run::start(settings.plan().unwrap()).unwrap().join().unwrap();
    assert_eq!(cluster.lock().unwrap().first_brokers, [Some(0), Some(1)], "messages cross brokers");
    assert_eq!((outcome.sent, &outcome.left_behind), (MESSAGES, &None));
    assert!(outcome.errors.is_empty() && outcome.retries["disconnected"] > 0, "{:?}", outcome.errors);
    outcome
}

const DURABLE: &str = "scenario = 'push-pop'\ndriver = 'durable'";
const EPHEMERAL: &str = "scenario = 'push-pop'";

const NONE: Findings = Findings { lost: 0, duplicated: 0, reordered: 0, corrupted: 0 };
const ONE_LOST: Findings = Findings { lost: 1, ..NONE };
const ONE_DUPLICATED: Findings = Findings { duplicated: 1, ..NONE };

fn faults_and_tolerated(scenario: &str, deadly: &'static str, fault: Fault) -> (Findings, Findings) {
    let outcome = fail_over(scenario, deadly, fault);
    (outcome.findings, outcome.tolerated)
}

#[test]
fn a_push_is_retried_at_another_broker_and_the_gap_is_reported() {
    let outcome = fail_over(DURABLE, "/push", Fault::None);
    assert_eq!((outcome.received, outcome.findings, outcome.tolerated), (MESSAGES, NONE, NONE));
    assert!(outcome.gap.unwrap().length > OUTAGE / 3);
}

#[test]
fn a_close_that_arrives_together_with_the_last_bytes_is_noticed() {
    let cluster = Mutex::new(Cluster { deadly: "nothing", ..Cluster::default() });
    let healthy = serve(move |request| cluster.lock().unwrap().answer(0, request));
    let closing = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = format!("target = '{healthy},{}'", closing.local_addr().unwrap());
    thread::spawn(move || {
        for mut stream in closing.incoming().flatten() {
            let mut request = [0; 4096];
            while let Ok(bytes @ 1..) = stream.read(&mut request) {
                if !String::from_utf8_lossy(&request[..bytes]).contains("/pop") {
                    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}").unwrap();
                    continue;
                }
                // The kernel holds these bytes back, and sends them in the packet that closes.
                send(&stream, b"HTTP/1.1 200", SendFlags::MORE).unwrap();
                stream.shutdown(Shutdown::Write).unwrap();
                break;
            }
        }
    });
    let load = "rate = 10\nduration = '1s'\nwarmup = '0s'\narrivals = 'constant'\nconnections = 1";
    let settings: Settings = toml::from_str(&format!("{DURABLE}\n{load}\n{target}")).unwrap();
    let outcome = run::start(settings.plan().unwrap()).unwrap().join().unwrap();
    assert_eq!((outcome.received, outcome.retries.get("timeout")), (10, None));
}

#[test]
fn a_retry_may_be_stored_twice_only_where_it_has_no_id() {
    assert_eq!(faults_and_tolerated(DURABLE, "/push", Fault::IgnoreIds), (ONE_DUPLICATED, NONE));
    assert_eq!(faults_and_tolerated(EPHEMERAL, "/push", Fault::None), (NONE, ONE_DUPLICATED));
}

#[test]
fn a_message_in_a_lost_answer_is_tolerated() {
    assert_eq!(faults_and_tolerated(DURABLE, "/pop", Fault::None), (NONE, ONE_LOST));
    assert_eq!(faults_and_tolerated(EPHEMERAL, "/pop", Fault::None), (NONE, ONE_LOST));
}

#[test]
fn a_confirmed_durable_message_that_is_dropped_in_a_failover_is_lost() {
    assert_eq!(faults_and_tolerated(DURABLE, "/push", Fault::Drop), (ONE_LOST, NONE));
}

#[test]
#[ignore = "takes long: ./test --all"]
fn such_a_message_is_also_missed_by_a_reader_and_by_workers() {
    for scenario in ["scenario = 'durable-push'", "scenario = 'jobs'"] {
        assert_eq!(faults_and_tolerated(scenario, "/push", Fault::Drop), (ONE_LOST, NONE), "{scenario}");
    }
}

#[test]
#[ignore = "takes long: ./test --all"]
fn a_job_whose_first_ack_is_refused_has_to_come_again() {
    assert_eq!(faults_and_tolerated("scenario = 'jobs'", "/push", Fault::ForgetJob), (ONE_LOST, NONE));
}

#[test]
fn a_job_takes_its_time_and_its_ack_moves_to_another_broker() {
    let outcome = fail_over("scenario = 'jobs'\nwork = '8ms'", "/ack", Fault::None);
    assert_eq!((outcome.received, outcome.findings), (MESSAGES, NONE));
    assert!(outcome.latency_ns.min() > 8_000_000, "{}", outcome.latency_ns.min());
}

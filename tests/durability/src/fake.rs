//! An in-memory broker with deliberate faults. It shows that a run detects them, from the load over the audit to the
//! verdict.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::SocketAddr,
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use queen_testing::{eventually, serve, short_or_long};
use serde_json::{Value, json};

use crate::{
    audit,
    judge::{ViolationKind, judge},
    load::{Load, LoadConfig, QUEUE},
};

/// The fault that it injects into some messages, pops or acks, or into every transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// Confirms a message without storing it.
    Lose,
    /// Stores a message twice.
    Duplicate,
    /// Stores a new message, and calls it a duplicate. Its metrics count this many repeated requests.
    CallDuplicate {
        repeats: u64,
    },
    /// Stores a message after its successor.
    Reorder,
    /// Stores a message with an additional letter.
    Corrupt,
    /// Confirms an ack without applying it.
    ForgetAck,
    /// Delivers messages of a partition that is leased.
    IgnoreLease,
    /// Leaves a message out of a delivery.
    Skip,
    /// Commits a transaction without its first message.
    Tear,
    /// Counts the messages of a repeated transaction again.
    CountAgain,
}

const FAULT_INTERVAL: u64 = 5;

/// The group with a single consumer. The order of its pops and acks is known, so the judge sees every fault in them.
const SINGLE_CONSUMER: &str = "leased-1";

/// How long a push or an empty pop takes. Without that, the clients would use all the CPU time there is.
const DELAY: Duration = Duration::from_millis(50);

#[derive(Default)]
struct State {
    /// Partitions by queue and name.
    queues: HashMap<String, BTreeMap<String, Partition>>,
    /// The committed transactions.
    committed: HashSet<String>,
    /// The number of messages that transactions have moved.
    counter: u64,
    /// Number of messages, pops and acks, to find the faulty ones.
    operations: u64,
    /// Number of faults that the judge has to find.
    injected: u64,
    ids: u64,
}

#[derive(Default)]
struct Partition {
    log: Vec<StoredMessage>,
    /// Message ids by transaction id.
    known: HashMap<String, String>,
    delayed: Option<StoredMessage>,
    cursors: HashMap<String, Cursor>,
}

#[derive(Clone)]
struct StoredMessage {
    transaction_id: String,
    message_id: String,
    payload: Value,
}

#[derive(Default)]
struct Cursor {
    next: usize,
    lease: Option<Lease>,
}

struct Lease {
    id: String,
    end: usize,
    until: Instant,
}

impl State {
    fn is_faulty(&mut self) -> bool {
        self.operations += 1;
        self.operations.is_multiple_of(FAULT_INTERVAL)
    }

    fn id(&mut self) -> String {
        self.ids += 1;
        format!("id-{}", self.ids)
    }

    fn push(&mut self, body: &Value, fault: Fault) -> Value {
        let items = body["items"].as_array().unwrap();
        items.iter().map(|item| self.push_one(item, fault)).collect()
    }

    fn push_one(&mut self, item: &Value, fault: Fault) -> Value {
        let (is_faulty, message_id, second_id) = (self.is_faulty() && self.injected == 0, self.id(), self.id());
        let transaction_id = item["transactionId"].as_str().unwrap().to_owned();
        let queue = self.queues.entry(item["queue"].as_str().unwrap().to_owned()).or_default();
        let partition = queue.entry(item["partition"].as_str().unwrap().to_owned()).or_default();
        if let Some(message_id) = partition.known.get(&transaction_id) {
            return json!({"status": "duplicate", "message_id": message_id});
        }
        partition.known.insert(transaction_id.clone(), message_id.clone());
        let mut stored =
            StoredMessage { transaction_id, message_id: message_id.clone(), payload: item["payload"].clone() };
        // Only one producer has such ids. Messages of different producers have no order.
        let is_ordered = stored.transaction_id.starts_with("order ");
        self.injected += u64::from(is_faulty && matches!(fault, Fault::Lose | Fault::Duplicate | Fault::Corrupt));
        match fault {
            Fault::Lose if is_faulty => {}
            Fault::Duplicate if is_faulty => {
                partition.log.extend([stored.clone(), StoredMessage { message_id: second_id, ..stored }]);
            }
            Fault::Reorder if is_faulty && is_ordered && partition.delayed.is_none() => {
                partition.delayed = Some(stored)
            }
            Fault::Corrupt if is_faulty => {
                let pad = stored.payload["pad"].as_str().unwrap().to_owned();
                stored.payload["pad"] = format!("{pad}a").into();
                partition.log.push(stored);
            }
            _ => {
                partition.log.push(stored);
                if let Some(delayed) = partition.delayed.take_if(|_| is_ordered) {
                    partition.log.push(delayed);
                    self.injected += 1;
                }
            }
        }
        let is_miscalled = is_faulty && matches!(fault, Fault::CallDuplicate { .. });
        self.injected += u64::from(is_miscalled);
        json!({"status": if is_miscalled { "duplicate" } else { "queued" }, "message_id": message_id})
    }

    fn pop(&mut self, queue: &str, query: &HashMap<&str, &str>, fault: Fault) -> Value {
        let number = |key: &str| query.get(key).and_then(|text| text.parse::<usize>().ok());
        let (mut left, mut claims) = (number("batch").unwrap(), number("partitions").unwrap());
        let (is_faulty, lease_id) = (self.is_faulty(), self.id());
        let mut messages = Vec::new();
        for (name, partition) in self.queues.entry(queue.to_owned()).or_default() {
            let cursor = partition.cursors.entry(query["consumerGroup"].to_owned()).or_default();
            let is_leased = cursor.lease.as_ref().is_some_and(|lease| lease.until > Instant::now());
            let is_open = !is_leased || (fault == Fault::IgnoreLease && query["consumerGroup"] == SINGLE_CONSUMER);
            let end = partition.log.len().min(cursor.next + left);
            if !is_open || claims == 0 || end <= cursor.next {
                continue;
            }
            self.injected += u64::from(is_leased);
            let message = |stored: &StoredMessage| {
                json!({"id": stored.message_id, "transactionId": stored.transaction_id, "data": stored.payload,
                    "partition": name, "partitionId": name})
            };
            let from = messages.len();
            messages.extend(partition.log[cursor.next..end].iter().map(message));
            if fault == Fault::Skip && is_faulty && messages.len() > from + 2 {
                messages.remove(from + 1);
                self.injected += u64::from(query["consumerGroup"] != "audit");
            }
            (left, claims) = (left - (end - cursor.next), claims - 1);
            match number("leaseSeconds") {
                Some(seconds) => {
                    let until = Instant::now() + Duration::from_secs(seconds as u64);
                    cursor.lease = Some(Lease { id: lease_id.clone(), end, until });
                }
                None => cursor.next = end,
            }
        }
        json!({"leaseId": lease_id, "messages": messages})
    }

    /// Handles the acks of one request, which all belong to one partition and lease.
    fn ack(&mut self, acks: &[Value], group: &str, fault: Fault) -> Value {
        let is_faulty = self.is_faulty();
        let answer = |success: bool| acks.iter().map(|_| json!({"success": success})).collect::<Value>();
        let partition = self.queues.get_mut(QUEUE).unwrap().get_mut(acks[0]["partitionId"].as_str().unwrap()).unwrap();
        let cursor = partition.cursors.get_mut(group).unwrap();
        let lease = cursor.lease.take_if(|lease| lease.id == acks[0]["leaseId"] && lease.until > Instant::now());
        let Some(lease) = lease else { return answer(false) };
        if fault == Fault::ForgetAck && is_faulty {
            self.injected += u64::from(group == SINGLE_CONSUMER && acks.iter().all(|ack| ack["status"] == "completed"));
            return answer(true);
        }
        // If a message is stored twice, this finds the second copy. Otherwise consumers would never get past it.
        let log = &partition.log[..lease.end];
        let at = |ack: &Value| log.iter().rposition(|stored| stored.transaction_id == ack["transactionId"]);
        let positions = |is_completed: bool| {
            acks.iter().filter(move |ack| (ack["status"] == "completed") == is_completed).filter_map(at)
        };
        let stop = positions(false).min();
        let completed = positions(true).filter(|&position| stop.is_none_or(|stop| position < stop)).max();
        cursor.next = completed.map_or(cursor.next, |last| cursor.next.max(last + 1));
        if stop.is_none() && cursor.next < lease.end {
            cursor.lease = Some(lease);
        }
        answer(true)
    }

    /// Handles a transaction of one push and several acks.
    fn transact(&mut self, body: &Value, fault: Fault) -> Value {
        let count = body["kv"][0]["delta"].as_u64().unwrap();
        if !self.committed.insert(body.to_string()) {
            if fault == Fault::CountAgain {
                self.counter += count;
                self.injected += 1;
            }
            return json!({"success": true});
        }
        let [push, acks @ ..] = &body["operations"].as_array().unwrap()[..] else { panic!("no operations") };
        let (group, lease) = (acks[0]["consumerGroup"].as_str().unwrap(), &body["requiredLeases"][0]);
        let partitions = &self.queues[QUEUE];
        let is_leased = |ack: &Value| {
            let cursor = &partitions[ack["partitionId"].as_str().unwrap()].cursors[group];
            cursor.lease.as_ref().is_some_and(|held| held.id == *lease && held.until > Instant::now())
        };
        if !acks.iter().all(is_leased) {
            self.committed.remove(&body.to_string());
            return json!({"success": false, "reason": "ack_rejected", "error": "the lease has expired"});
        }
        for acks in acks.chunk_by(|one, other| one["partitionId"] == other["partitionId"]) {
            self.ack(acks, group, Fault::None);
        }
        let items = push["items"].as_array().unwrap();
        for item in items.iter().skip(usize::from(fault == Fault::Tear)) {
            self.push_one(item, Fault::None);
        }
        self.counter += count;
        self.injected += u64::from(fault == Fault::Tear);
        json!({"success": true})
    }

    fn answer(&mut self, target: &str, body: &Value, fault: Fault) -> Value {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        match path {
            "/api/v1/push" => self.push(body, fault),
            "/api/v1/ack" => self.ack(std::slice::from_ref(body), body["consumerGroup"].as_str().unwrap(), fault),
            "/api/v1/ack/batch" => {
                let acks = body["acknowledgments"].as_array().unwrap();
                self.ack(acks, body["consumerGroup"].as_str().unwrap(), fault)
            }
            "/api/v1/transaction" => self.transact(body, fault),
            path => match path.strip_prefix("/api/v1/pop/queue/") {
                Some(queue) => {
                    let query = query.split('&').filter_map(|pair| pair.split_once('=')).collect();
                    // The audit of moved messages gets what is there.
                    self.pop(queue, &query, if queue == QUEUE { fault } else { Fault::None })
                }
                None if path.starts_with("/api/v1/kv/") => json!({"found": true, "value": self.counter}),
                None => json!({}),
            },
        }
    }
}

/// Starts the broker. It runs until the test process ends.
fn start(fault: Fault) -> (SocketAddr, Arc<Mutex<State>>) {
    let state = Arc::new(Mutex::new(State::default()));
    let served = Arc::clone(&state);
    let address = serve(move |request| {
        if let (Fault::CallDuplicate { repeats }, "/metrics/prometheus") = (fault, &*request.target) {
            return Some((200, format!("queen_durable_repeated_total {repeats}\n")));
        }
        let body = serde_json::from_str(&request.body).unwrap_or_default();
        let answer = served.lock().unwrap().answer(&request.target, &body, fault);
        if request.target == "/api/v1/push" || answer.get("messages").is_some_and(|messages| *messages == json!([])) {
            thread::sleep(DELAY);
        }
        Some((200, answer.to_string()))
    });
    (address, state)
}

/// The kinds of violations in a run that lasts until the fault has had an effect.
fn violations(fault: Fault) -> Vec<ViolationKind> {
    const CONFIG: LoadConfig = LoadConfig {
        partitions: 3,
        producers: 2,
        consumers: [2, 1],
        has_auto_ack: true,
        movers: 1,
        fails_over: false,
        retry_limit: None,
    };
    let (address, state) = start(fault);
    let load = Load::start(&[address], 1, CONFIG).unwrap();
    let faults = match fault {
        Fault::None => 0,
        // An overlap is not certain if the consumer has stalled for the time of a lease.
        Fault::IgnoreLease => 3,
        _ => 1,
    };
    eventually("enough load and faults", || {
        (load.has_done(short_or_long(100, 1_000)) && state.lock().unwrap().injected >= faults).then_some(())
    });
    // This broker delays nothing, so there is no use in waiting for missing messages.
    let history = load.finish_with_patience(Duration::ZERO).unwrap();
    let log = audit::read(address, CONFIG.partitions, &history).unwrap();
    let mut found: Vec<_> = judge(&history, &log).violations.iter().map(|violation| violation.kind).collect();
    found.sort();
    found.dedup();
    found
}

#[test]
fn a_correct_broker_has_no_violations() {
    assert_eq!(violations(Fault::None), []);
}

#[test]
fn lost_messages_are_detected() {
    assert_eq!(violations(Fault::Lose), [ViolationKind::Lost]);
}

#[test]
fn duplicated_messages_are_detected() {
    assert!(violations(Fault::Duplicate).contains(&ViolationKind::Duplicated));
}

#[test]
fn a_first_push_may_be_a_duplicate_only_at_a_broker_that_has_repeated_a_request() {
    assert_eq!(violations(Fault::CallDuplicate { repeats: 0 }), [ViolationKind::Duplicated]);
    assert_eq!(violations(Fault::CallDuplicate { repeats: 1 }), []);
}

#[test]
fn reordered_messages_are_detected() {
    assert!(violations(Fault::Reorder).contains(&ViolationKind::Reordered));
}

#[test]
fn corrupted_messages_are_detected() {
    assert!(violations(Fault::Corrupt).contains(&ViolationKind::Corrupted));
}

#[test]
fn forgotten_acks_are_detected() {
    assert!(violations(Fault::ForgetAck).contains(&ViolationKind::Redelivered));
}

#[test]
fn ignored_leases_are_detected() {
    assert!(violations(Fault::IgnoreLease).contains(&ViolationKind::OverlappingLeases));
}

#[test]
fn skipped_messages_are_detected() {
    assert!(violations(Fault::Skip).contains(&ViolationKind::Skipped));
}

#[test]
fn torn_transactions_are_detected() {
    assert!(violations(Fault::Tear).contains(&ViolationKind::Torn));
}

#[test]
fn transactions_that_count_twice_are_detected() {
    assert_eq!(violations(Fault::CountAgain), [ViolationKind::Torn]);
}

//! A broker over HTTP with deliberate faults.
//!
//! It supports pushes and pops of single messages, ephemeral and durable, and keeps its queues in memory. It answers any
//! other request with 200.

use std::{
    collections::{HashMap, VecDeque},
    net::SocketAddr,
    sync::{Condvar, Mutex},
    thread,
    time::Duration,
};

use queen_testing::{Request, serve};

/// A fault of the broker. Faults of messages affect every twentieth one, from the tenth to the ninetieth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// No fault.
    None,
    /// The tenth push is answered only after this time.
    Stall(Duration),
    /// The pop that gets the tenth message is answered only after this time.
    SlowPop(Duration),
    /// A message is accepted, but never delivered.
    Drop,
    /// A message is delivered twice.
    Repeat,
    /// A message is delivered after its successor.
    Swap,
    /// A message is delivered with a changed byte.
    Corrupt,
    /// The connection is closed instead of answering the push.
    HangUp,
}

/// How many messages a [`Fault`] affects.
pub const FAULTS: u64 = 5;

/// The first message that a [`Fault`] affects, counted from 1.
pub const FIRST_FAULT: u64 = 10;

#[derive(Default)]
struct State {
    queues: HashMap<String, VecDeque<String>>,
    pushes: u64,
    deliveries: u64,
    /// A message that is delivered after the next one, of any queue.
    delayed: Option<String>,
}

impl State {
    fn count_delivery(&mut self) -> u64 {
        self.deliveries += 1;
        self.deliveries
    }
}

/// The running broker. It ends with the process of the test.
pub struct Stub {
    pub address: SocketAddr,
}

impl Stub {
    pub fn start(fault: Fault) -> Self {
        let shared = (Mutex::new(State::default()), Condvar::new());
        Self { address: serve(move |request| answer(request, fault, &shared)) }
    }
}

/// The status and the body of a response, or `None` if the request must not be answered.
fn answer(request: &Request, fault: Fault, shared: &(Mutex<State>, Condvar)) -> Option<(u16, String)> {
    if request.target.ends_with("/push") {
        let count = push(&request.body, fault, shared)?;
        let is_durable = !request.target.contains("/ephemeral/");
        let queued = || format!("[{}]", vec!["{\"status\":\"queued\"}"; count].join(","));
        Some((201, if is_durable { queued() } else { format!("{{\"pushed\":{count}}}") }))
    } else if request.target.contains("/pop?") {
        let answer = pop(&request.target, shared);
        if let Fault::SlowPop(time) = fault
            && answer.contains("payload")
            && shared.0.lock().unwrap().count_delivery() == FIRST_FAULT
        {
            thread::sleep(time);
        }
        Some((200, answer))
    } else if request.target.contains("/pop/queue/") {
        Some((200, durable_pop(&request.target, shared)))
    } else {
        Some((200, "{}".to_owned()))
    }
}

fn between<'a>(text: &'a str, begin: &str, end: &str) -> &'a str {
    let from = text.find(begin).unwrap() + begin.len();
    let length = text[from..].find(end).unwrap_or(text.len() - from);
    &text[from..from + length]
}

/// Stores the messages of a push, and returns how many there are. `None` if the push must not be answered.
fn push(body: &str, fault: Fault, (state, changed): &(Mutex<State>, Condvar)) -> Option<usize> {
    let queue = between(body, "\"queue\":\"", "\"").to_owned();
    let payloads: Vec<_> =
        body.split("\"payload\":").skip(1).map(|rest| rest[..rest.find('}').unwrap()].to_owned()).collect();
    let count = payloads.len();
    let mut state = state.lock().unwrap();
    let state = &mut *state;
    let messages = state.queues.entry(queue).or_default();
    for payload in payloads {
        state.pushes += 1;
        let number = state.pushes;
        let is_affected = number % 20 == FIRST_FAULT && number < 20 * FAULTS;
        match fault {
            Fault::Stall(time) if number == FIRST_FAULT => thread::sleep(time),
            Fault::Drop if is_affected => {}
            Fault::HangUp if is_affected => return None,
            Fault::Repeat if is_affected => messages.extend([payload.clone(), payload]),
            Fault::Swap if is_affected => state.delayed = Some(payload),
            Fault::Corrupt if is_affected => messages.push_back(payload.replacen('x', "y", 1)),
            _ => messages.push_back(payload),
        }
        if !(fault == Fault::Swap && is_affected) {
            messages.extend(state.delayed.take());
        }
    }
    changed.notify_all();
    Some(count)
}

fn pop(target: &str, shared: &(Mutex<State>, Condvar)) -> String {
    let queue = between(target, "queue=", "&");
    let messages = take(queue, Duration::from_secs(1), shared).map(|payload| {
        format!("{{\"id\":\"e:0:Default:1\",\"partition\":\"Default\",\"attempts\":1,\"payload\":{payload}}}")
    });
    format!("{{\"queue\":\"{queue}\",\"messages\":[{}]}}", messages.unwrap_or_default())
}

fn durable_pop(target: &str, shared: &(Mutex<State>, Condvar)) -> String {
    let wait = if target.contains("wait=true") { Duration::from_secs(1) } else { Duration::ZERO };
    let message = take(between(target, "/pop/queue/", "?"), wait, shared);
    let messages =
        message.map(|payload| format!("{{\"id\":\"a\",\"traceId\":null,\"data\":{payload},\"leaseId\":\"\"}}"));
    format!("{{\"success\":true,\"messages\":[{}]}}", messages.unwrap_or_default())
}

/// The next message of a queue, if one arrives in time.
fn take(queue: &str, wait: Duration, (state, changed): &(Mutex<State>, Condvar)) -> Option<String> {
    let is_empty = |state: &mut State| state.queues.get(queue).is_none_or(VecDeque::is_empty);
    let (mut state, _) = changed.wait_timeout_while(state.lock().unwrap(), wait, is_empty).unwrap();
    state.queues.get_mut(queue).and_then(VecDeque::pop_front)
}

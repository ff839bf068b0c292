//! The steps before and after a run: checking that the target answers, declaring the queues, and removing them again.

use std::{
    io::{self, Read, Write},
    net::TcpStream,
    thread,
    time::{Duration, Instant},
};

use super::{RunError, flow::Flow};
use crate::{
    driver::{self, AnswerCount, Driver, Event, OverflowPolicy, Subscription},
    plan::{DriverKind, Plan, Target},
};

/// How long the target may take to answer one of these requests.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a declared queue may take to become usable, and how often to check it.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const READY_INTERVAL: Duration = Duration::from_millis(50);

/// Checks that the target speaks the protocol, and declares the queues.
pub(super) fn prepare(plan: &Plan, flows: &[impl AsRef<Flow>]) -> Result<(), RunError> {
    let mut control = Control::open(plan)?;
    control.handshake()?;
    control.ask(|driver, out| driver.probe(out))?;
    control.driver.set_topic_configs(&plan.topic_configs);
    for flow in flows.iter().map(AsRef::as_ref).filter(|flow| flow.is_declared()) {
        for queue in &flow.queues {
            control.ask(|driver, out| driver.declare(queue, flow.partitions, flow.overflow_policy(), out))?;
            control.wait_until_ready(queue, flow.partitions)?;
        }
    }
    Ok(())
}

/// Removes the run's queues. Queues that can't be removed are left to the broker, which deletes idle ones.
pub(super) fn clean_up(plan: &Plan, flows: &[impl AsRef<Flow>]) {
    let Ok(mut control) = Control::open(plan) else { return };
    if control.handshake().is_err() {
        return;
    }
    for flow in flows.iter().map(AsRef::as_ref) {
        for queue in &flow.queues {
            if control.ask(|driver, out| driver.remove(queue, flow.partitions, out)).is_err() {
                return;
            }
        }
    }
}

/// A blocking connection with one request at a time.
struct Control<'a> {
    target: &'a Target,
    protocol: &'static str,
    driver: Box<dyn Driver>,
    stream: TcpStream,
    input: Vec<u8>,
}

/// Why a request failed.
enum Failure {
    Io(io::Error),
    Garbled,
    Refused(String),
}

impl<'a> Control<'a> {
    fn open(plan: &'a Plan) -> Result<Self, RunError> {
        let target = &plan.target;
        let open = || {
            let stream = TcpStream::connect_timeout(&target.address, ANSWER_TIMEOUT)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
            stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
            Ok(stream)
        };
        let stream = open().map_err(|error: io::Error| {
            let url = &target.url;
            RunError::Unreachable(format!(
                "cannot connect to {url} ({error}): start the broker, or pass its address with --target"
            ))
        })?;
        let protocol = match plan.driver {
            DriverKind::Queen | DriverKind::Durable => "HTTP",
            DriverKind::Kafka => "Kafka",
            DriverKind::Nats => "NATS",
            DriverKind::Redis => "Redis",
            DriverKind::Rembus => "Rembus",
        };
        let driver = driver::new(plan.driver, target, Subscription::None, OverflowPolicy::Reject);
        Ok(Self { target, protocol, driver, stream, input: Vec::new() })
    }

    fn handshake(&mut self) -> Result<(), RunError> {
        self.ask(|driver, out| driver.handshake(out))
    }

    fn wait_until_ready(&mut self, queue: &str, partitions: usize) -> Result<(), RunError> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let mut out = Vec::new();
            let answer_count = self.driver.check_ready(queue, partitions, &mut out);
            match self.exchange(&out, answer_count) {
                Err(Failure::Refused(_)) if Instant::now() < deadline => thread::sleep(READY_INTERVAL),
                result => return result.map_err(|failure| self.explain(failure)),
            }
        }
    }

    /// Sends what `operation` appends, and waits for its answer if there will be one.
    fn ask(&mut self, operation: impl FnOnce(&mut dyn Driver, &mut Vec<u8>) -> AnswerCount) -> Result<(), RunError> {
        let mut out = Vec::new();
        let answer_count = operation(&mut *self.driver, &mut out);
        self.exchange(&out, answer_count).map_err(|failure| self.explain(failure))
    }

    fn explain(&self, failure: Failure) -> RunError {
        let url = &self.target.url;
        RunError::Unreachable(match failure {
            Failure::Io(error) => {
                format!("{url} accepted the connection but did not answer ({error}): check the state of the broker")
            }
            Failure::Garbled => {
                format!("the server at {url} does not speak {}: check --target and --driver", self.protocol)
            }
            Failure::Refused(code) => {
                format!("{url} refused to prepare the run with {code:?}: check --driver, and see the log of the broker")
            }
        })
    }

    fn exchange(&mut self, out: &[u8], answer_count: AnswerCount) -> Result<(), Failure> {
        self.stream.write_all(out).map_err(Failure::Io)?;
        let mut answer = (answer_count == AnswerCount::None).then_some(Ok(()));
        let mut chunk = [0; 4096];
        loop {
            if let Some(answer) = answer {
                return answer;
            }
            let bytes = match self.stream.read(&mut chunk).map_err(Failure::Io)? {
                0 => return Err(Failure::Io(io::ErrorKind::UnexpectedEof.into())),
                bytes => bytes,
            };
            self.input.extend_from_slice(&chunk[..bytes]);
            let on_event = &mut |event: Event<'_>| match event {
                Event::Answered { .. } => answer = Some(Ok(())),
                Event::Refused { code } | Event::PartRefused { code } => {
                    answer = Some(Err(Failure::Refused(code.to_owned())));
                }
                Event::Message { .. } => {}
            };
            let taken = self.driver.decode(&self.input, on_event).map_err(|_| Failure::Garbled)?;
            self.input.drain(..taken);
        }
    }
}

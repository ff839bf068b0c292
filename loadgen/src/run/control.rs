//! A blocking connection with one request at a time, for the steps before and after a run.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::TcpStream,
    os::{fd::OwnedFd, unix::net::UnixStream},
    time::Duration,
};

use rustls::StreamOwned;

use super::{RunError, denial};
use crate::{
    driver::{self, AnswerCount, Driver, Event, OverflowPolicy, Subscription},
    plan::{Address, DriverKind, Plan, Target},
};

/// How long the target may take to answer one of these requests.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// How the answer of a port with TLS begins if it gets something else.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];

trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

pub(super) struct Control {
    driver: Box<dyn Driver>,
    stream: Box<dyn Stream>,
    input: Vec<u8>,
}

/// Why a request failed.
pub(super) enum Failure {
    Connect(io::Error),
    Handshake(io::Error),
    Io(io::Error),
    Garbled,
    Refused(String),
}

impl Control {
    /// Connects, and does the handshakes of TLS and of the protocol.
    pub(super) fn open(plan: &Plan) -> Result<Self, Failure> {
        let mut driver = driver::new(plan.driver, &plan.target, Subscription::None, OverflowPolicy::Reject);
        driver.set_queue_options(plan);
        let mut control = Self { driver, stream: connect(&plan.target)?, input: Vec::new() };
        control.ask(|driver, out| driver.handshake(out))?;
        Ok(control)
    }

    /// See [`Driver::needs_named_partitions`].
    pub(super) fn needs_named_partitions(&self) -> bool {
        self.driver.needs_named_partitions()
    }

    /// Sends what `operation` appends, and waits for its answer if there will be one.
    pub(super) fn ask(
        &mut self,
        operation: impl FnOnce(&mut dyn Driver, &mut Vec<u8>) -> AnswerCount,
    ) -> Result<(), Failure> {
        let mut out = Vec::new();
        let mut answer = (operation(&mut *self.driver, &mut out) == AnswerCount::None).then_some(Ok(()));
        self.stream.write_all(&out).and_then(|()| self.stream.flush()).map_err(Failure::Io)?;
        let mut chunk = [0; 4096];
        loop {
            if let Some(answer) = answer {
                return answer;
            }
            let bytes = match self.stream.read(&mut chunk).map_err(Failure::Io)? {
                0 => return Err(Failure::Io(ErrorKind::UnexpectedEof.into())),
                bytes => bytes,
            };
            self.input.extend_from_slice(&chunk[..bytes]);
            let on_event = &mut |event: Event<'_>| match event {
                _ if matches!(answer, Some(Err(_))) => {}
                Event::Answered { .. } => answer = Some(Ok(())),
                Event::Refused { code } | Event::PartRefused { code } => {
                    answer = Some(Err(Failure::Refused(code.to_owned())));
                }
                Event::Message { .. } => {}
            };
            match self.driver.decode(&self.input, on_event) {
                Ok(taken) => drop(self.input.drain(..taken)),
                Err(_) if self.input.starts_with(&TLS_ALERT) => return Err(Failure::Refused("tls_required".into())),
                Err(_) => return answer.filter(Result::is_err).unwrap_or(Err(Failure::Garbled)),
            }
        }
    }
}

fn connect(target: &Target) -> Result<Box<dyn Stream>, Failure> {
    let open = || {
        let stream = match &target.address {
            Address::Tcp(address) => {
                let stream = TcpStream::connect_timeout(address, ANSWER_TIMEOUT)?;
                stream.set_nodelay(true)?;
                stream
            }
            // Reading, writing and their timeouts are the same for both.
            Address::Unix(path) => OwnedFd::from(UnixStream::connect(path)?).into(),
        };
        stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
        Ok(stream)
    };
    let mut stream = open().map_err(Failure::Connect)?;
    let Some(tls) = &target.tls else { return Ok(Box::new(stream)) };
    let mut session = tls.session().map_err(Failure::Handshake)?;
    while session.is_handshaking() {
        session.complete_io(&mut stream).map_err(Failure::Handshake)?;
    }
    Ok(Box::new(StreamOwned::new(session, stream)))
}

impl Failure {
    /// What has happened, and what to do.
    pub(super) fn explain(&self, plan: &Plan) -> RunError {
        let (target, url) = (&plan.target, &plan.target.url);
        let protocol = match plan.driver {
            DriverKind::Queen | DriverKind::Durable => "HTTP",
            DriverKind::Kafka => "Kafka",
            DriverKind::Nats => "NATS",
            DriverKind::Redis => "Redis",
            DriverKind::Rembus => "Rembus",
        };
        let has_hung_up =
            |error: &io::Error| matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset);
        RunError::Unreachable(match self {
            Self::Connect(error) => {
                let port = if let Address::Tcp(address) = target.address {
                    format!("port {}: ", address.port())
                } else {
                    String::new()
                };
                format!("cannot connect to {url} ({port}{error}): start the broker, or pass its address with --target")
            }
            Self::Handshake(error) => denial::of_handshake(target, error),
            Self::Io(error) if plan.driver == DriverKind::Kafka && has_hung_up(error) => {
                denial::of_kafka_hangup(target)
            }
            Self::Io(error) => {
                format!("{url} accepted the connection but did not answer ({error}): check the state of the broker")
            }
            Self::Garbled => format!("the server at {url} does not speak {protocol}: check --target and --driver"),
            Self::Refused(code) => match denial::of_code(target, code) {
                Some(text) => return RunError::Denied(text),
                None => format!(
                    "{url} refused to prepare the run with {code:?}: check --driver, and see the log of the broker"
                ),
            },
        })
    }
}

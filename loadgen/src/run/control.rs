//! A blocking connection with one request at a time, for the steps before and after a run.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::TcpStream,
    os::{fd::OwnedFd, unix::net::UnixStream},
    time::Duration,
};

use rustls::StreamOwned;

use super::{RunError, denial, reasons, socket};
use crate::{
    access::Credentials,
    driver::{self, AnswerCount, Client, Driver, Event},
    leaders::Metadata,
    plan::{Address, DriverKind, Plan},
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
    credentials: Credentials,
}

/// Why a request failed.
pub(super) enum Failure {
    Connect(io::Error),
    Handshake(io::Error),
    Io(io::Error),
    Garbled,
    /// With the code, and the broker's words if it had any.
    Refused(String, Option<String>),
}

impl Control {
    /// Connects to one of the plan's brokers, and does the handshakes of TLS and of the protocol.
    pub(super) fn open(plan: &Plan, broker: usize) -> Result<Self, Failure> {
        Self::open_within(plan, broker, ANSWER_TIMEOUT)
    }

    /// Also checks that the broker answers.
    pub(super) fn open_and_probe(plan: &Plan, broker: usize) -> Result<Self, Failure> {
        let mut control = Self::open(plan, broker)?;
        control.ask(|driver, out| driver.probe(out)).map(|()| control)
    }

    /// Connects to the first broker that answers, or else to the last one.
    pub(super) fn open_any(plan: &Plan) -> Result<Self, Failure> {
        let last = plan.brokers().len() - 1;
        (0..last).find_map(|broker| Self::open_and_probe(plan, broker).ok()).map_or_else(|| Self::open(plan, last), Ok)
    }

    /// As [`open`](Self::open), with another timeout for this and each later step.
    pub(super) fn open_within(plan: &Plan, broker: usize, timeout: Duration) -> Result<Self, Failure> {
        let driver = driver::new(plan, broker, &Client::default());
        let mut control = Self {
            driver,
            stream: connect(plan, broker, timeout)?,
            input: Vec::new(),
            credentials: plan.credentials.clone(),
        };
        control.ask(|driver, out| driver.handshake(out))?;
        Ok(control)
    }

    /// See [`Driver::needs_named_partitions`].
    pub(super) fn needs_named_partitions(&self) -> bool {
        self.driver.needs_named_partitions()
    }

    /// See [`Driver::describe`].
    pub(super) fn describe(&mut self, queues: &[&str]) -> Result<Metadata, Failure> {
        self.ask(|driver, out| driver.describe(queues, out)).map(|()| self.driver.take_metadata())
    }

    /// Sends what `operation` appends, and waits for its answer if there will be one.
    pub(super) fn ask(
        &mut self,
        operation: impl FnOnce(&mut dyn Driver, &mut Vec<u8>) -> AnswerCount,
    ) -> Result<(), Failure> {
        self.ask_for_messages(operation, |_| {})
    }

    /// The same for an operation whose answer has messages.
    pub(super) fn ask_for_messages(
        &mut self,
        operation: impl FnOnce(&mut dyn Driver, &mut Vec<u8>) -> AnswerCount,
        mut on_message: impl FnMut(&[u8]),
    ) -> Result<(), Failure> {
        let mut out = Vec::new();
        let mut answer = (operation(&mut *self.driver, &mut out) == AnswerCount::None).then_some(Ok(()));
        let mut chunk = [0; 16 << 10];
        loop {
            if let Some(answer) = answer {
                return answer;
            }
            self.driver.respond(&mut out);
            self.stream.write_all(&std::mem::take(&mut out)).and_then(|()| self.stream.flush()).map_err(Failure::Io)?;
            let bytes = match self.stream.read(&mut chunk).map_err(Failure::Io)? {
                0 => return Err(Failure::Io(ErrorKind::UnexpectedEof.into())),
                bytes => bytes,
            };
            self.input.extend_from_slice(&chunk[..bytes]);
            let on_event = &mut |event: Event<'_>| match event {
                _ if matches!(answer, Some(Err(_))) => {}
                Event::Answered { .. } => answer = Some(Ok(())),
                Event::Refused { code } | Event::Unavailable { code } | Event::PartRefused { code } => {
                    answer = Some(Err(Failure::Refused(code.to_owned(), None)));
                }
                Event::Message { payload, .. } => on_message(payload),
                Event::Buffered | Event::CallEnded { .. } => {}
            };
            let decoded = self.driver.decode(&self.input, on_event);
            let mut said = self.driver.take_reasons().into_iter();
            if let Some(Err(Failure::Refused(code, words))) = &mut answer {
                let reason = said.find(|reason| reason.code == *code);
                *words = reason.map(|reason| reasons::shown(&self.credentials, &reason.text));
            }
            match decoded {
                Ok(taken) => drop(self.input.drain(..taken)),
                Err(_) if self.input.starts_with(&TLS_ALERT) => {
                    return Err(Failure::Refused("tls_required".into(), None));
                }
                Err(_) => return answer.filter(Result::is_err).unwrap_or(Err(Failure::Garbled)),
            }
        }
    }
}

fn connect(plan: &Plan, broker: usize, timeout: Duration) -> Result<Box<dyn Stream>, Failure> {
    let target = &plan.brokers()[broker];
    let open = || {
        let stream = match &target.address {
            Address::Tcp(address) => {
                let stream = TcpStream::connect_timeout(address, timeout)?;
                stream.set_nodelay(true)?;
                stream
            }
            // Reading, writing and their timeouts are the same for both.
            Address::Unix(path) => OwnedFd::from(UnixStream::connect(path)?).into(),
        };
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(stream)
    };
    let mut stream = open().map_err(Failure::Connect)?;
    let Some(tls) = &target.tls else { return Ok(Box::new(stream)) };
    let mut session = tls.session().map_err(Failure::Handshake)?;
    if plan.driver.greets_before_tls() {
        socket::skip_greeting(&mut stream).map_err(Failure::Io)?;
    }
    socket::shake_hands(&mut session, &mut stream).map_err(Failure::Handshake)?;
    Ok(Box::new(StreamOwned::new(session, stream)))
}

impl Failure {
    /// What has happened at a broker, and what to do.
    pub(super) fn explain(&self, plan: &Plan, broker: usize) -> RunError {
        let target = &plan.brokers()[broker];
        let url = &target.url;
        let protocol = match plan.driver {
            DriverKind::Queen | DriverKind::Durable => "HTTP",
            DriverKind::Kafka => "Kafka",
            DriverKind::Nats | DriverKind::JetStream => "NATS",
            DriverKind::Redis => "Redis",
            DriverKind::Rembus => "Rembus",
        };
        let has_hung_up =
            |error: &io::Error| matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset);
        let said = if let Self::Refused(_, Some(words)) = self { Some(format!("it said: {words}")) } else { None };
        let error = RunError::Unreachable(match self {
            Self::Connect(error) => {
                let port = if let Address::Tcp(address) = target.address {
                    format!("port {}: ", address.port())
                } else {
                    String::new()
                };
                format!("cannot connect to {url} ({port}{error}): start the broker, or pass its address with --target")
            }
            Self::Handshake(error) | Self::Io(error) if error.kind() == ErrorKind::ConnectionRefused => {
                format!("{url} refused the connection: {error}")
            }
            Self::Handshake(error) => denial::of_handshake(plan, url, error),
            Self::Io(error) if matches!(plan.driver, DriverKind::Kafka | DriverKind::Redis) && has_hung_up(error) => {
                denial::of_hangup(plan, target)
            }
            Self::Io(error) => {
                format!("{url} accepted the connection but did not answer ({error}): check the state of the broker")
            }
            Self::Garbled => format!("the server at {url} does not speak {protocol}: check --target and --driver"),
            Self::Refused(code, _) => match denial::of_code(plan, url, code) {
                Some(text) => return RunError::Denied(text).and(said),
                None if ["replica", "REPLICATION", "peers"].iter().any(|word| code.contains(word)) => {
                    format!("{url} refused {} replicas with {code:?}: lower --replicas", plan.replicas())
                }
                None => format!(
                    "{url} refused to prepare the run with {code:?}: check --driver, and see the log of the broker"
                ),
            },
        });
        error.and(said)
    }
}

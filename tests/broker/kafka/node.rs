//! A broker, and whatever serves Kafka's clients for it.

use std::process::Command;

use queen_testing::Process;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::client::Client;
use crate::common::{Broker, SECRET, cpus, eventually};

/// The advertised address cannot follow a port that the kernel chooses. So it is one that nobody dials: tests connect to
/// the address in the log.
pub const ADVERTISED: &str = "kafka.invalid:9092";

/// Who serves Kafka's clients.
#[derive(Clone, Copy, PartialEq)]
pub enum Mode {
    /// The listener on the broker's shards.
    Shards,
    /// `queen-kafka`, in front of the broker.
    Facade,
    /// `queen-kafka`, started by the broker.
    Child,
}

pub struct Node {
    /// Declared before its directory, so that it ends first.
    facade: Option<(Process, TempDir)>,
    pub broker: Broker,
    settings: Vec<(&'static str, &'static str)>,
    /// Which of the Kafka addresses in the log is the current one, from 1.
    starts: usize,
}

impl Node {
    /// Starts a node, and returns it with a client that has created its topic with two partitions.
    pub fn with_topic(mode: Mode) -> (Self, Client) {
        let node = Self::start(mode, &[], &[]);
        let mut client = node.connect();
        assert_eq!(client.create_topic(2), Ok(()));
        (node, client)
    }

    /// Starts a node with tenants, at which clients have to log in.
    pub fn with_tokens(mode: Mode) -> Self {
        let tokens = [("JWT_ENABLED", "true"), ("JWT_SECRET", SECRET), ("QUEEN_TENANCY_HEADER", "true")];
        Self::start(mode, &tokens, &[("QUEEN_KAFKA_SASL", "plain")])
    }

    pub fn start(mode: Mode, of_broker: &[(&str, &str)], of_kafka: &[(&'static str, &'static str)]) -> Self {
        let usual = [
            ("QUEEN_KAFKA_ADDR", "127.0.0.1:0"),
            ("QUEEN_KAFKA_ADVERTISED_ADDR", ADVERTISED),
            ("QUEEN_KAFKA_GROUP_JOIN_DELAY_MS", "0"),
        ];
        let settings = [&usual, of_kafka].concat();
        let broker = Broker::start_ready(&match mode {
            Mode::Shards => [of_broker, &settings, &[("QUEEN_KAFKA", "true")]].concat(),
            Mode::Child => [of_broker, &settings, &[("QUEEN_KAFKA_EMBEDDED", "true")]].concat(),
            Mode::Facade => of_broker.to_vec(),
        });
        let mut node = Self { facade: None, broker, settings, starts: 1 };
        if mode == Mode::Facade {
            node.start_facade(TempDir::with_prefix("queen-test-").expect("a temporary directory"));
        }
        node
    }

    fn start_facade(&mut self, directory: TempDir) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_queen-kafka"));
        command.env_clear().envs(self.settings.iter().copied()).env("NO_COLOR", "1");
        command.env("QUEEN_URL", self.broker.url()).env("QUEEN_DATA_CPUS", cpus(2));
        self.facade = Some((Process::start(&mut command, &directory.path().join("facade.log")), directory));
        self.starts = 1;
    }

    /// Kills the broker and its facade with SIGKILL, and starts them again. Returns a new client.
    pub fn crash(&mut self) -> Client {
        let directory = self.facade.take().map(|(_process, directory)| directory);
        self.broker.kill9();
        self.broker.start_again();
        self.starts += 1;
        if let Some(directory) = directory {
            self.start_facade(directory);
        }
        self.connect()
    }

    /// Kills the broker's child with SIGKILL. Returns a client of the next one.
    pub fn crash_child(&mut self) -> Client {
        let status = self.broker.connect().get("/status").json();
        let pid = status["kafka"]["pid"].as_i64().and_then(|pid| Pid::from_raw(pid as i32)).expect("the child's id");
        kill_process(pid, Signal::KILL).expect("the child takes signals");
        self.starts += 1;
        self.connect()
    }

    /// A new client. Waits until the Kafka port is open.
    pub fn connect(&self) -> Client {
        eventually("the Kafka port", || {
            assert!(!self.facade.as_ref().is_some_and(|(facade, _)| facade.has_ended()), "the facade has ended");
            let log = self.facade.as_ref().map_or_else(|| self.broker.log(), |(facade, _)| facade.output());
            let address = log.split(" listen=").nth(self.starts)?;
            Client::connect(address.split_whitespace().next()?.parse().expect("an address")).ok()
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some((facade, _)) = self.facade.as_ref().filter(|_| std::thread::panicking()) {
            eprintln!("--- log of the facade ---\n{}--- end of log ---", facade.output());
        }
    }
}

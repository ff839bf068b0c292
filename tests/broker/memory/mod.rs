//! What clients send is counted against a budget, and the budgets fit the memory that the broker may use.

mod budgets;
mod crowd;
mod http;
mod kafka;
mod largest;
mod rows;
mod stored;
mod transactions;

use std::{
    net::SocketAddr,
    ops::Deref,
    process::Command,
    sync::{Barrier, LazyLock},
    thread,
    time::Duration,
};

use crate::common::{Connection, Random, cpus};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The limit of the brokers that have one, in bytes.
const DATA_LIMIT: u64 = 500_000_000;

/// How many clients send the same at once.
const CLIENTS: usize = 10;

/// How long one of them waits for its answer. The broker serves large requests one after the other.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(600);

const KAFKA_ON: [(&str, &str); 3] =
    [("QUEEN_KAFKA", "true"), ("QUEEN_KAFKA_ADDR", "127.0.0.1:0"), ("QUEEN_KAFKA_ADVERTISED_ADDR", "localhost:9092")];

/// The broker's program under `prlimit`.
fn limited_program() -> Command {
    let mut command = Command::new("prlimit");
    command.arg(format!("--data={DATA_LIMIT}")).arg(env!("CARGO_BIN_EXE_queen"));
    command
}

/// A broker that may use [`DATA_LIMIT`], with Kafka's port open.
struct Limited {
    /// Declared before its directory, so that it ends first.
    broker: queen_testing::Broker,
    _data_dir: TempDir,
}

impl Deref for Limited {
    type Target = queen_testing::Broker;

    fn deref(&self) -> &Self::Target {
        &self.broker
    }
}

impl Limited {
    fn start(settings: &[(&str, &str)]) -> Self {
        let (data_dir, cpus) = (TempDir::with_prefix("queen-test-").expect("a temporary directory"), cpus(2));
        let settings = [&[("QUEEN_DATA_CPUS", &*cpus), crate::common::TWO_SHARDS], &KAFKA_ON[..], settings].concat();
        let broker = queen_testing::Broker::start(limited_program(), data_dir.path(), settings);
        broker.wait_until_healthy();
        Self { broker, _data_dir: data_dir }
    }

    /// The value of a setting that differs from its default.
    fn setting(&self, name: &str) -> usize {
        logged(self, &format!(" {name}=")).parse().expect("a number")
    }

    /// A connection that waits long for its answers.
    fn client(&self) -> Connection {
        let client = self.connect();
        client.set_timeout(ANSWER_TIMEOUT);
        client
    }

    /// The memory that counts towards its limit now, in MiB.
    fn mapped_mib(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("its status");
        let kib = status.lines().find_map(|line| line.strip_prefix("VmData:")?.split_whitespace().next());
        kib.expect("the broker lives").parse::<u64>().expect("a number") / 1024
    }
}

/// The word that follows `before` in the log.
fn logged(broker: &queen_testing::Broker, before: &str) -> String {
    broker.wait_for_log(before);
    let log = broker.log();
    let (_, rest) = log.split_once(before).unwrap_or_else(|| panic!("{before:?} in the log"));
    rest.split_whitespace().next().expect("a word").to_owned()
}

fn kafka_address(broker: &queen_testing::Broker) -> SocketAddr {
    logged(broker, " listen=").parse().expect("an address")
}

/// Pushes a message to a partition of `q`, pops it, and returns what its ack needs.
fn deliver(broker: &Limited, partition: usize, payload: &str) -> Value {
    let mut client = broker.client();
    let item = format!(r#"{{"queue":"q","partition":"p{partition}","transactionId":"t","payload":"{payload}"}}"#);
    assert_eq!(client.post("/api/v1/push", format!(r#"{{"items":[{item}]}}"#)).status, 201);
    let popped = client.get(&format!("/api/v1/pop/queue/q/partition/p{partition}?leaseSeconds=3600")).json();
    json!({"transactionId": "t", "partitionId": popped["partitionId"], "leaseId": popped["leaseId"]})
}

/// Runs [`CLIENTS`] clients at once, each with its number.
fn at_once<T: Send>(client: impl Fn(usize) -> T + Sync) -> Vec<T> {
    let (start, client) = (&Barrier::new(CLIENTS), &client);
    thread::scope(|scope| {
        let run = |number| {
            scope.spawn(move || {
                start.wait();
                client(number)
            })
        };
        let threads: Vec<_> = (0..CLIENTS).map(run).collect();
        threads.into_iter().map(|thread| thread.join().expect("a client without a failure")).collect()
    })
}

/// Text that the store cannot compress.
fn noise(bytes: usize) -> String {
    static BLOCK: LazyLock<String> = LazyLock::new(|| {
        let mut random = Random::new(1);
        (0..1 << 20).map(|_| char::from(b'A' + (random.next_u64() % 26) as u8)).collect()
    });
    let mut text = BLOCK.repeat(bytes / BLOCK.len());
    text.push_str(&BLOCK[..bytes % BLOCK.len()]);
    text
}

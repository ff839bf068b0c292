//! No number of partitions, groups or queues ends the process: idle ones are evicted, and every message is delivered.

use std::{
    process::Command,
    sync::atomic::{AtomicU8, AtomicUsize, Ordering::Relaxed},
    thread,
};

use queen_testing::{Broker, Connection, share};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::ANSWER_TIMEOUT;
use crate::common::{Database, cpus};

const MIB: u64 = 1 << 20;

/// The limit of the short forms. It leaves room for some 2,000 partitions. glommio's own threads and rings take 8 MiB.
const LOW_LIMIT: u64 = if cfg!(feature = "glommio") { 88 * MIB } else { 80 * MIB };

/// What the connections to PostgreSQL take.
const POSTGRESQL_BYTES: u64 = 24 * MIB;

const CLIENTS: usize = 4;
const PUSH_ITEMS: usize = 500;

/// A broker under `prlimit --data`.
struct Rig {
    /// Declared before its directory, so that it ends first.
    broker: Broker,
    _data_dir: TempDir,
}

/// Sends a request until the broker is not too busy for it. A client cannot tell a slow machine from a large store.
fn retried(client: &mut Connection, body: Option<&str>, target: &str) -> Value {
    for _ in 0..100 {
        let answer = if let Some(body) = body { client.post(target, body) } else { client.get(target) };
        match answer.status {
            204 => return json!({"messages": []}),
            200 | 201 => return answer.json(),
            status => assert_eq!(status, 503, "{}", answer.text()),
        }
    }
    panic!("{target} is never served");
}

impl Rig {
    fn start(limit_bytes: u64, database: Option<&Database>) -> Self {
        let (data_dir, cpus) = (TempDir::with_prefix("queen-test-").expect("a temporary directory"), cpus(2));
        let mut command = Command::new("prlimit");
        command.arg(format!("--data={limit_bytes}")).arg(env!("CARGO_BIN_EXE_queen"));
        let settings = [("QUEEN_DATA_CPUS", &*cpus), crate::common::TWO_SHARDS]
            .into_iter()
            .chain(database.map(|it| ("DATABASE_URL", &*it.url)));
        let broker = Broker::start(command, data_dir.path(), settings);
        broker.wait_until_healthy();
        Self { broker, _data_dir: data_dir }
    }

    /// Has a few clients share the numbers below `count`.
    fn for_each(&self, count: usize, act: impl Fn(&mut Connection, usize) + Sync) {
        let next = AtomicUsize::new(0);
        thread::scope(|scope| {
            for _ in 0..CLIENTS {
                scope.spawn(|| {
                    let mut client = self.broker.connect();
                    client.set_timeout(ANSWER_TIMEOUT);
                    while let number = next.fetch_add(1, Relaxed)
                        && number < count
                    {
                        act(&mut client, number);
                    }
                });
            }
        });
    }

    /// Pushes the numbers below `count`, each to the queue and the partition that `place` names.
    fn push(&self, count: usize, place: impl Fn(usize) -> (String, String) + Sync) {
        self.for_each(count.div_ceil(PUSH_ITEMS), |client, push| {
            let items = (push * PUSH_ITEMS..count.min((push + 1) * PUSH_ITEMS)).map(|number| {
                let (queue, partition) = place(number);
                json!({"queue": queue, "partition": partition, "transactionId": "t", "payload": number})
            });
            retried(client, Some(&json!({"items": Vec::from_iter(items)}).to_string()), "/api/v1/push");
        });
    }

    /// Each group gets each number below `count` once.
    fn assert_all_are_read(&self, count: usize, groups: usize, pop: &str) {
        let seen: Vec<_> = (0..groups * count).map(|_| AtomicU8::new(0)).collect();
        self.for_each(groups, |client, group| {
            let query = format!("consumerGroup=g{group}&subscriptionMode=all&autoAck=true&batch=500&partitions=500");
            loop {
                let popped = retried(client, None, &format!("{pop}wait=false&{query}"));
                let messages = popped["messages"].as_array().expect("a list");
                if messages.is_empty() {
                    return;
                }
                for message in messages {
                    seen[group * count + message["data"].as_u64().expect("a number") as usize].fetch_add(1, Relaxed);
                }
            }
        });
        assert_eq!(seen.iter().position(|times| times.load(Relaxed) != 1), None);
    }

    fn restart(&mut self) {
        assert!(self.broker.sigterm().success());
        self.broker.start_again();
    }
}

fn per_customer(number: usize) -> (String, String) {
    ("q".to_owned(), format!("customer-{number}"))
}

fn two_groups_read_after_a_restart(limit_bytes: u64, partitions: usize, database: Option<&Database>) {
    let mut rig = Rig::start(limit_bytes, database);
    rig.push(partitions, per_customer);
    rig.restart();
    rig.assert_all_are_read(partitions, 2, "/api/v1/pop/queue/q?");
    rig.for_each(2, |client, group| {
        let view = retried(client, None, &format!("/api/v1/resources/queues?view=offsets&group=g{group}"));
        let offsets = view["queues"][0]["offsets"].as_array().expect("a list");
        // No more have an index in Kafka.
        assert_eq!(offsets.len(), partitions.min(100_000));
        assert_eq!(offsets.iter().find(|of| of["offset"] != 1), None);
    });
}

/// As many partitions as the test has time for, up to a million. Even the least are more than fit into 256 MiB.
fn many() -> usize {
    (2_000 * share().as_secs() as usize).clamp(100_000, 1_000_000)
}

#[test]
fn two_groups_read_more_partitions_than_fit_after_a_restart() {
    two_groups_read_after_a_restart(LOW_LIMIT, 10_500, None);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn two_groups_read_more_partitions_than_fit_after_a_restart_on_postgresql() {
    two_groups_read_after_a_restart(LOW_LIMIT + POSTGRESQL_BYTES, 15_000, Some(&Database::new()));
}

#[test]
#[ignore = "slow: ./test --full"]
fn two_groups_read_up_to_a_million_partitions_after_a_restart() {
    two_groups_read_after_a_restart(256 * MIB, many(), None);
}

#[test]
#[ignore = "slow: ./test --full"]
fn two_groups_read_up_to_a_million_partitions_after_a_restart_on_postgresql() {
    two_groups_read_after_a_restart(256 * MIB, many(), Some(&Database::new()));
}

#[test]
#[ignore = "slow: ./test --full"]
fn a_hundred_new_groups_join_5000_partitions_and_follow_them() {
    let rig = Rig::start(256 * MIB, None);
    let pop_each = || {
        rig.for_each(100, |client, group| {
            let query = format!("consumerGroup=g{group}&subscriptionMode=all&autoAck=true&wait=false");
            assert!(retried(client, None, &format!("/api/v1/pop/queue/q?{query}"))["messages"][0].is_object());
        });
    };
    rig.push(5_000, per_customer);
    pop_each();
    rig.push(10_000, per_customer);
    pop_each();
}

#[test]
#[ignore = "slow: ./test --full"]
fn a_group_reads_a_namespace_of_up_to_a_hundred_thousand_queues() {
    for database in [None, Some(Database::new())] {
        let rig = Rig::start(256 * MIB, database.as_ref());
        rig.push(many() / 10, |number| (format!("shop.{number}"), "p".to_owned()));
        rig.assert_all_are_read(many() / 10, 1, "/api/v1/pop?namespace=shop&");
    }
}

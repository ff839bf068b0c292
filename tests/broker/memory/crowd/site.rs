//! A broker under the limit, and what it stores. Each part is stored when a route first needs it.

use std::{
    collections::HashMap,
    net::SocketAddr,
    process::Command,
    sync::{Arc, Mutex, OnceLock},
};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{insist, table::Request};
use crate::{
    common::cpus,
    memory::{Limited, noise},
};

const DATA_LIMIT: u64 = 256 << 20;

pub const OPERATOR_KEY: &str = "the-key-with-which-every-client-asks";

/// The longest value of a key, and the longest name of a partition.
pub const VALUE_BYTES: usize = 65_000;
pub const NAME_BYTES: usize = 2_000;

pub struct Site {
    broker: Limited,
    pub clients: usize,
    /// The number of partitions of the queue `wide`.
    pub rows: usize,
    /// The size of the largest payload.
    pub payload_bytes: usize,
    stored: Mutex<HashMap<&'static str, Arc<OnceLock<Value>>>>,
}

impl Site {
    pub fn start(database_url: Option<&str>, clients: usize, rows: usize) -> Self {
        let (data_dir, cpus) = (TempDir::with_prefix("queen-test-").expect("a temporary directory"), cpus(2));
        let mut program = Command::new("prlimit");
        program.arg(format!("--data={DATA_LIMIT}")).arg(env!("CARGO_BIN_EXE_queen"));
        let settings = [("QUEEN_DATA_CPUS", &*cpus), ("QUEEN_USERS", "true"), ("QUEEN_OPERATOR_KEY", OPERATOR_KEY)]
            .into_iter()
            .chain(database_url.map(|url| ("DATABASE_URL", url)));
        let broker = queen_testing::Broker::start(program, data_dir.path(), settings);
        broker.wait_until_healthy();
        let broker = Limited { broker, _data_dir: data_dir };
        let payload_bytes = broker.setting("QUEEN_MAX_BODY_BYTES") - 1000;
        Self { broker, clients, rows, payload_bytes, stored: Mutex::default() }
    }

    pub fn address(&self) -> SocketAddr {
        self.broker.address()
    }

    pub fn mapped_mib(&self) -> u64 {
        self.broker.mapped_mib()
    }

    /// The end of the broker's log.
    pub fn last_words(&self) -> String {
        let log = self.broker.log();
        log.lines().filter(|line| line.contains("alloc") || line.contains("panic")).take(3).collect()
    }

    /// Sends a request until it is served.
    pub fn call(&self, method: &str, target: &str, body: &Value) -> Value {
        let answer = insist(self, &Request::new(method, target, body));
        assert!(answer.status < 300, "{target}: {}", answer.text());
        if answer.body.is_empty() { Value::Null } else { answer.json() }
    }

    fn once(&self, part: &'static str, store: impl FnOnce() -> Value) -> Value {
        let cell = Arc::clone(self.stored.lock().expect("no panic").entry(part).or_default());
        cell.get_or_init(store).clone()
    }

    /// Posts these items, `step` at a time. `wrap` makes a body of them.
    fn post_all(
        &self,
        target: &str,
        step: usize,
        items: impl Iterator<Item = Value>,
        wrap: fn(Value) -> Value,
    ) -> Value {
        let mut items = items.peekable();
        while items.peek().is_some() {
            self.call("POST", target, &wrap(items.by_ref().take(step).collect()));
        }
        Value::Null
    }

    /// A user for each client, and 10,000 rules of `User:many`. Returns the users.
    pub fn users(&self) -> Value {
        self.once("users", || {
            self.call("POST", "/api/v1/access/rules", &rules("many"));
            let add = |client| self.call("POST", "/api/v1/access/users", &json!({ "name": format!("u{client}") }));
            (0..self.clients).map(add).collect()
        })
    }

    pub fn push(&self, step: usize, items: impl Iterator<Item = Value>) -> Value {
        self.post_all("/api/v1/push", step, items, |items| json!({ "items": items }))
    }

    /// The rows of a list that has at most `most`.
    pub fn up_to(&self, most: usize) -> usize {
        self.rows.min(most)
    }

    /// The queue `wide`, with a message in each partition, and the group `g` on it.
    pub fn wide_queue(&self) {
        self.once("wide", || {
            self.push(
                2000,
                (0..self.rows).map(|n| json!({ "queue": "wide", "partition": format!("p{n}"), "payload": n })),
            );
            self.call("GET", "/api/v1/pop/queue/wide?consumerGroup=g&subscriptionMode=all&autoAck=true", &Value::Null)
        });
    }

    /// Many queues, each with a namespace and a task of its own.
    pub fn many_queues(&self) {
        let item = |n| json!({ "queue": format!("{}{n}.task{n}", noise(100)), "payload": 1 });
        self.once("queues", || self.push(500, (0..self.rows / 4).map(item)));
    }

    /// The queue `large`, whose partitions have one largest message each. Together they are several times the cache.
    /// Returns the address of the first message.
    pub fn large_messages(&self) -> String {
        let id = self.once("large", || {
            let payload = noise(self.payload_bytes);
            let item =
                |n| json!({ "queue": "large", "partition": format!("p{n}"), "transactionId": "t", "payload": payload });
            self.push(1, (0..self.large_partitions()).map(item));
            self.call("GET", "/api/v1/resources/queues/large", &Value::Null)["partitions"][0]["id"].take()
        });
        format!("{}/t", id.as_str().expect("an id"))
    }

    pub fn large_partitions(&self) -> usize {
        self.up_to(40 * 100).div_ceil(100)
    }

    /// Makes dead letters of `count` messages in a queue, one in each partition. Returns their addresses.
    pub fn dead_letters(&self, queue: &str, count: usize, payload_bytes: usize) -> Vec<String> {
        let payload = noise(payload_bytes);
        let kill = |n| {
            self.push(
                1,
                [json!({ "queue": queue, "partition": format!("p{n}"), "transactionId": "t", "payload": payload })]
                    .into_iter(),
            );
            let popped = self.call("GET", &format!("/api/v1/pop/queue/{queue}/partition/p{n}"), &Value::Null);
            let ack = json!({ "transactionId": "t", "partitionId": popped["partitionId"], "status": "dlq" });
            assert_eq!(self.call("POST", "/api/v1/ack", &ack)[0]["dlq"], true);
            format!("{}/t", popped["partitionId"].as_str().expect("an id"))
        };
        (0..count).map(kill).collect()
    }

    /// The keys `k0` to `k255` in the namespace `n`, with the longest values.
    pub fn keys(&self) {
        let put =
            |n| json!({ "op": "put", "ns": "n", "key": format!("k{n}"), "value": noise(VALUE_BYTES), "forever": true });
        self.once("keys", || self.post_all("/api/v1/kv", 32, (0..256).map(put), |ops| ops));
    }

    /// A stream with 8 MB of state in one partition. Returns their ids, as the members of a request.
    pub fn stream(&self) -> Value {
        self.stream_with("stream", 8)
    }

    /// The same with more state than a read may return under this limit.
    pub fn oversized_stream(&self) -> Value {
        self.stream_with("oversized", 31)
    }

    fn stream_with(&self, name: &'static str, state_mb: usize) -> Value {
        self.once(name, || {
            let query = json!({ "name": name, "source_queue": name, "config_hash": "h" });
            let query_id = self.call("POST", "/streams/v1/queries", &query)["query_id"].take();
            self.push(1, [json!({ "queue": name, "payload": 1 })].into_iter());
            let partition_id =
                self.call("GET", &format!("/api/v1/pop/queue/{name}"), &Value::Null)["partitionId"].take();
            for n in 0..state_mb {
                let ops = json!([{ "type": "upsert", "key": format!("k{n}"), "value": noise(1_000_000) }]);
                let cycle = json!({ "query_id": query_id, "partition_id": partition_id, "state_ops": ops });
                self.call("POST", "/streams/v1/cycle", &cycle);
            }
            json!({ "query_id": query_id, "partition_id": partition_id })
        })
    }

    /// A full page of locks with long names.
    pub fn locks(&self) {
        let acquire = |n| json!({ "op": "acquire", "name": format!("{}{n}", noise(200)), "owner": noise(200), "ttlSeconds": 86_400 });
        self.once("locks", || self.post_all("/api/v1/locks", 64, (0..1000).map(acquire), |ops| ops));
    }

    /// In the queue `later`, the timer `large` with the largest payload, and others with the longest transaction ids.
    pub fn timers(&self) {
        self.once("timers", || {
            // In base64, this is a JSON string of a million letters.
            let payload = format!("IkFB{}QUEi", "QUFB".repeat(340_000));
            self.call("POST", "/api/v1/timers", &json!([schedule("large", "t", &payload)]));
            let timers = (0..100).map(|n| schedule(&format!("k{n}"), &noise(VALUE_BYTES), "MQ=="));
            self.post_all("/api/v1/timers", 32, timers, |ops| ops)
        });
    }

    /// Traces with the name `n` and the most data, of one message. Returns its address.
    pub fn traces(&self) -> &'static str {
        let partition = "11111111-1111-4111-8111-111111111111";
        self.once("traces", || {
            for n in 0..self.up_to(200) {
                let names: Value = (0..9).map(|at| format!("{}{n}-{at}", noise(200))).chain(["n".to_owned()]).collect();
                let trace = json!({ "transactionId": "t", "partitionId": partition, "traceNames": names, "data": [noise(60_000)] });
                self.call("POST", "/api/v1/traces", &trace);
            }
            Value::Null
        });
        "11111111-1111-4111-8111-111111111111/t"
    }

    /// Many ephemeral queues, and the queue `wide` with many partitions.
    pub fn ephemeral_queues(&self) {
        self.once("ephemeral", || {
            // The calls of `requests` may have left no room.
            for number in 0..50 {
                self.call("DELETE", &format!("/api/v1/ephemeral/queue/asked{number}"), &Value::Null);
            }
            let push = |queue: String, partition: String| json!({ "queue": queue, "partition": partition, "messages": [{ "payload": 1 }] });
            let queues = (0..self.up_to(5_000)).map(|n| push(format!("{}{n}", noise(100)), "p".to_owned()));
            let partitions = (0..self.up_to(5_000)).map(|n| push("wide".to_owned(), format!("{}{n}", noise(100))));
            self.post_all("/api/v1/ephemeral/exchange", 100, queues.chain(partitions), |pushes| json!({ "pushes": pushes }))
        });
    }

    /// Grants and limits for many tenants.
    pub fn tenants(&self) {
        self.once("tenants", || {
            for n in 0..self.up_to(50_000) / 100 {
                for kind in ["ephemeral", "durable"] {
                    self.call(
                        "PUT",
                        &format!("/api/v1/system/{kind}/quota/{}", tenant(n)),
                        &json!({ "maxMsgsPerSec": 1 }),
                    );
                }
            }
            Value::Null
        });
    }
}

pub fn tenant(number: usize) -> String {
    format!("11111111-1111-4111-8111-{number:012}")
}

pub fn schedule(key: &str, transaction_id: &str, payload: &str) -> Value {
    json!({ "op": "schedule", "queue": "later", "timerKey": key, "delayMs": 86_400_000, "txn": transaction_id, "payload": payload })
}

/// A body with as many rules as one may have.
pub fn rules(user: &str) -> Value {
    let rule = |n| json!({ "principal": format!("User:{user}"), "operation": "read", "name": format!("{n:0100}") });
    json!({ "rules": Value::from_iter((0..10_000).map(rule)) })
}

//! Transactions of two brokers on one database that write the same rows.

use std::{thread, time::Instant};

use queen_testing::share;
use serde_json::{Value, json};

use super::start;
use crate::common::Database;

const WORKERS: usize = 16;
const TRANSACTIONS_MIN: u64 = 10;
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// Each transaction adds to two counters and pushes to two partitions. Half of the workers name them in the opposite
/// order.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn transactions_in_opposite_orders_neither_deadlock_nor_lose_an_update() {
    let database = Database::new();
    let brokers = [start(&database), start(&database)];
    let end = Instant::now() + share();
    let committed: u64 = thread::scope(|scope| {
        let workers: Vec<_> = (0..WORKERS)
            .map(|worker| {
                let mut client = brokers[worker % brokers.len()].connect();
                scope.spawn(move || {
                    let mut committed = 0;
                    while committed < TRANSACTIONS_MIN || Instant::now() < end {
                        let first = (worker + committed as usize) % KEYS.len();
                        let mut names = [KEYS[first], KEYS[(first + 1) % KEYS.len()]];
                        if worker / 2 % 2 == 1 {
                            names.reverse();
                        }
                        let push = |name: &str| {
                            json!({
                                "type": "push", "queue": "q", "partition": name, "payload": 1,
                                "transactionId": format!("{worker}-{committed}-{name}"),
                            })
                        };
                        let add =
                            |name: &str| json!({ "op": "incr", "ns": "n", "key": name, "delta": 1, "forever": true });
                        let body = json!({ "operations": names.map(push), "kv": names.map(add) });
                        let answer = client.post("/api/v1/transaction", body.to_string());
                        assert_eq!(
                            (answer.status, &answer.json()["success"]),
                            (200, &json!(true)),
                            "{}",
                            answer.text()
                        );
                        committed += 1;
                    }
                    committed
                })
            })
            .collect();
        workers.into_iter().map(|worker| worker.join().expect("every transaction is committed")).sum()
    });
    println!("{committed} transactions");
    let mut client = brokers[0].connect();
    let counters =
        KEYS.map(|key| client.get(&format!("/api/v1/kv/n/{key}")).json()["value"].as_u64().expect("a number"));
    assert_eq!(counters.iter().sum::<u64>(), 2 * committed, "{counters:?}");
    let depth = client.get("/api/v1/resources/queues/q/depth").json();
    let pending: Vec<Value> = depth["partitions"].as_array().expect("partitions").clone();
    for (key, counter) in KEYS.iter().zip(counters) {
        let partition = pending.iter().find(|row| row["partition"] == *key).expect("every partition has messages");
        assert_eq!(partition["pending"], counter, "{key}");
    }
    let deadlocks = "SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()";
    assert_eq!(database.sql(deadlocks), "0");
}

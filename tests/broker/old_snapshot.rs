//! What an old snapshot in PostgreSQL, such as `pg_dump` keeps, costs the clients that run meanwhile. The cost per
//! request must not grow.

use std::{
    io::Write as _,
    process::{Command, Stdio},
};

use crate::common::{Broker, Connection, Database, eventually};
use serde_json::{Value, json};

/// The number of rows that were added to a table, and the blocks read for all tables from memory or disk. The server
/// updates both counters with a delay.
fn costs(database: &Database, table: &str) -> (u64, u64) {
    let costs = database.sql(&format!(
        "SELECT (SELECT n_tup_ins FROM pg_stat_user_tables WHERE relname = '{table}'),
            sum(heap_blks_hit + heap_blks_read + idx_blks_hit + idx_blks_read)
        FROM pg_statio_user_tables WHERE schemaname = 'queen'"
    ));
    let (rows, blocks) = costs.split_once('|').expect("two numbers");
    (rows.parse().expect("a number"), blocks.parse().expect("a number"))
}

/// Pushes, pops and acknowledges a message.
fn cycle(client: &mut Connection) {
    let pushed = client.post("/api/v1/push", json!({ "items": [{ "queue": "q", "payload": 1 }] }).to_string());
    assert_eq!(pushed.status, 201, "{pushed:?}");
    let popped = client.get("/api/v1/pop/queue/q");
    assert_eq!(popped.status, 200, "{popped:?}");
    let message: Value = popped.json()["messages"][0].clone();
    let ack = json!({
        "transactionId": message["transactionId"], "partitionId": message["partitionId"], "leaseId": message["leaseId"],
    });
    let acked = client.post("/api/v1/ack", ack.to_string());
    assert_eq!(acked.json()[0]["success"], true, "{acked:?}");
}

/// Increments a counter.
fn count(client: &mut Connection) {
    let increment = json!([{ "op": "incr", "ns": "n", "key": "k", "delta": 1, "forever": true }]);
    let counted = client.post("/api/v1/kv", increment.to_string());
    assert_eq!(counted.json()["results"][0]["applied"], true, "{counted:?}");
}

/// A read must not visit all versions of a cursor that the snapshot keeps.
#[test]
#[ignore = "slow: ./test --full"]
fn the_cost_per_message_does_not_grow_beside_an_old_snapshot() {
    compare_costs("segment", cycle);
}

#[test]
#[ignore = "slow: ./test --full"]
fn the_cost_of_a_counter_does_not_grow_beside_an_old_snapshot() {
    compare_costs("key_value", count);
}

/// Repeats something that adds a row to `table` each time, beside an old snapshot, and compares its cost at the beginning
/// with that after 20,000 times.
fn compare_costs(table: &str, repeat: fn(&mut Connection)) {
    let database = Database::new();
    // Durability does not matter here.
    database.sql(&format!("ALTER DATABASE {} SET synchronous_commit = off", database.name));
    let broker = Broker::start(&[("DATABASE_URL", &database.url)]);
    let mut client = broker.connect();
    repeat(&mut client);
    let mut snapshot =
        Command::new("psql").args(["-X", "-q", &database.url]).stdin(Stdio::piped()).spawn().expect("psql runs");
    let sql = b"\\o /dev/null\nBEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1;\n";
    snapshot.stdin.as_mut().expect("it has one").write_all(sql).expect("psql reads");
    eventually("a snapshot", || {
        let open = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()
            AND state = 'idle in transaction'";
        (database.sql(open) == "1").then_some(())
    });
    let cost = |from: (u64, u64), to: (u64, u64)| (to.1 - from.1) as f64 / (to.0 - from.0) as f64;
    let mut repeat_until = |rows: u64| loop {
        (0..100).for_each(|_| repeat(&mut client));
        let costs = costs(&database, table);
        if costs.0 >= rows {
            return costs;
        }
    };
    let start = costs(&database, table);
    let first = repeat_until(start.0 + 1_000);
    let before = repeat_until(20_000);
    let last = repeat_until(before.0 + 1_000);
    drop(snapshot.stdin.take());
    snapshot.wait().expect("psql ends");
    let (at_first, at_last) = (cost(start, first), cost(before, last));
    println!("{at_first:.1} blocks a row of {table} at first, {at_last:.1} at last");
    assert!(at_last < 3.0 * at_first, "{at_first} blocks a row of {table} at first, {at_last} at last");
}

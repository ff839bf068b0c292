//! Transactions whose acks are for more bytes than the cache holds.

use serde_json::{Value, json};

use super::{Limited, deliver, noise};
use queen_testing::short_or_long;

/// A broker whose cache holds four of the messages that it has delivered, and their acks.
fn delivered() -> (Limited, Vec<Value>) {
    let (cache_bytes, messages, bytes) = short_or_long(("1048576", 8, 250_000), ("4194304", 20, 1_000_000));
    let broker = Limited::start(&[("QUEEN_LOG_CACHE_BYTES", cache_bytes)]);
    let acks = (0..messages).map(|partition| deliver(&broker, partition, &noise(bytes))).collect();
    (broker, acks)
}

fn commit(broker: &Limited, acks: &[Value], status: &str) -> Value {
    let mut operations = acks.to_vec();
    operations.iter_mut().for_each(|ack| (ack["type"], ack["status"]) = ("ack".into(), status.into()));
    broker.client().post("/api/v1/transaction", json!({"operations": operations}).to_string()).json()
}

#[test]
fn a_transaction_completes_more_than_the_cache_holds() {
    let (broker, acks) = delivered();
    let answer = commit(&broker, &acks, "completed");
    assert_eq!(answer["success"], true, "{answer}");
}

#[test]
fn a_transaction_with_too_many_bytes_of_dead_letters_is_rolled_back_by_name() {
    let (broker, acks) = delivered();
    let refused = commit(&broker, &acks, "dlq");
    assert!(refused["success"] == false && refused["error"].to_string().contains("QUEEN_LOG_CACHE_BYTES"), "{refused}");
    for ack in acks.chunks(1) {
        assert_eq!(commit(&broker, ack, "dlq")["success"], true);
    }
}

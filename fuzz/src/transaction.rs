//! The bodies of transactions and of calls on keys. serde_json is the oracle for what an accepted body says.

use queen_wire::{
    durable::{
        KEY_BYTES_MAX, KeyAction, KeyChange, KeyOp, LEASES_MAX, STEPS_MAX, Step, TransactionPush, VALUE_BYTES_MAX,
        parse_keys, parse_transaction,
    },
    json, name,
};
use serde_json::{Value, json};

use crate::push::DEPTH_MAX;

/// Checks that accepted bodies are within their limits and say what serde_json reads. Both use the last of duplicate
/// members.
pub fn transaction_bodies(data: &[u8]) {
    let value = serde_json::from_slice::<Value>(data).ok();
    if let Ok(ops) = parse_keys(data, DEPTH_MAX) {
        assert!(ops.len() <= 256);
        let theirs = value.as_ref().map(|value| value.get("operations").unwrap_or(value));
        check_keys(&ops, theirs);
    }
    let Ok(transaction) = parse_transaction(data, DEPTH_MAX) else { return };
    assert!(transaction.steps.len() <= STEPS_MAX && transaction.keys.len() <= 64);
    assert!(transaction.leases.len() <= LEASES_MAX && transaction.leases.is_sorted());
    assert!(!transaction.keys.iter().any(|op| matches!(op.action, KeyAction::GetPrefix { .. })));
    check_keys(&transaction.keys, value.as_ref().map(|value| &value["kv"]));
    let theirs = value.as_ref().map(|value| steps(&value["operations"]));
    assert!(theirs.as_ref().is_none_or(|theirs| theirs.len() == transaction.steps.len()));
    for (index, step) in transaction.steps.iter().enumerate() {
        let theirs = theirs.as_ref().map(|theirs| theirs[index]);
        match step {
            Step::Push(push) => check_push(push, theirs),
            Step::Ack(_, ack) => {
                let Some(theirs) = theirs else { continue };
                assert_eq!(ack.transaction_id.as_deref(), theirs["transactionId"].as_str());
                assert_eq!(ack.lease_id.as_deref(), theirs["leaseId"].as_str());
            }
        }
    }
}

/// The messages and acks in a list of operations.
fn steps(operations: &Value) -> Vec<&Value> {
    let operations = operations.as_array().map_or(&[][..], Vec::as_slice);
    let steps = operations.iter().flat_map(|operation| match operation["items"].as_array() {
        Some(items) if operation["type"] == "push" => items.iter().collect(),
        _ => vec![operation],
    });
    steps.collect()
}

fn check_push(push: &TransactionPush<'_>, theirs: Option<&Value>) {
    assert!(json::validate(push.payload.as_bytes(), DEPTH_MAX).is_ok());
    assert!(name::check_queue("queue", &push.queue).is_ok());
    let Some(theirs) = theirs else { return };
    assert_eq!(theirs["queue"], *push.queue);
    assert_eq!(theirs["partition"].as_str().unwrap_or("Default"), push.partition);
    assert_eq!(theirs["transactionId"].as_str().filter(|id| !id.is_empty()), push.transaction_id.as_deref());
    let payload = theirs.get("payload").or(theirs.get("data")).cloned().unwrap_or(json!({}));
    assert_eq!(parsed(push.payload), payload);
}

fn parsed(json: &str) -> Value {
    serde_json::from_str(json).expect("a part of what serde_json has read")
}

fn check_keys(ops: &[KeyOp<'_>], theirs: Option<&Value>) {
    let theirs = theirs.map(|theirs| theirs.as_array().map_or(&[][..], Vec::as_slice));
    assert!(theirs.is_none_or(|theirs| theirs.len() == ops.len()));
    for (index, op) in ops.iter().enumerate() {
        let theirs = theirs.map(|theirs| &theirs[index]);
        assert!(theirs.is_none_or(|theirs| theirs["ns"] == *op.namespace));
        let (key, change) = match &op.action {
            KeyAction::Get(key) => (key, None),
            KeyAction::Write { key, change, .. } => (key, Some(change)),
            KeyAction::GetMany(keys) => {
                assert!(theirs.is_none_or(|theirs| theirs["keys"] == json!(keys)));
                continue;
            }
            KeyAction::GetPrefix { prefix, limit, .. } => {
                assert!((1..=1000).contains(limit) && theirs.is_none_or(|theirs| theirs["prefix"] == **prefix));
                continue;
            }
        };
        assert!((1..=KEY_BYTES_MAX).contains(&key.len()) && !key.contains('\0'));
        assert!(theirs.is_none_or(|theirs| theirs["key"] == **key));
        if let Some(KeyChange::Put { value, .. } | KeyChange::PutIfAbsent { value, .. }) = change {
            assert!(value.len() <= VALUE_BYTES_MAX && json::validate(value.as_bytes(), DEPTH_MAX).is_ok());
            assert!(theirs.is_none_or(|theirs| theirs["value"] == parsed(value)));
        }
    }
}

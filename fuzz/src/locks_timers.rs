//! The bodies of calls on locks and timers, and of their switches. serde_json is the oracle for what an accepted body says.

use queen_wire::{
    durable::{
        LOCK_NAME_BYTES_MAX, LockAction, LockOp, TIMER_HORIZON_MS, TIMER_KEY_BYTES_MAX, TIMER_PAYLOAD_BYTES_MAX,
        TimerAction, TimerOp, parse_key_timer_switches, parse_locks, parse_timers, parse_transaction,
    },
    json::write,
    name,
};
use serde_json::Value;

use crate::push::DEPTH_MAX;

/// Checks that accepted bodies are within their limits and say what serde_json reads.
pub fn lock_and_timer_bodies(data: &[u8]) {
    let value = serde_json::from_slice::<Value>(data).ok();
    let operations = value.as_ref().map(|value| value.get("operations").unwrap_or(value));
    if let Ok(ops) = parse_locks(data, DEPTH_MAX) {
        check_each(&ops, 64, operations, check_lock);
        let waits = |op: &LockOp<'_>| matches!(op.action, LockAction::Acquire { max_wait_ms: 1.., .. });
        assert!(ops.len() == 1 || !ops.iter().any(waits));
    }
    if let Ok(ops) = parse_timers(data, DEPTH_MAX) {
        check_each(&ops, 256, operations, check_timer);
    }
    if let Ok(transaction) = parse_transaction(data, DEPTH_MAX) {
        check_each(&transaction.timers, 256, value.as_ref().map(|value| &value["timers"]), check_timer);
    }
    if let (Ok(switches), Some(value)) = (parse_key_timer_switches(data, DEPTH_MAX), &value) {
        let ours = [("kv", switches.keys), ("timersSchedule", switches.schedule), ("timersFire", switches.fire)];
        assert!(ours.iter().any(|(_, on)| on.is_some()));
        for (name, on) in ours {
            assert!(value.get(format!("{name}Enabled")).is_some() || value[name].as_bool() == on);
        }
    }
}

fn check_each<T>(ops: &[T], ops_max: usize, theirs: Option<&Value>, check: fn(&T, Option<&Value>)) {
    let theirs = theirs.map(|theirs| theirs.as_array().map_or(&[][..], Vec::as_slice));
    assert!(ops.len() <= ops_max && theirs.is_none_or(|theirs| theirs.len() == ops.len()));
    for (index, op) in ops.iter().enumerate() {
        check(op, theirs.map(|theirs| &theirs[index]));
    }
}

fn check_lock(op: &LockOp<'_>, theirs: Option<&Value>) {
    assert!((1..=LOCK_NAME_BYTES_MAX).contains(&op.name.len()) && !op.name.contains(['#', '\0']));
    let Some(theirs) = theirs else { return };
    assert_eq!(theirs["name"], *op.name);
    let number = |name: &str, default| theirs[name].as_u64().unwrap_or(default);
    match &op.action {
        LockAction::Acquire { ttl_s, owner, limit, max_wait_ms } => {
            assert!(*max_wait_ms <= 300_000 && number("maxWaitMs", 0) == *max_wait_ms);
            assert!(theirs["op"] == "acquire" && (1..=1024).contains(limit) && *ttl_s > 0);
            assert_eq!((number("ttlSeconds", 0), number("limit", 1)), (*ttl_s, u64::from(*limit)));
            assert_eq!(theirs["owner"].as_str(), owner.as_deref());
        }
        LockAction::Renew { slot, token, .. } | LockAction::Release { slot, token } => {
            assert!(*slot < 1024 && *token > 0);
            assert_eq!((number("slot", 0), number("token", 0)), (u64::from(*slot), *token));
        }
        LockAction::Get => assert_eq!(theirs["op"], "get"),
    }
}

fn check_timer(op: &TimerOp<'_>, theirs: Option<&Value>) {
    assert!(name::check_queue("queue", &op.queue).is_ok());
    assert!((1..=TIMER_KEY_BYTES_MAX).contains(&op.key.len()) && !op.key.contains('\0'));
    assert!(theirs.is_none_or(|theirs| theirs["queue"] == *op.queue && theirs["timerKey"] == *op.key));
    let TimerAction::Schedule(schedule) = &op.action else { return };
    assert!(schedule.delay_us.abs() <= TIMER_HORIZON_MS * 1000 && schedule.payload.len() <= TIMER_PAYLOAD_BYTES_MAX);
    assert!(!schedule.partition.is_empty() && !schedule.transaction_id.is_empty());
    let Some(theirs) = theirs else { return };
    assert_eq!(theirs["txn"], *schedule.transaction_id);
    assert_eq!(theirs["partition"].as_str().unwrap_or("Default"), schedule.partition);
    let mut payload = Vec::new();
    write::Value::new(&mut payload).base64(&schedule.payload);
    assert_eq!(theirs["payload"].to_string().into_bytes(), payload);
}

//! Tests of the classic group protocol, and the requests that they share.

mod rules;
mod simulation;

use bytes::Bytes;
use queen_kafka::group::{GroupConfig, Join, MemberRef};

const DELAY_MS: u64 = 3_000;
const SESSION_MS: u64 = 10_000;
const REBALANCE_MS: u64 = 20_000;
const CONFIG: GroupConfig = GroupConfig { join_delay_ms: DELAY_MS, session_min_ms: 6_000, session_max_ms: 3_600_000 };

/// Protocols that all subscribe to one topic.
fn protocols(names: &[&str], topic: &str) -> Vec<(String, Bytes)> {
    let subscription = [b"\0\0\0\0\0\x01", &(topic.len() as u16).to_be_bytes()[..], topic.as_bytes()].concat();
    names.iter().map(|name| (name.to_string(), subscription.clone().into())).collect()
}

/// A join in a version that needs no extra round trip for the member id.
fn join_of(member: &MemberRef) -> Join {
    Join {
        member: member.clone(),
        client_id: "shop".into(),
        client_host: "/192.0.2.1".into(),
        session_timeout_ms: SESSION_MS as i32,
        rebalance_timeout_ms: REBALANCE_MS as i32,
        protocol_type: "consumer".into(),
        protocols: protocols(&["range"], "orders"),
        version: 3,
        entropy: 0,
    }
}

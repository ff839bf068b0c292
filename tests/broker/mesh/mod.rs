//! End-to-end tests of the mesh: real processes on the loopback device, manual peers that violate the protocol, and a
//! proxy between brokers that loses, changes and repeats bytes.

mod administration;
mod balancer;
pub mod cluster;
mod committing;
mod declarations;
mod engine;
mod example;
mod failover;
mod forwarding;
mod handover;
mod handshakes;
mod late;
mod locks;
mod loss;
mod peer;
mod proxy;
mod rolling;
mod secrets;
mod slow;
mod split;
mod status;
mod stops;
mod switches;
mod wakes;

use crate::common::{Broker, eventually, unique};
use cluster::{SECRET, members, stats, wait_for_stats};
use serde_json::json;

/// Makes a pop wait longer than any test runs.
const WAIT: &str = "wait=true&timeout=300000&autoAck=true";

/// Waits until at least `least` handshakes have failed for this reason.
fn wait_for_handshake_failures(broker: &Broker, reason: &str, least: u64) {
    wait_for_stats(broker, reason, |stats| stats["handshake_failures_by_reason"][reason].as_u64() >= Some(least));
}

/// Waits until a fault of this kind has been counted.
fn wait_for_fault(broker: &Broker, reason: &str) {
    wait_for_stats(broker, reason, |stats| stats["faults_by_reason"][reason].as_u64() >= Some(1));
}

/// Asserts that a broker serves clients on every shard, whatever its peers do.
fn assert_unaffected(broker: &mut Broker) {
    for _ in 0..4 {
        let mut client = broker.connect();
        let queue = unique("bystander");
        client.push(&queue, json!(1));
        assert_eq!(client.pop(&format!("queue={queue}&autoAck=true"))[0].payload, 1);
    }
    broker.assert_alive();
}

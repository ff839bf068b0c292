//! Three brokers that are peers of each other and share a store.

use std::{
    collections::HashSet,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use queen_testing::free_port;
use serde_json::Value;

use crate::{
    RunError,
    broker::Broker,
    history::{AckOutcome, AckStatus, History},
    http::Connection,
    judge::LEASE_MARGIN_NS,
};

/// The number of brokers.
pub const BROKERS: usize = 3;

/// The secret of the brokers' mesh.
const SECRET: &str = "a secret of the brokers under test";

/// How long it may take until all brokers have found each other.
const MEMBERS_MAX: Duration = Duration::from_secs(60);

/// How long a queue's home has to be silent before its requests are repeated.
const SILENCE_NS: u64 = 100_000_000;

/// Starts the brokers below `directory`. `store` has the settings that name their database.
pub fn start(program: &Path, directory: &Path, store: &[(String, String)]) -> Result<Vec<Broker>, RunError> {
    let ports: Vec<_> = (0..BROKERS).map(|_| free_port()).collect();
    let start = |(at, port): (usize, &u16)| {
        let peers = ports.iter().filter(|peer| *peer != port).map(|peer| format!("{}:{peer}", Ipv4Addr::LOCALHOST));
        let mesh = [
            ("QUEEN_SERVER_ID", format!("queen-{}", at + 1)),
            ("QUEEN_MESH_PORT", port.to_string()),
            ("QUEEN_MESH_BIND_ADDR", Ipv4Addr::LOCALHOST.to_string()),
            ("QUEEN_MESH_PEERS", peers.collect::<Vec<_>>().join(",")),
            ("QUEEN_SYNC_SECRET", SECRET.to_owned()),
        ];
        let mesh = mesh.map(|(name, value)| (name.to_owned(), value));
        Broker::start(program, &directory.join(format!("broker-{}", at + 1)), [store, &mesh].concat())
    };
    ports.iter().enumerate().map(start).collect()
}

/// Waits until every broker sees all others.
pub fn wait_for_members(brokers: &[SocketAddr]) -> Result<(), RunError> {
    let since = Instant::now();
    let mesh = |&broker: &SocketAddr| {
        let answer = Connection::new([broker]).request("GET", "/status", None);
        let mut status: Value =
            answer.ok().and_then(|answer| serde_json::from_slice(&answer.body).ok()).unwrap_or_default();
        status["mesh"].take()
    };
    let knows_all = |mesh: Value| {
        mesh["starting"] == false && mesh["members"].as_array().is_some_and(|all| all.len() == brokers.len())
    };
    while brokers.len() > 1 && !brokers.iter().map(mesh).all(knows_all) {
        if since.elapsed() > MEMBERS_MAX {
            let views: Value = brokers.iter().map(mesh).collect();
            return Err(RunError(format!("the brokers did not find each other in {MEMBERS_MAX:?}: {views}")));
        }
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Whether this broker has repeated a request that it had forwarded to a home, or has stopped and cannot tell.
pub fn may_have_repeated(broker: SocketAddr) -> bool {
    let Ok(page) = Connection::new([broker]).request("GET", "/metrics/prometheus", None) else { return true };
    let is_above_zero = |line: &str| line.strip_prefix("queen_durable_repeated_total ").is_some_and(|it| it != "0");
    page.status != 200 || String::from_utf8_lossy(&page.body).lines().any(is_above_zero)
}

/// A busy machine can pause a broker for so long that the others repeat what they have forwarded to it, or end the leases that it has
/// not confirmed. An ack then gets the response of a retry, which no longer tells of a dead letter.
pub fn excuse_silent_homes(history: &mut History) {
    let mut refused = HashSet::new();
    for ack in &mut history.acks {
        if ack.has_rejected_item() {
            refused.insert(ack.lease_id.clone());
        }
        if ack.items.iter().any(|item| item.status == AckStatus::Failed && item.outcome == Some(AckOutcome::Repeated)) {
            ack.forget_response();
        }
    }
    let leases = history.deliveries.iter_mut().filter_map(|delivery| delivery.lease.as_mut());
    leases.filter(|lease| refused.contains(&lease.id)).for_each(|lease| lease.lasts_ns = SILENCE_NS + LEASE_MARGIN_NS);
}

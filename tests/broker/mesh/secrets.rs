//! Rotating secrets while brokers and clients keep running.

use serde_json::json;

use super::{
    SECRET, eventually,
    stops::{Setup, cluster, restart_in_turn},
};
use crate::common::{self, Broker, in_s, token_by};

const NEW_SECRET: &str = "what all of them are to know";
const NEW_TOKEN_SECRET: &str = "another-secret-that-no-log-may-ever-show-0123456789";

/// A setup whose clients have tokens signed with this secret.
fn setup_with_tokens(secret: &str) -> Setup {
    // It is nearly as long as a token may be, which must not matter to requests that are forwarded.
    let claims = json!({ "sub": "somebody", "role": "admin", "exp": in_s(600), "groups": "g".repeat(12_000) });
    let token = token_by(secret, &claims);
    Setup {
        settings: vec![("JWT_ENABLED", "true".to_owned()), ("JWT_SECRET", common::SECRET.to_owned())],
        headers: vec![("authorization", format!("Bearer {token}"))],
        ..Setup::default()
    }
}

fn counters(brokers: &[Broker], counter: &str) -> Vec<u64> {
    brokers.iter().map(|broker| broker.counter(counter)).collect()
}

/// With a single secret at a time, brokers with the new one would lose the connection to the others and reject the old
/// tokens. With the previous secret accepted too, no push fails because of its token and no handover loses a message.
#[test]
fn both_secrets_can_be_rotated_on_three_brokers_under_load() {
    const CONNECTIONS: &str = "queen_mesh_previous_secret_connections";
    const REQUESTS: &str = "queen_previous_secret_requests_total";
    let (before, after) = (setup_with_tokens(common::SECRET), setup_with_tokens(NEW_TOKEN_SECRET));
    let mut brokers = cluster(&before, 3);
    restart_in_turn(&before, &mut brokers, |broker| {
        broker.set("QUEEN_SYNC_SECRET", Some(NEW_SECRET));
        broker.set("QUEEN_SYNC_SECRET_PREVIOUS", Some(SECRET));
        broker.set("JWT_SECRET", Some(NEW_TOKEN_SECRET));
        broker.set("JWT_SECRET_PREVIOUS", Some(common::SECRET));
    });
    eventually("the end of connections with the old secret", || {
        (counters(&brokers, CONNECTIONS) == [0; 3]).then_some(())
    });
    let old_tokens = counters(&brokers, REQUESTS);
    assert!(old_tokens.iter().all(|&requests| requests > 0), "{old_tokens:?}");
    restart_in_turn(&after, &mut brokers, |broker| {
        broker.set("QUEEN_SYNC_SECRET_PREVIOUS", None);
        broker.set("JWT_SECRET_PREVIOUS", None);
    });
    for broker in &brokers {
        assert!(!broker.log().contains("has a different QUEEN_SYNC_SECRET"), "{}", broker.log());
        let mut client = before.client(broker);
        assert_eq!(client.ask("GET", "/status", &json!(null)).status, 401, "the old token is no longer valid");
    }
}

/// The gauge tells an operator which brokers still need the new secret.
#[test]
fn a_gauge_counts_connections_to_peers_that_only_know_the_previous_secret() {
    let setup = Setup::default();
    let mut brokers = cluster(&setup, 2);
    assert!(brokers[0].sigterm().success());
    brokers[0].set("QUEEN_SYNC_SECRET", Some(NEW_SECRET));
    brokers[0].set("QUEEN_SYNC_SECRET_PREVIOUS", Some(SECRET));
    brokers[0].start_again();
    let connections = || brokers[0].counter("queen_mesh_previous_secret_connections");
    eventually("one connection in each direction", || (connections() == 2).then_some(()));
    assert_eq!(brokers[1].counter("queen_mesh_previous_secret_connections"), 0, "it has only one secret");
}

//! queen-engine announces changes to its ephemeral queues. A broker applies them to its own queues of the same names.

use queen_ids::TenantId;
use queen_wire::mesh::{Administration, Message, QueueName};
use serde_json::json;

use super::{
    cluster::{MeshNode, database, free_port, start},
    eventually,
    peer::Peer,
    wait_for_stats,
};
use crate::common::Broker;

fn administer(peer: &mut Peer, what: Administration, queue: &str, tenant: Option<TenantId>) {
    peer.send(&Message::EphemeralAdmin(what, QueueName { queue: queue.to_owned(), tenant }));
}

#[test]
fn a_reset_or_a_deletion_from_a_peer_is_applied_only_with_a_tenant() {
    let port = free_port();
    let broker = start(&MeshNode { id: "told", port, peers: &[free_port()] }, &[]);
    let mut peer = Peer::connect_legacy(port, "older");
    let mut client = broker.connect();
    // Several names, so that both shards own queues.
    for number in 0..8 {
        let queue = format!("administered-{number}");
        client.configure(&queue, &json!({ "maxLength": 7 }));
        client.push_all(&queue, &[json!(1), json!(2)]);
        administer(&mut peer, Administration::Reset, &queue, None);
        administer(&mut peer, Administration::Delete, &queue, None);
    }
    wait_for_stats(&broker, "the frames", |stats| stats["messages_received"] == 16);
    let depth = |broker: &Broker, queue: &str| broker.row(queue).map(|row| row["depth"].clone());
    for number in 0..8 {
        let queue = format!("administered-{number}");
        assert_eq!(depth(&broker, &queue), Some(json!(2)), "resets and deletions without a tenant are ignored");
        administer(&mut peer, Administration::Reset, &queue, Some(TenantId::DEFAULT));
        eventually("a reset", || (depth(&broker, &queue) == Some(json!(0))).then_some(()));
        administer(&mut peer, Administration::Delete, &queue, Some(TenantId::DEFAULT));
        eventually("a removal", || broker.row(&queue).is_none().then_some(()));
    }
    // Invalid names, and queues that do not exist.
    for queue in ["", "_inbox.x", "nobody-has-it", &"x".repeat(5_000)] {
        administer(&mut peer, Administration::Reset, queue, Some(TenantId::DEFAULT));
        administer(&mut peer, Administration::ConfigSet, queue, Some(TenantId::DEFAULT));
    }
    // Two of the names are invalid.
    wait_for_stats(&broker, "the frames", |stats| stats["messages_received"] == 38);
    client.push("still-served", json!(1));
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_declaration_announced_by_a_peer_is_read_from_the_store() {
    let (database, port) = (database(), free_port());
    let store = [("DATABASE_URL", &*database)];
    let notified = start(&MeshNode { id: "told", port, peers: &[free_port()] }, &store);
    let other = Broker::start(&store);
    let mut peer = Peer::connect_legacy(port, "older");
    other.connect().configure("declared", &json!({ "maxLength": 7 }));
    assert!(notified.row("declared").is_none());
    administer(&mut peer, Administration::ConfigSet, "declared", Some(TenantId::DEFAULT));
    let row = eventually("the declaration", || notified.row("declared"));
    assert_eq!(row["options"]["maxLength"], 7);
}

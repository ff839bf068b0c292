//! Operations on a whole ephemeral queue apply to every node: declaring, resetting, deleting and listing it.

use queen_testing::short_or_long;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    cluster::{Cluster, PRESENCE, ROOMS, database, three_nodes},
    eventually,
    forwarding::owned_partitions,
    members,
};
use crate::common::{Broker, payloads, unique};

/// The settings for a cluster on a shared database, and for one without.
fn stores() -> [(Option<String>, &'static str); 2] {
    [(Some(database()), "PostgreSQL"), (None, "no database")]
}

fn settings(url: &Option<String>) -> Vec<(&str, &str)> {
    url.iter().map(|url| ("DATABASE_URL", &**url)).collect()
}

/// The length limit of a queue at a node, if the queue is declared there.
fn declared_max_length(broker: &Broker, queue: &str) -> Option<u64> {
    broker
        .row(queue)
        .filter(|row| row["tier"] == "declared")
        .map(|row| row["options"]["maxLength"].as_u64().expect("it"))
}

fn delete(broker: &Broker, queue: &str) -> Value {
    broker.connect().request_with("DELETE", &format!("/api/v1/ephemeral/queue/{queue}"), &[], b"").json()
}

fn wait_for_three_members(cluster: &Cluster) {
    for broker in &cluster.brokers {
        eventually("all members", || (members(broker) == ["queen-1", "queen-2", "queen-3"]).then_some(()));
    }
    crate::mesh::cluster::wait_for_links(&cluster.brokers);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_confirmed_declaration_or_deletion_applies_on_every_node() {
    for (url, store) in stores() {
        let cluster = three_nodes(&settings(&url));
        // Several queues, so that every shard owns some, and a different node each time.
        for number in 0..short_or_long(3, 9_usize) {
            let queue = unique("declared");
            cluster.brokers[number % 3].connect().configure(&queue, &json!({ "maxLength": 7 }));
            for broker in &cluster.brokers {
                assert_eq!(declared_max_length(broker, &queue), Some(7), "{store}");
            }
            cluster.brokers[(number + 1) % 3].connect().configure(&queue, &json!({ "maxLength": 8 }));
            for broker in &cluster.brokers {
                assert_eq!(declared_max_length(broker, &queue), Some(8), "{store}: the latest declaration");
            }
            for room in ROOMS {
                cluster.brokers[0].connect().push_to(&queue, room, json!(room));
            }
            let implicit = unique("implicit");
            cluster.brokers[0].connect().push(&implicit, json!(1));
            let answer = delete(&cluster.brokers[number % 3], &implicit);
            assert_eq!(answer, json!({ "queue": implicit, "deleted": true, "declared": false }), "{store}");
            assert!(cluster.brokers.iter().all(|broker| broker.row(&implicit).is_none()), "{store}");
            let answer = delete(&cluster.brokers[(number + 2) % 3], &queue);
            assert_eq!(answer, json!({ "queue": queue, "deleted": true, "declared": true }), "{store}");
            for broker in &cluster.brokers {
                assert!(broker.row(&queue).is_none(), "{store}");
            }
        }
    }
}

/// An unused group can block the queue on every node that owns a partition.
#[test]
fn a_group_is_deleted_on_every_node_or_the_error_names_the_one_that_was_not_reached() {
    let mut cluster = three_nodes(&[("QUEEN_EPHEMERAL_MEMBER_TTL_MS", "60000")]);
    let queue = PRESENCE;
    let mut client = cluster.brokers[0].connect();
    client.configure(queue, &json!({ "maxLength": 100 }));
    for room in ROOMS {
        client.push_to(queue, room, json!(room));
        for group in ["debug", "main"] {
            assert_eq!(client.pop(&format!("queue={queue}&partition={room}&group={group}")).len(), 1);
        }
    }
    let has_group = |broker: &Broker, group: &str| {
        let depth = broker.connect().depth(queue);
        depth["groups"].as_array().expect("groups").iter().any(|row| row["group"] == group)
    };
    assert!(cluster.brokers.iter().all(|broker| has_group(broker, "debug")));
    let target = |group: &str| format!("/api/v1/ephemeral/queues/{queue}/groups/{group}");
    let dropped = cluster.brokers[1].connect().request("DELETE", &target("debug"), b"");
    assert_eq!((dropped.status, &dropped.json()["deleted"]), (200, &json!(true)), "{}", dropped.text());
    for broker in &cluster.brokers {
        assert!(!has_group(broker, "debug") && has_group(broker, "main"));
    }
    let _port = cluster.kill_last_unnoticed();
    let partly = client.request("DELETE", &target("main"), b"");
    assert_eq!(partly.failure(), (503, "ephemeral_forward_failed".to_owned()));
    assert!(partly.text().contains("but not at queen-3"), "{}", partly.text());
    assert!(!has_group(&cluster.brokers[0], "main") && !has_group(&cluster.brokers[1], "main"));
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_node_that_was_down_learns_of_declarations_and_deletions() {
    for (url, store) in stores() {
        let mut cluster = three_nodes(&settings(&url));
        let [stays, changes, goes, comes] = ["stays", "changes", "goes", "comes"].map(unique);
        for queue in [&stays, &changes, &goes] {
            cluster.brokers[2].connect().configure(queue, &json!({ "maxLength": 7 }));
        }
        assert!(cluster.brokers[2].sigterm().success());
        eventually("the removal of queen-3", || (members(&cluster.brokers[0]) == ["queen-1", "queen-2"]).then_some(()));
        let mut client = cluster.brokers[0].connect();
        client.configure(&changes, &json!({ "maxLength": 8 }));
        client.configure(&comes, &json!({ "maxLength": 9 }));
        assert_eq!(delete(&cluster.brokers[1], &goes)["declared"], true);
        // The nodes that know of the deletion restart first, before the node that does not know of it returns.
        for index in [0, 1] {
            assert!(cluster.brokers[index].sigterm().success());
            cluster.brokers[index].start_again();
        }
        cluster.brokers[2].start_again();
        let length_at_third = |queue: &str| declared_max_length(&cluster.brokers[2], queue);
        eventually("the new declaration", || (length_at_third(&comes) == Some(9)).then_some(()));
        eventually("the changed declaration", || (length_at_third(&changes) == Some(8)).then_some(()));
        eventually("the deletion at queen-3", || length_at_third(&goes).is_none().then_some(()));
        assert_eq!(length_at_third(&stays), Some(7), "{store}");
        wait_for_three_members(&cluster);
        let is_deleted_everywhere =
            || cluster.brokers.iter().all(|broker| declared_max_length(broker, &goes).is_none());
        eventually("the deletion at every node", || is_deleted_everywhere().then_some(()));
        for broker in &cluster.brokers {
            assert_eq!(declared_max_length(broker, &goes), None, "{store}: no node restores it");
            assert_eq!(declared_max_length(broker, &stays), Some(7), "{store}");
        }
    }
}

#[test]
fn a_declaration_names_unreachable_nodes_and_reaches_them_when_they_return() {
    let mut cluster = three_nodes(&[("QUEEN_EPHEMERAL_MEMBER_TTL_MS", "60000")]);
    let queue = unique("half-told");
    let port = cluster.kill_last_unnoticed();
    let mut client = cluster.brokers[0].connect();
    // The killed node stays a member until its TTL ends, but it cannot be reached.
    let body = json!({ "queue": queue, "options": { "maxLength": 7 } });
    let answer = client.post("/api/v1/ephemeral/configure", body.to_string());
    assert_eq!(answer.status, 201, "{}", answer.text());
    let failed = &answer.json()["failed"];
    assert_eq!((&failed[0]["node"], &failed[0]["code"]), (&json!("queen-3"), &json!("ephemeral_forward_failed")));
    assert_eq!(declared_max_length(&cluster.brokers[1], &queue), Some(7));
    // A reset is not repeated later. It fails, and the error names the nodes that were not reached.
    let answer = client.post("/api/v1/ephemeral/reset", json!({ "queue": queue }).to_string());
    assert_eq!(answer.failure(), (503, "ephemeral_forward_failed".to_owned()));
    assert!(answer.text().contains("queen-3"), "{}", answer.text());
    drop(port);
    cluster.brokers[2].start_again();
    eventually("the declaration", || declared_max_length(&cluster.brokers[2], &queue));
}

#[test]
fn a_reset_drops_the_messages_of_every_node_and_counts_them() {
    let cluster = three_nodes(&[]);
    for number in 0..6_usize {
        let queue = unique("reset");
        for room in ROOMS {
            cluster.brokers[0].connect().push_to(&queue, room, json!(room));
        }
        let answer = cluster.brokers[number % 3]
            .connect()
            .post("/api/v1/ephemeral/reset", json!({ "queue": queue }).to_string());
        assert_eq!(answer.json(), json!({ "queue": queue, "dropped": ROOMS.len() }));
        for broker in &cluster.brokers {
            assert_eq!(owned_partitions(broker, &queue), [""; 0]);
        }
    }
}

#[test]
fn a_listing_covers_one_node_and_a_cluster_listing_covers_all_nodes() {
    let cluster = three_nodes(&[]);
    let queue = unique("listed");
    for room in ROOMS {
        cluster.brokers[0].connect().push_to(&queue, room, json!(room));
    }
    let popped = cluster.brokers[0].connect().pop(&format!("queue={queue}&partition=room-1&group=g"));
    assert_eq!(payloads(&popped), [json!("room-1")]);
    let (mut own, mut groups) = (0, 0);
    for (index, broker) in cluster.brokers.iter().enumerate() {
        let node = format!("queen-{}", index + 1);
        let listing = broker.connect().get("/api/v1/ephemeral/queues").json();
        assert_eq!(listing["node"], *node);
        if let Some(row) = broker.row(&queue) {
            let depth = broker.connect().depth(&queue);
            assert_eq!((&depth["node"], &depth["pending"]), (&json!(node), &row["depth"]));
            own += depth["pending"].as_u64().expect("a count");
            groups += depth["groups"][0]["pending"].as_u64().unwrap_or_default();
        }
    }
    assert_eq!(own, ROOMS.len() as u64, "each message is on one node");
    let mut sums = Vec::new();
    for broker in &cluster.brokers {
        let mut depth = broker.connect().get(&format!("/api/v1/ephemeral/queues/{queue}/depth?cluster=true")).json();
        assert_eq!(depth["pending"], ROOMS.len(), "{depth}");
        let partitions: Vec<_> =
            depth["partitions"].as_array().expect("partitions").iter().map(|row| &row["partition"]).collect();
        assert_eq!(partitions, ROOMS);
        assert_eq!(depth["groups"], json!([{ "group": "g", "pending": groups, "skipped": 0 }]));
        assert_eq!(depth["failed"], json!([]));
        let mut nodes: Vec<_> = depth["nodes"]
            .as_array_mut()
            .expect("nodes")
            .iter()
            .map(|node| node.as_str().expect("a name").to_owned())
            .collect();
        nodes.sort();
        assert_eq!(nodes, ["queen-1", "queen-2", "queen-3"]);
        let listing = broker.connect().get("/api/v1/ephemeral/queues?cluster=true").json();
        let rows = listing["queues"].as_array().expect("queues");
        let row = rows.iter().find(|row| row["queue"] == *queue).expect("its row");
        assert_eq!((&row["depth"], &row["partitions"]), (&json!(ROOMS.len()), &json!(ROOMS.len())));
        sums.push((listing["queues"].clone(), listing["count"].clone(), listing["cellBytes"].clone()));
    }
    assert!(sums.iter().all(|sum| *sum == sums[0]), "the same from every node: {sums:?}");
    for broker in &cluster.brokers {
        let missing = broker.connect().get("/api/v1/ephemeral/queues/nobody-has-it/depth?cluster=true");
        assert_eq!(missing.failure(), (404, "ephemeral_queue_not_found".to_owned()));
    }
}

#[test]
fn the_cluster_listing_is_paginated() {
    let cluster = three_nodes(&[]);
    let prefix = unique("paged");
    let names: Vec<_> = (0..10).map(|number| format!("{prefix}-{number}")).collect();
    for name in &names {
        cluster.brokers[0].connect().push(name, json!(1));
    }
    let (mut found, mut after, mut client) = (Vec::new(), String::new(), cluster.brokers[2].connect());
    loop {
        let page = client.get(&format!("/api/v1/ephemeral/queues?cluster=true&limit=3&after={after}")).json();
        let queues: Vec<_> = page["queues"]
            .as_array()
            .expect("queues")
            .iter()
            .map(|row| row["queue"].as_str().expect("a name").to_owned())
            .collect();
        after = queues.last().expect("never an empty page before the end").clone();
        found.extend(queues);
        if page["more"] == false {
            break;
        }
    }
    found.retain(|name| name.starts_with(&prefix));
    assert_eq!(found, names);
    for (query, what) in [("cluster=perhaps", "true or false"), ("cluster=true&limit=1001", "1000")] {
        let refused = client.get(&format!("/api/v1/ephemeral/queues?{query}"));
        assert_eq!(refused.failure(), (400, "ephemeral_bad_request".to_owned()));
        assert!(refused.text().contains(what), "{}", refused.text());
    }
}

#[test]
fn a_cluster_listing_names_the_nodes_that_did_not_answer() {
    let mut cluster = three_nodes(&[("QUEEN_EPHEMERAL_MEMBER_TTL_MS", "60000")]);
    let queue = unique("partly");
    for room in ROOMS {
        cluster.brokers[0].connect().push_to(&queue, room, json!(room));
    }
    let gone = owned_partitions(&cluster.brokers[2], &queue).len();
    let _port = cluster.kill_last_unnoticed();
    for broker in &cluster.brokers[..2] {
        let depth = broker.connect().get(&format!("/api/v1/ephemeral/queues/{queue}/depth?cluster=true")).json();
        assert_eq!(depth["pending"], ROOMS.len() - gone, "{depth}");
        assert_eq!(depth["failed"][0]["node"], "queen-3");
        let listing = broker.connect().get("/api/v1/ephemeral/queues?cluster=true").json();
        assert_eq!(listing["failed"][0]["code"], "ephemeral_forward_failed", "{listing}");
        // The queue may exist on the node that did not answer.
        let unknown = broker.connect().get("/api/v1/ephemeral/queues/nobody-has-it/depth?cluster=true");
        assert_eq!(unknown.failure(), (503, "ephemeral_forward_failed".to_owned()));
    }
}

#[test]
fn a_queue_is_not_declared_as_sharded_unless_every_member_says_that_it_knows_how() {
    let cluster = three_nodes(&[]);
    let declare = || {
        cluster.brokers[0].connect().post("/api/v1/ephemeral/configure", r#"{"queue":"q","options":{"sharded":true}}"#)
    };
    cluster.brokers[2].signal(Signal::STOP);
    let refused = declare();
    assert!(
        refused.status == 503 && refused.text().contains("sharded-queues. Asking has failed at queen-3"),
        "{}",
        refused.text()
    );
    assert_eq!(cluster.brokers[0].row("q"), None);
    cluster.brokers[2].signal(Signal::CONT);
    eventually("the declaration", || (declare().status == 201).then_some(()));
}

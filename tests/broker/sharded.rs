//! Ephemeral queues whose partitions are spread over all shards.

use std::{collections::BTreeSet, thread, time::Duration};

use serde_json::{Value, json};

use crate::{
    common::{Broker, Connection, Response, eventually, payloads, request},
    shards::{series, with_shards},
};

const PARTITIONS: u64 = 32;

fn start(mut options: Value) -> (Broker, Connection) {
    let broker = with_shards("4", &[]);
    let mut client = broker.connect();
    options["sharded"] = true.into();
    client.configure("q", &options);
    (broker, client)
}

/// Pushes one message to each partition, with its number.
fn fill(client: &mut Connection) {
    (0..PARTITIONS).for_each(|number| client.push_to("q", &format!("p{number}"), json!(number)));
}

fn declare(client: &mut Connection, member: &str, options: &Value) -> Response {
    client.post("/api/v1/ephemeral/configure", json!({ "queue": "q", member: options }).to_string())
}

fn shards_with_messages(broker: &Broker) -> usize {
    let status = broker.connect().get("/status").json();
    status["shards"].as_array().unwrap().iter().filter(|shard| shard["messages"].as_u64() > Some(0)).count()
}

#[test]
fn its_partitions_lie_on_all_shards_and_it_still_looks_like_one_queue() {
    let (broker, mut client) = start(json!({ "sla": "99% within 1h" }));
    for group in ["a", "b"] {
        assert!(client.pop(&format!("queue=q&group={group}")).is_empty());
    }
    fill(&mut client);
    assert_eq!(shards_with_messages(&broker), 4);
    let popped = Vec::from_iter((0..PARTITIONS).flat_map(|_| client.pop("queue=q&group=a")));
    assert_eq!((popped.len() as u64, &popped[0].payload), (PARTITIONS, &json!(0)), "the oldest goes first");
    let ids = Vec::from_iter(popped.iter().map(|message| &*message.id).chain(["no id"]));
    assert_eq!(client.ack("q", Some("a"), &ids, "completed"), [vec!["acked"; popped.len()], vec!["unknown"]].concat());
    assert_eq!(payloads(&client.pop("queue=q&group=b&partition=p7&autoAck=true")), [7]);

    let (depth, left) = (client.depth("q"), PARTITIONS - 1);
    assert_eq!((&depth["pending"], depth["partitions"].as_array().unwrap().len() as u64), (&json!(left), left));
    assert_eq!(
        depth["groups"],
        json!([{"group": "a", "pending": 0, "skipped": 0}, {"group": "b", "pending": left, "skipped": 0}])
    );
    let [row] = &broker.listing()[..] else { panic!("one row") };
    assert_eq!((&row["depth"], &row["groups"], &row["options"]["sharded"]), (&json!(left), &json!(2), &json!(true)));
    for (family, value) in
        [("pushed_messages_total", PARTITIONS), ("messages", left), ("sla_messages_total", PARTITIONS + 1)]
    {
        let name = format!(r#"queen_queue_{family}{{kind="ephemeral",queue="q"}}"#);
        assert_eq!(series(&broker, &name), [format!("{name} {value}")]);
    }

    let dropped = client.request_with("DELETE", "/api/v1/ephemeral/queues/q/groups/b", &[], b"").json();
    assert_eq!(dropped["dropped"], left);
    fill(&mut client);
    assert_eq!(client.post("/api/v1/ephemeral/reset", r#"{"queue":"q"}"#).json()["dropped"], PARTITIONS);
    fill(&mut client);
    assert_eq!(client.request_with("DELETE", "/api/v1/ephemeral/queue/q", &[], b"").json()["deleted"], true);
    assert!(broker.listing().is_empty() && shards_with_messages(&broker) == 0);
}

#[test]
fn its_bounds_hold_for_all_shards_together_and_one_partition_may_use_them_up() {
    let (_broker, mut client) = start(json!({ "maxLength": PARTITIONS }));
    fill(&mut client);
    assert_eq!(client.try_push("q", &[json!(0)]).failure(), (429, "queue_full".to_owned()));
    while !client.pop("queue=q&batch=100&autoAck=true").is_empty() {}
    client.push_all("q", &vec![json!(0); PARTITIONS as usize]);
}

#[test]
fn waiting_pops_get_every_message_once_whichever_shard_has_it() {
    const EACH: u64 = 40;
    let (broker, _) = start(json!({}));
    let received = std::thread::scope(|scope| {
        let consume = |_| {
            let mut client = broker.connect();
            let mut pop =
                move |_| payloads(&client.pop("queue=q&wait=true&timeout=300000&autoAck=true"))[0].as_u64().unwrap();
            scope.spawn(move || Vec::from_iter((0..EACH).map(&mut pop)))
        };
        let consumers = Vec::from_iter((0..12).map(consume));
        let mut producer = broker.connect();
        (0..12 * EACH).for_each(|number| producer.push_to("q", &format!("p{}", number % PARTITIONS), json!(number)));
        BTreeSet::from_iter(consumers.into_iter().flat_map(|consumer| consumer.join().unwrap()))
    });
    assert_eq!(received, BTreeSet::from_iter(0..12 * EACH));
    eventually("the end of all looks", || (broker.parked() == 0).then_some(()));
}

#[test]
fn a_wait_ends_at_its_timeout_with_its_client_its_group_its_queue_and_the_broker() {
    let (mut broker, mut client) = start(json!({}));
    assert!(client.pop("queue=q&wait=true&timeout=20").is_empty());
    let park = |broker: &Broker| {
        eventually("no look", || (broker.parked() == 0).then_some(()));
        let mut waiting = broker.connect();
        waiting.send_pop("queue=q&group=g&wait=true&timeout=300000");
        eventually("a look at each shard", || (broker.parked() == 4).then_some(()));
        waiting
    };
    drop(park(&broker));
    for path in ["queues/q/groups/g", "queue/q"] {
        let mut waiting = park(&broker);
        assert_eq!(client.request_with("DELETE", &format!("/api/v1/ephemeral/{path}"), &[], b"").status, 200);
        assert!(waiting.popped().is_empty());
    }
    client.configure("q", &json!({ "sharded": true }));
    let mut waiting = park(&broker);
    assert!(broker.sigterm().success() && waiting.popped().is_empty());
}

#[test]
fn a_window_gathers_the_messages_of_one_shard() {
    let (broker, mut client) = start(json!({ "windowBuffer": { "ms": 300_000, "count": 3 } }));
    let mut waiting = broker.connect();
    waiting.send_pop("queue=q&batch=10&wait=true&timeout=300000");
    (0..3).for_each(|number| client.push_to("q", "p", json!(number)));
    assert_eq!(payloads(&waiting.popped()), [0, 1, 2]);

    // Open windows hold up no full one, and a timeout ends them.
    waiting.send_pop("queue=q&batch=3&wait=true&timeout=300000");
    let others = Vec::from_iter((0..PARTITIONS).map(|number| format!("p{number}")));
    let mut others = others.iter();
    while shards_with_messages(&broker) < 2 {
        client.push_to("q", others.next().unwrap(), json!("early"));
    }
    client.push_all("q", &[json!(3), json!(4), json!(5)]);
    assert_eq!(waiting.popped().len(), 3);
    assert!(!client.pop("queue=q&wait=true&batch=10&timeout=20").is_empty());
}

#[test]
fn messages_that_arrive_while_it_is_declared_move_to_their_shards_in_order() {
    let broker = with_shards("4", &[]);
    let (mut operator, mut producer) = (broker.connect(), broker.connect());
    // Which request comes first depends on the shards of the connections. So the declaration gets the head start that it needs.
    let (mut declared, mut head_start_us) = (0, 0);
    while declared < 20 {
        let declaration = br#"{"queue":"q","options":{"sharded":true}}"#;
        operator.send(request("POST", "/api/v1/ephemeral/configure", &[], declaration));
        thread::sleep(Duration::from_micros(head_start_us));
        for number in 0..2 * PARTITIONS {
            let push = json!({ "queue": "q", "partition": format!("p{}", number % PARTITIONS), "messages": [{ "payload": number }] });
            while producer.post("/api/v1/ephemeral/push", push.to_string()).status == 503 {}
        }
        let response = operator.response();
        if response.status == 201 {
            (declared, head_start_us) = (declared + 1, head_start_us / 2);
            assert_eq!(shards_with_messages(&broker), 4);
            for number in 0..PARTITIONS {
                let popped = producer.pop(&format!("queue=q&partition=p{number}&batch=9&autoAck=true"));
                assert_eq!(payloads(&popped), [number, number + PARTITIONS]);
            }
        } else {
            assert!(response.text().contains("holds messages"), "{}", response.text());
            head_start_us = 2 * head_start_us + 10;
        }
        assert_eq!(operator.request_with("DELETE", "/api/v1/ephemeral/queue/q", &[], b"").status, 200);
    }
}

#[test]
fn the_option_is_fixed_with_the_first_declaration_and_survives_a_restart() {
    let mut broker = with_shards("4", &[]);
    let (mut client, sharded) = (broker.connect(), json!({ "sharded": true }));
    let assert_refused =
        |response: Response, why| assert!(response.status == 400 && response.text().contains(why), "{why}");
    client.push("q", json!(1));
    assert_refused(declare(&mut client, "options", &sharded), "holds messages");
    assert_eq!(client.pop("queue=q&group=early&autoAck=true").len(), 1);
    assert_eq!(declare(&mut client, "options", &sharded).status, 201);
    assert_refused(declare(&mut client, "options", &json!({})), "is sharded");
    assert_refused(declare(&mut client, "changes", &json!({ "sharded": null })), "is sharded");
    assert_eq!(declare(&mut client, "changes", &json!({ "maxLength": PARTITIONS })).status, 201);
    fill(&mut client);
    while !client.pop("queue=q&group=late&batch=100&autoAck=true").is_empty() {}
    assert_eq!(client.depth("q")["pending"], PARTITIONS, "the early group exists on all shards");

    broker.sigterm();
    broker.start_again();
    let mut client = broker.connect();
    fill(&mut client);
    assert_eq!((shards_with_messages(&broker), client.try_push("q", &[json!(0)]).status), (4, 429));
    client.request_with("DELETE", "/api/v1/ephemeral/queue/q", &[], b"");
    client.configure("q", &json!({}));
    assert_refused(declare(&mut client, "changes", &sharded), "is declared without");
}

#[test]
fn options_that_an_older_broker_could_not_read_need_their_features_even_as_null() {
    let broker = with_shards("2", &[("QUEEN_STORE_FEATURES", "none")]);
    for (options, feature) in
        [(json!({ "sharded": null }), "sharded-queues"), (json!({ "sla": null }), "ephemeral-sla")]
    {
        let refused = declare(&mut broker.connect(), "options", &options);
        assert!(refused.status == 400 && refused.text().contains(feature), "{}", refused.text());
    }
}

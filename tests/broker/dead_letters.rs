//! Dead letters over HTTP: read, put back, deleted. And messages: listed and inspected.

use std::{collections::BTreeMap, fs, thread, time::Duration};

use crate::common::{Broker, Connection, eventually, request};
use crate::failed_sync;
use queen_testing::short_or_long;
use rustix::process::Signal;
use serde_json::{Value, json};

/// Sends a request and asserts its status. Returns the body.
fn call(client: &mut Connection, method: &str, target: &str, body: &Value, status: u16) -> Value {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let response = client.request(method, target, body.as_bytes());
    assert_eq!(response.status, status, "{method} {target}: {}", response.text());
    response.json()
}

fn get(client: &mut Connection, target: &str) -> Value {
    call(client, "GET", target, &Value::Null, 200)
}

fn post(client: &mut Connection, target: &str, body: &Value) -> Value {
    call(client, "POST", target, body, 200)
}

fn list(array: &Value) -> &[Value] {
    array.as_array().unwrap_or_else(|| panic!("an array, not {array}"))
}

/// Pushes these payloads, each to the partition before it.
fn push(client: &mut Connection, queue: &str, messages: &[(&str, Value)]) {
    let items: Vec<_> = messages
        .iter()
        .map(|(partition, payload)| json!({ "queue": queue, "partition": partition, "payload": payload }))
        .collect();
    call(client, "POST", "/api/v1/push", &json!({ "items": items }), 201);
}

/// Pops everything that a group can get from any partition.
fn pop(client: &mut Connection, queue: &str, group: Option<&str>, more: &str) -> Vec<Value> {
    let group = group.map_or(String::new(), |group| format!("&consumerGroup={group}&subscriptionMode=all"));
    let target = format!("/api/v1/pop/queue/{queue}?batch=20000&partitions=0&leaseSeconds=600{group}{more}");
    let response = client.get(&target);
    if response.status == 204 {
        return Vec::new();
    }
    assert_eq!(response.status, 200, "{}", response.text());
    list(&response.json()["messages"]).to_vec()
}

/// Dead-letters messages. Only the first of a partition is, and the others come back.
fn bury(client: &mut Connection, group: Option<&str>, messages: &[Value]) -> usize {
    let ack = |message: &Value| {
        json!({
            "transactionId": message["transactionId"], "partitionId": message["partitionId"],
            "leaseId": message["leaseId"], "status": "dlq", "error": "broken",
        })
    };
    let acks: Vec<_> = messages.iter().map(ack).collect();
    let mut body = json!({ "acknowledgments": acks });
    if let Some(group) = group {
        body["consumerGroup"] = json!(group);
    }
    let results = post(client, "/api/v1/ack/batch", &body);
    list(&results).iter().filter(|result| result["dlq"] == true).count()
}

/// Dead-letters every message that a group can get.
fn bury_all(client: &mut Connection, queue: &str, group: Option<&str>) {
    loop {
        let messages = pop(client, queue, group, "");
        if messages.is_empty() {
            return;
        }
        assert!(bury(client, group, &messages) > 0);
    }
}

fn letters(client: &mut Connection, query: &str) -> Vec<Value> {
    list(&get(client, &format!("/api/v1/dlq?{query}"))["messages"]).to_vec()
}

fn payloads(messages: &[Value]) -> Vec<&Value> {
    messages.iter().map(|message| &message["data"]).collect()
}

/// The target of the routes about one message.
fn address(message: &Value) -> String {
    let part = |name: &str| message[name].as_str().expect("text").replace('/', "%2F").replace(' ', "%20");
    format!("/api/v1/messages/{}/{}", part("partitionId"), part("transactionId"))
}

#[test]
fn a_dead_letter_is_read_with_its_reason_and_its_payload_byte_for_byte() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let payload = r#"{ "b":1.50, "a":"\u00e4" }"#;
    let body = format!(r#"{{"items":[{{"queue":"q","payload":{payload},"transactionId":"a/b c"}}]}}"#);
    assert_eq!(client.post("/api/v1/push", body).status, 201);
    let message = pop(&mut client, "q", Some("g"), "").remove(0);
    bury(&mut client, Some("g"), std::slice::from_ref(&message));

    let response = client.get("/api/v1/dlq?queue=q&consumerGroup=g&limit=5");
    assert!(response.text().contains(&format!(r#""data":{payload}"#)), "{}", response.text());
    let page = response.json();
    let letter = &page["messages"][0];
    assert_eq!((&page["total"], &page["pagination"]), (&json!(1), &json!({ "limit": 5, "offset": 0, "next": null })));
    for (name, expected) in [
        ("transactionId", "a/b c"),
        ("queue", "q"),
        ("partition", "Default"),
        ("consumerGroup", "g"),
        ("errorMessage", "broken"),
    ] {
        assert_eq!(letter[name], expected, "{letter}");
    }
    assert_eq!((&letter["partitionId"], &letter["retryCount"]), (&message["partitionId"], &json!(0)));
    assert_eq!(letters(&mut client, "queue=q&consumerGroup=other"), [Value::Null; 0]);

    let response = client.get(&address(letter));
    assert!(response.text().contains(&format!(r#""data":{payload},"payload":{payload}"#)), "{}", response.text());
    let detail = response.json();
    assert_eq!((&detail["status"], &detail["errorMessage"]), (&json!("dead_letter"), &json!("broken")), "{detail}");
}

#[test]
fn a_retry_puts_one_letter_back_for_all_groups() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[("p", json!(1)), ("p", json!(2))]);
    let live = pop(&mut client, "q", Some("g"), "");
    pop(&mut client, "q", Some("other"), "&autoAck=true");
    for (method, target) in [("DELETE", address(&live[0])), ("POST", format!("{}/retry", address(&live[0])))] {
        let refused = call(&mut client, method, &target, &Value::Null, 404);
        assert_eq!((&refused["success"], &refused["code"]), (&json!(false), &json!("message_not_found")));
    }
    bury(&mut client, Some("g"), &live[..1]);
    let retried = post(&mut client, &format!("{}/retry", address(&live[0])), &Value::Null);
    assert_eq!((&retried["queue"], &retried["partition"]), (&json!("q"), &json!("p")));
    let replayed = &retried["replayedAs"];
    assert_eq!((&replayed["status"], &replayed["offset"]), (&json!("queued"), &json!(2)), "{retried}");
    assert_eq!(payloads(&pop(&mut client, "q", Some("g"), "")), [&json!(2), &json!(1)]);
    let again = pop(&mut client, "q", Some("other"), "");
    assert_eq!((payloads(&again), &again[0]["id"]), (vec![&json!(1)], &replayed["message_id"]));
    assert_eq!(letters(&mut client, ""), [Value::Null; 0]);

    bury(&mut client, Some("other"), &again);
    let deleted = call(&mut client, "DELETE", &address(&again[0]), &Value::Null, 200);
    assert_eq!((&deleted["success"], &deleted["transactionId"]), (&json!(true), &again[0]["transactionId"]));
    call(&mut client, "DELETE", &address(&again[0]), &Value::Null, 404);
    assert_eq!(letters(&mut client, ""), [Value::Null; 0]);
}

#[test]
fn a_redrive_puts_back_what_matches_in_the_order_of_the_messages() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let messages: Vec<_> = (0..6).map(|n| (if n % 2 == 0 { "even" } else { "odd" }, json!(n))).collect();
    push(&mut client, "q", &messages);
    bury_all(&mut client, "q", None);
    let listed = letters(&mut client, "queue=q");
    assert_eq!(listed.len(), 6);
    let redrive = |client: &mut Connection, body: Value| post(client, "/api/v1/dlq/redrive", &body);

    let one = json!({ "queue": "q", "ids": [listed[0]["id"]], "toQueue": "one" });
    assert_eq!(redrive(&mut client, one.clone()), json!({ "queue": "q", "redriven": 1, "remaining": 0 }));
    assert_eq!(redrive(&mut client, one), json!({ "queue": "q", "redriven": 0, "remaining": 0 }));
    assert_eq!(payloads(&pop(&mut client, "one", None, "")), [&listed[0]["data"]]);

    let some = json!({ "queue": "q", "partition": "even", "limit": 2, "toQueue": "some" });
    let left = if listed[0]["partition"] == "even" { 0 } else { 1 };
    assert_eq!(redrive(&mut client, some), json!({ "queue": "q", "redriven": 2, "remaining": left }));
    let moved = pop(&mut client, "some", None, "");
    let expected: Vec<_> =
        [0, 2, 4].into_iter().map(|n| json!(n)).filter(|n| *n != listed[0]["data"]).take(2).collect();
    assert_eq!(payloads(&moved), expected.iter().collect::<Vec<_>>());
    assert!(moved.iter().all(|message| message["partition"] == "even"));

    let rest = letters(&mut client, "queue=q").len();
    assert_eq!(
        redrive(&mut client, json!({ "queue": "q" })),
        json!({ "queue": "q", "redriven": rest, "remaining": 0 })
    );
    assert_eq!(pop(&mut client, "q", None, "").len(), rest);
}

/// All groups get a message that is put back. If one was put back for each, every group would get it twice.
#[test]
fn a_message_that_two_groups_gave_up_is_put_back_once() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    // Two letters of the large one do not fit into one page.
    let messages = [json!(1), json!(2), json!("x".repeat(700_000)), json!(4)];
    push(&mut client, "q", &messages.clone().map(|payload| ("p", payload)));
    for group in ["a", "b"] {
        bury_all(&mut client, "q", Some(group));
    }
    assert_eq!(letters(&mut client, "").len(), 8);
    let one = post(&mut client, "/api/v1/dlq/redrive", &json!({ "queue": "q", "limit": 1 }));
    assert_eq!(one, json!({ "queue": "q", "redriven": 2, "remaining": 6 }), "both letters of a message");
    assert_eq!(post(&mut client, "/api/v1/dlq/redrive", &json!({ "queue": "q" }))["redriven"], 6);
    for group in ["a", "b"] {
        assert!(payloads(&pop(&mut client, "q", Some(group), "")).into_iter().eq(&messages), "{group}");
    }
}

#[test]
fn letters_are_deleted_by_filter_and_a_misspelled_one_is_refused() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[("a", json!(1)), ("b", json!(2)), ("b", json!(3))]);
    bury_all(&mut client, "q", Some("g"));
    for target in ["", "?consumerGroup=g", "?queue=q&partion=a", "?queue=q&ids=1"] {
        let refused = call(&mut client, "DELETE", &format!("/api/v1/dlq{target}"), &Value::Null, 400);
        assert_eq!(refused["code"], "bad_request", "{refused}");
    }
    for body in [json!({}), json!({ "queue": "q", "consumergroup": "g" })] {
        assert_eq!(call(&mut client, "POST", "/api/v1/dlq/redrive", &body, 400)["code"], "bad_request");
    }
    assert_eq!(letters(&mut client, "").len(), 3, "nothing was changed");
    let delete =
        |client: &mut Connection, query| call(client, "DELETE", &format!("/api/v1/dlq?{query}"), &Value::Null, 200);
    assert_eq!(delete(&mut client, "queue=q&partition=a"), json!({ "queue": "q", "deleted": 1, "remaining": 0 }));
    assert_eq!(delete(&mut client, "queue=q&limit=1"), json!({ "queue": "q", "deleted": 1, "remaining": 1 }));
    assert_eq!(payloads(&letters(&mut client, "queue=q")), [&json!(3)]);
}

#[test]
fn the_letters_and_messages_of_another_tenant_look_absent() {
    let broker = Broker::start(&[("QUEEN_TENANCY_HEADER", "true")]);
    let mut client = broker.connect();
    push(&mut client, "q", &[("p", json!(1))]);
    let message = pop(&mut client, "q", None, "").remove(0);
    bury(&mut client, None, std::slice::from_ref(&message));
    let mut other = |method: &str, target: &str, body: &str| {
        let tenant = ("x-queen-tenant", "6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab");
        client.send(request(method, target, &[tenant], body.as_bytes()));
        let response = client.response();
        (response.status, response.json())
    };
    for target in ["/api/v1/dlq", "/api/v1/dlq?queue=q", "/api/v1/messages", "/api/v1/messages?queue=q"] {
        assert_eq!(other("GET", target, "").1["messages"], json!([]), "{target}");
    }
    assert_eq!(other("GET", &address(&message), "").0, 404);
    assert_eq!(other("DELETE", &address(&message), "").0, 404);
    assert_eq!(other("POST", &format!("{}/retry", address(&message)), "").0, 404);
    assert_eq!(other("POST", "/api/v1/dlq/redrive", r#"{"queue":"q"}"#).1["redriven"], 0);
    assert_eq!(other("DELETE", "/api/v1/dlq?queue=q", "").1["deleted"], 0);
    assert_eq!(letters(&mut client, "").len(), 1);
}

#[test]
fn messages_are_listed_with_what_became_of_them() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "ns.task.q", &[("a", json!(1)), ("b", json!(2)), ("b", json!(3))]);
    let leased = get(&mut client, "/api/v1/pop/queue/ns.task.q/partition/b?batch=1&leaseSeconds=600");
    let page = get(&mut client, "/api/v1/messages?ns=ns&task=task&queue=ns.task.q");
    assert_eq!((&page["total"], &page["more"]), (&json!(3), &json!(false)));
    assert_eq!(page["mode"], json!({ "type": "queue", "hasQueueMode": true, "busGroupsCount": 0 }));
    let mut statuses: Vec<_> =
        list(&page["messages"]).iter().map(|row| (row["data"].as_u64(), row["status"].as_str())).collect();
    statuses.sort_unstable();
    let expected = [(1, "pending"), (2, "processing"), (3, "pending")];
    assert_eq!(statuses, expected.map(|(payload, status)| (Some(payload), Some(status))));
    let processing = get(&mut client, "/api/v1/messages?status=processing");
    assert_eq!(processing["messages"][0]["id"], leased["messages"][0]["id"]);
    assert_eq!(get(&mut client, "/api/v1/messages?status=lost")["messages"], json!([]));

    let detail = get(&mut client, &address(&leased["messages"][0]));
    let groups = json!([{ "name": "__QUEUE_MODE__", "group": "__QUEUE_MODE__", "consumed": false,
        "leaseExpiresAt": detail["leaseExpiresAt"] }]);
    assert_eq!((&detail["consumerGroups"], &detail["status"]), (&groups, &json!("processing")), "{detail}");
    for (target, part) in [
        ("/api/v1/messages?offset=10001", "/api/v1/fetch"),
        ("/api/v1/dlq?offset=10001", "`after`"),
        ("/api/v1/dlq?limit=-1", "`limit`"),
        ("/api/v1/messages?from=x", "`from`"),
        ("/api/v1/messages/x/y", "UUID"),
    ] {
        let error = call(&mut client, "GET", target, &Value::Null, 400);
        assert!(error["error"].as_str().is_some_and(|error| error.contains(part)), "{target}: {error}");
    }
}

/// How many partitions have letters, and how many each has. A redrive takes 500 in one transaction.
fn partitions_and_letters() -> (usize, usize) {
    short_or_long((170, 3), (1000, 10))
}

/// Makes the dead letters for a redrive, and returns their number.
fn make_letters(broker: &Broker) -> u64 {
    let (mut client, (partitions, letters)) = (broker.connect(), partitions_and_letters());
    let names: Vec<_> = (0..partitions).map(|n| format!("p{n}")).collect();
    let messages: Vec<_> =
        (0..letters).flat_map(|n| names.iter().map(move |name| (&**name, json!(format!("{name}-{n}"))))).collect();
    push(&mut client, "q", &messages);
    bury_all(&mut client, "q", None);
    assert_eq!(left(&mut client), messages.len() as u64);
    messages.len() as u64
}

/// The number of dead letters of the queue.
fn left(client: &mut Connection) -> u64 {
    let details = get(client, "/api/v1/resources/queues/q");
    details["totals"]["deadLetter"].as_u64().unwrap_or_else(|| panic!("deadLetter in {details}"))
}

const REDRIVE: &[u8] = br#"{"queue":"q"}"#;

#[test]
fn a_redrive_that_is_killed_and_repeated_loses_and_doubles_none() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut broker = failed_sync::start(dir.path());
    let all = make_letters(&broker);
    // The broker is killed when it has written the redrive's first transaction, unless another write comes before that.
    let after_kill = eventually("a kill in the redrive", || {
        let mut client = broker.connect();
        fs::write(dir.path().join("kills"), "").expect("a file");
        let _killed_already = client.try_send(request("POST", "/api/v1/dlq/redrive", &[], REDRIVE));
        broker.wait();
        fs::remove_file(dir.path().join("kills")).expect("it exists");
        broker.start_again();
        Some(left(&mut broker.connect())).filter(|left| *left < all)
    });
    assert!(after_kill > 0, "the kill came in the middle");
    // Further kills come at any moment.
    let (mut before, mut kills, mut delay) = (after_kill, short_or_long(0, 3), Duration::ZERO);
    while kills > 0 && before > 0 {
        let mut client = broker.connect();
        client.send(request("POST", "/api/v1/dlq/redrive", &[], REDRIVE));
        thread::sleep(delay);
        broker.kill9();
        broker.start_again();
        let now = left(&mut broker.connect());
        kills -= u32::from(now < before);
        (before, delay) = (now, delay + Duration::from_millis(5));
    }
    let mut client = broker.connect();
    let body: Value = serde_json::from_slice(REDRIVE).expect("JSON");
    while post(&mut client, "/api/v1/dlq/redrive", &body)["remaining"] != 0 {}
    assert_eq!(left(&mut client), 0);

    let mut by_partition: BTreeMap<String, Vec<String>> = BTreeMap::new();
    loop {
        let messages = pop(&mut client, "q", None, "&autoAck=true");
        for message in &messages {
            let text = |name: &str| message[name].as_str().expect("text").to_owned();
            by_partition.entry(text("partition")).or_default().push(text("data"));
        }
        if messages.is_empty() {
            break;
        }
    }
    let (partitions, letters) = partitions_and_letters();
    assert_eq!(by_partition.len(), partitions);
    for (name, payloads) in by_partition {
        let pushed: Vec<_> = (0..letters).map(|n| format!("{name}-{n}")).collect();
        assert_eq!(payloads, pushed, "each once, and in order");
    }
}

#[test]
fn a_redrive_ends_soon_after_its_client_is_gone() {
    let broker = Broker::start(&[]);
    make_letters(&broker);
    // To the broker, a client that closes its sending half is gone. The request and its end arrive together.
    let mut gone = broker.connect();
    broker.signal(Signal::STOP);
    gone.send(request("POST", "/api/v1/dlq/redrive", &[], REDRIVE));
    gone.finish_sending();
    broker.signal(Signal::CONT);
    let answer = gone.response().json();
    assert!(answer["remaining"].as_u64() > Some(0), "all were put back for nobody: {answer}");
    assert_eq!(answer["remaining"], left(&mut broker.connect()));
}

//! What operators see of consumer groups and can change about them, traces, and the status pages: the real binary on
//! SQLite, over plain sockets.

use std::time::Duration;

use crate::common::{Broker, Connection, Response, eventually, request};
use serde_json::{Value, json};

/// The first pop of a group, from the beginning, without acks.
const ALL: &str = "subscriptionMode=all&batch=10&autoAck=true";

fn push(client: &mut Connection, queue: &str, payloads: &[i64]) {
    let items: Vec<Value> = payloads.iter().map(|payload| json!({ "queue": queue, "payload": payload })).collect();
    let response = client.post("/api/v1/push", json!({ "items": items }).to_string());
    assert_eq!(response.status, 201, "{}", response.text());
}

/// The messages that a pop returns.
fn pop(client: &mut Connection, queue: &str, query: &str) -> Vec<Value> {
    messages(&client.get(&format!("/api/v1/pop/queue/{queue}?{query}")))
}

fn messages(response: &Response) -> Vec<Value> {
    match response.status {
        204 => Vec::new(),
        _ => response.json()["messages"].as_array().unwrap_or_else(|| panic!("{}", response.text())).clone(),
    }
}

fn data(messages: &[Value]) -> Vec<i64> {
    messages.iter().map(|message| message["data"].as_i64().expect("a number")).collect()
}

fn read(client: &mut Connection, target: &str) -> Value {
    ok(&client.get(target))
}

fn ok(response: &Response) -> Value {
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

/// Seeks group `g` in queue `q`, or in one of its partitions.
fn seek(client: &mut Connection, partition: &str, body: &Value) -> Response {
    client.post(&format!("/api/v1/consumer-groups/g/queues/q{partition}/seek"), body.to_string())
}

const DEFAULT: &str = "/partitions/Default";

#[test]
fn groups_are_listed_with_their_kind_and_lag() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[1, 2, 3]);
    push(&mut client, "other \"%", &[1]);
    assert_eq!(data(&pop(&mut client, "q", "consumerGroup=g&subscriptionMode=all&batch=2&autoAck=true")), [1, 2]);
    assert_eq!(data(&pop(&mut client, "q", "batch=10&autoAck=true")), [1, 2, 3]);
    assert_eq!(data(&pop(&mut client, "other%20%22%25", &format!("consumerGroup=g&{ALL}"))), [1]);

    let rows = read(&mut client, "/api/v1/consumer-groups");
    let row = |row: &Value| [&row["queueName"], &row["name"], &row["kind"], &row["totalLag"]].map(Clone::clone);
    let expected =
        json!([["other \"%", "g", "group", 0], ["q", "__QUEUE_MODE__", "queueMode", 0], ["q", "g", "group", 1],]);
    assert_eq!(json!(rows.as_array().expect("rows").iter().map(row).collect::<Vec<_>>()), expected);
    assert_eq!((&rows[2]["state"], &rows[2]["subscriptionMode"]), (&json!("Stable"), &json!("all")), "{rows}");

    let first = client.get("/api/v1/consumer-groups?limit=1");
    let next = first.header("link").and_then(|link| link.strip_prefix('<')?.split_once('>')).expect("a next page").0;
    assert_eq!(first.json(), json!([rows[0]]));
    assert_eq!(read(&mut client, &format!("/api/v1/consumer-groups{next}")), json!([rows[1], rows[2]]));

    let details = read(&mut client, "/api/v1/consumer-groups/g");
    let partition = &details["q"]["partitions"][0];
    assert_eq!((&partition["totalConsumed"], &partition["offsetLag"]), (&json!(2), &json!(1)), "{details}");
    assert_eq!(details["other \"%"]["partitions"][0]["offsetLag"], 0);
    assert_eq!(read(&mut client, "/api/v1/consumer-groups/none"), json!({}));
}

#[test]
fn a_group_is_lagging_while_its_oldest_message_is_too_old() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[1, 2]);
    pop(&mut client, "q", "consumerGroup=g&subscriptionMode=all&batch=1&autoAck=true");
    let row = eventually("a lagging group", || {
        read(&mut client, "/api/v1/consumer-groups/lagging?minLagSeconds=0").get(0).cloned()
    });
    assert_eq!((&row["consumer_group"], &row["offset_lag"]), (&json!("g"), &json!(1)), "{row}");
    assert!(row["time_lag_seconds"].as_u64() >= Some(1) && row["oldest_unconsumed_at"].is_string(), "{row}");
    assert_eq!(read(&mut client, "/api/v1/consumer-groups/lagging"), json!([]));
}

#[test]
fn a_seek_moves_a_group_to_a_time_an_offset_the_beginning_or_the_end() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[1]);
    push(&mut client, "q", &[2, 3]);
    let all = pop(&mut client, "q", &format!("consumerGroup=g&{ALL}"));
    assert_eq!(data(&all), [1, 2, 3]);
    for (partition, body, expected) in [
        ("", json!({ "timestamp": "1970-01-01T00:00:00Z" }), &[1, 2, 3][..]),
        ("", json!({ "timestamp": all[1]["createdAt"] }), &[2, 3]),
        ("", json!({ "timestamp": "2999-01-01" }), &[]),
        (DEFAULT, json!({ "offset": 2 }), &[3]),
        (DEFAULT, json!({ "offset": 0 }), &[1, 2, 3]),
    ] {
        let answer = ok(&seek(&mut client, partition, &body));
        assert_eq!((&answer["success"], &answer["seekToEnd"]), (&json!(true), &json!(false)), "{answer}");
        let time = body.get("timestamp").map(|time| &time.as_str().expect("text")[..10]);
        assert_eq!(answer["targetTimestamp"].as_str().map(|time| &time[..10]), time);
        assert_eq!(data(&pop(&mut client, "q", &format!("consumerGroup=g&{ALL}"))), expected, "{body}");
    }
    ok(&seek(&mut client, "", &json!({ "timestamp": "1970-01-01" })));
    assert_eq!(ok(&seek(&mut client, "", &json!({ "toEnd": true })))["partitionsUpdated"], 1);
    assert_eq!(pop(&mut client, "q", &format!("consumerGroup=g&{ALL}")), [] as [Value; 0]);
}

#[test]
fn a_seek_without_a_place_to_go_is_refused() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let end = json!({ "toEnd": true });
    let missing = seek(&mut client, "", &end);
    assert_eq!(missing.failure(), (404, "queue_not_found".into()));
    assert_eq!((&missing.json()["success"], &missing.json()["partitionsUpdated"]), (&json!(false), &json!(0)));
    push(&mut client, "q", &[1]);
    assert_eq!(seek(&mut client, "/partitions/none", &end).failure(), (404, "partition_not_found".into()));
    for body in [json!({}), json!({ "position": "earliest" }), json!({ "toEnd": false }), json!({ "offset": 0 })] {
        assert_eq!(seek(&mut client, "", &body).failure(), (400, "bad_request".into()), "{body}");
    }
}

#[test]
fn a_seek_ends_leases_and_forgets_failures() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[1, 2]);
    let query = "consumerGroup=g&subscriptionMode=all&batch=10&leaseSeconds=600";
    let ack = |client: &mut Connection, message: &Value, status: &str| {
        let mut ack = json!({ "consumerGroup": "g", "status": status });
        for name in ["transactionId", "partitionId", "leaseId"] {
            ack[name] = message[name].clone();
        }
        ok(&client.post("/api/v1/ack", ack.to_string()))[0]["success"] == true
    };
    let first = pop(&mut client, "q", query);
    assert!(ack(&mut client, &first[0], "failed"));
    let second = pop(&mut client, "q", query);
    assert_eq!((data(&second), &second[0]["deliveryAttempt"]), (vec![1, 2], &json!(2)));
    assert_eq!(pop(&mut client, "q", query), [] as [Value; 0], "leased");

    ok(&seek(&mut client, DEFAULT, &json!({ "offset": 0 })));
    assert!(!ack(&mut client, &second[1], "completed"), "the lease ended");
    let third = pop(&mut client, "q", query);
    assert_eq!((data(&third), &third[0]["deliveryAttempt"]), (vec![1, 2], &json!(1)));
    assert!(ack(&mut client, &third[1], "completed"));
}

#[test]
fn a_seek_wakes_a_waiting_pop() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[1, 2]);
    pop(&mut client, "q", &format!("consumerGroup=g&{ALL}"));
    let mut waiting = broker.connect();
    let target = format!("/api/v1/pop/queue/q?consumerGroup=g&{ALL}&wait=true&timeout=300000");
    waiting.send(request("GET", &target, &[], b""));
    eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    assert!(waiting.is_silent_for(Duration::from_millis(200)));
    ok(&seek(&mut client, DEFAULT, &json!({ "offset": 1 })));
    assert_eq!(data(&messages(&waiting.response())), [2]);
}

#[test]
fn a_deleted_group_starts_anew() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let first_pop = format!("consumerGroup=g&{ALL}");
    for queue in ["q", "r"] {
        push(&mut client, queue, &[1]);
        assert_eq!(data(&pop(&mut client, queue, &first_pop)), [1]);
    }
    let mut delete = |target: &str| ok(&client.request("DELETE", &format!("/api/v1/consumer-groups/{target}"), b""));
    let expected = json!({
        "success": true, "consumerGroup": "g", "queueName": "q", "deletedPartitions": 1, "metadataDeleted": false,
    });
    assert_eq!(delete("g/queues/q?deleteMetadata=false"), expected);
    let mut other = broker.connect();
    assert_eq!(data(&pop(&mut other, "q", "consumerGroup=g&subscriptionMode=new&autoAck=true")), [1], "as registered");
    assert_eq!(pop(&mut other, "r", &first_pop), [] as [Value; 0]);

    let expected = json!({ "success": true, "consumerGroup": "g", "deletedPartitions": 2, "metadataDeleted": true });
    assert_eq!(delete("g"), expected);
    assert_eq!(pop(&mut other, "q", "consumerGroup=g&subscriptionMode=new&autoAck=true"), [] as [Value; 0]);
    assert_eq!(data(&pop(&mut other, "r", &first_pop)), [1]);
    assert_eq!(delete("none")["deletedPartitions"], 0);
}

#[test]
fn a_subscription_time_applies_where_a_group_has_not_started() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[1]);
    let query = "consumerGroup=g&subscriptionMode=new&autoAck=true";
    assert_eq!(pop(&mut client, "q", query), [] as [Value; 0]);
    let mut subscribe = |body: Value| client.post("/api/v1/consumer-groups/g/subscription", body.to_string());
    let answer = ok(&subscribe(json!({ "subscriptionTimestamp": "1970-01-01" })));
    let expected = json!({ "success": true, "consumerGroup": "g", "newTimestamp": "1970-01-01", "rowsUpdated": 1 });
    assert_eq!(answer, expected);
    assert_eq!(subscribe(json!({})).failure(), (400, "bad_request".into()));
    assert_eq!(data(&pop(&mut client, "q", query)), [1]);
}

#[test]
fn traces_are_found_by_message_and_by_name() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[1]);
    let message = pop(&mut client, "q", "autoAck=true").remove(0);
    let (partition, transaction) = (&message["partitionId"], &message["transactionId"]);
    let trace = json!({
        "partitionId": partition, "transactionId": transaction, "data": { "step": 1 }, "traceNames": ["a/b", "c"],
    });
    let stored = client.post("/api/v1/traces", trace.to_string());
    assert_eq!((stored.status, &stored.json()["success"]), (201, &json!(true)));

    let (partition, transaction) = (partition.as_str().expect("an id"), transaction.as_str().expect("an id"));
    let found = read(&mut client, &format!("/api/v1/traces/{partition}/{transaction}"));
    let row = &found["traces"][0];
    assert_eq!((&row["id"], &row["data"]), (&stored.json()["traceId"], &json!({ "step": 1 })));
    assert_eq!((&row["event_type"], &row["consumer_group"]), (&json!("info"), &json!("__QUEUE_MODE__")));
    let named = read(&mut client, "/api/v1/traces/by-name/a%2Fb?limit=5");
    assert_eq!((&named["total"], &named["pagination"]), (&json!(1), &json!({ "limit": 5, "offset": 0 })));
    assert_eq!(
        (&named["traces"][0]["queue_name"], &named["traces"][0]["transaction_id"]),
        (&json!("q"), &json!(transaction))
    );
    let names = read(&mut client, "/api/v1/traces/names");
    assert_eq!((&names["total"], &names["trace_names"][0]["trace_count"]), (&json!(2), &json!(1)), "{names}");

    assert_eq!(client.post("/api/v1/traces", "{}").failure(), (400, "bad_request".into()));
    assert_eq!(client.get("/api/v1/traces/x/y").failure(), (400, "bad_request".into()));
    assert_eq!(client.get("/api/v1/traces/names?offset=10001").failure(), (400, "bad_request".into()));
}

#[test]
fn status_pages_count_queues_and_messages() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "old", &[1]);
    push(&mut client, "q", &[1, 2, 3]);
    pop(&mut client, "q", "batch=2&autoAck=true");

    let status = read(&mut client, "/api/v1/status");
    assert_eq!((&status["messages"]["total"], &status["messages"]["pending"]), (&json!(4), &json!(2)), "{status}");
    let queues = read(&mut client, "/api/v1/status/queues?limit=1");
    let row = &queues["queues"][0];
    assert_eq!((&row["name"], &row["messages"]["completed"]), (&json!("q"), &json!(2)), "{queues}");
    assert_eq!(read(&mut client, "/api/v1/status/queues?offset=1")["queues"][0]["name"], "old");
    let queue = read(&mut client, "/api/v1/status/queues/q");
    assert_eq!(
        (&queue["totals"]["messages"]["total"], &queue["partitions"][0]["name"]),
        (&json!(3), &json!("Default"))
    );
    assert!(queue["queue"]["config"]["retryLimit"].is_i64(), "{queue}");
    assert_eq!(client.get("/api/v1/status/queues/none").failure(), (404, "queue_not_found".into()));
    let buffers = json!({ "pending": 0, "failed": 0, "dbHealthy": true, "worker": 0 });
    assert_eq!(read(&mut client, "/api/v1/status/buffers"), buffers);
    assert!(ok(&client.post("/api/v1/stats/refresh", ""))["refreshedAt"].is_string());

    let analytics = read(&mut client, "/api/v1/status/analytics");
    let points = analytics["dataPoints"].as_array().expect("points");
    let stored: u64 = points.iter().filter_map(|point| point["messages"].as_u64()).sum();
    assert_eq!((points.len(), stored), (24, 4), "{analytics}");
    let work = read(&mut client, "/api/v1/analytics/worker-metrics");
    assert_eq!((&work["summary"]["totalPushRequests"], &work["summary"]["totalPopMessages"]), (&json!(2), &json!(2)));
    let system = read(&mut client, "/api/v1/analytics/system-metrics");
    let metrics = &system["replicas"][0]["timeSeries"][0]["metrics"];
    assert!(metrics["memoryRssBytes"].as_u64() > Some(0), "{system}");
}

#[test]
fn tenants_neither_see_nor_move_groups_of_others() {
    const ONE: &str = "6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab";
    const OTHER: &str = "7f2c1f0a-3a5e-4a8c-9d2e-0123456789ab";
    let broker = Broker::start(&[("QUEEN_TENANCY_HEADER", "true")]);
    let mut client = broker.connect();
    let mut send = |tenant: &str, method: &str, target: &str, body: Value| {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        client.request_with(method, target, &[("x-queen-tenant", tenant)], body.as_bytes())
    };
    let items = json!({ "items": [{ "queue": "q", "payload": 1 }] });
    assert_eq!(send(ONE, "POST", "/api/v1/push", items).status, 201);
    let target = format!("/api/v1/pop/queue/q?consumerGroup=g&{ALL}");
    let message = messages(&send(ONE, "GET", &target, Value::Null)).remove(0);
    let trace = json!({
        "partitionId": message["partitionId"], "transactionId": "t", "data": 1, "traceNames": "name",
    });
    assert_eq!(send(ONE, "POST", "/api/v1/traces", trace).status, 201);

    let to_end = json!({ "toEnd": true });
    assert_eq!(send(OTHER, "POST", "/api/v1/consumer-groups/g/queues/q/seek", to_end).status, 404);
    let deleted = ok(&send(OTHER, "DELETE", "/api/v1/consumer-groups/g", Value::Null));
    assert_eq!(deleted["deletedPartitions"], 0);
    for (target, list) in [
        ("consumer-groups", ""),
        ("status", "/queues"),
        ("status/queues", "/queues"),
        ("traces/names", "/trace_names"),
        ("traces/by-name/name", "/traces"),
    ] {
        let mut rows = |tenant| {
            let answer = ok(&send(tenant, "GET", &format!("/api/v1/{target}"), Value::Null));
            answer.pointer(list).and_then(Value::as_array).map(Vec::len)
        };
        assert_eq!((rows(ONE), rows(OTHER)), (Some(1), Some(0)), "{target}");
    }
}

//! Transactions: pushes, acks and keys that are committed together, or not at all.

use super::*;
use crate::common::Broker;

const LONG: &str = "leaseSeconds=600";

/// Sends a transaction and returns the response. Its form is the same whatever becomes of it.
fn send(client: &mut Connection, body: &Value) -> Value {
    let response = client.post("/api/v1/transaction", body.to_string());
    assert_eq!(response.status, 200, "{}", response.text());
    let body = response.json();
    assert!(body["transactionId"].as_str().is_some_and(|id| id.len() == 36), "{body}");
    body
}

/// Sends a transaction that has to be committed, and returns its results.
fn commit(client: &mut Connection, body: &Value) -> Vec<Value> {
    let committed = send(client, body);
    assert_eq!(committed["success"], true, "{committed}");
    let results = elements(&committed["results"]);
    for (index, result) in results.iter().enumerate() {
        assert_eq!(result["index"], index, "{result}");
    }
    results
}

fn push_to_sink(payload: i64) -> Value {
    json!({ "type": "push", "queue": "sink", "payload": payload })
}

/// An ack of a delivered message, as an operation.
fn ack_operation(message: &Value, status: &str) -> Value {
    let mut ack = ack_of(message, status);
    ack["type"] = json!("ack");
    ack
}

/// Pushes a message to a queue and pops it.
fn leased(client: &mut Connection, queue: &str) -> Value {
    push(client, queue, &[json!(queue)]);
    messages(&pop(client, queue, LONG)).remove(0)
}

#[test]
fn a_transaction_acknowledges_pushes_and_sets_keys_at_once() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let message = leased(&mut client, "source");
    let trace = "0190aaaa-0000-7000-8000-000000000001";
    let results = commit(
        &mut client,
        &json!({
            "operations": [
                { "type": "push", "items": [
                    { "queue": "sink", "payload": 1, "transactionId": "t", "traceId": trace },
                    { "queue": "sink", "data": [2], "traceId": "no UUID", "transactionId": "" },
                    { "queue": "sink", "payload": 9, "transactionId": "t" },
                ]},
                ack_operation(&message, "completed"),
                { "type": "push", "queue": "sink", "partition": "other" },
            ],
            "requiredLeases": [message["leaseId"]],
            "kv": [{ "op": "putIfAbsent", "ns": "n", "key": "done", "value": 1, "forever": true, "required": true }],
        }),
    );
    let types: Vec<_> = results.iter().map(|result| result["type"].as_str().expect("a type")).collect();
    assert_eq!(types, ["push", "push", "push", "ack", "push", "kv"]);
    assert_eq!((&results[0]["transactionId"], &results[0]["queueName"]), (&json!("t"), &json!("sink")));
    assert_eq!(results[1]["transactionId"], results[1]["messageId"], "an empty id is none");
    assert_eq!((&results[2]["duplicate"], &results[2]["messageId"]), (&json!(true), &results[0]["messageId"]));
    assert_eq!((&results[3]["error"], &results[3]["dlq"]), (&Value::Null, &json!(false)));
    assert_eq!((&results[5]["opIndex"], &results[5]["applied"]), (&json!(0), &json!(true)));

    let popped = messages(&pop(&mut client, "sink/partition/Default", LONG));
    let fields = |name: &str| popped.iter().map(|message| message[name].clone()).collect::<Vec<_>>();
    assert_eq!(fields("data"), [json!(1), json!([2])]);
    assert_eq!(fields("traceId"), [json!(trace), Value::Null]);
    assert_eq!(fields("id"), [results[0]["messageId"].clone(), results[1]["messageId"].clone()]);
    assert_eq!(data(&pop(&mut client, "sink/partition/other", LONG)), [json!({})], "no payload is an empty object");
    assert_eq!(pop(&mut client, "source", LONG), None);
    assert_eq!(client.get("/api/v1/kv/n/done").json()["found"], true);
    assert_eq!(broker.counter(r#"queen_durable_transactions_total{result="committed"}"#), 1);
    assert_eq!(broker.counter(r#"queen_kv_ops_total{op="putIfAbsent",result="applied"}"#), 1);
}

#[test]
fn a_transaction_that_fails_leaves_nothing_behind() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let message = leased(&mut client, "source");
    let other = leased(&mut client, "other");
    assert_accepted(&ack_one(&mut client, None, ack_of(&other, "completed")));
    let known = json!({ "queue": "sink", "partition": "known", "payload": 0, "transactionId": "known" });
    push_items(&mut client, &json!([known]));
    client.request("PUT", "/api/v1/kv/n/taken", br#"{"value":"winner","forever":true}"#);

    let unknown = json!({ "type": "ack", "transactionId": "never", "partitionId": message["partitionId"] });
    let mut wrong_lease = ack_operation(&message, "completed");
    wrong_lease["leaseId"] = other["leaseId"].clone();
    let mut stale = ack_without_lease(&other, "failed");
    stale["type"] = json!("ack");
    let no_group = json!({ "type": "ack", "transactionId": message["transactionId"],
                           "partitionId": message["partitionId"], "consumerGroup": "nobody" });
    let no_id = json!({ "type": "ack", "transactionId": "t", "partitionId": "no UUID" });
    let mut duplicate = known.clone();
    duplicate["type"] = json!("push");
    let no_kv = json!([]);
    let taken =
        json!([{ "op": "putIfAbsent", "ns": "n", "key": "taken", "value": 1, "forever": true, "required": true }]);
    let no_expiry = json!([{ "op": "put", "ns": "n", "key": "new", "value": 1 }]);
    let lease = |lease: &Value| json!([message["leaseId"], lease]);
    for (operation, leases, kv, reason, text) in [
        (&unknown, json!([]), &no_kv, "ack_rejected", "unresolvable"),
        (&wrong_lease, json!([]), &no_kv, "ack_rejected", "lease"),
        (&stale, json!([]), &no_kv, "ack_rejected", "committed"),
        (&no_group, json!([]), &no_kv, "ack_rejected", "consumer not found"),
        (&no_id, json!([]), &no_kv, "db_error", "partitionId"),
        (&duplicate, json!([]), &no_kv, "duplicate", "transactionId"),
        (&push_to_sink(1), lease(&other["leaseId"]), &no_kv, "ack_rejected", "lease"),
        (&push_to_sink(1), lease(&json!("no UUID")), &no_kv, "ack_rejected", "lease"),
        (&push_to_sink(1), json!([]), &taken, "kv_precondition", "kv_precondition_failed"),
        (&push_to_sink(1), json!([]), &no_expiry, "bad_request", "kv_expiry_not_specified"),
    ] {
        let mut operations = vec![push_to_sink(1), operation.clone()];
        if operation["type"] == "push" {
            operations.push(ack_operation(&message, "completed"));
        }
        let mut kv = elements(kv);
        kv.insert(0, json!({ "op": "put", "ns": "n", "key": "new", "value": 1, "forever": true }));
        let failed = send(&mut client, &json!({ "operations": operations, "requiredLeases": leases, "kv": kv }));
        assert_eq!((&failed["success"], &failed["reason"]), (&json!(false), &json!(reason)), "{operation}: {failed}");
        assert_eq!(failed["results"], json!([]));
        assert!(failed["error"].as_str().is_some_and(|error| error.contains(text)), "{text} in {failed}");
        if reason == "kv_precondition" {
            let verdict = (&failed["ok"], &failed["failedIndex"], &failed["kvReason"], &failed["value"]);
            assert_eq!(verdict, (&json!(false), &json!(4), &json!("exists"), &json!("winner")));
        }
    }
    assert_eq!(data(&pop(&mut client, "sink", "partitions=0")), [0], "only what was there before");
    assert_eq!(client.get("/api/v1/kv/n/new").json()["found"], false);
    assert_accepted(&ack_one(&mut client, None, ack_of(&message, "completed")));
    assert_eq!(broker.counter(r#"queen_durable_transactions_total{result="rolled_back"}"#), 9);
}

#[test]
fn a_transaction_that_is_sent_again_changes_nothing() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let message = leased(&mut client, "source");
    let body = json!({
        "operations": [
            ack_operation(&message, "completed"),
            { "type": "push", "queue": "sink", "payload": 1, "transactionId": "t" },
            { "type": "push", "queue": "sink", "partition": "other", "payload": 2 },
        ],
        "requiredLeases": [message["leaseId"]],
        "kv": [{ "op": "incr", "ns": "n", "key": "count", "delta": 1, "forever": true }],
    });
    let first = commit(&mut client, &body);
    // The answer may have been lost together with the connection.
    let again = commit(&mut broker.connect(), &body);
    assert_eq!((&again[0]["success"], &again[3]["value"]), (&json!(true), &json!(1)));
    assert_eq!((&again[1]["duplicate"], &again[1]["messageId"]), (&json!(true), &first[1]["messageId"]));
    let zero = json!("00000000-0000-0000-0000-000000000000");
    assert_eq!((&again[2]["duplicate"], &again[2]["messageId"]), (&json!(true), &zero), "its id is unknown");
    for (partition, expected) in [("Default", 1), ("other", 2)] {
        assert_eq!(data(&pop(&mut client, &format!("sink/partition/{partition}"), LONG)), [expected]);
    }
    assert_eq!(client.get("/api/v1/kv/n/count").json()["value"], 1);

    // Without any id, two equal transactions are two.
    let body = json!({ "operations": [push_to_sink(3)] });
    for _ in 0..2 {
        assert_eq!(commit(&mut client, &body)[0].get("duplicate"), None);
    }
}

#[test]
fn an_expired_lease_rolls_a_transaction_back() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "source", &[json!(1)]);
    let message = messages(&pop(&mut client, "source", "leaseSeconds=1")).remove(0);
    std::thread::sleep(std::time::Duration::from_millis(1200));
    let operations = json!([ack_operation(&message, "completed"), push_to_sink(1)]);
    let failed = send(&mut client, &json!({ "operations": operations, "requiredLeases": [message["leaseId"]] }));
    let error = failed["error"].as_str().expect("an error");
    assert!(failed["reason"] == "ack_rejected" && error.contains("lease") && error.contains("rolled back"), "{failed}");
    assert_eq!(pop(&mut client, "sink", LONG), None);
}

#[test]
fn an_ack_in_a_transaction_moves_only_its_own_group_and_may_give_up_a_message() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1)]);
    let [first, second] = ["a", "b"].map(|group| {
        messages(&pop(&mut client, "q", &format!("consumerGroup={group}&subscriptionMode=all"))).remove(0)
    });
    let mut dead = ack_operation(&first, "dlq");
    dead["consumerGroup"] = json!("a");
    dead["error"] = json!("no use");
    assert_eq!(commit(&mut client, &json!({ "operations": [dead] }))[0]["dlq"], true);
    assert_eq!(dead_letters(&mut client, "q"), 1);
    assert_accepted(&ack_one(&mut client, Some("b"), ack_of(&second, "completed")));
}

#[test]
fn a_transaction_that_cannot_be_read_says_why() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let page = json!([{ "op": "getPrefix", "ns": "n", "prefix": "p" }]);
    for (body, text) in [
        (json!({}), "operations"),
        (json!({ "kv": [] }), "operations"),
        (json!({ "operations": [{ "type": "kv" }] }), "type"),
        (json!({ "operations": [{ "type": "push", "queue": "" }] }), "queue"),
        (json!({ "operations": [], "timers": {} }), "`timers` must be an array"),
        (json!({ "kv": page }), "prefix"),
    ] {
        let response = client.post("/api/v1/transaction", body.to_string());
        assert_error(&response, 400, "bad_request");
        let answer = response.json();
        assert_eq!((&answer["success"], &answer["reason"]), (&json!(false), &json!("bad_request")));
        assert!(answer["error"].as_str().is_some_and(|error| error.contains(text)), "{text} in {answer}");
    }
    assert_error(&client.post("/api/v1/transaction", "{"), 400, "bad_request");
    assert_eq!(commit(&mut client, &json!({ "operations": [] })), Vec::<Value>::new());
}

#[test]
fn push_maintenance_refuses_only_transactions_with_messages() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    assert_eq!(client.post("/api/v1/system/maintenance", r#"{"enabled":true}"#).status, 200);
    let refused = client.post("/api/v1/transaction", json!({ "operations": [push_to_sink(1)] }).to_string());
    assert_error(&refused, 503, "maintenance");
    let kv = json!([{ "op": "put", "ns": "n", "key": "k", "value": 1, "forever": true }]);
    assert_eq!(commit(&mut client, &json!({ "kv": kv }))[0]["applied"], true);
    assert_eq!(client.get("/api/v1/kv/n/k").json()["value"], 1);
}

//! Unusual and very large input from clients. It is accepted, or rejected with the field's name, in the same way on
//! PostgreSQL and on SQLite. It never makes a statement fail.

use serde_json::{Value, json};

use super::start;
use crate::common::{Broker, Database, request};

const NUMBERS: [&str; 6] = ["0", "-1", "9223372036854775807", "-9223372036854775808", "18446744073709551615", "1e30"];
const TIMES: [&str; 4] = ["0001-01-01T00:00:00Z", "9999-12-31T23:59:59Z", "+275760-09-13T00:00:00Z", "1969-12-31"];
const NUMBERED_OPTIONS: [&str; 19] = [
    "deadLetterRetentionSeconds",
    "leaseTime",
    "retryLimit",
    "deliveryLimit",
    "delayedProcessing",
    "windowBuffer",
    "minPopWaitTime",
    "dedupWindowSeconds",
    "retentionSeconds",
    "retentionBytes",
    "completedRetentionSeconds",
    "maxWaitTimeSeconds",
    "priority",
    "ttl",
    "maxSize",
    "retryDelay",
    "retentionSinkHoldMaxSeconds",
    "kafkaWidth",
    "kafkaFirstWidth",
];

/// Requests with fields that a column or an index might not accept: method, target and body.
#[derive(Default)]
struct Requests(Vec<(&'static str, String, String)>);

impl Requests {
    fn with_body(&mut self, method: &'static str, target: &str, body: &Value) {
        self.0.push((method, target.to_owned(), body.to_string()));
    }

    fn post(&mut self, target: &str, body: Value) {
        self.with_body("POST", target, &body);
    }

    fn get(&mut self, target: String) {
        self.0.push(("GET", target, String::new()));
    }

    /// Adds requests with this text in the body.
    fn add_text(&mut self, text: &str) {
        for field in ["queue", "partition", "transactionId"] {
            let mut item = json!({ "queue": "q", "payload": text });
            item[field] = json!(text);
            self.post("/api/v1/push", json!({ "items": [item] }));
        }
        for entry in [json!({ "queue": text }), json!({ "queue": "q", "partition": text })] {
            let mut entry = entry;
            entry["offset"] = json!(0);
            self.post("/api/v1/fetch", json!({ "entries": [entry] }));
        }
        self.post("/api/v1/partitions/changed", json!({ "entries": [{ "queue": text }] }));
        self.post("/api/v1/partitions/changed", json!({ "entries": [{ "queue": "q", "after": text }] }));
        for field in ["queue", "namespace", "task"] {
            let mut body = json!({ "queue": "configured" });
            body[field] = json!(text);
            self.post("/api/v1/configure", body);
        }
        let configs = json!({ "leader.replication.throttled.replicas": text });
        self.post("/api/v1/configure", json!({ "queue": "configured", "kafkaConfigs": configs }));
        self.post("/api/v1/fetch", json!({ "watch": { "queue": text, "since": text } }));
        self.post(
            "/api/v1/resources/queues/q/log-start",
            json!({ "partitions": [{ "partition": text, "offset": 0 }] }),
        );
        for field in ["partitionId", "transactionId", "leaseId", "error", "status", "consumerGroup"] {
            let mut ack = json!({ "partitionId": "00000000-0000-0000-0000-000000000001", "transactionId": "t" });
            ack[field] = json!(text);
            self.post("/api/v1/ack", ack);
        }
        for field in ["queue", "partition", "transactionId", "traceId", "payload"] {
            let mut push = json!({ "type": "push", "queue": "q" });
            push[field] = json!(text);
            self.post("/api/v1/transaction", json!({ "operations": [push] }));
        }
        self.post("/api/v1/transaction", json!({ "operations": [], "requiredLeases": [text] }));
        for (op, field) in
            [("put", "ns"), ("put", "key"), ("put", "value"), ("getPrefix", "prefix"), ("getPrefix", "after")]
        {
            self.operation_on_keys(op, field, json!(text));
        }
        self.post("/api/v1/ephemeral/configure", json!({ "queue": text }));
    }

    /// Adds an operation on keys with this field.
    fn operation_on_keys(&mut self, op: &str, field: &str, value: Value) {
        let mut operation = json!({ "op": op, "ns": "n", "key": "k", "prefix": "p", "value": 1 });
        if field != "ttlSeconds" {
            operation["forever"] = json!(true);
        }
        operation[field] = value;
        self.post("/api/v1/kv", json!([operation]));
    }

    /// Adds requests with this text in the target, already percent-encoded.
    fn add_encoded(&mut self, text: &str) {
        self.get(format!("/api/v1/pop/queue/{text}"));
        self.get(format!("/api/v1/pop/queue/q/partition/{text}"));
        for parameter in ["consumerGroup", "subscriptionFrom", "subscriptionMode"] {
            self.get(format!("/api/v1/pop/queue/q?{parameter}={text}"));
        }
        for parameter in ["namespace", "task"] {
            self.get(format!("/api/v1/pop?{parameter}={text}"));
        }
        self.get(format!("/api/v1/resources/queues/{text}"));
        self.get(format!("/api/v1/resources/queues/{text}/depth"));
        self.get(format!("/api/v1/resources/queues/q/depth?group={text}"));
        self.get(format!("/api/v1/resources/partitions?queue={text}"));
        self.get(format!("/api/v1/kv/{text}/k"));
        self.get(format!("/api/v1/kv/n/{text}"));
        self.with_body("DELETE", &format!("/api/v1/resources/queues/{text}"), &Value::Null);
        self.with_body("DELETE", &format!("/api/v1/ephemeral/queue/{text}"), &Value::Null);
    }

    fn add_number(&mut self, digits: &str) {
        let number: Value = serde_json::from_str(digits).expect("a number");
        self.post("/api/v1/fetch", json!({ "entries": [{ "queue": "q", "offset": number }] }));
        self.post("/api/v1/push", json!({ "items": [{ "queue": "q", "payload": 1, "kafkaTimestamp": number }] }));
        self.post("/api/v1/fetch", json!({ "entries": [{ "queue": "q", "atTimestamp": number }] }));
        let start = json!({ "partition": "Default", "offset": number });
        self.post("/api/v1/resources/queues/q/log-start", json!({ "partitions": [start] }));
        self.post("/api/v1/partitions/changed", json!({ "entries": [{ "queue": "q", "limit": number }] }));
        self.post("/api/v1/partitions/changed", json!({ "entries": [{ "queue": "q", "after": digits }] }));
        self.post("/api/v1/lease/00000000-0000-0000-0000-000000000001/extend", json!({ "seconds": number }));
        for option in NUMBERED_OPTIONS {
            self.post("/api/v1/configure", json!({ "queue": "configured", "options": { option: number } }));
        }
        for option in ["maxLength", "maxBytes", "ttlMs", "leaseMs", "retryLimit"] {
            self.post("/api/v1/ephemeral/configure", json!({ "queue": "e", "options": { option: number } }));
        }
        for limit in ["maxBytes", "maxQueues", "maxMsgsPerSec"] {
            let quota = "/api/v1/system/ephemeral/quota/00000000-0000-0000-0000-000000000002";
            self.with_body("PUT", quota, &json!({ "enabled": true, limit: number }));
        }
        for (op, field) in [("put", "ttlSeconds"), ("put", "expect"), ("incr", "delta"), ("getPrefix", "limit")] {
            self.operation_on_keys(op, field, number.clone());
        }
        for parameter in ["batch", "partitions", "timeout", "leaseSeconds"] {
            self.get(format!("/api/v1/pop/queue/q?{parameter}={digits}"));
        }
        self.get(format!("/api/v1/resources/partitions?limit={digits}"));
    }

    fn add_time(&mut self, time: &str) {
        self.post("/api/v1/partitions/changed", json!({ "entries": [{ "queue": "q", "since": time }] }));
        let time = encoded(time);
        self.get(format!("/api/v1/pop/queue/q?consumerGroup={time}&subscriptionFrom={time}"));
    }
}

/// Percent-encodes a text.
fn encoded(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Invalid input is rejected before it reaches the database, where other requests could fail with it.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn no_client_input_makes_a_statement_fail() {
    let wide = |characters: usize| "\u{1f41d}".repeat(characters);
    let mut requests = Requests::default();
    requests.post("/api/v1/push", json!({ "items": [{ "queue": "q", "payload": "\0" }] }));
    for text in ["a\0b", "\u{1}", "\u{7f}", &wide(255), &wide(256), &wide(512), &wide(513), &"x".repeat(70_000)] {
        requests.add_text(text);
        if text.len() < 10_000 {
            requests.add_encoded(&encoded(text));
        }
    }
    requests.add_encoded("%FF");
    NUMBERS.iter().for_each(|number| requests.add_number(number));
    TIMES.iter().for_each(|time| requests.add_time(time));

    let brokers = [start(&Database::new()), Broker::start(&[])];
    let mut clients = brokers.each_ref().map(|broker| broker.connect());
    for (method, target, body) in requests.0 {
        let answers = clients.each_mut().map(|client| {
            client.send(request(method, &target, &[], body.as_bytes()));
            client.response()
        });
        let context = || format!("{method} {:.200} {:.200}: {answers:?}", target, body);
        assert!(answers[0].status < 500, "{}", context());
        assert_eq!(answers[0].status, answers[1].status, "{}", context());
        if answers[0].status >= 400 {
            // A transaction has an id of its own, even if it is refused.
            let [one, other] = answers.each_ref().map(|answer| {
                let mut body = answer.json();
                body.as_object_mut().expect("an error").remove("transactionId");
                body
            });
            assert_eq!(one, other, "{}", context());
        }
    }
    for kind in ["rows", "schema", "internal"] {
        assert_eq!(brokers[0].counter(&format!("queen_store_errors_total{{kind=\"{kind}\"}}")), 0, "{kind}");
    }
}

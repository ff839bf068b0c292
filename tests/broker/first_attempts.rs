//! What a newcomer gets for a first attempt that is not quite right: never silence.

use std::{collections::HashSet, fs};

use crate::common::{self, Broker, SECRET, TIMEOUT, eventually, token};
use rustix::{
    fs::{CWD, FileType, Mode, mknodat},
    process::Signal,
};
use serde_json::{Value, json};

#[test]
fn a_misspelled_parameter_is_named_in_a_header() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    client.push("q", json!(1));
    for (target, expected) in [
        ("/api/v1/ephemeral/pop?queue=q&autoack=true", Some("autoack (did you mean autoAck?)")),
        ("/api/v1/pop/queue/q?subscriptionmode=all", Some("subscriptionmode (did you mean subscriptionMode?)")),
        ("/api/v1/ephemeral/pop?queue=q&autoAck=true&trace=7", None),
    ] {
        assert_eq!(client.get(target).header("x-queen-ignored"), expected, "{target}");
    }
}

#[test]
fn a_misspelled_member_of_a_body_is_named_in_a_header() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let payload = json!([{ "payload": { "partiton": 1 } }]);
    for (path, body, status, expected) in [
        ("ephemeral/push", json!({ "queue": "q", "messages": payload }), 201, None),
        ("ephemeral/push", json!({ "queue": "q", "partiton": "p", "messages": payload }), 201, Some("partition")),
        ("ephemeral/push", json!({ "quue": "q", "messages": payload }), 400, Some("queue")),
        (
            "push",
            json!({ "items": [{ "queue": "q", "payload": 1, "transaction_id": "t" }] }),
            201,
            Some("transactionId"),
        ),
        ("fetch", json!({ "entries": [{ "queue": "q", "offset": 0 }], "maxbytes": 9 }), 200, Some("maxBytes")),
        ("configure", json!({ "queue": "q", "options": { "leasetime": 9 } }), 200, Some("leaseTime")),
    ] {
        let response = client.post(&format!("/api/v1/{path}"), body.to_string());
        assert_eq!(response.status, status, "{body}");
        let ignored =
            response.header("x-queen-ignored").map(|value| value.split_once(" (did you mean ").expect("a hint").1);
        assert_eq!(ignored, expected.map(|name| format!("{name}?)")).as_deref(), "{body}");
    }
    eventually("the outcome in the audit log", || broker.log().contains("outcome=\"200\"").then_some(()));
}

#[test]
fn an_unknown_subscription_mode_is_named_in_a_header() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    client.post("/api/v1/push", json!({ "items": [{ "queue": "q", "payload": 1 }] }).to_string());
    let mut pop = |mode: &str| client.get(&format!("/api/v1/pop/queue/q?group={mode}&subscriptionMode={mode}"));
    let unknown = pop("latest");
    assert_eq!(unknown.status, 200, "an unknown mode means all");
    let ignored = unknown.header("x-queen-ignored").expect("a hint");
    assert!(ignored.starts_with("subscriptionMode=latest (it means all"), "{ignored}");
    for known in ["all", "new"] {
        assert_eq!(pop(known).header("x-queen-ignored"), None, "{known}");
    }
}

#[test]
fn a_pop_with_its_queue_in_the_wrong_place_gets_a_hint() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    for (target, error) in
        [("/api/v1/pop?queue=orders", "namespace or task is required"), ("/api/v1/pop/orders", "Not Found")]
    {
        let body = client.get(target).json();
        assert_eq!(body["error"], error);
        assert!(body["hint"].as_str().is_some_and(|hint| hint.contains("/api/v1/pop/queue/NAME")), "{body}");
    }
    assert_eq!(client.get("/api/v1/orders").json()["hint"], Value::Null);
}

#[test]
fn an_ack_without_a_partition_says_where_that_comes_from() {
    let broker = Broker::start(&[]);
    let acked = broker.connect().post("/api/v1/ack", json!({ "transactionId": "t" }).to_string()).json();
    let error = acked[0]["error"].as_str().expect("an error");
    assert!(
        error.contains("`partitionId`") && error.contains("missing") && error.contains("popped message"),
        "{error}"
    );
}

#[test]
fn a_consumer_group_has_only_one_of_its_names_in_queries_and_in_bodies() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    for target in ["/api/v1/ephemeral/pop?queue=q", "/api/v1/pop/queue/q?batch=1"] {
        assert_eq!(client.get(&format!("{target}&group=a&consumerGroup=b")).status, 400, "{target}");
    }
    for path in ["ephemeral/ack", "ack", "ack/batch"] {
        let body = json!({ "queue": "q", "acks": [], "group": "a", "consumerGroup": "b" });
        assert_eq!(client.post(&format!("/api/v1/{path}"), body.to_string()).status, 400, "{path}");
    }
}

#[test]
fn both_names_of_a_consumer_group_work_on_both_kinds_of_queues() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    for name in ["group", "consumerGroup"] {
        let pop = |client: &mut common::Connection, target: &str| client.get(&format!("{target}{name}=billing")).json();
        client.push(name, json!(1));
        let popped = pop(&mut client, &format!("/api/v1/ephemeral/pop?queue={name}&"));
        let ack = json!({ "queue": name, name: "billing", "acks": [{ "id": popped["messages"][0]["id"] }] });
        let acked = client.post("/api/v1/ephemeral/ack", ack.to_string()).json();
        assert_eq!(acked["results"][0]["outcome"], "acked", "{name}: {acked}");

        client.post("/api/v1/push", json!({ "items": [{ "queue": name, "payload": 1 }] }).to_string());
        let popped = pop(&mut client, &format!("/api/v1/pop/queue/{name}?subscriptionMode=all&"));
        assert_eq!(popped["consumerGroup"], "billing", "{name}: {popped}");
        let ack = json!({
            "transactionId": popped["messages"][0]["transactionId"],
            "partitionId": popped["partitionId"],
            "leaseId": popped["leaseId"],
            name: "billing",
        });
        let acked = client.post("/api/v1/ack", ack.to_string()).json();
        assert_eq!(acked[0]["success"], true, "{name}: {acked}");
    }
}

#[test]
fn a_browser_gets_a_page_that_says_what_runs_here() {
    let broker = Broker::start(&[]);
    let page = broker.connect().get("/");
    assert_eq!((page.status, page.header("content-type")), (200, Some("text/html; charset=utf-8")));
    for expected in
        [env!("CARGO_PKG_VERSION"), "href=\"status\"", "href=\"metrics/prometheus\"", "href=\"openapi.json\""]
    {
        assert!(page.text().contains(expected), "{expected} in {}", page.text());
    }
}

#[test]
fn the_openapi_document_describes_every_route() {
    let broker = Broker::start(&[]);
    let document = broker.connect().get("/openapi.json").json();
    assert_eq!(document["openapi"], "3.1.0");
    let mut ids = HashSet::new();
    for line in queen_data::route_lines() {
        let path: Vec<String> = line
            .path
            .split('/')
            .map(|segment| segment.strip_prefix([':', '*']).map_or(segment.to_owned(), |name| format!("{{{name}}}")))
            .collect();
        let operation = &document["paths"][path.join("/")][line.method.to_lowercase()];
        assert!(operation["summary"].as_str().is_some_and(|text| !text.is_empty()), "{} {}", line.method, line.path);
        assert!(ids.insert(operation["operationId"].to_string()), "{operation}");
    }
}

#[test]
fn a_request_that_deletes_or_changes_something_leaves_a_line_in_the_audit_log() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("audit.log");
    let broker = Broker::start(&[("QUEEN_AUDIT_LOG", file.to_str().expect("UTF-8"))]);
    let mut client = broker.connect();
    let lines = || -> Vec<Value> {
        let text = fs::read_to_string(&file).unwrap_or_default();
        text.lines().map(|line| serde_json::from_str(line).expect("a JSON line")).collect()
    };

    client.push("q", json!(1));
    client.configure("q", &json!({ "maxLength": 5 }));
    client.request("DELETE", "/api/v1/ephemeral/queue/q", b"");
    client.post("/api/v1/configure", json!({ "queue": "orders", "options": { "leaseTime": 0 } }).to_string());
    let written = eventually("three lines", || Some(lines()).filter(|lines| lines.len() == 3));
    let outcomes: Vec<_> = written.iter().map(|line| (&line["action"], &line["outcome"])).collect();
    assert_eq!(
        outcomes,
        [
            (&json!("configure"), &json!("201")),
            (&json!("delete"), &json!("200")),
            (&json!("durable_configure"), &json!("400"))
        ]
    );
    assert!(written[0]["from"].as_str().is_some_and(|from| from.starts_with("127.0.0.1:")), "{}", written[0]);
    assert!(written[0]["body"].as_str().is_some_and(|body| body.contains("maxLength")), "{}", written[0]);
    eventually("the same lines in the log", || {
        (broker.log().matches("administrative request").count() == 3).then_some(())
    });

    fs::rename(&file, directory.path().join("audit.log.1")).expect("the file can be rotated");
    broker.signal(Signal::HUP);
    eventually("the reload", || broker.log().contains("SIGHUP").then_some(()));
    client.request("DELETE", "/api/v1/resources/queues/orders", b"");
    eventually("a line in the new file", || (lines().len() == 1).then_some(()));
}

#[test]
fn a_full_disk_costs_audit_lines_and_nothing_else() {
    let broker = Broker::start(&[("QUEEN_AUDIT_LOG", "/dev/full")]);
    let lost = || broker.log().matches("a line is lost").count();
    for request in 1..=2 {
        broker.connect().request("DELETE", "/api/v1/ephemeral/queue/q", b"");
        eventually("an error for each request", || (lost() >= request).then_some(()));
    }
    assert_eq!(lost(), 2, "the error is no audit line itself");
}

#[test]
fn the_audit_log_names_a_caller_who_was_refused() {
    let broker = Broker::start(&[("JWT_ENABLED", "true"), ("JWT_SECRET", SECRET), ("QUEEN_TENANCY_HEADER", "true")]);
    let tenant = "11111111-1111-4111-8111-111111111111";
    let token = token(&json!({ "sub": "ann", "role": "read-write", "tenant_id": tenant }));
    let bearer = format!("Bearer {token}");
    let mut client = broker.connect();
    client.request_with("DELETE", "/api/v1/resources/queues/orders", &[("authorization", &bearer)], b"");
    let reset = json!({ "queue": "q" }).to_string();
    client.request_with("POST", "/api/v1/ephemeral/reset", &[("authorization", &bearer)], reset.as_bytes());
    let lines = eventually("two lines", || {
        let log = broker.log();
        let lines: Vec<_> =
            log.lines().filter(|line| line.contains("administrative request")).map(str::to_owned).collect();
        (lines.len() == 2).then_some(lines)
    });
    assert!(lines.iter().all(|line| line.contains("outcome=\"403\"") && line.contains("by=\"ann\"")), "{lines:?}");
    assert!(lines[1].contains(tenant), "{lines:?}");
}

#[test]
fn an_audit_log_that_cannot_be_written_is_named_at_boot() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let fifo = directory.path().join("fifo");
    mknodat(CWD, &fifo, FileType::Fifo, Mode::RWXU, 0).expect("a FIFO can be made");
    for (file, why) in [("/nowhere/audit.log", "No such file"), (fifo.to_str().expect("UTF-8"), "nobody reads")] {
        let output = std::process::Command::new("timeout")
            .args([&TIMEOUT.as_secs().to_string(), env!("CARGO_BIN_EXE_queen")])
            .env_clear()
            .envs([("PORT", "0"), ("QUEEN_AUDIT_LOG", file)])
            .output()
            .expect("the broker runs");
        let log = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{log}");
        let named = log.split_once(&format!("QUEEN_AUDIT_LOG={file:?} cannot be written to: "));
        assert!(named.is_some_and(|(_, reason)| reason.contains(why)), "{log}");
    }
}

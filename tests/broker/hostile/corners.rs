//! Unusual but valid HTTP, and large payloads.

use serde_json::{Value, json};

use super::{Fixture, PUSH, push_body};
use crate::common::{eventually, payloads, request};
use queen_testing::short_or_long;

#[test]
fn an_unknown_path_is_404() {
    let fixture = Fixture::new();
    for (method, target) in [
        ("GET", "/api/v1/ephemeral"),
        ("GET", "/api/v1/ephemeral/pop/"),
        ("POST", "/api/v1/ephemeral/pushes"),
        ("GET", "/api/v1/ephemeral/queues/"),
        ("GET", "/api/v1/ephemeral/queues/q/depth/x"),
        ("DELETE", "/api/v1/ephemeral/queue/a/b"),
        ("GET", "/health/"),
        ("GET", "/..%2fhealth"),
    ] {
        fixture.expect_error(method, target, "", (404, "no_such_route"));
    }
    fixture.assert_unharmed();
}

#[test]
fn a_wrong_method_is_405_with_allow_and_a_json_body() {
    let fixture = Fixture::new();
    for (method, target, allowed) in [
        ("GET", PUSH, "POST"),
        ("PUT", PUSH, "POST"),
        ("POST", "/api/v1/ephemeral/pop", "GET"),
        ("DELETE", "/api/v1/ephemeral/pop", "GET"),
        ("GET", "/api/v1/ephemeral/queue/q", "DELETE"),
        ("POST", "/api/v1/ephemeral/queues", "GET"),
        ("POST", "/api/v1/ephemeral/queues/q/depth", "GET"),
        ("POST", "/health", "GET"),
        ("BREW", "/status", "GET"),
    ] {
        let mut client = fixture.connect();
        let response = client.request(method, target, b"");
        assert_eq!(response.status, 405, "{method} {target}: {}", response.text());
        let allow = response.header("allow").expect("Allow");
        assert!(allow.split(", ").any(|method| method == allowed), "{allowed} in {allow:?}");
        response.code();
        assert_eq!(client.get("/health").status, 200);
    }
    fixture.assert_unharmed();
}

#[test]
fn a_client_that_expects_100_continue_gets_it_once() {
    let fixture = Fixture::new();
    let mut client = fixture.connect();
    let body = push_body(r#"[{"payload":1}]"#);
    let head =
        format!("POST {PUSH} HTTP/1.1\r\nhost: b\r\nexpect: 100-continue\r\ncontent-length: {}\r\n\r\n", body.len());
    client.send(&head);
    assert_eq!(client.response_head().status, 100);
    client.send(&body);
    assert_eq!(client.response().status, 201);
    assert_eq!(client.get("/health").status, 200, "the broker sent nothing else");

    let too_large = head.replace(&format!("content-length: {}", body.len()), "content-length: 1000000000");
    fixture.expect_error_and_close(too_large, (413, "payload_too_large"));
    fixture.assert_unharmed();
}

#[test]
fn an_unknown_expectation_is_417() {
    let fixture = Fixture::new();
    fixture.expect_error_and_close(
        format!("POST {PUSH} HTTP/1.1\r\nhost: b\r\nexpect: 200-ok\r\ncontent-length: 2\r\n\r\n{{}}"),
        (417, "expectation_failed"),
    );
    fixture.assert_unharmed();
}

#[test]
fn an_http_1_0_connection_is_closed_unless_keep_alive_is_requested() {
    let fixture = Fixture::new();
    let mut client = fixture.connect();
    client.send("GET /health HTTP/1.0\r\n\r\n");
    assert_eq!(client.response().status, 200);
    assert!(client.is_closed_by_peer());

    let mut client = fixture.connect();
    for _ in 0..2 {
        client.send("GET /health HTTP/1.0\r\nconnection: keep-alive\r\n\r\n");
        let response = client.response();
        assert_eq!(response.status, 200);
        assert_eq!(response.header("connection"), Some("keep-alive"));
    }
    fixture.assert_unharmed();
}

#[test]
fn connection_close_is_honoured() {
    let fixture = Fixture::new();
    let mut client = fixture.connect();
    client.send(request("GET", "/health", &[("connection", "close")], b""));
    let response = client.response();
    assert_eq!((response.status, response.header("connection")), (200, Some("close")));
    assert!(client.is_closed_by_peer());
    fixture.assert_unharmed();
}

#[test]
fn head_returns_the_headers_of_get_without_a_body() {
    let fixture = Fixture::new();
    let mut client = fixture.connect();
    let got = client.get("/health");
    client.send(request("HEAD", "/health", &[], b""));
    let head = client.response_head();
    assert_eq!(head.status, 200);
    assert_eq!(head.header("content-length"), got.header("content-length"));
    assert_eq!(client.get("/health").status, 200, "there was no body to skip");
    fixture.assert_unharmed();
}

#[test]
fn pipelined_requests_are_answered_in_order() {
    let fixture = Fixture::new();
    let mut client = fixture.connect();
    let queues: Vec<String> = (0..50).map(|index| format!("pipelined-{index}")).collect();
    let mut bytes = Vec::new();
    for queue in &queues {
        let body = json!({ "queue": queue, "messages": [{ "payload": queue }] });
        bytes.extend(request("POST", PUSH, &[], body.to_string().as_bytes()));
        bytes.extend(request(
            "GET",
            &format!("/api/v1/ephemeral/pop?queue={queue}&autoAck=true&wait=true&timeout=60000"),
            &[],
            b"",
        ));
    }
    client.send(bytes);
    for queue in &queues {
        assert_eq!(client.response().status, 201);
        assert_eq!(payloads(&client.popped()), [json!(queue)]);
    }
    fixture.assert_unharmed();
}

#[test]
fn a_pipelined_request_waits_for_the_pop_before_it() {
    let fixture = Fixture::new();
    let mut client = fixture.connect();
    client.send_pop("queue=first&wait=true&timeout=300000&autoAck=true");
    client.send(request("POST", PUSH, &[], push_body(r#"[{"payload":1}]"#).as_bytes()));
    eventually("a waiting pop", || (fixture.broker.parked() == 2).then_some(()));
    fixture.connect().push("first", json!("go"));
    assert_eq!(payloads(&client.popped()), [json!("go")]);
    assert_eq!(client.response().status, 201);
    fixture.assert_unharmed();
}

#[test]
fn percent_encoded_names_match_the_names_in_bodies() {
    let fixture = Fixture::new();
    let mut client = fixture.connect();
    for (name, in_query, in_path) in [
        ("a b/c:é", "a+b%2Fc%3a%C3%A9", "a%20b%2Fc:%c3%a9"),
        ("100%", "100%25", "100%25"),
        ("a+b", "a%2Bb", "a+b"),
        ("q?x=1&y#z", "q%3Fx%3D1%26y%23z", "q%3fx=1&y%23z"),
        ("😀", "%F0%9F%98%80", "%f0%9f%98%80"),
    ] {
        client.push_to(name, name, json!(name));
        let popped = client.pop(&format!("queue={in_query}&partition={in_query}&group={in_query}"));
        assert_eq!(payloads(&popped), [json!(name)], "{name}");
        assert_eq!(popped[0].partition, name);
        assert_eq!(client.depth(in_path)["queue"], name);
        assert_eq!(client.ack(name, Some(name), &[&popped[0].id], "completed"), ["acked"]);
        let deleted = client.request("DELETE", &format!("/api/v1/ephemeral/queue/{in_path}"), b"");
        assert_eq!(deleted.json(), json!({ "queue": name, "deleted": true, "declared": false }));
    }
    fixture.assert_unharmed();
}

#[test]
fn the_error_for_an_invalid_name_in_the_path_tells_which_part_is_invalid() {
    let fixture = Fixture::new();
    let mut client = fixture.connect();
    for (method, path, named) in [
        ("DELETE", "/api/v1/ephemeral/queues/a%2/groups/b", "`queue` in the path"),
        ("DELETE", "/api/v1/ephemeral/queues/a/groups/%ff", "`group` in the path"),
        ("GET", "/api/v1/pop/queue/a%2", "`queue` in the path"),
    ] {
        let refused = client.request(method, path, b"");
        assert_eq!(refused.status, 400, "{path}");
        assert!(refused.text().contains(named), "{path}: {}", refused.text());
    }
    fixture.assert_unharmed();
}

#[test]
fn a_payload_of_several_megabytes_is_delivered_unchanged() {
    let fixture = Fixture::new();
    let payload = json!("x".repeat(short_or_long(3 << 20, 8 << 20)));
    let mut client = fixture.connect();
    client.push("big", payload.clone());
    let popped: Vec<Value> = payloads(&client.pop("queue=big&autoAck=true"));
    assert!(popped == [payload], "the payload was changed");
    fixture.assert_unharmed();
}

#[test]
fn a_client_that_does_not_read_blocks_only_itself() {
    const BYTES_MAX: &str = "67108864";
    let settings = [("QUEEN_EPHEMERAL_QUEUE_MAX_BYTES", BYTES_MAX), ("QUEEN_HTTP_MAX_ANSWER_BYTES", BYTES_MAX)];
    let fixture = Fixture::with(&settings);
    let mut pusher = fixture.connect();
    let bytes = short_or_long(3 << 20, 8 << 20);
    let body = format!(r#"{{"queue":"big","messages":[{{"payload":"{}"}}]}}"#, "x".repeat(bytes));
    for _ in 0..4 {
        assert_eq!(pusher.post(PUSH, &body).status, 201);
    }
    let mut slow = fixture.connect();
    slow.send_pop("queue=big&batch=4&autoAck=true");
    // The response is larger than any socket buffer, and the client does not read it.
    eventually("the delivery", || (pusher.depth("big")["pending"] == 0).then_some(()));
    for index in 0..short_or_long(20, 200) {
        pusher.push("q", json!(index));
        assert_eq!(pusher.pop("queue=q&autoAck=true").len(), 1);
    }
    let response = slow.response();
    assert!(
        response.status == 200 && response.body.len() > 4 * bytes,
        "the slow client gets all messages once it reads"
    );
    fixture.assert_unharmed();
}

//! Names, numbers and lists that are well-formed but not valid in a request.

use serde_json::json;

use super::{BAD_REQUEST, Fixture, PUSH, assert_fails, push_body};

#[test]
fn names_may_have_512_bytes_on_every_route_and_not_more() {
    let fixture = Fixture::new();
    let longest = "é".repeat(256);
    assert_eq!(longest.len(), 512);
    let too_long = format!("{longest}x");
    let escaped = |name: &str| name.bytes().map(|byte| format!("%{byte:02x}")).collect::<String>();

    let mut client = fixture.connect();
    client.push_to(&longest, &longest, json!(1));
    let pop = format!("queue={0}&partition={0}&group={0}&autoAck=true", escaped(&longest));
    assert_eq!(client.pop(&pop).len(), 1);

    let message = json!([{ "payload": 1 }]);
    let bodies = [
        ("push", json!({ "queue": too_long, "messages": message })),
        ("push", json!({ "queue": "q", "partition": too_long, "messages": message })),
        ("ack", json!({ "queue": too_long, "acks": [] })),
        ("ack", json!({ "queue": "q", "group": too_long, "acks": [] })),
        ("configure", json!({ "queue": too_long, "options": {} })),
        ("reset", json!({ "queue": too_long })),
    ];
    for (route, body) in bodies {
        fixture.expect_error("POST", &format!("/api/v1/ephemeral/{route}"), body.to_string(), BAD_REQUEST);
    }
    let too_long = escaped(&too_long);
    for query in
        [format!("queue={too_long}"), format!("queue=q&partition={too_long}"), format!("queue=q&group={too_long}")]
    {
        fixture.expect_error("GET", &format!("/api/v1/ephemeral/pop?{query}"), "", BAD_REQUEST);
    }
    fixture.expect_error("DELETE", &format!("/api/v1/ephemeral/queue/{too_long}"), "", BAD_REQUEST);
    fixture.expect_error("GET", &format!("/api/v1/ephemeral/queues/{too_long}/depth"), "", BAD_REQUEST);
    fixture.assert_unharmed();
}

#[test]
fn empty_names_and_control_characters_in_names_are_rejected() {
    let fixture = Fixture::new();
    for name in ["", "a\u{0}b", "\n", "tab\t", "\u{7f}"] {
        let message = json!([{ "payload": 1 }]);
        let push = json!({ "queue": name, "messages": message });
        fixture.expect_error("POST", PUSH, push.to_string(), BAD_REQUEST);
        let push = json!({ "queue": "q", "partition": name, "messages": message });
        fixture.expect_error("POST", PUSH, push.to_string(), BAD_REQUEST);
        let escaped: String = name.bytes().map(|byte| format!("%{byte:02x}")).collect();
        fixture.expect_error("GET", &format!("/api/v1/ephemeral/pop?queue={escaped}"), "", BAD_REQUEST);
        fixture.expect_error("GET", &format!("/api/v1/ephemeral/pop?queue=q&group={escaped}"), "", BAD_REQUEST);
    }
    fixture.expect_error("GET", "/api/v1/ephemeral/pop", "", BAD_REQUEST);
    fixture.expect_error("POST", PUSH, r#"{"queue":"\ud800","messages":[]}"#, BAD_REQUEST);
    fixture.assert_unharmed();
}

#[test]
fn the_error_for_an_invalid_pop_parameter_names_it() {
    let fixture = Fixture::new();
    for (parameter, value) in [
        ("batch", "0"),
        ("batch", "-1"),
        ("batch", "abc"),
        ("batch", "1.5"),
        ("batch", ""),
        ("batch", "1&batch=2"),
        ("timeout", "-1"),
        ("timeout", "abc"),
        ("timeout", ""),
        ("timeout", "18446744073709551616"),
        ("wait", "yes"),
        ("autoAck", "1"),
    ] {
        let target = format!("/api/v1/ephemeral/pop?queue=q&{parameter}={value}");
        let response = fixture.connect().get(&target);
        assert_fails(&response, BAD_REQUEST);
        let error = response.json()["error"].as_str().expect("a sentence").to_owned();
        assert!(error.contains(parameter), "{parameter} in {error:?}");
    }
    // Values above the limit are reduced to it, and a timeout of zero means no waiting.
    let mut client = fixture.connect();
    client.push("q", json!(1));
    assert_eq!(client.pop("queue=q&batch=10001&autoAck=true").len(), 1);
    assert!(client.pop("queue=q&wait=true&timeout=0&unknown=parameter").is_empty());
    fixture.assert_unharmed();
}

#[test]
fn the_error_for_an_invalid_queue_option_names_it() {
    let fixture = Fixture::new();
    for (option, value) in [
        ("maxLength", "1.5"),
        ("maxLength", "-1"),
        ("maxLength", "\"3\""),
        ("maxBytes", "1e2"),
        ("maxBytes", "18446744073709551616"),
        ("ttlSeconds", "true"),
        ("leaseSeconds", "[]"),
        ("retryLimit", "-0.5"),
        ("policy", "\"drop\""),
        ("windowBuffer", "5"),
        ("ttlSecond", "5"),
    ] {
        let body = format!(r#"{{"queue":"q","options":{{"{option}":{value}}}}}"#);
        let response = fixture.connect().post("/api/v1/ephemeral/configure", body);
        assert_fails(&response, BAD_REQUEST);
        let error = response.json()["error"].as_str().expect("a sentence").to_owned();
        assert!(error.contains(option), "{option} in {error:?}");
    }
    let unknown = json!({ "queue": "q", "options": { "ttlSecond": 5 } });
    let response = fixture.connect().post("/api/v1/ephemeral/configure", unknown.to_string());
    for known in ["maxBytes", "maxLength", "policy", "ttlSeconds", "leaseSeconds", "retryLimit", "windowBuffer"] {
        assert!(response.text().contains(known), "{known} in {}", response.text());
    }
    assert!(fixture.broker.row("q").is_none(), "nothing was declared");
    fixture.assert_unharmed();
}

#[test]
fn a_push_may_have_ten_thousand_messages_and_not_more() {
    let fixture = Fixture::new();
    let messages = |count: usize| push_body(&format!("[{}]", vec![r#"{"payload":1}"#; count].join(",")));
    fixture.expect_error("POST", PUSH, messages(10_001), BAD_REQUEST);
    let mut client = fixture.connect();
    let pushed = client.post(PUSH, messages(10_000));
    assert_eq!((pushed.status, pushed.text()), (201, r#"{"pushed":10000}"#));
    assert_eq!(client.pop("queue=q&batch=10000&autoAck=true").len(), 10_000);
    fixture.assert_unharmed();
}

#[test]
fn a_message_without_a_payload_fails_the_whole_push() {
    let fixture = Fixture::new();
    for messages in [r#"[{"payload":1},{}]"#, "[1]", "[null]", "7", "null", r#"{"payload":1}"#] {
        fixture.expect_error("POST", PUSH, push_body(messages), BAD_REQUEST);
    }
    fixture.expect_error("POST", PUSH, r#"{"queue":"q"}"#, BAD_REQUEST);
    fixture.expect_error("POST", PUSH, r#"{"messages":[]}"#, BAD_REQUEST);
    fixture.expect_error("POST", PUSH, r#"{"queue":7,"messages":[]}"#, BAD_REQUEST);
    fixture.expect_error("POST", PUSH, "[]", BAD_REQUEST);
    assert!(fixture.connect().pop("queue=q").is_empty(), "all or nothing");
    fixture.assert_unharmed();
}

/// Clients check the code, so malformed bodies and invalid fields have the same one.
#[test]
fn every_family_of_routes_has_one_code_for_all_invalid_requests() {
    let fixture = Fixture::new();
    let bodies = ["", "{", "{}x", "\u{1}", "[]", "7", r#"{"queue":7,"items":7,"messages":7,"entries":7,"enabled":7}"#];
    let mut client = fixture.connect();
    let mut expect_code = |method: &str, target: &str, body: &str, code: &str| {
        let response = client.request(method, target, body.as_bytes());
        assert_eq!(response.failure(), (400, code.to_owned()), "{method} {target} {body:?}: {}", response.text());
    };
    for body in bodies {
        for route in ["push", "ack", "request", "requests", "exchange", "serve", "configure", "reset"] {
            // An exchange without parts is valid and does nothing.
            if !["exchange", "serve"].contains(&route) || !body.starts_with("{\"") {
                expect_code("POST", &format!("/api/v1/ephemeral/{route}"), body, "ephemeral_bad_request");
            }
        }
        for route in ["push", "configure", "fetch", "partitions/changed", "system/ephemeral", "system/maintenance"] {
            expect_code("POST", &format!("/api/v1/{route}"), body, "bad_request");
        }
    }
    for (method, target) in [
        ("GET", "pop?queue=%ff"),
        ("GET", "pop?queue=q&queue=q"),
        ("GET", "queues?limit=x"),
        ("GET", "queues/%ff/depth"),
        ("GET", "queues/q/depth?group=%ff"),
        ("DELETE", "queue/%ff"),
    ] {
        expect_code(method, &format!("/api/v1/ephemeral/{target}"), "", "ephemeral_bad_request");
    }
    for (method, target) in [
        ("GET", "pop/queue/%ff"),
        ("GET", "pop/queue/q?batch=1&batch=1"),
        ("GET", "resources/queues/%ff"),
        ("DELETE", "resources/queues/%ff"),
        ("GET", "resources/partitions?queue=%ff"),
    ] {
        expect_code(method, &format!("/api/v1/{target}"), "", "bad_request");
    }
    fixture.assert_unharmed();
}

//! JSON that is malformed, too deeply nested, or unusual but valid.

use super::{BAD_REQUEST, Fixture, PUSH, push_body};

#[test]
fn truncated_json_is_rejected_and_the_connection_stays_usable() {
    let fixture = Fixture::new();
    let whole = push_body(r#"[{"payload":{"a":[1,"x\n"]}}]"#);
    for end in 0..whole.len() {
        fixture.expect_error("POST", PUSH, &whole[..end], BAD_REQUEST);
    }
    assert_eq!(fixture.connect().post(PUSH, whole).status, 201);
    fixture.assert_unharmed();
}

#[test]
fn text_after_the_json_is_rejected() {
    let fixture = Fixture::new();
    fixture.expect_error("POST", PUSH, push_body("[]") + "x", BAD_REQUEST);
    fixture.expect_error("POST", PUSH, push_body("[]") + "{}", BAD_REQUEST);
    fixture.assert_unharmed();
}

#[test]
fn json_with_a_hundred_thousand_levels_is_rejected_on_every_route() {
    let fixture = Fixture::new();
    let deep = "[".repeat(100_000) + &"]".repeat(100_000);
    let deep_objects = r#"{"a":"#.repeat(100_000) + "1" + &"}".repeat(100_000);
    fixture.expect_error("POST", PUSH, push_body(&format!(r#"[{{"payload":{deep}}}]"#)), BAD_REQUEST);
    fixture.expect_error("POST", PUSH, push_body(&format!(r#"[{{"payload":{deep_objects}}}]"#)), BAD_REQUEST);
    for route in ["push", "ack", "configure", "reset"] {
        let target = format!("/api/v1/ephemeral/{route}");
        fixture.expect_error("POST", &target, &deep, BAD_REQUEST);
        fixture.expect_error("POST", &target, "[".repeat(100_000), BAD_REQUEST);
        fixture.expect_error("POST", &target, format!(r#"{{"queue":"q","x":{deep}}}"#), BAD_REQUEST);
    }
    fixture.assert_unharmed();
}

#[test]
fn payloads_may_be_nested_up_to_the_depth_limit() {
    let fixture = Fixture::with(&[("QUEEN_JSON_DEPTH_MAX", "32")]);
    let nested = |depth: usize| push_body(&format!(r#"[{{"payload":{}{}}}]"#, "[".repeat(depth), "]".repeat(depth)));
    assert_eq!(fixture.connect().post(PUSH, nested(32)).status, 201);
    fixture.expect_error("POST", PUSH, nested(33), BAD_REQUEST);
    fixture.assert_unharmed();
}

#[test]
fn invalid_utf8_is_rejected_in_bodies_and_names() {
    let fixture = Fixture::new();
    let invalid: [&[u8]; 4] = [b"\xff", b"\xc3\x28", b"\xed\xa0\x80", b"\xf5\x80\x80\x80"];
    for bytes in invalid {
        let around = |before: &str, after: &str| [before.as_bytes(), bytes, after.as_bytes()].concat();
        fixture.expect_error("POST", PUSH, around(r#"{"queue":"q","messages":[{"payload":""#, r#""}]}"#), BAD_REQUEST);
        fixture.expect_error("POST", PUSH, around(r#"{"queue":""#, r#"","messages":[]}"#), BAD_REQUEST);

        let escaped: String = bytes.iter().map(|byte| format!("%{byte:02X}")).collect();
        let mut client = fixture.connect();
        for (method, target) in [
            ("GET", format!("/api/v1/ephemeral/pop?queue={escaped}")),
            ("GET", format!("/api/v1/ephemeral/pop?queue=q&group={escaped}")),
            ("DELETE", format!("/api/v1/ephemeral/queue/{escaped}")),
            ("GET", format!("/api/v1/ephemeral/queues/{escaped}/depth")),
        ] {
            let response = client.request(method, &target, b"");
            assert_eq!(response.status, 400, "{method} {target}: {}", response.text());
            response.code();
        }
        // A request line must not contain bytes beyond ASCII.
        let raw = [b"GET /api/v1/ephemeral/pop?queue=", bytes, b" HTTP/1.1\r\nhost: b\r\n\r\n"].concat();
        fixture.expect_error_and_close(raw, (400, "bad_request"));
    }
    fixture.assert_unharmed();
}

#[test]
fn payloads_with_nul_and_lone_surrogates_are_returned_byte_for_byte() {
    let fixture = Fixture::new();
    let mut client = fixture.connect();
    let payloads = [
        r#""\u0000""#,
        r#""a\u0000b\u0000""#,
        r#""\ud800""#,
        r#""\udfff\ud83d x""#,
        r#""\uD83D\uDE00 and 😀""#,
        r#"{"b" : 1,  "a":2, "b":3, "\ud800":null}"#,
        "1e999",
        "-0.0e-00",
        "123456789012345678901234567890.000",
        r#"[ ]"#,
        "null",
        r#""\/\b\f\t""#,
    ];
    for payload in payloads {
        let pushed = client.post(PUSH, push_body(&format!(r#"[{{"payload": {payload} , "x":1}}]"#)));
        assert_eq!(pushed.status, 201, "{payload}: {}", pushed.text());
        let popped = client.get("/api/v1/ephemeral/pop?queue=q&autoAck=true");
        let expected = format!(r#""payload":{payload}}}"#);
        assert!(popped.text().contains(&expected), "{payload} in {}", popped.text());
    }
    fixture.assert_unharmed();
}

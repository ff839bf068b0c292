//! Ambiguous or endless HTTP, and input that is not HTTP. The broker rejects it and closes the connection.

use super::{Fixture, PUSH};

#[test]
fn a_content_length_of_a_gigabyte_is_rejected_before_the_body_arrives() {
    let fixture = Fixture::new();
    let head = format!("POST {PUSH} HTTP/1.1\r\nhost: b\r\ncontent-length: 1000000000\r\n\r\n");
    fixture.expect_error_and_close(&head, (413, "payload_too_large"));
    fixture.expect_error_and_close(head + "{\"queue\":", (413, "payload_too_large"));
    fixture.assert_unharmed();
}

#[test]
fn a_chunked_body_is_rejected_as_soon_as_it_exceeds_the_limit() {
    let fixture = Fixture::with(&[("QUEEN_MAX_BODY_BYTES", "100000")]);
    let mut bytes = format!("POST {PUSH} HTTP/1.1\r\nhost: b\r\ntransfer-encoding: chunked\r\n\r\n").into_bytes();
    for _ in 0..11 {
        bytes.extend_from_slice(format!("2710\r\n{}\r\n", " ".repeat(10_000)).as_bytes());
    }
    fixture.expect_error_and_close(bytes, (413, "payload_too_large"));
    fixture.assert_unharmed();
}

#[test]
fn ambiguous_lengths_are_rejected() {
    let fixture = Fixture::new();
    for lines in [
        "content-length: 2\r\ncontent-length: 3",
        "content-length: 2\r\ncontent-length: 2",
        "content-length: 2, 2",
        "content-length: 2\r\ntransfer-encoding: chunked",
        "transfer-encoding: chunked\r\ncontent-length: 2",
        "transfer-encoding: gzip, chunked",
        "transfer-encoding: chunked\r\ntransfer-encoding: chunked",
        "content-length: +2",
        "content-length: -2",
        "content-length: 0x2",
        "content-length: 99999999999999999999999",
        "content-length:\r\n 2",
        "content-length : 2",
    ] {
        let bytes = format!("POST {PUSH} HTTP/1.1\r\nhost: b\r\n{lines}\r\n\r\n{{}}");
        let mut hostile = fixture.connect();
        hostile.send(bytes);
        let response = hostile.response();
        assert!(matches!(response.status, 400 | 413), "{lines:?}: {response:?}");
        response.code();
        assert!(hostile.is_closed_by_peer(), "{lines:?} closes the connection");
    }
    fixture.assert_unharmed();
}

#[test]
fn a_bare_line_feed_is_rejected_in_chunks_and_heads() {
    let fixture = Fixture::new();
    let chunked = format!("POST {PUSH} HTTP/1.1\r\nhost: b\r\ntransfer-encoding: chunked\r\n\r\n");
    for body in
        ["2\n{}\r\n0\r\n\r\n", "2\r\n{}\n0\r\n\r\n", "2;x=\n\r\n{}\r\n0\r\n\r\n", "\n2\r\n{}\r\n0\r\n\r\n", "zz\r\n"]
    {
        fixture.expect_error_and_close(format!("{chunked}{body}"), (400, "bad_request"));
    }
    fixture.expect_error_and_close("GET /health HTTP/1.1\nhost: b\n\n", (400, "bad_request"));
    fixture.expect_error_and_close("GET /health HTTP/1.1\r\nhost: b\n\r\n", (400, "bad_request"));
    fixture.assert_unharmed();
}

#[test]
fn a_chunk_size_that_overflows_is_rejected() {
    let fixture = Fixture::new();
    let head = format!("POST {PUSH} HTTP/1.1\r\nhost: b\r\ntransfer-encoding: chunked\r\n\r\n");
    for size in ["ffffffffffffffff", "fffffffffffffffff", "10000000000000000", "7fffffffffffffff"] {
        let mut hostile = fixture.connect();
        hostile.send(format!("{head}{size}\r\n{{}}"));
        let response = hostile.response();
        assert!(matches!(response.status, 400 | 413), "{size}: {response:?}");
        response.code();
        assert!(hostile.is_closed_by_peer());
    }
    fixture.assert_unharmed();
}

#[test]
fn a_request_head_beyond_the_limit_is_rejected() {
    let fixture = Fixture::new();
    fixture.expect_error_and_close(
        format!("GET /health HTTP/1.1\r\nhost: b\r\nx: {}", "y".repeat(200_000)),
        (431, "head_too_large"),
    );
    fixture.expect_error_and_close(format!("GET /{}", "y".repeat(200_000)), (431, "head_too_large"));
    let many = "x: y\r\n".repeat(2_000);
    fixture.expect_error_and_close(format!("GET /health HTTP/1.1\r\nhost: b\r\n{many}\r\n"), (431, "head_too_large"));
    fixture.assert_unharmed();
}

#[test]
fn invalid_http_is_rejected() {
    let fixture = Fixture::new();
    fixture.expect_error_and_close("\u{16}\u{3}\u{1}\u{2}\u{0}\u{1}\u{0}\u{1}\r\n\r\n", (400, "bad_request"));
    fixture.expect_error_and_close("hello\r\n\r\n", (400, "bad_request"));
    fixture.expect_error_and_close("GET /health HTTP/1.1\r\n\r\n", (400, "bad_request"));
    fixture.expect_error_and_close("GET /health HTTP/1.1\r\nhost: a\r\nhost: b\r\n\r\n", (400, "bad_request"));
    fixture.expect_error_and_close("GET /health HTTP/1.1\r\nhost: b\r\nx y: z\r\n\r\n", (400, "bad_request"));
    fixture.expect_error_and_close("GET /health HTTP/1.1\r\nhost: b\r\nx: y\r\n folded\r\n\r\n", (400, "bad_request"));
    fixture.assert_unharmed();
}

#[test]
fn an_unsupported_http_version_is_505() {
    let fixture = Fixture::new();
    fixture.expect_error_and_close("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", (505, "http_version"));
    fixture.expect_error_and_close("GET /health HTTP/1.2\r\nhost: b\r\n\r\n", (505, "http_version"));
    fixture.assert_unharmed();
}

//! HTTP responses, appended to a connection's output. The heads of the common ones are constants.

use std::io::Write;

use crate::json::write::{Value, append_u64, member};

/// The content type of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContentType {
    /// `application/json`
    Json,
    /// A JSON value on each line.
    JsonLines,
    /// The text format of Prometheus, version 0.0.4.
    Prometheus,
    /// A page for a browser.
    Html,
    /// A style sheet.
    Css,
    /// A script.
    JavaScript,
    /// A vector image.
    Svg,
    /// Plain text.
    Text,
}

impl ContentType {
    fn as_str(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::JsonLines => "application/x-ndjson",
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::Html => "text/html; charset=utf-8",
            Self::Css => "text/css; charset=utf-8",
            Self::JavaScript => "text/javascript; charset=utf-8",
            Self::Svg => "image/svg+xml",
            Self::Text => "text/plain; charset=utf-8",
        }
    }
}

/// The head of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head<'a> {
    /// The status code, three digits.
    pub status: u16,
    /// False adds `connection: close`.
    pub keep_alive: bool,
    /// The type of the body.
    pub content_type: ContentType,
    /// `retry-after`, in seconds.
    pub retry_after_s: Option<u32>,
    /// `allow`: the methods of the route, as the header has them.
    pub allow: Option<&'static str>,
    /// Adds `www-authenticate: Bearer`.
    pub wants_token: bool,
    /// Adds `cache-control: no-cache`.
    pub no_cache: bool,
    /// For the response to HEAD: it has the body's length, but not the body.
    pub body_omitted: bool,
    /// The client speaks HTTP/1.0 and needs `connection: keep-alive` to know that the connection stays open.
    pub http10: bool,
    /// More header lines, each beginning with CRLF.
    pub extra: &'a str,
}

impl Head<'_> {
    /// The head of a JSON response on a connection that stays open.
    pub const fn json(status: u16) -> Self {
        Self {
            status,
            keep_alive: true,
            content_type: ContentType::Json,
            retry_after_s: None,
            allow: None,
            wants_token: false,
            no_cache: false,
            body_omitted: false,
            http10: false,
            extra: "",
        }
    }
}

const OK_JSON: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: ";
const CREATED_JSON: &[u8] = b"HTTP/1.1 201 Created\r\ncontent-type: application/json\r\ncontent-length: ";

/// Whether a response has a body. If not, its head has neither a content type nor a content length.
fn has_body(status: u16) -> bool {
    !matches!(status, 204 | 304)
}

/// Appends a response.
pub fn write(out: &mut Vec<u8>, head: &Head<'_>, body: &[u8]) {
    write_head(out, head, body.len());
    if !head.body_omitted {
        queen_coop::append(out, body);
    }
}

/// Appends the head of a response with a body of `body_bytes`. The caller appends the body, unless the head has
/// `body_omitted`.
pub fn write_head(out: &mut Vec<u8>, head: &Head<'_>, body_bytes: usize) {
    let common = Head { body_omitted: head.body_omitted, ..Head::json(head.status) };
    match head.status {
        200 if *head == common => out.extend_from_slice(OK_JSON),
        201 if *head == common => out.extend_from_slice(CREATED_JSON),
        status if has_body(status) => {
            write_fields(out, head);
            field(out, "content-length", "");
        }
        _ => write_fields(out, head),
    }
    if has_body(head.status) {
        append_u64(out, body_bytes as u64);
    } else {
        debug_assert_eq!(body_bytes, 0, "the status has no body");
    }
    out.extend_from_slice(b"\r\n\r\n");
}

/// Appends the head of a response whose body follows in [pieces](write_piece). HTTP/1.0 has no chunks, so there the caller
/// ends the body by closing the connection.
pub fn write_head_of_stream(out: &mut Vec<u8>, head: &Head<'_>) {
    write_fields(out, head);
    if !head.http10 {
        field(out, "transfer-encoding", "chunked");
    }
    // Otherwise nginx holds the pieces back.
    field(out, "x-accel-buffering", "no");
    out.extend_from_slice(b"\r\n\r\n");
}

/// Appends a piece of that body, which may be empty.
pub fn write_piece(out: &mut Vec<u8>, head: &Head<'_>, piece: &[u8], is_last: bool) {
    const FRAMING_BYTES_MAX: usize = 32;
    if head.http10 {
        return queen_coop::append(out, piece);
    }
    if !piece.is_empty() {
        queen_coop::reserve(out, piece.len() + FRAMING_BYTES_MAX);
        write!(out, "{:x}\r\n", piece.len()).expect("a vector takes all bytes");
        queen_coop::append(out, piece);
        out.extend_from_slice(b"\r\n");
    }
    if is_last {
        out.extend_from_slice(b"0\r\n\r\n");
    }
}

/// The status line, and the headers that do not frame the body.
fn write_fields(out: &mut Vec<u8>, head: &Head<'_>) {
    // Responses to HTTP/1.0 clients have version 1.1 too: it is the version that the broker speaks (RFC 9110, section
    // 2.5), and the framing is valid in both.
    out.extend_from_slice(b"HTTP/1.1 ");
    append_u64(out, head.status.into());
    out.push(b' ');
    out.extend_from_slice(reason(head.status).as_bytes());
    if has_body(head.status) {
        field(out, "content-type", head.content_type.as_str());
    }
    if !head.keep_alive {
        field(out, "connection", "close");
    } else if head.http10 {
        field(out, "connection", "keep-alive");
    }
    if let Some(seconds) = head.retry_after_s {
        field(out, "retry-after", "");
        append_u64(out, seconds.into());
    }
    if let Some(methods) = head.allow {
        field(out, "allow", methods);
    }
    if head.wants_token {
        field(out, "www-authenticate", "Bearer");
    }
    if head.no_cache {
        field(out, "cache-control", "no-cache");
    }
    out.extend_from_slice(head.extra.as_bytes());
}

/// Ends the previous line and begins that of a header.
fn field(out: &mut Vec<u8>, name: &str, value: &str) {
    for piece in ["\r\n", name, ": ", value] {
        out.extend_from_slice(piece.as_bytes());
    }
}

/// The reason phrase. It is empty, as RFC 9112 allows, for a status that the broker does not use.
fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        201 => "Created",
        202 => "Accepted",
        204 => "No Content",
        304 => "Not Modified",
        307 => "Temporary Redirect",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        408 => "Request Timeout",
        409 => "Conflict",
        412 => "Precondition Failed",
        413 => "Content Too Large",
        417 => "Expectation Failed",
        426 => "Upgrade Required",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        502 => "Bad Gateway",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        505 => "HTTP Version Not Supported",
        _ => "",
    }
}

/// Appends the body of an error response: `{"error":…,"code":…}`.
pub fn append_error(out: &mut Vec<u8>, error: &str, code: &str) {
    Value::new(out).object(|out| {
        member(out, "error").text(error);
        member(out, "code").text(code);
    });
}

#[cfg(test)]
mod tests {
    use super::{ContentType, Head, append_error, write};

    fn written(head: Head<'_>, body: &str) -> String {
        let mut out = Vec::new();
        write(&mut out, &head, body.as_bytes());
        String::from_utf8(out).expect("heads are ASCII")
    }

    #[test]
    fn a_common_response_has_type_and_length() {
        assert_eq!(
            written(Head::json(201), "{\"pushed\":1}"),
            "HTTP/1.1 201 Created\r\ncontent-type: application/json\r\ncontent-length: 12\r\n\r\n{\"pushed\":1}"
        );
    }

    #[test]
    fn constant_heads_equal_generated_ones() {
        for status in [200, 201] {
            let constant = written(Head::json(status), "{}");
            let mut generated = Vec::new();
            super::write_fields(&mut generated, &Head::json(status));
            assert_eq!(constant.as_bytes(), [&generated[..], b"\r\ncontent-length: 2\r\n\r\n{}"].concat());
        }
    }

    #[test]
    fn every_requested_header_is_written() {
        let head = Head {
            keep_alive: false,
            content_type: ContentType::Prometheus,
            retry_after_s: Some(3),
            allow: Some("GET, HEAD"),
            wants_token: true,
            no_cache: true,
            extra: "\r\nx-queen-ignored: a",
            ..Head::json(405)
        };
        assert_eq!(
            written(head, "x"),
            "HTTP/1.1 405 Method Not Allowed\r\ncontent-type: text/plain; version=0.0.4; charset=utf-8\r\n\
             connection: close\r\nretry-after: 3\r\nallow: GET, HEAD\r\nwww-authenticate: Bearer\r\ncache-control: no-cache\r\n\
             x-queen-ignored: a\r\ncontent-length: 1\r\n\r\nx"
        );
    }

    #[test]
    fn the_response_to_head_has_the_length_and_no_body() {
        let head = Head { body_omitted: true, ..Head::json(200) };
        assert!(written(head, "12345").ends_with("content-length: 5\r\n\r\n"));
    }

    #[test]
    fn a_204_response_has_no_content_headers() {
        assert_eq!(written(Head::json(204), ""), "HTTP/1.1 204 No Content\r\n\r\n");
        let head = Head { keep_alive: false, ..Head::json(204) };
        assert_eq!(written(head, ""), "HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n");
    }

    #[test]
    fn an_http_1_0_client_gets_a_keep_alive_header() {
        let head = Head { http10: true, ..Head::json(200) };
        assert!(written(head, "").contains("\r\nconnection: keep-alive\r\n"));
        assert!(written(Head { keep_alive: false, ..head }, "").contains("\r\nconnection: close\r\n"));
    }

    #[test]
    fn an_error_has_a_message_and_a_code() {
        let mut out = Vec::new();
        append_error(&mut out, "no \"such\" route", "no_such_route");
        assert_eq!(out, br#"{"error":"no \"such\" route","code":"no_such_route"}"#);
    }
}

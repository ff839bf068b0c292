//! The HTTP decoder. How the bytes of a connection are split into reads does not change what they mean.

use queen_wire::http::{
    Decoded, Decoder, HttpError, Limits, Pipeline, Request,
    browser::{Hosts, Origins},
};

/// Small limits, so that inputs of a few hundred bytes reach all of them.
const LIMITS: Limits = Limits { head_bytes_max: 256, headers_max: 8, body_bytes_max: 128 };

/// Decodes `data` as a connection in one read, byte by byte, and in two halves, and asserts that the requests and the
/// final error are the same.
pub fn http(data: &[u8]) {
    lists(data);
    // An unfinished head can be refused sooner or later, depending on the reads. So every head is finished.
    // The input comes twice, so that heads repeat.
    let bytes = [data, data, b"\r\n\r\n"].concat();
    let whole = read(&bytes, bytes.len());
    assert_eq!(read(&bytes, 1), whole, "byte by byte");
    assert_eq!(read(&bytes, bytes.len().div_ceil(2)), whole, "in two halves");
}

/// A list of origins or hosts reads back as it is shown, and allows what it names.
fn lists(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Some(origins) = Origins::parse(&text) {
        assert_eq!(Origins::parse(&origins.to_string()), Some(origins));
    }
    if let Some(hosts) = Hosts::parse(&text) {
        assert!(text.split(',').all(|host| hosts.allow(host.trim().as_bytes())), "{hosts}");
        assert_eq!(Hosts::parse(&hosts.to_string()), Some(hosts));
    }
}

/// The requests of a connection as text, and the error that ended it, if any.
fn read(bytes: &[u8], read_bytes: usize) -> (Vec<String>, Option<HttpError>) {
    let (mut decoder, mut pipeline) = (Decoder::new(), Pipeline::<()>::default());
    let mut requests = Vec::new();
    let mut start = 0;
    let mut end = read_bytes.min(bytes.len());
    loop {
        match pipeline.decode(&mut decoder, &bytes[start..end], &LIMITS).0 {
            Decoded::NeedMore { consumed } => {
                start += consumed;
                if end == bytes.len() {
                    return (requests, None);
                }
                end = (end + read_bytes).min(bytes.len());
            }
            Decoded::ExpectContinue => {}
            Decoded::Request { request, consumed } => {
                check(&request);
                requests.push(format!("{request:?}"));
                start += consumed;
            }
            Decoded::Failed(error) => return (requests, Some(error)),
        }
        assert!(start <= end, "the decoder consumed more than was read");
    }
}

fn check(request: &Request<'_>) {
    if let Some(read) = request.conditions.map(queen_wire::durable::Preconditions::parse) {
        let tags: Vec<_> = read.if_match.iter().chain(&read.if_none_match).collect();
        assert!(read.has_date || !tags.is_empty(), "a conditional header is lost");
        assert!(!tags.iter().any(|tags| tags.matches(0)), "a key that does not exist matches");
    }
    assert!(request.body.len() as u64 <= LIMITS.body_bytes_max, "the body is over its limit");
    assert!(request.path.starts_with('/') || request.path == "*", "not a path: {:?}", request.path);
    assert!(!request.path.contains(['?', '#', ' ', '\r', '\n', '\0']), "{:?}", request.path);
    for value in [request.tenant, request.authorization].into_iter().flatten() {
        assert!(!value.contains(&b'\n') && value.trim_ascii() == value, "the header value is not trimmed: {value:?}");
    }
}

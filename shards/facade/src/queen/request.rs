//! From a call to an HTTP request.

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request, header};

use super::{Call, QueenConfig};

/// The longest token. Servers refuse heads that are much larger.
const TOKEN_BYTES_MAX: usize = 16 * 1024;

const USER_AGENT: &str = concat!("queen-kafka/", env!("CARGO_PKG_VERSION"));

/// Who makes a call.
#[derive(Clone, Copy)]
pub(crate) struct Caller<'a> {
    pub(crate) token: Option<&'a str>,
    pub(crate) server_name: Option<&'a str>,
}

/// Whether a text can be sent as a bearer token.
pub(crate) fn is_token(text: &str) -> bool {
    text.len() <= TOKEN_BYTES_MAX && !text.trim().is_empty() && text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

/// # Errors
/// The path or a header has a character that HTTP does not allow there.
pub(super) fn request(
    config: &QueenConfig,
    caller: Caller<'_>,
    call: &Call,
) -> Result<Request<Full<Bytes>>, hyper::http::Error> {
    let mut request = Request::builder()
        .method(call.method.clone())
        .uri(format!("{}{}", config.prefix, call.path))
        .header(header::HOST, caller.server_name.unwrap_or(&config.authority))
        .header(header::USER_AGENT, header::HeaderValue::from_static(USER_AGENT));
    if let Some(token) = caller.token {
        request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
    }
    if call.method == Method::POST {
        request = request.header(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
    }
    request.body(Full::new(call.body.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_a_client_sends_can_add_a_line_to_the_head() {
        let config = QueenConfig::new("http://queen/cell", None, true).expect("it is valid");
        let made = |token, server_name, path: &str| request(&config, Caller { token, server_name }, &Call::get(path));
        let line = "a\r\nx-queen-tenant: b";
        assert!(made(Some(line), None, "/").is_err() && made(None, Some(line), "/").is_err());
        assert!(made(None, None, &format!("/{line}")).is_err());
        let named = made(None, None, &format!("/{}", super::super::escaped("a/b?\r\n"))).expect("it is escaped");
        assert_eq!(named.uri(), "/cell/a%2Fb%3F%0D%0A");
    }
}

//! The opening handshake of a WebSocket (RFC 6455, section 4), as server and as client.

use std::{io, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use queen_listener::net::{stream::Stream, upgrade::Address};
use queen_wire::http::{Method, Request};
use ring::{
    digest,
    rand::{SecureRandom as _, SystemRandom},
};
use rustls::ClientConfig;

use crate::shard::error::{ApiError, Code};

/// The length of a key before it is encoded.
const KEY_BYTES: usize = 16;

/// Whether a request is meant to open a WebSocket.
pub(super) fn is_attempt(request: &Request<'_>) -> bool {
    (request.websocket_key.is_some() || asks_for_websocket(request)) && request.path == "/"
}

fn asks_for_websocket(request: &Request<'_>) -> bool {
    request.upgrade.is_some_and(|protocols| lists(protocols, "websocket"))
}

/// Whether the value of a header is a list with this word in it.
fn lists(value: &[u8], word: &str) -> bool {
    value.split(|byte| *byte == b',').any(|element| element.trim_ascii().eq_ignore_ascii_case(word.as_bytes()))
}

/// Checks the request of a client.
pub(crate) fn check(request: &Request<'_>) -> Result<(), ApiError> {
    let wrong = |message: &'static str| Err(ApiError::new(Code::BadRequest, message));
    if request.method != Method::Get || request.http10 {
        return wrong("A WebSocket is opened with GET and HTTP/1.1");
    }
    if !asks_for_websocket(request) {
        return wrong("A WebSocket needs `Connection: Upgrade` and `Upgrade: websocket`; a proxy has to pass them on");
    }
    match request.is_websocket_13 {
        None => return wrong("A WebSocket needs `Sec-WebSocket-Version: 13`"),
        Some(false) => return Err(ApiError::new(Code::UpgradeRequired, "Sec-WebSocket-Version must be 13")),
        Some(true) => {}
    }
    if !request.websocket_key.is_some_and(|key| STANDARD.decode(key).is_ok_and(|key| key.len() == KEY_BYTES)) {
        return wrong("A WebSocket needs one Sec-WebSocket-Key, which is 16 bytes in base64");
    }
    Ok(())
}

/// The header lines of a refusal, each beginning with CRLF.
pub(crate) fn header_lines(refusal: &ApiError) -> &'static str {
    match refusal.code {
        Code::UpgradeRequired => "\r\nupgrade: websocket\r\nconnection: upgrade\r\nsec-websocket-version: 13",
        _ => "",
    }
}

/// The response that turns a connection into a link.
pub(crate) fn switching(request: &Request<'_>) -> Vec<u8> {
    let accept = accept(request.websocket_key.unwrap_or_default());
    let head = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n";
    format!("{head}Sec-WebSocket-Accept: {accept}\r\n\r\n").into_bytes()
}

/// What a server answers to a key.
fn accept(key: &[u8]) -> String {
    let mut digest = digest::Context::new(&digest::SHA1_FOR_LEGACY_USE_ONLY);
    digest.update(key);
    digest.update(b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11");
    STANDARD.encode(digest.finish())
}

/// Opens a WebSocket. Returns it with the bytes that have arrived on it already.
pub(super) async fn dial(address: &Address, tls: Option<&Arc<ClientConfig>>) -> io::Result<(Stream, Vec<u8>)> {
    let key = STANDARD.encode(random::<KEY_BYTES>());
    let lines = format!("Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {key}\r\n");
    let check = |head: &[u8]| {
        check_response(head, &key).map_err(|why| io::Error::other(format!("the response to the upgrade {why}")))
    };
    address.upgrade_if(tls, "/", &lines, check).await
}

/// Checks the head of a response with the status 101.
fn check_response(head: &[u8], key: &str) -> Result<(), &'static str> {
    let head = String::from_utf8_lossy(head);
    let values = |name: &'static str| {
        let headers = head.lines().filter_map(|line| line.split_once(':'));
        headers.filter(move |(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    };
    if !values("upgrade").any(|value| value.eq_ignore_ascii_case("websocket")) {
        return Err("has no `Upgrade: websocket`");
    }
    if !values("connection").any(|value| lists(value.as_bytes(), "upgrade")) {
        return Err("has no `Connection: Upgrade`");
    }
    if !values("sec-websocket-accept").eq([accept(key.as_bytes())]) {
        return Err("has no Sec-WebSocket-Accept that fits the key");
    }
    if values("sec-websocket-extensions").chain(values("sec-websocket-protocol")).any(|value| !value.is_empty()) {
        return Err("names an extension or a subprotocol that was not offered");
    }
    Ok(())
}

/// Bytes that nobody can predict.
pub(super) fn random<const BYTES: usize>() -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    SystemRandom::new().fill(&mut bytes).expect("the kernel has random numbers");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_has_to_fit_the_request() {
        // The key and its answer are the example of the RFC.
        let good = "HTTP/1.1 101 OK\r\nupgrade: WebSocket\r\nConnection: keep-alive, Upgrade\r\n\
                    Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n";
        let check = |head: &str| check_response(head.as_bytes(), "dGhlIHNhbXBsZSBub25jZQ==");
        assert_eq!(check(good), Ok(()));
        for (head, named) in [
            (good.replace("WebSocket\r", "h2c\r"), "Upgrade: websocket"),
            (good.replace(", Upgrade", ""), "Connection"),
            (good.replace("s3p", "S3P"), "Accept"),
            (good.replace("Accept", "Other"), "Accept"),
            (format!("{good}Sec-WebSocket-Extensions: permessage-deflate\r\n"), "extension"),
            (format!("{good}Sec-WebSocket-Protocol: chat\r\n"), "subprotocol"),
        ] {
            assert!(check(&head).is_err_and(|why| why.contains(named)), "{head}");
        }
    }
}

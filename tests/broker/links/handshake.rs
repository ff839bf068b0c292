//! The request that opens a link.

use super::socket::UPGRADE;
use crate::common::Broker;

#[test]
fn another_version_of_websocket_is_told_which_one_to_use() {
    let broker = Broker::start(&[]);
    for version in ["8", "14", "13, 8", "13\r\nSec-WebSocket-Version: 13"] {
        let mut connection = broker.connect();
        connection.send(UPGRADE.replace("Version: 13", &format!("Version: {version}")) + "\r\n");
        let response = connection.response();
        assert_eq!((response.status, response.header("sec-websocket-version")), (426, Some("13")), "{version}");
    }
}

#[test]
fn a_wrong_request_for_a_link_is_told_what_is_wrong() {
    let broker = Broker::start(&[]);
    for (right, wrong, status, named) in [
        ("GET", "POST", 400, "GET"),
        ("HTTP/1.1", "HTTP/1.0", 400, "HTTP/1.1"),
        ("Connection: Upgrade", "Connection: keep-alive", 400, "Connection: Upgrade"),
        ("Upgrade: websocket", "Upgrade: h2c", 400, "Upgrade: websocket"),
        ("Sec-WebSocket-Version", "Other", 400, "Sec-WebSocket-Version"),
        ("Sec-WebSocket-Key", "Other", 400, "Sec-WebSocket-Key"),
        ("dGhlIHNh", "", 400, "Sec-WebSocket-Key"),
        ("dGhl", "d!hl", 400, "Sec-WebSocket-Key"),
        ("Host:", "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nHost:", 400, "Sec-WebSocket-Key"),
        ("Host:", "Origin: http://example.com\r\nHost:", 403, "Origin"),
    ] {
        let mut connection = broker.connect();
        connection.send(UPGRADE.replace(right, wrong) + "\r\n");
        let response = connection.response();
        assert!(response.status == status && response.text().contains(named), "{wrong}: {}", response.text());
    }
}

#[test]
fn what_a_client_offers_besides_is_declined() {
    let broker = Broker::start(&[]);
    let mut connection = broker.connect();
    let offers = "Sec-WebSocket-Protocol: chat\r\nSec-WebSocket-Extensions: permessage-deflate\r\n\r\n";
    connection.send(UPGRADE.replace("Upgrade: websocket", "upgrade: other/2, WebSocket") + offers);
    let response = connection.response_head();
    assert_eq!((response.status, response.header("sec-websocket-accept")), (101, Some("s3pPLMBiTxaQ9kYGzzhZRbK+xOo=")));
    assert_eq!((response.header("sec-websocket-protocol"), response.header("sec-websocket-extensions")), (None, None));
}

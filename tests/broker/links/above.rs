//! The broker as a client: its link to a broker above.

use std::net::TcpListener;

use queen_testing::eventually;
use queen_wire::websocket::Opcode;

use super::socket::{Socket, UPGRADE, bytes, command, head, masked, publication, text};
use crate::common::Broker;

fn key_of(request: &str) -> &str {
    request.lines().find_map(|line| line.strip_prefix("Sec-WebSocket-Key: ")).expect("a key")
}

/// Takes the next connection of a broker below, and answers its request as that broker itself would, after an edit.
fn accept(listener: &TcpListener, below: &Broker, edit: impl Fn(String) -> String) -> (Socket, String) {
    let mut link = Socket::new(listener.accept().expect("a connection").0);
    let request = link.head();
    let mut other = Socket::new(std::net::TcpStream::connect(below.address()).expect("a connection"));
    other.write(format!("{}\r\n", UPGRADE.replace(key_of(UPGRADE), key_of(&request))).as_bytes());
    link.write(edit(other.head()).as_bytes());
    (link, key_of(&request).to_owned())
}

#[test]
fn a_broker_below_follows_the_rules_for_clients() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("ws://{}", listener.local_addr().expect("a port"));
    let below = Broker::start(&[("QUEEN_REMBUS_LINKS", &url)]);
    let (mut link, first_key) = accept(&listener, &below, |response| response.replace("Accept: ", "Accept: A"));
    assert!(link.ends(), "it sends nothing on what is no WebSocket");
    eventually("the cause", || below.log().contains("Sec-WebSocket-Accept").then_some(()));

    let (mut link, second_key) = accept(&listener, &below, |response| response);
    assert_ne!(first_key, second_key);
    let (_, mask, _identity) = link.try_frame().expect("a frame");
    assert_eq!(mask.len(), 4);
    link.write(&masked(Opcode::Ping, b""));
    assert_eq!(link.closing().0, 1002, "a server must not mask");
    drop(link);

    let (mut link, _) = accept(&listener, &below, |response| response);
    link.write(b"\x88\x06\x03\xf5full");
    assert_eq!(link.closing().0, 1013);
    eventually("the reason", || below.log().contains("closed the link with 1013: full").then_some(()));
}

#[test]
fn more_topics_than_one_component_may_have_are_served_below_one_link() {
    let above = Broker::start(&[]);
    let url = format!("ws://{}", above.address());
    let below = Broker::start(&[("QUEEN_REMBUS_LINKS", &url), ("QUEEN_REMBUS_NAME", "below")]);
    eventually("the link", || below.log().contains("joined the broker above").then_some(()));
    let (mut many, mut last) = (Socket::open(&below), Socket::open(&below));
    let topics = [head(0x80, 10_000), (0..10_000).flat_map(|number| text(&format!("{number}/*"))).collect()].concat();
    assert_eq!(many.ask(&command("setup", "__config__", &[("subscribers", &topics)])), 0);
    assert_eq!(many.ask(&command("subscribe", "one too many", &[])), 10);
    last.subscribe("last");
    let is_known = || above.connect().get("/metrics/prometheus").text().contains("\nqueen_rembus_topics 10001\n");
    eventually("the topic above", || is_known().then_some(()));
    // What goes up is masked in pieces, and what comes down is not.
    let (mut publisher, args) = (Socket::open(&above), bytes(200_001));
    publisher.send(&publication("last", &args));
    assert!(last.next(Opcode::Binary).ends_with(&args));
    publisher.subscribe("up");
    let is_known = || below.connect().get("/metrics/prometheus").text().contains("\nqueen_rembus_topics 10002\n");
    eventually("the topic below", || is_known().then_some(()));
    last.send(&publication("up", &args));
    assert!(publisher.next(Opcode::Binary).ends_with(&args));
}

//! Clients that come while a broker of a cluster is stopping. The port stays open for peers, and clients get an error.

use std::{
    net::TcpStream,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use serde_json::json;

use super::{
    SECRET,
    cluster::{MeshNode, free_port, node_settings},
};
use crate::common::{Broker, Connection, eventually, request};

/// Starts a broker whose peer does not exist. Its stop waits for requests in flight without a time limit.
fn start(start: impl FnOnce(&[(&str, &str)]) -> Broker) -> Broker {
    let own = node_settings(&MeshNode { id: "queen-1", port: free_port(), peers: &[free_port()] });
    let settings = [
        ("QUEEN_SYNC_SECRET", SECRET),
        ("QUEEN_SHUTDOWN_GRACE_MS", "3600000"),
        ("QUEEN_HTTP_HEADER_TIMEOUT_MS", "3600000"),
    ];
    let own = own.iter().map(|(name, value)| (*name, &**value));
    start(&own.chain(settings).collect::<Vec<_>>())
}

/// Asserts that a late client gets 503 `overloaded` with a time to retry, and that its connection is closed.
fn assert_overloaded(client: &mut Connection, what: &str) {
    let answer = client.try_response().unwrap_or_else(|error| panic!("{what}: {error}"));
    assert_eq!(answer.failure(), (503, "overloaded".to_owned()), "{what}");
    assert_eq!((answer.header("retry-after"), answer.header("connection")), (Some("1"), Some("close")), "{what}");
    assert!(client.is_closed_by_peer(), "{what}");
}

/// A stopping broker answers late clients. If it just closed their connections, they would take that for a network
/// error and try the same broker again.
fn check_late_clients(mut broker: Broker) {
    // With an ephemeral message, the stop would wait seven seconds for a peer that can take it.
    let push = json!({ "items": [{ "queue": "q", "payload": "x".repeat(100) }] }).to_string();
    let push = request("POST", "/api/v1/push", &[], push.as_bytes());
    let (begin, rest) = push.split_at(push.len() - 5);
    let mut early = broker.connect();
    assert_eq!(early.get("/health").status, 200);
    early.send(begin);
    broker.signal(Signal::TERM);
    // Each of these requests gets a response too.
    eventually("the stop", || (broker.connect().get("/health").status == 503).then_some(()));

    let large = request("POST", "/api/v1/push", &[], &vec![b' '; 32 << 20]);
    let coming = &large[..100_000];
    let expecting = b"POST /api/v1/push HTTP/1.1\r\nhost: b\r\ncontent-length: 9\r\nexpect: 100-continue\r\n\r\n";
    let chunked = b"POST /api/v1/push HTTP/1.1\r\nhost: b\r\ntransfer-encoding: chunked\r\n\r\n5\r\n[1,2,";
    for (what, bytes) in [
        ("a request", &push[..]),
        ("HTTP/1.0", b"GET /status HTTP/1.0\r\n\r\n"),
        ("a large body", &large),
        ("a body that is still coming", coming),
        ("a body that waits for 100-continue", expecting),
        ("a body in chunks", chunked),
        ("several requests at once", &push.repeat(1_000)),
    ] {
        let mut client = broker.connect();
        client.send(bytes);
        assert_overloaded(&mut client, what);
    }
    let mut client = broker.connect();
    client.send(request("HEAD", "/status", &[], b""));
    assert_eq!(client.response_head().status, 503);
    assert!(client.is_closed_by_peer(), "HEAD has no body");
    for (probe, status, state) in [("/livez", 200, "alive"), ("/readyz", 503, "stopping"), ("/health", 503, "stopping")]
    {
        let answer = broker.connect().get(probe);
        assert_eq!((answer.status, &answer.json()["status"]), (status, &json!(state)), "{probe}");
    }

    early.send(rest);
    let answer = early.response();
    assert_eq!((answer.status, answer.header("connection")), (201, Some("close")));
    let status = broker.wait();
    assert_eq!(status.code(), Some(0), "{status}");
}

#[test]
fn a_client_that_connects_during_a_stop_gets_an_error() {
    check_late_clients(start(Broker::start));
}

#[test]
fn a_client_that_connects_over_tls_during_a_stop_gets_an_error() {
    check_late_clients(start(Broker::start_tls));
}

/// How long a stop keeps an idle connection, less the resolution of the broker's clock. It has no setting.
const KEPT_FOR: Duration = Duration::from_millis(1_990);

/// Checks the end of a stop that began after `began`, with two idle connections.
fn check_end_of_stop(mut broker: Broker, began: Instant, mut busy: Connection, mut silent: Connection) {
    eventually("the closed port", || TcpStream::connect(broker.address()).err());
    let sent = busy.try_send(request("GET", "/status", &[], b""));
    // On a slow machine the request may come too late. That the connections are kept is checked either way.
    let is_in_time = began.elapsed() < KEPT_FOR;
    match sent.and_then(|()| busy.try_response()) {
        Ok(answer) => assert_eq!(answer.failure(), (503, "overloaded".to_owned())),
        Err(error) => assert!(!is_in_time, "{error}"),
    }
    drop(busy);
    assert!(silent.is_closed_by_peer());
    assert!(began.elapsed() >= KEPT_FOR, "an idle connection was closed after {:?}", began.elapsed());
    assert_eq!(broker.wait().code(), Some(0));
}

#[test]
fn a_busy_client_that_connects_at_the_end_of_a_stop_gets_an_error_and_a_silent_one_does_not_hold_it_up() {
    let broker = start(Broker::start);
    let mut early = broker.connect();
    assert_eq!(early.get("/health").status, 200);
    early.send(b"GET /status HTTP/1.1\r\nhost: b\r\n");
    let began = Instant::now();
    broker.signal(Signal::TERM);
    eventually("the stop", || (broker.connect().get("/health").status == 503).then_some(()));
    let (busy, silent) = (broker.connect(), broker.connect());
    early.send(b"\r\n");
    assert_eq!(early.response().status, 200);
    check_end_of_stop(broker, began, busy, silent);
}

#[test]
fn a_busy_client_gets_an_error_on_the_connection_that_it_used_before_a_stop_and_does_not_keep_the_port_open() {
    let broker = start(Broker::start);
    let (mut busy, mut silent) = (broker.connect(), broker.connect());
    assert_eq!((silent.get("/status").status, busy.get("/status").status), (200, 200));
    let began = Instant::now();
    broker.signal(Signal::TERM);
    check_end_of_stop(broker, began, busy, silent);
}

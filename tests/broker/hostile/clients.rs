//! Clients that are slow, silent, half closed or disconnected, and too many clients.

use std::time::{Duration, Instant};

use queen_testing::short_or_long;
use serde_json::json;

use super::{Fixture, PUSH, assert_fails, push_body};
use crate::common::{Broker, Connection, allow_open_files, eventually, payloads, request};

/// Sends `bytes` one at a time, with a pause after each, until the broker answers.
fn send_slowly(hostile: &mut Connection, bytes: impl Iterator<Item = u8>, pause: Duration) {
    for byte in bytes {
        if hostile.try_send([byte]).is_err() {
            return;
        }
        if !hostile.is_silent_for(pause) {
            return;
        }
    }
    panic!("the broker read everything and did not answer");
}

#[test]
fn a_request_head_that_takes_too_long_is_rejected() {
    let fixture = Fixture::with(&[("QUEEN_HTTP_HEADER_TIMEOUT_MS", "500")]);
    let mut hostile = fixture.connect();
    let head = b"GET /health HTTP/1.1\r\nhost: b\r\nx: ".iter().copied().chain(std::iter::repeat_n(b'y', 1_000));
    send_slowly(&mut hostile, head, Duration::from_millis(100));
    assert_fails(&hostile.response(), (408, "request_timeout"));
    assert!(fixture.broker.counter(r#"queen_refused_requests_total{code="request_timeout"}"#) >= 1);
    assert!(hostile.is_closed_by_peer());
    fixture.assert_unharmed();
}

#[test]
fn a_request_body_that_takes_too_long_is_rejected() {
    let fixture = Fixture::with(&[("QUEEN_HTTP_HEADER_TIMEOUT_MS", "500")]);
    let mut hostile = fixture.connect();
    hostile.send(format!("POST {PUSH} HTTP/1.1\r\nhost: b\r\ncontent-length: 1000\r\n\r\n"));
    send_slowly(&mut hostile, std::iter::repeat_n(b' ', 500), Duration::from_millis(100));
    assert_fails(&hostile.response(), (408, "request_timeout"));
    assert!(hostile.is_closed_by_peer());
    fixture.assert_unharmed();
}

#[test]
fn a_request_sent_byte_by_byte_is_served() {
    let fixture = Fixture::new();
    let mut client = fixture.connect();
    for byte in request("POST", PUSH, &[], push_body(r#"[{"payload":"slow"}]"#).as_bytes()) {
        client.send([byte]);
    }
    assert_eq!(client.response().status, 201);
    let chunked = "POST /api/v1/ephemeral/push HTTP/1.1\r\nhost: b\r\ntransfer-encoding: chunked\r\n\r\n\
        3;ext=1\r\n{\"q\r\n1E\r\nueue\":\"q\",\"messages\":[{\"payloa\r\nC\r\nd\":\"slow\"}]}\r\n0\r\ntrailer: x\r\n\r\n";
    for byte in chunked.bytes() {
        client.send([byte]);
    }
    assert_eq!(client.response().status, 201);
    assert_eq!(client.pop("queue=q&batch=10&autoAck=true").len(), 2);
    fixture.assert_unharmed();
}

#[test]
fn idle_connections_are_closed_but_not_those_of_waiting_pops() {
    let broker = Broker::start(&[("QUEEN_HTTP_IDLE_TIMEOUT_MS", "500")]);
    let health = request("GET", "/health", &[], b"");
    let pop = request("GET", "/api/v1/ephemeral/pop?queue=q&wait=true&timeout=300000", &[], b"");
    let (mut waiting, _) = broker.first_response([&health[..], &pop].concat());
    let mut fresh = broker.connect();
    let (mut used, _) = broker.first_response(health);
    assert!(used.is_closed_by_peer(), "closed after its last response");
    assert!(fresh.is_closed_by_peer(), "closed without a request");
    // The pop has waited longer than both.
    broker.first_response(request("POST", PUSH, &[], push_body(r#"[{"payload":1}]"#).as_bytes()));
    assert_eq!(payloads(&waiting.popped()), [json!(1)]);
}

#[test]
fn a_half_closed_client_still_gets_its_responses() {
    let fixture = Fixture::new();

    let mut pusher = fixture.connect();
    pusher.send(request("POST", PUSH, &[], push_body(r#"[{"payload":1}]"#).as_bytes()));
    pusher.finish_sending();
    assert_eq!(pusher.response().status, 201);
    assert!(pusher.is_closed_by_peer());

    let mut waiting = fixture.connect();
    waiting.send_pop("queue=empty&wait=true&timeout=300000");
    eventually("a waiting pop", || (fixture.broker.parked() == 2).then_some(()));
    waiting.finish_sending();
    assert!(waiting.popped().is_empty(), "an empty list at once");
    assert!(waiting.is_closed_by_peer());

    // Everything is sent at once. The broker reads the pop together with the end of the stream, so the pop does not
    // wait.
    let mut both = fixture.connect();
    let mut bytes = request("POST", PUSH, &[], push_body(r#"[{"payload":2}]"#).as_bytes());
    bytes.extend(request("GET", "/api/v1/ephemeral/pop?queue=empty&wait=true&timeout=300000", &[], b""));
    both.send(bytes);
    both.finish_sending();
    assert_eq!(both.response().status, 201);
    assert!(both.popped().is_empty());
    assert!(both.is_closed_by_peer());

    assert_eq!(payloads(&fixture.connect().pop("queue=q&batch=10&autoAck=true")), [json!(1), json!(2)]);
    fixture.assert_unharmed();
}

#[test]
fn a_client_that_disconnects_during_a_request_leaves_nothing_behind() {
    let fixture = Fixture::new();
    let whole = request("POST", PUSH, &[], push_body(r#"[{"payload":1}]"#).as_bytes());
    for end in 1..whole.len() {
        let mut hostile = fixture.connect();
        hostile.send(&whole[..end]);
        if end % 2 == 0 {
            hostile.reset();
        }
    }
    eventually("the end of all interrupted connections", || (fixture.broker.connections() == 2).then_some(()));
    assert!(fixture.connect().pop("queue=q").is_empty());
    fixture.assert_unharmed();
}

#[test]
fn requests_beyond_the_read_ahead_limit_wait_for_the_parked_pop_before_them() {
    // The broker reads 16 KiB ahead, which are 420 of these.
    let requests = short_or_long(900, 3_000);
    let fixture = Fixture::new();
    let mut hostile = fixture.connect();
    hostile.send_pop("queue=flood&wait=true&timeout=300000");
    eventually("a waiting pop", || (fixture.broker.parked() == 2).then_some(()));
    hostile.send(request("GET", "/health", &[], b"").repeat(requests));
    fixture.connect().push("flood", json!("kept"));
    assert_eq!(payloads(&hostile.popped()), [json!("kept")]);
    assert!((0..requests).all(|_| hostile.response().status == 200));
    fixture.assert_unharmed();
}

#[test]
fn thousands_of_idle_connections_do_not_affect_other_clients() {
    let (files, _turn) = allow_open_files(10_000);
    let count = (files * 3 / 4).min(short_or_long(2_000, 4_000));
    let fixture = Fixture::new();
    let idle: Vec<Connection> = (0..count).map(|_| fixture.connect()).collect();
    eventually("the accepted connections", || (fixture.broker.connections() > count).then_some(()));
    let mut client = fixture.connect();
    for index in 0..short_or_long(50, 1_000) {
        client.push("q", json!(index));
        assert_eq!(payloads(&client.pop("queue=q&autoAck=true")), [json!(index)]);
    }
    drop(idle);
    drop(client);
    eventually("the end of the idle connections", || (fixture.broker.connections() == 2).then_some(()));
    fixture.assert_unharmed();
}

#[test]
fn without_free_file_descriptors_the_broker_backs_off_and_recovers() {
    let fixture = Fixture::new();
    let mut early = fixture.connect();
    assert_eq!(early.get("/health").status, 200);
    fixture.broker.limit_open_files(fixture.broker.open_files() as u64 + 16);

    let started = Instant::now();
    let crowd: Vec<Connection> = (0..200).map(|_| fixture.connect()).collect();
    let failures = eventually("accepts that fail again and again", || {
        let page = early.get("/metrics/prometheus");
        let lines = page.text().lines().filter(|line| line.starts_with("queen_shard_accept_errors_total{"));
        let counts = lines.map(|line| line.rsplit(' ').next().and_then(|count| count.parse::<u128>().ok()));
        counts.sum::<Option<u128>>().filter(|failures| *failures >= 12)
    });
    // Each shard pauses for at least 10 ms after a failure.
    let shards =
        early.get("/status").json()["shards"].as_array().unwrap().iter().filter(|of| of["role"] == "data").count();
    let allowed = shards as u128 * (1 + started.elapsed().as_millis() / 10);
    assert!(failures <= allowed, "accept is busy-waiting: {failures} failures in {:?}", started.elapsed());

    early.push("q", json!("still served"));
    assert_eq!(early.pop("queue=q&autoAck=true").len(), 1);
    drop(crowd);
    eventually("service for new clients", || {
        Connection::try_open(fixture.broker.address()).ok().and_then(|mut client| {
            client.try_send(request("GET", "/health", &[], b"")).ok()?;
            client.try_response().ok().filter(|response| response.status == 200)
        })
    });
    fixture.assert_unharmed();
}

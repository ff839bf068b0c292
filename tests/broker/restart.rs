//! What remains after a stop or a crash: declared queues come back with their options but without messages, nothing
//! else comes back, and message ids from before the restart are stale. A stop answers every client.

use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::common::{Broker, Connection, eventually, payloads, request};
use queen_testing::short_or_long;
use rustix::process::Signal;
use serde_json::json;

/// A grace period that never expires during a test, so that the broker exits only when it is done.
const LONG_GRACE: (&str, &str) = ("QUEEN_SHUTDOWN_GRACE_MS", "3600000");

/// A stop closes no connection within this time of its signal or of the last use, since the client may be sending its
/// next request.
const JUST_USED: Duration = Duration::from_millis(200);

#[test]
fn after_a_kill_under_load_only_declared_queues_remain_and_they_are_empty() {
    let mut broker = Broker::start(&[]);
    let mut client = broker.connect();
    let options = json!({ "maxLength": 7, "policy": "dropOldest", "ttlSeconds": 6000, "leaseSeconds": 900,
        "retryLimit": 2, "windowBuffer": { "ms": 5, "count": 2 } });
    client.configure("declared", &options);
    client.configure("withdrawn", &json!({ "maxLength": 3 }));
    assert_eq!(client.request("DELETE", "/api/v1/ephemeral/queue/withdrawn", b"").json()["declared"], true);
    client.push_all("declared", &[json!(1), json!(2)]);
    client.push("implicit", json!(1));
    let old = client.pop("queue=declared&group=g").remove(0);
    let row_before = broker.row("declared").expect("the declared queue");

    kill_under_load(&mut broker);
    broker.start_again();

    let mut client = broker.connect();
    let listing = broker.listing();
    assert_eq!(listing.len(), 1, "only declared queues: {listing:?}");
    let row = &listing[0];
    assert_eq!((&row["queue"], &row["tier"]), (&json!("declared"), &json!("declared")));
    assert_eq!(row["options"], row_before["options"], "configured as before");
    assert_eq!((&row["depth"], &row["bytes"]), (&json!(0), &json!(0)));
    assert!(client.pop("queue=declared").is_empty());
    assert!(client.pop("queue=implicit").is_empty());

    // An id from before the restart stays invalid, even if a new message has the same number.
    client.push("declared", json!("new"));
    let new = client.pop("queue=declared&group=g").remove(0);
    assert_eq!(client.ack("declared", Some("g"), &[&old.id], "completed"), ["stale"]);
    assert_eq!(client.ack("declared", Some("g"), &[&new.id], "completed"), ["acked"]);

    // The limit is enforced, not just shown.
    client.push_all("declared", &(0..10).map(|n| json!(n)).collect::<Vec<_>>());
    assert_eq!(client.depth("declared")["pending"], 7);
}

/// Kills the broker while eight clients push, pop and wait.
fn kill_under_load(broker: &mut Broker) {
    let served = AtomicU64::new(0);
    let address = broker.address();
    std::thread::scope(|scope| {
        for client in 0..8 {
            let served = &served;
            scope.spawn(move || {
                let mut connection = Connection::open(address);
                let queue = format!("load-{client}");
                let push = json!({ "queue": queue, "messages": [{ "payload": client }] }).to_string();
                loop {
                    let push = request("POST", "/api/v1/ephemeral/push", &[], push.as_bytes());
                    let pop = request("GET", &format!("/api/v1/ephemeral/pop?queue={queue}&wait=true"), &[], b"");
                    for bytes in [push, pop] {
                        if connection.try_send(bytes).is_err() || connection.try_response().is_err() {
                            return;
                        }
                        served.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
        eventually("load", || (served.load(Ordering::Relaxed) > short_or_long(300, 5_000)).then_some(()));
        broker.kill9();
    });
}

#[test]
fn a_confirmed_declaration_survives_an_immediate_kill() {
    let mut broker = Broker::start(&[]);
    for round in 0..5 {
        let mut client = broker.connect();
        client.configure("q", &json!({ "maxLength": 100 + round }));
        broker.kill9();
        broker.start_again();
        let row = broker.row("q").expect("the declared queue");
        assert_eq!(row["options"]["maxLength"], 100 + round);
    }
    let mut client = broker.connect();
    client.request("DELETE", "/api/v1/ephemeral/queue/q", b"");
    broker.kill9();
    broker.start_again();
    assert!(broker.row("q").is_none(), "deleted for good");
}

#[test]
fn a_stop_answers_parked_pops_with_an_empty_list_and_exits_0() {
    let mut broker = Broker::start(&[LONG_GRACE]);
    let mut waiting: Vec<Connection> = (0..200)
        .map(|index| {
            let mut connection = broker.connect();
            connection.send_pop(&format!("queue=stop-{index}&wait=true&timeout=300000"));
            connection
        })
        .collect();
    eventually("200 waiting pops", || (broker.parked() == 200).then_some(()));
    let status = broker.sigterm();
    assert_eq!(status.code(), Some(0), "{status}");
    for connection in &mut waiting {
        assert!(connection.popped().is_empty());
        assert!(connection.is_closed_by_peer());
    }
}

#[test]
fn a_stop_does_not_wait_for_idle_connections() {
    let mut broker = Broker::start(&[LONG_GRACE]);
    let mut idle: Vec<Connection> = (0..50).map(|_| broker.connect()).collect();
    assert_eq!(idle[0].get("/health").status, 200);
    let status = broker.sigterm();
    assert_eq!(status.code(), Some(0), "{status}");
    assert!(idle.iter_mut().all(Connection::is_closed_by_peer));
}

#[test]
fn a_client_that_a_stop_wakes_is_answered_on_its_idle_connection() {
    // The connection stays open only for a moment. If the test misses that, it has not checked anything yet.
    eventually("a request soon after the signal", || {
        let mut broker = Broker::start(&[LONG_GRACE]);
        let (mut idle, mut waiting) = (broker.connect(), broker.connect());
        waiting.send_pop("queue=waiting&wait=true&timeout=300000");
        eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
        std::thread::sleep(Duration::from_millis(400));
        let signalled = Instant::now();
        broker.signal(Signal::TERM);
        assert!(waiting.popped().is_empty());
        std::thread::sleep(Duration::from_millis(100));
        let answered = idle.try_send(request("GET", "/status", &[], b"")).and_then(|()| idle.try_response());
        let response = answered.inspect_err(|error| assert!(signalled.elapsed() > JUST_USED, "{error}")).ok()?;
        assert_eq!((response.status, response.header("connection")), (200, Some("close")));
        assert_eq!(broker.wait().code(), Some(0));
        Some(())
    });
}

#[test]
fn a_stop_finishes_requests_in_flight() {
    let mut broker = Broker::start(&[LONG_GRACE]);
    let body = json!({ "queue": "q", "messages": [{ "payload": 1 }] }).to_string();
    let bytes = request("POST", "/api/v1/ephemeral/push", &[], body.as_bytes());
    let mut client = broker.connect();
    assert_eq!(client.get("/health").status, 200);
    client.send(&bytes[..bytes.len() - 5]);
    // The broker answers this waiting pop as soon as it stops, which shows that it has received the signal.
    let mut waiting = broker.connect();
    waiting.send_pop("queue=waiting&wait=true&timeout=300000");
    eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    broker.signal(Signal::TERM);
    assert!(waiting.popped().is_empty());

    client.send(&bytes[bytes.len() - 5..]);
    let response = client.response();
    assert_eq!((response.status, response.header("connection")), (201, Some("close")));
    let status = broker.wait();
    assert_eq!(status.code(), Some(0), "{status}");
}

#[test]
fn a_stop_disconnects_a_client_that_never_pauses() {
    let mut broker = Broker::start(&[LONG_GRACE]);
    let served = &AtomicU64::new(0);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            // A connection that is accepted only during the stop would get 503.
            let (mut client, mut used) = (broker.connect(), Instant::now());
            assert_eq!(client.get("/livez").status, 200);
            scope.spawn(move || {
                let push = json!({ "queue": "busy", "messages": [{ "payload": 1 }] }).to_string();
                let push = request("POST", "/api/v1/ephemeral/push", &[], push.as_bytes());
                while client.try_send(&push).is_ok() {
                    let last_used = std::mem::replace(&mut used, Instant::now());
                    // Every response that starts is complete.
                    match client.try_response() {
                        // So would one that the machine has made to pause.
                        Ok(response) if response.status == 503 && last_used.elapsed() > JUST_USED => return,
                        Ok(response) => {
                            assert!(matches!(response.status, 201 | 429), "{response:?}");
                            served.fetch_add(1, Ordering::Relaxed);
                        }
                        Err(_) => return,
                    }
                }
            });
        }
        eventually("load", || (served.load(Ordering::Relaxed) > short_or_long(200, 1_000)).then_some(()));
        let status = broker.sigterm();
        assert_eq!(status.code(), Some(0), "{status}");
    });
}

/// That includes requests that are on their way or in the kernel's buffers when the stop begins.
#[test]
fn a_stop_answers_every_request() {
    let mut broker = Broker::start(&[LONG_GRACE]);
    let address = broker.address();
    let served = AtomicU64::new(0);
    let keep_one = || {
        let mut client = Connection::open(address);
        let mut used = Instant::now();
        loop {
            let asked = Instant::now();
            let answered = client.try_send(request("GET", "/health", &[], b"")).and_then(|()| client.try_response());
            match answered {
                Ok(response) if response.header("connection") == Some("close") => return,
                Ok(_) => served.fetch_add(1, Ordering::Relaxed),
                Err(error) => return assert!(used.elapsed() > JUST_USED, "{error}"),
            };
            used = asked;
        }
    };
    let open_many = || {
        loop {
            let opened = Instant::now();
            let Ok(mut client) = Connection::try_open(address) else { return };
            let answered = client.try_send(request("GET", "/health", &[], b"")).and_then(|()| client.try_response());
            match answered {
                Ok(response) => assert!(matches!(response.status, 200 | 503), "{response:?}"),
                // The connection may be refused while it is being established.
                Err(error) => {
                    return assert!(
                        error.kind() != ErrorKind::UnexpectedEof || opened.elapsed() > JUST_USED,
                        "{error}"
                    );
                }
            }
            served.fetch_add(1, Ordering::Relaxed);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(keep_one);
            scope.spawn(open_many);
        }
        eventually("load", || (served.load(Ordering::Relaxed) > short_or_long(200, 1_000)).then_some(()));
        let status = broker.sigterm();
        assert_eq!(status.code(), Some(0), "{status}");
    });
}

/// The message does not stay leased for as long as the client asked for.
#[test]
fn a_message_that_is_unread_at_the_end_of_the_grace_period_is_available_after_the_restart() {
    let mut broker = Broker::start(&[("QUEEN_SHUTDOWN_GRACE_MS", "300")]);
    let mut client = broker.connect();
    // More than the sockets hold.
    let payload = "x".repeat(short_or_long(14 << 20, 48 << 20));
    let pushed = client.post("/api/v1/push", format!(r#"{{"items":[{{"queue":"q","payload":"{payload}"}}]}}"#));
    assert_eq!(pushed.status, 201, "{}", pushed.text());
    let pop = "/api/v1/pop/queue/q?leaseSeconds=3600";
    client.send(request("GET", pop, &[], b""));
    assert_eq!(client.response_head().status, 200);
    let status = broker.sigterm();
    assert_eq!(status.code(), Some(0), "{status}");
    broker.start_again();
    let popped = broker.connect().get(pop);
    assert_eq!(popped.status, 200, "{}", popped.text());
}

#[test]
fn a_stop_that_a_client_delays_ends_with_the_grace_period() {
    let mut broker = Broker::start(&[("QUEEN_SHUTDOWN_GRACE_MS", "300"), ("QUEEN_HTTP_HEADER_TIMEOUT_MS", "3600000")]);
    let mut client = broker.connect();
    client.send("POST /api/v1/ephemeral/push HTTP/1.1\r\nhost: b\r\ncontent-length: 100\r\n\r\n{");
    eventually("the connection of the client", || (broker.connections() >= 2).then_some(()));
    let status = broker.sigterm();
    assert_eq!(status.code(), Some(0), "{status}");
}

#[test]
fn a_second_signal_exits_immediately() {
    let mut broker = Broker::start(&[LONG_GRACE, ("QUEEN_HTTP_HEADER_TIMEOUT_MS", "3600000")]);
    let mut client = broker.connect();
    client.send("POST /api/v1/ephemeral/push HTTP/1.1\r\nhost: b\r\ncontent-length: 100\r\n\r\n{");
    let mut waiting = broker.connect();
    waiting.send_pop("queue=waiting&wait=true&timeout=300000");
    eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    broker.signal(Signal::TERM);
    assert!(waiting.popped().is_empty(), "the first signal has arrived");
    std::thread::sleep(Duration::from_millis(100));
    assert!(broker.exited().is_none(), "it waits for the request in flight");
    broker.signal(Signal::INT);
    let status = broker.wait();
    assert!(status.signal().is_none(), "it exits without being killed: {status}");
    assert_eq!(status.code(), Some(1), "{status}");
}

#[test]
fn sigint_stops_the_broker_like_sigterm() {
    let mut broker = Broker::start(&[LONG_GRACE]);
    broker.connect().push("q", json!(1));
    broker.signal(Signal::INT);
    let status = broker.wait();
    assert_eq!(status.code(), Some(0), "{status}");
}

#[test]
fn a_restarted_broker_keeps_its_declarations() {
    let mut broker = Broker::start(&[]);
    broker.connect().configure("kept", &json!({ "ttlSeconds": 30 }));
    broker.connect().push("kept", json!(1));
    assert_eq!(broker.sigterm().code(), Some(0));
    broker.start_again();
    assert_eq!(broker.row("kept").expect("the declared queue")["options"]["ttlSeconds"], 30);
    let mut client = broker.connect();
    client.push("kept", json!(2));
    assert_eq!(payloads(&client.pop("queue=kept&batch=10&autoAck=true")), [json!(2)]);
}

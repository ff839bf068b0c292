//! What probes see of a broker: `/livez`, `/readyz` and `/health`, with and without its database, and while it stops.

use std::time::{Duration, Instant};

use crate::common::{Broker, Connection, SECRET, Server, eventually, payloads};
use rustix::process::Signal;
use serde_json::{Value, json};

/// Long enough for a test to look around. It ends the broker with a second signal.
const LONG_DRAIN: (&str, &str) = ("QUEEN_DRAIN_MS", "3600000");

/// An idle broker notices only when it next looks that its database is gone.
const LOOKS_OFTEN: (&str, &str) = ("QUEEN_CACHE_REFRESH_INTERVAL_MS", "200");

/// The status and the body of a probe's answer.
fn probe(client: &mut Connection, path: &str) -> (u16, Value) {
    let answer = client.get(path);
    (answer.status, answer.json())
}

#[test]
fn a_broker_that_serves_is_alive_and_ready() {
    let broker = Broker::start_ready(&[]);
    let mut client = broker.connect();
    assert_eq!(probe(&mut client, "/livez"), (200, json!({ "status": "alive" })));
    for path in ["/readyz", "/readyz?for=durable"] {
        assert_eq!(probe(&mut client, path), (200, json!({ "status": "ready" })));
    }
    let refused = client.get("/readyz?for=ephemeral");
    assert_eq!(refused.failure(), (400, "bad_request".to_owned()));
    assert!(refused.text().contains("durable"), "names what is right: {}", refused.text());
}

#[test]
fn probes_need_no_token_whatever_the_settings_say() {
    let settings = [("JWT_ENABLED", "true"), ("JWT_SECRET", SECRET), ("JWT_SKIP_PATHS", "/health")];
    let broker = Broker::start_ready(&settings);
    let mut client = broker.connect();
    for path in ["/livez", "/readyz", "/readyz?for=durable"] {
        assert_eq!(client.get(path).status, 200, "{path}");
        let answer = client.request_with("GET", path, &[("authorization", "Bearer wrong")], b"");
        assert_eq!(answer.status, 200, "{path}");
    }
    assert_eq!(client.get("/status").status, 401);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_broker_without_its_database_is_degraded_but_ready_for_ephemeral_queues() {
    let server = Server::start();
    let broker = Broker::start_ready(&[("DATABASE_URL", server.url()), LOOKS_OFTEN]);
    let mut client = broker.connect();
    server.stop();
    eventually("a degraded broker", || (client.health() == "degraded").then_some(()));
    let (status, health) = probe(&mut client, "/health");
    assert_eq!((status, &health["database"]), (200, &json!("disconnected")));
    let degraded = health["degraded"][0].as_str().expect("what is degraded");
    assert!(degraded.starts_with("durable queues: "), "{health}");
    assert_eq!(client.get("/livez").status, 200);
    assert_eq!(client.get("/readyz").status, 200);
    let (status, ready) = probe(&mut client, "/readyz?for=durable");
    assert_eq!((status, &ready["degraded"]), (503, &health["degraded"]));
    client.push("q", json!(1));
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_setting_makes_a_broker_without_its_database_unhealthy() {
    let server = Server::start();
    let broker =
        Broker::start_ready(&[("DATABASE_URL", server.url()), LOOKS_OFTEN, ("QUEEN_HEALTH_NEEDS_STORE", "true")]);
    let mut client = broker.connect();
    let (status, health) = probe(&mut client, "/health");
    assert_eq!((status, &health["status"], &health["database"]), (200, &json!("healthy"), &json!("connected")));
    server.stop();
    eventually("an unhealthy broker", || (client.health() != "healthy").then_some(()));
    let (status, health) = probe(&mut client, "/health");
    assert_eq!((status, &health["status"], &health["database"]), (503, &json!("unhealthy"), &json!("disconnected")));
    assert_eq!((client.get("/livez").status, client.get("/readyz").status), (200, 200));
}

#[test]
fn a_draining_broker_serves_as_before_but_is_not_ready() {
    let mut broker = Broker::start_ready(&[LONG_DRAIN]);
    let mut old = broker.connect();
    let mut waiting = broker.connect();
    waiting.send_pop("queue=q&wait=true&timeout=300000&autoAck=true");
    eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    broker.signal(Signal::TERM);
    eventually("the signal", || (old.get("/readyz").status == 503).then_some(()));
    for client in [&mut old, &mut broker.connect()] {
        assert_eq!(probe(client, "/readyz"), (503, json!({ "status": "stopping" })));
        assert_eq!((client.get("/health").status, client.health()), (503, "stopping".to_owned()));
        assert_eq!(probe(client, "/livez"), (200, json!({ "status": "alive" })));
        let pushed = client.try_push("other", &[json!(1)]);
        assert_eq!((pushed.status, pushed.header("connection")), (201, None), "it keeps connections");
    }
    assert_eq!(broker.parked(), 1, "the pop still waits");
    old.push("q", json!("late"));
    assert_eq!(payloads(&waiting.popped()), [json!("late")]);

    broker.signal(Signal::TERM);
    let status = broker.wait();
    assert_eq!(status.code(), Some(1), "a second signal ends it at once: {status}");
}

#[test]
fn a_broker_stops_once_it_has_drained() {
    const DRAIN: Duration = Duration::from_millis(500);
    let mut broker = Broker::start_ready(&[("QUEEN_DRAIN_MS", "500")]);
    let mut waiting = broker.connect();
    waiting.send_pop("queue=q&wait=true&timeout=300000");
    eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    let signalled = Instant::now();
    broker.signal(Signal::TERM);
    assert!(waiting.popped().is_empty());
    assert!(signalled.elapsed() >= DRAIN, "the pop waited until the drain was over");
    assert_eq!(broker.wait().code(), Some(0));
    assert!(broker.log().contains("draining for 500 ms"), "{}", broker.log());
}

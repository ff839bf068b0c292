//! TLS on the HTTP port: certificate and key files, their reload, and clients that stall, disconnect, or use another
//! protocol.

use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::common::{Broker, Certificates, Connection, TIMEOUT, eventually, payloads, request};
use queen_testing::short_or_long;
use rustix::process::Signal;
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};
use serde_json::json;

/// The certificate that the broker presents to a new connection.
fn presented_certificate(broker: &mut Broker) -> Vec<u8> {
    let tcp = TcpStream::connect(broker.address()).expect("a connection");
    tcp.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let name = ServerName::try_from("localhost").expect("a name");
    let session = ClientConnection::new(broker.certificates().client(), name).expect("a session");
    let mut stream = StreamOwned::new(session, tcp);
    stream.conn.complete_io(&mut stream.sock).expect("a handshake");
    stream.conn.peer_certificates().expect("a certificate")[0].to_vec()
}

/// Starts the broker with settings that it must reject. Returns its exit code and its error output.
fn start_error(settings: &[(&str, &str)]) -> (Option<i32>, String) {
    let directory = tempfile::tempdir().expect("a directory");
    let output = Command::new(env!("CARGO_BIN_EXE_queen"))
        .env_clear()
        .env("PORT", "0")
        .env("QUEEN_DATA_DIR", directory.path())
        .envs(settings.iter().copied())
        .stdin(Stdio::null())
        .output()
        .expect("the broker starts");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn requests_of_any_size_work() {
    let broker = Broker::start_tls(&[]);
    let mut client = broker.connect();
    let large = "x".repeat(short_or_long(1_200_000, 3_000_000));
    for payload in ["", "small", &large] {
        client.push("q", json!(payload));
    }
    let popped = client.pop("queue=q&batch=10&autoAck=true");
    assert_eq!(payloads(&popped), [json!(""), json!("small"), json!(large)]);
    let pipelined: Vec<u8> = (0..500).flat_map(|_| request("GET", "/health", &[], b"")).collect();
    client.send(pipelined);
    for _ in 0..500 {
        assert_eq!(client.response().status, 200);
    }
    assert_eq!(broker.counter("queen_tls_handshakes_failed_total"), 0);
}

#[test]
fn a_push_is_answered_however_many_reads_it_takes() {
    for broker in [Broker::start_tls(&[]), Broker::start(&[])] {
        let mut client = broker.connect();
        for step in (0..60).step_by(short_or_long(10, 1)) {
            // Sizes around the limit of eight reads, with TLS and without.
            for bytes in [100_000 + step * 1_000, 480_000 + step * 2_000] {
                let body = format!(r#"{{"queue":"q","messages":[{{"payload":"{}"}}]}}"#, "x".repeat(bytes));
                assert_eq!(client.post("/api/v1/ephemeral/push", body).status, 201);
            }
            assert_eq!(client.post("/api/v1/ephemeral/reset", r#"{"queue":"q"}"#).status, 200);
        }
    }
}

#[test]
fn a_push_wakes_a_waiting_pop_but_not_one_whose_client_disconnected() {
    let broker = Broker::start_tls(&[]);
    let mut client = broker.connect();
    let mut waiting = broker.connect();
    waiting.send_pop("queue=q&wait=true&timeout=60000&autoAck=true");
    let (_, parked) = (client.get("/health"), eventually("a waiting pop", || (broker.parked() == 1).then_some(1)));
    assert_eq!(parked, 1);
    client.push("q", json!("woken"));
    assert_eq!(payloads(&waiting.popped()), [json!("woken")]);

    waiting.send_pop("queue=q&wait=true&timeout=60000&autoAck=true");
    eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    drop(waiting);
    eventually("the end of the waiting pop", || (broker.parked() == 0).then_some(()));
    client.push("q", json!("stays"));
    assert_eq!(payloads(&client.pop("queue=q&autoAck=true")), [json!("stays")]);
}

#[test]
fn a_certificate_and_a_key_that_do_not_match_are_a_configuration_error() {
    let (one, other) = (Certificates::new(), Certificates::new());
    let [(cert, own), (key, _)] = one.settings();
    let [_, (_, foreign)] = other.settings();
    let (code, stderr) = start_error(&[(cert, &own), (key, &foreign)]);
    assert_eq!(code, Some(2), "{stderr}");
    assert!(stderr.contains("QUEEN_TLS_CERT, QUEEN_TLS_KEY") && stderr.contains("cannot be used together"), "{stderr}");
    let (code, stderr) = start_error(&[(cert, &own), (key, &own)]);
    assert!(code == Some(2) && stderr.contains("QUEEN_TLS_KEY") && stderr.contains("no PEM private key"), "{stderr}");
    let (code, stderr) = start_error(&[(cert, "/nowhere/at/all.pem"), (key, &foreign)]);
    assert!(
        code == Some(2) && stderr.contains("QUEEN_TLS_CERT") && stderr.contains("/nowhere/at/all.pem\" cannot be read"),
        "{stderr}"
    );
    let (code, stderr) = start_error(&[(cert, &own)]);
    assert!(code == Some(2) && stderr.contains("QUEEN_TLS_KEY"), "{stderr}");
}

#[test]
fn a_reload_changes_the_certificate_of_new_connections_and_keeps_existing_ones() {
    let mut broker = Broker::start_tls(&[]);
    let mut old = broker.connect();
    old.push("q", json!(1));
    let mut waiting = broker.connect();
    waiting.send_pop("queue=other&wait=true&timeout=60000&autoAck=true");
    eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    let before = presented_certificate(&mut broker);
    assert_eq!(presented_certificate(&mut broker), before);

    broker.certificates().renew();
    broker.signal(Signal::HUP);
    eventually("the reload", || broker.log().contains("SIGHUP: reloaded").then_some(()));
    assert_ne!(presented_certificate(&mut broker), before);
    assert_eq!(payloads(&old.pop("queue=q&autoAck=true")), [json!(1)]);
    old.push("other", json!(2));
    assert_eq!(payloads(&waiting.popped()), [json!(2)]);
}

#[test]
fn a_failed_reload_keeps_the_old_certificate() {
    let mut broker = Broker::start_tls(&[]);
    let before = presented_certificate(&mut broker);
    broker.certificates().write_key("no key");
    broker.signal(Signal::HUP);
    eventually("the failed reload", || broker.log().contains("kept the old certificate").then_some(()));
    assert_eq!(presented_certificate(&mut broker), before);
    broker.assert_alive();
}

#[test]
fn a_client_that_stalls_its_handshake_is_disconnected() {
    let broker = Broker::start_tls(&[("QUEEN_HTTP_HEADER_TIMEOUT_MS", "300")]);
    // No data, an incomplete record header, and an incomplete record.
    for begun in [&b""[..], b"\x16\x03\x01", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"] {
        let mut stalled = Connection::open(broker.address());
        let _closed_already = stalled.try_send(begun);
        // A TLS alert may arrive before the end of the stream.
        eventually("the end of the connection", || stalled.is_closed_by_peer().then_some(()));
    }
    eventually("only the connection that reads the status", || (broker.connections() == 1).then_some(()));
    // On a busy machine, a handshake of this test's own requests may time out too.
    assert!(broker.counter("queen_tls_handshakes_failed_total") >= 3);
}

#[test]
fn a_connection_may_be_idle_after_its_handshake() {
    let broker = Broker::start_tls(&[("QUEEN_HTTP_HEADER_TIMEOUT_MS", "100")]);
    let (mut client, health) = broker.first_response(request("GET", "/health", &[], b""));
    assert_eq!(health.status, 200);
    std::thread::sleep(Duration::from_millis(600));
    assert_eq!(client.get("/health").status, 200);
}

#[test]
fn plain_http_gets_an_error_that_names_tls() {
    let mut broker = Broker::start_tls(&[]);
    for bytes in [request("GET", "/health", &[], b""), request("POST", "/api/v1/ephemeral/push", &[], b"{}")] {
        let mut plain = Connection::open(broker.address());
        plain.send(bytes);
        let answer = plain.response();
        assert_eq!(answer.failure(), (400, "tls_required".to_owned()));
        assert_eq!(answer.header("connection"), Some("close"));
        assert!(plain.is_closed_by_peer());
    }
    for garbage in [&b"\x00\x01\x02garbage"[..], b"\x16\x03\x01\xff\xff", b"\x15\x03\x01\x00\x02\x02\x28"] {
        let mut client = Connection::open(broker.address());
        client.send(garbage);
        client.finish_sending();
        eventually("the end of the connection", || client.is_closed_by_peer().then_some(()));
    }
    broker.assert_alive();
}

#[test]
fn a_stop_answers_waiting_pops_and_exits_with_0() {
    let mut broker = Broker::start_tls(&[]);
    let mut waiting = broker.connect();
    waiting.send_pop("queue=q&wait=true&timeout=60000");
    eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    assert!(broker.sigterm().success());
    assert!(waiting.popped().is_empty());
    assert!(waiting.is_closed_by_peer());
}

#[test]
fn a_stop_does_not_wait_for_handshakes() {
    let mut broker =
        Broker::start_tls(&[("QUEEN_SHUTDOWN_GRACE_MS", "600000"), ("QUEEN_HTTP_HEADER_TIMEOUT_MS", "600000")]);
    let mut silent = Connection::open(broker.address());
    eventually("the connection", || (broker.connections() == 2).then_some(()));
    assert!(broker.sigterm().success());
    // The TLS close_notify alert arrives before the end of the stream.
    eventually("the end of the connection", || silent.is_closed_by_peer().then_some(()));
}

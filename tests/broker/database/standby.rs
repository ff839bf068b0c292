//! A primary with a streaming standby: restarts, promotions, and commits that the standby does not have.

use std::{
    io::Write,
    net::{Ipv4Addr, TcpListener},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use super::{
    own_server::{OwnServer, url},
    pooler::Pooler,
    push,
    relay::Relay,
    until_readiness,
};
use crate::common::{Broker, Connection, Response, eventually};

const QUEENS: &str = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'queen %'";
/// The commits of batches that wait for the standby.
const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name = 'queen commit'";

/// A broker that waited for an attempt to time out would take an hour.
fn start(ports: &[u16]) -> Broker {
    Broker::start(&[("DATABASE_URL", &url(ports, "?target_session_attrs=read-write&connect_timeout=3600"))])
}

fn put(client: &mut Connection, value: u32) -> Response {
    client.request("PUT", "/api/v1/kv/n/k", json!({ "value": value, "forever": true }).to_string().as_bytes())
}

fn push_once(client: &mut Connection, id: &str) -> Response {
    client.post("/api/v1/push", json!({ "items": [{ "queue": "q", "payload": id, "transactionId": id }] }).to_string())
}

/// Pushes until one is stored.
fn wait_until_pushes_work(broker: &Broker, promised_s: u64) {
    let (mut client, since) = (broker.connect(), Instant::now());
    eventually("a stored push", || (push(&mut client, "other").status == 201).then_some(()));
    crate::common::judge_time(since, Duration::from_secs(promised_s));
}

/// A primary that waits for its standby, and that standby.
fn synchronous_pair() -> (OwnServer, OwnServer) {
    let primary = OwnServer::primary();
    let standby = primary.standby();
    primary.configure("synchronous_standby_names", "*");
    (primary, standby)
}

/// Keeps a standby running without new WAL.
fn cut_off(standby: &OwnServer, primary: &OwnServer) {
    standby.configure("primary_conninfo", "");
    eventually("no replication", || (primary.sql("SELECT count(*) FROM pg_stat_replication") == "0").then_some(()));
}

#[test]
#[ignore = "slow: ./test --full"]
fn a_standby_is_passed_over_even_while_the_primary_is_down() {
    let primary = OwnServer::primary();
    let standby = primary.standby();
    let broker = start(&[standby.port, primary.port]);
    let mut client = broker.connect();
    assert_eq!(push(&mut client, "q").status, 201);
    assert_eq!(put(&mut client, 1).status, 200);
    primary.stop("fast");
    until_readiness(&broker, 503);
    standby.sql("SELECT pg_wal_replay_pause()");
    for _ in 0..4 {
        assert_eq!(client.get("/api/v1/kv/n/k").status, 503);
        thread::sleep(Duration::from_millis(500));
    }
    primary.start();
    wait_until_pushes_work(&broker, 2);
    assert_eq!(put(&mut client, 7).status, 200);
    for _ in 0..4 {
        assert_eq!(client.get("/api/v1/kv/n/k").json()["value"], 7);
    }
    assert_eq!(standby.sql(QUEENS), "0");
}

#[test]
#[ignore = "slow: ./test --full"]
fn a_server_that_becomes_read_only_under_open_sessions_is_left_until_it_writes_again() {
    let server = OwnServer::primary();
    let broker = start(&[server.port]);
    assert_eq!(push(&mut broker.connect(), "q").status, 201);
    server.configure("default_transaction_read_only", "on");
    until_readiness(&broker, 503);
    assert_eq!(broker.connect().get("/api/v1/kv/n/k").status, 503);
    server.configure("default_transaction_read_only", "off");
    wait_until_pushes_work(&broker, 2);
}

#[test]
#[ignore = "slow: ./test --full"]
fn a_promoted_standby_is_found_while_the_primary_hangs() {
    let (primary, standby) = synchronous_pair();
    let relay = Relay::to(primary.port);
    let broker = start(&[relay.port, standby.port]);
    assert_eq!(push_once(&mut broker.connect(), "a").status, 201);
    relay.redirect(0);
    standby.promote();
    wait_until_pushes_work(&broker, 3);
    assert_eq!(push_once(&mut broker.connect(), "a").json()[0]["status"], "duplicate");
}

#[test]
#[ignore = "slow: ./test --full"]
fn a_promoted_standby_is_found_behind_the_address_of_the_primary() {
    let (primary, standby) = synchronous_pair();
    let relay = Relay::to(primary.port);
    let broker = start(&[relay.port]);
    assert_eq!(push(&mut broker.connect(), "other").status, 201);
    relay.redirect(0);
    standby.promote();
    until_readiness(&broker, 503);
    relay.redirect(standby.port);
    wait_until_pushes_work(&broker, 3);
}

#[test]
#[ignore = "slow: ./test --full"]
fn a_former_primary_that_keeps_running_is_left_and_never_used_again() {
    let (primary, standby) = synchronous_pair();
    let broker = start(&[primary.port, standby.port]);
    assert_eq!(put(&mut broker.connect(), 1).status, 200);
    standby.promote();
    wait_until_pushes_work(&broker, 3);
    assert_eq!(put(&mut broker.connect(), 2).status, 200);
    primary.configure("synchronous_standby_names", "");
    standby.stop("fast");
    until_readiness(&broker, 503);
    assert_eq!(broker.connect().get("/api/v1/kv/n/k").status, 503);
    broker.wait_for_log("former primary");
}

#[test]
#[ignore = "slow: ./test --full"]
fn a_standby_behind_a_pooler_answers_no_read() {
    let primary = OwnServer::primary();
    let standby = primary.standby();
    let relay = Relay::to(primary.port);
    let mut database = primary.database();
    database.url = format!("postgres://postgres:none@127.0.0.1:{}/postgres", relay.port);
    // Each transaction gets a new connection to the server.
    let pooler = Pooler::start(&database, "server_lifetime = 0\nquery_timeout = 2");
    let broker = Broker::start(&[("DATABASE_URL", &pooler.database.url)]);
    let mut client = broker.connect();
    assert_eq!(put(&mut client, 1).status, 200);
    eventually("the key", || (standby.sql("SELECT to_regclass('queen.key_value') IS NOT NULL") == "t").then_some(()));
    cut_off(&standby, &primary);
    assert_eq!(put(&mut client, 7).status, 200);
    for _ in 0..2 {
        assert_eq!(client.get("/api/v1/kv/n/k").json()["value"], 7);
    }
    relay.redirect(standby.port);
    for _ in 0..4 {
        assert_eq!(client.get("/api/v1/kv/n/k").status, 503);
    }
}

/// A request is sent to one broker, and its commit's wait is ended. It is repeated at another broker, which sees the
/// commit. Neither may answer before the standby is back.
fn assert_nothing_is_acknowledged_without_the_standby(function: &str, path: &str, body: &Value, is_visible: &str) {
    let (primary, standby) = synchronous_pair();
    let brokers = [start(&[primary.port]), start(&[primary.port])];
    for broker in &brokers {
        assert_eq!(push_once(&mut broker.connect(), "a").status, 201);
        assert_eq!(put(&mut broker.connect(), 1).status, 200);
    }
    standby.stop("fast");
    thread::scope(|scope| {
        let send = |at: usize| {
            let mut client = brokers[at].connect();
            scope.spawn(move || client.post(path, body.to_string()))
        };
        let first = send(0);
        eventually("a visible commit", || {
            let one = format!("SELECT count({function}(pid)) FROM (SELECT pid {WAITING} LIMIT 1) one");
            (primary.sql(is_visible) == "t" || primary.sql(&one) == "1").then_some(())
        });
        eventually("a visible commit", || (primary.sql(is_visible) == "t").then_some(()));
        let again = send(1);
        until_readiness(&brokers[1], 503);
        thread::sleep(Duration::from_secs(1));
        for request in [first, again].into_iter().filter(|request| request.is_finished()) {
            let response = request.join().expect("an answer");
            assert_eq!(response.status, 503, "{response:?}");
        }
        standby.start();
    });
    until_readiness(&brokers[1], 200);
    let response = brokers[1].connect().post(path, body.to_string());
    assert!(response.text().contains("duplicate") || response.text().contains("exists"), "{response:?}");
}

#[test]
#[ignore = "slow: ./test --full"]
fn a_push_whose_wait_for_the_standby_has_ended_is_neither_acknowledged_nor_a_duplicate() {
    let body = json!({ "items": [{ "queue": "q", "payload": 1, "transactionId": "b" }] });
    for function in ["pg_cancel_backend", "pg_terminate_backend"] {
        let is_visible = "SELECT count(*) = 2 FROM queen.segment";
        assert_nothing_is_acknowledged_without_the_standby(function, "/api/v1/push", &body, is_visible);
    }
}

#[test]
#[ignore = "slow: ./test --full"]
fn a_key_whose_wait_for_the_standby_was_cancelled_is_neither_acknowledged_nor_taken() {
    let body = json!({ "kv": [{ "op": "putIfAbsent", "ns": "n", "key": "once", "value": 1, "forever": true }] });
    let is_visible = "SELECT count(*) > 0 FROM queen.key_value WHERE key = 'once'";
    assert_nothing_is_acknowledged_without_the_standby("pg_cancel_backend", "/api/v1/transaction", &body, is_visible);
}

#[test]
#[ignore = "slow: ./test --full"]
fn a_message_that_only_the_former_primary_had_is_not_delivered_from_memory() {
    let primary = OwnServer::primary();
    let standby = primary.standby();
    let (writer, reader) = (start(&[primary.port]), start(&[primary.port, standby.port]));
    let pop = "/api/v1/pop/queue/q?autoAck=true&batch=10";
    assert_eq!(push_once(&mut writer.connect(), "a").status, 201);
    assert_eq!(reader.connect().get(pop).status, 200);
    let written = primary.sql("SELECT pg_current_wal_lsn()");
    eventually("the pop", || {
        (standby.sql(&format!("SELECT pg_last_wal_replay_lsn() >= '{written}'")) == "t").then_some(())
    });
    cut_off(&standby, &primary);
    assert_eq!(push_once(&mut writer.connect(), "lost").status, 201);
    let fetch = json!({ "entries": [{ "queue": "q", "partition": "Default", "offset": 1 }] }).to_string();
    eventually("the message", || reader.connect().post("/api/v1/fetch", &fetch).text().contains("lost").then_some(()));
    primary.stop("immediate");
    standby.promote();
    wait_until_pushes_work(&reader, 3);
    assert_eq!(reader.connect().get(pop).status, 204);
    assert_eq!(push_once(&mut reader.connect(), "b").json()[0]["offset"], 1);
    assert_eq!(reader.connect().get(pop).json()["messages"][0]["data"], "b");
}

#[test]
#[ignore = "slow: ./test --full"]
fn answered_pushes_survive_a_crash_although_synchronous_commit_was_turned_off() {
    let server = OwnServer::primary();
    server.configure("wal_writer_delay", "10s");
    let broker = start(&[server.port]);
    let mut client = broker.connect();
    assert_eq!(push(&mut client, "q").status, 201);
    server.configure("synchronous_commit", "off");
    for _ in 1..100 {
        assert_eq!(push(&mut client, "q").status, 201);
    }
    server.stop("immediate");
    server.start();
    assert_eq!(server.sql("SELECT sum(next - base) FROM queen.segment"), "100");
}

#[test]
#[ignore = "slow: ./test --full"]
fn a_server_that_is_slow_to_log_in_gets_one_attempt_at_a_time() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let url = format!("postgres://app@{}/d?connect_timeout=60", listener.local_addr().expect("a port"));
    let attempts = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&attempts);
    thread::spawn(move || {
        // It declines TLS, and then says nothing more.
        let mut open = Vec::new();
        for mut client in listener.incoming().flatten() {
            counted.fetch_add(1, Ordering::Relaxed);
            let _gone = client.write_all(b"N");
            open.push(client);
        }
    });
    thread::scope(|scope| {
        let starting = scope.spawn(|| Broker::start_unhealthy(&[("DATABASE_URL", &url)]));
        eventually("an attempt", || (attempts.load(Ordering::Relaxed) > 0).then_some(()));
        thread::sleep(Duration::from_millis(3500));
        let seen = attempts.load(Ordering::Relaxed);
        drop(starting.join().expect("a broker"));
        assert!(seen <= 2, "{seen} attempts");
    });
}

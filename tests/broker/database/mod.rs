//! A broker on PostgreSQL under unfavourable conditions: roles with few rights, schemas that are dropped and restored,
//! poolers that share connections, and text that no column accepts.

mod connections;
mod defaults;
mod encryption;
mod errors;
mod fields;
mod own_server;
mod pooler;
mod primary;
mod relay;
mod rights;
mod standby;
mod transactions;
mod urls;

use std::{
    process::Command,
    time::{Duration, Instant},
};

use crate::common::{Broker, Connection, Database, Response, eventually};
use queen_testing::Process;
use serde_json::json;

fn start(database: &Database) -> Broker {
    Broker::start(&[("DATABASE_URL", &database.url)])
}

/// The output of a broker that ends because of its settings.
fn refused_start(settings: &[(&str, &str)]) -> String {
    refused(&[], settings)
}

fn refused(arguments: &[&str], settings: &[(&str, &str)]) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_queen"));
    command.args(arguments).env_clear().envs([("PORT", "0"), ("QUEEN_BIND_ADDR", "127.0.0.1")]);
    command.env("QUEEN_DATA_DIR", dir.path()).envs(settings.iter().copied());
    let mut process = Process::start(&mut command, &dir.path().join("log"));
    eventually("the broker's end", || process.has_ended().then_some(()));
    assert_eq!(process.wait().code(), Some(2), "{}", process.output());
    process.output()
}

fn port_of(database: &Database) -> u16 {
    database.address().rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("a port")
}

/// Waits for a status of `/readyz`. It has to come from watching the server, not from the jobs that run once a minute.
fn until_readiness(broker: &Broker, status: u16) {
    let (mut client, since) = (broker.connect(), Instant::now());
    eventually(&format!("readiness {status}"), || (client.get("/readyz?for=durable").status == status).then_some(()));
    assert!(since.elapsed() < Duration::from_secs(40), "readiness {status} after {:?}", since.elapsed());
}

fn push(client: &mut Connection, queue: &str) -> Response {
    client.post("/api/v1/push", json!({ "items": [{ "queue": queue, "payload": 1 }] }).to_string())
}

fn assert_unavailable(response: &Response) {
    assert_eq!((response.status, &response.json()["code"]), (503, &json!("store_unavailable")), "{response:?}");
}

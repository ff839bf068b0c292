//! A disk that fails to sync SQLite's write-ahead log (WAL). A preloaded library makes the system call fail.

use std::{fs, path::Path, process::Command};

use crate::common::{Broker, Connection, Response};
use serde_json::json;

/// Fails `fsync` and `fdatasync` of the WAL while the file `TEST_SYNC_FAILS` exists. While `TEST_SYNC_KILLS` exists,
/// they kill the process.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_or_fail(long call, int fd) {
    char link[64], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, "queen.db-wal")) {
        if (access(getenv("TEST_SYNC_KILLS"), F_OK) == 0) {
            raise(SIGKILL);
        }
        if (access(getenv("TEST_SYNC_FAILS"), F_OK) == 0) {
            errno = EIO;
            return -1;
        }
    }
    return syscall(call, fd);
}
int fsync(int fd) { return sync_or_fail(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_or_fail(SYS_fdatasync, fd); }
"#;

/// Starts a broker whose syncs fail while the file `fails` exists in `dir`, and kill it while `kills` does. It has no journal,
/// so all its commits are SQLite's.
pub fn start(dir: &Path) -> Broker {
    let [source, library, fails, kills] =
        ["sync.c", "sync.so", "fails", "kills"].map(|name| dir.join(name).display().to_string());
    fs::write(&source, LIBRARY).expect("a file");
    let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o", &library, &source]).status();
    assert!(compiled.expect("a C compiler, which SQLite needs too").success());
    let features = "kafka-transactions,bodiesApart,timers";
    Broker::start(&[
        ("QUEEN_STORE_FEATURES", features),
        ("LD_PRELOAD", &library),
        ("TEST_SYNC_FAILS", &fails),
        ("TEST_SYNC_KILLS", &kills),
    ])
}

fn push(client: &mut Connection, id: &str) -> Response {
    client.post("/api/v1/push", json!({ "items": [{ "queue": "q", "transactionId": id, "payload": id }] }).to_string())
}

fn assert_in_doubt(answer: &Response) {
    assert!(answer.status == 503 && answer.text().contains("may be stored"), "{} {}", answer.status, answer.text());
}

/// The payloads in the queue.
fn stored(client: &mut Connection) -> Vec<serde_json::Value> {
    let popped = client.get("/api/v1/pop/queue/q?subscriptionMode=all&batch=10&autoAck=true").json();
    popped["messages"].as_array().expect("messages").iter().map(|message| message["data"].clone()).collect()
}

#[test]
fn a_push_whose_sync_fails_is_told_that_it_may_be_stored_and_can_be_sent_again() {
    for restarts in [true, false] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut broker = start(dir.path());
        let mut client = broker.connect();
        assert_eq!(push(&mut client, "first").status, 201);
        fs::write(dir.path().join("fails"), "").expect("a file");
        assert_in_doubt(&push(&mut client, "second"));
        if restarts {
            broker.kill9();
        }
        fs::remove_file(dir.path().join("fails")).expect("it exists");
        if restarts {
            broker.start_again();
            client = broker.connect();
        }
        assert_eq!(push(&mut client, "second").status, 201);
        assert_eq!(stored(&mut client), ["first", "second"]);
        assert_eq!(client.health(), "healthy");
    }
}

#[test]
fn other_writes_whose_sync_fails_are_told_the_same() {
    let dir = tempfile::tempdir().expect("a directory");
    let broker = start(dir.path());
    let mut client = broker.connect();
    fs::write(dir.path().join("fails"), "").expect("a file");
    for (method, path, body) in [
        ("PUT", "/api/v1/kv/n/k", json!({ "value": 1, "forever": true })),
        ("POST", "/api/v1/configure", json!({ "queue": "q" })),
        ("POST", "/api/v1/ephemeral/configure", json!({ "queue": "e" })),
        ("POST", "/api/v1/system/maintenance", json!({ "enabled": true })),
    ] {
        let answer = client.request(method, path, body.to_string().as_bytes());
        assert_in_doubt(&answer);
        assert!(!answer.text().to_lowercase().contains("nothing was"), "{}", answer.text());
    }
}

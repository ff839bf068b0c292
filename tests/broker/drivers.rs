//! The broker where io_uring is forbidden: `QUEEN_IO`, the fallback to epoll, and a runtime without it.

use std::process::{Command, Stdio};

use crate::common::cpus;
use queen_runtime::RUNTIME;
use queen_testing::Broker;
use serde_json::Value;

const PATH: (&str, &str) = ("PATH", env!("PATH"));

/// The broker under a filter that forbids io_uring in the way that `how` says.
fn filtered(how: &[&str]) -> Command {
    let mut command = Command::new("python3");
    command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/without_io_uring.py"));
    command.args(how).arg(env!("CARGO_BIN_EXE_queen")).stdin(Stdio::null());
    command
}

/// Starts a broker, sends a message through each kind of queue, and returns its driver and its warnings.
fn serve(command: Command, io: &str) -> (Value, Vec<String>) {
    let directory = tempfile::tempdir().unwrap();
    let mut broker = Broker::start(command, directory.path(), [PATH, ("QUEEN_IO", io), ("QUEEN_DATA_CPUS", &cpus(2))]);
    broker.wait_until_healthy();
    let mut client = broker.connect();
    let pushed = client.post("/api/v1/ephemeral/push", r#"{"queue":"q","messages":[{"payload":1}]}"#);
    assert_eq!(pushed.status, 201);
    assert_eq!(client.get("/api/v1/ephemeral/pop?queue=q&autoAck=true").json()["messages"][0]["payload"], 1);
    assert_eq!(client.post("/api/v1/push", r#"{"items":[{"queue":"q","payload":2}]}"#).status, 201);
    assert_eq!(client.get("/api/v1/pop/queue/q?autoAck=true").json()["messages"][0]["data"], 2);
    let driver = client.get("/status").json()["io"].clone();
    assert!(broker.sigterm().success());
    let is_about_the_driver = |line: &&str| line.contains("WARN") && line.contains("epoll");
    (driver, broker.log().lines().filter(is_about_the_driver).map(str::to_owned).collect())
}

#[test]
#[ignore = "needs Python: ./test --all"]
fn where_io_uring_is_forbidden_the_broker_serves_on_epoll_and_warns_once_with_the_remedy() {
    for how in [&[][..], &["--answer", "ENOSYS"], &["--only", "enter"]] {
        let (driver, warnings) = serve(filtered(how), "");
        assert_eq!(driver, "epoll", "{how:?}");
        let [warning] = &warnings[..] else { panic!("{how:?}: {warnings:?}") };
        assert!(warning.contains("io_uring_") && warning.contains("QUEEN_IO=epoll"), "{warning}");
    }
}

#[test]
#[ignore = "needs Python: ./test --all"]
fn a_broker_that_is_set_to_epoll_never_tries_io_uring_and_does_not_warn() {
    assert_eq!(serve(filtered(&["--answer", "KILL"]), "epoll"), ("epoll".into(), Vec::new()));
}

#[test]
fn without_a_filter_the_broker_takes_io_uring_if_this_machine_has_it() {
    let has_ring = queen_runtime::ring_form().is_ok();
    let (driver, warnings) = serve(Command::new(env!("CARGO_BIN_EXE_queen")), "auto");
    assert_eq!(driver, if has_ring { "io_uring" } else { "epoll" });
    assert_eq!(warnings.is_empty(), has_ring, "{warnings:?}");
}

/// Expects that the broker does not start, and returns its log.
fn refused(mut command: Command, io: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    command.env_clear().envs([PATH, ("PORT", "0"), ("QUEEN_IO", io)]);
    let output = command.env("QUEEN_DATA_DIR", directory.path()).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
#[ignore = "needs Python: ./test --all"]
fn a_broker_that_is_set_to_io_uring_does_not_start_without_it() {
    let remedy = if RUNTIME.has_epoll() { "QUEEN_IO=auto" } else { "the default build" };
    for how in [&[][..], &["--only", "enter"]] {
        let log = refused(filtered(how), "io_uring");
        assert!(log.contains("io_uring_") && log.contains(remedy), "{log}");
    }
}

#[test]
fn the_log_and_the_status_name_the_runtime() {
    let broker = super::common::Broker::start(&[]);
    assert_eq!(broker.connect().get("/status").json()["runtime"], RUNTIME.to_string());
    broker.wait_for_log(&format!("runtime={RUNTIME}"));
}

#[test]
#[ignore = "for the build on glommio: ./test --full"]
fn on_glommio_the_broker_does_not_start_without_io_uring_and_says_why() {
    for (how, io, cause) in [
        (&[][..], "auto", "io_uring_"),
        (&["--answer", "ENOSYS"], "auto", "io_uring_"),
        (&["--answer", "KILL"], "epoll", "QUEEN_IO=epoll"),
    ] {
        let log = refused(filtered(how), io);
        assert!(log.contains("runs on glommio") && log.contains(cause) && log.contains("the default build"), "{log}");
    }
}

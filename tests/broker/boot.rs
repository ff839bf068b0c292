//! The binary from its command line to its exit code: what it prints and how it ends.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::common::cpus;
use queen_testing::{Broker, TIMEOUT, eventually, free_port, leave_out};
use rustix::process::Signal;

/// The binary with an environment that only limits its cores.
fn queen() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_queen"));
    command.env_clear().env("QUEEN_DATA_CPUS", cpus(2)).stdin(Stdio::null());
    command
}

/// Runs the binary with these arguments and settings until it exits.
fn run(arguments: &[&str], settings: &[(&str, &str)]) -> Output {
    queen().args(arguments).envs(settings.iter().copied()).output().expect("the binary starts")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("it prints UTF-8")
}

/// Starts a broker on a data directory and waits until it listens.
fn start(dir: &Path, settings: &[(&str, &str)]) -> Broker {
    Broker::start(queen(), dir, [&[("QUEEN_DATA_CPUS", &*cpus(2))], settings].concat())
}

fn wait_for_line(broker: &Broker, what: &str) {
    eventually(what, || broker.log().contains(what).then_some(()));
}

#[test]
fn help_lists_settings_and_exit_codes_and_exits_with_0() {
    let output = run(&["--help"], &[("PORT", "not a port")]);
    assert_eq!(output.status.code(), Some(0));
    let help = text(&output.stdout);
    for part in ["Usage: queen", "--check-config", "Exit codes", "QUEEN_EPHEMERAL_MAX_BYTES", "[6632]"] {
        assert!(help.contains(part), "{part} is missing in\n{help}");
    }
}

#[test]
fn version_prints_the_version_and_in_a_checkout_the_commit() {
    let output = run(&["--version"], &[]);
    assert_eq!(output.status.code(), Some(0));
    // Git may be missing, or refuse a checkout of another user.
    let tracked = Command::new("git").args(["ls-files", "--error-unmatch", "Cargo.toml"]).output();
    let is_checkout = tracked.is_ok_and(|output| output.status.success());
    assert!(option_env!("QUEEN_COMMIT").is_some() || !is_checkout, "the build knows no commit");
    let commit = option_env!("QUEEN_COMMIT").map(|commit| format!(" ({commit})")).unwrap_or_default();
    let runtime = queen_runtime::RUNTIME.suffix();
    assert_eq!(text(&output.stdout), format!("queen {}{commit}{runtime}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn an_unknown_argument_is_a_configuration_error() {
    let output = run(&["--port=1"], &[]);
    assert_eq!(output.status.code(), Some(2));
    let stderr = text(&output.stderr);
    assert!(stderr.contains("--port=1") && stderr.contains("--help"), "{stderr}");
}

#[test]
fn check_config_prints_the_effective_settings() {
    let output = run(&["--check-config"], &[("PORT", "7000"), ("HOST", "127.0.0.1")]);
    assert_eq!(output.status.code(), Some(0));
    let printed = text(&output.stdout);
    for line in ["PORT=7000", "QUEEN_BIND_ADDR=127.0.0.1", "QUEEN_EPHEMERAL_LEASE_S=30"] {
        assert!(printed.lines().any(|printed| printed == line), "{line} is missing in\n{printed}");
    }
}

#[test]
fn check_config_does_not_create_the_data_directory() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("data");
    let output = run(&["--check-config"], &[("QUEEN_DATA_DIR", dir.to_str().unwrap())]);
    assert_eq!(output.status.code(), Some(0));
    assert!(!dir.exists());
}

#[test]
fn check_config_verifies_that_the_configured_cores_exist() {
    let output = run(&["--check-config"], &[("QUEEN_MESH_CPU", "8000")]);
    assert_eq!(output.status.code(), Some(2));
    let stderr = text(&output.stderr);
    assert!(stderr.contains("QUEEN_MESH_CPU") && stderr.contains("8000"), "{stderr}");
}

#[test]
fn all_invalid_settings_are_reported_together_with_or_without_check_config() {
    let settings = [
        ("PORT", "99999"),
        ("QUEEN_TENANCY_HEADER", "perhaps"),
        ("QUEEN_DATA_CPUS", "2-1"),
        ("QUEEN_EPHEMERAL_MAX_BYTES", "1000000"),
        ("RUST_LOG", "a=b=c"),
    ];
    for arguments in [&["--check-config"][..], &[]] {
        let output = run(arguments, &settings);
        assert_eq!(output.status.code(), Some(2));
        let stderr = text(&output.stderr);
        for (name, value) in settings
            .iter()
            .filter(|(name, _)| *name != "QUEEN_EPHEMERAL_MAX_BYTES")
            .copied()
            .chain([("QUEEN_EPHEMERAL_QUEUE_MAX_BYTES", "16777216")])
        {
            assert!(stderr.contains(&format!("{name}={value:?}: must be ")), "{name} is missing in\n{stderr}");
        }
        assert_eq!(stderr.lines().count(), settings.len(), "{stderr}");
    }
}

#[test]
fn a_data_directory_that_is_a_file_is_a_configuration_error() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("file");
    fs::write(&path, "").unwrap();
    let output = run(&[], &[("PORT", "0"), ("QUEEN_DATA_DIR", path.to_str().unwrap())]);
    assert_eq!(output.status.code(), Some(2));
    let stderr = text(&output.stderr);
    assert!(stderr.contains("QUEEN_DATA_DIR=") && stderr.contains("file"), "{stderr}");
}

#[test]
fn a_core_that_does_not_exist_is_a_configuration_error() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().to_str().unwrap();
    let output = run(&[], &[("PORT", "0"), ("QUEEN_DATA_DIR", dir), ("QUEEN_DATA_CPUS", "8000")]);
    assert_eq!(output.status.code(), Some(2));
    let stderr = text(&output.stderr);
    assert!(stderr.contains("QUEEN_DATA_CPUS") && stderr.contains("8000"), "{stderr}");
}

#[test]
fn more_connections_than_open_files_is_a_configuration_error_that_names_ulimit() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().to_str().unwrap();
    let settings = [("PORT", "0"), ("QUEEN_DATA_DIR", dir), ("QUEEN_HTTP_MAX_CONNECTIONS", "99999999")];
    let output = run(&[], &settings);
    assert_eq!(output.status.code(), Some(2));
    let stderr = text(&output.stderr);
    assert!(stderr.contains("ulimit -n") && stderr.contains("QUEEN_HTTP_MAX_CONNECTIONS"), "{stderr}");
}

/// The log of a broker that may lock 64 KiB of memory, until it listens or ends.
fn log_with_little_locked_memory(io: &str) -> Vec<String> {
    let root = tempfile::tempdir().unwrap();
    // Root is exempt from the limit unless it loses the capability.
    let bound =
        if rustix::process::geteuid().is_root() { "setpriv --inh-caps=-ipc_lock --bounding-set=-ipc_lock" } else { "" };
    let mut child = Command::new("/bin/sh")
        .args(["-c", &format!("ulimit -l 64; exec {bound} {}", env!("CARGO_BIN_EXE_queen"))])
        .env_clear()
        .envs([("PATH", "/usr/bin:/bin"), ("PORT", "0"), ("QUEEN_BIND_ADDR", "127.0.0.1")])
        .env("QUEEN_DATA_DIR", root.path())
        .env("QUEEN_IO", io)
        .stderr(Stdio::piped())
        .spawn()
        .expect("a shell");
    let lines = BufReader::new(child.stderr.take().expect("it is piped")).lines().map_while(Result::ok);
    let log: Vec<_> = lines.take_while(|line| !line.contains("listening on")).collect();
    let _ = child.kill();
    child.wait().expect("it is our child");
    assert!(log.iter().any(|line| line.contains("queen starts")), "{log:?}");
    log
}

#[test]
fn a_locked_memory_limit_that_is_too_low_for_io_uring_is_reported_with_the_command_that_raises_it() {
    let has_ring = queen_runtime::ring_form().is_ok();
    let log = log_with_little_locked_memory("io_uring");
    let Some(failed) = log.iter().find(|line| line.contains("ERROR")) else {
        return leave_out("this kernel allows the rings with 64 KiB of locked memory");
    };
    let parts = if has_ring { &["64 KiB of locked memory", "ulimit -l", "LimitMEMLOCK="][..] } else { &["QUEEN_IO"] };
    for part in parts {
        assert!(failed.contains(part), "{part} is missing in\n{failed}");
    }
}

#[test]
fn a_low_limit_of_locked_memory_does_not_stop_the_start_by_default() {
    let log = log_with_little_locked_memory("auto");
    assert!(log.last().is_some_and(|line| line.contains("io: using")), "{log:?}");
}

#[test]
fn a_second_broker_on_a_data_directory_fails_and_names_the_process_that_holds_it() {
    let root = tempfile::tempdir().unwrap();
    let holder = start(root.path(), &[]);
    let output = run(&[], &[("PORT", "0"), ("QUEEN_DATA_DIR", root.path().to_str().unwrap())]);
    assert_eq!(output.status.code(), Some(2));
    let stderr = text(&output.stderr);
    assert!(stderr.contains(&format!("locked by process {}", holder.pid())), "{stderr}");
    TcpStream::connect(holder.address()).expect("the holder still serves");
}

#[test]
fn a_port_in_use_by_another_program_is_a_configuration_error() {
    let root = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let dir = root.path().to_str().unwrap();
    let output = run(&[], &[("PORT", &port), ("QUEEN_BIND_ADDR", "127.0.0.1"), ("QUEEN_DATA_DIR", dir)]);
    assert_eq!(output.status.code(), Some(2));
    let stderr = text(&output.stderr);
    assert!(stderr.contains(&format!("127.0.0.1:{port}")), "{stderr}");
}

#[test]
fn a_port_in_use_by_another_broker_is_a_configuration_error() {
    let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let holder = start(one.path(), &[]);
    let port = holder.address().port().to_string();
    let dir = two.path().to_str().unwrap();
    let output = run(&[], &[("PORT", &port), ("QUEEN_BIND_ADDR", "127.0.0.1"), ("QUEEN_DATA_DIR", dir)]);
    assert_eq!(output.status.code(), Some(2));
}

#[test]
fn a_corrupt_database_is_reported_with_its_file() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("queen.db"), "no database ".repeat(1000)).unwrap();
    let output = run(&[], &[("PORT", "0"), ("QUEEN_DATA_DIR", root.path().to_str().unwrap())]);
    assert_eq!(output.status.code(), Some(1));
    let stderr = text(&output.stderr);
    assert!(stderr.contains("queen.db") && stderr.contains("restore a copy"), "{stderr}");
}

#[test]
fn sigterm_and_sigint_exit_with_0() {
    for signal in [Signal::TERM, Signal::INT] {
        let root = tempfile::tempdir().unwrap();
        let mut broker = start(root.path(), &[]);
        broker.signal(signal);
        assert_eq!(broker.wait().code(), Some(0));
        let log = broker.log();
        assert!(log.contains("stopping"), "{log}");
    }
}

#[test]
fn a_second_signal_exits_immediately() {
    let root = tempfile::tempdir().unwrap();
    let grace_ms = (TIMEOUT * 10).as_millis().to_string();
    let mut broker = start(root.path(), &[("QUEEN_SHUTDOWN_GRACE_MS", &grace_ms)]);
    // A push whose body is incomplete keeps the broker from stopping until the grace period ends. The broker asks for
    // the body, which shows that it has read the head of the push.
    let mut busy = TcpStream::connect(broker.address()).unwrap();
    busy.write_all(
        b"POST /api/v1/ephemeral/push HTTP/1.1\r\nHost: q\r\nContent-Length: 64\r\nExpect: 100-continue\r\n\r\n",
    )
    .unwrap();
    let mut asked = [0; 12];
    busy.read_exact(&mut asked).unwrap();
    assert_eq!(&asked, b"HTTP/1.1 100");
    broker.signal(Signal::TERM);
    wait_for_line(&broker, "stopping");
    broker.signal(Signal::TERM);
    assert_eq!(broker.wait().code(), Some(1));
}

#[test]
fn sighup_does_not_stop_the_broker() {
    let root = tempfile::tempdir().unwrap();
    let mut broker = start(root.path(), &[]);
    broker.signal(Signal::HUP);
    wait_for_line(&broker, "SIGHUP");
    TcpStream::connect(broker.address()).expect("it still serves");
    broker.signal(Signal::TERM);
    assert_eq!(broker.wait().code(), Some(0));
}

#[test]
fn a_broker_starts_after_the_previous_one_was_killed() {
    let root = tempfile::tempdir().unwrap();
    let port = free_port().to_string();
    let mut killed = start(root.path(), &[("PORT", &port)]);
    killed.signal(Signal::KILL);
    assert_eq!(killed.wait().code(), None);
    let next = start(root.path(), &[("PORT", &port)]);
    TcpStream::connect(next.address()).expect("it serves");
}

#[test]
fn the_log_lists_configured_settings_unknown_settings_and_every_shard() {
    let root = tempfile::tempdir().unwrap();
    let cpu = cpus(1);
    let settings = [("QUEEN_EPHEMERAL_LEASE_S", "7"), ("QUEEN_DATADIR", "x")];
    let cores = ["QUEEN_DATA_CPUS", "QUEEN_MESH_CPU", "QUEEN_STORE_CPU"].map(|name| (name, &*cpu));
    let broker = start(root.path(), &[&settings[..], &cores].concat());
    let log = broker.log();
    for part in [
        "setting QUEEN_EPHEMERAL_LEASE_S=7",
        "unknown setting QUEEN_DATADIR; did you mean QUEEN_DATA_DIR?",
        &format!("shard role=data cpu={cpu} owns "),
        &format!("shard role=mesh cpu={cpu} owns "),
        &format!("shard role=store cpu={cpu} owns "),
        "connections: at most",
    ] {
        assert!(log.contains(part), "{part} is missing in\n{log}");
    }
    assert!(!log.contains("setting QUEEN_EPHEMERAL_RATE"), "{log}");
}

#[test]
fn the_log_can_be_json_lines() {
    let root = tempfile::tempdir().unwrap();
    let broker = start(root.path(), &[("QUEEN_LOG_JSON", "on")]);
    for line in broker.log().lines() {
        let entry: serde_json::Value = serde_json::from_str(line).expect("every line is JSON");
        assert!(entry["level"].is_string() && entry["message"].is_string(), "{line}");
    }
    TcpStream::connect(broker.address()).expect("it serves");
}

#[test]
fn rust_log_overrides_log_level() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().to_str().unwrap();
    // A core that does not exist makes the broker exit early. What it has logged until then shows the filter.
    let log = |settings: &[(&str, &str)]| {
        let settings = [settings, &[("QUEEN_DATA_DIR", dir), ("QUEEN_DATA_CPUS", "8000")]].concat();
        text(&run(&[], &settings).stderr)
    };
    assert!(log(&[]).contains("queen starts"));
    assert!(!log(&[("LOG_LEVEL", "error")]).contains("queen starts"));
    assert!(log(&[("LOG_LEVEL", "error"), ("RUST_LOG", "info")]).contains("queen starts"));
}

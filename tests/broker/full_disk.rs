//! Durable queues on a full disk: what fails, what still works, and how the broker recovers.

use std::{env, fs::File, io::Write, net::TcpStream, path::Path, process::Command};

use crate::common::{Broker, Connection, Random, Response, eventually, only_this_test};
use rustix::{
    fs::{FallocateFlags, fallocate},
    process::Signal,
};
use serde_json::json;

/// Set in the process that may mount a disk.
const MAY_MOUNT: &str = "QUEEN_TEST_MAY_MOUNT";

/// Runs a test on a private disk of 48 MiB. Mounting it takes a namespace, so the test runs itself again in a process
/// of its own.
fn on_a_small_disk(run: impl FnOnce(&Path)) {
    on_a_disk("size=48m", run);
}

fn on_a_disk(options: &str, run: impl FnOnce(&Path)) {
    if env::var_os(MAY_MOUNT).is_some() {
        let disk = tempfile::tempdir().expect("a directory");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(disk.path()).status();
        assert!(mounted.expect("mount runs").success());
        run(disk.path());
        // The directory cannot be removed while the disk is mounted. The disk disappears with this process.
        let unmounted = Command::new("umount").args(["--lazy"]).arg(disk.path()).status();
        assert!(unmounted.expect("umount runs").success());
    } else {
        let this = env::current_exe().expect("the path of this test");
        let mut unshare = Command::new("unshare");
        unshare.args(["--user", "--map-root-user", "--mount"]).arg(this).args(only_this_test()).env(MAY_MOUNT, "1");
        let output = unshare.output().expect("unshare, of util-linux");
        let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(text.contains("running 1 test"), "this system has to allow user namespaces, to mount a disk: {text}");
        assert!(output.status.success(), "on the small disk: {text}");
    }
}

/// Fills the free space, as another program might.
fn fill(disk: &Path) {
    let mut file = File::create(disk.join("of-another-program")).expect("a file");
    while file.write_all(&[7; 4096]).is_ok() {}
}

/// Pushes about half a megabyte that cannot be compressed.
fn push(client: &mut Connection, queue: &str) -> Response {
    let mut random = Random::new(1);
    let letters = (0..500_000).map(|_| char::from(b'0' + random.below(64_u8)));
    let payload: String = letters.filter(|letter| *letter != '\\').collect();
    client.post("/api/v1/push", json!({ "items": [{ "queue": queue, "payload": payload }] }).to_string())
}

/// Pushes to the queues in turn until a push fails because the disk is full.
fn push_until_full(client: &mut Connection, queues: [&str; 2]) {
    let refused = (0..200).map(|n| push(client, queues[n % 2])).find(|answer| answer.status != 201);
    let refused = refused.expect("a full disk");
    assert_eq!(refused.failure(), (503, "store_unavailable".to_owned()));
    assert!(refused.text().contains("disk") && refused.text().contains("is full"), "{}", refused.text());
    assert_eq!(client.health(), "degraded");
}

#[test]
#[ignore = "needs user namespaces: ./test --all"]
fn a_full_disk_is_reported_as_full_and_the_broker_stays_ready_for_consumers() {
    on_a_small_disk(|disk| {
        const MIB: u64 = 1 << 20;
        let broker = Broker::start(&[("QUEEN_DATA_DIR", disk.to_str().expect("text"))]);
        let mut client = broker.connect();
        let gauges = || ["full", "free_bytes", "size_bytes"].map(|name| broker.counter(&format!("queen_store_{name}")));
        let [is_full, free_bytes, size_bytes] = gauges();
        assert!(is_full == 0 && (24 * MIB..48 * MIB).contains(&free_bytes) && size_bytes < MIB, "{:?}", gauges());
        push_until_full(&mut client, ["goes", "kept"]);
        fill(disk);
        eventually("gauges of a full disk", || {
            let [is_full, free_bytes, size_bytes] = gauges();
            (is_full == 1 && free_bytes < MIB && size_bytes > 20 * MIB).then_some(())
        });
        let health = client.get("/health").json();
        assert_eq!(health["database"], "full");
        assert!(health["degraded"][0].as_str().expect("a reason").contains("the disk is full"), "{health}");
        assert_eq!(broker.counter("queen_store_connected"), 1);
        assert_eq!(client.get("/readyz?for=durable").status, 200);
        assert_eq!(client.get("/api/v1/pop/queue/kept?subscriptionMode=all&autoAck=true").status, 200);
        assert!(!broker.log().contains("lost connection"), "{}", broker.log());
        assert_eq!(client.request("DELETE", "/api/v1/resources/queues/goes", b"").status, 200);
        eventually("room", || (client.health() == "healthy" && gauges()[0] == 0).then_some(()));
    });
}

#[test]
#[ignore = "needs user namespaces: ./test --all"]
fn a_broker_whose_disk_is_too_full_for_pops_is_not_ready() {
    on_a_small_disk(|disk| {
        let broker = Broker::start(&[("QUEEN_DATA_DIR", disk.to_str().expect("text"))]);
        let mut client = broker.connect();
        let items: Vec<_> =
            (0..1000).map(|n| json!({ "queue": "wide", "partition": n.to_string(), "payload": 1 })).collect();
        assert_eq!(client.post("/api/v1/push", json!({ "items": items }).to_string()).status, 201);
        push_until_full(&mut client, ["goes", "kept"]);
        // Each pop writes positions with a long name, until there is no room for more.
        let group = "g".repeat(2000);
        let pop = format!("/api/v1/pop/queue/wide?subscriptionMode=all&batch=20&partitions=20&consumerGroup={group}");
        assert!((0..1000).any(|_| client.get(&pop).status == 503), "pops fail too");
        let ready = client.get("/readyz?for=durable");
        assert!(ready.status == 503 && ready.text().contains("pushes and pops fail"), "{}", ready.text());
        assert_eq!(client.request("DELETE", "/api/v1/resources/queues/goes", b"").status, 200);
        eventually("readiness", || (client.get("/readyz?for=durable").status == 200).then_some(()));
    });
}

/// The DELETE itself needs some room, which is reserved for it.
#[test]
#[ignore = "needs user namespaces: ./test --all"]
fn deleting_a_queue_on_a_full_disk_makes_room_for_pushes() {
    on_a_small_disk(|disk| {
        delete_and_push_again(disk, false);
    });
}

#[test]
#[ignore = "needs user namespaces: ./test --all"]
fn queues_can_be_deleted_after_another_program_has_filled_the_disk() {
    on_a_small_disk(|disk| {
        delete_and_push_again(disk, true);
    });
}

/// Otherwise nothing could be deleted to make room.
#[test]
#[ignore = "needs user namespaces: ./test --all"]
fn other_programs_and_new_groups_cannot_use_the_space_reserved_for_deletions() {
    on_a_small_disk(|disk| {
        let broker = Broker::start(&[("QUEEN_DATA_DIR", disk.to_str().expect("text"))]);
        let mut client = broker.connect();
        push_until_full(&mut client, ["goes", "kept"]);
        fill(disk);
        let name = "g".repeat(1500);
        let pop_as_new = |number| {
            let path = format!("/api/v1/pop/queue/kept?subscriptionMode=all&batch=1&consumerGroup={name}-{number}");
            client.get(&path).status == 503
        };
        assert!((0..2000).any(pop_as_new), "new groups fail too");
        let deleted = client.request("DELETE", "/api/v1/resources/queues/goes", b"");
        assert_eq!(deleted.status, 200, "{}", deleted.text());
        eventually("room", || (push(&mut client, "kept").status == 201).then_some(()));
    });
}

/// The broker has not noticed the full disk yet, so it removes the messages after it has answered.
#[test]
#[ignore = "needs user namespaces: ./test --all"]
fn a_queue_that_is_deleted_before_any_write_has_failed_makes_room_too() {
    on_a_small_disk(|disk| {
        let broker = Broker::start(&[("QUEEN_DATA_DIR", disk.to_str().expect("text"))]);
        let mut client = broker.connect();
        for _ in 0..40 {
            assert_eq!(push(&mut client, "goes").status, 201);
        }
        fill(disk);
        assert_eq!(client.request("DELETE", "/api/v1/resources/queues/goes", b"").status, 200);
        for _ in 0..36 {
            eventually("room", || (push(&mut client, "kept").status == 201).then_some(()));
        }
    });
}

fn delete_and_push_again(disk: &Path, is_filled_by_another: bool) {
    let mut broker = Broker::start(&[("QUEEN_DATA_DIR", disk.to_str().expect("text"))]);
    let mut client = broker.connect();
    for queue in ["kept", "goes", "goes-later"] {
        assert_eq!(push(&mut client, queue).status, 201);
    }
    if is_filled_by_another {
        for _ in 0..10 {
            assert_eq!(push(&mut client, "goes").status, 201);
        }
        fill(disk);
    }
    push_until_full(&mut client, ["goes", "goes-later"]);
    // Existing messages can still be read and consumed.
    assert_eq!(client.get("/api/v1/pop/queue/kept?subscriptionMode=all&autoAck=true").status, 200);
    let deleted = client.request("DELETE", "/api/v1/resources/queues/goes", b"");
    assert_eq!(deleted.status, 200, "{}", deleted.text());
    eventually("health", || (client.health() == "healthy").then_some(()));
    assert_eq!(push(&mut client, "kept").status, 201);
    // After a restart the disk is just as full, and deletions still make room.
    broker.kill9();
    broker.start_again();
    let mut client = broker.connect();
    push_until_full(&mut client, ["kept", "goes-later"]);
    let deleted = client.request("DELETE", "/api/v1/resources/queues/goes-later", b"");
    assert_eq!(deleted.status, 200, "{}", deleted.text());
    assert_eq!(push(&mut client, "kept").status, 201);
}

#[test]
#[ignore = "needs user namespaces: ./test --all"]
fn a_file_system_that_reports_no_size_is_not_full() {
    on_a_disk("size=0", |disk| {
        let broker = Broker::start(&[("QUEEN_DATA_DIR", disk.to_str().expect("text"))]);
        let mut client = broker.connect();
        assert_eq!((0..12).map(|_| push(&mut client, "q").status).collect::<Vec<_>>(), [201; 12]);
        assert_eq!((broker.counter("queen_store_full"), client.health()), (0, "healthy".to_owned()));
        assert!(!client.get("/metrics/prometheus").text().contains("queen_store_free_bytes"));
    });
}

/// A broker with two messages, whose next write to the mapped index of the write-ahead log needs space and finds none, as
/// on a file system that copies on write.
fn without_space_for_the_index(disk: &Path, has_reserve: bool) -> Broker {
    let broker = Broker::start(&[("QUEEN_DATA_DIR", disk.to_str().expect("text"))]);
    assert_eq!([0; 2].map(|_| push(&mut broker.connect(), "q").status), [201; 2]);
    broker.signal(Signal::STOP);
    if !has_reserve {
        std::fs::remove_file(disk.join("queen.reserve")).expect("a reserve");
    }
    // SQLite builds an empty index anew.
    let index = File::options().write(true).open(disk.join("queen.db-shm")).expect("an index");
    fallocate(index, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, 1 << 20).expect("a hole");
    fill(disk);
    broker.signal(Signal::CONT);
    broker
}

#[test]
#[ignore = "needs user namespaces: ./test --all"]
fn a_mapped_write_without_space_takes_the_reserve_and_consumers_go_on() {
    on_a_small_disk(|disk| {
        let broker = without_space_for_the_index(disk, true);
        let mut client = broker.connect();
        let popped = client.get("/api/v1/pop/queue/q?subscriptionMode=all&autoAck=true&batch=2");
        assert_eq!(popped.json()["messages"].as_array().map(Vec::len), Some(2));
        push_until_full(&mut client, ["q", "q"]);
    });
}

#[test]
#[ignore = "needs user namespaces: ./test --all"]
fn without_any_space_the_end_and_the_next_start_name_the_full_disk() {
    on_a_small_disk(|disk| {
        let mut broker = without_space_for_the_index(disk, false);
        if let Ok(mut client) = TcpStream::connect(broker.address()) {
            let _may_have_ended = client.write_all(b"GET /api/v1/pop/queue/q HTTP/1.1\r\nHost: localhost\r\n\r\n");
            assert_eq!(broker.wait().code(), Some(1));
        }
        assert!(broker.log().contains("is full"), "{}", broker.log());
        let mut start = Command::new(env!("CARGO_BIN_EXE_queen"));
        let failed = start.env_clear().env("PORT", "0").env("QUEEN_DATA_DIR", disk).output().expect("a start");
        let log = String::from_utf8_lossy(&failed.stderr);
        assert!(
            failed.status.code() == Some(1) && log.contains("disk is full") && !log.contains("permissions"),
            "{log}"
        );
    });
}

//! The Unix socket: its file, and what is served there.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use queen_testing::Connection;
use tempfile::TempDir;

use crate::common::Broker;

fn socket_path() -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("queen.sock");
    (directory, path)
}

fn setting(path: &Path) -> [(&'static str, &str); 1] {
    [("QUEEN_UNIX_SOCKET", path.to_str().unwrap())]
}

fn queen(arguments: &[&str], settings: &[(&str, &str)]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_queen"))
        .args(arguments)
        .env_clear()
        .envs(settings.iter().copied())
        .output()
        .unwrap()
}

#[test]
fn its_connections_go_to_all_shards_in_turn_and_need_no_tls() {
    let (_directory, path) = socket_path();
    let broker = Broker::start_tls(&[setting(&path)[0], ("QUEEN_DATA_SHARDS", "3")]);
    let mut clients = [(); 30].map(|()| Connection::open_unix(&path).unwrap());
    for (number, client) in clients.iter_mut().enumerate() {
        assert_eq!(
            client.post("/api/v1/push", format!(r#"{{"items":[{{"queue":"q","payload":{number}}}]}}"#)).status,
            201
        );
    }
    assert_eq!(broker.connect().get("/api/v1/pop/queue/q?batch=99").json()["messages"][29]["data"], 29);
    let page = clients[0].get("/metrics/prometheus");
    let counts = page.text().lines().filter(|line| line.starts_with("queen_shard_connections{"));
    let counts: Vec<u32> = counts.map(|line| line.rsplit(' ').next().unwrap().parse().unwrap()).collect();
    assert!(counts.len() == 3 && counts.iter().all(|&count| count >= 10), "{counts:?}");
}

#[test]
fn a_stop_answers_its_waiting_pops_and_removes_the_file_and_a_start_replaces_that_of_a_killed_broker() {
    let (_directory, path) = socket_path();
    let mut broker = Broker::start(&setting(&path));
    broker.kill9();
    assert!(path.exists());
    broker.start_again();
    let mut client = Connection::open_unix(&path).unwrap();
    client.send(queen_testing::request("GET", "/api/v1/ephemeral/pop?queue=q&wait=true", &[], b""));
    queen_testing::eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    assert!(broker.sigterm().success());
    assert_eq!((client.response().status, path.exists()), (200, false));
}

#[test]
fn a_start_touches_neither_the_socket_of_a_running_broker_nor_another_file() {
    let (directory, path) = socket_path();
    let _running = Broker::start(&setting(&path));
    let file = directory.path().join("notes");
    fs::write(&file, "mine").unwrap();
    for (taken, cause) in [(&path, "in use"), (&file, "is no socket"), (&directory.path().join("no/dir"), "No such")] {
        let data = directory.path().join("data");
        let ended = queen(
            &[],
            &[
                setting(taken)[0],
                ("PORT", "0"),
                ("QUEEN_BIND_ADDR", "127.0.0.1"),
                ("QUEEN_DATA_DIR", data.to_str().unwrap()),
            ],
        );
        let log = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
        assert!(
            ended.status.code() == Some(2) && log.contains("QUEEN_UNIX_SOCKET: cannot") && log.contains(cause),
            "{log}"
        );
    }
    assert_eq!(fs::read_to_string(file).unwrap(), "mine");
    assert_eq!(Connection::open_unix(&path).unwrap().get("/livez").status, 200);
}

#[test]
fn the_command_uses_it_and_names_it_when_nothing_listens() {
    let (_directory, path) = socket_path();
    let mut broker = Broker::start(&setting(&path));
    let url = format!("unix://{}", path.display());
    let pushed = queen(&["push", "q", "7"], &[("QUEEN_URL", &url)]);
    assert!(pushed.status.success(), "{pushed:?}");
    assert_eq!(broker.connect().get("/api/v1/pop/queue/q").json()["messages"][0]["data"], 7);
    assert!(broker.sigterm().success());
    let refused = String::from_utf8(queen(&["status", "--url", &url], &[]).stderr).unwrap();
    assert!(refused.contains(&format!("nothing listens at {url}")), "{refused}");
}

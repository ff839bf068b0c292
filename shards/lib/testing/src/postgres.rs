//! A private PostgreSQL server for a test process, and databases in it.

use std::{
    io::Write,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::LazyLock,
};

use crate::unique;

/// The path of `tests/postgres`, which creates servers and runs PostgreSQL's programs.
pub const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/postgres");

/// Started by the first test that needs it.
static SERVER: LazyLock<Server> = LazyLock::new(Server::start);

/// The password of every role.
const PASSWORD: &str = "secret";

/// A PostgreSQL server.
pub struct Server {
    /// Ends in `/postgres`, the database that every server has.
    url: String,
    /// The directory of its files.
    dir: PathBuf,
    /// Stops the server when the pipe to this process closes, which happens however the process ends.
    watcher: Child,
}

impl Server {
    /// Starts one that no other test uses.
    pub fn start() -> Self {
        assert_ignored();
        let dir: PathBuf = std::env::temp_dir().join(unique(&format!("queen-test-{}", std::process::id())));
        let started =
            Command::new(SCRIPT).arg("start").arg(&dir).stderr(Stdio::inherit()).output().expect("the script runs");
        assert!(started.status.success(), "tests/postgres start failed");
        let stop = format!("cat >/dev/null; exec {SCRIPT} stop {}", dir.display());
        // In a process group of its own, it outlives Ctrl-C.
        let mut watcher = Command::new("sh");
        let watcher = watcher.args(["-c", &stop]).process_group(0).stdin(Stdio::piped()).spawn().expect("sh runs");
        Self { url: String::from_utf8(started.stdout).expect("a URL").trim().to_owned(), dir, watcher }
    }

    /// The URL of its first database.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Stops it as in an outage, and waits until it is gone.
    pub fn stop(mut self) {
        drop(self.watcher.stdin.take());
        self.watcher.wait().expect("the script ends");
    }
}

/// A database that no other test uses, with the credentials of one role.
#[derive(Clone, Debug)]
pub struct Database {
    /// Its URL.
    pub url: String,
    /// Its name.
    pub name: String,
    /// The directory of its server, with the server's socket, certificate and log.
    pub dir: PathBuf,
}

impl Database {
    /// Creates an empty database. The role is the server's administrator.
    #[expect(clippy::new_without_default, reason = "no database is a default value")]
    pub fn new() -> Self {
        assert_ignored();
        let name = unique("test").replace('-', "_");
        run(&SERVER.url, &format!("CREATE DATABASE {name}"));
        let server = SERVER.url.strip_suffix("postgres").expect("a URL that ends in /postgres");
        Self { url: format!("{server}{name}"), name, dir: SERVER.dir.clone() }
    }

    /// The same database with the credentials of a new role that has no rights yet. The role has the database's name.
    pub fn as_new_role(&self) -> Self {
        let role = &self.name;
        self.sql(&format!("CREATE ROLE {role} LOGIN PASSWORD '{PASSWORD}'"));
        let (_, server) = self.url.split_once('@').expect("a URL with a user");
        let url = format!("postgres://{role}:{PASSWORD}@{server}");
        Self { url, name: role.clone(), dir: self.dir.clone() }
    }

    /// Host and port of its server.
    pub fn address(&self) -> &str {
        let (_, server) = self.url.split_once('@').expect("a URL with a user");
        server.split_once('/').expect("a URL with a database").0
    }

    /// The SQL that recreates a schema in its current state.
    pub fn dump(&self, schema: &str) -> String {
        let output = Command::new("pg_dump").args(["--schema", schema, &self.url]).output().expect("pg_dump runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let dump = String::from_utf8(output.stdout).expect("text");
        // Newer versions of pg_dump bracket the dump with commands that psql accepts only as a pair.
        let is_bracket = |line: &&str| line.starts_with("\\restrict") || line.starts_with("\\unrestrict");
        dump.lines().filter(|line| !is_bracket(line)).map(|line| format!("{line}\n")).collect()
    }

    /// The log of its server.
    pub fn server_log(&self) -> String {
        std::fs::read_to_string(self.dir.join("log")).expect("the server's log")
    }

    /// Runs SQL next to the broker and returns the values, one row per line.
    pub fn sql(&self, sql: &str) -> String {
        run(&self.url, sql)
    }
}

/// Fails a test that plain `cargo test` runs, also on a machine that has PostgreSQL.
fn assert_ignored() {
    let runs_ignored = std::env::args().any(|argument| argument == "--ignored" || argument == "--include-ignored");
    assert!(runs_ignored, r#"mark this test with #[ignore = "needs PostgreSQL: ./test --all"]"#);
}

fn run(url: &str, sql: &str) -> String {
    let mut psql = Command::new("psql")
        .args(["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", url])
        .env("PGOPTIONS", "-c client_min_messages=warning")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("psql runs");
    psql.stdin.take().expect("it has one").write_all(sql.as_bytes()).expect("psql reads");
    let output = psql.wait_with_output().expect("psql ends");
    assert!(output.status.success(), "psql refused: {sql}");
    String::from_utf8(output.stdout).expect("text").trim().to_owned()
}

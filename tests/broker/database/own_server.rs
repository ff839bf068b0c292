//! Servers for one test, which it may stop, copy into a standby, and promote.

use std::{fs, os::unix::fs::PermissionsExt, path::PathBuf, process::Command};

use queen_testing::{free_port, postgres::SCRIPT};
use tempfile::TempDir;

use crate::common::{Database, eventually};

/// A PostgreSQL that trusts everybody on the loopback address. It stops when it is dropped.
pub struct OwnServer {
    dir: TempDir,
    pub port: u16,
}

impl OwnServer {
    /// Creates a primary and starts it.
    pub fn primary() -> Self {
        Self::create(None)
    }

    /// Starts a streaming standby of this server.
    pub fn standby(&self) -> Self {
        Self::create(Some(&self.database().url))
    }

    fn create(primary: Option<&str>) -> Self {
        let dir = TempDir::with_prefix("queen-own-").expect("a directory");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).expect("my directory");
        let server = Self { dir, port: free_port() };
        server.run(Command::new(SCRIPT).arg("create").arg(server.data()).args(primary));
        server.start();
        server
    }

    pub fn start(&self) {
        let options = format!("-p {} -h 127.0.0.1 -k '' -c shared_buffers=16MB", self.port);
        let log = self.dir.path().join("log");
        self.run(&mut self.pg_ctl(&["start", "-w", "-o", &options, "-l", log.to_str().expect("UTF-8")]));
    }

    /// Stops it in the mode `fast` or `immediate`.
    pub fn stop(&self, mode: &str) {
        self.run(&mut self.pg_ctl(&["stop", "-w", "-m", mode]));
    }

    /// Promotes a standby, which then waits for no standby of its own.
    pub fn promote(&self) {
        self.configure("synchronous_standby_names", "");
        self.run(&mut self.pg_ctl(&["promote", "-w"]));
    }

    /// Changes a setting of the running server.
    pub fn configure(&self, name: &str, value: &str) {
        self.sql(&format!("ALTER SYSTEM SET {name} = '{value}'; SELECT pg_reload_conf()"));
        eventually("the new setting", || (self.sql(&format!("SHOW {name}")) == value).then_some(()));
    }

    /// Replaces a file of its data directory, which only the server's user may read.
    pub fn write(&self, name: &str, content: &[u8]) {
        let (data, path) = (fs::metadata(self.data()).expect("its directory"), self.data().join(name));
        fs::write(&path, content).expect("a file");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("my file");
        std::os::unix::fs::chown(&path, Some(std::os::unix::fs::MetadataExt::uid(&data)), None).expect("my file");
    }

    pub fn database(&self) -> Database {
        Database { url: url(&[self.port], ""), name: "postgres".into(), dir: self.dir.path().to_owned() }
    }

    pub fn sql(&self, sql: &str) -> String {
        self.database().sql(sql)
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn pg_ctl(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(SCRIPT);
        command.args(["exec", "pg_ctl"]).args(arguments).arg("-D").arg(self.data());
        command
    }

    fn run(&self, command: &mut Command) {
        let output = command.output().expect("the script runs");
        let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        assert!(output.status.success(), "{command:?}: {}{log}", String::from_utf8_lossy(&output.stderr));
    }
}

impl Drop for OwnServer {
    fn drop(&mut self) {
        let _stopped_already = self.pg_ctl(&["stop", "-w", "-m", "immediate"]).output();
    }
}

/// The URL of the servers on these ports.
pub fn url(ports: &[u16], query: &str) -> String {
    let hosts: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    format!("postgres://postgres@{}/postgres{query}", hosts.join(","))
}

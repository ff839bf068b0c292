//! Servers for one test, which it may stop, copy into a standby, and promote.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    process::{Command, Stdio},
};

use queen_testing::free_port;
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
        let server = Self::empty();
        server.run("initdb", &["-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"]);
        server.start();
        server
    }

    /// Starts a streaming standby of this server.
    pub fn standby(&self) -> Self {
        let standby = Self::empty();
        standby.run("pg_basebackup", &["-d", &self.database().url, "-R", "-c", "fast", "--no-sync"]);
        standby.start();
        standby
    }

    fn empty() -> Self {
        let dir = TempDir::with_prefix("queen-own-").expect("a directory");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).expect("my directory");
        Self { dir, port: free_port() }
    }

    pub fn start(&self) {
        let options = format!("-p {} -h 127.0.0.1 -k '' -c shared_buffers=16MB", self.port);
        let log = self.dir.path().join("log");
        self.run("pg_ctl", &["start", "-w", "-o", &options, "-l", log.to_str().expect("UTF-8")]);
    }

    /// Stops it in the mode `fast` or `immediate`.
    pub fn stop(&self, mode: &str) {
        self.run("pg_ctl", &["stop", "-w", "-m", mode]);
    }

    /// Promotes a standby, which then waits for no standby of its own.
    pub fn promote(&self) {
        self.configure("synchronous_standby_names", "");
        self.run("pg_ctl", &["promote", "-w"]);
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

    fn command(&self, program: &str, arguments: &[&str]) -> Command {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let newest =
            versions.map(|version| version.path().join("bin").join(program)).filter(|path| path.exists()).max();
        let program = newest.unwrap_or_else(|| program.into());
        let mut command = Command::new("setpriv");
        if rustix::process::geteuid().is_root() {
            // PostgreSQL refuses to run as root.
            command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]);
        }
        command.arg("--").arg(program).args(arguments).arg("-D").arg(self.data()).current_dir("/").stdin(Stdio::null());
        command
    }

    fn run(&self, program: &str, arguments: &[&str]) {
        let output = self.command(program, arguments).output().expect("setpriv runs");
        let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        assert!(output.status.success(), "{program} {arguments:?}: {}{log}", String::from_utf8_lossy(&output.stderr));
    }
}

impl Drop for OwnServer {
    fn drop(&mut self) {
        let _stopped_already = self.command("pg_ctl", &["stop", "-w", "-m", "immediate"]).output();
    }
}

/// The URL of the servers on these ports.
pub fn url(ports: &[u16], query: &str) -> String {
    let hosts: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    format!("postgres://postgres@{}/postgres{query}", hosts.join(","))
}

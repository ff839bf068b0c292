//! PgBouncer in transaction mode between the brokers and the server.

use std::{
    fs,
    net::{Ipv4Addr, TcpStream},
    process::{Child, Command, Stdio},
    thread,
};

use queen_testing::{free_port, short_or_long};
use tempfile::TempDir;

use super::{push, start};
use crate::common::{Database, eventually};

/// A pooler with fewer connections to the server than it has clients.
pub struct Pooler {
    /// The database as reached through the pooler.
    pub database: Database,
    process: Child,
    _dir: TempDir,
}

impl Pooler {
    pub fn start(database: &Database, settings: &str) -> Self {
        let dir = TempDir::with_prefix("queen-pooler-").expect("a directory");
        let port = free_port();
        let (user, server) =
            database.url.strip_prefix("postgres://").and_then(|url| url.split_once('@')).expect("a URL");
        let (user, password) = user.split_once(':').expect("a password");
        let (server, name) = server.split_once('/').expect("a database");
        let (host, server_port) = server.split_once(':').expect("a port");
        let file = dir.path().join("pgbouncer.ini");
        let text = format!(
            "[databases]\n{name} = host={host} port={server_port} user={user} password={password}\n\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n\
             pool_mode = transaction\ndefault_pool_size = 3\n{settings}\n"
        );
        fs::write(&file, text).expect("a file");
        let mut command = Command::new("pgbouncer");
        if rustix::process::geteuid().is_root() {
            // PgBouncer refuses to run as root.
            fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("my directory");
            command.args(["-u", "postgres"]);
        }
        let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
        let process = command.env("PATH", path).arg(&file).stderr(Stdio::null()).spawn();
        let process = process.expect("pgbouncer runs: install the package pgbouncer");
        eventually("a pooler", || TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok());
        let url = format!("postgres://{user}:{password}@127.0.0.1:{port}/{name}");
        Self { database: Database { url, ..database.clone() }, process, _dir: dir }
    }
}

impl Drop for Pooler {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Two brokers push through a pooler, over more connections than the pooler has to the server.
fn all_pushes_succeed(settings: &str) {
    let database = Database::new();
    let pooler = Pooler::start(&database, settings);
    let brokers = [start(&pooler.database), start(&pooler.database)];
    let each = short_or_long(15, 50);
    thread::scope(|scope| {
        for client in 0..8 {
            let mut connection = brokers[client % 2].connect();
            scope.spawn(move || {
                for number in 0..each {
                    let queue = format!("q{}", (client + number) % 5);
                    let pushed = push(&mut connection, &queue);
                    assert_eq!(pushed.status, 201, "{pushed:?}");
                    let popped = connection.get(&format!("/api/v1/pop/queue/{queue}?batch=1&autoAck=true"));
                    assert!(matches!(popped.status, 200 | 204), "{popped:?}");
                }
            });
        }
    });
    assert_eq!(database.sql("SELECT sum(next - base) FROM queen.segment"), (8 * each).to_string());
}

/// By default PgBouncer rejects a connection that sets options at startup.
#[test]
#[ignore = "needs PostgreSQL and PgBouncer: ./test --all"]
fn brokers_work_through_a_pooler_that_rejects_startup_options() {
    all_pushes_succeed("");
}

/// PgBouncer can be configured to ignore them. Brokers must not execute each other's prepared statements then.
#[test]
#[ignore = "needs PostgreSQL and PgBouncer: ./test --all"]
fn brokers_work_through_a_pooler_that_ignores_startup_options() {
    all_pushes_succeed("ignore_startup_parameters = options");
}

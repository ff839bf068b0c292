//! A private PostgreSQL server with fsync on. It can be stopped, frozen and made a standby, and its backends can be
//! terminated one by one.

use std::{
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use queen_testing::{Process, free_port, postgres::SCRIPT};
use rustix::process::{Pid, Signal, kill_process};

use crate::{RunError, process::command};

const READY_MAX: Duration = Duration::from_secs(60);

/// The administrator, and the database.
pub const USER: &str = "postgres";

/// The client connections in the order in which they should be terminated: committing ones first, then busy ones, then
/// idle ones.
const CANDIDATES: &str = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend' \
    AND pid <> pg_backend_pid() \
    ORDER BY query ILIKE 'commit%' AND state = 'active' DESC, state = 'active' DESC, \
    state LIKE 'idle in transaction%' DESC, pid";

/// A server. It stops when the value is dropped.
pub struct Postgres {
    process: Process,
    data: PathBuf,
    port: u16,
    /// Its processes, while they are frozen.
    frozen: Vec<Pid>,
}

impl Postgres {
    /// Creates a cluster below `directory` and starts it.
    pub fn start(directory: &Path) -> Result<Self, RunError> {
        Self::create(directory.join("postgres"), None)
    }

    fn create(data: PathBuf, primary: Option<&str>) -> Result<Self, RunError> {
        run(script(&["create"]).arg(&data).args(primary))?;
        let port = free_port();
        Ok(Self { process: serve(&data, port)?, data, port, frozen: Vec::new() })
    }

    /// Copies this server to below `directory`, and starts the copy as its standby.
    pub fn new_standby(&self, directory: &Path) -> Result<Self, RunError> {
        Self::create(directory.join("standby"), Some(&self.connection()))
    }

    /// Takes back what this stopped server has and `primary` has not, and starts it as the standby of `primary`.
    pub fn rewind_and_follow(&mut self, primary: &Self) -> Result<(), RunError> {
        let arguments = ["--write-recovery-conf", "--no-sync", "--source-server", &primary.connection(), "-D"];
        run(script(&["exec", "pg_rewind"]).args(arguments).arg(&self.data))?;
        self.start_again()
    }

    /// Starts a server that has stopped, on the same port.
    pub fn start_again(&mut self) -> Result<(), RunError> {
        self.process = serve(&self.data, self.port)?;
        Ok(())
    }

    /// Stops it and waits for its end. SIGINT is a fast shutdown, and SIGQUIT ends it as a crash does.
    pub fn stop(&mut self, signal: Signal) {
        self.process.signal(signal);
        self.process.wait();
    }

    /// Halts all its processes, and leaves their connections open.
    pub fn freeze(&mut self) -> Result<(), RunError> {
        self.process.signal(Signal::STOP);
        let children = Command::new("pgrep").arg("-P").arg(self.process.pid().as_raw_nonzero().to_string()).output();
        let children = children.map_err(|error| RunError(format!("cannot run pgrep: {error}")))?.stdout;
        let children = String::from_utf8_lossy(&children);
        self.frozen = children.lines().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect();
        self.signal_frozen(Signal::STOP);
        Ok(())
    }

    /// Ends a frozen server. Its sessions do not run again.
    pub fn kill_if_frozen(&mut self) {
        if !self.frozen.is_empty() {
            self.signal_frozen(Signal::KILL);
            self.frozen.clear();
            self.process.signal(Signal::QUIT);
            self.stop(Signal::CONT);
        }
    }

    fn signal_frozen(&self, signal: Signal) {
        for &pid in &self.frozen {
            // Their ids stay theirs while their parent is halted.
            let _signalled_or_ended = kill_process(pid, signal);
        }
    }

    /// Runs SQL, and returns its values.
    pub fn sql(&self, sql: &str) -> Result<String, RunError> {
        let statements = sql.split_terminator(';').flat_map(|statement| ["-c", statement]);
        run(Command::new("psql").args(["-qAtX", "-v", "ON_ERROR_STOP=1", &self.connection()]).args(statements))
    }

    /// Changes one of its settings while it runs.
    pub fn set(&self, name: &str, value: &str) -> Result<(), RunError> {
        self.sql(&format!("ALTER SYSTEM SET {name} = '{value}'; SELECT pg_reload_conf()")).map(drop)
    }

    /// Its port on the loopback address.
    pub fn port(&self) -> u16 {
        self.port
    }

    fn connection(&self) -> String {
        format!("host=127.0.0.1 port={} user={USER} dbname={USER}", self.port)
    }

    /// The broker settings that name this server.
    pub fn settings(&self) -> Vec<(String, String)> {
        [
            ("PG_HOST", "127.0.0.1".to_owned()),
            ("PG_PORT", self.port.to_string()),
            ("PG_USER", USER.to_owned()),
            ("PG_DATABASE", USER.to_owned()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .to_vec()
    }

    /// The number of deadlocks in its log.
    pub fn deadlocks(&self) -> usize {
        self.process.output().lines().filter(|line| line.contains("deadlock detected")).count()
    }

    /// Opens a session that terminates other sessions.
    pub fn session_killer(&self) -> Result<SessionKiller, RunError> {
        let mut psql = Command::new("psql");
        psql.args(["-qAtX", &self.connection()]);
        let mut child = psql
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| RunError(format!("cannot start psql: {error}")))?;
        match (child.stdin.take(), child.stdout.take()) {
            (Some(input), Some(output)) => Ok(SessionKiller { child, input, output: BufReader::new(output) }),
            _ => Err(RunError("psql has no input or no output".into())),
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.kill_if_frozen();
        // Unlike a kill, this removes the shared memory.
        if !self.process.has_ended() {
            self.stop(Signal::INT);
        }
    }
}

/// A psql session that terminates other sessions.
pub struct SessionKiller {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl SessionKiller {
    /// Terminates one of the first four candidates, chosen by `pick`. Returns false if there is no other session.
    pub fn terminate_one(&mut self, pick: u64) -> Result<bool, RunError> {
        let statement = format!(
            "SELECT count(pg_terminate_backend(pid)) FROM (SELECT pid FROM ({CANDIDATES} LIMIT 4) AS busy \
             OFFSET {} LIMIT 1) AS one;\n",
            pick % 4
        );
        let failed = |error: std::io::Error| RunError(format!("psql exited: {error}"));
        self.input.write_all(statement.as_bytes()).map_err(failed)?;
        let mut line = String::new();
        self.output.read_line(&mut line).map_err(failed)?;
        match line.trim() {
            "1" => Ok(true),
            "0" => Ok(false),
            other => Err(RunError(format!("unexpected answer of psql: {other:?}"))),
        }
    }
}

impl Drop for SessionKiller {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A call of `tests/postgres`.
fn script(arguments: &[&str]) -> Command {
    let mut script = command(Path::new(SCRIPT));
    script.args(arguments).envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    script
}

/// Starts a server, and waits until it takes connections. Its log lies beside its data.
fn serve(data: &Path, port: u16) -> Result<Process, RunError> {
    let port = format!("port={port}");
    let settings = ["listen_addresses=127.0.0.1", &port, "unix_socket_directories=", "max_connections=300"];
    let mut server = script(&["exec", "postgres"]);
    server.arg("-D").arg(data).args(settings.into_iter().flat_map(|setting| ["-c", setting]));
    let (process, started) = (Process::start(&mut server, &data.with_extension("log")), Instant::now());
    while !process.output().contains("ready to accept") {
        if process.has_ended() || started.elapsed() > READY_MAX {
            return Err(RunError(format!("PostgreSQL did not start:\n{}", process.output())));
        }
        thread::sleep(Duration::from_millis(20));
    }
    Ok(process)
}

/// Runs a command to its end, and returns what it has printed.
fn run(command: &mut Command) -> Result<String, RunError> {
    let output = command.stdin(Stdio::null()).output().map_err(|error| RunError(format!("{command:?}: {error}")))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => Err(RunError(format!("{command:?} failed:\n{}", String::from_utf8_lossy(&output.stderr)))),
    }
}

//! A broker as a child process.

use std::{
    ffi::OsStr,
    io,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
};

use rustix::process::{Pid, Signal};

use crate::{Connection, Process, eventually, process::lines, request};

/// Opens a connection to the broker at an address.
type Connect = Box<dyn Fn(SocketAddr) -> io::Result<Connection> + Send + Sync>;

/// A broker, running or stopped. It is killed when the value is dropped, and its log is printed if the test has failed.
pub struct Broker {
    command: Command,
    connect: Connect,
    log: PathBuf,
    process: Process,
    address: SocketAddr,
}

impl Broker {
    /// Starts a broker and waits until it listens. Its environment has these settings alone. Unless they say otherwise,
    /// it listens on a port that the kernel chooses and keeps its data in `directory`, where its log is too.
    pub fn start(
        mut command: Command,
        directory: &Path,
        settings: impl IntoIterator<Item = (impl AsRef<OsStr>, impl AsRef<OsStr>)>,
    ) -> Self {
        command
            .env_clear()
            .envs([("NO_COLOR", "1"), ("RUST_BACKTRACE", "1"), ("PORT", "0"), ("QUEEN_BIND_ADDR", "127.0.0.1")])
            .env("QUEEN_DATA_DIR", directory)
            .envs(std::env::vars_os().filter(|(name, _)| name == "QUEEN_TEST_BUDGET" || name == "QUEEN_DATA_SHARDS"))
            .envs(settings);
        let log = directory.join("broker.log");
        let process = Process::start(&mut command, &log);
        let address = (Ipv4Addr::UNSPECIFIED, 0).into();
        let mut broker = Self { command, connect: Box::new(Connection::try_open), log, process, address };
        broker.wait_until_it_listens();
        broker
    }

    /// Connects in another way from now on, such as with TLS.
    pub fn set_connect(&mut self, connect: impl Fn(SocketAddr) -> io::Result<Connection> + Send + Sync + 'static) {
        self.connect = Box::new(connect);
    }

    /// Starts a broker that has ended, with the same settings and data, and waits until it is healthy. Its port changes
    /// unless the settings name one.
    pub fn start_again(&mut self) {
        assert!(self.exited().is_some(), "the broker still runs");
        self.process = Process::start(&mut self.command, &self.log);
        self.wait_until_it_listens();
        self.wait_until_healthy();
    }

    /// Changes a setting, or removes it with `None`. Takes effect at the next start.
    pub fn set(&mut self, name: &str, value: Option<&str>) {
        match value {
            Some(value) => self.command.env(name, value),
            None => self.command.env_remove(name),
        };
    }

    /// The address it listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// A new connection to it.
    pub fn connect(&self) -> Connection {
        (self.connect)(self.address).expect("the broker accepts connections")
    }

    /// Everything it has logged, over all its starts.
    pub fn log(&self) -> String {
        lines(&self.log, 0)
    }

    /// Waits until its log has this text. A line is written some time after what it reports.
    ///
    /// # Panics
    /// If the text does not appear.
    pub fn wait_for_log(&self, text: &str) {
        eventually(&format!("{text:?} in the log"), || self.log().contains(text).then_some(()));
    }

    /// The id of its process.
    pub fn pid(&self) -> Pid {
        self.process.pid()
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Sends SIGTERM, as an operator does, and waits until the broker has ended.
    pub fn sigterm(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait()
    }

    /// Sends SIGKILL, so that the broker cannot clean up, and waits until it has ended.
    pub fn kill9(&mut self) {
        self.signal(Signal::KILL);
        self.wait();
    }

    /// Its exit status, if it has ended.
    pub fn exited(&mut self) -> Option<ExitStatus> {
        self.process.exited()
    }

    /// Waits until the broker has ended.
    pub fn wait(&mut self) -> ExitStatus {
        self.process.wait()
    }

    /// Waits until the broker and its database can be used.
    pub fn wait_until_healthy(&self) {
        eventually("a healthy broker", || {
            assert!(!self.process.has_ended(), "the broker has ended");
            let mut connection = (self.connect)(self.address).ok()?;
            connection.try_send(request("GET", "/health", &[], b"")).ok()?;
            (connection.try_response().ok()?.json()["status"] == "healthy").then_some(())
        });
    }

    /// Waits until it has logged its address.
    fn wait_until_it_listens(&mut self) {
        self.address = eventually("the broker to listen", || {
            let exit = self.process.exited();
            let address = self.process.output().lines().find_map(listening_address);
            assert!(address.is_some() || exit.is_none(), "the broker has ended: {exit:?}");
            address
        });
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- log of the broker ---\n{}--- end of log ---", self.log());
        }
    }
}

/// The address in a log line that contains `listening on ADDRESS:PORT`.
fn listening_address(line: &str) -> Option<SocketAddr> {
    let (_, rest) = line.split_once("listening on ")?;
    let address = rest.split(|c: char| c.is_whitespace() || c == '"' || c == ',').next()?;
    let mut address: SocketAddr = address.parse().ok()?;
    if address.ip().is_unspecified() {
        address.set_ip([127, 0, 0, 1].into());
    }
    Some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_found_in_plain_and_in_json_lines() {
        let address = Some(([127, 0, 0, 1], 80).into());
        assert_eq!(listening_address("INFO queen: listening on 127.0.0.1:80"), address);
        assert_eq!(listening_address(r#"{"message":"listening on 0.0.0.0:80","level":"INFO"}"#), address);
        assert_eq!(listening_address("queen starts"), None);
    }
}

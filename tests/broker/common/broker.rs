//! This build's broker, as a child process with a data directory of its own. Tests observe it through its log, its API
//! and `/proc`.

use std::env;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::ops::{Deref, DerefMut};
use std::process::Command;
use std::sync::Arc;

use rustix::process::{Resource, Rlimit};
use serde_json::Value;
use tempfile::TempDir;

use super::{Certificates, Connection, Response, eventually, raise_open_file_limit, request};

/// A broker with two data shards (one, where the machine has one core).
pub struct Broker {
    /// Declared before its directory, so that it ends first.
    broker: queen_testing::Broker,
    _data_dir: TempDir,
    /// Present if the broker speaks TLS.
    certificates: Option<Arc<Certificates>>,
}

impl Deref for Broker {
    type Target = queen_testing::Broker;

    fn deref(&self) -> &Self::Target {
        &self.broker
    }
}

impl DerefMut for Broker {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.broker
    }
}

impl Broker {
    /// Starts a broker with `settings` on top of the harness's own and waits until it is healthy.
    pub fn start(settings: &[(&str, &str)]) -> Self {
        Self::start_as(settings, None)
    }

    /// Starts a broker and waits for `/readyz` too. That comes a moment after its health, and in a cluster once it knows its peers.
    pub fn start_ready(settings: &[(&str, &str)]) -> Self {
        let broker = Self::start(settings);
        let mut client = broker.connect();
        eventually("a ready broker", || (client.get("/readyz").status == 200).then_some(()));
        broker
    }

    /// Starts a broker and waits until it listens, for tests in which it cannot become healthy yet.
    pub fn start_unhealthy(settings: &[(&str, &str)]) -> Self {
        Self::start_listening(settings, None)
    }

    /// Starts a broker that speaks TLS.
    pub fn start_tls(settings: &[(&str, &str)]) -> Self {
        Self::start_tls_with(&Arc::new(Certificates::new()), settings)
    }

    /// Starts a broker that speaks TLS, with certificates that others may use too.
    pub fn start_tls_with(certificates: &Arc<Certificates>, settings: &[(&str, &str)]) -> Self {
        let files = certificates.settings();
        let files = files.iter().map(|(name, value)| (*name, value.as_str()));
        let settings: Vec<_> = settings.iter().copied().chain(files).collect();
        Self::start_as(&settings, Some(Arc::clone(certificates)))
    }

    fn start_as(settings: &[(&str, &str)], certificates: Option<Arc<Certificates>>) -> Self {
        let broker = Self::start_listening(settings, certificates);
        broker.wait_until_healthy();
        broker
    }

    fn start_listening(settings: &[(&str, &str)], certificates: Option<Arc<Certificates>>) -> Self {
        // With many cores, the tests that run at once have more than 1,024 connections.
        raise_open_file_limit();
        let data_dir = TempDir::with_prefix("queen-test-").expect("a temporary directory");
        let cpus = cpus(2);
        let settings = [("QUEEN_DATA_CPUS", &*cpus)].into_iter().chain(settings.iter().copied());
        let mut broker = queen_testing::Broker::start(Command::new(program()), data_dir.path(), settings);
        if let Some(certificates) = certificates.clone() {
            broker.set_connect(move |address| certificates.connect(address));
        }
        Self { broker, _data_dir: data_dir, certificates }
    }

    /// Its base URL, as the published clients take it.
    pub fn url(&self) -> String {
        match &self.certificates {
            None => format!("http://127.0.0.1:{}", self.address().port()),
            Some(_) => format!("https://localhost:{}", self.address().port()),
        }
    }

    /// The certificates of a broker that speaks TLS.
    pub fn certificates(&self) -> &Certificates {
        self.certificates.as_ref().expect("a broker that speaks TLS")
    }

    /// Sends bytes on a new connection, and returns that with the first response. If the broker closes the connection
    /// instead, they are sent on another one: a broker with short timeouts does not wait for a test that has stalled.
    pub fn first_response(&self, bytes: impl AsRef<[u8]>) -> (Connection, Response) {
        eventually("a response", || {
            let mut client = self.connect();
            match client.try_send(&bytes).and_then(|()| client.try_response()) {
                Ok(response) => Some((client, response)),
                Err(error) => {
                    let closed = [ErrorKind::UnexpectedEof, ErrorKind::ConnectionReset, ErrorKind::BrokenPipe];
                    assert!(closed.contains(&error.kind()), "{error}");
                    None
                }
            }
        })
    }

    /// Fails unless the broker runs and answers on a new connection.
    pub fn assert_alive(&mut self) {
        if let Some(status) = self.exited() {
            panic!("the broker ended: {status}");
        }
        let health = self.connect().get("/health");
        assert_eq!(health.status, 200, "{health:?}");
    }

    /// Changes the open-file limit of the running broker.
    pub fn limit_open_files(&self, limit: u64) {
        let limit = Rlimit { current: Some(limit), maximum: Some(limit) };
        rustix::process::prlimit(Some(self.pid()), Resource::Nofile, limit).expect("the limit of a child can be set");
    }

    /// Its resident memory, bytes.
    pub fn resident_bytes(&self) -> u64 {
        let status = self.proc("status");
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("VmRSS");
        let kib: u64 = line.split_whitespace().nth(1).and_then(|n| n.parse().ok()).expect("kB");
        kib * 1024
    }

    /// How many files and sockets it holds open.
    pub fn open_files(&self) -> usize {
        std::fs::read_dir(format!("/proc/{}/fd", self.pid())).expect("its fd table").count()
    }

    /// Waiting pops over all shards, from `/status`.
    pub fn parked(&self) -> u64 {
        self.gauge("parked")
    }

    /// Requests that wait for their reply, over all shards, from `/status`.
    pub fn open_requests(&self) -> u64 {
        self.gauge("openRequests")
    }

    /// A counter from `/metrics/prometheus`, by its name and labels as they are written there.
    pub fn counter(&self, name: &str) -> u64 {
        let page = self.page("/metrics/prometheus");
        let line = page.text().lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        line.unwrap_or_else(|| panic!("{name} in {}", page.text()))
    }

    /// Open connections over all shards, from `/status`. The connection that asks is included.
    pub fn connections(&self) -> u64 {
        self.gauge("connections")
    }

    fn page(&self, target: &str) -> Response {
        self.first_response(request("GET", target, &[], b"")).1
    }

    fn gauge(&self, name: &str) -> u64 {
        let status = self.page("/status").json();
        status[name].as_u64().unwrap_or_else(|| panic!("{name} in {status}"))
    }

    /// The rows of the queue listing of the default tenant.
    pub fn listing(&self) -> Vec<Value> {
        let listing = self.connect().get("/api/v1/ephemeral/queues").json();
        listing["queues"].as_array().expect("queues").clone()
    }

    /// The row of one queue in the listing.
    pub fn row(&self, queue: &str) -> Option<Value> {
        self.listing().into_iter().find(|row| row["queue"] == queue)
    }

    fn proc(&self, file: &str) -> String {
        std::fs::read_to_string(format!("/proc/{}/{file}", self.pid())).expect("its /proc")
    }
}

/// The broker of this build. Cargo names it to the tests of its own package, and `./test` to the others.
fn program() -> OsString {
    let built = option_env!("CARGO_BIN_EXE_queen").map(OsString::from);
    built.or_else(|| env::var_os("QUEEN_BIN")).expect("QUEEN_BIN names the broker")
}

/// The first `count` cores that this process may use, or all of them if there are fewer, in the format of
/// `QUEEN_DATA_CPUS`.
pub fn cpus(count: usize) -> String {
    let allowed = rustix::thread::sched_getaffinity(None).expect("the cores of this process");
    let cores: Vec<String> = (0..rustix::thread::CpuSet::MAX_CPU)
        .filter(|&core| allowed.is_set(core))
        .take(count)
        .map(|core| core.to_string())
        .collect();
    cores.join(",")
}

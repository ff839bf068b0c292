//! Makes a run, from its start to its report: shows its progress, samples the server, and handles interruptions.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use hdrhistogram::Histogram;
use signal_hook::{
    consts::{SIGINT, SIGTERM},
    flag,
};

use super::{
    error::CliError,
    progress::{BAR_INTERVAL, Progress},
    report::Report,
    server::{RunUsage, Server, ServerUse, Usage},
};
use crate::{Plan, run};

/// How often to check for the beginning and the end of the measured part, where the server's CPU time is read: 5 ms are
/// 0.05 % of the usual 10 s.
const EDGE_INTERVAL: Duration = Duration::from_millis(5);

/// The first SIGINT or SIGTERM ends a run early. The second one ends the process at once.
#[derive(Clone, Debug)]
pub struct Interrupt(Arc<AtomicUsize>);

impl Interrupt {
    /// Installs the signal handlers.
    ///
    /// # Errors
    ///
    /// The error of `sigaction`.
    pub fn listen() -> io::Result<Self> {
        let (signal, again) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        for number in [SIGINT, SIGTERM] {
            // The order matters: the first signal must find `again` unset.
            flag::register_conditional_default(number, Arc::clone(&again))?;
            flag::register(number, Arc::clone(&again))?;
            flag::register_usize(number, Arc::clone(&signal), number as usize)?;
        }
        Ok(Self(signal))
    }

    /// The number of the signal, once one has arrived.
    pub fn signal(&self) -> Option<u8> {
        match self.0.load(Ordering::Relaxed) {
            0 => None,
            number => u8::try_from(number).ok(),
        }
    }
}

/// How runs are monitored.
#[derive(Clone, Debug)]
pub struct Watch {
    /// Show no progress.
    pub quiet: bool,
    /// The processes of the server. If empty, those that listen at the target.
    pub server_pids: Vec<u32>,
    /// The postmaster of a PostgreSQL to sample as well.
    pub postgres_pid: Option<u32>,
    /// Ends runs early.
    pub interrupt: Interrupt,
}

/// Runs a plan and returns its report and latencies.
///
/// # Errors
///
/// [`CliError::Run`], or [`CliError::Conflict`] if a process does not exist.
pub fn measure(plan: &Plan, watch: &Watch) -> Result<(Report, Histogram<u64>), CliError> {
    let server = match watch.server_pids.as_slice() {
        [] => None,
        pids => Some(
            Server::named(pids)
                .map_err(|pid| CliError::Conflict(format!("--server-pid {pid}: no such process on this machine")))?,
        ),
    };
    let postgres = watch
        .postgres_pid
        .map(Server::family_of)
        .transpose()
        .map_err(|pid| CliError::Conflict(format!("--postgres-pid {pid}: no such process on this machine")))?;
    let running = run::start(plan.clone())?;
    // It has the brokers of a Kafka cluster.
    let plan = &running.plan().clone();
    let server = server.or_else(|| Server::of_brokers(plan.brokers()));
    let mut progress = Progress::new(plan, watch.quiet);
    let mut sampler = Sampler { server: ServerSampler::new(server), postgres: ServerSampler::new(postgres) };
    let mut stopped = false;
    while !running.is_finished() {
        let snapshot = running.snapshot();
        let to_edge = sampler.update(snapshot.measured, plan.duration);
        progress.show(&snapshot);
        if watch.interrupt.signal().is_some() && !stopped {
            sampler.end();
            running.stop();
            stopped = true;
        }
        thread::sleep(to_edge.clamp(EDGE_INTERVAL, BAR_INTERVAL));
    }
    sampler.end();
    progress.finish();
    let outcome = running.join()?;
    if let Some(left_behind) = &outcome.left_behind {
        eprintln!("loadgen: {left_behind}");
    }
    let used = sampler.used(outcome.done);
    Ok((Report::new(plan, &outcome, used), outcome.latency_ns))
}

/// Reads the resource usage of the servers when the measured part begins and when it ends.
struct Sampler {
    server: ServerSampler,
    postgres: ServerSampler,
}

impl Sampler {
    /// Takes a sample if the measured part has begun or ended. Returns how long to wait for the next of these moments,
    /// as far as it is known.
    fn update(&mut self, measured: Option<Duration>, duration: Duration) -> Duration {
        let Some(measured) = measured else { return EDGE_INTERVAL };
        self.server.start();
        self.postgres.start();
        let left = duration.saturating_sub(measured);
        if left.is_zero() {
            self.end();
            return BAR_INTERVAL;
        }
        left
    }

    fn end(&mut self) {
        self.server.end();
        self.postgres.end();
    }

    fn used(&self, messages: u64) -> RunUsage {
        RunUsage { server: self.server.used(messages), postgres: self.postgres.used(messages) }
    }
}

/// One server, and its usage at the beginning and at the end.
struct ServerSampler {
    server: Option<Server>,
    start: Option<Usage>,
    end: Option<Usage>,
}

impl ServerSampler {
    fn new(server: Option<Server>) -> Self {
        Self { server, start: None, end: None }
    }

    fn start(&mut self) {
        if self.start.is_none() {
            self.start = self.server.as_ref().map(Server::usage);
        }
    }

    fn end(&mut self) {
        if self.end.is_none() {
            self.end = self.server.as_ref().map(Server::usage);
        }
    }

    fn used(&self, messages: u64) -> Option<ServerUse> {
        Some(self.end?.since(&self.start?, messages))
    }
}

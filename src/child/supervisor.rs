//! The thread that starts the facade, starts it again when it ends, and stops it.

use std::{
    io,
    os::unix::process::ExitStatusExt as _,
    process::ExitStatus,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use crossbeam_channel::{Receiver, Sender};
use queen_data::{ChildPhase, ChildStatus, Node};
use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process_group, set_child_subreaper, test_kill_process_group, waitpgid,
};

use super::{backoff::Backoff, launch::Launch, output::Output};

/// How often a stop looks whether the facade's group is empty.
const GROUP_TICK: Duration = Duration::from_millis(10);

/// How long a stop waits for processes that it has killed. One that hangs in the kernel does not keep the broker.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// What the supervisor waits for.
pub(super) enum Event {
    /// The broker listens.
    Start,
    /// The facade has ended in this way, and is reaped.
    Ended(String),
    /// The broker stops.
    Stop,
}

pub(super) struct Supervisor {
    pub(super) launch: Launch,
    /// The time between SIGTERM and SIGKILL.
    pub(super) grace: Duration,
    pub(super) output: Output,
    pub(super) events: Sender<Event>,
    pub(super) inbox: Receiver<Event>,
    pub(super) node: Arc<Node>,
}

impl Supervisor {
    pub(super) fn run(self) {
        // The facade's orphans come to the broker, which reaps them. The first process of a container may never do so, and
        // their group would then never be empty. Without this, a stop is only slower.
        let _ = set_child_subreaper(Some(getpid()));
        let mut status = ChildStatus::default();
        self.enter(&mut status, ChildPhase::Starting);
        if let Ok(Event::Start) = self.inbox.recv() {
            self.keep_running(&mut status);
        }
        self.enter(&mut status, ChildPhase::Stopped);
        self.output.finish();
    }

    /// Returns when the facade has been stopped.
    fn keep_running(&self, status: &mut ChildStatus) {
        let mut backoff = Backoff::default();
        loop {
            let started = Instant::now();
            let Some(exit) = self.run_once(status) else { return };
            let pause = backoff.after(started.elapsed());
            tracing::error!(exit, backoff_ms = pause.as_millis() as u64, "queen-kafka facade ended; starting it again");
            status.last_exit = Some(exit);
            self.enter(status, ChildPhase::Backoff(pause));
            if let Ok(Event::Stop) = self.inbox.recv_timeout(pause) {
                return;
            }
            status.restarts += 1;
        }
    }

    /// Runs the facade. Returns how it has ended, or `None` if it has been stopped.
    fn run_once(&self, status: &mut ChildStatus) -> Option<String> {
        let (pid, group) = match self.spawn() {
            Ok(spawned) => spawned,
            Err(error) => return Some(format!("cannot start {}: {error}", self.launch.path().display())),
        };
        let since = Instant::now();
        self.enter(status, ChildPhase::Running { pid, since });
        self.launch.log_start(pid);
        let exit = if let Ok(Event::Ended(exit)) = self.inbox.recv() {
            // What it has left behind may hold its port.
            group.kill();
            Some(exit)
        } else {
            self.enter(status, ChildPhase::Stopping { pid, since });
            self.stop(group);
            None
        };
        self.output.end_line();
        exit
    }

    /// Starts the facade, and a thread that reports its end.
    fn spawn(&self) -> io::Result<(u32, Group)> {
        let mut command = self.launch.command();
        self.output.attach(&mut command)?;
        let mut process = queen_runtime::with_process_cpus(|| command.spawn())?;
        let (pid, group, events) = (process.id(), Group(Pid::from_child(&process)), self.events.clone());
        let waiter = thread::Builder::new().name("queen-child-end".into()).spawn(move || {
            let exit = process.wait().map_or_else(|error| error.to_string(), describe);
            let _ = events.send(Event::Ended(exit));
        });
        waiter.map(|_| (pid, group)).inspect_err(|_| group.kill())
    }

    /// Sends the group SIGTERM, and SIGKILL if it is not empty within the grace period. A script may end long before the
    /// facade that it has started.
    fn stop(&self, group: Group) {
        let deadline = Instant::now() + self.grace;
        group.signal(Signal::TERM);
        let exit = self.wait_for_exit(deadline);
        if exit.is_some() && group.is_empty_by(deadline) {
            tracing::info!(exit, "queen-kafka facade stopped");
        } else {
            let grace_ms = self.grace.as_millis() as u64;
            tracing::warn!(
                grace_ms,
                "queen-kafka facade did not stop within QUEEN_KAFKA_SHUTDOWN_GRACE_MS; killing it"
            );
            group.kill();
        }
    }

    fn wait_for_exit(&self, deadline: Instant) -> Option<String> {
        loop {
            if let Event::Ended(exit) =
                self.inbox.recv_timeout(deadline.saturating_duration_since(Instant::now())).ok()?
            {
                return Some(exit);
            }
        }
    }

    fn enter(&self, status: &mut ChildStatus, phase: ChildPhase) {
        status.phase = phase;
        self.node.kafka_child.publish(status.clone());
    }
}

/// The process group of the facade, with whatever that has started.
#[derive(Clone, Copy)]
struct Group(Pid);

impl Group {
    fn signal(self, signal: Signal) {
        // It fails if the group is empty.
        let _ = kill_process_group(self.0, signal);
    }

    fn kill(self) {
        self.signal(Signal::KILL);
        self.is_empty_by(Instant::now() + KILL_TIMEOUT);
    }

    fn is_empty_by(self, deadline: Instant) -> bool {
        loop {
            while let Ok(Some(_)) = waitpgid(self.0, WaitOptions::NOHANG) {}
            let is_empty = test_kill_process_group(self.0).is_err();
            if is_empty || Instant::now() >= deadline {
                return is_empty;
            }
            thread::sleep(GROUP_TICK);
        }
    }
}

fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit code {code}"),
        (_, Some(signal)) => format!("signal {signal}"),
        _ => status.to_string(),
    }
}

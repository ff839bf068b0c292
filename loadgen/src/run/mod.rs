//! Starts a run, observes it and stops it.
//!
//! A run has one executor per core of its plan. Each executor opens its share of the connections (`run::executor`,
//! `run::connection`). Every connection has a role (`run::role`), and each executor decides when its connections send
//! (`run::pace`). The executors share little more than a clock and the ledger of messages (`run::shared`).
//!
//! The measured part ends on time. After that, requests that were due before the end are still sent and answered, for
//! ten seconds at most. Then the run waits for messages that are still missing, until none arrives any more.

mod connection;
mod control;
mod core;
mod denial;
mod executor;
mod flow;
mod judge;
mod layout;
mod link;
mod metadata;
mod pace;
mod partitions;
mod reasons;
mod role;
mod setup;
mod shared;
mod sizes;
mod socket;
mod supported;

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use queen_runtime::{Executor, ExecutorError, ExecutorOptions, JoinHandle};
use rustix::process::{Resource, getrlimit, setrlimit};

pub(crate) use self::reasons::with_words;
use self::{core::RateShare, executor::Setup, flow::Flow, shared::Shared, sizes::Sizes};
use crate::{Outcome, Plan, outcome::Gap, payload, plan::Scenario, random::Random};

/// A run in progress, on executors of its own.
#[must_use = "join it to get its outcome"]
pub struct Running {
    plan: Arc<Plan>,
    flows: Arc<[Arc<Flow>]>,
    shared: Arc<Shared>,
    executors: Vec<JoinHandle<Result<(), RunError>>>,
}

/// Why a run could not start or finish. Each text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The target does not answer, or not in the protocol of the driver.
    #[error("{0}")]
    Unreachable(String),
    /// The target does not accept the token, or needs one.
    #[error("{0}")]
    Denied(String),
    /// The plan needs something that the driver can't do, such as consumer groups with Redis lists.
    #[error("{0}")]
    Unsupported(String),
    /// An executor did not start or panicked.
    #[error("{0}")]
    Executor(String),
}

impl RunError {
    /// Adds a sentence to its text, if there is one.
    fn and(mut self, sentence: Option<String>) -> Self {
        let (Self::Unreachable(text) | Self::Denied(text) | Self::Unsupported(text) | Self::Executor(text)) = &mut self;
        text.extend(sentence.map(|sentence| format!("; {sentence}")));
        self
    }
}

/// The progress of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Snapshot {
    /// The time since the start of the measured part; `None` during the warm-up.
    pub measured: Option<Duration>,
    /// Messages sent since then.
    pub sent: u64,
    /// Messages received since then.
    pub received: u64,
    /// Errors since then.
    pub errors: u64,
    /// Messages that went to a spool, also before then.
    pub buffered: u64,
    /// Latency percentiles since then, in nanoseconds: the median, the 99th and the 99.9th.
    pub p50_ns: u64,
    /// See `p50_ns`.
    pub p99_ns: u64,
    /// See `p50_ns`.
    pub p999_ns: u64,
}

/// Connects to the target and starts the run. Returns once the target has answered in the driver's protocol and the
/// run's queues are declared.
///
/// Raises the process's limit of open files as far as possible.
///
/// # Errors
///
/// [`RunError`].
pub fn start(mut plan: Plan) -> Result<Running, RunError> {
    supported::check(&plan)?;
    let sizes = Sizes::new(&plan.size)?;
    raise_open_files();
    let executors = plan.cpus.len().max(1);
    let layout = layout::lay_out(&plan, executors, new_run());
    let flows: Arc<[Arc<Flow>]> = layout.flows.into_iter().map(Arc::new).collect();
    let mut specs = layout.specs;
    if setup::prepare(&mut plan, &flows)? {
        specs = partitions::named(specs, &flows, executors);
    }
    let plan = Arc::new(plan);
    // Each parked pop is woken only once, so there is nothing to warm up with.
    let warmup = if plan.scenario == Scenario::Parked { Duration::ZERO } else { plan.warmup };
    let shared = Arc::new(Shared::new(executors, warmup, plan.duration));
    metadata::follow(Arc::clone(&plan), Arc::clone(&shared));
    layout::spread(&mut specs, plan.brokers().len());
    let mut running = Running { plan, flows, shared, executors: Vec::with_capacity(executors) };
    for executor in 0..executors {
        let own = |spec: &&flow::ConnectionSpec| spec.executor == executor;
        let setup = Setup {
            executor,
            plan: Arc::clone(&running.plan),
            flows: Arc::clone(&running.flows),
            specs: specs.iter().filter(own).cloned().collect(),
            shares: shares(&running.flows, &specs, executor, executors),
            sizes: sizes.clone(),
            shared: Arc::clone(&running.shared),
        };
        let cpu = running.plan.cpus.get(executor).copied();
        let guard = EndGuard(Arc::clone(&running.shared));
        let spawned =
            Executor::spawn("load", ExecutorOptions { cpu, ..ExecutorOptions::default() }, move || async move {
                let _guard = guard;
                executor::run(setup).await
            });
        match spawned {
            Ok(handle) => running.executors.push(handle),
            Err(error) => {
                running.shared.finish();
                return Err(failed(&error).and(setup::clean_up(&running.plan, &running.flows)));
            }
        }
    }
    Ok(running)
}

impl Running {
    /// Its plan, with what the preparation has found out.
    #[must_use]
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Its progress so far. Cheap enough to call ten times a second.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        self.shared.snapshot()
    }

    /// Ends the run early. It still waits for what is in flight, as at its regular end. May be called from a signal
    /// handler's thread.
    pub fn stop(&self) {
        self.shared.interrupt();
    }

    /// Whether its executors have ended. Then [`join`](Self::join) only waits for spools and removes the queues.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.shared.all_have_ended()
    }

    /// Waits until the run has ended, and removes its queues.
    ///
    /// # Errors
    ///
    /// [`RunError`].
    pub fn join(self) -> Result<Outcome, RunError> {
        let ends: Vec<_> = self.executors.into_iter().map(JoinHandle::join).collect();
        let mut totals = self.shared.totals();
        let has_spooled = totals.buffered > 0;
        if has_spooled && self.shared.denial().is_none() {
            judge::wait_for_spools(&self.plan, &self.flows);
        }
        let has_failed_over = self.shared.failover_ns().is_some();
        let (findings, tolerated) =
            judge::findings(&self.plan, &self.flows, has_failed_over, has_spooled, &mut totals.errors);
        let left_behind = setup::clean_up(&self.plan, &self.flows);
        let denied = self.shared.denial().and_then(|code| denial::of_code(&self.plan, &self.plan.urls(), code));
        let denied = denied.map(|text| RunError::Denied(format!("the run was ended early: {text}")));
        let unread = judge::refusal_of_all_pops(&self.shared, &self.flows).filter(|_| findings.lost > 0);
        let unread =
            unread.map(|code| format!("{} refused every pop with {code:?}, so nothing was checked", self.plan.urls()));
        let obstacle = self.shared.obstacle().map(str::to_owned).or(unread).map(RunError::Unreachable);
        let broken = ends.into_iter().find_map(|end| end.unwrap_or_else(|error| Err(failed(&error))).err());
        let reasons = self.shared.reasons.take();
        if let Some(error) = denied.or(obstacle).or(broken) {
            return Err(error.and(reasons::clause(reasons, totals.warmup_errors.into_keys())).and(left_behind));
        }
        Ok(Outcome {
            measured: self.shared.measured().unwrap_or_default(),
            sent: totals.sent,
            received: totals.received,
            errors: totals.errors,
            warmup_errors: totals.warmup_errors,
            reasons,
            buffered: totals.buffered,
            still_buffered: self.flows.iter().map(|flow| flow.ledger.still_buffered()).sum(),
            ended_in_silence: self.shared.has_ended_in_silence(),
            brokers: totals.brokers,
            findings,
            tolerated,
            // This scenario ends with its last push, and all of its messages count.
            done: if self.plan.scenario == Scenario::Parked { totals.received } else { totals.done },
            unsent: totals.unsent,
            retries: totals.retries,
            gap: longest_gap(&self.flows, &self.shared),
            strain: totals.strain,
            latency_ns: totals.latency_ns,
            seconds: self.shared.seconds(),
            interrupted: self.shared.is_interrupted(),
            left_behind,
        })
    }
}

/// Tells the other executors that this one has ended, even if it panicked.
struct EndGuard(Arc<Shared>);

impl Drop for EndGuard {
    fn drop(&mut self) {
        self.0.ended();
    }
}

fn failed(error: &ExecutorError) -> RunError {
    RunError::Executor(format!(
        "{error}: check that the cores exist (--cpus) and, with QUEEN_IO=io_uring, that it is allowed here"
    ))
}

/// The share of each flow's rate that an executor has: its part of the connections that send what is due.
fn shares(flows: &[Arc<Flow>], specs: &[flow::ConnectionSpec], executor: usize, executors: usize) -> Vec<RateShare> {
    let share = |(number, flow): (usize, &Arc<Flow>)| {
        let paced = |spec: &&flow::ConnectionSpec| spec.flow == number && spec.job.is_paced(flow.kind);
        let all = specs.iter().filter(paced).count();
        let own = specs.iter().filter(paced).filter(|spec| spec.executor == executor).count();
        let fraction = own as f64 / all.max(1) as f64 / flows.len() as f64;
        RateShare { fraction, phase: executor as f64 / executors as f64 }
    };
    flows.iter().enumerate().map(share).collect()
}

fn longest_gap(flows: &[Arc<Flow>], shared: &Shared) -> Option<Gap> {
    let from_ns = shared.timeline()?.measured_from_ns;
    let of_flow = |flow: &Arc<Flow>| {
        flow.gaps.longest(shared.end_ns()).map(|(partition, gap_ns)| Gap {
            from: Duration::from_nanos(gap_ns.start - from_ns),
            length: Duration::from_nanos(gap_ns.end - gap_ns.start),
            queue: flow.queues[partition / flow.partitions].clone(),
            partition: partition % flow.partitions,
        })
    };
    flows.iter().filter_map(of_flow).max_by_key(|gap| gap.length)
}

/// A number that tells this run apart from all others at the same broker.
fn new_run() -> u32 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    payload::run_of(Random::new(shared::nanos(since), std::process::id().into()).next_u64())
}

/// Raises the limit of open files as far as possible, since each connection is one. If that is too few, connections
/// fail with an error that says so.
fn raise_open_files() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    let _ = setrlimit(Resource::Nofile, limit);
}

//! The steps before and after a run: checking that the target answers, declaring the queues, and removing them again.

use std::{
    thread,
    time::{Duration, Instant},
};

use queen_wire::kafka::ErrorCode;

use super::{
    RunError,
    control::{Control, Failure},
    denial,
    flow::{Flow, FlowKind},
};
use crate::{
    access::Mechanism,
    driver::Source,
    plan::{DriverKind, Plan},
};

/// How long a declared queue may take to become usable, and how often to check it.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const READY_INTERVAL: Duration = Duration::from_millis(50);

/// How many of the queues that are left behind are named.
const NAMED_MAX: usize = 3;

/// A queue's name, and its number of partitions.
type Queue = (String, usize);

/// Checks that the target speaks the protocol, and declares the queues. If that fails, it removes those that it has made.
/// Returns whether pops have to name their partitions.
pub(super) fn prepare(plan: &mut Plan, flows: &[impl AsRef<Flow>]) -> Result<bool, RunError> {
    let mut control = log_in(plan).map_err(|failure| failure.explain(plan))?;
    let mut declared = Vec::new();
    let mut declare = || {
        control.ask(|driver, out| driver.probe(out))?;
        for flow in flows.iter().map(AsRef::as_ref).filter(|flow| flow.is_declared()) {
            for queue in &flow.queues {
                control.ask(|driver, out| driver.declare(queue, flow.partitions, flow.overflow_policy(), out))?;
                declared.push((queue.clone(), flow.partitions));
                wait_until_ready(&mut control, queue, flow.partitions)?;
                if flow.kind == FlowKind::FanOut && plan.driver == DriverKind::Queen {
                    create_groups(&mut control, queue, flow.partitions, plan.groups)?;
                }
            }
        }
        Ok(control.needs_named_partitions())
    };
    declare().map_err(|failure: Failure| failure.explain(plan).and(remove(plan, &declared)))
}

/// Opens a connection. If a Kafka listener wants another mechanism or no token at all, the plan is changed to that.
fn log_in(plan: &mut Plan) -> Result<Control, Failure> {
    match Control::open(plan) {
        Err(Failure::Refused(code)) if code == ErrorCode::UNSUPPORTED_SASL_MECHANISM.to_string() => {
            plan.target.credentials.mechanism = Mechanism::OauthBearer;
        }
        Err(Failure::Refused(code)) if code == ErrorCode::ILLEGAL_SASL_STATE.to_string() => {
            plan.target.credentials.token = None;
        }
        opened => return opened,
    }
    Control::open(plan)
}

fn wait_until_ready(control: &mut Control, queue: &str, partitions: usize) -> Result<(), Failure> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        match control.ask(|driver, out| driver.check_ready(queue, partitions, out)) {
            Err(Failure::Refused(_)) if Instant::now() < deadline => thread::sleep(READY_INTERVAL),
            result => return result,
        }
    }
}

/// An ephemeral queue keeps a message only for the groups that it knows, and the first push may overtake a consumer's first pop.
fn create_groups(control: &mut Control, queue: &str, partitions: usize, groups: usize) -> Result<(), Failure> {
    (0..groups).try_for_each(|group| {
        let source = Source { queue, partitions, partitions_max: 1, group: Some(group) };
        control.ask(|driver, out| driver.pop(source, 1, 1, out))
    })
}

/// Removes the run's queues. Returns a sentence about those that are left, if any.
pub(super) fn clean_up(plan: &Plan, flows: &[impl AsRef<Flow>]) -> Option<String> {
    let mut queues = Vec::new();
    for flow in flows.iter().map(AsRef::as_ref) {
        queues.extend(flow.queues.iter().map(|queue| (queue.clone(), flow.partitions)));
        queues.extend(flow.inboxes_to_remove(plan).into_iter().map(|inbox| (inbox, 1)));
    }
    remove(plan, &queues)
}

fn remove(plan: &Plan, queues: &[Queue]) -> Option<String> {
    if queues.is_empty() || matches!(plan.driver, DriverKind::Nats | DriverKind::Rembus) {
        return None;
    }
    let (mut rest, mut emptied) = (queues, Vec::new());
    let mut remove_all = || {
        let mut control = Control::open(plan)?;
        while let [queue @ (name, partitions), others @ ..] = rest {
            match control.ask(|driver, out| driver.remove(name, *partitions, out)) {
                Err(Failure::Refused(code)) if denial::is_forbidden(&code) && plan.driver != DriverKind::Queen => {
                    control.ask(|driver, out| driver.expire(name, out))?;
                    emptied.push(queue.clone());
                }
                removed => removed?,
            }
            rest = others;
        }
        Ok(())
    };
    let why = match remove_all() {
        Ok(()) if emptied.is_empty() => return None,
        Ok(()) => "only an admin may delete durable queues. Retention removes their messages".to_owned(),
        Err(Failure::Refused(code)) => format!("the broker refused to remove them with {code:?}"),
        Err(_) => "the broker did not answer".to_owned(),
    };
    emptied.extend_from_slice(rest);
    let names: Vec<_> = emptied.iter().take(NAMED_MAX).map(|(name, _)| name.as_str()).collect();
    let more =
        if emptied.len() > NAMED_MAX { format!(" and {} more", emptied.len() - NAMED_MAX) } else { String::new() };
    Some(format!("queues are left behind ({}{more}): {why}", names.join(", ")))
}

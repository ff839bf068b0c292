//! The steps before and after a run: checking that the target answers, declaring the queues, and removing them again.

use std::{
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use queen_wire::kafka::ErrorCode;

use super::{
    RunError,
    control::{Control, Failure},
    denial,
    flow::{Flow, FlowKind},
    metadata,
};
use crate::{
    driver::{LOGIN_REFUSED, Source},
    plan::{DriverKind, Plan},
};

/// How long a declared queue may take to become usable, and how often to check it.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const READY_INTERVAL: Duration = Duration::from_millis(50);

/// How many of the queues that are left behind are named.
const NAMED_MAX: usize = 3;

/// A queue's name, and its number of partitions.
type Queue = (String, usize);

/// Checks that the brokers speak the protocol, and declares the queues. If that fails, it removes those that it has made.
/// Returns whether pops have to name their partitions.
pub(super) fn prepare(plan: &mut Plan, flows: &[Arc<Flow>]) -> Result<bool, RunError> {
    if plan.driver == DriverKind::Kafka {
        let cluster =
            log_in(plan).and_then(|mut control| control.describe(&[])).map_err(|failure| failure.explain(plan, 0))?;
        plan.leaders = metadata::cluster(&plan.targets[0], &cluster, &queues(flows))?.map(Arc::new);
    }
    let controls = (0..plan.brokers().len())
        .map(|broker| Control::open_and_probe(plan, broker).map_err(|failure| failure.explain(plan, broker)));
    let mut controls: Vec<_> = controls.collect::<Result<_, _>>()?;
    let mut declared = Vec::new();
    let mut declare = || {
        for flow in flows.iter().filter(|flow| flow.is_declared()) {
            for queue in &flow.queues {
                controls[0].ask(|driver, out| driver.declare(queue, flow.partitions, flow.overflow_policy(), out))?;
                declared.push((queue.clone(), flow.partitions));
                wait_until_ready(plan, &mut controls, queue, flow.partitions)?;
                create_groups(plan, &mut controls[0], flow, queue)?;
            }
        }
        Ok(controls[0].needs_named_partitions())
    };
    declare().map_err(|failure: Failure| failure.explain(plan, 0).and(remove(plan, &declared)))
}

fn queues(flows: &[Arc<Flow>]) -> Vec<Queue> {
    flows.iter().flat_map(|flow| flow.queues.iter().map(|queue| (queue.clone(), flow.partitions))).collect()
}

/// Opens a connection. If a Kafka listener wants another mechanism or no token at all, the plan is changed to that.
fn log_in(plan: &mut Plan) -> Result<Control, Failure> {
    let (code, words) = match Control::open(plan, 0) {
        Err(Failure::Refused(code, words)) => (code, words),
        opened => return opened,
    };
    let (credentials, unsupported) = (&mut plan.credentials, ErrorCode::UNSUPPORTED_SASL_MECHANISM.to_string());
    // A user may have a password for only one kind of SCRAM.
    if (code == unsupported || code == LOGIN_REFUSED) && credentials.mechanisms.len() > 1 {
        credentials.mechanisms.remove(0);
    } else if code != ErrorCode::ILLEGAL_SASL_STATE.to_string() || credentials.token.take().is_none() {
        return Err(Failure::Refused(code, words));
    }
    match log_in(plan) {
        Err(Failure::Refused(next, _)) if next == unsupported => Err(Failure::Refused(code, words)),
        opened => opened,
    }
}

fn wait_until_ready(plan: &Plan, controls: &mut [Control], queue: &str, partitions: usize) -> Result<(), Failure> {
    let deadline = Instant::now() + READY_TIMEOUT;
    let mut check = || {
        plan.leaders.iter().try_for_each(|leaders| metadata::refresh(&mut controls[0], leaders))?;
        controls
            .iter_mut()
            .try_for_each(|control| control.ask(|driver, out| driver.check_ready(queue, partitions, out)))
    };
    loop {
        match check() {
            Err(Failure::Refused(code, _)) if !denial::is_final(&code) && Instant::now() < deadline => {
                thread::sleep(READY_INTERVAL)
            }
            result => return result,
        }
    }
}

fn create_groups(plan: &Plan, control: &mut Control, flow: &Flow, queue: &str) -> Result<(), Failure> {
    let is_named = control.needs_named_partitions() && flow.partitions > 1;
    let mut create = |group| {
        let source = Source { queue, partitions: flow.partitions, partitions_max: 1, group };
        // Each owner of a partition has to know the group.
        let pops = if is_named { flow.partitions } else { 1 };
        (0..pops).try_for_each(|partition| {
            control.ask(|driver, out| {
                if is_named {
                    driver.name_partition(partition);
                }
                driver.create_group(source, out)
            })
        })
    };
    match flow.kind {
        FlowKind::Push => Ok(()),
        FlowKind::FanOut => (0..plan.groups).map(Some).try_for_each(create),
        _ => create(None),
    }
}

/// Removes the run's queues. Returns a sentence about those that are left, if any.
pub(super) fn clean_up(plan: &Plan, flows: &[Arc<Flow>]) -> Option<String> {
    let mut queues = queues(flows);
    queues.extend(flows.iter().flat_map(|flow| flow.inboxes_to_remove(plan)).map(|inbox| (inbox, 1)));
    if flows.iter().any(|flow| flow.ledger.still_buffered() > 0) {
        return Some(left_behind(&queues, "messages in a spool would create them again. Delete them once it is empty"));
    }
    remove(plan, &queues)
}

fn remove(plan: &Plan, queues: &[Queue]) -> Option<String> {
    if queues.is_empty() || matches!(plan.driver, DriverKind::Nats | DriverKind::Rembus) {
        return None;
    }
    let (mut rest, mut emptied) = (queues, Vec::new());
    let mut remove_all = || {
        let mut control = Control::open_any(plan)?;
        while let [queue @ (name, partitions), others @ ..] = rest {
            match control.ask(|driver, out| driver.remove(name, *partitions, out)) {
                Err(Failure::Refused(code, words))
                    if denial::is_forbidden(&code)
                        && matches!(plan.driver, DriverKind::Durable | DriverKind::Kafka) =>
                {
                    control.ask(|driver, out| driver.expire(name, out)).map_err(|_| Failure::Refused(code, words))?;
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
        Ok(()) => {
            "only an admin or a user with Delete may delete durable queues. Retention removes their messages".to_owned()
        }
        Err(Failure::Refused(code, words)) => {
            let words = words.map_or_else(String::new, |words| format!(" ({words})"));
            format!("the broker refused to remove them with {code:?}{words}")
        }
        Err(_) => "the broker did not answer".to_owned(),
    };
    emptied.extend_from_slice(rest);
    Some(left_behind(&emptied, &why))
}

fn left_behind(queues: &[Queue], why: &str) -> String {
    let names: Vec<_> = queues.iter().take(NAMED_MAX).map(|(name, _)| name.as_str()).collect();
    let more = if queues.len() > NAMED_MAX { format!(" and {} more", queues.len() - NAMED_MAX) } else { String::new() };
    format!("queues are left behind ({}{more}): {why}", names.join(", "))
}

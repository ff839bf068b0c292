//! How deeply the broker's CPUs may sleep, and so how long they take to wake.

use std::collections::{BTreeMap, BTreeSet};

use super::{Check, Outcome, not_applicable, ok, unknown, warn};
use crate::{
    Host,
    broker::Broker,
    cpus::{self, CPU_DIR, Cpus},
};

pub(super) const CHECK: Check = Check {
    name: "c-states",
    should: "no idle state that takes more than 20 µs to leave",
    why: "A request for a sleeping core waits until that is awake, and may have to wake several.",
    look,
};

/// This leaves C1 and C1E, which save much of the power.
const EXIT_MAX_US: u64 = 20;

fn look(host: &Host, broker: &Broker<'_>) -> Outcome {
    // tuned and others limit the latency of all CPUs by holding this device open. Only root can read it.
    let global_limit_us = host.device_number("/dev/cpu_dma_latency");
    let mut deepest = None;
    let mut too_deep = BTreeMap::<BTreeSet<usize>, Cpus>::new();
    for cpu in broker.cpus() {
        let directory = format!("{CPU_DIR}/cpu{cpu}/cpuidle");
        let states = host.numbered(&directory, "state");
        if states.is_empty() {
            return without_states(host, &directory);
        }
        let limit_us = global_limit_us.into_iter().chain(own_limit_us(host, cpu)).min().unwrap_or(u64::MAX);
        let mut deep = BTreeSet::new();
        for state in states {
            let file = |name| format!("{directory}/state{state}/{name}");
            let (exit_us, name) = (host.number::<u64>(&file("latency"))?, host.read(&file("name"))?);
            if host.number::<u8>(&file("disable"))? == 0 && exit_us <= limit_us {
                deepest = deepest.max(Some((exit_us, name)));
                deep.extend((exit_us > EXIT_MAX_US).then_some(state));
            }
        }
        if !deep.is_empty() {
            too_deep.entry(deep).or_default().insert(cpu);
        }
    }
    let Some((exit_us, name)) = deepest else { return ok("every idle state is off") };
    let has = format!("down to {name}, which takes {exit_us} µs to leave");
    if too_deep.is_empty() {
        return ok(has);
    }
    if global_limit_us.is_none() && host.runs("tuned") {
        return unknown(format!("{has}, unless tuned forbids it: only root can read /dev/cpu_dma_latency"));
    }
    let disable = |(states, cpus): (&BTreeSet<usize>, &Cpus)| {
        cpus::write_command("1", cpus, &format!("cpuidle/state{}/disable", cpus::braces(states)))
    };
    warn(has, too_deep.iter().map(disable).collect())
}

/// The longest exit that one CPU is allowed. The kernel writes no limit as 0, and a limit of 0 as `n/a`.
fn own_limit_us(host: &Host, cpu: usize) -> Option<u64> {
    match host.read(&format!("{CPU_DIR}/cpu{cpu}/power/pm_qos_resume_latency_us")).ok()?.as_str() {
        "n/a" => Some(0),
        number => number.parse().ok().filter(|limit_us| *limit_us > 0),
    }
}

fn without_states(host: &Host, directory: &str) -> Outcome {
    if host.is_virtual() {
        return not_applicable("a virtual machine without idle states: its host decides how deeply a core sleeps");
    }
    match host.read(&format!("{CPU_DIR}/cpuidle/current_driver")).as_deref() {
        Ok("none") => not_applicable("the kernel has no driver for idle states, and asks for none"),
        _ => unknown(format!("there are no states in {directory}")),
    }
}

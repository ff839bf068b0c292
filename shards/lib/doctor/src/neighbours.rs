//! The other brokers and facades that run on the host, found by the names of their threads.

use std::collections::BTreeMap;

use crate::{
    Host,
    broker::Broker,
    cpus::{self, Cpus},
    facts,
};

/// A process with pinned executors.
#[derive(Default)]
struct Process {
    parent: usize,
    /// The CPUs of all its executors.
    pinned: Cpus,
    /// Those of its data shards. A facade has none.
    data: Cpus,
}

/// The CPUs that other processes have pinned executors to. A broker's child does not count: it is meant to share its cores.
pub(crate) fn taken_cpus(host: &Host, broker: &Broker<'_>) -> Cpus {
    if let Some(recorded) = host.fact(facts::TAKEN_CPUS) {
        return cpus::parse(&recorded);
    }
    let running: BTreeMap<_, _> =
        host.numbered("/proc", "").into_iter().filter_map(|pid| Some((pid, process(host, pid)?))).collect();
    let own = host.pid().map(|pid| pid as usize).or_else(|| most_alike(&running, &broker.data()));
    let others = running.iter().filter(|(pid, process)| Some(**pid) != own && !running.contains_key(&process.parent));
    let taken: Cpus = others.flat_map(|(_, process)| process.pinned.iter().copied()).collect();
    if !taken.is_empty() {
        host.note(facts::TAKEN_CPUS, cpus::list(&taken));
    }
    taken
}

/// People run the doctor beside their broker without naming it. That is the one with most shards on the planned CPUs.
fn most_alike(running: &BTreeMap<usize, Process>, data: &Cpus) -> Option<usize> {
    let shared = running.iter().map(|(&pid, process)| (process.data.intersection(data).count(), pid));
    shared.filter(|(count, _)| *count > 0).max().map(|(_, pid)| pid)
}

fn process(host: &Host, pid: usize) -> Option<Process> {
    let mut process = Process::default();
    for thread in host.numbered(&format!("/proc/{pid}/task"), "") {
        let status = host.load(&format!("/proc/{pid}/task/{thread}/status")).unwrap_or_default();
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
        let role = field("Name:").trim_end_matches(|c: char| c.is_ascii_digit());
        if matches!(role, "queen-data-" | "queen-mesh" | "queen-store" | "queen-kafka-")
            && let Ok(cpu) = field("Cpus_allowed_list:").parse::<usize>()
        {
            process.parent = field("PPid:").parse().unwrap_or_default();
            process.pinned.insert(cpu);
            process.data.extend((role == "queen-data-").then_some(cpu));
        }
    }
    (!process.pinned.is_empty()).then_some(process)
}

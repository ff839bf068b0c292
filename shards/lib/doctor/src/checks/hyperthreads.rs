//! Whether executors are on hardware threads of the same core.

use std::collections::BTreeSet;

use super::{Check, NOT_PINNED, Outcome, not_applicable, ok, some_of, warn};
use crate::{Host, broker::Broker, layout};

pub(super) const CHECK: Check = Check {
    name: "hyperthreads",
    should: "one executor on each physical core",
    why: "Two threads of a core share its caches and its execution units, so a busy or polling one slows the other.",
    look,
};

fn look(host: &Host, broker: &Broker<'_>) -> Outcome {
    let pinned = broker.pinned();
    if pinned.is_empty() {
        return not_applicable(NOT_PINNED);
    }
    let cores = pinned.iter().map(|&cpu| layout::siblings(host, cpu)).collect::<Result<BTreeSet<_>, _>>()?;
    let shared = cores.iter().map(|core| core & &pinned).filter(|executors| executors.len() > 1);
    let shared: Vec<_> = shared.map(|cpus| cpus.iter().map(usize::to_string).collect::<Vec<_>>().join("+")).collect();
    if !shared.is_empty() {
        return warn(format!("executors share a core on CPUs {}", some_of(&shared)), layout::commands(broker));
    }
    match cores.iter().any(|core| core.len() > 1) {
        true => ok("each executor has a core of its own"),
        false if host.is_virtual() => ok("one thread per core, as far as the hypervisor shows"),
        false => ok("one thread per core"),
    }
}

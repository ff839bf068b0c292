//! Where the roles run, and whether the settings for that can be followed.

use queen_fabric::placement::RoleLocation;

use super::{Check, Outcome, fail, ok, warn};
use crate::{Host, broker::Broker, cpus, layout, neighbours};

pub(super) const CHECK: Check = Check {
    name: "cores",
    should: "a CPU that the process may use for each role that the settings name, and none for two roles or brokers",
    why: "Executors that share a CPU wait for each other for whole time slices.",
    look,
};

fn look(host: &Host, broker: &Broker<'_>) -> Outcome {
    if let Some(error) = &broker.misplaced {
        return fail(format!("{error}. The other checks assume the default cores"), layout::commands(broker));
    }
    let roles = &broker.roles;
    let shared = roles.shared_cpus().into_iter().collect::<cpus::Cpus>();
    if !shared.is_empty() {
        return warn(format!("several roles on {}", cpus::named(&shared)), layout::commands(broker));
    }
    let taken = layout::with_siblings(host, &neighbours::taken_cpus(host, broker));
    let contested = &taken & &broker.pinned();
    if !contested.is_empty() {
        let free: cpus::Cpus = broker.available.cpus.iter().filter(|cpu| !taken.contains(cpu)).collect();
        let commands = if free.is_empty() { Vec::new() } else { layout::confine(broker, &free) };
        let contested = cpus::named(&contested);
        return warn(format!("another broker or facade on {contested}: give each its own with taskset"), commands);
    }
    let place = |location| match location {
        RoleLocation::Own { cpu } => roles.pin(cpu).map_or_else(|| "on any".to_owned(), |cpu| format!("on {cpu}")),
        RoleLocation::InData { shard } => format!("in shard {shard}"),
    };
    let data = broker.data();
    let data = if data.is_empty() { format!("any {} CPUs", roles.data.len()) } else { cpus::named(&data) };
    ok(format!("data on {data}, mesh {}, store {}", place(roles.mesh), place(roles.store)))
}

//! Whether the mesh and the store are on one NUMA node, and any executor is on that of the network card.

use queen_fabric::placement::RoleLocation;

use super::{Check, NOT_PINNED, Outcome, not_applicable, ok, some_of, unknown, warn};
use crate::{Host, broker::Broker, cpus, layout};

pub(super) const CHECK: Check = Check {
    name: "numa",
    should: "the mesh and the store on one node, executors on that of the network card, and no automatic balancing",
    why: "Shards pass messages through memory, which is slower between nodes. Balancing unmaps pages to see who uses them.",
    look,
};

fn look(host: &Host, broker: &Broker<'_>) -> Outcome {
    let (nodes, pinned) = (layout::nodes(host), broker.pinned());
    match nodes.len() {
        0 => return unknown("/sys/devices/system/node has no nodes: the kernel has no NUMA support, or it is hidden"),
        1 => return ok("one node"),
        _ if pinned.is_empty() => return not_applicable(NOT_PINNED),
        _ => {}
    }
    let used: cpus::Cpus = nodes.iter().filter(|(_, cpus)| !cpus.is_disjoint(&pinned)).map(|(&node, _)| node).collect();
    let is_usable =
        |node: &usize| nodes.get(node).is_some_and(|cpus| broker.available.cpus.iter().any(|cpu| cpus.contains(&cpu)));
    let cards = layout::network_cards(host);
    let is_far = cards.iter().any(|(_, node)| is_usable(node)) && !cards.iter().any(|(_, node)| used.contains(node));

    let plural = if used.len() == 1 { "" } else { "s" };
    let mut has = format!("executors on node{plural} {} of {} nodes", cpus::list(&used), nodes.len());
    if !cards.is_empty() {
        let cards: Vec<_> = cards.iter().map(|(name, node)| format!("{name} on node {node}")).collect();
        has += &format!(", {}", some_of(&cards));
    }
    let node_of = |cpu| broker.available.topology.nodes.get(&cpu);
    let are_apart = matches!(
        (broker.roles.mesh, broker.roles.store),
        (RoleLocation::Own { cpu: mesh }, RoleLocation::Own { cpu: store }) if node_of(mesh) != node_of(store)
    );
    if are_apart {
        has += ", the mesh and the store on different nodes";
    }
    let mut commands = if are_apart || is_far { layout::commands(broker) } else { Vec::new() };
    // The second bit is for moving pages between tiers of memory.
    if host.number::<u32>("/proc/sys/kernel/numa_balancing").is_ok_and(|mode| mode & 1 == 1) {
        has += ", balancing is on";
        commands.push("sudo sysctl kernel.numa_balancing=0".to_owned());
    }
    if commands.is_empty() { ok(has) } else { warn(has, commands) }
}

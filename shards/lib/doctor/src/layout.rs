//! The host's cores and NUMA nodes, and the one placement of the roles that all checks recommend.

use std::collections::BTreeMap;

use queen_fabric::placement::{CpuList, OWN_EXECUTORS_FROM, SPARE_CORE_FROM, Setting, Topology};

use crate::{
    Host, Unreadable,
    broker::Broker,
    cpus::{self, CPU_DIR, Cpus},
};

/// The CPUs of the boot option `isolcpus`, and those of isolated cpuset partitions.
const ISOLATED_FILES: [&str; 2] = ["/sys/devices/system/cpu/isolated", "/sys/fs/cgroup/cpuset.cpus.isolated"];

/// How these CPUs of a host belong together, as far as that can be read.
#[must_use]
pub fn topology(host: &Host, cpus: &CpuList) -> Topology {
    Topology {
        cores: cpus.iter().filter_map(|cpu| Some((cpu, *siblings(host, cpu).ok()?.first()?))).collect(),
        nodes: nodes(host).into_iter().flat_map(|(node, cpus)| cpus.into_iter().map(move |cpu| (cpu, node))).collect(),
        card_nodes: network_cards(host).into_iter().map(|(_, node)| node).collect(),
        isolated: ISOLATED_FILES.iter().flat_map(|file| host.cpus(file).unwrap_or_default()).collect(),
    }
}

/// The hardware threads of the core that a CPU is on, itself included.
pub(crate) fn siblings(host: &Host, cpu: usize) -> Result<Cpus, Unreadable> {
    host.cpus(&format!("{CPU_DIR}/cpu{cpu}/topology/thread_siblings_list"))
}

/// All hardware threads of the cores that these CPUs are on.
pub(crate) fn with_siblings(host: &Host, cpus: &Cpus) -> Cpus {
    cpus.iter().flat_map(|&cpu| siblings(host, cpu).unwrap_or_default()).chain(cpus.iter().copied()).collect()
}

/// The CPUs of each NUMA node that has some.
pub(crate) fn nodes(host: &Host) -> BTreeMap<usize, Cpus> {
    const NODE_DIR: &str = "/sys/devices/system/node";
    let cpus_of = |node| Some((node, host.cpus(&format!("{NODE_DIR}/node{node}/cpulist")).ok()?));
    host.numbered(NODE_DIR, "node").into_iter().filter_map(cpus_of).collect()
}

/// The network cards that are up, each with its NUMA node. Those on no node are left out.
pub(crate) fn network_cards(host: &Host) -> Vec<(String, usize)> {
    let card = |name: String| {
        let node = host.number(&format!("/sys/class/net/{name}/device/numa_node")).ok()?;
        (host.read(&format!("/sys/class/net/{name}/operstate")).ok()? == "up").then_some((name, node))
    };
    host.names("/sys/class/net").into_iter().filter_map(card).collect()
}

/// The commands that leave it to the broker to place its roles, on these CPUs.
pub(crate) fn confine(broker: &Broker<'_>, allowed: &Cpus) -> Vec<String> {
    let unset = [
        (Setting::Data, broker.config.data.is_some()),
        (Setting::Mesh, broker.config.mesh.is_some()),
        (Setting::Store, broker.config.store.is_some()),
    ];
    let unset: Vec<_> =
        unset.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| format!("{}=", name.name())).collect();
    let unset = if unset.is_empty() { Vec::new() } else { broker.runner.set(&unset) };
    [unset, broker.runner.confine(&cpus::list(allowed))].concat()
}

/// The commands that put each executor on a core of its own, all on one node. There are no more data shards than now.
pub(crate) fn commands(broker: &Broker<'_>) -> Vec<String> {
    let topology = &broker.available.topology;
    let cores = topology.on_best_node(&topology.one_per_core(broker.available.cpus.iter()));
    if cores.len() < OWN_EXECUTORS_FROM {
        // No setting keeps the mesh and the store off the siblings. Fewer CPUs do.
        return confine(broker, &cores.into_iter().collect());
    }
    let usable = &cores[usize::from(cores.len() >= SPARE_CORE_FROM)..];
    let (data, others) = usable.split_at(broker.roles.data.len().min(usable.len() - 2));
    broker.runner.set(&[
        format!("{}={}", Setting::Data.name(), cpus::list(&data.iter().copied().collect())),
        format!("{}={}", Setting::Mesh.name(), others[0]),
        format!("{}={}", Setting::Store.name(), others[1]),
    ])
}

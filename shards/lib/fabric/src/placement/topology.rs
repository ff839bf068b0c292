//! Which CPUs are threads of one physical core, which NUMA node they are on, and which are isolated.

use std::collections::{BTreeMap, BTreeSet};

/// What is known of a machine. By default, each CPU is a core and all are on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// For each CPU, the first thread of its core.
    pub cores: BTreeMap<usize, usize>,
    /// For each CPU, its node.
    pub nodes: BTreeMap<usize, usize>,
    /// The nodes with a network card that is up.
    pub card_nodes: BTreeSet<usize>,
    /// The CPUs to and from which the scheduler moves no thread, as with `isolcpus`.
    pub isolated: BTreeSet<usize>,
}

impl Topology {
    pub(super) fn core(&self, cpu: usize) -> usize {
        self.cores.get(&cpu).copied().unwrap_or(cpu)
    }

    pub(super) fn node(&self, cpu: usize) -> usize {
        self.nodes.get(&cpu).copied().unwrap_or(0)
    }

    /// The first of these CPUs on each core.
    pub fn one_per_core(&self, cpus: impl IntoIterator<Item = usize>) -> Vec<usize> {
        let mut taken = BTreeSet::new();
        cpus.into_iter().filter(|&cpu| taken.insert(self.core(cpu))).collect()
    }

    /// Those of these CPUs that are on the best node: one that has two of them and a network card, or else the most.
    #[must_use]
    pub fn on_best_node(&self, cpus: &[usize]) -> Vec<usize> {
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        cpus.iter().for_each(|&cpu| by_node.entry(self.node(cpu)).or_default().push(cpu));
        let rank = |(node, cpus): &(_, Vec<_>)| (cpus.len() >= 2 && self.card_nodes.contains(node), cpus.len());
        by_node.into_iter().rev().max_by_key(rank).map(|(_, cpus)| cpus).unwrap_or_default()
    }
}

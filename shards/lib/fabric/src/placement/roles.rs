//! The plan: one data shard per data core, and where the mesh and the store run.
//!
//! Roles run on the CPUs that settings name for them. The others get one hardware thread of a physical core each, and the
//! number `N` of cores that can be busy at the same time decides:
//!
//! - With four or more, mesh and store each get a core of their own, the last two of one NUMA node. From six on, the first
//!   core of that node is left to helper threads and the system. All others hold data shards.
//! - With fewer, every core holds a data shard, and mesh and store are task queues in the first and the last of them. A
//!   second thread on a data shard's core would double its worst latencies.
//! - A named mesh or store CPU gives the role an executor of its own at any `N`. Data shards stay off that CPU unless
//!   no other is left for them or it is named for data too. One CPU may be named for two roles: the operator has chosen
//!   it, and tests on two cores need it. [`Roles::shared_cpus`] lists such CPUs for the boot log.
//!
//! Under a CPU quota that is smaller than the set of CPUs, only named CPUs are pinned. The others are shared with the
//! host's other processes, and every broker among them would choose the same ones. But if the quota can only be used with
//! isolated CPUs, all are pinned, because the scheduler would not spread the threads over those.

use super::{Available, CpuList, Topology};
use crate::ShardId;

/// Where a role runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleLocation {
    /// On an executor of its own, pinned to this CPU.
    Own {
        /// The CPU.
        cpu: usize,
    },
    /// In a task queue of this data shard's executor.
    InData {
        /// The data shard.
        shard: ShardId,
    },
}

/// Which role runs where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roles {
    /// The CPU of each data shard, by shard. At least one.
    pub data: Vec<usize>,
    /// Where the mesh runs.
    pub mesh: RoleLocation,
    /// Where the store runs.
    pub store: RoleLocation,
    /// The CPUs of this plan that only stand for a share of the quota: their executors may run on any CPU.
    unpinned: Vec<usize>,
}

/// A setting that names CPUs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// The CPUs of the data shards.
    Data,
    /// The CPU of the mesh.
    Mesh,
    /// The CPU of the store.
    Store,
}

impl Setting {
    /// The setting's name in the environment.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Data => "QUEEN_DATA_CPUS",
            Self::Mesh => "QUEEN_MESH_CPU",
            Self::Store => "QUEEN_STORE_CPU",
        }
    }
}

/// Why there is no plan.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    /// A setting names a CPU that the process may not use.
    #[error("{}: CPU {cpu} of {value:?} is not available; this process may use {available}", setting.name())]
    NotAvailable {
        /// The setting.
        setting: Setting,
        /// Its value.
        value: String,
        /// The CPU that is not available.
        cpu: usize,
        /// Those that are.
        available: CpuList,
    },
    /// There would be more data shards than a [`ShardId`] can number.
    #[error("{}: {count} data shards are more than {max}", Setting::Data.name())]
    TooMany {
        /// How many there would be.
        count: usize,
        /// How many there may be.
        max: usize,
    },
}

/// With this many cores or more, mesh and store have executors of their own.
pub const OWN_EXECUTORS_FROM: usize = 4;

/// With this many cores, one has no executor. It is left to helper threads and the system.
pub const SPARE_CORE_FROM: usize = 6;

/// The maximum number of data shards that leave ids for the two other roles.
const DATA_SHARDS_MAX: usize = ShardId::MAX as usize - 2;

impl Roles {
    /// Makes the plan. `data`, `mesh` and `store` are the values of `QUEEN_DATA_CPUS`, `QUEEN_MESH_CPU` and
    /// `QUEEN_STORE_CPU`, where they are set.
    ///
    /// A CPU quota limits the data shards on CPUs that are not named. Named CPUs are always used.
    ///
    /// # Errors
    ///
    /// The first [`PlacementError`] that is found.
    pub fn plan(
        available: &Available,
        data: Option<&CpuList>,
        mesh: Option<usize>,
        store: Option<usize>,
    ) -> Result<Self, PlacementError> {
        Self::place(available, data, mesh, store, true)
    }

    /// Makes the plan for a process without mesh and store: no core is kept for them.
    ///
    /// # Errors
    ///
    /// As [`plan`](Self::plan).
    pub fn plan_data(available: &Available, data: Option<&CpuList>) -> Result<Self, PlacementError> {
        Self::place(available, data, None, None, false)
    }

    /// With `has_roles`, mesh and store may get cores of their own even if none are named for them.
    fn place(
        available: &Available,
        data: Option<&CpuList>,
        mesh: Option<usize>,
        store: Option<usize>,
        has_roles: bool,
    ) -> Result<Self, PlacementError> {
        check(available, Setting::Data, data.into_iter().flat_map(CpuList::iter), data)?;
        check(available, Setting::Mesh, mesh, mesh.as_ref())?;
        check(available, Setting::Store, store, store.as_ref())?;

        let named = |cpu: usize| mesh == Some(cpu) || store == Some(cpu) || data.is_some_and(|data| data.contains(cpu));
        let (named, mut free): (Vec<_>, Vec<_>) = available.cpus.iter().partition(|&cpu| named(cpu));
        let is_balanced = |cpu: &usize| !available.topology.isolated.contains(cpu);
        // Only so many CPUs can be busy beside the named ones.
        let free_max = available.parallelism().saturating_sub(named.len());
        let is_pinned = available.parallelism() == available.cpus.len()
            || free.iter().copied().filter(is_balanced).count() < free_max;
        let unpinned = if is_pinned { Vec::new() } else { free.clone() };

        let topology = if is_pinned { &available.topology } else { &Topology::default() };
        // Data shards come first: an unnamed role gets a core only if one is left for them.
        let needed = usize::from(mesh.is_none()) + usize::from(store.is_none()) + usize::from(data.is_none());
        let mut whole_cores = topology.one_per_core(named.iter().chain(&free).copied());
        whole_cores.retain(|cpu| !named.contains(cpu));
        if named.is_empty() || whole_cores.len() >= needed {
            free = whole_cores;
        }
        let takes_all = free.len() <= free_max;
        free.sort_by_key(|cpu| is_pinned && is_balanced(cpu));
        free.truncate(free_max);
        free.sort_unstable();
        let cores = named.len() + free.len();
        let has_spare = has_roles && cores >= OWN_EXECUTORS_FROM && free.len() >= needed;

        let mut near = match store.or(mesh) {
            Some(role) => free.iter().copied().filter(|&cpu| topology.node(cpu) == topology.node(role)).collect(),
            None => topology.on_best_node(&free),
        };
        let mut take =
            |cpu: Option<usize>| cpu.or(free.last().copied()).inspect(|cpu| free.retain(|other| other != cpu));
        let store_cpu = store.or_else(|| has_spare.then(|| take(near.pop()))?);
        let mesh_cpu = mesh.or_else(|| has_spare.then(|| take(near.pop()))?);
        if has_roles && takes_all && named.is_empty() && cores >= SPARE_CORE_FROM && !near.is_empty() {
            take(near.first().copied());
        }

        let data: Vec<usize> = match data {
            Some(data) => data.iter().collect(),
            None if free.is_empty() => available.cpus.iter().take(1).collect(),
            None => free,
        };
        if data.len() > DATA_SHARDS_MAX {
            return Err(PlacementError::TooMany { count: data.len(), max: DATA_SHARDS_MAX });
        }
        let last = ShardId::try_from(data.len() - 1).expect("bounded above");
        Ok(Self {
            data,
            mesh: mesh_cpu.map_or(RoleLocation::InData { shard: 0 }, |cpu| RoleLocation::Own { cpu }),
            store: store_cpu.map_or(RoleLocation::InData { shard: last }, |cpu| RoleLocation::Own { cpu }),
            unpinned,
        })
    }

    /// What the executor for a CPU of this plan is pinned to: that CPU, or none.
    #[must_use]
    pub fn pin(&self, cpu: usize) -> Option<usize> {
        (!self.unpinned.contains(&cpu)).then_some(cpu)
    }

    /// The same plan with the `wanted` number of data shards, or else with no more than are `fitting` the memory. Fewer take the
    /// CPUs on the store's node first, and more share them in turn.
    ///
    /// # Panics
    ///
    /// When there would be none, or more than a [`ShardId`] can number.
    #[must_use]
    pub fn with_shards(mut self, topology: &Topology, wanted: Option<usize>, fitting: usize) -> Self {
        let shards = wanted.unwrap_or(self.data.len().min(fitting));
        assert!((1..=DATA_SHARDS_MAX).contains(&shards), "{shards} data shards");
        if let RoleLocation::Own { cpu: store } = self.store {
            self.data.sort_by_key(|&cpu| topology.node(cpu) != topology.node(store));
        } else {
            self.store = RoleLocation::InData { shard: shards as ShardId - 1 };
        }
        self.data.truncate(shards);
        self.data.sort_unstable();
        Self { data: self.data.iter().copied().cycle().take(shards).collect(), ..self }
    }

    /// The CPUs for helper threads. From four CPUs on, they stay off the physical cores of the data shards and the store,
    /// and on the store's node, as far as that leaves them any.
    #[must_use]
    pub fn helper_cpus(&self, available: &Available) -> Vec<usize> {
        let (mut cpus, topology) = (Vec::from_iter(available.cpus.iter()), &available.topology);
        // Executors that are not pinned start on these CPUs too, and would never leave an isolated one.
        if self.unpinned.iter().any(|cpu| !topology.isolated.contains(cpu)) {
            cpus.retain(|cpu| !topology.isolated.contains(cpu));
        }
        let mut prefer = |is_better: &dyn Fn(usize) -> bool| {
            if available.cpus.len() >= OWN_EXECUTORS_FROM && cpus.iter().any(|&cpu| is_better(cpu)) {
                cpus.retain(|&cpu| is_better(cpu));
            }
        };
        let data: Vec<_> = self.data.iter().filter_map(|&cpu| self.pin(cpu)).collect();
        prefer(&|cpu| data.iter().all(|&shard| topology.core(shard) != topology.core(cpu)));
        let RoleLocation::Own { cpu: store } = self.store else { return cpus };
        prefer(&|cpu| !data.contains(&cpu));
        if self.pin(store).is_some() {
            prefer(&|cpu| topology.core(cpu) != topology.core(store));
            prefer(&|cpu| topology.node(cpu) == topology.node(store));
        }
        cpus
    }

    /// CPUs that more than one executor is pinned to, ascending. Worth a warning, because these executors slow each
    /// other down.
    #[must_use]
    pub fn shared_cpus(&self) -> Vec<usize> {
        let own = [self.mesh, self.store].into_iter().filter_map(|home| match home {
            RoleLocation::Own { cpu } => Some(cpu),
            RoleLocation::InData { .. } => None,
        });
        let mut cpus: Vec<usize> = self.data.iter().copied().chain(own).collect();
        cpus.sort_unstable();
        let mut shared: Vec<usize> = cpus.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0]).collect();
        shared.dedup();
        shared
    }
}

/// Checks that the named CPUs may be used.
fn check(
    available: &Available,
    setting: Setting,
    cpus: impl IntoIterator<Item = usize>,
    value: Option<&impl ToString>,
) -> Result<(), PlacementError> {
    match cpus.into_iter().find(|&cpu| !available.cpus.contains(cpu)) {
        None => Ok(()),
        Some(cpu) => Err(PlacementError::NotAvailable {
            setting,
            value: value.map(ToString::to_string).unwrap_or_default(),
            cpu,
            available: available.cpus.clone(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn available(cpus: &str, quota: Option<usize>) -> Available {
        Available { cpus: CpuList::parse(cpus).unwrap(), quota, topology: Topology::default() }
    }

    fn plan(cpus: &str, data: Option<&str>, mesh: Option<usize>, store: Option<usize>) -> Roles {
        let data = data.map(|data| CpuList::parse(data).unwrap());
        Roles::plan(&available(cpus, None), data.as_ref(), mesh, store).unwrap()
    }

    fn own(cpu: usize) -> RoleLocation {
        RoleLocation::Own { cpu }
    }

    fn in_data(shard: ShardId) -> RoleLocation {
        RoleLocation::InData { shard }
    }

    fn roles(data: &[usize], mesh: RoleLocation, store: RoleLocation) -> Roles {
        Roles { data: data.to_vec(), mesh, store, unpinned: Vec::new() }
    }

    fn without_pins(plan: Roles) -> Roles {
        Roles { unpinned: Vec::new(), ..plan }
    }

    #[test]
    fn from_four_cpus_on_helpers_stay_off_the_data_shards_and_the_store() {
        let helpers = |cpus, data| plan(cpus, data, None, None).helper_cpus(&available(cpus, None));
        assert_eq!(helpers("0-7", None), [0, 6]);
        assert_eq!(helpers("0-3", Some("0")), [1, 2]);
        assert_eq!(helpers("0-3", Some("0-2")), [3]);
        assert_eq!(helpers("0-3", Some("0-3")), [0, 1, 2, 3]);
        assert_eq!(helpers("0-2", Some("0")), [0, 1, 2]);
        let under_quota = available("0-5", Some(4));
        assert_eq!(Roles::plan(&under_quota, None, None, None).unwrap().helper_cpus(&under_quota).len(), 6);
    }

    /// Two nodes of four cores. CPU `n + 8` is the second thread of CPU `n`.
    fn two_sockets(cpus: &str) -> Available {
        let (cores, nodes) = (0..16).map(|cpu| ((cpu, cpu % 8), (cpu, cpu % 8 / 4))).unzip();
        let topology = Topology { cores, nodes, card_nodes: [1].into(), ..Topology::default() };
        Available { topology, ..available(cpus, None) }
    }

    #[test]
    fn a_quota_that_needs_isolated_cpus_pins_the_executors_to_them() {
        let plan = |cpus, quota| {
            let mut machine = available(cpus, Some(quota));
            machine.topology.isolated = (2..8).collect();
            let plan = Roles::plan(&machine, None, None, None).unwrap();
            (plan.helper_cpus(&machine), plan)
        };
        assert_eq!(plan("2-7", 5), (vec![5, 7], roles(&[2, 3, 4], own(5), own(6))));
        assert_eq!(plan("2-7", 2), (vec![4, 5, 6, 7], roles(&[2, 3], in_data(0), in_data(1))));
        assert_eq!(plan("0-7", 6), (vec![0, 1, 6], roles(&[2, 3, 4, 5], own(6), own(7))));
        let (helpers, floating) = plan("0-7", 2);
        assert_eq!((helpers, floating.pin(floating.data[0])), (vec![0, 1], None));
    }

    #[test]
    fn each_executor_has_a_physical_core_and_roles_and_helpers_are_beside_the_network_card() {
        let machine = two_sockets("0-15");
        let plan = Roles::plan(&machine, None, None, None).unwrap();
        assert_eq!(plan, roles(&[0, 1, 2, 3, 5], own(6), own(7)));
        assert_eq!(plan.helper_cpus(&machine), [4, 6, 12, 14]);
        assert_eq!(plan.with_shards(&machine.topology, None, 2).data, [0, 5]);
        assert_eq!(Roles::plan(&machine, None, None, Some(8)).unwrap(), roles(&[1, 2, 4, 5, 6, 7], own(3), own(8)));
        let plan = |cpus| Roles::plan(&two_sockets(cpus), None, None, None).unwrap();
        assert_eq!(plan("0-4"), roles(&[0, 1, 4], own(2), own(3)));
        assert_eq!(plan("0-1,8-9"), roles(&[0, 1], in_data(0), in_data(1)));
    }

    #[test]
    fn more_shards_than_cpus_share_them_in_turn() {
        let with_shards = |shards| plan("0-1", None, None, None).with_shards(&Topology::default(), Some(shards), 2);
        assert_eq!(with_shards(5), roles(&[0, 1, 0, 1, 0], in_data(0), in_data(4)));
        assert_eq!(with_shards(1), roles(&[0], in_data(0), in_data(0)));
    }

    #[test]
    fn below_four_cpus_the_roles_run_in_data_shards() {
        assert_eq!(plan("5", None, None, None), roles(&[5], in_data(0), in_data(0)));
        assert_eq!(plan("0-1", None, None, None), roles(&[0, 1], in_data(0), in_data(1)));
        assert_eq!(plan("0-2", None, None, None), roles(&[0, 1, 2], in_data(0), in_data(2)));
    }

    #[test]
    fn without_mesh_and_store_every_cpu_of_the_quota_holds_a_shard() {
        let all = Roles::plan_data(&available("0-5", None), None).unwrap();
        assert_eq!((&*all.data, all.pin(5)), (&[0, 1, 2, 3, 4, 5][..], Some(5)));
        let within_quota = Roles::plan_data(&available("0-5", Some(4)), None).unwrap();
        assert_eq!((within_quota.data.len(), within_quota.pin(0)), (4, None));
    }

    #[test]
    fn from_four_on_mesh_and_store_have_a_core_each() {
        assert_eq!(plan("0-3", None, None, None), roles(&[0, 1], own(2), own(3)));
        assert_eq!(plan("2-9", None, None, None), roles(&[3, 4, 5, 6, 7], own(8), own(9)));
    }

    #[test]
    fn a_quota_limits_the_data_shards_that_are_not_named() {
        let plan = |quota| without_pins(Roles::plan(&available("0-7", Some(quota)), None, None, None).unwrap());
        assert_eq!(plan(1), roles(&[0], in_data(0), in_data(0)));
        assert_eq!(plan(3), roles(&[0, 1, 2], in_data(0), in_data(2)));
        assert_eq!(plan(5), roles(&[0, 1, 2], own(3), own(4)));
        assert_eq!(plan(64), roles(&[1, 2, 3, 4, 5], own(6), own(7)));

        let data = CpuList::parse("0-5").unwrap();
        let named = Roles::plan(&available("0-7", Some(2)), Some(&data), None, None).unwrap();
        assert_eq!(without_pins(named), roles(&[0, 1, 2, 3, 4, 5], in_data(0), in_data(5)));
    }

    #[test]
    fn under_a_quota_below_the_number_of_cpus_only_named_cpus_are_pinned() {
        let pins = |quota, data: Option<&str>| {
            let data = data.map(|data| CpuList::parse(data).unwrap());
            let plan = Roles::plan(&available("0-2", Some(quota)), data.as_ref(), None, None).unwrap();
            plan.data.iter().map(|&cpu| plan.pin(cpu)).collect::<Vec<_>>()
        };
        assert_eq!(pins(2, None), [None, None]);
        assert_eq!(pins(3, None), [Some(0), Some(1), Some(2)]);
        assert_eq!(pins(2, Some("1-2")), [Some(1), Some(2)]);
        let plan = Roles::plan(&available("0-63", Some(4)), None, Some(9), None).unwrap();
        assert_eq!((plan.mesh, plan.pin(9)), (own(9), Some(9)));
        assert_eq!((plan.store, plan.pin(2)), (own(2), None));
    }

    #[test]
    fn a_named_role_has_its_own_executor_at_any_count() {
        assert_eq!(plan("0-1", None, Some(1), None), roles(&[0], own(1), in_data(0)));
        assert_eq!(plan("0-2", None, Some(1), Some(2)), roles(&[0], own(1), own(2)));
        assert_eq!(plan("0-3", None, Some(0), None), roles(&[1, 2], own(0), own(3)));
    }

    #[test]
    fn named_roles_may_share_a_cpu_and_it_is_reported() {
        let two = plan("0-1", Some("0-1"), Some(0), Some(1));
        assert_eq!(two, roles(&[0, 1], own(0), own(1)));
        assert_eq!(two.shared_cpus(), [0, 1]);
        let one = plan("0", None, Some(0), Some(0));
        assert_eq!(one, roles(&[0], own(0), own(0)));
        assert_eq!(one.shared_cpus(), [0]);
        assert!(plan("0-3", None, None, None).shared_cpus().is_empty());
    }

    #[test]
    fn named_data_leaves_the_other_roles_what_is_free() {
        assert_eq!(plan("0-3", Some("0-1"), None, None), roles(&[0, 1], own(2), own(3)));
        assert_eq!(plan("0-3", Some("0-3"), None, None), roles(&[0, 1, 2, 3], in_data(0), in_data(3)));
        assert_eq!(plan("0-3", Some("0-2"), None, None), roles(&[0, 1, 2], in_data(0), in_data(2)));
        assert_eq!(plan("0-3", Some("0-2"), Some(3), None), roles(&[0, 1, 2], own(3), in_data(2)));
    }

    #[test]
    fn a_cpu_that_is_not_available_is_named_with_its_setting() {
        let data = CpuList::parse("1-4").unwrap();
        let error = Roles::plan(&available("0-3", None), Some(&data), None, None).unwrap_err();
        assert_eq!(error.to_string(), "QUEEN_DATA_CPUS: CPU 4 of \"1-4\" is not available; this process may use 0-3");
        let error = Roles::plan(&available("0-3", None), None, None, Some(9)).unwrap_err();
        assert_eq!(error.to_string(), "QUEEN_STORE_CPU: CPU 9 of \"9\" is not available; this process may use 0-3");
        let error = Roles::plan(&available("0-3", None), None, Some(7), None).unwrap_err();
        assert!(matches!(error, PlacementError::NotAvailable { setting: Setting::Mesh, cpu: 7, .. }));
    }
}

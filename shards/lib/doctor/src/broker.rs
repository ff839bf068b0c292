//! The broker that the host is examined for: its configuration, and its roles on the host's CPUs.

use queen_fabric::placement::{Available, CpuList, PlacementError, RoleLocation, Roles};

use crate::{Host, Unreadable, cpus::Cpus, facts, layout, runner::Runner};

/// What the checks need to know of the broker's settings and of its build.
#[derive(Clone, Debug)]
pub struct Config {
    /// `QUEEN_DATA_CPUS`
    pub data: Option<CpuList>,
    /// `QUEEN_MESH_CPU`
    pub mesh: Option<usize>,
    /// `QUEEN_STORE_CPU`
    pub store: Option<usize>,
    /// `QUEEN_DATA_SHARDS`
    pub shards: Option<usize>,
    /// How many data shards there are by default at most, with so many bytes of memory.
    pub shards_fitting: fn(u64) -> usize,
    /// `QUEEN_HTTP_MAX_CONNECTIONS`
    pub max_connections: Option<u64>,
    /// What `QUEEN_IO` comes to in this build.
    pub io: Io,
    /// The descriptors that a broker with this many executors keeps for itself.
    pub reserved_files: fn(usize) -> u64,
    /// The memory that the ring of an executor locks.
    pub ring_bytes: u64,
}

/// What executors wait for events with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Io {
    /// io_uring, or epoll if that is refused.
    Auto,
    /// io_uring, or the broker does not start.
    Ring,
    /// epoll.
    Epoll,
}

/// A broker on a host.
pub(crate) struct Broker<'a> {
    pub config: &'a Config,
    pub runner: Runner,
    pub available: Available,
    pub roles: Roles,
    /// Why the settings cannot be followed. The roles are then placed as without them.
    pub misplaced: Option<PlacementError>,
}

impl<'a> Broker<'a> {
    /// Places the roles as the broker does at its start.
    pub(crate) fn place(host: &Host, config: &'a Config) -> Result<Self, Unreadable> {
        let quota = host.fact(facts::CPU_QUOTA).and_then(|cpus| cpus.parse().ok()).filter(|cpus| *cpus > 0);
        let cpus = host.allowed_cpus()?;
        let available = Available { topology: layout::topology(host, &cpus), cpus, quota };
        let (roles, misplaced) = match Roles::plan(&available, config.data.as_ref(), config.mesh, config.store) {
            Ok(roles) => (roles, None),
            Err(error) => {
                let roles = Roles::plan(&available, None, None, None).map_err(|error| Unreadable(error.to_string()))?;
                (roles, Some(error))
            }
        };
        let memory_bytes = host.fact(facts::MEMORY_MAX_BYTES).and_then(|bytes| bytes.parse().ok());
        let fitting = memory_bytes.filter(|_| config.data.is_none()).map_or(usize::MAX, config.shards_fitting);
        let roles = roles.with_shards(&available.topology, config.shards, fitting);
        Ok(Self { config, runner: Runner::of(host), available, roles, misplaced })
    }

    /// The CPU of each executor in the plan, pinned or not.
    pub(crate) fn executors(&self) -> Vec<usize> {
        let own = [self.roles.mesh, self.roles.store].into_iter().filter_map(|location| match location {
            RoleLocation::Own { cpu } => Some(cpu),
            RoleLocation::InData { .. } => None,
        });
        self.roles.data.iter().copied().chain(own).collect()
    }

    /// The CPUs that executors are pinned to.
    pub(crate) fn pinned(&self) -> Cpus {
        self.executors().into_iter().filter_map(|cpu| self.roles.pin(cpu)).collect()
    }

    /// The CPUs that data shards are pinned to.
    pub(crate) fn data(&self) -> Cpus {
        self.roles.data.iter().filter_map(|&cpu| self.roles.pin(cpu)).collect()
    }

    /// Whether every executor is pinned.
    pub(crate) fn is_pinned(&self) -> bool {
        self.executors().into_iter().all(|cpu| self.roles.pin(cpu).is_some())
    }

    /// The CPUs that executors may run on.
    pub(crate) fn cpus(&self) -> Cpus {
        if self.is_pinned() { self.pinned() } else { self.available.cpus.iter().collect() }
    }
}

//! Which role runs on which core.
//!
//! The plan is a pure function of the [`Available`] CPUs and three settings. It is made and logged at boot, and does
//! not change while the process runs.

mod available;
mod cpu_list;
mod roles;
mod topology;

pub use available::Available;
pub use cpu_list::{CpuList, CpuListError};
pub use roles::{OWN_EXECUTORS_FROM, PlacementError, RoleLocation, Roles, SPARE_CORE_FROM, Setting};
pub use topology::Topology;

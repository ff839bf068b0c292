//! Plans which role runs on which CPU of this machine.

use std::{io, path::Path};

use queen_doctor::Host;
use queen_fabric::placement::{Available, PlacementError, Roles};

use crate::{
    memory::{self, Limit},
    settings::Settings,
};

/// The CPUs that this thread may use, as `queen doctor` sees them.
pub fn available() -> io::Result<Available> {
    let available = Available::of_this_thread()?;
    Ok(Available { topology: queen_doctor::topology(&Host::below(Path::new("/"), None), &available.cpus), ..available })
}

/// The broker's plan. Unless a setting says how many data shards there are, no more than fit the memory.
pub fn roles(settings: &Settings, available: &Available) -> Result<Roles, PlacementError> {
    let cores = &settings.cores;
    let roles = Roles::plan(available, cores.data.as_ref(), cores.mesh, cores.store)?;
    Ok(roles.with_shards(&available.topology, cores.shards.map(|shards| shards as usize), shards_fitting(settings)))
}

/// Moves the main thread to the helpers' CPUs ahead of time, so that no thread that it starts begins on a shard's isolated CPU.
/// A fault of the plan is reported when the broker is to serve.
pub fn move_to_helpers(settings: &Settings) {
    if let Ok(available) = available()
        && let Ok(roles) = roles(settings, &available)
    {
        queen_runtime::confine_helpers(roles.helper_cpus(&available));
    }
}

/// The most data shards, or executors of a facade, that fit the memory. Cores that a setting names are all used.
pub fn shards_fitting(settings: &Settings) -> usize {
    let limit = Limit::of_this_process(settings).filter(|_| settings.cores.data.is_none());
    limit.map_or(usize::MAX, |limit| memory::shards_fitting(limit.bytes))
}

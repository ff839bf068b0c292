//! Describes which role runs where, for the boot log and `/status`.

use queen_data::{Node, RoleLine};
use queen_fabric::placement::{RoleLocation, Roles};
use queen_runtime::{self as rt, Driver, RingForm};

/// One line per role, the data shards first, in the order of their ids.
pub(super) fn lines(roles: &Roles, shards: usize) -> Vec<RoleLine> {
    let data = roles.data.iter().enumerate().map(|(shard, &cpu)| RoleLine {
        role: "data",
        cpu: roles.pin(cpu),
        host: None,
        owns: format!("slice {} of {shards} of the ephemeral queues, and the connections it accepts", shard + 1),
    });
    let mesh = role("mesh", roles, roles.mesh, "connections to the other brokers, of which there may be none");
    let store = role("store", roles, roles.store, "durable queues and declarations");
    data.chain([mesh, store]).collect()
}

fn role(name: &'static str, roles: &Roles, location: RoleLocation, owns: &str) -> RoleLine {
    match location {
        RoleLocation::Own { cpu } => RoleLine { role: name, cpu: roles.pin(cpu), host: None, owns: owns.to_owned() },
        RoleLocation::InData { shard } => RoleLine {
            role: name,
            cpu: roles.data.get(usize::from(shard)).and_then(|&cpu| roles.pin(cpu)),
            host: Some(usize::from(shard)),
            owns: format!("{owns}; a task queue of data shard {shard}"),
        },
    }
}

/// Logs at boot which role runs where.
pub(super) fn log(node: &Node, roles: &Roles) {
    for line in &node.roles {
        let cpu = line.cpu.map_or_else(|| "any".to_owned(), |cpu| cpu.to_string());
        tracing::info!("shard role={} cpu={cpu} owns {}", line.role, line.owns);
    }
    if node.roles.iter().any(|line| line.cpu.is_none()) {
        tracing::info!(
            "shards are not pinned, because the CPU quota is below the number of cores; QUEEN_DATA_CPUS pins them"
        );
    }
    for cpu in roles.shared_cpus().into_iter().filter(|&cpu| roles.pin(cpu).is_some()) {
        tracing::warn!("CPU {cpu} is set for more than one role; the roles will slow each other down");
    }
}

/// Logs what the executors wait for events with. All of them have to be running.
pub(super) fn log_driver() {
    match (rt::fallback_cause(), rt::driver()) {
        (Some(cause), _) => {
            tracing::warn!("io: using epoll, because {cause}; or set QUEEN_IO=epoll to keep it without this warning")
        }
        (None, Driver::IoUring) if rt::ring_form().is_ok_and(|form| form == RingForm::Interrupting) => tracing::warn!(
            "io_uring: this kernel is older than Linux 6.1; completions interrupt the shards and cost more CPU"
        ),
        (None, driver) => tracing::info!("io: using {driver}{}", rt::RUNTIME.suffix()),
    }
}

//! The limits of the broker's process, of its control groups, and of its listeners.

use super::{Check, Outcome, fail, not_applicable, ok, unknown, warn};
use crate::{
    Host, Io, Unreadable,
    broker::Broker,
    facts,
    runner::{Rlimit, Runner},
};

pub(super) const OPEN_FILES: Check = Check {
    name: "open-files",
    should: "a hard limit with room for QUEEN_HTTP_MAX_CONNECTIONS, or else for 10,000 connections",
    why: "Each connection takes a file. The broker raises its soft limit by itself, and refuses connections beyond it.",
    look: open_files,
};

pub(super) const LOCKED_MEMORY: Check = Check {
    name: "locked-memory",
    should: "room for the ring of each executor",
    why: "From Linux 6.14 on, the rings of io_uring count as locked memory, with those of the user's other processes.",
    look: locked_memory,
};

pub(super) const BACKLOG: Check = Check {
    name: "somaxconn",
    should: "net.core.somaxconn of 4096 or more",
    why: "When many clients connect at once, as after a restart, those beyond the backlog wait a second or more.",
    look: backlog,
};

pub(super) const CPU_QUOTA: Check = Check {
    name: "cpu-quota",
    should: "no CPU quota below the CPUs that the broker may use. Give it cores of its own instead",
    why: "A process that has used up its quota is stopped until the period ends, which is usually 100 ms long.",
    look: cpu_quota,
};

pub(super) const MEMORY: Check = Check {
    name: "memory",
    should: "a limit that holds all of the broker's budgets, or budgets that are set to fit it",
    why: "Under a lower limit the default budgets shrink, and the broker refuses requests earlier.",
    look: memory,
};

const CONNECTIONS_MIN: u64 = 10_000;

/// The hard limit that systemd gives by default.
const OPEN_FILES_AMPLE: u64 = 524_288;

/// What the broker's listeners ask for.
const LISTEN_BACKLOG: u64 = 4096;

const RINGS_ARE_LOCKED_FROM: (u32, u32) = (6, 14);

/// The bit of the capability with which a process may lock any amount.
const CAP_IPC_LOCK: u64 = 1 << 14;

const MIB: u64 = 1 << 20;

/// The soft and the hard limit of the process. `u64::MAX` is no limit.
fn rlimit(host: &Host, name: &str) -> Result<(u64, u64), Unreadable> {
    let line = host.field("/proc/self/limits", name)?;
    let mut values =
        line.split_whitespace().map(|value| if value == "unlimited" { Some(u64::MAX) } else { value.parse().ok() });
    values.next().flatten().zip(values.next().flatten()).ok_or_else(|| Unreadable(format!("{name:?} has no numbers")))
}

fn open_files(host: &Host, broker: &Broker<'_>) -> Outcome {
    let (_, hard) = rlimit(host, "Max open files")?;
    let reserved = (broker.config.reserved_files)(broker.executors().len());
    let room = hard.saturating_sub(reserved);
    let has = if hard == u64::MAX { "no limit".to_owned() } else { format!("{hard}, for {room} connections") };
    let wanted = broker.config.max_connections;
    let needed = wanted.unwrap_or(0).saturating_add(reserved).max(OPEN_FILES_AMPLE);
    let raise = broker.runner.raise(&Rlimit { name: "nofile", directive: "LimitNOFILE" }, needed);
    match wanted {
        Some(wanted) if wanted > room => fail(format!("{has}, but QUEEN_HTTP_MAX_CONNECTIONS is {wanted}"), raise),
        None if room == 0 => fail(has, raise),
        None if room < CONNECTIONS_MIN => warn(has, raise),
        _ => ok(has),
    }
}

fn locked_memory(host: &Host, broker: &Broker<'_>) -> Outcome {
    if broker.config.io == Io::Epoll {
        return not_applicable("QUEEN_IO=epoll locks no memory");
    }
    let kernel = host.kernel();
    if let Some((major, minor)) = kernel.filter(|kernel| *kernel < RINGS_ARE_LOCKED_FROM) {
        return not_applicable(format!("Linux {major}.{minor} does not count rings as locked memory"));
    }
    let (soft, _) = rlimit(host, "Max locked memory")?;
    if soft == u64::MAX {
        return ok("no limit");
    }
    let needed = broker.config.ring_bytes * broker.executors().len() as u64;
    let has = format!("{} KiB, and the rings take {} KiB", soft / 1024, needed.div_ceil(1024));
    if soft >= needed {
        return ok(has);
    }
    let capabilities =
        host.field("/proc/self/status", "CapEff:").ok().and_then(|mask| u64::from_str_radix(&mask, 16).ok());
    if capabilities.is_some_and(|mask| mask & CAP_IPC_LOCK != 0) {
        return ok(format!("{has}, but with CAP_IPC_LOCK there is no limit"));
    }
    // Twice as much leaves room for other processes, such as the broker that is being replaced.
    let ample = (2 * needed).next_multiple_of(8 * MIB);
    let raise = broker.runner.raise(&Rlimit { name: "memlock", directive: "LimitMEMLOCK" }, ample);
    match (kernel, broker.config.io) {
        (None, _) => unknown(format!("{has}, if this kernel counts them")),
        (_, Io::Ring) => fail(has, raise),
        _ => warn(has, raise),
    }
}

fn backlog(host: &Host, broker: &Broker<'_>) -> Outcome {
    if host.fact(facts::OTHER_NETWORK).is_some() {
        return unknown("the broker has a network namespace of its own: run the doctor in it");
    }
    let backlog: u64 = host.number("/proc/sys/net/core/somaxconn")?;
    let setting = format!("net.core.somaxconn={LISTEN_BACKLOG}");
    match broker.runner {
        _ if backlog >= LISTEN_BACKLOG => ok(backlog.to_string()),
        Runner::Container => warn(backlog.to_string(), vec![format!("docker run --sysctl {setting} ...")]),
        _ => warn(backlog.to_string(), vec![format!("sudo sysctl {setting}")]),
    }
}

/// A limit of the control groups, if they have one.
fn group_limit(host: &Host, fact: &str) -> Result<Option<u64>, Unreadable> {
    let unread = || Unreadable("the control groups were not read".to_owned());
    match host.fact(fact).ok_or_else(unread)?.as_str() {
        facts::NONE => Ok(None),
        number => number.parse().map(Some).map_err(|_| unread()),
    }
}

fn cpu_quota(host: &Host, broker: &Broker<'_>) -> Outcome {
    let Some(quota) = group_limit(host, facts::CPU_QUOTA)? else { return ok("none") };
    let cpus = broker.available.cpus.len();
    let has = format!("{quota} of {cpus} CPUs");
    let consequence = match broker.is_pinned() {
        false => "so the executors are not pinned",
        true if quota < broker.pinned().len() as u64 => "which is less than the executors can use",
        true => return ok(has),
    };
    let own = crate::cpus::list(&broker.executors().into_iter().collect());
    let commands =
        broker.runner.allow(&format!("CPUQuota= AllowedCPUs={own}"), &format!("--cpus 0 --cpuset-cpus {own}"));
    warn(format!("{has}, {consequence}"), commands)
}

fn memory(host: &Host, broker: &Broker<'_>) -> Outcome {
    let Some(limit) = group_limit(host, facts::MEMORY_MAX_BYTES)? else { return ok("no limit") };
    let Some(needed) = group_limit(host, facts::MEMORY_NEEDED_BYTES)? else {
        return unknown("the budgets were not read");
    };
    let needed_mib = needed.div_ceil(MIB);
    let has = format!("a limit of {} MiB, and full budgets take {needed_mib} MiB", limit / MIB);
    if limit >= needed {
        return ok(has);
    }
    warn(has, broker.runner.allow(&format!("MemoryMax={needed_mib}M MemoryHigh="), &format!("--memory {needed_mib}m")))
}

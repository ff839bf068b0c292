//! Whether the broker gets io_uring. A probe or the running broker decides, and the files say why not.

use super::{Check, Outcome, fail, not_applicable, ok, unknown, warn};
use crate::{
    Host, Io,
    broker::Broker,
    facts,
    runner::{self, Runner},
};

pub(super) const CHECK: Check = Check {
    name: "io-uring",
    should: "io_uring, on Linux 6.1 or newer",
    why: "On epoll each request takes more system calls. Before Linux 6.1, completions interrupt the shards.",
    look,
};

const USABLE_FROM: (u32, u32) = (5, 13);
const DEFERS_FROM: (u32, u32) = (6, 1);

fn look(host: &Host, broker: &Broker<'_>) -> Outcome {
    let refused = match broker.config.io {
        Io::Epoll => return not_applicable("QUEEN_IO=epoll"),
        Io::Auto => |why: String, commands| warn(format!("{why}; the broker uses epoll"), commands),
        Io::Ring => |why: String, commands| fail(format!("{why}; the broker needs io_uring to start"), commands),
    };
    let (probe, kernel) = (host.fact(facts::RING), host.kernel());
    let linux = kernel.map_or_else(|| "this kernel".to_owned(), |(major, minor)| format!("Linux {major}.{minor}"));
    let is_before = |version| kernel.is_some_and(|kernel| kernel < version);
    // 1 allows it to root and to the group kernel.io_uring_group, and 2 to nobody.
    let disabled: u8 = host.number("/proc/sys/kernel/io_uring_disabled").unwrap_or(0);
    let enable = vec!["sudo sysctl kernel.io_uring_disabled=0".to_owned()];
    match probe.as_deref() {
        Some(facts::RING_WORKS) if is_before(DEFERS_FROM) => warn(format!("it works, but {linux} is old"), Vec::new()),
        Some(facts::RING_WORKS) if disabled == 1 && broker.runner == Runner::Shell => {
            unknown("it works for this user, but kernel.io_uring_disabled=1 may keep it from the broker's")
        }
        Some(facts::RING_WORKS) => ok(format!("it works, on {linux}")),
        _ if is_before(USABLE_FROM) => refused(format!("{linux} is too old"), Vec::new()),
        _ if disabled == 2 || (disabled == 1 && probe.is_some()) => {
            refused(format!("kernel.io_uring_disabled is {disabled}"), enable)
        }
        None => unknown("it was not tried"),
        Some(error) => {
            let why = if error == facts::RING_UNUSED {
                "the broker has no ring".to_owned()
            } else {
                format!("refused: {error}")
            };
            match host.field("/proc/self/status", "Seccomp:").as_deref() {
                Ok("2") => refused(format!("{why}, under a seccomp filter"), allow_calls(&broker.runner)),
                _ => refused(why, Vec::new()),
            }
        }
    }
}

fn allow_calls(runner: &Runner) -> Vec<String> {
    match runner {
        Runner::Unit(unit) => {
            runner::drop_in(unit, "SystemCallFilter", "io_uring_setup io_uring_enter io_uring_register")
        }
        Runner::Container => vec!["docker run --security-opt seccomp=deploy/seccomp.json ...".to_owned()],
        _ => Vec::new(),
    }
}

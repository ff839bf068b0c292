//! Which clock the kernel reads the time from.

use super::{Check, Outcome, ok, unknown, warn};
use crate::{Host, broker::Broker};

pub(super) const CHECK: Check = Check {
    name: "clock-source",
    should: "a clock that is read without a system call: tsc, arch_sys_counter, or that of KVM or Hyper-V",
    why: "The broker reads the time several times for each request. With a slow clock, that costs more than the request.",
    look,
};

const DIRECTORY: &str = "/sys/devices/system/clocksource/clocksource0";

/// Clocks that a process reads by itself, the best first.
const FAST: [&str; 7] =
    ["tsc", "arch_sys_counter", "kvm-clock", "hyperv_clocksource_tsc_page", "riscv_clocksource", "timebase", "tod"];

/// Clocks that need a system call, or only count ticks.
const SLOW: [&str; 6] = ["hpet", "acpi_pm", "hyperv_clocksource_msr", "pit", "jiffies", "refined-jiffies"];

fn look(host: &Host, _: &Broker<'_>) -> Outcome {
    let current = host.read(&format!("{DIRECTORY}/current_clocksource"))?;
    if FAST.contains(&current.as_str()) {
        return ok(current);
    }
    let available = host.read(&format!("{DIRECTORY}/available_clocksource")).unwrap_or_default();
    let better = FAST.into_iter().find(|fast| available.split_whitespace().any(|name| name == *fast));
    let is_slow = SLOW.contains(&current.as_str());
    match better {
        // Whether Xen's needs a system call depends on its host.
        Some(better) if is_slow || current == "xen" => warn(
            format!("{current}, although there is {better}"),
            vec![format!("echo {better} | sudo tee {DIRECTORY}/current_clocksource")],
        ),
        None if is_slow => warn(
            format!("{current}, and the kernel offers no better one. Its log says why"),
            vec!["sudo dmesg | grep -i -e clocksource -e tsc".to_owned()],
        ),
        _ => unknown(format!("{current}, whose speed the doctor does not know")),
    }
}

//! How the frequency of the broker's CPUs is chosen: by the governor, and by the processor's energy preference.

use std::collections::BTreeMap;

use super::{Check, Outcome, not_applicable, ok, unknown, warn};
use crate::{
    Host, Unreadable,
    broker::Broker,
    cpus::{self, CPU_DIR, Cpus},
};

pub(super) const CHECK: Check = Check {
    name: "governor",
    should: "the governor performance, or the energy preference performance where the processor chooses by itself",
    why: "A core that has little to do is clocked down, and the next requests run at that speed.",
    look,
};

const GOVERNOR: &str = "cpufreq/scaling_governor";
const PREFERENCE: &str = "cpufreq/energy_performance_preference";

/// Drivers in their active mode. Their `powersave` follows the load, and their `performance` sets the preference too.
const ACTIVE_DRIVERS: [&str; 3] = ["intel_pstate", "amd-pstate-epp", "amd_pstate_epp"];

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Policy {
    driver: String,
    governor: String,
    preference: Option<String>,
}

impl Policy {
    fn of(host: &Host, cpu: usize) -> Result<Self, Unreadable> {
        let read = |file| host.read(&format!("{CPU_DIR}/cpu{cpu}/{file}"));
        Ok(Self {
            governor: read(GOVERNOR)?,
            driver: read("cpufreq/scaling_driver")?,
            preference: read(PREFERENCE).ok(),
        })
    }

    fn is_active(&self) -> bool {
        ACTIVE_DRIVERS.contains(&self.driver.as_str())
    }

    fn prefers_performance(&self) -> Option<bool> {
        self.preference.as_deref().map(|preference| matches!(preference, "performance" | "0"))
    }

    fn needs_governor(&self) -> bool {
        self.governor != "performance" && !(self.is_active() && self.prefers_performance() == Some(true))
    }

    fn needs_preference(&self) -> bool {
        !self.is_active() && self.prefers_performance() == Some(false)
    }

    fn describe(&self) -> String {
        let meaning = match self.governor.as_str() {
            "powersave" if self.is_active() => ", which follows the load",
            "powersave" => ", which stays at the lowest frequency",
            _ => "",
        };
        let preference = self.preference.as_ref().map(|name| format!(", preference {name}")).unwrap_or_default();
        format!("{} of {}{meaning}{preference}", self.governor, self.driver)
    }
}

fn look(host: &Host, broker: &Broker<'_>) -> Outcome {
    let mut policies = BTreeMap::<Policy, Cpus>::new();
    for cpu in broker.cpus() {
        match Policy::of(host, cpu) {
            Ok(policy) => policies.entry(policy).or_default().insert(cpu),
            Err(_) if policies.is_empty() && host.is_virtual() => {
                return not_applicable("a virtual machine without cpufreq: its host sets the frequency");
            }
            Err(reason) => return unknown(format!("{reason}: the firmware or a hypervisor may set the frequency")),
        };
    }
    let has: Vec<_> =
        policies.iter().map(|(policy, cpus)| format!("{}: {}", cpus::named(cpus), policy.describe())).collect();
    let command = |file, needs: fn(&Policy) -> bool| {
        let cpus: Cpus =
            policies.iter().filter(|(policy, _)| needs(policy)).flat_map(|(_, cpus)| cpus).copied().collect();
        (!cpus.is_empty()).then(|| cpus::write_command("performance", &cpus, file))
    };
    let commands = [command(GOVERNOR, Policy::needs_governor), command(PREFERENCE, Policy::needs_preference)];
    let commands: Vec<_> = commands.into_iter().flatten().collect();
    if commands.is_empty() { ok(has.join("; ")) } else { warn(has.join("; "), commands) }
}

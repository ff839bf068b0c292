//! Which interrupts of devices go to data cores, and whether irqbalance would send them there.

use std::{cmp::Reverse, collections::BTreeSet};

use super::{Check, NOT_PINNED, Outcome, not_applicable, ok, some_of, unknown, warn};
use crate::{
    Host,
    broker::Broker,
    cpus::{self, CPU_DIR, Cpus},
    layout,
};

pub(super) const CHECK: Check = Check {
    name: "interrupts",
    should: "the interrupts of devices on other cores than the data shards",
    why: "An interrupt and the network work that follows it stop the shard in the middle of a request.",
    look,
};

/// An interrupt that has fired less often since the boot is not worth moving.
const BUSY_FROM: u64 = 1000;

/// With fewer CPUs, a data shard on each is worth more than a CPU for interrupts.
const SPARE_CPU_FROM: usize = 4;

/// Where Debian and Red Hat keep the settings of irqbalance.
const IRQBALANCE_FILES: [&str; 2] = ["/etc/default/irqbalance", "/etc/sysconfig/irqbalance"];

/// A numbered line of `/proc/interrupts`.
struct Interrupt<'a> {
    number: usize,
    count: u64,
    /// The names of its handlers.
    name: &'a str,
    /// Each CPU has its own, as of a timer.
    is_per_cpu: bool,
}

fn look(host: &Host, broker: &Broker<'_>) -> Outcome {
    let data = broker.data();
    if data.is_empty() {
        return not_applicable(NOT_PINNED);
    }
    let online = host.cpus(&format!("{CPU_DIR}/online"))?;
    let targets = targets(host, broker, &online);
    if targets.is_empty() && online.len() < SPARE_CPU_FROM {
        return not_applicable("every CPU has a data shard, so there is no other place for them");
    }
    let table = host.read("/proc/interrupts")?;
    let mut interrupts = parse(&table);
    if interrupts.is_empty() {
        return unknown("/proc/interrupts lists no device");
    }
    interrupts.retain(|interrupt| interrupt.count >= BUSY_FROM && !interrupt.is_per_cpu);
    interrupts.sort_by_key(|interrupt| Reverse(interrupt.count));
    let (mut movable, mut managed) = (Vec::new(), 0);
    for interrupt in &interrupts {
        let path = format!("/proc/irq/{}/smp_affinity_list", interrupt.number);
        let allowed = host.cpus(&path)?;
        // After a change, the effective CPU may stay as it was until the next interrupt.
        let effective = host.cpus(&format!("/proc/irq/{}/effective_affinity_list", interrupt.number));
        if allowed.is_disjoint(&data) || effective.is_ok_and(|cpus| cpus.is_disjoint(&data)) {
            continue;
        }
        if host.is_read_only(&path) || is_queue_of_disk(interrupt.name) {
            managed += 1;
        } else {
            movable.push(interrupt);
        }
    }

    let names: Vec<_> = movable.iter().map(|interrupt| interrupt.name.to_owned()).collect();
    let mut has = match movable.len() {
        0 => "none to move off the data cores".to_owned(),
        _ => format!("on data cores: {}", some_of(&names)),
    };
    if managed > 0 {
        has += &format!("; {managed} that the kernel manages cannot be moved");
    }
    let mut commands = Vec::new();
    if host.runs("irqbalance") && !data.is_subset(&banned(host)) {
        has += "; irqbalance may put any there";
        commands = ban_commands(host, &(&online - &targets));
    }
    if !movable.is_empty() {
        let numbers: BTreeSet<_> = movable.iter().map(|interrupt| interrupt.number).collect();
        let files = format!("/proc/irq/{}/smp_affinity_list", cpus::braces(&numbers));
        commands.push(format!("echo {} | sudo tee {files}", cpus::list(&targets)));
    }
    match commands.is_empty() {
        true => ok(has),
        false if targets.is_empty() => warn(has + "; no CPU is left for them", layout::commands(broker)),
        false => warn(has, commands),
    }
}

/// Where interrupts disturb least: on idle cores of the shards' node, or else as far from the data shards as possible.
fn targets(host: &Host, broker: &Broker<'_>, online: &Cpus) -> Cpus {
    let (data, pinned) = (broker.data(), broker.pinned());
    let near: Cpus = layout::nodes(host).into_values().filter(|cpus| !cpus.is_disjoint(&data)).flatten().collect();
    let idle_cores = online - &layout::with_siblings(host, &pinned);
    let without_data = online - &layout::with_siblings(host, &data);
    let choices = [&idle_cores & &near, idle_cores, &without_data - &pinned, without_data, online - &data];
    choices.into_iter().find(|cpus| !cpus.is_empty()).unwrap_or_default()
}

/// A line has a number, a count for each CPU of the heading, the controller, and the names after two spaces or more.
fn parse(table: &str) -> Vec<Interrupt<'_>> {
    let mut lines = table.lines();
    let columns = lines.next().map_or(0, |heading| heading.split_whitespace().count());
    let interrupts = lines.filter_map(|line| {
        let (number, rest) = line.split_once(':')?;
        let counts = rest.split_whitespace().take(columns).map_while(|count| count.parse().ok());
        let name = rest.rsplit("  ").next()?.trim();
        Some(Interrupt {
            number: number.trim().parse::<u32>().ok()? as usize,
            count: counts.fold(0, u64::saturating_add),
            name,
            is_per_cpu: rest.contains("percpu") || name.ends_with("timer") || name.ends_with("-pmu"),
        })
    });
    interrupts.collect()
}

/// Whether this is the name of a disk's queue, such as `nvme0q1`. The kernel manages their interrupts, but only newer
/// ones show that by the mode of the file.
fn is_queue_of_disk(name: &str) -> bool {
    (name.starts_with("nvme") && !name.ends_with("q0")) || (name.starts_with("virtio") && name.contains("-req"))
}

/// The CPUs that irqbalance keeps interrupts away from. Unless it is told, these are the isolated ones.
fn banned(host: &Host) -> Cpus {
    let setting = |name| {
        let value = IRQBALANCE_FILES.iter().find_map(|file| host.field(file, name).ok())?;
        Some(value.trim_matches(['"', '\'']).to_owned()).filter(|value| !value.is_empty())
    };
    if let Some(mask) = setting("IRQBALANCE_BANNED_CPUS=") {
        let digits = mask.chars().rev().filter_map(|digit| digit.to_digit(16)).enumerate();
        return digits
            .flat_map(|(at, digit)| (0..4).filter(move |bit| digit & (1 << bit) != 0).map(move |bit| 4 * at + bit))
            .collect();
    }
    if let Some(list) = setting("IRQBALANCE_BANNED_CPULIST=") {
        return cpus::parse(&list);
    }
    ["isolated", "nohz_full"]
        .iter()
        .flat_map(|file| host.cpus(&format!("{CPU_DIR}/{file}")).unwrap_or_default())
        .collect()
}

fn ban_commands(host: &Host, cpus: &Cpus) -> Vec<String> {
    let file = IRQBALANCE_FILES.into_iter().find(|file| host.has(file)).unwrap_or(IRQBALANCE_FILES[0]);
    // The older setting would win.
    let has_mask = host.field(file, "IRQBALANCE_BANNED_CPUS=").is_ok();
    let remove_mask = has_mask.then(|| format!("sudo sed -i '/^IRQBALANCE_BANNED_CPUS=/d' {file}"));
    let ban = format!("echo IRQBALANCE_BANNED_CPULIST={} | sudo tee -a {file}", cpus::list(cpus));
    remove_mask.into_iter().chain([ban, "sudo systemctl restart irqbalance".to_owned()]).collect()
}

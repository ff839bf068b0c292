//! Sets of CPUs, as the kernel and as a shell write them.

use std::collections::BTreeSet;

use queen_fabric::placement::CpuList;

/// The directory of the CPUs in sysfs.
pub(crate) const CPU_DIR: &str = "/sys/devices/system/cpu";

/// Numbers of CPUs. Unlike a [`CpuList`] it may be empty.
pub(crate) type Cpus = BTreeSet<usize>;

/// Reads `0-3,6`. Any other text has no CPUs: the kernel writes an empty list as nothing, or as `(null)`.
pub(crate) fn parse(text: &str) -> Cpus {
    CpuList::parse(text).map(|list| list.iter().collect()).unwrap_or_default()
}

/// Writes `0-3,6`.
pub(crate) fn list(cpus: &Cpus) -> String {
    CpuList::from_cpus(cpus.iter().copied()).map(|list| list.to_string()).unwrap_or_default()
}

/// Writes `CPU 6` or `CPUs 0-3,6`.
pub(crate) fn named(cpus: &Cpus) -> String {
    format!("CPU{} {}", if cpus.len() == 1 { "" } else { "s" }, list(cpus))
}

/// Writes numbers so that bash and zsh expand them: `6`, `{0..3}` or `{{0..3},6}`.
pub(crate) fn braces(numbers: &BTreeSet<usize>) -> String {
    let range = |part: &str| match part.split_once('-') {
        Some((first, last)) => format!("{{{first}..{last}}}"),
        None => part.to_owned(),
    };
    match &list(numbers).split(',').map(range).collect::<Vec<_>>()[..] {
        [one] => one.clone(),
        several => format!("{{{}}}", several.join(",")),
    }
}

/// The command that writes `value` to a file of each of these CPUs.
pub(crate) fn write_command(value: &str, cpus: &Cpus, file: &str) -> String {
    format!("echo {value} | sudo tee {CPU_DIR}/cpu{}/{file}", braces(cpus))
}

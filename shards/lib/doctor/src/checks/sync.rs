//! Which file system has the data directory, and how long a sync takes on it.

use super::{Check, Outcome, fail, not_applicable, ok, unknown, warn};
use crate::{Host, broker::Broker, facts, runner::Runner};

pub(super) const CHECK: Check = Check {
    name: "sync",
    should: "QUEEN_DATA_DIR on a local disk that syncs within 10 ms, such as an SSD with power-loss protection",
    why: "With SQLite, a durable push is answered when its commit is synced.",
    look,
};

const P99_MAX_US: u64 = 10_000;

const IN_MEMORY: [&str; 2] = ["tmpfs", "ramfs"];
const ON_THE_NETWORK: [&str; 6] = ["nfs", "smb", "ceph", "9p", "afs", "lustre"];

fn look(host: &Host, broker: &Broker<'_>) -> Outcome {
    if host.fact(facts::POSTGRES).is_some() {
        return not_applicable("messages are in PostgreSQL: run pg_test_fsync on its host");
    }
    let elsewhere = match broker.runner {
        Runner::Container => vec!["docker run -v queen:/app/data ...".to_owned()],
        _ => vec!["findmnt -t ext4,xfs,btrfs,zfs -o TARGET,SOURCE,AVAIL  # disks for QUEEN_DATA_DIR".to_owned()],
    };
    if let Some(fault) = host.fact(facts::SYNC_FAULT) {
        return fail(fault, elsewhere);
    }
    let not_timed =
        || format!("not timed{}", host.fact(facts::SYNC_ERROR).map(|error| format!(": {error}")).unwrap_or_default());
    let Some(file_system) = host.fact(facts::FILE_SYSTEM) else { return unknown(not_timed()) };
    let numbers = host.fact(facts::SYNC_TIMES).unwrap_or_default();
    let numbers: Vec<u64> = numbers.split(' ').map_while(|number| number.parse().ok()).collect();
    let (times, p99_us) = match numbers[..] {
        [count, p50, p99, max] => {
            let [p50_ms, p99_ms, max_ms] = [p50, p99, max].map(|us| us as f64 / 1000.0);
            (format!("p50 {p50_ms:.2} ms, p99 {p99_ms:.2} ms, longest {max_ms:.2} ms of {count}"), Some(p99))
        }
        _ => (not_timed(), None),
    };
    let place =
        if host.fact(facts::SYNC_ABOVE).is_some() { " (above the directory, which is not there yet)" } else { "" };
    let on = format!("{file_system}{place}");
    match (file_system.as_str(), p99_us) {
        (name, _) if IN_MEMORY.contains(&name) => {
            fail(format!("{on} is memory: a reboot loses all messages"), elsewhere)
        }
        (name, _) if ON_THE_NETWORK.contains(&name) => {
            warn(format!("{on} is a network file system, which SQLite's locks cannot rely on; {times}"), elsewhere)
        }
        ("overlay", _) => warn(format!("{on} is a container's layer, which is removed with it; {times}"), elsewhere),
        (_, Some(p99_us)) if p99_us > P99_MAX_US => warn(format!("{on}: {times}"), elsewhere),
        ("btrfs", Some(_)) => unknown(format!("{on} skips most of the sync of a file without a name; {times}")),
        (_, Some(_)) => ok(format!("{on}: {times}")),
        (_, None) => unknown(format!("{on}: {times}")),
    }
}

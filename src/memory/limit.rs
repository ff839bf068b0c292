//! How much memory the process may use: the tightest of `RLIMIT_DATA` and the limits of its control groups.

use std::{fmt, fs, path::Path};

use rustix::process::{Resource, getrlimit};

use crate::settings::Settings;

/// A broker and its child are in the same control group. The child counts on one of this many parts of its limit, and
/// the broker on the others.
pub(super) const GROUP_PARTS: u64 = 3;

/// Version 1 of control groups writes "no limit" as a number near 2^63.
const UNLIMITED_FROM_BYTES: u64 = 1 << 60;

/// A limit on the memory of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// Its size.
    pub bytes: u64,
    /// What sets it.
    pub source: &'static str,
}

impl Limit {
    /// The tightest limit of this process, if it has one. A control group that cannot be read counts as no limit.
    #[must_use]
    pub fn of_this_process(settings: &Settings) -> Option<Self> {
        let data = getrlimit(Resource::Data).current.map(|bytes| Self { bytes, source: "RLIMIT_DATA" });
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let group = of_groups(&groups, Path::new("/sys/fs/cgroup")).map(|bytes| {
            let (child_bytes, source) = (bytes / GROUP_PARTS, "its part of the cgroup");
            match (settings.facade.is_child, settings.kafka.embedded) {
                (true, _) => Self { bytes: child_bytes, source },
                (false, true) => Self { bytes: bytes - child_bytes, source },
                (false, false) => Self { bytes, source: "the cgroup" },
            }
        });
        data.into_iter().chain(group).min_by_key(|limit| limit.bytes)
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} allows {} MiB", self.source, self.bytes >> 20)
    }
}

/// The tightest limit of the process's groups and of those above them. `groups` is what `/proc/self/cgroup` holds;
/// `root` is where control groups are mounted. In a container that is often the process's own group, whatever its path.
pub fn of_groups(groups: &str, root: &Path) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let (controllers, path) = (fields.next()?, fields.next()?.trim_start_matches('/'));
        let (mount, files): (_, &[&str]) = match controllers {
            // Above `memory.high` the kernel all but stops a process that cannot swap.
            "" => (root.to_owned(), &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (root.join("memory"), &["memory.limit_in_bytes"])
            }
            _ => return None,
        };
        let own = mount.join(path);
        let groups = own.ancestors().take_while(|group| group.starts_with(&mount));
        groups.flat_map(|group| files.iter().filter_map(|file| read_bytes(&group.join(file)))).min()
    });
    limits.min()
}

fn read_bytes(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok().filter(|bytes| *bytes < UNLIMITED_FROM_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in files {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        of_groups(groups, root.path())
    }

    #[test]
    fn the_tightest_group_on_the_way_to_the_root_counts() {
        let files = [("a/b/memory.max", "max\n"), ("a/memory.max", "700\n"), ("c/memory.max", "5\n")];
        assert_eq!(limit("0::/a/b\n", &files), Some(700));
        assert_eq!(limit("0::/a\n", &[("a/memory.max", "700\n"), ("a/memory.high", "600\n")]), Some(600));
        assert_eq!(limit("0::/a\n", &[("a/memory.max", "max\n")]), None);
    }

    #[test]
    fn version_1_is_read_below_its_controller() {
        let files = [
            ("memory/a/b/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/a/memory.limit_in_bytes", "900\n"),
        ];
        assert_eq!(limit("5:cpu:/\n4:memory:/a/b\n0::/\n", &files), Some(900));
        assert_eq!(limit("4:memory:/a/b\n", &files[..1]), None);
    }

    #[test]
    fn a_container_finds_its_limit_at_the_mount_point() {
        assert_eq!(limit("4:memory:/docker/abc\n", &[("memory/memory.limit_in_bytes", "800\n")]), Some(800));
        assert_eq!(limit("0::/\n", &[("memory.max", "800\n")]), Some(800));
    }
}

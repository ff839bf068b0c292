//! The names of what the checks need and no file says. A recording has them beside the files.

/// What starts the broker: `shell`, `container`, `process`, or `unit ` and its name.
pub const RUNNER: &str = "queen/runner";

/// The prefix for the name of a setting of the broker.
pub const SETTING: &str = "queen/setting/";

/// The CPU quota of the control groups in whole CPUs, or [`NONE`].
pub const CPU_QUOTA: &str = "queen/cpu_quota";

/// The memory limit of the control groups, or [`NONE`].
pub const MEMORY_MAX_BYTES: &str = "queen/memory_max_bytes";

/// The limit at which no budget of the broker has to shrink.
pub const MEMORY_NEEDED_BYTES: &str = "queen/memory_needed_bytes";

/// There if the broker is in another network namespace than the doctor.
pub const OTHER_NETWORK: &str = "queen/other_network";

/// [`RING_WORKS`], [`RING_UNUSED`], or the error with which a ring was refused.
pub const RING: &str = "queen/ring";

/// A ring could be made, or the running broker has one.
pub const RING_WORKS: &str = "works";

/// The running broker has no ring.
pub const RING_UNUSED: &str = "unused";

/// There if durable queues are in PostgreSQL.
pub const POSTGRES: &str = "queen/postgres";

/// There is no limit.
pub const NONE: &str = "none";

/// The CPUs that executors of other brokers and facades are pinned to, if there are any.
pub(crate) const TAKEN_CPUS: &str = "queen/taken_cpus";

/// The type of the file system of the data directory.
pub(crate) const FILE_SYSTEM: &str = "queen/sync/file_system";

/// There if the data directory does not exist yet, and one above it was measured.
pub(crate) const SYNC_ABOVE: &str = "queen/sync/above";

/// The number of syncs, and their p50, p99 and maximum in microseconds.
pub(crate) const SYNC_TIMES: &str = "queen/sync/count_p50_p99_max_us";

/// Why syncs could not be timed.
pub(crate) const SYNC_ERROR: &str = "queen/sync/error";

/// Why no broker could use the data directory.
pub(crate) const SYNC_FAULT: &str = "queen/sync/fault";

//! Fits the memory budgets to what the process may use.
//!
//! Budgets that the operator has set stay. The others shrink together, until all of them fit with the copies that
//! their bytes cause. The largest request and the largest answer shrink with their budgets. Called by `boot`.

mod limit;

use std::{env, fmt};

use queen_fabric::placement::{Available, CpuList};

use self::limit::GROUP_PARTS;
pub use self::limit::{Limit, of_groups};
use crate::settings::{Cores, Program, Settings, Tier};

const MIB: u64 = 1 << 20;

/// What the process needs outside the budgets: stacks, lanes, the database's connections, the allocator's spare pages.
const PROCESS_BYTES: u64 = 80 * MIB;
const CORE_BYTES: u64 = 4 * MIB;

/// The mesh and the store may have cores of their own.
const ROLES: usize = 2;

/// By default the data shards take at most one of so many parts of the limit, unless that makes fewer than the minimum.
const SHARDS_PARTS: u64 = 8;
const SHARDS_MIN: u64 = 2;

/// The defaults shrink in this many steps, which is one MiB for most of them, down to the smallest scale.
const FULL_SCALE: u64 = 256;
const SMALLEST_SCALE: u64 = 4;

/// Budgets that the operator has set shrink the others by this factor at most. Beyond that they would be of no use.
const SQUEEZE_MAX: u64 = 4;

/// The budget for requests holds this many of the largest, and that for answers this many.
const LARGEST_REQUESTS: u64 = 3;
const LARGEST_ANSWERS: u64 = 16;

/// The budgets in effect, for the boot log.
#[derive(Debug)]
pub struct Budgets {
    limit: Option<Limit>,
    sizes: Vec<(&'static str, u64)>,
    is_shrunk: bool,
    /// The memory that the process needs if all of them are full.
    needed_bytes: u64,
}

/// Shrinks the defaults in `settings`, which were read from the environment, to fit this process.
pub fn fit_to_process(settings: &mut Settings) -> Budgets {
    let limit = Limit::of_this_process(settings);
    if let Some(limit) = limit {
        queen_kafka::validate::fit_memory_limit(limit.bytes);
    }
    let cores = cores(settings, parallelism_within(limit));
    let program = settings.program;
    let is_set = |name: &str| program.reads(name) && env::var(name).is_ok_and(|value| !value.trim().is_empty());
    fit(settings, is_set, limit, cores)
}

/// The memory that the budgets leave for the rows of durable queues, partitions and groups: half of what is left of the
/// limit, and twice the log's cache at most. So rows only displace messages from that cache where memory is short.
pub fn spare_bytes(settings: &Settings) -> u64 {
    let limit = Limit::of_this_process(settings);
    let needed_bytes = outside_bytes(cores(settings, parallelism_within(limit))) + cost_bytes(settings);
    let left_bytes = limit.map_or(u64::MAX, |limit| limit.bytes.saturating_sub(needed_bytes));
    (left_bytes / 2).min(2 * settings.storage.cache_bytes)
}

/// The limit of a control group under which no budget of a broker on `parallelism` CPUs shrinks.
pub fn needed_in_group_bytes(settings: &Settings, parallelism: usize) -> u64 {
    let bytes = outside_bytes(cores(settings, parallelism)) + cost_bytes(settings);
    if settings.kafka.embedded { bytes.div_ceil(GROUP_PARTS - 1) * GROUP_PARTS } else { bytes }
}

/// The most data shards that a process with this limit has by default.
pub fn shards_fitting(limit_bytes: u64) -> usize {
    (limit_bytes / SHARDS_PARTS / CORE_BYTES).max(SHARDS_MIN) as usize
}

/// Says why not, if the shards of `QUEEN_DATA_SHARDS` would take more than half of the memory limit by themselves.
pub fn check_shards(settings: &Settings) -> Result<(), String> {
    let (Some(shards), Some(limit)) = (settings.cores.shards, Limit::of_this_process(settings)) else { return Ok(()) };
    let most = (limit.bytes / 2 / CORE_BYTES).max(SHARDS_MIN);
    if shards <= most {
        return Ok(());
    }
    Err(format!(
        "QUEEN_DATA_SHARDS: {shards} shards do not fit a memory limit of {} MiB; at most {most} do",
        limit.bytes >> 20
    ))
}

/// How many executors there are by default, at most.
fn parallelism_within(limit: Option<Limit>) -> usize {
    let parallelism = Available::of_this_thread().map_or(1, |available| available.parallelism());
    limit.map_or(parallelism, |limit| parallelism.min(shards_fitting(limit.bytes) + ROLES))
}

fn cores(settings: &Settings, parallelism: usize) -> usize {
    let Cores { shards, data, .. } = &settings.cores;
    shards.map(|shards| shards as usize).or(data.as_ref().map(CpuList::len)).map_or(parallelism, |data| data + ROLES)
}

fn outside_bytes(cores: usize) -> u64 {
    PROCESS_BYTES + CORE_BYTES * cores as u64
}

/// Shrinks the defaults in `settings` to fit `limit`. `is_set` says whether the operator has set a variable.
fn fit(settings: &mut Settings, is_set: impl Fn(&str) -> bool, limit: Option<Limit>, cores: usize) -> Budgets {
    let outside_bytes = outside_bytes(cores);
    let largest_scale = |settings: &Settings, is_set: &dyn Fn(&str) -> bool| {
        let fits = |scale: &u64| {
            limit.is_none_or(|limit| outside_bytes + cost_bytes(&scaled(settings, is_set, *scale)) <= limit.bytes)
        };
        (SMALLEST_SCALE..=FULL_SCALE).rev().find(fits).unwrap_or(SMALLEST_SCALE)
    };
    let defaults = Settings { program: settings.program, ..Settings::default() };
    let scale = largest_scale(settings, &is_set).max(largest_scale(&defaults, &|_| false) / SQUEEZE_MAX);
    *settings = scaled(settings, &is_set, scale);
    Budgets {
        limit,
        sizes: budgets(settings).into_iter().map(|(name, bytes, _)| (name, bytes)).collect(),
        is_shrunk: scale < FULL_SCALE,
        needed_bytes: outside_bytes + cost_bytes(settings),
    }
}

/// Each budget: its name, its size, and the memory that it takes when it is full, in percent of its size.
fn budgets(settings: &Settings) -> Vec<(&'static str, u64, u64)> {
    if settings.program == Program::Facade {
        return vec![
            // Records are decompressed, and then written as JSON, with their bytes in base64.
            ("QUEEN_KAFKA_MAX_BUFFERED_BYTES", settings.kafka.max_buffered_bytes, 500),
            // A response is made from an answer of Queen, which is larger.
            ("QUEEN_HTTP_MAX_UNSENT_BYTES", settings.http.max_unsent_bytes, 250),
            // A commit copies what is staged into its call.
            ("QUEEN_KAFKA_TXN_MAX_STAGED_BYTES", settings.facade.staged_bytes, 300),
        ];
    }
    let mut budgets = vec![
        // With the allocator's rounding, and with the index of transaction ids.
        ("QUEEN_EPHEMERAL_MAX_BYTES", settings.ephemeral.max_bytes, 125),
        ("QUEEN_LOG_CACHE_BYTES", settings.storage.cache_bytes, 125),
        // A push is copied into its segment, and that into the database's driver.
        ("QUEEN_HTTP_MAX_BUFFERED_BYTES", settings.http.max_buffered_bytes, 250),
        // An answer is charged once it is rendered.
        ("QUEEN_HTTP_MAX_UNSENT_BYTES", settings.http.max_unsent_bytes, 150),
        // This is a part of the budget for requests. But one request may exceed it, and batches are decompressed.
        ("QUEEN_KAFKA_MAX_BUFFERED_BYTES", settings.kafka.max_buffered_bytes, 200),
    ];
    if settings.tier.url.is_some() {
        // Bodies are copied out of the database's driver, and out of the ranges that were read.
        budgets.push(("QUEEN_TIER_MEMORY_BYTES", settings.tier.memory_bytes, 150));
    }
    budgets
}

fn cost_bytes(settings: &Settings) -> u64 {
    budgets(settings).iter().map(|(_, bytes, percent)| bytes * percent / 100).sum()
}

/// The settings with every default at `scale`, as far as those that are set allow it.
fn scaled(settings: &Settings, is_set: &dyn Fn(&str) -> bool, scale: u64) -> Settings {
    let mut settings = settings.clone();
    let Settings { http, ephemeral, storage, kafka, facade, tier, program, .. } = &mut settings;
    let set = |name, bytes: u64| if is_set(name) { bytes } else { 0 };
    let shrink = |name, bytes: &mut u64, floor_bytes: u64| {
        if !is_set(name) {
            *bytes = (*bytes * scale / FULL_SCALE).max(floor_bytes);
        }
    };
    // What Kafka's clients are given leaves room for the others.
    let beside_kafka = match set("QUEEN_KAFKA_MAX_BUFFERED_BYTES", kafka.max_buffered_bytes) {
        bytes @ 1.. if kafka.enabled => bytes + http.max_buffered_bytes * scale / FULL_SCALE / 2,
        _ => 0,
    };
    let (body, answer) =
        (set("QUEEN_MAX_BODY_BYTES", http.max_body_bytes), set("QUEEN_HTTP_MAX_ANSWER_BYTES", http.max_answer_bytes));
    let queue = set("QUEEN_EPHEMERAL_QUEUE_MAX_BYTES", ephemeral.queue_max_bytes);
    shrink("QUEEN_EPHEMERAL_MAX_BYTES", &mut ephemeral.max_bytes, queue);
    shrink("QUEEN_LOG_CACHE_BYTES", &mut storage.cache_bytes, 0);
    shrink("QUEEN_HTTP_MAX_BUFFERED_BYTES", &mut http.max_buffered_bytes, body.max(beside_kafka));
    shrink("QUEEN_HTTP_MAX_UNSENT_BYTES", &mut http.max_unsent_bytes, answer);
    shrink("QUEEN_KAFKA_MAX_BUFFERED_BYTES", &mut kafka.max_buffered_bytes, 0);
    if tier.url.is_some() {
        shrink("QUEEN_TIER_MEMORY_BYTES", &mut tier.memory_bytes, Tier::MEMORY_BYTES_MIN);
    }
    if *program == Program::Facade {
        shrink("QUEEN_KAFKA_TXN_MAX_STAGED_BYTES", &mut facade.staged_bytes, facade.transaction_bytes);
    }
    if scale < FULL_SCALE {
        let cap = |name, bytes: &mut u64, max_bytes: u64| {
            if !is_set(name) {
                *bytes = max_bytes.min(*bytes);
            }
        };
        let part = |bytes: u64, parts: u64| (bytes / parts / MIB * MIB).max(MIB);
        let request_bytes = part(http.max_buffered_bytes, LARGEST_REQUESTS);
        cap("QUEEN_MAX_BODY_BYTES", &mut http.max_body_bytes, request_bytes);
        // Clients fill a request up to one MiB with records alone.
        cap("QUEEN_KAFKA_MAX_REQUEST_BYTES", &mut kafka.max_request_bytes, request_bytes.max(2 * MIB));
        cap("QUEEN_HTTP_MAX_ANSWER_BYTES", &mut http.max_answer_bytes, part(http.max_unsent_bytes, LARGEST_ANSWERS));
        cap("QUEEN_EPHEMERAL_QUEUE_MAX_BYTES", &mut ephemeral.queue_max_bytes, ephemeral.max_bytes);
    }
    settings
}

impl Budgets {
    /// What to tell the operator if the budgets do not fit the limit.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let limit = self.limit.filter(|limit| self.needed_bytes > limit.bytes)?;
        let needed_mib = self.needed_bytes.div_ceil(MIB);
        Some(format!(
            "memory: the budgets do not fit: when they are full the broker needs some {needed_mib} MiB, but {limit}; raise that limit, or lower those that are set among {}",
            self.sizes.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ")
        ))
    }
}

impl fmt::Display for Budgets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let total_bytes: u64 = self.sizes.iter().map(|(_, bytes)| bytes).sum();
        write!(f, "memory: budgets of {} MiB", total_bytes.div_ceil(MIB))?;
        match self.limit {
            Some(limit) if self.is_shrunk => write!(f, ", with defaults shrunk because {limit}:")?,
            Some(limit) => write!(f, ", and {limit}:")?,
            None => write!(f, ", and the process has no limit:")?,
        }
        self.sizes.iter().try_for_each(|(name, bytes)| write!(f, " {name}={bytes}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::effective;

    fn fitted(limit_bytes: Option<u64>, vars: &[(&str, &str)]) -> (Settings, Budgets) {
        let lookup = |name: &str| vars.iter().find(|(var, _)| *var == name).map(|(_, value)| (*value).to_owned());
        let mut settings = Settings::from_env(lookup).unwrap();
        let limit = limit_bytes.map(|bytes| Limit { bytes, source: "RLIMIT_DATA" });
        let budgets = fit(&mut settings, |name| lookup(name).is_some(), limit, 4);
        (settings, budgets)
    }

    #[test]
    fn with_two_gib_or_no_limit_the_defaults_stay() {
        for limit_bytes in [None, Some(2048 * MIB), Some(u64::MAX)] {
            let (settings, budgets) = fitted(limit_bytes, &[]);
            assert_eq!(effective(&settings), effective(&Settings::default()));
            assert!(budgets.to_string().starts_with("memory: budgets of 1152 MiB, and "), "{budgets}");
            assert_eq!(budgets.warning(), None);
        }
    }

    #[test]
    fn the_default_shards_of_a_large_machine_fit_half_a_gib() {
        let (mut settings, bytes) = (Settings::default(), 512 * MIB);
        let executors = shards_fitting(bytes) + ROLES;
        let budgets = fit(&mut settings, |_| false, Some(Limit { bytes, source: "RLIMIT_DATA" }), executors);
        assert_eq!((executors, budgets.warning()), (18, None));
    }

    #[test]
    fn defaults_shrink_together_and_the_largest_request_with_them() {
        let (settings, budgets) = fitted(Some(500_000_000), &[]);
        assert_eq!(budgets.sizes.iter().map(|(_, bytes)| bytes / MIB).collect::<Vec<_>>(), [50, 50, 50, 50, 25]);
        assert_eq!((settings.http.max_body_bytes, settings.kafka.max_request_bytes), (16 * MIB, 16 * MIB));
        assert_eq!(settings.http.max_answer_bytes, 3 * MIB);
        assert!(budgets.to_string().contains("shrunk because RLIMIT_DATA allows 476 MiB"), "{budgets}");
        assert_eq!(budgets.warning(), None);
    }

    #[test]
    fn a_budget_that_is_set_stays_and_the_others_make_room() {
        let (settings, budgets) = fitted(Some(500_000_000), &[("QUEEN_LOG_CACHE_BYTES", "150000000")]);
        assert_eq!((settings.storage.cache_bytes, settings.ephemeral.max_bytes), (150_000_000, 32 * MIB));
        assert_eq!(budgets.warning(), None);
    }

    #[test]
    fn a_budget_that_cannot_fit_stays_with_a_warning() {
        let (settings, budgets) = fitted(Some(500_000_000), &[("QUEEN_EPHEMERAL_MAX_BYTES", "900000000")]);
        assert_eq!((settings.ephemeral.max_bytes, settings.storage.cache_bytes), (900_000_000, 12 * MIB));
        let warning = budgets.warning().unwrap();
        assert!(warning.contains("RLIMIT_DATA allows 476 MiB") && warning.contains("QUEEN_EPHEMERAL_MAX_BYTES"));
    }

    #[test]
    fn the_budget_for_requests_holds_what_is_set_for_kafka() {
        let kafka = [("QUEEN_KAFKA", "true"), ("QUEEN_KAFKA_ADVERTISED_ADDR", "here:9092")];
        let (settings, _) = fitted(None, &[kafka[0], kafka[1], ("QUEEN_KAFKA_MAX_BUFFERED_BYTES", "1073741824")]);
        assert_eq!(settings.http.max_buffered_bytes, (1024 + 128) * MIB);
    }

    #[test]
    fn the_memory_of_tiering_is_a_budget_where_there_is_a_bucket() {
        let (settings, budgets) = fitted(Some(500_000_000), &[("QUEEN_TIER_URL", "file:///cold")]);
        assert_eq!((settings.tier.memory_bytes, settings.storage.cache_bytes), (42 * MIB, 42 * MIB));
        assert!(budgets.to_string().ends_with(" QUEEN_TIER_MEMORY_BYTES=44040192"), "{budgets}");
    }

    #[test]
    fn fitted_settings_are_valid_under_any_limit() {
        let sets: [&[(&str, &str)]; 4] = [
            &[],
            &[("QUEEN_TIER_URL", "file:///cold")],
            &[
                ("QUEEN_MAX_BODY_BYTES", "200000000"),
                ("QUEEN_HTTP_MAX_ANSWER_BYTES", "100000000"),
                ("QUEEN_EPHEMERAL_QUEUE_MAX_BYTES", "100000000"),
            ],
            &[("QUEEN_MAX_BODY_BYTES", "1024"), ("QUEEN_HTTP_MAX_BUFFERED_BYTES", "1024")],
        ];
        for (limit_mib, vars) in [0, 64, 128, 256, 1024, 2000].into_iter().flat_map(|mib| sets.map(|set| (mib, set))) {
            let printed = effective(&fitted(Some(limit_mib * MIB), vars).0);
            let value = |name: &str| printed.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
            let reread = Settings::from_env(|name| value(name).map(str::to_owned));
            assert!(reread.is_ok_and(|settings| settings.kafka.warnings.is_empty()), "{limit_mib} MiB, {vars:?}");
            assert!(vars.iter().all(|(name, set)| value(name) == Some(set)), "{limit_mib} MiB, {vars:?}");
        }
    }
}

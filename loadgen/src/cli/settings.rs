//! The settings of a run from flags and TOML files, which can override each other, and the [`Plan`] that they result
//! in.

use std::{
    fs,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use queen_fabric::placement::CpuList;
use serde::Deserialize;

use super::{
    access,
    error::CliError,
    limits::Limits,
    target,
    words::{AllowedFailures, Keyword, Rate, Share, Time, as_flag},
};
use crate::{
    access::Mechanism,
    plan::{Arrivals, DriverKind, LeaseMode, Pacing, Plan, Scenario, Size, Spread, Style, TopicConfigs},
};

/// Everything that a flag or a key of a TOML file can set. What is not set has a default.
#[derive(Args, Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// The scenario. Only files set it here.
    #[arg(skip)]
    #[serde(deserialize_with = "as_flag")]
    pub scenario: Option<Scenario>,
    /// The broker, or those of a cluster with commas: http://, https://, kafka://, kafka+tls://, ws://, wss://, nats://,
    /// nats+tls://, redis:// or rediss://, with a host and a port, or unix:// with a path [default: http://127.0.0.1:6632]
    #[arg(long, value_name = "URL")]
    pub target: Option<String>,
    /// PEM file with the authorities to trust, instead of the system's [default: QUEEN_CA_FILE]
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// File with the token [default: QUEEN_TOKEN_FILE, or the token in QUEEN_TOKEN]
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// The user to log in as at Kafka, NATS or Redis
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// File with its password. Without --user: NATS's token, or Redis's password [default: the one in LOADGEN_PASSWORD]
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Kafka's mechanism: plain, scram-sha-256, scram-sha-512 or oauthbearer [default: SCRAM for a password, the others
    /// for a token]
    #[arg(long, value_name = "WORD")]
    #[serde(deserialize_with = "as_flag")]
    pub sasl: Option<Mechanism>,
    /// The tenant to act for, if the token names none [default: QUEEN_TENANT]
    #[arg(long, value_name = "ID")]
    pub tenant: Option<String>,
    /// Protocol: queen, durable, kafka, nats, jetstream, redis or rembus [default: by the URL and the scenario]
    #[arg(long, value_name = "WORD")]
    #[serde(deserialize_with = "as_flag")]
    pub driver: Option<DriverKind>,
    /// Open loop: messages or requests due per second, over all connections [default: 1000]
    #[arg(long, value_name = "N")]
    #[serde(deserialize_with = "as_flag")]
    pub rate: Option<Rate>,
    /// Distribution of the due times: poisson or constant [default: poisson]
    #[arg(long, value_name = "WORD")]
    #[serde(deserialize_with = "as_flag")]
    pub arrivals: Option<Arrivals>,
    /// Closed loop: each request waits for the answer to the last one. For peak throughput; blind to stalls
    #[arg(long, conflicts_with_all = ["rate", "arrivals"])]
    pub closed: bool,
    /// Length of the measured part [default: 10s]
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "as_flag")]
    pub duration: Option<Time>,
    /// Length of the warm-up, which does not count [default: 2s]
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "as_flag")]
    pub warmup: Option<Time>,
    /// Connections that push, and the same number that pop [default: 16]
    #[arg(long, value_name = "N")]
    #[serde(deserialize_with = "as_flag")]
    pub connections: Option<NonZeroUsize>,
    /// Pairs of connections, for request-reply, churn and durable-pipe [default: 8]
    #[arg(long, value_name = "N")]
    #[serde(deserialize_with = "as_flag")]
    pub pairs: Option<NonZeroUsize>,
    /// Requests in flight per connection [default: 1]
    #[arg(long, value_name = "N")]
    #[serde(deserialize_with = "as_flag")]
    pub depth: Option<NonZeroUsize>,
    /// Messages per push, and the maximum number of messages per pop [default: 1]
    #[arg(long, value_name = "N")]
    #[serde(deserialize_with = "as_flag")]
    pub batch: Option<NonZeroUsize>,
    /// Queues that the load is spread over [default: 1]
    #[arg(long, value_name = "N")]
    #[serde(deserialize_with = "as_flag")]
    pub queues: Option<NonZeroUsize>,
    /// Partitions of each queue [default: 1; for jobs: 4 for each worker]
    #[arg(long, value_name = "N")]
    #[serde(deserialize_with = "as_flag")]
    pub partitions: Option<NonZeroUsize>,
    /// How queues and partitions are chosen: uniform, turns, own (each producer keeps to one), zipf or zipf:EXPONENT
    /// [default: uniform; for durable scenarios: turns]
    #[arg(long, value_name = "WORD")]
    #[serde(deserialize_with = "as_flag")]
    pub spread: Option<Spread>,
    /// Consumer groups, for fan-out [default: 4]
    #[arg(long, value_name = "N")]
    #[serde(deserialize_with = "as_flag")]
    pub groups: Option<NonZeroUsize>,
    /// Long polls, for parked [default: 1000]
    #[arg(long, value_name = "N")]
    #[serde(deserialize_with = "as_flag")]
    pub parked: Option<NonZeroUsize>,
    /// Partitions per durable push; its messages go to them round-robin [default: 1]
    #[arg(long, value_name = "N")]
    #[serde(deserialize_with = "as_flag")]
    pub across: Option<NonZeroUsize>,
    /// Messages to push before durable-pop, durable-push or jobs begins, evenly to all partitions. jobs then pushes no
    /// more [default: 100000 for durable-pop, otherwise 0]
    #[arg(long, value_name = "N")]
    #[serde(deserialize_with = "as_flag")]
    pub prefill: Option<usize>,
    /// Payload size in bytes: a number, a range such as 64-1024, or @FILE with one size per line [default: 256]
    #[arg(long, value_name = "BYTES")]
    #[serde(deserialize_with = "as_flag")]
    pub size: Option<Size>,
    /// Share of a payload's filler that does not compress [default: 0.5]
    #[arg(long, value_name = "SHARE")]
    #[serde(deserialize_with = "as_flag")]
    pub incompressible: Option<Share>,
    /// Configs of Kafka's topics, such as write.caching=true,retention.ms=10000 [default: none]
    #[arg(long, value_name = "LIST")]
    #[serde(deserialize_with = "as_flag")]
    pub topic_configs: Option<TopicConfigs>,
    /// Replication factor of Kafka's topics and JetStream's streams [default: the number of brokers, at most 3]
    #[arg(long, value_name = "N", alias = "replication-factor")]
    #[serde(deserialize_with = "as_flag")]
    pub replicas: Option<NonZeroUsize>,
    /// How long a worker takes for each message, for jobs and request-reply [default: 10ms for jobs, otherwise 0s]
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "as_flag")]
    pub work: Option<Time>,
    /// The deadline of each call, up to 25s, for request-reply with --style pipelined or at NATS. Only replies in time
    /// count as received [default: none]
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "as_flag")]
    pub deadline: Option<Time>,
    /// The leaseMode of Queen's queues in jobs: partition, or message, with which the workers share one partition
    /// [default: partition]
    #[arg(long, value_name = "MODE")]
    #[serde(deserialize_with = "as_flag")]
    pub lease_mode: Option<LeaseMode>,
    /// Declares ephemeral queues as sharded, which spreads their partitions over the broker's cores
    #[arg(long)]
    pub sharded: bool,
    /// Requests of a round trip: push-pop, verbs (request and exchange), or pipelined (requests and serve, with
    /// --depth calls on one connection) [default: push-pop]
    #[arg(long, value_name = "WORD")]
    #[serde(deserialize_with = "as_flag")]
    pub style: Option<Style>,
    /// Seed of payloads, arrivals and choices, which makes runs repeatable [default: 1]
    #[arg(long, value_name = "N")]
    #[serde(deserialize_with = "as_flag")]
    pub seed: Option<u64>,
    /// Cores to pin one executor to each, such as 1 or 2-3 [default: one executor, not pinned]
    #[arg(long, value_name = "LIST")]
    #[serde(deserialize_with = "as_flag")]
    pub cpus: Option<CpuList>,
    /// Checks that may fail: lost, duplicated, reordered, corrupted or errors
    #[arg(long, value_name = "LIST")]
    #[serde(deserialize_with = "as_flag")]
    pub allow: Option<AllowedFailures>,
    /// Limits of an SLA.
    #[command(flatten)]
    pub limits: Limits,
}

impl Settings {
    /// Reads a TOML file.
    ///
    /// # Errors
    ///
    /// [`CliError::File`] or [`CliError::Content`], which names the line and, for an unknown key, the known ones.
    pub fn read(path: &Path) -> Result<Self, CliError> {
        let text = fs::read_to_string(path).map_err(CliError::file(path))?;
        let settings: Self = toml::from_str(&text).map_err(CliError::content::<toml::de::Error>(path))?;
        if settings.closed && (settings.rate.is_some() || settings.arrivals.is_some()) {
            return Err(CliError::Content {
                path: path.to_owned(),
                why: "`closed` conflicts with `rate` and `arrivals`: a closed loop has no rate".into(),
            });
        }
        Ok(settings)
    }

    /// These settings, with those of `base` for all that are not set.
    pub fn over(self, base: Self) -> Self {
        // If these settings mention the loop (`closed`, `rate` or `arrivals`), they alone decide whether it is open or
        // closed.
        let paced = self.closed || self.rate.is_some();
        let closed = if paced || self.arrivals.is_some() { self.closed } else { base.closed };
        Self {
            scenario: self.scenario.or(base.scenario),
            target: self.target.or(base.target),
            ca_file: self.ca_file.or(base.ca_file),
            token_file: self.token_file.or(base.token_file),
            user: self.user.or(base.user),
            password_file: self.password_file.or(base.password_file),
            sasl: self.sasl.or(base.sasl),
            tenant: self.tenant.or(base.tenant),
            driver: self.driver.or(base.driver),
            rate: if closed { None } else { self.rate.or(base.rate) },
            arrivals: if closed { None } else { self.arrivals.or(base.arrivals) },
            closed,
            duration: self.duration.or(base.duration),
            warmup: self.warmup.or(base.warmup),
            connections: self.connections.or(base.connections),
            pairs: self.pairs.or(base.pairs),
            depth: self.depth.or(base.depth),
            batch: self.batch.or(base.batch),
            queues: self.queues.or(base.queues),
            partitions: self.partitions.or(base.partitions),
            spread: self.spread.or(base.spread),
            groups: self.groups.or(base.groups),
            parked: self.parked.or(base.parked),
            across: self.across.or(base.across),
            prefill: self.prefill.or(base.prefill),
            size: self.size.or(base.size),
            incompressible: self.incompressible.or(base.incompressible),
            topic_configs: self.topic_configs.or(base.topic_configs),
            replicas: self.replicas.or(base.replicas),
            work: self.work.or(base.work),
            deadline: self.deadline.or(base.deadline),
            lease_mode: self.lease_mode.or(base.lease_mode),
            sharded: self.sharded || base.sharded,
            style: self.style.or(base.style),
            seed: self.seed.or(base.seed),
            cpus: self.cpus.or(base.cpus),
            allow: self.allow.or(base.allow),
            limits: self.limits.over(base.limits),
        }
    }

    /// The plan, with defaults for everything that is not set.
    ///
    /// # Errors
    ///
    /// [`CliError`] if there is no scenario, or the target does not resolve.
    pub fn plan(&self) -> Result<Plan, CliError> {
        let scenario = self.scenario.ok_or_else(|| {
            CliError::Conflict(format!(
                "no scenario given: add one, such as `scenario = {:?}`",
                Scenario::Push.keyword()
            ))
        })?;
        let url = self.target.as_deref().unwrap_or(target::DEFAULT_URL);
        let (targets, driver) = target::resolve_all(url, self.driver, self.ca_file.as_deref())?;
        let is_durable = scenario.is_durable();
        let driver = match driver {
            DriverKind::Queen if is_durable => DriverKind::Durable,
            DriverKind::Nats if is_durable => DriverKind::JetStream,
            driver => driver,
        };
        if self.lease_mode.is_some() && (scenario, driver) != (Scenario::Jobs, DriverKind::Durable) {
            return Err(CliError::Conflict(
                "only jobs at an http:// target has lease modes: leave out --lease-mode".into(),
            ));
        }
        if self.work.is_some() && !matches!(scenario, Scenario::Jobs | Scenario::RequestReply) {
            return Err(CliError::Conflict(
                "only jobs and request-reply have workers that take time: leave out --work".into(),
            ));
        }
        let default_work = Duration::from_millis(if scenario == Scenario::Jobs { 10 } else { 0 });
        let default_spread = if is_durable { Spread::Turns } else { Spread::Uniform };
        let pacing = if self.closed {
            Pacing::Closed
        } else {
            let Rate(rate_per_s) = self.rate.unwrap_or(Rate(1000.0));
            Pacing::Open { rate_per_s, arrivals: self.arrivals.unwrap_or(Arrivals::Poisson) }
        };
        let duration = self.duration.map_or(Duration::from_secs(10), |time| *time);
        if duration.is_zero() {
            return Err(CliError::Conflict("--duration is zero, so there is nothing to measure".into()));
        }
        let number = |setting: Option<NonZeroUsize>, default| setting.map_or(default, NonZeroUsize::get);
        let connections = number(self.connections, 16);
        let lease_mode = self.lease_mode.unwrap_or(LeaseMode::Partition);
        let leases_partitions = scenario == Scenario::Jobs && lease_mode == LeaseMode::Partition;
        let default_partitions = if leases_partitions { connections.saturating_mul(4) } else { 1 };
        Ok(Plan {
            scenario,
            driver,
            targets,
            credentials: access::credentials(driver, self)?,
            leaders: None,
            replicas: self.replicas.map(NonZeroUsize::get),
            work: self.work.map_or(default_work, |time| *time),
            deadline: self.deadline.map(|time| *time),
            lease_mode,
            pacing,
            duration,
            warmup: self.warmup.map_or(Duration::from_secs(2), |time| *time),
            connections,
            pairs: number(self.pairs, 8),
            depth: number(self.depth, 1),
            batch: number(self.batch, 1),
            queues: number(self.queues, 1),
            partitions: number(self.partitions, default_partitions),
            spread: self.spread.unwrap_or(default_spread),
            groups: number(self.groups, 4),
            parked: number(self.parked, 1000),
            across: number(self.across, 1),
            prefill: self.prefill.unwrap_or(if scenario == Scenario::DurablePop { 100_000 } else { 0 }),
            size: self.size.clone().unwrap_or(Size::Fixed(256)),
            incompressible: self.incompressible.map_or(0.5, |Share(share)| share),
            topic_configs: self.topic_configs.clone().unwrap_or_default(),
            is_sharded: self.sharded,
            style: self.style.unwrap_or(Style::PushPop),
            seed: self.seed.unwrap_or(1),
            cpus: self.cpus.iter().flat_map(CpuList::iter).collect(),
        })
    }

    /// The checks that may fail.
    pub fn allowed_failures(&self) -> AllowedFailures {
        self.allow.clone().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(text: &str) -> Settings {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn a_file_sets_what_flags_set() {
        let plan = settings(
            "scenario = 'push-pop'\ntarget = 'nats://127.0.0.1'\nrate = 500\narrivals = 'constant'\nduration = '3s'\n\
             warmup = '500ms'\nsize = '64-1024'\nspread = 'zipf:1.1'\nbatch = 10\ncpus = '0-1'\nseed = 7",
        )
        .plan()
        .unwrap();
        assert_eq!(plan.scenario, Scenario::PushPop);
        assert_eq!(plan.driver, DriverKind::Nats);
        assert_eq!(plan.pacing, Pacing::Open { rate_per_s: 500.0, arrivals: Arrivals::Constant });
        assert_eq!((plan.duration, plan.warmup), (Duration::from_secs(3), Duration::from_millis(500)));
        assert_eq!(plan.size, Size::Uniform { min: 64, max: 1024 });
        assert_eq!(plan.spread, Spread::Zipf(1.1));
        assert_eq!((plan.batch, plan.seed), (10, 7));
        assert_eq!(plan.cpus, [0, 1]);
    }

    #[test]
    fn flags_override_the_file() {
        let file = settings("scenario = 'push'\nbatch = 10\npairs = 2\n[limits]\np99 = '5ms'\np50 = '1ms'");
        let flags = settings("batch = 20\n[limits]\np99 = '7ms'");
        let both = flags.over(file);
        assert_eq!((both.batch.unwrap().get(), both.pairs.unwrap().get()), (20, 2));
        assert_eq!(both.limits.p99.unwrap().as_millis(), 7);
        assert_eq!(both.limits.p50.unwrap().as_millis(), 1);
    }

    #[test]
    fn flags_decide_whether_the_loop_is_open_if_they_mention_it() {
        let pacing = |flags: &str, file: &str| settings(flags).over(settings(file)).plan().unwrap().pacing;
        let open = |rate_per_s, arrivals| Pacing::Open { rate_per_s, arrivals };
        let file = "scenario = 'push'\n";
        assert_eq!(pacing("closed = true", &format!("{file}rate = 5\narrivals = 'constant'")), Pacing::Closed);
        assert_eq!(pacing("rate = 7", &format!("{file}closed = true")), open(7.0, Arrivals::Poisson));
        assert_eq!(pacing("rate = 7", &format!("{file}arrivals = 'constant'")), open(7.0, Arrivals::Constant));
        assert_eq!(pacing("", &format!("{file}closed = true")), Pacing::Closed);
        assert_eq!(pacing("", file), open(1000.0, Arrivals::Poisson));
    }

    #[test]
    fn an_unknown_key_names_the_known_ones() {
        let error = toml::from_str::<Settings>("raet = 5").unwrap_err().to_string();
        assert!(error.contains("unknown field `raet`") && error.contains("`rate`"), "{error}");
        let error = toml::from_str::<Settings>("[limits]\np98 = '5ms'").unwrap_err().to_string();
        assert!(error.contains("unknown field `p98`") && error.contains("`p99`"), "{error}");
    }
}

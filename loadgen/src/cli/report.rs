//! The JSON report of a run.

use std::{collections::BTreeMap, fs, path::Path};

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::{
    bottleneck::Bottleneck,
    caveats,
    error::CliError,
    machine::Machine,
    ramp::RampStep,
    server::{RunUsage, ServerUse},
    unused::Unused,
    words::Keyword,
};
use crate::{
    Outcome, Plan,
    outcome::{BrokerOutcome, Second as MeasuredSecond},
    plan::{Arrivals, DriverKind, Pacing, Scenario, Size, Spread},
};

/// A report, as in its JSON file. Counts cover the measured part, except `lost`, `duplicated`, `reordered`,
/// `corrupted` and `buffered`, which cover the whole run.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Report {
    /// The keyword of the scenario.
    pub scenario: String,
    /// The keyword of the driver.
    pub driver: String,
    /// The target, as the user wrote it.
    pub target: String,
    /// Where the broker keeps the messages: `memory` or `disk`.
    #[serde(default)]
    pub storage: String,
    /// Set if the load generator itself was the limit.
    pub limited_by: Option<Bottleneck>,
    /// What to do about that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
    /// The flags and keys that were given, but have no effect.
    #[serde(default)]
    pub unused: Vec<Unused>,
    /// What the figures and the verdict leave out.
    #[serde(default)]
    pub caveats: Vec<String>,
    /// `open-constant`, `open-poisson` or `closed`.
    pub pacing: String,
    /// A caveat for the reader, such as that a closed loop is blind to stalls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// The style of round trips: `push-pop`, `verbs` or `pipelined`.
    pub style: String,
    /// The length of the measured part.
    pub duration_s: f64,
    /// Whether the run was interrupted.
    pub interrupted: bool,
    /// Messages that were due, whether or not they could be sent.
    #[serde(default)]
    pub due: u64,
    /// Messages sent. For request-reply and churn: requests.
    pub sent: u64,
    /// Messages received. For request-reply and churn: replies. For fan-out: by all consumer groups together.
    pub received: u64,
    /// With `--deadline`: `received` over `due`. Then `received` and `rate_per_s` count only replies in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_time_share: Option<f64>,
    /// Requests that failed.
    pub errors: u64,
    /// The same, by cause.
    pub errors_by_kind: BTreeMap<String, u64>,
    /// Requests that failed at a broker of a cluster, and were sent again.
    #[serde(default)]
    pub retries: u64,
    /// The same, by cause.
    #[serde(default)]
    pub retries_by_kind: BTreeMap<String, u64>,
    /// Requests that failed before the measured part, by cause.
    #[serde(default)]
    pub warmup_errors_by_kind: BTreeMap<String, u64>,
    /// What the brokers have said about these causes, and about others that cost no request.
    #[serde(default)]
    pub reasons: BTreeMap<String, Vec<String>>,
    /// Messages that went to a broker's spool. They count as accepted.
    #[serde(default)]
    pub buffered: u64,
    /// Those of them that had not arrived when the run gave up. `lost` leaves them out.
    #[serde(default)]
    pub still_buffered: u64,
    /// What the protocol allows after such failures. The following counts leave it out.
    #[serde(default)]
    pub tolerated: Tolerated,
    /// Messages sent and confirmed, but never received.
    pub lost: u64,
    /// Messages received more than once.
    pub duplicated: u64,
    /// Messages received after a later one of the same partition.
    pub reordered: u64,
    /// Messages received with different bytes than were sent.
    pub corrupted: u64,
    /// The longest time without service of any queue or partition.
    pub gap: Option<Gap>,
    /// Messages received during the measured part, per second. Without consumers: messages that the broker accepted.
    pub rate_per_s: f64,
    /// For `durable-push`: requests per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_s: Option<f64>,
    /// Latencies in microseconds.
    pub latency_us: Latency,
    /// The figures of each broker, if there are several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub targets: Vec<TargetFigures>,
    /// The resource usage of the server; `None` if it runs on another machine, or its process is unknown.
    pub server: Option<ServerUse>,
    /// The resource usage of the PostgreSQL, if one was named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres: Option<ServerUse>,
    /// The load generator's commit, with `-dirty` if it was built from changed files, or `unknown`.
    pub commit: String,
    /// The machine that the load generator ran on.
    pub machine: Machine,
    /// The parameters of the plan.
    pub plan: Parameters,
    /// The measured part second by second.
    pub seconds: Vec<Second>,
    /// The distribution of latencies.
    pub percentiles: Vec<Percentile>,
    /// For `--ramp`: every rate that was tried, in order. The rest of the report is about the highest that passed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ramp: Vec<RampStep>,
}

/// What the connections to one broker have measured.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct TargetFigures {
    /// The target as the user wrote it, or the address that a Kafka broker advertises.
    pub target: String,
    /// Its part of the report's `received`.
    pub received: u64,
    /// Requests that failed there.
    pub errors: u64,
    /// Requests that failed there, and were sent again.
    pub retries: u64,
    /// The latencies that ended there. They include the time that a message has spent at another broker.
    pub latency_us: Latency,
    /// Pushes and acks that it has accepted.
    pub responses: u64,
    /// How long it took for those, from when they were sent.
    pub response_us: Latency,
}

/// Findings that a failure explains.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct Tolerated {
    /// Messages in the memory of a broker that failed, or in the lost answer to a pop without a lease.
    pub lost: u64,
    /// Messages that a retry has stored or delivered again.
    pub duplicated: u64,
    /// Retried messages that later ones have overtaken.
    pub reordered: u64,
}

/// A time in which a partition had something due and got no service.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Gap {
    /// How long it lasted.
    pub length_us: f64,
    /// When it began, within the measured part.
    pub from_s: f64,
    /// The name of the queue.
    pub queue: String,
    /// The number of the partition.
    pub partition: usize,
}

/// Latencies in microseconds.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct Latency {
    /// The median.
    pub p50: f64,
    /// The 90th percentile.
    pub p90: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p999: f64,
    /// The longest.
    pub max: f64,
    /// The mean.
    pub mean: f64,
}

/// The parameters of a run, as its flags express them.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Parameters {
    /// The rate of an open loop.
    pub rate_per_s: Option<f64>,
    /// The length of the warm-up.
    pub warmup_s: f64,
    /// The planned length of the measured part.
    pub duration_s: f64,
    /// `--connections`.
    pub connections: usize,
    /// `--pairs`.
    pub pairs: usize,
    /// `--depth`.
    pub depth: usize,
    /// `--batch`.
    pub batch: usize,
    /// `--queues`.
    pub queues: usize,
    /// `--partitions`.
    pub partitions: usize,
    /// `--spread`.
    pub spread: String,
    /// `--groups`.
    pub groups: usize,
    /// `--parked`.
    pub parked: usize,
    /// `--across`.
    #[serde(default)]
    pub across: usize,
    /// `--prefill`.
    #[serde(default)]
    pub prefill: usize,
    /// `--size`.
    pub size: String,
    /// `--incompressible`.
    #[serde(default)]
    pub incompressible: f64,
    /// `--replicas`, for Kafka and JetStream.
    pub replicas: Option<usize>,
    /// `--work`, for `jobs`, and for `request-reply` unless it is zero.
    pub work_s: Option<f64>,
    /// `--deadline`.
    pub deadline_s: Option<f64>,
    /// `--lease-mode`, for `jobs` on Queen's durable queues.
    pub lease_mode: Option<String>,
    /// `--seed`.
    pub seed: u64,
    /// `--cpus`.
    pub cpus: Vec<usize>,
}

/// One second of the measured part.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Second {
    /// Messages sent in it.
    pub sent: u64,
    /// Messages received in it.
    pub received: u64,
    /// Errors in it.
    pub errors: u64,
    /// Median latency of the messages received in it; 0 if there were none.
    pub p50_us: f64,
    /// The 99th percentile of these latencies.
    pub p99_us: f64,
    /// The 99.9th percentile.
    pub p999_us: f64,
    /// The longest.
    pub max_us: f64,
}

/// A point of the distribution.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Percentile {
    /// From 0 to 1.
    pub quantile: f64,
    /// The latency that this share of all messages does not exceed.
    pub us: f64,
    /// How many latencies do not exceed it.
    pub count: u64,
}

/// How many points to report each time the distance to 100 % halves: enough for a smooth curve at any length.
const POINTS_PER_HALVING: u32 = 5;

impl Report {
    /// The report of a run of `plan` on this machine, with the resource usage of its servers.
    pub fn new(plan: &Plan, outcome: &Outcome, usage: RunUsage) -> Self {
        let latency = &outcome.latency_ns;
        let limited_by = Bottleneck::of(plan, outcome);
        let (findings, tolerated) = (&outcome.findings, &outcome.tolerated);
        let due = outcome.sent + outcome.unsent;
        let rate_per_s =
            if outcome.measured.is_zero() { 0.0 } else { outcome.done as f64 / outcome.measured.as_secs_f64() };
        Self {
            scenario: plan.scenario.keyword().into(),
            driver: plan.driver.keyword().into(),
            target: plan.urls(),
            storage: if plan.driver.is_on_disk() { "disk" } else { "memory" }.into(),
            limited_by,
            advice: limited_by.map(|bottleneck| bottleneck.advice(plan)),
            unused: Vec::new(),
            caveats: caveats::of(plan, outcome),
            pacing: match plan.pacing {
                Pacing::Open { arrivals, .. } => format!("open-{}", arrivals.keyword()),
                Pacing::Closed => "closed".into(),
            },
            note: (plan.pacing == Pacing::Closed).then(|| "blind to stalls: coordinated omission".into()),
            style: plan.style.keyword().into(),
            duration_s: outcome.measured.as_secs_f64(),
            interrupted: outcome.interrupted,
            due,
            sent: outcome.sent,
            received: outcome.received,
            in_time_share: plan.deadline.filter(|_| due > 0).map(|_| outcome.received as f64 / due as f64),
            errors: outcome.errors.values().sum(),
            errors_by_kind: outcome.errors.clone(),
            retries: outcome.retries.values().sum(),
            retries_by_kind: outcome.retries.clone(),
            warmup_errors_by_kind: outcome.warmup_errors.clone(),
            reasons: outcome.reasons.clone(),
            buffered: outcome.buffered,
            still_buffered: outcome.still_buffered,
            tolerated: Tolerated {
                lost: tolerated.lost,
                duplicated: tolerated.duplicated,
                reordered: tolerated.reordered,
            },
            lost: findings.lost,
            duplicated: findings.duplicated,
            reordered: findings.reordered,
            corrupted: findings.corrupted,
            gap: outcome.gap.clone().map(|gap| Gap {
                length_us: gap.length.as_nanos() as f64 / 1e3,
                from_s: gap.from.as_secs_f64(),
                queue: gap.queue,
                partition: gap.partition,
            }),
            rate_per_s,
            requests_per_s: (plan.scenario == Scenario::DurablePush).then(|| rate_per_s / plan.batch as f64),
            latency_us: Latency::of(latency),
            targets: TargetFigures::of(plan, &outcome.brokers),
            server: usage.server,
            postgres: usage.postgres,
            commit: super::COMMIT.into(),
            machine: Machine::of_this_process(),
            plan: Parameters::of(plan),
            seconds: outcome.seconds.iter().map(Second::of).collect(),
            percentiles: percentiles(latency),
            ramp: Vec::new(),
        }
    }

    /// Reads a report from a JSON file.
    ///
    /// # Errors
    ///
    /// [`CliError::File`] or [`CliError::Content`].
    pub fn read(path: &Path) -> Result<Self, CliError> {
        let text = fs::read_to_string(path).map_err(CliError::file(path))?;
        serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| CliError::Content {
            path: path.to_owned(),
            why: format!("not a report of loadgen --json: {error}"),
        })
    }

    /// The report as indented JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("a report has text keys and finite numbers") + "\n"
    }

    /// How many latencies were measured.
    pub fn samples(&self) -> u64 {
        self.percentiles.last().map_or(0, |point| point.count)
    }

    /// The pacing as text, such as `open loop, 1,000/s (poisson)`.
    pub fn pacing_text(&self) -> String {
        match (self.plan.rate_per_s, self.pacing.strip_prefix("open-")) {
            (Some(rate), Some(arrivals)) => format!("open loop, {} ({arrivals})", super::units::rate(rate)),
            _ => "closed loop".into(),
        }
    }
}

fn us(ns: u64) -> f64 {
    ns as f64 / 1e3
}

impl Latency {
    fn of(latency_ns: &Histogram<u64>) -> Self {
        let at = |quantile| us(latency_ns.value_at_quantile(quantile));
        Self {
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            max: if latency_ns.is_empty() { 0.0 } else { us(latency_ns.max()) },
            mean: latency_ns.mean().round() / 1e3,
        }
    }
}

impl TargetFigures {
    fn of(plan: &Plan, brokers: &[BrokerOutcome]) -> Vec<Self> {
        let figures = plan.brokers().iter().zip(brokers).map(|(target, broker)| Self {
            target: if plan.leaders.is_some() { &target.host } else { &target.url }.clone(),
            received: broker.latency_ns.len(),
            errors: broker.errors,
            retries: broker.retries,
            latency_us: Latency::of(&broker.latency_ns),
            responses: broker.response_ns.len(),
            response_us: Latency::of(&broker.response_ns),
        });
        figures.collect()
    }
}

impl Parameters {
    fn of(plan: &Plan) -> Self {
        Self {
            rate_per_s: match plan.pacing {
                Pacing::Open { rate_per_s, arrivals: Arrivals::Constant | Arrivals::Poisson } => Some(rate_per_s),
                Pacing::Closed => None,
            },
            warmup_s: plan.warmup.as_secs_f64(),
            duration_s: plan.duration.as_secs_f64(),
            connections: plan.connections,
            pairs: plan.pairs,
            depth: plan.depth,
            batch: plan.batch,
            queues: plan.queues,
            partitions: plan.partitions,
            spread: match plan.spread {
                Spread::Uniform => "uniform".into(),
                Spread::Turns => "turns".into(),
                Spread::Own => "own".into(),
                Spread::Zipf(exponent) => format!("zipf:{exponent}"),
            },
            groups: plan.groups,
            parked: plan.parked,
            across: plan.across,
            prefill: plan.prefill,
            incompressible: plan.incompressible,
            size: match &plan.size {
                Size::Fixed(bytes) => bytes.to_string(),
                Size::Uniform { min, max } => format!("{min}-{max}"),
                Size::File(path) => format!("@{}", path.display()),
            },
            replicas: plan.driver.has_replicas().then(|| plan.replicas()),
            lease_mode: (plan.scenario == Scenario::Jobs && plan.driver == DriverKind::Durable)
                .then(|| plan.lease_mode.keyword().into()),
            work_s: (plan.scenario == Scenario::Jobs || !plan.work.is_zero()).then_some(plan.work.as_secs_f64()),
            deadline_s: plan.deadline.map(|deadline| deadline.as_secs_f64()),
            seed: plan.seed,
            cpus: plan.cpus.clone(),
        }
    }
}

impl Second {
    fn of(second: &MeasuredSecond) -> Self {
        Self {
            sent: second.sent,
            received: second.received,
            errors: second.errors,
            p50_us: us(second.p50_ns),
            p99_us: us(second.p99_ns),
            p999_us: us(second.p999_ns),
            max_us: us(second.max_ns),
        }
    }
}

fn percentiles(latency_ns: &Histogram<u64>) -> Vec<Percentile> {
    let mut count = 0;
    let points = latency_ns.iter_quantiles(POINTS_PER_HALVING).map(|step| {
        count += step.count_since_last_iteration();
        // Removes the rounding error of the last digits.
        let quantile = (step.quantile_iterated_to() * 1e12).round() / 1e12;
        Percentile { quantile, us: us(step.value_iterated_to()), count }
    });
    points.collect()
}

/// A report for tests: 100 round trips between 100 and 10,000 µs.
#[cfg(test)]
pub fn example() -> Report {
    let settings: super::settings::Settings = toml::from_str("scenario = 'request-reply'\nrate = 50").unwrap();
    Report::new(&settings.plan().unwrap(), &example_outcome(), RunUsage::default())
}

/// What [`example`] reports.
#[cfg(test)]
pub fn example_outcome() -> Outcome {
    let mut latency_ns = Histogram::new(3).expect("three digits are within the bounds");
    for n in 1..=100u64 {
        latency_ns.record(n * 100_000).expect("the histogram resizes itself");
    }
    Outcome {
        done: 100,
        unsent: 0,
        retries: BTreeMap::new(),
        tolerated: crate::outcome::Findings::default(),
        gap: None,
        strain: crate::outcome::Strain::default(),
        measured: std::time::Duration::from_secs(2),
        sent: 100,
        received: 100,
        errors: BTreeMap::new(),
        warmup_errors: BTreeMap::new(),
        reasons: BTreeMap::new(),
        buffered: 0,
        still_buffered: 0,
        ended_in_silence: false,
        brokers: Vec::new(),
        findings: crate::outcome::Findings::default(),
        latency_ns,
        seconds: vec![
            MeasuredSecond {
                sent: 50,
                received: 50,
                p50_ns: 5_000_000,
                max_ns: 10_000_000,
                ..Default::default()
            };
            2
        ],
        interrupted: false,
        left_behind: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_has_the_fields_that_tools_read() {
        let json: serde_json::Value = serde_json::from_str(&example().to_json()).unwrap();
        for field in ["scenario", "driver", "target", "sent", "received", "errors", "lost", "duplicated", "reordered"] {
            assert!(!json[field].is_null(), "{field}");
        }
        assert_eq!(json["rate_per_s"], 50.0);
        assert!((json["latency_us"]["p50"].as_f64().unwrap() - 5_000.0).abs() < 10.0, "{}", json["latency_us"]);
        assert!((json["latency_us"]["max"].as_f64().unwrap() - 10_000.0).abs() < 20.0, "{}", json["latency_us"]);
        assert_eq!(json.get("server"), Some(&serde_json::Value::Null));
        assert!(json.get("note").is_none());
    }

    #[test]
    fn a_report_is_parsed_as_it_was_written() {
        let report = example();
        let again: Report = serde_json::from_str(&report.to_json()).unwrap();
        assert_eq!((again.samples(), again.percentiles.len()), (100, report.percentiles.len()));
        assert_eq!((again.scenario, again.pacing, again.sent), (report.scenario, report.pacing, report.sent));
    }

    #[test]
    fn a_closed_loop_is_labelled() {
        let settings: crate::cli::settings::Settings = toml::from_str("scenario = 'push'\nclosed = true").unwrap();
        let plan = settings.plan().unwrap();
        let outcome = Outcome {
            measured: std::time::Duration::ZERO,
            latency_ns: Histogram::new(3).unwrap(),
            ..example_outcome()
        };
        let report = Report::new(&plan, &outcome, RunUsage::default());
        assert_eq!((report.pacing.as_str(), report.rate_per_s, report.samples()), ("closed", 0.0, 0));
        assert_eq!(report.note.as_deref(), Some("blind to stalls: coordinated omission"));
    }
}

//! `queen check`: health, lag, latency, SLAs and dead letters, by the conventions of monitoring plugins.
//!
//! The result is one line on stdout, with performance data behind a `|`, and the exit code. A broker that cannot be
//! reached is critical for its health, and leaves lag and latency unknown: one outage should page once.

mod dlq;
mod lag;
mod sla;

use std::{
    io::{self, Write as _},
    process::ExitCode,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::{dlq::Dlq, lag::Lag, sla::Sla};
use crate::{
    client::Client,
    error::{Error, Result},
    output::{self, Format, cells, counted, duration, safe},
    status::{Health, LIVE},
    switches::maintenance_text,
};

/// The latency from which a broker is slow, if no threshold is given.
const LATENCY_WARNING: Duration = Duration::from_millis(100);
const LATENCY_CRITICAL: Duration = Duration::from_secs(1);

/// Check health, lag, latency, SLAs or dead letters, as a monitoring plugin
///
/// Prints one line with performance data, also in a pipe. --output json prints a document instead. Exit codes: 0 OK,
/// 1 warning, 2 critical, 3 unknown, which includes a wrong command line. A value has to exceed a threshold to count.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Check that a broker serves
    ///
    /// Critical if it cannot be reached, is stopping, has a stalled core, cannot use its store or cannot drain its
    /// spool. It warns of maintenance, of missing members and broken links to them, and of problems with the spool,
    /// timers, keys, encryption, compaction, tiering or damaged segments. Where tokens are required, the warnings need
    /// one that may read /status.
    Health {
        /// Warn if the broker sees fewer members than this, itself included
        #[arg(long, value_name = "N")]
        members: Option<u64>,
    },
    Lag(Lag),
    Latency(Latency),
    Sla(Sla),
    Dlq(Dlq),
}

/// Check a percentile of a broker's latency in the last minute
///
/// Thresholds need a unit, as in 500us or 20ms. Without any, they are 100ms and 1s.
#[derive(Debug, clap::Args)]
pub(crate) struct Latency {
    /// The time to answer requests or from push to delivery, of both kinds of queues or of one, or that of the database
    #[arg(long, value_name = "WHAT", default_value = "requests", value_parser = TIMES.map(|(word, _)| word))]
    of: String,
    /// The percentile
    #[arg(short, long, value_name = "P", default_value = "99", value_parser = ["50", "99", "99.9"])]
    percentile: String,
    /// The latency above which it warns
    #[arg(short, long, value_name = "TIME", value_parser = crate::typed::duration)]
    warning: Option<Duration>,
    /// The latency above which it is critical
    #[arg(short, long, value_name = "TIME", value_parser = crate::typed::duration)]
    critical: Option<Duration>,
    /// The result if there was no traffic
    #[arg(long, value_name = "STATE", default_value = "ok")]
    idle: State,
}

/// In the order of the exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
enum State {
    Ok,
    Warning,
    Critical,
    Unknown,
}

/// A measured value with its thresholds: an item of the performance data.
#[derive(Clone, Copy, Debug, Serialize)]
struct Metric {
    name: &'static str,
    /// `None` if there was nothing to measure.
    value: Option<f64>,
    unit: &'static str,
    warning: Option<f64>,
    critical: Option<f64>,
}

impl Metric {
    fn new(name: &'static str, unit: &'static str) -> Self {
        Self { name, value: None, unit, warning: None, critical: None }
    }

    fn limited(self, warning: Option<f64>, critical: Option<f64>) -> Result<Self> {
        if warning.zip(critical).is_some_and(|(warning, critical)| warning > critical) {
            return Err(Error::Usage("--warning must not be above --critical".into()));
        }
        Ok(Self { warning, critical, ..self })
    }

    fn at(self, value: f64) -> Self {
        Self { value: Some(value), ..self }
    }

    fn state(self) -> State {
        let exceeds = |limit: Option<f64>| self.value.zip(limit).is_some_and(|(value, limit)| value > limit);
        match (exceeds(self.warning), exceeds(self.critical)) {
            (_, true) => State::Critical,
            (true, false) => State::Warning,
            (false, false) => State::Ok,
        }
    }

    /// `name=value[unit];warning;critical;minimum`
    fn text(&self) -> String {
        let value = self.value.map_or_else(|| "U".to_owned(), |value| format!("{value}{}", self.unit));
        let [warning, critical] = [self.warning, self.critical].map(|limit| limit.map(|limit| limit.to_string()));
        format!("{}={value};{};{};0", self.name, warning.unwrap_or_default(), critical.unwrap_or_default())
    }
}

#[derive(Debug)]
struct Verdict {
    state: State,
    summary: String,
    metrics: Vec<Metric>,
}

impl Verdict {
    fn bare(state: State, summary: String) -> Self {
        Self { state, summary, metrics: Vec::new() }
    }

    fn report(&self, check: &str, format: Option<Format>) -> ExitCode {
        let (state, code) = (format!("{:?}", self.state), self.state as u8);
        let printed = if format == Some(Format::Json) {
            output::print_json(&json!({
                "check": check, "state": state.to_lowercase(), "exitCode": code, "summary": self.summary,
                "metrics": self.metrics,
            }))
        } else {
            // A bar in a name would begin the performance data.
            let summary = safe(&self.summary).replace('|', "\\u007c");
            let data: Vec<_> = self.metrics.iter().map(Metric::text).collect();
            let bar = if data.is_empty() { "" } else { " | " };
            output::print(&format!(
                "{} - {summary}{bar}{}\n",
                format!("queen {check} {state}").to_uppercase(),
                data.join(" ")
            ))
        };
        ExitCode::from(if printed.is_ok() { code } else { State::Unknown as u8 })
    }
}

/// Reports a wrong command line of `check`: its first line as the result, and all of it on stderr.
pub fn refuse(usage: &str) -> ExitCode {
    let _ = writeln!(io::stderr(), "queen: {usage}");
    let summary = format!("wrong command line: {}", usage.lines().next().unwrap_or_default());
    Verdict::bare(State::Unknown, summary).report("check", None)
}

impl Command {
    pub(crate) fn run(self, client: Result<Client>, format: Option<Format>) -> ExitCode {
        let (name, verdict) = match self {
            Self::Health { members } => ("health", client.and_then(|client| health(&client, members)).or_else(outage)),
            Self::Lag(lag) => ("lag", client.and_then(|client| lag.judge(&client))),
            Self::Dlq(dlq) => ("dlq", client.and_then(|client| dlq.judge(&client))),
            Self::Latency(latency) => ("latency", client.and_then(|client| latency.judge(&client))),
            Self::Sla(sla) => ("sla", client.and_then(|client| sla.judge(&client))),
        };
        verdict.unwrap_or_else(|error| Verdict::bare(State::Unknown, error.to_string())).report(name, format)
    }
}

/// The verdict for a failure that is the broker's, and not that of the check.
fn outage(error: Error) -> Result<Verdict> {
    match error {
        Error::Unreachable { .. } | Error::Refused { status: 500.., .. } => {
            Ok(Verdict::bare(State::Critical, error.to_string()))
        }
        error => Err(error),
    }
}

#[derive(Debug, Deserialize)]
struct Liveness {
    status: String,
    #[serde(default)]
    stalled: Vec<String>,
}

fn health(client: &Client, members_min: Option<u64>) -> Result<Verdict> {
    let started = Instant::now();
    let health = Health::of(client)?;
    let mut metrics = vec![Metric::new("time", "s").at(started.elapsed().as_micros() as f64 / 1e6)];
    let critical = |summary| Ok(Verdict { state: State::Critical, summary, metrics: metrics.clone() });
    if health.status != "healthy" {
        return critical([vec![health.status], health.degraded].concat().join(": "));
    }
    let liveness: Liveness = client.probe("/livez")?;
    if liveness.status != "alive" {
        return critical(format!("{}: {}", liveness.status, liveness.stalled.join(", ")));
    }
    let live: Value = match client.get(LIVE) {
        // Whoever may not see more, or asks an older broker, gets what the probes say.
        Err(error)
            if members_min.is_none() && matches!(error.code(), "auth_required" | "forbidden" | "no_such_route") =>
        {
            let summary = format!("{} is healthy; maintenance was not checked, because {error}", client.url());
            return Ok(Verdict { state: State::Ok, summary, metrics });
        }
        live => live?,
    };
    let (members, mut warnings) = (cells::elements(&live["members"]).len() as u64, Vec::new());
    metrics.push(Metric::new("members", "").at(members as f64));
    if let Some(expected) = members_min.filter(|&expected| members < expected) {
        warnings.push(format!("it sees {members} of {}", counted(expected, "member")));
    }
    if live["maintenance"]["push"] == true || live["maintenance"]["pop"] == true {
        warnings.push(format!("maintenance is {}", maintenance_text(&live["maintenance"])));
    }
    warnings.append(&mut crate::status::warnings(&live));
    let (state, summary) = match warnings.as_slice() {
        [] => (State::Ok, format!("{} is healthy, version {}", client.url(), health.version)),
        warnings => (State::Warning, warnings.join("; ")),
    };
    Ok(Verdict { state, summary, metrics })
}

/// The values of `--of`, each with its name in the live report.
const TIMES: [(&str, &str); 8] = [
    ("requests", "requests"),
    ("durable-requests", "durableRequests"),
    ("ephemeral-requests", "ephemeralRequests"),
    ("deliveries", "deliveries"),
    ("durable-deliveries", "durableDeliveries"),
    ("ephemeral-deliveries", "ephemeralDeliveries"),
    ("commits", "storeCommits"),
    ("reads", "storeReads"),
];

impl Latency {
    fn judge(&self, client: &Client) -> Result<Verdict> {
        let limits = match [self.warning, self.critical] {
            [None, None] => [Some(LATENCY_WARNING), Some(LATENCY_CRITICAL)],
            limits => limits,
        };
        let [warning, critical] = limits.map(|limit| limit.map(|limit| limit.as_nanos() as f64 / 1e9));
        let (name, member) = match self.percentile.as_str() {
            "50" => ("p50", "p50Us"),
            "99" => ("p99", "p99Us"),
            _ => ("p99.9", "p999Us"),
        };
        let metric = Metric::new(name, "s").limited(warning, critical)?;
        let live: Value = client.get(LIVE)?;
        let (of, window_s) = (self.of.replace('-', " "), cells::plain(&live["latency"]["windowSeconds"]));
        let (_, measured) = TIMES.iter().find(|(word, _)| *word == self.of).expect("the parser allows no others");
        let measured = &live["latency"][measured];
        let Some(count) = measured["count"].as_u64() else {
            let remedy = if live["latency"].is_object() { "upgrade the broker" } else { "check the URL" };
            return Err(Error::Failed(format!("the answer of {} has no latency of {of}: {remedy}", client.url())));
        };
        let counted = Metric::new("count", "").at(count as f64);
        let Some(us) = measured[member].as_u64() else {
            let summary = format!("no {of} in the last {window_s} s");
            return Ok(Verdict { state: self.idle, summary, metrics: vec![metric, counted] });
        };
        let metric = metric.at(us as f64 / 1e6);
        let summary =
            format!("{name} of {count} {of} in the last {window_s} s is {}", duration(Duration::from_micros(us)));
        Ok(Verdict { state: metric.state(), summary, metrics: vec![metric, counted] })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_has_to_exceed_a_threshold() {
        let metric = Metric::new("lag", "").limited(Some(10.0), Some(20.0)).unwrap();
        let states = [10.0, 11.0, 20.0, 21.0].map(|value| metric.at(value).state());
        assert_eq!(states, [State::Ok, State::Warning, State::Warning, State::Critical]);
    }

    #[test]
    fn performance_data_has_no_exponents_and_marks_what_is_unknown() {
        let metric = Metric::new("p99", "s").limited(None, Some(0.02)).unwrap();
        assert_eq!([metric.at(4e-6).text(), metric.text()], ["p99=0.000004s;;0.02;0", "p99=U;;0.02;0"]);
    }
}

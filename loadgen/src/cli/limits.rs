//! The checks of a run, the limits of an SLA, and the verdict.

use std::fmt;

use clap::Args;
use serde::Deserialize;

use super::{
    report::Report,
    units,
    words::{AllowedFailures, Bytes, Check, Keyword, Time, as_flag},
};

/// The limits of an SLA. Limits that are not set do not apply.
#[derive(Args, Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Fails the run if the median latency is longer
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "as_flag")]
    pub p50: Option<Time>,
    /// Fails the run if the 99th percentile of latency is longer
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "as_flag")]
    pub p99: Option<Time>,
    /// Fails the run if the 99.9th percentile of latency is longer
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "as_flag")]
    pub p999: Option<Time>,
    /// Fails the run if any latency is longer
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "as_flag")]
    pub max: Option<Time>,
    /// Fails the run if any queue or partition is without service for longer
    #[arg(long, value_name = "TIME")]
    #[serde(deserialize_with = "as_flag")]
    pub gap: Option<Time>,
    /// The maximum number of requests that fail at a broker of a cluster and are sent again.
    #[arg(skip)]
    pub retries: Option<u64>,
    /// The maximum number of messages that are lost in a failover, although the protocol allows it.
    #[arg(skip)]
    pub tolerated_lost: Option<u64>,
    /// The maximum number of errors; 0 if not set.
    #[arg(skip)]
    pub errors: Option<u64>,
    /// The lowest rate, in messages per second.
    #[arg(skip)]
    pub rate: Option<f64>,
    /// The maximum CPU time of the server per message, in µs.
    #[arg(skip)]
    pub server_cpu_us_per_message: Option<f64>,
    /// The maximum resident memory of the server, in bytes.
    #[arg(skip)]
    #[serde(deserialize_with = "as_flag")]
    pub server_rss_bytes: Option<Bytes>,
}

impl Limits {
    /// These limits, with those of `base` for all that are not set.
    pub fn over(self, base: Self) -> Self {
        Self {
            p50: self.p50.or(base.p50),
            p99: self.p99.or(base.p99),
            p999: self.p999.or(base.p999),
            max: self.max.or(base.max),
            gap: self.gap.or(base.gap),
            retries: self.retries.or(base.retries),
            tolerated_lost: self.tolerated_lost.or(base.tolerated_lost),
            errors: self.errors.or(base.errors),
            rate: self.rate.or(base.rate),
            server_cpu_us_per_message: self.server_cpu_us_per_message.or(base.server_cpu_us_per_message),
            server_rss_bytes: self.server_rss_bytes.or(base.server_rss_bytes),
        }
    }

    /// Whether no limit is set.
    pub fn is_empty(&self) -> bool {
        let times = [self.p50, self.p99, self.p999, self.max, self.gap].iter().all(Option::is_none);
        let server = self.server_cpu_us_per_message.is_none() && self.server_rss_bytes.is_none();
        times
            && server
            && [self.errors, self.retries, self.tolerated_lost].iter().all(Option::is_none)
            && self.rate.is_none()
    }

    /// The same limits for a machine that is `factor` times as slow. Limits on speed are relaxed by that factor; those
    /// on errors and memory stay.
    pub fn relaxed(self, factor: f64) -> Self {
        let relax = |time: Option<Time>| time.map(|time| Time(time.mul_f64(factor)));
        Self {
            p50: relax(self.p50),
            p99: relax(self.p99),
            p999: relax(self.p999),
            max: relax(self.max),
            gap: relax(self.gap),
            rate: self.rate.map(|rate| rate / factor),
            server_cpu_us_per_message: self.server_cpu_us_per_message.map(|us| us * factor),
            ..self
        }
    }

    /// Checks a report against these limits. Without failures it passes.
    pub fn verdict(&self, allowed_failures: &AllowedFailures, report: &Report) -> Verdict {
        let checks = [
            (Check::Lost, report.lost, 0),
            (Check::Duplicated, report.duplicated, 0),
            (Check::Reordered, report.reordered, 0),
            (Check::Corrupted, report.corrupted, 0),
            (Check::Errors, report.errors, self.errors.unwrap_or(0)),
        ];
        let checks = checks
            .into_iter()
            .filter(|(check, count, most)| count > most && !allowed_failures.contains(*check))
            .map(|(check, count, most)| Failure::Count { name: check.keyword(), count, most });
        // A run that was interrupted in its warm-up has measured nothing, which is no failure of the server.
        let no_messages = (report.samples() == 0 && !report.interrupted).then_some(if report.rate_per_s > 0.0 {
            Failure::Backlogged
        } else if report.plan.prefill > 0 && report.duration_s == 0.0 {
            Failure::PrefillUsedUp
        } else {
            Failure::NoMessages
        });
        let unchecked =
            (report.still_buffered > 0 && !allowed_failures.contains(Check::Lost)).then_some(Failure::Count {
                name: "buffered and not delivered: they are still in a spool, or lost",
                count: report.still_buffered,
                most: 0,
            });
        Verdict(checks.chain(unchecked).chain(no_messages).chain(self.violations(report)).collect())
    }

    fn violations(&self, report: &Report) -> Vec<Failure> {
        let latency = &report.latency_us;
        let time = |name, measured, limit: Option<Time>| {
            Metric { name, unit: units::micros, measured: Some(measured), side: Side::Ceiling }.violation(limit.map(us))
        };
        let count = |name, count, most: Option<u64>| {
            most.filter(|most| count > *most).map(|most| Failure::Count { name, count, most })
        };
        let server = report.server.as_ref();
        let cpu_us_per_message = server.and_then(|server| server.cpu_us_per_message);
        let cpu = Metric {
            name: "server_cpu_us_per_message",
            unit: units::micros,
            measured: cpu_us_per_message,
            side: Side::Ceiling,
        };
        let rss = Metric {
            name: "server_rss_bytes",
            unit: units::bytes,
            measured: server.map(|server| server.rss_bytes as f64),
            side: Side::Ceiling,
        };
        [
            time("p50", latency.p50, self.p50),
            time("p99", latency.p99, self.p99),
            time("p999", latency.p999, self.p999),
            time("max", latency.max, self.max),
            time("gap", report.gap.as_ref().map_or(0.0, |gap| gap.length_us), self.gap),
            count("retries", report.retries, self.retries),
            count("lost in a failover", report.tolerated.lost, self.tolerated_lost),
            Failure::rate_under("rate", report.rate_per_s, self.rate),
            // A run without messages is a failure of its own.
            cpu.violation(self.server_cpu_us_per_message.filter(|_| server.is_none() || report.samples() > 0)),
            rss.violation(self.server_rss_bytes.map(|Bytes(bytes)| bytes as f64)),
        ]
        .into_iter()
        .flatten()
        .collect()
    }
}

fn us(time: Time) -> f64 {
    time.as_secs_f64() * 1e6
}

/// Whether a limit is the highest or the lowest value that passes.
#[derive(Clone, Copy, PartialEq)]
enum Side {
    Ceiling,
    Floor,
}

/// A measured value that may have a limit.
struct Metric {
    name: &'static str,
    unit: fn(f64) -> String,
    /// `None` if it could not be measured.
    measured: Option<f64>,
    side: Side,
}

impl Metric {
    fn violation(self, limit: Option<f64>) -> Option<Failure> {
        let Self { name, unit, measured, side } = self;
        let limit = limit?;
        let Some(measured) = measured else { return Some(Failure::Unmeasured { name }) };
        let (passed, side) = match side {
            Side::Ceiling => (measured <= limit, "over"),
            Side::Floor => (measured >= limit, "under"),
        };
        let percent = (measured / limit - 1.0).abs() * 100.0;
        (!passed).then(|| Failure::Limit { name, measured: unit(measured), limit: unit(limit), percent, side })
    }
}

/// The verdict on a run: its failures.
#[derive(Clone, Debug)]
pub struct Verdict(pub Vec<Failure>);

impl Verdict {
    /// Whether there are no failures.
    pub fn passed(&self) -> bool {
        self.0.is_empty()
    }
}

/// A failed check or an exceeded limit, displayed as a clause.
#[derive(Clone, Debug)]
pub enum Failure {
    /// A check found more than is allowed.
    Count {
        /// What it counts.
        name: &'static str,
        /// How many it found.
        count: u64,
        /// How many are allowed.
        most: u64,
    },
    /// A limit is exceeded.
    Limit {
        /// The name of the limit.
        name: &'static str,
        /// What was measured, with its unit.
        measured: String,
        /// The limit, with its unit.
        limit: String,
        /// How far the value is beyond the limit, in percent.
        percent: f64,
        /// `over` or `under`.
        side: &'static str,
    },
    /// A value has a limit, but could not be measured.
    Unmeasured {
        /// The name of the limit.
        name: &'static str,
    },
    /// No messages arrived in the measured part.
    NoMessages,
    /// All that arrived was due in the warm-up.
    Backlogged,
    /// The warm-up has popped all messages.
    PrefillUsedUp,
}

impl Failure {
    /// Whether it is this check that has failed.
    pub fn is_of(&self, check: Check) -> bool {
        matches!(self, Self::Count { name, .. } if *name == check.keyword())
    }

    /// The failure of a rate, if it is below its limit.
    pub fn rate_under(name: &'static str, per_s: f64, limit: Option<f64>) -> Option<Self> {
        Metric { name, unit: units::rate, measured: Some(per_s), side: Side::Floor }.violation(limit)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count { name, count, most: 0 } => write!(f, "{} {name}", units::count(*count)),
            Self::Count { name, count, most } => {
                write!(f, "{} {name}, the limit is {}", units::count(*count), units::count(*most))
            }
            Self::Limit { name, measured, limit, percent, side } => {
                write!(f, "{name} is {measured}, the limit is {limit}: {percent:.0} % {side}")
            }
            Self::Unmeasured { name } => write!(
                f,
                "{name} has a limit but could not be measured: pass --server-pid, or run on the machine of the server"
            ),
            Self::NoMessages => f.write_str("no messages arrived in the measured part"),
            Self::PrefillUsedUp => f.write_str("no messages arrived after the warm-up: raise --prefill"),
            Self::Backlogged => f.write_str("only the backlog of the warm-up was served, so no latency was measured"),
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.passed() {
            return f.write_str("PASS");
        }
        f.write_str("FAIL")?;
        for failure in &self.0 {
            write!(f, "\n  {failure}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::report::example;

    fn failures(limits: &str, report: &Report) -> Vec<String> {
        let limits: Limits = toml::from_str(limits).unwrap();
        limits.verdict(&AllowedFailures::default(), report).0.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn without_limits_only_the_checks_count() {
        assert!(failures("", &example()).is_empty());
        assert_eq!(failures("", &Report { lost: 1234, ..example() }), ["1,234 lost"]);
        assert_eq!(failures("", &Report { reordered: 1, errors: 2, ..example() }), ["1 reordered", "2 errors"]);
    }

    #[test]
    fn allowed_failures_do_not_fail_the_run() {
        let report = Report { lost: 3, duplicated: 1, ..example() };
        let verdict = Limits::default().verdict(&"lost".parse().unwrap(), &report);
        assert_eq!(verdict.to_string(), "FAIL\n  1 duplicated");
    }

    #[test]
    fn an_exceeded_limit_says_by_how_much() {
        let mut report = example();
        report.latency_us.p99 = 7_500.0;
        report.rate_per_s = 450.0;
        assert_eq!(
            failures("p99 = '5ms'\nrate = 500", &report),
            ["p99 is 7.50 ms, the limit is 5.00 ms: 50 % over", "rate is 450.0/s, the limit is 500.0/s: 10 % under"]
        );
        assert!(failures("p99 = '7.5ms'\nrate = 450", &report).is_empty());
    }

    #[test]
    fn errors_may_have_a_limit_above_zero() {
        let report = Report { errors: 5, ..example() };
        assert!(failures("errors = 5", &report).is_empty());
        assert_eq!(failures("errors = 4", &report), ["5 errors, the limit is 4"]);
    }

    #[test]
    fn a_limit_on_an_unknown_server_fails() {
        let report = Report { server: None, ..example() };
        let failures = failures("server_rss_bytes = 1000000", &report);
        assert!(failures[0].starts_with("server_rss_bytes has a limit but could not be measured"), "{failures:?}");
    }

    #[test]
    fn a_run_without_messages_fails_unless_it_was_interrupted() {
        let empty = Report { percentiles: Vec::new(), rate_per_s: 0.0, ..example() };
        assert_eq!(failures("", &empty), ["no messages arrived in the measured part"]);
        assert!(failures("", &Report { interrupted: true, ..empty }).is_empty());
    }

    #[test]
    fn relaxed_limits_keep_those_on_errors_and_memory() {
        let limits: Limits =
            toml::from_str("p99 = '5ms'\nrate = 500\nerrors = 1\nserver_cpu_us_per_message = 10\nserver_rss_bytes = 7")
                .unwrap();
        let relaxed_limits = limits.relaxed(20.0);
        assert_eq!(relaxed_limits.p99.map(us), Some(100_000.0));
        assert_eq!(relaxed_limits.rate, Some(25.0));
        assert_eq!(relaxed_limits.server_cpu_us_per_message, Some(200.0));
        assert_eq!((relaxed_limits.errors, relaxed_limits.server_rss_bytes), (Some(1), Some(Bytes(7))));
    }
}

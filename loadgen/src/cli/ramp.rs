//! `--ramp`: searches for the highest rate that stays within the limits, by doubling and then by bisection.
//!
//! A rate bounds the search only if it fails twice in a row, since a single stall says little about it.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::{
    bottleneck::Bottleneck,
    error::CliError,
    limits::{Failure, Limits, Verdict},
    measure::{Watch, measure},
    report::{Latency, Report},
    units,
    words::{AllowedFailures, Check},
};
use crate::{Plan, plan::Pacing, run::RunError};

/// The search ends when the highest rate that passed and the lowest that failed are within this factor.
const PRECISION: f64 = 1.05;
/// The search ends below this rate: one message in ten seconds.
const RATE_MIN_PER_S: f64 = 0.1;
/// A lower rate is not tried after a step with fewer requests than this, since it would measure next to nothing.
const REQUESTS_MIN: u64 = 40;
/// A rate fails if less than this share of what was due was done in time, no matter how low the latencies were.
const REACHED_SHARE: f64 = 0.95;

/// A rate that was tried, as in reports.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct RampStep {
    /// Messages due each second.
    pub rate_per_s: f64,
    /// Whether it stayed within the limits.
    pub held: bool,
    /// Whether it failed and was tried again. Only the next step counts for the search.
    #[serde(default)]
    pub repeated: bool,
    /// The failures.
    pub failures: Vec<String>,
    /// Messages done each second.
    #[serde(default)]
    pub reached_per_s: f64,
    /// Its latencies.
    #[serde(default)]
    pub latency_us: Latency,
    /// Set if the load generator itself was the limit.
    pub limited_by: Option<Bottleneck>,
    /// What to do about that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advice: Option<String>,
    /// What its figures leave out.
    #[serde(default)]
    pub caveats: Vec<String>,
}

/// Determines the next rate to try from the highest one that passed and the lowest one that failed.
#[derive(Clone, Copy, Debug)]
struct Search {
    rate: f64,
    passed: Option<f64>,
    failed: Option<f64>,
}

impl Search {
    /// Takes the result for the current rate and sets `rate` to the next one. Returns false when the search is over.
    fn advance(&mut self, has_passed: bool) -> bool {
        if has_passed {
            self.passed = Some(self.rate);
        } else {
            self.failed = Some(self.rate);
        }
        self.rate = match (self.passed, self.failed) {
            (Some(passed), None) => passed * 2.0,
            (None, Some(failed)) => failed / 2.0,
            (Some(passed), Some(failed)) => f64::midpoint(passed, failed),
            (None, None) => unreachable!("one of them was just set"),
        };
        match (self.passed, self.failed) {
            (Some(passed), Some(failed)) => failed / passed > PRECISION,
            _ => self.rate >= RATE_MIN_PER_S,
        }
    }
}

/// Searches from the first rate on, and prints each step on stderr. Returns the report of the highest rate that passed,
/// with all steps in it, its latencies in nanoseconds, and its verdict. If no rate passed, they are those of the last
/// one.
///
/// # Errors
///
/// The same as [`measure`].
pub fn ramp(
    plan: &Plan,
    first_per_s: f64,
    limits: &Limits,
    allowed_failures: &AllowedFailures,
    watch: &Watch,
) -> Result<(Report, Histogram<u64>, Verdict), CliError> {
    let mut search = Search { rate: first_per_s, passed: None, failed: None };
    let mut steps = Vec::<RampStep>::new();
    let (mut best, mut harm) = (None, Vec::new());
    // A lower bound on the rate is for the result. At a step it would send the search the wrong way.
    let step_limits = Limits { rate: None, ..limits.clone() };
    loop {
        let rate_per_s = search.rate;
        let plan = &at_rate(plan, rate_per_s);
        let (report, latency_ns) = match measure(plan, watch) {
            // A stall can hit the preparation of a step too.
            Err(CliError::Run(RunError::Unreachable(why)))
                if !steps.is_empty() && watch.interrupt.signal().is_none() =>
            {
                eprintln!("{:>14}  not possible, and is tried again: {why}", units::rate(rate_per_s));
                measure(plan, watch)?
            }
            measured => measured?,
        };
        let stopped = report.interrupted;
        let mut verdict = step_limits.verdict(allowed_failures, &report);
        verdict.0.extend(not_reached(&report).filter(|_| !stopped));
        // No load excuses that.
        let is_harm = |failure: &&Failure| failure.is_of(Check::Lost) || failure.is_of(Check::Corrupted);
        harm.extend(verdict.0.iter().filter(is_harm).filter(|_| plan.driver.is_on_disk()).cloned());
        let held = verdict.passed() && !stopped;
        let failures: Vec<_> = verdict.0.iter().map(ToString::to_string).collect();
        let is_first_try = steps.last().is_none_or(|step| !step.repeated);
        let repeated = !held && is_first_try && watch.interrupt.signal().is_none();
        let Report { rate_per_s: reached_per_s, latency_us, limited_by, .. } = report;
        let (advice, caveats) = (report.advice.clone(), report.caveats.clone());
        let step =
            RampStep { rate_per_s, held, repeated, failures, reached_per_s, latency_us, limited_by, advice, caveats };
        eprintln!("{}", step_text(&step));
        steps.push(step);
        if repeated {
            continue;
        }
        // If it has kept up with so little, load is not the cause.
        let is_hopeless = !held
            && search.passed.is_none()
            && search.failed.is_some()
            && report.due < REQUESTS_MIN * plan.batch as u64
            && not_reached(&report).is_none();
        if held || best.as_ref().is_none_or(|(_, _, verdict): &(_, _, Verdict)| !verdict.passed()) {
            best = Some((report, latency_ns, verdict));
        }
        if stopped || is_hopeless || !search.advance(held) {
            break;
        }
    }
    let (mut report, latency_ns, mut verdict) = best.expect("the first rate was tried");
    if verdict.passed() {
        verdict.0 = harm;
    }
    report.interrupted |= watch.interrupt.signal().is_some();
    verdict.0.extend(Failure::rate_under("rate", report.rate_per_s, limits.rate));
    report.ramp = steps;
    Ok((report, latency_ns, verdict))
}

/// The same plan at another rate.
fn at_rate(plan: &Plan, per_s: f64) -> Plan {
    let mut plan = plan.clone();
    if let Pacing::Open { rate_per_s, .. } = &mut plan.pacing {
        *rate_per_s = per_s;
    }
    plan
}

/// The failure of a step that has fallen behind what was due. Random arrivals make that differ from the nominal rate.
fn not_reached(report: &Report) -> Option<Failure> {
    let (nominal_per_s, batch) = (report.plan.rate_per_s.unwrap_or(0.0), report.plan.batch as f64);
    let due = if report.scenario == "parked" {
        // It ends when each queue has its message, and counts no more. Arrivals vary by the square root of their number.
        let nominal = nominal_per_s * report.duration_s;
        nominal - 3.0 * nominal.sqrt()
    } else {
        // With consumer groups, more is received than sent.
        report.due.max(report.received) as f64
    };
    // The last requests are under way at the end, and a short warm-up does not make up for them.
    let shortest_s = report.percentiles.first().map_or(0.0, |point| point.us / 1e6);
    let under_way = 2.0 * batch + nominal_per_s * (shortest_s - report.plan.warmup_s).max(0.0);
    let least_per_s = (due * REACHED_SHARE - under_way) / report.duration_s.max(f64::MIN_POSITIVE);
    Failure::rate_under("reached rate", report.rate_per_s, Some(least_per_s))
}

/// The result of a search in a few lines: the highest rate that passed, and why the next one did not.
pub fn conclusion(steps: &[RampStep]) -> String {
    let by_rate = |a: &&RampStep, b: &&RampStep| a.rate_per_s.total_cmp(&b.rate_per_s);
    let passed = steps.iter().filter(|step| step.held).max_by(by_rate);
    let mut text = match passed {
        _ if steps.is_empty() => String::new(),
        Some(step) => format!("highest rate within the limits: {}\n", units::rate(step.rate_per_s)),
        None => "no rate passed\n".to_owned(),
    };
    if let Some(step) = steps.iter().filter(|step| !step.repeated && !step.failures.is_empty()).min_by(by_rate) {
        let at = if passed.is_some() { "at" } else { "even at" };
        text += &format!("  {at} {}: {}\n", units::rate(step.rate_per_s), step.failures.join("; "));
        text.extend(step.advice.iter().map(|advice| format!("  there {advice}\n")));
    }
    for (first, _) in steps.iter().zip(steps.iter().skip(1)).filter(|(first, second)| first.repeated && second.held) {
        text += &format!(
            "  only the first try failed at {}: {}\n",
            units::rate(first.rate_per_s),
            first.failures.join("; ")
        );
    }
    text
}

fn step_text(step: &RampStep) -> String {
    let latency = &step.latency_us;
    let figures = format!("p50 {}, p99 {}", units::micros(latency.p50), units::micros(latency.p99));
    let mut verdict = if step.held { "passed".into() } else { format!("failed: {}", step.failures.join("; ")) };
    verdict.extend(step.caveats.iter().filter(|_| step.held).map(|caveat| format!("; {caveat}")));
    let again = if step.repeated { "; it is tried again" } else { "" };
    format!("{:>14}  {figures}  {verdict}{again}", units::rate(step.rate_per_s))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rates that are tried on a server that can handle up to `capacity`, and the highest that passed.
    fn tried(first: f64, capacity: f64) -> (Vec<f64>, Option<f64>) {
        let mut search = Search { rate: first, passed: None, failed: None };
        let mut rates = vec![first];
        while search.advance(search.rate <= capacity) {
            rates.push(search.rate);
        }
        (rates, search.passed)
    }

    #[test]
    fn rates_double_until_one_fails_and_are_then_bisected() {
        let (rates, passed) = tried(1000.0, 5000.0);
        assert_eq!(rates[..6], [1000.0, 2000.0, 4000.0, 8000.0, 6000.0, 5000.0]);
        let passed = passed.unwrap();
        assert!(passed <= 5000.0 && passed > 5000.0 / PRECISION, "{passed}");
    }

    #[test]
    fn a_first_rate_that_fails_is_halved_until_one_passes() {
        let (rates, passed) = tried(1000.0, 100.0);
        assert_eq!(rates[..5], [1000.0, 500.0, 250.0, 125.0, 62.5]);
        assert!(passed.unwrap() > 100.0 / PRECISION);
    }

    #[test]
    fn a_step_is_held_against_what_was_due_and_not_against_its_nominal_rate() {
        let step = |due, rate_per_s| Report { due, received: due, rate_per_s, ..crate::cli::report::example() };
        assert!(not_reached(&step(80, 40.0)).is_none());
        assert!(not_reached(&Report { scenario: "parked".into(), ..step(20, 10.0) }).is_some());
        assert!(not_reached(&step(120, 50.0)).is_some());
    }

    #[test]
    fn the_search_ends_if_every_rate_fails() {
        let (rates, passed) = tried(1000.0, 0.0);
        assert_eq!(passed, None);
        assert!(rates.len() < 20, "{rates:?}");
    }
}

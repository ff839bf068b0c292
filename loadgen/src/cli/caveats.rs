//! What the figures of a run leave out. It is said with the verdict, which would otherwise promise too much.

use super::units::count;
use crate::{Outcome, Plan};

/// The caveats of a run, as clauses.
pub fn of(plan: &Plan, outcome: &Outcome) -> Vec<String> {
    let mut caveats = Vec::new();
    let failures = [
        (outcome.errors.values().sum(), "errors"),
        (outcome.findings.lost + outcome.tolerated.lost, "lost"),
        (outcome.findings.corrupted, "corrupted"),
        (outcome.still_buffered, "still buffered"),
    ];
    let failures = failures.iter().filter(|(number, _)| *number > 0);
    let failures: Vec<_> = failures.map(|(number, name)| format!("{} {name}", count(*number))).collect();
    if !failures.is_empty() {
        let (failures, measured) = (failures.join(", "), count(outcome.latency_ns.len()));
        caveats.push(format!(
            "failures are left out of the latencies and their limits ({failures}): those cover only the {measured} \
             messages that succeeded"
        ));
    }
    if let errors @ 1.. = outcome.warmup_errors.values().sum() {
        caveats.push(format!("{} errors before the measured part do not count", count(errors)));
    }
    if outcome.buffered > 0 {
        let buffered = count(outcome.buffered);
        caveats.push(format!("{buffered} messages were buffered: a broker's spool confirmed them, not its database"));
    }
    if outcome.findings.lost > 0 && outcome.ended_in_silence && plan.driver.is_on_disk() {
        caveats.push("the broker has not said that it has no more, so the lost messages may still be stored".into());
    }
    caveats
}

/// The lines that follow a verdict.
pub fn lines(caveats: &[String]) -> String {
    caveats.iter().map(|caveat| format!("  note: {caveat}\n")).collect::<Vec<_>>().concat()
}

//! The report as a table for the end of a run.

use std::fmt::Write as _;

use super::{
    report::{Latency, Report, TargetFigures, Tolerated},
    server::ServerUse,
    units,
};
use crate::run::with_words;

/// The least width of a column.
const WIDTH: usize = 13;

/// Renders a report as a table.
pub fn table(report: &Report) -> String {
    let mut text = format!("{}\n", headline(report));
    let warmup_s = if report.scenario == "parked" { 0.0 } else { report.plan.warmup_s };
    let measured = format!("measured {:.1} s after {warmup_s} s of warm-up", report.duration_s);
    let storage = if report.storage == "disk" { "on disk" } else { "in memory" };
    let interrupted = if report.interrupted { ", interrupted" } else { "" };
    let _ = writeln!(text, "{measured}, with the messages {storage}{interrupted}");
    let unused = report.unused.iter().map(ToString::to_string);
    for note in report.note.iter().chain(&report.advice).cloned().chain(unused) {
        let _ = writeln!(text, "NOTE: {note}");
    }
    text.push('\n');
    columns(
        &mut text,
        &[
            ("rate", units::rate(report.rate_per_s)),
            ("sent", units::count(report.sent)),
            ("received", units::count(report.received)),
            ("errors", units::count(report.errors)),
        ],
    );
    let latency = &report.latency_us;
    columns(
        &mut text,
        &[
            ("p50", units::micros(latency.p50)),
            ("p90", units::micros(latency.p90)),
            ("p99", units::micros(latency.p99)),
            ("p99.9", units::micros(latency.p999)),
            ("max", units::micros(latency.max)),
            ("mean", units::micros(latency.mean)),
        ],
    );
    columns(
        &mut text,
        &[
            ("lost", units::count(report.lost)),
            ("duplicated", units::count(report.duplicated)),
            ("reordered", units::count(report.reordered)),
            ("corrupted", units::count(report.corrupted)),
        ],
    );
    if let Some(server) = &report.server {
        columns(
            &mut text,
            &[
                ("CPU/message", server.cpu_us_per_message.map_or("-".into(), |us| format!("{us:.1} µs"))),
                ("server RSS", units::bytes(server.rss_bytes as f64)),
                ("peak RSS", units::bytes(server.peak_rss_bytes as f64)),
            ],
        );
    }
    let cpu = |used: &Option<ServerUse>| used.and_then(|used| used.cpu_us_per_message);
    let mut more = Vec::new();
    if let Some(us) = cpu(&report.postgres) {
        more.push(("PostgreSQL CPU/message", format!("{us:.1} µs")));
        more.push(("both", format!("{:.1} µs", us + cpu(&report.server).unwrap_or(0.0))));
    }
    if let Some(requests_per_s) = report.requests_per_s {
        more.push(("requests", units::rate(requests_per_s)));
    }
    if !more.is_empty() {
        columns(&mut text, &more);
    }
    targets(&mut text, &report.targets);
    if let (Some(share), Some(deadline_s)) = (report.in_time_share, report.plan.deadline_s) {
        let ([received, due], deadline) =
            ([report.received, report.due].map(units::count), units::micros(deadline_s * 1e6));
        // Rounded down, so that only all calls are 100 %.
        let percent = (share * 1e3).floor() / 10.0;
        let _ = writeln!(text, "{received} of {due} calls answered within {deadline}: {percent} %");
    }
    failures(&mut text, report);
    let Tolerated { lost, duplicated, reordered } = report.tolerated;
    for (count, what) in [(lost, "lost"), (duplicated, "duplicated"), (reordered, "reordered")] {
        if count > 0 {
            let _ = writeln!(text, "{} {what} in a failover, which the protocol allows", units::count(count));
        }
    }
    if let Some(gap) = &report.gap {
        let (length, place) = (units::micros(gap.length_us), format!("partition {} of {}", gap.partition, gap.queue));
        let _ = writeln!(text, "longest gap in service: {length}, from second {:.1}, at {place}", gap.from_s);
    }
    text
}

/// Appends a row for each broker, if there are several.
fn targets(text: &mut String, targets: &[TargetFigures]) {
    let Some(width) = targets.iter().map(|figures| figures.target.chars().count()).max() else { return };
    let mut row = |target: &str, cells: [String; 7]| {
        let _ = write!(text, "{target:width$}");
        cells.iter().for_each(|cell| _ = write!(text, "{cell:>WIDTH$}"));
        text.push('\n');
    };
    row("", ["received", "p50", "p99", "response p50", "response p99", "errors", "retries"].map(Into::into));
    let times = |count, latency: &Latency| {
        [latency.p50, latency.p99].map(|us| if count == 0 { "-".into() } else { units::micros(us) })
    };
    for figures in targets {
        let [received, errors, retries] = [figures.received, figures.errors, figures.retries].map(units::count);
        let [p50, p99] = times(figures.received, &figures.latency_us);
        let [response_p50, response_p99] = times(figures.responses, &figures.response_us);
        row(&figures.target, [received, p50, p99, response_p50, response_p99, errors, retries]);
    }
    text.push('\n');
}

/// Appends a line for each cause of failures. The first line of a cause has the brokers' words about it.
fn failures(text: &mut String, report: &Report) {
    let mut reasons = report.reasons.clone();
    for (name, counts) in [
        ("errors", &report.errors_by_kind),
        ("retries", &report.retries_by_kind),
        ("errors before the measured part", &report.warmup_errors_by_kind),
    ] {
        for (kind, count) in counts {
            let cause = with_words(kind, &reasons.remove(kind).unwrap_or_default());
            let _ = writeln!(text, "{} {name}: {cause}", units::count(*count));
        }
    }
    for (kind, words) in &reasons {
        let _ = writeln!(text, "also seen: {}", with_words(kind, words));
    }
}

/// A summary of the run in one line: scenario, driver, target and the main parameters.
pub fn headline(report: &Report) -> String {
    let Report { scenario, driver, target, plan, .. } = report;
    let target = match target.split_once(',') {
        Some((first, others)) => format!("{first} and {} more", others.split(',').count()),
        None => target.clone(),
    };
    let is_used = |name: &str| report.unused.iter().all(|unused| unused.setting != name);
    let style = match report.style.as_str() {
        "verbs" if is_used("style") => " by verbs",
        "pipelined" => ", pipelined",
        _ => "",
    };
    let mut shape = match scenario.as_str() {
        "request-reply" | "churn" | "durable-pipe" => format!("{} pairs", plan.pairs),
        "fan-out" => format!("{} groups", plan.groups),
        "parked" => format!("{} long polls", plan.parked),
        "jobs" => format!("{} workers, {} a job", plan.connections, units::micros(plan.work_s.unwrap_or(0.0) * 1e6)),
        _ => format!("{} connections", plan.connections),
    };
    let work_s = plan.work_s.filter(|_| scenario != "jobs");
    shape.extend(work_s.map(|work_s| format!(", {} a call", units::micros(work_s * 1e6))));
    for (name, number) in [
        ("depth", plan.depth),
        ("batch", plan.batch),
        ("queues", plan.queues),
        ("partitions", plan.partitions),
        ("across", plan.across),
    ] {
        if number > 1 && is_used(name) {
            let _ = write!(shape, ", {name} {number}");
        }
    }
    shape.extend(plan.replicas.map(|replicas| format!(", replicas {replicas}")));
    format!("{scenario}{style} · {driver} at {target} · {} · {shape} · {} bytes", report.pacing_text(), plan.size)
}

/// Appends a line of names above a line of values. Each column is as wide as it needs, and wide enough for the tables
/// to line up.
fn columns(text: &mut String, cells: &[(&str, String)]) {
    let mut names = String::new();
    let mut values = String::new();
    for (name, value) in cells {
        let width = WIDTH.max(name.chars().count() + 2).max(value.chars().count() + 2);
        let _ = write!(names, "{name:>width$}");
        let _ = write!(values, "{value:>width$}");
    }
    let _ = write!(text, "{names}\n{values}\n\n");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::report::example;

    #[test]
    fn the_table_lines_up() {
        let text = table(&example());
        let expected = "\
request-reply · queen at http://127.0.0.1:6632 · open loop, 50.0/s (poisson) · 8 pairs · 256 bytes
measured 2.0 s after 2 s of warm-up, with the messages in memory

         rate         sent     received       errors
       50.0/s          100          100            0
";
        assert!(text.starts_with(expected), "{text}");
        let latency = text.lines().skip_while(|line| !line.contains("p99.9")).nth(1).unwrap();
        assert!(latency.contains("5.00 ms") && latency.contains("10.0"), "{text}");
    }

    #[test]
    fn errors_are_listed_by_cause_and_an_interruption_is_mentioned() {
        let mut report = example();
        report.errors = 3;
        report.errors_by_kind.insert("queue_full".into(), 3);
        report.interrupted = true;
        let text = table(&report);
        assert!(text.contains("3 errors: queue_full"), "{text}");
        assert!(text.contains(", interrupted"), "{text}");
    }
}

//! `queen slow`: the slowest requests of the last minutes, and where their time went.

use std::{cmp::Reverse, thread, time::Duration};

use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::{
    Context,
    client::Client,
    error::{Error, Result},
    output::{
        cells::{self, micros, plain, seconds, size},
        duration, safe,
    },
};

/// What the causes mean, for those that a table shows.
const CAUSES: [(&str, &str); 7] = [
    ("turn", "waiting while the shard served others"),
    ("work", "the request's own work"),
    ("lane", "waiting for another shard"),
    ("store", "waiting for the database"),
    ("socket", "reading from the client, or writing to it"),
    ("kernel", "the kernel ran something else on the core"),
    ("peer", "waiting for another broker"),
];

/// The same for the parts of a call.
const CALL_PARTS: [(&str, &str); 3] = [
    ("queue", "waiting for a worker"),
    ("worker", "the worker had it"),
    ("peer", "the way to the broker of its queue and back"),
];

/// How long an older member may take when it is asked directly. Behind a load balancer its address may lead nowhere.
const OLDER_MEMBER_TIMEOUT: Duration = Duration::from_millis(750);

/// Show the slowest requests of the last minutes, and where their time went
///
/// The cause is the largest part of a request's time. A wait that the client asked for, as in a pop, does not count.
/// Calls have a table of their own, with their whole time.
#[derive(Debug, clap::Args)]
pub(crate) struct Slow {
    /// How many requests to show
    #[arg(short = 'n', long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
    /// Show the requests of all members. Exits with 1 if one is missing
    #[arg(long)]
    cluster: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    server_id: String,
    now_ms: u64,
    window_seconds: u64,
    threshold_us: u64,
    requests: Vec<Map<String, Value>>,
    #[serde(default)]
    calls: Vec<Map<String, Value>>,
    /// The members that it covers. `None` if it is the report of one broker.
    brokers: Option<Vec<String>>,
    #[serde(default)]
    members: Vec<Member>,
    #[serde(default)]
    missing: Vec<Missing>,
}

#[derive(Debug, Deserialize)]
struct Missing {
    id: String,
    reason: String,
    error: String,
}

#[derive(Debug, Deserialize)]
struct Members {
    members: Vec<Member>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Member {
    id: String,
    http_addr: String,
}

impl Slow {
    pub(crate) fn run(self, context: &Context) -> Result {
        let own = self.ask(&context.client, self.cluster)?;
        let (window_s, threshold_us) = (own.window_seconds, own.threshold_us);
        let others = if self.cluster { self.ask_others(&context.client, &own)? } else { Vec::new() };
        let (mut brokers, mut requests, mut calls, mut failed) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for (id, report) in [(own.server_id.clone(), Ok(own))].into_iter().chain(others) {
            match report {
                Ok(report) => {
                    brokers.push(id.clone());
                    brokers.extend(report.brokers.iter().flatten().filter(|other| **other != id).cloned());
                    requests.extend(report.rows(&report.requests));
                    calls.extend(report.rows(&report.calls));
                }
                Err(error) => failed.push(json!({ "serverId": id, "error": error.to_string() })),
            }
        }
        for rows in [&mut requests, &mut calls] {
            rows.sort_by_key(|row| Reverse(row["totalUs"].as_u64()));
            rows.truncate(self.limit.into());
        }
        let document = json!({
            "brokers": brokers, "windowSeconds": window_s, "thresholdUs": threshold_us, "requests": requests,
            "calls": calls, "failed": failed,
        });
        context.report(&document, || {
            if !requests.is_empty() || !calls.is_empty() {
                let tables = [
                    (!requests.is_empty()).then(|| table(&requests)),
                    (!calls.is_empty()).then(|| table_of_calls(&calls)),
                ];
                return tables.into_iter().flatten().collect::<Vec<_>>().join("\n");
            }
            let (threshold, window) = (Duration::from_micros(threshold_us), Duration::from_secs(window_s));
            let brokers = brokers.join(", ");
            format!(
                "No request to {} took over {} in the last {}\n",
                safe(&brokers),
                duration(threshold),
                duration(window)
            )
        })?;
        let missing = failed
            .iter()
            .map(|member| format!("{} is missing: {}", plain(&member["serverId"]), plain(&member["error"])));
        if failed.is_empty() { Ok(()) } else { Err(Error::Failed(missing.collect::<Vec<_>>().join(". "))) }
    }

    fn ask(&self, client: &Client, of_cluster: bool) -> Result<Report> {
        client.get(&format!("/api/v1/slow?limit={}{}", self.limit, if of_cluster { "&cluster=true" } else { "" }))
    }

    /// The members that a broker's report lacks. Older releases exchange no reports, so they are asked directly.
    fn ask_others(&self, client: &Client, own: &Report) -> Result<Vec<(String, Result<Report>)>> {
        if own.brokers.is_none() {
            let Members { members } = client.get(crate::status::LIVE)?;
            let others = members.iter().filter(|member| member.id != own.server_id);
            return Ok(self.ask_directly(client, others, client.timeout()));
        }
        let (older, silent): (Vec<_>, Vec<_>) = own.missing.iter().partition(|of| of.reason == "olderRelease");
        let older = own.members.iter().filter(|member| older.iter().any(|of| of.id == member.id));
        let mut reports = self.ask_directly(client, older, OLDER_MEMBER_TIMEOUT);
        reports.extend(silent.iter().map(|of| (of.id.clone(), Err(Error::Failed(of.error.clone())))));
        Ok(reports)
    }

    /// Asks members at the same time, so that their timeouts do not add up.
    fn ask_directly<'m>(
        &self,
        client: &Client,
        members: impl Iterator<Item = &'m Member>,
        timeout: Duration,
    ) -> Vec<(String, Result<Report>)> {
        let ask = |member: &Member| match self.ask(&client.member(&member.http_addr, timeout)?, false)? {
            report if report.server_id == member.id => Ok(report),
            report => Err(Error::Failed(format!("{} has answered at {}", report.server_id, member.http_addr))),
        };
        thread::scope(|scope| {
            let asked: Vec<_> = members.map(|member| scope.spawn(move || (member.id.clone(), ask(member)))).collect();
            asked.into_iter().map(|asked| asked.join().expect("asking does not panic")).collect()
        })
    }
}

impl Report {
    /// Its requests or calls, each with its broker and with its age by the report's clock.
    fn rows(&self, rows: &[Map<String, Value>]) -> impl Iterator<Item = Value> {
        rows.iter().cloned().map(move |mut request| {
            request.entry("serverId").or_insert_with(|| json!(self.server_id));
            let mut row = Value::Object(request);
            row["ageSeconds"] = json!(row["atMs"].as_u64().map(|at_ms| self.now_ms.saturating_sub(at_ms) / 1000));
            row
        })
    }
}

fn table(requests: &[Value]) -> String {
    let text = cells::table(
        requests,
        &[
            ("TOOK", "/totalUs", micros),
            ("CAUSE", "", parts),
            ("AGO", "/ageSeconds", seconds),
            ("BROKER", "/serverId", plain),
            ("SHARD", "/shard", plain),
            ("ROUTE", "/route", plain),
            ("SIZE", "/bytes", size),
            ("QUEUE", "/queue", plain),
        ],
    );
    with_key(text, requests, &CAUSES)
}

fn table_of_calls(calls: &[Value]) -> String {
    let text = cells::table(
        calls,
        &[
            ("CALL TOOK", "/totalUs", micros),
            ("CAUSE", "", parts),
            ("AGO", "/ageSeconds", seconds),
            ("BROKER", "/serverId", plain),
            ("OUTCOME", "/outcome", plain),
            ("QUEUE", "/queue", plain),
        ],
    );
    with_key(text, calls, &CALL_PARTS)
}

/// Explains the causes that a table shows.
fn with_key(mut text: String, rows: &[Value], causes: &[(&str, &str)]) -> String {
    text.push('\n');
    let shown = |cause: &str| rows.iter().any(|row| parts(row).contains(cause));
    text.extend(
        causes.iter().filter(|(cause, _)| shown(cause)).map(|(cause, meaning)| format!("{cause}: {meaning}\n")),
    );
    text
}

/// The parts of a request's time that are a tenth of it or more, the largest first.
fn parts(request: &Value) -> String {
    let total_us = request["totalUs"].as_u64().unwrap_or(0).max(1);
    let parts = request["partsUs"].as_object().into_iter().flatten();
    let mut shares: Vec<_> =
        parts.map(|(name, us)| (us.as_u64().unwrap_or(0).saturating_mul(100) / total_us, name)).collect();
    shares.sort_by_key(|&(percent, _)| Reverse(percent));
    let large = shares.iter().filter(|(percent, _)| *percent >= 10);
    large.map(|(percent, name)| format!("{name} {percent} %")).collect::<Vec<_>>().join(", ")
}

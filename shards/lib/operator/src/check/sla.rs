//! `queen check sla`: whether queues keep the targets in their option `sla`.

use std::{thread, time::Duration};

use serde::Deserialize;
use serde_json::Value;

use super::{Metric, State, Verdict};
use crate::{
    client::{Client, escaped},
    error::{Error, Result},
    members,
    output::counted,
    status::LIVE,
};

/// A broker needs some seconds to learn of a new target and to count what is overdue. So an unknown result is asked for again.
const RETRIES: usize = 6;
const RETRY_PAUSE: Duration = Duration::from_millis(600);

/// Check whether queues keep their option sla, over all brokers of the cluster
///
/// The burn rate says how many times as many messages are late as the target allows. That includes those which still wait.
/// A target on deliveries also warns if more of the queue's calls have failed in the last hour than it allows.
/// The worst queue decides. The result is unknown if no queue has a target, or if all is well but a member does not answer.
#[derive(Debug, clap::Args)]
pub(crate) struct Sla {
    /// Only the queues with this name, of all tenants
    #[arg(short, long)]
    queue: Option<String>,
    /// The burn rate of the last five minutes above which it warns
    #[arg(short, long, value_name = "RATE", default_value = "1", value_parser = burn_rate)]
    warning: f64,
    /// The burn rate of the last hour above which it is critical
    #[arg(short, long, value_name = "RATE", default_value = "1", value_parser = burn_rate)]
    critical: f64,
    /// The result for a queue without messages in the last hour
    #[arg(long, value_name = "STATE", default_value = "ok")]
    idle: State,
    /// Count only this broker's deliveries since its start. A shared database's overdue messages still count in full
    #[arg(long)]
    local: bool,
}

fn burn_rate(text: &str) -> std::result::Result<f64, &'static str> {
    text.parse().ok().filter(|rate: &f64| rate.is_finite() && *rate >= 0.0).ok_or("it takes a number, as in 14.4")
}

#[derive(Deserialize)]
struct Live {
    slas: Option<Vec<Row>>,
    #[serde(flatten)]
    rest: Value,
}

#[derive(Deserialize)]
struct Row {
    name: String,
    tenant: Option<String>,
    kind: String,
    target: String,
    state: String,
    overdue: Option<u64>,
    last5m: Window,
    last1h: Window,
    calls1h: Option<Calls>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Calls {
    calls: u64,
    failed: u64,
    burn_rate: f64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Window {
    messages: u64,
    missed: u64,
    burn_rate: f64,
}

impl Sla {
    pub(super) fn judge(&self, client: &Client) -> Result<Verdict> {
        let (mut verdict, mut live) = self.judge_now(client)?;
        for _ in 0..RETRIES {
            if verdict.state != State::Unknown || !members::missing(&live).is_empty() {
                break;
            }
            thread::sleep(RETRY_PAUSE);
            (verdict, live) = self.judge_now(client)?;
        }
        for member in members::missing(&live) {
            verdict.summary += &format!("; {member}");
            if verdict.state == State::Ok {
                verdict.state = State::Unknown;
            }
        }
        if !self.local && live["cluster"] != true && live["members"].get(1).is_some() {
            verdict.summary += "; this broker runs an older release, and counts only its own deliveries";
        }
        Ok(verdict)
    }

    /// The verdict on what the broker reports, and the rest of its report.
    fn judge_now(&self, client: &Client) -> Result<(Verdict, Value)> {
        let scope = if self.local { "" } else { "&cluster=true" };
        let query = self.queue.as_ref().map(|queue| format!("&slaQueue={}", escaped(queue))).unwrap_or_default();
        let Live { slas: Some(rows), rest } = client.get(&format!("{LIVE}{scope}{query}"))? else {
            let causes = "it is of an older release, is too busy, or names no queues without a token";
            return Err(Error::Failed(format!("{} reports no SLAs: {causes}", client.url())));
        };
        Ok((self.worst_of(&rows), rest))
    }

    fn worst_of(&self, rows: &[Row]) -> Verdict {
        // Of equal ones this takes the last, and the broker lists the worst first. A known miss matters more than a doubt.
        let urgency = |of: &Verdict| (of.state == State::Critical, of.state == State::Warning, of.state);
        let verdicts: Vec<_> = rows.iter().rev().map(|row| self.verdict_on(row)).collect();
        let failing = verdicts.iter().filter(|verdict| verdict.state != State::Ok).count() as u64;
        let Some(mut worst) = verdicts.into_iter().max_by_key(urgency) else {
            let name = self.queue.as_ref().map(|queue| format!(" {queue:?}")).unwrap_or_default();
            return Verdict::bare(State::Unknown, format!("no queue{name} has the option sla"));
        };
        if failing > 1 {
            worst.summary += &format!("; also not OK: {}", counted(failing - 1, "other queue"));
        }
        worst
    }

    fn verdict_on(&self, row: &Row) -> Verdict {
        let Row { name, tenant, kind, target, state: word, overdue, last5m, last1h, calls1h } = row;
        let failing = calls1h.as_ref().filter(|calls| calls.burn_rate > self.warning);
        let short = Metric { warning: Some(self.warning), ..Metric::new("burn_5m", "").at(last5m.burn_rate) };
        let long = Metric { critical: Some(self.critical), ..Metric::new("burn_1h", "").at(last1h.burn_rate) };
        let state = match short.state().max(long.state()) {
            State::Ok if failing.is_some() => State::Warning,
            State::Ok if overdue.is_none() => State::Unknown,
            State::Ok if word == "idle" => self.idle,
            state => state,
        };
        let tenant = tenant.as_ref().map(|tenant| format!(" of {tenant}")).unwrap_or_default();
        let waiting = overdue.map_or_else(|| "an unknown number".to_owned(), |overdue| overdue.to_string());
        let mut summary = format!(
            "{kind} queue {name:?}{tenant}, {target}: {word}; {} of {} missed in the last hour, {waiting} overdue",
            last1h.missed, last1h.messages
        );
        if let Some(Calls { calls, failed, .. }) = failing {
            summary +=
                &format!(", but {failed} of {calls} calls have failed. A target with \"replied within\" counts those");
        }
        let overdue = Metric { value: overdue.map(|overdue| overdue as f64), ..Metric::new("overdue", "") };
        Verdict { state, summary, metrics: vec![short, long, overdue] }
    }
}

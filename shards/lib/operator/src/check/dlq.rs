//! `queen check dlq`: how many dead letters queues have, and why.

use serde::Deserialize;

use super::{Metric, State, Verdict};
use crate::{
    client::Client,
    dlq::ErrorCounts,
    error::{Error, Result},
    output::counted,
    queue::{Contents, Totals},
};

/// The broker's limits for its list of queues with their counts.
const PAGE_ROWS: usize = 1000;
const OFFSET_MAX: usize = 10_000;

/// Check the number of dead letters in durable queues
///
/// The queue with the most decides, and its most frequent error is named if the token may read the queue. Without
/// thresholds, any dead letter is a warning.
#[derive(Debug, clap::Args)]
pub(crate) struct Dlq {
    /// Only this queue
    #[arg(short, long, value_parser = crate::not_empty)]
    queue: Option<String>,
    /// The number of dead letters in a queue above which it warns
    #[arg(short, long, value_name = "N")]
    warning: Option<u32>,
    /// The number above which it is critical
    #[arg(short, long, value_name = "N")]
    critical: Option<u32>,
}

#[derive(Deserialize)]
struct Page {
    queues: Vec<Listed>,
}

#[derive(Deserialize)]
struct Listed {
    name: String,
    messages: Totals,
}

impl Dlq {
    pub(super) fn judge(&self, client: &Client) -> Result<Verdict> {
        let warning = self.warning.or(self.critical.is_none().then_some(0));
        let metric = Metric::new("letters", "").limited(warning.map(f64::from), self.critical.map(f64::from))?;
        client.check_tenant()?;
        let queues = self.letters_by_queue(client)?;
        let Some((most, name)) = queues.iter().max().filter(|(most, _)| *most > 0) else {
            let summary = format!("no dead letters in {}", counted(queues.len() as u64, "queue"));
            return Ok(Verdict { state: State::Ok, summary, metrics: vec![metric.at(0.0)] });
        };
        let mut summary = format!("{name:?} has {}", counted(*most, "dead letter"));
        // The verdict stands without it, for a token that may only describe the queue and at an older broker.
        if let Some(error) = ErrorCounts::first(client, name).ok().and_then(|counts| counts.most_frequent()) {
            summary += &format!(", {error}");
        }
        let failing = queues.iter().filter(|(letters, _)| metric.at(*letters as f64).state() != State::Ok).count();
        if failing > 1 {
            summary += &format!("; also not OK: {}", counted(failing as u64 - 1, "other queue"));
        }
        let metric = metric.at(*most as f64);
        Ok(Verdict { state: metric.state(), summary, metrics: vec![metric] })
    }

    fn letters_by_queue(&self, client: &Client) -> Result<Vec<(u64, String)>> {
        if let Some(name) = &self.queue {
            return Ok(vec![(Contents::require(client, name)?.totals.dead_letter, name.clone())]);
        }
        let mut queues = Vec::new();
        for offset in (0..=OFFSET_MAX).step_by(PAGE_ROWS) {
            let page: Page = client.get(&format!("/api/v1/status/queues?limit={PAGE_ROWS}&offset={offset}"))?;
            queues.extend(page.queues.into_iter().map(|row| (row.messages.dead_letter, row.name)));
            if queues.len() < offset + PAGE_ROWS {
                return Ok(queues);
            }
        }
        Err(Error::Failed(format!("the broker lists only the first {} queues: name one with --queue", queues.len())))
    }
}

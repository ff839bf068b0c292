//! Dead letters by error: their counts, and the redrive of those with one error. The broker does the searching.

use std::{cmp::Reverse, time::Duration};

use queen_wire::durable::ErrorId;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{DLQ, Filter, REDRIVE_STEP, Redrive};
use crate::{
    Context,
    client::{Client, Request, Retry},
    error::Result,
    output::{self, Format, Progress, Table, counted, shortened},
    queue::Durable,
};

/// How long the broker counts for one request.
const COUNT_TIME: Duration = Duration::from_secs(2);

/// The most errors that are listed.
const LISTED_MAX: usize = 100;

/// How much of an error a table or a sentence shows.
const ERROR_COLUMNS: usize = 80;

/// Dead letters of a queue, counted by error.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct ErrorCounts {
    queue: String,
    counted: u64,
    errors: Vec<ErrorCount>,
    /// The counted letters that are not in `errors`.
    other: u64,
    /// If not, the counts in `errors` are lower bounds.
    exact: bool,
    #[serde(skip_serializing)]
    start: String,
    /// It is set if the counts are partial.
    next: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct ErrorCount {
    error_id: String,
    error: String,
    truncated: bool,
    count: u64,
}

impl ErrorCount {
    fn text(&self) -> String {
        shortened(&format!("{}{}", self.error, if self.truncated { "…" } else { "" }), ERROR_COLUMNS)
    }
}

impl ErrorCounts {
    /// As many as the broker counts for one request.
    pub(crate) fn first(client: &Client, queue: &str) -> Result<Self> {
        client.call(&request(queue, &Filter::default()))
    }

    fn all(client: &Client, queue: &str, filter: &Filter) -> Result<Self> {
        Durable::require(client, queue)?;
        let progress = Progress::items("counting dead letters", None);
        let part = |after: Option<&str>| {
            client.call::<Self>(&request(queue, filter).with("after", after).retrying(Retry::Briefly))
        };
        let mut sum = part(None)?;
        while let Some(after) = sum.next.take() {
            progress.set(sum.counted);
            sum.add(part(Some(&after))?);
        }
        Ok(sum)
    }

    fn add(&mut self, part: Self) {
        // An error that one side lists may be among the other side's unlisted ones.
        self.exact &= part.exact && self.other + part.other == 0;
        (self.counted, self.next) = (self.counted + part.counted, part.next);
        for row in part.errors {
            match self.errors.iter_mut().find(|sum| sum.error_id == row.error_id) {
                Some(sum) => sum.count += row.count,
                None => self.errors.push(row),
            }
        }
        self.errors.sort_by_key(|row| Reverse(row.count));
        self.errors.truncate(LISTED_MAX);
        self.other = self.counted.saturating_sub(self.errors.iter().map(|row| row.count).sum());
    }

    /// The most frequent error in words.
    pub(crate) fn most_frequent(&self) -> Option<String> {
        let bound = if self.exact && self.next.is_none() { "" } else { "at least " };
        self.errors.first().map(|row| format!("{bound}{} with the error \"{}\"", row.count, row.text()))
    }

    /// The most frequent errors, and what the table leaves out.
    pub(crate) fn table(&self, rows_max: usize) -> String {
        let (mut table, mut other) = (Table::new(&["LETTERS", "ERROR ID", "ERROR"]).right(&[0]), self.counted);
        for row in self.errors.iter().take(rows_max) {
            table.row([row.count.to_string(), row.error_id.clone(), row.text()]);
            other = other.saturating_sub(row.count);
        }
        if other > 0 {
            table.row([other.to_string().as_str(), "-", "(others)"]);
        }
        let mut text = table.to_string();
        if !self.exact {
            text += "There are so many different errors that these counts are lower bounds.\n";
        }
        if self.next.is_some() {
            text +=
                &format!("These are the first {}; `queen dlq errors` counts all.\n", counted(self.counted, "letter"));
        }
        text
    }
}

fn request(queue: &str, filter: &Filter) -> Request {
    Request::get(&format!("{DLQ}/errors"))
        .with("queue", Some(queue))
        .with("consumerGroup", filter.group.as_deref())
        .with("partition", filter.partition.as_deref())
        .with("errorId", filter.error().map(|id| id.to_string()).as_deref())
        .waiting(COUNT_TIME)
}

pub(super) fn list(context: &Context, queue: &str, filter: &Filter) -> Result {
    let counts = ErrorCounts::all(&context.client, queue, filter)?;
    Ok(match context.format {
        Format::Json => output::print_json(&counts),
        Format::Table if counts.counted == 0 => output::print("No dead letters\n"),
        Format::Table => output::print(&counts.table(LISTED_MAX)),
    }?)
}

impl Redrive<'_> {
    /// Puts back the letters that have an error now. The broker's cursor leaves out those that fail later.
    pub(super) fn by_error(&mut self, error: ErrorId) -> Result {
        let selection = self.selection;
        let counts = ErrorCounts::all(self.client, &selection.queue, &selection.filter)?;
        let Some(row) = counts.errors.first() else {
            output::note("no dead letter has exactly this error; `queen dlq errors` lists the errors with their ids");
            return Ok(());
        };
        let total = row.count.min(selection.limit.map_or(u64::MAX, u64::from));
        let progress = self.begin(total, &format!(" with the error \"{}\"", row.text()))?;
        let mut after = Some(counts.start);
        while after.is_some() && self.redriven < total {
            let limit = (total - self.redriven).min(REDRIVE_STEP);
            let partition = &selection.filter.partition;
            let body = json!({ "errorId": error.to_string(), "partition": partition, "after": after, "limit": limit });
            after = self.send(body, &progress)?.next;
        }
        Ok(())
    }
}

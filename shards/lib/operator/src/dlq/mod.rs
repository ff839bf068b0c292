//! `queen dlq`: the messages that consumer groups have given up.
//!
//! A change is bounded by the letters that were counted for its question. So letters that arrive meanwhile stay, and a
//! message that fails again at once cannot keep a redrive going.

mod errors;

use std::{
    collections::{BTreeMap, VecDeque},
    ops::ControlFlow,
    time::Duration,
};

use queen_wire::durable::ErrorId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json, value::RawValue};

pub(crate) use self::errors::ErrorCounts;
use crate::{
    Context,
    client::{Client, Request, Retry},
    error::{Error, Result, unless},
    output::{self, Format, PART_ROWS, Progress, Table, confirm, counted, safe, safe_json, shortened},
    queue::Durable,
};

const DLQ: &str = "/api/v1/dlq";

/// How many letters one request deletes. Their ids are in its URL.
const DELETE_STEP: usize = 100;

/// How many letters one request puts back, and how long the broker may work on it.
const REDRIVE_STEP: u64 = 2000;
const REDRIVE_TIME: Duration = Duration::from_secs(10);

/// How much of an error and of a payload a list shows.
const PREVIEW_COLUMNS: usize = 40;

/// List, count, show, put back and delete dead letters
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List dead letters, the newest first
    #[command(alias = "list")]
    Ls {
        /// Only those of this queue
        #[arg(value_parser = crate::not_empty)]
        queue: Option<String>,
        #[command(flatten)]
        filter: Filter,
        /// Only the newest N
        #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        limit: Option<u64>,
    },
    /// Count a queue's dead letters by error, the most frequent first
    Errors {
        /// The queue
        #[arg(value_parser = crate::not_empty)]
        queue: String,
        #[command(flatten)]
        filter: Filter,
    },
    /// Show a dead letter with its headers and its whole payload
    Show {
        /// The queue
        #[arg(value_parser = crate::not_empty)]
        queue: String,
        /// The letter's id, as in the list
        id: String,
    },
    /// Put dead letters back into a queue
    ///
    /// Each becomes a new message, once, which all groups get unless --group-only is given.
    Redrive {
        #[command(flatten)]
        selection: Selection,
        /// Another queue to put them into
        #[arg(long, value_name = "QUEUE", value_parser = crate::not_empty)]
        to: Option<String>,
        /// Only the group of --group gets them again
        #[arg(long, requires = "group", conflicts_with = "to")]
        group_only: bool,
    },
    /// Delete dead letters
    #[command(alias = "delete")]
    Rm {
        #[command(flatten)]
        selection: Selection,
    },
}

#[derive(Debug, Default, clap::Args)]
pub(crate) struct Filter {
    /// Only those that this group has given up
    #[arg(short, long, value_parser = crate::not_empty)]
    group: Option<String>,
    /// Only those of this partition
    #[arg(short, long, value_parser = crate::not_empty)]
    partition: Option<String>,
    /// Only those with exactly this error
    #[arg(long, value_name = "TEXT", conflicts_with = "error_id")]
    error: Option<String>,
    /// Only those whose error has this id, as in `queen dlq errors`
    #[arg(long, value_name = "ID")]
    error_id: Option<ErrorId>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    /// The queue
    #[arg(value_parser = crate::not_empty)]
    queue: String,
    /// Only the letters with these ids, up to 500
    #[arg(value_name = "ID", num_args = 0..=500, value_parser = crate::not_empty)]
    ids: Vec<String>,
    #[command(flatten)]
    filter: Filter,
    /// Only the oldest N. A redrive by error takes the first N, partition by partition
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Letter {
    id: String,
    queue: String,
    partition: String,
    #[serde(rename(deserialize = "consumerGroup"))]
    group: String,
    transaction_id: String,
    failed_at: String,
    #[serde(rename(deserialize = "retryCount"))]
    retries: i64,
    #[serde(rename(deserialize = "errorMessage"))]
    error: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    headers: Option<Box<RawValue>>,
    #[serde(rename(deserialize = "data"))]
    payload: Box<RawValue>,
}

#[derive(Debug, Deserialize)]
struct Page {
    messages: Vec<Letter>,
    pagination: Pagination,
}

#[derive(Debug, Deserialize)]
struct Pagination {
    next: Option<String>,
}

/// The answer to a deletion or a redrive.
#[derive(Debug, Deserialize)]
struct Settled {
    #[serde(rename = "deleted", alias = "redriven")]
    count: u64,
    #[serde(default)]
    remaining: u64,
    next: Option<String>,
    warning: Option<String>,
}

impl Command {
    pub(crate) fn run(self, context: &Context) -> Result {
        match self {
            Self::Ls { queue, filter, limit } => list(context, queue.as_deref(), &filter, limit.unwrap_or(u64::MAX)),
            Self::Errors { queue, filter } => errors::list(context, &queue, &filter),
            Self::Show { queue, id } => show(context, &queue, &id),
            Self::Redrive { selection, to, group_only } => selection.redrive(context, to.as_deref(), group_only),
            Self::Rm { selection } => selection.delete(context),
        }
    }
}

impl Filter {
    fn error(&self) -> Option<ErrorId> {
        self.error.as_deref().map(ErrorId::of).or(self.error_id)
    }

    /// Visits the letters, the newest first. Only one page of them is in memory.
    fn each(
        &self,
        client: &Client,
        queue: Option<&str>,
        mut visit: impl FnMut(Letter) -> Result<ControlFlow<()>>,
    ) -> Result {
        if let Some(queue) = queue {
            Durable::require(client, queue)?;
        }
        let (mut after, error) = (None, self.error());
        loop {
            let request = Request::get(DLQ).with("limit", Some("1000")).with("queue", queue);
            let request = request.with("consumerGroup", self.group.as_deref()).with("after", after.as_deref());
            let page: Page = client.call(&request.retrying(Retry::Briefly))?;
            for letter in page.messages {
                let is_wanted = self.partition.as_ref().is_none_or(|partition| letter.partition == *partition)
                    && error.is_none_or(|error| ErrorId::of(&letter.error) == error);
                if is_wanted && visit(letter)?.is_break() {
                    return Ok(());
                }
            }
            after = page.pagination.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }
}

fn list(context: &Context, queue: Option<&str>, filter: &Filter, limit: u64) -> Result {
    const OPENING: &str = "{\"deadLetters\":[";
    let mut table = Table::new(&["ID", "FAILED", "QUEUE", "PARTITION", "GROUP", "ERROR", "PAYLOAD"]);
    let mut progress = (context.format == Format::Table).then(|| Progress::items("reading dead letters", None));
    let mut count = 0;
    filter.each(&context.client, queue, |letter| {
        if context.format == Format::Table {
            if count > 0 && count % PART_ROWS as u64 == 0 {
                // From here on the table itself shows the progress.
                progress = None;
                output::print(&std::mem::take(&mut table).to_string())?;
            }
            let [error, payload] = [&letter.error, letter.payload.get()].map(|text| shortened(text, PREVIEW_COLUMNS));
            table.row([letter.id, letter.failed_at, letter.queue, letter.partition, letter.group, error, payload]);
            progress.iter().for_each(|progress| progress.advance(1));
        } else {
            // The document is written as it comes, because the payloads may not fit into memory.
            let json = serde_json::to_string(&letter).map_err(std::io::Error::from)?;
            output::print(&format!("{}{}", if count == 0 { OPENING } else { "," }, safe_json(&json)))?;
        }
        count += 1;
        Ok(if count < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    drop(progress);
    Ok(output::print(&match (context.format, count) {
        (Format::Json, 0) => format!("{OPENING}]}}\n"),
        (Format::Json, _) => "]}\n".to_owned(),
        (Format::Table, 0) => "No dead letters\n".to_owned(),
        (Format::Table, _) => table.to_string(),
    })?)
}

fn missing(queue: &str, id: &str) -> Error {
    Error::Failed(format!("the queue {queue:?} has no such dead letter: {id:?}; `queen dlq ls` lists their ids"))
}

fn show(context: &Context, queue: &str, id: &str) -> Result {
    let mut found = None;
    Filter::default().each(&context.client, Some(queue), |letter| {
        found = Some(letter).filter(|letter| letter.id == id);
        Ok(if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    let letter = found.ok_or_else(|| missing(queue, id))?;
    if context.format == Format::Json {
        return Ok(output::print_json(&letter)?);
    }
    let mut table = Table::default();
    for row in [
        ["Id", &letter.id],
        ["Queue", &letter.queue],
        ["Partition", &letter.partition],
        ["Group", &letter.group],
        ["Transaction id", &letter.transaction_id],
        ["Failed", &letter.failed_at],
        ["Retries", &letter.retries.to_string()],
    ] {
        table.row(row);
    }
    table.lines("Error", &letter.error);
    if let Some(headers) = &letter.headers {
        table.row(["Headers", headers.get()]);
    }
    Ok(output::print(&format!("{table}\n{}\n", safe(letter.payload.get())))?)
}

impl Selection {
    /// Goes through the selected letters, the newest first, and keeps what `keep` takes of the oldest `limit`.
    fn find<T>(&self, client: &Client, mut keep: impl FnMut(Letter) -> T) -> Result<VecDeque<T>> {
        let (mut found, progress) = (VecDeque::new(), Progress::items("counting dead letters", None));
        let mut unseen: Vec<_> = self.ids.iter().collect();
        self.filter.each(client, Some(&self.queue), |letter| {
            if self.ids.is_empty() || self.ids.contains(&letter.id) {
                unseen.retain(|id| **id != letter.id);
                if self.limit.is_some_and(|limit| found.len() == limit as usize) {
                    found.pop_front();
                }
                found.push_back(keep(letter));
                progress.advance(1);
            }
            Ok(ControlFlow::Continue(()))
        })?;
        unseen.first().map_or(Ok(found), |id| Err(missing(&self.queue, id).and("nothing was changed")))
    }

    fn delete(&self, context: &Context) -> Result {
        let (client, queue) = (&context.client, &self.queue);
        let deleted = match unless("forbidden", self.find(client, |letter| letter.id.into_boxed_str()))? {
            Some(ids) => self.delete_found(client, &Vec::from(ids))?,
            None => self.delete_unseen(client)?,
        };
        let line = format!("Deleted {} of {queue:?}", counted(deleted, "dead letter"));
        context.say(&json!({ "queue": queue, "deleted": deleted }), &line)
    }

    fn delete_found(&self, client: &Client, ids: &[Box<str>]) -> Result<u64> {
        let (queue, total) = (&self.queue, ids.len() as u64);
        if total > 0 {
            confirm(&format!("delete {} of the queue {queue:?}", counted(total, "dead letter")), self.yes)?;
        }
        let (mut deleted, progress) = (0, Progress::items("deleting", Some(total)));
        for ids in ids.chunks(DELETE_STEP) {
            let request = Request::delete(DLQ).with("queue", Some(queue)).with("ids", Some(&ids.join(",")));
            let settled = client.call::<Settled>(&request);
            deleted += settled.map_err(|error| error.and(&format!("{deleted} of {total} were deleted before")))?.count;
            progress.set(deleted);
        }
        Ok(deleted)
    }

    /// Lets the broker select the letters, for a caller who may delete them but not read them.
    fn delete_unseen(&self, client: &Client) -> Result<u64> {
        let Self { queue, filter, .. } = self;
        if filter.error().is_some() {
            return Err(Error::Failed("--error and --error-id need the right to read the queue".into()));
        }
        if self.limit.is_some() {
            return Err(Error::Failed("--limit needs the right to read the queue, to find its oldest letters".into()));
        }
        confirm(
            &format!("delete the selected dead letters of the queue {queue:?}, which you may not count"),
            self.yes,
        )?;
        let delete = |ids: Option<&str>| -> Result<u64> {
            let request = Request::delete(DLQ).with("queue", Some(queue)).with("ids", ids);
            let request = request.with("group", filter.group.as_deref()).with("partition", filter.partition.as_deref());
            let Settled { count, remaining, .. } = client.call(&request.waiting(REDRIVE_TIME))?;
            if remaining > 0 {
                output::note(&format!("at least {} left: repeat it for the rest", counted(remaining, "dead letter")));
            }
            Ok(count)
        };
        if self.ids.is_empty() {
            delete(None)
        } else {
            self.ids.chunks(DELETE_STEP).map(|ids| delete(Some(&ids.join(",")))).sum()
        }
    }

    fn redrive(&self, context: &Context, to: Option<&str>, group_only: bool) -> Result {
        let only_for = self.filter.group.as_deref().filter(|_| group_only);
        let (queue, to) = (&self.queue, to.unwrap_or(&self.queue));
        let mut redrive =
            Redrive { client: &context.client, selection: self, to, only_for, total: 0, redriven: 0, warning: None };
        match self.filter.error().filter(|_| self.ids.is_empty()) {
            Some(error) => redrive.by_error(error)?,
            None => redrive.by_partition()?,
        }
        let Redrive { total, redriven, warning, .. } = redrive;
        warning.iter().for_each(|warning| output::note(&format!("warning: {warning}")));
        if redriven < total {
            let left = counted(total - redriven, "dead letter");
            output::note(&format!("{left} not put back by this command; `queen dlq ls` shows what is left"));
        }
        let whom = only_for.map(|group| format!(", for the group {group:?} only")).unwrap_or_default();
        let line = format!("Put {} back into {to:?}{whom}", counted(redriven, "dead letter"));
        context.say(&json!({ "queue": queue, "toQueue": to, "redriven": redriven }), &line)
    }
}

/// A redrive, and how far it has come.
struct Redrive<'a> {
    client: &'a Client,
    selection: &'a Selection,
    to: &'a str,
    only_for: Option<&'a str>,
    /// The number of letters that the user has agreed to.
    total: u64,
    redriven: u64,
    /// The broker's first warning.
    warning: Option<String>,
}

impl Redrive<'_> {
    fn by_partition(&mut self) -> Result {
        // Only ids that were asked for are needed, and there may be too many others to keep.
        let id_of = |id: String| (!self.selection.ids.is_empty()).then(|| id.into_boxed_str());
        let found = self.selection.find(self.client, |letter| (letter.partition.into_boxed_str(), id_of(letter.id)))?;
        let (total, mut partitions) = (found.len() as u64, BTreeMap::<_, (u64, Vec<_>)>::new());
        for (partition, id) in found {
            let (count, ids) = partitions.entry(partition).or_default();
            *count += 1;
            ids.extend(id);
        }
        let progress = self.begin(total, "")?;
        // The broker goes by offsets, which keeps the order. So the letters that were counted come before newer ones.
        for (partition, (mut left, ids)) in partitions {
            let ids = Some(ids).filter(|ids| !ids.is_empty());
            while left > 0 {
                let body = json!({ "partition": partition, "ids": ids, "limit": left.min(REDRIVE_STEP) });
                let count = self.send(body, &progress)?.count;
                left = if count == 0 { 0 } else { left.saturating_sub(count) };
            }
        }
        Ok(())
    }

    /// Asks the user to confirm a redrive. `which` describes the filter, if there is one.
    fn begin(&mut self, total: u64, which: &str) -> Result<Progress> {
        let Self { client, selection: Selection { queue, yes, .. }, to, only_for, .. } = *self;
        if total > 0 {
            let new = if Durable::find(client, to)?.is_none() { "new " } else { "" };
            let letters = counted(total, "dead letter");
            let whom =
                only_for.map_or_else(|| "all its groups".to_owned(), |group| format!("the group {group:?} only"));
            confirm(&format!("move {letters} of {queue:?}{which} into the {new}queue {to:?}, for {whom}"), *yes)?;
        }
        self.total = total;
        Ok(Progress::items("putting back", Some(total)))
    }

    /// Sends one request. `body` has what differs between them.
    fn send(&mut self, mut body: Value, progress: &Progress) -> Result<Settled> {
        body["queue"] = json!(self.selection.queue);
        body["consumerGroup"] = json!(self.selection.filter.group);
        if self.only_for.is_some() {
            body["groupOnly"] = json!(true);
        } else {
            body["toQueue"] = json!(self.to);
        }
        let request = Request::post(&format!("{DLQ}/redrive"), body.to_string()).waiting(REDRIVE_TIME);
        let settled: Settled = self.client.call(&request.retrying(Retry::IfRefused)).map_err(|error| {
            let is_older = error.to_string().starts_with("unknown option");
            let error = if is_older { error.and("this broker is of an older release") } else { error };
            error.and(&format!("{} of {} were put back: repeat it for the rest", self.redriven, self.total))
        })?;
        self.redriven += settled.count;
        self.warning = self.warning.take().or_else(|| settled.warning.clone());
        progress.set(self.redriven);
        Ok(settled)
    }
}

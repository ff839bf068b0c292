//! `queen group`: how far the consumer groups of durable queues are behind, and moving, pausing and deleting them.

mod holders;
mod pause;
mod release;
mod rm;
mod show;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{SystemTime, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    Context,
    client::{Client, Request, Retry, escaped},
    error::{Error, Result},
    output::{
        self, Format, Listing,
        cells::{self, elements, plain, seconds},
        confirm, counted, note,
    },
    queue::{Durable, offsets},
    typed::told,
};

const GROUPS: &str = "/api/v1/consumer-groups";

/// The group of consumers that name none. Every queue has it, but it is listed only once it has a cursor.
pub(crate) const QUEUE_MODE: &str = "__QUEUE_MODE__";

/// List, show, move, pause and delete consumer groups, and release their leases
///
/// These are the groups of durable queues, Kafka's too. Consumers without a group are the group __QUEUE_MODE__.
/// `queen queue show` has the groups of an ephemeral queue.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the groups of each queue, with their lag
    #[command(alias = "list")]
    Ls {
        /// Only the groups of this queue
        #[arg(short, long)]
        queue: Option<String>,
    },
    Show(show::Show),
    /// Show the lag of a group in each partition
    Lag {
        /// The group
        #[arg(value_parser = crate::not_empty)]
        group: String,
        /// Only in this queue
        #[arg(short, long)]
        queue: Option<String>,
    },
    /// Stop delivering a queue's messages to a group, at all brokers
    ///
    /// Its consumers wait, and can still ack and extend what they hold. The pause outlasts restarts. Of Kafka's groups, only
    /// share groups can be paused.
    Pause(pause::Pause),
    /// End the pause of a group
    Resume(pause::Pause),
    Release(release::Release),
    Seek(Seek),
    #[command(alias = "delete")]
    Rm(rm::Rm),
}

/// Move a group back to consume messages again, or forward to skip them
///
/// The group's leases end, and their messages are delivered again unless they are skipped.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("place").required(true).args(["to", "offset"]))]
pub(crate) struct Seek {
    /// The group
    #[arg(value_parser = crate::not_empty)]
    group: String,
    /// The queue
    #[arg(value_parser = crate::not_empty)]
    queue: String,
    /// start (or earliest), end (or latest), a time such as 2026-11-30T14:00:00Z, or how long ago, such as 2h
    #[arg(long, value_name = "PLACE", value_parser = place)]
    to: Option<SeekTarget>,
    /// The offset of the next message, in one partition
    #[arg(long, value_name = "N", requires = "partition")]
    offset: Option<u64>,
    /// Only in this partition
    #[arg(short, long)]
    partition: Option<String>,
    /// Also if the group has never used the queue
    #[arg(long)]
    create: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

#[derive(Clone, Debug)]
enum SeekTarget {
    Start,
    End,
    /// In ISO 8601, which the broker reads.
    Time(String),
}

fn place(text: &str) -> std::result::Result<SeekTarget, &'static str> {
    let word = text.trim().to_ascii_lowercase();
    let ago = text.strip_suffix(" ago").unwrap_or(text);
    match (word.as_str(), queen_input::duration(ago)) {
        ("start" | "earliest" | "beginning" | "oldest", _) => Ok(SeekTarget::Start),
        ("end" | "latest" | "newest" | "now", _) => Ok(SeekTarget::End),
        // It needs a unit: 0 is more likely meant as an offset than as now.
        (_, Ok(reading)) if ago != "0" => {
            let time = SystemTime::now().checked_sub(told(ago, reading)).unwrap_or(UNIX_EPOCH).max(UNIX_EPOCH);
            Ok(SeekTarget::Time(humantime::format_rfc3339_millis(time).to_string()))
        }
        _ if text.starts_with(|first: char| first.is_ascii_digit()) && text.contains('-') => {
            Ok(SeekTarget::Time(time(text)))
        }
        _ => Err("it takes start, end, a time such as 2026-11-30T14:00:00Z, or how long ago, such as 2h"),
    }
}

/// A time in the broker's form, which has no space before its zone. One without a zone gets a warning.
fn time(text: &str) -> String {
    let Some((date, rest)) = text.trim().split_at_checked("2026-11-30".len()) else { return text.to_owned() };
    let is_of_zone =
        |letter: char| letter.is_alphabetic() && !letter.eq_ignore_ascii_case(&'T') || "+-".contains(letter);
    let Some(zone_at) = rest.find(is_of_zone) else {
        let midnight = if rest.is_empty() { "midnight in " } else { "" };
        note(&format!("{text} has no time zone, and is read as {midnight}UTC; name one as in 2026-11-30T14:00+01:00"));
        return text.to_owned();
    };
    let (clock, zone) = rest.split_at(zone_at);
    let clock = Some(clock.trim_end()).filter(|clock| !clock.is_empty()).unwrap_or("T00:00");
    format!("{date}{clock}{}", if zone.eq_ignore_ascii_case("UTC") { "Z" } else { zone })
}

/// A group on one queue.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all(serialize = "camelCase"))]
pub(crate) struct Group {
    #[serde(rename(deserialize = "name"))]
    pub(crate) group: String,
    #[serde(rename(deserialize = "queueName"))]
    pub(crate) queue: String,
    kind: String,
    state: String,
    #[serde(rename(deserialize = "totalLag"))]
    pub(crate) lag: u64,
    /// The age of the oldest message that it has yet to consume.
    #[serde(rename(deserialize = "maxTimeLag"))]
    pub(crate) lag_seconds: u64,
    /// With leases per message: how many are leased, delayed and due.
    #[serde(skip_serializing_if = "Option::is_none")]
    unfinished: Option<Value>,
    #[serde(default, rename = "paused", skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_paused: bool,
    /// What only `show` prints.
    #[serde(flatten, skip_serializing)]
    details: Details,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Details {
    /// Of a Kafka group. For others, the broker counts partitions here.
    members: u64,
    partition_cursors: u64,
    partitions_with_lag: u64,
    conflation: bool,
    subscription_mode: Option<String>,
    subscription_created_at: Option<String>,
}

impl Group {
    /// The broker calls a group dead until it has completed a message. While it holds a lease or waits for a retry,
    /// people are told `Starting`.
    fn may_be_starting(&self) -> bool {
        self.state == "Dead" && self.kind != "kafka" && self.details.partition_cursors > 0 && self.lag > 0
    }

    /// The number of its partitions that deliver only retries.
    pub(crate) fn full_partitions(&self) -> u64 {
        self.unfinished.as_ref().and_then(|counts| counts["fullPartitions"].as_u64()).unwrap_or(0)
    }

    /// The number of its members, if Kafka's clients use it.
    fn kafka_members(&self) -> Option<u64> {
        (self.kind == "kafka").then_some(self.details.members)
    }
}

/// The groups on all queues, or only some.
pub(crate) fn list(client: &Client, group: Option<&str>, queue: Option<&str>) -> Result<Vec<Group>> {
    let is_wanted =
        |row: &Group| group.is_none_or(|group| row.group == group) && queue.is_none_or(|queue| row.queue == queue);
    let mut groups = Vec::new();
    client.each_page(GROUPS, |page: Vec<Group>| {
        groups.extend(page.into_iter().filter(is_wanted));
        Ok(())
    })?;
    Ok(groups)
}

fn path(group: &str) -> String {
    // That word is a route of its own, unless it is spelled with an escape.
    if group == "lagging" { format!("{GROUPS}/%6Cagging") } else { format!("{GROUPS}/{}", escaped(group)) }
}

/// Visits the places where a group stands, one for each partition.
fn each_position(client: &Client, group: &str, queue: Option<&str>, mut visit: impl FnMut(Value) -> Result) -> Result {
    client.each_page(&path(group), |page: BTreeMap<String, Value>| {
        for (name, of_queue) in page.iter().filter(|(name, _)| queue.is_none_or(|queue| queue == *name)) {
            for row in elements(&of_queue["partitions"]) {
                let mut position = json!({
                    "queue": name, "partition": row["partition"], "lag": row["offsetLag"],
                    "lagSeconds": row["timeLagSeconds"], "consumed": row["totalConsumed"], "leased": row["leaseActive"],
                    "delayedUntil": row["delayedUntil"], "unfinished": row["unfinished"],
                });
                if of_queue["paused"] == true {
                    position["paused"] = true.into();
                }
                visit(position)?;
            }
        }
        Ok(())
    })
}

/// The cell for the messages that have leases of their own.
fn unfinished(counts: &Value) -> String {
    if counts.is_null() {
        return plain(counts);
    }
    let full = if counts["fullPartitions"] == 0 { "" } else { " (full)" };
    format!("{} leased, {} delayed, {} due{full}", counts["leased"], counts["delayed"], counts["due"])
}

/// The cell for a listed group's name, in a table without its state.
pub(crate) fn name_cell(group: &Value) -> String {
    plain(&group["group"]) + if group["paused"] == true { " (paused)" } else { "" }
}

fn missing(group: &str, queue: Option<&str>) -> Error {
    let place = queue.map(|queue| format!(" on the queue {queue:?}")).unwrap_or_default();
    Error::Failed(format!("there is no group {group:?}{place}; `queen group ls` lists the groups"))
}

impl Command {
    pub(crate) fn run(self, context: &Context) -> Result {
        match self {
            Self::Ls { queue } => show_list(context, queue.as_deref()),
            Self::Lag { group, queue } => show_lag(context, &group, queue.as_deref()),
            Self::Pause(pause) => pause.run(context, true),
            Self::Resume(pause) => pause.run(context, false),
            Self::Release(release) => release.run(context),
            Self::Seek(seek) => seek.run(context),
            Self::Show(show) => show.run(context),
            Self::Rm(rm) => rm.run(context),
        }
    }
}

fn show_list(context: &Context, queue: Option<&str>) -> Result {
    let mut groups = list(&context.client, None, queue)?;
    if context.format == Format::Table {
        mark_states(&context.client, &mut groups)?;
    }
    if let Some(queue) = queue.filter(|_| groups.is_empty()) {
        Durable::require(&context.client, queue)?;
    }
    let columns: [(_, _, cells::Cell); 5] = [
        ("GROUP", "/group", plain),
        ("QUEUE", "/queue", plain),
        ("STATE", "/state", plain),
        ("LAG", "/lag", plain),
        ("OLDEST", "/lagSeconds", seconds),
    ];
    let mut listing = Listing::new(context.format, "groups", &columns);
    groups.into_iter().try_for_each(|group| listing.add(json!(group)))?;
    Ok(listing.finish(json!({}), "No consumer groups\n")?)
}

/// Gives paused groups the state `Paused`, and those that work on their first messages `Starting`.
fn mark_states(client: &Client, groups: &mut [Group]) -> Result {
    groups.iter_mut().filter(|row| row.is_paused).for_each(|row| "Paused".clone_into(&mut row.state));
    let mut queues_at_work = BTreeMap::<String, BTreeSet<String>>::new();
    for row in groups.iter_mut().filter(|row| row.may_be_starting()) {
        if !queues_at_work.contains_key(&row.group) {
            let queues = queues_at_work.entry(row.group.clone()).or_default();
            each_position(client, &row.group, None, |position| {
                let is_at_work = position["leased"] == true
                    || !position["delayedUntil"].is_null()
                    || !position["unfinished"].is_null();
                queues.extend(is_at_work.then(|| plain(&position["queue"])));
                Ok(())
            })?;
        }
        if queues_at_work[&row.group].contains(&row.queue) {
            "Starting".clone_into(&mut row.state);
        }
    }
    Ok(())
}

fn show_lag(context: &Context, group: &str, queue: Option<&str>) -> Result {
    let columns: [(_, _, cells::Cell); 8] = [
        ("QUEUE", "/queue", plain),
        ("PARTITION", "/partition", plain),
        ("LAG", "/lag", plain),
        ("OLDEST", "/lagSeconds", seconds),
        ("CONSUMED", "/consumed", plain),
        ("LEASED", "/leased", plain),
        ("RETRY AT", "/delayedUntil", plain),
        ("UNFINISHED", "/unfinished", unfinished),
    ];
    let (mut listing, mut lag, mut oldest_s) = (Listing::new(context.format, "partitions", &columns), 0, 0);
    let mut paused = BTreeSet::new();
    each_position(&context.client, group, queue, |row| {
        paused.extend((row["paused"] == true).then(|| plain(&row["queue"])));
        lag += row["lag"].as_u64().unwrap_or(0);
        oldest_s = row["lagSeconds"].as_u64().unwrap_or(0).max(oldest_s);
        Ok(listing.add(row)?)
    })?;
    if listing.is_empty() && list(&context.client, Some(group), queue)?.is_empty() {
        return Err(missing(group, queue));
    }
    listing.finish(json!({ "group": group, "lag": lag, "lagSeconds": oldest_s }), &cells::table(&[], &columns))?;
    if context.format == Format::Table {
        output::print(&format!("\n{} to consume\n", counted(lag, "message")))?;
        paused.iter().for_each(|queue| note(&format!("the group is paused on the queue {queue:?}")));
    }
    Ok(())
}

impl Seek {
    fn run(self, context: &Context) -> Result {
        let (client, group, queue) = (&context.client, &self.group, &self.queue);
        Durable::require(client, queue)?;
        if self.partition.is_some() {
            offsets::current(client, queue, self.partition.as_deref(), Retry::Never)?;
        }
        let before = self.lag(client)?;
        let is_unread = before.is_none() && group == QUEUE_MODE;
        if before.is_none() && !is_unread && !self.create && list(client, Some(group), Some(queue))?.is_empty() {
            return Err(missing(group, Some(queue)).and("--create makes it"));
        }
        let before = before.unwrap_or(0);
        let (body, place) = match &self.to {
            Some(SeekTarget::Start) => (json!({ "timestamp": "1970-01-01T00:00:00Z" }), "the start".to_owned()),
            Some(SeekTarget::End) => (json!({ "toEnd": true }), "the end".to_owned()),
            Some(SeekTarget::Time(time)) => (json!({ "timestamp": time }), time.clone()),
            None => (json!({ "offset": self.offset }), format!("offset {}", self.reachable_offset(client))),
        };
        let (mut path, mut scope) =
            (format!("{}/queues/{}", path(group), escaped(queue)), format!("the queue {queue:?}"));
        if let Some(partition) = &self.partition {
            path += &format!("/partitions/{}", escaped(partition));
            scope = format!("partition {partition:?} of {scope}");
        }
        let effect = match self.to {
            _ if is_unread => "It has consumed nothing yet, and skips any earlier messages".to_owned(),
            Some(SeekTarget::End) => format!("It skips {}", counted(before, "message")),
            _ => format!("It has {} to consume now, and may skip or repeat messages", counted(before, "message")),
        };
        confirm(&format!("move the group {group:?} to {place} in {scope}. {effect}"), self.yes)?;
        client.call::<Value>(&Request::post(&format!("{path}/seek"), body.to_string()))?;
        let lag = self.lag(client)?.unwrap_or(0);
        context.say(
            &json!({ "group": group, "queue": queue, "partition": self.partition, "lagBefore": before, "lag": lag }),
            &format!("Moved {group:?} to {place} in {scope}. Its lag was {before}, and is {lag}"),
        )
    }

    /// Where `--offset` leads: the broker keeps a group within the log.
    fn reachable_offset(&self, client: &Client) -> u64 {
        let offset = self.offset.unwrap_or(0);
        let entry = json!({ "queue": self.queue, "partition": self.partition, "offset": offset, "maxBytes": 1 });
        let body = json!({ "entries": [entry], "positions": true, "peek": true });
        let answer = client.call::<Value>(&Request::post("/api/v1/fetch", body.to_string())).unwrap_or_default();
        let [start, end] = ["logStartOffset", "logEndOffset"].map(|name| answer["entries"][0][name].as_u64());
        let reachable = offset.min(end.unwrap_or(offset)).max(start.unwrap_or(0));
        if reachable != offset {
            note(&format!("offset {offset} is outside of the partition's log, and is read as {reachable}"));
        }
        reachable
    }

    /// The group's lag where it is to be moved. `None` if it has no position in the queue.
    fn lag(&self, client: &Client) -> Result<Option<u64>> {
        let mut lag = None;
        each_position(client, &self.group, Some(&self.queue), |row| {
            let is_moved = self.partition.as_ref().is_none_or(|partition| row["partition"] == *partition);
            *lag.get_or_insert(0) += row["lag"].as_u64().filter(|_| is_moved).unwrap_or(0);
            Ok(())
        })?;
        Ok(lag)
    }
}

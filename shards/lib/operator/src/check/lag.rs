//! `queen check lag`: its thresholds, and the groups and queues that it judges by them.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use queen_input::Unit;
use serde_json::Value;

use super::{Metric, State, Verdict};
use crate::{
    client::Client,
    error::Result,
    group::{self, Group},
    output::{cells::elements, counted, duration, note},
    queue::Contents,
};

/// The lag from which a group is late, if no threshold is given.
const LAG_WARNING: Duration = Duration::from_secs(60);
const LAG_CRITICAL: Duration = Duration::from_secs(300);

/// How many queues without a group are named, and how many groups that are paused or have full partitions.
const NAMED_MAX: usize = 5;

/// Check how far consumer groups of durable queues are behind
///
/// A threshold is a number of messages, as in 1000, or the age of the oldest message to consume, as in 30s. Both can be
/// given, as in -c 1000,30s. Without any, they are 1m and 5m. The worst group decides. Queues with messages that
/// no group has come to are named, and count with --unread. Paused groups are named, and count like others. A group
/// with a full partition, which delivers only retries, is at least a warning.
#[derive(Debug, clap::Args)]
pub(crate) struct Lag {
    /// Only this group
    #[arg(short, long)]
    group: Option<String>,
    /// Only the groups of this queue
    #[arg(short, long)]
    queue: Option<String>,
    /// The lag above which it warns
    #[arg(short, long, value_name = "LAG", value_parser = limits)]
    warning: Vec<Limits>,
    /// The lag above which it is critical
    #[arg(short, long, value_name = "LAG", value_parser = limits)]
    critical: Vec<Limits>,
    /// Count all messages of a queue that has no group as lag
    #[arg(long, conflicts_with = "group")]
    unread: bool,
    /// The result if --group or --queue finds no group
    #[arg(long, value_name = "STATE", default_value = "unknown")]
    missing: State,
}

/// One value of `--warning` or `--critical`.
#[derive(Clone, Debug, Default)]
struct Limits {
    messages: Option<u64>,
    age: Option<Duration>,
    /// How it was read, if it has two readings.
    warning: Option<String>,
}

fn limits(text: &str) -> std::result::Result<Limits, &'static str> {
    let (mut limits, mut has_repeat, mut warning) = (Limits::default(), false, None);
    for part in text.split(',') {
        // 1M has always been a month.
        if let Some(age) = queen_input::duration(part).ok().filter(|_| part != "0") {
            has_repeat |= limits.age.replace(age.value).is_some();
            warning = warning.or(age.warning.map(|warning| format!("{part} {warning}")));
        } else if let Ok(count) = queen_input::number(part.trim().trim_start_matches('+'), Unit::Count) {
            has_repeat |= limits.messages.replace(count.value).is_some();
            warning = warning.or(count.warning.map(|warning| format!("{part} {warning}")));
        } else {
            return Err("it takes a number of messages, such as 1000, or a time, such as 30s");
        }
    }
    if has_repeat || matches!(text.as_bytes(), [b'0'..=b'9', b',', b'0'..=b'9', ..]) {
        let read = [limits.messages.map(|count| counted(count, "message")), limits.age.map(duration)];
        let read = read.into_iter().flatten().collect::<Vec<_>>().join(" or ");
        let rule = "a comma separates thresholds, of which the last of each kind holds";
        warning = Some(format!("{text} is read as {read}: {rule}"));
    }
    Ok(Limits { warning, ..limits })
}

/// What waits in a queue for a group, or for the first consumer.
struct Backlog {
    group: Option<String>,
    queue: String,
    messages: u64,
    age_s: u64,
}

impl Backlog {
    fn of_group(group: Group) -> Self {
        Self { group: Some(group.group), queue: group.queue, messages: group.lag, age_s: group.lag_seconds }
    }

    /// The same with the age of the queue's oldest message, by this machine's clock.
    fn aged(self, client: &Client) -> Result<Self> {
        let partitions = Contents::find(client, &self.queue)?.map(|queue| queue.partitions).unwrap_or_default();
        let times = partitions.iter().filter_map(|row| humantime::parse_rfc3339(row.oldest_message.as_deref()?).ok());
        let age = times.min().and_then(|oldest| SystemTime::now().duration_since(oldest).ok());
        Ok(Self { age_s: age.unwrap_or_default().as_secs(), ..self })
    }

    fn text(&self) -> String {
        let (messages, age) = (counted(self.messages, "message"), duration(Duration::from_secs(self.age_s)));
        match &self.group {
            Some(group) => format!("{group:?} on {:?} is {messages} and {age} behind", self.queue),
            None => format!("{:?} has had no consumer for {messages} and {age}", self.queue),
        }
    }
}

impl Lag {
    /// The thresholds in messages and in seconds.
    fn metrics(&self) -> Result<[Metric; 2]> {
        let [mut warning, mut critical] = [&self.warning, &self.critical].map(|given| {
            let messages = given.iter().rev().find_map(|limits| limits.messages).map(|count| count as f64);
            (messages, given.iter().rev().find_map(|limits| limits.age).map(|age| age.as_secs_f64()))
        });
        if self.warning.is_empty() && self.critical.is_empty() {
            (warning.1, critical.1) = (Some(LAG_WARNING.as_secs_f64()), Some(LAG_CRITICAL.as_secs_f64()));
        }
        Ok([
            Metric::new("lag", "").limited(warning.0, critical.0)?,
            Metric::new("age", "s").limited(warning.1, critical.1)?,
        ])
    }

    pub(super) fn judge(&self, client: &Client) -> Result<Verdict> {
        let warnings = self.warning.iter().chain(&self.critical).filter_map(|limits| limits.warning.as_deref());
        warnings.clone().for_each(note);
        let mut verdict = self.verdict(client)?;
        // Monitoring systems show only stdout.
        verdict.summary.extend(warnings.map(|warning| format!("; {warning}")));
        Ok(verdict)
    }

    fn verdict(&self, client: &Client) -> Result<Verdict> {
        let [lag, age] = self.metrics()?;
        client.check_tenant()?;
        let groups = group::list(client, self.group.as_deref(), self.queue.as_deref())?;
        let (group_count, unread) = (groups.len(), self.unread_queues(client, &groups)?);
        let unread_text = self.unread_text(&unread);
        let has_full = groups.iter().any(|group| group.full_partitions() > 0);
        let remarks = remark("paused", &groups, |group| group.is_paused)
            + &remark("full partitions deliver only retries to", &groups, |group| group.full_partitions() > 0);
        let mut backlogs: Vec<_> = groups.into_iter().map(Backlog::of_group).collect();
        for queue in unread.into_iter().filter(|_| self.unread) {
            backlogs.push(queue.aged(client)?);
        }
        if backlogs.is_empty() && (self.group.is_some() || self.queue.is_some()) {
            let group = self.group.as_ref().map(|group| format!(" {group:?}")).unwrap_or_default();
            let queue = self.queue.as_ref().map(|queue| format!(" on the queue {queue:?}")).unwrap_or_default();
            return Ok(Verdict::bare(self.missing, format!("there is no group{group}{queue}{unread_text}")));
        }
        let largest = |of: fn(&Backlog) -> u64| backlogs.iter().map(of).max().unwrap_or(0) as f64;
        let metrics = vec![lag.at(largest(|row| row.messages)), age.at(largest(|row| row.age_s))];
        let state_of = |row: &Backlog| lag.at(row.messages as f64).state().max(age.at(row.age_s as f64).state());
        let worst = backlogs.iter().max_by_key(|row| (state_of(row), row.age_s, row.messages));
        let mut summary = worst.map_or_else(|| "there are no consumer groups".to_owned(), Backlog::text);
        if group_count > 1 {
            let late = backlogs[..group_count].iter().filter(|group| state_of(group) != State::Ok).count();
            summary += &format!("; {late} of {group_count} groups above a threshold");
        }
        let state = worst.map_or(State::Ok, state_of).max(if has_full { State::Warning } else { State::Ok });
        Ok(Verdict { state, summary: summary + &remarks + &unread_text, metrics })
    }

    /// The queues that have messages and none of these groups, the fullest first. Their ages are not known yet.
    fn unread_queues(&self, client: &Client, groups: &[Group]) -> Result<Vec<Backlog>> {
        if self.group.is_some() || (self.queue.is_some() && !groups.is_empty()) {
            return Ok(Vec::new());
        }
        let read: BTreeSet<_> = groups.iter().map(|group| group.queue.as_str()).collect();
        let backlog = |row: &Value| {
            let (name, messages) = (row["name"].as_str()?, row["messages"]["pending"].as_u64()?);
            let is_wanted = messages > 0 && !read.contains(name) && self.queue.as_ref().is_none_or(|only| only == name);
            is_wanted.then(|| Backlog { group: None, queue: name.to_owned(), messages, age_s: 0 })
        };
        let mut unread = Vec::new();
        client.each_page("/api/v1/resources/queues?stats=cached", |page: Value| {
            unread.extend(elements(&page["queues"]).iter().filter_map(backlog));
            Ok(())
        })?;
        unread.sort_by_key(|queue| std::cmp::Reverse(queue.messages));
        Ok(unread)
    }

    fn unread_text(&self, unread: &[Backlog]) -> String {
        if unread.is_empty() {
            return String::new();
        }
        let names =
            first_names(unread.iter().map(|row| format!("{:?} ({})", row.queue, counted(row.messages, "message"))));
        let hint = if self.unread { "" } else { ", which only --unread counts" };
        format!("; no consumer has come to {names}{hint}")
    }
}

/// A part of the summary that names these groups, if there are any.
fn remark(what: &str, groups: &[Group], applies: fn(&&Group) -> bool) -> String {
    let names = first_names(groups.iter().filter(applies).map(|row| format!("{:?} on {:?}", row.group, row.queue)));
    if names.is_empty() { names } else { format!("; {what}: {names}") }
}

fn first_names(mut names: impl Iterator<Item = String>) -> String {
    let mut first: Vec<_> = names.by_ref().take(NAMED_MAX).collect();
    first.extend(Some(names.count()).filter(|&more| more > 0).map(|more| format!("and {more} more")));
    first.join(", ")
}

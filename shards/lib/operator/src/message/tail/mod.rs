//! `queen tail`: reads a durable queue by offsets, so that no consumer notices.
//!
//! The broker says which partitions were written to since a time. Asking that again and again also finds new partitions.

mod rewind;

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use serde::Deserialize;
use serde_json::{Value, json};

use super::{DAMAGE_ADVICE, Form, Message, sink::Sink};
use crate::{
    Context,
    client::{Client, Request, Retry},
    error::{Error, Result},
    output::{Progress, counted, note},
    queue::{
        Durable, Ephemeral, Kind, missing,
        offsets::{self, Partition},
    },
};

/// How often a follower asks for news.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The most partitions in one fetch.
const ENTRIES_MAX: usize = 1024;

/// Print the last messages of a durable queue, without taking them
///
/// Reads all partitions, with no group and no lease, and prints a line for each message. Within a partition they are in
/// order. Kafka's records are shown with their keys and headers.
#[derive(Debug, clap::Args)]
pub(crate) struct Tail {
    /// The queue
    #[arg(value_parser = crate::not_empty)]
    queue: String,
    /// How many of the last messages to print, of all partitions together
    #[arg(short = 'n', long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(..=100_000))]
    count: u32,
    /// Print all messages
    #[arg(short, long, conflicts_with = "count")]
    all: bool,
    /// Go on with new messages and new partitions, also through a restart or a restore of the broker
    #[arg(short, long)]
    follow: bool,
    /// Only this partition
    #[arg(short, long)]
    partition: Option<String>,
    #[command(flatten)]
    form: Form,
}

#[derive(Debug, Deserialize)]
struct Fetched {
    entries: Vec<Entry>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    records: Vec<Message>,
    next_offset: u64,
    log_start_offset: u64,
    /// Where the readable messages end. An open transaction of Kafka's holds it back.
    high_watermark: u64,
    #[serde(default)]
    log_end_offset: u64,
    error: Option<String>,
}

/// The offsets of a partition that are yet to be read.
#[derive(Debug)]
struct Cursor {
    partition: String,
    id: String,
    next: u64,
    end: u64,
    /// All messages below `end` were stored by this time.
    last_write_at: String,
    /// The offset of the last message that was read. Not every offset has one.
    last_read: Option<u64>,
}

impl Cursor {
    fn at(partition: &Partition, next: u64) -> Self {
        Self {
            partition: partition.name.clone(),
            id: partition.id.clone(),
            next,
            end: partition.end(),
            last_write_at: partition.last_write_at.clone(),
            last_read: None,
        }
    }
}

impl Tail {
    pub(crate) fn run(self, context: &Context) -> Result {
        let Some(queue) = Durable::find(&context.client, &self.queue)? else {
            let is_ephemeral = Ephemeral::find(&context.client, &self.queue).is_ok_and(|found| found.is_some());
            let error = missing(Some(Kind::Durable), &self.queue);
            return Err(if is_ephemeral {
                error.and("the ephemeral one can only be read with `queen pop`")
            } else {
                error
            });
        };
        let sink = Sink::new(context.format, self.form)?;
        let kafka = self.form.kafka(Some(&queue));
        let reader = Reader { tail: &self, client: &context.client, kafka, sink, stops: RefCell::default() };
        reader.run()?;
        reader.report_stops()
    }
}

struct Reader<'a> {
    tail: &'a Tail,
    client: &'a Client,
    kafka: Option<&'static str>,
    sink: Sink,
    /// The partitions that could not be read to their ends, each with the offset at which it stops.
    stops: RefCell<BTreeMap<String, (u64, Stop)>>,
}

/// Why a partition cannot be read on.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Stop {
    Damage,
    OpenTransaction,
    /// The broker's error.
    Refused(String),
}

impl Stop {
    fn text(&self, partition: &str, offset: u64) -> String {
        let why = match self {
            Self::Damage => format!("its message is damaged; {DAMAGE_ADVICE}"),
            Self::OpenTransaction => "a transaction of Kafka's is open".to_owned(),
            Self::Refused(error) => format!("it was deleted or has gone back ({error})"),
        };
        format!("partition {partition:?} is not shown from offset {offset} on: {why}")
    }
}

impl Reader<'_> {
    fn run(&self) -> Result {
        let tail = self.tail;
        let (mut partitions, mut since) = if tail.follow {
            self.changed(None)?
        } else {
            (offsets::current(self.client, &tail.queue, tail.partition.as_deref(), Retry::Briefly)?, String::new())
        };
        partitions.sort_by(|one, other| other.last_write_at.cmp(&one.last_write_at));
        let mut cursors: Vec<_> =
            partitions.iter().map(|partition| Cursor::at(partition, partition.log_start)).collect();
        if !tail.all {
            self.skip_to_readable_ends(&mut cursors)?;
            if !self.print(&self.last(&partitions, &cursors)?)? || !tail.follow {
                return Ok(());
            }
        }
        let mut cursors: BTreeMap<_, _> =
            cursors.into_iter().map(|cursor| (cursor.partition.clone(), cursor)).collect();
        let progress = self.sink.is_file().then(|| Progress::items("reading", None));
        while self.catch_up(&mut cursors, progress.as_ref())?
            && tail.follow
            && self.sink.stays_open_for(POLL_INTERVAL)?
        {
            (partitions, since) = self.changed(Some(&since))?;
            self.rewind_truncated(&mut cursors, &partitions)?;
            for partition in &partitions {
                match cursors.get_mut(&partition.name) {
                    Some(cursor) if cursor.id == partition.id => {
                        *cursor = Cursor { last_read: cursor.last_read, ..Cursor::at(partition, cursor.next) };
                    }
                    _ => drop(cursors.insert(partition.name.clone(), Cursor::at(partition, partition.log_start))),
                }
            }
        }
        Ok(())
    }

    fn post(&self, path: &str, body: &Value) -> Request {
        Request::post(path, body.to_string()).retrying(Retry::following(self.tail.follow))
    }

    /// The partitions that were written to since a time, and the time for the next such question.
    fn changed(&self, since: Option<&str>) -> Result<(Vec<Partition>, String)> {
        let Tail { queue, partition, follow, .. } = self.tail;
        offsets::changed(self.client, queue, partition.as_deref(), since, Retry::following(*follow))
    }

    fn fetch<'c>(&self, from: impl Iterator<Item = (&'c str, u64)>) -> Result<Vec<Entry>> {
        let entries = from
            .map(|(partition, offset)| json!({ "queue": self.tail.queue, "partition": partition, "offset": offset }));
        self.fetch_entries(entries)
    }

    fn fetch_entries(&self, entries: impl Iterator<Item = Value>) -> Result<Vec<Entry>> {
        let body = json!({ "entries": entries.collect::<Value>(), "positions": true, "peek": true });
        Ok(self.client.call::<Fetched>(&self.post("/api/v1/fetch", &body).with("kafka", self.kafka))?.entries)
    }

    /// Moves cursors to their ends, but not into a transaction that is open: a follower has yet to get its records.
    fn skip_to_readable_ends(&self, cursors: &mut [Cursor]) -> Result {
        cursors.iter_mut().for_each(|cursor| cursor.next = cursor.end);
        for cursors in cursors.chunks_mut(ENTRIES_MAX).filter(|_| self.tail.follow) {
            let entries = self.fetch(cursors.iter().map(|cursor| (cursor.partition.as_str(), cursor.end)))?;
            cursors
                .iter_mut()
                .zip(entries)
                .for_each(|(cursor, entry)| cursor.next = cursor.end.min(entry.high_watermark));
        }
        Ok(())
    }

    /// Reads on at up to [`ENTRIES_MAX`] cursors. `None` if none of them can move.
    fn read(&self, cursors: &mut [&mut Cursor]) -> Result<Option<Vec<Message>>> {
        let entries = self.fetch(cursors.iter().map(|cursor| (cursor.partition.as_str(), cursor.next)))?;
        let (mut messages, mut has_moved) = (Vec::new(), false);
        let mut stops = Vec::new();
        for (cursor, entry) in cursors.iter_mut().zip(entries) {
            let before = cursor.next;
            // Older brokers do not report damage, so it is recognized by the offsets.
            let error = entry.error.filter(|error| error != "CORRUPT_MESSAGE");
            stops.push(match &error {
                Some(error) => Some(Stop::Refused(error.clone())),
                None if before < entry.high_watermark => Some(Stop::Damage),
                None => (entry.high_watermark < entry.log_end_offset).then_some(Stop::OpenTransaction),
            });
            if error.is_none() {
                cursor.next = entry.next_offset.clamp(before, cursor.end);
            } else if entry.log_start_offset > before {
                let lost = counted(entry.log_start_offset - before, "message");
                note(&format!("{lost} of partition {:?} were removed before they were read", cursor.partition));
                cursor.next = entry.log_start_offset;
            }
            has_moved |= cursor.next > before;
            for message in entry.records.into_iter().filter(|message| message.offset < Some(cursor.end)) {
                cursor.last_read = message.offset;
                messages.push(Message {
                    queue: self.tail.queue.clone(),
                    partition: cursor.partition.clone(),
                    ..message
                });
            }
        }
        // Otherwise the answer may have been full.
        if !has_moved {
            cursors.iter().zip(stops).for_each(|(cursor, stop)| self.note_stop(cursor, stop));
        }
        messages.sort_by(|one, other| one.time.cmp(&other.time));
        Ok(has_moved.then_some(messages))
    }

    /// A follower has no end at which to report damage, and tries again.
    fn note_stop(&self, cursor: &Cursor, stop: Option<Stop>) {
        let Some(stop) = stop.filter(|stop| !self.tail.follow || *stop == Stop::Damage) else { return };
        let before = self.stops.borrow_mut().insert(cursor.partition.clone(), (cursor.next, stop.clone()));
        if self.tail.follow && before.is_none_or(|(offset, _)| offset != cursor.next) {
            note(&stop.text(&cursor.partition, cursor.next));
        }
    }

    /// Fails if messages were left out that no later run will show by itself.
    fn report_stops(&self) -> Result {
        let (stops, mut failed) = (self.stops.borrow(), 0);
        for (partition, (offset, stop)) in stops.iter().filter(|_| !self.tail.follow) {
            note(&stop.text(partition, *offset));
            failed += u64::from(*stop != Stop::OpenTransaction);
        }
        if failed == 0 {
            Ok(())
        } else {
            Err(Error::Failed(format!("{} could not be read to the end", counted(failed, "partition"))))
        }
    }

    /// The last messages before the cursors, oldest first. The partitions come in the order of their last writes, newest
    /// first, so only a few have to be read.
    fn last(&self, partitions: &[Partition], cursors: &[Cursor]) -> Result<Vec<Message>> {
        let (count, mut last) = (self.tail.count as usize, Vec::<Message>::new());
        for (partition, cursor) in partitions.iter().zip(cursors) {
            if last.len() == count
                && last.first().is_none_or(|oldest| oldest.time.as_ref() >= Some(&partition.last_write_at))
            {
                break;
            }
            // Not every offset has a message: Kafka's transactions leave gaps.
            let (mut found, mut end, mut span) = (0, cursor.next, count as u64);
            while found < count && end > partition.log_start {
                let start = end.saturating_sub(span).max(partition.log_start);
                let mut range = Cursor { end, ..Cursor::at(partition, start) };
                while range.next < end
                    && let Some(messages) = self.read(&mut [&mut range])?
                {
                    found += messages.len();
                    last.extend(messages);
                    last.sort_by(|one, other| {
                        (&one.time, &one.partition, one.offset).cmp(&(&other.time, &other.partition, other.offset))
                    });
                    last.drain(..last.len().saturating_sub(count));
                }
                (end, span) = (start, span.saturating_mul(2));
            }
        }
        Ok(last)
    }

    /// Prints all that can be read up to the cursors' ends. False if the reader has gone.
    fn catch_up(&self, cursors: &mut BTreeMap<String, Cursor>, progress: Option<&Progress>) -> Result<bool> {
        let mut has_moved = true;
        while has_moved {
            has_moved = false;
            let mut behind: Vec<_> = cursors.values_mut().filter(|cursor| cursor.next < cursor.end).collect();
            for cursors in behind.chunks_mut(ENTRIES_MAX) {
                let Some(messages) = self.read(cursors)? else { continue };
                if !self.print(&messages)? {
                    return Ok(false);
                }
                progress.iter().for_each(|progress| progress.advance(messages.len() as u64));
                has_moved = true;
            }
        }
        Ok(true)
    }

    /// False if the reader has gone.
    fn print(&self, messages: &[Message]) -> Result<bool> {
        for message in messages {
            if !self.sink.write(message)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

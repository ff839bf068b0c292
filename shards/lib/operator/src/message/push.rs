//! `queen push`: arguments or lines of stdin, in batches.
//!
//! Each durable message gets a transaction id, so a batch whose answer is lost can be sent again. An ephemeral queue
//! knows no such ids: there a batch is only repeated if the broker has refused it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, BufRead as _, BufReader, IsTerminal as _, Read as _},
    mem, thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use queen_input::{MESSAGE_BYTES_MAX, MessageError, Splitter, argument_payload, file_payload};
use serde::Deserialize;
use serde_json::{Value, json};

use super::repeats::{Repeats, Skipped};
use crate::{
    Context,
    client::{Client, Request, Retry},
    error::{Error, Result},
    output::{Progress, counted, duration, note},
    queue::{Kind, KindArgs, Queue},
};

/// A batch is sent when it has this many messages or bytes, or when stdin has nothing more for now.
const BATCH_MESSAGES_MAX: usize = 1000;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The shortest and the longest pause before a full queue is tried again.
const FULL_PAUSE_MIN: Duration = Duration::from_millis(10);
const FULL_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How the names begin that replies to requests are pushed to.
const INBOX_PREFIX: &str = "_inbox.";

/// Push messages to a queue
///
/// Each argument is a message. Without any, each line of stdin is one, or each JSON value that spans several. A message is
/// JSON, which is stored byte for byte, or with --text any text. A queue that does not exist is created: durable, unless
/// --ephemeral is given. A push to the replyTo of a request is its reply.
///
/// A durable push that gets no answer is repeated if the queue's deduplication window is long enough to store nothing
/// twice. At a full queue it waits for room, and fails if the queue takes no message for as long as --timeout.
#[derive(Debug, clap::Args)]
pub(crate) struct Push {
    /// The queue
    #[arg(value_parser = crate::not_empty)]
    queue: String,
    /// The messages
    #[arg(value_name = "MESSAGE", allow_negative_numbers = true)]
    messages: Vec<String>,
    /// The partition
    #[arg(short, long, default_value = "Default", value_parser = crate::not_empty)]
    partition: String,
    /// Push text, as JSON strings
    #[arg(short, long)]
    text: bool,
    /// Take all of stdin as one message
    #[arg(long, conflicts_with = "messages")]
    whole: bool,
    /// Give the messages the transaction ids ID-1, ID-2 and so on, so that it can be run again with the same input
    #[arg(long, conflicts_with = "ephemeral", value_parser = crate::not_empty)]
    id: Option<String>,
    /// Give each message this header, in a durable queue. It can be repeated
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE", conflicts_with = "ephemeral", value_parser = header)]
    headers: Vec<(String, String)>,
    #[command(flatten)]
    kind: KindArgs,
}

fn header(text: &str) -> std::result::Result<(String, String), &'static str> {
    let parts = text.split_once('=').filter(|(name, _)| !name.is_empty());
    parts.map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("it takes a name and a value, as in type=paid")
}

impl Push {
    pub(crate) fn run(self, context: &Context) -> Result {
        let arguments = self.messages.iter().enumerate().map(|(at, message)| {
            argument_payload(message, self.text).map_err(|error| {
                let line = if error.line > 1 { format!("line {} of ", error.line) } else { String::new() };
                Error::Usage(format!("{line}message {} {}", at + 1, error.fault))
            })
        });
        let arguments = arguments.collect::<Result<Vec<_>>>()?;
        let mut producer = Producer::new(&self, &context.client)?;
        let outcome = if arguments.is_empty() {
            self.read_stdin(&mut producer)
        } else {
            arguments.into_iter().try_for_each(|payload| producer.add(payload))
        };
        // What came before a wrong line is pushed too, so that it is known where to go on.
        let outcome = producer.flush().and(outcome);
        let Producer { kind, done, repeats, buffered, progress, last, .. } = producer;
        drop(progress);
        if self.id.is_some() {
            repeats.warn(buffered);
        }
        let duplicates = repeats.skipped();
        last.warning.iter().for_each(|warning| note(&format!("warning: {warning}")));
        outcome.map_err(|error| error.and(&format!("{} pushed before that", counted(done, "message"))))?;
        let (queue, pushed) = (&self.queue, done - duplicates);
        let skipped = if duplicates == 0 {
            String::new()
        } else {
            format!(", and skipped {duplicates} whose ids it has already")
        };
        let mut result = json!({ "queue": queue, "kind": kind, "partition": self.partition, "pushed": pushed, "duplicates": duplicates });
        let mut line = format!("Pushed {} to the {kind} queue {queue:?}{skipped}", counted(pushed, "message"));
        if let Some(partition) = last.partition {
            result["partition"] = partition.into();
        }
        if let Some(warning) = last.warning {
            result["warning"] = warning.into();
        }
        if repeats.differing() > 0 {
            result["differing"] = repeats.differing().into();
        }
        if buffered > 0 {
            result["buffered"] = buffered.into();
            line = format!("{line}; the broker keeps {buffered} in its spool until it may store them");
        }
        context.say(&result, &line)
    }

    /// The member `headers` with a comma before it, or nothing. A map would lose their order.
    fn headers_member(&self) -> Result<String> {
        let mut names = BTreeSet::new();
        if let Some((name, _)) = self.headers.iter().find(|(name, _)| !names.insert(name)) {
            return Err(Error::Usage(format!("the header {name:?} is given twice, and can have only one value")));
        }
        let members: Vec<_> =
            self.headers.iter().map(|(name, value)| format!("{}:{}", json!(name), json!(value))).collect();
        Ok(if members.is_empty() { String::new() } else { format!(r#","headers":{{{}}}"#, members.join(",")) })
    }

    fn read_stdin(&self, producer: &mut Producer<'_>) -> Result {
        if io::stdin().is_terminal() {
            note("reading messages from the terminal; Ctrl-D ends");
        } else {
            producer.progress = Some(Progress::items("pushing", None));
        }
        let (mut input, mut bytes) = (BufReader::with_capacity(BATCH_BYTES_MAX, io::stdin().lock()), Vec::new());
        // With its line feed, a message that is too large has more than this.
        let limit = MESSAGE_BYTES_MAX as u64 + 2;
        let unreadable = |error| Error::Failed(format!("cannot read stdin: {error}"));
        let wrong = |error: MessageError| Error::Failed(format!("line {} {}", error.line, error.fault));
        if self.whole {
            input.take(limit).read_to_end(&mut bytes).map_err(unreadable)?;
            return file_payload(&bytes, self.text).map_err(wrong)?.map_or(Ok(()), |payload| producer.add(payload));
        }
        let mut splitter = Splitter::new(self.text);
        while input.by_ref().take(limit).read_until(b'\n', &mut bytes).map_err(unreadable)? > 0 {
            if let Some(payload) = splitter.line(&bytes).map_err(wrong)? {
                producer.add(payload)?;
            }
            bytes.clear();
            if !input.buffer().contains(&b'\n') {
                producer.flush()?;
            }
        }
        if let Some(warning) = splitter.end().map_err(wrong)? {
            note(&warning);
        }
        Ok(())
    }
}

/// Gathers payloads, and sends them in order.
struct Producer<'a> {
    push: &'a Push,
    client: &'a Client,
    kind: Kind,
    retry: Retry,
    /// The first four groups of a version 7 UUID, which the broker finds fastest. The last is the message's number.
    id_prefix: String,
    headers_member: String,
    batch: Vec<String>,
    batch_bytes: usize,
    /// How many messages the broker has, with the `repeats` that it had before this command.
    done: u64,
    repeats: Repeats,
    /// How many of them are in its spool.
    buffered: u64,
    progress: Option<Progress>,
    /// What the broker has said of the last message.
    last: Stored,
    /// Whether the user has been told that it waits for room.
    has_waited: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Stored {
    status: String,
    offset: Option<u64>,
    /// The partition, if the queue has chosen it.
    partition: Option<String>,
    warning: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Pushed {
    pushed: usize,
}

impl<'a> Producer<'a> {
    fn new(push: &'a Push, client: &'a Client) -> Result<Self> {
        let headers_member = push.headers_member()?;
        let found = push.kind.find_for_push(client, &push.queue)?;
        let default = if push.queue.starts_with(INBOX_PREFIX) { Kind::Ephemeral } else { Kind::Durable };
        let kind = found.as_ref().map(Queue::kind).or(push.kind.named()).unwrap_or(default);
        if kind == Kind::Ephemeral && (push.id.is_some() || !push.headers.is_empty()) {
            let flag = if push.id.is_some() { "--id" } else { "--header" };
            return Err(Error::Usage(format!("{flag} needs a durable queue, and {:?} is ephemeral", push.queue)));
        }
        let window = match &found {
            Some(Queue::Durable(queue)) => queue.options.get("dedupWindowSeconds").and_then(Value::as_u64),
            _ => None,
        };
        if push.id.is_some() && window == Some(0) {
            note(
                "the queue does not deduplicate (dedupWindowSeconds is 0): a second run stores all again, despite --id",
            );
        }
        // The first attempt, the pauses and the last attempt each take a timeout at most.
        let forgets_ids = window.is_some_and(|seconds| Duration::from_secs(seconds) < client.timeout() * 3);
        let retry = if kind == Kind::Ephemeral || forgets_ids { Retry::IfRefused } else { Retry::Briefly };
        let random = getrandom::u32().map_err(|error| Error::Failed(format!("cannot make ids: {error}")))?;
        let ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let id_prefix =
            format!("{:08x}-{:04x}-7{:03x}-{:04x}", ms >> 16, ms & 0xffff, random >> 20, 0x8000 | (random & 0x3fff));
        Ok(Self {
            push,
            client,
            kind,
            retry,
            id_prefix,
            headers_member,
            batch: Vec::new(),
            batch_bytes: 0,
            done: 0,
            repeats: Repeats::default(),
            buffered: 0,
            progress: None,
            last: Stored::default(),
            has_waited: false,
        })
    }

    fn add(&mut self, payload: String) -> Result {
        self.batch_bytes += payload.len() + self.headers_member.len();
        self.batch.push(payload);
        if self.batch.len() < BATCH_MESSAGES_MAX && self.batch_bytes < BATCH_BYTES_MAX { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> Result {
        self.batch_bytes = 0;
        let batch = mem::take(&mut self.batch);
        if batch.is_empty() { Ok(()) } else { self.send(&batch) }
    }

    /// Sends payloads, in halves if they are too many for the broker or for the queue.
    fn send(&mut self, payloads: &[String]) -> Result {
        let sent = self.send_whole(payloads);
        let is_too_much =
            |error: &Error| matches!(error, Error::Refused { status: 413, .. }) || error.code() == "queue_full";
        match sent {
            Ok(()) => {
                self.done += payloads.len() as u64;
                self.progress.iter().for_each(|progress| progress.set(self.done));
                Ok(())
            }
            Err(error) if is_too_much(&error) && payloads.len() > 1 => {
                let (first, second) = payloads.split_at(payloads.len() / 2);
                self.send(first).and_then(|()| self.send(second))
            }
            Err(error) if error.is_transient() && error.code() != "rate_limited" => {
                Err(error
                    .and(&format!("the last {} may have arrived or not", counted(payloads.len() as u64, "message"))))
            }
            Err(error) => Err(error),
        }
    }

    /// Sends payloads in one request. Only a single one waits for room: several may never fit together.
    fn send_whole(&mut self, payloads: &[String]) -> Result {
        let (started, timeout) = (Instant::now(), self.client.timeout());
        loop {
            let sent =
                if self.kind == Kind::Durable { self.send_durable(payloads) } else { self.send_ephemeral(payloads) };
            let error = match sent {
                Err(error) if error.code() == "queue_full" && payloads.len() == 1 => error,
                sent => return sent,
            };
            let Some(left) = timeout.checked_sub(started.elapsed()) else {
                return Err(error.and(&format!("there was no room for {}: --timeout allows more", duration(timeout))));
            };
            if !mem::replace(&mut self.has_waited, true) {
                note(&format!("the queue is full; waiting for room, up to {} at a time", duration(timeout)));
            }
            thread::sleep(started.elapsed().clamp(FULL_PAUSE_MIN, FULL_PAUSE_MAX).min(left));
        }
    }

    /// The members that name the queue and the partition.
    fn address(&self) -> String {
        format!(r#""queue":{},"partition":{}"#, json!(self.push.queue), json!(self.push.partition))
    }

    fn send_durable(&mut self, payloads: &[String]) -> Result {
        let address = self.address();
        let items = payloads.iter().zip(self.done + 1..).map(|(payload, number)| {
            let id = match &self.push.id {
                Some(id) => format!("{id}-{number}"),
                None => format!("{}-{number:012x}", self.id_prefix),
            };
            format!(r#"{{{address},"transactionId":{}{},"payload":{payload}}}"#, json!(id), self.headers_member)
        });
        let body = format!(r#"{{"items":[{}]}}"#, items.collect::<Vec<_>>().join(","));
        let results: Vec<Stored> = self.client.call(&Request::post("/api/v1/push", body).retrying(self.retry))?;
        self.last = results.last().cloned().unwrap_or_default();
        let count = |status: &str| results.iter().filter(|result| result.status == status).count();
        // Without --id, a duplicate is from an attempt of this command whose answer was lost.
        if self.push.id.is_some() {
            let sent = results.iter().zip(payloads).zip(self.done + 1..);
            let skipped = sent.filter(|((result, _), _)| result.status == "duplicate");
            let mut by_partition = BTreeMap::<_, Vec<_>>::new();
            for ((result, payload), number) in skipped {
                let partition = result.partition.as_ref().unwrap_or(&self.push.partition);
                by_partition.entry(partition).or_default().push(Skipped { number, payload, offset: result.offset });
            }
            for (partition, skipped) in by_partition {
                self.repeats.compare(self.client, &self.push.queue, partition, skipped);
            }
        }
        self.buffered += count("buffered") as u64;
        check_count(count("queued") + count("duplicate") + count("buffered"), payloads)
    }

    fn send_ephemeral(&self, payloads: &[String]) -> Result {
        let messages: Vec<_> = payloads.iter().map(|payload| format!(r#"{{"payload":{payload}}}"#)).collect();
        let body = format!(r#"{{{},"messages":[{}]}}"#, self.address(), messages.join(","));
        let Pushed { pushed } =
            self.client.call(&Request::post("/api/v1/ephemeral/push", body).retrying(self.retry))?;
        check_count(pushed, payloads)
    }
}

fn check_count(taken: usize, payloads: &[String]) -> Result {
    if taken == payloads.len() {
        return Ok(());
    }
    Err(Error::Failed(format!("the broker has taken only {taken} of a batch of {}", payloads.len())))
}

//! `queen push`: arguments or lines of stdin, in batches.
//!
//! Each durable message gets a transaction id, so a batch whose answer is lost can be sent again. An ephemeral queue
//! knows no such ids: there a batch is only repeated if the broker has refused it.

use std::{
    io::{self, BufRead as _, BufReader, IsTerminal as _, Read as _},
    mem,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use serde::Deserialize;
use serde_json::{Value, json, value::RawValue};

use crate::{
    Context,
    client::{Client, Request, Retry},
    error::{Error, Result, unless},
    output::{Progress, bytes, counted, note},
    queue::{Kind, KindArgs, Queue},
};

/// A batch is sent when it has this many messages or bytes, or when stdin has nothing more for now.
const BATCH_MESSAGES_MAX: usize = 1000;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The largest message that is read: the largest body that a broker takes by default.
const MESSAGE_BYTES_MAX: u64 = 64 << 20;

/// Push messages to a queue
///
/// Each argument is a message. Without any, each line of stdin is one. A message is JSON, which is stored byte for byte,
/// or with --text any text. A queue that does not exist is created: durable, unless --ephemeral is given.
///
/// A durable push that gets no answer is repeated, and stores nothing twice.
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
    /// Give the messages the transaction ids ID-1, ID-2 and so on, so that the same command can be run again
    #[arg(long, conflicts_with = "ephemeral", value_parser = crate::not_empty)]
    id: Option<String>,
    #[command(flatten)]
    kind: KindArgs,
}

impl Push {
    pub(crate) fn run(self, context: &Context) -> Result {
        let arguments = self.messages.iter().enumerate().map(|(at, message)| {
            self.payload(message.as_bytes()).map_err(|fault| Error::Usage(format!("message {} {fault}", at + 1)))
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
        let Producer { kind, done, duplicates, buffered, progress, last, .. } = producer;
        drop(progress);
        last.warning.iter().for_each(|warning| note(&format!("warning: {warning}")));
        outcome.map_err(|error| error.and(&format!("{} pushed before that", counted(done, "message"))))?;
        let (queue, pushed) = (&self.queue, done - duplicates);
        let skipped =
            if duplicates == 0 { String::new() } else { format!(", and skipped {duplicates} that it has already") };
        let mut result = json!({ "queue": queue, "kind": kind, "partition": self.partition, "pushed": pushed, "duplicates": duplicates });
        let mut line = format!("Pushed {} to the {kind} queue {queue:?}{skipped}", counted(pushed, "message"));
        if let Some(partition) = last.partition {
            result["partition"] = partition.into();
        }
        if let Some(warning) = last.warning {
            result["warning"] = warning.into();
        }
        if buffered > 0 {
            result["buffered"] = buffered.into();
            line = format!("{line}; the broker keeps {buffered} in its spool until it may store them");
        }
        context.say(&result, &line)
    }

    fn read_stdin(&self, producer: &mut Producer<'_>) -> Result {
        if io::stdin().is_terminal() {
            note("reading messages from the terminal; Ctrl-D ends");
        } else {
            producer.progress = Some(Progress::items("pushing", None));
        }
        let (mut input, mut line) = (BufReader::with_capacity(BATCH_BYTES_MAX, io::stdin().lock()), Vec::new());
        for number in 1_u64.. {
            line.clear();
            let mut limited = input.by_ref().take(MESSAGE_BYTES_MAX + 1);
            let read = if self.whole { limited.read_to_end(&mut line) } else { limited.read_until(b'\n', &mut line) };
            if read.map_err(|error| Error::Failed(format!("cannot read stdin: {error}")))? == 0 {
                break;
            }
            let message = if self.whole { &line } else { line.strip_suffix(b"\n").unwrap_or(&line) };
            if self.text || !message.trim_ascii().is_empty() {
                let place = || if self.whole { "stdin".to_owned() } else { format!("line {number}") };
                producer.add(self.payload(message).map_err(|fault| Error::Failed(format!("{} {fault}", place())))?)?;
            }
            if !input.buffer().contains(&b'\n') {
                producer.flush()?;
            }
        }
        Ok(())
    }

    /// A message as JSON, or what is wrong with it.
    fn payload(&self, message: &[u8]) -> std::result::Result<String, String> {
        if message.len() as u64 > MESSAGE_BYTES_MAX {
            return Err(format!("is larger than {}", bytes(MESSAGE_BYTES_MAX)));
        }
        let text = str::from_utf8(message).map_err(|_| "is not UTF-8: encode it, for example with base64")?;
        if self.text {
            return Ok(Value::from(text).to_string());
        }
        match serde_json::from_str::<&RawValue>(text.trim_start_matches('\u{feff}')) {
            Ok(json) => Ok(json.get().to_owned()),
            Err(error) if error.is_eof() => {
                Err("is incomplete JSON: --whole takes JSON of several lines, --text any text".into())
            }
            Err(error) => Err(format!("is not JSON at column {}: --text pushes any text", error.column())),
        }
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
    batch: Vec<String>,
    batch_bytes: usize,
    /// How many messages the broker has, with the `duplicates` that it had before this command.
    done: u64,
    duplicates: u64,
    /// How many of them are in its spool.
    buffered: u64,
    progress: Option<Progress>,
    /// What the broker has said of the last message.
    last: Stored,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Stored {
    status: String,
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
        // A token that may only write cannot look.
        let found = unless("forbidden", push.kind.find(client, &push.queue))?.flatten();
        let kind = found.as_ref().map(Queue::kind).or(push.kind.named()).unwrap_or(Kind::Durable);
        if kind == Kind::Ephemeral && push.id.is_some() {
            return Err(Error::Usage(format!("--id needs a durable queue, and {:?} is ephemeral", push.queue)));
        }
        let window = match &found {
            Some(Queue::Durable(queue)) => queue.options.get("dedupWindowSeconds").and_then(Value::as_u64),
            _ => None,
        };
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
            batch: Vec::new(),
            batch_bytes: 0,
            done: 0,
            duplicates: 0,
            buffered: 0,
            progress: None,
            last: Stored::default(),
        })
    }

    fn add(&mut self, payload: String) -> Result {
        self.batch_bytes += payload.len();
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
        let sent = if self.kind == Kind::Durable { self.send_durable(payloads) } else { self.send_ephemeral(payloads) };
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
            format!(r#"{{{address},"transactionId":{},"payload":{payload}}}"#, json!(id))
        });
        let body = format!(r#"{{"items":[{}]}}"#, items.collect::<Vec<_>>().join(","));
        let results: Vec<Stored> = self.client.call(&Request::post("/api/v1/push", body).retrying(self.retry))?;
        self.last = results.last().cloned().unwrap_or_default();
        let count = |status: &str| results.iter().filter(|result| result.status == status).count();
        // Without --id, a duplicate is from an attempt of this command whose answer was lost.
        if self.push.id.is_some() {
            self.duplicates += count("duplicate") as u64;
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

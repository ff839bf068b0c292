//! `queen pop`: takes messages, and acknowledges each only after it has arrived at stdout.
//!
//! What is leased and has not arrived is given back: at a closed pipe, a full disk, a signal, or if the reader is so slow
//! that the lease might end.

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use serde::Deserialize;
use serde_json::{Value, json};
use signal_hook::{
    consts::{SIGINT, SIGTERM},
    flag,
};

use super::{DAMAGE_ADVICE, Form, Message, sink::Sink};
use crate::{
    Context,
    client::{Client, Request, Retry, escaped},
    error::{Error, Result},
    output::{Progress, cells::elements, counted, note},
    queue::{Contents, Ephemeral, Kind, KindArgs, Queue, members_text, missing},
    status::LIVE,
};

const BATCH_MAX: u64 = 200;

/// How long a batch is written before the rest of it is given back.
const HOLD_MAX: Duration = Duration::from_secs(2);

/// The longest wait in one request. Between two, a closed pipe and other members' partitions are noticed.
const WAIT_STEP: Duration = Duration::from_secs(1);

/// The pause after an empty answer. During maintenance a pop does not wait.
const IDLE_PAUSE: Duration = Duration::from_millis(50);

/// Take messages from a queue, and acknowledge them
///
/// Prints a line for each message. A message is acknowledged once it is written, and in a pipe once it has been read.
/// The others stay in the queue, so `queen pop orders --all | head -1` takes one. If there is no message, nothing is
/// printed and the exit code is 0. `queen tail` reads without taking.
#[derive(Debug, clap::Args)]
pub(crate) struct Pop {
    /// The queue
    #[arg(value_parser = crate::not_empty)]
    queue: String,
    /// The consumer group. A new one begins with the oldest message
    #[arg(short, long, value_parser = crate::not_empty)]
    group: Option<String>,
    /// Only from this partition
    #[arg(short, long, value_parser = crate::not_empty)]
    partition: Option<String>,
    /// The most messages to take [default: 1, or no limit with --follow]
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Take messages until there are no more
    #[arg(short, long, conflicts_with = "count")]
    all: bool,
    /// How long to wait for each next message, as in 5s
    #[arg(short, long, value_name = "TIME", value_parser = crate::typed::duration)]
    wait: Option<Duration>,
    /// Wait for messages for ever, also through a restart of the broker
    #[arg(short, long, conflicts_with = "wait")]
    follow: bool,
    #[command(flatten)]
    form: Form,
    #[command(flatten)]
    kind: KindArgs,
}

#[derive(Debug, Deserialize)]
struct Popped {
    messages: Vec<Message>,
}

impl Pop {
    pub(crate) fn run(self, context: &Context) -> Result {
        let found = self.kind.find(&context.client, &self.queue)?;
        // A pop creates its queue, which a misspelt name must not.
        let kind = found.as_ref().map(Queue::kind).or(self.kind.named().filter(|_| self.follow || self.wait.is_some()));
        let to_wait = "to wait for a new one, give --wait or --follow, and --durable or --ephemeral";
        let kind = kind.ok_or_else(|| missing(self.kind.named(), &self.queue).and(to_wait))?;
        let kafka = self.form.kafka(if let Some(Queue::Durable(queue)) = &found { Some(queue) } else { None });
        let sink = Sink::new(context.format, self.form)?;
        let (signals, obstacle) = (Signals::install()?, Cell::default());
        Consumer { pop: &self, client: &context.client, kind, kafka, sink, signals, obstacle }.run()
    }
}

/// SIGINT and SIGTERM end the process at once, unless it holds messages. Then only a second signal does.
struct Signals {
    may_die: Arc<AtomicBool>,
    received: Arc<AtomicBool>,
}

impl Signals {
    fn install() -> Result<Self> {
        let signals = Self { may_die: Arc::new(AtomicBool::new(true)), received: Arc::default() };
        for signal in [SIGINT, SIGTERM] {
            flag::register_conditional_default(signal, Arc::clone(&signals.may_die))
                .and_then(|_| flag::register(signal, Arc::clone(&signals.may_die)))
                .and_then(|_| flag::register(signal, Arc::clone(&signals.received)))
                .map_err(|error| Error::Failed(format!("cannot install signal handlers: {error}")))?;
        }
        Ok(signals)
    }

    fn defer<T>(&self, work: impl FnOnce() -> T) -> T {
        self.may_die.store(false, Ordering::SeqCst);
        let result = work();
        self.may_die.store(true, Ordering::SeqCst);
        result
    }

    fn is_received(&self) -> bool {
        self.received.load(Ordering::SeqCst)
    }
}

struct Consumer<'a> {
    pop: &'a Pop,
    client: &'a Client,
    kind: Kind,
    kafka: Option<&'static str>,
    sink: Sink,
    signals: Signals,
    /// Why the last pop may have got nothing although there are messages.
    obstacle: Cell<Option<Obstacle>>,
}

#[derive(Debug, PartialEq, Eq)]
enum Obstacle {
    /// The header that says where the group stands before a damaged message.
    Damage(String),
    /// The members that have not answered.
    Members(String),
}

impl Consumer<'_> {
    fn run(&self) -> Result {
        let pop = self.pop;
        let limit = pop.count.unwrap_or(if pop.all || pop.follow { u64::MAX } else { 1 });
        let patience = if pop.follow { Duration::MAX } else { pop.wait.unwrap_or_default() };
        let progress = self.sink.is_file().then(|| Progress::items("popping", pop.count));
        let (mut taken, mut idle_since, mut pause) = (0, Instant::now(), Duration::ZERO);
        let (mut obstacle, mut is_told) = (None, false);
        while taken < limit {
            if !self.sink.stays_open_for(pause)? {
                return Ok(());
            }
            let wait = patience.saturating_sub(idle_since.elapsed()).min(WAIT_STEP);
            let messages = self.take(self.batch_max(taken).min(limit - taken), wait)?;
            obstacle = self.obstacle.take().filter(|_| messages.is_empty());
            if let Some(obstacle) = obstacle.as_ref().filter(|_| pop.follow && !is_told) {
                note(&self.explain(obstacle));
                is_told = true;
            }
            if messages.is_empty() && idle_since.elapsed() >= patience {
                break;
            }
            pause = if messages.is_empty() { IDLE_PAUSE } else { Duration::ZERO };
            if !messages.is_empty() {
                taken += self.signals.defer(|| self.deliver(&messages))? as u64;
                progress.iter().for_each(|progress| progress.set(taken));
                idle_since = Instant::now();
            }
            if self.signals.is_received() {
                return Err(Error::Failed(format!("stopped by a signal after {}", counted(taken, "message"))));
            }
        }
        drop(progress);
        if let Some(obstacle) = obstacle {
            let fault = self.explain(&obstacle);
            return Err(Error::Failed(format!("{fault}; {} taken before that", counted(taken, "message"))));
        }
        if self.kind == Kind::Durable && taken < limit && self.is_paused() {
            let fault = "durable pops are paused for maintenance, which `queen maintenance off pop` ends";
            return Err(Error::Failed(format!("{fault}; {} taken before that", counted(taken, "message"))));
        }
        if taken == 0 {
            note(&format!("no message in {:?} is ready; --wait 5s waits for one", pop.queue));
        }
        Ok(())
    }

    fn explain(&self, obstacle: &Obstacle) -> String {
        let header = match obstacle {
            Obstacle::Damage(header) => header,
            Obstacle::Members(members) => return format!("there may be more messages at {members}"),
        };
        let (id, offset) = header.trim_start_matches("partitionId=").split_once("; offset=").unwrap_or((header, "?"));
        let partitions = Contents::find(self.client, &self.pop.queue).ok().flatten().map(|queue| queue.partitions);
        let row = partitions.iter().flatten().find(|row| row.id == id);
        let name = row.map_or(id, |row| &row.name);
        format!("the group stops at a damaged message, at offset {offset} of partition {name:?}: {DAMAGE_ADVICE}")
    }

    /// How many messages to lease at once. At an older broker, giving an ephemeral one back uses up one of its attempts, so
    /// their batches grow only as stdout proves to take them.
    fn batch_max(&self, taken: u64) -> u64 {
        match self.kind {
            Kind::Durable => BATCH_MAX,
            Kind::Ephemeral if self.sink.is_pipe() => 1,
            Kind::Ephemeral => taken.clamp(1, BATCH_MAX),
        }
    }

    /// Whether maintenance holds durable pops back, whose answers then look like those of an empty queue. False also if
    /// the token may not see it.
    fn is_paused(&self) -> bool {
        self.client.get::<Value>(LIVE).is_ok_and(|live| live["maintenance"]["pop"] == true)
    }

    /// Leases up to `batch` messages.
    fn take(&self, batch: u64, wait: Duration) -> Result<Vec<Message>> {
        let partition = self.pop.partition.as_deref();
        if self.kind == Kind::Durable || partition.is_some() {
            return self.request(partition, batch, wait);
        }
        // Without a partition, an ephemeral pop gets only what one member has.
        let messages = self.request(None, batch, Duration::ZERO)?;
        if !messages.is_empty() {
            return Ok(messages);
        }
        let depth = match Ephemeral::depth(self.client, &self.pop.queue, self.pop.group.as_deref()) {
            Err(error) if self.pop.follow && error.is_transient() => Value::Null,
            depth => depth?,
        };
        if let failed @ [_, ..] = elements(&depth["failed"]) {
            self.obstacle.set(Some(Obstacle::Members(members_text(failed))));
        }
        for row in elements(&depth["partitions"]).iter().filter(|row| row["pending"] != 0) {
            let messages = self.request(row["partition"].as_str(), batch, Duration::ZERO)?;
            if !messages.is_empty() {
                return Ok(messages);
            }
        }
        self.request(None, batch, wait)
    }

    fn request(&self, partition: Option<&str>, batch: u64, wait: Duration) -> Result<Vec<Message>> {
        let queue = &self.pop.queue;
        let request = match self.kind {
            Kind::Durable => {
                let scope = partition
                    .map_or_else(|| "?partitions=0".to_owned(), |name| format!("/partition/{}", escaped(name)));
                let request = Request::get(&format!("/api/v1/pop/queue/{}{scope}", escaped(queue)));
                request.with("subscriptionMode", Some("all")).with("kafka", self.kafka)
            }
            Kind::Ephemeral => {
                Request::get("/api/v1/ephemeral/pop").with("queue", Some(queue)).with("partition", partition)
            }
        };
        let wait_ms = (wait.as_millis() > 0).then(|| wait.as_millis().to_string());
        let request = request.with("group", self.pop.group.as_deref()).with("batch", Some(&batch.to_string()));
        let request = request.with("wait", wait_ms.as_ref().map(|_| "true")).with("timeout", wait_ms.as_deref());
        let answer = self.client.send(&request.waiting(wait).retrying(Retry::following(self.pop.follow)))?;
        if let Some(header) = answer.header("x-queen-damaged") {
            self.obstacle.set(Some(Obstacle::Damage(header.to_owned())));
        }
        let mut messages = if answer.status == 204 { Vec::new() } else { answer.json::<Popped>()?.messages };
        messages.iter_mut().for_each(|message| message.queue.clone_from(queue));
        Ok(messages)
    }

    /// Writes messages, settles all of them with the broker, and returns how many have arrived.
    fn deliver(&self, messages: &[Message]) -> Result<usize> {
        let (started, mut arrived, mut outcome) = (Instant::now(), 0, Ok(true));
        while matches!(outcome, Ok(true))
            && arrived < messages.len()
            && started.elapsed() < HOLD_MAX
            && !self.signals.is_received()
        {
            outcome = match self.sink.write(&messages[arrived]) {
                Ok(true) => self.sink.wait_until_read(&self.signals.received),
                unwritten => unwritten,
            };
            arrived += usize::from(matches!(outcome, Ok(true)));
        }
        if let Err(error) = self.sink.sync() {
            (arrived, outcome) = (0, Err(error));
        }
        let acknowledged = self.settle(messages, arrived);
        outcome?;
        let again = |count: usize| {
            format!("{} printed but not acknowledged, which may come again", counted(count as u64, "message"))
        };
        match acknowledged {
            Ok(count) if count == arrived => Ok(arrived),
            Ok(count) if self.pop.follow => {
                note(&format!("a lease has ended: {}", again(arrived - count)));
                Ok(arrived)
            }
            Ok(count) => Err(Error::Failed(format!("a lease has ended: {}", again(arrived - count)))),
            Err(error) => Err(error.and(&again(arrived))),
        }
    }

    /// Completes the first `arrived` messages, and gives back the others. Returns how many the broker has completed.
    fn settle(&self, messages: &[Message], arrived: usize) -> Result<usize> {
        let retry = Retry::following(self.pop.follow);
        let results = if self.kind == Kind::Durable {
            self.ack(messages, |at| if at < arrived { "completed" } else { "retry" }, retry)?
        } else {
            let (read, unread) = messages.split_at(arrived);
            let results = self.ack(read, |_| "completed", retry)?;
            // An older member that owns the partition refuses `unread`, and then counts as unavailable.
            let is_refused = |results: Vec<Value>| results.iter().any(|result| result["outcome"] == "unavailable");
            if self.ack(unread, |_| "unread", Retry::Never).map_or(true, is_refused) {
                self.ack(unread, |_| "retry", retry)?;
            }
            results
        };
        let results = results.iter().take(arrived);
        Ok(results.filter(|result| result["success"] == true || result["outcome"] == "acked").count())
    }

    /// Gives each message the status for its position, and returns the results.
    fn ack(&self, messages: &[Message], status: impl Fn(usize) -> &'static str, retry: Retry) -> Result<Vec<Value>> {
        if messages.is_empty() {
            return Ok(Vec::new());
        }
        let acks = messages.iter().enumerate().map(|(at, message)| match self.kind {
            Kind::Durable => json!({
                "transactionId": message.transaction_id, "partitionId": message.partition_id,
                "leaseId": message.lease_id, "status": status(at),
            }),
            Kind::Ephemeral => json!({ "id": message.id, "status": status(at) }),
        });
        let acks: Value = acks.collect();
        let (path, mut body) = match self.kind {
            Kind::Durable => ("/api/v1/ack/batch", json!({ "acknowledgments": acks })),
            Kind::Ephemeral => ("/api/v1/ephemeral/ack", json!({ "queue": self.pop.queue, "acks": acks })),
        };
        if let Some(group) = &self.pop.group {
            body["group"] = json!(group);
        }
        let answer: Value = self.client.call(&Request::post(path, body.to_string()).retrying(retry))?;
        Ok(elements(answer.get("results").unwrap_or(&answer)).to_vec())
    }
}

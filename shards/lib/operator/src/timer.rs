//! `queen timer`: the pending timers of a queue, and the switch that holds all timers back.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use crate::{
    Context,
    client::{Request, escaped},
    error::{Error, Result},
    output::{
        Listing,
        cells::{self, plain},
        confirm, counted, safe_json,
    },
};

const TIMERS: &str = "/api/v1/timers";
const SWITCHES: &str = "/api/v1/system/kv-timers";

/// How many timers one request cancels.
const CANCEL_STEP: usize = 256;

/// List, show and cancel timers, or pause them all
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the pending timers of a queue, by key
    #[command(alias = "list")]
    Ls {
        /// The queue, which need not exist
        #[arg(value_parser = crate::not_empty)]
        queue: String,
        /// Only the first N
        #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        limit: Option<u64>,
    },
    /// Show a timer with its headers and its payload
    Show {
        /// The queue
        #[arg(value_parser = crate::not_empty)]
        queue: String,
        /// The timer's key
        #[arg(value_parser = crate::not_empty)]
        key: String,
    },
    /// Cancel timers, so that they never fire
    #[command(alias = "rm")]
    Cancel {
        /// The queue
        #[arg(value_parser = crate::not_empty)]
        queue: String,
        /// The timers' keys
        #[arg(value_name = "KEY", required_unless_present = "all", value_parser = crate::not_empty)]
        keys: Vec<String>,
        /// All that the queue has now
        #[arg(long, conflicts_with = "keys")]
        all: bool,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
    /// Keep all timers from firing, on all brokers. They can still be scheduled and cancelled
    Pause,
    /// Let timers fire again, first those that have become due meanwhile
    Resume,
}

impl Command {
    /// Whether it is about the timers of one tenant.
    pub(crate) fn has_tenant(&self) -> bool {
        !matches!(self, Self::Pause | Self::Resume)
    }

    pub(crate) fn run(self, context: &Context) -> Result {
        match self {
            Self::Ls { queue, limit } => list(context, &queue, limit),
            Self::Show { queue, key } => show(context, &queue, &key),
            Self::Cancel { queue, keys, all: false, .. } => cancel(context, &queue, keys),
            Self::Cancel { queue, yes, .. } => cancel_all(context, &queue, yes),
            Self::Pause => switch(context, false, "Timers are paused; `queen timer resume` lets them fire"),
            Self::Resume => switch(context, true, "Timers fire again"),
        }
    }
}

fn path_of(queue: &str) -> String {
    format!("{TIMERS}/{}", escaped(queue))
}

/// The number of a queue's timers in words, if it has any.
pub(crate) fn pending_in_words(context: &Context, queue: &str) -> Result<Option<String>> {
    const COUNT_MAX: u64 = 10_000;
    let count = match context.client.each_row(&path_of(queue), None, Some(COUNT_MAX), |_| Ok(())) {
        // An older broker has no timers, and a tenant may have no grant for them.
        Err(Error::Refused { status: 403 | 404, .. }) => 0,
        count => count?,
    };
    let bound = if count == COUNT_MAX { "at least " } else { "" };
    Ok((count > 0).then(|| format!("{bound}{}", counted(count, "timer"))))
}

fn list(context: &Context, queue: &str, limit: Option<u64>) -> Result {
    let columns: [(_, _, cells::Cell); 5] = [
        ("KEY", "/timerKey", plain),
        ("PARTITION", "/partition", plain),
        ("FIRES AT", "/deliverAt", plain),
        ("TRANSACTION ID", "/txn", plain),
        ("ATTEMPTS", "/attempts", plain),
    ];
    let mut listing = Listing::new(context.format, "timers", &columns);
    context.client.each_row(&path_of(queue), None, limit, |row| Ok(listing.add(row)?))?;
    Ok(listing.finish(json!({}), "There are no pending timers\n")?)
}

fn show(context: &Context, queue: &str, key: &str) -> Result {
    let mut timer: Value = context.client.get(&format!("{}/{}", path_of(queue), escaped(key)))?;
    if timer["found"] != true {
        return Err(Error::Failed(format!("the queue {queue:?} has no pending timer {key:?}; it may have fired")));
    }
    let payload = timer["payload"].as_str().and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default();
    let payload = String::from_utf8_lossy(&payload);
    // `payload` stays in base64, with every digit of its numbers.
    timer["data"] = serde_json::from_str(&payload).unwrap_or_default();
    context.report(&timer, || {
        let fields = cells::fields(
            &timer,
            &[
                ("Key", "/timerKey", plain),
                ("Queue", "/queue", plain),
                ("Partition", "/partition", plain),
                ("Fires at", "/deliverAt", plain),
                ("Transaction id", "/txn", plain),
                ("Message id", "/messageId", plain),
                ("Scheduled at", "/createdAt", plain),
                ("Scheduled by", "/producerSub", plain),
                ("Attempts", "/attempts", plain),
                ("Last error", "/lastError", plain),
                ("Headers", "/headers", plain),
            ],
        );
        format!("{fields}\n{}\n", safe_json(&payload))
    })
}

fn cancel(context: &Context, queue: &str, mut keys: Vec<String>) -> Result {
    keys.sort_unstable();
    keys.dedup();
    let mut cancels = Cancels::new(context, queue);
    keys.into_iter().try_for_each(|key| cancels.add(key))?;
    cancels.finish()
}

/// Goes through the timers twice, because there may be more than fit into memory: to count them, and to cancel them.
fn cancel_all(context: &Context, queue: &str, yes: bool) -> Result {
    let (path, mut newest) = (path_of(queue), String::new());
    let count = context.client.each_row(&path, None, None, |row| {
        newest = plain(&row["createdAt"]).max(std::mem::take(&mut newest));
        Ok(())
    })?;
    let mut cancels = Cancels::new(context, queue);
    if count > 0 {
        confirm(&format!("cancel {} of the queue {queue:?}", counted(count, "timer")), yes)?;
        // Those that were scheduled since the count stay.
        let cancel =
            |row: Value| if plain(&row["createdAt"]) <= newest { cancels.add(plain(&row["timerKey"])) } else { Ok(()) };
        context.client.each_row(&path, None, None, cancel)?;
    }
    cancels.finish()
}

/// Timers of a queue that are cancelled step by step.
struct Cancels<'a> {
    context: &'a Context,
    queue: &'a str,
    /// The operations of the next request.
    step: Vec<Value>,
    cancelled: u64,
    absent: Vec<String>,
}

impl<'a> Cancels<'a> {
    fn new(context: &'a Context, queue: &'a str) -> Self {
        Self { context, queue, step: Vec::new(), cancelled: 0, absent: Vec::new() }
    }

    fn add(&mut self, key: String) -> Result {
        self.step.push(json!({ "op": "cancel", "queue": self.queue, "timerKey": key }));
        if self.step.len() == CANCEL_STEP { self.send() } else { Ok(()) }
    }

    fn send(&mut self) -> Result {
        let ops: Value = self.step.drain(..).collect();
        let answer = self.context.client.call::<Value>(&Request::post(TIMERS, ops.to_string()));
        let answer = answer
            .map_err(|error| error.and(&format!("{} cancelled before that", counted(self.cancelled, "timer"))))?;
        for result in cells::elements(&answer["results"]) {
            if result["ok"] == true {
                self.cancelled += 1;
            } else {
                self.absent.push(plain(&result["timerKey"]));
            }
        }
        Ok(())
    }

    fn finish(mut self) -> Result {
        if !self.step.is_empty() {
            self.send()?;
        }
        let Self { context, queue, cancelled, absent, .. } = self;
        let rest = match &absent[..] {
            [] => String::new(),
            [key] => format!("; {key:?} was not pending, and may have fired"),
            keys => format!("; {} were not pending, and may have fired", keys.len()),
        };
        context.say(
            &json!({ "queue": queue, "cancelled": cancelled, "absent": absent }),
            &format!("Cancelled {} of the queue {queue:?}{rest}", counted(cancelled, "timer")),
        )
    }
}

fn switch(context: &Context, fires: bool, line: &str) -> Result {
    let state: Value = context.client.call(&Request::post(SWITCHES, json!({ "timersFire": fires }).to_string()))?;
    context.say(&json!({ "firing": state["timersFireEnabled"] }), line)
}

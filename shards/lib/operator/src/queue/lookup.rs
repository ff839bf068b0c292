//! Finds queues. A durable and an ephemeral queue may have the same name, and are then two queues.

use std::fmt;

use queen_wire::name::NAME_BYTES_MAX;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{
    client::{Client, Request, escaped},
    error::{Error, Result, unless},
};

/// How many ephemeral queues are asked for at a time.
const PAGE_ROWS: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Durable,
    Ephemeral,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Durable { "durable" } else { "ephemeral" })
    }
}

/// The flags that say which kind is meant.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct KindArgs {
    /// Durable, on disk
    #[arg(short, long, conflicts_with = "ephemeral")]
    durable: bool,
    /// Ephemeral, in memory
    #[arg(short, long)]
    ephemeral: bool,
}

/// A queue that exists.
#[derive(Debug)]
pub(crate) enum Queue {
    Durable(Durable),
    Ephemeral(Ephemeral),
}

/// The broker's description of a durable queue.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Durable {
    pub(crate) id: Option<String>,
    pub(crate) namespace: String,
    pub(crate) task: String,
    pub(crate) created_at: String,
    /// Empty without DescribeConfigs, and at an older broker.
    #[serde(default)]
    pub(crate) options: Map<String, Value>,
    #[serde(flatten)]
    pub(crate) effects: Effects,
    pub(crate) kafka_width: Option<u64>,
    /// It is set once Kafka's clients have used the queue.
    kafka_partitions: Option<String>,
}

/// What is in force of a durable queue's options. An older broker does not tell.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Effects {
    /// The reason for each option that has no effect.
    pub(crate) ineffective_options: Map<String, Value>,
    /// The options that the broker only lists once they are set.
    pub(crate) default_options: Map<String, Value>,
}

/// What a durable queue holds. The broker has to count all its partitions for this.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Contents {
    pub(crate) retained_bytes: u64,
    pub(crate) totals: Totals,
    pub(crate) partitions: Vec<Partition>,
    /// Whether it has more partitions than the broker lists in one answer.
    #[serde(default)]
    pub(crate) more: bool,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Totals {
    pub(crate) total: u64,
    pub(crate) pending: u64,
    pub(crate) processing: u64,
    pub(crate) unfinished: Option<Value>,
    pub(crate) dead_letter: u64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Partition {
    #[serde(default)]
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) oldest_message: Option<String>,
    pub(crate) stats: Totals,
}

/// An ephemeral queue, summed over all members.
#[derive(Debug, Deserialize)]
pub(crate) struct Ephemeral {
    pub(crate) queue: String,
    pub(crate) tier: String,
    pub(crate) depth: u64,
    pub(crate) bytes: u64,
    pub(crate) partitions: u64,
    pub(crate) drops: Value,
    /// Empty without DescribeConfigs.
    #[serde(default)]
    pub(crate) options: Map<String, Value>,
}

#[derive(Debug, Deserialize)]
struct Page {
    queues: Vec<Ephemeral>,
    more: bool,
    failed: Vec<Value>,
}

impl Queue {
    pub(crate) fn kind(&self) -> Kind {
        if matches!(self, Self::Durable(_)) { Kind::Durable } else { Kind::Ephemeral }
    }
}

impl Durable {
    pub(crate) fn path(name: &str) -> String {
        format!("/api/v1/resources/queues/{}", escaped(name))
    }

    pub(crate) fn find(client: &Client, name: &str) -> Result<Option<Self>> {
        // An older broker ignores the view, and adds the counts.
        unless("queue_not_found", client.call(&Request::get(&Self::path(name)).with("view", Some("options"))))
    }

    pub(crate) fn require(client: &Client, name: &str) -> Result<Self> {
        Self::find(client, name)?.ok_or_else(|| missing(Some(Kind::Durable), name))
    }

    pub(crate) fn is_topic(&self) -> bool {
        self.kafka_partitions.is_some()
    }
}

impl Contents {
    pub(crate) fn find(client: &Client, name: &str) -> Result<Option<Self>> {
        unless("queue_not_found", client.get(&Durable::path(name)))
    }

    pub(crate) fn require(client: &Client, name: &str) -> Result<Self> {
        Self::find(client, name)?.ok_or_else(|| missing(Some(Kind::Durable), name))
    }
}

/// A text that sorts before a name, and after nearly all smaller ones.
fn just_before(name: &str) -> Option<String> {
    let mut text = name.to_owned();
    let smaller = ('\0'..text.pop()?).next_back()?;
    text.extend([smaller, char::MAX]);
    // A broker cannot pass a longer one on to other members.
    text.truncate(text.floor_char_boundary(NAME_BYTES_MAX));
    Some(text)
}

impl Ephemeral {
    /// Visits the queues by name, up to the page that has `wanted`. Members that gave no answer are `failed`.
    pub(crate) fn each(
        client: &Client,
        wanted: Option<&str>,
        failed: &mut Vec<Value>,
        mut visit: impl FnMut(Self),
    ) -> Result {
        // No route shows one queue with its options. The list can begin just before it.
        let mut after = wanted.and_then(just_before);
        loop {
            let request = Request::get(&format!("/api/v1/ephemeral/queues?cluster=true&limit={PAGE_ROWS}"));
            let page: Page = client.call(&request.with("after", after.as_deref()))?;
            after = page.queues.last().map(|last| last.queue.clone());
            page.queues.into_iter().for_each(&mut visit);
            if failed.is_empty() {
                *failed = page.failed;
            }
            let is_past = |last: &str| wanted.is_some_and(|wanted| last >= wanted);
            if !page.more || after.as_deref().is_none_or(is_past) {
                return Ok(());
            }
        }
    }

    pub(crate) fn find(client: &Client, name: &str) -> Result<Option<Self>> {
        let (mut failed, mut found) = (Vec::new(), None);
        Self::each(client, Some(name), &mut failed, |queue| {
            if queue.queue == name {
                found = Some(queue);
            }
        })?;
        super::warn_of_members(&failed);
        Ok(found)
    }

    /// The partitions and groups of a queue, with what waits for one group.
    pub(crate) fn depth(client: &Client, name: &str, group: Option<&str>) -> Result<Value> {
        let request = Request::get(&format!("/api/v1/ephemeral/queues/{}/depth?cluster=true", escaped(name)));
        Ok(unless("ephemeral_queue_not_found", client.call(&request.with("group", group)))?.unwrap_or_default())
    }
}

impl KindArgs {
    pub(crate) fn named(self) -> Option<Kind> {
        self.durable.then_some(Kind::Durable).or(self.ephemeral.then_some(Kind::Ephemeral))
    }

    /// What `read` finds of one kind, unless the flags exclude that kind.
    pub(crate) fn read<T>(self, kind: Kind, read: impl FnOnce() -> Result<T>) -> Result<Option<T>> {
        match self.named() {
            Some(named) if named != kind => Ok(None),
            Some(_) => read().map(Some),
            // A tenant without a grant has no ephemeral queues.
            None => unless("feature_gated", read()).map_err(|error| match error.code() {
                "store_unavailable" => error.hinting("--ephemeral leaves out durable queues"),
                "ephemeral_disabled" => error.and("--durable leaves out ephemeral queues"),
                _ => error,
            }),
        }
    }

    /// The one queue that the name and the flags mean. It never chooses between two.
    pub(crate) fn find(self, client: &Client, name: &str) -> Result<Option<Queue>> {
        self.find_beside(self.find_durable(client, name)?, client, name)
    }

    /// The first step of [`find`](Self::find), which waits for no other broker.
    pub(super) fn find_durable(self, client: &Client, name: &str) -> Result<Option<Durable>> {
        Ok(self.read(Kind::Durable, || Durable::find(client, name))?.flatten())
    }

    /// The second step, with the result of the first.
    pub(super) fn find_beside(self, durable: Option<Durable>, client: &Client, name: &str) -> Result<Option<Queue>> {
        let ephemeral = self.read(Kind::Ephemeral, || Ephemeral::find(client, name))?.flatten();
        if durable.is_some() && ephemeral.is_some() {
            let fault =
                format!("there is a durable and an ephemeral queue {name:?}: say which, with --durable or --ephemeral");
            return Err(Error::Usage(fault));
        }
        Ok(durable.map(Queue::Durable).or(ephemeral.map(Queue::Ephemeral)))
    }

    /// The same for a push, which needs no lookup: a token may only write, and a spool stands in for the store.
    pub(crate) fn find_for_push(self, client: &Client, name: &str) -> Result<Option<Queue>> {
        let error = match unless("forbidden", self.find(client, name)) {
            Ok(found) => return Ok(found.flatten()),
            Err(error) => error,
        };
        // If there is an ephemeral queue, only the store could tell whether the name means two.
        let has_no_ephemeral = || {
            self.read(Kind::Ephemeral, || Ephemeral::find(client, name)).is_ok_and(|found| found.flatten().is_none())
        };
        if error.code() == "store_unavailable" && has_no_ephemeral() { Ok(None) } else { Err(error) }
    }

    pub(crate) fn require(self, client: &Client, name: &str) -> Result<Queue> {
        self.find(client, name)?.ok_or_else(|| missing(self.named(), name))
    }
}

pub(crate) fn missing(kind: Option<Kind>, name: &str) -> Error {
    let kind = kind.map(|kind| format!("{kind} ")).unwrap_or_default();
    Error::Failed(format!("there is no {kind}queue {name:?}; `queen queue ls` lists the queues"))
}

//! `queen queue purge`: deletes the messages of a queue, and keeps the queue.

use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    lookup::{Durable, Ephemeral, KindArgs, Queue},
    offsets::{self, Partition},
};
use crate::{
    Context,
    client::{Client, Request, Retry},
    error::{Error, Result},
    output::{Progress, confirm, counted},
};

/// The most partitions in one request.
const PARTITIONS_MAX: usize = 1024;

/// Delete the messages of a queue, for all groups
///
/// The queue keeps its options, groups, dead letters and timers. A durable queue also keeps the messages that arrive after
/// the question or that an open Kafka transaction holds back, and goes on with the next offsets.
#[derive(Debug, clap::Args)]
pub(crate) struct Purge {
    /// The queue
    #[arg(value_parser = crate::not_empty)]
    queue: String,
    /// Only this partition of a durable queue
    #[arg(short, long, conflicts_with = "ephemeral", value_parser = crate::not_empty)]
    partition: Option<String>,
    #[command(flatten)]
    kind: KindArgs,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

#[derive(Debug, Deserialize)]
struct Moved {
    partitions: Vec<Start>,
}

/// A partition that has gone meanwhile has an error and no offsets.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Start {
    partition: String,
    log_start_offset: u64,
    previous_log_start_offset: u64,
    error: Option<String>,
}

impl Purge {
    pub(super) fn run(self, context: &Context) -> Result {
        let queue = self.kind.require(&context.client, &self.queue)?;
        let mut scope = format!("the {} queue {:?}", queue.kind(), self.queue);
        if let Some(partition) = &self.partition {
            scope = format!("partition {partition:?} of {scope}");
        }
        let purged = match &queue {
            Queue::Durable(queue) => self.purge_durable(&context.client, queue, &scope)?,
            Queue::Ephemeral(queue) => self.purge_ephemeral(&context.client, queue, &scope)?,
        };
        context.say(
            &json!({ "name": self.queue, "kind": queue.kind(), "partition": self.partition, "purged": purged }),
            &format!("Deleted {} of {scope}", counted(purged, "message")),
        )
    }

    fn confirm(&self, client: &Client, messages: u64, scope: &str) -> Result {
        let action = format!("delete {} of {scope} at {}, for all groups", counted(messages, "message"), client.url());
        Ok(confirm(&action, self.yes)?)
    }

    fn purge_durable(&self, client: &Client, queue: &Durable, scope: &str) -> Result<u64> {
        let mut partitions = offsets::current(client, &self.queue, self.partition.as_deref(), Retry::Never)?;
        partitions.retain(|partition| partition.log_start < partition.end());
        let messages = partitions.iter().map(|partition| partition.end() - partition.log_start).sum();
        self.confirm(client, messages, scope)?;
        let (progress, mut purged) = (Progress::items("purging", Some(messages)), 0);
        for partitions in partitions.chunks(PARTITIONS_MAX) {
            self.move_starts(client, queue, partitions, &mut purged)
                .map_err(|error| error.and(&format!("{} deleted before that", counted(purged, "message"))))?;
            progress.set(purged);
        }
        Ok(purged)
    }

    /// Moves the starts of partitions to the ends that they had, and adds the messages between them to `purged`.
    fn move_starts(&self, client: &Client, queue: &Durable, partitions: &[Partition], purged: &mut u64) -> Result {
        let starts = partitions.iter().map(|row| json!({ "partition": row.name, "offset": row.end() }));
        let body = json!({ "partitions": starts.collect::<Value>(), "ifQueueId": queue.id });
        let path = format!("{}/log-start", Durable::path(&self.queue));
        let Moved { partitions } = client.call(&Request::post(&path, body.to_string()))?;
        *purged += partitions
            .iter()
            .map(|row| row.log_start_offset.saturating_sub(row.previous_log_start_offset))
            .sum::<u64>();
        match partitions.iter().find_map(|row| Some((&row.partition, row.error.as_ref()?))) {
            Some((name, error)) => {
                Err(Error::Failed(format!("partition {name:?} was deleted or has gone back ({error})")))
            }
            None => Ok(()),
        }
    }

    fn purge_ephemeral(&self, client: &Client, queue: &Ephemeral, scope: &str) -> Result<u64> {
        if self.partition.is_some() {
            return Err(Error::Usage(format!("--partition needs a durable queue, and {:?} is ephemeral", self.queue)));
        }
        self.confirm(client, queue.depth, scope)?;
        let request = Request::post("/api/v1/ephemeral/reset", json!({ "queue": self.queue }).to_string());
        Ok(client.call::<Value>(&request)?["dropped"].as_u64().unwrap_or(0))
    }
}

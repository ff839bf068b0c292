//! `queen group rm`: deletes a consumer group, on all durable queues or on one queue of either kind.

use serde_json::{Value, json};

use super::{Group, QUEUE_MODE, list, missing, path};
use crate::{
    Context,
    client::{Client, Request, escaped},
    error::{Error, Result},
    output::{cells::elements, confirm, counted},
    queue::{Durable, Ephemeral},
};

/// Delete a group with its positions and leases
///
/// Stop its consumers first: their next pop creates the group anew, and may skip or repeat messages. Durable messages and
/// dead letters stay. An ephemeral queue drops the messages that only this group had yet to consume, unless it was the
/// last group.
#[derive(Debug, clap::Args)]
pub(crate) struct Rm {
    /// The group
    #[arg(value_parser = crate::not_empty)]
    group: String,
    /// Only on this queue [default: all durable queues]
    #[arg(short, long, value_parser = crate::not_empty)]
    queue: Option<String>,
    /// The queue is ephemeral
    #[arg(short, long, requires = "queue")]
    ephemeral: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

/// What is about to be deleted.
struct Target {
    path: String,
    queues: Vec<String>,
    lag: u64,
    kafka_members: u64,
}

impl Rm {
    pub(super) fn run(self, context: &Context) -> Result {
        let (client, group) = (&context.client, &self.group);
        let Target { path, queues, lag, kafka_members } = match self.queue.as_deref().filter(|_| self.ephemeral) {
            Some(queue) => self.find_ephemeral(client, queue)?,
            None => self.find_durable(client)?,
        };
        let scope = match &queues[..] {
            [] => "all its queues".to_owned(),
            [queue] => format!("the queue {queue:?}"),
            queues => counted(queues.len() as u64, "queue"),
        };
        let what = format!("the group {group:?} on {scope}");
        let backlog = if queues.is_empty() { "an unknown number of messages".into() } else { counted(lag, "message") };
        let mut state = format!("It has {backlog} to consume");
        if kafka_members > 0 {
            state += &format!(", and {} at work", counted(kafka_members, "Kafka member"));
        }
        confirm(&format!("delete {what} at {}. {state}", client.url()), self.yes)?;
        client.call::<Value>(&Request::delete(&path))?;
        context
            .say(&json!({ "group": group, "queues": queues, "deleted": true, "lag": lag }), &format!("Deleted {what}"))
    }

    fn find_durable(&self, client: &Client) -> Result<Target> {
        let (group, queue) = (&self.group, self.queue.as_deref());
        let rows = list(client, Some(group), queue)?;
        let mut queues: Vec<_> = rows.iter().map(|row| row.queue.clone()).collect();
        if let Some(queue) = queue.filter(|_| rows.is_empty() && group == QUEUE_MODE) {
            // An empty pop leaves no cursor, but makes retention wait.
            Durable::require(client, queue)?;
            queues.push(queue.to_owned());
        }
        if queues.is_empty() && (queue.is_some() || !self.exists_on_any_queue(client)?) {
            return Err(missing(group, queue).and("that of an ephemeral queue needs --queue and --ephemeral"));
        }
        Ok(Target {
            path: path(group) + &queue.map(|queue| format!("/queues/{}", escaped(queue))).unwrap_or_default(),
            lag: rows.iter().map(|row| row.lag).sum(),
            kafka_members: rows.iter().find_map(Group::kafka_members).unwrap_or(0),
            queues,
        })
    }

    /// This also finds a group whose queues the caller may not see. Deleting it needs no right on them.
    fn exists_on_any_queue(&self, client: &Client) -> Result<bool> {
        let request = Request::get("/api/v1/resources/queues?view=groups").with("group", Some(&self.group));
        Ok(!elements(&client.call::<Value>(&request)?["groups"]).is_empty())
    }

    fn find_ephemeral(&self, client: &Client, queue: &str) -> Result<Target> {
        let (group, depth) = (&self.group, Ephemeral::depth(client, queue, None)?);
        let Some(row) = elements(&depth["groups"]).iter().find(|row| row["group"] == *group) else {
            let fault = format!("there is no group {group:?} on an ephemeral queue {queue:?}");
            return Err(Error::Failed(format!("{fault}; `queen queue show` lists a queue's groups")));
        };
        Ok(Target {
            path: format!("/api/v1/ephemeral/queues/{}/groups/{}", escaped(queue), escaped(group)),
            queues: vec![queue.to_owned()],
            lag: row["pending"].as_u64().unwrap_or(0),
            kafka_members: 0,
        })
    }
}

//! `queen group release`: takes a lease from a worker that hangs.

use serde_json::{Value, json};

use super::{
    holders::{Leases, if_supported, millis},
    list, missing, path,
};
use crate::{
    Context,
    client::{Request, escaped},
    error::{Error, Result},
    output::{
        cells::{elements, plain},
        confirm, counted,
    },
};

/// End a lease, so that its messages are delivered again at once
///
/// The group does not move, and no message loses an attempt. The lease ends in all its partitions of the queue, and its holder
/// can neither ack with it nor extend it. If the group has several leases, choose one: `queen group show` lists them.
/// It fails if it releases nothing.
#[derive(Debug, clap::Args)]
pub(crate) struct Release {
    /// The group
    #[arg(value_parser = crate::not_empty)]
    group: String,
    /// The queue
    #[arg(value_parser = crate::not_empty)]
    queue: String,
    /// The lease with this id
    #[arg(long, value_name = "ID", value_parser = crate::not_empty)]
    lease: Option<String>,
    /// The lease on this partition
    #[arg(short, long, value_parser = crate::not_empty)]
    partition: Option<String>,
    /// Make a dead letter of its first unfinished message, in --partition or else in its first partition
    #[arg(long)]
    dlq: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

impl Release {
    pub(super) fn run(self, context: &Context) -> Result {
        let (client, group, queue) = (&context.client, &self.group, &self.queue);
        let leases = if_supported(Leases::read(client, group, &[queue], self.partition.as_deref()))?
            .ok_or_else(|| Error::Failed("this broker is too old to release a lease; upgrade it".to_owned()))?;
        if leases.rows.is_empty() && list(client, Some(group), Some(queue))?.is_empty() {
            return Err(missing(group, Some(queue)));
        }
        let id = self.choose(&leases.rows)?;
        let listed = leases.rows.iter().find(|lease| lease["id"] == id);
        let (body, effect) = self.plan(listed);
        let taken = listed.map(taken).unwrap_or_default();
        confirm(&format!("release a lease of the group {group:?} on the queue {queue:?}{taken}. {effect}"), self.yes)?;
        let path = format!("{}/queues/{}/leases/{}/release", path(group), escaped(queue), escaped(&id));
        let answer: Value = client.call(&Request::post(&path, body.to_string()))?;
        if answer["released"] != true {
            let moved = if self.dlq { ", has moved on" } else { "" };
            return Err(Error::Failed(format!(
                "nothing was released: the lease {id} has ended{moved}, or a share group's member has renewed it, \
                 which changes its id; `queen group show` lists the leases"
            )));
        }
        let [partitions, messages] = ["partitions", "messages"].map(|name| answer[name].as_u64().unwrap_or(0));
        let mut text = format!("Released {} in {}", counted(messages, "message"), counted(partitions, "partition"));
        let mut document = json!({
            "group": group, "queue": queue, "lease": id, "released": true, "partitions": partitions, "messages": messages,
        });
        if self.dlq {
            let letter = dead_letter(&answer)?;
            text += &format!(". Offset {} of partition {} is a dead letter", letter["offset"], letter["partition"]);
            document["deadLetter"] = letter.clone();
        }
        context.say(&document, &text)
    }

    /// The body of the request, and what it does. It names the listed message, so that no later one takes its place.
    fn plan(&self, listed: Option<&Value>) -> (Value, String) {
        const AGAIN: &str = "are delivered again, and may be processed twice";
        if !self.dlq {
            return (json!({}), format!("Its messages {AGAIN}"));
        }
        let partitions = listed.map(|lease| elements(&lease["partitions"])).unwrap_or_default();
        let Some(first) = partitions.iter().find(|partition| partition["messages"] != 0) else {
            let effect = format!("Its first unfinished message becomes a dead letter. The others {AGAIN}");
            return (json!({ "dlq": true, "partition": self.partition }), effect);
        };
        let (partition, offset) = (&first["partition"], &first["firstOffset"]);
        let choice = if partitions.len() > 1 { " (-p chooses another of its partitions)" } else { "" };
        let effect = format!(
            "Its first unfinished message in partition {partition}{choice} becomes a dead letter. The others {AGAIN}"
        );
        (json!({ "dlq": true, "partition": partition, "firstOffset": offset }), effect)
    }

    /// The id of the lease that is meant.
    fn choose(&self, leases: &[Value]) -> Result<String> {
        let partition = self.partition.as_ref().map(|name| format!("partition {name:?} of ")).unwrap_or_default();
        let (group, place) = (&self.group, format!("{partition}the queue {:?}", self.queue));
        match (&self.lease, leases) {
            (Some(id), _) if self.partition.is_none() || leases.iter().any(|lease| lease["id"] == *id) => {
                Ok(id.clone())
            }
            (Some(id), _) => Err(Error::Failed(format!("no lease {id} of the group {group:?} is listed on {place}"))),
            (None, [only]) => Ok(plain(&only["id"])),
            (None, []) => Err(Error::Failed(format!("the group {group:?} has no lease on {place}"))),
            (None, [oldest, ..]) => Err(Error::Failed(format!(
                "the group {group:?} has several leases on {place}, which `queen group show` lists. The oldest is --lease {}{}",
                plain(&oldest["id"]),
                taken(oldest),
            ))),
        }
    }
}

/// The message that a release has given up.
fn dead_letter(answer: &Value) -> Result<&Value> {
    let cause = match answer.get("deadLetter") {
        Some(Value::Null) => "its message was removed or finished meanwhile, or another release came first",
        Some(letter) => return Ok(letter),
        None => "this broker is too old for --dlq; upgrade it",
    };
    Err(Error::Failed(format!("the lease was released, but no dead letter was made: {cause}")))
}

/// A clause that says when and by whom a lease was taken.
fn taken(lease: &Value) -> String {
    let part = |word, name| lease["holder"][name].as_str().map(|text| format!(" {word} {text:?}")).unwrap_or_default();
    format!(", taken {} ago{}{}", millis(&lease["ageMs"]), part("by", "user"), part("from", "address"))
}

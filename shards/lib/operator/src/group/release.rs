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
    output::{cells::plain, confirm, counted},
};

/// End a lease, so that its messages are delivered again at once
///
/// The group does not move, and no message loses an attempt. The lease ends in all its partitions of the queue, and its holder
/// can neither ack with it nor extend it. If the group has several leases, choose one: `queen group show` lists them.
#[derive(Debug, clap::Args)]
pub(crate) struct Release {
    /// The group
    #[arg(value_parser = crate::not_empty)]
    group: String,
    /// The queue
    #[arg(value_parser = crate::not_empty)]
    queue: String,
    /// The lease with this id
    #[arg(long, value_name = "ID", value_parser = crate::not_empty, conflicts_with = "partition")]
    lease: Option<String>,
    /// The lease on this partition
    #[arg(short, long, value_parser = crate::not_empty)]
    partition: Option<String>,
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
        let taken = leases.rows.iter().find(|lease| lease["id"] == id).map(taken).unwrap_or_default();
        let effect = "Its messages are delivered again, and may be processed twice";
        confirm(&format!("release a lease of the group {group:?} on the queue {queue:?}{taken}. {effect}"), self.yes)?;
        let path = format!("{}/queues/{}/leases/{}/release", path(group), escaped(queue), escaped(&id));
        let answer: Value = client.call(&Request::post(&path, "{}".to_owned()))?;
        let [partitions, messages] = ["partitions", "messages"].map(|name| answer[name].as_u64().unwrap_or(0));
        let text = if answer["released"] == true {
            format!("Released {} in {}", counted(messages, "message"), counted(partitions, "partition"))
        } else {
            "Nothing released: the group has no such lease now".to_owned()
        };
        let document = json!({
            "group": group, "queue": queue, "lease": id, "released": answer["released"], "partitions": partitions,
            "messages": messages,
        });
        context.say(&document, &text)
    }

    /// The id of the lease that is meant.
    fn choose(&self, leases: &[Value]) -> Result<String> {
        let partition = self.partition.as_ref().map(|name| format!("partition {name:?} of ")).unwrap_or_default();
        let (group, place) = (&self.group, format!("{partition}the queue {:?}", self.queue));
        match (&self.lease, leases) {
            (Some(id), _) => Ok(id.clone()),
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

/// A clause that says when and by whom a lease was taken.
fn taken(lease: &Value) -> String {
    let part = |word, name| lease["holder"][name].as_str().map(|text| format!(" {word} {text:?}")).unwrap_or_default();
    format!(", taken {} ago{}{}", millis(&lease["ageMs"]), part("by", "user"), part("from", "address"))
}

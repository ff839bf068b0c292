//! `queen queue`: lists, shows, changes, purges and deletes queues of both kinds.

mod activity;
mod lookup;
pub(crate) mod offsets;
mod purge;
mod set;
mod values;

use std::{collections::BTreeMap, thread};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub(crate) use self::lookup::{Contents, Durable, Effects, Ephemeral, Kind, KindArgs, Queue, Totals, missing};
use crate::{
    Context,
    client::{Client, Request, escaped},
    error::{Error, Result},
    group,
    output::{
        self, Format, Listing, Progress, Table,
        cells::{self, elements, plain, seconds, size},
        confirm, counted, note,
    },
    timer,
};

/// List, show, change, purge and delete queues
///
/// A durable and an ephemeral queue may have the same name. Then --durable or --ephemeral has to say which is meant.
/// Ephemeral queues are counted over all members of a cluster.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the queues
    ///
    /// Consuming removes nothing from a durable queue. PENDING is what its slowest group has yet to consume.
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        kind: KindArgs,
    },
    /// Show a queue with its rates, SLA, options, groups, dead letters by error and partitions
    Show {
        /// The queue
        #[arg(value_parser = crate::not_empty)]
        queue: String,
        #[command(flatten)]
        kind: KindArgs,
    },
    Set(set::Set),
    Purge(purge::Purge),
    /// Delete a queue with all its messages and timers
    #[command(alias = "delete")]
    Rm {
        /// The queue
        #[arg(value_parser = crate::not_empty)]
        queue: String,
        #[command(flatten)]
        kind: KindArgs,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Deserialize)]
struct Page {
    queues: Vec<Listed>,
}

/// A durable queue in the broker's list.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Listed {
    name: String,
    messages: Messages,
    retained_bytes: u64,
    partitions: u64,
}

#[derive(Debug, Deserialize)]
struct Messages {
    total: u64,
    pending: u64,
}

/// A queue of either kind in the command's list.
#[derive(Debug, Serialize)]
struct Row {
    name: String,
    kind: Kind,
    messages: u64,
    pending: u64,
    bytes: u64,
    partitions: u64,
}

impl Command {
    pub(crate) fn run(self, context: &Context) -> Result {
        match self {
            Self::Ls { kind } => list(context, kind),
            Self::Show { queue, kind } => show(context, &queue, kind),
            Self::Set(set) => set.run(context),
            Self::Purge(purge) => purge.run(context),
            Self::Rm { queue, kind, yes } => delete(context, &queue, kind, yes),
        }
    }
}

fn list(context: &Context, kinds: KindArgs) -> Result {
    let (client, mut failed) = (&context.client, Vec::new());
    let progress = Progress::waiting("counting");
    let mut rows = Vec::new();
    kinds.read(Kind::Durable, || {
        client.each_page("/api/v1/resources/queues?stats=cached", |page: Page| {
            for Listed { name, messages: Messages { total, pending }, retained_bytes: bytes, partitions } in page.queues
            {
                rows.push(Row { name, kind: Kind::Durable, messages: total, pending, bytes, partitions });
            }
            Ok(())
        })
    })?;
    kinds.read(Kind::Ephemeral, || {
        Ephemeral::each(client, None, &mut failed, |Ephemeral { queue: name, depth, bytes, partitions, .. }| {
            rows.push(Row { name, kind: Kind::Ephemeral, messages: depth, pending: depth, bytes, partitions });
        })
    })?;
    drop(progress);
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    warn_of_members(&failed);
    let columns: [(_, _, cells::Cell); 6] = [
        ("NAME", "/name", plain),
        ("KIND", "/kind", plain),
        ("MESSAGES", "/messages", plain),
        ("PENDING", "/pending", plain),
        ("SIZE", "/bytes", size),
        ("PARTITIONS", "/partitions", plain),
    ];
    let mut listing = Listing::new(context.format, "queues", &columns);
    rows.into_iter().try_for_each(|row| listing.add(json!(row)))?;
    Ok(listing
        .finish(json!({ "queues": null, "failed": failed }), "No queues. `queen push QUEUE MESSAGE` makes one\n")?)
}

fn show(context: &Context, name: &str, kinds: KindArgs) -> Result {
    let client = &context.client;
    let durable = kinds.find_durable(client, name)?;
    let kind = kinds.named().unwrap_or(if durable.is_some() { Kind::Durable } else { Kind::Ephemeral });
    let read_rates = || activity::read_rates(client, name, kind);
    let read_depth = || if kind == Kind::Ephemeral { Ephemeral::depth(client, name, None) } else { Ok(Value::Null) };
    // All at once, because each may wait for a hung member.
    let (queue, [rates, depth]) = thread::scope(|scope| {
        let reads = [scope.spawn(read_rates), scope.spawn(read_depth)];
        (kinds.find_beside(durable, client, name), reads.map(|read| read.join().expect("a read does not panic")))
    });
    let queue = queue?.ok_or_else(|| missing(kinds.named(), name))?;
    let (Queue::Durable(Durable { options, .. }) | Queue::Ephemeral(Ephemeral { options, .. })) = &queue;
    if options.is_empty() {
        note("the broker does not show the queue's options: they need the right DescribeConfigs");
    }
    let effects = if let Queue::Durable(queue) = &queue { queue.effects.clone() } else { Effects::default() };
    let (mut queue, partitions) = match queue {
        Queue::Durable(queue) => describe_durable(client, name, queue)?,
        Queue::Ephemeral(queue) => describe_ephemeral(&queue, &depth?),
    };
    let missing = activity::add_rates(rates, read_rates, &mut queue);
    let errors = activity::add_errors(client, name, &mut queue);
    if context.format == Format::Table {
        let summary = cells::fields(
            &queue,
            &[
                ("Name", "/name", plain),
                ("Kind", "/kind", plain),
                ("Created", "/createdAt", plain),
                ("Declared", "/declared", plain),
                ("Messages", "/messages", plain),
                ("Pending", "/pending", plain),
                ("Leased", "/leased", plain),
                ("Delayed", "/unfinished/delayed", plain),
                ("Due", "/unfinished/due", plain),
                ("Full partitions", "/unfinished/fullPartitions", plain),
                ("Dead letters", "/deadLetters", plain),
                ("Size", "/bytes", size),
                ("Pushed", "/rates", activity::pushed),
                ("Delivered", "/rates/delivered", activity::per_second),
                ("Refused pushes", "/rates/refused", activity::per_second),
                ("SLA", "/sla", activity::sla),
                ("Dropped when full", "/dropped/bounds", plain),
                ("Dropped by age", "/dropped/ttl", plain),
                ("Dropped after retries", "/dropped/retry", plain),
            ],
        );
        let groups = cells::section(
            &queue["groups"],
            &[("GROUP", "", group::name_cell), ("LAG", "/lag", plain), ("OLDEST", "/lagSeconds", seconds)],
        );
        let gap = if partitions.is_empty() { "" } else { "\n" };
        let options = options_table(&queue["options"], &effects);
        output::print(&format!("{summary}{missing}{options}{groups}{errors}{gap}"))?;
    }
    let columns: [(_, _, cells::Cell); 3] =
        [("PARTITION", "/name", plain), ("MESSAGES", "/messages", plain), ("PENDING", "/pending", plain)];
    let mut listing = Listing::new(context.format, "partitions", &columns);
    for (name, messages, pending) in partitions {
        listing.add(json!({ "name": name, "messages": messages, "pending": pending }))?;
    }
    Ok(listing.finish(queue, "")?)
}

/// A queue without its partitions, and each of those with its name, its messages, and the pending ones.
type Description = (Value, Vec<(String, u64, u64)>);

fn describe_durable(client: &Client, name: &str, mut queue: Durable) -> Result<Description> {
    queue.options.extend([("namespace".to_owned(), queue.namespace.into()), ("task".to_owned(), queue.task.into())]);
    let Contents { retained_bytes, totals, partitions, more } = Contents::require(client, name)?;
    if more {
        note(&format!("the broker lists only the first {} partitions; the sums are of all", partitions.len()));
    }
    let partitions = partitions.into_iter().map(|row| (row.name, row.stats.total, row.stats.pending));
    let queue = json!({
        "name": name, "kind": Kind::Durable, "createdAt": queue.created_at, "messages": totals.total,
        "pending": totals.pending, "leased": totals.processing, "deadLetters": totals.dead_letter,
        "unfinished": totals.unfinished,
        "bytes": retained_bytes, "options": queue.options, "groups": group::list(client, None, Some(name))?,
        "ineffectiveOptions": queue.effects.ineffective_options, "defaultOptions": queue.effects.default_options,
    });
    Ok((queue, partitions.collect()))
}

fn describe_ephemeral(queue: &Ephemeral, depth: &Value) -> Description {
    let groups = elements(&depth["groups"]).iter().map(|row| json!({ "group": row["group"], "lag": row["pending"] }));
    let partitions = elements(&depth["partitions"]).iter().map(|row| {
        let pending = row["pending"].as_u64().unwrap_or(0);
        (plain(&row["partition"]), pending, pending)
    });
    let queue = json!({
        "name": queue.queue, "kind": Kind::Ephemeral, "declared": queue.tier == "declared", "messages": queue.depth,
        "pending": queue.depth, "bytes": queue.bytes, "dropped": queue.drops, "options": queue.options,
        "groups": groups.collect::<Value>(),
    });
    (queue, partitions.collect())
}

/// A paragraph with the options, by the names that `set` takes.
fn options_table(options: &Value, effects: &Effects) -> String {
    let mut values = BTreeMap::new();
    for (name, value) in options.as_object().into_iter().flatten().chain(&effects.default_options) {
        match value.as_object() {
            Some(members) => values.extend(members.iter().map(|(inner, value)| (format!("{name}.{inner}"), value))),
            None => values.extend([(name.clone(), value)]),
        }
    }
    let reasons = &effects.ineffective_options;
    let mut table = Table::new(&["OPTION", "VALUE", if reasons.is_empty() { "" } else { "NOT IN EFFECT" }]);
    for (name, value) in values {
        let reason = reasons.get(&name).map(plain).unwrap_or_default();
        table.row([name, plain(value), reason]);
    }
    format!("\n{table}")
}

fn delete(context: &Context, name: &str, kinds: KindArgs, yes: bool) -> Result {
    let Some(queue) = kinds.find(&context.client, name)? else { return delete_timers(context, name, kinds, yes) };
    let (path, messages, more) = match &queue {
        Queue::Durable(_) => {
            let Contents { totals, .. } = Contents::require(&context.client, name)?;
            let timers =
                timer::pending_in_words(context, name)?.map(|timers| format!(", {timers}")).unwrap_or_default();
            let more =
                format!(" ({} pending){timers} and {}", totals.pending, counted(totals.dead_letter, "dead letter"));
            (Durable::path(name), totals.total, more)
        }
        Queue::Ephemeral(queue) => (format!("/api/v1/ephemeral/queue/{}", escaped(name)), queue.depth, String::new()),
    };
    let what = format!("the {} queue {name:?} with {}{more}", queue.kind(), counted(messages, "message"));
    confirm(&format!("delete {what} at {}", context.client.url()), yes)?;
    check_members(&context.client.call(&Request::delete(&path))?)?;
    let result = json!({ "name": name, "kind": queue.kind(), "deleted": true, "messages": messages });
    context.say(&result, &format!("Deleted {what}"))
}

/// Deletes a queue that does not exist yet, if timers wait for it.
fn delete_timers(context: &Context, name: &str, kinds: KindArgs, yes: bool) -> Result {
    let timers = kinds.read(Kind::Durable, || timer::pending_in_words(context, name))?.flatten();
    let timers = timers.ok_or_else(|| missing(kinds.named(), name))?;
    let what = format!("the durable queue {name:?}, which has only {timers}");
    confirm(&format!("delete {what}, at {}", context.client.url()), yes)?;
    context.client.call::<Value>(&Request::delete(&Durable::path(name)))?;
    let result = json!({ "name": name, "kind": Kind::Durable, "deleted": true, "messages": 0 });
    context.say(&result, &format!("Deleted {what}"))
}

pub(crate) fn members_text(failed: &[Value]) -> String {
    let members = failed.iter().map(|member| format!("{} ({})", plain(&member["node"]), plain(&member["error"])));
    members.collect::<Vec<_>>().join(", ")
}

fn warn_of_members(failed: &[Value]) {
    if !failed.is_empty() {
        note(&format!("ephemeral queues are counted without {}", members_text(failed)));
    }
}

/// Fails if a change of an ephemeral queue has not reached all members.
fn check_members(answer: &Value) -> Result {
    match elements(&answer["failed"]) {
        [] => Ok(()),
        failed => Err(Error::Failed(format!("the change has not reached {}: repeat it later", members_text(failed)))),
    }
}

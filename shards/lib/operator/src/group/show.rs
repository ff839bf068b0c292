//! `queen group show`: one consumer group, on each of its queues.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{
    each_position,
    holders::{self, Leases, if_supported},
    list, mark_states, missing, unfinished,
};
use crate::{
    Context,
    error::Result,
    output::{
        Format,
        cells::{self, plain, seconds},
        note,
    },
};

/// Show a group with its state, progress and subscription on each queue, and who holds its messages
///
/// It lists the 100 oldest leases, and the members of a Kafka group.
/// LEASED counts the partitions whose messages its consumers hold now, and DELAYED those that wait for a retry.
/// With leases per message, UNFINISHED counts messages, and says `full` if a partition has no room for more.
/// `queen group lag` lists the partitions.
#[derive(Debug, clap::Args)]
pub(crate) struct Show {
    /// The group
    #[arg(value_parser = crate::not_empty)]
    group: String,
    /// Only in this queue
    #[arg(short, long, value_parser = crate::not_empty)]
    queue: Option<String>,
}

/// The sums over the partitions of a queue.
#[derive(Default)]
struct Sums {
    consumed: u64,
    leased: u64,
    delayed: u64,
}

impl Show {
    pub(super) fn run(self, context: &Context) -> Result {
        let (client, group, queue) = (&context.client, &self.group, self.queue.as_deref());
        let mut rows = list(client, Some(group), queue)?;
        if context.format == Format::Table {
            mark_states(client, &mut rows)?;
        }
        let kafka_members = match rows.first() {
            Some(first) if first.kafka_members().unwrap_or(0) == 0 => Some(Vec::new()),
            _ => if_supported(holders::kafka_members(client, group, queue))?,
        };
        let is_assigned = |member: &Value| queue.is_none() || member["assignment"] != json!([]);
        let (kind, members) = match (rows.first(), &kafka_members) {
            (Some(first), _) => (&*first.kind, first.kafka_members()),
            // It has yet to commit an offset.
            (None, Some(members)) if members.iter().any(is_assigned) => ("kafka", Some(members.len() as u64)),
            (None, _) => return Err(missing(group, queue)),
        };
        let mut sums = BTreeMap::<String, Sums>::new();
        each_position(client, group, queue, |position| {
            let sums = sums.entry(plain(&position["queue"])).or_default();
            sums.consumed += position["consumed"].as_u64().unwrap_or(0);
            sums.leased += u64::from(position["leased"] == true);
            sums.delayed +=
                u64::from(!position["delayedUntil"].is_null() || position["unfinished"]["delayed"].as_u64() > Some(0));
            Ok(())
        })?;
        let leased = Vec::from_iter(sums.iter().filter(|(_, sums)| sums.leased > 0).map(|(queue, _)| &**queue));
        let leases = if_supported(Leases::read(client, group, &leased, None))?;
        if leases.is_none() || kafka_members.is_none() {
            note("this broker is too old to list leases and members");
        }
        let (leases, more_leases) = leases.map(|leases| (leases.rows, leases.more)).unzip();
        let queues = rows.iter().map(|row| {
            let Sums { consumed, leased, delayed } = sums.remove(&row.queue).unwrap_or_default();
            let details = &row.details;
            json!({
                "queue": row.queue, "state": row.state, "lag": row.lag, "lagSeconds": row.lag_seconds, "consumed": consumed,
                "partitionsWithLag": details.partitions_with_lag, "leasedPartitions": leased, "delayedPartitions": delayed,
                "subscriptionMode": details.subscription_mode, "createdAt": details.subscription_created_at,
                "conflation": details.conflation, "unfinished": row.unfinished, "paused": row.is_paused,
            })
        });
        let document = json!({
            "group": group, "kind": kind, "members": members,
            "lag": rows.iter().map(|row| row.lag).sum::<u64>(), "lagSeconds": rows.iter().map(|row| row.lag_seconds).max(),
            "queues": queues.collect::<Value>(), "leases": leases, "moreLeases": more_leases, "kafkaMembers": kafka_members,
        });
        context.report(&document, || text(&document))
    }
}

fn text(group: &Value) -> String {
    let summary: [(_, _, cells::Cell); 5] = [
        ("Group", "/group", plain),
        ("Kind", "/kind", plain),
        ("Members", "/members", plain),
        ("Lag", "/lag", plain),
        ("Oldest", "/lagSeconds", seconds),
    ];
    let columns: [(_, _, cells::Cell); 10] = [
        ("QUEUE", "/queue", plain),
        ("STATE", "/state", plain),
        ("LAG", "/lag", plain),
        ("OLDEST", "/lagSeconds", seconds),
        ("CONSUMED", "/consumed", plain),
        ("LEASED", "/leasedPartitions", plain),
        ("DELAYED", "/delayedPartitions", plain),
        ("UNFINISHED", "/unfinished", unfinished),
        ("MODE", "/subscriptionMode", plain),
        ("CREATED AT", "/createdAt", plain),
    ];
    [
        cells::fields(group, &summary),
        cells::section(&group["queues"], &columns),
        holders::lease_table(&group["leases"]),
        holders::member_table(&group["kafkaMembers"]),
    ]
    .concat()
}

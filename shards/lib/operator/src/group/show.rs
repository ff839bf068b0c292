//! `queen group show`: one consumer group, on each of its queues.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{each_position, list, mark_starting, missing};
use crate::{
    Context,
    error::Result,
    output::{
        Format,
        cells::{self, plain, seconds},
    },
};

/// Show a group with its state, progress and subscription on each queue
///
/// LEASED counts the partitions whose messages its consumers hold now, and DELAYED those that wait for a retry.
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
            mark_starting(client, &mut rows)?;
        }
        let first = rows.first().ok_or_else(|| missing(group, queue))?;
        let mut sums = BTreeMap::<String, Sums>::new();
        each_position(client, group, queue, |position| {
            let sums = sums.entry(plain(&position["queue"])).or_default();
            sums.consumed += position["consumed"].as_u64().unwrap_or(0);
            sums.leased += u64::from(position["leased"] == true);
            sums.delayed += u64::from(!position["delayedUntil"].is_null());
            Ok(())
        })?;
        let queues = rows.iter().map(|row| {
            let Sums { consumed, leased, delayed } = sums.remove(&row.queue).unwrap_or_default();
            let details = &row.details;
            json!({
                "queue": row.queue, "state": row.state, "lag": row.lag, "lagSeconds": row.lag_seconds, "consumed": consumed,
                "partitionsWithLag": details.partitions_with_lag, "leasedPartitions": leased, "delayedPartitions": delayed,
                "subscriptionMode": details.subscription_mode, "createdAt": details.subscription_created_at,
                "conflation": details.conflation,
            })
        });
        let document = json!({
            "group": group, "kind": first.kind, "members": first.kafka_members(),
            "lag": rows.iter().map(|row| row.lag).sum::<u64>(), "lagSeconds": rows.iter().map(|row| row.lag_seconds).max(),
            "queues": queues.collect::<Value>(),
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
    let columns: [(_, _, cells::Cell); 9] = [
        ("QUEUE", "/queue", plain),
        ("STATE", "/state", plain),
        ("LAG", "/lag", plain),
        ("OLDEST", "/lagSeconds", seconds),
        ("CONSUMED", "/consumed", plain),
        ("LEASED", "/leasedPartitions", plain),
        ("DELAYED", "/delayedPartitions", plain),
        ("MODE", "/subscriptionMode", plain),
        ("CREATED AT", "/createdAt", plain),
    ];
    format!("{}{}", cells::fields(group, &summary), cells::section(&group["queues"], &columns))
}

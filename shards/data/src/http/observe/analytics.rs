//! The charts of the published clients' dashboards. They are about this broker, and begin with its start.

use queen_contracts::mesh::Report;
use queen_wire::{
    json::write::{Value, member},
    time,
};

use super::process;
use crate::{
    http::{
        reply::{Reply, append_array},
        routes::Route,
    },
    shard::{hours::current_hour, metrics::Observation, node::Node},
};

const HOUR_US: i64 = 3_600_000_000;

/// The length of an hour in the members `bucketMinutes`.
const BUCKET_MINUTES: u64 = 60;

/// Appends the beginning of an hour, as these charts have it: in whole seconds.
fn append_hour(value: Value<'_>, hour: u64) {
    let mut text = Vec::with_capacity(32);
    time::append_ms(&mut text, hour.cast_signed() * HOUR_US);
    text.truncate("2026-11-30T05:00:00".len());
    text.push(b'Z');
    value.plain(text);
}

/// The durable messages that all shards stored in each of the last hours, oldest first.
fn stored_by_hour(shards: &[Observation], now: u64) -> Vec<(u64, u64)> {
    let mut hours: Vec<(u64, u64)> = Vec::new();
    for shard in shards {
        let counts = shard.stored_by_hour.until(now);
        if hours.is_empty() {
            hours = counts.collect();
        } else {
            hours.iter_mut().zip(counts).for_each(|(sum, (_, count))| sum.1 += count);
        }
    }
    hours
}

/// `/api/v1/status/analytics`: stored messages by hour.
pub(super) fn stored_messages(shards: &[Observation]) -> Reply {
    let now = current_hour();
    let hours = stored_by_hour(shards, now);
    Reply::object(200, |body| {
        member(body, "interval").plain("hour");
        append_hour(member(body, "from"), hours.first().map_or(now, |(hour, _)| *hour));
        append_hour(member(body, "to"), now + 1);
        append_array(body, "dataPoints", hours, |body, (hour, messages)| {
            append_hour(member(body, "timestamp"), hour);
            member(body, "messages").number(messages);
        });
    })
}

/// Appends the members that both reports on metrics begin with.
fn append_range(body: &mut Vec<u8>, points: u64) {
    let now = current_hour();
    member(body, "timeRange").object(|body| {
        append_hour(member(body, "from"), now + 1 - points);
        append_hour(member(body, "to"), now + 1);
    });
    member(body, "bucketMinutes").number(BUCKET_MINUTES);
    member(body, "pointCount").number(points);
}

/// `/api/v1/analytics/system-metrics`: what this broker uses now.
pub(super) fn system_metrics(node: &Node, shards: &[Observation], mesh: &Report) -> Reply {
    let (user_us, system_us) = process::cpu_us();
    let metrics = [
        ("cpuUserUs", user_us),
        ("cpuSystemUs", system_us),
        ("memoryRssBytes", process::resident_bytes()),
        ("connections", shards.iter().map(|shard| shard.connections).sum()),
        ("requests", shards.iter().map(|shard| shard.counters.requests).sum()),
    ];
    Reply::object(200, |body| {
        append_range(body, 1);
        member(body, "replicaCount").number(1);
        append_array(body, "replicas", [&mesh.members.me], |body, id| {
            member(body, "hostname").text(id);
            member(body, "port").number(node.config.listen.port().into());
            member(body, "workerId").number(0);
            append_array(body, "timeSeries", [metrics], |body, metrics| {
                append_hour(member(body, "timestamp"), current_hour());
                member(body, "sampleCount").number(1);
                member(body, "metrics").object(|body| {
                    metrics.iter().for_each(|(name, value)| member(body, name).number(*value));
                });
            });
        });
    })
}

/// Appends the counts of durable requests and messages of some shards.
fn append_work(body: &mut Vec<u8>, shards: &[Observation]) {
    let requests = |routes: &[Route]| {
        let times = shards.iter().flat_map(|shard| &shard.routes);
        times
            .filter(|times| routes.iter().any(|route| *route as usize == times.route))
            .map(|times| times.count)
            .sum::<u64>()
    };
    let sum = |of: fn(&Observation) -> u64| shards.iter().map(of).sum::<u64>();
    for (name, count) in [
        ("totalPushRequests", requests(&[Route::DurablePush])),
        ("totalPopRequests", requests(&[Route::DurablePop, Route::DurableWaitingPop])),
        ("totalAckRequests", requests(&[Route::DurableAck, Route::DurableAckBatch])),
        ("totalPushMessages", sum(|shard| shard.counters.durable_pushed)),
        ("totalPopMessages", sum(|shard| shard.counters.durable_popped)),
        ("totalAckMessages", sum(|shard| shard.counters.durable_acked)),
    ] {
        member(body, name).number(count);
    }
}

/// `/api/v1/analytics/worker-metrics`: the work of each shard. Pops are not counted by queue, so `queues` is empty.
pub(super) fn worker_metrics(shards: &[Observation]) -> Reply {
    let hours = stored_by_hour(shards, current_hour());
    Reply::object(200, |body| {
        append_range(body, hours.len() as u64);
        member(body, "summary").object(|body| append_work(body, shards));
        append_array(body, "timeSeries", hours, |body, (hour, messages)| {
            append_hour(member(body, "timestamp"), hour);
            member(body, "pushMessages").number(messages);
        });
        append_array(body, "workers", shards.chunks(1).enumerate(), |body, (id, shard)| {
            member(body, "workerId").number(id as u64);
            append_work(body, shard);
        });
        member(body, "queues").list(b"");
    })
}

//! `/status` and `/metrics`: the JSON reports.

use queen_contracts::mesh::Report;
use queen_wire::json::write::{Value, member};

use super::{ENGINE, parts::PartsReport, process, transactions::TransactionReport};
use crate::{
    http::reply::{Reply, append_array},
    shard::{
        broken_links::BrokenLinks,
        child::{ChildPhase, ChildStatus},
        metrics::Observation,
        node::{Node, RoleLine},
    },
};

/// `/status`: the node's roles, their cores and their load.
pub(super) fn status(
    node: &Node,
    shards: &[Observation],
    mesh: &Report,
    transactions: &TransactionReport,
    parts: &PartsReport,
) -> Reply {
    let sum = |of: fn(&Observation) -> u64| shards.iter().map(of).sum::<u64>();
    Reply::object(200, |body| {
        member(body, "status").plain("ok");
        member(body, "engine").plain(ENGINE);
        member(body, "version").text(node.version);
        member(body, "io").plain(queen_runtime::driver().to_string());
        member(body, "runtime").plain(queen_runtime::RUNTIME.to_string());
        member(body, "bootEpoch").plain(format!("{:016x}", node.boot_epoch));
        member(body, "uptimeSeconds").number(node.boot.elapsed().as_secs());
        member(body, "connections").number(sum(|shard| shard.connections));
        member(body, "parked").number(sum(|shard| shard.engine.parked + shard.counters.durable_parked));
        member(body, "openRequests").number(sum(|shard| shard.engine.inboxes));
        member(body, "ephemeral").object(|body| {
            member(body, "queues").number(sum(|shard| shard.engine.queues));
            member(body, "messages").number(sum(|shard| shard.engine.messages));
            member(body, "bytes").number(sum(|shard| shard.engine.payload_bytes));
            member(body, "memoryBytes").number(sum(|shard| shard.engine.memory_bytes));
            member(body, "maxBytes").number(node.config.ephemeral_max_bytes);
            member(body, "enabled").boolean(shards.iter().all(|shard| shard.ephemeral_enabled));
        });
        if let Some(is_replicated) = node.store_health.is_replicated() {
            member(body, "replicated").boolean(is_replicated);
        }
        transactions.append_features(body);
        parts.append(body);
        member(body, "rembus").object(|body| {
            let load = shards.iter().map(|shard| shard.rembus.load).find(|load| load.links > 0).unwrap_or_default();
            member(body, "links").number(load.links);
            member(body, "names").number(load.names);
            member(body, "topics").number(load.topics);
            member(body, "calls").number(load.calls);
        });
        if node.config.kafka.is_some() {
            member(body, "kafka").object(|body| {
                member(body, "mode").text("shards");
                member(body, "phase").text(if node.is_stopping() { "stopping" } else { "running" });
                member(body, "connections").number(sum(|shard| shard.kafka.connections));
                member(body, "groups").number(sum(|shard| shard.kafka.groups));
                transactions.append_counts(body);
                member(body, "nodes").number(sum(|shard| shard.kafka.nodes));
            });
        }
        if let Some(child) = node.kafka_child.latest() {
            member(body, "kafka").object(|body| append_child(body, &child));
        }
        member(body, "mesh").object(|body| append_mesh(body, mesh, &node.broken_links));
        append_array(body, "shards", node.roles.iter().enumerate(), |body, (index, role)| {
            append_role(body, role, shards.get(index).map(|shard| (index, shard)))
        });
    })
}

/// Appends the state of the facade that the broker runs.
fn append_child(body: &mut Vec<u8>, child: &ChildStatus) {
    let (phase, process, backoff) = match child.phase {
        ChildPhase::Starting => ("starting", None, None),
        ChildPhase::Running { pid, since } => ("running", Some((pid, since)), None),
        ChildPhase::Backoff(pause) => ("backoff", None, Some(pause)),
        ChildPhase::Stopping { pid, since } => ("stopping", Some((pid, since)), None),
        ChildPhase::Stopped => ("stopped", None, None),
    };
    member(body, "mode").plain("embedded");
    member(body, "phase").plain(phase);
    member(body, "pid").or_null(process, |value, (pid, _)| value.number(pid.into()));
    member(body, "restarts").number(child.restarts);
    member(body, "lastExit").or_null(child.last_exit.as_deref(), Value::text);
    member(body, "uptimeMs").number(process.map_or(0, |(_, since)| since.elapsed().as_millis() as u64));
    member(body, "backoffMs").number(backoff.unwrap_or_default().as_millis() as u64);
}

/// Appends this node's view of the mesh.
fn append_mesh(body: &mut Vec<u8>, mesh: &Report, broken: &BrokenLinks) {
    let members = &mesh.members;
    member(body, "serverId").text(&members.me);
    member(body, "peers").number(mesh.peers.len() as u64);
    member(body, "connected").number(mesh.peers.iter().filter(|peer| peer.is_connected).count() as u64);
    member(body, "authenticated").boolean(mesh.has_secret);
    member(body, "starting").boolean(members.is_starting);
    member(body, "membersVersion").number(members.version);
    append_array(body, "members", &members.members, |body, node| {
        member(body, "id").text(&node.id);
        member(body, "httpAddr").text(&node.http_addr);
        member(body, "epoch").plain(format!("{:016x}", node.epoch));
        member(body, "linkError").or_null(broken.error_of(&node.id).as_deref(), Value::text);
    });
    member(body, "quiet")
        .json(&serde_json::to_vec(&Vec::from_iter(members.quiet.iter().map(|id| &**id))).expect("strings"));
}

/// Appends a role. For a data shard, `shard` has its number and its counters.
fn append_role(body: &mut Vec<u8>, role: &RoleLine, shard: Option<(usize, &Observation)>) {
    member(body, "role").plain(role.role);
    member(body, "cpu").or_null(role.cpu, |value, cpu| value.number(cpu as u64));
    member(body, "owns").text(&role.owns);
    let Some((index, shard)) = shard else { return };
    let engine = &shard.engine;
    for (name, count) in [
        ("shard", index as u64),
        ("connections", shard.connections),
        ("parked", engine.parked),
        ("requests", shard.counters.requests),
        ("queues", engine.queues),
        ("messages", engine.messages),
        ("bytes", engine.payload_bytes),
        ("memoryBytes", engine.memory_bytes),
        ("stalls", shard.counters.stalls),
        ("sleeps", shard.lanes.sleeps),
        ("foreignWakes", shard.lanes.wakes_sent),
        ("creditsRefused", shard.lanes.peers.iter().map(|peer| peer.credits_refused).sum()),
        ("membersVersion", shard.members_version),
    ] {
        member(body, name).number(count);
    }
}

/// `/metrics`: the short report that the published clients read.
pub(super) fn metrics(node: &Node, shards: &[Observation]) -> Reply {
    let uptime_s = node.boot.elapsed().as_secs_f64();
    let requests: u64 = shards.iter().map(|shard| shard.counters.requests).sum();
    let messages: u64 = shards
        .iter()
        .map(|shard| {
            let (engine, durable) = (&shard.engine, &shard.counters);
            engine.pushed + engine.popped + durable.durable_pushed + durable.durable_popped
        })
        .sum();
    // Requests that wait for messages do not wait for a database connection.
    let waiting: u64 =
        shards.iter().map(|shard| (shard.store.unanswered as u64).saturating_sub(shard.counters.durable_parked)).sum();
    let idle = u64::from(node.is_store_connected() && waiting == 0);
    let rss = process::resident_bytes();
    let used: u64 = shards.iter().map(|shard| shard.engine.memory_bytes).sum();
    let (user_us, system_us) = process::cpu_us();
    Reply::object(200, |body| {
        let seconds = |value: Value<'_>, number: f64| value.json(format!("{number:.3}").as_bytes());
        seconds(member(body, "uptime"), uptime_s);
        for (name, total) in [("requests", requests), ("messages", messages)] {
            member(body, name).object(|body| {
                member(body, "total").number(total);
                seconds(member(body, "rate"), total as f64 / uptime_s.max(1.0));
            });
        }
        for (name, counts) in [
            ("database", &[("poolSize", 1), ("idleConnections", idle), ("waitingRequests", waiting)][..]),
            ("memory", &[("rss", rss), ("heapTotal", rss), ("heapUsed", used), ("external", 0), ("arrayBuffers", 0)]),
            ("cpu", &[("user", user_us), ("system", system_us)]),
        ] {
            member(body, name).object(|body| counts.iter().for_each(|(name, count)| member(body, name).number(*count)));
        }
    })
}

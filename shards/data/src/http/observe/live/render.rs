//! The JSON of the live report. What is the same for all readers is written once for each snapshot.

use std::{cmp::Reverse, time::Instant};

use queen_contracts::{
    observation::StoreOverview,
    ranking::{QueueKind, QueueLag, Ranking},
};
use queen_fabric::members::Members;
use queen_listener::kafka::unix_ms;
use queen_wire::json::write::{Value, member};

use crate::{
    http::{
        Edge,
        reply::{Reply, append_array},
    },
    shard::{
        broken_links::BrokenLinks,
        health::Phase,
        live::{
            ShardGauges, Snapshot,
            history::{HISTORY_S, History, PERCENTILES, Point, Protocol, Refusals, Summary, WINDOW_S},
        },
        node::Node,
        store_health::StoreState,
    },
};

/// The time between two points of the history.
const STEP_MS: u64 = 1000;

/// The answer to one reader. The state of the node is that of this moment, whatever the age of the snapshot.
pub(super) fn answer(
    edge: &Edge,
    snapshot: &Snapshot,
    since_ms: Option<u64>,
    shows_names: bool,
    sla_queue: Option<&str>,
) -> Reply {
    let (node, members) = (&*edge.node, edge.mesh.members());
    let store = node.store_health.state();
    Reply::object(200, |body| {
        member(body, "serverId").text(members.as_ref().map_or("", |members| &members.me));
        member(body, "version").text(node.version);
        member(body, "nowMs").signed(unix_ms());
        member(body, "uptimeSeconds").number(node.boot.elapsed().as_secs());
        member(body, "health").plain(match (node.phase(), store) {
            (Phase::Stopping, _) => "stopping",
            (_, StoreState::Connected) => "healthy",
            _ => "degraded",
        });
        member(body, "database").object(|body| {
            let kind = snapshot.is_store_shared.map(|is_shared| if is_shared { "postgres" } else { "sqlite" });
            member(body, "kind").or_null(kind, Value::text);
            member(body, "state").plain(store.word());
        });
        member(body, "maintenance").object(|body| {
            member(body, "push").boolean(edge.grants.is_push_maintenance());
            member(body, "pop").boolean(edge.grants.is_pop_maintenance());
        });
        append_cores(body, node, &snapshot.shards);
        append_members(body, members.as_deref(), &node.broken_links);
        member(body, "history").object(|body| append_history(body, snapshot, since_ms));
        let slas = snapshot.slas.as_deref().filter(|_| shows_names);
        member(body, "slas")
            .or_null(slas, |value, slas| super::slas::append(value, slas, sla_queue, node.config.tenancy_header));
        body.reserve(snapshot.figures_json.len() + snapshot.lists_json.len() + 1);
        body.extend_from_slice(&snapshot.figures_json);
        body.extend_from_slice(if shows_names { &snapshot.lists_json } else { br#","queues":[],"groups":[]"# });
    })
}

fn append_cores(body: &mut Vec<u8>, node: &Node, shards: &[ShardGauges]) {
    member(body, "cores").array(node.roles.iter().enumerate(), |(index, role), value| {
        let gauges = shards.get(index);
        value.object(|body| {
            member(body, "role").plain(role.role);
            member(body, "shard")
                .or_null(gauges.map(|_| index).or(role.host), |value, shard| value.number(shard as u64));
            member(body, "cpu").or_null(role.cpu, |value, cpu| value.number(cpu as u64));
            let load = node.load_of(index).map(|load| load.share(node.boot.elapsed()));
            member(body, "load").or_null(load, |value, load| value.json(format!("{load:.3}").as_bytes()));
            member(body, "stalls").or_null(gauges.map(|of| of.stalls), Value::number);
            member(body, "connections").or_null(gauges.map(|of| of.connections), Value::number);
        });
    });
}

fn append_members(body: &mut Vec<u8>, members: Option<&Members>, broken: &BrokenLinks) {
    let nodes = members.into_iter().flat_map(|all| all.members.iter().map(|node| (node, all.is_me(node))));
    append_array(body, "members", nodes, |body, (node, is_self)| {
        member(body, "id").text(&node.id);
        member(body, "httpAddr").text(&node.http_addr);
        member(body, "isSelf").boolean(is_self);
        member(body, "linkError").or_null(broken.error_of(&node.id).as_deref(), Value::text);
    });
}

/// Appends the columns of the history, with a point for every second.
fn append_history(body: &mut Vec<u8>, snapshot: &Snapshot, since_ms: Option<u64>) {
    let seen = since_ms.map_or(0, |since_ms| since_ms.saturating_sub(snapshot.boot_ms) / STEP_MS);
    let first = seen.max(snapshot.last_second.saturating_sub(HISTORY_S)) + 1;
    let mut active = snapshot.points.range(snapshot.points.partition_point(|point| point.second < first)..).peekable();
    let point_of = |second| {
        active.next_if(|point| point.second == second).copied().unwrap_or(Point { second, ..Point::default() })
    };
    let points: Vec<Point> = (first..=snapshot.last_second).map(point_of).collect();

    member(body, "timeMs").array(&points, |point, value| value.number(snapshot.boot_ms + point.second * STEP_MS));
    member(body, "stepMs").number(STEP_MS);
    let mut append_times = |name, of: fn(&Point) -> &Summary| {
        member(body, name).object(|body| {
            member(body, "count").array(&points, |point, value| value.number(of(point).count));
            for (index, (name, _)) in PERCENTILES.into_iter().enumerate() {
                member(body, name)
                    .array(&points, |point, value| value.or_null(of(point).percentile_us(index), Value::number));
            }
        });
    };
    append_times("requests", |point| &point.requests);
    append_times("deliveries", |point| &point.deliveries);
    member(body, "rates").object(|body| {
        for protocol in Protocol::ALL {
            member(body, protocol.word())
                .array(&points, |point, value| value.number(point.by_protocol[protocol as usize]));
        }
    });
}

/// The members of the answer that have neither names of queues nor a history.
pub(super) fn figures(
    history: &History,
    shards: &[ShardGauges],
    store: Option<&StoreOverview>,
    taken: Instant,
    unix_ms_at: impl Fn(Instant) -> u64,
) -> Vec<u8> {
    let sum = |of: fn(&ShardGauges) -> u64| shards.iter().map(of).sum::<u64>();
    let (mut body, window) = (Vec::new(), history.window());
    member(&mut body, "asOfMs").number(unix_ms_at(taken));
    member(&mut body, "messages").object(|body| {
        member(body, "pushed").number(sum(|shard| shard.pushed) + store.map_or(0, |store| store.pushed));
        member(body, "popped").number(sum(|shard| shard.popped) + store.map_or(0, |store| store.popped));
    });
    member(&mut body, "latency").object(|body| {
        member(body, "windowSeconds").number(WINDOW_S);
        member(body, "requests").object(|body| append_summary(body, Summary::of(&window.requests)));
        member(body, "deliveries").object(|body| append_summary(body, Summary::of(&window.deliveries)));
    });
    member(&mut body, "queueCount").object(|body| {
        member(body, "ephemeral").number(sum(|shard| shard.queues));
        member(body, "durable").or_null(store.and_then(|store| store.queues), Value::number);
    });
    member(&mut body, "countedAtMs").or_null(store.and_then(|store| store.counted_at).map(unix_ms_at), Value::number);
    append_refusals(&mut body, history.refusals(), &window.refusals);
    body
}

fn append_summary(body: &mut Vec<u8>, summary: Summary) {
    member(body, "count").number(summary.count);
    for (index, (name, _)) in PERCENTILES.into_iter().enumerate() {
        member(body, name).or_null(summary.percentile_us(index), Value::number);
    }
}

fn append_refusals(body: &mut Vec<u8>, totals: &Refusals, recent: &Refusals) {
    let mut rows: Vec<_> =
        totals.iter().map(|(key, &total)| (key, recent.get(key).copied().unwrap_or(0), total)).collect();
    rows.sort_by_key(|&(_, last_minute, total)| Reverse((last_minute, total)));
    append_array(body, "refusals", rows, |body, ((protocol, code), last_minute, total)| {
        member(body, "protocol").plain(protocol.word());
        member(body, "code").text(code);
        member(body, "total").number(total);
        member(body, "lastMinute").number(last_minute);
    });
}

/// The members `queues` and `groups` of the answer.
pub(super) fn lists(ranking: &Ranking, has_tenants: bool) -> Vec<u8> {
    let (mut body, now) = (Vec::new(), Instant::now());
    let append_common = |body: &mut Vec<u8>, queue: &QueueLag| {
        member(body, "tenant").or_null(has_tenants.then(|| queue.tenant.to_string()), Value::plain);
        member(body, "kind").plain(queue.kind.word());
        let age_ms = queue.oldest.map(|oldest| now.saturating_duration_since(oldest).as_millis() as u64);
        member(body, "oldestAgeMs").or_null(age_ms, Value::number);
    };
    member(&mut body, "queues").array(&ranking.queues, |queue, value| {
        value.object(|body| {
            member(body, "name").text(&queue.name);
            append_common(body, queue);
            member(body, "messages").number(queue.messages);
        });
    });
    member(&mut body, "groups").array(&ranking.groups, |group, value| {
        value.object(|body| {
            member(body, "queue").text(&group.queue.name);
            member(body, "group").text(&group.name);
            append_common(body, &group.queue);
            member(body, "lag").number(group.queue.messages);
            let dead_letters = (group.queue.kind == QueueKind::Durable).then_some(group.dead_letters);
            member(body, "deadLetters").or_null(dead_letters, Value::number);
        });
    });
    body
}

//! The JSON of the live report. What is the same for all readers is written once for each snapshot.

use std::{cmp::Reverse, sync::Arc, time::Instant};

use queen_contracts::ranking::{QueueKind, QueueLag, Ranking};
use queen_ids::TenantId;
use queen_listener::kafka::unix_ms;
use queen_wire::json::write::{Value, member};
use serde_json::value::RawValue;

use super::LiveQuery;
use crate::{
    http::{
        Edge,
        reply::{Reply, append_array},
    },
    shard::{
        error::{ApiError, Code},
        health::Phase,
        live::{
            ShardGauges, Snapshot,
            cluster::ClusterSnapshot,
            figures::{Figures, Refused},
            history::{DETAILS, HISTORY_S, PERCENTILES, Point, Protocol, Summary, WINDOW_S},
            meters::QueueReading,
            refusing::RefusingQueue,
        },
        node::Node,
        store_health::StoreState,
    },
};

/// The time between two points of the history.
const STEP_MS: u64 = 1000;

/// The answer to one reader. The state of the node is that of this moment, whatever the age of the snapshot.
pub(super) fn answer(edge: &Edge, snapshot: &Snapshot, query: &LiveQuery) -> Reply {
    Reply::object(200, |body| {
        append_status(body, edge, snapshot);
        let points = points_since(snapshot, query.since_ms);
        member(body, "history").object(|body| append_history(body, &points, snapshot.boot_ms));
        append_named(body, &edge.node, snapshot.slas.as_deref(), &snapshot.lists_json, query);
    })
}

/// The same for the cluster. What cannot be added up is this broker's `own`.
pub(super) async fn cluster_answer(edge: &Edge, own: &Snapshot, cluster: &ClusterSnapshot, query: &LiveQuery) -> Reply {
    let (node, mut state) = (&*edge.node, Vec::new());
    append_state(&mut state, edge, own);
    let seen = cluster.points.partition_point(|point| Some(point.second * STEP_MS) <= query.since_ms);
    let points = &cluster.points[seen..];
    let reply = Reply::list(points.len(), |body| {
        member(body, "cluster").boolean(true);
        member(body, "nowMs").signed(unix_ms() + cluster.correction_ms);
        body.extend_from_slice(&state);
        body.extend_from_slice(&cluster.figures_json);
        member(body, "history").object(|body| append_history(body, points, 0));
        append_named(body, node, cluster.slas.as_deref(), &cluster.lists_json, query);
    });
    reply.await
}

/// This broker's answer without the history and the names of queues.
pub(super) fn status(edge: &Edge, snapshot: &Snapshot) -> Reply {
    Reply::object(200, |body| append_status(body, edge, snapshot))
}

/// An answer as a part of a report to another member.
pub(super) fn raw(reply: Reply) -> Result<Box<RawValue>, ApiError> {
    let json = String::from_utf8(reply.body).ok().and_then(|text| RawValue::from_string(text).ok());
    json.ok_or_else(|| ApiError::new(Code::MemberUnavailable, "its report is not JSON"))
}

fn append_status(body: &mut Vec<u8>, edge: &Edge, snapshot: &Snapshot) {
    append_state(body, edge, snapshot);
    member(body, "nowMs").signed(unix_ms());
    let members = edge.mesh.members();
    let nodes = members.iter().flat_map(|all| all.members.iter().map(|node| (node, all.is_me(node))));
    append_array(body, "members", nodes, |body, (node, is_self)| {
        append_member(body, &edge.node, &node.id, &node.http_addr, is_self);
    });
    body.extend_from_slice(&snapshot.figures_json);
}

/// Appends the lists with names of queues, which are empty for a reader who may not see them.
fn append_named(
    body: &mut Vec<u8>,
    node: &Node,
    slas: Option<&Vec<QueueReading>>,
    lists_json: &[u8],
    query: &LiveQuery,
) {
    member(body, "slas").or_null(slas.filter(|_| query.shows_names), |value, slas| {
        super::slas::append(value, slas, query.sla_queue.as_deref(), node.config.tenancy_header);
    });
    body.reserve(lists_json.len() + 1);
    body.extend_from_slice(if query.shows_names {
        lists_json
    } else {
        br#","queues":[],"groups":[],"refusingQueues":[]"#
    });
}

/// Appends what is about this broker even in the cluster's answer.
fn append_state(body: &mut Vec<u8>, edge: &Edge, snapshot: &Snapshot) {
    let (node, store) = (&*edge.node, edge.node.store_health.state());
    member(body, "serverId").text(&edge.server_id());
    member(body, "version").text(node.version);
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
    body.extend_from_slice(&snapshot.parts_json);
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

pub(super) fn append_member(body: &mut Vec<u8>, node: &Node, id: &Arc<str>, http_addr: &str, is_self: bool) {
    member(body, "id").text(id);
    member(body, "httpAddr").text(http_addr);
    member(body, "isSelf").boolean(is_self);
    member(body, "linkError").or_null(node.broken_links.error_of(id).as_deref(), Value::text);
}

/// This broker's history, with a point for every second.
fn points_since(snapshot: &Snapshot, since_ms: Option<u64>) -> Vec<Point> {
    let seen = since_ms.map_or(0, |since_ms| since_ms.saturating_sub(snapshot.boot_ms) / STEP_MS);
    let first = seen.max(snapshot.last_second.saturating_sub(HISTORY_S)) + 1;
    let mut active = snapshot.points.range(snapshot.points.partition_point(|point| point.second < first)..).peekable();
    let point_of = |second| {
        active.next_if(|point| point.second == second).copied().unwrap_or(Point { second, ..Point::default() })
    };
    (first..=snapshot.last_second).map(point_of).collect()
}

/// Appends the columns of a history whose seconds count from `origin_ms`.
fn append_history(body: &mut Vec<u8>, points: &[Point], origin_ms: u64) {
    member(body, "timeMs").array(points, |point, value| value.number(origin_ms + point.second * STEP_MS));
    member(body, "stepMs").number(STEP_MS);
    let mut append_times = |name, of: &dyn Fn(&Point) -> Summary| {
        member(body, name).object(|body| {
            member(body, "count").array(points, |point, value| value.number(of(point).count));
            for (index, (name, _)) in PERCENTILES.into_iter().enumerate() {
                member(body, name)
                    .array(points, |point, value| value.or_null(of(point).percentile_us(index), Value::number));
            }
        });
    };
    append_times("requests", &|point| point.requests);
    append_times("deliveries", &|point| point.deliveries);
    for (index, name) in DETAILS.into_iter().enumerate() {
        append_times(name, &|point| point.details[index]);
    }
    member(body, "rates").object(|body| {
        for protocol in Protocol::ALL {
            member(body, protocol.word())
                .array(points, |point, value| value.number(point.by_protocol[protocol as usize]));
        }
    });
}

/// The members of the answer that have neither names of queues nor a history.
pub(super) fn figures(figures: &Figures, as_of_ms: u64) -> Vec<u8> {
    let mut body = Vec::new();
    member(&mut body, "asOfMs").number(as_of_ms);
    member(&mut body, "messages").object(|body| {
        member(body, "pushed").number(figures.pushed);
        member(body, "popped").number(figures.popped);
    });
    member(&mut body, "latency").object(|body| {
        member(body, "windowSeconds").number(WINDOW_S);
        member(body, "requests").object(|body| append_summary(body, Summary::of(&figures.requests.0)));
        member(body, "deliveries").object(|body| append_summary(body, Summary::of(&figures.deliveries.0)));
        for (name, times) in DETAILS.into_iter().zip(&figures.details) {
            member(body, name).object(|body| append_summary(body, Summary::of(&times.0)));
        }
    });
    member(&mut body, "queueCount").object(|body| {
        member(body, "ephemeral").number(figures.ephemeral_queues);
        member(body, "durable").or_null(figures.durable_queues, Value::number);
    });
    member(&mut body, "countedAtMs").or_null(figures.counted_at_ms, Value::number);
    append_refusals(&mut body, figures);
    body
}

fn append_summary(body: &mut Vec<u8>, summary: Summary) {
    member(body, "count").number(summary.count);
    for (index, (name, _)) in PERCENTILES.into_iter().enumerate() {
        member(body, name).or_null(summary.percentile_us(index), Value::number);
    }
}

fn append_refusals(body: &mut Vec<u8>, figures: &Figures) {
    let mut rows = Vec::from_iter(figures.refusal_rows());
    rows.sort_by_key(|&(_, _, refused)| Reverse(refused));
    append_array(body, "refusals", rows, |body, (protocol, code, Refused { last_minute, total })| {
        member(body, "protocol").text(protocol);
        member(body, "code").text(code);
        member(body, "total").number(total);
        member(body, "lastMinute").number(last_minute);
    });
}

/// The members `queues`, `groups` and `refusingQueues` of the answer.
pub(super) fn lists(ranking: &Ranking, refusing: &[RefusingQueue], has_tenants: bool) -> Vec<u8> {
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
            if group.is_paused {
                member(body, "paused").boolean(true);
            }
        });
    });
    append_array(&mut body, "refusingQueues", refusing, |body, queue| {
        member(body, "name").text(&queue.name);
        member(body, "tenant").or_null(has_tenants.then(|| TenantId(queue.tenant).to_string()), Value::plain);
        member(body, "kind").plain(if queue.is_durable { QueueKind::Durable } else { QueueKind::Ephemeral }.word());
    });
    body
}

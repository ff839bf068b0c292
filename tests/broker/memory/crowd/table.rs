//! For each route, the requests with its largest answers. A new route needs a row here.
//!
//! The rows run in order, on one broker. Those that remove what others need come last.

use serde_json::{Value, json};

use super::{
    binary,
    site::{NAME_BYTES, OPERATOR_KEY, Site, VALUE_BYTES, rules, schedule, tenant},
};
use crate::{common::request, memory::noise};

const MB: usize = 1_000_000;

/// A JSON string of a million letters, compressed with zstd, in base64.
const PACKED_MB: &str = "KLUv/aBCQg8ACAAAIgIAEEECABBBAgAQQQIAEEECABBBAgAQQQIAEEECEgpBCQAAIg==";

pub struct Route {
    /// Its operation id.
    pub name: &'static str,
    /// Stores what the answers need, and returns the requests.
    pub cases: fn(&Site) -> Vec<Case>,
}

/// What all clients ask at once.
pub struct Case {
    /// The request of the client with this number.
    pub request: Box<dyn Fn(usize) -> Request + Sync>,
    /// At least one answer has this size.
    pub bytes_min: usize,
    /// What counts as served besides a success.
    pub other_status: Option<u16>,
}

pub struct Request {
    pub target: String,
    pub bytes: Vec<u8>,
}

impl Request {
    pub fn new(method: &str, target: &str, body: &Value) -> Self {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        Self::of_bytes(method, target, body.as_bytes())
    }

    fn of_bytes(method: &str, target: &str, body: &[u8]) -> Self {
        Self {
            target: format!("{method} {target:.100}"),
            bytes: request(method, target, &[("authorization", OPERATOR_KEY)], body),
        }
    }
}

impl Case {
    fn at_least(self, bytes_min: usize) -> Self {
        Self { bytes_min, ..self }
    }

    fn or(self, status: u16) -> Self {
        Self { other_status: Some(status), ..self }
    }
}

/// A request for each client, from its path below `/api/v1/` and its body. Other paths begin with a slash.
fn each(method: &'static str, make: impl Fn(usize) -> (String, Value) + Sync + 'static) -> Case {
    let request = move |client| {
        let (path, body) = make(client);
        Request::new(method, &if path.starts_with('/') { path } else { format!("/api/v1/{path}") }, &body)
    };
    Case { request: Box::new(request), bytes_min: 0, other_status: None }
}

/// The same request for all. `#` in its path stands for the client's number.
fn all(method: &'static str, path: &str, body: Value) -> Case {
    let path = path.to_owned();
    each(method, move |client| (path.replace('#', &client.to_string()), body.clone()))
}

fn get(path: &str) -> Case {
    all("GET", path, Value::Null)
}

fn post(path: &str, body: Value) -> Case {
    all("POST", path, body)
}

fn post_binary(target: &'static str, body: impl Fn(usize) -> Vec<u8> + Sync + 'static) -> Case {
    Case {
        request: Box::new(move |client| Request::of_bytes("POST", target, &body(client))),
        bytes_min: 0,
        other_status: None,
    }
}

fn delete(path: &str) -> Case {
    all("DELETE", path, Value::Null)
}

fn of_tenant(method: &'static str, kind: &'static str, body: Value) -> Case {
    each(method, move |client| (format!("system/{kind}/quota/{}", tenant(client)), body.clone()))
}

fn with_users(site: &Site, case: Case) -> Case {
    site.users();
    case
}

fn api_key_deletion(site: &Site) -> Case {
    let users = site.users();
    each("DELETE", move |client| {
        (
            format!("access/users/u{client}/keys/{}", users[client]["keys"][0]["id"].as_str().expect("an id")),
            Value::Null,
        )
    })
}

/// Pops of a largest message, each for a group of its own. `#` in the query stands for the client's number.
fn pops(site: &Site, path: impl Fn(usize) -> String + Sync + Copy + 'static, groups: &str) -> Vec<Case> {
    site.large_messages();
    let partitions = site.large_partitions();
    let pop = |query: &str| {
        let query = format!("consumerGroup={groups}{}-#&subscriptionMode=all&batch=1000&{query}", query.len());
        each("GET", move |client| (path(client % partitions) + &query.replace('#', &client.to_string()), Value::Null))
    };
    ["autoAck=true", "wait=true&autoAck=true", "leaseSeconds=1"]
        .map(|query| pop(query).at_least(site.payload_bytes))
        .into()
}

/// Reads of 256 keys with the longest values, in the ways that a call or a transaction has.
fn key_reads(site: &Site) -> [Value; 2] {
    site.keys();
    let keys = || (0..256).map(|n| format!("k{n}"));
    [
        keys().take(64).map(|key| json!({ "op": "get", "ns": "n", "key": key })).collect(),
        json!([{ "op": "getMany", "ns": "n", "keys": keys().collect::<Value>() }]),
    ]
}

/// Eight timers whose payloads unpack to 8 MB.
fn packed_timers(client: usize) -> Value {
    let mut timers: Vec<_> = (0..8).map(|n| schedule(&format!("packed{}-{n}", client % 20), "t", PACKED_MB)).collect();
    timers.iter_mut().for_each(|timer| timer["payloadZstd"] = true.into());
    timers.into()
}

/// Acks whose results repeat their long ids.
fn acks(count: usize) -> Value {
    let ack = json!({ "transactionId": noise(VALUE_BYTES), "partitionId": tenant(0), "status": "completed" });
    vec![ack; count].into()
}

/// A request for each client, about a dead letter of its own.
fn of_letter(site: &Site, method: &'static str, queue: &str, suffix: &'static str) -> Case {
    let letters = site.dead_letters(queue, site.clients, site.up_to(2000) * 1000);
    each(method, move |client| (format!("messages/{}{suffix}", letters[client]), Value::Null))
}

/// Ephemeral pops of one large message, each for a group of its own.
fn ephemeral_message(site: &Site, queue: &str) {
    for client in 0..site.clients {
        site.call("GET", &format!("/api/v1/ephemeral/pop?queue={queue}&group=g{client}&wait=false"), &Value::Null);
    }
    site.call("POST", "/api/v1/ephemeral/push", &json!({ "queue": queue, "messages": [{ "payload": noise(4 * MB) }] }));
}

macro_rules! routes {
    ($($name:literal $($site:ident)? => $cases:expr;)*) => {
        &[$(Route { name: $name, cases: |#[allow(unused_variables)] site| { $(let $site = site;)? Vec::from($cases) } }),*]
    };
}

pub const ROUTES: &[Route] = routes! {
    "timers" site => {
        site.timers();
        [each("POST", |client| ("timers".to_owned(), packed_timers(client)))]
    };
    "timer_peek" site => { site.timers(); [get("timers/later/large").at_least(MB)] };
    "timer_list" site => { site.timers(); [get("timers/later?limit=1000").at_least(4 * MB)] };
    "timer_cancel" site => { site.timers(); [delete("timers/later/k#")] };
    "keys" site => {
        let [_, many] = key_reads(site);
        let gets = (0..256).map(|n| json!({ "op": "get", "ns": "n", "key": format!("k{n}") })).collect();
        let page = json!([{ "op": "getPrefix", "ns": "n", "prefix": "k", "limit": 1000 }]);
        [gets, many, page].map(|ops| post("kv", ops).at_least(4 * MB))
    };
    "key_get" site => { site.keys(); [get("kv/n/k#").at_least(VALUE_BYTES)] };
    "transaction" site => {
        let ([gets, _], count) = (key_reads(site), site.up_to(20_000));
        [
            post("transaction", json!({ "kv": gets })).at_least(4 * MB),
            each("POST", |client| ("transaction".to_owned(), json!({ "timers": packed_timers(client) }))),
            post_binary("/api/v1/transaction", move |client| binary::transaction(&noise(160), client, count)),
        ]
    };
    "key_put" => [all("PUT", "kv/n/k#", json!({ "value": noise(VALUE_BYTES), "forever": true })).at_least(VALUE_BYTES)];
    "key_delete" site => { site.keys(); [delete("kv/n/k#").at_least(VALUE_BYTES)] };
    "locks" => {
        let acquire = |n| json!({ "op": "acquire", "name": format!("s{n}"), "limit": 1024, "ttlSeconds": 3600 });
        [post("locks", (0..4).map(acquire).collect())]
    };
    "lock_list" site => { site.locks(); [get("locks?limit=1000").at_least(400_000)] };

    "stream_register" => [post("/streams/v1/queries", json!({ "name": "other", "source_queue": "q", "config_hash": "h" }))];
    "stream_state" site => {
        let mut by_keys = site.stream();
        by_keys["keys"] = (0..site.up_to(10_000)).map(|n| n.to_string()).collect();
        let read = |body| post("/streams/v1/state/get", body);
        [read(site.stream()).at_least(8 * MB), read(by_keys), read(site.oversized_stream()).or(413)]
    };
    "stream_cycle" site => {
        let mut cycle = site.stream();
        cycle["state_ops"] = json!([{ "type": "upsert", "key": "k0", "value": noise(MB) }]);
        cycle["push_items"] = vec![json!({ "queue": "sink" }); site.up_to(20_000)].into();
        let (ids, count) = (site.stream(), site.up_to(10_000));
        // Each is different, or it would be taken for a repetition.
        let of_small_items = each("POST", move |client| {
            let mut cycle = ids.clone();
            cycle["push_items"] = vec![json!({ "queue": format!("s{client}") }); count].into();
            ("/streams/v1/cycle".to_owned(), cycle)
        });
        [post("/streams/v1/cycle", cycle), of_small_items]
    };
    "stream_partitions" site => [post("/streams/v1/state/partitions", json!({ "query_id": site.stream()["query_id"] }))];
    "stream_claim" site => {
        let ids: Vec<_> = (0..site.up_to(1000)).map(tenant).collect();
        [post("/streams/v1/claim", json!({ "query_id": site.stream()["query_id"], "partition_ids": ids }))]
    };
    "stream_delete" site => { site.stream(); [delete("/streams/v1/queries/stream")] };

    "durable_push" site => {
        let items = vec![json!({ "queue": "pushed", "payload": 1 }); site.up_to(20_000)];
        let packed = |queue: &str, count, payload| {
            let body = binary::push(queue, count, &payload);
            post_binary("/api/v1/push", move |_| body.clone())
        };
        [
            post("push", json!({ "items": items })),
            packed("pushed", items.len(), json!(1)),
            packed(&noise(255), items.len(), json!(1)).at_least(items.len() * 255),
            packed("pushed", 1, json!("a".repeat(site.payload_bytes))),
        ]
    };
    "durable_pop" site => pops(site, |_| "pop/queue/large?".to_owned(), "a");
    "durable_pop_2" site => pops(site, |partition| format!("pop/queue/large/partition/p{partition}?"), "b");
    "durable_pop_3" site => pops(site, |_| "pop?namespace=large&".to_owned(), "c");
    "fetch" site => {
        site.large_messages();
        let partitions = site.large_partitions();
        let fetch = |from: &'static str, mut body: Value| {
            body["entries"] = json!([{ "queue": "large", from: 0 }]);
            each("POST", move |client| {
                let mut body = body.clone();
                body["entries"][0]["partition"] = format!("p{}", client % partitions).into();
                ("fetch".to_owned(), body)
            })
        };
        [
            fetch("offset", json!({})).at_least(site.payload_bytes),
            fetch("offset", json!({ "minBytes": 8 * MB, "maxWaitMs": 3000 })).at_least(site.payload_bytes),
            fetch("atTimestamp", json!({})),
        ]
    };
    "messages" site => { site.large_messages(); [get("messages?queue=large&limit=1000").at_least(site.payload_bytes)] };
    "message" site => [get(&format!("messages/{}", site.large_messages())).at_least(site.payload_bytes)];
    "durable_ack" => [post("ack", acks(1)[0].take()).at_least(VALUE_BYTES)];
    "durable_ack_batch" => [post("ack/batch", json!({ "acknowledgments": acks(20) })).at_least(MB)];
    "lease_extend" => [post(&format!("lease/{}/extend", tenant(0)), json!({ "seconds": 1 }))];

    "dlq" site => { site.dead_letters("dead", 10, MB); [get("dlq?queue=dead&limit=1000").at_least(7 * MB)] };
    "dlq_errors" site => { site.dead_letters("counted", 10, MB); [get("dlq/errors?queue=counted")] };
    "dlq_redrive" site => {
        site.dead_letters("redriven", site.large_partitions(), site.payload_bytes);
        [post("dlq/redrive", json!({ "queue": "redriven" }))]
    };
    "dlq_delete" => [delete("dlq?queue=dead")];
    "message_retry" site => [of_letter(site, "POST", "retried", "/retry")];
    "message_delete" site => [of_letter(site, "DELETE", "deleted", "")];
    "trace" => [post("traces", json!({ "transactionId": "u", "partitionId": tenant(0), "data": [noise(60_000)] }))];
    "traces" site => [get(&format!("traces/{}", site.traces())).at_least(MB)];
    "traces_by_name" site => { site.traces(); [get("traces/by-name/n?limit=1000").at_least(MB)] };
    "trace_names" site => { site.traces(); [get("traces/names?limit=1000")] };

    "durable_queue" site => {
        site.wide_queue();
        ["", "?view=topic", "?view=bytes"].map(|view| get(&format!("resources/queues/wide{view}")))
    };
    "queue_status" site => { site.wide_queue(); [get("status/queues/wide").at_least(site.up_to(20_000) * 300)] };
    "durable_depth" site => {
        site.wide_queue();
        ["", "?group=g"].map(|group| get(&format!("resources/queues/wide/depth{group}")).at_least(site.up_to(50_000) * 20))
    };
    "partitions" site => { site.wide_queue(); [get("resources/partitions?limit=10000")] };
    "partitions_changed" site => {
        site.wide_queue();
        [post("partitions/changed", json!({ "entries": vec![json!({ "queue": "wide", "limit": 1000 }); 4] }))]
    };
    "durable_group" site => { site.wide_queue(); [get("consumer-groups/g")] };
    "groups_lagging" site => { site.wide_queue(); [get("consumer-groups/lagging?minLagSeconds=0")] };
    "groups" site => { site.wide_queue(); [get("consumer-groups")] };
    "durable_queues" site => {
        site.many_queues();
        ["", "?view=topic", "?view=groups", "?view=offsets&group=g"].map(|view| get(&format!("resources/queues{view}")))
    };
    "namespaces" site => { site.many_queues(); [get("resources/namespaces").at_least(site.rows / 4 * 100)] };
    "tasks" site => { site.many_queues(); [get("resources/tasks")] };
    "overview" site => { site.many_queues(); [get("resources/overview")] };
    "durable_status" site => { site.many_queues(); [get("status")] };
    "queue_statuses" site => { site.many_queues(); [get("status/queues?limit=1000")] };
    "durable_configure" => [post("configure", json!({ "queue": "labelled", "namespace": noise(30_000), "task": noise(30_000) }))];
    "log_start" site => {
        site.wide_queue();
        let starts: Value = (0..site.up_to(1024)).map(|n| json!({ "partition": format!("p{n}"), "offset": 0 })).collect();
        [post("resources/queues/wide/log-start", json!({ "partitions": starts }))]
    };
    "group_seek" site => { site.large_messages(); [post("consumer-groups/s#/queues/large/seek", json!({ "toEnd": true }))] };
    "group_seek_2" site => {
        site.wide_queue();
        [post("consumer-groups/g/queues/wide/partitions/p#/seek", json!({ "toEnd": true }))]
    };
    "leases" site => { site.wide_queue(); [get("resources/queues/wide/leases?limit=1000")] };
    "lease_release" site => {
        site.wide_queue();
        [post("consumer-groups/s#/queues/wide/leases/00000000000000000000000000000000/release", Value::Null)]
    };
    "group_pause" site => { site.wide_queue(); [post("consumer-groups/__QUEUE_MODE__/queues/wide/pause", Value::Null)] };
    "group_resume" site => { site.wide_queue(); [post("consumer-groups/__QUEUE_MODE__/queues/wide/resume", Value::Null)] };
    "group_members" => [get("consumer-groups/s#/members")];
    "group_subscription" => [post("consumer-groups/s#/subscription", json!({ "subscriptionTimestamp": "2020-01-01T00:00:00Z" }))];
    "queue_group_delete" => [delete("consumer-groups/s#/queues/large")];
    "durable_group_delete" => [delete("consumer-groups/s#")];
    "buffer_status" => [get("status/buffers")];
    "stats_refresh" => [post("stats/refresh", Value::Null)];

    "push" => [post("ephemeral/push", json!({ "queue": "e", "partition": noise(NAME_BYTES / 4), "messages": [{ "payload": 1 }] }))];
    "pop" site => { ephemeral_message(site, "popped"); [get("ephemeral/pop?queue=popped&group=g#&autoAck=true").at_least(4 * MB)] };
    "exchange" site => {
        ephemeral_message(site, "exchanged");
        let pop = |client| json!({ "pop": { "queue": "exchanged", "group": format!("g{client}"), "autoAck": true } });
        [each("POST", move |client| ("ephemeral/exchange".to_owned(), pop(client))).at_least(4 * MB)]
    };
    "serve" site => {
        ephemeral_message(site, "served");
        let pop = |client| json!({ "pop": { "queue": "served", "group": format!("g{client}"), "autoAck": true } });
        [each("POST", move |client| ("ephemeral/serve".to_owned(), pop(client))).at_least(4 * MB)]
    };
    "ack" => [post("ephemeral/ack", json!({ "queue": "e", "acks": vec![json!({ "id": noise(100) }); 1000] }))];
    // Nobody replies.
    "request" => [post("ephemeral/request", json!({ "queue": "asked", "payload": noise(20_000), "timeout": 100 })).or(504)];
    "requests" => [(10_000, 1), (100, 20_000)].map(|(calls, bytes)| {
        let call = |id| json!({ "id": id, "queue": format!("asked{}", id % 50), "payload": noise(bytes), "timeout": 100 });
        post("ephemeral/requests", json!({ "requests": Vec::from_iter((0..calls).map(call)) }))
    });
    "queues" site => { site.ephemeral_queues(); ["", "?cluster=true"].map(|query| get(&format!("ephemeral/queues{query}"))) };
    "depth" site => {
        site.ephemeral_queues();
        ["", "?cluster=true"].map(|query| get(&format!("ephemeral/queues/wide/depth{query}")))
    };
    "configure" => [post("ephemeral/configure", json!({ "queue": "e", "options": { "maxLength": 1000 } }))];
    "reset" => [post("ephemeral/reset", json!({ "queue": "e" }))];
    "group_delete" => [delete("ephemeral/queues/popped/groups/g#")];
    "delete" => [delete("ephemeral/queue/e")];

    "quota_put" => [of_tenant("PUT", "ephemeral", json!({ "maxMsgsPerSec": 1 }))];
    "durable_quota_put" => [of_tenant("PUT", "durable", json!({ "maxMsgsPerSec": 1 }))];
    "quotas" site => { site.tenants(); [get("system/ephemeral/quota")] };
    "durable_quotas" site => { site.tenants(); [get("system/durable/quota")] };
    "quota" site => { site.tenants(); [get(&format!("system/ephemeral/quota/{}", tenant(0)))] };
    "durable_quota" site => { site.tenants(); [get(&format!("system/durable/quota/{}", tenant(0)))] };
    "quota_delete" => [of_tenant("DELETE", "ephemeral", Value::Null)];
    "durable_quota_delete" => [of_tenant("DELETE", "durable", Value::Null)];
    "durable_usage" => [get("system/durable/usage")];
    "auth_me" => [get("/auth/me")];
    "auth_check" => [post("/auth/check", json!({ "resources": vec![json!({ "resourceType": "cluster" }); 1000] }))];
    "user_add" => [each("POST", |client| ("access/users".into(), json!({ "name": format!("new{client}"), "password": "p" })))];
    "users" site => [with_users(site, get("access/users"))];
    "user" site => [with_users(site, get("access/users/u#"))];
    "user_change" site => [with_users(site, all("PUT", "access/users/u#", json!({ "password": "p" })))];
    "api_key_add" site => [with_users(site, post("access/users/u#/keys", json!({})))];
    "api_key_delete" site => [api_key_deletion(site)];
    "rules" site => [with_users(site, get("access/rules?limit=10000").at_least(2 * MB))];
    "rules_add" => [post("access/rules", rules("more")).at_least(2 * MB)];
    "why" site => [with_users(site, get("access/why?user=many&operation=read&name=q"))];
    "rules_delete" site => [with_users(site, delete("access/rules?principal=User:many").at_least(2 * MB))];
    "user_delete" site => [with_users(site, delete("access/users/u#"))];
    "client_quota_put" => [each("PUT", |client| ("access/quotas".into(), json!({ "user": format!("u{client}"), "producerByteRate": 1 })))];
    "client_quotas" => [get("access/quotas")];
    "ephemeral_state" => [get("system/ephemeral")];
    "ephemeral_switch" => [post("system/ephemeral", json!({ "enabled": true }))];
    "maintenance" => [get("system/maintenance")];
    "maintenance_switch" => [post("system/maintenance", json!({ "enabled": false }))];
    "pop_maintenance" => [get("system/maintenance/pop")];
    "pop_maintenance_switch" => [post("system/maintenance/pop", json!({ "enabled": false }))];
    "kv_timers_state" => [get("system/kv-timers")];
    "kv_timers_switch" => [post("system/kv-timers", json!({ "kvEnabled": true }))];
    "features" => [get("system/features")];
    "features_change" => [all("PUT", "system/features", json!({ "enable": ["timers"] }))];
    "shared_state" => [get("system/shared-state")];
    "mesh_stats" => [get("/internal/api/shared-state/stats")];
    "mesh_stats_2" => [get("/internal/api/inter-instance/stats")];

    "page" => [get("/")];
    "page_file" => [get("/page/uPlot.iife.min.js")];
    "openapi" => [get("/openapi.json").at_least(100_000)];
    "livez" => [get("/livez")];
    "readyz" => [get("/readyz")];
    "health" => [get("/health")];
    "status" => [get("/status")];
    "metrics" => [get("/metrics")];
    "prometheus" => [get("/metrics/prometheus")];
    "analytics" => [get("status/analytics")];
    "system_metrics" => [get("analytics/system-metrics")];
    "worker_metrics" => [get("analytics/worker-metrics")];
    "live" => [get("live")];
    "live_queue" => [get("live/queue?queue=q&kind=ephemeral")];
    "slow" => [get("slow")];

    "durable_delete" site => { site.wide_queue(); [delete("resources/queues/wide")] };
};

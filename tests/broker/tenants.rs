//! The tenant of a request: taken from `x-queen-tenant` if the operator has configured that a proxy sets it, and
//! otherwise the default tenant.

use crate::common::{self, Broker, Connection, Random, Response, request};
use queen_testing::short_or_long;
use serde_json::{Value, json};

const ON: (&str, &str) = ("QUEEN_TENANCY_HEADER", "true");
const NO_GRANTS: (&str, &str) = ("QUEEN_EPHEMERAL_REQUIRE_GRANT", "false");
const ONE: &str = "6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab";
const OTHER: &str = "7f2c1f0a-3a5e-4a8c-9d2e-0123456789ab";
const DEFAULT: &str = "00000000-0000-0000-0000-000000000001";

fn send_as(client: &mut Connection, tenant: &str, method: &str, target: &str, body: &Value) -> Response {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    client.send(request(method, target, &[("X-Queen-Tenant", tenant)], body.as_bytes()));
    client.response()
}

fn push_as(client: &mut Connection, tenant: &str, payload: &str) {
    let body = json!({ "queue": "q", "messages": [{ "payload": payload }] });
    let response = send_as(client, tenant, "POST", "/api/v1/ephemeral/push", &body);
    assert_eq!(response.status, 201, "{}", response.text());
}

fn pop_as(client: &mut Connection, tenant: &str) -> Value {
    let target = "/api/v1/ephemeral/pop?queue=q&batch=10&autoAck=true";
    let response = send_as(client, tenant, "GET", target, &Value::Null);
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()["messages"].as_array().expect("messages").iter().map(|message| message["payload"].clone()).collect()
}

#[test]
fn tenants_see_only_their_own_queues() {
    let broker = Broker::start(&[ON, NO_GRANTS]);
    let mut client = broker.connect();
    push_as(&mut client, ONE, "one");
    push_as(&mut client, OTHER, "other");
    client.push("q", json!("default"));

    let listing = send_as(&mut client, ONE, "GET", "/api/v1/ephemeral/queues", &Value::Null).json();
    assert_eq!((&listing["count"], &listing["queues"][0]["depth"]), (&json!(1), &json!(1)), "{listing}");
    assert_eq!(pop_as(&mut client, OTHER), json!(["other"]));
    assert_eq!(pop_as(&mut client, ONE), json!(["one"]));
    assert_eq!(pop_as(&mut client, DEFAULT), json!(["default"]));
    assert_eq!(pop_as(&mut client, ONE), json!([]));
}

#[test]
fn a_push_wakes_only_a_waiting_pop_of_its_tenant() {
    let broker = Broker::start(&[ON, NO_GRANTS]);
    let mut waiting = broker.connect();
    let target = "/api/v1/ephemeral/pop?queue=q&wait=true&timeout=300000&autoAck=true";
    waiting.send(request("GET", target, &[("x-queen-tenant", ONE)], b""));
    common::eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    let mut client = broker.connect();
    push_as(&mut client, OTHER, "other");
    push_as(&mut client, ONE, "one");
    assert_eq!(waiting.popped()[0].payload, "one");
    assert_eq!(pop_as(&mut client, OTHER), json!(["other"]));
}

#[test]
fn declarations_belong_to_one_tenant_and_survive_a_restart() {
    let mut broker = Broker::start(&[ON, NO_GRANTS]);
    let mut client = broker.connect();
    for (tenant, length) in [(ONE, 11), (OTHER, 22)] {
        let body = json!({ "queue": "q", "options": { "maxLength": length } });
        assert_eq!(send_as(&mut client, tenant, "POST", "/api/v1/ephemeral/configure", &body).status, 201);
    }
    send_as(&mut client, OTHER, "DELETE", "/api/v1/ephemeral/queue/q", &Value::Null);
    broker.kill9();
    broker.start_again();
    let mut client = broker.connect();
    let listing = send_as(&mut client, ONE, "GET", "/api/v1/ephemeral/queues", &Value::Null).json();
    assert_eq!(listing["queues"][0]["options"]["maxLength"], 11, "{listing}");
    let listing = send_as(&mut client, OTHER, "GET", "/api/v1/ephemeral/queues", &Value::Null).json();
    assert_eq!(listing["count"], 0, "{listing}");
}

#[test]
fn a_tenant_cannot_ack_messages_of_another_tenant() {
    let broker = Broker::start(&[ON, NO_GRANTS]);
    let mut client = broker.connect();
    push_as(&mut client, ONE, "one");
    let popped = send_as(&mut client, ONE, "GET", "/api/v1/ephemeral/pop?queue=q", &Value::Null).json();
    let acks = json!({ "queue": "q", "acks": [{ "id": popped["messages"][0]["id"] }] });
    let outcome = |response: Response| response.json()["results"][0]["outcome"].clone();
    assert_eq!(outcome(send_as(&mut client, OTHER, "POST", "/api/v1/ephemeral/ack", &acks)), "unknown");
    assert_eq!(outcome(send_as(&mut client, ONE, "POST", "/api/v1/ephemeral/ack", &acks)), "acked");
}

#[test]
fn tenant_ids_ignore_case_and_spaces_and_an_empty_one_is_the_default() {
    let broker = Broker::start(&[ON, NO_GRANTS]);
    let mut client = broker.connect();
    push_as(&mut client, ONE, "one");
    assert_eq!(pop_as(&mut client, &format!("  {}  ", ONE.to_uppercase())), json!(["one"]));
    push_as(&mut client, "", "default");
    assert_eq!(pop_as(&mut client, DEFAULT), json!(["default"]));
}

#[test]
fn only_the_api_rejects_a_tenant_that_is_not_a_uuid() {
    let broker = Broker::start(&[ON, NO_GRANTS]);
    let mut client = broker.connect();
    for bad in [
        "one",
        "6f2c1f0a3a5e4a8c9d2e0123456789ab",
        "{6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab}",
        "6f2c1f0a-3a5e-4a8c-9d2e-0123456789ag",
    ] {
        for target in ["/api/v1/ephemeral/pop?queue=q", "/api/v1/ephemeral/queues"] {
            let response = send_as(&mut client, bad, "GET", target, &Value::Null);
            assert_eq!(response.failure(), (400, "bad_tenant".to_owned()), "{bad}");
        }
        for target in ["/health", "/status", "/metrics", "/metrics/prometheus"] {
            assert_eq!(send_as(&mut client, bad, "GET", target, &Value::Null).status, 200, "{bad} at {target}");
        }
    }
    assert!(broker.listing().is_empty());
}

#[test]
fn without_the_setting_the_header_is_ignored() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push_as(&mut client, ONE, "first");
    push_as(&mut client, "no uuid", "second");
    assert_eq!(pop_as(&mut client, OTHER), json!(["first", "second"]));
}

/// Uses every route as one tenant, with the same names as every other tenant, and records the responses.
struct Actor {
    tenant: &'static str,
    random: Random,
    client: Connection,
    waiting: Connection,
    /// Popped ephemeral messages that are not acked yet: queue, message id and group.
    ephemeral: Vec<(String, Value, String)>,
    /// Popped durable messages that are not acked yet: group, partition id, transaction id and lease id.
    durable: Vec<(String, Value, Value, Value)>,
    /// Ids in the order in which they first appeared. Two runs may differ only in these.
    seen: std::collections::HashMap<String, usize>,
    /// How often it has used consumer groups. It takes the ways of that in turn, so that a short run has them all.
    group_turns: usize,
    transcript: Vec<String>,
    routes: std::collections::BTreeSet<String>,
}

impl Actor {
    fn new(broker: &Broker, tenant: &'static str, seed: u64) -> Self {
        Self {
            tenant,
            random: Random::new(seed),
            client: broker.connect(),
            waiting: broker.connect(),
            ephemeral: Vec::new(),
            durable: Vec::new(),
            seen: std::collections::HashMap::new(),
            group_turns: 0,
            transcript: Vec::new(),
            routes: std::collections::BTreeSet::new(),
        }
    }

    fn send(&mut self, method: &str, route: &str, target: &str, body: &Value) -> Value {
        let answer = send_as(&mut self.client, self.tenant, method, target, body);
        self.record(method, route, target, &answer)
    }

    /// Records one member of an answer about a queue, whose others depend on the time.
    fn get_member(&mut self, route: &str, queue: &str, member: &str) {
        let answer = send_as(&mut self.client, self.tenant, "GET", &format!("{route}?queue={queue}"), &Value::Null);
        self.routes.insert(format!("GET {route}"));
        self.transcript.push(format!("GET {route} of {queue}: {} {}", answer.status, answer.json()[member]));
    }

    fn record(&mut self, method: &str, route: &str, target: &str, answer: &Response) -> Value {
        let body = if answer.body.is_empty() { Value::Null } else { answer.json() };
        self.routes.insert(format!("{method} {route}"));
        let normalized = self.normalized(&body);
        // Two runs differ in the ids in their paths too.
        let has_id = route.contains(":lease") || route.contains(":transaction");
        let target = if has_id { route } else { target };
        self.transcript.push(format!("{method} {target}: {} {normalized}", answer.status));
        body
    }

    /// A response with its ids replaced by their order of appearance, and without its times.
    fn normalized(&mut self, value: &Value) -> Value {
        match value {
            Value::String(text) => {
                // An ephemeral message id is unique only within its queue.
                if text.starts_with("e:") {
                    return json!("an ephemeral id");
                }
                let is_id = DASHES.iter().all(|&at| text.as_bytes().get(at) == Some(&b'-'));
                let is_time = text.ends_with(['Z', '0']) && text.contains('T') && text.contains(':');
                if is_time {
                    return json!("a time");
                }
                // Cursors of the list of changed partitions, and other values that contain ids.
                let is_cursor = text.len() > 17 && text.as_bytes()[16] == b'-' && text.is_char_boundary(16);
                if is_id || is_cursor {
                    let next = self.seen.len();
                    return json!(format!("id {}", self.seen.entry(text.clone()).or_insert(next)));
                }
                value.clone()
            }
            Value::Array(items) => items.iter().map(|item| self.normalized(item)).collect(),
            Value::Object(members) => {
                let normalize = |(name, member): (&String, &Value)| match name.as_str() {
                    // The version of a key is a time as well.
                    "lagSeconds" | "version" | "token" | "expect" | "maxTimeLag" | "timeLagSeconds" | "lag_hours"
                    | "time_lag_seconds" | "lag" | "throughput" | "now_ms" => (name.clone(), json!("a time")),
                    "txnHash" | "tag" => (name.clone(), json!("a hash")),
                    _ => (name.clone(), self.normalized(member)),
                };
                members.iter().map(normalize).collect()
            }
            _ => value.clone(),
        }
    }

    fn step(&mut self) {
        if self.transcript.len().is_multiple_of(16) {
            self.use_locks_and_timers(self.transcript.len() / 16);
            self.use_streams();
        }
        match self.random.below(20) {
            0..=1 => return self.use_keys(),
            2 => return self.use_groups(),
            3 => return self.use_letters(),
            _ => {}
        }
        let queue = self.random.pick(&["orders", "a/b c:é", "x.y"]);
        let path: String = queue.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let partition = self.random.pick(&["Default", "p1", "p2"]);
        let group = self.random.pick(&["g", "h"]);
        let payload = json!({ "n": self.random.below(1000) });
        let seconds = 3600;
        match self.random.below(30) {
            0..=3 => {
                let count = self.random.below(3) + 1;
                let messages: Vec<_> = (0..count).map(|_| json!({ "payload": payload })).collect();
                let body = json!({ "queue": queue, "partition": partition, "messages": messages });
                self.send("POST", "/api/v1/ephemeral/push", "/api/v1/ephemeral/push", &body);
            }
            4..=6 => {
                let target = format!("/api/v1/ephemeral/pop?queue={path}&partition={partition}&group={group}&batch=2");
                let body = self.send("GET", "/api/v1/ephemeral/pop", &target, &Value::Null);
                for message in body["messages"].as_array().into_iter().flatten() {
                    self.ephemeral.push((queue.to_owned(), message["id"].clone(), group.to_owned()));
                }
            }
            7..=8 => {
                if let Some((queue, id, group)) = self.ephemeral.pop() {
                    let status = self.random.pick(&["completed", "retry"]);
                    let body = json!({ "queue": queue, "group": group, "acks": [{ "id": id, "status": status }] });
                    self.send("POST", "/api/v1/ephemeral/ack", "/api/v1/ephemeral/ack", &body);
                }
            }
            9 => {
                let body = json!({ "queue": queue, "options": { "maxLength": 5 + self.random.below(20) } });
                self.send("POST", "/api/v1/ephemeral/configure", "/api/v1/ephemeral/configure", &body);
            }
            10 => {
                let body = json!({ "queue": queue });
                self.send("POST", "/api/v1/ephemeral/reset", "/api/v1/ephemeral/reset", &body);
            }
            11 => {
                let target = format!("/api/v1/ephemeral/queue/{path}");
                self.send("DELETE", "/api/v1/ephemeral/queue/:queue", &target, &Value::Null);
            }
            12 => {
                self.send("GET", "/api/v1/ephemeral/queues", "/api/v1/ephemeral/queues", &Value::Null);
            }
            13 => {
                let target = format!("/api/v1/ephemeral/queues/{path}/depth?group={group}");
                self.send("GET", "/api/v1/ephemeral/queues/:queue/depth", &target, &Value::Null);
                let target = format!("/api/v1/ephemeral/queues/{path}/groups/{group}");
                self.send("DELETE", "/api/v1/ephemeral/queues/:queue/groups/:group", &target, &Value::Null);
            }
            14 => {
                // A request that times out without a reply, on a queue that no other step uses.
                let body = json!({ "queue": "unanswered", "payload": payload, "timeout": 1 });
                self.send("POST", "/api/v1/ephemeral/request", "/api/v1/ephemeral/request", &body);
                let body =
                    json!({ "requests": [{ "id": 1, "queue": "unanswered", "payload": payload, "timeout": 1 }] });
                self.send("POST", "/api/v1/ephemeral/requests", "/api/v1/ephemeral/requests", &body);
                let body = json!({ "pop": { "queue": "unanswered", "partition": "empty" } });
                self.send("POST", "/api/v1/ephemeral/serve", "/api/v1/ephemeral/serve", &body);
                self.send(
                    "POST",
                    "/api/v1/ephemeral/reset",
                    "/api/v1/ephemeral/reset",
                    &json!({ "queue": "unanswered" }),
                );
            }
            15 => {
                let pushes = json!([{ "queue": queue, "partition": partition, "messages": [{ "payload": payload }] }]);
                let pop = json!({ "queue": queue, "partition": partition, "group": group, "autoAck": true });
                let body = json!({ "pushes": pushes, "pop": pop });
                self.send("POST", "/api/v1/ephemeral/exchange", "/api/v1/ephemeral/exchange", &body);
            }
            16 => self.wait_for("/api/v1/ephemeral/pop", "/api/v1/ephemeral/pop?queue=wakes&autoAck=true"),
            17 => {
                self.wait_for("/api/v1/pop/queue/:queue", "/api/v1/pop/queue/wakes?autoAck=true&subscriptionMode=all")
            }
            18..=20 => {
                let id = format!("t{}", self.random.below(50));
                let item = json!({ "queue": queue, "partition": partition, "payload": payload, "transactionId": id });
                self.send("POST", "/api/v1/push", "/api/v1/push", &json!({ "items": [item] }));
            }
            21..=22 => {
                let (target, route) = match self.random.below(2) {
                    0 => (format!("/api/v1/pop/queue/{path}/partition/{partition}"), "/partition/:partition"),
                    _ => (format!("/api/v1/pop/queue/wakes/partition/{partition}"), "/partition/:partition"),
                };
                let query = format!("?batch=2&consumerGroup={group}&subscriptionMode=all&leaseSeconds={seconds}");
                let body =
                    self.send("GET", &format!("/api/v1/pop/queue/:queue{route}"), &(target + &query), &Value::Null);
                for message in body["messages"].as_array().into_iter().flatten() {
                    let place = (message["partitionId"].clone(), message["transactionId"].clone());
                    self.durable.push((group.to_owned(), place.0, place.1, body["leaseId"].clone()));
                }
            }
            23..=24 => {
                if let Some((group, partition, transaction, lease)) = self.durable.pop() {
                    let mut ack = json!({ "partitionId": partition, "transactionId": transaction,
                                          "status": "completed", "consumerGroup": group });
                    if lease.is_string() && self.random.below(2) == 0 {
                        ack["leaseId"] = lease.clone();
                        let target = format!("/api/v1/lease/{}/extend", lease.as_str().unwrap_or_default());
                        self.send("POST", "/api/v1/lease/:lease/extend", &target, &json!({ "seconds": seconds }));
                    }
                    if self.random.below(2) == 0 {
                        self.send("POST", "/api/v1/ack", "/api/v1/ack", &ack);
                    } else {
                        let body = json!({ "acknowledgments": [ack], "consumerGroup": group });
                        self.send("POST", "/api/v1/ack/batch", "/api/v1/ack/batch", &body);
                    }
                }
            }
            25 => {
                let body =
                    json!({ "queue": queue, "namespace": "ns", "task": "t", "options": { "leaseTime": seconds } });
                self.send("POST", "/api/v1/configure", "/api/v1/configure", &body);
            }
            26 => {
                if self.random.below(3) == 0 {
                    let target = format!("/api/v1/resources/queues/{path}");
                    self.send("DELETE", "/api/v1/resources/queues/:queue", &target, &Value::Null);
                }
                let target = "/api/v1/pop?namespace=nowhere&batch=1";
                self.send("GET", "/api/v1/pop", target, &Value::Null);
            }
            27 => {
                let entries = json!([{ "queue": queue, "partition": partition, "offset": 0 }]);
                self.send("POST", "/api/v1/fetch", "/api/v1/fetch", &json!({ "entries": entries }));
                let entries = json!([{ "queue": queue }]);
                self.send(
                    "POST",
                    "/api/v1/partitions/changed",
                    "/api/v1/partitions/changed",
                    &json!({ "entries": entries }),
                );
            }
            28 => {
                for route in ["queues", "namespaces", "tasks", "overview", "partitions"] {
                    let target = format!("/api/v1/resources/{route}");
                    self.send("GET", &target, &target, &Value::Null);
                }
                self.send("GET", "/auth/me", "/auth/me", &Value::Null);
            }
            _ => {
                let target = format!("/api/v1/resources/queues/{path}");
                self.send("GET", "/api/v1/resources/queues/:queue", &target, &Value::Null);
                let target = format!("/api/v1/resources/queues/{path}/depth");
                self.send("GET", "/api/v1/resources/queues/:queue/depth", &target, &Value::Null);
                let target = format!("/api/v1/resources/queues/{path}?view=topic");
                self.send("GET", "/api/v1/resources/queues/:queue", &target, &Value::Null);
                let target = format!("/api/v1/resources/queues/{path}/log-start");
                let body = json!({ "partitions": [{ "partition": partition, "offset": 1 }] });
                self.send("POST", "/api/v1/resources/queues/:queue/log-start", &target, &body);
            }
        }
    }

    fn use_keys(&mut self) {
        let (route, target) = ("/api/v1/kv/:namespace/*key", "/api/v1/kv/n/a/b");
        let count = json!([{ "op": "incr", "ns": "n", "key": "a/b", "delta": 1, "forever": true }]);
        let put = json!({ "value": self.random.below(9), "forever": true });
        match self.random.below(5) {
            0 => drop(self.send("GET", route, target, &Value::Null)),
            1 => drop(self.send("PUT", route, target, &put)),
            2 => drop(self.send("DELETE", route, target, &Value::Null)),
            3 => drop(self.send("POST", "/api/v1/kv", "/api/v1/kv", &count)),
            _ => {
                let push = json!({ "type": "push", "queue": "orders", "payload": "in a transaction" });
                let body = json!({ "operations": [push], "kv": count });
                self.send("POST", "/api/v1/transaction", "/api/v1/transaction", &body);
            }
        }
    }

    fn use_locks_and_timers(&mut self, turn: usize) {
        let (name, owner) = (["a/b", "c"][turn % 2], ["ann", "bob", "eve", "ann", "ida"][turn % 5]);
        let (route, target) = ("/api/v1/timers/:queue/*timerKey", format!("/api/v1/timers/orders/{name}"));
        match turn % 3 {
            0 => {
                let ops = json!([{ "op": "acquire", "name": name, "owner": owner, "limit": 2, "ttlSeconds": 3600 }]);
                self.send("POST", "/api/v1/locks", "/api/v1/locks", &ops);
                self.send("GET", "/api/v1/locks", "/api/v1/locks", &Value::Null);
            }
            1 => drop(self.send("DELETE", route, &target, &Value::Null)),
            _ => {
                let ops = json!([{
                    "op": "schedule", "queue": "orders", "timerKey": name, "delayMs": 3_600_000, "txn": owner, "payload": "e30=",
                }]);
                self.send("GET", route, &target, &Value::Null);
                self.send("POST", "/api/v1/timers", "/api/v1/timers", &ops);
                self.send("GET", "/api/v1/timers/:queue", "/api/v1/timers/orders", &Value::Null);
            }
        }
    }

    fn use_streams(&mut self) {
        let query = json!({ "name": "totals", "source_queue": "sales", "config_hash": "h" });
        let query_id = self.send("POST", "/streams/v1/queries", "/streams/v1/queries", &query)["query_id"].take();
        self.send("POST", "/api/v1/push", "/api/v1/push", &json!({ "items": [{ "queue": "sales", "payload": 1 }] }));
        let pop = "/api/v1/pop/queue/sales?consumerGroup=streams.totals&subscriptionMode=all";
        let popped = self.send("GET", "/api/v1/pop/queue/:queue", pop, &Value::Null);
        let (partition_id, key) = (&popped["partitionId"], self.random.below(3).to_string());
        let body = json!({
            "query_id": query_id, "partition_id": partition_id, "partition_ids": [partition_id],
            "state_ops": [{ "type": "upsert", "key": key, "value": 1 }], "ack": { "leaseId": popped["leaseId"] },
        });
        // With the lease of the pop, the partition is busy.
        for route in ["claim", "cycle", "state/get", "state/partitions"] {
            let target = format!("/streams/v1/{route}");
            self.send("POST", &target, &target, &body);
        }
        if key == "0" {
            self.send("DELETE", "/streams/v1/queries/:name", "/streams/v1/queries/totals", &Value::Null);
        }
    }

    fn use_groups(&mut self) {
        let (group, queue) = (self.random.pick(&["g", "h"]), self.random.pick(&["orders", "x.y"]));
        let groups = "/api/v1/consumer-groups";
        self.group_turns += 1;
        match self.group_turns % 6 {
            0 => {
                for route in ["", "/lagging?minLagSeconds=3600", "/:group", "/:group/members"] {
                    let target = format!("{groups}{}", route.replace(":group", group));
                    let route = format!("{groups}{}", route.split('?').next().unwrap_or_default());
                    self.send("GET", &route, &target, &Value::Null);
                }
            }
            1 => {
                let (route, target) = (format!("{groups}/:group"), format!("{groups}/{group}"));
                self.send("DELETE", &route, &target, &Value::Null);
            }
            2 => {
                let (route, target) =
                    (format!("{groups}/:group/queues/:queue"), format!("{groups}/{group}/queues/{queue}"));
                self.send("DELETE", &route, &target, &Value::Null);
            }
            3 => {
                let to_end = json!({ "toEnd": true });
                let (route, target) =
                    (format!("{groups}/:group/queues/:queue"), format!("{groups}/{group}/queues/{queue}"));
                self.send("POST", &format!("{route}/seek"), &format!("{target}/seek"), &to_end);
                for action in ["pause", "resume"] {
                    self.send("POST", &format!("{route}/{action}"), &format!("{target}/{action}"), &Value::Null);
                }
                let release = format!("{target}/leases/{:032}/release", 0);
                self.send("POST", &format!("{route}/leases/:id/release"), &release, &Value::Null);
                let leases = "/api/v1/resources/queues/:queue/leases";
                self.send("GET", leases, &format!("{}?group={group}", leases.replace(":queue", queue)), &Value::Null);
                let (route, target) = (format!("{route}/partitions/:partition"), format!("{target}/partitions/p1"));
                self.send("POST", &format!("{route}/seek"), &format!("{target}/seek"), &json!({ "offset": 0 }));
                let (route, target) =
                    (format!("{groups}/:group/subscription"), format!("{groups}/{group}/subscription"));
                self.send("POST", &route, &target, &json!({ "subscriptionTimestamp": "2026-01-01T00:00:00Z" }));
            }
            4 => {
                for route in ["status", "status/queues", "status/queues/:queue", "status/buffers"] {
                    let route = format!("/api/v1/{route}");
                    self.send("GET", &route, &route.replace(":queue", queue), &Value::Null);
                }
                self.send("POST", "/api/v1/stats/refresh", "/api/v1/stats/refresh", &Value::Null);
            }
            _ => {
                // The message need not exist.
                let partition = "018f3a5b-7c00-7abc-8def-0123456789ab";
                let trace =
                    json!({ "transactionId": "t1", "partitionId": partition, "data": 1, "traceNames": ["checkout"] });
                self.send("POST", "/api/v1/traces", "/api/v1/traces", &trace);
                for route in ["names", "by-name/:name", ":partition/:transaction"] {
                    let target = route
                        .replace(":name", "checkout")
                        .replace(":partition/:transaction", &format!("{partition}/t1"));
                    self.send(
                        "GET",
                        &format!("/api/v1/traces/{route}"),
                        &format!("/api/v1/traces/{target}"),
                        &Value::Null,
                    );
                }
            }
        }
    }

    fn use_letters(&mut self) {
        let queue = self.random.pick(&["orders", "x.y"]);
        let letters = self.send("GET", "/api/v1/dlq", "/api/v1/dlq", &Value::Null);
        self.get_member("/api/v1/dlq/errors", queue, "errors");
        self.get_member("/api/v1/live/queue", queue, "sla");
        let messages = self.send("GET", "/api/v1/messages", "/api/v1/messages?limit=5", &Value::Null);
        let route = "/api/v1/messages/:partition/:transaction";
        for (method, suffix, rows) in [("GET", "", &messages), ("DELETE", "", &letters), ("POST", "/retry", &letters)] {
            let message = &rows["messages"][0];
            let text = |name: &str| message[name].as_str().unwrap_or("018f3a5b-7c00-7abc-8def-0123456789ab").to_owned();
            let target = format!("/api/v1/messages/{}/{}{suffix}", text("partitionId"), text("transactionId"));
            self.send(method, &format!("{route}{suffix}"), &target, &Value::Null);
        }
        self.send("POST", "/api/v1/dlq/redrive", "/api/v1/dlq/redrive", &json!({ "queue": queue, "limit": 1 }));
        self.send("DELETE", "/api/v1/dlq", &format!("/api/v1/dlq?queue={queue}&limit=1"), &Value::Null);
    }

    /// A pop that waits either until it times out or until the actor's own push, depending on the random numbers.
    fn wait_for(&mut self, route: &str, target: &str) {
        let times_out = self.random.below(2) == 0;
        let timeout_ms = if times_out { 40 } else { 60_000 };
        let target = format!("{target}&wait=true&timeout={timeout_ms}");
        let started = std::time::Instant::now();
        self.waiting.send(request("GET", &target, &[("x-queen-tenant", self.tenant)], b""));
        if !times_out {
            let push = json!({ "queue": "wakes", "messages": [{ "payload": "wakes" }] });
            let durable = json!({ "items": [{ "queue": "wakes", "payload": "wakes" }] });
            if route.contains("ephemeral") {
                self.send("POST", "/api/v1/ephemeral/push", "/api/v1/ephemeral/push", &push);
            } else {
                self.send("POST", "/api/v1/push", "/api/v1/push", &durable);
            }
        }
        let answer = self.waiting.response();
        // The broker's clock has a resolution of one millisecond.
        let waited = started.elapsed() >= std::time::Duration::from_millis(timeout_ms.min(40) - 1);
        let body = self.record("GET", route, &target, &answer);
        // A message that an earlier wait has left is returned at once.
        if times_out && body["messages"].as_array().is_none_or(Vec::is_empty) {
            self.transcript.push(format!("waited to the end: {waited}"));
        }
    }
}

/// Positions of the dashes in a UUID.
const DASHES: [usize; 4] = [8, 13, 18, 23];

/// A broker on which nothing expires, however long a run takes.
fn start_for_actors() -> Broker {
    Broker::start(&[ON, NO_GRANTS, ("QUEEN_EPHEMERAL_LEASE_S", "3600"), ("QUEEN_EPHEMERAL_IMPLICIT_IDLE_S", "3600")])
}

/// Runs one actor for at least `steps_min` steps, and until it has used every route. Returns it and its steps.
fn run_alone(seed: u64, steps_min: usize) -> (Actor, usize) {
    const STEPS_MAX: usize = 2_000;
    // These show the whole broker. If there are tokens, only operators see them.
    let is_report = |path: &str| path.contains("analytics") || matches!(path, "/api/v1/live" | "/api/v1/slow");
    // Those of users need a credential. tests/python/access has their tenants.
    let is_managed = |path: &str| path.contains("/system/") || path.contains("/access/");
    let is_for_tenants = |path: &str| path.contains("/v1/") && !is_managed(path) && !is_report(path);
    let all = queen_data::route_lines().filter(|line| is_for_tenants(line.path));
    let mut unused: Vec<_> = all.map(|line| format!("{} {}", line.method, line.path)).collect();
    let broker = start_for_actors();
    let (mut actor, mut steps) = (Actor::new(&broker, ONE, seed), 0);
    while steps < steps_min || !unused.is_empty() {
        assert!(steps < STEPS_MAX, "seed {seed} never used {unused:?}");
        actor.step();
        steps += 1;
        unused.retain(|route| !actor.routes.contains(route));
    }
    (actor, steps)
}

/// Runs an actor for each tenant for `steps` steps, in random order, and returns them with what they recorded.
fn run_actors(seed: u64, steps: usize, tenants: &[&'static str]) -> Vec<Actor> {
    let broker = start_for_actors();
    let mut actors: Vec<_> = tenants.iter().map(|&tenant| Actor::new(&broker, tenant, seed)).collect();
    let mut turns = Random::new(!seed);
    let mut left: Vec<usize> = actors.iter().map(|_| steps).collect();
    while left.iter().any(|&steps| steps > 0) {
        let turn = turns.below(actors.len() as u64) as usize;
        if left[turn] > 0 {
            left[turn] -= 1;
            actors[turn].step();
        }
    }
    actors
}

#[test]
fn a_tenant_cannot_detect_other_tenants() {
    for &seed in short_or_long(&[1][..], &[1, 2, 3]) {
        let (alone, steps) = run_alone(seed, short_or_long(0, 600));
        println!("seed {seed}: {steps} steps");
        let together = run_actors(seed, steps, short_or_long(&[OTHER, DEFAULT][..], &[OTHER, ONE, DEFAULT]));
        for actor in &together {
            let differs = alone.transcript.iter().zip(&actor.transcript).position(|(alone, with)| alone != with);
            if let Some(at) = differs {
                panic!("seed {seed}, {}, line {at}:\n{}\n{}", actor.tenant, alone.transcript[at], actor.transcript[at]);
            }
            assert_eq!(alone.transcript.len(), actor.transcript.len());
        }
    }
}

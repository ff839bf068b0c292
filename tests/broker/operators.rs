//! What operators control: the switch that enables ephemeral queues, and the grants that limit each tenant.

use std::time::{Duration, Instant};

use crate::common::{Broker, Connection, Response, eventually, payloads, request, unique};
use queen_testing::rounds;
use serde_json::{Value, json};

const SWITCH: &str = "/api/v1/system/ephemeral";
const TENANCY: (&str, &str) = ("QUEEN_TENANCY_HEADER", "true");
const ONE: &str = "6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab";
const OTHER: &str = "7f2c1f0a-3a5e-4a8c-9d2e-0123456789ab";

fn switch(client: &mut Connection, enabled: bool) {
    let answer = client.post(SWITCH, json!({ "enabled": enabled }).to_string());
    assert_eq!((answer.status, answer.json()), (200, json!({ "enabled": enabled })));
}

/// Waits until every shard has applied the switch. Each new connection may land on another shard, so this opens
/// several.
fn wait_until_switched(broker: &Broker, enabled: bool) {
    for _ in 0..16 {
        let mut client = broker.connect();
        let target = "/api/v1/ephemeral/queues";
        eventually("the switch", || ((client.get(target).status == 200) == enabled).then_some(()));
    }
}

fn assert_disabled(answer: &Response) {
    assert_eq!(answer.failure(), (503, "ephemeral_disabled".to_owned()));
    assert!(answer.header("retry-after").is_some(), "{answer:?}");
}

#[test]
fn disabled_ephemeral_queues_serve_nothing_and_lose_nothing() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    assert_eq!(client.get(SWITCH).json(), json!({ "enabled": true }));
    client.configure("declared", &json!({ "maxLength": 7 }));
    client.push_all("q", &[json!(1), json!(2), json!(3)]);
    let leased = client.pop("queue=q");
    switch(&mut client, false);
    wait_until_switched(&broker, false);
    assert_eq!(client.get(SWITCH).json(), json!({ "enabled": false }));
    let push = json!({ "queue": "q", "messages": [{ "payload": 4 }] });
    for (method, target, body) in [
        ("POST", "push", push.clone()),
        ("GET", "pop?queue=q", Value::Null),
        ("GET", "pop?queue=q&wait=true&timeout=60000", Value::Null),
        ("POST", "ack", json!({ "queue": "q", "acks": [{ "id": leased[0].id }] })),
        ("POST", "request", json!({ "queue": "q", "payload": 1 })),
        ("POST", "exchange", json!({ "pushes": [push] })),
        ("POST", "configure", json!({ "queue": "q", "options": {} })),
        ("POST", "reset", json!({ "queue": "q" })),
        ("DELETE", "queue/q", Value::Null),
        ("GET", "queues", Value::Null),
        ("GET", "queues/q/depth", Value::Null),
    ] {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        assert_disabled(&client.request(method, &format!("/api/v1/ephemeral/{target}"), body.as_bytes()));
    }
    let durable = client.post("/api/v1/push", json!({ "items": [{ "queue": "d", "payload": 1 }] }).to_string());
    assert_eq!(durable.status, 201, "durable queues still work");
    assert_eq!(broker.counter("queen_ephemeral_enabled"), 0);
    assert!(broker.counter("queen_refused_requests_total{code=\"ephemeral_disabled\"}") >= 11);
    switch(&mut client, true);
    wait_until_switched(&broker, true);
    assert_eq!(client.ack("q", None, &[&leased[0].id], "completed"), ["acked"]);
    assert_eq!(payloads(&client.pop("queue=q&batch=10&autoAck=true")), [json!(2), json!(3)]);
    assert_eq!(broker.row("declared").expect("a declaration")["options"]["maxLength"], 7);
}

#[test]
fn waiting_clients_get_an_error_at_once_when_ephemeral_queues_are_disabled() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let mut waiting: Vec<_> = (0..20).map(|_| broker.connect()).collect();
    for (n, one) in waiting.iter_mut().enumerate() {
        // The queues belong to both shards, and so do the connections.
        if n % 4 == 0 {
            let body = json!({ "queue": format!("q{n}"), "payload": n, "timeout": 250_000 }).to_string();
            one.send(request("POST", "/api/v1/ephemeral/request", &[], body.as_bytes()));
        } else {
            one.send_pop(&format!("queue=q{n}-waits&wait=true&timeout=250000"));
        }
    }
    eventually("all clients to wait", || (broker.parked() == 15 && broker.open_requests() == 5).then_some(()));
    switch(&mut client, false);
    for one in &mut waiting {
        assert_disabled(&one.response());
    }
    eventually("the end of all waits", || (broker.parked() == 0 && broker.open_requests() == 0).then_some(()));
    switch(&mut client, true);
    wait_until_switched(&broker, true);
    client.push("q1-waits", json!("later"));
    assert_eq!(payloads(&waiting[1].pop("queue=q1-waits&wait=true&timeout=60000")), [json!("later")]);
}

#[test]
fn leases_ttls_and_idle_groups_do_not_expire_while_ephemeral_queues_are_disabled() {
    assert!([1, 8, 64].into_iter().any(check_pause), "the checks took longer than a minute");
}

/// Disables queues for longer than these lifetimes. Returns false if the machine stalled, so that the queues were
/// enabled for a whole lifetime too. That proves nothing.
fn check_pause(lifetime_s: u64) -> bool {
    let lifetime = Duration::from_secs(lifetime_s);
    let broker = Broker::start(&[
        ("QUEEN_EPHEMERAL_GROUP_IDLE_S", &lifetime_s.to_string()),
        ("QUEEN_EPHEMERAL_RETRY_LIMIT", "1"),
    ]);
    let mut client = broker.connect();
    client.configure("leased", &json!({ "leaseSeconds": lifetime_s }));
    client.configure("old", &json!({ "ttlSeconds": lifetime_s }));
    let started = Instant::now();
    for group in ["g1", "g2"] {
        assert!(client.pop(&format!("queue=q&group={group}")).is_empty());
    }
    client.push_all("q", &[json!(1), json!(2)]);
    assert_eq!(client.pop("queue=q&group=g1&batch=10&autoAck=true").len(), 2);
    client.push("leased", json!("on its last attempt"));
    let leased = client.pop("queue=leased");
    client.push("old", json!("young"));
    switch(&mut client, false);
    let pause = lifetime + Duration::from_millis(1_500);
    std::thread::sleep(pause);
    switch(&mut client, true);
    let outcomes = client.ack("leased", None, &[&leased[0].id], "completed");
    let (old, idle) = (client.pop("queue=old&autoAck=true"), client.pop("queue=q&group=g2&batch=10&autoAck=true"));
    // The broker's clock counts whole milliseconds.
    if started.elapsed() + Duration::from_millis(10) >= pause + lifetime {
        return false;
    }
    assert_eq!(outcomes, ["acked"]);
    assert_eq!((payloads(&old), payloads(&idle)), (vec![json!("young")], vec![json!(1), json!(2)]));
    true
}

#[test]
fn the_switch_survives_a_restart() {
    let mut broker = Broker::start(&[]);
    switch(&mut broker.connect(), false);
    broker.kill9();
    broker.start_again();
    // Every shard knows it before it serves its first request.
    for _ in 0..16 {
        assert_disabled(&broker.connect().get("/api/v1/ephemeral/queues"));
    }
    switch(&mut broker.connect(), true);
    wait_until_switched(&broker, true);
}

#[test]
fn the_switch_accepts_only_a_boolean() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    for body in ["", "{}", "[]", r#"{"enabled":"false"}"#, r#"{"enabled":null}"#, r#"{"enabled":0}"#] {
        let answer = client.post(SWITCH, body);
        assert_eq!(answer.failure(), (400, "bad_request".to_owned()), "{body}");
    }
    assert_eq!(client.get(SWITCH).json(), json!({ "enabled": true }));
    assert_eq!(client.request("DELETE", SWITCH, b"").header("allow"), Some("GET, HEAD, POST"));
}

fn quota(tenant: &str) -> String {
    format!("{SWITCH}/quota/{tenant}")
}

fn grant(client: &mut Connection, tenant: &str, grant: &Value) {
    let answer = client.request("PUT", &quota(tenant), grant.to_string().as_bytes());
    assert_eq!(answer.status, 200, "{}", answer.text());
}

fn push_as(client: &mut Connection, tenant: &str, queue: &str, payloads: &[String]) -> Response {
    let messages: Vec<_> = payloads.iter().map(|payload| json!({ "payload": payload })).collect();
    let body = json!({ "queue": queue, "messages": messages }).to_string();
    client.request_with("POST", "/api/v1/ephemeral/push", &[("x-queen-tenant", tenant)], body.as_bytes())
}

/// Waits until every shard answers the tenant's pushes with this status.
fn wait_until_push(broker: &Broker, tenant: &str, status: u16) {
    for _ in 0..16 {
        let mut client = broker.connect();
        eventually("the grant", || (push_as(&mut client, tenant, "probe", &[]).status == status).then_some(()));
    }
}

#[test]
fn every_tenant_except_the_default_one_needs_a_grant() {
    let mut broker = Broker::start(&[TENANCY]);
    let mut client = broker.connect();
    client.push("q", json!("default"));
    let refused = push_as(&mut client, ONE, "q", &[]);
    assert_eq!(refused.failure(), (403, "feature_gated".to_owned()));
    assert_eq!(client.get(&quota(ONE)).failure(), (404, "quota_not_found".to_owned()));
    grant(&mut client, ONE, &json!({}));
    let all = json!({ "tenant": ONE, "enabled": true, "maxBytes": null, "maxQueues": null, "maxMsgsPerSec": null });
    assert_eq!(client.get(&quota(ONE)).json(), all);
    wait_until_push(&broker, ONE, 201);
    assert_eq!(push_as(&mut client, OTHER, "q", &[]).status, 403);
    grant(&mut client, ONE, &json!({ "enabled": false, "maxBytes": 5 }));
    wait_until_push(&broker, ONE, 403);
    broker.kill9();
    broker.start_again();
    let mut client = broker.connect();
    assert_eq!(client.get(&quota(&ONE.to_uppercase())).json()["maxBytes"], 5);
    grant(&mut client, ONE, &json!({}));
    wait_until_push(&broker, ONE, 201);
    let listed = client.get("/api/v1/system/ephemeral/quota").json();
    assert_eq!(listed, json!({ "grants": [all], "count": 1 }));
    let deleted = client.request("DELETE", &quota(ONE), b"").json();
    assert_eq!(deleted, json!({ "tenant": ONE, "deleted": true }));
    assert_eq!(client.request("DELETE", &quota(ONE), b"").json()["deleted"], false);
    wait_until_push(&broker, ONE, 403);
}

#[test]
fn waiting_pops_get_an_error_when_their_tenant_loses_its_grant() {
    let broker = Broker::start(&[TENANCY]);
    let mut client = broker.connect();
    for tenant in [ONE, OTHER] {
        grant(&mut client, tenant, &json!({}));
        wait_until_push(&broker, tenant, 201);
    }
    let mut waiting: Vec<_> = (0..8).map(|_| broker.connect()).collect();
    for (n, one) in waiting.iter_mut().enumerate() {
        let tenant = if n == 0 { OTHER } else { ONE };
        let target = format!("/api/v1/ephemeral/pop?queue=q{n}&wait=true&timeout=250000&autoAck=true");
        one.send(request("GET", &target, &[("x-queen-tenant", tenant)], b""));
    }
    eventually("all clients to wait", || (broker.parked() == 8).then_some(()));
    client.request("DELETE", &quota(ONE), b"");
    for one in &mut waiting[1..] {
        assert_eq!(one.response().failure(), (403, "feature_gated".to_owned()));
    }
    assert_eq!(push_as(&mut client, OTHER, "q0", &["x".into()]).status, 201);
    assert_eq!(payloads(&waiting[0].popped()), [json!("x")], "the pop of the other tenant still waits");
}

#[test]
fn a_rejected_declaration_is_not_stored() {
    let mut broker = Broker::start(&[TENANCY]);
    let mut client = broker.connect();
    grant(&mut client, ONE, &json!({ "maxQueues": 1 }));
    wait_until_push(&broker, ONE, 201);
    let declare = |client: &mut Connection, queue: &str| {
        let body = json!({ "queue": queue, "options": {} }).to_string();
        client.request_with("POST", "/api/v1/ephemeral/configure", &[("x-queen-tenant", ONE)], body.as_bytes()).status
    };
    let accepted = (0..20).filter(|n| declare(&mut client, &format!("q{n}")) == 201).count();
    assert_eq!(accepted, 1);
    broker.kill9();
    broker.start_again();
    let mut client = broker.connect();
    let listing = client.request_with("GET", "/api/v1/ephemeral/queues", &[("x-queen-tenant", ONE)], b"").json();
    assert_eq!(listing["count"], 1, "{listing}");
}

/// The result depends on the order of events, so the check is repeated, each time with another tenant.
#[test]
fn a_new_limit_counts_existing_messages() {
    let broker = Broker::start(&[TENANCY]);
    for round in rounds(2) {
        check_new_limit(&broker, &format!("6f2c1f0a-3a5e-4a8c-9d2e-{round:012x}"));
    }
}

fn check_new_limit(broker: &Broker, tenant: &str) {
    let mut client = broker.connect();
    grant(&mut client, tenant, &json!({}));
    wait_until_push(broker, tenant, 201);
    let large = "x".repeat(99_998);
    for n in 0..8 {
        assert_eq!(push_as(&mut client, tenant, &format!("q{n}"), std::slice::from_ref(&large)).status, 201);
    }
    // Disables the tenant on both shards before it gets the limit. Otherwise a shard that does not know the limit yet
    // could accept a push.
    let more = |n: usize| format!("more{n}");
    grant(&mut client, tenant, &json!({ "enabled": false }));
    for n in 0..16 {
        eventually("the tenant to be disabled", || {
            (push_as(&mut client, tenant, &more(n), &["x".into()]).status == 403).then_some(())
        });
    }
    grant(&mut client, tenant, &json!({ "maxBytes": 850_000 }));
    for n in 0..16 {
        eventually("the limit", || {
            let (status, code) = push_as(&mut client, tenant, &more(n), std::slice::from_ref(&large)).failure();
            assert_eq!(status, 403, "800,000 of 850,000 bytes are in use");
            (code == "ephemeral_quota_exceeded").then_some(())
        });
    }
    for n in 0..8 {
        let queue = format!("/api/v1/ephemeral/queue/q{n}");
        let deleted = client.request_with("DELETE", &queue, &[("x-queen-tenant", tenant)], b"");
        assert_eq!(deleted.status, 200, "{}", deleted.text());
    }
}

#[test]
fn a_tenant_without_a_grant_has_no_limit_if_grants_are_not_required() {
    let broker = Broker::start(&[TENANCY, ("QUEEN_EPHEMERAL_REQUIRE_GRANT", "false")]);
    let mut client = broker.connect();
    assert_eq!(push_as(&mut client, ONE, "q", &["x".into()]).status, 201);
    grant(&mut client, ONE, &json!({ "enabled": false }));
    wait_until_push(&broker, ONE, 403);
}

#[test]
fn an_invalid_grant_is_rejected() {
    let broker = Broker::start(&[TENANCY]);
    let mut client = broker.connect();
    for body in ["", "[]", r#"{"maxBytes":-1}"#, r#"{"maxQueues":0}"#, r#"{"maxMsgsPerSec":1.5}"#, r#"{"bytes":1}"#] {
        let answer = client.request("PUT", &quota(ONE), body.as_bytes());
        assert_eq!(answer.failure(), (400, "bad_request".to_owned()), "{body}");
    }
    for tenant in ["one", "%zz", "6f2c1f0a3a5e4a8c9d2e0123456789ab"] {
        assert_eq!(client.get(&quota(tenant)).failure(), (400, "bad_tenant".to_owned()), "{tenant}");
    }
    let default = client.request("PUT", &quota("00000000-0000-0000-0000-000000000001"), b"{}");
    assert_eq!(default.failure(), (400, "bad_request".to_owned()));
}

#[test]
fn queue_and_byte_limits_of_a_tenant_apply_across_all_shards() {
    let broker = Broker::start(&[TENANCY]);
    let mut client = broker.connect();
    grant(&mut client, ONE, &json!({ "maxQueues": 10, "maxBytes": 100_000 }));
    grant(&mut client, OTHER, &json!({}));
    wait_until_push(&broker, ONE, 201);
    wait_until_push(&broker, OTHER, 201);
    // The quotes count as part of the payload.
    let large = "x".repeat(9_998);
    let mut accepted = 0;
    let rejected = loop {
        let answer = push_as(&mut client, ONE, &format!("q{accepted}"), std::slice::from_ref(&large));
        match answer.status {
            201 => accepted += 1,
            _ => break answer.failure(),
        }
    };
    assert_eq!(rejected, (403, "ephemeral_quota_exceeded".to_owned()));
    // Each of the two shards may reserve a chunk of the limit that it does not use.
    assert!((6..=10).contains(&accepted), "{accepted} of 10");
    assert_eq!(
        push_as(&mut client, OTHER, "q", std::slice::from_ref(&large)).status,
        201,
        "the other tenant has its own limit"
    );
    // Space that is freed by consuming can be used again.
    let pop = |client: &mut Connection, queue: &str| {
        let target = format!("/api/v1/ephemeral/pop?queue={queue}&batch=10&autoAck=true");
        client.request_with("GET", &target, &[("x-queen-tenant", ONE)], b"").json()["messages"].as_array().map(Vec::len)
    };
    for n in 0..accepted {
        assert_eq!(pop(&mut client, &format!("q{n}")), Some(1));
    }
    eventually("free space", || {
        (push_as(&mut client, ONE, "again", std::slice::from_ref(&large)).status == 201).then_some(())
    });

    grant(&mut client, ONE, &json!({ "maxQueues": 3 }));
    wait_until_push(&broker, ONE, 201);
    let rejections = eventually("the queue limit", || {
        let answers: Vec<_> = (0..8).map(|n| push_as(&mut client, ONE, &format!("more{n}"), &["x".into()])).collect();
        let rejections = answers.iter().filter(|answer| answer.status == 403).count();
        (rejections > 0).then_some(rejections)
    });
    assert!(rejections >= 5, "{rejections} of 8");
}

#[test]
fn the_rate_limit_of_a_tenant_applies_across_all_shards() {
    let broker = Broker::start(&[TENANCY]);
    let mut clients: Vec<_> = (0..8).map(|_| broker.connect()).collect();
    grant(&mut clients[0], ONE, &json!({ "maxMsgsPerSec": 100 }));
    grant(&mut clients[0], OTHER, &json!({}));
    wait_until_push(&broker, ONE, 201);
    wait_until_push(&broker, OTHER, 201);
    let push = |client: &mut Connection, tenant, queue: usize, count| {
        push_as(client, tenant, &format!("q{queue}"), &vec!["x".to_owned(); count])
    };
    for n in 0..20 {
        assert_eq!(push(&mut clients[n % 8], ONE, n, 10).status, 201, "the burst is two seconds of the rate");
    }
    // A push larger than the burst is accepted when nothing is owed. This one takes an hour to pay off, on every shard.
    grant(&mut clients[0], ONE, &json!({ "maxMsgsPerSec": 1 }));
    let started = Instant::now();
    // Each shard cancels the debt once, when it learns of the new rate, and one may do so after this push.
    let refusals = eventually("the debt on every shard", || {
        (push(&mut clients[0], ONE, 0, 3_601).status == 201).then_some(())?;
        let answers = (0..20).map(|n| push(&mut clients[n % 8], ONE, n, 1));
        answers.map(|answer| (answer.status != 201).then_some(answer)).collect::<Option<Vec<_>>>()
    });
    for answer in refusals {
        assert_eq!(answer.failure(), (429, "rate_limited".to_owned()));
        let owed_s: u64 = answer.header("retry-after").and_then(|after| after.parse().ok()).expect("a Retry-After");
        assert!((3_599 - started.elapsed().as_secs()..=3_601).contains(&owed_s), "{owed_s} s");
    }
    assert_eq!(push(&mut clients[0], OTHER, 0, 1).status, 201, "the other tenant has its own limit");
    // A new rate cancels the debt.
    grant(&mut clients[0], ONE, &json!({ "maxMsgsPerSec": 1000 }));
    eventually("the higher rate", || (push(&mut clients[0], ONE, 0, 1).status == 201).then_some(()));
}

#[test]
fn a_change_holds_on_every_connection_as_soon_as_it_is_answered() {
    let broker = Broker::start(&[TENANCY, ("QUEEN_SPOOL_ON_MAINTENANCE", "false")]);
    let mut operator = broker.connect();
    // Enough connections that each shard has some.
    let mut clients: Vec<_> = (0..8).map(|_| broker.connect()).collect();
    let ephemeral = json!({ "queue": "q", "messages": [{ "payload": 1 }] }).to_string();
    let durable = json!({ "items": [{ "queue": "q", "payload": 1 }] }).to_string();
    let grant = format!("/api/v1/system/ephemeral/quota/{ONE}");
    let (maintenance, on, off) = ("/api/v1/system/maintenance", r#"{"enabled":true}"#, r#"{"enabled":false}"#);
    for round in rounds(3) {
        for (method, target, body, is_durable, status) in [
            ("PUT", &*grant, r#"{"maxBytes":100000000}"#, false, 201),
            ("POST", SWITCH, off, false, 503),
            ("POST", SWITCH, on, false, 201),
            ("DELETE", &grant, "", false, 403),
            ("POST", maintenance, on, true, 503),
            ("POST", maintenance, off, true, 201),
        ] {
            let (path, push) = if is_durable { ("push", &durable) } else { ("ephemeral/push", &ephemeral) };
            let push = request("POST", &format!("/api/v1/{path}"), &[("x-queen-tenant", ONE)], push.as_bytes());
            assert_eq!(operator.request(method, target, body.as_bytes()).status, 200);
            clients.iter_mut().for_each(|client| client.send(&push));
            for client in &mut clients {
                let response = client.response();
                assert_eq!(response.status, status, "round {round}, {method} {target} {body}: {}", response.text());
            }
        }
    }
}

#[test]
fn a_setting_keeps_the_idle_groups_of_declared_queues() {
    std::thread::scope(|scope| {
        for keeps in [false, true] {
            scope.spawn(move || check_idle_groups(keeps));
        }
    });
}

fn check_idle_groups(keeps: bool) {
    let keep = ("QUEEN_EPHEMERAL_KEEP_DECLARED_GROUPS", if keeps { "true" } else { "" });
    let broker = Broker::start(&[("QUEEN_EPHEMERAL_GROUP_IDLE_S", "1"), keep]);
    let mut client = broker.connect();
    let groups = |queue: &str| broker.row(queue).expect("a queue")["groups"].clone();
    // Until the declaration, the group may expire.
    let declared = eventually("a group that is older than the declaration of its queue", || {
        let queue = unique("declared");
        client.pop(&format!("queue={queue}&group=early"));
        client.configure(&queue, &json!({}));
        (groups(&queue) == 1).then_some(queue)
    });
    client.pop(&format!("queue={declared}&group=late"));
    // By the end of the second round, the groups above have been idle for twice as long as they may.
    for _ in 0..2 {
        client.pop("queue=implicit&group=g");
        eventually("the end of an idle group", || (groups("implicit") == 0).then_some(()));
    }
    eventually("the groups of the declared queue", || (groups(&declared) == if keeps { 2 } else { 0 }).then_some(()));
}

#[test]
fn a_tenant_has_all_its_queues_however_many_shards_there_are() {
    let broker = crate::shards::with_shards("16", &[TENANCY]);
    let mut client = broker.connect();
    grant(&mut client, ONE, &json!({ "maxQueues": 4 }));
    let mut push = |queue: &str| push_as(&mut client, ONE, queue, &["x".into()]).status;
    assert_eq!(["a", "a", "b", "b", "c", "c", "d", "e"].map(&mut push), [201, 201, 201, 201, 201, 201, 201, 403]);
    for queue in ["a", "b", "c", "d"] {
        let pop = format!("/api/v1/ephemeral/pop?queue={queue}&batch=10&autoAck=true");
        assert_eq!(broker.connect().request_with("GET", &pop, &[("x-queen-tenant", ONE)], b"").status, 200);
    }
    for queue in ["e", "f", "g", "h"] {
        eventually("an idle queue of any shard to make room", || (push(queue) == 201).then_some(()));
    }
}

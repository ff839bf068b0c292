//! Tenants' limits for durable queues, and what operators see of their use.

use crate::common::{Broker, Connection, Response, eventually};
use serde_json::{Value, json};

const TENANCY: (&str, &str) = ("QUEEN_TENANCY_HEADER", "true");
const ONE: &str = "6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab";
const OTHER: &str = "7f2c1f0a-3a5e-4a8c-9d2e-0123456789ab";

fn quota(tenant: &str) -> String {
    format!("/api/v1/system/durable/quota/{tenant}")
}

fn limit(client: &mut Connection, tenant: &str, limits: &Value) {
    let answer = client.request("PUT", &quota(tenant), limits.to_string().as_bytes());
    assert_eq!(answer.status, 200, "{}", answer.text());
}

fn push(client: &mut Connection, tenant: &str, payload: &str, messages: usize) -> Response {
    let items = vec![json!({ "queue": "q", "payload": payload }); messages];
    let body = json!({ "items": items }).to_string();
    client.request_with("POST", "/api/v1/push", &[("x-queen-tenant", tenant)], body.as_bytes())
}

/// Waits until pushes of a tenant get this status.
fn wait_for_push(client: &mut Connection, tenant: &str, payload: &str, status: u16) -> Response {
    eventually("the limits", || {
        let answer = push(client, tenant, payload, 1);
        (answer.status == status).then_some(answer)
    })
}

/// Limits a tenant to a message a second, and has it push what takes minutes to pay off. Returns the next refusal.
fn run_into_debt(client: &mut Connection, tenant: &str) -> Response {
    limit(client, tenant, &json!({ "maxMsgsPerSec": 1 }));
    eventually("the limit", || Some(push(client, tenant, "x", 300)).filter(|answer| answer.status == 429))
}

#[test]
fn a_tenant_that_pushes_faster_than_it_may_has_to_wait_and_others_do_not() {
    let broker = Broker::start(&[TENANCY]);
    let mut client = broker.connect();
    assert_eq!(client.get(&quota(ONE)).failure(), (404, "quota_not_found".to_owned()));
    let refused = run_into_debt(&mut client, ONE);
    assert_eq!(refused.failure().1, "rate_limited");
    assert!(refused.header("retry-after").and_then(|after| after.parse().ok()) > Some(60_u64), "{refused:?}");
    let mut transaction = |operations: Value| {
        let body = json!({ "operations": operations }).to_string();
        client.request_with("POST", "/api/v1/transaction", &[("x-queen-tenant", ONE)], body.as_bytes())
    };
    let push_in_transaction = json!([{ "type": "push", "items": [{ "queue": "q", "payload": 1 }] }]);
    assert_eq!(transaction(push_in_transaction).failure(), (429, "rate_limited".to_owned()));
    assert_eq!(transaction(json!([])).status, 200, "without messages there is nothing to limit");
    assert_eq!(push(&mut client, OTHER, "x", 100).status, 201);

    let limits = json!({ "tenant": ONE, "maxMsgsPerSec": 1, "maxBytesPerSec": null, "maxStoredBytes": null });
    assert_eq!(client.get("/api/v1/system/durable/quota").json(), json!({ "limits": [limits], "count": 1 }));
    let used = eventually("the counts", || {
        let listed = client.get(&format!("/api/v1/system/durable/usage?after={ONE}")).json();
        listed["tenants"].get(0).cloned()
    });
    assert_eq!((&used["tenant"], &used["requests"], &used["messages"]), (&json!(OTHER), &json!(1), &json!(100)));

    assert_eq!(client.request("DELETE", &quota(ONE), b"").json(), json!({ "tenant": ONE, "deleted": true }));
    wait_for_push(&mut client, ONE, "x", 201);
    assert_eq!(push(&mut client, ONE, "x", 100).status, 201);
}

#[test]
fn dead_letters_that_are_put_back_draw_on_the_rate() {
    let broker = Broker::start(&[TENANCY]);
    let mut client = broker.connect();
    let mut ask = |method: &str, path: &str, body: Value| {
        client.request_with(method, path, &[("x-queen-tenant", ONE)], body.to_string().as_bytes())
    };
    assert_eq!(ask("POST", "/api/v1/push", json!({ "items": [{ "queue": "q", "payload": 1 }] })).status, 201);
    let message = ask("GET", "/api/v1/pop/queue/q", json!(null)).json()["messages"][0].clone();
    let ack = json!({
        "partitionId": message["partitionId"], "transactionId": message["transactionId"], "status": "dlq",
    });
    assert_eq!(ask("POST", "/api/v1/ack", ack).json()[0]["dlq"], true);
    let mut admin = broker.connect();
    run_into_debt(&mut admin, ONE);
    let refused = ask("POST", "/api/v1/dlq/redrive", json!({ "queue": "q" }));
    assert_eq!(refused.failure(), (429, "rate_limited".to_owned()));
    limit(&mut admin, ONE, &json!({ "maxMsgsPerSec": 1_000_000 }));
    wait_for_push(&mut admin, ONE, "x", 201);
    assert_eq!(ask("POST", "/api/v1/dlq/redrive", json!({ "queue": "q" })).json()["redriven"], 1);
}

#[test]
fn a_tenant_can_store_no_more_bytes_than_it_may() {
    let broker = Broker::start(&[TENANCY]);
    let mut client = broker.connect();
    let payload = "x".repeat(5_000);
    assert_eq!(push(&mut client, ONE, &payload, 1).status, 201);
    limit(&mut client, ONE, &json!({ "maxStoredBytes": 20_000 }));
    let refused = wait_for_push(&mut client, ONE, &payload, 403);
    assert_eq!(refused.failure().1, "storage_quota_exceeded");
    assert_eq!(push(&mut client, OTHER, &payload, 10).status, 201);
    limit(&mut client, ONE, &json!({ "maxStoredBytes": 1_000_000_000 }));
    wait_for_push(&mut client, ONE, &payload, 201);
}

#[test]
fn limits_are_checked_like_grants() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    for (tenant, body, code) in [
        (ONE, r#"{"maxStoredBytes":0}"#, "bad_request"),
        (ONE, r#"{"maxBytes":1}"#, "bad_request"),
        ("nobody", "{}", "bad_tenant"),
    ] {
        let answer = client.request("PUT", &quota(tenant), body.as_bytes());
        assert_eq!(answer.failure(), (400, code.to_owned()), "{body}");
    }
    for query in ["limit=0", "limit=x", "after=nobody"] {
        let answer = client.get(&format!("/api/v1/system/durable/usage?{query}"));
        assert_eq!(answer.failure(), (400, "bad_request".to_owned()), "{query}");
    }
}

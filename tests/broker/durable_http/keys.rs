//! Keys: single operations, conditions, counters, calls with several operations, pages, and everything that is refused.

use super::*;
use crate::common::{Broker, eventually};
use queen_testing::short_or_long;

/// Sends operations and returns their results.
fn keys(client: &mut Connection, operations: &Value) -> Vec<Value> {
    let response = client.post("/api/v1/kv", json!({ "operations": operations }).to_string());
    assert_eq!(response.status, 200, "{}", response.text());
    let results = elements(&response.json()["results"]);
    for (index, (result, operation)) in results.iter().zip(&elements(operations)).enumerate() {
        assert_eq!((&result["index"], &result["op"]), (&json!(index), &operation["op"]), "{result}");
    }
    results
}

/// Sends an operation on a key in the namespace `n`, and returns its result.
fn key(client: &mut Connection, op: &str, key: &str, members: &Value) -> Value {
    let mut operation = json!({ "op": op, "ns": "n", "key": key });
    operation.as_object_mut().expect("an object").extend(members.as_object().expect("members").clone());
    keys(client, &json!([operation])).remove(0)
}

/// Asserts that a write was applied, and returns the new version.
fn version(result: &Value) -> i64 {
    assert_eq!((&result["applied"], &result["reason"]), (&json!(true), &Value::Null), "{result}");
    result["version"].as_i64().expect("a version")
}

/// The reason for which a write had no effect, with the value and the version that it met.
fn refused(result: &Value) -> (&str, &Value, i64) {
    assert_eq!(result["applied"], false, "{result}");
    let version = result["version"].as_i64().expect("a version");
    (result["reason"].as_str().expect("a reason"), &result["value"], version)
}

#[test]
fn a_key_is_set_read_and_deleted_by_its_path() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let path = "/api/v1/kv/n.1/a%2Fb/c%20d/";
    assert_eq!(client.get(path).json(), json!({ "index": 0, "op": "get", "found": false, "key": "a/b/c d/" }));
    let put = client.request("PUT", path, br#"{"value": {"b" : 1.50,"a":"\u0000"} ,"ttlSeconds":600}"#);
    let put = put.json();
    let version = version(&put);
    let found = client.get(path);
    assert!(found.text().contains(r#""value":{"b" : 1.50,"a":"\u0000"},"#), "{}", found.text());
    assert_eq!(found.header("etag"), Some(&*format!("\"{version}\"")));
    let found = found.json();
    assert_eq!((&found["key"], &found["version"]), (&json!("a/b/c d/"), &json!(version)));
    assert!(found["expiresAt"].as_str() > found["updatedAt"].as_str(), "{found}");
    let other = client.request("DELETE", path, json!({ "expect": version + 1 }).to_string().as_bytes()).json();
    assert_eq!(refused(&other), ("version", &put["value"], version));
    let deleted = client.request("DELETE", path, b"").json();
    assert_eq!((&deleted["applied"], &deleted["version"]), (&json!(true), &json!(version)));
    let again = client.request("DELETE", path, b"").json();
    assert_eq!(refused(&again), ("absent", &Value::Null, 0));
}

#[test]
fn versions_rise_even_if_a_key_was_deleted_or_has_expired() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let mut last = 0;
    for round in 0..short_or_long(2, 3) {
        let brief = version(&key(&mut client, "putIfAbsent", "k", &json!({ "value": round, "ttlSeconds": 1 })));
        assert!(brief > last);
        eventually("the end of the key", || (key(&mut client, "get", "k", &json!({}))["found"] == false).then_some(()));
        last = version(&key(&mut client, "put", "k", &json!({ "value": round, "ttlSeconds": 3600 })));
        assert!(last > brief);
        let lost = key(&mut client, "putIfAbsent", "k", &json!({ "value": "other", "forever": true }));
        assert_eq!(refused(&lost), ("exists", &json!(round), last));
        version(&key(&mut client, "delete", "k", &json!({ "expect": last })));
    }
}

#[test]
fn an_expected_version_has_to_match_and_never_creates_a_key() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let put = |value: i64, expect: i64| json!({ "value": value, "forever": true, "expect": expect });
    assert_eq!(refused(&key(&mut client, "put", "k", &put(1, 7))), ("absent", &Value::Null, 0));
    assert_eq!(key(&mut client, "get", "k", &json!({}))["found"], false);
    let first = version(&key(&mut client, "put", "k", &put(1, 0)));
    assert_eq!(refused(&key(&mut client, "put", "k", &put(2, 0))), ("exists", &json!(1), first));
    let second = version(&key(&mut client, "put", "k", &put(2, first)));
    assert_eq!(refused(&key(&mut client, "put", "k", &put(3, first))), ("version", &json!(2), second));
    assert_eq!(key(&mut client, "check", "k", &json!({ "expect": second }))["applied"], true);
    assert_eq!(refused(&key(&mut client, "check", "k", &json!({ "expect": 0 }))), ("exists", &json!(2), second));
}

#[test]
fn a_counter_stays_within_its_bounds_and_is_exact() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let add = |delta: Value| json!({ "delta": delta, "min": 0, "max": 3, "forever": true });
    for expected in 1..=3 {
        assert_eq!(key(&mut client, "incr", "k", &add(json!(1)))["value"], expected);
    }
    assert_eq!(refused(&key(&mut client, "incr", "k", &add(json!(0.5)))).0, "limit");
    assert_eq!(refused(&key(&mut client, "incr", "new", &add(json!(-1)))), ("limit", &json!(0), 0));
    version(&key(&mut client, "put", "text", &json!({ "value": "x", "forever": true })));
    assert_eq!(refused(&key(&mut client, "incr", "text", &add(json!(1)))).0, "type");
    let exact = json!({ "delta": 9_007_199_254_740_993_i64, "forever": true });
    key(&mut client, "incr", "large", &exact);
    assert_eq!(key(&mut client, "incr", "large", &exact)["value"], 18_014_398_509_481_986_i64);

    let each = short_or_long(15, 50);
    let clients: Vec<_> = (0..4).map(|_| broker.connect()).collect();
    let threads = clients.into_iter().map(|mut client| {
        std::thread::spawn(move || {
            for _ in 0..each {
                version(&key(&mut client, "incr", "shared", &json!({ "delta": 1, "forever": true })));
            }
        })
    });
    threads.collect::<Vec<_>>().into_iter().for_each(|thread| thread.join().expect("all writes are applied"));
    assert_eq!(key(&mut client, "get", "shared", &json!({}))["value"], 4 * each);
}

#[test]
fn a_required_operation_without_effect_undoes_the_whole_call() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let held = version(&key(&mut client, "put", "b", &json!({ "value": [1], "forever": true })));
    let call = json!([
        { "op": "put", "ns": "n", "key": "a", "value": 1, "forever": true },
        { "op": "putIfAbsent", "ns": "n", "key": "b", "value": 2, "forever": true, "required": true },
    ]);
    let lost = client.post("/api/v1/kv", call.to_string());
    let expected = json!({ "ok": false, "reason": "kv_precondition", "failedIndex": 1, "kvReason": "exists",
                           "value": [1], "version": held });
    assert_eq!((lost.status, lost.json()), (200, expected));
    assert_eq!(key(&mut client, "get", "a", &json!({}))["found"], false);
    let alone = client.request("PUT", "/api/v1/kv/n/c", br#"{"value":1,"forever":true,"expect":7,"required":true}"#);
    assert_eq!((alone.status, &alone.json()["kvReason"]), (200, &json!("absent")));
}

#[test]
fn reads_of_several_keys_see_what_the_call_has_written() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let get_many = json!({ "op": "getMany", "ns": "n", "keys": ["b", "no", "a", "b"] });
    let put = |key: &str| json!({ "op": "put", "ns": "n", "key": key, "value": key, "forever": true });
    let results = keys(&mut client, &json!([get_many, put("a"), put("b"), { "op": "get", "ns": "n", "key": "a" }]));
    let rows: Vec<Value> = elements(&results[0]["rows"]).iter().map(|row| row["value"].clone()).collect();
    assert_eq!((json!(rows), &results[0]["missing"]), (json!(["a", "b", "b"]), &json!(["no"])));
    assert_eq!((&results[3]["value"], &results[3]["version"]), (&json!("a"), &results[1]["version"]));
    assert_eq!(keys(&mut client, &json!([])), Vec::<Value>::new());
}

#[test]
fn pages_are_in_byte_order_and_bounded_by_the_size_of_their_values() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let names = ["10", "9", "B", "_%", "a", "a\u{10ffff}", "é"];
    for name in names.iter().rev() {
        version(&key(
            &mut client,
            "put",
            &format!("p:{name}"),
            &json!({ "value": "x".repeat(65_000), "forever": true }),
        ));
    }
    version(&key(&mut client, "put", "q", &json!({ "value": 1, "forever": true })));
    let page = |client: &mut Connection, prefix: &str, after: &Value, members: &Value| {
        let mut operation = json!({ "op": "getPrefix", "ns": "n", "prefix": prefix, "after": after });
        operation.as_object_mut().expect("an object").extend(members.as_object().expect("members").clone());
        keys(client, &json!([operation])).remove(0)
    };
    let (mut found, mut after) = (Vec::new(), Value::Null);
    loop {
        let page = page(&mut client, "p:", &after, &json!({ "limit": 3, "keysOnly": true }));
        let rows = elements(&page["rows"]);
        assert!(rows.iter().all(|row| row.get("value").is_none()), "{page}");
        found.extend(rows.iter().map(|row| row["key"].as_str().expect("a key")[2..].to_owned()));
        after = page["nextAfter"].clone();
        assert_eq!(page["truncated"], !after.is_null());
        if after.is_null() {
            break;
        }
    }
    assert_eq!(found, names);
    assert_eq!(elements(&page(&mut client, "p:_%", &Value::Null, &json!({}))["rows"]).len(), 1);

    for index in 0..70 {
        let value = json!({ "value": "x".repeat(65_000), "forever": true });
        version(&key(&mut client, "put", &format!("large:{index:02}"), &value));
    }
    let first = page(&mut client, "large:", &Value::Null, &json!({}));
    let count = elements(&first["rows"]).len();
    assert!((30..70).contains(&count) && first["truncated"] == true, "{count}");
    let rest = page(&mut client, "large:", &first["nextAfter"], &json!({}));
    assert_eq!((elements(&rest["rows"]).len(), &rest["truncated"]), (70 - count, &json!(false)));
}

#[test]
fn every_mistake_has_a_status_and_a_reason() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let assert_refused = |response: &Response, status: u16, reason: &str| {
        let (body, class) = (response.json(), if status == 413 { "payload_too_large" } else { "kv_bad_request" });
        assert_eq!(
            (response.status, &body["error"], &body["reason"]),
            (status, &json!(class), &json!(reason)),
            "{body}"
        );
        assert_eq!((&body["code"], body["detail"].is_string()), (&json!(class), true), "{body}");
    };
    for (operation, status, reason) in [
        (json!({ "op": "incr", "ns": "n", "key": "k", "forever": true }), 400, "kv_bad_request"),
        (json!({ "op": "incr", "ns": "n", "key": "k", "delta": "1", "forever": true }), 400, "kv_bad_request"),
        (json!({ "op": "get", "ns": "n", "key": "a\0b" }), 400, "kv_bad_key"),
        (json!({ "op": "getPrefix", "ns": "n", "prefix": "p", "limit": "x" }), 400, "kv_bad_request"),
        (json!({ "op": "put", "ns": "n", "key": "k", "value": 1 }), 400, "kv_expiry_not_specified"),
        (json!({ "op": "get", "ns": "n", "key": "k".repeat(513) }), 413, "kv_key_too_large"),
    ] {
        assert_refused(&client.post("/api/v1/kv", json!([operation]).to_string()), status, reason);
    }
    assert_refused(&client.post("/api/v1/kv", "{}"), 400, "kv_bad_body");
    assert_refused(&client.get("/api/v1/kv/n/k?prefix=a"), 400, "kv_no_query_string");
    assert_refused(&client.get("/api/v1/kv/N/k"), 400, "kv_bad_namespace");
    assert_refused(&client.request("PUT", "/api/v1/kv/n/k", br#"{"key":"k"}"#), 400, "kv_field_in_path");
    assert_error(&client.get("/api/v1/kv/n/"), 404, "no_such_route");
    assert_error(&client.post("/api/v1/kv/n/k", "{}"), 405, "method_not_allowed");
    assert_eq!(broker.counter(r#"queen_refused_requests_total{code="kv_bad_request"}"#), 9);
}

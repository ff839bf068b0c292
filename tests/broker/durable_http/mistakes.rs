//! Mistakes in requests are named, and conditions are never ignored.

use super::*;
use crate::common::Broker;

const KEY: &str = "/api/v1/kv/n/k";

fn ignored(response: &Response) -> &str {
    response.header("x-queen-ignored").unwrap_or_default()
}

#[test]
fn a_write_with_a_misnamed_condition_is_refused_with_the_right_name() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    assert_eq!(client.request("PUT", KEY, br#"{"value":1,"forever":true}"#).status, 200);
    for (op, name, meant) in [
        ("put", "expected", "`expect`"),
        ("put", "Expect", "`expect`"),
        ("put", "expected_version", "`expect`"),
        ("put", "ifMatch", "`expect`"),
        ("put", "require", "`required`"),
        ("put", "max", "only incr"),
        ("delete", "version", "`expect`"),
        ("check", "exepct", "`expect`"),
        ("incr", "Max", "`max`"),
        ("incr", "minimum", "`min`"),
        ("incr", "limit", "`max`"),
        ("get", "expect", "check"),
    ] {
        let mut members = json!({ "other": 1, "value": 2, "delta": 1, "forever": true, name: 0 });
        let by_path = [("put", "PUT"), ("delete", "DELETE")].into_iter().find(|(own, _)| *own == op);
        let by_path = by_path.map(|(_, method)| client.request(method, KEY, members.to_string().as_bytes()));
        (members["op"], members["ns"], members["key"]) = (json!(op), json!("n"), json!("k"));
        let alone = client.post("/api/v1/kv", json!([members]).to_string());
        let in_transaction = client.post("/api/v1/transaction", json!({ "kv": [members] }).to_string());
        for response in by_path.into_iter().chain([alone, in_transaction]) {
            assert!(response.status == 400 && response.text().contains(meant), "{op} {name}: {}", response.text());
        }
    }
    let delete = json!([{ "op": "delete", "ns": "n", "key": "k" }]);
    for (path, body, named) in [
        ("kv", json!({ "operations": delete, "required": true }), "`required`"),
        ("transaction", json!({ "kv": delete, "required_leases": ["gone"] }), "`requiredLeases`"),
        ("transaction", json!({ "operations": [], "KV": delete }), "`kv`"),
    ] {
        let response = client.post(&format!("/api/v1/{path}"), body.to_string());
        assert!(response.status == 400 && response.text().contains(named), "{body}: {}", response.text());
    }
    assert_eq!(read(&mut client, KEY)["value"], 1);
    let noted = client.request("PUT", KEY, br#"{"value":3,"forever":true,"comment":"x","requestId":7}"#);
    assert_eq!((noted.status, ignored(&noted)), (200, "comment, requestId"));
}

#[test]
fn a_write_happens_only_if_its_conditional_headers_hold() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let put = br#"{"value":1,"forever":true}"#;
    let version = |client: &mut Connection| read(client, KEY)["version"].as_u64().unwrap_or(0);
    // V stands for the key's version before the request.
    for (method, headers, status) in [
        ("PUT", &[("If-Match", "*")][..], 412),
        ("PUT", &[("If-Match", "\"0\"")], 412),
        ("PUT", &[("If-None-Match", "*")], 200),
        ("PUT", &[("If-None-Match", "*")], 412),
        ("PUT", &[("If-None-Match", "\"*\"")], 400),
        ("PUT", &[("If-Match", "\"1\"")], 412),
        ("PUT", &[("If-Match", "other")], 412),
        ("PUT", &[("If-Match", "")], 412),
        ("PUT", &[("If-Match", "W/\"V\"")], 412),
        ("PUT", &[("If-Match", "\"V\"")], 200),
        ("PUT", &[("if-match", "\"1\""), ("accept", "*/*"), ("if-match", "\"2\", \"V\"")], 200),
        ("PUT", &[("If-Match", "*"), ("If-None-Match", "\"V\"")], 412),
        ("PUT", &[("If-Match", "*"), ("If-None-Match", "\"1\"")], 200),
        ("PUT", &[("If-Unmodified-Since", "Wed, 01 Jan 2020 00:00:00 GMT")], 412),
        ("GET", &[("If-Match", "\"1\"")], 412),
        ("GET", &[("If-None-Match", "\"1\"")], 200),
        ("DELETE", &[("If-Match", "\"1\"")], 412),
        ("DELETE", &[("If-Match", "\"V\"")], 200),
    ] {
        let before = version(&mut client);
        let values: Vec<_> = headers.iter().map(|(_, value)| value.replace('V', &before.to_string())).collect();
        let headers: Vec<_> = headers.iter().zip(&values).map(|((name, _), value)| (*name, value.as_str())).collect();
        let response = client.request_with(method, KEY, &headers, if method == "PUT" { put } else { b"" });
        assert_eq!(response.status, status, "{method} {headers:?}: {}", response.text());
        assert_eq!(version(&mut client) != before, status == 200 && method != "GET", "{method} {headers:?}");
    }
    let elsewhere = br#"[{"op":"put","ns":"n","key":"k","value":1,"forever":true}]"#;
    assert_error(
        &client.request_with("POST", "/api/v1/kv", &[("If-Match", "\"1\"")], elsewhere),
        412,
        "precondition_failed",
    );
    assert_eq!(version(&mut client), 0);

    let tag = format!("\"{}\"", client.request("PUT", KEY, put).json()["version"]);
    client.send(crate::common::request("GET", KEY, &[("If-None-Match", &tag)], b""));
    let unchanged = client.response_head();
    assert_eq!(
        (unchanged.status, unchanged.header("etag"), unchanged.header("content-length")),
        (304, Some(&*tag), None)
    );
    let mut racers: Vec<_> = (0..8).map(|_| broker.connect()).collect();
    racers.iter_mut().for_each(|racer| racer.send(crate::common::request("PUT", KEY, &[("If-Match", &tag)], put)));
    let mut statuses: Vec<_> = racers.iter_mut().map(|racer| racer.response().status).collect();
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 412, 412, 412, 412, 412, 412, 412]);
    assert_ne!(format!("\"{}\"", version(&mut client)), tag);
}

#[test]
fn a_time_may_have_an_unescaped_plus_and_must_be_readable() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1)]);
    for target in ["pop/queue/q?group=g&subscriptionFrom", "messages?from", "messages?to", "status?from", "status?to"] {
        let parameter = target.rsplit(['?', '&']).next().expect("a name");
        for time in ["yesterday", "1796017304", "2020-02-30", "2020-01-01T14:00:00+2"] {
            let response = client.get(&format!("/api/v1/{target}={time}"));
            assert_error(&response, 400, "bad_request");
            assert!(response.text().contains(&format!("`{parameter}` must be")), "{}", response.text());
        }
    }
    let time = "2020-01-01T14:00:00+02:00";
    assert_eq!(data(&pop(&mut client, "q", &format!("group=g&subscriptionFrom={time}"))), [1]);
    let groups = read(&mut client, "/api/v1/consumer-groups");
    assert!(
        groups[0]["subscriptionTimestamp"].as_str().expect("a time").starts_with("2020-01-01T12:00:00"),
        "{groups}"
    );
    assert_eq!(read(&mut client, &format!("/api/v1/messages?from={time}"))["total"], 1);
    assert_eq!(read(&mut client, &format!("/api/v1/status?to={time}"))["timeRange"]["to"], "2020-01-01T12:00:00.000Z");
}

#[test]
fn whatever_has_no_effect_is_named_in_a_header() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let item = r#"{"queue":"q","payload":1,"color":1,"transaction_id":"t","partiton":"p"}"#;
    let ack = r#"{"transactionId":"t","partitionId":"018f3a5b-7c00-7abc-8def-0123456789ab","status":"done"}"#;
    let unknown_status = "status=done (it counts as failed; did you mean completed or retry?)";
    for (request, body, expected) in [
        (
            "POST push",
            &*format!(r#"{{"items":[{item},{item}]}}"#),
            "transaction_id (did you mean transactionId?), partiton (did you mean partition?), color",
        ),
        ("POST push", r#"{"items":[],"partition":"p"}"#, "partition (it has no effect in this place)"),
        ("POST configure", r#"{"queue":"q","leaseTime":1,"options":{}}"#, "leaseTime (it has no effect in this place)"),
        (
            "POST kv",
            r#"[{"op":"getPrefix","ns":"n","prefix":"p","keysonly":true}]"#,
            "keysonly (did you mean keysOnly?)",
        ),
        ("POST ack/batch?consumerGroup=g", "{}", "consumerGroup (it belongs into the body)"),
        ("DELETE consumer-groups/g?queue=q", "", "queue"),
        ("POST ack", ack, unknown_status),
        ("POST transaction", &format!(r#"{{"operations":[{{"type":"ack",{}]}}"#, &ack[1..]), unknown_status),
        ("POST ephemeral/ack", r#"{"queue":"q","acks":[{"id":"x","status":"done"}]}"#, unknown_status),
        (
            "POST lease/l/extend",
            r#"{"seconds":"5m"}"#,
            "the body (`seconds` must be a number; the extension is 60 seconds)",
        ),
        ("GET dlq?limit=many", "", "limit=many (not a whole number from 0 on)"),
        ("GET traces/names?offset=-1", "", "offset=-1 (not a whole number from 0 on)"),
        ("GET consumer-groups/lagging?minLagSeconds=5m", "", "minLagSeconds=5m (not a whole number from 0 on)"),
        (
            "GET messages?status=dead",
            "",
            "status=dead (no message has it; there are pending, processing, completed and dead_letter)",
        ),
    ] {
        let (method, target) = request.split_once(' ').expect("a method");
        let response = client.request(method, &format!("/api/v1/{target}"), body.as_bytes());
        assert!(response.status < 300, "{request}: {}", response.text());
        assert_eq!(ignored(&response), expected, "{request}");
    }
}

#[test]
fn an_ack_in_a_transaction_or_of_an_ephemeral_message_follows_the_same_rules() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let body = json!({ "operations": [{ "type": "ack", "transactionId": "t" }] });
    let answer = client.post("/api/v1/transaction", body.to_string()).json();
    assert_rejected(&answer, "`partitionId` is missing");
    client.push("q", json!(1));
    let popped = client.pop("queue=q");
    assert_eq!(client.ack("q", None, &[&popped[0].id], "Completed"), ["acked"]);
}

#[test]
fn a_byte_order_mark_changes_no_answer_of_any_route() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let body =
        r#"{"queue":"q","items":[],"messages":[],"acks":[],"operations":[],"value":1,"forever":true,"seconds":5}"#;
    for line in queen_data::route_lines().filter(|line| line.method != "GET") {
        let named =
            |part| if str::starts_with(part, [':', '*']) { "11111111-1111-4111-8111-111111111111" } else { part };
        let target = line.path.split('/').map(named).collect::<Vec<_>>().join("/");
        for body in [body, ""] {
            let [plain, marked] = ["", "\u{feff}"].map(|mark| {
                let response = client.request(line.method, &target, format!("{mark}{body}").as_bytes());
                let is_unreadable = response.text().contains("not valid JSON");
                (response.status, is_unreadable, ignored(&response).to_owned())
            });
            assert_eq!(marked, plain, "{} {target} {body}", line.method);
        }
    }
    assert_eq!(client.post("/api/v1/push", "\u{feff}{\"items\":[{\"queue\":\"m\",\"payload\":[1]}]}").status, 201);
    assert_eq!(data(&pop(&mut client, "m", "")), [json!([1])]);
    for (body, named) in [(&b"\xff\xfe{\0}\0"[..], "UTF-16"), (b"\x1f\x8b\x08\0", "gzip")] {
        let response = client.post("/api/v1/push", body);
        assert!(response.status == 400 && response.text().contains(named), "{}", response.text());
    }
}

#[test]
fn unreadable_requests_and_invalid_pops_count_as_refused() {
    let broker = Broker::start(&[]);
    let push = "POST /api/v1/push HTTP/1.1\r\nhost: b";
    for (head, code) in [
        (format!("{push}\r\ncontent-length: 99999999999"), "payload_too_large"),
        (format!("{push}\r\ncontent-length: 1\r\nexpect: more"), "expectation_failed"),
        (format!("{push}{}", "\r\nx: y".repeat(500)), "head_too_large"),
        ("GET /health HTTP/2.0\r\nhost: b".to_owned(), "http_version"),
        ("GET /api/v1/pop HTTP/1.1\r\nhost: b".to_owned(), "bad_request"),
    ] {
        let mut client = broker.connect();
        client.send(format!("{head}\r\n\r\n"));
        assert!(client.response().text().contains(code), "{code}");
        assert_eq!(broker.counter(&format!("queen_refused_requests_total{{code=\"{code}\"}}")), 1, "{code}");
    }
}

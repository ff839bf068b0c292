//! A value crosses Rembus, a queue and HTTP unchanged in meaning, or its loss is logged and counted.

pub(crate) mod link;

use std::sync::mpsc::channel;

use crate::common::{Broker, Connection, Random, TIMEOUT, eventually};
use link::{ID, Link, Message};
use queen_component::{Component, Error, Since};
use queen_rembus::{
    cbor::{Major, append_head},
    frame::{self, Flags, Frame, Publication, Status},
};
use queen_testing::{short_or_long, values::Value};
use serde_json::json;

/// Values that each kind of sender sends.
fn cases() -> u64 {
    short_or_long(12, 100)
}

/// The topic, and the queue.
const TOPIC: &str = "t";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Queue {
    Durable,
    Ephemeral,
}

impl Queue {
    fn declare(self, http: &mut Connection) {
        let path = if self == Self::Durable { "/api/v1/configure" } else { "/api/v1/ephemeral/configure" };
        let response = http.post(path, json!({ "queue": TOPIC, "options": {} }).to_string());
        assert!([200, 201].contains(&response.status), "{}", response.text());
    }

    fn push(self, http: &mut Connection, json: &str) {
        let response = match self {
            Self::Durable => http.post("/api/v1/push", format!(r#"{{"items":[{{"queue":"t","payload":{json}}}]}}"#)),
            Self::Ephemeral => {
                http.post("/api/v1/ephemeral/push", format!(r#"{{"queue":"t","messages":[{{"payload":{json}}}]}}"#))
            }
        };
        assert_eq!(response.status, 201, "{}", response.text());
    }

    fn pop(self, http: &mut Connection) -> Value {
        let (target, member) = match self {
            Self::Durable => ("/api/v1/pop/queue/t?consumerGroup=web&subscriptionMode=all&", "data"),
            Self::Ephemeral => ("/api/v1/ephemeral/pop?queue=t&", "payload"),
        };
        eventually("a message", || {
            let response = http.get(&format!("{target}batch=1&autoAck=true"));
            let body = (response.status != 204).then(|| Value::from_json(response.text()))?;
            Some(body.member("messages").elements().first()?.member(member).clone())
        })
    }
}

fn publication(args: &[u8]) -> Vec<u8> {
    frame::publication(&Publication { id: None, flags: Flags::default(), topic: TOPIC, args })
}

/// The count of `queen_rembus_dropped_total` for a reason.
fn dropped(http: &mut Connection, reason: &str) -> u64 {
    let (page, series) =
        (http.get("/metrics/prometheus"), format!("queen_rembus_dropped_total{{reason=\"{reason}\"}} "));
    page.text().lines().find_map(|line| line.strip_prefix(&series)?.parse().ok()).expect("the series")
}

fn wait_for_log(broker: &Broker, parts: &[&str]) {
    let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
    eventually(&format!("a line with {parts:?}"), || broker.log().lines().any(has_all).then_some(()));
}

/// Sends random values in CBOR, in JSON and over HTTP, and receives each in all these ways.
fn values_cross(queue: Option<Queue>) {
    let broker = Broker::start(&[]);
    let mut http = broker.connect();
    queue.inspect(|queue| queue.declare(&mut http));
    let mut in_cbor = vec![Link::open(&broker).subscribe(TOPIC, false)];
    if queue == Some(Queue::Durable) {
        in_cbor.extend(["a", "b"].map(|name| Link::named(&broker, name).subscribe(TOPIC, true)));
    }
    let mut in_json = [(); 3].map(|()| Link::open(&broker).subscribe(TOPIC, false).in_json());
    let mut publisher = Link::open(&broker);
    for seed in 0..3 * cases() {
        let mut random = Random::new(seed);
        let value = Value::random(&mut random, 3);
        let args = Value::List(vec![value.clone()]);
        let written = args.any_cbor(&mut random);
        match (seed % 3, queue) {
            (0, _) => publisher.send_cbor(&publication(&written)),
            (1, Some(queue)) => queue.push(&mut http, &value.any_json(&mut random)),
            _ => publisher.send_json(&format!(r#"{{"method":"t","params":{}}}"#, args.any_json(&mut random))),
        }
        for link in &mut in_cbor {
            let got = link.next_args();
            assert!(got == args.shortest_cbor() || got == written, "seed {seed}: {got:x?} for {value:?}");
        }
        for link in &mut in_json {
            assert_eq!(*link.next_json().member("params"), args, "seed {seed}");
        }
        queue.inspect(|queue| assert_eq!(queue.pop(&mut http), value, "seed {seed}"));
    }
    assert_eq!(dropped(&mut http, "value"), 0);
}

#[test]
fn any_value_crosses_a_topic_unchanged() {
    values_cross(None);
}

#[test]
fn any_value_crosses_a_durable_queue_unchanged() {
    values_cross(Some(Queue::Durable));
}

#[test]
fn any_value_crosses_an_ephemeral_queue_unchanged() {
    values_cross(Some(Queue::Ephemeral));
}

#[test]
fn any_value_crosses_a_call_and_its_response_unchanged() {
    let broker = Broker::start(&[]);
    let (mut server, mut client) = (Link::open(&broker), Link::open(&broker));
    server.ask(&frame::command(ID, "echo", &[("cmd", b"\x66expose")]));
    for seed in 0..cases() {
        let mut random = Random::new(seed);
        let args = Value::List(vec![Value::random(&mut random, 3)]);
        client.send_json(&format!(r#"{{"id":7,"method":"echo","params":{}}}"#, args.any_json(&mut random)));
        assert_eq!(server.next_cbor(), frame::call(ID, "echo", &args.shortest_cbor()), "seed {seed}");
        server.send_cbor(&frame::response(ID, Status::OK, &args.any_cbor(&mut random)));
        assert_eq!(*client.next_json().member("result").member("data"), args, "seed {seed}");
    }
}

#[test]
fn any_value_of_a_key_is_read_as_it_was_put() {
    let broker = Broker::start(&[]);
    let mut http = broker.connect();
    for seed in 0..cases() {
        let mut random = Random::new(seed);
        let value = Value::random(&mut random, 3);
        let body = format!(r#"{{"value":{},"forever":true}}"#, value.any_json(&mut random));
        let put = http.request("PUT", "/api/v1/kv/n/k", body.as_bytes());
        assert_eq!(put.status, 200, "seed {seed}: {}", put.text());
        assert_eq!(*Value::from_json(http.get("/api/v1/kv/n/k").text()).member("value"), value, "seed {seed}");
    }
}

#[test]
fn a_pushed_value_at_the_edge_of_json_is_delivered_or_else_logged_and_counted() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    for queue in [Queue::Durable, Queue::Ephemeral] {
        let broker = Broker::start(&[("QUEEN_JSON_DEPTH_MAX", "1024")]);
        let mut http = broker.connect();
        queue.declare(&mut http);
        let mut subscriber = Link::open(&broker).subscribe(TOPIC, false);
        for (json, cause) in [(r#""\ud83d""#, "surrogate"), (&nested(256), "nested"), (&"9".repeat(10_001), "digits")] {
            queue.push(&mut http, json);
            wait_for_log(&broker, &["WARN", "not delivered", cause, r#"topic "t""#]);
        }
        queue.push(&mut http, "1e400");
        assert_eq!(subscriber.next_args(), b"\x81\xc4\x82\x19\x01\x90\x01", "{queue:?}");
        queue.push(&mut http, &nested(255));
        assert_eq!(subscriber.next_args(), [&[0x81; 255][..], &[0x80]].concat(), "{queue:?}");
        assert_eq!(dropped(&mut http, "value"), 3, "{queue:?}");
    }
}

#[test]
fn a_subscriber_moves_behind_a_message_that_it_cannot_get() {
    let broker = Broker::start(&[]);
    let mut http = broker.connect();
    let mut subscriber = Link::named(&broker, "a").subscribe(TOPIC, true);
    Queue::Durable.push(&mut http, r#""\ud83d""#);
    eventually("the group to move on", || {
        (http.get("/api/v1/resources/queues/t/depth?group=a").json()["pending"] == 0).then_some(())
    });
    Queue::Durable.push(&mut http, "1");
    assert_eq!(subscriber.next_args(), b"\x81\x01");
    assert_eq!(dropped(&mut http, "value"), 1);
}

#[test]
fn a_text_message_that_cbor_cannot_carry_ends_its_link_and_is_counted() {
    let broker = Broker::start(&[]);
    let mut link = Link::open(&broker);
    link.send_json(r#"{"method":"t","params":["\ud83d"]}"#);
    assert_eq!(link.next_message(), Message::Closed);
    wait_for_log(&broker, &["surrogate"]);
    assert_eq!(dropped(&mut broker.connect(), "value"), 1);
}

#[test]
fn a_publication_that_a_full_ephemeral_queue_refuses_is_logged_and_counted() {
    let broker = Broker::start(&[]);
    let mut http = broker.connect();
    http.configure(TOPIC, &json!({ "maxLength": 1, "policy": "reject" }));
    let mut publisher = Link::open(&broker);
    (0..3).for_each(|_| publisher.send_cbor(&publication(b"\x81\x01")));
    eventually("two losses", || (dropped(&mut http, "store") == 2).then_some(()));
    wait_for_log(&broker, &["WARN", "not pushed to the ephemeral queue"]);
}

/// The broker has to write 60 MiB of JSON, twice.
#[test]
#[ignore = "takes long: ./test --all"]
fn a_value_that_is_too_long_as_json_is_logged_and_counted() {
    let broker = Broker::start(&[]);
    let mut http = broker.connect();
    Queue::Ephemeral.declare(&mut http);
    let mut subscriber = Link::open(&broker).subscribe(TOPIC, false).in_json();
    // JSON takes six bytes for each of these characters.
    let mut args = vec![0x81];
    append_head(Major::Text, 11 << 20, &mut args);
    args.resize(args.len() + (11 << 20), 0);
    let mut publisher = Link::open(&broker);
    publisher.send_cbor(&publication(&args));
    assert!(subscriber.next_message() == Message::Cbor(publication(&args)));
    wait_for_log(&broker, &["not pushed to the ephemeral queue", "60 MiB"]);
    wait_for_log(&broker, &["goes as CBOR", "60 MiB"]);
    assert_eq!(dropped(&mut http, "value"), 2);
}

#[test]
fn the_library_passes_doubles_bit_for_bit_and_deep_values_whole() {
    let broker = Broker::start(&[]);
    let connect = || Component::connect(&format!("ws://{}/", broker.address())).expect("a link");
    let (server, client) = (connect(), connect());
    server.expose("echo", |args| Ok(args.into())).expect("a method");
    let mut random = Random::new(1);
    let doubles = (0..2000).map(|_| f64::from_bits(random.next_u64())).filter(|number| number.is_finite());
    let nested = |depth| (0..depth).fold(json!(1), |inner, _| json!([inner]));
    let args = [doubles.collect(), json!(449.491_064_788_738_13), nested(200), json!({ "$cbor": "wkkBAAAAAAAAAAE=" })];
    assert_eq!(client.call("echo", &args).expect("an echo"), json!(args));
    assert!(
        matches!(client.call("echo", &[nested(300)]), Err(Error::Io(error)) if error.to_string().contains("nested"))
    );

    let (sender, heard) = channel();
    client.subscribe(TOPIC, Since::Now, move |args| drop(sender.send(args.to_vec()))).expect("a subscription");
    let mut publisher = Link::open(&broker);
    let message = publication(b"\x9f\xf9\x3e\x00\x7f\x61a\x61b\xff\xc2\x41\x01\xf7\xff");
    assert!(Frame::read(&message).is_ok());
    publisher.send_cbor(&message);
    assert_eq!(heard.recv_timeout(TIMEOUT), Ok(vec![json!(1.5), json!("ab"), json!(1), json!(null)]));
}

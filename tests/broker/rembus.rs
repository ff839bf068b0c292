//! The Rembus component in Rust: everything that it can do, against a broker.

use std::sync::mpsc::{Receiver, channel};

use crate::common::Broker;
use queen_component::{Component, Error, Quality, Since};
use queen_testing::eventually;
use serde_json::{Value, json};

fn connect(broker: &Broker, name: &str) -> Component {
    Component::connect(&format!("ws://{}/{name}", broker.address())).expect("a link")
}

fn status_of<T>(outcome: Result<T, Error>) -> Option<u8> {
    match outcome {
        Err(Error::Status { status, .. }) => Some(status),
        _ => None,
    }
}

/// A component that passes on the publications of a topic.
fn listen(component: &Component, topic: &str, since: Since) -> Receiver<Vec<Value>> {
    let (sender, receiver) = channel();
    component.subscribe(topic, since, move |args| drop(sender.send(args.to_vec()))).expect("a subscription");
    receiver
}

#[test]
fn a_component_calls_and_is_called() {
    let broker = Broker::start(&[]);
    let (server, client) = (connect(&broker, "server"), connect(&broker, ""));
    let sum = |args: &[Value]| args.iter().map(|arg| arg.as_i64().ok_or("not a number")).sum::<Result<i64, _>>();
    server.expose("add", move |args| Ok(json!(sum(args)?))).expect("a method");
    assert_eq!(client.call("add", &[json!(3), json!(4)]).expect("a sum"), json!(7));
    assert_eq!(status_of(client.call("add", &[json!("x")])), Some(40));
    assert_eq!(status_of(client.call("nothing", &[])), Some(42));
    server.unexpose("add").expect("it has one");
    assert_eq!(status_of(client.call("add", &[])), Some(42));
    drop(server);
    drop(broker);
    eventually("the end of the link", || {
        matches!(client.call("rid", &[]), Err(Error::Closed | Error::Io(_))).then_some(())
    });
}

#[test]
fn a_component_hears_what_others_publish_and_what_it_missed() {
    let broker = Broker::start(&[]);
    let publisher = connect(&broker, "publisher");
    let live = connect(&broker, "live");
    let heard = listen(&live, "news", Since::Now);
    for (number, quality) in [(1, Quality::AtMostOnce), (2, Quality::AtLeastOnce)] {
        publisher.publish("news", &[json!(number), json!("text")], quality).expect("a link");
        assert_eq!(heard.recv().expect("a publication"), [json!(number), json!("text")]);
    }
    live.unsubscribe("news").expect("a link");
    drop(listen(&connect(&broker, "away"), "news", Since::Missed));
    publisher.publish("news", &[json!(3)], Quality::AtLeastOnce).expect("a link");
    let returned = connect(&broker, "away");
    assert_eq!(listen(&returned, "news", Since::Missed).recv().expect("what was missed"), [json!(3)]);
    assert!(heard.try_recv().is_err());
}

#[test]
fn an_administrator_gives_commands() {
    let broker = Broker::start(&[("QUEEN_REMBUS_ADMINS", "boss")]);
    let (boss, one) = (connect(&broker, "boss"), connect(&broker, "one"));
    one.expose("add", |_| Ok(json!(1))).expect("a method");
    assert_eq!(status_of(one.private_topic("add")), Some(10));
    boss.private_topic("add").expect("an administrator");
    assert_eq!(status_of(boss.call("add", &[])), Some(10));
    for name in ["boss", "one"] {
        boss.authorize(name, "add").expect("an administrator");
    }
    assert_eq!(boss.call("add", &[]).expect("an answer"), json!(1));
    assert_eq!(boss.administer("private_topics_config").expect("a list"), json!({ "add": ["boss", "one"] }));
    boss.unauthorize("boss", "add").expect("an administrator");
    assert_eq!(status_of(boss.call("add", &[])), Some(10));
    boss.public_topic("add").expect("an administrator");
    assert_eq!(boss.call("add", &[]).expect("an answer"), json!(1));
}

#[test]
fn what_is_no_broker_is_an_error() {
    assert!(matches!(Component::connect("http://127.0.0.1:1/a"), Err(Error::Url(_))));
    assert!(matches!(Component::connect("ws://127.0.0.1:1/a"), Err(Error::Io(_))));
}

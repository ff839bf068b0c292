//! Bursts and large messages are routed in slices, and keep their order.

use queen_wire::websocket::Opcode;
use serde_json::{Value, json};

use super::socket::{Socket, head, masked, publication, text};
use crate::common::Broker;

/// A read, a budget and a write.
const POLL_UNITS_MAX: u64 = 1000;

#[track_caller]
fn assert_polls_were_short(broker: &Broker) {
    let page = broker.connect().get("/metrics/prometheus");
    assert!(page.text().contains("# TYPE queen_task_largest_poll_units"));
    let tasks = page.text().lines().filter(|line| line.starts_with("queen_task_largest_poll_units{"));
    for line in tasks.filter(|line| line.contains("rembus")) {
        let units: u64 = line.rsplit(' ').next().and_then(|units| units.parse().ok()).expect(line);
        assert!(units <= POLL_UNITS_MAX, "{line}");
    }
}

fn subscribers(broker: &Broker, count: usize) -> Vec<Socket> {
    let mut links = Vec::from_iter((0..count).map(|_| Socket::open(broker)));
    links.iter_mut().for_each(|link| link.subscribe("news"));
    links
}

#[test]
fn every_subscriber_gets_a_burst_in_order_although_its_publisher_has_gone() {
    let broker = Broker::start(&[]);
    let subscribers = subscribers(&broker, 100);
    let burst = Vec::from_iter((0..500).map(|number| publication("news", &text(&number.to_string()))));
    Socket::open(&broker).write(&Vec::from_iter(burst.iter().flat_map(|frame| masked(Opcode::Binary, frame))));
    for mut subscriber in subscribers {
        burst.iter().for_each(|frame| assert_eq!(&subscriber.next(Opcode::Binary), frame));
    }
    assert_polls_were_short(&broker);
}

#[test]
fn no_small_message_overtakes_a_large_one_that_is_read_or_translated_in_slices() {
    const NUMBERS: usize = 300_000;
    let broker = Broker::start(&[]);
    let (mut subscribers, mut publisher) = (subscribers(&broker, 3), Socket::open(&broker));
    for subscriber in &mut subscribers {
        subscriber.write(&masked(Opcode::Text, br#"{"id":1,"method":"rid","params":[]}"#));
        subscriber.next(Opcode::Text);
    }
    for count in [NUMBERS, 1] {
        publisher.send(&publication("news", &[head(0x80, count), vec![7; count]].concat()));
    }
    for count in [NUMBERS, 1] {
        let message = json!({ "method": "news", "params": vec![7; count] });
        publisher.write(&masked(Opcode::Text, message.to_string().as_bytes()));
    }
    for subscriber in &mut subscribers {
        for count in [NUMBERS, 1, NUMBERS, 1] {
            let message: Value = serde_json::from_slice(&subscriber.next(Opcode::Text)).expect("JSON");
            assert!(message["params"] == json!(vec![7; count]), "{count}");
        }
    }
    assert_polls_were_short(&broker);
}

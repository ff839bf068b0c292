//! Acks renew the lease of a batch that the broker has chosen.

use queen_model::request::{Answer, ExtendRequest, PopRequest, Popped, Request};
use queen_model::row::QUEUE_MODE;

use crate::directed::{Node, TENANT, pop};

const SECOND_US: u64 = 1_000_000;
const IDS: [&str; 3] = ["a", "b", "c"];

/// Three brokers. The first has leased three partitions for a minute.
fn leased(acks_renew: bool) -> (Node, Popped) {
    let mut node = Node::new(3);
    for partition in ["p", "q", "r"] {
        node.start_push_to(0, partition, &IDS);
    }
    let Request::Pop(usual) = pop(0, false) else { unreachable!("a pop") };
    let request = PopRequest { batch: 100, partitions: 8, lease_s: Some(60), acks_renew, ..usual };
    let Answer::Popped(popped) = node.ask(0, Request::Pop(request)) else { panic!("no messages") };
    (node, popped)
}

fn ack(node: &mut Node, broker: usize, popped: &Popped, message: usize) {
    let acked = node.ack(broker, QUEUE_MODE, popped.runs[message / 3].partition_id, IDS[message % 3], popped.lease);
    assert!(acked.result.is_ok(), "{acked:?}");
}

fn expiries_us(node: &Node) -> Vec<i64> {
    node.store.cursors.values().filter_map(|row| Some(row.lease?.until_us)).collect()
}

#[test]
fn a_slow_consumer_keeps_its_batch_at_any_broker_until_it_dies() {
    let (mut node, popped) = leased(true);
    for message in 0..8 {
        node.now_us += 59 * SECOND_US;
        assert!(node.pop(message % 2).runs.is_empty());
        ack(&mut node, message % 3, &popped, message);
    }
    node.now_us += 61 * SECOND_US;
    assert_eq!(node.pop(0).runs.len(), 1);
}

#[test]
fn an_ack_renews_nothing_without_progress_or_too_soon_or_in_a_batch_of_the_clients_choice() {
    for (acks_renew, broker, pause_us, message) in
        [(true, 0, 30 * SECOND_US, 0), (true, 0, 50_000, 1), (true, 1, SECOND_US, 1), (false, 0, 30 * SECOND_US, 1)]
    {
        let (mut node, popped) = leased(acks_renew);
        let before = expiries_us(&node);
        ack(&mut node, 0, &popped, 0);
        node.now_us += pause_us;
        ack(&mut node, broker, &popped, message);
        assert_eq!(expiries_us(&node), before);
    }
}

#[test]
fn an_ack_does_not_shorten_an_extended_lease() {
    let (mut node, popped) = leased(true);
    let extend = ExtendRequest { tenant: TENANT, lease: popped.lease, seconds: 600, clearance: Default::default() };
    node.ask(1, Request::Extend(extend));
    let before_us = expiries_us(&node)[0];
    node.now_us += 30 * SECOND_US;
    ack(&mut node, 0, &popped, 0);
    assert!(expiries_us(&node).iter().all(|&until_us| until_us >= before_us));
}

//! Acks while the store is away.

use queen_model::{request::AckRefusal, row::QUEUE_MODE, store::StoreFailure};

use crate::directed::{Node, payload};

/// Two brokers, and the token of an ack of the first of two messages, which the store has failed to write.
fn failed_ack(names_lease: bool) -> (Node, u64) {
    let mut node = Node::new(2);
    node.push(0, &["a", "b"]);
    let popped = node.pop(0);
    node.cursors_fail = Some(StoreFailure::Unavailable("away".into()));
    let ack = node.submit_ack(0, QUEUE_MODE, popped.runs[0].partition_id, "a", popped.lease.filter(|_| names_lease));
    node.run_until_idle();
    (node, ack)
}

fn pass_s(node: &mut Node, seconds: u64) {
    node.now_us += seconds * 1_000_000;
    node.run_until_idle();
}

#[test]
fn an_ack_outlasts_a_short_absence() {
    let (mut node, ack) = failed_ack(true);
    pass_s(&mut node, 1);
    node.cursors_fail = None;
    pass_s(&mut node, 1);
    assert!(node.acked(ack).lease_released);
}

#[test]
fn an_ack_that_was_given_up_is_stored_later_even_if_its_lease_has_expired() {
    let (mut node, ack) = failed_ack(true);
    pass_s(&mut node, 5);
    assert_eq!(node.acked(ack).result, Err(AckRefusal::Unavailable));
    pass_s(&mut node, 1000);
    node.cursors_fail = None;
    node.brokers[0].store_is_back(node.now_us);
    node.run_until_idle();
    assert_eq!(payload(&node.pop(1)), "b");
}

#[test]
fn a_late_ack_leaves_the_next_lease_alone() {
    for names_lease in [true, false] {
        let (mut node, _) = failed_ack(names_lease);
        pass_s(&mut node, 1000);
        node.cursors_fail = None;
        let again = node.pop(1);
        assert_eq!(payload(&again), "a");
        pass_s(&mut node, 10);
        assert!(node.ack(1, QUEUE_MODE, again.runs[0].partition_id, "a", again.lease).lease_released);
    }
}

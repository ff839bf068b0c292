//! Nothing is dropped by options that have been changed since a broker read them.

use queen_model::{
    options::{Change, OptionsPatch},
    request::{Answer, Request},
    store::{Admin, Work},
};

use crate::directed::{Node, TENANT, payload};

pub fn configure(node: &mut Node, broker: usize, patch: OptionsPatch) {
    let answer = node.ask(broker, Request::Configure { tenant: TENANT, queue: "q".into(), patch: Box::new(patch) });
    assert!(matches!(answer, Answer::Configured(_)), "{answer:?}");
}

#[test]
fn a_message_is_not_given_up_by_a_delivery_limit_that_another_broker_has_lifted() {
    let mut node = Node::new(2);
    let limit =
        |limit| OptionsPatch { delivery_limit: Change::Set(limit), lease_s: Change::Set(1), ..Default::default() };
    configure(&mut node, 0, limit(1));
    node.push(0, &["a"]);
    node.pop(0);
    configure(&mut node, 1, limit(0));
    node.now_us += 2_000_000;
    assert_eq!(payload(&node.pop(0)), "a");
    assert_eq!(node.store.dead.len(), 0);
}

#[test]
fn a_slow_round_of_retention_spares_a_queue_whose_retention_is_off_by_its_turn() {
    let mut node = Node::new(2);
    let age = |age_s| OptionsPatch { max_wait_s: Change::Set(age_s), ..Default::default() };
    configure(&mut node, 0, age(1));
    node.push(0, &["a"]);
    // Its id is higher, so its step comes first.
    node.now_us += 1000;
    node.ask(0, Request::Configure { tenant: TENANT, queue: "later".into(), patch: Box::new(age(1)) });
    node.brokers[0].set_retention_interval(2_000_000, node.now_us);
    node.holds = Some((0, |work| matches!(work, Work::Admin(Admin::Retain(_)))));
    node.now_us += 2_000_000;
    node.run_until_idle();
    assert_eq!(node.held.len(), 1);
    configure(&mut node, 1, age(0));
    node.now_us += 2_000_000;
    node.release();
    assert_eq!(payload(&node.take(1)), "a");
}

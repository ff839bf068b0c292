//! Requests whose client has gone, or has got its timeout, before their commit ends.

use queen_model::request::{Answer, PopRequest, Request};

use crate::directed::{Node, is_commit, payload, pop};

/// The token of the pops that are cancelled.
const GONE: u64 = u64::MAX;

fn assert_got_nothing(node: &mut Node) {
    let answer = node.answer(GONE);
    assert!(matches!(&answer, Some(Answer::Popped(popped)) if popped.runs.is_empty()), "{answer:?}");
}

#[test]
fn a_pop_with_auto_ack_that_is_cancelled_before_its_claim_takes_nothing() {
    let mut node = Node::new(1);
    node.push(0, &["a"]);
    let key = node.brokers[0].submit(GONE, pop(0, true), node.now_us);
    node.brokers[0].cancel(key, node.now_us);
    node.run_until_idle();
    assert_got_nothing(&mut node);
    assert_eq!(payload(&node.take(0)), "a");
}

#[test]
fn a_pop_with_auto_ack_that_is_cancelled_during_its_commit_leaves_its_messages_to_the_next() {
    for (wait_ms, taken_before) in [(0, 0), (0, 1), (60_000, 1)] {
        let (mut node, ids) = (Node::new(1), ["a", "b", "c", "d"]);
        node.push(0, &ids);
        (0..taken_before).for_each(|_| drop(node.take(0)));
        node.holds = Some((0, is_commit));
        let Request::Pop(request) = pop(wait_ms, true) else { unreachable!("a pop") };
        let key = node.brokers[0].submit(GONE, Request::Pop(PopRequest { batch: 2, ..request }), node.now_us);
        let next = node.start(0, pop(60_000, true));
        assert_eq!(node.held.len(), 1);
        node.brokers[0].cancel(key, node.now_us);
        node.release();
        assert_got_nothing(&mut node);
        let Some(Answer::Popped(popped)) = node.answer(next) else { panic!("the next pop still waits") };
        assert_eq!(payload(&popped), ids[taken_before]);
    }
}

#[test]
fn a_push_that_has_timed_out_is_not_stored_again_when_its_commit_seems_skipped() {
    let mut node = Node::new(2);
    node.push(0, &["a"]);
    node.holds = Some((0, is_commit));
    let late = node.start_push_to(0, "p", &["b"]);
    node.push(1, &["c"]);
    node.now_us += 61_000_000;
    node.release();
    assert!(matches!(node.answer(late), Some(Answer::Failed(_))));
    assert_eq!(node.store.segments.len(), 2);
}

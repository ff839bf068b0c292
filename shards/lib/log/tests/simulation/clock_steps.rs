//! The store's clock is set while the brokers believe that they know the time.

use queen_model::{
    id::Uuid,
    options::{Change, OptionsPatch},
    request::{Answer, Pushed},
};

use crate::{
    directed::{Node, payload, pop},
    stale_options::configure,
};

const STEP_US: i64 = 600_000_000;

#[test]
fn a_push_right_after_the_clock_was_set_back_is_a_duplicate_at_another_broker() {
    for (window_s, has_time, is_noticed) in
        [(3600, true, false), (60, true, false), (60, false, false), (60, false, true)]
    {
        let mut node = Node::new(2);
        for broker in 0..2 {
            configure(&mut node, broker, OptionsPatch { dedup_window_s: Change::Set(window_s), ..Default::default() });
        }
        node.now_us += 1000;
        node.store.set_clock(-STEP_US, node.now_us);
        if is_noticed {
            node.start_push_to(0, "other", &["a"]);
        }
        let id = if has_time { Uuid::v7(node.now_us / 1000, 0).to_string() } else { "job".into() };
        node.push(0, &[&id]);
        let again = node.push(1, &[&id]);
        assert!(matches!(again[..], [Pushed::Duplicate { offset: 0, .. }]), "{window_s} {id} {again:?}");
    }
}

#[test]
fn a_waiting_pop_gets_what_another_broker_wrote_while_the_clock_was_wrong() {
    for step_us in [STEP_US, -STEP_US] {
        let mut node = Node::new(2);
        node.push(0, &["a"]);
        node.take(0);
        node.now_us += 20_000_000;
        let waiting = node.start(0, pop(60_000, true));
        node.store.set_clock(step_us, node.now_us);
        node.push(1, &["b"]);
        node.store.set_clock(-step_us, node.now_us);
        if step_us < 0 {
            node.brokers[0].store_clock_was_set_back(-step_us);
        }
        node.now_us += 1_000_000;
        node.run_until_idle();
        let Some(Answer::Popped(popped)) = node.answer(waiting) else { panic!("it still waits") };
        assert_eq!(payload(&popped), "b");
    }
}

//! Pops and fetches whose wait is over before the store has answered their first read.

use queen_model::request::{Answer, Failure, FetchEntry, FetchRequest, Request};

use crate::directed::{Node, TENANT, payload, pop};

/// Two brokers, of which the first has written a message that the second has yet to read. The store is slow for it.
fn slow_node() -> Node {
    let mut node = Node::new(2);
    node.push(0, &["a"]);
    node.holds = Some((1, |_| true));
    node
}

fn fetch(offset: u64) -> Request {
    let entries = vec![FetchEntry { queue: "q".into(), partition: "p".into(), offset, max_bytes: 1000 }];
    Request::Fetch(FetchRequest {
        tenant: TENANT,
        entries,
        max_bytes: 1000,
        max_wait_ms: 10,
        min_bytes: 1,
        ..FetchRequest::default()
    })
}

fn pass(node: &mut Node, ms: u64) {
    node.now_us += ms * 1000;
    node.run_until_idle();
}

/// The answer to a request whose first read takes half a second.
fn answer_after_slow_read(node: &mut Node, request: Request) -> Answer {
    let token = node.start(1, request);
    pass(node, 500);
    assert!(node.answer(token).is_none(), "nothing is known yet");
    node.release();
    node.answer(token).expect("it waits no longer than for the read")
}

#[test]
fn a_fetch_with_a_short_wait_returns_what_its_first_read_finds() {
    for (offset, slices) in [(0, 1), (1, 0)] {
        let answer = answer_after_slow_read(&mut slow_node(), fetch(offset));
        let Answer::Fetched(fetched) = answer else { panic!("{answer:?}") };
        assert_eq!((fetched[0].slices.len(), fetched[0].high_watermark), (slices, 1));
    }
}

#[test]
fn a_pop_with_a_short_wait_returns_what_its_first_read_finds() {
    let answer = answer_after_slow_read(&mut slow_node(), pop(10, false));
    let Answer::Popped(popped) = answer else { panic!("{answer:?}") };
    assert_eq!(payload(&popped), "a");

    let mut node = slow_node();
    node.take(0);
    let answer = answer_after_slow_read(&mut node, pop(10, false));
    assert!(matches!(&answer, Answer::Popped(popped) if popped.runs.is_empty()), "{answer:?}");
}

#[test]
fn a_first_read_that_never_ends_has_a_deadline_too() {
    let mut node = slow_node();
    let (popping, fetching) = (node.start(1, pop(10, false)), node.start(1, fetch(0)));
    pass(&mut node, 500);
    pass(&mut node, 4_000);
    assert!(matches!(node.answer(popping), Some(Answer::Popped(popped)) if popped.runs.is_empty()));
    pass(&mut node, 5_500);
    assert!(matches!(node.answer(fetching), Some(Answer::Failed(Failure::Unavailable(_)))));
}

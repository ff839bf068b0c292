//! A broker's own append hides none of the messages that another broker has acknowledged.

use queen_model::{
    kafka::request::{TopicRequest, TopicWait},
    request::{Answer, FetchEntry, FetchRequest, Request, Scope},
    store::{Load, Work},
};

use crate::directed::{Node, TENANT, payload, pop};

fn is_append(work: &Work) -> bool {
    matches!(work, Work::Commit(batch) if !batch.appends.is_empty())
}

/// Broker 1 has taken `a` and does not know of `b`. Its pushes are in commits, which the store will skip.
fn appending_behind(pushes: &[&str]) -> Node {
    let mut node = Node::new(2);
    node.push(1, &["a"]);
    node.take(1);
    node.push(0, &["b"]);
    node.holds = Some((1, is_append));
    for id in pushes {
        node.start_push_to(1, "p", &[id]);
    }
    assert_eq!(node.held.len(), pushes.len());
    node
}

/// Does the first piece of work that was held back.
fn release_one(node: &mut Node) {
    let (job, work) = node.held.remove(0);
    let outcome = node.work(&work);
    node.brokers[1].done(job, outcome, node.now_us);
    node.run_until_idle();
}

fn pop_in(scope: Scope) -> Request {
    let Request::Pop(mut request) = pop(0, true) else { unreachable!("a pop") };
    request.scope = scope;
    Request::Pop(request)
}

fn popped(node: &mut Node, token: u64) -> String {
    let Some(Answer::Popped(popped)) = node.answer(token) else { panic!("a pop") };
    assert!(!popped.runs.is_empty(), "the pop is empty");
    payload(&popped)
}

#[test]
fn a_pop_during_an_append_gets_what_another_broker_stored_before() {
    for scope in [Scope::Queue("q".into()), Scope::Partition("q".into(), "p".into())] {
        for pushes in [&["c"][..], &["c", "d"]] {
            let mut node = appending_behind(pushes);
            let token = node.start(1, pop_in(scope.clone()));
            release_one(&mut node);
            node.release();
            assert_eq!(popped(&mut node, token), "b");
        }
    }
}

#[test]
fn a_fetch_during_an_append_gets_what_another_broker_stored_before() {
    let mut node = appending_behind(&["c"]);
    let entries = vec![FetchEntry { queue: "q".into(), partition: "p".into(), offset: 1, max_bytes: 1000 }];
    let request = FetchRequest { tenant: TENANT, entries, max_bytes: 1000, min_bytes: 1, ..FetchRequest::default() };
    let token = node.start(1, Request::Fetch(request));
    release_one(&mut node);
    let Some(Answer::Fetched(fetched)) = node.answer(token) else { panic!("a fetch") };
    assert_eq!((fetched[0].high_watermark, fetched[0].next), (2, 2));
}

#[test]
fn a_conflating_pop_during_an_append_gets_the_newest_message_of_another_broker() {
    let mut node = Node::new(2);
    node.push(1, &["a"]);
    node.push(0, &["b"]);
    node.holds = Some((1, is_append));
    node.start_push_to(1, "p", &["c"]);
    let Request::Pop(mut request) = pop(0, true) else { unreachable!("a pop") };
    (request.group, request.conflation) = ("newest".into(), Some(true));
    let token = node.start(1, Request::Pop(request));
    node.release();
    assert_ne!(popped(&mut node, token), "a");
}

#[test]
fn the_end_of_a_topic_during_an_append_is_behind_what_another_broker_stored_before() {
    let topic = || Request::Topic(TopicRequest { tenant: TENANT, name: "q".into(), seen: 0, wait: TopicWait::Refresh });
    let mut node = Node::new(2);
    node.start_push_to(1, "0", &["a"]);
    node.ask(1, topic());
    node.start_push_to(0, "0", &["b"]);
    node.holds = Some((1, is_append));
    node.start_push_to(1, "0", &["c"]);
    let token = node.start(1, topic());
    release_one(&mut node);
    let Some(Answer::Topic(Some(update))) = node.answer(token) else { panic!("a topic") };
    assert_eq!(update.heads[0].watermarks.high, 2);
}

#[test]
fn a_pop_that_finds_messages_in_another_partition_does_not_wait_for_that_append() {
    let mut node = appending_behind(&["c"]);
    node.start_push_to(0, "other", &["x"]);
    assert_eq!(payload(&node.take(1)), "x");
}

#[test]
fn a_pop_of_another_queue_or_partition_does_not_wait_for_that_append() {
    let mut node = appending_behind(&["c"]);
    node.start_push_to(0, "other", &["x"]);
    let other_partition = || pop_in(Scope::Partition("q".into(), "other".into()));
    node.ask(0, other_partition());
    for request in [pop_in(Scope::Queue("other".into())), other_partition()] {
        assert!(matches!(node.ask(1, request), Answer::Popped(popped) if popped.runs.is_empty()));
    }
}

#[test]
fn a_row_that_comes_during_an_append_counts_although_no_refresh_reports_its_messages_any_more() {
    let mut node = Node::new(2);
    node.push(0, &["a"]);
    node.holds = Some((1, |work| matches!(work, Work::Load(Load::Partition { .. }))));
    node.start_push_to(1, "p", &["c"]);
    let (job, work) = node.held.remove(0);
    let outdated = node.work(&work);
    node.push(0, &["b"]);
    node.now_us += 1_000_000;
    node.brokers[1].look_again(node.now_us);
    node.run_until_idle();
    node.holds = Some((1, is_append));
    node.brokers[1].done(job, outdated, node.now_us);
    node.run_until_idle();
    assert_eq!(payload(&node.take(1)), "a");
    let token = node.start(1, pop(0, true));
    node.release();
    assert_eq!(popped(&mut node, token), "b");
}

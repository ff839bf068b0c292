//! What a broker shows of a topic or queue after another broker has changed it.

use queen_model::{
    kafka::request::{TopicRequest, TopicUpdate, TopicWait},
    options::{Change, OptionsPatch},
    request::{Answer, PopRequest, Request, Scope, Start},
    store::{Create, Load, Work},
};

use crate::directed::{Node, TENANT, payload, pop, tell};

fn topic(seen: u64, wait: TopicWait) -> Request {
    Request::Topic(TopicRequest { tenant: TENANT, name: "q".into(), seen, wait })
}

fn update(answer: Option<Answer>) -> Option<TopicUpdate> {
    match answer {
        Some(Answer::Topic(update)) => update.map(|update| *update),
        other => panic!("{other:?}"),
    }
}

/// Starts a watch at broker 1 for the changes from now on.
fn watch(node: &mut Node) -> u64 {
    let seen = update(Some(node.ask(1, topic(0, TopicWait::Refresh)))).expect("the topic").version;
    node.start(1, topic(seen, TopicWait::Watermarks))
}

fn watermarks(answer: Option<Answer>) -> Vec<(u64, u64)> {
    let heads = update(answer).expect("the topic").heads;
    heads.iter().map(|head| (head.watermarks.log_start, head.watermarks.high)).collect()
}

/// A topic whose messages are kept for a second, once a broker runs retention.
fn with_topic() -> Node {
    let mut node = Node::new(2);
    let patch = Box::new(OptionsPatch { max_wait_s: Change::Set(1), ..OptionsPatch::default() });
    node.ask(0, Request::Configure { tenant: TENANT, queue: "q".into(), patch });
    node.brokers[0].reports_mut().take_news();
    node.now_us += 1;
    node
}

fn retain_at_first_broker(node: &mut Node) {
    node.brokers[0].reports_mut().take_news();
    node.brokers[0].set_retention_interval(1, node.now_us);
    node.now_us += 1;
    node.run_until_idle();
    node.brokers[0].set_retention_interval(u64::MAX / 2, node.now_us);
}

#[test]
fn a_watch_gets_the_start_that_another_broker_has_moved() {
    for has_mesh in [true, false] {
        let mut node = with_topic();
        node.start_push_to(1, "0", &["a", "b"]);
        node.now_us += 2_000_000;
        let watching = watch(&mut node);
        retain_at_first_broker(&mut node);
        if has_mesh {
            tell(&mut node, 0, 1);
        } else {
            node.now_us += 1_000_000;
            node.run_until_idle();
        }
        assert_eq!(watermarks(node.answer(watching)), [(2, 2)]);
        assert_eq!(node.brokers[1].usage().segment_bytes, 0);
    }
}

#[test]
fn a_pop_does_not_get_what_retention_at_another_broker_has_removed() {
    let mut node = with_topic();
    node.push(1, &["a", "b"]);
    node.take(1);
    node.now_us += 2_000_000;
    node.push(1, &["c"]);
    retain_at_first_broker(&mut node);
    tell(&mut node, 0, 1);
    assert_eq!(payload(&node.take(1)), "c");
}

#[test]
fn a_refreshed_topic_has_the_first_messages_of_a_new_partition() {
    let mut node = with_topic();
    node.ask(1, topic(0, TopicWait::Refresh));
    node.start_push_to(0, "0", &["a"]);
    node.holds = Some((1, |work| matches!(work, Work::Load(Load::PartitionById(_)))));
    let asked = node.start(1, topic(0, TopicWait::Refresh));
    node.release();
    assert_eq!(watermarks(node.answer(asked)), [(0, 1)]);
}

#[test]
fn a_watch_gets_a_new_partition_without_messages() {
    let mut node = with_topic();
    let watching = watch(&mut node);
    let queue = node.store.queue(TENANT, "q").expect("the queue").id;
    let create = Create::Partition { id: Default::default(), queue, name: "7".into() };
    node.store.work(&Work::Create(vec![create]), node.now_us.cast_signed());
    node.now_us += 1_000_000;
    node.run_until_idle();
    assert_eq!(watermarks(node.answer(watching)), [(0, 0)]);
}

#[test]
fn a_watch_ends_when_another_broker_deletes_a_topic_without_partitions() {
    let mut node = with_topic();
    let watching = watch(&mut node);
    node.ask(0, Request::Delete { tenant: TENANT, queue: "q".into() });
    tell(&mut node, 0, 1);
    assert!(update(node.answer(watching)).is_none());
}

#[test]
fn a_pop_of_one_partition_starts_where_another_broker_has_registered_the_group() {
    let mut node = Node::new(2);
    node.start_push_to(1, "first", &["a"]);
    node.push(1, &["b"]);
    let mut pop_at = |broker, scope, start| {
        let Request::Pop(request) = pop(0, true) else { unreachable!("a pop") };
        match node.ask(broker, Request::Pop(PopRequest { group: "g".into(), scope, start, ..request })) {
            Answer::Popped(popped) => (!popped.runs.is_empty()).then(|| payload(&popped)),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(pop_at(0, Scope::Queue("q".into()), Some(Start::All)).as_deref(), Some("a"));
    assert_eq!(pop_at(1, Scope::Partition("q".into(), "p".into()), None).as_deref(), Some("b"));
}

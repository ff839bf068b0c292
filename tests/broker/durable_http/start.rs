//! Where a consumer group starts at its first pop.

use super::*;
use crate::common::{Broker, eventually};

/// The payloads that a group gets from a queue, with auto-ack.
fn received(client: &mut Connection, queue: &str, query: &str) -> Vec<Value> {
    data(&pop(client, queue, &format!("autoAck=true&partitions=0&{query}")))
}

#[test]
fn a_new_group_skips_the_backlog() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1)]);
    for (group, query) in [("a", ""), ("b", "&subscriptionMode=new-only"), ("c", "&subscriptionFrom=now")] {
        let query = format!("consumerGroup={group}{query}");
        assert_eq!(received(&mut client, "q", &query), Vec::<Value>::new(), "{query}");
    }
    push(&mut client, "q", &[json!(2)]);
    for group in ["a", "b", "c"] {
        // The start position in a later pop has no effect.
        assert_eq!(received(&mut client, "q", &format!("consumerGroup={group}&subscriptionMode=all")), [2]);
    }
}

#[test]
fn the_first_answer_to_a_new_group_names_what_it_skips() {
    let mut broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1), json!(2)]);
    push_to(&mut client, "q", "p", &[json!(3)]);
    let first = client.get("/api/v1/pop/queue/q?consumerGroup=billing");
    let told = "3 older messages; subscriptionMode=all at a group's first pop delivers them";
    assert_eq!((first.status, first.header("x-queen-skipped")), (204, Some(told)));
    eventually("the log line", || broker.log().contains("skips older messages").then_some(()));

    broker.sigterm();
    broker.start_again();
    let mut client = broker.connect();
    for query in ["billing", "a&subscriptionMode=new", "b&subscriptionFrom=now", "c&subscriptionMode=all"] {
        let later = client.get(&format!("/api/v1/pop/queue/q?consumerGroup={query}"));
        assert_eq!(later.header("x-queen-skipped"), None, "{query}");
    }
    let queue_mode = client.get("/api/v1/pop/queue/q");
    assert_eq!((queue_mode.status, queue_mode.header("x-queen-skipped")), (200, None));
}

#[test]
fn a_waiting_pop_names_what_its_new_group_skips_when_it_is_answered() {
    let broker = Broker::start(&[]);
    let (mut waiting, mut client) = (broker.connect(), broker.connect());
    push(&mut client, "q", &[json!(1)]);
    waiting.send(format!("GET /api/v1/pop/queue/q?consumerGroup=g&{WAIT} HTTP/1.1\r\nhost: q\r\n\r\n"));
    eventually("the group's registration", || broker.log().contains("skips older messages").then_some(()));
    push(&mut client, "q", &[json!(2)]);
    let response = waiting.response();
    assert_eq!(
        response.header("x-queen-skipped"),
        Some("1 older message; subscriptionMode=all at a group's first pop delivers it")
    );
    assert_eq!(data(&pop_response(&response)), [2]);
}

#[test]
fn the_default_subscription_mode_applies_to_groups_that_do_not_say() {
    let broker = Broker::start(&[("DEFAULT_SUBSCRIPTION_MODE", "all")]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1)]);
    let response = client.get("/api/v1/pop/queue/q?consumerGroup=a");
    assert_eq!((data(&pop_response(&response)), response.header("x-queen-skipped")), (vec![json!(1)], None));
    assert_eq!(data(&pop_at(&mut client, "/api/v1/pop/queue/q/partition/Default?consumerGroup=b")), [1]);
    assert_eq!(received(&mut client, "q", "consumerGroup=c&subscriptionMode=new"), Vec::<Value>::new());
}

#[test]
fn a_new_group_gets_the_first_message_of_a_partition_created_later() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!("old")]);
    assert_eq!(received(&mut client, "q", "consumerGroup=g"), Vec::<Value>::new());
    push_to(&mut client, "q", "later", &[json!("first"), json!("second")]);
    assert_eq!(received(&mut client, "q", "consumerGroup=g"), ["first", "second"]);
}

#[test]
fn a_group_that_subscribes_to_all_gets_the_backlog_of_current_and_later_partitions() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1)]);
    assert_eq!(received(&mut client, "q", "consumerGroup=g&subscriptionMode=all"), [1]);
    push_to(&mut client, "q", "p", &[json!(2)]);
    assert_eq!(received(&mut client, "q", "consumerGroup=g"), [2]);
}

#[test]
fn queue_mode_always_starts_at_the_oldest_message() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1)]);
    assert_eq!(received(&mut client, "q", "subscriptionMode=new&subscriptionFrom=now"), [1]);
}

#[test]
fn a_start_time_overrides_the_subscription_mode() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1)]);
    push(&mut client, "q", &[json!(2)]);
    let all = messages(&pop(&mut client, "q", "leaseSeconds=600"));
    let second = all[1]["createdAt"].as_str().expect("a time");
    assert_ne!(all[0]["createdAt"], all[1]["createdAt"], "two pushes have different timestamps");
    let query = format!("consumerGroup=g&subscriptionMode=all&subscriptionFrom={second}");
    assert_eq!(received(&mut client, "q", &query), [2]);
    let query = "consumerGroup=h&subscriptionFrom=2020-01-01";
    assert_eq!(received(&mut client, "q", query), [1, 2]);
}

#[test]
fn a_pop_that_names_a_partition_does_not_register_its_group_on_the_queue() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push_to(&mut client, "q", "a", &[json!("a")]);
    push_to(&mut client, "q", "b", &[json!("b")]);
    let target = "/api/v1/pop/queue/q/partition/a?consumerGroup=g&autoAck=true";
    assert_eq!(pop_at(&mut client, target), None, "new messages only by default");
    // The queue does not know the group yet, so the group's first pop from the queue determines where it starts.
    assert_eq!(received(&mut client, "q", "consumerGroup=g&subscriptionMode=all"), ["b"]);
}

#[test]
fn discovery_registers_the_group_on_every_matching_queue() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    for queue in ["n.t.1", "n.t.2"] {
        push(&mut client, queue, &[json!("old")]);
    }
    let target = "/api/v1/pop?namespace=n&consumerGroup=g&partitions=0&autoAck=true";
    assert_eq!(pop_at(&mut client, target), None);
    for queue in ["n.t.1", "n.t.2"] {
        push(&mut client, queue, &[json!(queue)]);
        assert_eq!(received(&mut client, queue, "consumerGroup=g&subscriptionMode=all"), [json!(queue)]);
    }
}

#[test]
fn empty_pops_do_not_move_the_cursor() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1)]);
    let query = "consumerGroup=g&subscriptionMode=all&leaseSeconds=300";
    assert_eq!(data(&pop(&mut client, "q", query)), [1]);
    let before = read(&mut client, "/api/v1/resources/queues/q/depth?group=g");
    for _ in 0..6 {
        assert_eq!(pop(&mut client, "q", query), None);
    }
    assert_eq!(read(&mut client, "/api/v1/resources/queues/q/depth?group=g"), before);
}

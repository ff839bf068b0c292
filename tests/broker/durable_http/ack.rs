//! Acks: the effect of a request, errors and their texts, and acks that change nothing.

use super::*;
use crate::common::{Broker, eventually};

const LONG: &str = "leaseSeconds=600";

/// Pushes `count` messages to a queue and pops them.
fn push_and_pop(client: &mut Connection, queue: &str, count: u64) -> Vec<Value> {
    let payloads: Vec<Value> = (1..=count).map(|n| json!(n)).collect();
    push(client, queue, &payloads);
    let popped = pop(client, queue, LONG);
    assert_eq!(data(&popped), payloads);
    messages(&popped)
}

#[test]
fn every_ack_status_has_its_effect() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    for (status, again, dead) in [
        (json!("completed"), false, false),
        (json!("success"), false, false),
        (json!("acked"), false, false),
        (json!("ok"), false, false),
        (Value::Null, false, false),
        (json!("dlq"), false, true),
        (json!("failed"), true, false),
        (json!("retry"), true, false),
        (json!(""), true, false),
        (json!("COMPLETED"), false, false),
        (json!("Dlq"), false, true),
        (json!("whatever"), true, false),
    ] {
        let queue = format!("q{}", status.as_str().unwrap_or("null"));
        let run = push_and_pop(&mut client, &queue, 1);
        let mut ack = ack_of(&run[0], "");
        ack["status"] = status.clone();
        let result = ack_one(&mut client, None, ack);
        assert_accepted(&result);
        assert_eq!((&result["dlq"], &result["leaseReleased"]), (&json!(dead), &json!(true)), "{status}: {result}");
        assert_eq!(pop(&mut client, &queue, LONG).is_some(), again, "{status}");
        assert_eq!(dead_letters(&mut client, &queue), u64::from(dead), "{status}");
    }
}

#[test]
fn an_ack_completes_all_earlier_messages() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let run = push_and_pop(&mut client, "q", 5);
    let result = ack_one(&mut client, None, ack_of(&run[2], "completed"));
    assert_accepted(&result);
    assert_eq!(result["leaseReleased"], false, "the other messages are still leased: {result}");
    assert_eq!(pop(&mut client, "q", LONG), None);
    let below = ack_one(&mut client, None, ack_of(&run[0], "completed"));
    assert_accepted(&below);
    assert_eq!(below["noop"], true);
    let last = ack_one(&mut client, None, ack_of(&run[4], "completed"));
    assert_eq!(last["leaseReleased"], true, "{last}");
    assert_eq!(pop(&mut client, "q", LONG), None);
    assert_eq!(read(&mut client, "/api/v1/resources/queues/q/depth")["pending"], 0);
}

#[test]
fn messages_completed_after_a_failed_one_are_redelivered() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let run = push_and_pop(&mut client, "q", 3);
    let acks = [ack_of(&run[0], "completed"), ack_of(&run[1], "failed"), ack_of(&run[2], "completed")];
    let results = ack_all(&mut client, None, &acks);
    results.iter().for_each(assert_accepted);
    assert!(results.iter().all(|result| result["dlq"] == false), "{results:?}");
    let again = pop(&mut client, "q", LONG);
    assert_eq!(data(&again), [2, 3]);
    assert_eq!(messages(&again)[0]["deliveryAttempt"], 2);
}

#[test]
fn a_failure_alone_does_not_move_the_cursor() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    for status in ["failed", "retry"] {
        let run = push_and_pop(&mut client, status, 3);
        assert_accepted(&ack_one(&mut client, None, ack_of(&run[2], status)));
        assert_eq!(data(&pop(&mut client, status, LONG)), [1, 2, 3], "{status} of the third");
    }
}

#[test]
fn a_batch_of_acks_applies_to_each_partition_separately() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    for partition in ["a", "b"] {
        push_to(&mut client, "q", partition, &[json!(1), json!(2)]);
    }
    let run = messages(&pop(&mut client, "q", "partitions=2&leaseSeconds=600"));
    assert_eq!(run.len(), 4);
    let unknown = json!({ "transactionId": "no", "partitionId": run[0]["partitionId"], "leaseId": run[0]["leaseId"] });
    let acks = [ack_of(&run[1], "completed"), unknown, ack_of(&run[2], "failed")];
    let results = ack_all(&mut client, None, &acks);
    assert_accepted(&results[0]);
    assert_rejected(&results[1], "unresolv");
    assert_accepted(&results[2]);
    let again = messages(&pop(&mut client, "q", "partitions=2"));
    assert_eq!(again.iter().map(|message| &message["partition"]).collect::<Vec<_>>(), [&run[2]["partition"]; 2]);
}

#[test]
fn below_the_cursor_a_completion_is_a_noop_and_anything_else_an_error() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let run = push_and_pop(&mut client, "q", 3);
    assert_accepted(&ack_one(&mut client, None, ack_of(&run[1], "completed")));
    for status in ["failed", "retry", "dlq"] {
        let result = ack_one(&mut client, None, ack_of(&run[0], status));
        assert_rejected(&result, "committed");
        assert_eq!(result["leaseReleased"], false, "{result}");
        assert_rejected(&ack_one(&mut client, None, ack_without_lease(&run[1], status)), "committed");
    }
    let result = ack_one(&mut client, None, ack_without_lease(&run[0], "completed"));
    assert_accepted(&result);
    assert_eq!(result["noop"], true);
    // The lease is unchanged: acking its last message still releases it.
    assert_eq!(ack_one(&mut client, None, ack_of(&run[2], "completed"))["leaseReleased"], true);
}

#[test]
fn a_transaction_id_that_was_not_delivered_is_unresolvable() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1), json!(2)]);
    let run = messages(&pop(&mut client, "q", "batch=1&leaseSeconds=600"));
    let pushed = push_items(&mut client, &json!([{ "queue": "q", "payload": 3, "transactionId": "later" }]));
    for id in ["never", "later", pushed[0]["message_id"].as_str().expect("an id")] {
        for status in ["completed", "failed", "dlq"] {
            let mut ack = ack_of(&run[0], status);
            ack["transactionId"] = json!(id);
            let result = ack_one(&mut client, None, ack);
            assert_rejected(&result, "unresolv");
            assert_eq!(result["leaseReleased"], false);
        }
    }
    assert_eq!(pop(&mut client, "q", ""), None, "the lease is unchanged");
    assert_accepted(&ack_one(&mut client, None, ack_of(&run[0], "completed")));
    assert_eq!(data(&pop(&mut client, "q", "")), [2, 3]);
}

#[test]
fn an_invalid_lease_is_rejected_before_anything_else_is_checked() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let run = push_and_pop(&mut client, "q", 2);
    for lease in ["018f3a5b-7c00-7abc-8def-0123456789ab", "garbage"] {
        let mut ack = ack_of(&run[0], "completed");
        ack["leaseId"] = json!(lease);
        assert_rejected(&ack_one(&mut client, None, ack), "lease");
    }
    assert_accepted(&ack_one(&mut client, None, ack_of(&run[1], "completed")));
    // The ack released the lease. Its id is invalid now, although the message is completed.
    assert_rejected(&ack_one(&mut client, None, ack_of(&run[0], "completed")), "invalid or expired lease");
    assert_eq!(ack_one(&mut client, None, ack_without_lease(&run[0], "completed"))["noop"], true);
}

#[test]
fn an_expired_lease_is_rejected_but_an_ack_without_a_lease_is_accepted() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1), json!(2)]);
    let run = messages(&pop(&mut client, "q", "leaseSeconds=1"));
    let extend = format!("/api/v1/lease/{}/extend", run[0]["leaseId"].as_str().expect("a lease"));
    // Checked with an invalid ack. A pop would claim the partition, and an extension could renew the lease.
    eventually("the end of the lease", || {
        let mut ack = ack_of(&run[0], "completed");
        ack["transactionId"] = json!("unknown");
        let result = ack_one(&mut client, None, ack);
        let error = result["error"].as_str().expect("an error").to_owned();
        error.contains("lease").then_some(())
    });
    assert_rejected(&ack_one(&mut client, None, ack_of(&run[0], "completed")), "lease");
    assert_eq!(client.post(&extend, "").json()["renewed"], 0);
    assert_accepted(&ack_one(&mut client, None, ack_without_lease(&run[0], "completed")));
    assert_eq!(data(&pop(&mut client, "q", LONG)), [2]);
}

#[test]
fn an_ack_for_an_unknown_consumer_gets_an_error() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let run = push_and_pop(&mut client, "q", 1);
    assert_rejected(
        &ack_one(&mut client, Some("other"), ack_without_lease(&run[0], "completed")),
        "consumer not found",
    );
    let mut ack = ack_without_lease(&run[0], "completed");
    ack["partitionId"] = json!("018f3a5b-7c00-7abc-8def-0123456789ab");
    assert_rejected(&ack_one(&mut client, None, ack.clone()), "consumer not found");
    ack["partitionId"] = json!("no-uuid");
    assert_rejected(&ack_one(&mut client, None, ack), "`partitionId` is missing or not a UUID");
    assert_rejected(&ack_one(&mut client, None, json!({ "transactionId": "t" })), "`partitionId` is missing");
    assert_rejected(
        &ack_one(&mut client, None, json!({ "partitionId": run[0]["partitionId"] })),
        "`transactionId` is missing",
    );
    assert_rejected(&ack_all(&mut client, None, &[json!({})])[0], "`partitionId` is missing");
}

#[test]
fn a_batch_of_acks_ignores_the_groups_of_single_acks() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1)]);
    let query = "consumerGroup=g&subscriptionMode=all&leaseSeconds=600";
    let run = messages(&pop(&mut client, "q", query));
    let mut ack = ack_without_lease(&run[0], "completed");
    ack["consumerGroup"] = json!("other");
    assert_accepted(&ack_all(&mut client, Some("g"), &[ack])[0]);
    assert_eq!(pop(&mut client, "q", query), None);
}

#[test]
fn only_a_malformed_body_is_400() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    for (target, bodies) in [
        ("/api/v1/ack", &["", "[]", "7", "{", r#"{"transactionId":7}"#, r#"{"status":false}"#][..]),
        ("/api/v1/ack/batch", &["", "[]", r#"{"acknowledgments":{}}"#, r#"{"acknowledgments":[7]}"#]),
    ] {
        for body in bodies {
            assert_error(&client.post(target, body), 400, "bad_request");
        }
    }
    for body in ["{}", r#"{"acknowledgements":[{}]}"#, r#"{"acknowledgments":null}"#] {
        let response = client.post("/api/v1/ack/batch", body);
        assert_eq!((response.status, response.text()), (200, "[]"), "{body}");
    }
}

#[test]
fn a_message_without_a_transaction_id_uses_its_message_id() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let pushed = push_items(
        &mut client,
        &json!([{ "queue": "q", "payload": 1 }, { "queue": "q", "payload": 2, "transactionId": "" }]),
    );
    let run = messages(&pop(&mut client, "q", LONG));
    assert_eq!(run[0]["transactionId"], pushed[0]["message_id"]);
    assert_eq!(run[1]["transactionId"], "", "an empty id is valid");
    assert_accepted(&ack_one(&mut client, None, ack_of(&run[0], "completed")));
    assert_accepted(&ack_one(&mut client, None, ack_of(&run[1], "completed")));
    assert_eq!(read(&mut client, "/api/v1/resources/queues/q/depth")["pending"], 0);
}

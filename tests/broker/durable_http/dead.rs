//! Retry limits and dead letters.

use super::*;
use crate::common::Broker;

const LONG: &str = "leaseSeconds=600";

/// Reports the first message of the next delivery as failed and returns the result.
fn fail_next(client: &mut Connection, queue: &str) -> Value {
    let popped = pop(client, queue, LONG);
    let first = messages(&popped).into_iter().next().expect("a delivery");
    let result = ack_one(client, None, ack_of(&first, "failed"));
    assert_accepted(&result);
    result
}

#[test]
fn a_retry_limit_of_three_allows_four_deliveries() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1), json!(2)]);
    for attempt in 1..=4 {
        let popped = pop(&mut client, "q", LONG);
        assert_eq!(data(&popped), [1, 2][..if attempt < 4 { 2 } else { 1 }], "the last retry comes alone");
        let first = &messages(&popped)[0];
        assert_eq!(first["deliveryAttempt"], attempt);
        let result = ack_one(&mut client, None, ack_of(first, "failed"));
        assert_accepted(&result);
        assert_eq!((&result["dlq"], &result["leaseReleased"]), (&json!(attempt == 4), &json!(true)), "{result}");
    }
    assert_eq!(dead_letters(&mut client, "q"), 1);
    assert_eq!(data(&pop(&mut client, "q", LONG)), [2]);
}

#[test]
fn a_retry_limit_below_one_allows_no_retry() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    for limit in [0, -1] {
        let queue = format!("q{limit}");
        configure(&mut client, &queue, &json!({ "retryLimit": limit }));
        push(&mut client, &queue, &[json!(1)]);
        assert_eq!(fail_next(&mut client, &queue)["dlq"], true);
        assert_eq!(dead_letters(&mut client, &queue), 1);
    }
}

#[test]
fn a_retry_does_not_count_as_a_failure() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    configure(&mut client, "q", &json!({ "retryLimit": 1 }));
    push(&mut client, "q", &[json!(1)]);
    for _ in 0..3 {
        let message = &messages(&pop(&mut client, "q", LONG))[0];
        let result = ack_one(&mut client, None, ack_of(message, "retry"));
        assert_accepted(&result);
        assert_eq!(result["dlq"], false);
    }
    assert_eq!(fail_next(&mut client, "q")["dlq"], false);
    assert_eq!(fail_next(&mut client, "q")["dlq"], true);
}

#[test]
fn a_completed_delivery_resets_the_retry_count() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    configure(&mut client, "q", &json!({ "retryLimit": 2 }));
    for round in 0..3 {
        push(&mut client, "q", &[json!(round), json!("rest")]);
        fail_next(&mut client, "q");
        assert_eq!(fail_next(&mut client, "q")["dlq"], false, "round {round}");
        // All messages are completed in one request with their lease. In the reference broker this resets the counter.
        let run = messages(&pop(&mut client, "q", LONG));
        let acks: Vec<Value> = run.iter().map(|message| ack_of(message, "completed")).collect();
        ack_all(&mut client, None, &acks).iter().for_each(assert_accepted);
    }
    assert_eq!(dead_letters(&mut client, "q"), 0);
}

#[test]
fn a_dead_letter_completes_earlier_messages_but_not_later_ones() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1), json!(2), json!(3), json!(4)]);
    let run = messages(&pop(&mut client, "q", LONG));
    let acks = [ack_of(&run[1], "dlq"), ack_of(&run[2], "dlq"), ack_of(&run[3], "completed")];
    let results = ack_all(&mut client, None, &acks);
    results.iter().for_each(assert_accepted);
    let dead: Vec<&Value> = results.iter().map(|result| &result["dlq"]).collect();
    assert_eq!(dead, [true, false, false], "one message per call and group");
    assert_eq!(data(&pop(&mut client, "q", LONG)), [3, 4]);
    assert_eq!(dead_letters(&mut client, "q"), 1);
}

#[test]
fn the_most_severe_status_of_a_message_counts() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1)]);
    let message = &messages(&pop(&mut client, "q", LONG))[0];
    let acks = ["retry", "failed", "dlq", "completed"].map(|status| ack_of(message, status));
    ack_all(&mut client, None, &acks).iter().for_each(assert_accepted);
    assert_eq!((pop(&mut client, "q", LONG), dead_letters(&mut client, "q")), (None, 1));
}

#[test]
fn either_of_two_options_keeps_dead_letters_and_without_both_they_are_dropped() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    for (queue, one, other, kept) in [("a", true, false, true), ("b", false, true, true), ("c", false, false, false)] {
        configure(&mut client, queue, &json!({ "retryLimit": 0, "deadLetterQueue": one, "dlqAfterMaxRetries": other }));
        push(&mut client, queue, &[json!(1), json!(2)]);
        let result = fail_next(&mut client, queue);
        assert_eq!(result["dlq"], kept, "{queue}: {result}");
        assert_eq!(dead_letters(&mut client, queue), u64::from(kept), "{queue}");
        assert_eq!(data(&pop(&mut client, queue, LONG)), [2], "the cursor moves past the message in each case");
    }
}

#[test]
fn a_consumer_that_asks_for_a_dead_letter_gets_one_whatever_the_options() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    configure(&mut client, "q", &json!({ "deadLetterQueue": false, "dlqAfterMaxRetries": false }));
    push(&mut client, "q", &[json!(1)]);
    let message = &messages(&pop(&mut client, "q", LONG))[0];
    assert_eq!(ack_one(&mut client, None, ack_of(message, "dlq"))["dlq"], true);
    assert_eq!(dead_letters(&mut client, "q"), 1);
}

#[test]
fn a_failure_without_a_lease_counts_too() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    configure(&mut client, "q", &json!({ "retryLimit": 1 }));
    push(&mut client, "q", &[json!(1)]);
    for dead in [false, true] {
        let message = &messages(&pop(&mut client, "q", LONG))[0];
        let result = ack_one(&mut client, None, ack_without_lease(message, "failed"));
        assert_accepted(&result);
        assert_eq!(result["dlq"], dead);
    }
}

/// A message that fails and then succeeds does not pass its retry count or its delivery attempt on to the next one.
#[test]
fn every_message_has_its_full_number_of_retries() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1), json!(2), json!(3), json!(4), json!(5)]);
    for payload in 1..=5 {
        for attempt in 1..=4 {
            let run = messages(&pop(&mut client, "q", "batch=1&leaseSeconds=600"));
            assert_eq!((&run[0]["data"], &run[0]["deliveryAttempt"]), (&json!(payload), &json!(attempt)));
            let status = if attempt == 4 { "completed" } else { "failed" };
            let result = ack_one(&mut client, None, ack_of(&run[0], status));
            assert_accepted(&result);
            assert_eq!(result["dlq"], false, "{payload} at attempt {attempt}");
        }
    }
    assert_eq!(dead_letters(&mut client, "q"), 0);
}

/// Neither uses up the retries of the other, and the cursor passes neither without a dead letter.
#[test]
fn two_messages_that_always_fail_become_dead_letters_independently() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    push(&mut client, "q", &[json!(1), json!(2)]);
    for (deliveries, payloads) in [(4, vec![json!(1), json!(2)]), (4, vec![json!(2)])] {
        for delivery in 1..=deliveries {
            let popped = pop(&mut client, "q", LONG);
            assert_eq!(data(&popped), payloads[..if delivery < deliveries { payloads.len() } else { 1 }]);
            let results: Vec<_> = messages(&popped)
                .iter()
                .map(|message| ack_one(&mut client, None, ack_without_lease(message, "failed")))
                .collect();
            results.iter().for_each(assert_accepted);
            assert_eq!(results[0]["dlq"], delivery == deliveries, "{results:?}");
            assert!(results[1..].iter().all(|result| result["dlq"] == false), "{results:?}");
        }
    }
    assert_eq!((pop(&mut client, "q", LONG), dead_letters(&mut client, "q")), (None, 2));
}

#[test]
fn a_message_whose_consumer_dies_each_time_becomes_a_dead_letter_at_the_delivery_limit() {
    let mut broker = Broker::start(&[]);
    let mut client = broker.connect();
    assert_eq!(configure(&mut client, "q", &json!({ "deliveryLimit": 3 }))["options"]["deliveryLimit"], 3);
    assert_eq!(read(&mut client, "/api/v1/status/queues/q")["queue"]["config"]["deliveryLimit"], 3);
    push(&mut client, "q", &[json!("fatal"), json!("harmless")]);
    let expected: [&[(&str, u64)]; 4] =
        [&[("fatal", 1), ("harmless", 1)], &[("fatal", 2), ("harmless", 2)], &[("fatal", 3)], &[("harmless", 3)]];
    for expected in expected {
        broker.kill9();
        broker.start_again();
        // The last lease must not expire, or its message would be a dead letter too.
        let lease_s = if expected[0].0 == "harmless" { 600 } else { 1 };
        let run = messages(&pop(&mut broker.connect(), "q", &format!("leaseSeconds={lease_s}&{WAIT}")));
        let attempts: Vec<_> = run.iter().map(|message| [&message["data"], &message["deliveryAttempt"]]).collect();
        assert_eq!(json!(attempts), json!(expected));
    }
    let mut client = broker.connect();
    let letters = read(&mut client, "/api/v1/dlq?queue=q");
    let letter = &letters["messages"][0];
    assert_eq!((&letters["total"], &letter["data"], &letter["retryCount"]), (&json!(1), &json!("fatal"), &json!(2)));
    assert_eq!(letter["errorMessage"], "Delivery limit reached: not completed in 3 deliveries");
    assert_eq!(configure(&mut client, "q", &json!({ "deliveryLimit": null }))["options"].get("deliveryLimit"), None);
    let negative = json!({ "queue": "q", "options": { "deliveryLimit": -1 } });
    assert_error(&client.post("/api/v1/configure", negative.to_string()), 400, "bad_request");
}

//! Small requests that make the broker read or copy much of what is stored.

use serde_json::json;

use super::{Limited, at_once, deliver, noise};
use crate::common::Database;

/// Ten clients ask at once. Each is served or told the limit, and one at least is served.
fn assert_served_or_refused(broker: &Limited, target: &str) {
    let statuses = at_once(|_| {
        let answer = broker.client().get(target);
        assert!(answer.status == 200 || answer.text().contains("QUEEN_HTTP_MAX_UNSENT_BYTES"), "{}", answer.text());
        answer.status
    });
    assert!(statuses.contains(&200), "{target}");
}

#[test]
#[ignore = "slow: ./test --full"]
fn one_ack_makes_dead_letters_of_200_mb() {
    let broker = Limited::start(&[("DATABASE_URL", &Database::new().url)]);
    let payload = noise(1_000_000);
    let mut acks: Vec<_> = (0..200).map(|partition| deliver(&broker, partition, &payload)).collect();
    acks.iter_mut().for_each(|ack| ack["status"] = "dlq".into());
    let results = broker.client().post("/api/v1/ack/batch", json!({"acknowledgments": acks}).to_string()).json();
    assert_eq!(results.as_array().expect("a list").iter().filter(|result| result["dlq"] == true).count(), 200);
}

#[test]
#[ignore = "slow: ./test --full"]
fn ten_clients_read_the_largest_page_of_traces_and_the_largest_message() {
    let url = Database::new().url;
    for settings in [&[][..], &[("DATABASE_URL", &*url)]] {
        let broker = Limited::start(settings);
        let partition = deliver(&broker, 0, &noise(broker.setting("QUEEN_MAX_BODY_BYTES") - 200))["partitionId"].take();
        let trace =
            json!({"transactionId": "t", "partitionId": partition, "traceNames": ["n"], "data": [noise(60_000)]});
        at_once(|_| {
            let mut client = broker.client();
            (0..100).for_each(|_| assert_eq!(client.post("/api/v1/traces", trace.to_string()).status, 201));
        });
        let message = format!("{}/t", partition.as_str().expect("an id"));
        for route in [
            &format!("traces/{message}"),
            "traces/by-name/n?limit=1000",
            "messages?queue=q",
            &format!("messages/{message}"),
        ] {
            assert_served_or_refused(&broker, &format!("/api/v1/{route}"));
        }
        let page = |query: &str| broker.client().get(&format!("/api/v1/traces/{message}?{query}")).json();
        let (early, last) = (page("limit=1000"), page("offset=850"));
        assert!(early["more"] == true && early["traces"].as_array().expect("a list").len() < 1000);
        assert!(last["more"].is_null() && last["traces"].as_array().expect("a list").len() == 150);
    }
}

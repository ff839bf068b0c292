//! With default settings under a memory limit, the largest input of every route and every kind of Kafka request is
//! served or refused with its limit named, and the broker lives.

use queen_testing::short_or_long;
use queen_wire::kafka::{Api, ErrorCode};

use super::{Limited, at_once, http, kafka};

/// Tries the shapes whose names `wants`, such as `durable_push body.items[].payload long` or `Metadata many`. Returns
/// how many these were.
fn try_largest(broker: &Limited, wants: &dyn Fn(&str) -> bool) -> usize {
    kafka::create_topic(broker);
    let routes: usize = http::routes(broker).iter().map(|route| route.try_largest(broker, wants)).sum();
    let apis: usize = Api::ALL.iter().map(|api| kafka::try_largest(broker, *api, wants)).sum();
    broker.wait_until_healthy();
    routes + apis
}

/// Has each client pop the first message of a queue, in a group of its own.
fn pop_at_once(broker: &Limited, queue: impl Fn(usize) -> String + Sync) {
    let answers = at_once(|client| {
        let query = format!("consumerGroup=g{client}&subscriptionMode=all&wait=false&batch=1000");
        broker.client().get(&format!("/api/v1/pop/queue/{}?{query}", queue(client)))
    });
    for answer in answers {
        assert!(answer.status < 300 || http::names_limit(&answer), "{} {}", answer.status, answer.text());
    }
}

#[test]
fn some_of_the_largest_inputs_are_served_or_refused_by_name() {
    let shapes = [
        "durable_push too large",
        "durable_push body.items[].payload long",
        "Produce too large",
        "FindCoordinator many",
        "durable_push chunked",
        "FindCoordinator too many",
        "Produce batches",
    ];
    let shapes = short_or_long(&shapes[..3], &shapes);
    assert_eq!(try_largest(&Limited::start(&[]), &|name| shapes.contains(&name)), shapes.len());
}

#[test]
fn a_batch_that_decompresses_to_more_than_fits_is_refused() {
    let broker = Limited::start(&[]);
    kafka::create_topic(&broker);
    assert!(kafka::produce_compressed(&broker, 60_000_000).iter().all(|code| *code == ErrorCode::MESSAGE_TOO_LARGE));
    assert!(
        kafka::produce_compressed(&broker, short_or_long(2_000_000, 15_000_000))
            .iter()
            .all(|code| *code == ErrorCode::NONE)
    );
    pop_at_once(&broker, |_| kafka::TOPIC.to_owned());
}

mod whole {
    use super::*;
    use crate::common::Database;
    use crate::memory::{CLIENTS, noise};

    /// `QUEEN_TEST_SHAPES` selects the shapes whose names contain one of its texts, which `|` separates.
    fn try_all(broker: &Limited) {
        let texts = std::env::var("QUEEN_TEST_SHAPES").unwrap_or_default();
        let wants = |name: &str| texts.split('|').any(|text| name.contains(text));
        let (mut tried, routes) = (0, http::routes(broker));
        kafka::create_topic(broker);
        queen_testing::sample((0..routes.len() + Api::ALL.len()).collect(), |index| {
            tried += match routes.get(index) {
                Some(route) => route.try_largest(broker, &wants),
                None => kafka::try_largest(broker, Api::ALL[index - routes.len()], &wants),
            };
        });
        broker.wait_until_healthy();
        assert!(tried > 0);
    }

    /// Fills the ephemeral queues, and the cache with one largest message for each client.
    fn fill(broker: &Limited) {
        let (mut client, payload) = (broker.client(), noise(broker.setting("QUEEN_MAX_BODY_BYTES") - 100));
        for queue in 0..CLIENTS {
            let pushed = client
                .post("/api/v1/push", format!(r#"{{"items":[{{"queue":"large{queue}","payload":"{payload}"}}]}}"#));
            assert_eq!(pushed.status, 201, "{}", pushed.text());
        }
        let messages = vec![format!(r#"{{"payload":"{}"}}"#, noise(1000)); 500].join(",");
        let mut push = |queue| {
            client.post("/api/v1/ephemeral/push", format!(r#"{{"queue":"full{queue}","messages":[{messages}]}}"#))
        };
        assert_eq!((0..).map(&mut push).find(|pushed| pushed.status != 201).expect("a refusal").status, 503);
    }

    /// Each input meets a broker whose queues and cache are full already.
    fn try_all_when_full(settings: &[(&str, &str)]) {
        let broker = Limited::start(settings);
        fill(&broker);
        println!("pops of the largest messages, with {} MiB mapped", broker.mapped_mib());
        pop_at_once(&broker, |client| format!("large{client}"));
        try_all(&broker);
    }

    #[test]
    #[ignore = "slow: ./test --full"]
    fn every_largest_input_is_served_or_refused_by_name_on_an_empty_broker() {
        try_all(&Limited::start(&[]));
    }

    #[test]
    #[ignore = "slow: ./test --full"]
    fn every_largest_input_is_served_or_refused_by_name_on_a_full_broker_with_sqlite() {
        try_all_when_full(&[]);
    }

    #[test]
    #[ignore = "slow: ./test --full"]
    fn every_largest_input_is_served_or_refused_by_name_on_a_full_broker_with_postgresql() {
        try_all_when_full(&[("DATABASE_URL", &Database::new().url)]);
    }
}

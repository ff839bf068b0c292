//! Push, pop, ack and `work`.

use std::{
    cell::RefCell,
    sync::{Arc, Mutex},
    time::Duration,
};

use queen_client::{Client, Error, Message, Pop, PopEphemeral, Push, PushEphemeral, Work};
use serde_json::{Value, json};

use super::{LONG, client_of, code, joined, until};
use crate::common::{Broker, TIMEOUT};

/// Needs escapes in URLs and in JSON.
const NAME: &str = "a/b?c&d=%20 \"é\"#+";

#[tokio::test]
async fn a_durable_message_keeps_its_names_and_headers_through_a_nack() -> Result<(), Error> {
    let broker = Broker::start(&[]);
    let client = client_of(&broker);
    let push = Push::new(NAME).partition(NAME).headers(&[("type", "paid"), (NAME, NAME)]);
    let id = client.push(push, &()).await?;
    client.push(push.transaction_id(&id), "a duplicate").await?;
    let pop = Pop::new(NAME).partition(NAME).group(NAME).batch(9).lease(LONG);
    assert_eq!(code(client.push(push.transaction_id(""), &1).await), "invalid_input");
    assert_eq!(code(client.pop(pop.batch(0)).await), "invalid_input");
    for (attempt, form) in [(1, "envelope"), (2, "plain")] {
        let options = json!({ "queue": NAME, "options": { "kafkaPayload": form } });
        assert_eq!(broker.connect().post("/api/v1/configure", options.to_string()).status, 200);
        let [message] = &client.pop(pop.wait(TIMEOUT)).await?[..] else { panic!("one message") };
        assert_eq!((&message.id, &*message.partition, message.attempts), (&id, NAME, attempt));
        assert_eq!(json!(message.headers), json!({ "type": "paid", NAME: NAME }));
        assert_eq!(message.payload::<Value>()?, Value::Null);
        client.nack(message, "not yet", (attempt == 2).then_some(LONG)).await?;
        assert_eq!(code(client.ack(message).await), "lease_lost");
    }
    assert!(client.pop(pop).await?.is_empty(), "it is delayed");
    client.ack(&client.pop(NAME).await?[0]).await
}

#[tokio::test]
async fn the_warning_of_a_push_is_logged_once_for_each_queue() -> Result<(), Error> {
    let (broker, file) = (Broker::start(&[]), tempfile::NamedTempFile::new().expect("a file"));
    let subscriber = tracing_subscriber::fmt().with_writer(Mutex::new(file.reopen().expect("the file"))).finish();
    let (client, _logging) = (client_of(&broker), tracing::subscriber::set_default(subscriber));
    for queue in ["first", "second"] {
        let options = json!({ "queue": queue, "options": { "kafkaPartitions": "numbered" } });
        assert_eq!(broker.connect().post("/api/v1/configure", options.to_string()).status, 200);
    }
    for queue in ["first", "plain", "second", "first"] {
        client.push(queue, &1).await?;
    }
    let log = std::fs::read_to_string(file.path()).expect("the log");
    let lines = Vec::from_iter(log.lines().filter(|line| line.contains("WARN") && line.contains("Kafka's consumers")));
    assert!(matches!(lines[..], [one, other] if one.contains("first") && other.contains("second")), "{log}");
    Ok(())
}

#[tokio::test]
async fn an_ephemeral_message_comes_back_until_its_ack() -> Result<(), Error> {
    let broker = Broker::start(&[]);
    let client = client_of(&broker);
    let (push, pop) = (PushEphemeral::new(NAME).partition(NAME), PopEphemeral::new(NAME).partition(NAME).group(NAME));
    let pushing = async {
        until("a waiting pop", || broker.parked() == 1).await;
        client.push_ephemeral(push, "one").await
    };
    let (first, ()) = tokio::try_join!(client.pop_ephemeral(pop.wait(Duration::MAX)), pushing)?;
    assert_eq!(code(client.nack(&first[0], "", Some(LONG)).await), "invalid_input");
    client.nack(&first[0], "not yet", None).await?;
    let again = &client.pop_ephemeral(pop).await?[0];
    assert_eq!((again.payload()?, again.attempts), ("one", 2));
    client.ack(again).await?;
    client.push_ephemeral(push, "two").await?;
    assert_eq!(code(client.ack(&client.pop_ephemeral(pop.auto_ack(true)).await?[0]).await), "lease_lost");
    Ok(())
}

#[tokio::test]
async fn work_retries_a_failure_and_a_panic_beside_a_slow_job_and_acks_both_before_it_stops() -> Result<(), Error> {
    let broker = Broker::start(&[]);
    let client = client_of(&broker);
    for partition in ["slow", "flaky"] {
        client.push(Push::new("jobs").partition(partition), &1).await?;
    }
    let seen = RefCell::new(Vec::new());
    let handler = async |message: Message| {
        seen.borrow_mut().push(message.attempts);
        match (&*message.partition, message.attempts) {
            ("flaky", 1) => return Err("as asked"),
            ("flaky", 2) => panic!("as asked"),
            _ => until("all attempts", || seen.borrow().len() == 4).await,
        }
        client.stop_workers();
        Ok(())
    };
    let working = client.work(Work::new("jobs").group("g").concurrency(2).lease(LONG), handler);
    tokio::time::timeout(TIMEOUT, working).await.expect("it stops")?;
    for partition in ["slow", "flaky"] {
        let id = client.push(Push::new("jobs").partition(partition), &2).await?;
        assert_eq!(client.pop(Pop::new("jobs").group("g").partition(partition)).await?[0].id, id);
    }
    Ok(())
}

#[tokio::test]
async fn work_renews_the_lease_of_a_running_job() -> Result<(), Error> {
    let broker = Broker::start(&[]);
    client_of(&broker).push("jobs", &1).await?;
    // The proxy makes the lease long, so that a stall of this test cannot end it.
    let renewals = Arc::new(Mutex::new(Vec::new()));
    let (address, noted) = (broker.address(), Arc::clone(&renewals));
    let proxy = queen_testing::serve(move |request| {
        let mut connection = queen_testing::Connection::try_open(address).ok()?;
        let response = match &*request.body {
            "" => connection.get(&request.target.replace("leaseSeconds=1&", "leaseSeconds=3600&")),
            body => connection.post(&request.target, body),
        };
        if request.target.ends_with("/extend") {
            noted.lock().expect("a lock").push((request.body.clone(), response.json()["success"] == true));
        }
        Some((response.status, if response.status == 204 { String::new() } else { response.json().to_string() }))
    });
    let (client, noted) = (Client::new(format!("http://{proxy}"))?, Arc::clone(&renewals));
    let worker = tokio::spawn(async move {
        let handler = |_| async {
            until("two renewals", || noted.lock().expect("a lock").len() >= 2).await;
            client.stop_workers();
            Ok::<_, Error>(())
        };
        client.work(Work::new("jobs").lease(Duration::from_millis(500)), handler).await
    });
    joined(worker).await?;
    assert_eq!(renewals.lock().expect("a lock")[0], (r#"{"seconds":1}"#.to_owned(), true));
    Ok(())
}

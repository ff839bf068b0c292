//! What the conformance suite cannot show of closing, of a token's function, and of the operations of a service.

use std::{
    convert::Infallible,
    future::{pending, ready},
    panic::{RefUnwindSafe, UnwindSafe},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use queen_client::{Client, Config, DeadLetters, Error, Message, Pop, Push, Transaction, Work};
use serde_json::json;
use tokio::time::timeout;

use super::{LONG, assert_echoes, client_of, code, joined, start_call, start_echo, until};
use crate::common::{Broker, SECRET, TIMEOUT, in_s, token};

#[tokio::test]
async fn a_close_in_a_handler_lets_that_finish_and_then_fails_what_is_open() -> Result<(), Error> {
    let broker = Broker::start(&[]);
    let client = client_of(&broker);
    let (call, popper) = (start_call(&client, "nobody", 1), client.clone());
    let pop = tokio::spawn(async move { popper.pop(Pop::new("empty").wait(LONG)).await });
    until("an open request", || broker.open_requests() == 1).await;
    client.push("jobs", &1).await?;
    let handler = async |_| {
        client.close().await;
        client.push("out", &2).await.map(drop)
    };
    timeout(TIMEOUT, client.work("jobs", handler)).await.expect("it stops")?;
    assert_eq!([code(joined(call).await), code(joined(pop).await)], ["closed", "closed"]);
    assert_eq!(client_of(&broker).pop("out").await?.len(), 1);
    until("closed connections", || broker.connections() == 1).await;
    Ok(())
}

#[tokio::test]
async fn a_close_drops_a_handler_that_outlasts_the_timeout() -> Result<(), Error> {
    let broker = Broker::start(&[]);
    client_of(&broker).push_ephemeral("q", &1).await?;
    let client = Client::new(Config::from(broker.url()).timeout(Duration::from_secs(1)))?;
    let handler = async |_: u8| {
        client.close().await;
        pending::<Result<(), Infallible>>().await
    };
    timeout(TIMEOUT, client.serve("q", handler)).await.expect("it stops")
}

#[tokio::test]
async fn requests_outlive_a_failure_of_the_tokens_function_and_share_its_token() -> Result<(), Error> {
    let broker = Broker::start(&[("JWT_ENABLED", "true"), ("JWT_SECRET", SECRET)]);
    let asks = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&asks);
    let function = move || match counted.fetch_add(1, Relaxed) {
        0 => ready(Err("as asked")),
        1 => panic!("as asked"),
        2 => ready(Ok("a\r\nb: c".to_owned())),
        3 => ready(Ok("stale".to_owned())),
        _ => ready(Ok(token(&json!({ "role": "read-write", "exp": in_s(3600) })))),
    };
    let client = Client::new(Config::from(broker.url()).timeout(LONG).token_with(function))?;
    start_echo(&client);
    tokio::join!(client.push("q", &1), assert_echoes(&client, 20)).0?;
    assert_eq!(asks.load(Relaxed), 5);

    let config = Config::from(broker.url()).timeout(Duration::from_millis(100));
    let client = Client::new(config.token_with(pending::<Result<String, Infallible>>))?;
    assert_eq!(code(client.push_ephemeral("q", &1).await), "token_unavailable");
    Ok(())
}

#[tokio::test]
async fn wrong_arguments_are_refused_also_in_a_spawned_task() {
    fn is_unwind_safe(_: &(impl UnwindSafe + RefUnwindSafe)) {}
    let broker = Broker::start(&[]);
    let client = client_of(&broker);
    let task = tokio::spawn(async move {
        client.push_ephemeral("q", &1).await?;
        let ephemeral: Message = client.pop_ephemeral("q").await?.remove(0);
        is_unwind_safe(&ephemeral);
        let codes = [
            code(client.push_many(Push::new("q").transaction_id("t"), [1, 2]).await),
            code(client.schedule("q", "key", &1, Duration::MAX).await),
            code(client.transaction(Transaction::new().ack(&ephemeral)).await),
            code(client.dead_letters(DeadLetters::new("q").limit(0)).await),
            code(client.request("HEAD", "/health", None).await),
            code(client.work(Work::new("q").time_limit(Duration::ZERO), |_| ready(Ok::<_, Error>(()))).await),
        ];
        assert_eq!(codes, ["invalid_input"; 6]);
        Ok::<_, Error>(())
    });
    joined(task).await.expect("an ephemeral message");
}

#[tokio::test]
async fn a_push_does_not_fail_with_an_older_one_of_its_batch() -> Result<(), Error> {
    let broker = Broker::start(&[]);
    let client = Client::new(Config::from(broker.url()).timeout(Duration::from_secs(4)))?;
    let start = |payload: u8| {
        let client = client.clone();
        tokio::spawn(async move { client.push("q", &payload).await })
    };
    broker.signal(rustix::process::Signal::STOP);
    // Two take the lanes, so the third waits there with the young one.
    let mut old = Vec::new();
    for pause_ms in [20, 200, 3000] {
        old.push(start(0));
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
    }
    let young = start(1);
    for push in old {
        code(joined(push).await);
    }
    broker.signal(rustix::process::Signal::CONT);
    joined(young).await.map(drop)
}

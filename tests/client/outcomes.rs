//! Deadlines, reasons and workers' errors in our own client. An older broker has none of these, so they are not in `thin`.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use queen_client::{Call, Client, Config, Error, Request, Serve, WorkerError};
use tokio::time::{sleep, timeout};

use crate::common::{Broker, TIMEOUT};

const LONG: Duration = Duration::from_secs(240);

fn client_of(urls: impl IntoIterator<Item = String>) -> Client {
    Client::new(Config::new(urls).deadline(LONG)).expect("a client")
}

async fn failure(client: &Client, call: Call<'_>, payload: &str) -> Error {
    timeout(TIMEOUT, client.call::<String>(call, &payload)).await.expect("an early end").expect_err("an error")
}

#[tokio::test]
async fn a_caller_learns_at_once_how_a_handler_has_failed() -> Result<(), Error> {
    let broker = Broker::start(&[("QUEEN_MAX_BODY_BYTES", "10000")]);
    let client = client_of([broker.url()]);
    let (one, other) = (client.clone(), client.clone());
    tokio::spawn(async move { one.serve("plain", async |_: String| Err::<(), _>("a secret")).await });
    let handler = async |request: Request<String>| match &*request.payload {
        "own" => Err(WorkerError::new("no_such_customer", "7 is unknown")),
        "large" => Ok("x".repeat(20_000)),
        _ => Ok(format!("{:?} {}", request.headers, request.deadline().is_some_and(|left| left <= LONG))),
    };
    tokio::spawn(async move { other.serve_calls("q", handler).await });

    let own = failure(&client, "q".into(), "own").await;
    assert_eq!((&*own.code, own.status), ("worker_error", Some(422)));
    assert_eq!(
        own.worker_error.map(|it| (it.code, it.message)),
        Some(("no_such_customer".into(), "7 is unknown".into()))
    );
    for (queue, reason) in [("plain", "handler_failed"), ("q", "reply_refused")] {
        let error = failure(&client, queue.into(), "large").await;
        assert_eq!((&*error.code, error.reason.as_deref()), ("no_reply", Some(reason)));
        assert!(!error.to_string().contains("secret"));
    }
    let seen: String = client.call(Call::new("q").headers(&[("traceparent", "00-1")]), &"look").await?;
    assert_eq!(seen, r#"{"traceparent": "00-1"} true"#);
    Ok(())
}

#[tokio::test]
async fn a_call_without_a_worker_fails_fast_or_at_its_deadline_and_never_runs() -> Result<(), Error> {
    let broker = Broker::start(&[]);
    let (client, call) = (client_of([broker.url()]), Call::new("q").deadline(Duration::from_millis(100)));
    assert_eq!(failure(&client, call, "late").await.reason.as_deref(), Some("timeout"));
    let refusal =
        async { while failure(&client, call.fail_fast(true), "late").await.reason.as_deref() != Some("no_worker") {} };
    timeout(TIMEOUT, refusal).await.expect("the broker knows its workers");

    let (worker, runs) = (client.clone(), AtomicU64::new(0));
    tokio::spawn(async move { worker.serve("q", async |_: String| Ok::<_, Error>(runs.fetch_add(1, Relaxed))).await });
    assert_eq!(client.call::<u64>("q", &"first").await?, 0);
    Ok(())
}

/// tests/python/clients/test_own_restarts.py runs it against the brokers in `QUEEN_TEST_URLS`, until it closes the input.
#[tokio::test]
async fn calls_of_uneven_length_all_get_their_replies() -> Result<(), Error> {
    let goes_on = Arc::new(AtomicBool::new(false));
    let (urls, longest_ms, _broker) = if let Ok(urls) = std::env::var("QUEEN_TEST_URLS") {
        goes_on.store(true, Relaxed);
        let goes_on = Arc::clone(&goes_on);
        std::thread::spawn(move || goes_on.store(io::read_to_string(io::stdin()).is_err(), Relaxed));
        (urls, 3000, None)
    } else {
        let broker = Broker::start(&[]);
        (broker.url(), 30, Some(broker))
    };
    let [client, worker] = [(); 2].map(|()| client_of(urls.split(',').map(str::to_owned)));
    let mut callers = Vec::new();
    for number in 0..18_u64 {
        let (queue, client, worker, goes_on) =
            (format!("rust-{}", number % 6), client.clone(), worker.clone(), Arc::clone(&goes_on));
        if number < 6 {
            let (queue, work) = (queue.clone(), async |ms: u64| {
                sleep(Duration::from_millis(ms)).await;
                Ok::<_, Error>(ms)
            });
            tokio::spawn(async move { worker.serve(Serve::new(&queue), work).await });
        }
        callers.push(tokio::spawn(async move {
            for round in (0..).take_while(|&round| round < 3 || goes_on.load(Relaxed)) {
                let ms = (number + 18 * round) * 787 % longest_ms;
                assert_eq!(client.call::<u64>(Call::new(&queue).deadline(TIMEOUT), &ms).await?, ms);
            }
            Ok::<_, Error>(())
        }));
    }
    for caller in callers {
        caller.await.expect("no panic")?;
    }
    Ok(())
}

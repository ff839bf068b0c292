//! `call` and `serve` at one healthy broker.

use std::{cell::Cell, collections::HashMap, time::Duration};

use queen_client::{Call, Client, Config, Error, PopEphemeral, Serve};
use serde_json::{Value, value::RawValue};
use tokio::sync::Semaphore;

use super::{assert_echoes, client_of, code, joined, start_call, start_echo, until};
use crate::common::{Broker, eventually};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_share_one_connection_and_a_slow_one_holds_up_no_other() {
    let broker = Broker::start(&[]);
    let client = client_of(&broker);
    let mut slow = Vec::new();
    for count in 1..=3 {
        slow.push(start_call(&client, "nobody", 1));
        until("an open request", || broker.open_requests() == count).await;
    }
    until("one connection, and that which asks", || broker.connections() == 2).await;
    start_echo(&client);
    assert_echoes(&client, 1000).await;
    assert!(slow.iter().all(|call| !call.is_finished()));
}

#[tokio::test]
async fn large_calls_leave_a_connection_for_small_ones() {
    let broker = Broker::start(&[]);
    let client = client_of(&broker);
    for _ in 0..257 {
        start_call(&client, "nobody", "x".repeat(61_000));
    }
    until("open requests", || broker.open_requests() >= 128).await;
    start_echo(&client);
    assert_echoes(&client, 1).await;
}

#[tokio::test]
async fn handlers_that_never_suspend_do_not_hold_back_earlier_replies() -> Result<(), Error> {
    let broker = Broker::start(&[]);
    let client = client_of(&broker);
    // The first pop takes one, and the next both others.
    for number in 0..3 {
        start_call(&client, "q", number);
    }
    until("queued requests", || broker.connect().get("/api/v1/ephemeral/queues/q/depth").json()["pending"] == 3).await;
    let has_seen_reply = Cell::new(false);
    let handler = async |text: String| {
        if text == "1" {
            std::thread::sleep(Duration::from_millis(10));
        } else if text == "2" {
            client.stop_workers();
            eventually("the first reply", || (broker.open_requests() == 1).then(|| has_seen_reply.set(true)));
        }
        Ok::<_, Error>(text)
    };
    client.serve("q", handler).await?;
    assert!(has_seen_reply.get());
    Ok(())
}

#[tokio::test]
async fn any_json_comes_back() -> Result<(), Error> {
    let broker = Broker::start(&[]);
    let client = client_of(&broker);
    start_echo(&client);
    let (deep, long) = ("[".repeat(100) + &"]".repeat(100), format!("\"{}\"", "é".repeat(1 << 20)));
    for json in ["null", "1e999", r#"{"status":500,"id":0}"#, "[1,\n\"\\n\"]", &deep, &long] {
        let reply: Box<RawValue> = client.call("echo", &RawValue::from_string(json.into()).expect("JSON")).await?;
        assert!(reply.get() == json.replace('\n', " "), "{json:.40}");
    }
    assert_eq!(code(client.call::<u8>("echo", "text").await), "bad_payload");
    assert_eq!(code(client.call::<Value>("echo", &HashMap::from([((1, 2), 3)])).await), "invalid_input");
    Ok(())
}

#[tokio::test]
async fn a_bad_call_harms_neither_its_batch_nor_open_calls() {
    let broker = Broker::start(&[("QUEEN_MAX_BODY_BYTES", "65536")]);
    let client = client_of(&broker);
    let open = start_call(&client, "echo", "open");
    until("an open request", || broker.open_requests() == 1).await;
    let good = start_call(&client, "echo", "good");
    let bad =
        [("_inbox.x", 1, "reserved_name"), ("", 1, "ephemeral_bad_request"), ("echo", 70_000, "payload_too_large")];
    for (call, expected) in bad.map(|(queue, bytes, code)| (start_call(&client, queue, "x".repeat(bytes)), code)) {
        assert_eq!(code(joined(call).await), expected);
    }
    start_echo(&client);
    assert_eq!(joined(open).await.expect("a reply"), "open");
    assert_eq!(joined(good).await.expect("a reply"), "good");
}

#[tokio::test]
async fn open_calls_are_bounded_and_dropped_ones_leave_nothing_on_either_side() {
    let broker = Broker::start(&[]);
    let client = client_of(&broker);
    let kept = start_call(&client, "echo", "kept");
    // The second round only reaches the bound if the client has freed every call of the first.
    for queue in ["first", "second"] {
        let calls: Vec<_> = (0..8200).map(|_| start_call(&client, queue, 1)).collect();
        until("the bound", || broker.open_requests() == 8192).await;
        let one_more = Call::new(queue).timeout(Duration::from_millis(10));
        assert_eq!(code(client.call::<u8>(one_more, &1).await), "unreachable");
        calls.iter().for_each(|call| call.abort());
        until("cancelled requests", || broker.open_requests() == 1).await;
    }
    let worker = start_echo(&client);
    assert_eq!(joined(kept).await.expect("a reply"), "kept");
    worker.abort();
    drop(client);
    until("closed connections", || broker.connections() == 1 && broker.parked() == 0).await;
    until("no task", || tokio::runtime::Handle::current().metrics().num_alive_tasks() == 0).await;
}

#[tokio::test]
async fn a_slow_or_failing_handler_harms_no_other_request() {
    let broker = Broker::start(&[("QUEEN_MAX_BODY_BYTES", "65536")]);
    let client = client_of(&broker);
    let handler = async |text: String| match &*text {
        "slow" => std::future::pending().await,
        "fails" => Err("as asked"),
        "panics" => panic!("as asked"),
        "large" => Ok("x".repeat(70_000).into()),
        "deep" => Ok((0..200).fold(Value::Null, |inner, _| vec![inner].into())),
        _ => Ok(Value::from(text)),
    };
    client.push_ephemeral("echo", &7).await.expect("a message of another type");
    client.push_ephemeral("echo", "text").await.expect("a message without an inbox");
    let bad = ["slow", "fails", "panics", "large", "deep"].map(|text| start_call(&client, "echo", text));
    tokio::select! {
        result = client.serve(Serve::new("echo").concurrency(8), handler) => panic!("{result:?}"),
        () = assert_echoes(&client, 100) => {}
    }
    assert!(!bad[0].is_finished());
    // An older broker takes no error from a worker, and leaves the others open too.
    for call in bad.into_iter().filter(tokio::task::JoinHandle::is_finished) {
        assert_eq!(code(joined(call).await), "no_reply");
    }
}

#[tokio::test]
async fn a_worker_takes_no_more_than_its_concurrency_and_answers_that_before_it_stops() -> Result<(), Error> {
    let broker = Broker::start(&[]);
    let client = client_of(&broker);
    let calls = [0, 1, 2, 3, 4].map(|number| start_call(&client, "q", number));
    let (started, gate) = (Cell::new(0), Semaphore::new(0));
    let serving = client.serve(Serve::new("q").concurrency(3), async |text: String| {
        started.set(started.get() + 1);
        gate.acquire().await.map(|_| text)
    });
    let stopping = async {
        until("three handlers", || started.get() == 3 && broker.open_requests() == 5).await;
        client.stop_workers();
        gate.add_permits(1);
    };
    tokio::join!(serving, stopping).0?;
    for (number, call) in calls.into_iter().enumerate().take(3) {
        assert_eq!(joined(call).await?, number.to_string());
    }
    assert_eq!(client.pop_ephemeral(PopEphemeral::new("q").batch(9)).await?.len(), 2);
    Ok(())
}

#[tokio::test]
async fn errors_have_the_code_the_status_and_the_delay_of_the_broker() {
    let broker = Broker::start(&[("QUEEN_EPHEMERAL_RATE", "1")]);
    let client = client_of(&broker);
    let mut seen = HashMap::new();
    let collecting = async {
        while !seen.contains_key("no_reply") || !seen.contains_key("rate_limited") {
            let call = Call::new("nobody").partition("p").timeout(Duration::from_millis(20));
            let error = client.call::<u8>(call, &1).await.expect_err("no worker");
            seen.insert(error.code, (error.status, error.retry_after));
        }
        loop {
            if let Err(error) = client.push_ephemeral("q", &1).await {
                return error;
            }
        }
    };
    let of_push = tokio::time::timeout(crate::common::TIMEOUT, collecting).await.expect("these errors");
    assert_eq!(seen["no_reply"], (Some(504), None));
    assert_eq!(seen["rate_limited"], (Some(429), Some(Duration::from_secs(1))));
    assert_eq!(seen[&of_push.code], (of_push.status, of_push.retry_after));
    let left = client.pop_ephemeral("nobody").await.expect("the request");
    assert_eq!(left[0].partition, "p");

    let handler = async |()| Ok::<_, Error>(());
    assert_eq!(code(client.serve("_inbox.x", handler).await), "reserved_name");
    assert_eq!(code(client.serve(Serve::new("q").concurrency(0), handler).await), "invalid_input");
}

#[test]
fn malformed_urls_and_tokens_are_refused() {
    for url in
        ["localhost:1", "http://", "http://localhost:x", "http://a@localhost", "http://localhost/\r\n", "unix://"]
    {
        assert_eq!(code(Client::new(url)), "invalid_input", "{url}");
    }
    assert_eq!(code(Client::new(Config::new([""; 0]))), "invalid_input");
    assert_eq!(code(Client::new(Config::from("http://localhost").token("a\r\nb: c"))), "invalid_input");
    Client::new(Config::new(["http://[::1]", "http://[::1]:1/queen/"])).expect("a client");
}

#[tokio::test]
async fn uneven_handlers_take_one_connection_and_about_one_request_for_each_call() {
    const CALLERS: u64 = 16;
    const CALLS: u64 = 1600;
    let broker = Broker::start(&[("QUEEN_DATA_SHARDS", "1")]);
    let (caller, worker) = (client_of(&broker), client_of(&broker));
    let handler = async |number: u64| {
        tokio::time::sleep(Duration::from_micros(number * 7919 % 5000)).await;
        Ok::<_, Error>(number)
    };
    tokio::spawn(async move { worker.serve("q", handler).await });
    let mut callers = tokio::task::JoinSet::new();
    for first in 0..CALLERS {
        let caller = caller.clone();
        callers.spawn(async move {
            for number in (first..CALLS).step_by(CALLERS as usize) {
                assert_eq!(caller.call::<u64>("q", &number).await.expect("a reply"), number);
            }
        });
    }
    callers.join_all().await;
    until("one connection each, and that which asks", || broker.connections() == 3).await;
    let requests = broker.counter(r#"queen_shard_request_duration_seconds_count{shard="0",route="serve"}"#);
    assert!(requests <= CALLS + CALLS / 20, "{requests}");
    assert!(!broker.connect().get("/metrics/prometheus").text().contains(r#"route="exchange"#));
}

//! Every limit that the operator can set for queues, memory, rates, waiting pops and connections, made small and then
//! reached. Each has a documented error.

use std::{net::TcpStream, process::Command};

use crate::common::{Broker, Connection, Response, allow_open_files, cpus, eventually, payloads, request};
use queen_testing::{free_port, short_or_long};
use serde_json::{Value, json};

#[test]
fn every_limit_has_its_own_error_code_and_existing_queues_keep_working() {
    let broker = Broker::start(&[
        ("QUEEN_EPHEMERAL_MAX_QUEUES", "4"),
        ("QUEEN_EPHEMERAL_MAX_PARTITIONS_PER_QUEUE", "2"),
        ("QUEEN_EPHEMERAL_MAX_GROUPS_PER_QUEUE", "2"),
        ("QUEEN_EPHEMERAL_QUEUE_MAX_LENGTH", "3"),
    ]);
    let mut client = broker.connect();
    let refused = |code: &str| (429, code.to_owned());

    client.push_all("q", &[json!(1), json!(2), json!(3)]);
    assert_eq!(client.try_push("q", &[json!(4)]).failure(), refused("queue_full"));

    for group in ["a", "b"] {
        assert_eq!(client.pop(&format!("queue=q&group={group}")).len(), 1);
    }
    assert_eq!(client.get("/api/v1/ephemeral/pop?queue=q&group=c").failure(), refused("group_limit"));

    client.push_to("p", "a", json!(1));
    client.push_to("p", "b", json!(1));
    let third = json!({ "queue": "p", "partition": "c", "messages": [{ "payload": 1 }] });
    assert_eq!(client.post("/api/v1/ephemeral/push", third.to_string()).failure(), refused("partition_limit"));

    // The limit applies to all shards together. Once it is reached, the existing queues stay.
    let rejected =
        (0..100).map(|index| client.try_push(&format!("many-{index}"), &[json!(1)])).find(|r| r.status != 201);
    assert_eq!(rejected.expect("an error at the limit").failure(), refused("queue_limit"));
    assert!(broker.listing().len() <= 4);
    assert_eq!(client.pop("queue=q&batch=10&group=a").len(), 2);
}

/// A pop with a wrong group name creates a group that nobody reads, which can block the queue.
#[test]
fn a_full_queue_names_the_group_that_blocks_it_and_works_once_that_is_deleted() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    client.configure("q", &json!({ "maxLength": 3 }));
    let slow = "de\"bug\u{e9}";
    assert!(client.pop("queue=q&group=de%22bug%C3%A9").is_empty());
    client.push_all("q", &[json!(1), json!(2), json!(3)]);
    assert_eq!(client.pop("queue=q&group=main&batch=10&autoAck=true").len(), 3);
    let refused = client.try_push("q", &[json!(4)]);
    assert_eq!(refused.failure(), (429, "queue_full".to_owned()));
    let error = refused.json()["error"].as_str().expect("a sentence").to_owned();
    assert!(error.contains(&format!("group {slow:?} has 3 messages still to consume")), "{error}");
    let target = "/api/v1/ephemeral/queues/q/groups/de%22bug%C3%A9";
    let dropped = client.request("DELETE", target, b"");
    assert_eq!(dropped.json(), json!({ "queue": "q", "group": slow, "deleted": true, "dropped": 3 }));
    client.push("q", json!(4));
    let again = client.request("DELETE", target, b"");
    assert_eq!((again.status, &again.json()["deleted"]), (200, &json!(false)));
}

#[test]
fn a_push_past_the_memory_limit_gets_503_until_there_is_room() {
    let broker =
        Broker::start(&[("QUEEN_EPHEMERAL_MAX_BYTES", "4194304"), ("QUEEN_EPHEMERAL_QUEUE_MAX_BYTES", "4194304")]);
    let mut client = broker.connect();
    let payload = [json!("x".repeat(100_000))];
    // Four queues, so that the node is full before any of them reaches its own limit.
    let rejected =
        (0..100).map(|n| client.try_push(&format!("q-{}", n % 4), &payload)).find(|response| response.status != 201);
    let rejected = rejected.expect("a full node");
    assert_eq!(rejected.failure(), (503, "ephemeral_unavailable".to_owned()));
    for n in 0..4 {
        assert!(!client.pop(&format!("queue=q-{n}&batch=10000&autoAck=true")).is_empty());
    }
    client.push_all("q-0", &payload);
}

#[test]
fn a_waiting_pop_past_the_limit_gets_429_until_others_have_ended() {
    let broker = Broker::start(&[("QUEEN_EPHEMERAL_MAX_PARKED", "20")]);
    let waiting: Vec<Connection> = (0..20)
        .map(|index| {
            let mut connection = broker.connect();
            connection.send_pop(&format!("queue=q-{index}&wait=true&timeout=300000"));
            connection
        })
        .collect();
    eventually("20 waiting pops", || (broker.parked() == 20).then_some(()));
    let target = "/api/v1/ephemeral/pop?queue=one-more&wait=true&timeout=300000";
    assert_eq!(broker.connect().get(target).failure(), (429, "parked_limit".to_owned()));
    drop(waiting);
    eventually("the end of the waiting pops", || (broker.parked() == 0).then_some(()));
    let mut client = broker.connect();
    client.send_pop("queue=one-more&wait=true&timeout=300000&autoAck=true");
    broker.connect().push("one-more", json!(1));
    assert_eq!(client.popped().len(), 1);
}

#[test]
fn a_connection_past_the_limit_gets_503_and_is_closed() {
    let broker = Broker::start(&[("QUEEN_HTTP_MAX_CONNECTIONS", "20")]);
    let mut crowd: Vec<Connection> = Vec::new();
    let rejected = eventually("a full broker", || {
        let mut connection = broker.connect();
        let _ = connection.try_send(request("GET", "/health", &[], b""));
        match connection.try_response() {
            Ok(response) if response.status == 200 => {
                crowd.push(connection);
                None
            }
            refused => Some(refused),
        }
    });
    // If the client sends its request before the broker rejects the connection, it may see the reset first.
    if let Ok(rejected) = rejected {
        assert_eq!(rejected.failure(), (503, "overloaded".to_owned()));
    }
    assert!(crowd.len() <= 20, "{} connections", crowd.len());
    assert!(crowd.iter_mut().all(|client| client.get("/health").status == 200), "existing connections are served");
    drop(crowd);
    eventually("room for another connection", || {
        let mut connection = broker.connect();
        connection.try_send(request("GET", "/health", &[], b"")).ok()?;
        connection.try_response().ok().filter(|response| response.status == 200)
    });
}

#[test]
fn livez_is_answered_when_the_connections_are_used_up() {
    for start in [Broker::start, Broker::start_tls] {
        let broker = start(&[("QUEEN_HTTP_MAX_CONNECTIONS", "4")]);
        let status_of = |connection: &mut Connection, path| {
            connection.try_send(request("GET", path, &[], b"")).ok()?;
            Some(connection.try_response().ok()?.status)
        };
        let mut crowd = Vec::new();
        eventually("a full broker", || {
            let mut connection = broker.connect();
            crowd.extend((status_of(&mut connection, "/health")? == 200).then_some(connection));
            (crowd.len() == 4).then_some(())
        });
        let _silent: Vec<_> = (0..50).map(|_| Connection::open(broker.address())).collect();
        // Such a connection has only a second for its request.
        for (path, status) in [("/livez", 200), ("/livez?verbose", 200), ("/livezz", 503), ("/readyz", 503)] {
            eventually(path, || (status_of(&mut broker.connect(), path)? == status).then_some(()));
        }
    }
}

#[test]
fn livez_is_answered_when_http_and_kafka_together_use_up_the_open_files() {
    let (directory, kafka) = (tempfile::tempdir().unwrap(), format!("127.0.0.1:{}", free_port()));
    let mut program = Command::new("prlimit");
    program.args(["--nofile=400", env!("CARGO_BIN_EXE_queen")]);
    let settings = [
        ("QUEEN_DATA_CPUS", &*cpus(1)),
        ("QUEEN_DATA_SHARDS", "1"),
        ("QUEEN_KAFKA", "true"),
        ("QUEEN_KAFKA_ADDR", &kafka),
        ("QUEEN_KAFKA_ADVERTISED_ADDR", &kafka),
    ];
    let broker = queen_testing::Broker::start(program, directory.path(), settings);
    broker.wait_until_healthy();
    let _room = allow_open_files(600);
    let mut of_http: Vec<_> = (0..100).map(|_| broker.connect()).collect();
    assert!(of_http.iter_mut().all(|connection| connection.get("/health").status == 200));
    let _of_kafka: Vec<_> = (0..400).map(|_| TcpStream::connect(&kafka).unwrap()).collect();
    eventually("a refusal", || broker.log().contains("the limit of open files is nearly reached").then_some(()));
    eventually("/livez", || {
        let mut probe = broker.connect();
        probe.try_send(request("GET", "/livez", &[], b"")).ok()?;
        probe.try_response().ok().filter(|response| response.status == 200)
    });
}

#[test]
fn a_push_past_the_rate_limit_gets_429_with_retry_after() {
    let broker = Broker::start(&[("QUEEN_EPHEMERAL_RATE", "10"), ("QUEEN_EPHEMERAL_BURST", "20")]);
    let mut client = broker.connect();
    let rejected =
        (0..1_000).map(|_| client.try_push("q", &vec![json!(1); 10])).find(|response| response.status != 201);
    let rejected = rejected.expect("an error after the burst");
    assert_eq!(rejected.failure(), (429, "rate_limited".to_owned()));
    let after: u64 = rejected.header("retry-after").and_then(|s| s.parse().ok()).expect("Retry-After in seconds");
    assert!(after >= 1);
    eventually("a push within the rate", || (client.try_push("q", &[json!(1)]).status == 201).then_some(()));
}

/// Both requests are answered, even with more than 16 KiB behind the waiting pop.
#[test]
fn requests_of_any_size_can_wait_behind_a_waiting_pop() {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    client.send_pop("queue=q&wait=true&timeout=300000&autoAck=true");
    eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
    let large = json!({ "queue": "other", "messages": [{ "payload": "x".repeat(200_000) }] }).to_string();
    client.send(request("POST", "/api/v1/ephemeral/push", &[], large.as_bytes()));
    client.send(request("GET", "/health", &[], b""));
    broker.connect().push("q", json!(1));
    assert_eq!(payloads(&client.popped()), [json!(1)]);
    assert_eq!((client.response().status, client.response().status), (201, 200));
}

#[test]
fn a_disconnect_is_noticed_behind_a_large_request() {
    let broker = Broker::start(&[]);
    // Less and more than the kernel buffers for a broker that does not read.
    for (bytes, is_killed) in [(40_000, false), (200_000, true)] {
        let mut client = broker.connect();
        client.send_pop("queue=q&wait=true&timeout=300000");
        eventually("a waiting pop", || (broker.parked() == 1).then_some(()));
        client.send(request("POST", "/api/v1/ephemeral/push", &[], &vec![b' '; bytes]));
        if is_killed {
            client.reset()
        } else {
            drop(client)
        }
        eventually("the end of the waiting pop", || (broker.parked() == 0).then_some(()));
    }
    let mut client = broker.connect();
    client.push("q", json!(1));
    assert_eq!(client.pop("queue=q")[0].attempts, 1, "not delivered before");
}

/// Pushes `count` messages of `bytes` each to the queue `large`.
fn push_large(broker: &Broker, count: usize, bytes: usize) {
    let messages = vec![format!(r#"{{"payload":"{}"}}"#, "x".repeat(bytes)); count].join(",");
    let body = format!(r#"{{"queue":"large","messages":[{messages}]}}"#);
    let (_, pushed) = broker.first_response(request("POST", "/api/v1/ephemeral/push", &[], body.as_bytes()));
    assert_eq!(pushed.status, 201, "{}", pushed.text());
}

/// The attempts of each message in the response to a pop. Long strings are skipped, since parsing them is slow.
fn attempts(response: &Response) -> Vec<u64> {
    assert_eq!(response.status, 200, "{}", response.text());
    let parts: Vec<_> = response.text().split('"').map(|part| if part.len() > 1_000 { "" } else { part }).collect();
    let body: Value = serde_json::from_str(&parts.join("\"")).expect("JSON");
    body["messages"].as_array().expect("messages").iter().filter_map(|message| message["attempts"].as_u64()).collect()
}

/// Otherwise clients that do not read could use up the broker's memory.
#[test]
fn unread_responses_stay_within_their_memory_budget() {
    // A response is charged after it is built, and the allocator keeps freed memory for a second. On two shards that
    // takes 45 to 95 MiB.
    const UNCHARGED_BYTES: u64 = 128 << 20;
    let (budget_bytes, clients): (u64, u64) = short_or_long((32 << 20, 16), (128 << 20, 60));
    let broker = Broker::start(&[("QUEEN_HTTP_MAX_UNSENT_BYTES", &budget_bytes.to_string())]);
    let mut ordinary = broker.connect();
    push_large(&broker, 14, 1_000_000);
    let before = broker.resident_bytes();
    let pop = |group: u64| format!("queue=large&batch=100&group=g{group}");
    let mut silent: Vec<Connection> = (0..clients)
        .map(|group| {
            let mut client = broker.connect();
            client.send_pop(&pop(group));
            client
        })
        .collect();
    let mut answered = clients;
    eventually("a response for every client", || {
        answered += 1;
        ordinary.push("small", json!(1));
        assert_eq!(ordinary.pop("queue=small&autoAck=true").len(), 1, "other clients are served as before");
        let grown = broker.resident_bytes().saturating_sub(before);
        assert!(grown <= budget_bytes + UNCHARGED_BYTES, "{grown} bytes");
        (broker.counter("queen_process_pop_requests_total") == answered).then_some(())
    });
    assert!(broker.counter("queen_http_unsent_refused_total") > 0);

    // A client that reads after all gets either the whole response or an error that tells it to retry.
    let mut refused = Vec::new();
    for (group, client) in silent.iter_mut().enumerate() {
        let answer = client.response();
        if answer.status == 200 {
            assert_eq!(attempts(&answer), [1; 14]);
        } else {
            assert_eq!(answer.failure(), (503, "overloaded".to_owned()));
            refused.push(group as u64);
        }
    }
    for group in refused.into_iter().take(short_or_long(1, 3)) {
        ordinary.send_pop(&pop(group));
        assert_eq!(attempts(&ordinary.response()), [1; 14], "not delivered before");
    }
    eventually("an empty buffer of unsent responses", || {
        (broker.counter("queen_http_unsent_bytes") == 0).then_some(())
    });
}

/// A limit must not keep a message from its consumer for good, nor consume a message that the client does not get.
#[test]
fn a_response_larger_than_the_budget_is_sent_if_it_is_the_only_one() {
    const LIMIT: (&str, &str) = ("QUEEN_HTTP_MAX_ANSWER_BYTES", "1048576");
    let broker = Broker::start(&[LIMIT, ("QUEEN_HTTP_MAX_UNSENT_BYTES", LIMIT.1)]);
    let mut client = broker.connect();
    push_large(&broker, 1, 14_000_000);
    client.push("large", json!(2));
    let item = json!({ "items": [{ "queue": "durable", "payload": 1 }] }).to_string();
    assert_eq!(client.post("/api/v1/push", item).status, 201);

    let mut silent = broker.connect();
    silent.send_pop("queue=large&batch=100");
    let unsent = || broker.counter("queen_http_unsent_bytes");
    eventually("an exhausted budget", || (unsent() == 1_048_576).then_some(()));
    let pop = "/api/v1/pop/queue/durable?autoAck=true&wait=false";
    assert_eq!(client.get(pop).failure(), (503, "overloaded".to_owned()));
    // Operations that succeeded are confirmed, however long the response is.
    let items: Vec<_> = (0..1_000).map(|number| json!({ "queue": "many", "payload": number })).collect();
    let answer = client.post("/api/v1/push", json!({ "items": items }).to_string());
    assert!(answer.status == 201 && answer.body.len() > 100_000, "{answer:?}");

    assert_eq!(attempts(&silent.response()), [1], "the first message, and none that exceeds the limit");
    eventually("room", || (unsent() == 0).then_some(()));
    assert_eq!(client.get(pop).json()["messages"][0]["data"], 1);
}

/// Otherwise a client could keep a response in memory for as long as it likes.
#[test]
fn a_slow_reader_is_disconnected_and_its_messages_are_requeued() {
    let broker = Broker::start(&[("QUEEN_HTTP_IDLE_TIMEOUT_MS", "1000"), ("QUEEN_HTTP_MIN_READ_RATE", "1000000")]);
    push_large(&broker, 14, 1_000_000);
    let pop = request("GET", "/api/v1/ephemeral/pop?queue=large&batch=100", &[], b"");
    let (mut slow, _) = broker.first_response([request("GET", "/health", &[], b""), pop.clone()].concat());
    eventually("the end of the slow connection", || {
        let _read = slow.read_some(2_000);
        (broker.counter("queen_http_slow_readers_total") == 1).then_some(())
    });
    assert_eq!(attempts(&broker.first_response(pop).1), [1; 14], "not delivered before");
}

//! Requests that take effect once, sent several times at the same moment: to one broker on SQLite, to one on PostgreSQL,
//! and to two that share a database.

use std::sync::Barrier;

use crate::common::{Broker, Connection, Database, Response};
use queen_testing::short_or_long;
use serde_json::{Value, json};

const CLIENTS: usize = 8;

/// One round of a race, with its clients and a name for its queue.
type Race = fn(&mut [Connection], &str);

/// Runs the rounds of a race. The clients are spread over the brokers.
fn run(race: Race, brokers: &[Broker]) {
    let mut clients: Vec<_> = (0..CLIENTS).map(|at| brokers[at % brokers.len()].connect()).collect();
    (0..short_or_long(3, 5)).for_each(|round| race(&mut clients, &format!("brokers{}-{round}", brokers.len())));
}

/// Makes a test of each race for each database.
macro_rules! races {
    ($($race:ident,)*) => {
        mod on_sqlite {
            use super::{Broker, run};
            $(
                #[test]
                fn $race() {
                    run(super::$race, &[Broker::start(&[])]);
                }
            )*
        }

        mod on_postgresql {
            use super::{Broker, Database, run};
            $(
                #[test]
                #[ignore = "needs PostgreSQL: ./test --all"]
                fn $race() {
                    let database = Database::new();
                    let brokers = [(); 2].map(|()| Broker::start(&[("DATABASE_URL", &database.url)]));
                    run(super::$race, &brokers[..1]);
                    run(super::$race, &brokers);
                }
            )*
        }
    };
}

races! {
    simultaneous_redrives_put_each_letter_back_once,
    of_simultaneous_redrives_and_deletions_one_gets_each_letter,
    of_simultaneous_retries_and_deletions_of_a_letter_one_succeeds,
    simultaneous_acks_make_one_dead_letter,
    simultaneous_copies_of_a_transaction_are_committed_once,
}

/// Has all clients send a request at once. `send` gets the client's number.
fn together(clients: &mut [Connection], send: impl Fn(&mut Connection, usize) -> Response + Sync) -> Vec<Response> {
    let (barrier, send) = (&Barrier::new(clients.len()), &send);
    std::thread::scope(|scope| {
        let start = |(at, client)| {
            scope.spawn(move || {
                barrier.wait();
                send(client, at)
            })
        };
        let threads: Vec<_> = clients.iter_mut().enumerate().map(start).collect();
        threads.into_iter().map(|thread| thread.join().expect("a response")).collect()
    })
}

fn ok(response: &Response) -> Value {
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

/// Pushes `count` messages to a partition each, and pops them.
fn leased(client: &mut Connection, queue: &str, count: usize) -> Vec<Value> {
    let items: Vec<_> =
        (0..count).map(|n| json!({ "queue": queue, "partition": format!("p{n}"), "payload": n })).collect();
    assert_eq!(client.post("/api/v1/push", json!({ "items": items }).to_string()).status, 201);
    let popped = ok(&client.get(&format!("/api/v1/pop/queue/{queue}?partitions=0&leaseSeconds=600")));
    let messages = popped["messages"].as_array().expect("messages").clone();
    assert_eq!(messages.len(), count);
    messages
}

fn ack(message: &Value, status: &str) -> Value {
    json!({
        "transactionId": message["transactionId"], "partitionId": message["partitionId"],
        "leaseId": message["leaseId"], "status": status,
    })
}

/// Makes dead letters, and returns their messages.
fn dead(client: &mut Connection, queue: &str, count: usize) -> Vec<Value> {
    let messages = leased(client, queue, count);
    let acks: Vec<_> = messages.iter().map(|message| ack(message, "dlq")).collect();
    ok(&client.post("/api/v1/ack/batch", json!({ "acknowledgments": acks }).to_string()));
    messages
}

/// The number of messages in a queue that nobody has consumed.
fn pending(client: &mut Connection, queue: &str) -> u64 {
    let response = client.get(&format!("/api/v1/resources/queues/{queue}/depth"));
    if response.status == 404 { 0 } else { ok(&response)["pending"].as_u64().expect("a number") }
}

fn sum(responses: &[Response], member: &str) -> u64 {
    responses.iter().filter_map(|response| ok(response)[member].as_u64()).sum()
}

fn simultaneous_redrives_put_each_letter_back_once(clients: &mut [Connection], queue: &str) {
    dead(&mut clients[0], queue, 3);
    let responses =
        together(clients, |client, _| client.post("/api/v1/dlq/redrive", json!({ "queue": queue }).to_string()));
    assert_eq!((sum(&responses, "redriven"), pending(&mut clients[0], queue)), (3, 3), "{queue}");
}

fn of_simultaneous_redrives_and_deletions_one_gets_each_letter(clients: &mut [Connection], queue: &str) {
    dead(&mut clients[0], queue, 3);
    let responses = together(clients, |client, at| match at % 3 {
        0 => client.request("DELETE", &format!("/api/v1/dlq?queue={queue}"), b""),
        _ => client
            .post("/api/v1/dlq/redrive", json!({ "queue": queue, "toQueue": format!("{queue}-{at}") }).to_string()),
    });
    let moved: u64 = (0..CLIENTS).map(|at| pending(&mut clients[0], &format!("{queue}-{at}"))).sum();
    assert_eq!((sum(&responses, "redriven"), moved + sum(&responses, "deleted")), (moved, 3), "{queue}");
}

fn of_simultaneous_retries_and_deletions_of_a_letter_one_succeeds(clients: &mut [Connection], queue: &str) {
    let message = dead(&mut clients[0], queue, 1).remove(0);
    let part = |name: &str| message[name].as_str().expect("text");
    let target = format!("/api/v1/messages/{}/{}", part("partitionId"), part("transactionId"));
    let responses = together(clients, |client, at| match at {
        0 | 1 => client.request("DELETE", &target, b""),
        _ => client.post(&format!("{target}/retry"), ""),
    });
    let winners: Vec<_> = responses.iter().filter(|response| response.status != 404).map(ok).collect();
    let [winner] = &winners[..] else { panic!("{queue}: {winners:?}") };
    assert_eq!(pending(&mut clients[0], queue), u64::from(winner["replayedAs"].is_object()), "{queue}");
}

fn simultaneous_acks_make_one_dead_letter(clients: &mut [Connection], queue: &str) {
    let body = ack(&leased(&mut clients[0], queue, 1)[0], "dlq").to_string();
    let responses = together(clients, |client, _| client.post("/api/v1/ack", &body));
    assert_eq!(responses.iter().filter(|response| ok(response)[0]["dlq"] == true).count(), 1, "{queue}");
    assert_eq!(ok(&clients[0].get(&format!("/api/v1/dlq?queue={queue}")))["total"], 1, "{queue}");
}

fn simultaneous_copies_of_a_transaction_are_committed_once(clients: &mut [Connection], queue: &str) {
    let mut ack = ack(&leased(&mut clients[0], queue, 1)[0], "completed");
    ack["type"] = json!("ack");
    let next = format!("{queue}-next");
    let push = json!({ "type": "push", "queue": next, "payload": 1 });
    let with_id = json!({ "type": "push", "queue": next, "payload": 2, "transactionId": "t" });
    let count = json!({ "op": "incr", "ns": "n", "key": queue, "delta": 1, "forever": true });
    for body in [json!({ "operations": [ack, push] }), json!({ "operations": [with_id], "kv": [count] })] {
        for response in together(clients, |client, _| client.post("/api/v1/transaction", body.to_string())) {
            assert_eq!(ok(&response)["success"], true, "{queue}: {}", response.text());
        }
    }
    assert_eq!(pending(&mut clients[0], &next), 2, "{queue}");
    assert_eq!(ok(&clients[0].get(&format!("/api/v1/kv/n/{queue}")))["value"], 1, "{queue}");
}

//! Our own Rust client, `clients/rust`.

mod calls;
mod failures;
mod queues;
mod services;
mod transports;

use std::{convert::Infallible, fmt::Debug, time::Duration};

use queen_client::{Client, Config, Error};
use serde_json::value::RawValue;
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::common::{Broker, TIMEOUT};

/// Longer than a test waits for anything.
const LONG: Duration = Duration::from_secs(240);

fn client_of(broker: &Broker) -> Client {
    Client::new(Config::from(broker.url()).timeout(LONG)).expect("a client")
}

/// Starts a worker that returns each request of the queue `echo`.
fn start_echo(client: &Client) -> JoinHandle<Result<(), Error>> {
    let client = client.clone();
    tokio::spawn(async move { client.serve("echo", async |payload: Box<RawValue>| Ok::<_, Infallible>(payload)).await })
}

fn start_call(client: &Client, queue: &str, payload: impl ToString) -> JoinHandle<Result<String, Error>> {
    let (client, queue, payload) = (client.clone(), queue.to_owned(), payload.to_string());
    tokio::spawn(async move { client.call(&queue, &payload).await })
}

async fn joined<T>(task: JoinHandle<T>) -> T {
    timeout(TIMEOUT, task).await.expect("the task ends").expect("no panic")
}

/// Makes so many calls at once, and checks that each gets its own reply.
async fn assert_echoes(client: &Client, count: usize) {
    let calls: Vec<_> = (0..count).map(|number| start_call(client, "echo", number)).collect();
    for (number, call) in calls.into_iter().enumerate() {
        assert_eq!(joined(call).await.expect("a reply"), number.to_string());
    }
}

/// Waits for a condition, while the runtime goes on.
async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let polling = async {
        while !holds() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, polling).await.expect(what);
}

#[track_caller]
fn code(result: Result<impl Debug, Error>) -> String {
    result.expect_err("an error").code
}

//! The published Rust client, unmodified, against a cluster of three nodes. It sees the same queue through every node,
//! also when its own node stops.

use std::time::Instant;

use queen_mq::{Config, EphemeralOutcome, EphemeralStatus, Queen, Result, Strategy, ephemeral::Ephemeral};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::{Cluster, ROOMS, three_nodes};
use crate::common::{Broker, TIMEOUT, unique};
use crate::ephemeral::{LONGEST_WAIT, until, woken};

/// One client for each node.
fn clients_of(cluster: &Cluster) -> Vec<Ephemeral> {
    let connect = |broker: &Broker| Queen::connect(Config::new(broker.url())).expect("a client").ephemeral();
    cluster.brokers.iter().map(connect).collect()
}

/// A client that knows all nodes and stays with the first one as long as that answers.
fn failover_client(cluster: &Cluster) -> Ephemeral {
    let urls = cluster.brokers.iter().map(Broker::url);
    Queen::connect(Config::urls(urls).strategy(Strategy::Session)).expect("a client").ephemeral()
}

/// Pops the next message of a room.
async fn next(client: &Ephemeral, queue: &str, room: &str) -> Result<queen_mq::EphemeralBatch> {
    let batch = client.pop(queue).partition(room).group("workers").batch(1).send().await?;
    assert!(batch.len() <= 1, "{batch:?}");
    Ok(batch)
}

#[tokio::test]
async fn a_client_that_changes_nodes_sees_one_queue() -> Result<()> {
    /// Messages per room, and how many of them are in the queue at a time.
    const MESSAGES: usize = 30;
    const AHEAD: usize = 4;
    let cluster = three_nodes(&[]);
    let clients = clients_of(&cluster);
    let at = |node: usize| &clients[node % clients.len()];
    let queue = unique("presence");
    for turn in 0..MESSAGES + AHEAD {
        for (place, room) in ROOMS.into_iter().enumerate() {
            // Each room and each turn uses another node than the one before.
            let node = turn + place;
            if turn < MESSAGES {
                assert_eq!(at(node).push(&queue, turn).partition(room).send().await?.pushed, 1);
            }
            let Some(number) = turn.checked_sub(AHEAD) else { continue };
            let mut batch = next(at(node + 1), &queue, room).await?;
            let seen = |batch: &queen_mq::EphemeralBatch| {
                batch.messages.iter().map(|message| (message.payload.clone(), message.attempts)).collect::<Vec<_>>()
            };
            assert_eq!(seen(&batch), [(json!(number), 1)], "in order, through every node");
            if number % 5 == 0 {
                // A message returned through one node can be popped through another.
                let returned = at(node + 2).ack_with(&batch, EphemeralStatus::Retry, None).await?;
                assert_eq!(returned[0].outcome, EphemeralOutcome::Redelivered);
                batch = next(at(node), &queue, room).await?;
                assert_eq!(seen(&batch), [(json!(number), 2)]);
            }
            let acked = at(node + 2).ack(&batch).await?;
            assert_eq!(acked[0].outcome, EphemeralOutcome::Acked);
        }
    }
    for room in ROOMS {
        for client in &clients {
            assert!(next(client, &queue, room).await?.is_empty(), "each message was delivered once");
        }
    }
    Ok(())
}

#[tokio::test]
async fn request_and_reply_from_the_guide_works_through_three_nodes() -> Result<()> {
    let cluster = three_nodes(&[]);
    let clients = clients_of(&cluster);
    for turn in 0..12_i64 {
        let at = |place: usize| clients[(turn as usize + place) % 3].clone();
        let (worker, replier, requester) = (at(0), at(1), at(2));
        let (queue, inbox) = (unique("rpc-requests"), unique("rpc-inbox"));
        let working = {
            let queue = queue.clone();
            tokio::spawn(async move {
                let batch =
                    woken(worker.pop(&queue).group("workers").wait(true).poll_timeout(LONGEST_WAIT).send()).await?;
                let request = &batch.messages[0].payload;
                let (n, inbox) = (request["n"].as_i64().expect("a number"), request["replyTo"].as_str());
                replier.push(inbox.expect("an inbox"), json!({ "squared": n * n })).send().await?;
                replier.ack(&batch).await
            })
        };
        until("a waiting worker", async || Ok(cluster.brokers.iter().map(Broker::parked).sum::<u64>() == 1)).await?;
        requester.push(&queue, json!({ "n": turn, "replyTo": inbox })).send().await?;
        let reply =
            woken(requester.pop(&inbox).wait(true).poll_timeout(LONGEST_WAIT).commit_on_delivery(true).send()).await?;
        let replies: Vec<_> = reply.messages.iter().map(|message| &message.payload).collect();
        assert_eq!(replies, [&json!({ "squared": turn * turn })]);
        assert_eq!(working.await.expect("the worker")?[0].outcome, EphemeralOutcome::Acked);
    }
    Ok(())
}

/// Repeats a request until it succeeds, as the guide recommends. Every retryable error must state that nothing was
/// done.
async fn retry<T>(mut ask: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match ask().await {
            Err(error) if error.is_retryable() && started.elapsed() < TIMEOUT => {
                assert!(!error.to_string().contains("may have been done"), "{error}");
            }
            answer => return answer,
        }
        // Lets other tasks run and avoids a busy loop.
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_client_fails_over_when_its_node_stops() -> Result<()> {
    /// Messages per room before the stop begins, and after it has ended.
    const MESSAGES: u64 = 25;
    let mut cluster = three_nodes(&[]);
    let (producer, consumer, queue) = (failover_client(&cluster), failover_client(&cluster), unique("presence"));
    let forwarded = |broker: &Broker| broker.counter("queen_ephemeral_forwarded_total");
    let before: Vec<_> = cluster.brokers.iter().map(forwarded).collect();
    let mut pushed = 0;
    let mut acked = vec![Vec::new(); ROOMS.len()];
    let mut stopped_after = None;
    // In each round one message per room is pushed and one popped: before, during and after the stop.
    while stopped_after.is_none_or(|stopped| pushed < stopped + MESSAGES) {
        for room in ROOMS {
            let answer = retry(async || producer.push(&queue, pushed).partition(room).send().await).await?;
            assert_eq!(answer.pushed, 1);
        }
        pushed += 1;
        if pushed == MESSAGES {
            let after: Vec<_> = cluster.brokers.iter().map(forwarded).collect();
            assert!(
                after[0] > before[0] && after[1..] == before[1..],
                "it uses only the first node: {before:?} {after:?}"
            );
            cluster.brokers[0].signal(Signal::TERM);
        }
        for (room, acked) in ROOMS.into_iter().zip(&mut acked) {
            take(&consumer, &queue, room, acked).await?;
        }
        if stopped_after.is_none()
            && let Some(exit) = cluster.brokers[0].exited()
        {
            assert!(exit.success(), "{exit}");
            stopped_after = Some(pushed);
        }
    }
    // Messages whose lease moved with their partition are redelivered, which takes another round.
    let expected: Vec<_> = (0..pushed).map(|number| json!(number)).collect();
    for (room, acked) in ROOMS.into_iter().zip(&mut acked) {
        while take(&consumer, &queue, room, acked).await? {}
        assert_eq!(*acked, expected, "{room}: every message once and in order");
    }
    Ok(())
}

/// Pops the next message of a room and records it once it is acked. Returns whether there was one.
async fn take(client: &Ephemeral, queue: &str, room: &str, acked: &mut Vec<Value>) -> Result<bool> {
    let batch = retry(async || next(client, queue, room).await).await?;
    let Some(message) = batch.messages.first() else { return Ok(false) };
    match retry(async || client.ack(&batch).await).await?[0].outcome {
        EphemeralOutcome::Acked => acked.push(message.payload.clone()),
        // The partition has moved to another node, and the message will be redelivered.
        EphemeralOutcome::Stale => {}
        outcome => panic!("{outcome:?} of {message:?}"),
    }
    Ok(true)
}

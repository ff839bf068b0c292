//! The workers of both Rust clients on one partition with a lease per message. No job ends before all have begun.

use std::{convert::Infallible, sync::Arc};

use queen_client::{Client, Work};
use queen_mq::{Config, Queen};
use serde_json::json;
use tokio::{sync::Barrier, time::timeout};

use crate::common::{Broker, TIMEOUT};

const JOBS: usize = 8;

fn broker_with_jobs() -> Broker {
    let broker = Broker::start(&[]);
    let configure = json!({"queue": "jobs", "options": {"leaseMode": "message", "leaseTime": 600}});
    let push = json!({"items": vec![json!({"queue": "jobs", "payload": 1}); JOBS]});
    assert_eq!(broker.connect().post("/api/v1/configure", configure.to_string()).status, 200);
    assert_eq!(broker.connect().post("/api/v1/push", push.to_string()).status, 201);
    broker
}

#[tokio::test]
async fn the_published_client_runs_the_jobs_of_a_partition_at_once() -> queen_mq::Result<()> {
    let broker = broker_with_jobs();
    let (queen, all_begun) = (Queen::connect(Config::new(broker.url()))?, Arc::new(Barrier::new(JOBS)));
    let workers = [(); JOBS].map(|()| {
        let (queue, all_begun) = (queen.queue("jobs").batch(1).limit(1), Arc::clone(&all_begun));
        let handler = move |_| {
            let all_begun = Arc::clone(&all_begun);
            async move {
                all_begun.wait().await;
                Ok::<_, Infallible>(())
            }
        };
        tokio::spawn(async move { queue.consume(handler).await })
    });
    for worker in workers {
        assert_eq!(timeout(TIMEOUT, worker).await.expect("all jobs begin").expect("no panic")?.acked, 1);
    }
    Ok(())
}

#[tokio::test]
async fn our_client_runs_the_jobs_of_a_partition_at_once() -> Result<(), queen_client::Error> {
    let broker = broker_with_jobs();
    let (client, all_begun) = (Client::new(broker.url())?, Barrier::new(JOBS));
    let working = client.work(Work::new("jobs").concurrency(JOBS), async |_| {
        all_begun.wait().await;
        client.stop_workers();
        Ok::<_, Infallible>(())
    });
    timeout(TIMEOUT, working).await.expect("all jobs begin")
}

//! Who is in the room: everybody there says so again and again, and the broker forgets what is older than a second.
//!
//! Start a broker, then run `cargo run --release --example presence`. QUEEN_URL is the broker's address if it is not
//! http://localhost:6632. In a project of your own, `cargo add queen-mq` brings the client.

use std::time::{Duration, Instant};

use queen_mq::{Ephemeral, EphemeralOptions, Queen, Result};
use serde_json::json;
use tokio::time::sleep;

const ROOM: &str = "example-room";

/// Says that somebody is there until it is aborted.
async fn stay(queues: Ephemeral, name: &str) {
    loop {
        queues.push(ROOM, json!({ "mood": "fine" })).partition(name).send().await.expect("a push");
        sleep(Duration::from_millis(300)).await;
    }
}

/// Looks into the room until exactly these are there. Looking takes no message away.
async fn wait_for(queues: &Ephemeral, expected: &[&str]) -> Result<()> {
    let started = Instant::now();
    loop {
        let depth = queues.depth(ROOM).await?;
        let partitions = depth["partitions"].as_array().expect("a list of partitions");
        let mut present: Vec<&str> = partitions.iter().filter_map(|row| row["partition"].as_str()).collect();
        present.sort_unstable();
        if present == expected {
            println!("present: {present:?}");
            return Ok(());
        }
        assert!(started.elapsed() < Duration::from_secs(30), "{present:?} are there instead of {expected:?}");
        sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let url = std::env::var("QUEEN_URL").unwrap_or_else(|_| "http://localhost:6632".to_owned());
    let queues = Queen::connect_to(url)?.ephemeral();
    queues.configure(ROOM, EphemeralOptions { ttl_seconds: Some(1), ..Default::default() }).await?;
    let [ada, ben] = ["ada", "ben"].map(|name| tokio::spawn(stay(queues.clone(), name)));
    wait_for(&queues, &["ada", "ben"]).await?;
    ben.abort();
    wait_for(&queues, &["ada"]).await?;
    ada.abort();
    wait_for(&queues, &[]).await
}

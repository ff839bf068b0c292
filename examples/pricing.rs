//! A pricing service: customers ask what an order costs, and wait for the answer.
//!
//! Start a broker, then run `cargo run --release --example pricing`. QUEEN_URL is the broker's address if it is not
//! http://localhost:6632. In a project of your own, `cargo add queen-mq` brings the client.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use queen_mq::{Ephemeral, Queen, Result};
use serde_json::{Value, json};

const REQUESTS: &str = "example-pricing";

fn cents(item: &str) -> Option<u64> {
    match item {
        "espresso" => Some(280),
        "croissant" => Some(190),
        _ => None,
    }
}

/// Answers requests for ever. Start more of them, and they share the work.
async fn serve(queues: &Ephemeral) -> Result<()> {
    loop {
        let popped = queues.pop(REQUESTS).group("pricing").wait(true).commit_on_delivery(true).send().await?;
        for message in popped.messages {
            let order = message.payload;
            let (Some(item), Some(count), Some(inbox)) =
                (order["item"].as_str(), order["count"].as_u64(), order["replyTo"].as_str())
            else {
                continue;
            };
            let answer = match cents(item) {
                Some(cents) => json!({ "cents": cents * count }),
                None => json!({ "error": format!("we do not sell {item}") }),
            };
            queues.push(inbox, answer).send().await?;
        }
    }
}

/// Sends a request and waits for its answer, which comes to a queue that only this request names.
async fn ask(queues: &Ephemeral, item: &str, count: u64) -> Result<Value> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970").as_nanos();
    let inbox = format!("{REQUESTS}-{item}-{now}");
    queues.push(REQUESTS, json!({ "item": item, "count": count, "replyTo": inbox })).send().await?;
    let timeout = Duration::from_secs(30);
    let popped = queues.pop(&inbox).wait(true).poll_timeout(timeout).commit_on_delivery(true).send().await?;
    Ok(popped.messages.into_iter().next().expect("an answer within 10 s").payload)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let url = std::env::var("QUEEN_URL").unwrap_or_else(|_| "http://localhost:6632".to_owned());
    let queues = Queen::connect_to(url)?.ephemeral();
    let customers =
        async { tokio::try_join!(ask(&queues, "espresso", 2), ask(&queues, "croissant", 3), ask(&queues, "tea", 1)) };
    let answers = tokio::select! {
        answers = customers => answers?,
        failed = serve(&queues) => return failed,
    };
    println!("{}\n{}\n{}", answers.0, answers.1, answers.2);
    assert_eq!(answers, (json!({ "cents": 560 }), json!({ "cents": 570 }), json!({ "error": "we do not sell tea" })));
    Ok(())
}

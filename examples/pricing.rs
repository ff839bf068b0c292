//! A pricing service: customers ask what an order costs, and wait for the answer.
//!
//! Start a broker, then run `cargo run --release --example pricing`. QUEEN_URL is the broker's address if it is not
//! http://localhost:6632. clients/rust/README.md says how to use the client in a project of your own.

use queen_client::{Client, Error};
use serde_json::{Value, json};

const REQUESTS: &str = "example-pricing";

/// Answers one request. An `Err` is only logged, so what the customer should know goes into the answer.
async fn price(order: Value) -> Result<Value, &'static str> {
    let count = order["count"].as_u64().ok_or("an order without a count")?;
    Ok(match order["item"].as_str().ok_or("an order without an item")? {
        "espresso" => json!({ "cents": 280 * count }),
        "croissant" => json!({ "cents": 190 * count }),
        item => json!({ "error": format!("we do not sell {item}") }),
    })
}

async fn ask(client: &Client, item: &str, count: u64) -> Result<Value, Error> {
    client.call(REQUESTS, &json!({ "item": item, "count": count })).await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = Client::new(std::env::var("QUEEN_URL").unwrap_or_else(|_| "http://localhost:6632".to_owned()))?;
    let customers = async {
        // These three travel in one batch.
        let answers =
            tokio::try_join!(ask(&client, "espresso", 2), ask(&client, "croissant", 3), ask(&client, "tea", 1));
        client.stop_workers();
        answers
    };
    // Start more workers, and they share the requests.
    let (answers, ()) = tokio::try_join!(customers, client.serve(REQUESTS, price))?;
    println!("{}\n{}\n{}", answers.0, answers.1, answers.2);
    assert_eq!(answers, (json!({ "cents": 560 }), json!({ "cents": 570 }), json!({ "error": "we do not sell tea" })));
    Ok(())
}

//! The published Rust client, unmodified, over TLS and with tokens, as two tenants of one broker.
//!
//! The client trusts the system's certificates, or those in the file that `SSL_CERT_FILE` names. The variable must be
//! set when the process starts, so the test runs itself again in a second process.

use std::env;
use std::process::Command;
use std::time::Duration;

use crate::common::{Broker, SECRET, in_s, only_this_test, token};
use queen_mq::{Config, Queen, Result, SubscriptionMode};
use serde_json::{Value, json};

/// The broker's URL. Set in the process that runs the client.
const BROKER_URL: &str = "QUEEN_TEST_BROKER_URL";

const TENANTS: [&str; 2] = ["6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab", "7f2c1f0a-3a5e-4a8c-9d2e-0123456789ab"];

#[test]
fn two_tenants_push_and_pop_over_tls_with_tokens() {
    if let Ok(url) = env::var(BROKER_URL) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        return runtime.block_on(round_trips(&url)).expect("round trips");
    }
    let broker = Broker::start_tls(&[
        ("JWT_ENABLED", "true"),
        ("JWT_SECRET", SECRET),
        ("QUEEN_TENANCY_HEADER", "true"),
        ("QUEEN_EPHEMERAL_REQUIRE_GRANT", "false"),
    ]);
    let client = Command::new(env::current_exe().expect("this program"))
        .args(only_this_test())
        .env(BROKER_URL, broker.url())
        .env("SSL_CERT_FILE", broker.certificates().authority_file())
        .output()
        .expect("it starts");
    let output = String::from_utf8_lossy(&client.stdout) + String::from_utf8_lossy(&client.stderr);
    assert!(client.status.success() && output.contains("both tenants are done"), "{output}");
}

/// A client with a token of these claims.
fn connect(url: &str, claims: &Value) -> Result<Queen> {
    Queen::connect(Config::new(url).bearer_token(token(claims)).retry_attempts(1))
}

async fn round_trips(url: &str) -> Result<()> {
    let claims = |tenant: &str| json!({ "role": "admin", "exp": in_s(600), "tenant_id": tenant });
    let clients = [connect(url, &claims(TENANTS[0]))?, connect(url, &claims(TENANTS[1]))?];
    // Both tenants push first, to queues of the same names.
    for (n, queen) in clients.iter().enumerate() {
        queen.ephemeral().push("q", json!({ "of": n })).send().await?;
        queen.queue("q").partition("p").push(json!({ "of": n })).await?;
    }
    for (n, queen) in clients.iter().enumerate() {
        let ephemeral = queen.ephemeral();
        let batch = ephemeral.pop("q").batch(10).wait(true).poll_timeout(Duration::from_secs(30)).send().await?;
        assert_eq!(batch.messages.iter().map(|message| &message.payload).collect::<Vec<_>>(), [&json!({ "of": n })]);
        ephemeral.ack(&batch).await?;
        let queue = queen.queue("q").group("g").subscription_mode(SubscriptionMode::All);
        let messages = queue.wait(true).batch(10).pop().await?;
        assert_eq!(messages.iter().map(|message| &message.data).collect::<Vec<_>>(), [&json!({ "of": n })]);
        queen.ack_all(&messages).await?;
        assert_eq!(ephemeral.depth("q").await?["pending"], 0);
    }
    // A tenant header that contradicts the token, an expired token, no token, and a role without the right to push.
    let mixed = Config::new(url).bearer_token(token(&claims(TENANTS[0]))).header("x-queen-tenant", TENANTS[1]);
    let refused = [
        (Queen::connect(mixed)?, 403),
        (connect(url, &json!({ "role": "admin", "exp": in_s(-600) }))?, 401),
        (Queen::connect(Config::new(url))?, 401),
        (connect(url, &json!({ "role": "read-only" }))?, 403),
    ];
    for (queen, status) in refused {
        let error = queen.queue("q").push(json!(1)).await.expect_err("an error");
        assert_eq!(error.status(), Some(status), "{error}");
        let error = queen.ephemeral().push("q", json!(1)).send().await.expect_err("an error");
        assert_eq!(error.status(), Some(status), "{error}");
    }
    println!("both tenants are done");
    Ok(())
}

//! TLS, tokens, the Unix socket, an HTTP proxy and idle connections.

use std::{env, fs, net::TcpStream, process::Command};

use queen_client::{Client, Config, Error};
use queen_testing::{Process, free_port};
use serde_json::json;

use super::{LONG, assert_echoes, client_of, code, joined, start_call, start_echo, until};
use crate::common::{Broker, Certificates, SECRET, eventually, in_s, token};

async fn assert_works(client: &Client) -> Result<(), Error> {
    start_echo(client);
    assert_echoes(client, 100).await;
    let long = "x".repeat(500_000);
    assert!(client.call::<String>("echo", &long).await? == long);
    client.push("jobs", &1).await?;
    client.ack(&client.pop("jobs").await?[0]).await?;
    assert!(client.pop("jobs").await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn tls_needs_a_trusted_certificate_and_the_broker_a_token() -> Result<(), Error> {
    let broker = Broker::start_tls(&[("JWT_ENABLED", "true"), ("JWT_SECRET", SECRET)]);
    let trusting = || Config::from(broker.url()).tls(broker.certificates().client());
    let with_role = |role: &str| trusting().token(token(&json!({ "role": role, "exp": in_s(3600) })));
    assert_works(&Client::new(with_role("read-write"))?).await?;
    for (config, expected) in [
        (trusting(), "auth_required"),
        (with_role("read-only"), "forbidden"),
        (with_role("admin").tls(Certificates::new().client()), "unreachable"),
        (Config::from(broker.url()), "unreachable"),
    ] {
        let client = Client::new(config.timeout(LONG))?;
        assert_eq!(code(joined(start_call(&client, "echo", 1)).await), expected);
        assert_eq!(code(joined(start_echo(&client)).await), expected);
        assert_eq!(code(client.push("jobs", &1).await), expected);
        assert_eq!(code(client.work("jobs", async |_| Ok::<_, Error>(())).await), expected);
    }
    Ok(())
}

#[tokio::test]
async fn a_client_passes_a_missing_unix_socket_and_uses_the_next() -> Result<(), Error> {
    let directory = tempfile::tempdir().expect("a directory");
    let path = format!("{}/socket", directory.path().display());
    let _broker = Broker::start(&[("QUEEN_UNIX_SOCKET", &path)]);
    assert_works(&Client::new(Config::new([format!("unix://{path}-missing"), format!("unix://{path}")]))?).await
}

#[tokio::test]
async fn behind_an_http_proxy_a_slow_call_holds_up_no_other_and_can_be_dropped() -> Result<(), Error> {
    let broker = Broker::start(&[]);
    let (directory, address) = (tempfile::tempdir().expect("a directory"), format!("127.0.0.1:{}", free_port()));
    let file = directory.path().join("haproxy.cfg");
    let settings = format!(
        "global\n maxconn 200\nlisten queen\n mode http\n option abortonclose\n bind {address}\n server one {}\n",
        broker.address()
    );
    fs::write(&file, settings).expect("a file");
    let mut command = Command::new("haproxy");
    command.env("PATH", env::var("PATH").expect("a PATH") + ":/usr/sbin").arg("-f").arg(file);
    let _proxy = Process::start(&mut command, &directory.path().join("log"));
    eventually("the proxy", || TcpStream::connect(&address).ok());

    let client = Client::new(Config::from(format!("http://{address}")).timeout(LONG))?;
    let slow = start_call(&client, "nobody", 1);
    until("an open request", || broker.open_requests() == 1).await;
    assert_works(&client).await?;
    slow.abort();
    until("no open request", || broker.open_requests() == 0).await;
    Ok(())
}

#[tokio::test]
async fn connections_that_closed_while_the_runtime_did_not_run_cost_no_request() -> Result<(), Error> {
    let mut broker = Broker::start(&[("PORT", &free_port().to_string())]);
    let client = client_of(&broker);
    for is_last in [false, true] {
        let (called, pushed) = tokio::join!(client.call::<u8>("_inbox.x", &1), client.push_ephemeral("q", &1));
        assert_eq!(code(called), "reserved_name");
        pushed?;
        if !is_last {
            broker.kill9();
            broker.start_again();
        }
    }
    Ok(())
}

//! The broker uses only a server that can write, and `/readyz?for=durable` says whether it has one.

use super::{
    assert_unavailable, connections::CONNECTIONS, pooler::Pooler, port_of, push, relay::Relay, start, until_readiness,
};
use crate::common::{Broker, Database, eventually};

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_database_that_is_read_only_for_a_while_is_used_again_afterwards() {
    let database = Database::new();
    let broker = start(&database);
    let mut client = broker.connect();
    assert_eq!(push(&mut client, "q").status, 201);
    let name = &database.name;
    database.sql(&format!("ALTER DATABASE {name} SET default_transaction_read_only = on"));
    // Again and again, since a connection that is just logging in has the old setting and is not listed yet.
    eventually("the end of all connections that can write", || {
        database.sql(
            "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity
             WHERE datname = current_database() AND pid <> pg_backend_pid()",
        );
        (client.get("/readyz?for=durable").status == 503).then_some(())
    });
    assert_unavailable(&push(&mut client, "new"));
    assert_eq!(client.get("/readyz?for=durable").status, 503);
    broker.wait_for_log("read-only");
    database.sql(&format!("BEGIN READ WRITE; ALTER DATABASE {name} RESET default_transaction_read_only; COMMIT"));
    until_readiness(&broker, 200);
    assert_eq!(push(&mut client, "q").status, 201);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn the_log_says_what_keeps_the_database_away_also_if_the_outage_began_for_another_reason() {
    let database = Database::new();
    let relay = Relay::silent();
    let url = database.url.replace(database.address(), &format!("127.0.0.1:{}", relay.port)) + "?connect_timeout=1";
    let broker = Broker::start_unhealthy(&[("DATABASE_URL", &url)]);
    broker.wait_for_log("no answer within 1 s");
    database.sql(&format!("ALTER DATABASE {} SET default_transaction_read_only = on", database.name));
    relay.redirect(port_of(&database));
    broker.wait_for_log("the server is read-only");
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer: ./test --all"]
fn a_server_that_becomes_read_only_behind_a_pooler_is_noticed_without_a_request() {
    let database = Database::new();
    let pooler = Pooler::start(&database, "server_lifetime = 0");
    let broker = start(&pooler.database);
    assert_eq!(push(&mut broker.connect(), "q").status, 201);
    let name = &database.name;
    database.sql(&format!("ALTER DATABASE {name} SET default_transaction_read_only = on"));
    until_readiness(&broker, 503);
    database.sql(&format!("BEGIN READ WRITE; ALTER DATABASE {name} RESET default_transaction_read_only; COMMIT"));
    until_readiness(&broker, 200);
    assert_eq!(push(&mut broker.connect(), "q").status, 201);
}

/// The broker would wait an hour for the first host, and no request waits that long.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_silent_first_host_does_not_delay_the_second() {
    let database = Database::new();
    let silent = Relay::silent();
    let url = database.url.replace('@', &format!("@127.0.0.1:{},", silent.port)) + "?connect_timeout=3600";
    let broker = Broker::start(&[("DATABASE_URL", &url)]);
    assert_eq!(push(&mut broker.connect(), "q").status, 201);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn connections_that_fall_silent_are_replaced_by_ones_through_another_host() {
    fall_silent_after(|_| {});
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn silent_connections_are_replaced_also_if_the_one_that_checks_the_server_was_closed() {
    fall_silent_after(|database| {
        database.sql(
            "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity
             WHERE datname = current_database() AND application_name = 'queen watch'",
        );
    });
}

/// Makes the first of two hosts silent, and then lets the second lead to the same server. An attempt that was left to
/// run into its timeout would take an hour.
fn fall_silent_after(prepare: impl FnOnce(&Database)) {
    let database = Database::new();
    let relay = Relay::to(port_of(&database));
    let other = Relay::silent();
    let hosts = format!("127.0.0.1:{},127.0.0.1:{}", relay.port, other.port);
    let url = database.url.replace(database.address(), &hosts) + "?connect_timeout=3600";
    let broker = Broker::start(&[("DATABASE_URL", &url)]);
    let mut client = broker.connect();
    assert_eq!(push(&mut client, "q").status, 201);
    eventually("the check", || {
        (database.sql(&format!("{CONNECTIONS} AND application_name = 'queen watch'")) != "0").then_some(())
    });
    prepare(&database);
    relay.redirect(0);
    until_readiness(&broker, 503);
    other.redirect(port_of(&database));
    until_readiness(&broker, 200);
    assert_eq!(push(&mut client, "q").status, 201);
}

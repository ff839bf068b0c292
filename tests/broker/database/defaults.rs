//! Defaults of the server, the database and the role, and `options` in the URL.

use std::thread;

use queen_testing::short_or_long;
use serde_json::json;

use super::{pooler::Pooler, push, start};
use crate::common::{Broker, Database, eventually};

/// Runs a check with the URL of each way to connect: directly, and through a pooler that refuses or ignores options.
fn however_connected(database: &Database, check: impl Fn(&str)) {
    check(&database.url);
    for settings in ["", "ignore_startup_parameters = options"] {
        check(&Pooler::start(database, settings).database.url);
    }
}

fn set_defaults(database: &Database, settings: &[&str]) {
    let alter = |setting| format!("ALTER DATABASE {} SET {setting};", database.name);
    database.sql(&settings.iter().map(alter).collect::<String>());
}

/// The settings in the transaction of a push by a new broker, and that broker.
fn seen_by_a_commit(database: &Database, url: &str, names: &[&str]) -> (String, Broker) {
    let broker = Broker::start(&[("DATABASE_URL", url)]);
    let values: Vec<_> = names.iter().map(|name| format!("current_setting('{name}')")).collect();
    database.sql(&format!(
        "SET statement_timeout = 0; SET lock_timeout = 0;
         DROP TABLE IF EXISTS public.seen; CREATE TABLE public.seen (settings text);
         CREATE OR REPLACE FUNCTION public.see() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO public.seen VALUES (concat_ws('|', {})); RETURN NEW; END $$;
         DROP TRIGGER IF EXISTS see ON queen.segment;
         CREATE TRIGGER see BEFORE INSERT ON queen.segment FOR EACH ROW EXECUTE FUNCTION public.see()",
        values.join(", ")
    ));
    assert_eq!(push(&mut broker.connect(), "q").status, 201);
    (database.sql("SELECT DISTINCT settings FROM public.seen"), broker)
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer: ./test --all"]
fn one_of_two_brokers_wins_a_new_key_whatever_the_default_isolation_level_is() {
    let database = Database::new();
    set_defaults(&database, &["default_transaction_isolation = 'repeatable read'"]);
    however_connected(&database, |url| {
        let brokers = [(); 2].map(|()| Broker::start(&[("DATABASE_URL", url)]));
        let mut clients = brokers.each_ref().map(|broker| broker.connect());
        for round in 0..short_or_long(10, 30) {
            let key = format!("{}-{round}", brokers[0].pid().as_raw_nonzero());
            let put = json!({ "kv": [{ "op": "putIfAbsent", "ns": "n", "key": key, "value": 1, "forever": true }] });
            let answers = thread::scope(|scope| {
                let racing = clients
                    .each_mut()
                    .map(|client| scope.spawn(|| client.post("/api/v1/transaction", put.to_string())));
                racing.map(|racer| racer.join().expect("an answer").text().to_owned())
            });
            assert_eq!(answers.iter().filter(|answer| answer.contains("exists")).count(), 1, "{answers:?}");
        }
    });
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer: ./test --all"]
fn synchronous_commit_is_raised_from_off_unless_the_url_turns_it_off() {
    let database = Database::new();
    let seen = |url: &str| seen_by_a_commit(&database, url, &["synchronous_commit"]);
    set_defaults(&database, &["synchronous_commit = off"]);
    however_connected(&database, |url| assert_eq!(seen(url).0, "on"));
    set_defaults(&database, &["synchronous_commit = remote_apply"]);
    however_connected(&database, |url| {
        assert_eq!(seen(url).0, "remote_apply");
        let (value, broker) = seen(&format!("{url}?options=-c%20synchronous_commit%3Doff"));
        assert_eq!(value, "off");
        let warns = |line: &str| line.contains("WARN") && line.contains("synchronous_commit");
        eventually("a warning", || broker.log().lines().any(warns).then_some(()));
    });
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer: ./test --all"]
fn options_of_the_url_hold_unless_the_broker_needs_another_value() {
    let database = Database::new();
    however_connected(&database, |url| {
        let options =
            r"-c%20my.word=it's\%20here%20--default_transaction_isolation=serializable%20-cstatement_timeout=0";
        let names = ["my.word", "transaction_isolation", "statement_timeout"];
        let (values, _) = seen_by_a_commit(&database, &format!("{url}?options={options}"), &names);
        assert_eq!(values, "it's here|read committed|30s");
    });
}

#[test]
#[ignore = "needs PostgreSQL and PgBouncer: ./test --all"]
fn other_defaults_of_the_database_do_not_reach_the_statements() {
    let database = Database::new();
    database.sql("CREATE FUNCTION public.clock_timestamp() RETURNS timestamptz LANGUAGE sql AS 'SELECT now() + (1 / (random() * 0)::int) * interval ''1 s'''");
    set_defaults(
        &database,
        &[
            "lock_timeout = 1",
            "idle_in_transaction_session_timeout = 200",
            "client_min_messages = error",
            "exit_on_error = on",
            "standard_conforming_strings = off",
            "row_security = off",
            "search_path = public, pg_catalog",
            "client_encoding = LATIN1",
            "DateStyle = 'German'",
            "bytea_output = escape",
            "extra_float_digits = -15",
            "statement_timeout = 5000",
        ],
    );
    however_connected(&database, |url| {
        let names = [
            "lock_timeout",
            "idle_in_transaction_session_timeout",
            "client_min_messages",
            "exit_on_error",
            "standard_conforming_strings",
            "row_security",
            "client_encoding",
            "statement_timeout",
        ];
        assert_eq!(seen_by_a_commit(&database, url, &names).0, "0|0|notice|off|on|on|UTF8|30s");
    });
}

/// A database in LATIN1 beside this one.
fn in_latin1(database: &Database) -> Database {
    let name = format!("{}_latin1", database.name);
    database.sql(&format!("CREATE DATABASE {name} ENCODING LATIN1 TEMPLATE template0"));
    Database { url: database.url.replace(&database.name, &name), name, dir: database.dir.clone() }
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_new_database_in_latin1_is_refused_at_the_start() {
    let latin1 = in_latin1(&Database::new());
    let output = super::refused_start(&[("DATABASE_URL", &latin1.url)]);
    assert!(output.contains("LATIN1") && output.contains("UTF8"), "{output}");
    assert_eq!(latin1.sql("SELECT count(*) FROM pg_namespace WHERE nspname = 'queen'"), "0");
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_database_in_latin1_that_has_the_schema_goes_on_and_names_outside_it_get_400() {
    let database = Database::new();
    drop(start(&database));
    let latin1 = in_latin1(&database);
    latin1.sql(&database.dump("queen"));
    let broker = start(&latin1);
    broker.wait_for_log("LATIN1");
    assert!(broker.log().lines().any(|line| line.contains("WARN") && line.contains("LATIN1")), "{}", broker.log());
    let mut client = broker.connect();
    assert_eq!(push(&mut client, "größe").status, 201);
    let in_partition = json!({ "items": [{ "queue": "größe", "partition": "日本", "payload": 1 }] }).to_string();
    let key = "/api/v1/kv/n/%E6%97%A5";
    for refused in [
        push(&mut client, "日本"),
        client.post("/api/v1/push", in_partition),
        client.get("/api/v1/pop/queue/gr%C3%B6%C3%9Fe?consumerGroup=%E6%97%A5"),
        client.request("PUT", key, br#"{"value":1,"forever":true}"#),
        client.get(key),
        client.post("/api/v1/configure", json!({ "queue": "日本", "options": {} }).to_string()),
    ] {
        assert!(refused.status == 400 && refused.text().contains("LATIN1"), "{refused:?}");
    }
    // Reads of keys that arrive together share a statement.
    thread::scope(|scope| {
        for (path, status) in [(key, 400), ("/api/v1/kv/n/k", 200)].repeat(4) {
            let mut client = broker.connect();
            scope.spawn(move || (0..20).for_each(|_| assert_eq!(client.get(path).status, status)));
        }
    });
    assert_eq!(client.health(), "healthy");
}

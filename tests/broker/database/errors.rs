//! Errors of the server are reported as 503, never as the client's fault, and only for as long as they last.

use serde_json::json;

use super::{assert_unavailable, push, start};
use crate::common::{Database, Random, eventually};

/// A 400 would blame the client, which would not retry, and the message would be lost. The error also has to show in
/// the log and in `/health`.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_revoked_privilege_is_a_store_error_until_it_is_granted_again() {
    let database = Database::new();
    let app = database.as_new_role();
    database.sql(&format!("GRANT CREATE ON DATABASE {0} TO {0}", app.name));
    let broker = start(&app);
    let mut client = broker.connect();
    assert_eq!(push(&mut client, "q").status, 201);
    database.sql(&format!("REVOKE INSERT ON queen.segment FROM {}", app.name));
    assert_unavailable(&push(&mut client, "q"));
    eventually("a degraded broker", || (client.health() == "degraded").then_some(()));
    for _ in 0..20 {
        assert_unavailable(&push(&mut client, "q"));
    }
    assert!(broker.counter("queen_store_errors_total{kind=\"rights\"}") > 0);
    broker.wait_for_log("(42501)");
    let log = broker.log();
    assert_eq!(log.matches("(42501)").count(), 1, "logged once, not for every request: {log}");
    database.sql(&format!("GRANT INSERT ON queen.segment TO {}", app.name));
    broker.wait_until_healthy();
    assert_eq!(push(&mut client, "q").status, 201);
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_transaction_and_a_call_on_keys_say_in_their_own_form_that_the_store_is_unavailable() {
    let database = Database::new();
    let app = database.as_new_role();
    database.sql(&format!("GRANT CREATE ON DATABASE {0} TO {0}", app.name));
    let broker = start(&app);
    let mut client = broker.connect();
    let put = json!({ "kv": [{ "op": "put", "ns": "n", "key": "k", "value": 1, "forever": true }] }).to_string();
    assert_eq!(client.post("/api/v1/transaction", &put).json()["success"], true);
    database.sql(&format!("REVOKE INSERT ON queen.key_value FROM {}", app.name));
    let transaction = client.post("/api/v1/transaction", &put);
    assert_unavailable(&transaction);
    let body = transaction.json();
    assert_eq!((&body["success"], &body["reason"]), (&json!(false), &json!("db_error")), "{body}");
    let key = client.request("PUT", "/api/v1/kv/n/k", br#"{"value":2,"forever":true}"#);
    let body = key.json();
    let expected = (503, &json!("kv_unavailable"), &json!("store_unavailable"));
    assert_eq!((key.status, &body["error"], &body["reason"]), expected, "{body}");
    assert_eq!((key.header("retry-after"), transaction.header("retry-after")), (Some("1"), Some("1")));
}

/// The schema is dropped and restored while a broker runs, as by `pg_restore --clean`.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_restored_schema_is_used_once_it_is_complete() {
    let database = Database::new();
    let broker = start(&database);
    let mut client = broker.connect();
    for _ in 0..3 {
        assert_eq!(push(&mut client, "q").status, 201);
    }
    let dump = database.dump("queen");
    database.sql("DROP SCHEMA queen CASCADE");
    assert_unavailable(&push(&mut client, "q"));
    eventually("a degraded broker", || (client.health() == "degraded").then_some(()));
    // The rows are restored before the keys of their tables. A row that the broker wrote in between would conflict with
    // the keys.
    let (tables, keys) = dump.split_at(dump.find("ADD CONSTRAINT").expect("keys"));
    let (tables, first_key) = tables.split_at(tables.rfind("ALTER TABLE").expect("the first key's table"));
    database.sql(tables);
    for _ in 0..10 {
        assert_unavailable(&push(&mut client, "q"));
    }
    database.sql(&format!("{first_key}{keys}"));
    broker.wait_until_healthy();
    let pushed = push(&mut client, "q");
    assert_eq!((pushed.status, &pushed.json()[0]["offset"]), (201, &json!(3)), "{pushed:?}");
}

/// A full disk still accepts small rows, and a missing column affects only the statements that write it. `/health` has
/// to report that pushes fail although other statements succeed.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn the_broker_is_degraded_while_the_server_rejects_messages() {
    const NO_ROOM: &str = "CREATE FUNCTION queen.no_room() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF octet_length(NEW.data) > 10000 THEN
                RAISE EXCEPTION 'could not extend file' USING ERRCODE = 'disk_full';
            END IF;
            RETURN NEW;
        END $$";
    let fill = |table| {
        format!("CREATE TRIGGER no_room BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION queen.no_room()")
    };
    let database = Database::new();
    let broker = start(&database);
    let mut client = broker.connect();
    assert_eq!(push(&mut client, "q").status, 201);
    let mut random = Random::new(1);
    let numbers: Vec<_> = (0..20_000).map(|_| random.below(1 << 24)).collect();
    let push_of = |numbers: &[u64]| json!({ "items": [{ "queue": "q", "payload": numbers }] }).to_string();
    let (for_table, for_row) = (push_of(&numbers), push_of(&numbers[..4_000]));
    database.sql(NO_ROOM);
    for (large, damage, repair) in [
        // By itself, it would lock the partitions before their parent, and deadlock with an insert.
        (&for_table, &*fill("queen.body"), "BEGIN; LOCK queen.body; DROP TRIGGER no_room ON queen.body; COMMIT"),
        (&for_row, &*fill("queen.segment"), "DROP TRIGGER no_room ON queen.segment"),
        (&for_table, "ALTER TABLE queen.segment RENAME data TO gone", "ALTER TABLE queen.segment RENAME gone TO data"),
    ] {
        database.sql(damage);
        assert_unavailable(&client.post("/api/v1/push", large));
        eventually("a degraded broker", || (client.health() == "degraded").then_some(()));
        for _ in 0..30 {
            assert_eq!(client.health(), "degraded");
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        database.sql(repair);
        broker.wait_until_healthy();
        assert_eq!(client.post("/api/v1/push", large).status, 201);
    }
}

/// The pop is answered instead of retrying for ever.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_pop_fails_if_its_cursor_cannot_be_created() {
    let database = Database::new();
    let broker = start(&database);
    let mut client = broker.connect();
    assert_eq!(push(&mut client, "q").status, 201);
    database.sql("ALTER TABLE queen.cursor ADD CONSTRAINT none CHECK (version IS NULL) NOT VALID");
    for wait in [false, true] {
        let pop = format!("/api/v1/pop/queue/q/partition/Default?consumerGroup=new&subscriptionMode=all&wait={wait}");
        assert_unavailable(&client.get(&pop));
    }
    assert!(broker.counter("queen_store_errors_total{kind=\"rows\"}") < 20);
    assert_eq!(push(&mut client, "q").status, 201);
}

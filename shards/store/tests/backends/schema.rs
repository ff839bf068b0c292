//! Tests of the schema in PostgreSQL: who may change it, and how that affects others.

use std::{path::Path, time::Duration};

use queen_contracts::{Feature, Features};
use queen_runtime as rt;
use queen_store::{
    DatabaseConfig, DatabaseInit, DatabaseOptions, Health, OpenDatabase, PostgresConfig, PostgresError,
    PostgresOptions, SchemaVersion, StoreError,
};
use queen_testing::eventually;

use crate::{
    cluster::{TestDatabase, config_for, options},
    rig,
    server::{open, psql, push_and_read, rig_on},
};

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_schema_is_migrated_only_if_allowed_and_never_downgraded() {
    let database = TestDatabase::new();
    let config = |apply_schema| {
        let options = PostgresOptions { apply_schema, ..options() };
        DatabaseConfig::Postgres(Box::new(PostgresConfig::from_url(&database.url, options).expect("a URL")))
    };
    let boot = |apply| DatabaseInit::open(&config(apply), Path::new("/nonexistent"), DatabaseOptions::default());
    let refused = boot(false).expect_err("there is no schema");
    assert!(
        matches!(
            refused,
            StoreError::Postgres(PostgresError::OlderSchema { version: SchemaVersion { version: 0, .. }, .. })
        ) && refused.is_configuration_error(),
        "{refused}"
    );
    // Several brokers start at once, and one creates the schema.
    std::thread::scope(|scope| {
        let booting: Vec<_> = (0..4).map(|_| scope.spawn(|| boot(true))).collect();
        for booted in booting {
            assert!(booted.join().expect("no panic").expect("it opens").declarations.is_some());
        }
    });
    assert!(boot(false).expect("it is there now").declarations.is_some());
    database.sql("UPDATE queen.state SET version = 999");
    let refused = boot(true).expect_err("a newer broker's");
    assert!(
        matches!(
            refused,
            StoreError::Postgres(PostgresError::NewerSchema { version: SchemaVersion { version: 999, .. }, .. })
        ) && refused.is_configuration_error(),
        "{refused}"
    );
}

/// Creates the schema as it was before the first additive migration.
fn older_schema(database: &TestDatabase) {
    database.sql("CREATE SCHEMA queen");
    database.sql(include_str!("../../../lib/postgres/src/migrations/schema_1.sql"));
    database.sql(include_str!("../../../lib/postgres/src/migrations/schema_2.sql"));
    database.sql(include_str!("../../../lib/postgres/src/migrations/schema_3.sql"));
    database.sql("UPDATE queen.state SET version = 3");
}

/// An older broker refuses a higher version, both at its start and after it has lost its connection.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn additive_migrations_keep_the_version_of_the_schema() {
    let database = TestDatabase::new();
    older_schema(&database);
    assert_eq!(features_at_boot(&database, Features::ALL), Features::NONE);
    assert_eq!(database.sql("SELECT version, additions FROM queen.state"), "3|35");
    assert_eq!(database.sql("SELECT count(*) FROM queen.feature"), "0");
    database.sql("UPDATE queen.state SET additions = 99");
    assert!(open(config_for(&database)).declarations.is_some(), "additions of a newer broker are accepted");
}

/// Opens a database, which gets `of_new` if it has no schema.
fn features_at_boot(database: &TestDatabase, of_new: Features) -> Features {
    let config = DatabaseConfig::Postgres(Box::new(config_for(database)));
    let options = DatabaseOptions { features: of_new, ..DatabaseOptions::default() };
    let opened = DatabaseInit::open(&config, Path::new("/nonexistent"), options).expect("it opens");
    opened.control.expect("it is available").features
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_schema_with_a_feature_is_migrated_and_keeps_the_version_that_older_brokers_refuse() {
    let database = TestDatabase::new();
    older_schema(&database);
    for addition in 1..=13 {
        let file = format!("{}/../lib/postgres/src/migrations/schema_3_{addition}.sql", env!("CARGO_MANIFEST_DIR"));
        database.sql(&std::fs::read_to_string(file).expect("a migration"));
    }
    database.sql("INSERT INTO queen.feature VALUES ('kafka-transactions')");
    database.sql("UPDATE queen.state SET version = 1003, additions = 13");
    assert_eq!(features_at_boot(&database, Features::NONE), Feature::KafkaTransactions.into());
    assert_eq!(database.sql("SELECT version, additions > 13 FROM queen.state"), "1003|t");
}

/// `pg_dump` locks all tables in one transaction until it is done.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_migration_blocked_by_a_dump_delays_nobody_and_names_the_dump() {
    let database = TestDatabase::new();
    older_schema(&database);
    let mut dump = psql(&database);
    let sql = "SET application_name = 'a dump'; BEGIN; LOCK TABLE queen.state, queen.cursor IN ACCESS SHARE MODE;\n";
    std::io::Write::write_all(dump.stdin.as_mut().expect("stdin is piped"), sql.as_bytes()).expect("psql reads");
    let holds = "SELECT count(*) FROM pg_locks WHERE relation = 'queen.cursor'::regclass";
    while database.sql(holds) == "0" {
        std::thread::sleep(Duration::from_millis(20));
    }
    let OpenDatabase { init, declarations, .. } = open(config_for(&database));
    assert!(declarations.is_none());
    let handle = database.clone();
    rig::run(async move || {
        let rig = rig_on(init.start(), &handle);
        let Health::Disconnected(reason) = rig.database.health() else { panic!("the schema was migrated") };
        assert!(reason.contains("a dump (process "), "{reason}");
        // This would fail if the migration queued for its lock for longer than 20 s.
        rig.sql("SET lock_timeout = '20s'; UPDATE queen.cursor SET version = 0");
        drop(dump.stdin.take());
        dump.wait().expect("psql ends");
        while rig.database.health() != Health::Connected {
            rt::sleep(Duration::from_millis(20)).await;
        }
        push_and_read(&rig, "q").await;
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_migration_that_waits_for_a_vacuum_has_locked_no_table() {
    let database = TestDatabase::new();
    older_schema(&database);
    let mut vacuum = psql(&database);
    let sql = "BEGIN; LOCK TABLE queen.segment IN SHARE UPDATE EXCLUSIVE MODE;\n";
    std::io::Write::write_all(vacuum.stdin.as_mut().expect("stdin is piped"), sql.as_bytes()).expect("psql reads");
    let answer = |sql| Some(database.sql(sql)).filter(|rows| !rows.is_empty());
    eventually("the vacuum's lock", || answer("SELECT pid FROM pg_locks WHERE relation = 'queen.segment'::regclass"));
    std::thread::scope(|scope| {
        let opening = scope.spawn(|| open(config_for(&database)).declarations.is_some());
        let locks_of_the_waiter = "WITH locks AS MATERIALIZED (SELECT * FROM pg_locks)
            SELECT (SELECT count(*) FROM locks WHERE pid = waiter.pid AND granted AND mode = 'AccessExclusiveLock')
            FROM locks waiter WHERE relation = 'queen.segment'::regclass AND NOT granted";
        let held = eventually("a migration that waits", || answer(locks_of_the_waiter));
        drop(vacuum.stdin.take());
        assert_eq!(held, "0");
        assert!(opening.join().expect("no panic"), "it is migrated once the vacuum has ended");
    });
    vacuum.wait().expect("psql ends");
}

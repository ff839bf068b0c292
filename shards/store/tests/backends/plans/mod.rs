//! Tests that no plan of PostgreSQL depends on the statistics. Every kind of job runs beside thousands of other rows, and
//! the server logs how many rows each step of each statement has handled.

mod compaction;
mod encryption;
mod jobs;
mod maintenance;
mod meter;
mod streams;
mod timers;
mod users;

use queen_contracts::{Features, queries::reads::ListLetters};
use queen_model::{id::Uuid, letter::LetterList};

use self::meter::Meter;
use crate::{cluster::TestDatabase, rig, server::rig_on, tables::open};

/// How many other rows of each kind there are.
const OTHERS: u64 = 2000;

/// Runs a statement on each table of the schema.
fn on_all_tables(statement: &str) -> String {
    format!(
        "SELECT format('{statement}', oid::regclass) FROM pg_class
        WHERE relnamespace = 'queen'::regnamespace AND relkind = 'r'
            AND relname NOT IN ('state', 'feature', 'holder', 'tier')
        \\gexec\n"
    )
}

/// Adds `count` rows of each kind.
fn other_rows(count: u64) -> String {
    format!("\\set count {count}\n{}", include_str!("others.sql"))
}

/// Runs all jobs after `history` has left its statistics: first while the tables are small, so that the server keeps those
/// plans, then on large tables, and then with plans that were made for large tables.
fn check_jobs_after(history: &str) {
    let database = TestDatabase::new();
    Meter::prepare(&database);
    let inits = [open(&database, Features::ALL), open(&database, Features::ALL)];
    database.sql(&on_all_tables("ALTER TABLE %s SET (autovacuum_enabled = off)"));
    database.sql(history);
    rig::run(async move || {
        let [early, late] = inits.map(|init| rig_on(init.start(), &database));
        jobs::run_all(&Meter::idle(&early), "small", 1).await;
        database.sql(&other_rows(OTHERS));
        for (rig, name) in [(&early, "early"), (&late, "late")] {
            let meter = Meter::new(rig, &database);
            jobs::run_all(&meter, name, 100).await;
            encryption::run_all(&meter).await;
            maintenance::run_all(&meter).await;
            users::run_all(&meter).await;
            streams::run_all(&meter, name).await;
            if name == "late" {
                compaction::run_all(&meter, name).await;
            }
            meter.assert_no_excess();
        }
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_page_of_dead_letters_does_not_read_all_partitions_that_have_some() {
    let database = TestDatabase::new();
    Meter::prepare(&database);
    let init = open(&database, Features::ALL);
    database.sql(&other_rows(OTHERS));
    database
        .sql("UPDATE queen.dead_letter SET partition_id = md5('partition' || at_offset)::uuid, failed_us = at_offset");
    rig::run(async move || {
        let rig = rig_on(init.start(), &database);
        let meter = Meter::new(&rig, &database);
        for (queue, after) in [(None, None), (Some("wide".into()), Some((1000, Uuid::default())))] {
            let list = LetterList {
                tenant: rig::TENANT,
                queue,
                group: None,
                after,
                skip: 0,
                limit: 10,
                max_bytes: 99,
                clearance: Default::default(),
            };
            meter.query(10, ListLetters { list }).await;
        }
        meter.assert_no_excess();
    });
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn plans_are_good_without_statistics() {
    check_jobs_after("");
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn plans_are_good_with_statistics_of_empty_tables() {
    check_jobs_after("VACUUM ANALYZE");
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn plans_are_good_with_statistics_of_tables_whose_rows_were_deleted() {
    check_jobs_after(&[other_rows(3), on_all_tables("DELETE FROM %s"), "ANALYZE".into()].concat());
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn plans_are_good_with_statistics_of_tiny_tables() {
    check_jobs_after(&[other_rows(1), "ANALYZE;\n".into(), on_all_tables("DELETE FROM %s")].concat());
}

#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn plans_are_good_with_statistics_of_large_tables() {
    check_jobs_after(&[other_rows(OTHERS), "ANALYZE;\n".into()].concat());
}

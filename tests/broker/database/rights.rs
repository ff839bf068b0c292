//! Roles with fewer rights than the owner of the database.

use super::{push, start};
use crate::common::{Broker, Database, eventually};

/// PostgreSQL checks the right to create schemas before it sees that the schema exists.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_role_that_owns_the_schema_does_not_need_the_right_to_create_schemas() {
    let database = Database::new();
    let app = database.as_new_role();
    database.sql(&format!("CREATE SCHEMA queen AUTHORIZATION {}", app.name));
    let broker = start(&app);
    assert_eq!(push(&mut broker.connect(), "q").status, 201);
}

/// A role may also be granted access to the tables of another role.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn a_role_that_may_only_read_and_write_uses_the_schema_of_another_role() {
    let database = Database::new();
    drop(start(&database));
    let app = database.as_new_role();
    database.sql(&format!(
        "GRANT USAGE ON SCHEMA queen TO {0}; GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA queen TO {0}",
        app.name
    ));
    assert_eq!(push(&mut start(&app).connect(), "q").status, 201);
}

/// PostgreSQL's "permission denied" does not say what to do.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn the_log_names_the_statement_that_grants_the_missing_rights() {
    let database = Database::new();
    let app = database.as_new_role();
    let broker = start_without_rights(&app);
    run_remedy(&broker, &database, &format!("CREATE SCHEMA queen AUTHORIZATION {}", app.name));
    broker.wait_until_healthy();
    assert_eq!(push(&mut broker.connect(), "q").status, 201);
}

/// For example PostgreSQL's notice that the schema already exists, which each retry would repeat.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn notices_about_the_brokers_own_statements_are_not_logged() {
    let database = Database::new();
    let app = database.as_new_role();
    let role = &app.name;
    // The role may create schemas, but it finds one in which it may not create tables.
    database.sql(&format!(
        "CREATE SCHEMA queen; GRANT CREATE ON DATABASE {role} TO {role}; GRANT USAGE ON SCHEMA queen TO {role}"
    ));
    let broker = start_without_rights(&app);
    run_remedy(&broker, &database, &format!("GRANT USAGE, CREATE ON SCHEMA queen TO {role}"));
    broker.wait_until_healthy();
    assert_eq!(push(&mut broker.connect(), "q").status, 201);
    let log = broker.log();
    assert!(!log.to_lowercase().contains("already exists"), "{log}");
}

fn start_without_rights(app: &Database) -> Broker {
    Broker::start_unhealthy(&[("DATABASE_URL", &app.url)])
}

/// Runs the statement that the log recommends, once it does.
fn run_remedy(broker: &Broker, database: &Database, remedy: &str) {
    eventually(remedy, || broker.log().contains(&format!("has to run: {remedy}")).then_some(()));
    database.sql(remedy);
}

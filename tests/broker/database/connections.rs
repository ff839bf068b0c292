//! The number of connections to PostgreSQL.

use std::thread;

use super::{push, start};
use crate::common::{Database, eventually};

/// Counts the brokers' connections, as an administrator sees them.
pub const CONNECTIONS: &str = "SELECT count(*) FROM pg_stat_activity JOIN pg_stat_ssl USING (pid)
    WHERE datname = current_database() AND application_name LIKE 'queen %'";

/// Neither requests nor `/health` wait for further connections that the server refuses.
#[test]
#[ignore = "needs PostgreSQL: ./test --all"]
fn requests_share_the_only_connection_that_the_role_may_open() {
    let database = Database::new();
    let app = database.as_new_role();
    let role = &app.name;
    database.sql(&format!("GRANT CREATE ON DATABASE {role} TO {role}; ALTER ROLE {role} CONNECTION LIMIT 1"));
    let broker = start(&app);
    thread::scope(|scope| {
        for client in 0..24 {
            let mut connection = broker.connect();
            scope.spawn(move || {
                for _ in 0..5 {
                    let pushed = push(&mut connection, &format!("q{client}"));
                    assert_eq!(pushed.status, 201, "{pushed:?}");
                    assert_eq!(connection.health(), "healthy");
                }
            });
        }
    });
    assert_eq!(database.sql(CONNECTIONS), "1");
    assert!(broker.counter("queen_store_errors_total{kind=\"resources\"}") > 0);
    // The limit is lifted. The broker opens more connections without a restart.
    database.sql(&format!("ALTER ROLE {role} CONNECTION LIMIT -1"));
    let mut connection = broker.connect();
    eventually("further connections", || {
        assert_eq!(push(&mut connection, "q").status, 201);
        (database.sql(CONNECTIONS) != "1").then_some(())
    });
}

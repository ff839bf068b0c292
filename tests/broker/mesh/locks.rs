//! Locks in PostgreSQL, which stop a broker at a chosen statement.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, Command, Stdio},
};

use crate::common::Database;

/// A session that holds a lock on a table until it is dropped.
pub struct Lock(Child);

impl Lock {
    pub fn take(database: &Database, table: &str, mode: &str) -> Self {
        let mut psql = Command::new("psql");
        psql.args(["-XqAt", &database.url]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = psql.spawn().expect("psql runs");
        let input = child.stdin.as_mut().expect("its input");
        writeln!(input, "BEGIN; LOCK TABLE queen.{table} IN {mode} MODE; SELECT 'locked';").expect("it reads");
        let mut line = String::new();
        BufReader::new(child.stdout.take().expect("its output")).read_line(&mut line).expect("a line");
        assert_eq!(line.trim(), "locked");
        Self(child)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // The session is idle, so the server notices at once that the client is gone.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The number of sessions that wait for a lock.
pub fn blocked_sessions(database: &Database) -> usize {
    let count = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
    database.sql(count).parse().expect("a number")
}

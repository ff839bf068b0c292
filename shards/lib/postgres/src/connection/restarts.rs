//! Notices that the server may have lost [cached](crate::commits::caching) commits: it has restarted, recovered from a crash, been
//! replaced, or has restored a dump, whether or not a broker was running.
//!
//! All of these end every connection, so each new one looks at `queen.server_run` before it is used. The first to find
//! another run there, or none, notes a [`Restart`] for all brokers. A connection to a pooler outlives a crash, so each of
//! its transactions looks again.
//!
//! A store in which no queue has ever had write caching has no restarts.

use queen_model::kafka::epochs::Restart;
use tokio_postgres::Row;

use super::{
    dial::ConnectError,
    session::{QueryError, Session, Sql},
    settings::SERVER_CHANGED,
};
use crate::{
    migrations::sequences,
    queries::values::{count, get, started_us},
};

const LOG_TARGET: &str = "queen_store::postgres::restarts";

/// The `_` matches both `write.caching` and `had_write_caching`.
macro_rules! any_queue_caches {
    () => {
        "EXISTS (SELECT FROM queen.queue WHERE options LIKE '%write_caching%')"
    };
}

macro_rules! last_partition {
    () => {
        "(SELECT coalesce(max(number), 0) FROM queen.partition)"
    };
}

/// Returns both tables, if the schema has them and the role may read them. Otherwise the check of the schema fails.
const TABLES: Sql = Sql {
    text: "SELECT FROM pg_class c WHERE c.relnamespace = to_regnamespace('queen') AND c.relname IN ('restart', 'server_run')
        AND has_schema_privilege(c.relnamespace, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')",
    types: &[],
};

/// The last column is null unless this run of the server is noted.
const READ: Sql = Sql {
    text: concat!(
        "SELECT coalesce(max(at_us), 0), coalesce(max(last_partition), 0),
            (SELECT noted_us FROM queen.server_run WHERE one AND relation = tableoid::int8 AND started_us = ",
        started_us!(),
        ") FROM queen.restart WHERE one"
    ),
    types: &[],
};

/// Of several brokers only the first changes anything. It does not wait for a standby, which may not be back yet: what
/// loses this commit is a restart again.
const NOTE: Sql = Sql {
    text: concat!(
        "WITH run AS (
            INSERT INTO queen.server_run AS r (relation, started_us, noted_us)
            SELECT 'queen.server_run'::regclass::oid::int8, ",
        started_us!(),
        ", (extract(epoch FROM clock_timestamp()) * 1000000)::int8 FROM set_config('synchronous_commit', 'off', true)
            ON CONFLICT (one) DO UPDATE
            SET relation = excluded.relation, started_us = excluded.started_us, noted_us = excluded.noted_us
            WHERE (r.relation, r.started_us) <> (excluded.relation, excluded.started_us)
            RETURNING noted_us)
        INSERT INTO queen.restart AS r (at_us, last_partition) SELECT noted_us, ",
        last_partition!(),
        " FROM run WHERE ",
        any_queue_caches!(),
        " ON CONFLICT (one) DO UPDATE
        SET at_us = greatest(r.at_us + 1, excluded.at_us), last_partition = excluded.last_partition"
    ),
    types: &[],
};

/// What stands for a restart until it can be noted.
const ASSUME: Sql = Sql {
    text: concat!(
        "SELECT coalesce((SELECT at_us FROM queen.restart WHERE one), 0) + 1, ",
        last_partition!(),
        " WHERE ",
        any_queue_caches!()
    ),
    types: &[],
};

/// Finds the last restart through a new connection, and notes it if it is new. Without the schema there is none.
///
/// # Errors
/// If that cannot be told.
pub(crate) async fn check(session: &mut Session) -> Result<Restart, ConnectError> {
    find(session).await.map_err(|error| ConnectError::new(error.to_string()))
}

async fn find(session: &mut Session) -> Result<Restart, QueryError> {
    if session.query_quietly(&TABLES).await?.len() < 2 {
        return Ok(Restart::default());
    }
    let (mut restart, mut noted_us) = read(session).await?;
    if noted_us.is_none() {
        if let Err(error) = sequences::raise(session).await {
            tracing::warn!(target: LOG_TARGET, "the sequences of the schema queen are not checked: {error}");
        }
        if let Err(error) = session.query_quietly(&NOTE).await {
            // On a full disk, messages can still be read and queues deleted.
            tracing::debug!(target: LOG_TARGET, "a restart of PostgreSQL is not noted yet: {error}");
            return session.query_quietly(&ASSUME).await?.first().map_or(Ok(restart), restart_of);
        }
        (restart, noted_us) = read(session).await?;
    }
    let noted_us = noted_us.ok_or_else(|| QueryError::ConnectionLost("the server has restarted again".into()))?;
    // No such setting exists, and the error says its name.
    session.guard_transactions(&format!(
        "SELECT CASE WHEN NOT EXISTS (SELECT FROM queen.server_run WHERE one AND noted_us = {noted_us})
            THEN current_setting('{SERVER_CHANGED}') END"
    ));
    Ok(restart)
}

async fn read(session: &Session) -> Result<(Restart, Option<i64>), QueryError> {
    let row = session.query_quietly(&READ).await?.pop().expect("it returns one row");
    Ok((restart_of(&row)?, get(&row, 2)?))
}

fn restart_of(row: &Row) -> Result<Restart, QueryError> {
    Ok(Restart { at_us: get(row, 0)?, last_partition: count(row, 1)? })
}

//! The SQL of all jobs that are no commits, in a file for each subject. Queries are implemented for a [`Db`], a
//! [`MaintenanceDb`] or a bare session.

pub(crate) mod aborted;
pub(crate) mod admin;
mod allowed;
pub(crate) mod catch_up;
pub(crate) mod changes;
pub(crate) mod control;
pub(crate) mod create;
pub(crate) mod declarations;
pub(crate) mod encryption;
mod epochs;
mod facade;
pub(crate) mod features;
mod first_pops;
mod groups;
pub(crate) mod housekeeping;
mod jumps;
mod kafka_groups;
pub(crate) mod kafka_transactions;
pub(crate) mod keys;
mod letter_errors;
mod letters;
pub(crate) mod load;
pub(crate) mod lookup;
mod messages;
mod meters;
mod queue_mode;
mod read;
pub(crate) mod reclaim;
mod registry;
mod retain;
pub(crate) mod safe_time;
pub(crate) mod shelves;
mod staged_offsets;
mod stored;
pub(crate) mod streams;
mod summary;
mod survey;
pub(crate) mod timers;
mod topics;
mod traces;
mod unfinished;
mod usage;
pub(crate) mod users;
pub(crate) mod values;

use std::borrow::Borrow;

use queen_contracts::queries::Backend;

use queen_runtime as rt;
use queen_storage::tier::reader::Reader;
use tokio_postgres::{Row, types::ToSql};

use crate::{
    connection::session::{QueryError, Session, Sql},
    server::Server,
};

/// The database as a read or a write sees it, on the store role's executor.
#[derive(Clone, Copy)]
pub(crate) struct Db<'a> {
    pub(crate) session: &'a Session,
    pub(crate) server: &'a Server,
}

/// The database as a query of maintenance sees it, on any executor.
pub(crate) struct MaintenanceDb<'a> {
    pub(crate) session: &'a Session,
    pub(crate) tier: &'a Reader,
    /// See [`Outcomes::step_rows`](queen_storage::outcomes::Outcomes::step_rows).
    pub(crate) step_rows: u32,
}

impl Backend for Db<'_> {
    type Error = QueryError;
}

impl Backend for MaintenanceDb<'_> {
    type Error = QueryError;
}

impl Backend for Session {
    type Error = QueryError;
}

pub(crate) type Parameters<'a> = &'a [&'a (dyn ToSql + Sync)];

/// What `read` makes of each row. Other tasks run in between. Rows that are passed by value are dropped on the way.
pub(crate) async fn decode<T>(
    rows: impl IntoIterator<Item: Borrow<Row>>,
    mut read: impl FnMut(&Row) -> Result<T, QueryError>,
) -> Result<Vec<T>, QueryError> {
    let rows = rows.into_iter();
    let mut decoded = Vec::with_capacity(rows.size_hint().0);
    for row in rows {
        decoded.push(read(row.borrow())?);

        rt::yield_if_spent().await;
    }
    Ok(decoded)
}

impl Session {
    /// What `read` makes of the rows of a statement.
    pub(crate) async fn rows<T, C: FromIterator<T>>(
        &self,
        sql: &Sql,
        parameters: Parameters<'_>,
        read: impl FnMut(&Row) -> Result<T, QueryError>,
    ) -> Result<C, QueryError> {
        Ok(decode(self.query(sql, parameters).await?, read).await?.into_iter().collect())
    }

    /// What `read` makes of the first row of a statement, if it has one.
    pub(crate) async fn first<T>(
        &self,
        sql: &Sql,
        parameters: Parameters<'_>,
        read: impl FnOnce(&Row) -> Result<T, QueryError>,
    ) -> Result<Option<T>, QueryError> {
        self.query(sql, parameters).await?.first().map(read).transpose()
    }

    /// Runs a statement that always returns one row.
    pub(crate) async fn row(&self, sql: &Sql, parameters: Parameters<'_>) -> Result<Row, QueryError> {
        Ok(self.query(sql, parameters).await?.pop().expect("it returns one row"))
    }

    /// Whether a statement returns any row.
    pub(crate) async fn finds(&self, sql: &Sql, parameters: Parameters<'_>) -> Result<bool, QueryError> {
        Ok(!self.query(sql, parameters).await?.is_empty())
    }
}

//! The declarations of ephemeral queues.

use queen_contracts::{
    queries::{
        Run,
        reads::{GetDeclaration, LoadDeclarations},
        writes::{Declare, Undeclare},
    },
    store::Declaration,
};
use queen_ids::QueueKey;
use tokio_postgres::{Row, types::Type};

use super::{
    Db,
    values::{Id, count, get, tenant},
};
use crate::connection::session::{QueryError, Session, Sql};

const LOG_TARGET: &str = "queen_store::postgres::declarations";

const LOAD: Sql = Sql { text: "SELECT tenant, queue, options, updated_at_ms FROM queen.ephemeral_queue", types: &[] };
const GET: Sql = Sql {
    text: "SELECT options, updated_at_ms FROM queen.ephemeral_queue WHERE tenant = $1 AND queue = $2",
    types: &[Type::UUID, Type::TEXT],
};
const DECLARE: Sql = Sql {
    text: "INSERT INTO queen.ephemeral_queue (tenant, queue, options, updated_at_ms)
           VALUES ($1, $2, $3, (extract(epoch FROM clock_timestamp()) * 1000)::int8)
           ON CONFLICT (tenant, queue) DO UPDATE SET options = excluded.options, updated_at_ms = excluded.updated_at_ms
           RETURNING updated_at_ms",
    types: &[Type::UUID, Type::TEXT, Type::TEXT],
};
/// The time is taken before the row is locked. It has to rise all the same, because the nodes keep the newest announcement.
const AMEND: Sql = Sql {
    text: "INSERT INTO queen.ephemeral_queue AS q (tenant, queue, options, updated_at_ms)
           VALUES ($1, $2, $3, (extract(epoch FROM clock_timestamp()) * 1000)::int8)
           ON CONFLICT (tenant, queue) DO UPDATE SET
               options = (SELECT (was || changes || CASE
                   WHEN jsonb_typeof(was->'windowBuffer') = 'object' AND jsonb_typeof(changes->'windowBuffer') = 'object'
                   THEN jsonb_build_object('windowBuffer', (was->'windowBuffer') || (changes->'windowBuffer'))
                   ELSE '{}' END)::text
                   FROM (SELECT q.options::jsonb AS was, excluded.options::jsonb AS changes) AS sides),
               updated_at_ms = greatest(excluded.updated_at_ms, q.updated_at_ms + 1)
           RETURNING updated_at_ms, options",
    types: &[Type::UUID, Type::TEXT, Type::TEXT],
};
const REMOVE: Sql = Sql {
    text: "WITH gone AS (DELETE FROM queen.ephemeral_queue WHERE tenant = $1 AND queue = $2 RETURNING 1)
           SELECT (SELECT count(*) FROM gone), (extract(epoch FROM clock_timestamp()) * 1000)::int8",
    types: &[Type::UUID, Type::TEXT],
};
/// Imports declarations once per database, and only into an empty table.
const IMPORT: Sql = Sql {
    text: "WITH first AS (
               UPDATE queen.state SET declarations_taken = true WHERE NOT declarations_taken RETURNING 1)
           INSERT INTO queen.ephemeral_queue (tenant, queue, options, updated_at_ms)
           SELECT d.* FROM first CROSS JOIN unnest($1::uuid[], $2::text[], $3::text[], $4::int8[]) AS d
           WHERE NOT EXISTS (SELECT FROM queen.ephemeral_queue)
           ON CONFLICT DO NOTHING RETURNING 1",
    types: &[Type::UUID_ARRAY, Type::TEXT_ARRAY, Type::TEXT_ARRAY, Type::INT8_ARRAY],
};

/// Loads all declarations.
pub(crate) async fn load(session: &Session) -> Result<Vec<Declaration>, QueryError> {
    let declaration = |row: &Row| {
        Ok(Declaration {
            key: QueueKey { tenant: tenant(row, 0)?, queue: get(row, 1)? },
            options_json: Some(get(row, 2)?),
            updated_at_ms: count(row, 3)?,
            origin: String::new(),
        })
    };
    session.rows(&LOAD, &[], declaration).await
}

impl Run<LoadDeclarations> for Db<'_> {
    async fn run(&self, _: &LoadDeclarations) -> Result<Vec<Declaration>, QueryError> {
        load(self.session).await
    }
}

impl Run<GetDeclaration> for Db<'_> {
    async fn run(&self, GetDeclaration { key }: &GetDeclaration) -> Result<Option<(String, u64)>, QueryError> {
        let rows = self.session.query(&GET, &[&Id::from(key.tenant), &key.queue]).await?;
        rows.first().map(|row| Ok((get(row, 0)?, count(row, 1)?))).transpose()
    }
}

impl Run<Declare> for Db<'_> {
    /// It gets the server's time, whatever time it has.
    async fn run(&self, Declare { declaration, is_amendment }: &Declare) -> Result<Declaration, QueryError> {
        let (key, options) = (&declaration.key, declaration.options_json.as_deref().unwrap_or("{}"));
        let sql = if *is_amendment { &AMEND } else { &DECLARE };
        let rows = self.session.query(sql, &[&Id::from(key.tenant), &key.queue, &options]).await?;
        let row = rows.first().ok_or_else(|| QueryError::Rejected("the declaration was not stored".into()))?;
        let options_json = Some(if *is_amendment { get(row, 1)? } else { options.to_owned() });
        Ok(Declaration { options_json, updated_at_ms: count(row, 0)?, ..declaration.clone() })
    }
}

impl Run<Undeclare> for Db<'_> {
    async fn run(&self, Undeclare { key }: &Undeclare) -> Result<(bool, u64), QueryError> {
        let rows = self.session.query(&REMOVE, &[&Id::from(key.tenant), &key.queue]).await?;
        rows.first().map_or(Ok((false, 0)), |row| Ok((count(row, 0)? > 0, count(row, 1)?)))
    }
}

/// Imports the declarations that the data directory held before the broker used PostgreSQL.
pub(crate) async fn import(session: &Session, declared: &[Declaration]) -> Result<(), QueryError> {
    if declared.is_empty() {
        return Ok(());
    }
    let tenants: Vec<_> = declared.iter().map(|declared| Id::from(declared.key.tenant)).collect();
    let queues: Vec<_> = declared.iter().map(|declared| &*declared.key.queue).collect();
    let options: Vec<_> = declared.iter().map(|declared| declared.options_json.as_deref().unwrap_or("{}")).collect();
    let times: Vec<_> = declared.iter().map(|declared| declared.updated_at_ms.cast_signed()).collect();
    let taken = session.query(&IMPORT, &[&tenants, &queues, &options, &times]).await?;
    if !taken.is_empty() {
        tracing::info!(target: LOG_TARGET, "imported {} declarations from the data directory", taken.len());
    }
    Ok(())
}

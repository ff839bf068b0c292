//! The index that finds the segments of a table of bodies. Bodies stay in their rows until it is built.
//!
//! On a store that has segments it is built concurrently, which holds up no commit but may take hours. A build that fails
//! leaves an invalid index, which the next one drops. Two builds at once would deadlock, and a pooler keeps no lock between
//! transactions. So a broker claims the work in the feature's row, and then the server's own lock shows that it goes on.

use tokio_postgres::types::Type;

use super::tables::FEATURE;
use crate::{
    connection::{
        access::Purpose,
        session::{QueryError, Session, Sql},
    },
    migrations::rights::Rights,
    queries::values::get,
    server::Server,
};

const LOG_TARGET: &str = "queen_store::postgres::bodies::index";

/// What follows `CREATE INDEX`.
pub(super) const DEFINITION: &str = "segment_of_holder ON queen.segment (holder, bytes) WHERE holder IS NOT NULL";
const DROP: &str = "DROP INDEX CONCURRENTLY IF EXISTS queen.segment_of_holder";

/// Whether the index can be used.
macro_rules! is_valid {
    () => {
        "EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass('queen.segment_of_holder') AND indisvalid)"
    };
}
pub(crate) use is_valid;

const IS_VALID: Sql = Sql { text: concat!("SELECT ", is_valid!()), types: &[] };

/// Returns a row if this broker is to build the index. Autovacuum takes the same lock, but has no user, and yields.
const CLAIM: Sql = Sql {
    text: concat!(
        "UPDATE queen.feature SET claimed_us = (extract(epoch FROM now()) * 1000000)::int8
        WHERE name = $1 AND (claimed_us > (extract(epoch FROM now()) - 10) * 1000000) IS NOT TRUE AND NOT ",
        is_valid!(),
        " AND NOT EXISTS (
            SELECT FROM pg_locks l JOIN pg_stat_activity a USING (pid)
            WHERE l.relation = 'queen.segment'::regclass AND l.mode = 'ShareUpdateExclusiveLock'
                AND a.datname = current_database() AND a.usesysid IS NOT NULL)
        RETURNING 1"
    ),
    types: &[Type::TEXT],
};

fn create() -> String {
    format!("CREATE INDEX CONCURRENTLY {DEFINITION}")
}

/// Fails if the index has yet to be built, and this role may not do that.
pub(crate) async fn check_rights(session: &Session) -> Result<(), QueryError> {
    if get(&session.query(&IS_VALID, &[]).await?[0], 0)? {
        return Ok(());
    }
    Rights::of(session).await?.check_change("build the index for the store feature bodiesApart", &create())
}

/// Claims the build, unless another broker is at it.
pub(super) async fn claim(session: &Session) -> Result<bool, QueryError> {
    check_rights(session).await?;
    session.finds(&CLAIM, &[&FEATURE]).await
}

/// Builds the index on a connection of its own.
pub(super) async fn build(server: &Server) {
    tracing::info!(
        target: LOG_TARGET,
        "building the index queen.segment_of_holder; bodies stay in their rows until it is there"
    );
    match try_build(server).await {
        Ok(()) => tracing::info!(target: LOG_TARGET, "built the index queen.segment_of_holder"),
        Err(error) => tracing::warn!(
            target: LOG_TARGET,
            "the index queen.segment_of_holder was not built, retrying: {error}. An administrator may also run: {DROP}; {}",
            create()
        ),
    }
}

async fn try_build(server: &Server) -> Result<(), QueryError> {
    // Under another name, the long transaction would hold back the safe time of `changes`.
    let session = server.access.connect(Purpose::Read).await.map_err(|error| QueryError::Unavailable(error.reason))?;
    // Behind a pooler the setting would stay with the server's connection. The role's own default counts there.
    if !session.is_pooled() {
        session.batch("SET statement_timeout = 0").await?;
    }
    // Connecting may have taken longer than the claim lasts.
    if !get::<bool>(&session.query(&IS_VALID, &[]).await?[0], 0)? {
        session.batch(DROP).await?;
        session.batch(&create()).await?;
    }
    Ok(())
}

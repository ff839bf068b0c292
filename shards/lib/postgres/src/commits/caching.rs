//! Write caching: commits with `synchronous_commit = off`, which wait neither for the disk nor for a standby.
//!
//! The setting is local to the transaction, so a pooler passes it to nobody else. `connection::restarts` notices
//! when such commits may be lost.

use queen_model::store::Batch;
use tokio_postgres::{
    Row,
    types::{ToSql, Type},
};

use crate::{
    connection::session::{QueryError, Session, Sql},
    queries::{lookup::with_owners, values::Id},
};

/// The queues of the partitions `$1` decide. Another broker may have turned the option off, and this one not know yet.
const DO_NOT_WAIT: Sql = Sql {
    text: concat!(
        "SELECT set_config('synchronous_commit', 'off', true) WHERE NOT EXISTS (
            SELECT FROM unnest($1::uuid[]) AS w(id)",
        with_owners!("w.id"),
        r#"WHERE strpos(q.options, '"write.caching":"true"') = 0 OFFSET 0)"#
    ),
    types: &[Type::UUID_ARRAY],
};

/// Runs the statement of a batch in one round trip, cached if it may be, and returns its rows.
pub(crate) async fn commit(
    session: &Session,
    sql: &Sql,
    parameters: &[&(dyn ToSql + Sync)],
    batch: &Batch,
) -> Result<Vec<Row>, QueryError> {
    if !batch.may_be_cached {
        return session.query(sql, parameters).await;
    }
    // One partition of a queue is enough.
    let of_queues = batch.appends.chunk_by(|one, next| one.queue == next.queue).map(|appends| appends[0].partition);
    let mut partitions: Vec<_> = of_queues.chain(batch.cursors.iter().map(|write| write.partition)).map(Id).collect();
    partitions.dedup();
    Ok(session.transaction(&[(sql, parameters), (&DO_NOT_WAIT, &[&partitions])]).await?.swap_remove(0))
}

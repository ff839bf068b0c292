//! Keeps which queues are popped without a group, for the [survey](super::survey) and for [retention](super::retain).

use queen_model::{retention::Retain, row::QUEUE_MODE};
use tokio_postgres::types::Type;

use super::{
    lookup::{has_no_cursor, queue_by_id},
    values::{Id, get},
};
use crate::connection::session::{QueryError, Session, Sql};

/// Takes locks in the same order as [`super::create`]. The update names a queue by the columns of all its indexes, so any
/// of them finds it at once.
const SET: Sql = Sql {
    text: "WITH held AS MATERIALIZED (
            SELECT q.* FROM (SELECT unnest($1) AS id ORDER BY 1) wanted, LATERAL (
                SELECT id, tenant, name, created_us FROM queen.queue
                WHERE id BETWEEN wanted.id AND wanted.id AND has_queue_mode <> $2 ORDER BY id LIMIT 1 FOR NO KEY UPDATE) q)
        UPDATE queen.queue q SET has_queue_mode = $2 FROM held
        WHERE q.id BETWEEN held.id AND held.id AND q.tenant BETWEEN held.tenant AND held.tenant
        AND q.name BETWEEN held.name AND held.name AND q.created_us BETWEEN held.created_us AND held.created_us",
    types: &[Type::UUID_ARRAY, Type::BOOL],
};

/// Whether the queue `$1` is noted. There is no row unless it is, or the group `$4` has a cursor in one of the first `$3`
/// partitions behind the number `$2`.
const DETECT: Sql = Sql {
    text: concat!(
        "SELECT q.has_queue_mode FROM ",
        queue_by_id!("$1"),
        " q WHERE q.has_queue_mode OR EXISTS (
            SELECT FROM (SELECT id FROM queen.partition WHERE queue_id = $1 AND number > $2 ORDER BY number LIMIT $3) p
            WHERE NOT ",
        has_no_cursor!("p.id", "$4"),
        ")"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::TEXT],
};

pub(crate) async fn set(session: &Session, queues: &[Id], is_used: bool) -> Result<(), QueryError> {
    session.query(&SET, &[&queues, &is_used]).await.map(drop)
}

/// Whether a queue is popped without a group. Only empty pops note that, so a cursor in a partition of the step counts too,
/// and is noted for the other steps.
pub(crate) async fn detect(session: &Session, step: &Retain) -> Result<bool, QueryError> {
    let (queue, after, limit) = (Id(step.queue), step.after.cast_signed(), i64::from(step.limit));
    let is_noted = session.first(&DETECT, &[&queue, &after, &limit, &QUEUE_MODE], |row| get::<bool>(row, 0)).await?;
    if is_noted == Some(false) {
        set(session, &[queue], true).await?;
    }
    Ok(is_noted.is_some())
}

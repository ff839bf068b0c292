//! Keeps which queues are popped without a group, for the [survey](super::survey) and for [retention](super::retain).

use tokio_postgres::types::Type;

use super::values::Id;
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

pub(crate) async fn set(session: &Session, queues: &[Id], is_used: bool) -> Result<(), QueryError> {
    session.query(&SET, &[&queues, &is_used]).await.map(drop)
}

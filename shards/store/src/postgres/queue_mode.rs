//! Keeps which queues are popped without a group, for the [survey](super::survey).

use tokio_postgres::types::Type;

use super::{
    session::{QueryError, Session, Sql},
    values::Id,
};

/// Takes locks in the same order as [`super::create`].
const SET: Sql = Sql {
    text: "UPDATE queen.queue SET has_queue_mode = $2 WHERE id = ANY(ARRAY(
        SELECT id FROM queen.queue WHERE id = ANY($1) AND has_queue_mode <> $2 ORDER BY id FOR NO KEY UPDATE))",
    types: &[Type::UUID_ARRAY, Type::BOOL],
};

pub(super) async fn set(session: &Session, queues: &[Id], is_used: bool) -> Result<(), QueryError> {
    session.query(&SET, &[&queues, &is_used]).await.map(drop)
}

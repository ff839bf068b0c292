//! Checks whether the server can write batches, without leaving anything behind. Simpler checks miss some faults: a
//! full disk may still take a small row, and a missing column fails only the statements that write it.

use queen_log::id::Uuid;
use tokio_postgres::types::Type;

use super::{
    bodies::write::open_table,
    bundles, commit,
    session::{QueryError, Session, Sql},
    values::Id,
};
use crate::random;

/// Inserts a segment of a partition that does not exist, with its body where one would go now. `$3` tells whether it is
/// large enough for a table of bodies.
const SEGMENT: Sql = Sql {
    text: concat!(
        "WITH ",
        open_table!(),
        ", body AS (
            INSERT INTO queen.body (partition_id, base, holder, data)
            SELECT $1, 0, holder, $2 FROM open WHERE holder IS NOT NULL AND $3)
        INSERT INTO queen.segment (partition_id, base, next, stamp_us, ahead_us, mark, hashes, data)
        SELECT $1, 0, 0, 0, 0, 0, '', CASE WHEN holder IS NOT NULL AND $3 THEN '' ELSE $2 END FROM open"
    ),
    types: &[Type::UUID, Type::BYTEA, Type::BOOL],
};

/// Commits an empty batch. On a connection that is not shared, it also inserts a segment of `bytes` and rolls it back.
///
/// # Errors
/// Why no batch can be written. Conflicts and rejected rows are no errors here: a trigger or a constraint may reject
/// just this segment.
pub(super) async fn check_write(
    session: &Session,
    bytes: usize,
    body_group_bytes: usize,
    is_shared: bool,
) -> Result<(), QueryError> {
    let mut outcome = commit::dry_run(session).await;
    if outcome.is_ok() {
        outcome = bundles::dry_run(session).await;
    }
    if outcome.is_ok() && bytes > 0 && !is_shared {
        session.begin().await?;
        let is_large = bytes >= body_group_bytes;
        outcome = session.query(&SEGMENT, &[&Id(Uuid(random::bytes())), &vec![0_u8; bytes], &is_large]).await.map(drop);
        session.end(false).await?;
    }
    match outcome {
        Err(error @ (QueryError::Unavailable(_) | QueryError::ConnectionLost(_))) => Err(error),
        Ok(()) | Err(QueryError::Conflict(_) | QueryError::Rejected(_)) => Ok(()),
    }
}

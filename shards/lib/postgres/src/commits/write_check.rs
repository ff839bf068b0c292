//! Checks whether the server can write batches, without leaving anything behind. Simpler checks miss some faults: a
//! full disk may still take a small row, and a missing column fails only the statements that write it.

use queen_model::{id::Uuid, store::Append};
use queen_storage::random;
use tokio_postgres::types::Type;

use super::{bundles, commit};
use crate::{
    bodies::write::{Apart, open_table},
    connection::session::{QueryError, Session, Sql},
    queries::values::Id,
};

/// Inserts a segment of a partition that does not exist, with `$2` in its row, and `$3` where a large body would go now.
const SEGMENT: Sql = Sql {
    text: concat!(
        "WITH ",
        open_table!(),
        ", body AS (
            INSERT INTO queen.body (partition_id, base, holder, data)
            SELECT $1, 0, holder, $3 FROM open WHERE holder IS NOT NULL AND $3 <> '')
        INSERT INTO queen.segment (partition_id, base, next, stamp_us, ahead_us, mark, hashes, data)
        SELECT $1, 0, 0, 0, 0, 0, '', CASE WHEN holder IS NULL THEN $2 || $3 ELSE $2 END FROM open"
    ),
    types: &[Type::UUID, Type::BYTEA, Type::BYTEA],
};

/// The size of a commit's bodies, by where they go.
#[derive(Clone, Copy, Default)]
pub(crate) struct CommitSize {
    in_rows_bytes: usize,
    apart_bytes: usize,
}

impl CommitSize {
    pub(crate) fn of<'a>(appends: impl Iterator<Item = &'a Append>, apart: &Apart) -> Self {
        Self { in_rows_bytes: appends.map(|append| append.data.len()).sum(), apart_bytes: apart.bytes() }
    }

    pub(crate) fn bytes(self) -> usize {
        self.in_rows_bytes + self.apart_bytes
    }

    /// The larger of both in each place.
    pub(crate) fn max(self, other: Self) -> Self {
        Self {
            in_rows_bytes: self.in_rows_bytes.max(other.in_rows_bytes),
            apart_bytes: self.apart_bytes.max(other.apart_bytes),
        }
    }
}

/// Commits an empty batch. On a connection that is not shared, it also inserts a segment of `size` and rolls it back.
///
/// # Errors
/// Why no batch can be written. Conflicts and rejected rows are no errors here: a trigger or a constraint may reject
/// just this segment.
pub(crate) async fn check_write(session: &Session, size: CommitSize, is_shared: bool) -> Result<(), QueryError> {
    let mut outcome = commit::dry_run(session).await;
    if outcome.is_ok() {
        outcome = bundles::dry_run(session).await;
    }
    if outcome.is_ok() && size.bytes() > 0 && !is_shared {
        session.begin().await?;
        let (in_row, apart) = (vec![0_u8; size.in_rows_bytes], vec![0_u8; size.apart_bytes]);
        outcome = session.query(&SEGMENT, &[&Id(Uuid(random::bytes())), &in_row, &apart]).await.map(drop);
        session.end(false).await?;
    }
    match outcome {
        Err(error @ (QueryError::Unavailable(_) | QueryError::ConnectionLost(_) | QueryError::Bucket(_))) => Err(error),
        Ok(()) | Err(QueryError::Conflict(_) | QueryError::Rejected(_)) => Ok(()),
    }
}

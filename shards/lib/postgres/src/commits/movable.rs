//! Commits a batch with [movable](Batch::movable) appends. That is three statements, in one round trip:
//!
//! 1. It locks their partitions. A statement that has waited for a lock still sees the rows from before, so this is one of
//!    its own. The locks only make brokers queue up: the primary key keeps out those that take none.
//! 2. It writes the batch. That always uses the lane's row, because an attempt that arrives late would move too.
//! 3. After the commit, which frees the locks, it reads where the appends are, and what they have passed.

use futures_util::future::join;
use queen_model::{
    id::hash_of_id,
    sharing::{Moved, SEGMENTS_MAX},
    store::{Batch, Committed},
};
use tokio_postgres::{Row, types::Type};

use super::columns::{Columns, types};
use crate::{
    connection::session::{QueryError, Session, Sql},
    queries::{
        Parameters,
        values::{self, count, get},
    },
};

/// A commit takes no more locks than this, as [for keys](super::locks).
const LOCKS_MAX: usize = 40;

/// A larger batch takes none, because other brokers would wait while it is being sent.
const LOCKING_BYTES_MAX: usize = 128 * 1024;

const LOCK: Sql =
    Sql { text: "SELECT pg_advisory_xact_lock(1366648168, k) FROM unnest($1) AS k", types: &[Type::INT4_ARRAY] };

const _: () = assert!(SEGMENTS_MAX == 64, "the statements have this number");

/// Whether the append `a` may follow the segment `newest`. The ids that a batch passes take at most 2 MiB. A hash has eight
/// bytes, and only a compacted segment has others among them.
macro_rules! may_move {
    () => {
        "a.next < 0 AND newest.next > a.base AND (a.base = 0 OR (
        SELECT s.next = a.base AND s.mark = a.follows FROM queen.segment s
        WHERE s.partition_id = a.partition_id AND s.base < a.base ORDER BY s.base DESC LIMIT 1)
    ) AND (
        SELECT min(s.base) = a.base AND max(s.next) = newest.next
            AND bool_and(s.tail = '' AND s.stable IS NULL AND octet_length(s.hashes) % 8 = 0)
            AND sum(octet_length(s.hashes)) <= 2097152 / cardinality($3)
        FROM (SELECT * FROM queen.segment WHERE partition_id = a.partition_id AND base >= a.base ORDER BY base LIMIT 64) s
    ) AND (a.hashes = '' OR NOT EXISTS (
        SELECT substr(a.hashes, i, 8) FROM generate_series(1, octet_length(a.hashes), 8) i
        WHERE substr(a.hashes, i, 8) <> int8send(0)
        INTERSECT
        SELECT substr(s.hashes, generate_series(1, octet_length(s.hashes), 8), 8)
        FROM (SELECT hashes || ''::bytea AS hashes FROM queen.segment
            WHERE partition_id = a.partition_id AND base >= a.base ORDER BY base LIMIT 64) s))"
    };
}
pub(crate) use may_move;

/// For each append that is stored, the segments from its planned base up to its own.
pub(crate) const PASSED: Sql = Sql {
    text: "SELECT s.base, s.next, s.stamp_us, CASE WHEN s.mark = a.mark THEN '' ELSE s.hashes END, s.ahead_us, a.place,
            s.mark = a.mark
        FROM unnest($1, $2, $3) WITH ORDINALITY AS a(partition_id, base, mark, place)
        CROSS JOIN LATERAL (
            SELECT * FROM queen.segment WHERE partition_id = a.partition_id AND base BETWEEN a.base AND (
                SELECT base FROM (SELECT base, mark FROM queen.segment
                    WHERE partition_id = a.partition_id AND base >= a.base ORDER BY base LIMIT 65) own
                WHERE own.mark = a.mark LIMIT 1)
            ORDER BY base OFFSET 0) s",
    types: types![marks],
};

/// Commits `writes`, which have about this size. Returns the rows of the first, and those of [`PASSED`] unless that fails.
pub(crate) async fn send(
    session: &Session,
    writes: &[(&Sql, Parameters<'_>)],
    batch: &Batch,
    bytes: usize,
) -> Result<(Vec<Row>, Option<Vec<Row>>), QueryError> {
    let (locks, marks) = (locks(batch, bytes), marks(batch));
    let locked_bytes = if locks.is_empty() { 0 } else { bytes };
    let locks: Parameters<'_> = &[&locks];
    let steps = [&[(&LOCK, locks)], writes].concat();
    session.prepare_all(&steps).await?;
    let (rows, passed) =
        join(session.transaction_of(locked_bytes, &steps), session.query(&PASSED, &marks.after(&[]))).await;
    Ok((rows?.swap_remove(1), passed.ok()))
}

/// The parameter of [`LOCK`]. Partitions may share a number, so they are sorted by that.
fn locks(batch: &Batch, bytes: usize) -> Vec<i32> {
    let mut numbers: Vec<_> =
        batch.movable.iter().map(|&at| hash_of_id(&batch.appends[at].partition.0) as i32).collect();
    numbers.sort_unstable();
    numbers.truncate(if bytes <= LOCKING_BYTES_MAX { LOCKS_MAX } else { 0 });
    numbers
}

/// The parameters of [`PASSED`].
pub(crate) fn marks(batch: &Batch) -> Columns<'_> {
    let mut columns = Columns::default();
    columns.add_marks(batch.movable.iter().map(|&at| &batch.appends[at]));
    columns
}

/// Completes the outcome of a batch with the rows of [`PASSED`].
pub(crate) fn locate(mut committed: Committed, batch: &Batch, rows: &[Row]) -> Result<Committed, QueryError> {
    let (stored, mut found) = (batch.movable.iter().filter(|&&at| committed.stamps[at].is_some()).count(), 0);
    let mut passed = Vec::new();
    for row in rows {
        let (index, is_own) = (values::index(row)?, get::<bool>(row, 6)?);
        if !is_own {
            passed.push(index);
            continue;
        }
        let append = batch.movable[count(row, 5)? as usize - 1];
        found += usize::from(passed.first().unwrap_or(&index).base == batch.appends[append].base);
        committed.stamps[append] = Some(index.stamp_us);
        if !passed.is_empty() {
            committed.moved.push(Moved { append, ahead_us: get(row, 4)?, passed: std::mem::take(&mut passed) });
        }
    }
    if found < stored {
        return Err(QueryError::Unavailable("messages were removed before their offsets were known".into()));
    }
    Ok(committed)
}

//! The rows of cursors' [shelves](queen_model::spans::shelf). Rows leave at the low end of both indexes, so searches begin at the
//! bounds that the cursor knows, behind the dead entries.

use queen_contracts::queries::Run;
use queen_model::{
    spans::shelf::{PRUNED_SHELVES, ShelfPage, ShelfRead, Shelved},
    store::Batch,
};
use queen_storage::facade::{CountShelved, ListShelved, ShelfCounts};
use tokio_postgres::{Row, types::ToSql};

use super::values::{Id, count, get, newest_cursor, whole_spans};
use crate::{
    commits::columns::{Columns, types},
    connection::session::{QueryError, Session, Sql},
};

/// Changes the shelves of those cursors that the batch has written. A commit that is sent again finds its own rows.
/// Parameters: 1-4 cursors with their shelves; 5-6 rows to delete; 7-11 new rows.
pub(crate) const WRITE: Sql = Sql {
    text: concat!(
        "WITH written AS MATERIALIZED (
            SELECT * FROM unnest($1, $2, $3, $4) AS w(partition_id, group_name, version, shelf)
            WHERE w.version = (SELECT c.version FROM queen.cursor c WHERE ",
        newest_cursor!("w.partition_id", "w.group_name"),
        ")
        ), named AS (
            INSERT INTO queen.shelf (id, partition_id, group_name) SELECT shelf, partition_id, group_name FROM written
            WHERE shelf = version ON CONFLICT DO NOTHING
        ), taken AS (
            DELETE FROM queen.shelved WHERE ctid = ANY(ARRAY(
                SELECT (SELECT m.ctid FROM queen.shelved m WHERE m.shelf = t.shelf AND m.at_offset = t.at_offset)
                FROM unnest($5, $6) AS t(shelf, at_offset) WHERE (t.shelf IN (SELECT shelf FROM written)) IS TRUE))
        )
        INSERT INTO queen.shelved (shelf, at_offset, due_us, failures, expiries)
        SELECT * FROM unnest($7, $8, $9, $10, $11) AS p(shelf, at_offset, due_us, failures, expiries)
        WHERE (p.shelf IN (SELECT shelf FROM written)) IS TRUE
        ON CONFLICT (shelf, at_offset) DO UPDATE
        SET due_us = excluded.due_us, failures = excluded.failures, expiries = excluded.expiries"
    ),
    types: types![cursor_names, INT8_ARRAY, INT8_ARRAY, INT8_ARRAY, INT8_ARRAY, INT8_ARRAY, INT8_ARRAY, INT8_ARRAY],
};

/// The parameters of [`WRITE`]. `None` if the batch changes no shelf.
pub(crate) fn columns(batch: &Batch) -> Option<Columns<'_>> {
    let (shelves, mut columns) = (batch.shelves.iter(), Columns::default());
    batch.shelves.first()?;
    columns.add(shelves.clone(), |(at, _)| Id(batch.cursors[*at].partition));
    columns.add(shelves.clone(), |(at, _)| &*batch.cursors[*at].group);
    columns.add(shelves.clone(), |(at, _)| batch.cursors[*at].version);
    columns.add(shelves.clone(), |(_, write)| write.shelf);
    let taken = shelves.clone().flat_map(|(_, write)| write.taken.iter().map(|offset| (write.shelf, offset)));
    columns.add(taken.clone(), |(shelf, _)| shelf);
    columns.add(taken, |(_, offset)| offset.cast_signed());
    let put = shelves.flat_map(|(_, write)| write.put.iter().map(|message| (write.shelf, message)));
    columns.add(put.clone(), |(shelf, _)| shelf);
    columns.add(put.clone(), |(_, message)| message.offset.cast_signed());
    columns.add(put.clone(), |(_, message)| message.due_us);
    columns.add(put.clone(), |(_, message)| i64::from(message.failures));
    columns.add(put, |(_, message)| i64::from(message.expiries));
    Some(columns)
}

/// The number of a shelf's rows that retention has removed. Parameters: 1 shelf, 2 its first offset, 4 the first that is kept.
macro_rules! removed {
    () => {
        "(SELECT count(*) FROM queen.shelved WHERE shelf = $1 AND at_offset >= $2 AND at_offset < $4)"
    };
}

/// The rows of a shelf from the time `$3` on, in the order of their index. Hiding the offset keeps the server from using the other.
macro_rules! by_time {
    ($columns:literal) => {
        concat!("SELECT ", $columns, " FROM queen.shelved WHERE shelf = $1 AND due_us >= $3 AND at_offset + 0 >= $4")
    };
}

/// Returns the messages, and the last three columns in any case. Further parameters: 5 time, 6 limit, 7 offsets.
const READ: Sql = Sql {
    text: concat!(
        "WITH page AS MATERIALIZED (
            (",
        by_time!("at_offset, due_us, failures, expiries"),
        " AND due_us <= $5 ORDER BY due_us, at_offset LIMIT $6)
            UNION ALL
            SELECT m.* FROM unnest($7) AS w(at_offset) CROSS JOIN LATERAL (SELECT at_offset, due_us, failures, expiries
                FROM queen.shelved WHERE shelf = $1 AND at_offset = w.at_offset LIMIT 1) m WHERE w.at_offset >= $4)
        SELECT page.*, rest.* FROM (SELECT ",
        removed!(),
        ", (SELECT at_offset FROM queen.shelved WHERE shelf = $1 AND at_offset >= $4
                AND at_offset NOT IN (SELECT at_offset FROM page) ORDER BY at_offset LIMIT 1),
            (",
        by_time!("due_us"),
        " AND at_offset NOT IN (SELECT at_offset FROM page) ORDER BY due_us, at_offset LIMIT 1) OFFSET 0) rest
        LEFT JOIN page ON true"
    ),
    types: types![INT8, INT8, INT8, INT8, INT8, INT8, INT8_ARRAY],
};

/// The same parameters up to the time.
const COUNT: Sql = Sql {
    text: concat!(
        "SELECT ",
        removed!(),
        ", count(*), min(at_offset) FROM (",
        by_time!("at_offset"),
        " AND due_us <= $5 ORDER BY due_us OFFSET 0) m"
    ),
    types: types![INT8, INT8, INT8, INT8, INT8],
};
const LIST: Sql = Sql {
    text: "SELECT at_offset FROM queen.shelved WHERE shelf = $1 AND at_offset >= $2 AND at_offset < $3 ORDER BY at_offset",
    types: types![INT8, INT8, INT8],
};

/// Of the next `$2` shelves, deletes up to `$1` rows that no longer count, and those that no cursor names once they are empty.
/// Returns whether it has found any.
const PRUNE: Sql = Sql {
    text: concat!(
        "WITH shelves AS MATERIALIZED (
            SELECT *, (SELECT at_offset FROM queen.shelved WHERE shelf = s.id ORDER BY at_offset LIMIT 1) AS first FROM (
                SELECT s.at, s.id, (SELECT CASE WHEN position(int8send(s.id) IN ",
        whole_spans!(),
        ") > 0 THEN c.next END FROM queen.cursor c WHERE ",
        newest_cursor!("s.partition_id", "s.group_name"),
        ") AS next
                FROM (SELECT ctid AS at, * FROM queen.shelf ORDER BY checked_us LIMIT $2 FOR UPDATE SKIP LOCKED) s OFFSET 0) s
        ), messages AS (
            DELETE FROM queen.shelved WHERE ctid = ANY(ARRAY(
                SELECT m.ctid FROM shelves s CROSS JOIN LATERAL (
                    SELECT ctid FROM queen.shelved WHERE shelf = s.id AND at_offset >= s.first
                    AND at_offset < coalesce(s.next, 9223372036854775807) ORDER BY at_offset LIMIT $1) m LIMIT $1))
        ), emptied AS (
            DELETE FROM queen.shelf WHERE ctid = ANY(ARRAY(SELECT at FROM shelves WHERE next IS NULL AND first IS NULL))
        ), checked AS (
            UPDATE queen.shelf SET checked_us = (extract(epoch FROM now()) * 1000000)::int8
            WHERE ctid = ANY(ARRAY(SELECT at FROM shelves WHERE next <= coalesce(first, next)))
        )
        SELECT EXISTS (SELECT FROM shelves WHERE next IS NULL OR first < next)"
    ),
    types: types![INT8, INT8],
};

fn shelved(row: &Row) -> Result<Shelved, QueryError> {
    let small = |at| Ok::<_, QueryError>(u32::try_from(count(row, at)?).unwrap_or(u32::MAX));
    Ok(Shelved { offset: count(row, 0)?, due_us: get(row, 1)?, failures: small(2)?, expiries: small(3)? })
}

/// Answers a [`ShelfRead`].
pub(crate) async fn read(session: &Session, read: &ShelfRead) -> Result<ShelfPage, QueryError> {
    let &ShelfRead { shelf, from, until_us, limit, .. } = read;
    let offsets = Vec::from_iter(read.offsets.iter().map(|offset| offset.cast_signed()));
    let (first, from, limit) = (shelf.first.cast_signed(), from.cast_signed(), i64::from(limit));
    let parameters: [&(dyn ToSql + Sync); 7] = [&shelf.id, &first, &shelf.due_us, &from, &until_us, &limit, &offsets];
    let rows = session.query(&READ, &parameters).await?;
    let rest = get::<Option<i64>>(&rows[0], 5)?.map(i64::cast_unsigned).zip(get(&rows[0], 6)?);
    let (removed, has_any) = (count(&rows[0], 4)?, get::<Option<i64>>(&rows[0], 0)?.is_some());
    Ok(ShelfPage { messages: if has_any { super::decode(rows, shelved).await? } else { Vec::new() }, removed, rest })
}

impl Run<CountShelved> for Session {
    async fn run(&self, &CountShelved { shelf, from, now_us }: &CountShelved) -> Result<ShelfCounts, QueryError> {
        let (first, from) = (shelf.first.cast_signed(), from.cast_signed());
        let rows = self.query(&COUNT, &[&shelf.id, &first, &shelf.due_us, &from, &now_us]).await?;
        let first_due = get::<Option<i64>>(&rows[0], 2)?.map(i64::cast_unsigned);
        Ok(ShelfCounts { removed: count(&rows[0], 0)?, due: count(&rows[0], 1)?, first_due })
    }
}

impl Run<ListShelved> for Session {
    async fn run(&self, ListShelved { shelf, offsets }: &ListShelved) -> Result<Vec<u64>, QueryError> {
        self.rows(&LIST, &[shelf, &offsets.start.cast_signed(), &offsets.end.cast_signed()], |row| count(row, 0)).await
    }
}

/// Removes rows that no longer count. Returns whether there may be more.
pub(crate) async fn prune(session: &Session, limit: u32) -> Result<bool, QueryError> {
    get(&session.query(&PRUNE, &[&i64::from(limit), &i64::from(PRUNED_SHELVES)]).await?[0], 0)
}

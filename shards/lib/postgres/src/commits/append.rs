//! Commits a batch of segments alone, the hottest path: one insert, without a row in `queen.lane`.
//!
//! If the connection dies, the insert may or may not have committed, so it is sent again. If the first insert is still
//! running, the second waits for it at the primary key; if it has committed, the second finds that the log has grown.
//! Where the second leaves out a segment, its place is taken by another broker's segment or by the first insert's. The
//! mark tells which.

use queen_model::store::{Batch, Committed};

use super::{
    columns::{Columns, types},
    commit::{self, Forms, insert_segments},
};
use crate::{
    bodies::{
        direct::object::append_direct,
        write::{Apart, append_apart},
    },
    connection::session::{QueryError, Session, Sql},
    queries::{
        lookup::segment_at,
        values::{Id, get},
    },
};

macro_rules! clock {
    () => {
        "WITH clock AS MATERIALIZED (SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8 AS now_us)"
    };
}
macro_rules! append_segments {
    ($($visibility:literal)?) => {
        concat!(
            clock!(),
            " ",
            insert_segments!(fixed "$1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11" $(, $visibility)?),
            "partition_id, stamp_us, (SELECT now_us FROM clock)"
        )
    };
}
/// Returns the segments that were written, and the time.
const APPEND: Forms = Forms {
    plain: Sql { text: append_segments!(), types: types![appends] },
    with_visibility: Sql { text: append_segments!("$12, $13, $14"), types: types![appends, visibility] },
    with_bodies: Sql {
        text: concat!(
            clock!(),
            ", ",
            append_apart!(
                fixed "$1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11",
                keys "$1, $2, $6", visibility "$12, $13, $14", places "$15, $16", bodies "$17"
            ),
            " SELECT partition_id, stamp_us, (SELECT now_us FROM clock) FROM appended"
        ),
        types: types![appends, visibility, bodies],
    },
};

/// The same for a [direct](crate::bodies::direct) batch.
const APPEND_DIRECT: Sql = Sql {
    text: concat!(
        clock!(),
        ", ",
        append_direct!(
            fixed "$1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15", number "$16", tag "$17", bytes "$18"
        ),
        " SELECT partition_id, stamp_us, (SELECT now_us FROM clock) FROM appended"
    ),
    types: types![appends, object],
};

/// Returns those segments of a batch that are stored, and the time in any case.
const MARKED: Sql = Sql {
    text: concat!(
        "SELECT s.partition_id, s.stamp_us, (extract(epoch FROM clock_timestamp()) * 1000000)::int8
        FROM (SELECT) one LEFT JOIN (
            SELECT s.partition_id, s.stamp_us
            FROM unnest($1::uuid[], $2::int8[], $3::int8[]) AS a(partition_id, base, mark)
            CROSS JOIN LATERAL ",
        segment_at!("a.partition_id", "a.base"),
        " s WHERE s.mark = a.mark) s ON true"
    ),
    types: types![marks],
};

/// Commits a batch without cursors. `is_retry` means that an earlier attempt may have committed it.
pub(crate) async fn append(
    session: &Session,
    batch: &Batch,
    apart: &Apart,
    is_retry: bool,
) -> Result<Committed, QueryError> {
    let mut committed = skipped(batch, 0);
    let mut columns = Columns::default();
    columns.add_appends(batch.appends.iter());
    let sql = if let Some(object) = apart.object() {
        object.add_to(&mut columns, batch);
        &APPEND_DIRECT
    } else {
        APPEND.choose(&mut columns, batch.appends.iter(), apart)
    };
    apply_rows(&mut committed, batch, &commit::send(session, sql, &columns.after(&[]), batch, apart).await?.0)?;
    let left_out = committed.stamps.iter().filter(|stamp| stamp.is_none()).count();
    // If nothing was written, there is no row, and so no time.
    if left_out == batch.appends.len() || left_out > 0 && is_retry {
        read_marked(session, batch, &mut committed).await?;
    }
    Ok(committed)
}

/// Finds out what was committed of a batch, without writing it again.
pub(crate) async fn find_committed(session: &Session, batch: &Batch) -> Result<Committed, QueryError> {
    let mut committed = skipped(batch, 0);
    read_marked(session, batch, &mut committed).await?;
    Ok(committed)
}

/// The outcome when every write of a batch is skipped.
pub(crate) fn skipped(batch: &Batch, now_us: i64) -> Committed {
    Committed {
        now_us,
        stamps: vec![None; batch.appends.len()],
        moved: Vec::new(),
        cursors: vec![false; batch.cursors.len()],
    }
}

async fn read_marked(session: &Session, batch: &Batch, committed: &mut Committed) -> Result<(), QueryError> {
    let mut columns = Columns::default();
    columns.add_marks(batch.appends.iter());
    apply_rows(committed, batch, &session.query(&MARKED, &columns.after(&[])).await?)
}

/// Adds rows of partition, timestamp and current time to the result.
fn apply_rows(committed: &mut Committed, batch: &Batch, rows: &[tokio_postgres::Row]) -> Result<(), QueryError> {
    for row in rows {
        committed.now_us = get(row, 2)?;
        if let Some(Id(partition)) = get(row, 0)? {
            let at = batch.appends.binary_search_by_key(&partition, |append| append.partition);
            committed.stamps[at.expect("the rows are of this batch")] = Some(get(row, 1)?);
        }
    }
    Ok(())
}

//! The aborted transactions of partitions. They are stored in the commit of the segments that have their markers, and
//! [removed](super::reclaim) with those.
//!
//! Few commits have any, so they get a statement of their own behind the one that appends.

use queen_model::{
    id::PartitionId,
    kafka::transactions::AbortedRange,
    store::{ABORTED_PER_PAGE, Append},
};
use tokio_postgres::types::Type;

use super::{
    lookup::segment_at,
    values::{Id, count, get},
};
use crate::{
    commits::columns::{Columns, types},
    connection::session::{QueryError, Session, Sql},
};

/// Stores the ranges of those segments that are there. A commit that is sent again finds its own.
pub(crate) const STORE: Sql = Sql {
    text: concat!(
        "INSERT INTO queen.aborted_range (partition_id, last_offset, first_offset, producer_id, stable)
        SELECT r.partition_id, r.last_offset, r.first_offset, r.producer_id, r.stable
        FROM unnest($1, $2, $3, $4, $5, $6, $7)
            AS r(partition_id, base, mark, last_offset, first_offset, producer_id, stable)
        CROSS JOIN LATERAL ",
        segment_at!("r.partition_id", "r.base"),
        " s WHERE s.mark = r.mark ORDER BY r.partition_id, r.last_offset ON CONFLICT DO NOTHING"
    ),
    types: types![marks, INT8_ARRAY, INT8_ARRAY, INT8_ARRAY, INT8_ARRAY],
};

/// Returns the ranges, and the start of the log in any case.
const LOAD: Sql = Sql {
    text: "SELECT r.*, coalesce((SELECT log_start FROM queen.partition WHERE id = $1), 0) FROM (SELECT) one LEFT JOIN (
            SELECT producer_id, first_offset, last_offset, stable FROM queen.aborted_range
            WHERE partition_id = $1 AND last_offset >= $2 ORDER BY last_offset LIMIT $3) r ON true
        ORDER BY r.last_offset",
    types: &[Type::UUID, Type::INT8, Type::INT8],
};

/// The parameters of [`STORE`]. `None` if these appends abort nothing.
pub(crate) fn columns<'a>(appends: impl Iterator<Item = &'a Append> + Clone) -> Option<Columns<'a>> {
    let ranges = appends.flat_map(|append| append.aborted.iter().map(move |range| (append, range)));
    ranges.clone().next()?;
    let mut columns = Columns::default();
    columns.add_marks(ranges.clone().map(|(append, _)| append));
    columns.add(ranges.clone(), |(_, range)| range.last.cast_signed());
    columns.add(ranges.clone(), |(_, range)| range.first.cast_signed());
    columns.add(ranges.clone(), |(_, range)| range.producer_id.cast_signed());
    columns.add(ranges, |(_, range)| range.stable.cast_signed());
    Some(columns)
}

/// Loads a page of the ranges whose markers are at `from` or later.
pub(crate) async fn load(
    session: &Session,
    partition: PartitionId,
    from: u64,
) -> Result<(Vec<AbortedRange>, u64), QueryError> {
    let rows = session.query(&LOAD, &[&Id(partition), &from.cast_signed(), &(ABORTED_PER_PAGE as i64)]).await?;
    let mut ranges = Vec::with_capacity(rows.len());
    for row in &rows {
        let Some(producer_id) = get::<Option<i64>>(row, 0)?.map(i64::cast_unsigned) else { break };
        ranges.push(AbortedRange { producer_id, first: count(row, 1)?, last: count(row, 2)?, stable: count(row, 3)? });
    }
    Ok((ranges, count(&rows[0], 4)?))
}

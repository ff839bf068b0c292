//! Runs a [`CatchUp`]. Its statements are sent together.

use futures_util::future::{try_join_all, try_join5};
use queen_model::{
    encryption::KeyRing,
    row::SegmentRow,
    sharing::{CatchUp, CaughtUp, SEGMENTS_MAX},
};
use tokio_postgres::types::Type;

use super::{
    load,
    values::{self, Id, count, get, newest_cursor},
};
use crate::{
    bodies,
    connection::session::{QueryError, Session, Sql},
};

/// The size of the indexes, and that of the segments.
const BYTES_MAX: i64 = 64 * 1024;

const INDEXES: Sql = Sql {
    text: "SELECT base, next, stamp_us, hashes FROM (
        SELECT s.*, sum(octet_length(s.hashes)) OVER (ORDER BY s.base) AS up_to FROM (
            SELECT base, next, stamp_us, hashes FROM queen.segment
            WHERE partition_id = $1 AND base >= coalesce((
                SELECT f.base FROM queen.segment f WHERE f.partition_id = $1 AND f.base < $2
                ORDER BY f.base DESC LIMIT 1), $2)
            ORDER BY base LIMIT $3) s) s
        WHERE base < $2 OR up_to <= $4 ORDER BY base",
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8],
};

/// They end before the first body that is not in its row.
const SEGMENTS: Sql = Sql {
    text: concat!(
        "WITH start AS MATERIALIZED (
            SELECT greatest($2, (SELECT log_start FROM queen.partition WHERE id = $1), (
                SELECT min(coalesce((SELECT CASE WHEN c.spans IS NULL THEN c.next ELSE c.run_end END
                    FROM queen.cursor c WHERE ",
        newest_cursor!("$1", "w.name"),
        "), 0)) FROM unnest($3) AS w(name))) AS at)
        SELECT partition_id, base, next, stamp_us, hashes, data FROM (
            SELECT s.*, count(s.holder) OVER so_far AS apart,
                sum(octet_length(s.data) + octet_length(s.hashes)) OVER so_far AS up_to
            FROM (
                SELECT * FROM queen.segment
                WHERE partition_id = $1 AND next > (SELECT at FROM start) AND base >= coalesce((
                    SELECT f.base FROM queen.segment f WHERE f.partition_id = $1 AND f.base <= (SELECT at FROM start)
                    ORDER BY f.base DESC LIMIT 1), 0)
                ORDER BY base LIMIT $4) s
            WINDOW so_far AS (ORDER BY s.base)) s
        WHERE apart = 0 AND up_to <= $5 ORDER BY base"
    ),
    types: &[Type::UUID, Type::INT8, Type::TEXT_ARRAY, Type::INT8, Type::INT8],
};

pub(crate) async fn run(session: &Session, keys: &KeyRing, asked: &CatchUp) -> Result<CaughtUp, QueryError> {
    let (id, end) = (Id(asked.partition), asked.end.cast_signed());
    let indexes = async {
        let limit = 1 + if asked.with_ids { SEGMENTS_MAX as i64 } else { 0 };
        session.rows(&INDEXES, &[&id, &end, &limit, &BYTES_MAX], values::index).await
    };
    let tails = async {
        if !asked.with_tails {
            return Ok(Vec::new());
        }
        session.rows(&load::TAILS, &[&id, &i64::MAX], |row| Ok((count(row, 1)?, get(row, 0)?))).await
    };
    let cursors = try_join_all(asked.groups.iter().map(|group| load::cursor(session, asked.partition, group)));
    let rows = load::partition_with_queue(session, asked.partition);
    let (rows, indexes, tails, cursors, segments) =
        try_join5(rows, indexes, tails, cursors, segments(session, keys, asked)).await?;
    Ok(CaughtUp { rows, indexes, tails, cursors, segments })
}

async fn segments(session: &Session, keys: &KeyRing, asked: &CatchUp) -> Result<Vec<SegmentRow>, QueryError> {
    let Some(from) = asked.segments_from.and_then(|from| i64::try_from(from).ok()) else { return Ok(Vec::new()) };
    let (id, groups) = (Id(asked.partition), asked.groups.iter().map(|group| &**group).collect::<Vec<_>>());
    let limit = SEGMENTS_MAX as i64;
    let rows = session.rows(&SEGMENTS, &[&id, &from, &groups, &limit, &BYTES_MAX], values::segment).await?;
    // The request may not need them. If it does, its own load reports why they cannot be decrypted.
    Ok(bodies::read::unpack(keys, rows).await.unwrap_or_default())
}

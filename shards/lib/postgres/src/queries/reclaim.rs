//! Frees the space of the segments below the starts of logs, in steps. [`queen_storage::retention`] has the rules.
//!
//! Indexes hold the partitions that have such segments, so no others are read. Those that another broker has locked are
//! skipped.

use queen_storage::retention::{REMOVAL_DELAY_US, step_bytes};
use tokio_postgres::types::Type;

use super::{
    lookup::segments_from,
    values::{get, is_snapshot},
};
use crate::{
    bodies::Upkeep,
    connection::session::{QueryError, Session, Sql},
};

/// The server keeps a smaller segment in its row. Emptying it would write a new row to free hardly more than that takes.
const EMPTIED_BYTES_MIN: i64 = 2000;

/// Whether the segment `s` fits into a step of `$bytes` bytes, after the rows before it. The first one always fits.
macro_rules! fits_step {
    ($bytes:literal) => {
        concat!("sum(s.bytes) OVER (ROWS UNBOUNDED PRECEDING) - s.bytes < ", $bytes)
    };
}
pub(crate) use fits_step;

/// Passes at most `$1` segments and about `$2` bytes below the starts of at most `$1` partitions, and empties those of at
/// least `$3` bytes or with a holder.
const EMPTY: Sql = Sql {
    text: concat!(
        "WITH due AS MATERIALIZED (
            SELECT p.*, row_number() OVER (ROWS UNBOUNDED PRECEDING) AS place FROM (
                SELECT id, emptied_start, log_start FROM queen.partition WHERE log_start > emptied_start
                ORDER BY emptied_start LIMIT $1 FOR UPDATE SKIP LOCKED) p),
        passed AS MATERIALIZED (
            SELECT s.*, row_number() OVER (ROWS UNBOUNDED PRECEDING) <= $1 AND ",
        fits_step!("$2"),
        " AS fits FROM (
                SELECT d.place, s.at, s.base, s.holder, s.bytes FROM due d CROSS JOIN LATERAL ",
        segments_from!("d.id", "d.emptied_start", "$1 + 1", below "d.log_start"),
        " s LIMIT $1 + 1) s),
        stop AS MATERIALIZED (SELECT place, base FROM passed WHERE NOT fits LIMIT 1),
        emptied AS (
            UPDATE queen.segment SET data = '', bytes = 0, holder = NULL
            WHERE ctid = ANY(ARRAY(SELECT at FROM passed WHERE fits AND (bytes >= $3 OR holder IS NOT NULL)))),
        done AS (
            UPDATE queen.partition p
            SET emptied_start = CASE WHEN d.place = (SELECT place FROM stop) THEN (SELECT base FROM stop) ELSE d.log_start END
            FROM due d WHERE d.place <= coalesce((SELECT place FROM stop), $1) AND p.id BETWEEN d.id AND d.id)
        SELECT EXISTS (SELECT FROM stop) OR (SELECT count(*) FROM due) = $1,
            EXISTS (SELECT FROM passed WHERE fits AND holder IS NOT NULL)"
    ),
    types: &[Type::INT8, Type::INT8, Type::INT8],
};

/// Removes segments that an earlier step has released: at most `$1` and about `$2` bytes, from at most `$1` partitions.
/// The newest segments of a partition stay, and are emptied if all their messages are released. At most `$1` aborted
/// ranges go with them. If that was all, it releases the segments that the starts of these partitions have passed since, to
/// be removed after `$3`.
const REMOVE: Sql = Sql {
    text: concat!(
        "WITH due AS MATERIALIZED (
            SELECT p.id, p.removable_start FROM queen.partition p
            WHERE p.log_start > p.removed_start AND p.removable_us <= (extract(epoch FROM now()) * 1000000)::int8
            ORDER BY p.removable_us LIMIT $1 FOR UPDATE SKIP LOCKED),
        newest AS MATERIALIZED (
            SELECT p.id, p.removable_start, n.base FROM due p CROSS JOIN LATERAL (
                SELECT s.base FROM queen.segment s WHERE s.partition_id = p.id AND ",
        is_snapshot!(),
        "
                ORDER BY s.base DESC LIMIT 1) n),
        released AS MATERIALIZED (
            SELECT s.at, s.stays, s.holder, ",
        fits_step!("$2"),
        " AS fits FROM (
                SELECT s.* FROM newest n CROSS JOIN LATERAL (
                    SELECT s.ctid AS at, s.base >= n.base AS stays, s.holder,
                        coalesce(s.bytes, octet_length(s.data)) AS bytes
                    FROM queen.segment s
                    WHERE s.partition_id = n.id AND s.base < n.removable_start AND s.next <= n.removable_start
                    AND (s.base < n.base OR coalesce(s.bytes, octet_length(s.data)) > 0) ORDER BY s.base) s
                LIMIT $1) s),
        gone AS (DELETE FROM queen.segment WHERE ctid = ANY(ARRAY(SELECT at FROM released WHERE fits AND NOT stays))),
        emptied AS (
            UPDATE queen.segment SET data = '', bytes = 0, holder = NULL
            WHERE ctid = ANY(ARRAY(SELECT at FROM released WHERE fits AND stays))),
        ranges AS (
            DELETE FROM queen.aborted_range WHERE ctid = ANY(ARRAY(
                SELECT r.ctid FROM due p CROSS JOIN LATERAL (
                    SELECT ctid FROM queen.aborted_range WHERE partition_id = p.id AND last_offset < p.removable_start
                    ORDER BY last_offset) r
                LIMIT $1))
            RETURNING 1),
        step AS MATERIALIZED (
            SELECT count(*) < $1 AND coalesce(bool_and(fits), true) AND (SELECT count(*) FROM ranges) < $1 AS is_last
            FROM released),
        done AS (
            UPDATE queen.partition p SET removed_start = p.removable_start, removable_start = p.log_start,
                removable_us = CASE WHEN p.log_start > p.removable_start
                    THEN (extract(epoch FROM clock_timestamp()) * 1000000)::int8 + $3 ELSE p.removable_us END
            FROM due WHERE (SELECT is_last FROM step) AND p.id BETWEEN due.id AND due.id)
        SELECT NOT step.is_last OR (SELECT count(*) FROM due) = $1,
            EXISTS (SELECT FROM released WHERE fits AND holder IS NOT NULL) FROM step"
    ),
    types: &[Type::INT8, Type::INT8, Type::INT8],
};

/// Runs a step, and returns whether there may be more. Both statements return that, and whether a row has let go of
/// a body in a [table](crate::bodies).
pub(crate) async fn reclaim(session: &Session, upkeep: &Upkeep, limit: u32) -> Result<bool, QueryError> {
    let (limit, bytes) = (i64::from(limit), step_bytes(limit).cast_signed());
    let emptied = session.row(&EMPTY, &[&limit, &bytes, &EMPTIED_BYTES_MIN]).await?;
    let removed = session.row(&REMOVE, &[&limit, &bytes, &REMOVAL_DELAY_US]).await?;
    if get(&emptied, 1)? || get(&removed, 1)? {
        upkeep.note_freed();
    }
    Ok(get(&emptied, 0)? || get(&removed, 0)?)
}

//! Runs a step of retention. [`crate::retention`] has the rules.

use queen_log::store::{AdminOutcome, Retain};
use tokio_postgres::types::Type;

use super::{
    session::{QueryError, Session, Sql},
    values::{Id, count, get, id, is_snapshot},
};
use crate::retention::{REMOVAL_DELAY_US, STEP_BYTES};

/// Whether the segment `s` fits into a step of `$bytes` bytes, after the rows before it. The first one always fits.
macro_rules! fits_step {
    ($bytes:literal) => {
        concat!("sum(s.bytes) OVER (ROWS UNBOUNDED PRECEDING) - s.bytes < ", $bytes)
    };
}
pub(super) use fits_step;

/// Removes segments that an earlier step has released: at most `$2` and about `$3` bytes, from the first `$2` partitions
/// that have any. The newest segments of a partition stay, and are emptied if all their messages are released. If that
/// was all, these partitions are finished, and `removed_start` is updated. Partitions that another broker has locked are
/// skipped. Returns whether there may be more.
const REMOVE: Sql = Sql {
    text: concat!(
        "WITH due AS MATERIALIZED (
            SELECT p.id, p.removable_start FROM queen.partition p
            WHERE p.queue_id = $1 AND p.removable_start > p.removed_start
            AND p.removable_us <= (extract(epoch FROM now()) * 1000000)::int8
            ORDER BY p.number LIMIT $2 FOR UPDATE SKIP LOCKED),
        newest AS MATERIALIZED (
            SELECT p.id, p.removable_start, n.base FROM due p CROSS JOIN LATERAL (
                SELECT s.base FROM queen.segment s WHERE s.partition_id = p.id AND ",
        is_snapshot!(),
        "
                ORDER BY s.base DESC LIMIT 1) n),
        released AS MATERIALIZED (
            SELECT s.at, s.stays, ",
        fits_step!("$3"),
        " AS fits FROM (
                SELECT s.* FROM newest n CROSS JOIN LATERAL (
                    SELECT s.ctid AS at, s.base >= n.base AS stays, coalesce(s.bytes, octet_length(s.data)) AS bytes
                    FROM queen.segment s
                    WHERE s.partition_id = n.id AND s.base < n.removable_start AND s.next <= n.removable_start
                    AND (s.base < n.base OR coalesce(s.bytes, octet_length(s.data)) > 0) ORDER BY s.base) s
                LIMIT $2) s),
        gone AS (DELETE FROM queen.segment WHERE ctid = ANY(ARRAY(SELECT at FROM released WHERE fits AND NOT stays))),
        emptied AS (
            UPDATE queen.segment SET data = '', bytes = 0
            WHERE ctid = ANY(ARRAY(SELECT at FROM released WHERE fits AND stays))),
        step AS MATERIALIZED (SELECT count(*) < $2 AND coalesce(bool_and(fits), true) AS is_last FROM released),
        done AS (
            UPDATE queen.partition p SET removed_start = due.removable_start FROM due
            WHERE (SELECT is_last FROM step) AND p.id BETWEEN due.id AND due.id)
        SELECT NOT step.is_last OR (SELECT count(*) FROM due) = $2 FROM step"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8],
};
/// Moves the starts of logs. The new start is the end of the last segment, among the first `$4` retained ones, that is
/// at least `$2` old, or at least `$3` old and consumed by every group. A group without a cursor has consumed all
/// messages older than its start. Returns the old and new starts.
const MOVE: Sql = Sql {
    text: "WITH now AS MATERIALIZED (SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8 AS us),
        moves AS MATERIALIZED (
            SELECT p.id, p.log_start, greatest(
                (SELECT max(s.next) FROM (
                    SELECT k.next, k.stamp_us FROM queen.segment k WHERE k.partition_id = p.id AND k.base >= p.log_start
                    ORDER BY k.base LIMIT $4) s
                 WHERE s.stamp_us <= now.us - $2),
                (SELECT max(s.next) FROM (
                    SELECT k.next, k.stamp_us FROM queen.segment k WHERE k.partition_id = p.id AND k.base >= p.log_start
                    ORDER BY k.base LIMIT $4) s
                 WHERE s.stamp_us <= now.us - $3 AND s.next <= (
                    SELECT min(done) FROM (
                        SELECT c.next AS done FROM queen.cursor c WHERE c.partition_id = p.id
                        UNION ALL
                        SELECT coalesce((SELECT e.next FROM queen.segment e WHERE e.partition_id = p.id
                            AND e.stamp_us < g.from_us ORDER BY e.base DESC LIMIT 1), 0)
                        FROM queen.queue_group g WHERE g.queue_id = p.queue_id AND NOT EXISTS (
                            SELECT FROM queen.cursor c WHERE c.partition_id = p.id AND c.group_name = g.group_name
                            OFFSET 0)
                    ) d))) AS start
            FROM queen.partition p CROSS JOIN now WHERE p.queue_id = $1
        ),
        held AS MATERIALIZED (
            SELECT m.* FROM (SELECT * FROM (SELECT * FROM moves WHERE start > log_start LIMIT $4) m ORDER BY id) m
            CROSS JOIN LATERAL (SELECT FROM queen.partition p WHERE p.id = m.id AND p.log_start = m.log_start FOR UPDATE) p)
        UPDATE queen.partition p SET log_start = h.start, changed_us = (SELECT us FROM now)
        FROM held h WHERE p.id BETWEEN h.id AND h.id
        RETURNING p.id, h.log_start, h.start",
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8],
};
/// Releases segments below the log's start, to be removed after `$2`. A start that moves while an earlier release is
/// pending has to wait for that one.
const RELEASE: Sql = Sql {
    text: "UPDATE queen.partition SET removable_start = log_start,
            removable_us = (extract(epoch FROM clock_timestamp()) * 1000000)::int8 + $2
        WHERE id = ANY(ARRAY(
            SELECT p.id FROM (SELECT id FROM (
                SELECT id FROM queen.partition
                WHERE queue_id = $1 AND removable_start = removed_start AND log_start > removable_start OFFSET 0) c
                ORDER BY id) c
            CROSS JOIN LATERAL (SELECT id FROM queen.partition
                WHERE id = c.id AND removable_start = removed_start AND log_start > removable_start FOR UPDATE) p))",
    types: &[Type::UUID, Type::INT8],
};

/// Removes segments that an earlier step has released. Once all of them are gone, moves the starts of logs.
pub(super) async fn retain(session: &Session, step: &Retain) -> Result<AdminOutcome, QueryError> {
    let (queue, limit) = (Id(step.queue), i64::from(step.limit));
    let rows = session.query(&REMOVE, &[&queue, &limit, &STEP_BYTES.cast_signed()]).await?;
    if get(rows.first().expect("it returns one row"), 0)? {
        // Finding new starts reads every partition, so steps that still have segments to remove skip it.
        return Ok(AdminOutcome::Retained { starts: Vec::new(), messages: 0, more: true });
    }
    let moved = session.query(&MOVE, &[&queue, &step.age_us, &step.consumed_age_us, &limit]).await?;
    session.query(&RELEASE, &[&queue, &REMOVAL_DELAY_US]).await?;
    let (mut starts, mut messages) = (Vec::with_capacity(moved.len()), 0);
    for row in &moved {
        let (old, new) = (count(row, 1)?, count(row, 2)?);
        messages += new - old;
        starts.push((id(row, 0)?, new));
    }
    let more = starts.len() as i64 >= limit;
    Ok(AdminOutcome::Retained { starts, messages, more })
}

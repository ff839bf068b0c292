//! Moves the starts of logs: by age, by size, or to given offsets. [`super::reclaim`] frees the space below them.
//!
//! No start passes the last stable offset. A step by age also removes old dead letters.

use queen_model::{
    id::PartitionId,
    retention::{Retain, StartChange, Trim, Trimmed},
    row::QUEUE_MODE,
    store::AdminOutcome,
};
use queen_storage::{
    facade::positions,
    jumps, options_text,
    retention::{SUBTRACTED_SEGMENTS_MAX, step_bytes},
};
use tokio_postgres::{Row, types::Type};

use super::{
    lookup::{has_no_cursor, offset_at_time, queue_by_id, segments_from},
    reclaim::fits_step,
    values::{Id, count, get, id, partition_from},
};
use crate::connection::session::{QueryError, Session, Sql};

/// The high watermark of a partition `p`.
macro_rules! log_end {
    () => {
        "coalesce((SELECT next FROM queen.segment WHERE partition_id = p.id ORDER BY base DESC LIMIT 1), 0)"
    };
}

/// The last stable offset of a partition `p`. Null stands for its high watermark.
macro_rules! stable {
    () => {
        "(SELECT stable FROM queen.segment WHERE partition_id = p.id ORDER BY base DESC LIMIT 1)"
    };
}

/// Finds the new starts of the first `$3` partitions behind the number `$2`: the first segment that is neither `$4` old,
/// nor `$5` old and consumed by every group. A group without a cursor has consumed all messages older than its start, and
/// one that has consumed all messages has consumed the markers and aborted records behind them. It passes at most `$3`
/// segments of each, and tells if it has stopped there. `$8` is the name of queue mode.
///
/// If groups have keys in the queue, `$6` has the lowest offset of those or null for each partition, as JSON, and `$7` the
/// partitions with the groups whose rows do not count. A partition that is newer than these keeps everything.
const EXPIRED: Sql = Sql {
    text: concat!(
        "WITH now AS MATERIALIZED (SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8 AS us),
        keyed AS MATERIALIZED (SELECT $6::jsonb AS offsets)
        SELECT p.id, p.log_start, coalesce(kept.base, n.next, 0), p.number, coalesce(kept.place > $3, false)
        FROM ",
        partition_from!("(SELECT * FROM queen.partition WHERE queue_id = $1 AND number > $2 ORDER BY number LIMIT $3)"),
        " CROSS JOIN LATERAL (
            SELECT min(CASE WHEN greatest(done, p.log_start) >= n.readable_end THEN n.next ELSE done END) AS next FROM (
                SELECT c.next AS done FROM queen.cursor c WHERE $5 IS NOT NULL AND c.partition_id = p.id
                    AND p.id::text || c.group_name NOT IN (SELECT unnest($7))
                UNION ALL
                SELECT (k.next #>> '{}')::int8 FROM (
                    SELECT coalesce(offsets -> p.id::text, '0') AS next FROM keyed WHERE offsets IS NOT NULL) k
                WHERE k.next <> 'null'
                UNION ALL
                SELECT coalesce(",
        offset_at_time!("p.id", "g.from_us"),
        ", 0)
                FROM queen.queue_group g WHERE $5 IS NOT NULL AND g.queue_id = p.queue_id AND NOT EXISTS (
                    SELECT FROM queen.cursor c WHERE c.partition_id = p.id AND c.group_name = g.group_name OFFSET 0)
                    AND p.id::text || g.group_name NOT IN (SELECT unnest($7))
                UNION ALL
                SELECT 0 WHERE $5 IS NOT NULL AND (SELECT q.has_queue_mode FROM ",
        queue_by_id!("$1"),
        " q) AND ",
        has_no_cursor!("p.id", "$8"),
        ") d) consumed
        LEFT JOIN LATERAL (
            SELECT s.base, s.place FROM (SELECT s.*, row_number() OVER (ROWS UNBOUNDED PRECEDING) AS place FROM ",
        segments_from!("p.id", "p.log_start", "$3 + 1"),
        " s) s
            WHERE s.place > $3 OR s.next > n.stable OR (s.stamp_us <= (SELECT us FROM now) - $4
                OR s.stamp_us <= (SELECT us FROM now) - $5 AND s.next <= consumed.next) IS NOT TRUE
            LIMIT 1) kept ON true"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8, Type::INT8, Type::TEXT, Type::TEXT_ARRAY, Type::TEXT],
};

/// Removes at most `$3` dead letters, and about `$5` bytes, that are `$4` old, from the first `$3` partitions behind the number
/// `$2`. Returns the number behind which more may follow, or null. A letter that a redrive has locked is left to that.
const OLD_LETTERS: Sql = Sql {
    text: concat!(
        "WITH page AS MATERIALIZED (
            SELECT id, number FROM queen.partition WHERE queue_id = $1 AND number > $2 ORDER BY number LIMIT $3),
        found AS MATERIALIZED (
            SELECT s.number, s.at, ",
        fits_step!("$5"),
        " AS fits FROM (
                SELECT p.number, d.at, d.bytes FROM page p CROSS JOIN LATERAL (
                    SELECT ctid AS at, octet_length(record) AS bytes FROM queen.dead_letter
                    WHERE partition_id = p.id AND failed_us <= (extract(epoch FROM now()) * 1000000)::int8 - $4
                    ORDER BY failed_us, id LIMIT $3 FOR UPDATE SKIP LOCKED) d
                LIMIT $3) s),
        gone AS (DELETE FROM queen.dead_letter WHERE ctid = ANY(ARRAY(SELECT at FROM found WHERE fits)))
        SELECT coalesce(
            (SELECT min(number) - 1 FROM found WHERE NOT fits),
            (SELECT max(number) - 1 FROM found HAVING count(*) = $3),
            (SELECT max(number) FROM page HAVING count(*) = $3))"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8, Type::INT8],
};

const OPTIONS: Sql = Sql { text: concat!("SELECT options FROM ", queue_by_id!("$1"), " q"), types: &[Type::UUID] };

/// Measures at most `$3` more segments of each partition, and finds its new start: the first segment behind which less
/// than `$2` bytes are measured. It passes at most `$3` segments, and tells if either limit was reached.
const OVERSIZED: Sql = Sql {
    text: concat!(
        "WITH held AS MATERIALIZED (
            SELECT p.id, p.log_start, CASE WHEN p.is_measured THEN p.measured_next ELSE p.log_start END AS next,
                CASE WHEN p.is_measured THEN p.measured_bytes ELSE 0 END AS bytes, ",
        stable!(),
        " AS stable
            FROM unnest($1::uuid[]) AS w(id) CROSS JOIN LATERAL (
                SELECT *, measured_start = log_start AND measured_bytes IS NOT NULL AS is_measured
                FROM queen.partition WHERE id = w.id FOR UPDATE) p),
        measured AS MATERIALIZED (
            SELECT h.id, h.log_start, h.stable, new.next, h.bytes + coalesce(new.bytes, 0) AS bytes, new.segments
            FROM held h CROSS JOIN LATERAL (
                SELECT max(s.next) AS next, sum(s.bytes) AS bytes, count(*) AS segments FROM ",
        segments_from!("h.id", "h.next", "$3"),
        " s) new),
        noted AS (
            UPDATE queen.partition p SET measured_start = m.log_start, measured_next = m.next, measured_bytes = m.bytes
            FROM measured m WHERE m.segments > 0 AND p.id BETWEEN m.id AND m.id)
        SELECT m.id, m.log_start, coalesce(kept.base, m.log_start), m.segments = $3 OR coalesce(kept.place > $3, false)
        FROM measured m LEFT JOIN LATERAL (
            SELECT s.base, s.place FROM (
                SELECT s.base, s.next, row_number() OVER oldest AS place, sum(s.bytes) OVER oldest AS passed FROM ",
        segments_from!("m.id", "m.log_start", "$3 + 1"),
        " s WINDOW oldest AS (ROWS UNBOUNDED PRECEDING)) s
            WHERE s.place > $3 OR s.next > m.stable OR m.bytes - s.passed < $2 LIMIT 1) kept ON true"
    ),
    types: &[Type::UUID_ARRAY, Type::INT8, Type::INT8],
};

/// Moves the starts of partitions, which are sorted, forward and not beyond their ends. Subtracts the segments that they
/// pass from the measured sizes, unless there are more than `$3`. Returns the old and the new starts.
const ADVANCE: Sql = Sql {
    text: concat!(
        "WITH held AS MATERIALIZED (
            SELECT p.*, CASE WHEN w.start BETWEEN p.log_start AND ",
        log_end!(),
        " THEN greatest(p.log_start, least(w.start, ",
        stable!(),
        ")) ELSE p.log_start END AS start
            FROM unnest($1::uuid[], $2::int8[]) AS w(id, start)
            CROSS JOIN LATERAL (SELECT * FROM queen.partition WHERE id = w.id FOR UPDATE) p),
        moved AS (
            UPDATE queen.partition p SET log_start = h.start, measured_start = h.start,
                changed_us = (extract(epoch FROM clock_timestamp()) * 1000000)::int8,
                measured_bytes = CASE WHEN h.measured_start = h.log_start AND h.start < h.measured_next
                    THEN h.measured_bytes - (SELECT CASE WHEN count(*) <= $3 THEN coalesce(sum(s.bytes), 0) END FROM ",
        segments_from!("h.id", "h.log_start", "$3 + 1", below "h.start"),
        " s) END
            FROM held h WHERE h.start > h.log_start AND p.id BETWEEN h.id AND h.id)
        SELECT id, log_start, start FROM held"
    ),
    types: &[Type::UUID_ARRAY, Type::INT8_ARRAY, Type::INT8],
};

pub(crate) async fn retain(session: &Session, step: &Retain) -> Result<AdminOutcome, QueryError> {
    let letters_after = remove_old_letters(session, step).await?;
    if step.age_us.or(step.consumed_age_us).is_none() {
        return Ok(AdminOutcome::Retained { starts: Vec::new(), resume_after: letters_after, jumps: None });
    }
    let (after, limit) = (step.after.cast_signed(), i64::from(step.limit));
    let holds = positions::holds(session, step).await?;
    let offsets: serde_json::Value = holds.iter().map(|(id, hold)| (id.to_string(), hold.offset)).collect();
    let offsets = (!holds.is_empty()).then(|| offsets.to_string());
    let replaced: Vec<_> =
        holds.iter().flat_map(|(id, hold)| hold.instead_of.iter().map(move |group| format!("{id}{group}"))).collect();
    let Retain { queue, age_us, consumed_age_us, .. } = step;
    let rows = session
        .query(&EXPIRED, &[&Id(*queue), &after, &limit, age_us, consumed_age_us, &offsets, &replaced, &QUEUE_MODE])
        .await?;
    let mut resume_after = rows.get(step.limit as usize - 1).map(|last| count(last, 3)).transpose()?;
    for row in rows.iter().rev() {
        if get(row, 4)? {
            resume_after = Some(count(row, 3)? - 1);
        }
    }
    let starts = advance_to_found(session, &rows).await?;
    let jumps = jumps::of_removal(session, step.queue, &starts).await?;
    Ok(AdminOutcome::Retained { starts, resume_after: resume_after.into_iter().chain(letters_after).min(), jumps })
}

/// Returns the number of the partition after which the next step goes on.
async fn remove_old_letters(session: &Session, step: &Retain) -> Result<Option<u64>, QueryError> {
    let Some(age_us) = step.letter_age_us else { return Ok(None) };
    let (after, limit, bytes) = (step.after.cast_signed(), i64::from(step.limit), step_bytes(step.limit).cast_signed());
    let next =
        session.first(&OLD_LETTERS, &[&Id(step.queue), &after, &limit, &age_us, &bytes], |row| get(row, 0)).await?;
    Ok(next.flatten().map(i64::cast_unsigned))
}

pub(crate) async fn trim(session: &Session, step: &Trim) -> Result<Option<Trimmed>, QueryError> {
    let options = session.first(&OPTIONS, &[&Id(step.queue)], |row| get(row, 0).map(options_text::read)).await?;
    let Some(limit_bytes) = options.and_then(|options| options.size_limit_bytes()) else { return Ok(None) };
    let ids: Vec<_> = step.partitions.iter().copied().map(Id).collect();
    let rows = session.query(&OVERSIZED, &[&ids, &limit_bytes.cast_signed(), &i64::from(step.limit)]).await?;
    let mut unfinished = Vec::new();
    for row in &rows {
        if get(row, 3)? {
            unfinished.push(id(row, 0)?);
        }
    }
    let starts = advance_to_found(session, &rows).await?;
    let jumps = jumps::of_removal(session, step.queue, &starts).await?;
    Ok(Some(Trimmed { starts, unfinished, jumps }))
}

/// Moves the starts of partitions to these offsets, and returns the changes of all that exist.
pub(crate) async fn advance(session: &Session, starts: &[(PartitionId, u64)]) -> Result<Vec<StartChange>, QueryError> {
    if starts.is_empty() {
        return Ok(Vec::new());
    }
    let (ids, offsets): (Vec<_>, Vec<_>) = starts.iter().map(|&(id, start)| (Id(id), start.cast_signed())).unzip();
    session.rows(&ADVANCE, &[&ids, &offsets, &i64::from(SUBTRACTED_SEGMENTS_MAX)], start_change).await
}

/// The same for the starts that a statement has found, where they are later than the present ones.
async fn advance_to_found(session: &Session, found: &[Row]) -> Result<Vec<StartChange>, QueryError> {
    let mut starts = Vec::new();
    for row in found {
        let StartChange { partition, before, after } = start_change(row)?;
        if after > before {
            starts.push((partition, after));
        }
    }
    starts.sort_unstable();
    advance(session, &starts).await
}

fn start_change(row: &Row) -> Result<StartChange, QueryError> {
    Ok(StartChange { partition: id(row, 0)?, before: count(row, 1)?, after: count(row, 2)? })
}

//! Reads where consumer groups are, and changes them for operators.
//!
//! A change locks cursors in the order of [`crate::commits::commit`]: existing ones, then new ones, each sorted. `noted` comes
//! last. It tells the other brokers to read the group's cursors again.

use std::sync::Arc;

use queen_contracts::{queries::Run, survey::SurveyFindings};
use queen_ids::TenantId;
use queen_model::{
    delay::Delay,
    groups::{
        ChangedGroup, GroupAction, GroupChange, GroupChanged, GroupPosition, PartitionPageKey, Positions,
        PositionsPage, SeekTarget,
    },
    id::PartitionId,
    read::Unfinished,
    row::{GroupRow, QUEUE_MODE},
    segment::compacted,
};
use queen_runtime as rt;
use queen_storage::{
    facade::{ChangeCursors, CursorPage, CursorPositions, Partition},
    random,
};
use tokio_postgres::{
    Row,
    types::{ToSql, Type},
};

use super::{
    kafka_groups,
    lookup::{
        cursors_of, group_by_name, groups_of, has_no_cursor, is_hidden_from_group, offset_at_time, partitions_of,
        queue_by_id, queues_of,
    },
    staged_offsets, values,
    values::{Id, count, get, group_columns, id, partition_from, text},
};
use crate::connection::session::{QueryError, Session, Sql};

/// The partitions of a page with their groups, and each partition once without a group, so that its end is known.
/// Timestamps rise with offsets, so the oldest pending message is in the segment that holds the position. Parameters: 1
/// tenant, 2 and 3 the place before, 4 number of partitions, 5 group, 6 queue mode.
const POSITIONS: Sql = Sql {
    text: concat!(
        "WITH page AS MATERIALIZED (
            SELECT q.id AS queue_id, q.name AS queue, p.*
            FROM (SELECT id, name FROM queen.queue WHERE tenant = $1 AND name >= $2 ORDER BY name) q CROSS JOIN LATERAL (
                SELECT p.id, p.number, p.name, p.log_start, coalesce(n.readable_end, 0) AS readable_end FROM ",
        partition_from!(),
        "       WHERE p.queue_id = q.id AND p.number > CASE WHEN q.name = $2 THEN $3 ELSE 0 END
                ORDER BY p.number LIMIT $4) p
            ORDER BY q.name, p.number LIMIT $4
        ), placed AS (
            SELECT p.*, c.group_name, c.next AS at, c.consumed, c.lease_id, c.lease_until_us, true AS has_cursor,
                c.run_end, c.delay, c.version, c.unfinished
            FROM page p CROSS JOIN LATERAL ",
 cursors_of!("p.id"),
 " c
            UNION ALL
            SELECT p.*, g.group_name, CASE WHEN g.from_us <= 0 THEN 0 ELSE coalesce(",
        offset_at_time!("p.id", "g.from_us"),
        ", 0) END,
                0, NULL, NULL, false, 0, NULL, 0, NULL
            FROM page p CROSS JOIN LATERAL ",
 groups_of!("p.queue_id"),
 " g WHERE g.group_name <> $6 AND ",
 has_no_cursor!("p.id", "g.group_name"),
 " AND NOT ",
 is_hidden_from_group!("p.name"),
 "
            UNION ALL
            SELECT p.*, $6, 0, 0, NULL, NULL, false, 0, NULL, 0, NULL FROM page p WHERE ",
 has_no_cursor!("p.id", "$6"),
 "
            UNION ALL
            SELECT p.*, NULL, 0, 0, NULL, NULL, false, 0, NULL, 0, NULL FROM page p
        )
        SELECT p.queue, p.number, p.name, p.id, p.group_name, p.has_cursor, p.pending,
            CASE WHEN p.group_name IS NOT NULL AND p.pending > 0 THEN (
                SELECT s.stamp_us FROM queen.segment s WHERE s.partition_id = p.id AND s.base <= p.start
                ORDER BY s.base DESC LIMIT 1) END,
            p.consumed, p.lease_id, coalesce(p.lease_until_us > (extract(epoch FROM now()) * 1000000)::int8, false),
            (extract(epoch FROM now()) * 1000000)::int8, CASE WHEN p.run_end > p.start THEN p.run_end END,
            p.delay, p.version, p.start, coalesce(p.unfinished, 0), ",
        group_columns!(),
        " FROM (
            SELECT p.*, greatest(p.log_start, p.at) AS start,
                greatest(p.readable_end - greatest(p.log_start, p.at, p.run_end - p.unfinished), 0) AS pending
            FROM placed p WHERE p.group_name IS NULL OR $5 IS NULL OR p.group_name = $5
        ) p LEFT JOIN LATERAL ",
 group_by_name!("p.queue_id", "p.group_name"),
 " g ON true ORDER BY p.queue, p.number, p.group_name"
    ),
    types: &[Type::UUID, Type::TEXT, Type::INT8, Type::INT8, Type::TEXT, Type::TEXT],
};
const QUEUES: Sql = Sql {
    text: concat!(
        "SELECT id, name FROM ",
        queues_of!("$1", "$2"),
        " q WHERE name >= coalesce($3, '') AND name IS DISTINCT FROM $3 ORDER BY name LIMIT $4"
    ),
    types: &[Type::UUID, Type::TEXT, Type::TEXT, Type::INT8],
};

/// The cursor of the group `$2` in a partition, locked. Without the subquery, the server might read all cursors of the
/// group for each partition.
macro_rules! locked_cursor {
    ($partition:literal) => {
        concat!(
            "(SELECT c.partition_id FROM queen.cursor c WHERE c.partition_id = ",
            $partition,
            " AND c.group_name = $2 FOR UPDATE)"
        )
    };
}

pub(crate) use locked_cursor;

/// The time at which `noted` has noted a change on a queue. A join would compare all pairs of queues.
macro_rules! noted_us {
    ($queue:literal) => {
        concat!("((SELECT jsonb_object_agg(queue_id, changed_us) FROM noted) ->> ", $queue, "::text)::int8")
    };
}

pub(crate) use noted_us;

/// Notes the queues in `changed` on which the group `$2` was changed, and returns them with the registration `$group`. A
/// later change always has a later time. A queue without changed rows counts only if `$forced` holds.
macro_rules! noted {
    ($group:expr $(, $forced:literal)?) => {
        concat!(
            "noted AS (
                INSERT INTO queen.group_change AS k (queue_id, group_name, changed_us)
                SELECT c.queue_id, $2, (extract(epoch FROM clock_timestamp()) * 1000000)::int8
                FROM changed c WHERE c.cursors + c.registrations > 0",
            $(" OR ", $forced,)?
            " ORDER BY c.queue_id
                ON CONFLICT (queue_id, group_name) DO UPDATE
                SET changed_us = greatest(excluded.changed_us, k.changed_us + 1)
                RETURNING k.queue_id, k.changed_us
            )
            SELECT q.id, q.name, ",
            noted_us!("q.id"),
            ", c.cursors, c.registrations, ",
            group_columns!(),
            " FROM changed c CROSS JOIN LATERAL ",
            queue_by_id!("c.queue_id"),
            " q LEFT JOIN LATERAL ",
            $group,
            " WHERE c.cursors + c.registrations > 0",
            $(" OR ", $forced,)?
            " ORDER BY q.id"
        )
    };
}

pub(crate) use noted;

/// For some partitions: the offset that the timestamps of the rows give for the time `$2`, and the row there if it is
/// compacted. That may have been merged from older ones. If even the oldest row is not too early, no other is looked at.
macro_rules! offsets_at {
    ($partitions:expr) => {
        concat!(
            "SELECT p.id, p.at, s.base, s.next, s.hashes FROM (SELECT p.id, greatest(p.log_start, ",
            offset_at_time!(
                "p.id",
                "$2",
                if "$2 > (SELECT o.stamp_us FROM queen.segment o WHERE o.partition_id = p.id ORDER BY o.base LIMIT 1)"
            ),
            ") AS at FROM ",
            $partitions,
            " p OFFSET 0) p LEFT JOIN LATERAL (
                SELECT s.base, s.next, s.stamp_us, s.hashes FROM queen.segment s
                WHERE s.partition_id = p.id AND s.base <= p.at ORDER BY s.base DESC LIMIT 1) s
            ON s.stamp_us >= $2 AND octet_length(s.hashes) % 8 = 1"
        )
    };
}

/// Parameters: 1 partition, 2 time.
const OFFSET_AT: Sql =
    Sql { text: offsets_at!("(SELECT * FROM queen.partition WHERE id = $1)"), types: &[Type::UUID, Type::INT8] };
/// Parameters: 1 queue, 2 time, 3 partition.
const OFFSETS_IN_COMPACTED: Sql = Sql {
    text: concat!(offsets_at!(partitions_of!("$1", "$3")), " WHERE s.base IS NOT NULL"),
    types: &[Type::UUID, Type::INT8, Type::TEXT],
};
/// Parameters: 1 queue, 2 group, 3 partition, 4 time, 5 offset, 6 version, 7 and 8 partitions with their least offsets.
const SEEK: Sql = Sql {
    text: concat!(
        "WITH wanted AS MATERIALIZED (
            SELECT p.id, greatest(p.log_start, ($8)[array_position($7, p.id)], least(coalesce(n.next, 0), CASE
                WHEN $5 IS NOT NULL THEN $5
                WHEN $4 IS NULL THEN coalesce(n.stable, n.next, 0)
                ELSE coalesce((SELECT coalesce(s.stable, s.next) FROM queen.segment s
                    WHERE s.partition_id = p.id AND s.stamp_us < $4 AND $4 > (
                        SELECT o.stamp_us FROM queen.segment o WHERE o.partition_id = p.id AND o.next > p.log_start
                        ORDER BY o.base LIMIT 1)
                    ORDER BY s.base DESC LIMIT 1), 0) END)) AS at
            FROM ",
        partition_from!(partitions_of!("$1", "$3")),
        " ORDER BY p.id
        ), held AS MATERIALIZED (
            SELECT 1 FROM wanted w CROSS JOIN LATERAL ",
        locked_cursor!("w.id"),
        " c
        ), moved AS (
            INSERT INTO queen.cursor (partition_id, group_name, version, next, run_end, retries, consumed, failed_at,
                failures, as_of_version, moved_us)
            SELECT w.id, $2, $6, w.at, w.at, 0, 0, 0, 0, $6, (extract(epoch FROM clock_timestamp()) * 1000000)::int8
            FROM wanted w WHERE (SELECT count(*) FROM held) >= 0 ORDER BY w.id
            ON CONFLICT (partition_id, group_name) DO UPDATE SET version = excluded.version, next = excluded.next,
                run_end = excluded.run_end, lease_id = NULL, lease_until_us = NULL, retries = 0, failed_at = 0,
                failures = 0, expiries = NULL, lease_length_us = NULL, as_of_version = excluded.version, note = NULL,
                unfinished = NULL, spans = NULL, moved_us = excluded.moved_us
            RETURNING 1
        ), changed AS MATERIALIZED (
            SELECT $1 AS queue_id, (SELECT count(*) FROM moved) AS cursors, 0::int8 AS registrations
        ), ",
        noted!(concat!(group_by_name!("q.id", "$2"), " g ON true"))
    ),
    types: &[
        Type::UUID,
        Type::TEXT,
        Type::TEXT,
        Type::INT8,
        Type::INT8,
        Type::INT8,
        Type::UUID_ARRAY,
        Type::INT8_ARRAY,
    ],
};
/// Parameters: 1 queues, 2 group, 3 whether to delete the registrations too, 4 whether it is a change even without rows.
const DELETE: Sql = Sql {
    text: concat!(
        "WITH held AS MATERIALIZED (
            SELECT p.queue_id, c.partition_id
            FROM (SELECT * FROM (SELECT id, queue_id FROM queen.partition WHERE queue_id = ANY($1) OFFSET 0) p
                ORDER BY id) p CROSS JOIN LATERAL ",
        locked_cursor!("p.id"),
        " c
        ), gone AS (
            DELETE FROM queen.cursor WHERE partition_id = ANY(ARRAY(SELECT partition_id FROM held)) AND group_name = $2
        ), forgotten AS (
            DELETE FROM queen.queue_group g WHERE $3 AND g.queue_id = ANY($1) AND g.group_name = $2
            RETURNING g.queue_id
        ), changed AS MATERIALIZED (
            SELECT d.queue_id, sum(d.cursors)::int8 AS cursors, sum(d.registrations)::int8 AS registrations FROM (
                SELECT queue_id, 1 AS cursors, 0 AS registrations FROM held
                UNION ALL SELECT queue_id, 0, 1 FROM forgotten
                UNION ALL SELECT unnest($1), 0, 0 WHERE $4) d
            GROUP BY d.queue_id
        ), ",
        noted!(concat!(group_by_name!("q.id", "$2"), " g ON NOT $3"), "$4")
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT, Type::BOOL, Type::BOOL],
};
/// Parameters: 1 queues, 2 group, 3 time.
const START_FROM: Sql = Sql {
    text: concat!(
        "WITH registered AS (
            UPDATE queen.queue_group g SET from_us = $3, mode = 'timestamp'
            WHERE g.queue_id = ANY($1) AND g.group_name = $2
            RETURNING g.queue_id, ",
        group_columns!(),
        "), changed AS MATERIALIZED (
            SELECT *, 0::int8 AS cursors, 1::int8 AS registrations FROM registered
        ), ",
        noted!("(SELECT c.*) g ON true")
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT, Type::INT8],
};
/// Gives a group without a registration one for a pause. Parameters: 1 queues, 2 group, 3 whether that is queue mode.
const REGISTER_PAUSED: Sql = Sql {
    text: concat!(
        "INSERT INTO queen.queue_group (queue_id, group_name, mode, from_us, created_us, conflation, paused_us)
        SELECT q.id, $2, CASE WHEN $3 THEN 'all' ELSE 'new' END, CASE WHEN $3 THEN 0 ELSE t.us END, t.us, false, t.us
        FROM (SELECT (extract(epoch FROM now()) * 1000000)::int8 AS us) t, unnest($1) AS w(id) CROSS JOIN LATERAL ",
        queue_by_id!("w.id"),
        " q WHERE $3 OR EXISTS (SELECT FROM queen.partition p WHERE p.queue_id = q.id AND NOT ",
        has_no_cursor!("p.id", "$2"),
        " OFFSET 0) ORDER BY q.id ON CONFLICT DO NOTHING"
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT, Type::BOOL],
};
/// Parameters: 1 queues, 2 group, 3 whether it is paused from now on.
const PAUSE: Sql = Sql {
    text: concat!(
        "WITH forgotten AS (
            DELETE FROM queen.queue_group g
            WHERE g.queue_id = ANY($1) AND g.group_name = $2 AND NOT $3 AND g.paused_us = g.created_us
            RETURNING g.queue_id
        ), registered AS (
            UPDATE queen.queue_group g SET paused_us = CASE WHEN $3 THEN
                coalesce(g.paused_us, greatest((extract(epoch FROM now()) * 1000000)::int8, g.created_us + 1)) END
            WHERE g.queue_id = ANY($1) AND g.group_name = $2 AND ($3 OR g.paused_us IS DISTINCT FROM g.created_us)
            RETURNING g.*
        ), changed AS MATERIALIZED (
            SELECT queue_id, 0::int8 AS cursors, 1::int8 AS registrations
            FROM (SELECT queue_id FROM forgotten UNION ALL SELECT queue_id FROM registered) g
        ), ",
        noted!("(SELECT * FROM registered WHERE queue_id = c.queue_id) g ON true")
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT, Type::BOOL],
};
/// The paused groups of some queues.
const PAUSED: Sql = Sql {
    text: concat!(
        "SELECT g.queue_id, g.group_name FROM unnest($1) AS q(id) CROSS JOIN LATERAL ",
        groups_of!("q.id"),
        " g WHERE g.paused_us IS NOT NULL"
    ),
    types: &[Type::UUID_ARRAY],
};
/// The groups that were changed since a time.
pub(crate) const CHANGED: Sql = Sql {
    text: concat!(
        "SELECT q.id, q.name, k.changed_us, k.group_name, ",
        group_columns!(),
        " FROM queen.group_change k CROSS JOIN LATERAL ",
        queue_by_id!("k.queue_id"),
        " q LEFT JOIN LATERAL ",
        group_by_name!("k.queue_id", "k.group_name"),
        " g ON true WHERE k.changed_us >= $1 LIMIT $2"
    ),
    types: &[Type::INT8, Type::INT8],
};

impl Run<CursorPage<'_>> for Session {
    /// Reads a page of positions.
    async fn run(&self, &CursorPage { page }: &CursorPage<'_>) -> Result<CursorPositions, QueryError> {
        let PositionsPage { tenant, group, after, limit } = page;
        let parameters: [&(dyn ToSql + Sync); 6] = [
            &Id::from(*tenant),
            &&*after.queue,
            &after.partition.cast_signed(),
            &i64::from(*limit),
            &group.as_deref(),
            &QUEUE_MODE,
        ];
        let (mut positions, mut partitions) = (Positions::default(), Vec::new());
        for row in &self.query(&POSITIONS, &parameters).await? {
            rt::yield_if_spent().await;
            let place = PartitionPageKey { queue: text(row, 0)?, partition: count(row, 1)? };
            if get::<Option<&str>>(row, 4)?.is_some() {
                positions.rows.push(position(row, place)?);
            } else {
                let partition = Partition { id: id(row, 3)?, number: place.partition, name: text(row, 2)? };
                partitions.push((Arc::clone(&place.queue), partition));
                positions.end = (partitions.len() == *limit as usize).then_some(place);
            }
        }
        Ok(CursorPositions { positions, partitions })
    }
}

fn position(row: &Row, place: PartitionPageKey) -> Result<GroupPosition, QueryError> {
    let (oldest_us, now_us): (Option<i64>, i64) = (get(row, 7)?, get(row, 11)?);
    let delay = Delay::decode(get::<Option<&[u8]>>(row, 13)?.unwrap_or_default(), get(row, 14)?);
    Ok(GroupPosition {
        place,
        partition: text(row, 2)?,
        id: id(row, 3)?,
        group: text(row, 4)?,
        row: registration(row, 17)?,
        has_cursor: get(row, 5)?,
        next: count(row, 15)?,
        pending: count(row, 6)?,
        oldest_us,
        age_us: oldest_us.map(|oldest_us| (now_us - oldest_us).max(0)),
        consumed: count(row, 8)?,
        lease: get::<Option<Id>>(row, 9)?.map(|id| id.0),
        is_leased: get(row, 10)?,
        run_end: get::<Option<i64>>(row, 12)?.map(i64::cast_unsigned),
        delayed_until_us: delay.holds(count(row, 15)?, now_us).then_some(delay.until_us),
        unfinished: Unfinished::all_due(count(row, 16)?),
    })
}

/// From columns of [`group_columns`], which are null if the group is not registered.
fn registration(row: &Row, at: usize) -> Result<Option<GroupRow>, QueryError> {
    if get::<Option<&str>>(row, at)?.is_some() { values::group(row, at).map(Some) } else { Ok(None) }
}

/// Notes which of the groups that a survey has found are paused.
pub(super) async fn mark_paused(session: &Session, found: &mut SurveyFindings) -> Result<(), QueryError> {
    let queues: Vec<_> = found.queues().into_iter().map(Id).collect();
    let paused: Vec<_> = session.rows(&PAUSED, &[&queues], |row| Ok((id(row, 0)?, text(row, 1)?))).await?;
    found.mark_paused(&paused.into_iter().collect());
    Ok(())
}

/// From a row of [`CHANGED`].
pub(crate) fn changed_group(row: &Row) -> Result<ChangedGroup, QueryError> {
    Ok(ChangedGroup {
        queue: id(row, 0)?,
        queue_name: text(row, 1)?,
        changed_us: get(row, 2)?,
        group: text(row, 3)?,
        row: registration(row, 4)?,
    })
}

/// From a row of [`noted`].
pub(crate) fn noted_group(row: &Row, group: &Arc<str>) -> Result<ChangedGroup, QueryError> {
    Ok(ChangedGroup {
        queue: id(row, 0)?,
        queue_name: text(row, 1)?,
        group: Arc::clone(group),
        changed_us: get(row, 2)?,
        row: registration(row, 5)?,
    })
}

impl Run<ChangeCursors<'_>> for Session {
    /// Does one step of an operator's change.
    async fn run(&self, &ChangeCursors { step }: &ChangeCursors<'_>) -> Result<GroupChanged, QueryError> {
        let GroupChange { tenant, group, queue, action } = &step.change;
        let limit = i64::from(step.limit);
        let rows =
            self.query(&QUEUES, &[&Id::from(*tenant), &queue.as_deref(), &step.after.as_deref(), &limit]).await?;
        let mut queues = Vec::with_capacity(rows.len());
        for row in &rows {
            if !action.skips(get(row, 1)?) {
                queues.push(get::<Id>(row, 0)?);
            }
        }
        let last = rows.last().filter(|_| queue.is_none() && rows.len() as i64 == limit);
        let mut changed = GroupChanged { next: last.map(|row| text(row, 1)).transpose()?, ..GroupChanged::default() };
        let rows = match action {
            GroupAction::Seek { partition, to } => {
                let Some(queue) = queues.first() else { return Ok(changed) };
                seek(self, *queue, (*tenant, group), partition.as_deref(), *to).await?
            }
            GroupAction::Delete { registration } => {
                if step.after.is_none() {
                    super::first_pops::forget(self, &step.change).await?;
                }
                let is_queue_mode = &**group == QUEUE_MODE;
                // Before the brokers hear of the deletion, which makes them note their next pop.
                if is_queue_mode {
                    super::queue_mode::set(self, &queues, false).await?;
                }
                let deletion: [&(dyn ToSql + Sync); 4] = [&queues, &&**group, registration, &is_queue_mode];
                staged_offsets::forget_group_with(self, (*tenant, group), (&queues, None), (&DELETE, &deletion)).await?
            }
            GroupAction::StartFrom(from_us, _) => self.query(&START_FROM, &[&queues, &&**group, from_us]).await?,
            GroupAction::Pause(is_paused) => {
                let register: [&(dyn ToSql + Sync); 3] = [&queues, &&**group, &(&**group == QUEUE_MODE)];
                let pause: [&(dyn ToSql + Sync); 3] = [&queues, &&**group, is_paused];
                self.transaction(&[(&REGISTER_PAUSED, &register), (&PAUSE, &pause)]).await?.swap_remove(1)
            }
        };
        for row in &rows {
            changed.cursors += count(row, 3)?;
            changed.registrations += count(row, 4)?;
            changed.groups.push(noted_group(row, group)?);
        }
        if step.change.deletes_group() && changed.next.is_none() {
            kafka_groups::forget(self, *tenant, group).await?;
        }
        Ok(changed)
    }
}

/// Moves all cursors of a group in a queue, or in one partition.
async fn seek(
    session: &Session,
    queue: Id,
    (tenant, group): (TenantId, &str),
    partition: Option<&str>,
    to: SeekTarget,
) -> Result<Vec<Row>, QueryError> {
    let (time_us, offset) = match to {
        SeekTarget::End => (None, None),
        SeekTarget::Time(time_us) => (Some(time_us), None),
        SeekTarget::Offset(offset) => (None, Some(i64::try_from(offset).unwrap_or(i64::MAX))),
    };
    let (mut ids, mut offsets) = (Vec::new(), Vec::new());
    if let Some(time_us) = time_us {
        for row in &session.query(&OFFSETS_IN_COMPACTED, &[&queue, &time_us, &partition]).await? {
            ids.push(get::<Id>(row, 0)?);
            offsets.push(exact_offset(row, time_us)?.cast_signed());
        }
    }
    let version = random::number();
    let seek: [&(dyn ToSql + Sync); 8] = [&queue, &group, &partition, &time_us, &offset, &version, &ids, &offsets];
    staged_offsets::forget_group_with(session, (tenant, group), (&[queue], partition), (&SEEK, &seek)).await
}

/// The answer to a [`Load::OffsetAt`](queen_model::store::Load::OffsetAt).
pub(crate) async fn offset_at(session: &Session, partition: PartitionId, time_us: i64) -> Result<u64, QueryError> {
    Ok(session.first(&OFFSET_AT, &[&Id(partition), &time_us], |row| exact_offset(row, time_us)).await?.unwrap_or(0))
}

/// From a row of [`offsets_at`].
fn exact_offset(row: &Row, time_us: i64) -> Result<u64, QueryError> {
    let offset = count(row, 1)?;
    let Some(index) = get::<Option<&[u8]>>(row, 4)? else { return Ok(offset) };
    Ok(compacted::offset_at(index, count(row, 2)?..count(row, 3)?, time_us).map_or(offset, |exact| exact.max(offset)))
}

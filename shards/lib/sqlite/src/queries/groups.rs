//! Reads where consumer groups are, and changes them for operators.

use std::{collections::BTreeSet, sync::Arc};

use queen_contracts::{queries::Run, survey::SurveyFindings};
use queen_model::{
    delay::Delay,
    groups::{
        ChangedGroup, GroupAction, GroupChange, GroupChanged, GroupPosition, PartitionPageKey, Positions,
        PositionsPage, SeekTarget,
    },
    id::{PartitionId, QueueId, Uuid},
    read::Unfinished,
    row::{GroupRow, QUEUE_MODE},
    segment::compacted,
};
use queen_storage::{
    facade::{ChangeCursors, CursorPage, CursorPositions, Partition},
    random,
};
use rusqlite::{Connection, Result, Row, named_params, params};

use super::{
    File, columns,
    columns::GROUP,
    filter::{equals_if, is_hidden_from_group},
    kafka_groups, staged_offsets,
};
use crate::sql::Sql;

/// The partitions of a page with their groups, and each partition once without a group, so that its end is known.
/// Timestamps rise with offsets, so the oldest pending message is in the segment that holds the position.
const POSITIONS: &str = concat!(
    "
    WITH page AS MATERIALIZED (
        SELECT q.id AS queue_id, q.name AS queue, p.id, p.number, p.name, p.log_start, coalesce((
            SELECT s.readable_end FROM segment_end s WHERE s.partition_id = p.id ORDER BY s.base DESC LIMIT 1), 0)
            AS readable_end
        FROM queue q CROSS JOIN partition p ON p.queue_id = q.id AND p.number > iif(q.name = :queue, :number, 0)
        WHERE q.tenant = :tenant AND q.name >= :queue ORDER BY q.name, p.number LIMIT :limit
    ), placed AS (
        SELECT p.*, c.group_name, c.next AS at, c.consumed, c.lease_id, c.lease_until_us, 1 AS has_cursor, c.run_end,
            c.delay, c.version, c.unfinished
        FROM page p CROSS JOIN cursor c ON c.partition_id = p.id
        UNION ALL
        SELECT p.*, g.group_name, iif(g.from_us <= 0, 0, coalesce((SELECT s.stable FROM segment_end s
            WHERE s.partition_id = p.id AND s.stamp_us < g.from_us ORDER BY s.base DESC LIMIT 1), 0)), 0, NULL, NULL, 0, 0, NULL, 0,
            NULL
        FROM page p CROSS JOIN queue_group g ON g.queue_id = p.queue_id AND g.group_name <> :queue_mode
        WHERE NOT EXISTS (SELECT 1 FROM cursor c WHERE c.partition_id = p.id AND c.group_name = g.group_name)
            AND NOT ",
    is_hidden_from_group!("p.name"),
    "
        UNION ALL
        SELECT p.*, :queue_mode, 0, 0, NULL, NULL, 0, 0, NULL, 0, NULL FROM page p
        WHERE NOT EXISTS (SELECT 1 FROM cursor c WHERE c.partition_id = p.id AND c.group_name = :queue_mode)
        UNION ALL
        SELECT p.*, NULL, 0, 0, NULL, NULL, 0, 0, NULL, 0, NULL FROM page p
    )
    SELECT g.group_name, g.mode, g.from_us, g.created_us, g.conflation, g.paused_us, p.queue, p.number, p.name, p.id, p.group_name,
        p.has_cursor, p.pending, iif(p.group_name IS NOT NULL AND p.pending > 0, (SELECT s.stamp_us FROM segment s
            WHERE s.partition_id = p.id AND s.base <= p.start ORDER BY s.base DESC LIMIT 1), NULL),
        p.consumed, p.lease_id, coalesce(p.lease_until_us > :now_us, 0), iif(p.run_end > p.start, p.run_end, NULL),
        p.delay, p.version, p.start, coalesce(p.unfinished, 0)
    FROM (
        SELECT p.*, max(p.log_start, p.at) AS start,
            max(p.readable_end - max(p.log_start, coalesce(p.run_end - p.unfinished, p.at)), 0) AS pending
        FROM placed p WHERE p.group_name IS NULL OR :group IS NULL OR p.group_name = :group
    ) p LEFT JOIN queue_group g ON g.queue_id = p.queue_id AND g.group_name = p.group_name
    ORDER BY p.queue, p.number, p.group_name"
);

/// Moves the cursors of a group, and creates those that do not exist.
fn seek(has_partition: bool) -> String {
    format!(
"    INSERT INTO cursor (partition_id, group_name, version, next, run_end, retries, consumed, failed_at, failures,
        as_of_version, moved_us)
    SELECT id, :group, :version, at, at, 0, 0, 0, 0, :version, :now_us FROM (
        SELECT p.id, max(p.log_start, min(p.next, CASE
            WHEN :offset IS NOT NULL THEN :offset
            WHEN :time_us IS NULL THEN coalesce((
                SELECT s.stable FROM segment_end s WHERE s.partition_id = p.id ORDER BY s.base DESC LIMIT 1), 0)
            ELSE coalesce((SELECT s.stable FROM segment_end s
                WHERE s.partition_id = p.id AND s.stamp_us < :time_us AND :time_us > (
                    SELECT o.stamp_us FROM segment o WHERE o.partition_id = p.id AND o.next > p.log_start
                    ORDER BY o.base LIMIT 1)
                ORDER BY s.base DESC LIMIT 1), 0) END)) AS at
        FROM (
            SELECT p.id, p.log_start, coalesce((
                SELECT s.next FROM segment s WHERE s.partition_id = p.id ORDER BY s.base DESC LIMIT 1), 0) AS next
            FROM partition p WHERE p.queue_id = :queue AND {}) p)
    WHERE true
    ON CONFLICT (partition_id, group_name) DO UPDATE SET version = excluded.version, next = excluded.next,
        run_end = excluded.run_end, lease_id = NULL, lease_until_us = NULL, retries = 0, failed_at = 0, failures = 0,
        expiries = NULL, lease_length_us = NULL, as_of_version = excluded.version, note = NULL,
        unfinished = NULL, spans = NULL, moved_us = excluded.moved_us",
 equals_if("p.name", ":partition", has_partition))
}

/// Moves on those cursors that a seek to a time has left before older messages.
fn seek_in_compacted(
    connection: &Connection,
    queue: QueueId,
    group: &str,
    partition: Option<&str>,
    time_us: i64,
) -> Result<()> {
    let sql = format!(
        "SELECT p.id, c.next FROM partition p CROSS JOIN cursor c ON c.partition_id = p.id AND c.group_name = ?2
         WHERE p.queue_id = ?1 AND {}",
        equals_if("p.name", "?3", partition.is_some())
    );
    let cursors = connection
        .all(&sql, params![queue.0, group, partition], |row| Ok((columns::id(row, 0)?, columns::count(row, 1)?)))?;
    for (id, offset) in cursors {
        let exact = past_older_messages(connection, id, offset, time_us)?;
        if exact > offset {
            let sql = "UPDATE cursor SET next = ?3, run_end = ?3 WHERE partition_id = ?1 AND group_name = ?2";
            connection.change(sql, params![id.0, group, exact.cast_signed()])?;
        }
    }
    Ok(())
}

/// Where the messages from a time on begin, given the offset that the timestamps of the rows lead to. The row there may
/// have been merged from older ones.
pub(crate) fn past_older_messages(connection: &Connection, id: PartitionId, offset: u64, time_us: i64) -> Result<u64> {
    let sql =
        "SELECT base, next, hashes FROM segment WHERE partition_id = ?1 AND stamp_us >= ?3 AND length(hashes) % 8 = 1
        AND base = (SELECT max(m.base) FROM segment m WHERE m.partition_id = ?1 AND m.base <= ?2)";
    let exact = connection.first(sql, params![id.0, offset.cast_signed(), time_us], |row| {
        let offsets = columns::count(row, 0)?..columns::count(row, 1)?;
        Ok(compacted::offset_at(row.get_ref(2)?.as_blob()?, offsets, time_us))
    })?;
    Ok(exact.flatten().map_or(offset, |exact| exact.max(offset)))
}

impl Run<CursorPage<'_>> for File<'_> {
    /// Reads a page of positions.
    async fn run(&self, &CursorPage { page }: &CursorPage<'_>) -> Result<CursorPositions> {
        let Self { connection, now_us } = *self;
        let PositionsPage { tenant, group, after, limit } = page;
        let mut statement = connection.prepare_cached(POSITIONS)?;
        let mut found = statement.query(named_params! {
            ":tenant": tenant.0, ":queue": after.queue, ":number": after.partition.cast_signed(), ":limit": limit,
            ":group": group, ":queue_mode": QUEUE_MODE, ":now_us": now_us
        })?;
        let (mut positions, mut partitions) = (Positions::default(), Vec::new());
        while let Some(row) = found.next()? {
            let place = PartitionPageKey { queue: columns::text(row, 6)?, partition: columns::count(row, 7)? };
            if row.get_ref(10)?.as_str_or_null()?.is_some() {
                positions.rows.push(position(row, place, now_us)?);
            } else {
                let partition =
                    Partition { id: columns::id(row, 9)?, number: place.partition, name: columns::text(row, 8)? };
                partitions.push((Arc::clone(&place.queue), partition));
                positions.end = (partitions.len() == *limit as usize).then_some(place);
            }
        }
        Ok(CursorPositions { positions, partitions })
    }
}

fn position(row: &Row<'_>, place: PartitionPageKey, now_us: i64) -> Result<GroupPosition> {
    let is_registered = row.get_ref(0)?.as_str_or_null()?.is_some();
    let oldest_us: Option<i64> = row.get(13)?;
    let delay = Delay::decode(row.get_ref(18)?.as_blob_or_null()?.unwrap_or_default(), row.get(19)?);
    Ok(GroupPosition {
        place,
        partition: columns::text(row, 8)?,
        id: columns::id(row, 9)?,
        group: columns::text(row, 10)?,
        row: if is_registered { Some(columns::group(row)?) } else { None },
        has_cursor: row.get(11)?,
        next: columns::count(row, 20)?,
        pending: columns::count(row, 12)?,
        oldest_us,
        age_us: oldest_us.map(|oldest_us| (now_us - oldest_us).max(0)),
        consumed: columns::count(row, 14)?,
        lease: row.get::<_, Option<[u8; 16]>>(15)?.map(Uuid),
        is_leased: row.get(16)?,
        run_end: row.get::<_, Option<i64>>(17)?.map(i64::cast_unsigned),
        delayed_until_us: delay.holds(columns::count(row, 20)?, now_us).then_some(delay.until_us),
        unfinished: Unfinished::all_due(columns::count(row, 21)?),
    })
}

impl Run<ChangeCursors<'_>> for File<'_> {
    /// Does one step of an operator's change.
    async fn run(&self, &ChangeCursors { step }: &ChangeCursors<'_>) -> Result<GroupChanged> {
        let Self { connection, now_us } = *self;
        let GroupChange { tenant, group, queue, action } = &step.change;
        let sql = format!(
            "SELECT id, name FROM queue WHERE tenant = ?1 AND {} AND name >= coalesce(?3, '') AND name IS NOT ?3
             ORDER BY name LIMIT ?4",
            equals_if("name", "?2", queue.is_some())
        );
        let queues = connection.all(&sql, params![tenant.0, queue, step.after, step.limit], |row| {
            Ok((columns::id(row, 0)?, columns::text(row, 1)?))
        })?;
        if matches!(action, GroupAction::Delete { .. }) && step.after.is_none() {
            let sql = "DELETE FROM first_pop AS f WHERE tenant = ?1 AND group_name = ?2 AND (?3 IS NULL OR queue = ?3
                OR queue = '' AND EXISTS (SELECT 1 FROM queue q WHERE q.tenant = ?1 AND q.name = ?3
                    AND coalesce(f.namespace, q.namespace) = q.namespace AND coalesce(f.task, q.task) = q.task))";
            connection.change(sql, params![tenant.0, group, queue])?;
        }
        let is_full = queues.len() == step.limit as usize && queue.is_none();
        let next = queues.last().filter(|_| is_full).map(|(_, name)| Arc::clone(name));
        let mut changed = GroupChanged { next, ..GroupChanged::default() };
        for (queue, queue_name) in queues.into_iter().filter(|(_, name)| !action.skips(name)) {
            match action {
                GroupAction::Delete { .. } => staged_offsets::forget_group(connection, *tenant, group, queue, None)?,
                GroupAction::Seek { partition, .. } => {
                    staged_offsets::forget_group(connection, *tenant, group, queue, partition.as_deref())?;
                }
                GroupAction::StartFrom(..) | GroupAction::Pause(_) => {}
            }
            let (cursors, registrations) = change_on(connection, queue, group, action, now_us)?;
            changed.cursors += cursors;
            changed.registrations += registrations;
            // The log has to note the next pop again, even if queue mode had no cursor.
            let ends_queue_mode = matches!(action, GroupAction::Delete { .. }) && &**group == QUEUE_MODE;
            if cursors > 0 || registrations > 0 || ends_queue_mode {
                let row = registration(connection, queue, group)?;
                let group = Arc::clone(group);
                changed.groups.push(ChangedGroup { queue, queue_name, group, changed_us: now_us, row });
            }
        }
        if step.change.deletes_group() && changed.next.is_none() {
            kafka_groups::forget(connection, *tenant, group, now_us)?;
        }
        Ok(changed)
    }
}

/// Changes a group on one queue. Returns how many cursors and registrations were changed.
fn change_on(
    connection: &Connection,
    queue: QueueId,
    group: &str,
    action: &GroupAction,
    now_us: i64,
) -> Result<(u64, u64)> {
    let (cursors, registrations) = match action {
        GroupAction::Seek { partition, to } => {
            let (time_us, offset) = match *to {
                SeekTarget::End => (None, None),
                SeekTarget::Time(time_us) => (Some(time_us), None),
                SeekTarget::Offset(offset) => (None, Some(i64::try_from(offset).unwrap_or(i64::MAX))),
            };
            let parameters = named_params! {
                ":queue": queue.0, ":group": group, ":partition": partition, ":time_us": time_us, ":offset": offset,
                ":version": random::number(), ":now_us": now_us
            };
            let moved = connection.change(&seek(partition.is_some()), parameters)?;
            if let Some(time_us) = time_us {
                seek_in_compacted(connection, queue, group, partition.as_deref(), time_us)?;
            }
            (moved, 0)
        }
        GroupAction::Delete { registration } => {
            if group == QUEUE_MODE {
                super::queue_mode::set(connection, queue, false)?;
            }
            let sql = "DELETE FROM cursor WHERE group_name = ?2
                AND partition_id IN (SELECT id FROM partition WHERE queue_id = ?1)";
            let cursors = connection.change(sql, params![queue.0, group])?;
            let sql = "DELETE FROM queue_group WHERE queue_id = ?1 AND group_name = ?2 AND ?3";
            let registrations = connection.change(sql, params![queue.0, group, registration])?;
            (cursors, registrations)
        }
        GroupAction::StartFrom(from_us, _) => {
            let sql = "UPDATE queue_group SET from_us = ?3, mode = 'timestamp' WHERE queue_id = ?1 AND group_name = ?2";
            let registrations = connection.change(sql, params![queue.0, group, from_us])?;
            (0, registrations)
        }
        GroupAction::Pause(is_paused) => (0, pause(connection, queue, group, *is_paused, now_us)?),
    };
    Ok((cursors as u64, registrations as u64))
}

/// Pauses or resumes a group. Returns 1 if the queue has it.
fn pause(connection: &Connection, queue: QueueId, group: &str, is_paused: bool, now_us: i64) -> Result<usize> {
    let sql = "INSERT OR IGNORE INTO queue_group (queue_id, group_name, mode, from_us, created_us, conflation, paused_us)
        SELECT ?1, ?2, iif(?3, 'all', 'new'), iif(?3, 0, ?4), ?4, 0, ?4 WHERE ?3 OR EXISTS (
            SELECT 1 FROM partition p CROSS JOIN cursor c ON c.partition_id = p.id AND c.group_name = ?2 WHERE p.queue_id = ?1)";
    connection.change(sql, params![queue.0, group, group == QUEUE_MODE, now_us])?;
    let sql = "DELETE FROM queue_group WHERE queue_id = ?1 AND group_name = ?2 AND paused_us = created_us AND NOT ?3";
    let deleted = connection.change(sql, params![queue.0, group, is_paused])?;
    let sql = "UPDATE queue_group SET paused_us = iif(?3, coalesce(paused_us, max(?4, created_us + 1)), NULL)
        WHERE queue_id = ?1 AND group_name = ?2";
    Ok(deleted + connection.change(sql, params![queue.0, group, is_paused, now_us])?)
}

/// Notes which of the groups that a survey has found are paused.
pub(super) fn mark_paused(connection: &Connection, found: &mut SurveyFindings) -> Result<()> {
    let sql = "SELECT group_name FROM queue_group WHERE queue_id = ?1 AND paused_us IS NOT NULL";
    let mut paused = BTreeSet::new();
    for queue in found.queues() {
        paused.extend(connection.all(sql, [queue.0], |row| Ok((queue, columns::text(row, 0)?)))?);
    }
    found.mark_paused(&paused);
    Ok(())
}

pub(crate) fn registration(connection: &Connection, queue: QueueId, group: &str) -> Result<Option<GroupRow>> {
    let sql = format!("SELECT {GROUP} FROM queue_group g WHERE g.queue_id = ?1 AND g.group_name = ?2");
    connection.first(&sql, params![queue.0, group], columns::group)
}

//! Moves the starts of logs: by age, by size, or to given offsets. [`super::reclaim`] frees the space below them.
//!
//! No start passes the last stable offset. A step by age also removes old dead letters.

use queen_model::{
    id::{PartitionId, QueueId},
    jumps::Jumps,
    kafka::transactions::Visibility,
    retention::{Retain, StartChange, Trim, Trimmed},
    row::QUEUE_MODE,
};
use queen_storage::{
    facade::{positions, positions::Hold},
    jumps, options_text,
    retention::{SUBTRACTED_SEGMENTS_MAX, step_bytes},
};
use rusqlite::{Connection, Result, Row, params};

use super::{File, at_once, columns, columns::PARTITION_FROM, queue_mode};
use crate::sql::Sql;

/// The columns of [`Partition`], to be followed by [`PARTITION_FROM`].
const PARTITION: &str = "p.id, p.number, p.log_start, p.measured_next,
    CASE WHEN p.measured_start = p.log_start THEN p.measured_bytes END, coalesce(s.next, 0), v.stable, v.data_end,
    v.aborted_end";

/// The offset up to which each group of the queue `?2` has consumed the partition `?1`. A group without a cursor has
/// consumed all messages older than its start. `?3` is the name of queue mode if the queue is popped that way.
const CONSUMED: &str = "
    SELECT group_name, next FROM cursor WHERE partition_id = ?1
    UNION ALL
    SELECT g.group_name, coalesce((
        SELECT stable FROM segment_end WHERE partition_id = ?1 AND stamp_us < g.from_us ORDER BY base DESC LIMIT 1), 0)
    FROM queue_group g WHERE g.queue_id = ?2 AND NOT EXISTS (
        SELECT 1 FROM cursor c WHERE c.partition_id = ?1 AND c.group_name = g.group_name)
    UNION ALL
    SELECT ?3, 0 WHERE ?3 IS NOT NULL AND NOT EXISTS (SELECT 1 FROM cursor WHERE partition_id = ?1 AND group_name = ?3)";

/// The segments of the partition `?1`, from the one that holds the offset `?2` on.
const SEGMENTS: &str = "SELECT next, stamp_us, coalesce(bytes, length(data)) FROM segment
    WHERE partition_id = ?1 AND next > ?2
    AND base >= coalesce((SELECT max(base) FROM segment WHERE partition_id = ?1 AND base <= ?2), 0) ORDER BY base";

/// The oldest `?3` dead letters of the partition `?1` that were dead at the time `?2`. No record is read for its length.
const OLD_LETTERS: &str = "SELECT rowid, length(record) FROM dead_letter INDEXED BY dead_letter_failed
    WHERE partition_id = ?1 AND failed_us <= ?2 ORDER BY failed_us, id LIMIT ?3";

struct Partition {
    id: PartitionId,
    number: u64,
    log_start: u64,
    size: Option<Size>,
    next: u64,
    visibility: Visibility,
}

/// The size of a log, from its start up to an offset.
#[derive(Clone, Copy)]
struct Size {
    next: u64,
    bytes: u64,
}

struct Segment {
    next: u64,
    stamp_us: i64,
    bytes: u64,
}

/// Consecutive segments.
struct Run {
    /// Where the last one ends. Without one, where they would have begun.
    next: u64,
    bytes: u64,
    segments: u32,
}

/// How much a step may still remove of dead letters.
struct LetterBudget {
    letters: u32,
    bytes: u64,
}

impl LetterBudget {
    fn is_spent(&self) -> bool {
        self.letters == 0 || self.bytes == 0
    }

    /// Removes the letters of a partition that were dead at a time, the oldest first.
    fn remove_old(&mut self, connection: &Connection, partition: PartitionId, until_us: i64) -> Result<()> {
        let of_row = |row: &Row<'_>| Ok((row.get::<_, i64>(0)?, columns::count(row, 1)?));
        for (rowid, bytes) in connection.all(OLD_LETTERS, params![partition.0, until_us, self.letters], of_row)? {
            if self.is_spent() {
                break;
            }
            connection.change("DELETE FROM dead_letter WHERE rowid = ?1", [rowid])?;
            (self.letters, self.bytes) = (self.letters - 1, self.bytes.saturating_sub(bytes));
        }
        Ok(())
    }
}

/// Adds the starts that it moves to `starts`. Returns the number of the partition after which the next step goes on.
pub(crate) fn retain(
    connection: &Connection,
    step: &Retain,
    starts: &mut Vec<StartChange>,
    now_us: i64,
) -> Result<Option<u64>> {
    let sql = format!(
        "SELECT {PARTITION} FROM {PARTITION_FROM} WHERE p.queue_id = ?1 AND p.number > ?2 ORDER BY p.number LIMIT ?3"
    );
    let page = connection.all(&sql, params![step.queue.0, step.after.cast_signed(), step.limit], Partition::of)?;
    let is_old = |segment: &Segment, age_us: Option<i64>| {
        age_us.is_some_and(|age_us| segment.stamp_us <= now_us.saturating_sub(age_us))
    };
    let mut holds = at_once(positions::holds(&File { connection, now_us }, step))?;
    let has_queue_mode = step.consumed_age_us.is_some() && queue_mode::is_used(connection, step.queue)?;
    // All writes wait for the step, so its partitions share the limit.
    let mut segments_left = step.limit;
    let mut letters_left = LetterBudget { letters: step.limit, bytes: step_bytes(step.limit) };
    for partition in &page {
        let hold = holds.remove(&partition.id).unwrap_or_default();
        let consumed = if step.consumed_age_us.is_some() {
            partition.consumed(connection, step.queue, has_queue_mode, &hold)?
        } else {
            0
        };
        let expired = partition.walk(connection, partition.log_start, segments_left, |segment, _| {
            let is_consumed = is_old(segment, step.consumed_age_us) && segment.next <= consumed;
            partition.is_stable(segment) && (is_old(segment, step.age_us) || is_consumed)
        })?;
        if expired.segments > 0 {
            starts.push(partition.move_start(connection, expired.next, Some(expired.bytes))?);
        }
        segments_left -= expired.segments;
        if let Some(age_us) = step.letter_age_us {
            letters_left.remove_old(connection, partition.id, now_us.saturating_sub(age_us))?;
        }
        if segments_left == 0 || letters_left.is_spent() {
            return Ok(Some(partition.number - 1));
        }
    }
    Ok(page.get(step.limit as usize - 1).map(|last| last.number))
}

pub(crate) fn trim(connection: &Connection, step: &Trim, now_us: i64) -> Result<Option<Trimmed>> {
    let sql = "SELECT options FROM queue WHERE id = ?1";
    let options: Option<String> = connection.first(sql, [step.queue.0], |row| row.get(0))?;
    let Some(limit_bytes) = options.and_then(|text| options_text::read(&text).size_limit_bytes()) else {
        return Ok(None);
    };
    let mut trimmed = Trimmed::default();
    for &id in &step.partitions {
        let Some(mut partition) = Partition::load(connection, id)? else { continue };
        let before = partition.size.unwrap_or(Size { next: partition.log_start, bytes: 0 });
        let new = partition.walk(connection, before.next, step.limit, |_, _| true)?;
        let size = Size { next: new.next, bytes: before.bytes + new.bytes };
        partition.size = Some(size);
        let excess = partition.walk(connection, partition.log_start, step.limit, |segment, passed_bytes| {
            partition.is_stable(segment) && passed_bytes + segment.bytes + limit_bytes <= size.bytes
        })?;
        if new.segments + excess.segments > 0 {
            let change = partition.move_start(connection, excess.next, Some(excess.bytes))?;
            trimmed.starts.extend((excess.segments > 0).then_some(change));
        }
        if new.segments.max(excess.segments) == step.limit {
            trimmed.unfinished.push(id);
        }
    }
    trimmed.jumps = find_jumps(connection, step.queue, &trimmed.starts, now_us)?;
    Ok(Some(trimmed))
}

/// What groups have missed, now that these starts have moved.
pub(crate) fn find_jumps(
    connection: &Connection,
    queue: QueueId,
    starts: &[StartChange],
    now_us: i64,
) -> Result<Option<Box<Jumps>>> {
    at_once(jumps::of_removal(&File { connection, now_us }, queue, starts))
}

/// Moves the starts of partitions to these offsets, and returns the changes of all that exist.
pub(crate) fn advance(connection: &Connection, starts: &[(PartitionId, u64)]) -> Result<Vec<StartChange>> {
    let (mut changes, mut segments_left) = (Vec::new(), SUBTRACTED_SEGMENTS_MAX);
    for &(id, wanted) in starts {
        let Some(partition) = Partition::load(connection, id)? else { continue };
        let (before, start) = (partition.log_start, wanted.min(partition.visibility.stable));
        if start <= before || wanted > partition.next {
            changes.push(StartChange { partition: id, before, after: before });
            continue;
        }
        let mut passed_bytes = None;
        if partition.size.is_some_and(|size| start < size.next) {
            let passed = partition.walk(connection, before, segments_left, |segment, _| segment.next <= start)?;
            segments_left -= passed.segments;
            passed_bytes = (segments_left > 0).then_some(passed.bytes);
        }
        changes.push(partition.move_start(connection, start, passed_bytes)?);
    }
    Ok(changes)
}

impl Partition {
    fn of(row: &Row<'_>) -> Result<Self> {
        let size = row.get::<_, Option<i64>>(3)?.zip(row.get::<_, Option<i64>>(4)?);
        let next = columns::count(row, 5)?;
        Ok(Self {
            id: columns::id(row, 0)?,
            number: columns::count(row, 1)?,
            log_start: columns::count(row, 2)?,
            size: size.map(|(next, bytes)| Size { next: next.cast_unsigned(), bytes: bytes.cast_unsigned() }),
            next,
            visibility: columns::visibility(row, 6)?.unwrap_or(Visibility::of_plain(next)),
        })
    }

    fn load(connection: &Connection, id: PartitionId) -> Result<Option<Self>> {
        connection.first(&format!("SELECT {PARTITION} FROM {PARTITION_FROM} WHERE p.id = ?1"), [id.0], Self::of)
    }

    /// Groups that have consumed all messages have consumed the markers and aborted records behind them.
    fn consumed(&self, connection: &Connection, queue: QueueId, has_queue_mode: bool, hold: &Hold) -> Result<u64> {
        let (mut statement, mut done) = (connection.prepare_cached(CONSUMED)?, hold.offset);
        let mut groups = statement.query(params![self.id.0, queue.0, has_queue_mode.then_some(QUEUE_MODE)])?;
        while let Some(row) = groups.next()? {
            let (group, next) = (row.get_ref(0)?.as_str()?, columns::count(row, 1)?);
            if !hold.instead_of.iter().any(|keyed| &**keyed == group) {
                done = Some(done.map_or(next, |done| done.min(next)));
            }
        }
        let Some(done) = done else { return Ok(0) };
        Ok(if done.max(self.log_start) >= self.visibility.readable_end() { self.next } else { done })
    }

    fn is_stable(&self, segment: &Segment) -> bool {
        segment.next <= self.visibility.stable
    }

    /// Passes at most `limit` segments from an offset on, as long as `passes` says so. It also gets the bytes of those
    /// before.
    fn walk(
        &self,
        connection: &Connection,
        from: u64,
        limit: u32,
        passes: impl Fn(&Segment, u64) -> bool,
    ) -> Result<Run> {
        let mut statement = connection.prepare_cached(SEGMENTS)?;
        let mut rows = statement.query(params![self.id.0, from.cast_signed()])?;
        let mut run = Run { next: from, bytes: 0, segments: 0 };
        while run.segments < limit
            && let Some(row) = rows.next()?
        {
            let segment =
                Segment { next: columns::count(row, 0)?, stamp_us: row.get(1)?, bytes: columns::count(row, 2)? };
            if !passes(&segment, run.bytes) {
                break;
            }
            run = Run { next: segment.next, bytes: run.bytes + segment.bytes, segments: run.segments + 1 };
        }
        Ok(run)
    }

    /// Writes a new start, and the size that is left if the bytes of the segments before it are known.
    fn move_start(&self, connection: &Connection, start: u64, passed_bytes: Option<u64>) -> Result<StartChange> {
        let left = self.size.filter(|size| start < size.next).zip(passed_bytes);
        let (next, bytes) = left
            .map(|(size, passed)| (size.next.cast_signed(), size.bytes.saturating_sub(passed).cast_signed()))
            .unzip();
        let sql = "UPDATE partition SET log_start = ?2, measured_start = ?2, measured_next = ?3, measured_bytes = ?4
            WHERE id = ?1";
        connection.change(sql, params![self.id.0, start.cast_signed(), next, bytes])?;
        Ok(StartChange { partition: self.id, before: self.log_start, after: start })
    }
}

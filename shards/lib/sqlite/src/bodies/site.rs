//! The embedded store for the [rewriter](queen_storage::bodies::rewriter). It reads through a connection of its own, and asks the
//! [`Writers`] for one change at a time. No other broker has the store, so a claim always holds.

use std::{ops::Range, path::Path, sync::Arc};

use queen_contracts::Features;
use queen_model::{
    compaction::{Head, Outline},
    id::{PartitionId, QueueId},
    kafka::transactions::{AbortedRange, Visibility},
    retention::QUEUES_PER_PAGE,
    row::QueueRow,
    store::{Loaded, StoreFailure},
};
use queen_storage::{
    bodies::{
        replace::{Replacement, StoredSegment},
        site::{Claim, PAGE_ROWS, PartitionState, Site},
    },
    encryption::{KeyJob, KeyOutcome},
};
use rusqlite::{Connection, OptionalExtension, Params, Row, params};

use super::{
    cold,
    reader::BodyReader,
    replace,
    writers::{Growth, Writers},
};
use crate::{
    clock::Clock,
    error::SqliteError,
    queries::{
        aborted,
        columns::{self, PARTITION, PARTITION_FROM, QUEUE},
        encryption, features,
    },
    threads::readers::open_query_only,
};

const OUTLINES: &str = "SELECT next, stamp_us, coalesce(bytes, length(data)), length(hashes) FROM segment
    WHERE partition_id = ?1 AND next > ?2
    AND base >= coalesce((SELECT max(base) FROM segment WHERE partition_id = ?1 AND base <= ?2), 0)
    ORDER BY base LIMIT ?3";

const SNAPSHOT_BASE: &str = "coalesce((
    SELECT t.base FROM segment t WHERE t.partition_id = p.id AND substr(t.tail, 2, 1) IS NOT x'00'
    ORDER BY t.base DESC LIMIT 1), 0)";

const FORGET_ABORTED: &str = "DELETE FROM aborted_range WHERE partition_id = ?1 AND last_offset IN (
    SELECT last_offset FROM aborted_range WHERE partition_id = ?1
    AND last_offset < min(?2, (SELECT max(last_offset) FROM aborted_range WHERE partition_id = ?1))
    ORDER BY last_offset LIMIT ?3)";

#[derive(Debug)]
pub(crate) struct SqliteSite {
    connection: Connection,
    reader: BodyReader,
    writers: Writers,
    clock: Arc<Clock>,
}

impl SqliteSite {
    pub(crate) fn open(
        path: &Path,
        reader: BodyReader,
        writers: Writers,
        clock: Arc<Clock>,
    ) -> Result<Self, SqliteError> {
        Ok(Self { connection: open_query_only(path)?, reader, writers, clock })
    }

    fn all<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>, StoreFailure> {
        let mut statement = self.connection.prepare_cached(sql).map_err(failure)?;
        statement.query_map(parameters, read).and_then(Iterator::collect).map_err(failure)
    }

    /// From a row of [`PARTITION`] that also has `compaction` and `snapshot_base`.
    fn state(&self, row: &Row<'_>) -> rusqlite::Result<PartitionState> {
        let partition = columns::partition(row)?;
        let head = Head {
            log_start: partition.log_start,
            next: partition.next,
            visibility: partition.visibility.unwrap_or(Visibility::of_plain(partition.next)),
            stamp_us: partition.stamp_us,
            snapshot_base: row.get::<_, i64>("snapshot_base")?.cast_unsigned(),
            epochs: partition.epochs,
            now_us: self.clock.now_us(),
        };
        let progress = row.get("compaction")?;
        Ok(PartitionState { id: partition.id, number: partition.number, name: partition.name, head, progress })
    }
}

fn failure(error: impl std::fmt::Display) -> StoreFailure {
    StoreFailure::Unavailable(error.to_string().into())
}

impl Site for SqliteSite {
    fn features(&mut self) -> Result<Features, StoreFailure> {
        features::load_known(&self.connection).map_err(failure)
    }

    fn queues(&mut self, pattern: &'static str, after: QueueId) -> Result<Vec<QueueRow>, StoreFailure> {
        let sql = format!("SELECT {QUEUE} FROM queue q WHERE q.id > ?1 AND q.options LIKE ?2 ORDER BY q.id LIMIT ?3");
        self.all(&sql, params![after.0, pattern, QUEUES_PER_PAGE], columns::queue)
    }

    fn partitions(&mut self, queue: QueueId, after: u64) -> Result<Vec<PartitionState>, StoreFailure> {
        let sql = format!(
            "SELECT {PARTITION}, p.compaction AS compaction, 0 AS snapshot_base FROM {PARTITION_FROM}
             WHERE p.queue_id = ?1 AND p.number > ?2 ORDER BY p.number LIMIT ?3"
        );
        self.all(&sql, params![queue.0, after.cast_signed(), PAGE_ROWS], |row| self.state(row))
    }

    fn outlines(&mut self, partition: PartitionId, from: u64) -> Result<Vec<Outline>, StoreFailure> {
        self.all(OUTLINES, params![partition.0, from.cast_signed(), PAGE_ROWS], |row| {
            Ok(Outline {
                next: columns::count(row, 0)?,
                stamp_us: row.get(1)?,
                bytes: columns::count(row, 2)?,
                hashes_bytes: columns::count(row, 3)?,
            })
        })
    }

    fn segments(&mut self, partition: PartitionId, offsets: Range<u64>) -> Result<Vec<StoredSegment>, StoreFailure> {
        replace::segments(&self.connection, &mut self.reader, partition, &offsets)
            .map_err(|error| cold::failure(&error).unwrap_or_else(|| failure(error)))
    }

    fn aborted(&mut self, partition: PartitionId, from: u64) -> Result<Vec<AbortedRange>, StoreFailure> {
        match aborted::load(&self.connection, partition, from).map_err(failure)? {
            Loaded::Aborted { ranges, .. } => Ok(ranges),
            _ => unreachable!("asked for aborted ranges"),
        }
    }

    fn group_starts(&mut self, partition: PartitionId) -> Result<Vec<i64>, StoreFailure> {
        let sql = "SELECT g.from_us FROM partition p CROSS JOIN queue_group g ON g.queue_id = p.queue_id
            WHERE p.id = ?1 AND g.from_us > 0
            AND NOT EXISTS (SELECT 1 FROM cursor c WHERE c.partition_id = p.id AND c.group_name = g.group_name)";
        let mut starts = self.connection.prepare_cached(sql).map_err(failure)?;
        starts.query_map([partition.0], |row| row.get(0)).and_then(Iterator::collect).map_err(failure)
    }

    fn forget_aborted(&mut self, partition: PartitionId, below: u64) -> Result<(), StoreFailure> {
        let forget = move |writer: &Connection| {
            writer.prepare_cached(FORGET_ABORTED)?.execute(params![partition.0, below.cast_signed(), PAGE_ROWS])
        };
        self.writers.transact(Growth::Freeing, forget).map(drop).map_err(failure)
    }

    fn claim(&mut self, partition: PartitionId, token: i64) -> Result<Option<(Claim, PartitionState)>, StoreFailure> {
        let sql = format!(
            "SELECT {PARTITION}, p.compaction AS compaction, {SNAPSHOT_BASE} AS snapshot_base, q.options AS options
             FROM {PARTITION_FROM} CROSS JOIN queue q ON q.id = p.queue_id WHERE p.id = ?1"
        );
        let read =
            |row: &Row<'_>| Ok((Claim { token, options: row.get_ref("options")?.as_str()?.into() }, self.state(row)?));
        let mut statement = self.connection.prepare_cached(&sql).map_err(failure)?;
        statement.query_row([partition.0], read).optional().map_err(failure)
    }

    fn renew(&mut self, _: PartitionId, _: &Claim) -> Result<bool, StoreFailure> {
        Ok(true)
    }

    fn release(&mut self, partition: PartitionId, _: &Claim, progress: Option<String>) -> Result<(), StoreFailure> {
        let Some(progress) = progress else { return Ok(()) };
        let store = move |writer: &Connection| {
            let mut update = writer.prepare_cached("UPDATE partition SET compaction = ?2 WHERE id = ?1")?;
            update.execute(params![partition.0, progress])
        };
        self.writers.transact(Growth::Freeing, store).map(drop).map_err(failure)
    }

    fn replace_claimed(
        &mut self,
        partition: PartitionId,
        claim: Option<&Claim>,
        rows: Vec<Replacement>,
    ) -> Result<bool, StoreFailure> {
        let options = claim.map(|claim| Arc::clone(&claim.options));
        replace::replace(&self.writers, partition, options, rows).map_err(failure)
    }

    fn encryption(&mut self, job: KeyJob) -> Result<KeyOutcome, StoreFailure> {
        if job.is_read() {
            return encryption::run(&self.connection, &job).map_err(failure);
        }
        self.writers.transact(Growth::Freeing, move |writer| encryption::run(writer, &job)).map_err(failure)
    }
}

//! The queries of compaction. No other broker has the store, so a claim always holds.

use queen_contracts::queries::Run;
use queen_model::{compaction::Outline, kafka::transactions::AbortedRange, retention::QUEUES_PER_PAGE, row::QueueRow};
use queen_storage::{
    bodies::claim::{Claim, PAGE_ROWS, PartitionState},
    queries::{
        ClaimPartition, ForgetAborted, ListGroupStarts, ListPartitionStates, ListQueuesLike, ReadAborted, ReadOutlines,
        ReleaseClaim, RenewClaim,
    },
};
use rusqlite::{Result, Row, params};

use super::FileReader;
use crate::{
    queries::{
        aborted, columns,
        columns::{PARTITION, PARTITION_FROM, QUEUE},
    },
    sql::Sql,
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

impl FileReader<'_> {
    /// From a row of [`PARTITION`] that also has `compaction` and `snapshot_base`.
    fn state(&self, row: &Row<'_>) -> rusqlite::Result<PartitionState> {
        let partition = columns::partition(row)?;
        let snapshot_base = row.get::<_, i64>("snapshot_base")?.cast_unsigned();
        Ok(PartitionState::new(partition, snapshot_base, self.now_us, row.get("compaction")?))
    }
}

impl Run<ListQueuesLike> for FileReader<'_> {
    async fn run(&self, ListQueuesLike { pattern, after }: &ListQueuesLike) -> Result<Vec<QueueRow>> {
        let sql = format!("SELECT {QUEUE} FROM queue q WHERE q.id > ?1 AND q.options LIKE ?2 ORDER BY q.id LIMIT ?3");
        self.connection.all(&sql, params![after.0, pattern, QUEUES_PER_PAGE], columns::queue)
    }
}

impl Run<ListPartitionStates> for FileReader<'_> {
    async fn run(&self, ListPartitionStates { queue, after }: &ListPartitionStates) -> Result<Vec<PartitionState>> {
        let sql = format!(
            "SELECT {PARTITION}, p.compaction AS compaction, 0 AS snapshot_base FROM {PARTITION_FROM}
             WHERE p.queue_id = ?1 AND p.number > ?2 ORDER BY p.number LIMIT ?3"
        );
        self.connection.all(&sql, params![queue.0, after.cast_signed(), PAGE_ROWS], |row| self.state(row))
    }
}

impl Run<ReadOutlines> for FileReader<'_> {
    async fn run(&self, ReadOutlines { partition, from }: &ReadOutlines) -> Result<Vec<Outline>> {
        self.connection.all(OUTLINES, params![partition.0, from.cast_signed(), PAGE_ROWS], |row| {
            Ok(Outline {
                next: columns::count(row, 0)?,
                stamp_us: row.get(1)?,
                bytes: columns::count(row, 2)?,
                hashes_bytes: columns::count(row, 3)?,
            })
        })
    }
}

impl Run<ReadAborted> for FileReader<'_> {
    async fn run(&self, &ReadAborted { partition, from }: &ReadAborted) -> Result<Vec<AbortedRange>> {
        Ok(aborted::load(self.connection, partition, from)?.0)
    }
}

impl Run<ListGroupStarts> for FileReader<'_> {
    async fn run(&self, ListGroupStarts { partition }: &ListGroupStarts) -> Result<Vec<i64>> {
        let sql = "SELECT g.from_us FROM partition p CROSS JOIN queue_group g ON g.queue_id = p.queue_id
            WHERE p.id = ?1 AND g.from_us > 0
            AND NOT EXISTS (SELECT 1 FROM cursor c WHERE c.partition_id = p.id AND c.group_name = g.group_name)";
        self.connection.all(sql, [partition.0], |row| row.get(0))
    }
}

impl Run<ForgetAborted> for FileReader<'_> {
    async fn run(&self, &ForgetAborted { partition, below }: &ForgetAborted) -> Result<()> {
        self.write(move |writer| writer.change(FORGET_ABORTED, (partition.0, below.cast_signed(), PAGE_ROWS)).map(drop))
    }
}

impl Run<ClaimPartition> for FileReader<'_> {
    async fn run(
        &self,
        &ClaimPartition { partition, token }: &ClaimPartition,
    ) -> Result<Option<(Claim, PartitionState)>> {
        let sql = format!(
            "SELECT {PARTITION}, p.compaction AS compaction, {SNAPSHOT_BASE} AS snapshot_base, q.options AS options
             FROM {PARTITION_FROM} CROSS JOIN queue q ON q.id = p.queue_id WHERE p.id = ?1"
        );
        let read =
            |row: &Row<'_>| Ok((Claim { token, options: row.get_ref("options")?.as_str()?.into() }, self.state(row)?));
        self.connection.first(&sql, [partition.0], read)
    }
}

impl Run<RenewClaim> for FileReader<'_> {
    async fn run(&self, _: &RenewClaim) -> Result<bool> {
        Ok(true)
    }
}

impl Run<ReleaseClaim> for FileReader<'_> {
    async fn run(&self, &ReleaseClaim { partition, ref progress, .. }: &ReleaseClaim) -> Result<()> {
        let Some(progress) = progress.clone() else { return Ok(()) };
        let sql = "UPDATE partition SET compaction = ?2 WHERE id = ?1";
        self.write(move |writer| writer.change(sql, params![partition.0, progress]).map(drop))
    }
}

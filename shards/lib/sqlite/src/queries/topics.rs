//! Reads for Kafka's clients: the list of topics, and segments by the times of their records.

use std::{collections::BTreeMap, sync::Arc};

use queen_contracts::queries::{
    Run,
    reads::{FindSegmentAt, GetQueueRow, ListPartitionBytes, ListTopics},
};
use queen_model::{
    id::PartitionId,
    kafka::{
        request::TopicRow,
        time::{TimeTarget, TimedSegment},
    },
    row::QueueRow,
    stored::Packer,
};
use rusqlite::{Connection, OptionalExtension, Result, Row, params};

use super::{FileReader, columns, columns::QUEUE, encryption::refusal, epochs, filter::equals_if};
use crate::{
    bodies::reader::{BodyReader, SEGMENT, StoredRow},
    sql::Sql,
};

/// The latest time in a segment `s`, without reading its data.
const TIME_MS: &str = "coalesce((SELECT t.time_max_ms FROM segment t INDEXED BY segment_time
    WHERE t.partition_id = ?1 AND t.base = s.base AND t.time_max_ms IS NOT NULL), s.stamp_us / 1000)";

impl Run<ListTopics> for FileReader<'_> {
    async fn run(&self, ListTopics { tenant, id }: &ListTopics) -> Result<Vec<TopicRow>> {
        let sql = format!(
            "SELECT {QUEUE}, (SELECT coalesce(max(CAST(p.name AS INTEGER)) + 1, 0) FROM partition p
                WHERE p.queue_id = q.id AND p.name = CAST(abs(CAST(substr(p.name, 1, 5) AS INTEGER)) AS TEXT)),
                (SELECT min(count(*), 100000) FROM partition p WHERE p.queue_id = q.id),
                EXISTS (SELECT 1 FROM partition p WHERE p.queue_id = q.id AND p.leader_epochs IS NOT NULL)
             FROM queue q WHERE q.tenant = ?1 AND {} ORDER BY q.name LIMIT 200000",
            equals_if("q.id", "?2", id.is_some())
        );
        self.connection.all(&sql, params![tenant.0, id.map(|id| id.0)], |row| {
            let (queue, leader_epochs) = (columns::queue(row)?, BTreeMap::new());
            let mut topic = TopicRow { queue, indexes: row.get(7)?, partitions: row.get(8)?, leader_epochs };
            if row.get(9)? {
                epochs::add_to(self.connection, &mut topic)?;
            }
            Ok(topic)
        })
    }
}

impl Run<GetQueueRow> for FileReader<'_> {
    async fn run(&self, &GetQueueRow { id }: &GetQueueRow) -> Result<Option<QueueRow>> {
        columns::queue_by_id(self.connection, id)
    }
}

impl Run<FindSegmentAt> for FileReader<'_> {
    async fn run(&self, &FindSegmentAt { partition, target }: &FindSegmentAt) -> Result<Vec<TimedSegment>> {
        let (connection, bodies) = (self.connection, &mut self.bodies.borrow_mut());
        let first = segment_from(connection, bodies, partition, 0, target)?;
        let second = match first.as_ref().filter(|first| first.is_partial()) {
            Some(first) => segment_from(connection, bodies, partition, first.row.next, target)?,
            None => None,
        };
        let mut found: Vec<_> = first.into_iter().chain(second).collect();
        found.iter_mut().try_for_each(|found| self.keys.open_row(&mut found.row).map(drop)).map_err(refusal)?;
        Ok(found)
    }
}

/// Only looks at the segments that begin at `base` or later.
fn segment_from(
    connection: &Connection,
    bodies: &mut BodyReader,
    partition: PartitionId,
    base: u64,
    target: TimeTarget,
) -> Result<Option<TimedSegment>> {
    while let Some((stored, time_max_ms, log_start)) = row_from(connection, partition, base, target)? {
        // If retention has taken it meanwhile, a later one is the answer.
        if let Some(mut row) = bodies.resolve(connection, stored)? {
            Packer::default().decompress(&mut row);
            return Ok(Some(TimedSegment { row, time_max_ms, log_start }));
        }
    }
    Ok(None)
}

/// The row for [`segment_from`], its latest time, and the start of its log.
fn row_from(
    connection: &Connection,
    partition: PartitionId,
    base: u64,
    target: TimeTarget,
) -> Result<Option<(StoredRow, Option<i64>, u64)>> {
    const LOG_START: &str = "(SELECT log_start FROM partition WHERE id = ?1)";
    let first_kept = |rule: &str| {
        connection.prepare_cached(&format!(
            "SELECT {SEGMENT}, time_max_ms, {LOG_START} FROM segment WHERE rowid = (
                SELECT s.rowid FROM segment s WHERE s.partition_id = ?1 AND s.next > {LOG_START} {rule} LIMIT 1)"
        ))
    };
    let segment = |row: &Row<'_>| Ok((StoredRow::of(row)?, row.get(10)?, columns::count(row, 11)?));
    let base = base.cast_signed();
    match target {
        TimeTarget::From(time_ms) => first_kept(&format!(
            "AND {TIME_MS} >= ?3 AND s.base >= max(?2, coalesce((
                SELECT next FROM segment WHERE partition_id = ?1 AND stamp_us < ?4 ORDER BY base DESC LIMIT 1), 0))
             ORDER BY s.base"
        ))?
        .query_row(params![partition.0, base, time_ms, TimeTarget::earliest_stamp_us(time_ms)], segment),
        TimeTarget::Latest => first_kept(&format!("AND s.base >= ?2 ORDER BY {TIME_MS} DESC, s.base"))?
            .query_row(params![partition.0, base], segment),
    }
    .optional()
}

impl Run<ListPartitionBytes> for FileReader<'_> {
    async fn run(&self, ListPartitionBytes { queue }: &ListPartitionBytes) -> Result<Vec<(Arc<str>, u64)>> {
        let sql = "SELECT p.name, (SELECT coalesce(sum(coalesce(s.bytes, length(s.data))), 0) FROM segment s
                WHERE s.partition_id = p.id AND s.next > p.log_start)
            FROM partition p WHERE p.queue_id = ?1 ORDER BY p.number LIMIT 100000";
        self.connection.all(sql, [queue.0], |row| Ok((columns::text(row, 0)?, columns::count(row, 1)?)))
    }
}

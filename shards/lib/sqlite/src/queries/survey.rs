//! Surveys a page of partitions, and counts queues.

use std::sync::Arc;

use queen_contracts::{
    observation::Backlog,
    queries::{
        Run,
        reads::{CountQueues, SurveyPartitions},
    },
    survey::{GroupFindings, QueueList, SurveyFindings, SurveyPage},
};
use queen_ids::TenantId;
use queen_model::{
    id::{QueueId, Uuid},
    read::Unfinished,
    row::QUEUE_MODE,
};
use queen_storage::{facade::positions, unfinished::count_in_survey};
use rusqlite::{Connection, Result, Row, named_params, params};

use super::{FileReader, columns, filter::is_hidden_from_group};
use crate::sql::Sql;

macro_rules! partitions_where {
    ($condition:literal) => {
        concat!(
            "SELECT p.id, p.queue_id, p.number, p.log_start, coalesce(
                (SELECT s.readable_end FROM segment_end s WHERE s.partition_id = p.id ORDER BY s.base DESC LIMIT 1), 0),
                q.tenant, q.name, q.has_queue_mode
            FROM partition p JOIN queue q ON q.id = p.queue_id WHERE ",
            $condition,
            " ORDER BY p.queue_id, p.number LIMIT ?3"
        )
    };
}
const PARTITIONS: &str = partitions_where!("(p.queue_id, p.number) > (?1, ?2)");
const PARTITIONS_OF_QUEUE: &str = partitions_where!("p.queue_id = ?1 AND p.number > ?2");

/// The groups of a partition: their names, whether they are known, their pending messages, the timestamp of the oldest,
/// their dead letters and their unfinished messages. A group without a cursor starts where [`read`](super::read) says. The
/// segment that holds a position is the last one that begins at or before it.
const GROUPS: &str = concat!(
    "
    SELECT group_name, is_known, max(:end - max(position, coalesce(run_end - unfinished, 0)), 0), CASE WHEN :end > position
        AND unfinished IS NULL THEN
        (SELECT s.stamp_us FROM segment s WHERE s.partition_id = :id AND s.base <= position ORDER BY s.base DESC LIMIT 1)
        END, 0, coalesce(unfinished, 0)
    FROM (
        SELECT c.group_name, 1 AS is_known, c.run_end, c.unfinished, max(c.next, :log_start) AS position FROM cursor c
        WHERE c.partition_id = :id
        UNION ALL
        SELECT g.group_name, 1, NULL, NULL, max(:log_start, CASE WHEN g.from_us > 0 THEN coalesce(
            (SELECT e.stable FROM segment_end e WHERE e.partition_id = :id AND e.stamp_us < g.from_us
             ORDER BY e.base DESC LIMIT 1), 0) ELSE 0 END)
        FROM queue_group g WHERE g.queue_id = :queue AND g.group_name <> :queue_mode AND NOT EXISTS (
            SELECT 1 FROM cursor c WHERE c.partition_id = :id AND c.group_name = g.group_name) AND NOT ",
    is_hidden_from_group!("(SELECT name FROM partition WHERE id = :id)"),
    "
        UNION ALL
        SELECT :queue_mode, :has_queue_mode, NULL, NULL, :log_start WHERE NOT EXISTS (
            SELECT 1 FROM cursor c WHERE c.partition_id = :id AND c.group_name = :queue_mode))
    UNION ALL
    SELECT d.group_name, 0, 0, NULL, count(*), 0 FROM dead_letter d WHERE d.partition_id = :id GROUP BY d.group_name"
);

const BYTES: &str = "SELECT coalesce(sum(coalesce(s.bytes, length(s.data))), 0)
        + (SELECT coalesce(sum(length(d.record) + octet_length(d.error)), 0) FROM dead_letter d WHERE d.partition_id = ?1)
    FROM segment s WHERE s.partition_id = ?1 AND s.next > ?2";

/// A page ends early once it has this many rows, one for each group in each partition.
const PAGE_GROUPS_MAX: usize = 10_000;

/// A partition of the page.
struct Partition {
    id: [u8; 16],
    queue: QueueId,
    number: u64,
    log_start: i64,
    readable_end: i64,
    tenant: TenantId,
    /// The queue's name.
    name: Arc<str>,
    has_queue_mode: bool,
}

impl Run<SurveyPartitions> for FileReader<'_> {
    async fn run(&self, SurveyPartitions { page }: &SurveyPartitions) -> Result<SurveyFindings> {
        let Self { connection, now_us, .. } = *self;
        let partitions = partitions(connection, page)?;
        let (mut groups, mut bytes) = (Vec::new(), Vec::new());
        let mut find_groups = connection.prepare_cached(GROUPS)?;
        let mut count_bytes = connection.prepare_cached(BYTES)?;
        let mut is_full = partitions.len() == page.limit as usize;
        let mut last = None;
        for of in &partitions {
            if groups.len() >= PAGE_GROUPS_MAX {
                is_full = true;
                break;
            }
            last = Some((of.queue, of.number));
            let rows = find_groups.query_map(
                named_params! {
                    ":id": of.id, ":queue": of.queue.0, ":log_start": of.log_start, ":end": of.readable_end,
                    ":queue_mode": QUEUE_MODE, ":has_queue_mode": of.has_queue_mode
                },
                |row| group(row, of, now_us),
            )?;
            for row in rows {
                groups.push(row?);
            }
            if page.measured.contains(&of.tenant) {
                let stored = count_bytes.query_row(params![of.id, of.log_start], |row| columns::count(row, 0))?;
                bytes.push((of.tenant, stored));
            }
        }
        let end = last.filter(|_| is_full);
        let mut found = SurveyFindings { groups, bytes, end };
        positions::survey(&self.file(), page, &mut found).await?;
        let surveyed = partitions.iter().take_while(|of| Some((of.queue, of.number)) <= last);
        count_in_survey(&self.file(), surveyed.map(|of| (Uuid(of.id), of.queue)), &mut found.groups).await?;
        super::groups::mark_paused(connection, &mut found)?;
        Ok(found)
    }
}

impl Run<CountQueues> for FileReader<'_> {
    /// The ids of queues begin with a time.
    async fn run(&self, CountQueues { limit }: &CountQueues) -> Result<QueueList> {
        let count = self.connection.one("SELECT count(*) FROM queue", [], |row| columns::count(row, 0))?;
        let named = |row: &Row<'_>| Ok((columns::id(row, 0)?, row.get(1).map(TenantId)?, columns::text(row, 2)?));
        let sql = "SELECT id, tenant, name FROM queue ORDER BY id DESC LIMIT ?1";
        Ok(QueueList { count, newest: self.connection.all(sql, [limit], named)? })
    }
}

fn partitions(connection: &Connection, page: &SurveyPage) -> Result<Vec<Partition>> {
    let (sql, starts) = match page.chosen_queues() {
        Some(starts) => (PARTITIONS_OF_QUEUE, starts.collect()),
        None => (PARTITIONS, vec![page.after]),
    };
    let (mut read, mut partitions) = (connection.prepare_cached(sql)?, Vec::new());
    for (queue, number) in starts {
        let room = page.limit - partitions.len() as u32;
        if room == 0 {
            break;
        }
        for row in read.query_map(params![queue.0, number.cast_signed(), room], partition)? {
            partitions.push(row?);
        }
    }
    Ok(partitions)
}

fn partition(row: &Row<'_>) -> Result<Partition> {
    Ok(Partition {
        id: row.get(0)?,
        queue: columns::id(row, 1)?,
        number: columns::count(row, 2)?,
        log_start: row.get(3)?,
        readable_end: row.get(4)?,
        tenant: row.get(5).map(TenantId)?,
        name: columns::text(row, 6)?,
        has_queue_mode: row.get(7)?,
    })
}

fn group(row: &Row<'_>, partition: &Partition, now_us: i64) -> Result<GroupFindings> {
    let oldest_us: Option<i64> = row.get(3)?;
    let oldest_age_us = oldest_us.map_or(0, |oldest_us| u64::try_from(now_us - oldest_us).unwrap_or(0));
    Ok(GroupFindings {
        queue: partition.queue,
        tenant: partition.tenant,
        name: Arc::clone(&partition.name),
        group: columns::text(row, 0)?,
        is_known: row.get(1)?,
        backlog: Backlog {
            oldest_age_us,
            pending: columns::count(row, 2)?,
            dead: columns::count(row, 4)?,
            unfinished: Unfinished::all_due(columns::count(row, 5)?),
            is_paused: false,
        },
    })
}

//! Reads messages for lists and for inspection.

use std::collections::HashMap;

use queen_contracts::queries::{
    Run,
    reads::{GetMessage, ListMessages},
};
use queen_model::{
    browse::{
        AbortedSearch, BrowseRead, Browser, GroupProgress, MessageAddress, MessageDetail, MessageList, MessagePage,
        PartitionProgress, SEARCHED_SEGMENTS_MAX, SEGMENT_BYTES_MAX, Span, SpanRead,
    },
    clearance::Operation,
    encryption::KeyRing,
    id::{PartitionId, hash_of_id, offset_of_message_id},
    row::{PartitionRow, QueueRow, SegmentRow},
};
use queen_storage::{
    encryption::payloads::{open_letters, open_rows},
    unfinished,
};
use rusqlite::{Connection, Result, named_params, params};

use super::{
    FileReader, at_once, columns,
    columns::{PARTITION, PARTITION_FROM, QUEUE, listed_cursor},
    encryption::refusal,
    filter::{allowed_queues, equals_if, is_allowed},
    letters, load, segments,
};
use crate::{bodies::reader::BodyReader, sql::Sql};

impl Run<ListMessages> for FileReader<'_> {
    async fn run(&self, ListMessages { list }: &ListMessages) -> Result<MessagePage> {
        let (Self { connection, keys, now_us, .. }, bodies) = (*self, &mut self.bodies.borrow_mut());
        let mut browser = Browser::new(list, partitions(connection, list, now_us)?, now_us);
        while let Some(read) = browser.next_read() {
            match read {
                BrowseRead::Spans(read) => browser.add(&read, spans(connection, &read)?),
                BrowseRead::Cursor(read) => {
                    let found = at_once(unfinished::read_cursor(&self.file(), &read))?;
                    browser.add_cursor(read, found, now_us);
                }
                BrowseRead::Contents(mut read) => {
                    let segments = contents(connection, bodies, keys, &read.segments)?;
                    find_aborted(connection, &mut read.aborted, now_us)?;
                    browser.add_contents(&read, &segments);
                }
            }
        }
        let segments = contents(connection, bodies, keys, &browser.segments())?;
        Ok(browser.page(&segments))
    }
}

/// The first of these segments, up to the limit of their size.
fn contents(
    connection: &Connection,
    bodies: &mut BodyReader,
    keys: &KeyRing,
    wanted: &[(PartitionId, u64)],
) -> Result<Vec<SegmentRow>> {
    let (mut segments, mut bytes) = (Vec::new(), 0);
    for &(partition, base) in wanted {
        if bytes > SEGMENT_BYTES_MAX as usize {
            break;
        }
        // Retention may have removed it since.
        if let Some(row) = segments::holding(connection, bodies, partition, base)? {
            bytes += row.data.len();
            segments.push(row);
        }
    }
    open_rows(keys, &mut segments).map_err(refusal)?;
    Ok(segments)
}

fn find_aborted(connection: &Connection, search: &mut AbortedSearch, now_us: i64) -> Result<()> {
    while let Some(page) = search.next_load() {
        search.add(&load::load(connection, &page, now_us, now_us)?);
    }
    Ok(())
}

impl Run<GetMessage> for FileReader<'_> {
    async fn run(&self, GetMessage { address }: &GetMessage) -> Result<Option<MessageDetail>> {
        let (Self { connection, keys, now_us, .. }, bodies) = (*self, &mut self.bodies.borrow_mut());
        let MessageAddress { tenant, partition, transaction_id } = address;
        let Some((partition, queue, _)) = load::partition_by_id(connection, *partition)? else { return Ok(None) };
        if queue.tenant != *tenant {
            return Ok(None);
        }
        let mut segments = Vec::new();
        if let Some(offset) = offset_of_message_id(transaction_id, partition.number) {
            segments.extend(segments::holding(connection, bodies, partition.id, offset)?);
        }
        let sql = "SELECT base FROM (
                SELECT base, hashes FROM segment WHERE partition_id = ?1 AND next > ?2 ORDER BY base DESC LIMIT ?4)
            WHERE instr(hashes, ?3) LIMIT 2";
        let hash = hash_of_id(transaction_id.as_bytes()).to_le_bytes();
        let parameters = params![partition.id.0, partition.log_start.cast_signed(), hash, SEARCHED_SEGMENTS_MAX];
        for base in connection.all(sql, parameters, |row| columns::count(row, 0))? {
            segments.extend(segments::holding(connection, bodies, partition.id, base)?);
        }
        let mut letters = letters::of_message(connection, address, now_us)?.rows;
        open_rows(keys, &mut segments)
            .and_then(|()| open_letters(keys, &mut letters, Some(queue.id)))
            .map_err(refusal)?;
        let mut aborted = AbortedSearch::for_message(&partition, transaction_id);
        find_aborted(connection, &mut aborted, now_us)?;
        let progress = progress(connection, queue, partition, now_us)?;
        let detail = MessageDetail::find(progress, transaction_id, &segments, &aborted, &letters);
        at_once(unfinished::with_status(&self.file(), detail, now_us))
    }
}

/// The partitions that match, those with the newest messages first.
fn partitions(connection: &Connection, list: &MessageList, now_us: i64) -> Result<Vec<PartitionProgress>> {
    let MessageList { tenant, queue, partition, namespace, task, clearance, .. } = list;
    let allowed = allowed_queues(connection, *tenant, clearance, Operation::Read)?;
    let is_queue = |parameter| equals_if("q.name", parameter, queue.is_some());
    let queues: HashMap<_, _> = connection
        .prepare_cached(&format!(
            "SELECT {QUEUE} FROM queue q WHERE q.tenant = ?1 AND {}
             AND (?3 IS NULL OR q.namespace = ?3) AND (?4 IS NULL OR q.task = ?4)",
            is_queue("?2")
        ))?
        .query_map(params![tenant.0, queue, namespace, task], |row| columns::queue(row).map(|queue| (queue.id, queue)))?
        .collect::<Result<_>>()?;
    let sql = format!(
        "SELECT {PARTITION} FROM queue q CROSS JOIN {PARTITION_FROM}
         WHERE p.queue_id = q.id AND q.tenant = :tenant AND {}
         AND (:namespace IS NULL OR q.namespace = :namespace) AND (:task IS NULL OR q.task = :task)
         AND {} AND s.stamp_us >= :from_us AND s.next > p.log_start AND {}
         ORDER BY s.stamp_us DESC, p.number DESC LIMIT :limit",
        is_queue(":queue"),
        equals_if("p.name", ":partition", partition.is_some()),
        is_allowed("q.id", ":allowed")
    );
    let parameters = named_params! {
        ":tenant": tenant.0, ":queue": queue, ":namespace": namespace, ":task": task, ":partition": partition,
        ":from_us": list.from_us(now_us), ":limit": list.partitions_max(), ":allowed": allowed
    };
    let partitions: Vec<PartitionRow> = connection.all(&sql, parameters, columns::partition)?;
    let with_queue = partitions.into_iter().filter_map(|row| Some((queues.get(&row.queue)?.clone(), row)));
    with_queue.map(|(queue, partition)| progress(connection, queue, partition, now_us)).collect()
}

/// A partition with its groups. Those without a cursor are where they will start.
fn progress(
    connection: &Connection,
    queue: QueueRow,
    partition: PartitionRow,
    now_us: i64,
) -> Result<PartitionProgress> {
    let sql = format!("SELECT {} FROM cursor c WHERE c.partition_id = ?1", listed_cursor());
    let mut groups =
        connection.all(&sql, [partition.id.0], |row| Ok(GroupProgress::of(&columns::cursor(row)?, now_us)))?;
    let sql = "SELECT g.group_name, coalesce((SELECT e.stable FROM segment_end e
            WHERE g.from_us > 0 AND e.partition_id = ?1 AND e.stamp_us < g.from_us ORDER BY e.base DESC LIMIT 1), 0)
        FROM queue_group g WHERE g.queue_id = ?2
        AND NOT EXISTS (SELECT 1 FROM cursor c WHERE c.partition_id = ?1 AND c.group_name = g.group_name)";
    groups.extend(connection.all(sql, params![partition.id.0, queue.id.0], |row| {
        Ok(GroupProgress::starting_at(columns::text(row, 0)?, columns::count(row, 1)?))
    })?);
    groups.sort_by(|one, other| one.group.cmp(&other.group));
    Ok(PartitionProgress { queue, partition, groups })
}

fn spans(connection: &Connection, read: &SpanRead) -> Result<Vec<Span>> {
    // In the table, time_max_ms lies behind the data.
    let mut newest = connection.prepare_cached(
        "SELECT base, next, stamp_us, EXISTS (
             SELECT 1 FROM segment_visibility v CROSS JOIN segment t INDEXED BY segment_time
             WHERE v.partition_id = ?1 AND v.base = s.base
             AND t.partition_id = ?1 AND t.base = v.base AND t.time_max_ms IS NOT NULL), length(hashes) % 8 = 1
         FROM segment s WHERE partition_id = ?1 AND base < ?2 ORDER BY base DESC LIMIT ?3",
    )?;
    let mut dead = connection.prepare_cached(
        "SELECT DISTINCT at_offset FROM dead_letter WHERE partition_id = ?1 AND at_offset >= ?2 AND at_offset < ?3
         ORDER BY at_offset",
    )?;
    let mut spans = Vec::new();
    for (partition, below) in &read.partitions {
        let mut rows = newest.query(params![partition.0, below.cast_signed(), read.limit])?;
        while let Some(row) = rows.next()? {
            let (base, next): (i64, i64) = (row.get(0)?, row.get(1)?);
            let dead = dead.query_map(params![partition.0, base, next], |row| columns::count(row, 0))?;
            spans.push(Span {
                partition: *partition,
                base: base.cast_unsigned(),
                next: next.cast_unsigned(),
                stamp_us: row.get(2)?,
                dead: dead.collect::<Result<_>>()?,
                may_hide: row.get(3)?,
                is_compacted: row.get(4)?,
            });
        }
    }
    Ok(spans)
}

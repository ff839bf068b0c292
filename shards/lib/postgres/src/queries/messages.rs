//! Reads messages for lists and for inspection.

use std::collections::HashMap;

use queen_contracts::queries::{
    Run,
    reads::{GetMessage, ListMessages},
};
use queen_model::{
    browse::{
        AbortedSearch, BrowseRead, Browser, GroupProgress, MessageAddress, MessageDetail, MessagePage,
        PartitionProgress, SEARCHED_SEGMENTS_MAX, SEGMENT_BYTES_MAX, Span, SpanRead,
    },
    clearance::Operation,
    encryption::KeyRing,
    id::{PartitionId, hash_of_id, offset_of_message_id},
    row::{PartitionRow, QueueRow, SegmentRow},
    store::{Load, Loaded},
};
use queen_storage::{
    encryption::payloads::{has_sealed_letters, open_letters},
    facade::ReadClock,
    tier::reader::Reader,
    unfinished,
};
use tokio_postgres::{
    Row,
    types::{ToSql, Type},
};

use super::{
    Db,
    allowed::{allowed_queues, is_allowed},
    encryption, letters, load,
    lookup::{groups_of, has_no_cursor, offset_at_time, partitions_of, queues_of, segment_at},
    values,
    values::{Id, count, cursor_columns, get, id, partition_columns, partition_from, queue_columns, text},
};
use crate::{
    bodies::read::{open, segments},
    connection::session::{QueryError, Session, Sql},
    server::Server,
};

/// The partitions that match, those with the newest messages first.
const PARTITIONS: Sql = Sql {
    text: concat!(
        "SELECT ",
        partition_columns!(),
        ", ",
        queue_columns!(),
        " FROM ",
        queues_of!("$1", "$2"),
        " q CROSS JOIN LATERAL ",
        partition_from!(partitions_of!("q.id", "$5")),
        " WHERE ($3 IS NULL OR q.namespace = $3) AND ($4 IS NULL OR q.task = $4)
        AND n.stamp_us >= $6 AND n.next > p.log_start AND ",
        is_allowed!("q.id", "$8"),
        " ORDER BY n.stamp_us DESC, p.number DESC LIMIT $7"
    ),
    types: &[Type::UUID, Type::TEXT, Type::TEXT, Type::TEXT, Type::TEXT, Type::INT8, Type::INT8, Type::UUID_ARRAY],
};
const CURSORS: Sql = Sql {
    text: concat!("SELECT ", cursor_columns!(), " FROM queen.cursor c WHERE c.partition_id = ANY($1)"),
    types: &[Type::UUID_ARRAY],
};
/// The groups that have no cursor in these partitions yet, and where they will start.
const REGISTERED: Sql = Sql {
    text: concat!(
        "SELECT p.id, g.group_name, coalesce(",
        offset_at_time!("p.id", "g.from_us", if "g.from_us > 0"),
        ", 0) FROM queen.partition p CROSS JOIN LATERAL ",
        groups_of!("p.queue_id"),
        " g WHERE p.id = ANY($1) AND ",
        has_no_cursor!("p.id", "g.group_name")
    ),
    types: &[Type::UUID_ARRAY],
};
const SPANS: Sql = Sql {
    text: "SELECT w.id, s.base, s.next, s.stamp_us, ARRAY(SELECT DISTINCT d.at_offset FROM queen.dead_letter d
            WHERE d.partition_id = w.id AND d.at_offset >= s.base AND d.at_offset < s.next ORDER BY d.at_offset),
            s.may_hide, s.is_compacted
        FROM unnest($1, $2) WITH ORDINALITY AS w(id, below, place)
        CROSS JOIN LATERAL (
            SELECT s.base, s.next, s.stamp_us, s.stable IS NOT NULL AND s.time_max_ms IS NOT NULL AS may_hide,
                octet_length(s.hashes) % 8 = 1 AS is_compacted
            FROM queen.segment s
            WHERE s.partition_id = w.id AND s.base < w.below ORDER BY s.base DESC LIMIT $3) s
        ORDER BY w.place, s.base DESC",
    types: &[Type::UUID_ARRAY, Type::INT8_ARRAY, Type::INT8],
};
/// The server knows the length of a segment without reading its data.
const SEGMENTS: Sql = Sql {
    text: concat!(
        "SELECT partition_id, base, next, stamp_us, hashes, data, holder, bytes::int8 FROM (
            SELECT s.*, row_number() OVER (ORDER BY w.place) AS place,
                sum(coalesce(s.bytes, octet_length(s.data))) OVER (ORDER BY w.place) AS up_to
            FROM unnest($1, $2) WITH ORDINALITY AS w(id, base, place) CROSS JOIN LATERAL ",
        segment_at!("w.id", "w.base"),
        " s) s WHERE place = 1 OR up_to <= $3 ORDER BY place"
    ),
    types: &[Type::UUID_ARRAY, Type::INT8_ARRAY, Type::INT8],
};
const SEGMENT_WITH_OFFSET: Sql = Sql {
    text:
        "SELECT partition_id, base, next, stamp_us, hashes, data, holder, bytes::int8 FROM queen.segment
        WHERE partition_id = $1 AND next > $2 AND base = (
            SELECT s.base FROM queen.segment s WHERE s.partition_id = $1 AND s.base <= $2 ORDER BY s.base DESC LIMIT 1)",
    types: &[Type::UUID, Type::INT8],
};
/// Parameters: 1 partition, 2 log start, 3 hash, 4 number of segments to search.
const SEGMENTS_WITH_HASH: Sql = Sql {
    text: "SELECT partition_id, base, next, stamp_us, hashes, data, holder, bytes::int8 FROM (
            SELECT s.* FROM queen.segment s WHERE s.partition_id = $1 AND s.next > $2 ORDER BY s.base DESC LIMIT $4) s
        WHERE position($3 IN hashes) > 0 LIMIT 2",
    types: &[Type::UUID, Type::INT8, Type::BYTEA, Type::INT8],
};

impl Run<ListMessages> for Db<'_> {
    async fn run(&self, ListMessages { list }: &ListMessages) -> Result<MessagePage, QueryError> {
        let (session, Server { keys, tier, .. }) = (self.session, self.server);
        let now_us = session.run(&ReadClock).await?;
        let parameters: [&(dyn ToSql + Sync); 8] = [
            &Id::from(list.tenant),
            &list.queue.as_deref(),
            &list.namespace.as_deref(),
            &list.task.as_deref(),
            &list.partition.as_deref(),
            &list.from_us(now_us),
            &i64::from(list.partitions_max()),
            &allowed_queues(session, list.tenant, &list.clearance, Operation::Read).await?,
        ];
        let rows = session.query(&PARTITIONS, &parameters).await?;
        let found =
            super::decode(rows, |row| Ok((values::partition(row, 0)?, values::queue(row, values::PARTITION_COLUMNS)?)));
        let partitions = with_groups(session, found.await?, now_us).await?;
        let mut browser = Browser::new(list, partitions, now_us);
        while let Some(read) = browser.next_read() {
            match read {
                BrowseRead::Spans(read) => browser.add(&read, spans(session, &read).await?),
                BrowseRead::Cursor(read) => {
                    let found = unfinished::read_cursor(session, &read).await?;
                    browser.add_cursor(read, found, now_us);
                }
                BrowseRead::Contents(mut read) => {
                    let segments = first_segments(session, keys, tier, &read.segments).await?;
                    find_aborted(session, &mut read.aborted).await?;
                    browser.add_contents(&read, &segments);
                }
            }
        }
        let segments = first_segments(session, keys, tier, &browser.segments()).await?;
        Ok(browser.page(&segments))
    }
}

/// The first of these segments, up to the limit of their size.
async fn first_segments(
    session: &Session,
    keys: &KeyRing,
    tier: &Reader,
    wanted: &[(PartitionId, u64)],
) -> Result<Vec<SegmentRow>, QueryError> {
    let (partitions, bases): (Vec<_>, Vec<_>) =
        wanted.iter().map(|&(partition, base)| (Id(partition), base.cast_signed())).unzip();
    open(keys, segments(session, tier, &SEGMENTS, &[&partitions, &bases, &i64::from(SEGMENT_BYTES_MAX)]).await?).await
}

async fn find_aborted(session: &Session, search: &mut AbortedSearch) -> Result<(), QueryError> {
    while let Some(page) = search.next_load() {
        search.add(&load::load(session, &page).await?);
    }
    Ok(())
}

impl Run<GetMessage> for Db<'_> {
    async fn run(&self, GetMessage { address }: &GetMessage) -> Result<Option<MessageDetail>, QueryError> {
        let (session, Server { keys, tier, .. }) = (self.session, self.server);
        let MessageAddress { tenant, partition, transaction_id } = address;
        let Loaded::PartitionById(Some((partition, queue, _))) =
            load::load(session, &Load::PartitionById(*partition)).await?
        else {
            return Ok(None);
        };
        if queue.tenant != *tenant {
            return Ok(None);
        }
        let mut found = Vec::new();
        if let Some(offset) = offset_of_message_id(transaction_id, partition.number) {
            let parameters: [&(dyn ToSql + Sync); 2] = [&Id(partition.id), &offset.cast_signed()];
            found = segments(session, tier, &SEGMENT_WITH_OFFSET, &parameters).await?;
        }
        let hash = hash_of_id(transaction_id.as_bytes()).to_le_bytes();
        let parameters: [&(dyn ToSql + Sync); 4] =
            [&Id(partition.id), &partition.log_start.cast_signed(), &&hash[..], &i64::from(SEARCHED_SEGMENTS_MAX)];
        found.extend(segments(session, tier, &SEGMENTS_WITH_HASH, &parameters).await?);
        let mut aborted = AbortedSearch::for_message(&partition, transaction_id);
        find_aborted(session, &mut aborted).await?;
        let found = open(keys, found).await?;
        let (letters, queue_id) = (letters::of_message(session, address).await?.rows, Some(queue.id));
        let open = move |keys: &KeyRing, letters: &mut Vec<_>| open_letters(keys, letters, queue_id);
        let letters = encryption::open(keys, has_sealed_letters(&letters), letters, open).await?;
        let now_us = session.run(&ReadClock).await?;
        let progress = with_groups(session, vec![(partition, queue)], now_us).await?.pop();
        let detail =
            progress.and_then(|progress| MessageDetail::find(progress, transaction_id, &found, &aborted, &letters));
        unfinished::with_status(session, detail, now_us).await
    }
}

/// The partitions with their groups.
async fn with_groups(
    session: &Session,
    partitions: Vec<(PartitionRow, QueueRow)>,
    now_us: i64,
) -> Result<Vec<PartitionProgress>, QueryError> {
    let ids: Vec<_> = partitions.iter().map(|(partition, _)| Id(partition.id)).collect();
    let parameters: [&(dyn ToSql + Sync); 1] = [&ids];
    let [cursors, registered] = session.queries([&CURSORS, &REGISTERED].map(|sql| (sql, &parameters[..]))).await?;
    let mut groups: HashMap<PartitionId, Vec<GroupProgress>> = HashMap::new();
    for row in &cursors {
        queen_runtime::yield_if_spent().await;
        let cursor = values::cursor(row, 0)?;
        groups.entry(cursor.partition).or_default().push(GroupProgress::of(&cursor, now_us));
    }
    for row in &registered {
        let group = GroupProgress::starting_at(text(row, 1)?, count(row, 2)?);
        groups.entry(id(row, 0)?).or_default().push(group);
    }
    let progress = |(partition, queue): (PartitionRow, QueueRow)| {
        let mut groups = groups.remove(&partition.id).unwrap_or_default();
        groups.sort_by(|one, other| one.group.cmp(&other.group));
        PartitionProgress { queue, partition, groups }
    };
    Ok(partitions.into_iter().map(progress).collect())
}

async fn spans(session: &Session, read: &SpanRead) -> Result<Vec<Span>, QueryError> {
    let (partitions, below): (Vec<_>, Vec<_>) =
        read.partitions.iter().map(|(partition, below)| (Id(*partition), below.cast_signed())).unzip();
    let span = |row: &Row| {
        Ok(Span {
            partition: id(row, 0)?,
            base: count(row, 1)?,
            next: count(row, 2)?,
            stamp_us: get(row, 3)?,
            dead: get::<Vec<i64>>(row, 4)?.into_iter().map(i64::cast_unsigned).collect(),
            may_hide: get(row, 5)?,
            is_compacted: get(row, 6)?,
        })
    };
    session.query(&SPANS, &[&partitions, &below, &i64::from(read.limit)]).await?.iter().map(span).collect()
}

//! Loads rows for the log.

use std::collections::HashMap;

use queen_contracts::queries::Run;
use queen_ids::TenantId;
use queen_model::{
    id::{LeaseId, PartitionId, QueueId},
    retention::QUEUES_PER_PAGE,
    row::{CursorRow, GroupRow, PartitionRow, QueueRow, SegmentRow},
    store::{CursorName, GROUPS_PER_QUEUE, Load, Loaded},
};
use queen_storage::pending;
use queen_storage::{
    facade::{ReadClock, groups::facade_use},
    options_text::HAS_RETENTION_BYTES,
    tier::reader::Reader,
};
use tokio_postgres::{
    Row,
    types::{ToSql, Type},
};

use super::{
    aborted, kafka_groups, keys,
    lookup::{group_by_name, partition_by_name, queue_by_id, queue_by_name, with_owners},
    values,
    values::{
        Id, count, cursor_columns, get, group_columns, id, is_snapshot, newest_cursor, partition_columns,
        partition_from, queue_columns, whole_spans,
    },
};
use crate::{
    bodies::read,
    connection::session::{QueryError, Session, Sql},
};

const QUEUE: Sql = Sql {
    text: concat!("SELECT ", queue_columns!(), " FROM ", queue_by_name!("$1", "$2"), " q"),
    types: &[Type::UUID, Type::TEXT],
};
const GROUPS: Sql = Sql {
    text: concat!(
        "SELECT g.queue_id, ",
        group_columns!(),
        " FROM unnest($1::uuid[]) AS w(id) CROSS JOIN LATERAL (
            SELECT * FROM queen.queue_group WHERE queue_id = w.id ORDER BY group_name LIMIT $2) g"
    ),
    types: &[Type::UUID_ARRAY, Type::INT8],
};
const GROUPS_BY_PARTITION: Sql = Sql {
    text: concat!(
        "SELECT ",
        group_columns!(),
        " FROM queen.queue_group g WHERE g.queue_id = (SELECT queue_id FROM queen.partition WHERE id = $1)
        ORDER BY g.group_name LIMIT $2"
    ),
    types: &[Type::UUID, Type::INT8],
};
const REGISTRATIONS: Sql = Sql {
    text: concat!(
        "SELECT g.queue_id, ",
        group_columns!(),
        " FROM unnest($1::uuid[]) AS w(id) CROSS JOIN LATERAL ",
        group_by_name!("w.id", "$2"),
        " g"
    ),
    types: &[Type::UUID_ARRAY, Type::TEXT],
};

const DISCOVER: Sql = Sql {
    text: concat!(
        "SELECT ",
        queue_columns!(),
        " FROM queen.queue q WHERE q.tenant = $1 AND ($2 IS NULL OR q.namespace = $2)
          AND ($3 IS NULL OR q.task = $3) AND q.name >= $4 ORDER BY q.name LIMIT $5"
    ),
    types: &[Type::UUID, Type::TEXT, Type::TEXT, Type::TEXT, Type::INT8],
};
const RETAINING: Sql = Sql {
    text: concat!(
        "SELECT ",
        queue_columns!(),
        " FROM queen.queue q WHERE q.id > $1 AND q.retains ORDER BY q.id LIMIT $2"
    ),
    types: &[Type::UUID, Type::INT8],
};
const WITH_OPTIONS: Sql = Sql {
    text: concat!(
        "SELECT ",
        queue_columns!(),
        " FROM queen.queue q WHERE q.id > $1 AND q.options LIKE $3 ORDER BY q.id LIMIT $2"
    ),
    types: &[Type::UUID, Type::INT8, Type::TEXT],
};
const PARTITION: Sql = Sql {
    text: concat!("SELECT ", partition_columns!(), " FROM ", partition_from!(partition_by_name!("$1", "$2"))),
    types: &[Type::UUID, Type::TEXT],
};
const PARTITION_BY_ID: Sql = Sql {
    text: concat!(
        "SELECT ",
        partition_columns!(),
        ", ",
        queue_columns!(),
        " FROM ",
        partition_from!(),
        " CROSS JOIN LATERAL ",
        queue_by_id!("p.queue_id"),
        " q WHERE p.id = $1"
    ),
    types: &[Type::UUID],
};
const PARTITIONS: Sql = Sql {
    text: concat!(
        "SELECT ",
        partition_columns!(),
        " FROM ",
        partition_from!(),
        " WHERE p.queue_id = $1 AND p.number > $2 ORDER BY p.number LIMIT $3"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8],
};
/// Nested loops keep the order of the ranges.
const CANDIDATES: Sql = Sql {
    text: concat!(
        "SELECT ",
        partition_columns!(),
        ", ",
        cursor_columns!(),
        " FROM unnest($3::int8[], $4::int8[]) AS w(low, high) CROSS JOIN LATERAL ",
        partition_from!(
            "(SELECT * FROM queen.partition WHERE queue_id = $1 AND number BETWEEN w.low AND w.high
                 ORDER BY number LIMIT $5)"
        ),
        " LEFT JOIN LATERAL (SELECT c.* FROM queen.cursor c WHERE ",
        newest_cursor!("p.id", "$2"),
        ") c ON true LIMIT $5"
    ),
    types: &[Type::UUID, Type::TEXT, Type::INT8_ARRAY, Type::INT8_ARRAY, Type::INT8],
};

const CURSOR: Sql = Sql {
    text: concat!("SELECT ", cursor_columns!(whole), " FROM queen.cursor c WHERE ", newest_cursor!("$1", "$2")),
    types: &[Type::UUID, Type::TEXT],
};
const LEASE: Sql = Sql {
    text: concat!(
        "SELECT ",
        cursor_columns!(),
        ", p.number FROM queen.cursor c",
        with_owners!("c.partition_id"),
        "WHERE q.tenant = $1 AND (c.lease_id = $2 OR position(uuid_send($2) IN ",
        whole_spans!(),
        ") > 0) LIMIT 1000"
    ),
    types: &[Type::UUID, Type::UUID],
};
/// The same among the cursors that `$3` and `$4` name.
const LEASE_AMONG: Sql = Sql {
    text: concat!(
        "SELECT ",
        cursor_columns!(),
        ", p.number FROM unnest($3, $4) AS w(partition_id, group_name) CROSS JOIN LATERAL (SELECT * FROM queen.cursor c WHERE ",
        newest_cursor!("w.partition_id", "w.group_name"),
        ") c",
        with_owners!("c.partition_id"),
        "WHERE q.tenant = $1 AND (c.lease_id = $2 OR position(uuid_send($2) IN ",
        whole_spans!(),
        ") > 0) LIMIT 1000"
    ),
    types: &[Type::UUID, Type::UUID, Type::UUID_ARRAY, Type::TEXT_ARRAY],
};
/// The server knows the length of a segment without reading its data. The first segment is returned whatever its
/// length.
const SEGMENTS: Sql = Sql {
    text: "SELECT partition_id, base, next, stamp_us, hashes, data, holder, next_holder, bytes::int8 FROM (
        SELECT s.*, row_number() OVER (ORDER BY s.base) AS place, lead(s.holder) OVER (ORDER BY s.base) AS next_holder,
            sum(coalesce(s.bytes, octet_length(s.data))) OVER (ORDER BY s.base) AS up_to
        FROM (
            SELECT s.* FROM queen.segment s
            WHERE s.partition_id = $1 AND s.next > $2 AND s.next > (SELECT log_start FROM queen.partition WHERE id = $1)
            AND s.base >= coalesce((SELECT f.base FROM queen.segment f WHERE f.partition_id = $1 AND f.base <= $2
                ORDER BY f.base DESC LIMIT 1), 0)
            ORDER BY s.base LIMIT $4) s) s
        WHERE place = 1 OR up_to <= $3 ORDER BY base",
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8],
};
pub(super) const TAILS: Sql = Sql {
    text: concat!(
        "SELECT tail, next FROM queen.segment WHERE partition_id = $1 AND base < $2 AND base >= coalesce((
            SELECT s.base FROM queen.segment s WHERE s.partition_id = $1 AND s.base < $2 AND ",
        is_snapshot!(),
        "
            ORDER BY s.base DESC LIMIT 1), 0)
        ORDER BY base DESC"
    ),
    types: &[Type::UUID, Type::INT8],
};
const INDEXES: Sql = Sql {
    text: "SELECT base, next, stamp_us, hashes FROM (
        SELECT s.*, row_number() OVER newest AS place, sum(octet_length(s.hashes)) OVER newest AS up_to
        FROM (
            SELECT base, next, stamp_us, hashes FROM queen.segment
            WHERE partition_id = $1 AND base < $3 AND base >= coalesce((
                SELECT s.base FROM queen.segment s WHERE s.partition_id = $1 AND s.base < $3 AND s.stamp_us < $2
                ORDER BY s.base DESC LIMIT 1), 0)
            ORDER BY base DESC LIMIT 10000) s
        WINDOW newest AS (ORDER BY s.base DESC)) s
        WHERE place <= 2 OR up_to - octet_length(hashes) < $4 ORDER BY base DESC",
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8],
};

/// Runs any load that has no segments.
pub(crate) async fn load(session: &Session, load: &Load) -> Result<Loaded, QueryError> {
    Ok(match load {
        Load::Queue { tenant, name } => {
            let queue = queue_named(session, *tenant, name).await?;
            Loaded::Queue(match queue {
                Some(queue) => with_groups(session, vec![queue]).await?.pop(),
                None => None,
            })
        }
        Load::Group { queue, group } => Loaded::Group(
            session.first(&REGISTRATIONS, &[&vec![Id(*queue)], &&**group], |row| values::group(row, 1)).await?,
        ),
        Load::Discover { tenant, namespace, task, group, from, limit } => {
            let (tenant, limit) = (Id::from(*tenant), i64::from(*limit));
            let rows =
                session.query(&DISCOVER, &[&tenant, &namespace.as_deref(), &task.as_deref(), &&**from, &limit]).await?;
            let queues: Vec<_> = super::decode(rows, |row| values::queue(row, 0)).await?;
            let groups = session.query(&REGISTRATIONS, &[&ids_of(&queues), &&**group]).await?;
            Loaded::Queues(join_groups(queues, &groups)?)
        }
        Load::RetentionQueues { after } => {
            without_groups(&session.query(&RETAINING, &[&Id(*after), &i64::from(QUEUES_PER_PAGE)]).await?)?
        }
        Load::TopicsWithRetentionBytes { after } => {
            let limit = i64::from(QUEUES_PER_PAGE);
            without_groups(&session.query(&WITH_OPTIONS, &[&Id(*after), &limit, &HAS_RETENTION_BYTES]).await?)?
        }
        Load::Partition { queue, name } => Loaded::Partition(
            session.first(&PARTITION, &[&Id(*queue), &&**name], |row| values::partition(row, 0)).await?,
        ),
        Load::PartitionById(partition) => Loaded::PartitionById(partition_with_queue(session, *partition).await?),
        Load::Partitions { queue, after, limit } => {
            let rows = session.query(&PARTITIONS, &[&Id(*queue), &after.cast_signed(), &i64::from(*limit)]).await?;
            Loaded::Partitions(super::decode(rows, |row| values::partition(row, 0)).await?)
        }
        Load::Candidates { queue, group, numbers, limit } => {
            let (low, high): (Vec<_>, Vec<_>) =
                numbers.iter().map(|range| (range.start().cast_signed(), range.end().cast_signed())).unzip();
            let rows = session.query(&CANDIDATES, &[&Id(*queue), &&**group, &low, &high, &i64::from(*limit)]).await?;
            let candidate = |row: &Row| {
                let cursor = get::<Option<Id>>(row, values::PARTITION_COLUMNS)?
                    .map(|_| values::cursor(row, values::PARTITION_COLUMNS));
                Ok((values::partition(row, 0)?, cursor.transpose()?))
            };
            Loaded::Candidates(super::decode(rows, candidate).await?)
        }
        Load::Cursor { partition, group } => Loaded::Cursor(cursor(session, *partition, group).await?),
        Load::Shelf(read) => Loaded::Shelf(super::shelves::read(session, read).await?),
        Load::Segments { .. } | Load::CatchUp(_) => unreachable!("they need the keys or the bucket"),
        Load::Indexes { partition, since_us, below } => {
            let (below, bytes) = (below.cast_signed(), queen_storage::INDEX_PAGE_BYTES as i64);
            Loaded::Indexes(session.rows(&INDEXES, &[&Id(*partition), since_us, &below, &bytes], values::index).await?)
        }
        Load::Tails { partition, below } => {
            Loaded::Tails(session.rows(&TAILS, &[&Id(*partition), &below.cast_signed()], |row| get(row, 0)).await?)
        }
        Load::Aborted { partition, from } => {
            let (ranges, log_start) = aborted::load(session, *partition, *from).await?;
            Loaded::Aborted { ranges, log_start }
        }
        Load::OffsetAt { partition, stamp_us } => {
            Loaded::Offset(super::groups::offset_at(session, *partition, *stamp_us).await?)
        }
        Load::Lease { tenant, lease, among } => Loaded::Cursors(with_lease(session, *tenant, *lease, among).await?),
        Load::Pending { queue, span, limit } => Loaded::Pending(pending::page(session, *queue, *span, *limit).await?),
        Load::Freed(queue, acks) => Loaded::Freed(pending::freed(session, *queue, acks).await?),
        Load::FacadeUse(group) => Loaded::FacadeUse(facade_use(session, group).await?),
        Load::KafkaMembers(group) => Loaded::KafkaMembers(kafka_groups::has_members(session, group).await?),
        Load::Keys(names) => Loaded::Keys(keys::load(session, names).await?),
        Load::KeyPage { tenant, range, max_bytes } => {
            let (rows, truncated) = keys::page(session, *tenant, range, *max_bytes).await?;
            Loaded::KeyPage { rows, truncated }
        }
        Load::Receipt(tenant, receipt) => keys::has_receipt(session, *tenant, *receipt).await?,
        Load::Timers(load) => Loaded::Timers(super::timers::load(session, load).await?),
        Load::Clock => Loaded::Clock(session.run(&ReadClock).await?),
        Load::Changed { .. } => unreachable!("it needs the safe time, which the server has"),
    })
}

pub(super) async fn partition_with_queue(
    session: &Session,
    partition: PartitionId,
) -> Result<Option<(PartitionRow, QueueRow, Vec<GroupRow>)>, QueryError> {
    let (id, limit) = (Id(partition), GROUPS_PER_QUEUE as i64);
    let [rows, groups] = session.queries([(&PARTITION_BY_ID, &[&id]), (&GROUPS_BY_PARTITION, &[&id, &limit])]).await?;
    let Some(row) = rows.first() else { return Ok(None) };
    let groups = super::decode(groups, |row| values::group(row, 0)).await?;
    Ok(Some((values::partition(row, 0)?, values::queue(row, values::PARTITION_COLUMNS)?, groups)))
}

/// Runs a [`Load::Lease`].
pub(super) async fn with_lease(
    session: &Session,
    tenant: TenantId,
    lease: LeaseId,
    among: &[CursorName],
) -> Result<Vec<(u64, CursorRow)>, QueryError> {
    let (partitions, groups): (Vec<_>, Vec<_>) = among.iter().map(|(id, group)| (Id(*id), &**group)).unzip();
    let parameters: [&(dyn ToSql + Sync); 4] = [&Id::from(tenant), &Id(lease), &partitions, &groups];
    let sql = if among.is_empty() { &LEASE } else { &LEASE_AMONG };
    let read = |row: &Row| Ok((count(row, values::CURSOR_COLUMNS)?, values::cursor(row, 0)?));
    session.rows(sql, &parameters[..sql.types.len()], read).await
}

pub(super) async fn cursor(
    session: &Session,
    partition: PartitionId,
    group: &str,
) -> Result<Option<CursorRow>, QueryError> {
    session.first(&CURSOR, &[&Id(partition), &group], |row| values::cursor(row, 0)).await
}

/// Runs a [`Load::Segments`].
pub(crate) async fn segments(
    session: &Session,
    tier: &Reader,
    partition: PartitionId,
    from: u64,
    max_bytes: u32,
    limit: u32,
) -> Result<Vec<SegmentRow>, QueryError> {
    let read = async |max_bytes: u32| {
        let parameters: [&(dyn ToSql + Sync); 4] =
            [&Id(partition), &from.cast_signed(), &i64::from(max_bytes), &i64::from(limit)];
        read::first_segments(session, tier, &SEGMENTS, &parameters).await
    };
    match read(max_bytes).await {
        // The first may lie before the object that cannot be read.
        Err(QueryError::Bucket(_)) => read(1).await,
        rows => rows,
    }
}

fn without_groups(rows: &[Row]) -> Result<Loaded, QueryError> {
    let queues = rows.iter().map(|row| Ok((values::queue(row, 0)?, Vec::new())));
    queues.collect::<Result<_, QueryError>>().map(Loaded::Queues)
}

/// Loads a queue by name.
pub(crate) async fn queue_named(
    session: &Session,
    tenant: TenantId,
    name: &str,
) -> Result<Option<QueueRow>, QueryError> {
    session.first(&QUEUE, &[&Id::from(tenant), &name], |row| values::queue(row, 0)).await
}

/// Loads the first groups of each queue.
pub(crate) async fn with_groups(
    session: &Session,
    queues: Vec<QueueRow>,
) -> Result<Vec<(QueueRow, Vec<GroupRow>)>, QueryError> {
    let groups = session.query(&GROUPS, &[&ids_of(&queues), &(GROUPS_PER_QUEUE as i64)]).await?;
    join_groups(queues, &groups)
}

fn ids_of(queues: &[QueueRow]) -> Vec<Id> {
    queues.iter().map(|queue| Id(queue.id)).collect()
}

fn join_groups(queues: Vec<QueueRow>, rows: &[Row]) -> Result<Vec<(QueueRow, Vec<GroupRow>)>, QueryError> {
    let mut groups: HashMap<QueueId, Vec<GroupRow>> = HashMap::new();
    for row in rows {
        groups.entry(id(row, 0)?).or_default().push(values::group(row, 1)?);
    }
    Ok(queues
        .into_iter()
        .map(|queue| {
            let of_queue = groups.remove(&queue.id).unwrap_or_default();
            (queue, of_queue)
        })
        .collect())
}

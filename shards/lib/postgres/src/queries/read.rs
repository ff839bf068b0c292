//! Reads lists and counts.
//!
//! The position of a group in a partition is its cursor. Without a cursor, it is the first message that the group will
//! get: the first one after its registered start, or the oldest one if it is not registered. Pending messages are those
//! from the position of the slowest named group on, or from that of queue mode if there is no named group. Cursors may
//! lie below the log's start. Messages are counted up to the readable end.
//!
//! A cursor with spans has completed messages behind its position. So its pending ones are counted from `run_end - unfinished`.

use queen_contracts::queries::{
    Run,
    reads::{GetDepth, GetQueue, ListChanged, ListLags, ListPositions, ListQueues},
};
use queen_ids::TenantId;
use queen_model::{
    clearance::Operation,
    groups::Positions,
    id::{QueueId, Uuid},
    read::{
        ChangedEntry, ChangedPartitions, ChangedRow, Counts, DEPTH_ROW_BYTES, Depth, PARTITION_ROW_BYTES, PartitionLag,
        PartitionStats, QUEUE_ROW_BYTES, QueueStats, Unfinished,
    },
    row::{QUEUE_MODE, QueueRow},
};
use queen_storage::{
    facade::positions,
    unfinished::{count_in_partitions, count_in_queue},
};
use tokio_postgres::{Row, types::Type};

use super::{
    Db,
    allowed::{allowed_queues, is_allowed},
    load,
    lookup::{group_by_name, is_hidden_from_group, offset_at_time, partitions_of, queues_of},
    values,
    values::{Id, count, get, id, partition_columns, partition_from, queue_columns, text},
};
use crate::connection::session::{QueryError, Session, Sql};

/// The lowest offset of the groups in a partition `p`, where that of a cursor `c` is `$at`.
macro_rules! slowest {
    ($at:literal) => {
        concat!(
            "greatest(p.log_start, coalesce((SELECT min(g.position) FROM (SELECT ",
            $at,
            " AS position FROM queen.cursor c WHERE c.partition_id = p.id AND c.group_name <> $1
                UNION ALL
                SELECT coalesce(",
            offset_at_time!("p.id", "g.from_us"),
            ", 0)
                FROM queen.queue_group g WHERE g.queue_id = p.queue_id AND g.group_name <> $1 AND NOT EXISTS (
                    SELECT FROM queen.cursor c WHERE c.partition_id = p.id AND c.group_name = g.group_name OFFSET 0)) g),
            (SELECT ",
            $at,
            " FROM queen.cursor c WHERE c.partition_id = p.id AND c.group_name = $1), 0))"
        )
    };
}
/// The partitions `p` of a subquery, with their readable end, their newest timestamp, and `position` and `counted_from` of
/// the slowest group. `$1` is the name of queue mode.
macro_rules! partitions {
    ($partitions:expr) => {
        concat!(
            "(SELECT p.*, coalesce(n.readable_end, 0) AS readable_end, n.stamp_us, ",
            slowest!("c.next"),
            " AS position, ",
            slowest!("coalesce(c.run_end - c.unfinished, c.next)"),
            " AS counted_from FROM ",
            partition_from!($partitions),
            ") p"
        )
    };
}
/// The columns of [`counts`] for a `p` from `partitions!`.
macro_rules! count_columns {
    () => {
        "greatest(p.readable_end - p.log_start, 0) AS total, greatest(p.readable_end - p.counted_from, 0) AS pending,
         greatest((SELECT max(least(c.run_end, p.readable_end) - c.next) FROM queen.cursor c WHERE c.partition_id = p.id
            AND c.lease_until_us > (extract(epoch FROM now()) * 1000000)::int8), 0) AS processing,
         (SELECT count(*) FROM queen.dead_letter d WHERE d.partition_id = p.id) AS dead,
         (SELECT coalesce(max(c.unfinished), 0) FROM queen.cursor c WHERE c.partition_id = p.id) AS unfinished"
    };
}
/// The timestamp of the first pending message of a `p` from `partitions!`.
macro_rules! oldest_column {
    () => {
        "(SELECT s.stamp_us FROM queen.segment s WHERE s.partition_id = p.id AND s.next > p.position
            AND p.readable_end > p.position ORDER BY s.base LIMIT 1) AS oldest_us"
    };
}
pub(crate) use count_columns;
pub(crate) use partitions;
pub(crate) use slowest;

/// Parameters: 2 tenant, 3 name; 4 time and 5 id of the queue before; 6 size of a row without its names, 7 size of the page;
/// 8 the allowed queues.
const QUEUES: Sql = Sql {
    text: concat!(
        "SELECT ",
        queue_columns!(),
        ", p.partitions, coalesce(p.bytes, 0), coalesce(p.segments, 0), coalesce(p.total, 0),
            coalesce(p.pending, 0), coalesce(p.processing, 0), coalesce(p.dead, 0), coalesce(p.unfinished, 0)
         FROM (
            SELECT * FROM (
                SELECT q.*, sum($6 + octet_length(q.name) + octet_length(q.namespace) + octet_length(q.task))
                    OVER (ORDER BY q.created_us DESC, q.id DESC ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS before
                FROM ",
        queues_of!("$2", "$3"),
        " q WHERE (q.created_us, q.id) < ($4, $5) AND ",
        is_allowed!("q.id", "$8"),
        ") q
            WHERE coalesce(before, 0) < $7 OFFSET 0
         ) q CROSS JOIN LATERAL (
            SELECT count(*) AS partitions, sum(p.bytes)::int8 AS bytes, sum(p.segments)::int8 AS segments,
                sum(p.total)::int8 AS total, sum(p.pending)::int8 AS pending, sum(p.processing)::int8 AS processing,
                sum(p.dead)::int8 AS dead, sum(p.unfinished)::int8 AS unfinished
            FROM (SELECT ",
        count_columns!(),
        ", k.bytes, k.segments FROM ",
        partitions!(partitions_of!("q.id")),
        "       CROSS JOIN LATERAL (SELECT sum(coalesce(s.bytes, octet_length(s.data))) AS bytes, count(*) AS segments
                    FROM queen.segment s WHERE s.partition_id = p.id AND s.next > p.log_start) k
            ) p
         ) p ORDER BY q.created_us DESC, q.id DESC"
    ),
    types: &[Type::TEXT, Type::UUID, Type::TEXT, Type::INT8, Type::UUID, Type::INT4, Type::INT8, Type::UUID_ARRAY],
};
/// Parameters: 2 queue, 3 size of a row without its name, 4 size of the list.
const PARTITIONS: Sql = Sql {
    text: concat!(
        "SELECT p.id, p.name, p.created_us, p.readable_end > p.log_start, p.stamp_us, ",
        oldest_column!(),
        ", ",
        count_columns!(),
        " FROM ",
        partitions!(
            "(SELECT * FROM (
                SELECT p.*, sum($3 + octet_length(p.name)) OVER (ORDER BY p.number) - $3 - octet_length(p.name) AS before
                FROM (SELECT * FROM queen.partition WHERE queue_id = $2 ORDER BY number LIMIT $4 / $3 + 1) p) p
            WHERE before < $4 OFFSET 0)"
        ),
        " ORDER BY p.number"
    ),
    types: &[Type::TEXT, Type::UUID, Type::INT4, Type::INT8],
};
/// The first rows of a subquery of partitions with their `pending` messages, each with the number of all that have some, and
/// of all these messages. `$row` is the size of a row without its name, and `$max` that of the list.
macro_rules! backlogs {
    ($partitions:expr, $row:literal, $max:literal) => {
        concat!(
            "SELECT name, pending, partitions, messages FROM (
                SELECT p.*, count(*) OVER () AS partitions, (sum(pending) OVER ())::int8 AS messages,
                    sum(",
            $row,
            " + octet_length(name)) OVER (ORDER BY number) - ",
            $row,
            " - octet_length(name) AS before
                FROM (",
            $partitions,
            " OFFSET 0) p WHERE pending > 0) p
            WHERE before < ",
            $max,
            " ORDER BY number"
        )
    };
}
const PENDING: Sql = Sql {
    text: backlogs!(
        concat!(
            "SELECT p.number, p.name, p.readable_end - p.counted_from AS pending FROM ",
            partitions!(partitions_of!("$2"))
        ),
        "$3",
        "$4"
    ),
    types: &[Type::TEXT, Type::UUID, Type::INT4, Type::INT8],
};
const REGISTERED: Sql = Sql {
    text: "SELECT from_us, conflation FROM queen.queue_group WHERE queue_id = $1 AND group_name = $2",
    types: &[Type::UUID, Type::TEXT],
};
const PENDING_OF: Sql = Sql {
    text: backlogs!(
        concat!(
            "SELECT p.number, p.name, coalesce(n.readable_end, 0) - greatest(p.log_start, coalesce(
                (SELECT coalesce(c.run_end - c.unfinished, c.next) FROM queen.cursor c
                    WHERE c.partition_id = p.id AND c.group_name = $2),
                (SELECT 1::int8 << 62 FROM ",
            group_by_name!("$1", "$2"),
            " g WHERE ",
            is_hidden_from_group!("p.name"),
            "), ",
            offset_at_time!("p.id", "$3"),
            ", 0)) AS pending
            FROM ",
            partition_from!(),
            " WHERE p.queue_id = $1 ORDER BY p.number"
        ),
        "$4",
        "$5"
    ),
    types: &[Type::UUID, Type::TEXT, Type::INT8, Type::INT4, Type::INT8],
};
const LAGS: Sql = Sql {
    text: concat!(
        "SELECT q.name, p.name, p.id, ((extract(epoch FROM now()) * 1000000)::int8 - p.oldest_us), p.total, p.pending,
            p.processing, p.dead, p.unfinished
         FROM ",
        queues_of!("$2", "$3"),
        " q CROSS JOIN LATERAL (SELECT p.number, p.name, p.id, ",
        oldest_column!(),
        ", ",
        count_columns!(),
        " FROM ",
        partitions!(partitions_of!("q.id")),
        ") p WHERE ",
        is_allowed!("q.id", "$5"),
        " ORDER BY p.pending DESC, p.number LIMIT $4"
    ),
    types: &[Type::TEXT, Type::UUID, Type::TEXT, Type::INT8, Type::UUID_ARRAY],
};
const CHANGED: Sql = Sql {
    text: concat!(
        "SELECT ",
        partition_columns!(),
        " FROM ",
        partition_from!(),
        " WHERE p.queue_id = $1 AND p.number > $2 AND ($3 IS NULL OR n.stamp_us >= $3) ORDER BY p.number LIMIT $4"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8, Type::INT8],
};

impl Run<ListQueues> for Db<'_> {
    async fn run(
        &self,
        ListQueues { tenant, after, max_bytes, clearance }: &ListQueues,
    ) -> Result<Vec<QueueStats>, QueryError> {
        let allowed = allowed_queues(self.session, *tenant, clearance, Operation::Describe).await?;
        queues(self.session, *tenant, None, allowed, *after, *max_bytes).await
    }
}

impl Run<GetQueue> for Db<'_> {
    async fn run(
        &self,
        GetQueue { tenant, queue, max_bytes }: &GetQueue,
    ) -> Result<Option<(QueueStats, Vec<PartitionStats>)>, QueryError> {
        let Some(stats) = queues(self.session, *tenant, Some(queue), None, None, 1).await?.pop() else {
            return Ok(None);
        };
        let mut partitions = partition_stats(self.session, &stats.row, *max_bytes).await?;
        count_in_partitions(self.session, partitions.iter_mut().map(|row| (row.id, &mut row.counts))).await?;
        Ok(Some((stats, partitions)))
    }
}

impl Run<GetDepth> for Db<'_> {
    async fn run(&self, GetDepth { tenant, queue, group, max_bytes }: &GetDepth) -> Result<Option<Depth>, QueryError> {
        let Some(queue) = load::queue_named(self.session, *tenant, queue).await? else { return Ok(None) };
        depth(self.session, &queue, group.as_deref(), *max_bytes).await.map(Some)
    }
}

impl Run<ListLags> for Db<'_> {
    async fn run(
        &self,
        ListLags { tenant, queue, limit, clearance }: &ListLags,
    ) -> Result<Vec<PartitionLag>, QueryError> {
        let allowed = allowed_queues(self.session, *tenant, clearance, Operation::Describe).await?;
        let mut lags: Vec<_> = self
            .session
            .rows(&LAGS, &[&QUEUE_MODE, &Id::from(*tenant), &queue.as_deref(), &i64::from(*limit), &allowed], lag)
            .await?;
        count_in_partitions(self.session, lags.iter_mut().map(|row| (row.id, &mut row.counts))).await?;
        Ok(lags)
    }
}

impl Run<ListChanged> for Db<'_> {
    async fn run(&self, ListChanged { tenant, entries }: &ListChanged) -> Result<ChangedPartitions, QueryError> {
        let mut found =
            ChangedPartitions { safe_us: self.server.safe_time.read(self.session).await? - 1, entries: Vec::new() };
        for entry in entries {
            found.entries.push(changed(self.session, *tenant, entry).await?);
        }
        Ok(found)
    }
}

impl Run<ListPositions> for Db<'_> {
    async fn run(&self, ListPositions { page }: &ListPositions) -> Result<Positions, QueryError> {
        positions::list(self.session, page).await
    }
}

/// From five columns, the first at index `at`.
pub(crate) fn counts(row: &Row, at: usize) -> Result<Counts, QueryError> {
    Ok(Counts {
        total: count(row, at)?,
        pending: count(row, at + 1)?,
        processing: count(row, at + 2)?,
        dead: count(row, at + 3)?,
        unfinished: Unfinished::all_due(count(row, at + 4)?),
    })
}

async fn queues(
    session: &Session,
    tenant: TenantId,
    name: Option<&str>,
    allowed: Option<Vec<Id>>,
    after: Option<(i64, QueueId)>,
    max_bytes: usize,
) -> Result<Vec<QueueStats>, QueryError> {
    let (after_us, after_id) = after.unwrap_or((i64::MAX, Uuid([0xff; 16])));
    let (tenant, row_bytes) = (Id::from(tenant), QUEUE_ROW_BYTES as i32);
    let rows = session
        .query(
            &QUEUES,
            &[&QUEUE_MODE, &tenant, &name, &after_us, &Id(after_id), &row_bytes, &int8(max_bytes), &allowed],
        )
        .await?;
    let stats = |row: &Row| {
        Ok(QueueStats {
            row: values::queue(row, 0)?,
            partitions: count(row, 7)?,
            retained_bytes: count(row, 8)?,
            segments: count(row, 9)?,
            counts: counts(row, 10)?,
        })
    };
    let mut queues = super::decode(rows, stats).await?;
    for QueueStats { row, counts, .. } in &mut queues {
        count_in_queue(session, row.id, counts).await?;
    }
    Ok(queues)
}

async fn partition_stats(
    session: &Session,
    queue: &QueueRow,
    max_bytes: usize,
) -> Result<Vec<PartitionStats>, QueryError> {
    let row_bytes = PARTITION_ROW_BYTES as i32;
    let stats = |row: &Row| {
        let stored: bool = get(row, 3)?;
        Ok(PartitionStats {
            id: id(row, 0)?,
            name: text(row, 1)?,
            created_us: get(row, 2)?,
            newest_us: get::<Option<i64>>(row, 4)?.filter(|_| stored),
            oldest_us: get(row, 5)?,
            counts: counts(row, 6)?,
        })
    };
    session.rows(&PARTITIONS, &[&QUEUE_MODE, &Id(queue.id), &row_bytes, &int8(max_bytes)], stats).await
}

async fn depth(
    session: &Session,
    queue: &QueueRow,
    group: Option<&str>,
    max_bytes: usize,
) -> Result<Depth, QueryError> {
    let (row_bytes, list_bytes) = (DEPTH_ROW_BYTES as i32, int8(max_bytes));
    let (rows, conflation) = match group {
        None => (session.query(&PENDING, &[&QUEUE_MODE, &Id(queue.id), &row_bytes, &list_bytes]).await?, false),
        Some(group) => {
            let read = |row: &Row| Ok((get(row, 0)?, get(row, 1)?));
            let registered = session.first(&REGISTERED, &[&Id(queue.id), &group], read).await?;
            let (from_us, conflation) = registered.unwrap_or((i64::MIN, false));
            (session.query(&PENDING_OF, &[&Id(queue.id), &group, &from_us, &row_bytes, &list_bytes]).await?, conflation)
        }
    };
    let pending: Vec<_> = super::decode(&rows, |row| Ok((text(row, 0)?, count(row, 1)?))).await?;
    let unlisted = match rows.first() {
        Some(row) => {
            (count(row, 2)? - pending.len() as u64, count(row, 3)? - pending.iter().map(|row| row.1).sum::<u64>())
        }
        None => (0, 0),
    };
    let mut depth = Depth { pending, unlisted, conflation };
    if let Some(group) = group {
        positions::depth(session, queue, group, max_bytes, &mut depth).await?;
    }
    Ok(depth)
}

fn int8(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

fn lag(row: &Row) -> Result<PartitionLag, QueryError> {
    Ok(PartitionLag {
        queue: text(row, 0)?,
        partition: text(row, 1)?,
        id: id(row, 2)?,
        lag_us: get::<Option<i64>>(row, 3)?.map(|lag_us| lag_us.max(0)),
        counts: counts(row, 4)?,
    })
}

async fn changed(
    session: &Session,
    tenant: TenantId,
    entry: &ChangedEntry,
) -> Result<Option<Vec<ChangedRow>>, QueryError> {
    let Some(queue) = load::queue_named(session, tenant, &entry.queue).await? else { return Ok(None) };
    let (after, limit) = (entry.after.cast_signed(), i64::from(entry.limit));
    let rows = session.query(&CHANGED, &[&Id(queue.id), &after, &entry.since_us, &limit]).await?;
    let row = |row: &Row| values::partition(row, 0).map(ChangedRow::from);
    Ok(Some(super::decode(&rows, row).await?))
}

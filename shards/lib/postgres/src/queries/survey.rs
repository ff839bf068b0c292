//! Surveys a page of partitions, and counts queues.

use queen_contracts::{
    observation::Backlog,
    queries::{
        Run,
        reads::{CountQueues, SurveyPartitions},
    },
    survey::{GroupFindings, QueueList, SurveyFindings, SurveyPage},
};
use queen_model::{read::Unfinished, row::QUEUE_MODE};
use queen_runtime as rt;
use queen_storage::{facade::positions, unfinished::count_in_survey};
use tokio_postgres::{Row, types::Type};

use super::{
    Db,
    lookup::{cursors_of, groups_of, has_no_cursor, is_hidden_from_group, offset_at_time, queue_by_id},
    values::{Id, count, get, id, partition_from, tenant, text},
};
use crate::connection::session::{QueryError, Session, Sql};

const PARTITIONS: Sql = Sql {
    text: concat!(
        "SELECT p.id, p.queue_id, p.number, p.log_start, coalesce(n.readable_end, 0) FROM ",
        partition_from!(),
        " WHERE (p.queue_id, p.number) > ($1, $2) ORDER BY p.queue_id, p.number LIMIT $3"
    ),
    types: &[Type::UUID, Type::INT8, Type::INT8],
};
/// The same for the queues `$1`, each after its number in `$2`.
const PARTITIONS_OF_QUEUES: Sql = Sql {
    text: concat!(
        "SELECT p.id, p.queue_id, p.number, p.log_start, coalesce(n.readable_end, 0) FROM ",
        partition_from!(
            "(SELECT o.* FROM unnest($1::uuid[], $2::int8[]) WITH ORDINALITY AS q(id, after, place) CROSS JOIN LATERAL (
                SELECT id, queue_id, number, log_start FROM queen.partition
                WHERE queue_id = q.id AND number > q.after ORDER BY number LIMIT $3) o
            ORDER BY q.place, o.number LIMIT $3)"
        ),
        " ORDER BY p.queue_id, p.number"
    ),
    types: &[Type::UUID_ARRAY, Type::INT8_ARRAY, Type::INT8],
};
/// The newest queues, each with the number of all. Their ids begin with a time.
const QUEUES: Sql = Sql {
    text: "SELECT id, tenant, name, (SELECT count(*) FROM queen.queue) FROM queen.queue ORDER BY id DESC LIMIT $1",
    types: &[Type::INT8],
};
/// The groups of some partitions: pending messages, the age of the oldest, dead letters and unfinished messages. `$1` is the
/// name of queue mode. A group without a cursor starts where [`read`](super::read) says. The segment that holds a position
/// is the last one that begins at or before it.
const GROUPS: Sql = Sql {
    text: concat!(
        "WITH page AS MATERIALIZED (
            SELECT * FROM unnest($2::uuid[], $3::uuid[], $4::int8[], $5::int8[]) AS p(id, queue_id, log_start, next)),
        positions AS (
            SELECT p.id, p.queue_id, p.next, c.group_name, true AS is_known, greatest(c.next, p.log_start) AS position,
                c.run_end, c.unfinished
            FROM page p CROSS JOIN LATERAL ",
        cursors_of!("p.id"),
        " c
            UNION ALL
            SELECT p.id, p.queue_id, p.next, g.group_name, true, greatest(p.log_start, CASE WHEN g.from_us > 0 THEN
                ",
        offset_at_time!("p.id", "g.from_us"),
        " END), NULL, NULL
            FROM page p CROSS JOIN LATERAL ",
        groups_of!("p.queue_id"),
        " g WHERE g.group_name <> $1 AND ",
        has_no_cursor!("p.id", "g.group_name"),
        " AND NOT ",
        is_hidden_from_group!("(SELECT name FROM queen.partition WHERE id BETWEEN p.id AND p.id ORDER BY id LIMIT 1)"),
        "
            UNION ALL
            SELECT p.id, p.queue_id, p.next, $1 COLLATE \"C\", false, p.log_start, NULL, NULL FROM page p WHERE ",
        has_no_cursor!("p.id", "$1"),
        "),
        counts AS (
            SELECT t.queue_id, t.group_name, t.is_known,
                greatest(t.next - greatest(t.position, t.run_end - t.unfinished), 0) AS pending,
                CASE WHEN t.next > t.position AND t.unfinished IS NULL THEN (SELECT s.stamp_us FROM queen.segment s
                    WHERE s.partition_id = t.id AND s.base <= t.position ORDER BY s.base DESC LIMIT 1) END AS oldest_us,
                0 AS dead, t.unfinished
            FROM positions t
            UNION ALL
            SELECT p.queue_id, d.group_name, false, 0, NULL, 1, NULL FROM page p
            CROSS JOIN LATERAL (SELECT group_name FROM queen.dead_letter WHERE partition_id = p.id OFFSET 0) d)
        SELECT q.id, q.tenant, q.name, c.group_name, c.is_known OR c.group_name = $1 AND q.has_queue_mode, c.pending,
            (extract(epoch FROM clock_timestamp()) * 1000000)::int8 - c.oldest_us, c.dead, c.unfinished
        FROM (SELECT queue_id, group_name, bool_or(is_known) AS is_known, sum(pending)::int8 AS pending,
                min(oldest_us) AS oldest_us, sum(dead)::int8 AS dead, coalesce(sum(unfinished), 0)::int8 AS unfinished
            FROM counts GROUP BY queue_id, group_name) c
        CROSS JOIN LATERAL ",
        queue_by_id!("c.queue_id"),
        " q ORDER BY q.id, c.group_name"
    ),
    types: &[Type::TEXT, Type::UUID_ARRAY, Type::UUID_ARRAY, Type::INT8_ARRAY, Type::INT8_ARRAY],
};
/// The stored bytes of the tenants `$4` in some partitions.
const BYTES: Sql = Sql {
    text: concat!(
        "SELECT q.tenant, sum(s.bytes)::int8
        FROM unnest($1::uuid[], $2::uuid[], $3::int8[]) AS p(id, queue_id, log_start) CROSS JOIN LATERAL ",
        queue_by_id!("p.queue_id"),
        " q CROSS JOIN LATERAL (
            SELECT coalesce(s.bytes, octet_length(s.data)) AS bytes FROM queen.segment s
            WHERE q.tenant = ANY ($4) AND s.partition_id = p.id AND s.next > p.log_start
            UNION ALL
            SELECT octet_length(d.record) + octet_length(d.error) FROM queen.dead_letter d
            WHERE q.tenant = ANY ($4) AND d.partition_id = p.id OFFSET 0) s
        GROUP BY q.tenant"
    ),
    types: &[Type::UUID_ARRAY, Type::UUID_ARRAY, Type::INT8_ARRAY, Type::UUID_ARRAY],
};

impl Run<SurveyPartitions> for Db<'_> {
    async fn run(&self, SurveyPartitions { page }: &SurveyPartitions) -> Result<SurveyFindings, QueryError> {
        let session = self.session;
        let rows = partitions(session, page).await?;
        let (mut ids, mut queues, mut starts, mut ends) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for row in &rows {
            rt::yield_if_spent().await;
            ids.push(get::<Id>(row, 0)?);
            queues.push(get::<Id>(row, 1)?);
            starts.push(get::<i64>(row, 3)?);
            ends.push(get::<i64>(row, 4)?);
        }
        let groups = session.rows(&GROUPS, &[&QUEUE_MODE, &ids, &queues, &starts, &ends], group).await?;
        let mut bytes = Vec::new();
        if !page.measured.is_empty() {
            let measured: Vec<_> = page.measured.iter().copied().map(Id::from).collect();
            let of_tenant = |row: &Row| Ok((tenant(row, 0)?, count(row, 1)?));
            bytes = session.rows(&BYTES, &[&ids, &queues, &starts, &measured], of_tenant).await?;
        }
        let last = rows.last().filter(|_| rows.len() == page.limit as usize);
        let end = last.map(|row| Ok::<_, QueryError>((id(row, 1)?, count(row, 2)?))).transpose()?;
        let mut found = SurveyFindings { groups, bytes, end };
        positions::survey(session, page, &mut found).await?;
        count_in_survey(session, ids.iter().zip(&queues).map(|(id, queue)| (id.0, queue.0)), &mut found.groups).await?;
        super::groups::mark_paused(session, &mut found).await?;
        Ok(found)
    }
}

impl Run<CountQueues> for Db<'_> {
    async fn run(&self, &CountQueues { limit }: &CountQueues) -> Result<QueueList, QueryError> {
        let rows = self.session.query(&QUEUES, &[&i64::from(limit)]).await?;
        let newest = rows.iter().map(|row| Ok((id(row, 0)?, tenant(row, 1)?, text(row, 2)?)));
        let newest = newest.collect::<Result<_, QueryError>>()?;
        Ok(QueueList { count: rows.first().map_or(Ok(0), |row| count(row, 3))?, newest })
    }
}

async fn partitions(session: &Session, page: &SurveyPage) -> Result<Vec<Row>, QueryError> {
    let limit = i64::from(page.limit);
    let Some(chosen) = page.chosen_queues() else {
        let (queue, number) = page.after;
        return session.query(&PARTITIONS, &[&Id(queue), &number.cast_signed(), &limit]).await;
    };
    let (queues, numbers): (Vec<_>, Vec<_>) = chosen.map(|(queue, number)| (Id(queue), number.cast_signed())).unzip();
    session.query(&PARTITIONS_OF_QUEUES, &[&queues, &numbers, &limit]).await
}

fn group(row: &Row) -> Result<GroupFindings, QueryError> {
    let oldest_age_us: Option<i64> = get(row, 6)?;
    Ok(GroupFindings {
        queue: id(row, 0)?,
        tenant: tenant(row, 1)?,
        name: text(row, 2)?,
        group: text(row, 3)?,
        is_known: get(row, 4)?,
        backlog: Backlog {
            oldest_age_us: oldest_age_us.map_or(0, |age_us| u64::try_from(age_us).unwrap_or(0)),
            pending: count(row, 5)?,
            dead: count(row, 7)?,
            unfinished: Unfinished::all_due(count(row, 8)?),
            is_paused: false,
        },
    })
}

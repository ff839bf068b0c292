//! Finds what other brokers have written.
//!
//! A broker asks periodically while a consumer waits, and for every pop that finds nothing. That takes one round trip,
//! unless more has changed than the ends of logs.

use queen_model::{
    id::QueueId,
    kafka::epochs::LeaderEpochs,
    store::{ChangedPartition, ChangedStart, HORIZON_LAG_MAX_US, Loaded},
};
use queen_runtime as rt;
use tokio_postgres::types::{ToSql, Type};

use super::{
    groups,
    lookup::partition_by_id,
    safe_time::{SafeTime, open_transactions},
    values::{self, Id, count, get, id, queue_columns},
};
use crate::connection::session::{QueryError, Session, Sql};

/// Whether anything but segments has changed.
macro_rules! has_rare_changes {
    () => {
        "(SELECT changed_us FROM queen.partition WHERE changed_us >= $1 ORDER BY changed_us DESC LIMIT 1) IS NOT NULL
            OR EXISTS (SELECT FROM queen.queue WHERE changed_us >= $1)
            OR EXISTS (SELECT FROM queen.dropped_partition WHERE dropped_us >= $1)
            OR EXISTS (SELECT FROM queen.group_change WHERE changed_us >= $1)"
    };
}
/// Returns the present time and the open transactions. Those are null if nothing has changed since a recent horizon.
const PROBE: Sql = Sql {
    text: concat!(
        "SELECT now_us, CASE WHEN $1 NOT BETWEEN now_us - $2 AND now_us
            OR (SELECT stamp_us FROM queen.segment WHERE stamp_us >= $1 ORDER BY stamp_us DESC LIMIT 1) IS NOT NULL OR ",
        has_rare_changes!(),
        " THEN (",
        open_transactions!(),
        ") END
        FROM (SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8 AS now_us) clock"
    ),
    types: &[Type::INT8, Type::INT8],
};
/// `v` has the end and the visibility of the newest segment that has one. If there are too many partitions, the latest
/// matter most: while a transaction stays open, the others are reported again and again. A row of nulls stands
/// for other changes.
///
/// If `$3` lists the queues that matter, and they have fewer partitions than there are new segments, `few` has those partitions.
/// They are looked up one by one then, so the rows of other queues cost nothing.
const CHANGED_PARTITIONS: Sql = Sql {
    text: concat!(
        "WITH few AS MATERIALIZED (
    SELECT p.ids FROM (
        SELECT count(*) / 2 AS most FROM (SELECT FROM queen.segment WHERE stamp_us >= $1 ORDER BY stamp_us LIMIT 512) s) new
    CROSS JOIN LATERAL (SELECT ARRAY(
        SELECT p.id FROM unnest($3) AS q(id)
        CROSS JOIN LATERAL (SELECT id FROM queen.partition WHERE queue_id = q.id ORDER BY number LIMIT most) p
        LIMIT most) AS ids OFFSET 0) p
    WHERE $3 IS NOT NULL AND most >= 16 AND cardinality(p.ids) < most
)
SELECT p.queue_id, p.id, s.next, s.stamp_us, CASE WHEN s.v[1] = s.next THEN s.v[2] END, s.v[3], s.v[4],
             p.number FROM (
            SELECT partition_id, max(next) AS next, max(stamp_us) AS stamp_us,
                max(ARRAY[next, stable, data_end, aborted_end]) FILTER (WHERE stable IS NOT NULL) AS v
            FROM (
        (SELECT partition_id, next, stamp_us, stable, data_end, aborted_end FROM queen.segment
            WHERE stamp_us >= $1 AND NOT EXISTS (SELECT FROM few) OFFSET 0)
        UNION ALL SELECT s.* FROM (SELECT unnest(ids) AS id FROM few) p CROSS JOIN LATERAL (
            SELECT partition_id, next, stamp_us, stable, data_end, aborted_end FROM queen.segment
            WHERE partition_id = p.id AND base > coalesce((
                SELECT base FROM queen.segment WHERE partition_id = p.id AND stamp_us + 0 < $1 ORDER BY base DESC LIMIT 1), -1)
            OFFSET 0) s) s
            GROUP BY partition_id ORDER BY 3 DESC LIMIT $2) s
        CROSS JOIN LATERAL ",
        partition_by_id!("s.partition_id"),
        " p UNION ALL SELECT NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL WHERE ",
        has_rare_changes!()
    ),
    types: &[Type::INT8, Type::INT8, Type::UUID_ARRAY],
};
const CHANGED_STARTS: Sql = Sql {
    text: "SELECT queue_id, id, log_start, leader_epochs FROM queen.partition WHERE changed_us >= $1 LIMIT $2",
    types: &[Type::INT8, Type::INT8],
};
const CHANGED_QUEUES: Sql = Sql {
    text: concat!("SELECT ", queue_columns!(), " FROM queen.queue q WHERE q.changed_us >= $1 LIMIT $2"),
    types: &[Type::INT8, Type::INT8],
};
const DROPPED_PARTITIONS: Sql = Sql {
    text: "SELECT id FROM queen.dropped_partition WHERE dropped_us >= $1 LIMIT $2",
    types: &[Type::INT8, Type::INT8],
};

/// Loads what has changed at or after this time.
pub(crate) async fn since(
    session: &Session,
    safe: &SafeTime,
    since_us: i64,
    limit: u32,
    only: Option<&[QueueId]>,
) -> Result<Loaded, QueryError> {
    let before = safe.last_look();
    let since: [&(dyn ToSql + Sync); 2] = [&since_us, &i64::from(limit)];
    let only = only.map(|queues| Vec::from_iter(queues.iter().copied().map(Id)));
    let of_partitions = [since[0], since[1], &only];
    let [probed, of_partitions] = session
        .queries_in_order([(&PROBE, &[&since_us, &HORIZON_LAG_MAX_US]), (&CHANGED_PARTITIONS, &of_partitions)])
        .await?;
    let now_us = get(&probed[0], 0)?;
    let safe_us = match get::<Option<Vec<i64>>>(&probed[0], 1)? {
        Some(open) => safe.of(session, &before, &open).await,
        None => since_us,
    };
    let (mut partitions, mut has_others) = (Vec::with_capacity(of_partitions.len()), false);
    for row in of_partitions {
        rt::yield_if_spent().await;
        let Some(Id(queue)) = get(&row, 0)? else {
            has_others = true;
            continue;
        };
        partitions.push(ChangedPartition {
            queue,
            partition: id(&row, 1)?,
            number: count(&row, 7)?,
            next: count(&row, 2)?,
            stamp_us: get(&row, 3)?,
            visibility: values::visibility(&row, 4)?,
        });
    }
    let (mut starts, mut queues, mut dropped, mut groups) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    if has_others {
        let asked = [&CHANGED_STARTS, &CHANGED_QUEUES, &DROPPED_PARTITIONS, &groups::CHANGED];
        let [of_starts, of_queues, of_dropped, of_groups] = session.queries(asked.map(|sql| (sql, &since[..]))).await?;
        starts.reserve(of_starts.len());
        for row in of_starts {
            rt::yield_if_spent().await;
            let epoch = LeaderEpochs::from_text(get(&row, 3)?).current();
            starts.push(ChangedStart {
                queue: id(&row, 0)?,
                partition: id(&row, 1)?,
                log_start: count(&row, 2)?,
                epoch,
            });
        }
        for row in of_queues {
            rt::yield_if_spent().await;
            queues.push(values::queue(&row, 0)?);
        }
        for row in of_dropped {
            rt::yield_if_spent().await;
            dropped.push(id(&row, 0)?);
        }
        for row in of_groups {
            rt::yield_if_spent().await;
            groups.push(groups::changed_group(&row)?);
        }
    }
    Ok(Loaded::Changed { now_us, safe_us, partitions, starts, queues, dropped, groups })
}

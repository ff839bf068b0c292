//! Stores the [leader epochs](queen_model::kafka::epochs) of partitions that have lost messages, and lists them.
//! Groups that have passed lost messages are moved back.

use std::{collections::BTreeMap, sync::Arc};

use queen_model::{
    id::{PartitionId, QueueId},
    kafka::{
        epochs::{Cut, LeaderEpochs, SuspectedLoss},
        request::TopicRow,
    },
    row::PartitionRow,
    store::{Create, Created},
};
use queen_storage::random;
use tokio_postgres::types::Type;

use super::{
    create,
    lookup::{partition_by_id, partitions_of, segment_at},
    values::{self, Id, count, get, partition_columns, partition_from},
};
use crate::connection::session::{QueryError, Session, Sql};

const STORED: Sql = Sql {
    text: concat!(
        "SELECT ",
        partition_columns!(),
        ", (extract(epoch FROM clock_timestamp()) * 1000000)::int8 FROM unnest($1::uuid[]) AS w(id) CROSS JOIN LATERAL ",
        partition_from!(partition_by_id!("w.id"))
    ),
    types: &[Type::UUID_ARRAY],
};
const CUT: Sql = Sql {
    text: concat!(
        "SELECT c.at, (SELECT s.stamp_us FROM ",
        segment_at!("$1", "c.at"),
        " s) FROM (SELECT coalesce(
            (SELECT next FROM queen.segment WHERE partition_id = $1 AND stamp_us <= $2 ORDER BY base DESC LIMIT 1),
            (SELECT base FROM queen.segment WHERE partition_id = $1 ORDER BY base LIMIT 1), 0) AS at OFFSET 0) c"
    ),
    types: &[Type::UUID, Type::INT8],
};
/// Moves the cursors of the partition `$1` in the queue `$3` back to `$2`, where its messages are lost, if they have been
/// over such messages since: a broker has delivered them from its memory. Such a cursor reaches beyond the end, or is
/// behind a message that was stored after it had last moved. Those of Kafka's consumers, who go by epochs, count no messages.
/// One with spans may have completed any message below `run_end`.
const MOVE_BACK: Sql = Sql {
    text: "WITH clock AS MATERIALIZED (SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8 AS now_us),
        log_end AS MATERIALIZED (
            SELECT coalesce((SELECT next FROM queen.segment WHERE partition_id = $1 ORDER BY base DESC LIMIT 1), 0) AS next),
        moved AS (
            UPDATE queen.cursor c SET next = least(c.next, $2), run_end = least(c.next, $2), version = $4,
                as_of_version = $4, lease_id = NULL, lease_until_us = NULL, lease_length_us = NULL, retries = 0,
                failed_at = 0, failures = 0, expiries = NULL, unfinished = NULL, spans = NULL,
                moved_us = (SELECT now_us FROM clock)
            WHERE c.partition_id = $1 AND (c.consumed > 0 OR c.lease_id IS NOT NULL OR c.spans IS NOT NULL)
                AND (c.run_end > (SELECT next FROM log_end) OR c.spans IS NOT NULL AND c.run_end > $2
                    AND c.moved_us + 1000 < (SELECT s.stamp_us FROM queen.segment s
                        WHERE s.partition_id = $1 AND s.base < c.run_end ORDER BY s.base DESC LIMIT 1)
                OR c.next > $2 AND c.moved_us + 1000 < (SELECT s.stamp_us FROM queen.segment s
                    WHERE s.partition_id = $1 AND s.base < c.next ORDER BY s.base DESC LIMIT 1))
            RETURNING c.group_name)
        INSERT INTO queen.group_change AS k (queue_id, group_name, changed_us)
        SELECT $3, group_name, (SELECT now_us FROM clock) FROM moved ORDER BY group_name
        ON CONFLICT (queue_id, group_name) DO UPDATE SET changed_us = greatest(excluded.changed_us, k.changed_us + 1)",
    types: &[Type::UUID, Type::INT8, Type::UUID, Type::INT8],
};
/// Returns the partitions whose epochs were still `before`.
const REPLACE: Sql = Sql {
    text: "UPDATE queen.partition p
        SET leader_epochs = w.after, changed_us = (extract(epoch FROM clock_timestamp()) * 1000000)::int8
        FROM unnest($1::uuid[], $2::text[], $3::text[]) AS w(id, before, after)
        WHERE p.id BETWEEN w.id AND w.id AND p.leader_epochs IS NOT DISTINCT FROM w.before RETURNING p.id",
    types: &[Type::UUID_ARRAY, Type::TEXT_ARRAY, Type::TEXT_ARRAY],
};
/// The partitions of the queues `$1` that have epochs: the place of the queue in `$1`, their names and their ranks.
const OF_TOPICS: Sql = Sql {
    text: concat!(
        "SELECT q.place - 1, p.name, p.rank::int4, p.leader_epochs
        FROM unnest($1::uuid[]) WITH ORDINALITY AS q(id, place) CROSS JOIN LATERAL (
            SELECT name, leader_epochs, row_number() OVER (ORDER BY number) - 1 AS rank FROM ",
        partitions_of!("q.id"),
        " p) p WHERE p.leader_epochs IS NOT NULL"
    ),
    types: &[Type::UUID_ARRAY],
};

/// Stores the epochs after these losses, and returns the rows of their partitions.
pub(crate) async fn begin(
    session: &Session,
    queue: QueueId,
    losses: &[(PartitionId, SuspectedLoss)],
) -> Result<Vec<PartitionRow>, QueryError> {
    let creates =
        losses.iter().map(|(id, loss)| Create::Partition { id: *id, queue, name: Arc::clone(&loss.partition) });
    let created = create::create(session, &creates.collect::<Vec<_>>()).await?;
    // Sorted, so that all brokers lock the rows in one order.
    let mut left = BTreeMap::<PartitionId, Vec<&SuspectedLoss>>::new();
    for ((_, loss), created) in losses.iter().zip(created) {
        if let Created::Partition(row) = created {
            left.entry(row.id).or_default().push(loss);
        }
    }
    let mut rows = Vec::new();
    // If another broker changes some epochs meanwhile, this reads them again.
    while !left.is_empty() {
        let stored = session.query(&STORED, &[&left.keys().copied().map(Id).collect::<Vec<_>>()]).await?;
        let (mut changed, mut ids, mut before, mut after) = (BTreeMap::new(), Vec::new(), Vec::new(), Vec::new());
        for stored in &stored {
            let (row, now_us) = (values::partition(stored, 0)?, get(stored, values::PARTITION_COLUMNS)?);
            let epochs = epochs_after(session, &row, &left[&row.id], now_us).await?;
            if epochs == row.epochs {
                rows.push(row);
                continue;
            }
            ids.push(Id(row.id));
            before.push(get::<Option<&str>>(stored, 10)?);
            after.push(epochs.to_text());
            changed.insert(row.id, PartitionRow { epochs, ..row });
        }
        if !changed.is_empty() {
            for replaced in session.query(&REPLACE, &[&ids, &before, &after]).await? {
                rows.extend(changed.remove(&values::id(&replaced, 0)?));
            }
        }
        left.retain(|id, _| changed.contains_key(id));
    }
    Ok(rows)
}

/// The epochs of a partition after these losses. Moves its cursors back on the way.
async fn epochs_after(
    session: &Session,
    row: &PartitionRow,
    losses: &[&SuspectedLoss],
    now_us: i64,
) -> Result<LeaderEpochs, QueryError> {
    let mut epochs = row.epochs.clone();
    for loss in losses {
        let mut cuts = Vec::new();
        for end in &loss.ends {
            let cut = session.row(&CUT, &[&Id(row.id), &end.stamp_us]).await?;
            let cut = Cut { offset: count(&cut, 0)?, next_stamp_us: get(&cut, 1)? };
            if cut.offset < end.next {
                let offset = cut.offset.cast_signed();
                session.query(&MOVE_BACK, &[&Id(row.id), &offset, &Id(row.queue), &random::number()]).await?;
            }
            cuts.push(cut);
        }
        epochs = loss.epochs_after(&epochs, row.next, &cuts, now_us).unwrap_or(epochs);
    }
    Ok(epochs)
}

/// Fills in the epochs of these topics.
pub(crate) async fn add_to(session: &Session, mut topics: Vec<&mut TopicRow>) -> Result<(), QueryError> {
    if topics.is_empty() {
        return Ok(());
    }
    let ids: Vec<_> = topics.iter().map(|topic| Id(topic.queue.id)).collect();
    for row in session.query(&OF_TOPICS, &[&ids]).await? {
        let (rank, epochs) = (get::<i32>(&row, 2)?.cast_unsigned(), LeaderEpochs::from_text(get(&row, 3)?));
        topics[count(&row, 0)? as usize].add_epochs(get(&row, 1)?, rank, &epochs);
    }
    Ok(())
}

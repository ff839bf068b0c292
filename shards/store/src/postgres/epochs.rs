//! Stores the [leader epochs](queen_log::kafka::epochs) of partitions that have lost messages, and lists them.

use std::sync::Arc;

use queen_log::{
    id::{PartitionId, QueueId},
    kafka::{
        epochs::{Cut, LeaderEpochs, SuspectedLoss},
        request::TopicRow,
    },
    row::PartitionRow,
    store::{Create, Created},
};
use tokio_postgres::types::Type;

use super::{
    create,
    lookup::{partition_by_id, partitions_of, segment_at},
    session::{QueryError, Session, Sql},
    values::{self, Id, count, get, partition_columns, partition_from},
};

const STORED: Sql = Sql {
    text: concat!(
        "SELECT ",
        partition_columns!(),
        ", (extract(epoch FROM clock_timestamp()) * 1000000)::int8 FROM ",
        partition_from!(partition_by_id!("$1"))
    ),
    types: &[Type::UUID],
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
const REPLACE: Sql = Sql {
    text: "UPDATE queen.partition SET leader_epochs = $3, changed_us = (extract(epoch FROM clock_timestamp()) * 1000000)::int8
        WHERE id = $1 AND leader_epochs IS NOT DISTINCT FROM $2 RETURNING 1",
    types: &[Type::UUID, Type::TEXT, Type::TEXT],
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
pub(super) async fn begin(
    session: &Session,
    queue: QueueId,
    losses: &[(PartitionId, SuspectedLoss)],
) -> Result<Vec<PartitionRow>, QueryError> {
    let creates =
        losses.iter().map(|(id, loss)| Create::Partition { id: *id, queue, name: Arc::clone(&loss.partition) });
    let created = create::create(session, &creates.collect::<Vec<_>>()).await?;
    let mut rows = Vec::new();
    for ((_, loss), created) in losses.iter().zip(created) {
        if let Created::Partition(row) = created {
            rows.extend(begin_in(session, Id(row.id), loss).await?);
        }
    }
    Ok(rows)
}

/// If another broker changes the epochs meanwhile, this reads them again.
async fn begin_in(session: &Session, id: Id, loss: &SuspectedLoss) -> Result<Option<PartitionRow>, QueryError> {
    loop {
        let Some(stored) = session.query(&STORED, &[&id]).await?.pop() else { return Ok(None) };
        let (row, text, now_us) = (
            values::partition(&stored, 0)?,
            get::<Option<&str>>(&stored, 10)?,
            get(&stored, values::PARTITION_COLUMNS)?,
        );
        let mut cuts = Vec::new();
        for end in &loss.ends {
            let cut = session.query(&CUT, &[&id, &end.stamp_us]).await?.pop().expect("it returns one row");
            cuts.push(Cut { offset: count(&cut, 0)?, next_stamp_us: get(&cut, 1)? });
        }
        let Some(epochs) = loss.epochs_after(&row.epochs, &cuts, now_us) else { return Ok(Some(row)) };
        if !session.query(&REPLACE, &[&id, &text, &epochs.to_text()]).await?.is_empty() {
            return Ok(Some(PartitionRow { epochs, ..row }));
        }
    }
}

/// Fills in the epochs of these topics.
pub(super) async fn add_to(session: &Session, mut topics: Vec<&mut TopicRow>) -> Result<(), QueryError> {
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

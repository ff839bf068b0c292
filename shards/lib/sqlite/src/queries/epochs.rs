//! Stores the [leader epochs](queen_model::kafka::epochs) of partitions that have lost messages, and lists them.

use std::sync::Arc;

use queen_model::{
    id::{PartitionId, QueueId},
    kafka::{
        epochs::{Cut, LeaderEpochs, SuspectedLoss},
        request::TopicRow,
    },
    row::PartitionRow,
    store::{Create, Created},
};
use rusqlite::{Connection, Result, params};

use super::{columns, create};
use crate::sql::Sql;

const CUT: &str = "
    SELECT at, (SELECT stamp_us FROM segment WHERE partition_id = ?1 AND base = at) FROM (SELECT coalesce(
        (SELECT next FROM segment WHERE partition_id = ?1 AND stamp_us <= ?2 ORDER BY base DESC LIMIT 1),
        (SELECT min(base) FROM segment WHERE partition_id = ?1), 0) AS at)";

const OF_TOPIC: &str = "
    SELECT * FROM (
        SELECT name, row_number() OVER (ORDER BY number) - 1, leader_epochs FROM partition WHERE queue_id = ?1)
    WHERE leader_epochs IS NOT NULL";

/// Stores the epochs after these losses, and returns the rows of their partitions.
pub(crate) fn begin(
    connection: &Connection,
    queue: QueueId,
    losses: &[(PartitionId, SuspectedLoss)],
    now_us: i64,
) -> Result<Vec<PartitionRow>> {
    let mut rows = Vec::new();
    for (id, loss) in losses {
        let partition = Create::Partition { id: *id, queue, name: Arc::clone(&loss.partition) };
        let Created::Partition(mut row) = create::create(connection, &partition, now_us)? else { break };
        let cuts = loss.ends.iter().map(|end| {
            connection.one(CUT, params![row.id.0, end.stamp_us], |cut| {
                Ok(Cut { offset: columns::count(cut, 0)?, next_stamp_us: cut.get(1)? })
            })
        });
        if let Some(epochs) = loss.epochs_after(&row.epochs, row.next, &cuts.collect::<Result<Vec<_>>>()?, now_us) {
            let sql = "UPDATE partition SET leader_epochs = ?2 WHERE id = ?1";
            connection.change(sql, params![row.id.0, epochs.to_text()])?;
            row.epochs = epochs;
        }
        rows.push(row);
    }
    Ok(rows)
}

/// Fills in the epochs of a topic.
pub(crate) fn add_to(connection: &Connection, topic: &mut TopicRow) -> Result<()> {
    let mut statement = connection.prepare_cached(OF_TOPIC)?;
    let mut rows = statement.query([topic.queue.id.0])?;
    while let Some(row) = rows.next()? {
        let epochs = LeaderEpochs::from_text(row.get_ref(2)?.as_str_or_null()?);
        topic.add_epochs(row.get_ref(0)?.as_str()?, row.get(1)?, &epochs);
    }
    Ok(())
}

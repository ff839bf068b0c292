//! What is changed in a restored database, because the old store has gone on after the backup.
//!
//! The schema stays as it is, so that the release which wrote the backup can still open it.

use std::time::{SystemTime, UNIX_EPOCH};

use queen_model::kafka::epochs::LeaderEpochs;
use rusqlite::{Connection, Result, params};

use crate::queries::columns;

/// A queue with more partitions is no topic that Kafka's clients could read as a whole.
const TOPIC_WIDTH_MAX: u32 = 100_000;

const PARTITIONS: &str = "
    SELECT number, leader_epochs,
        coalesce((SELECT next FROM segment WHERE partition_id = p.id ORDER BY base DESC LIMIT 1), 0)
    FROM partition p WHERE queue_id = ?1";

/// Gives the store an id of its own, and its partitions new leader epochs, as far as its schema has those.
pub(super) fn renew(connection: &mut Connection) -> Result<()> {
    let transaction = connection.transaction()?;
    if transaction.column_exists(None, "state", "store_id")? {
        transaction.execute("UPDATE state SET store_id = randomblob(16)", [])?;
    }
    if transaction.column_exists(None, "partition", "leader_epochs")? {
        begin_epochs(&transaction)?;
    }
    transaction.commit()
}

/// Begins an epoch at the end of each log. The offsets behind it are given out again, and a Kafka consumer that has read
/// them before goes back there.
pub(crate) fn begin_epochs(connection: &Connection) -> Result<()> {
    let now_us = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as i64;
    let mut topics = connection.prepare("SELECT queue_id FROM partition GROUP BY queue_id HAVING count(*) <= ?1")?;
    let topics: Vec<[u8; 16]> = topics.query_map([TOPIC_WIDTH_MAX], |row| row.get(0))?.collect::<Result<_>>()?;
    let mut partitions = connection.prepare(PARTITIONS)?;
    let mut update = connection.prepare("UPDATE partition SET leader_epochs = ?2 WHERE number = ?1")?;
    for topic in topics {
        let renewed = partitions.query_map([topic], |row| {
            let epochs = LeaderEpochs::from_text(row.get_ref(1)?.as_str_or_null()?);
            Ok((row.get::<_, i64>(0)?, epochs.after_restore(columns::count(row, 2)?, now_us)))
        })?;
        for (number, epochs) in renewed.collect::<Result<Vec<_>>>()? {
            update.execute(params![number, epochs.to_text()])?;
        }
    }
    Ok(())
}

//! Keeps which queues are popped without a group, for the [survey](super::survey) and for [retention](super::retain).

use queen_model::{id::QueueId, retention::Retain, row::QUEUE_MODE};
use rusqlite::{Connection, Result, params};

use crate::sql::Sql;

pub(crate) fn set(connection: &Connection, queue: QueueId, is_used: bool) -> Result<()> {
    let sql = "UPDATE queue SET has_queue_mode = ?2 WHERE id = ?1 AND has_queue_mode <> ?2";
    connection.change(sql, params![queue.0, is_used]).map(drop)
}

/// Whether a queue is popped without a group. Only empty pops note that, so a cursor in a partition of the step counts too,
/// and is noted for the other steps.
pub(crate) fn detect(connection: &Connection, step: &Retain) -> Result<bool> {
    if connection.has_row("SELECT 1 FROM queue WHERE id = ?1 AND has_queue_mode", [step.queue.0])? {
        return Ok(true);
    }
    let sql = "SELECT 1 FROM (SELECT id FROM partition WHERE queue_id = ?1 AND number > ?2 ORDER BY number LIMIT ?3) p
        CROSS JOIN cursor c ON c.partition_id = p.id AND c.group_name = ?4";
    let has_cursor =
        connection.has_row(sql, params![step.queue.0, step.after.cast_signed(), step.limit, QUEUE_MODE])?;
    if has_cursor {
        set(connection, step.queue, true)?;
    }
    Ok(has_cursor)
}

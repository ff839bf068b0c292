//! Keeps which queues are popped without a group, for the [survey](super::survey) and for [retention](super::retain).

use queen_model::id::QueueId;
use rusqlite::{Connection, Result, params};

use crate::sql::Sql;

pub(crate) fn set(connection: &Connection, queue: QueueId, is_used: bool) -> Result<()> {
    let sql = "UPDATE queue SET has_queue_mode = ?2 WHERE id = ?1 AND has_queue_mode <> ?2";
    connection.change(sql, params![queue.0, is_used]).map(drop)
}

pub(crate) fn is_used(connection: &Connection, queue: QueueId) -> Result<bool> {
    connection.has_row("SELECT 1 FROM queue WHERE id = ?1 AND has_queue_mode", [queue.0])
}
